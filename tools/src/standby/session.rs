//! The threads that move data: one reads each shard of the source, one writes each master of the standby. A
//! reader that fails is started again. An error at the standby ends the session; the next one continues from
//! what the masters have stored.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::time::Duration;

use anyhow::{Result, anyhow, ensure};
use holdfast_protocol::resp::as_client::write_request;
use holdfast_storage::standby::format::{Id, Position, Progress, State, decode};
use parking_lot::Mutex;
use redis::Value;

use super::follower::{Batch, Delivery, Follower, Lacking, News};
use super::reader::{Outlet, Reader};
use super::side::{Master, Side, ask, connect};
use crate::client::connections::text_of;
use crate::client::errors::Failure;
use crate::client::nodes::NodeClient;
use crate::runtime::{Instant, JoinHandle, in_parallel, receive, send, sleep, spawn};

/// An idle master stores its progress this often.
const HEARTBEAT: Duration = Duration::from_millis(400);
/// A connection to a master that has sent nothing for this long is closed. A master of the source answers
/// four times a second, whereas a master of the standby has to wait for its replicas.
const SOURCE_TIMEOUT: Duration = Duration::from_secs(5);
const STANDBY_TIMEOUT: Duration = Duration::from_secs(15);
/// Maximum number of deliveries that are queued for one master of the standby. Each has up to 8 MiB.
const QUEUE_LENGTH: usize = 8;

/// What a master of the standby has acknowledged.
#[derive(Clone, Default)]
struct Stored {
    progress: Progress,
    lacking: BTreeMap<Id, Lacking>,
}

/// What the service knows about the source. The standby's masters store this information with their progress.
#[derive(Default)]
struct Report {
    trouble: String,
    /// Why the standby has refused the newest libraries.
    functions_trouble: Option<String>,
    addresses: Vec<String>,
    /// The source's shards; `None` until the source has answered.
    shards: Option<Vec<Id>>,
    /// See [`Outlet::format_level`].
    format_level: u16,
}

struct Shared {
    is_over: AtomicBool,
    failure: Mutex<Option<anyhow::Error>>,
    report: Mutex<Report>,
    stored: Vec<Mutex<Stored>>,
    /// For each shard whose reader has failed, the error. The entry is removed when the reader works again.
    troubles: Mutex<BTreeMap<Id, String>>,
    have_users_changed: AtomicBool,
    /// Deliveries of [`News::WentBack`] that a master has not stored yet.
    unstored_losses: AtomicUsize,
}

#[derive(Clone)]
struct Queues {
    shared: Arc<Shared>,
    senders: Vec<SyncSender<Arc<Delivery>>>,
}

fn losses_in(delivery: &Delivery) -> usize {
    matches!(delivery.news, News::WentBack(_)).into()
}

impl Outlet for Queues {
    fn deliver(&self, delivery: Delivery) -> Result<()> {
        self.shared.unstored_losses.fetch_add(losses_in(&delivery) * self.senders.len(), Relaxed);
        let delivery = Arc::new(delivery);
        ensure!(
            self.senders.iter().all(|sender| send(sender, delivery.clone())),
            "cannot pass data on to the standby, because the copying session has ended"
        );
        Ok(())
    }

    fn positions(&self, shard: Id) -> Option<(Position, Position)> {
        let of = |stored: &Mutex<Stored>| stored.lock().progress.shards.get(&shard).cloned();
        let all = Vec::from_iter(self.shared.stored.iter().filter_map(of));
        all.iter().map(|it| it.position).min().zip(all.iter().map(|it| it.position.max(it.snapshotted)).max())
    }

    fn wanted(&self, shard: Id, since: Instant) -> Vec<u16> {
        let of = |stored: &Mutex<Stored>| {
            Some(stored.lock().lacking.get(&shard).filter(|lacking| lacking.as_of > since)?.wanted.clone())
        };
        self.shared.stored.iter().filter_map(of).flatten().collect()
    }

    fn format_level(&self) -> u16 {
        self.shared.report.lock().format_level
    }

    fn note_users(&self) {
        self.shared.have_users_changed.store(true, Relaxed);
    }

    fn is_in_doubt(&self) -> bool {
        let waits = |progress: &Progress| progress.is_doubtful && progress.stopped.is_empty();
        self.shared.stored.iter().any(|stored| waits(&stored.lock().progress))
    }
}

/// A barrier for readers that start together. They wait until each has checked whether its shard has lost log
/// that the standby already holds. Otherwise a migration could replace a slot at the standby, although the
/// slot's old owner has lost some of its writes.
#[derive(Clone, Default)]
struct Start(Arc<()>);

impl Start {
    fn wait_for_others(self) {
        let others = Arc::downgrade(&self.0);
        drop(self);
        while others.strong_count() > 0 {
            sleep(Duration::from_millis(5));
        }
    }
}

enum Reading {
    /// The thread returns the position up to which it has delivered.
    Running(JoinHandle<Position>),
    Stopped(Position),
}

/// A running copy from the source to the standby. Its threads end when it is dropped.
pub struct Session {
    standby: Id,
    queues: Queues,
    readers: BTreeMap<Id, Reading>,
    /// The version of the standby's users when they were last compared.
    own_users: Cell<Option<u64>>,
}

impl Session {
    /// Attaches to all masters of the standby. They report `trouble` until [`Self::tend`] is called.
    /// `makes_room`: see [`Follower::make_room`].
    pub fn attach(standby: &Side, trouble: String, makes_room: bool) -> Result<Self> {
        let attach = |master: &Master| {
            let mut client = connect(&master.address, &standby.login, STANDBY_TIMEOUT)?;
            let state: State = ask(&mut client, "ATTACH", &[])?;
            ensure!(
                state.role.peer == master.state.role.peer,
                "{} follows a different source now",
                master.address
            );
            let mut follower = Follower::new(state);
            if makes_room {
                follower.make_room();
            }
            Ok((client, follower))
        };
        // Attach to the first master before the others. If two services compete, that master alone decides
        // which one wins.
        let (first, others) =
            standby.masters.split_first().ok_or(anyhow!("{} has no master", standby.name))?;
        let first = attach(first)?;
        let attached =
            [Ok(first)].into_iter().chain(in_parallel(others, attach)).collect::<Result<Vec<_>>>()?;
        let stored = |(_, follower): &(_, Follower)| Stored {
            progress: follower.progress.clone(),
            ..Stored::default()
        };
        let addresses = attached[0].1.progress.addresses.clone();
        let shared = Arc::new(Shared {
            is_over: AtomicBool::new(false),
            failure: Mutex::default(),
            report: Mutex::new(Report { trouble, addresses, ..Report::default() }),
            stored: attached.iter().map(stored).map(Mutex::new).collect(),
            troubles: Mutex::default(),
            have_users_changed: AtomicBool::new(false),
            unstored_losses: AtomicUsize::new(0),
        });
        let mut senders = Vec::new();
        for (index, (client, follower)) in attached.into_iter().enumerate() {
            let (sender, receiver) = sync_channel(QUEUE_LENGTH);
            let shared = shared.clone();
            senders.push(sender);
            spawn(move || {
                if let Err(error) = write(client, follower, &receiver, &shared, index) {
                    shared.failure.lock().get_or_insert(error);
                }
            });
        }
        let own_users = Cell::new(standby.first().map(|first| first.state.users_version));
        let standby = standby.cluster.unwrap_or_default();
        Ok(Self { standby, queues: Queues { shared, senders }, readers: BTreeMap::new(), own_users })
    }

    /// Starts a reader for each master of the source that has none, and returns why the standby does not
    /// advance. The masters store that reason, or `trouble` if there is one.
    ///
    /// # Errors
    /// When the session has ended.
    pub fn tend(&mut self, standby: &Side, source: &Side, trouble: Option<String>) -> Result<Option<String>> {
        let shared = self.queues.shared.clone();
        if let Some(level) = standby.masters.iter().map(|it| it.state.format_level).min() {
            shared.report.lock().format_level = level.min(holdfast_ids::FormatLevel::newest().0);
        }
        if let Some(failure) = shared.failure.lock().take() {
            return Err(failure);
        }
        if !source.masters.is_empty() {
            let mut report = shared.report.lock();
            report.addresses = source.addresses();
            report.shards = Some(source.shards.clone());
        }
        let start = Start::default();
        let is_copied = self.progress().iter().all(|progress| progress.uncopied == 0);
        for Master { address, state, .. } in source.masters.iter().chain(&source.idle) {
            let position = match self.readers.remove(&state.shard) {
                Some(Reading::Running(thread)) if thread.is_finished() => {
                    let position = thread.join().map_err(|_| anyhow!("a reader has panicked"))?;
                    // Look for the shard's master first: it may be another node now.
                    self.readers.insert(state.shard, Reading::Stopped(position));
                    continue;
                }
                Some(running @ Reading::Running(_)) => {
                    self.readers.insert(state.shard, running);
                    continue;
                }
                Some(Reading::Stopped(position)) => position,
                // A shard that was added to the source has no stored position yet. Its log contains the data
                // of all slots that have migrated to it.
                None => match self.queues.positions(state.shard) {
                    Some((least, _)) => least,
                    None if is_copied => state.first,
                    None => state.safe,
                },
            };
            self.start_reader(source, address, state.shard, position, start.clone());
        }
        let of_readers = || {
            let troubles = shared.troubles.lock();
            source.masters.iter().find_map(|master| troubles.get(&master.state.shard).cloned())
        };
        let trouble =
            trouble.or_else(of_readers).or_else(|| source.check_whole().err().map(|it| format!("{it:#}")));
        let mut report = shared.report.lock();
        let trouble = trouble.or(report.functions_trouble.clone());
        report.trouble = trouble.clone().unwrap_or_default();
        Ok(self.progress().iter().find_map(|it| it.defect().map(str::to_owned)).or(trouble))
    }

    fn start_reader(
        &mut self,
        source: &Side,
        address: &str,
        shard: Id,
        mut position: Position,
        start: Start,
    ) {
        let address = address.to_owned();
        let login = source.login.clone();
        let queues = self.queues.clone();
        let standby = self.standby;
        let read = move || {
            let troubles = &queues.shared.troubles;
            let Err(error) = connect(&address, &login, SOURCE_TIMEOUT).and_then(|mut client| {
                let state: State = ask(&mut client, "STATE", &[])?;
                ensure!(
                    state.is_master && state.shard == shard,
                    "{address} is no longer the master of shard {shard}"
                );
                let (mut start, is_well) = (Some(start), || drop(troubles.lock().remove(&shard)));
                Reader { client, shard, standby, position: &mut position, outlet: &queues }
                    .run(|| start.take().into_iter().for_each(Start::wait_for_others), is_well)
            });
            troubles.lock().insert(shard, format!("{error:#}"));
            position
        };
        self.readers.insert(shard, Reading::Running(spawn(read)));
    }

    /// What each master of the standby has stored.
    pub fn progress(&self) -> Vec<Progress> {
        self.queues.shared.stored.iter().map(|stored| stored.lock().progress.clone()).collect()
    }

    /// Whether all masters have the shard's log up to this LSN, and all of its slots.
    pub fn has_all_of(&self, shard: Id, lsn: u64) -> bool {
        self.queues.shared.stored.iter().all(|stored| {
            let stored = stored.lock();
            stored.progress.shards.get(&shard).is_some_and(|own| own.position.lsn >= lsn)
                && stored.lacking.get(&shard).is_some_and(|lacking| !lacking.has_any)
        })
    }

    /// Runs `copy` if the users, settings or scripts of either cluster may have changed since `copy` last
    /// succeeded. Does nothing while the source may have lost some of them.
    pub fn if_users_changed(
        &self,
        standby: &mut Side,
        copy: impl FnOnce(&mut Side) -> Result<()>,
    ) -> Result<()> {
        if self.queues.shared.unstored_losses.load(Relaxed) > 0
            || self.progress().iter().any(|it| !it.stopped.is_empty())
        {
            return Ok(());
        }
        let version = standby.first().map(|first| first.state.users_version);
        if self.queues.shared.have_users_changed.swap(false, Relaxed)
            | (self.own_users.replace(version) != version)
        {
            copy(standby).inspect_err(|_| self.queues.note_users())
        } else {
            Ok(())
        }
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        self.queues.shared.is_over.store(true, Relaxed);
    }
}

/// Writes to one master of the standby. All batches that are ready go in one round trip.
fn write(
    mut client: NodeClient,
    mut follower: Follower,
    deliveries: &Receiver<Arc<Delivery>>,
    shared: &Shared,
    index: usize,
) -> Result<()> {
    let mut number = 0u64;
    let mut due = Instant::now();
    let mut first = None;
    let mut round_trip = Duration::MAX;
    while !shared.is_over.load(Relaxed) {
        {
            let Report { trouble, addresses, shards, .. } = &*shared.report.lock();
            follower.progress.trouble.clone_from(trouble);
            follower.progress.addresses.clone_from(addresses);
            shards.iter().for_each(|shards| follower.keep_only(shards));
        }
        let more = deliveries.try_iter().take(if number == 0 { 0 } else { QUEUE_LENGTH });
        let taken: Vec<Arc<Delivery>> = first.take().into_iter().chain(more).collect();
        taken.iter().try_for_each(|delivery| follower.take(delivery))?;
        let losses = taken.into_iter().map(|delivery| losses_in(&delivery)).sum();
        let mut batches = follower.take_batches();
        if batches.is_empty() && Instant::now() >= due {
            follower.end_batch();
            batches = follower.take_batches();
        }
        let sent = Instant::now();
        for batch in &batches {
            let (name, bytes): (&[u8], _) = match batch {
                Batch::Steps(steps) => (b"APPLY", steps),
                Batch::Functions(dump) => (b"FUNCTIONS", dump),
            };
            let mut request = Vec::with_capacity(bytes.len() + 64);
            write_request(&mut request, &[&b"HF.STANDBY"[..], name, number.to_string().as_bytes(), bytes]);
            client.send(&request)?;
            number += 1;
            due = Instant::now() + HEARTBEAT;
        }
        let mut differing = Vec::new();
        for batch in &batches {
            let functions_trouble = match client.receive()? {
                Value::ServerError(error) if error.code() == "LIBRARIES" => Some(format!(
                    "the functions of the source's masters conflict with each other: {}",
                    text_of(&error)
                )),
                Value::ServerError(error) => {
                    return Err(Failure::from(&error).saying(format!(
                        "{}: {}",
                        client.address,
                        text_of(&error)
                    )));
                }
                Value::BulkString(slots) => {
                    differing.extend(decode::<Vec<u16>>(&slots)?);
                    None
                }
                _ => None,
            };
            if let Batch::Functions(_) = batch {
                shared.report.lock().functions_trouble = functions_trouble;
            }
            round_trip = round_trip.min(sent.elapsed());
            follower.delay = round_trip;
        }
        follower.take_answers(&differing);
        follower.measure_lag();
        *shared.stored[index].lock() =
            Stored { progress: follower.progress.clone(), lacking: follower.lacking.clone() };
        shared.unstored_losses.fetch_sub(losses, Relaxed);
        first = match receive(deliveries, due.saturating_duration_since(Instant::now())) {
            Err(RecvTimeoutError::Disconnected) => break,
            received => received.ok(),
        };
    }
    Ok(())
}
