//! The connection of a psync replica, after PSYNC or SYNC. The node sends a file and then the psync stream
//! (`psync/`). The replica only reports its offset.

use std::collections::VecDeque;
use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;

use holdfast_protocol::command_table::CommandId;
use holdfast_protocol::command_table::arguments::is;
use holdfast_protocol::resp::Limits;
use holdfast_storage::log::{LogHealth, ReplyPoint};
use holdfast_storage::number::parse_i64;

use super::{Connection, Then, disconnected};
use crate::acl::Subject;
use crate::node::Node;
use crate::node::standby::PARTIAL_COPY;
use crate::platform;
use crate::psync::replicas::{PSYNC_REPLICAS_MAX, Place, PsyncReplica};
use crate::psync::{PsyncStream, make_file, safe_lsn};

/// Polling interval while the log has nothing new.
const IDLE_MS: u64 = 10;
/// The position that a psync replica has reached is written to the log after this time, or after this many
/// bytes of the stream.
const NOTE_MS: u64 = 10_000;
const NOTE_BYTES: u64 = 16 << 20;
/// Maximum number of positions that are remembered because they were sent, but not yet acknowledged by the
/// psync replica.
const SENT_MAX: usize = 4096;

/// The state of a psync connection.
struct PsyncConnection<'c> {
    connection: &'c mut Connection,
    node: Arc<Node>,
    psync_replica: PsyncReplica,
    /// Positions that were sent, and that the psync replica has not reached yet.
    sent: VecDeque<Place>,
    /// The log's reply period when the connection began. The period changes when the log is truncated, for
    /// example, and nothing more is sent after that.
    reply_period: u64,
}

impl Connection {
    /// Sends the psync stream until the client leaves or the stream ends.
    pub(super) async fn stream(&mut self) -> io::Result<()> {
        let node = self.worker.node.clone();
        let client = self.session.info.id;
        let address =
            SocketAddr::new(self.session.info.address.ip(), self.session.transfers.psync_replica.port);
        let place = Place { offset: 0, lsn: node.store.log().positions().written_lsn() };
        let psync_replica =
            PsyncReplica { address, id: None, place, is_online: false, heard_ms: platform::monotonic_ms() };
        let reply_period = node.store.log().positions().reply_period();
        let mut psync = PsyncConnection {
            connection: self,
            node: node.clone(),
            psync_replica,
            sent: VecDeque::new(),
            reply_period,
        };
        if !node.psync_replicas.set(client, &psync.psync_replica) {
            return psync
                .refuse(&format!(
                    "this node has {PSYNC_REPLICAS_MAX} psync replicas already, which is the maximum"
                ))
                .await;
        }
        let fed = psync.run().await;
        node.psync_replicas.remove(client);
        if let Err(error) = &fed {
            tracing::info!(psync_replica = %address, why = %error, "a psync replica's connection has ended");
        }
        fed
    }
}

/// Runs work that may wait for a slot or a disk on another thread.
async fn off_worker<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> io::Result<T> {
    platform::spawn_blocking(work).await.map_err(|error| io::Error::other(error.to_string()))
}

impl PsyncConnection<'_> {
    async fn run(&mut self) -> io::Result<()> {
        let node = self.node.clone();
        let psync_replica = self.psync_replica.address;
        node.psync_replicas.keep_log(&node.store, node.config.snapshot().wal_retain_size);
        let wanted = self.connection.session.transfers.psync_replica.continues_at.clone();
        if let Some((id, next @ 1..)) = wanted {
            match self
                .keep_waiting(off_worker(move || PsyncStream::resume(node, &id, next as u64 - 1)))
                .await??
            {
                Ok(stream) => {
                    tracing::info!(%psync_replica, lsn = stream.place.lsn.0, "resuming a psync replica from its previous position");
                    self.send(format!("+CONTINUE {}\r\n", stream.id).as_bytes()).await?;
                    self.psync_replica.is_online = true;
                    return self.stream(stream).await;
                }
                Err(why) => tracing::info!(%psync_replica, %why, "a psync replica needs a new RDB file"),
            }
        }
        match self.send_file().await? {
            Some(stream) => self.stream(stream).await,
            None => Ok(()),
        }
    }

    /// Refuses the request with a LOADING error. A psync replica retries after that error, regardless of the
    /// error's text.
    async fn refuse(&mut self, why: &str) -> io::Result<()> {
        self.send(format!("-LOADING There is no copy now: {why}\r\n").as_bytes()).await
    }

    /// Creates and sends the RDB file. Returns the replication stream that follows the file, if the client
    /// wants one.
    async fn send_file(&mut self) -> io::Result<Option<PsyncStream>> {
        let node = self.node.clone();
        let options = self.connection.session.transfers.psync_replica.clone();
        let is_file_only = options.is_file_only;
        let has_psync = options.continues_at.is_some();
        // After the log's files were deleted, nothing may ever be committed again, and this node's memory may
        // hold the only copy of the committed data.
        let is_rescue = |node: &Node| is_file_only && node.store.log().health() == LogHealth::Deleted;
        if node.standby_notes().is_partial_copy() && !is_rescue(&node) {
            return self.refuse(PARTIAL_COPY).await.map(|()| None);
        }
        let turn = self.keep_waiting(node.psync_replicas.making_file.clone().acquire_owned()).await?;
        let waiting = Arc::new(());
        let is_waited_for = Arc::downgrade(&waiting);
        let making = off_worker(move || {
            let _turn = turn;
            let (began_ms, (why, until_ms)) =
                (platform::monotonic_ms(), node.psync_replicas.failure.lock().clone());
            if began_ms < until_ms {
                return Err(why);
            }
            make_file(&*node, &options, || is_waited_for.strong_count() > 0).map_err(|why| {
                let took_ms = platform::monotonic_ms() - began_ms;
                *node.psync_replicas.failure.lock() =
                    (why.to_string(), began_ms + took_ms + (4 * took_ms).min(60_000));
                why.to_string()
            })
        });
        let mut file = match self.keep_waiting(making).await?? {
            Ok(file) => file,
            Err(why) => return self.refuse(&why).await.map(|()| None),
        };
        let node = self.node.clone();
        let ReplyPoint { lsn, .. } = file.point;
        self.keep_waiting(async {
            while safe_lsn(&*node) < lsn && !is_rescue(&node) {
                platform::sleep_ms(IDLE_MS).await;
            }
        })
        .await?;
        let stream = PsyncStream::new(node, file.place());
        let bytes = file.length();
        let client = &self.connection.session.info;
        tracing::info!(client = %client.address, user = %client.user.get(), bytes, lsn = lsn.0, "sending all data to a psync replica as an RDB file");
        self.psync_replica.place = stream.place;
        let answer = if has_psync { format!("+FULLRESYNC {} 0\r\n", stream.id) } else { String::new() };
        self.send(format!("{answer}${bytes}\r\n").as_bytes()).await?;
        loop {
            let piece;
            (piece, file) = off_worker(move || (file.next_piece(), file)).await?;
            match piece? {
                piece if piece.is_empty() => return Ok((!is_file_only).then_some(stream)),
                piece => self.send(&piece).await?,
            }
        }
    }

    async fn stream(&mut self, mut stream: PsyncStream) -> io::Result<()> {
        self.psync_replica.id = Some(stream.id.clone());
        self.psync_replica.place = stream.place;
        let mut noted_ms = 0;
        let mut noted = stream.place;
        // After SYNC a client sends no acknowledgements, so the bytes sent count as its offset.
        let is_silent = self.connection.session.transfers.psync_replica.continues_at.is_none();
        loop {
            // A former master sends nothing until its link to the new master is up: its log may still end in
            // records that the failover has discarded.
            let is_adrift = self
                .node
                .replication()
                .and_then(|peers| peers.master_link())
                .is_some_and(|link| !link.state.is_up());
            let safe = if is_adrift { stream.place.lsn } else { safe_lsn(&*self.node) };
            let now_ms = platform::monotonic_ms();
            let place = self.psync_replica.place;
            let is_note_due =
                noted_ms == 0 || now_ms >= noted_ms + NOTE_MS || place.offset >= noted.offset + NOTE_BYTES;
            let mut commands = Ok(Vec::new());
            if is_note_due || stream.place.lsn < safe {
                if is_note_due {
                    noted_ms = now_ms;
                    noted = place;
                }
                (commands, stream) = off_worker(move || {
                    if is_note_due {
                        stream.write_note(place);
                    }
                    (stream.read(safe, u64::MAX), stream)
                })
                .await?;
            }
            let commands = commands.map_err(io::Error::other)?;
            if commands.is_empty() {
                let idle = Box::pin(platform::sleep_ms(IDLE_MS));
                if self.connection.while_connected(idle, true, true).await? == Err(Then::Leave) {
                    // The psync replica reconnects, and resumes at the next master.
                    return Err(disconnected());
                }
                self.listen()?;
                continue;
            }
            self.send(&commands).await?;
            if is_silent {
                self.psync_replica.place = stream.place;
                self.psync_replica.is_online = true;
            } else if self.sent.len() < SENT_MAX {
                self.sent.push_back(stream.place);
            }
        }
    }

    /// Waits for `work`, and sends the client a newline each second as a keep-alive.
    async fn keep_waiting<T>(&mut self, work: impl Future<Output = T>) -> io::Result<T> {
        let mut work = pin!(work);
        loop {
            tokio::select! {
                biased;
                done = &mut work => return Ok(done),
                () = platform::sleep_ms(1000) => self.send(b"\n").await?,
            }
        }
    }

    /// Sends bytes. Gives up on a client that neither reads nor sends anything for `repl-timeout`.
    async fn send(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.listen()?;
        {
            let mut output = self.connection.outlet.output.borrow_mut();
            output.bytes.extend_from_slice(bytes);
            output.gate_in_order();
        }
        self.connection.submit();
        let mut moved_ms = platform::monotonic_ms();
        let mut pending = usize::MAX;
        loop {
            tokio::select! {
                biased;
                drained = self.connection.drain_below(0) => return drained,
                () = platform::sleep_ms(1000) => self.listen()?,
            }
            let (now_ms, left) = (platform::monotonic_ms(), self.connection.outlet.output.borrow().pending());
            if std::mem::replace(&mut pending, left) != left {
                moved_ms = now_ms;
            }
            if now_ms
                > moved_ms.max(self.psync_replica.heard_ms) + 1000 * self.node.config.snapshot().repl_timeout
            {
                return Err(io::Error::other("the psync replica has read nothing within repl-timeout"));
            }
        }
    }

    /// Processes the psync replica's acknowledgements.
    ///
    /// # Errors
    /// When the stream must end.
    fn listen(&mut self) -> io::Result<()> {
        let connection = &mut *self.connection;
        let psync_replica = &mut self.psync_replica;
        if connection.input_is_over || !connection.may_stay() {
            return Err(disconnected());
        }
        if self.node.store.log().positions().reply_period() != self.reply_period {
            return Err(io::Error::other("this node has changed its role"));
        }
        if psync_replica.id.is_none() && self.node.store.log().health() == LogHealth::NoSpace {
            return Err(io::Error::other(
                "the log needs the disk space that the psync replica's RDB file uses",
            ));
        }
        let session = &connection.session;
        if !session.login.needs_no_check() {
            let id = if session.transfers.psync_replica.continues_at.is_some() {
                CommandId::Psync
            } else {
                CommandId::Sync
            };
            let subject = Subject { id, spec: id.spec(), args: &[b""], database: session.database() };
            session
                .login
                .user
                .check(&subject)
                .map_err(|_| io::Error::other("the psync replica's user has lost permission"))?;
        }
        connection.session.info.note_activity();
        let mut at = 0;
        let limits = Limits::default();
        while let Some(request) = connection
            .parser
            .next(connection.unread.as_slice(), &mut at, &limits)
            .map_err(|_| disconnected())?
        {
            at += request.length();
            if let [name, what, offset, ..] = request.arguments()
                && is(name, "REPLCONF")
                && is(what, "ACK")
                && let Some(offset @ 0..) = parse_i64(offset)
            {
                psync_replica.is_online = psync_replica.id.is_some();
                while let Some(place) = self.sent.pop_front_if(|place| place.offset <= offset as u64) {
                    psync_replica.place = place;
                }
            }
        }
        if at > 0 {
            psync_replica.heard_ms = platform::monotonic_ms();
            connection.unread.run(at);
        }
        self.node.psync_replicas.set(connection.session.info.id, psync_replica);
        Ok(())
    }
}
