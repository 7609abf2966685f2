//! FORMAT: the metadata group's log: votes, entries and snapshots as records (kind Metadata, body MessagePack
//! of `Record`) in a log of their own in `<dir>/metadata`. Votes, entries and snapshots are durable before
//! anything depends on them. Nothing is ever overwritten: later records make earlier ones void, and recovery
//! replays them all.
//!
//! | record | meaning |
//! |---|---|
//! | Begin | the log of another cluster's group begins: everything before is void |
//! | Vote | the newest vote |
//! | Entry | an entry; one at the same index is replaced |
//! | Truncate | entries from this index on are void |
//! | Purge | entries up to this one are in the snapshot |
//! | Snapshot | the registry after the entry it names; the newest one is used |
//! | Committed | entries up to this one are committed (a hint: it may lag) |
//! | Synced | the registry as received by registry sync: the difference to the record before, or all of it |
//! | State | all of the above as of now; snapshot, entries and the synced registry follow in the same group of records. Everything before it may be released |

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use holdfast_cluster::{Change, NodeRecord, Registry, RegistryDelta};
use holdfast_ids::{BootId, ClusterId, Epoch, Lsn, ShardId, SlotId, SlotSequence};
use holdfast_net::platform;
use holdfast_net::wire::body::{self, BodyError};
use holdfast_storage::log::format::HeaderFault;
use holdfast_storage::log::{
    AppendError, FsyncPolicy, Log, LogConfig, MORE_FOLLOWS, OpenError, RecordHeader, RecordKind, RecordView,
    encode_record, reader,
};
use holdfast_storage::platform::locks::Mutex;
use openraft::{EntryPayload, LogId, SnapshotMeta, StoredMembership, Vote};
use serde::{Deserialize, Serialize};

use super::disk_time::DiskTime;
use crate::messages::{PackedRegistry, RaftMember, TypeConfig};

type Entry = openraft::Entry<TypeConfig>;

/// The log's owner in segment headers, in place of a shard id.
const OWNER: ShardId = ShardId(*b"holdfast metadata...");
const SEGMENT_BYTES: u64 = 1 << 20;
/// Pause between two attempts to write on a full disk, ms.
const NO_SPACE_PAUSE_MS: u64 = 200;
/// After this many deltas, a registry that was received by registry sync is written in full again, and the
/// log before it is released.
const SYNCED_STEPS_MAX: usize = 1000;

/// A Raft snapshot, which is the registry as of one log entry.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct StoredSnapshot {
    /// The entry, and Raft's membership at that entry.
    pub meta: SnapshotMeta<u64, RaftMember>,
    /// The registry, encoded.
    #[serde(with = "serde_bytes")]
    pub registry: Vec<u8>,
}

impl StoredSnapshot {
    /// The registry after the entry `last`, with Raft's membership at that entry.
    ///
    /// # Errors
    /// Never in practice: the registry is encoded in memory.
    pub fn new(
        registry: &Registry,
        last: Option<LogId<u64>>,
        membership: StoredMembership<u64, RaftMember>,
    ) -> Result<Self, BodyError> {
        let snapshot_id = last.map(|last| last.to_string()).unwrap_or_default();
        let meta = SnapshotMeta { last_log_id: last, last_membership: membership, snapshot_id };
        Ok(Self { meta, registry: body::encode(&PackedRegistry(registry.clone()))? })
    }
}

/// The group whose log this is.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Group {
    /// The group's cluster.
    #[serde(with = "holdfast_net::wire::pack")]
    pub cluster: ClusterId,
    /// Whether this node founded the group; else it joined it.
    pub founder: bool,
}

/// The registry that this node received by registry sync.
#[derive(Clone, Debug)]
pub struct SyncedRegistry {
    /// The registry. On a node that has joined a cluster but not received its registry yet, it is not founded
    /// and lists only the seed nodes.
    pub registry: Arc<Registry>,
    /// The newest entry of the group's log that is in the registry.
    pub entry: Option<LogId<u64>>,
    /// How many deltas were applied since the last whole registry.
    steps: usize,
}

#[derive(Serialize, Deserialize)]
pub(crate) enum Record {
    Begin(Group),
    Vote(Vote<u64>),
    Entry(Entry),
    Truncate(u64),
    Purge(LogId<u64>),
    Snapshot(StoredSnapshot),
    Committed(Option<LogId<u64>>),
    State {
        group: Option<Group>,
        vote: Option<Vote<u64>>,
        purged: Option<LogId<u64>>,
        committed: Option<LogId<u64>>,
    },
    Synced(Box<SyncedRecord>),
}

#[derive(Serialize, Deserialize)]
pub(crate) struct SyncedRecord {
    /// The newest entry of the group's log that is in the registry.
    entry: Option<LogId<u64>>,
    #[serde(with = "holdfast_net::wire::pack")]
    delta: RegistryDelta,
}

impl SyncedRecord {
    fn whole(registry: &Registry, entry: Option<LogId<u64>>) -> Box<Self> {
        Box::new(Self { entry, delta: RegistryDelta::whole(registry) })
    }
}

#[derive(Default)]
struct State {
    group: Option<Group>,
    vote: Option<Vote<u64>>,
    purged: Option<LogId<u64>>,
    committed: Option<LogId<u64>>,
    /// `committed` is not updated until the entry with this index is committed. This field is not stored on
    /// disk.
    skips_until: u64,
    snapshot: Option<StoredSnapshot>,
    entries: BTreeMap<u64, Entry>,
    /// The registry from registry sync; `None` once Raft has caught up with it.
    synced: Option<SyncedRegistry>,
    /// Whether the change that founded the cluster is among the entries, or in the snapshot.
    is_founded: bool,
}

impl State {
    fn apply(&mut self, record: Record) {
        match record {
            Record::Begin(group) => *self = Self { group: Some(group), ..Self::default() },
            Record::Vote(vote) => self.vote = Some(vote),
            Record::Entry(entry) => {
                self.is_founded |= matches!(&entry.payload,
                    EntryPayload::Normal(change) if matches!(change.unstamped(), Change::Found { .. }));
                self.entries.insert(entry.log_id.index, entry);
            }
            Record::Truncate(from) => drop(self.entries.split_off(&from)),
            Record::Purge(upto) => {
                self.entries = self.entries.split_off(&(upto.index + 1));
                self.purged = Some(upto);
            }
            Record::Snapshot(snapshot) => {
                self.drop_synced(snapshot.meta.last_log_id);
                self.snapshot = Some(snapshot);
                self.is_founded = true;
            }
            Record::Committed(committed) => {
                self.drop_synced(committed);
                self.committed = committed;
            }
            Record::Synced(synced) => self.apply_synced(*synced),
            Record::State { group, vote, purged, committed } => {
                *self = Self { group, vote, purged, committed, ..Self::default() };
            }
        }
    }

    fn apply_synced(&mut self, SyncedRecord { entry, delta }: SyncedRecord) {
        let (known, steps) = match self.synced.as_ref().filter(|_| delta.since > 0) {
            Some(synced) => (synced.registry.clone(), synced.steps + 1),
            None => (Arc::default(), 0),
        };
        if let Some(registry) = delta.apply_to(&known) {
            self.synced = Some(SyncedRegistry { registry: Arc::new(registry), entry, steps });
        }
    }

    /// Called when Raft has delivered all entries up to `upto`. Drops the registry that came from registry
    /// sync, unless it is newer than `upto`.
    fn drop_synced(&mut self, upto: Option<LogId<u64>>) {
        if upto.is_some() && self.synced.as_ref().is_some_and(|synced| synced.entry <= upto) {
            self.synced = None;
        }
    }

    fn snapshot_covers(&self, entry: LogId<u64>) -> bool {
        self.snapshot.as_ref().is_some_and(|snapshot| snapshot.meta.last_log_id >= Some(entry))
    }

    fn last_log_id(&self) -> Option<LogId<u64>> {
        self.entries.last_key_value().map(|(_, entry)| entry.log_id).or(self.purged)
    }

    /// Whether the group has voters besides this node, according to this log.
    fn has_other_voters(&self) -> bool {
        let in_entry = |entry: &Entry| match &entry.payload {
            EntryPayload::Membership(membership) => Some(membership.voter_ids().count()),
            _ => None,
        };
        let in_snapshot =
            || Some(self.snapshot.as_ref()?.meta.last_membership.membership().voter_ids().count());
        self.entries.values().rev().find_map(in_entry).or_else(in_snapshot).is_some_and(|voters| voters > 1)
    }

    /// Keeps a restarted leader from resuming as leader, which openraft would allow. The node's directory may
    /// be an older copy, and the node would then overwrite committed entries. The other members re-elect the
    /// node only if it holds all committed entries.
    fn step_down(&mut self) {
        if self.has_other_voters()
            && let Some(vote) = &mut self.vote
        {
            vote.committed = false;
        }
    }

    /// The index of the first gap in the entries. Raft checks only the last entry, so it would not notice a
    /// hole.
    fn first_hole(&self) -> Option<u64> {
        let first = self.purged.map(|purged| purged.index + 1).or(self.entries.keys().next().copied())?;
        (first..).zip(self.entries.keys()).find(|(next, index)| next != *index).map(|(next, _)| next)
    }
}

/// Whether `record` is an entry that a later record truncates. A newer version of holdfast leaves such an
/// entry behind if the change that finishes its upgrade is not committed. This version must still be able to
/// start in that case, although it cannot decode the entry.
fn is_truncated_later(directory: &Path, record: &RecordView<'_>) -> Result<bool, OpenError> {
    #[derive(Deserialize)]
    struct EntryHead {
        log_id: LogId<u64>,
    }
    #[derive(Deserialize)]
    enum Head {
        Entry(EntryHead),
        Truncate(u64),
    }
    let Ok(Head::Entry(EntryHead { log_id })) = body::decode(record.body) else { return Ok(false) };
    let mut is_void = false;
    let mut visit = |later: &RecordView<'_>| {
        is_void |= later.header.kind == RecordKind::Metadata
            && matches!(body::decode(later.body), Ok(Head::Truncate(from)) if from <= log_id.index);
        Ok(())
    };
    reader::read(directory, record.lsn, &mut visit)?;
    Ok(is_void)
}

/// Advice for the operator, if `error` has none of its own. This log is not repaired, because the other nodes
/// hold everything in it.
fn advice(error: &OpenError) -> &'static str {
    match error {
        OpenError::Corrupt { .. } | OpenError::Header { source: HeaderFault::Damaged(_), .. } => {
            ". Restore the directory, or move the node's whole directory away and add the node, empty, as a new replica"
        }
        _ => "",
    }
}

/// Why the group's log could not be opened.
#[derive(Debug, thiserror::Error)]
pub enum LogStoreError {
    /// Its files are damaged or cannot be read.
    #[error("the metadata group's log: {0}{advice}", advice = advice(.0))]
    Open(#[from] OpenError),
    /// The entries have a gap.
    #[error("{path}: the metadata group's log has no entry {missing}, although it contains later entries; \
        restore the directory, or move the node's whole directory away and add the node, empty, as a new \
        replica", path = path.display())]
    Hole {
        /// The directory.
        path: std::path::PathBuf,
        /// The first entry that is missing.
        missing: u64,
    },
    /// Entries were dropped that no snapshot contains.
    #[error("{path}: the metadata group's log dropped entries that no snapshot contains; restore the \
        directory, or move the node's whole directory away and add the node, empty, as a new \
        replica", path = path.display())]
    NoSnapshot {
        /// The directory.
        path: std::path::PathBuf,
    },
}

struct Inner {
    log: Arc<Log>,
    state: Mutex<State>,
    /// Locked during a write, so that records become durable in the order in which they are written. The
    /// value counts how often a new group was begun since this log was opened.
    writing: tokio::sync::Mutex<u64>,
    /// Notified when a snapshot is durable or will never be.
    snapshots: tokio::sync::Notify,
    /// Set when a write has failed, or when a snapshot that tasks are waiting for will never be written.
    failed: AtomicBool,
    disk: DiskTime,
    /// The time, in milliseconds since 1970, at which the newest entry or snapshot was written. Only records
    /// from before the log was opened count.
    newest_entry_ms: u64,
}

/// The group's log, vote and snapshot.
#[derive(Clone)]
pub struct LogStore {
    inner: Arc<Inner>,
    /// The value of `writing` when this store's group began. Writes for a group that the node has left are
    /// refused.
    begun: u64,
}

impl LogStore {
    /// Opens the log in `directory`. Begins a new one if the directory is empty.
    ///
    /// # Errors
    /// When the log is damaged or cannot be read. The error says where.
    pub fn open(directory: &Path, boot: BootId) -> Result<Self, LogStoreError> {
        holdfast_storage::platform::files::create_dir_all(directory)
            .map_err(|source| OpenError::Io { path: directory.to_owned(), source })?;
        let found = reader::open_segments(directory)?;
        let first = found.segments.first().map_or(Lsn::ZERO, |segment| segment.header.first_lsn);
        let config = LogConfig {
            segment_size: SEGMENT_BYTES,
            fsync: FsyncPolicy::No,
            spare_segments: 1,
            boot,
            ..LogConfig::default()
        };
        let mut state = State::default();
        let mut newest_entry_ms = 0;
        let mut visit = |record: &RecordView<'_>| {
            if record.header.kind == RecordKind::Metadata {
                let written_ms = record.header.wall_clock_ms;
                let record = match body::decode(record.body) {
                    Err(_) if is_truncated_later(directory, record)? => return Ok(()),
                    decoded => decoded?,
                };
                if matches!(record, Record::Entry(_) | Record::Snapshot(_) | Record::Synced(_)) {
                    newest_entry_ms = written_ms;
                }
                state.apply(record);
            }
            Ok(())
        };
        let (log, _) = Log::open(directory, OWNER, &config, Lsn::ZERO, first, &mut visit)?;
        if let Some(missing) = state.first_hole() {
            return Err(LogStoreError::Hole { path: directory.to_owned(), missing });
        }
        if state.purged.is_some_and(|purged| !state.snapshot_covers(purged)) {
            return Err(LogStoreError::NoSnapshot { path: directory.to_owned() });
        }
        state.step_down();
        let inner = Inner {
            log,
            state: Mutex::new(state),
            writing: tokio::sync::Mutex::default(),
            snapshots: tokio::sync::Notify::new(),
            failed: AtomicBool::new(false),
            disk: DiskTime::default(),
            newest_entry_ms,
        };
        Ok(Self { inner: Arc::new(inner), begun: 0 })
    }

    /// The log files in which this store keeps its records.
    pub(crate) fn log(&self) -> Arc<Log> {
        self.inner.log.clone()
    }

    /// The group whose log this is; `None` in a fresh directory.
    pub fn group(&self) -> Option<Group> {
        self.inner.state.lock().group
    }

    /// Whether this log contains the change that founded the cluster, committed or not.
    pub fn is_founded(&self) -> bool {
        self.inner.state.lock().is_founded
    }

    /// The newest snapshot.
    pub fn snapshot(&self) -> Option<StoredSnapshot> {
        self.inner.state.lock().snapshot.clone()
    }

    /// The registry that was received by registry sync, if it is newer than what Raft has delivered.
    pub fn synced(&self) -> Option<SyncedRegistry> {
        self.inner.state.lock().synced.clone()
    }

    /// Durably begins the log of another group, which invalidates all earlier records. Clones of this store
    /// that were made earlier cannot write any more.
    ///
    /// # Errors
    /// When the log cannot be written.
    pub async fn begin(&mut self, group: Group) -> io::Result<()> {
        self.begin_knowing(group, &[]).await
    }

    /// Like `begin`, but also stores `seeds`, which are members that can be asked for the registry. The seeds
    /// are kept even if the cluster is small. The cluster may grow while this node is away, and the leader of
    /// a large cluster does not send the registry to every node.
    ///
    /// # Errors
    /// When the log cannot be written.
    pub async fn begin_knowing(&mut self, group: Group, seeds: &[NodeRecord]) -> io::Result<()> {
        let mut begun = self.inner.writing.lock().await;
        let mut records = vec![Record::Begin(group)];
        if !seeds.is_empty() {
            let nodes = seeds.iter().map(|node| (node.id, node.clone())).collect();
            records
                .push(Record::Synced(SyncedRecord::whole(&Registry { nodes, ..Registry::default() }, None)));
        }
        self.write_locked(records, true).await?;
        *begun += 1;
        self.begun = *begun;
        Ok(())
    }

    /// The entries that are not dropped, committed or not, in their order.
    pub fn entries(&self) -> Vec<Entry> {
        self.inner.state.lock().entries.values().cloned().collect()
    }

    /// The newest entry, committed or not.
    pub fn last_log_id(&self) -> Option<LogId<u64>> {
        self.inner.state.lock().last_log_id()
    }

    /// The time, in milliseconds since 1970, at which the newest entry or snapshot was written. Only records
    /// from before the log was opened count. Returns 0 if there was none.
    pub fn newest_entry_ms(&self) -> u64 {
        self.inner.newest_entry_ms
    }

    /// The newest vote.
    pub fn vote(&self) -> Option<Vote<u64>> {
        self.inner.state.lock().vote
    }

    /// Durably and atomically begins the log of another group with a snapshot and a vote. This invalidates
    /// all earlier records.
    ///
    /// # Errors
    /// When the log cannot be written.
    pub async fn begin_with(
        &mut self,
        group: Group,
        snapshot: StoredSnapshot,
        vote: Vote<u64>,
    ) -> io::Result<()> {
        let mut begun = self.inner.writing.lock().await;
        let upto = snapshot
            .meta
            .last_log_id
            .ok_or_else(|| io::Error::other("the snapshot does not cover any log entry"))?;
        let records =
            vec![Record::Begin(group), Record::Snapshot(snapshot), Record::Purge(upto), Record::Vote(vote)];
        self.write_locked(records, true).await?;
        *begun += 1;
        self.begun = *begun;
        Ok(())
    }

    /// Stores a snapshot durably. One that is older than the present snapshot is dropped.
    ///
    /// # Errors
    /// When the log cannot be written.
    pub async fn save_snapshot(&self, snapshot: StoredSnapshot) -> io::Result<()> {
        let _writing = self.wait_for_turn().await?;
        let is_older = {
            let state = self.inner.state.lock();
            state.snapshot.as_ref().is_some_and(|newest| newest.meta.last_log_id > snapshot.meta.last_log_id)
        };
        if !is_older {
            self.write_locked(vec![Record::Snapshot(snapshot)], true).await?;
        }
        self.inner.snapshots.notify_waiters();
        Ok(())
    }

    /// Stores the registry that was received by registry sync, as a delta to the previous one. The delta
    /// survives the end of the process, but a power cut may lose the newest deltas.
    ///
    /// # Errors
    /// When the log cannot be written.
    pub async fn save_synced(&self, registry: &Arc<Registry>, entry: Option<LogId<u64>>) -> io::Result<()> {
        let writing = self.wait_for_turn().await?;
        let (before, steps) = self.synced().map(|synced| (synced.registry, synced.steps)).unwrap_or_default();
        let delta = RegistryDelta::between(&before, registry);
        self.write_locked(vec![Record::Synced(Box::new(SyncedRecord { entry, delta }))], false).await?;
        drop(writing);
        if steps >= SYNCED_STEPS_MAX { self.rewrite().await } else { Ok(()) }
    }

    /// Prevents a commit index below `index` from being stored, so that a restart does not begin with an
    /// outdated registry.
    pub fn skip_until(&self, index: u64) {
        self.inner.state.lock().skips_until = index;
    }

    /// The measured write and sync times of this log's disk.
    pub fn disk(&self) -> &DiskTime {
        &self.inner.disk
    }

    /// Notes that no snapshot will come any more. Tasks that wait for one get an error.
    pub fn fail(&self) {
        self.inner.failed.store(true, Ordering::Release);
        self.inner.snapshots.notify_waiters();
    }

    /// Waits until the newest snapshot contains the entry `upto`. Raft drops entries while the snapshot that
    /// contains them may still be on its way to the disk.
    async fn wait_for_snapshot(&self, upto: LogId<u64>) -> io::Result<()> {
        loop {
            let mut notified = pin!(self.inner.snapshots.notified());
            notified.as_mut().enable();
            if self.inner.state.lock().snapshot_covers(upto) {
                return Ok(());
            }
            if self.inner.failed.load(Ordering::Acquire) {
                return Err(io::Error::other("the snapshot that covers these entries was not written"));
            }
            notified.await;
        }
    }

    /// Waits until no other task writes. Fails if the node has left this store's group.
    async fn wait_for_turn(&self) -> io::Result<tokio::sync::MutexGuard<'_, u64>> {
        let begun = self.inner.writing.lock().await;
        if *begun != self.begun {
            return Err(io::Error::other("the node has left this metadata group"));
        }
        Ok(begun)
    }

    /// Appends either all of the records or none. If `durable` is true, the records are on the disk when this
    /// function returns. The function waits while the disk is full. During that time this node acknowledges
    /// nothing, and the other members continue without it.
    async fn write(&self, records: Vec<Record>, durable: bool) -> io::Result<()> {
        let _writing = self.wait_for_turn().await?;
        self.write_locked(records, durable).await
    }

    async fn write_locked(&self, records: Vec<Record>, durable: bool) -> io::Result<()> {
        self.inner.disk.begin_write();
        let result = self.append_records(records, durable).await;
        self.inner.disk.end_write(durable);
        result.inspect_err(|_| self.fail())
    }

    async fn append_records(&self, records: Vec<Record>, durable: bool) -> io::Result<()> {
        let Some(last) = records.len().checked_sub(1) else { return Ok(()) };
        let mut bytes = Vec::new();
        for (index, record) in records.iter().enumerate() {
            let encoded = body::encode(record).map_err(io::Error::other)?;
            let header = RecordHeader {
                kind: RecordKind::Metadata,
                flags: if index < last { MORE_FOLLOWS } else { 0 },
                slot: SlotId::default(),
                epoch: Epoch::ZERO,
                sequence: SlotSequence::ZERO,
                wall_clock_ms: platform::wall_clock_ms(),
            };
            encode_record(&mut bytes, &header, &encoded);
        }
        if durable {
            platform::wait_for_simulated_disk(&self.inner.log).await;
        }
        let end = self.inner.log.append(&mut bytes).map_err(io::Error::other)?;
        loop {
            let log = self.inner.log.clone();
            let is_skipped = platform::sabotage::is_on(platform::sabotage::Switch::MetadataNotFlushed);
            let done = move || {
                log.write_up_to(end)
                    .and_then(|()| if durable && !is_skipped { log.sync().map(drop) } else { Ok(()) })
            };
            match platform::spawn_blocking(done).await.map_err(io::Error::other)? {
                Ok(()) => break,
                Err(AppendError::NoSpace) => platform::sleep_ms(NO_SPACE_PAUSE_MS).await,
                Err(error) => return Err(io::Error::other(error)),
            }
        }
        debug_assert!(
            !durable
                || self.inner.log.positions().durable_lsn() >= end
                || platform::sabotage::is_on(platform::sabotage::Switch::MetadataNotFlushed),
            "a vote or an entry is on the disk before Raft relies on it"
        );
        let mut state = self.inner.state.lock();
        records.into_iter().for_each(|record| state.apply(record));
        Ok(())
    }

    /// Writes the whole present state again, so that everything before it can be released.
    async fn rewrite(&self) -> io::Result<()> {
        let _writing = self.wait_for_turn().await?;
        let from = self.inner.log.end().lsn;
        let records = {
            let state = self.inner.state.lock();
            let State { group, vote, purged, committed, ref snapshot, ref entries, ref synced, .. } = *state;
            let whole = Record::State { group, vote, purged, committed };
            let snapshot = snapshot.clone().map(Record::Snapshot);
            let entries = entries.values().cloned().map(Record::Entry);
            let synced = synced
                .as_ref()
                .map(|synced| Record::Synced(SyncedRecord::whole(&synced.registry, synced.entry)));
            std::iter::once(whole).chain(snapshot).chain(entries).chain(synced).collect()
        };
        self.write_locked(records, true).await?;
        let log = self.inner.log.clone();
        platform::spawn_blocking(move || log.release_below(from).map(drop)).await?
    }
}

mod comparisons;
mod raft_storage;
#[cfg(test)]
mod tests;
