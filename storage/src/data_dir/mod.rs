//! A node's data directory: its file names and its lock.
//!
//! ```text
//! LOCK         locked (flock) by the one process that uses the directory; holds its pid
//! node         the header, see header.rs: version, identity, incarnation
//! wal/         segments of the shard's log
//! images/      snapshot files: checkpoints of slots
//! state/       node_state/mod.rs (sled): where the snapshots are; rebuilt from images/ when it is stale or broken
//! metadata/    the metadata group's Raft log
//! quarantine/   quarantined data, moved here instead of deleted: truncated log tails, broken states
//! standby-role only in a pair of clusters: see standby/saved_role.rs
//! acknowledged how far it has acknowledged writes as a master: see replication/src/stream/acknowledged.rs
//! passwords    only on a lone node with passwords: see replication/net/src/wire/password_file.rs
//! has-maxdata  only while the node keeps cold data: see `cold_marker.rs`
//! FORKED       only after a fork of the cluster's history, until an operator deletes it: see `note_fork`
//! ```
//!
//! At every start, the node first increases its incarnation, which is the number of that start.

/// The file that says that a node's data may not fit into its memory.
pub mod cold_marker;
/// FORMAT: the header, which names node and shard.
mod header;
/// Quarantines the data of a whole directory.
mod kept;
/// Limits the disk space of quarantined data.
pub(crate) mod quarantine_limit;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use holdfast_ids::{BootId, FormatLevel, Incarnation, Lsn, NodeId, ShardId};

use crate::log::QUARANTINE;
use crate::log::leftovers::free_space_for_start;
use crate::log::reserve;
use crate::platform::locks::Mutex;
use crate::platform::sabotage::{self, Switch};
use crate::platform::{files, machine, random, threads};
pub use header::{DataDirError, EarlierStarts, Identity, SlotSnapshotTally};
use header::{HEADER_FILE, encode_header, io_error, read_header, write_header};
pub use kept::KeptDirectory;

/// The lock can outlive its holder for a moment: until the process has fully ended, or until a child that it
/// has just forked has called exec. Opening therefore tries the lock several times.
const LOCK_TRIES: u32 = 20;
const LOCK_PERIOD: Duration = Duration::from_millis(25);

/// A start writes less than this many bytes to the directory. When the disk has less free space, the start
/// deletes the logs' dispensable files, such as the reserve that the logs keep for a full disk.
const START_BYTES: u64 = 4 << 20;

/// Stored in place of the boot id when the node has stopped with everything on its disk. The log is then
/// complete even if the machine reboots.
const STOPPED: BootId = BootId([0xff; 16]);
/// Stored in place of the boot id from the time when the log is discarded until the log is complete again.
const EMPTIED: BootId = BootId([0xfe; 16]);

const LOCK_FILE: &str = "LOCK";
const WAL: &str = "wal";
const SNAPSHOTS: &str = "images";
const STATE: &str = "state";
const METADATA: &str = "metadata";
const FORK_FILE: &str = "FORKED";
const FORK_TEXT: &str = "\
The history of this node's cluster has forked.
The cluster has continued without a part of the history that this node knew.
Some acknowledged writes may now exist only in the directories wal/quarantine and quarantine.
Those writes are not removed automatically while this file exists.
`holdfast wal dump` shows those writes, and `holdfast restore --quarantine` brings them back.
Afterwards, delete this file to end the alert.
";

/// An open data directory. The lock is held until this is dropped.
#[derive(Debug)]
pub struct DataDir {
    root: PathBuf,
    /// Locked only to read or replace the value.
    identity: Mutex<Identity>,
    /// Locked while the header is written. After a failed write, this holds the identity that was being
    /// written, because the file may contain that identity.
    changing: Mutex<Option<Identity>>,
    previous: Option<Identity>,
    boot: BootId,
    log_is_complete: AtomicBool,
    acks_wait_for_sync: AtomicBool,
    /// `None` when the directory was opened read-only.
    lock: Option<files::File>,
}

impl DataDir {
    /// Opens the directory for this process alone, and creates it if it is missing. Durably increases the
    /// node's incarnation (the number of its start).
    ///
    /// # Errors
    /// When the directory is in use, damaged, of a newer version, or belongs to another node than `expected`.
    pub fn open_or_create(root: &Path, expected: Option<NodeId>) -> Result<Self, DataDirError> {
        files::create_dir_all(root).map_err(io_error("create", root))?;
        let lock = lock(root)?;
        let previous = match read_header(root) {
            Ok(identity) => Some(identity),
            Err(DataDirError::Missing { .. }) => None,
            Err(other) => return Err(other),
        };
        match (previous, expected) {
            (Some(Identity { node: found, .. }), Some(expected)) if found != expected => {
                return Err(DataDirError::OtherNode { path: root.to_owned(), found, expected });
            }
            (None, _) => {
                refuse_data_without_header(root)?;
                refuse_data_of_redis(root)?;
            }
            _ => {}
        }
        for name in [WAL, SNAPSHOTS, METADATA, QUARANTINE] {
            let path = root.join(name);
            files::create_dir_all(&path).map_err(io_error("create", &path))?;
            // Restrict the permissions at every start, because a copied directory may have other ones. `root`
            // is left alone, because it may be shared, like `.` or `/tmp`.
            if let Err(error) = files::make_private(&path) {
                tracing::warn!(%error, path = %path.display(), "other users of this machine may be able to read this directory");
            }
        }
        let mut identity = match previous {
            Some(identity) => identity,
            None => Identity {
                node: expected.map_or_else(|| random_id().map(NodeId), Ok)?,
                shard: ShardId(random_id()?),
                incarnation: Incarnation::ZERO,
                boot: BootId::default(),
                snapshots_from: 1,
                covered_lsn: Lsn::ZERO,
                incomplete: false,
                outdated: false,
                earlier: EarlierStarts::default(),
                in_group: false,
                has_log: false,
                synced: false,
                snapshots: SlotSnapshotTally::default(),
                // Begin with the lowest format level, because the node may join a cluster whose upgrade is
                // not finished.
                format_level: FormatLevel::FIRST,
            },
        };
        if files::free_bytes(root).map_err(io_error("determine the free disk space of", root))? < START_BYTES
        {
            for log in [WAL, METADATA].map(|name| root.join(name)) {
                free_space_for_start(&log).map_err(io_error("remove unneeded files from", &log))?;
            }
        }
        if previous.is_some() {
            identity.earlier = identity.earlier.with(identity.incarnation);
        }
        identity.incarnation = later_start(identity.incarnation)?;
        let boot =
            machine::boot_id(root).map_err(io_error("read this machine's boot id while opening", root))?;
        let boot = BootId(boot);
        let was_stopped = previous.is_some_and(|previous| previous.boot == STOPPED);
        if previous.is_none() || was_stopped {
            // The log is complete: nothing was acknowledged yet, or everything was on the disk. From now on a
            // power cut can lose its last records.
            identity.boot = boot;
        }
        write_header(root, &identity)?;
        if previous.is_none()
            && let Some(parent) = root.parent().filter(|parent| !parent.as_os_str().is_empty())
        {
            files::sync_directory(parent).map_err(io_error("sync", parent))?;
        }
        let directory = Self {
            root: root.to_owned(),
            identity: Mutex::new(identity),
            changing: Mutex::default(),
            previous,
            boot,
            acks_wait_for_sync: AtomicBool::new(identity.synced),
            log_is_complete: AtomicBool::new(previous.is_none() || was_stopped),
            lock: Some(lock),
        };
        directory.log_is_complete.fetch_or(directory.is_same_boot(), Ordering::AcqRel);
        Ok(directory)
    }

    /// Opens the directory read-only, even while its node is running: takes no lock and changes nothing.
    ///
    /// # Errors
    /// When the header is missing or cannot be read.
    pub fn open_read_only(root: &Path) -> Result<Self, DataDirError> {
        let identity = read_header(root)?;
        Ok(Self {
            root: root.to_owned(),
            identity: Mutex::new(identity),
            changing: Mutex::default(),
            previous: Some(identity),
            boot: identity.boot,
            acks_wait_for_sync: AtomicBool::new(identity.synced),
            log_is_complete: AtomicBool::new(false),
            lock: None,
        })
    }

    /// Opens the directory of a stopped node for this process alone, to read or change its contents. Takes
    /// the lock, but does not increase the node's incarnation, and creates nothing.
    ///
    /// # Errors
    /// When the header is missing or cannot be read, or the directory is in use.
    pub fn open_offline(root: &Path) -> Result<Self, DataDirError> {
        read_header(root)?;
        let lock = lock(root)?;
        let identity = read_header(root)?;
        let boot =
            machine::boot_id(root).map_err(io_error("read this machine's boot id while opening", root))?;
        Ok(Self {
            root: root.to_owned(),
            identity: Mutex::new(identity),
            changing: Mutex::default(),
            previous: Some(identity),
            boot: BootId(boot),
            acks_wait_for_sync: AtomicBool::new(identity.synced),
            log_is_complete: AtomicBool::new(false),
            lock: Some(lock),
        })
    }

    /// Path of the directory.
    pub fn root(&self) -> &Path {
        &self.root
    }

    /// Path of the header.
    pub fn header(&self) -> PathBuf {
        self.root.join(HEADER_FILE)
    }

    /// Whether the header file still contains what this process has last written.
    pub(crate) fn is_header_as_written(&self) -> io::Result<bool> {
        let attempted = self.changing.lock();
        match files::read(&self.header()) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
            read => read
                .map(|bytes| attempted.iter().chain([&self.identity()]).any(|it| bytes == encode_header(it))),
        }
    }

    /// Path of the shard's log.
    pub fn wal(&self) -> PathBuf {
        self.root.join(WAL)
    }

    /// Path of the slot snapshot files.
    pub fn snapshots(&self) -> PathBuf {
        self.root.join(SNAPSHOTS)
    }

    /// Path of the node's sled database, which stores the manifest.
    pub fn state(&self) -> PathBuf {
        self.root.join(STATE)
    }

    /// Path of the metadata group's log.
    pub fn metadata(&self) -> PathBuf {
        self.root.join(METADATA)
    }

    /// Path of the quarantined data.
    pub fn quarantine_dir(&self) -> PathBuf {
        self.root.join(QUARANTINE)
    }

    /// The current identity.
    pub fn identity(&self) -> Identity {
        *self.identity.lock()
    }

    /// Whether this process has created the directory.
    pub fn is_new(&self) -> bool {
        self.previous.is_none()
    }

    /// The id of the machine's current boot.
    pub fn boot(&self) -> BootId {
        self.boot
    }

    /// Whether the machine has not rebooted since the log was last known to be complete. The page cache has
    /// then survived, so the log is still complete.
    pub fn is_same_boot(&self) -> bool {
        let is_same = |previous: Identity| previous.boot == self.boot;
        self.previous.is_some_and(|previous| is_same(previous) || sabotage::is_on(Switch::BootIdIgnored))
    }

    /// Reassigns the directory to another node or shard (CLUSTER RESET HARD, joining a shard), durably. Its
    /// data are marked incomplete until [`DataDir::mark_complete`], its log until
    /// [`DataDir::mark_log_complete`]. The caller has already removed the old log and slot snapshots.
    ///
    /// # Errors
    /// When the header cannot be written.
    pub fn reset_identity(&self, node: NodeId, shard: ShardId) -> Result<(), DataDirError> {
        let is_trusted = sabotage::is_on(Switch::IncompleteCopyTrusted);
        self.log_is_complete.store(is_trusted, Ordering::Release);
        self.change(|identity| {
            identity.node = node;
            identity.shard = shard;
            identity.incomplete = true;
            identity.outdated = false;
            identity.synced = false;
            if !is_trusted {
                identity.boot = EMPTIED;
            }
        })
    }

    /// Notes durably that log and slot snapshots are the shard's complete data.
    ///
    /// # Errors
    /// When the header cannot be written.
    pub fn mark_complete(&self) -> Result<(), DataDirError> {
        if !self.identity().incomplete {
            return Ok(());
        }
        self.change(|identity| identity.incomplete = false)
    }

    /// Notes durably that the cluster has recorded this incarnation. Clears the list of earlier incarnations,
    /// which is no longer needed.
    ///
    /// # Errors
    /// When the header cannot be written.
    pub fn note_start_recorded(&self) -> Result<(), DataDirError> {
        if self.identity().earlier == EarlierStarts::default() {
            return Ok(());
        }
        self.change(|identity| identity.earlier = EarlierStarts::default())
    }

    /// Notes durably that the cluster knows `recorded`, a later incarnation of this node than the one that
    /// wrote this directory. The data may lack acknowledged writes until a full copy replaces them. The node
    /// takes a new incarnation above `recorded`.
    ///
    /// # Errors
    /// When the header cannot be written.
    pub fn follow_later_start(&self, recorded: Incarnation) -> Result<(), DataDirError> {
        let next = later_start(recorded.max(self.identity().incarnation))?;
        self.log_is_complete.store(false, Ordering::Release);
        self.change(|identity| {
            // A member with outdated knowledge of the cluster may have accepted the node's current
            // incarnation. Keep that incarnation in the list, so that the member accepts the next one too.
            identity.earlier = identity.earlier.with(identity.incarnation).since(recorded);
            identity.incarnation = next;
            identity.outdated = !identity.incomplete;
            identity.boot = BootId::default();
            identity.synced = false;
        })
    }

    /// Records durably that this node has acted on decisions that its cluster has lost, which means that the
    /// history has forked. The note stays until an operator deletes it.
    ///
    /// # Errors
    /// When the note cannot be written.
    pub fn note_fork(&self) -> Result<(), DataDirError> {
        let path = self.root.join(FORK_FILE);
        tracing::error!(
            "THE CLUSTER'S HISTORY HAS FORKED: a voter's disk has gone back in time (for example, to a disk snapshot), and the cluster has continued without some decisions that this node had recorded. This node is rejoining the cluster. Acknowledged writes may exist only in this node's quarantine directories: see {}",
            path.display()
        );
        let write = || {
            let file = files::open_read_write(&path)?;
            file.write_all_at(FORK_TEXT.as_bytes(), 0)?;
            file.sync_all()?;
            files::sync_directory(&self.root)
        };
        write().map_err(io_error("write", &path))
    }

    /// Durably increases the node's incarnation (the number of its start), as a restart does.
    ///
    /// # Errors
    /// When the header cannot be written.
    pub fn begin_start(&self) -> Result<(), DataDirError> {
        let next = later_start(self.identity().incarnation)?;
        self.change(|identity| {
            identity.earlier = identity.earlier.with(identity.incarnation);
            identity.incarnation = next;
        })
    }

    /// The path of the note that [`Self::note_fork`] writes, if that note exists or may exist.
    pub fn fork_note(&self) -> Option<PathBuf> {
        Some(self.root.join(FORK_FILE)).filter(|path| files::exists(path).unwrap_or(true))
    }

    /// Clears the `outdated` flag, and so accepts the loss of any writes that the data lack. To be called
    /// while the node does not run.
    ///
    /// # Errors
    /// When the header cannot be written.
    pub fn accept_outdated(&self) -> Result<(), DataDirError> {
        self.change(|identity| identity.outdated = false)
    }

    /// Notes durably that the node has been in a metadata group.
    ///
    /// # Errors
    /// When the header cannot be written.
    pub fn set_in_group(&self) -> Result<(), DataDirError> {
        if self.identity().in_group {
            return Ok(());
        }
        self.change(|identity| identity.in_group = true)
    }

    pub(crate) fn raise_format_level(&self, level: FormatLevel) -> Result<(), DataDirError> {
        if self.identity().format_level >= level {
            return Ok(());
        }
        self.change(|identity| identity.format_level = level.max(identity.format_level))
    }

    /// Notes durably that the node has begun a log.
    ///
    /// # Errors
    /// When the header cannot be written.
    pub fn set_has_log(&self) -> Result<(), DataDirError> {
        if self.identity().has_log {
            return Ok(());
        }
        self.change(|identity| identity.has_log = true)
    }

    /// Whether the log is sure to have everything that this node ever acknowledged: no power cut can have
    /// lost its last records, and it was not deleted for a full copy.
    pub fn is_log_complete(&self) -> bool {
        self.log_is_complete.load(Ordering::Acquire)
    }

    /// Whether the log was restarted from empty, and has not been complete since. Such a log may lack writes
    /// of any age.
    pub fn is_log_new(&self) -> bool {
        !self.is_log_complete() && self.identity().boot == EMPTIED
    }

    /// Notes that the log has everything that this node ever acknowledged. This holds until the machine boots
    /// again.
    ///
    /// # Errors
    /// When the header cannot be written; the next start then assumes that the log may lack its end.
    pub fn mark_log_complete(&self) -> Result<(), DataDirError> {
        self.log_is_complete.store(true, Ordering::Release);
        if self.identity().boot == self.boot {
            return Ok(());
        }
        self.change(|identity| identity.boot = self.boot)
    }

    /// Notes that the whole log is on the disk and this process adds nothing more to it. If the log was
    /// complete, it is complete after the next boot, too.
    ///
    /// # Errors
    /// When the header cannot be written.
    pub fn mark_stopped(&self) -> Result<(), DataDirError> {
        self.change(|identity| {
            // Read under the lock: a log that is being deleted meanwhile is not complete.
            if self.is_log_complete() {
                identity.boot = STOPPED;
            }
        })
    }

    /// Notes that the log may lack its last records, even if the machine has not rebooted. The note stays
    /// until [`DataDir::mark_log_complete`] is called.
    ///
    /// # Errors
    /// When the header cannot be written.
    pub fn mark_log_incomplete(&self) -> Result<(), DataDirError> {
        self.log_is_complete.store(false, Ordering::Release);
        self.change(|identity| (identity.boot, identity.synced) = (BootId::default(), false))
    }

    /// Whether this node may acknowledge only what is on its disk, because the header may have
    /// [`Identity::synced`] set. Read the position that is to be acknowledged before calling this.
    pub fn acks_wait_for_sync(&self) -> bool {
        self.acks_wait_for_sync.load(Ordering::SeqCst)
    }

    /// Sets [`Identity::synced`], if the log is complete. `sync` must first ensure that acknowledgements obey
    /// [`Self::acks_wait_for_sync`], and then sync the log. Calls of this function and of
    /// [`Self::mark_unsynced`] must not overlap.
    ///
    /// # Errors
    /// When `sync` fails, or the header cannot be written.
    pub fn mark_synced<E: From<DataDirError>>(&self, sync: impl FnOnce() -> Result<(), E>) -> Result<(), E> {
        self.acks_wait_for_sync.store(true, Ordering::SeqCst);
        let was_complete = self.is_log_complete();
        sync()?;
        Ok(self.change(|identity| identity.synced = was_complete && self.is_log_complete())?)
    }

    /// Clears [`Identity::synced`], and only then allows acknowledgements of records that are not on disk
    /// yet.
    ///
    /// # Errors
    /// When the header cannot be written. Acknowledgements go on waiting for the disk.
    pub fn mark_unsynced(&self) -> Result<(), DataDirError> {
        self.change(|identity| identity.synced = false)?;
        self.acks_wait_for_sync.store(false, Ordering::SeqCst);
        Ok(())
    }

    /// Durably invalidates all slot snapshot files with a number below `first`, whatever happens to these
    /// files or to the manifest later. The part of the log that the files covered is no longer covered.
    ///
    /// # Errors
    /// When the header cannot be written.
    pub fn void_snapshots_below(&self, first: u64) -> Result<(), DataDirError> {
        self.change(|identity| {
            identity.snapshots_from = identity.snapshots_from.max(first);
            identity.covered_lsn = Lsn::ZERO;
            identity.snapshots = SlotSnapshotTally::default();
        })
    }

    /// Notes that every record of the shard's log below `lsn` is durable in these `snapshots`. The noted LSN
    /// never decreases.
    ///
    /// # Errors
    /// When the header cannot be written; the log below `lsn` must be kept then.
    pub fn raise_covered_lsn(&self, lsn: Lsn, snapshots: SlotSnapshotTally) -> Result<(), DataDirError> {
        let noted = self.identity();
        if lsn <= noted.covered_lsn && snapshots == noted.snapshots {
            return Ok(());
        }
        self.change(|identity| {
            identity.covered_lsn = identity.covered_lsn.max(lsn);
            identity.snapshots = snapshots;
        })
    }

    fn change(&self, change: impl FnOnce(&mut Identity)) -> Result<(), DataDirError> {
        assert!(self.lock.is_some(), "a data directory that was opened read-only was to be changed");
        // The identity has a lock of its own, because threads that must not wait for the disk read it while
        // the header is written.
        let mut attempted = self.changing.lock();
        let mut changed = self.identity();
        change(&mut changed);
        *attempted = Some(changed);
        write_header(&self.root, &changed)?;
        *self.identity.lock() = changed;
        Ok(())
    }

    /// Moves a file or directory of this data directory to `quarantine/<label>-<n>`, durably, and returns its
    /// new path.
    ///
    /// # Errors
    /// When the file or directory cannot be moved, or the move cannot be made durable.
    pub fn quarantine(&self, path: &Path, label: &str) -> Result<PathBuf, DataDirError> {
        let quarantined = self.quarantine_dir();
        let names = files::list(&quarantined).map_err(io_error("list", &quarantined))?;
        let taken = |number: &u64| names.iter().any(|name| *name == format!("{label}-{number}"));
        let number = (1..).find(|number| !taken(number)).unwrap_or(u64::MAX);
        let target = quarantined.join(format!("{label}-{number}"));
        files::rename(path, &target).map_err(io_error("move", path))?;
        files::sync_directory(&quarantined).map_err(io_error("sync", &quarantined))?;
        let parent = path.parent().unwrap_or(&self.root);
        files::sync_directory(parent).map_err(io_error("sync", parent))?;
        Ok(target)
    }
}

fn lock(root: &Path) -> Result<files::File, DataDirError> {
    let path = root.join(LOCK_FILE);
    let file = files::open_read_write(&path).map_err(io_error("open", &path))?;
    let mut tries_left = LOCK_TRIES;
    while !file.try_lock().map_err(io_error("lock", &path))? {
        tries_left -= 1;
        if tries_left > 0 && threads::are_real() {
            threads::sleep(LOCK_PERIOD);
            continue;
        }
        let pid = files::read(&path).map_err(io_error("read", &path))?;
        let pid = String::from_utf8_lossy(&pid).trim().to_owned();
        return Err(DataDirError::Locked { path: root.to_owned(), pid });
    }
    let pid = format!("{}\n", machine::process_id());
    // Overwrites the old pid in place. If the file were emptied first, a full disk might have no space for
    // the new pid.
    match file.write_all_at(pid.as_bytes(), 0).and_then(|()| file.set_len(pid.len() as u64)) {
        // Ignore a full disk, because the pid serves only the `Locked` error above. The start must get this
        // lock before it can free the disk space that the logs keep in reserve.
        Err(error) if reserve::is_full(&error) => Ok(file),
        written => written.map(|()| file).map_err(io_error("write", &path)),
    }
}

/// Refuses a new directory that contains Redis's data files. Otherwise someone who only replaced the binary
/// would get an empty node, and their backup jobs would keep copying the old Redis files.
fn refuse_data_of_redis(root: &Path) -> Result<(), DataDirError> {
    const OF_REDIS: [&str; 3] = ["appendonlydir", "appendonly.aof", "dump.rdb"];
    let mut found = OF_REDIS.iter().map(|name| root.join(name));
    match found.find(|path| files::exists(path).unwrap_or(false)) {
        Some(found) => Err(DataDirError::OfRedis { found }),
        None => Ok(()),
    }
}

/// Refuses a directory that has data but no header: the header is lost, and the node must not start as a new
/// one.
fn refuse_data_without_header(root: &Path) -> Result<(), DataDirError> {
    for name in [WAL, SNAPSHOTS, METADATA] {
        let found = root.join(name);
        match files::list(&found) {
            Ok(names) if names.is_empty() => {}
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Ok(_) => return Err(DataDirError::HeaderMissing { path: root.join(HEADER_FILE), found }),
            Err(error) => return Err(io_error("list", &found)(error)),
        }
    }
    Ok(())
}

/// Returns a new incarnation that exceeds `than` by a random amount.
fn later_start(than: Incarnation) -> Result<Incarnation, DataDirError> {
    let mut step = [0; 4];
    random::fill(&mut step).map_err(io_error("read a random number from", Path::new("/dev/urandom")))?;
    Ok(than.later(u32::from_le_bytes(step)))
}

fn random_id() -> Result<[u8; 20], DataDirError> {
    let mut id = [0; 20];
    random::fill(&mut id).map_err(io_error("read a random id from", Path::new("/dev/urandom")))?;
    Ok(id)
}

#[cfg(test)]
mod tests;
