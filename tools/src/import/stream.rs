//! An import stream: replicates one shard of the source with two threads. One thread receives, and reconnects
//! when the link breaks or the shard has a new master. The other applies the received data to the target.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Error, Result, bail};
use holdfast_storage::platform::clock::wall_clock_ms;
use holdfast_storage::rdb::file::FileReader;
use parking_lot::Mutex;

use super::batches::Position;
use super::psync::{Answer, Link, Refused};
use super::replay::Replay;
use super::spool::Spool;
use super::target::StartOver;
use crate::client::login::Login;

/// Time between two acknowledgements to the source, and also between two attempts to reconnect to the source.
const PAUSE: Duration = Duration::from_millis(200);
/// How often a master of the target is sent the stream's position even if it gets no commands, so that a
/// restarted import does not have to go far back.
const TELL_ALL: Duration = Duration::from_millis(100);

/// The progress of one import stream.
#[derive(Clone, Default, Debug)]
pub(super) struct Status {
    /// Address of the master to replicate.
    pub address: String,
    /// The source's replication id; empty until the master has sent it.
    pub id: String,
    /// The offset up to which the stream was received.
    pub received: u64,
    /// The offset up to which the target has applied the stream; `None` until it has loaded the file.
    pub applied: Option<u64>,
    /// When the stream last received bytes.
    pub heard: Option<Instant>,
    /// Why the stream receives nothing now.
    pub trouble: Option<String>,
    /// The offset at which the stream continues after the RDB file.
    start: u64,
}

/// One import stream. Its threads end soon after [`ImportStream::stop`].
pub(super) struct ImportStream {
    pub status: Mutex<Status>,
    /// Why the stream has ended.
    pub failure: Mutex<Option<Error>>,
    /// See [`Replay::arrivals`].
    arrivals: Mutex<Vec<(u64, u64)>>,
    is_stopped: AtomicBool,
    file: Spool,
    stream: Spool,
}

impl ImportStream {
    /// Starts the threads. If the replay's batches have a position, the stream resumes at that position.
    pub fn start(address: &str, login: &Login, spool: &Path, replay: Replay) -> Arc<Self> {
        let mut status =
            Status { address: address.to_owned(), trouble: Some("connecting".into()), ..Status::default() };
        if let Some(Position { id, offset, .. }) = replay.batches.position.clone() {
            status.id = id;
            status.received = offset;
            status.applied = Some(offset);
        }
        let file = Spool::new(spool);
        let stream = Spool::new(spool);
        let this = Arc::new(Self {
            status: Mutex::new(status),
            failure: Mutex::default(),
            arrivals: Mutex::default(),
            is_stopped: AtomicBool::new(false),
            file,
            stream,
        });
        let receiving = this.clone();
        let applying = this.clone();
        let login = login.clone();
        std::thread::spawn(move || receiving.end(receiving.receive(&login)));
        std::thread::spawn(move || applying.end(applying.apply(replay)));
        this
    }

    pub fn stop(&self) {
        self.is_stopped.store(true, Relaxed);
        self.file.close();
        self.stream.close();
    }

    /// Only the first failure is kept; the other thread's failure is a consequence of it.
    fn end(&self, result: Result<()>) {
        if let Err(error) = result {
            self.failure.lock().get_or_insert(error);
        }
        self.stop();
    }

    fn receive(&self, login: &Login) -> Result<()> {
        while !self.is_stopped.load(Relaxed) {
            let address = self.status.lock().address.clone();
            let trouble = self.receive_from(&address, login)?;
            self.status.lock().trouble = Some(format!("{address}: {trouble:#}"));
            std::thread::sleep(PAUSE);
        }
        Ok(())
    }

    /// Receives until the connection ends. `Ok` holds an error that reconnecting may fix; `Err` is fatal.
    fn receive_from(&self, address: &str, login: &Login) -> Result<Error> {
        let is_wanted = || !self.is_stopped.load(Relaxed) && self.status.lock().address == address;
        let Status { id, received, .. } = self.status.lock().clone();
        let (mut link, answer) =
            match Link::open(address, login, (!id.is_empty()).then_some((&id, received)), &is_wanted) {
                Ok(opened) => opened,
                Err(error) if error.is::<Refused>() => return Err(error),
                Err(error) => return Ok(error),
            };
        match answer {
            Answer::File(..) if !id.is_empty() => bail!(StartOver(format!(
                "{address} cannot continue its replication stream at offset {received}: it has lost \
                 writes, or its repl-backlog-size is too small"
            ))),
            Answer::File(id, start) => {
                let status =
                    Status { address: address.to_owned(), id, received: start, start, ..Status::default() };
                *self.status.lock() = status;
                let mut written = Ok(());
                let read = link.read_file(|bytes| {
                    written = self.file.push(bytes);
                    written
                        .as_ref()
                        .ok()
                        .copied()
                        .context("cannot write to the spool, the files that buffer the source's data")
                });
                written?;
                read.map_err(|error| {
                    StartOver(format!("{address} stopped sending its RDB file: {error:#}"))
                })?;
                self.file.close();
            }
            Answer::Continue(new_id) => {
                let mut status = self.status.lock();
                status.id = new_id.unwrap_or(id);
                status.trouble = None;
            }
        }
        let mut acknowledged = None::<Instant>;
        let mut arrived_ms = 0;
        loop {
            // Acknowledge only data that the target has applied, because WAIT at the source counts this
            // connection as a replica.
            if acknowledged.is_none_or(|then| then.elapsed() >= PAUSE) {
                let applied = self.status.lock().applied.unwrap_or(0).to_string();
                if let Err(error) = link.send(&["REPLCONF", "ACK", &applied]) {
                    return Ok(error.into());
                }
                acknowledged = Some(Instant::now());
            }
            match link.read_stream() {
                Ok(bytes) if bytes.len() == 0 => {}
                Ok(bytes) => {
                    let now_ms = wall_clock_ms();
                    if now_ms.abs_diff(arrived_ms) >= 100 {
                        arrived_ms = now_ms;
                        let received = self.status.lock().received;
                        self.arrivals.lock().push((received, now_ms));
                    }
                    self.stream.push(bytes.as_slice())?;
                    let mut status = self.status.lock();
                    (status.received, status.heard) =
                        (status.received + bytes.len() as u64, Some(Instant::now()));
                }
                Err(error) => return Ok(error),
            }
        }
    }

    fn apply(&self, mut replay: Replay) -> Result<()> {
        let is_wanted = || !self.is_stopped.load(Relaxed);
        if replay.batches.position.is_none() {
            let loaded = FileReader::new(&self.file)
                .map_err(Error::from)
                .and_then(|mut file| replay.load(&mut file, is_wanted));
            let database = loaded.with_context(|| format!("the copy of {}", self.status.lock().address))?;
            let Status { id, start, .. } = self.status.lock().clone();
            replay.batches.position = Some(Position { id, offset: start, step: 0, database });
        }
        replay.batches.database = replay.batches.position.as_ref().map_or(0, |position| position.database);
        let mut bytes = vec![0; 256 << 10];
        let mut told = None::<Instant>;
        let mut timeout = Duration::ZERO;
        while is_wanted() {
            let length = self.stream.take(&mut bytes, timeout)?.unwrap_or(0);
            let position = replay.batches.position.as_mut().expect("it is within the stream");
            // Use the stream's current replication id. The id changes in a failover, and the new id also
            // covers the data that was received before.
            position.id.clone_from(&self.status.lock().id);
            replay.arrivals.extend(self.arrivals.lock().drain(..));
            replay.take(&bytes[..length])?;
            let tells_all = told.is_none_or(|then| then.elapsed() >= TELL_ALL);
            if tells_all || length < bytes.len() {
                replay.batches.settle_all(tells_all)?;
                self.status.lock().applied = replay.batches.position.as_ref().map(|position| position.offset);
                told = if tells_all { Some(Instant::now()) } else { told };
            }
            timeout = TELL_ALL;
        }
        Ok(())
    }
}
