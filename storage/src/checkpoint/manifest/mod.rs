//! The manifest records which slot snapshot is the newest for each slot, and where that snapshot is. The
//! manifest is kept in memory. For the next start it is also stored in the node's *small state* (a sled
//! database). A power cut may leave the small state stale, broken or missing. The manifest is then rebuilt
//! from the snapshot files, which are self-describing.
//!
//! So nothing relies on the small state (the sled database). A snapshot file is removed only when durable
//! files contain newer snapshots of all its slots. Old log segments are removed only after the directory's
//! header has recorded the covered LSN, together with the snapshots' [`SlotSnapshotTally`]. At startup the
//! node decides according to this table, in which the *stamp* is the summary and checksum that the small
//! state stores with its rows:
//!
//! | small state | snapshot files | meaning and action |
//! |---|---|---|
//! | A. opens, matches its stamp, reaches the header's tally | No file is newer than the stamp or lacks a row, and the bytes of all rows exist. | The state is valid. |
//! | B. opens, or is missing | Any other case. | The state is stale: scan the files. |
//! | C. fails, panics, hangs, or does not match its stamp | | The state is broken: quarantine it, and scan the files. |
//! | D. B or C | The scan finds less than the state's rows or the header's tally. | Snapshot files were lost: refuse to start. |
//! | E. B or C | A file cannot be scanned. | The file is damaged: refuse to start. |
//!
//! In rows D and E a node whose shard has other members starts without its snapshots and copies everything
//! ([`Manifest::open_unusable`]), unless there is no snapshot file at all.
//!
//! If the small state fails while the node runs (for example on a full disk or a failed sync), it is also
//! quarantined at the next change, and rewritten from memory. This is necessary because sled does not recover
//! from an error automatically.
//!
//! [`SlotSnapshotTally`]: crate::data_dir::SlotSnapshotTally
//! [`Manifest::open_unusable`]: crate::checkpoint::manifest::Manifest::open_unusable

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use holdfast_ids::Lsn;

use crate::checkpoint::slot_snapshot_files::{
    self, SlotSnapshotFile, SlotSnapshotFileError, SlotSnapshotFileWriter,
};
use crate::checkpoint::slot_snapshot_format::{SlotSnapshotDecoder, SlotSnapshotError, SlotSnapshotStamp};
use crate::data_dir::{DataDir, DataDirError, SlotSnapshotTally, quarantine_limit};
use crate::node_state::{NodeState, NodeStateError, SlotSnapshotOf, SlotSnapshotRow, SlotSnapshotRows};
use crate::platform::files;
use crate::platform::locks::{Mutex, MutexGuard};
use crate::platform::sabotage::{self, Switch};
use crate::types::value_format;

/// Reverts a change of rows that could not be written.
mod undo;

use undo::Undo;

/// Why the manifest cannot be opened or changed.
#[derive(Debug, thiserror::Error)]
pub enum ManifestError {
    /// The node's sled database, which stores the manifest, failed even after it was rebuilt.
    #[error(transparent)]
    State(#[from] NodeStateError),
    /// A slot snapshot file cannot be read or written.
    #[error(transparent)]
    File(#[from] SlotSnapshotFileError),
    /// Something in the data directory cannot be moved or changed.
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    /// `void_all` invalidated all slot snapshots while the snapshots in this file were being made.
    #[error("slot snapshot file {file} was invalidated while it was being written, and is not used")]
    Voided {
        /// Number of the slot snapshot file.
        file: u64,
    },
    /// Slot snapshot files are missing or truncated, and the log that they replaced was removed.
    #[error("{what}: slot snapshot files were removed or truncated by something other than holdfast")]
    SlotSnapshotsLost {
        /// Which slot snapshot is missing.
        what: String,
    },
    /// All slot snapshot files are missing. This is not treated as a loss: a file system may be unmounted,
    /// and the node must not fill the disk below the mount point.
    #[error(
        "{path} has no slot snapshot files, but this node has written such files before; refusing to start without them. Restore the directory (is \
         its file system mounted?); or, if another node has the data, move this node's whole directory away, start the node \
         empty and add it as a new replica. As a last resort, `holdfast salvage` reports what is lost without the slot snapshot \
         files, and lets the node continue with the remaining data",
        path = path.display()
    )]
    AllSlotSnapshotsLost {
        /// The directory of the slot snapshot files.
        path: PathBuf,
    },
    /// Both the manifest and a slot snapshot file are damaged.
    #[error(
        "the manifest of the slot snapshots has to be rebuilt, but {source}; without this file it is unknown which slots are \
         incomplete. Restore it from a backup; or, where another node has the data, move the node's whole directory away, start the node empty \
         and add it as a new replica"
    )]
    Rebuild {
        /// The fault in the slot snapshot file.
        source: SlotSnapshotFileError,
    },
}

/// How much of a slot snapshot file is in use.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FileUsage {
    /// The file's length in bytes.
    pub length: u64,
    /// Bytes of the snapshots that are still the newest of their slots.
    pub live: u64,
}

/// The open manifest.
pub struct Manifest {
    dir: Arc<DataDir>,
    directory: PathBuf,
    state: Mutex<Arc<NodeState>>,
    current: Mutex<Current>,
    next_file: AtomicU64,
}

struct Current {
    rows: SlotSnapshotRows,
    snapshots_from: u64,
}

impl Manifest {
    /// Opens the manifest of a data directory, checks it against the slot snapshot files, and rebuilds it
    /// when they differ.
    ///
    /// # Errors
    /// When snapshot files are damaged or missing, or when the sled database fails even after it was rebuilt.
    pub fn open(dir: Arc<DataDir>) -> Result<Self, ManifestError> {
        Self::open_with(dir, false)
    }

    /// Like [`Self::open`], but slot snapshot files may be missing or truncated. The snapshots in those files
    /// cannot be loaded. If the sled database does not say which snapshots were lost, [`Self::check_tally`]
    /// fails.
    ///
    /// # Errors
    /// When a file cannot be scanned, and the manifest in the sled database is unusable, too.
    pub fn open_despite_losses(dir: Arc<DataDir>) -> Result<Self, ManifestError> {
        Self::open_with(dir, true)
    }

    fn open_with(dir: Arc<DataDir>, may_lack_snapshots: bool) -> Result<Self, ManifestError> {
        let directory = dir.snapshots();
        let snapshots_from = dir.identity().snapshots_from;
        let mut found = slot_snapshot_files::list(&directory, true)?;
        remove_void(&directory, &mut found, snapshots_from)?;
        // A process that died before it could sync the directory may have left file names that are not
        // durable. The manifest's rows must not refer to such files.
        files::sync_directory(&directory).map_err(slot_snapshot_files::io_error("sync", &directory))?;

        let (state, known) = open_or_replace_state(&dir)?;
        let rebuilt = rebuild_if_stale(&dir, &known, &found, may_lack_snapshots)?;
        let (state, rows) = match rebuilt {
            Some(rows) => (store_all(&dir, state, &rows)?, rows),
            None => (state, known),
        };
        let next_file = snapshots_from.max(rows.newest_file + 1);
        let manifest = Self {
            dir,
            directory,
            state: Mutex::new(Arc::new(state)),
            current: Mutex::new(Current { rows, snapshots_from }),
            next_file: AtomicU64::new(next_file),
        };
        manifest.remove_unused(&found)?;
        Ok(manifest)
    }

    /// Like [`Self::open`], for a directory whose slot snapshots are all invalid, because they belong to an
    /// unfinished full copy. It does not matter whether the snapshots can be read, or whether they exist at
    /// all.
    ///
    /// # Errors
    /// When the directory cannot be changed, or when the sled database fails even after it was rebuilt.
    pub fn open_void(dir: Arc<DataDir>) -> Result<Self, ManifestError> {
        let newest_known = match NodeState::open(&dir.state()) {
            Ok((_, rows)) => rows.newest_file,
            // Ignore the error here: [`Self::open`] gets the same error below, and rebuilds the state
            // database.
            Err(_) => 0,
        };
        let found = slot_snapshot_files::list(&dir.snapshots(), false)?;
        let newest = found.last_key_value().map_or(0, |(&newest, _)| newest);
        dir.void_snapshots_below(newest.max(newest_known) + 1)?;
        Self::open(dir)
    }

    /// As [`Self::open`], for slot snapshots that cannot all be read, and that a copy of a master's data will
    /// replace. No snapshot file is changed before [`Self::void_all`], so until then the next start finds the
    /// same damage.
    ///
    /// # Errors
    /// When the directory cannot be read, or when the sled database fails even after it was rebuilt.
    pub fn open_unusable(dir: Arc<DataDir>) -> Result<Self, ManifestError> {
        let directory = dir.snapshots();
        let snapshots_from = dir.identity().snapshots_from;
        let (state, known) = open_or_replace_state(&dir)?;
        let found = slot_snapshot_files::list(&directory, false)?;
        // If the directory is merely marked `outdated`, its slot snapshots may still be loaded later. So
        // bring the rows up to date with the snapshot files where possible.
        let (state, rows) = match rebuild_if_stale(&dir, &known, &found, false) {
            Ok(Some(rows)) => (store_all(&dir, state, &rows)?, rows),
            Ok(None) | Err(_) => (state, known),
        };
        let newest = found.last_key_value().map_or(0, |(&newest, _)| newest).max(rows.newest_file);
        let next_file = AtomicU64::new(snapshots_from.max(newest + 1));
        let state = Mutex::new(Arc::new(state));
        let current = Mutex::new(Current { rows, snapshots_from });
        Ok(Self { dir, directory, state, current, next_file })
    }

    /// Returns a copy of the manifest's current rows, one for each slot snapshot.
    pub fn rows(&self) -> SlotSnapshotRows {
        self.current.lock().rows.clone()
    }

    /// The row of the newest snapshot of the slot `of`.
    pub fn row(&self, of: SlotSnapshotOf) -> Option<SlotSnapshotRow> {
        self.current.lock().rows.rows.get(&of).copied()
    }

    /// Whether file `number` holds the newest snapshot of any slot.
    pub fn needs_file(&self, number: u64) -> bool {
        self.current.lock().rows.rows.values().any(|row| row.file == number)
    }

    /// The numbers of the files that hold the newest slot snapshots.
    pub fn files(&self) -> BTreeSet<u64> {
        files_of(&self.current.lock().rows)
    }

    /// Bytes that the newest snapshots of all slots take on the disk.
    pub fn snapshot_bytes(&self) -> u64 {
        self.current.lock().rows.rows.values().map(|row| row.length).sum()
    }

    /// The slot snapshots cover every record of the log below this LSN: replay may begin here.
    pub fn covered_lsn(&self) -> Lsn {
        self.dir.identity().covered_lsn
    }

    /// Records durably that the slot snapshots cover every record of the log below `lsn`. Called after a
    /// checkpoint pass or a full copy (`receive.rs`). The log below `lsn` may be removed afterwards.
    ///
    /// # Errors
    /// When the LSN cannot be recorded durably. The log must be kept in that case.
    pub fn raise_covered_lsn(&self, lsn: Lsn) -> Result<(), ManifestError> {
        let current = self.current.lock();
        Ok(self.dir.raise_covered_lsn(lsn, tally_of(&current.rows))?)
    }

    /// Records the tally (a summary) of the slot snapshots in the directory's header, so that a lost snapshot
    /// file is detected even without the sled database.
    ///
    /// # Errors
    /// When the tally cannot be recorded durably.
    pub fn note_tally(&self) -> Result<(), ManifestError> {
        self.raise_covered_lsn(Lsn::ZERO)
    }

    /// Checks that the manifest's rows account for all slot snapshots that the tally in the directory's
    /// header counts. The rows may fall short after [`Self::open_despite_losses`] and
    /// [`Self::open_unusable`].
    ///
    /// # Errors
    /// When slot snapshots are lost, and it is unknown which ones.
    pub fn check_tally(&self) -> Result<(), ManifestError> {
        match shortfall(&self.dir, &self.current.lock().rows) {
            Some(what) => Err(ManifestError::SlotSnapshotsLost { what }),
            None => Ok(()),
        }
    }

    /// The directory of the slot snapshot files.
    pub fn directory(&self) -> &Path {
        &self.directory
    }

    /// Creates a slot snapshot file, with a number that no file had before.
    ///
    /// # Errors
    /// When the file cannot be created.
    pub fn create_file(&self) -> Result<SlotSnapshotFileWriter, SlotSnapshotFileError> {
        let number = self.next_file.fetch_add(1, Ordering::Relaxed);
        SlotSnapshotFileWriter::create(&self.directory, number, self.dir.identity().node)
    }

    /// Replaces rows by those of published files. Then removes files that no row needs any more.
    /// `newest_file` is the highest number of the files that were published for these rows.
    ///
    /// # Errors
    /// When the sled database fails. The manifest in memory is then unchanged.
    pub fn commit(
        &self,
        changes: &[(SlotSnapshotOf, SlotSnapshotRow)],
        newest_file: u64,
    ) -> Result<(), ManifestError> {
        let current = self.current.lock();
        self.commit_locked(current, changes, newest_file)
    }

    /// Like [`Self::commit`], for slot snapshots that were copied into file `newest_file`. `was` contains
    /// their old rows and `moved` their new rows; `moved` may contain fewer rows. If a row in the manifest no
    /// longer matches `was`, it is left unchanged.
    ///
    /// # Errors
    /// As [`Self::commit`].
    pub fn commit_moved(
        &self,
        was: &[(SlotSnapshotOf, SlotSnapshotRow)],
        moved: &[(SlotSnapshotOf, SlotSnapshotRow)],
        newest_file: u64,
    ) -> Result<(), ManifestError> {
        let current = self.current.lock();
        let mut changes = moved.to_vec();
        let unchanged: BTreeSet<SlotSnapshotOf> = was
            .iter()
            .filter(|(of, row)| current.rows.rows.get(of) == Some(row))
            .map(|(of, _)| *of)
            .collect();
        changes.retain(|(of, _)| unchanged.contains(of));
        if changes.is_empty() {
            self.remove(newest_file);
        }
        self.commit_locked(current, &changes, newest_file)
    }

    fn commit_locked(
        &self,
        mut current: MutexGuard<'_, Current>,
        changes: &[(SlotSnapshotOf, SlotSnapshotRow)],
        newest_file: u64,
    ) -> Result<(), ManifestError> {
        if let Some((_, row)) = changes.iter().find(|(_, row)| row.file < current.snapshots_from) {
            self.remove(row.file);
            return Err(ManifestError::Voided { file: row.file });
        }
        let state = self.working_state(&current.rows)?;
        let was = files_of(&current.rows);
        // Change the rows in place, because a copy of all rows takes megabytes.
        let undo = Undo::change(&mut current.rows, changes, newest_file);
        if let Err(error) = state.put_snapshots(&current.rows, changes.iter().map(|(of, _)| *of)) {
            undo.revert(&mut current.rows);
            return Err(error.into());
        }
        let is = files_of(&current.rows);
        drop(current);
        for &number in was.difference(&is) {
            self.remove(number);
        }
        Ok(())
    }

    /// Invalidates all slot snapshots durably. Called before a full copy, or when the node joins another
    /// shard. After a crash at any point, either all snapshots are invalid or none is.
    ///
    /// # Errors
    /// When this cannot be made durable.
    pub fn void_all(&self) -> Result<(), ManifestError> {
        let mut current = self.current.lock();
        let first = self.next_file.fetch_add(1, Ordering::Relaxed) + 1;
        self.dir.void_snapshots_below(first)?;
        current.snapshots_from = first;
        let generation = current.rows.generation + 1;
        let after = SlotSnapshotRows { rows: BTreeMap::new(), newest_file: first - 1, generation };
        self.working_state(&current.rows)?.put_snapshots(&after, current.rows.rows.keys().copied())?;
        current.rows = after;
        drop(current);
        // Remove all invalidated files, including those that the manifest does not list, because damage may
        // have kept a file out of the manifest.
        match slot_snapshot_files::list(&self.directory, false) {
            Ok(found) => found.range(..first).for_each(|(number, _)| self.remove(*number)),
            Err(error) => {
                tracing::warn!(%error, "unused slot snapshot files could not be listed; the next start \
                 removes them")
            }
        }
        Ok(())
    }

    /// Returns the node's sled database. If the database has failed, for example on a full disk or after a
    /// failed sync, it is first quarantined and replaced by a new database with the same `rows`. This is
    /// needed because sled does not recover from a failure by itself, and because it is unknown what sled has
    /// really synced.
    fn working_state(&self, rows: &SlotSnapshotRows) -> Result<Arc<NodeState>, ManifestError> {
        let mut state = self.state.lock();
        let Some(failure) = state.failure() else { return Ok(state.clone()) };
        *state = Arc::new(replace_state(&self.dir, &failure, rows)?);
        Ok(state.clone())
    }

    /// The usage of each slot snapshot file that a row refers to, by file number.
    ///
    /// # Errors
    /// When the directory cannot be read.
    pub fn usage(&self) -> Result<BTreeMap<u64, FileUsage>, SlotSnapshotFileError> {
        let lengths = slot_snapshot_files::list(&self.directory, false)?;
        let mut usage = BTreeMap::new();
        for row in self.current.lock().rows.rows.values() {
            if let Some(&length) = lengths.get(&row.file) {
                usage.entry(row.file).or_insert(FileUsage { length, live: 0 }).live += row.length;
            }
        }
        Ok(usage)
    }

    /// Removes a slot snapshot file. A failure is only logged: the file costs nothing but its space, and the
    /// next start tries again.
    fn remove(&self, number: u64) {
        let path = slot_snapshot_files::path_of(&self.directory, number);
        if let Err(error) = files::remove_file(&path)
            && error.kind() != std::io::ErrorKind::NotFound
        {
            tracing::warn!(
                "the file {} is not needed and could not be removed: {error}; the next start removes it",
                path.display()
            );
        }
    }

    fn remove_unused(&self, found: &BTreeMap<u64, u64>) -> Result<(), SlotSnapshotFileError> {
        let used = files_of(&self.current.lock().rows);
        for number in found.keys().filter(|number| !used.contains(number)) {
            let path = slot_snapshot_files::path_of(&self.directory, *number);
            files::remove_file(&path).map_err(slot_snapshot_files::io_error("remove", &path))?;
        }
        Ok(())
    }
}

fn files_of(rows: &SlotSnapshotRows) -> BTreeSet<u64> {
    rows.rows.values().map(|row| row.file).collect()
}

/// Removes the slot snapshot files that the directory's header declares invalid, so that they are never read.
fn remove_void(
    directory: &Path,
    found: &mut BTreeMap<u64, u64>,
    snapshots_from: u64,
) -> Result<(), SlotSnapshotFileError> {
    let valid = found.split_off(&snapshots_from);
    for (number, _) in std::mem::replace(found, valid) {
        let path = slot_snapshot_files::path_of(directory, number);
        files::remove_file(&path).map_err(slot_snapshot_files::io_error("remove", &path))?;
    }
    Ok(())
}

/// Opens the sled database. A broken database is replaced by an empty one.
fn open_or_replace_state(dir: &DataDir) -> Result<(NodeState, SlotSnapshotRows), ManifestError> {
    open_state(dir).or_else(|failure| {
        let rows = SlotSnapshotRows::default();
        Ok((replace_state(dir, &failure, &rows)?, rows))
    })
}

fn open_state(dir: &DataDir) -> Result<(NodeState, SlotSnapshotRows), NodeStateError> {
    let (state, mut rows) = NodeState::open(&dir.state())?;
    let snapshots_from = dir.identity().snapshots_from;
    let void: Vec<SlotSnapshotOf> =
        rows.rows.iter().filter(|(_, row)| row.file < snapshots_from).map(|(of, _)| *of).collect();
    if !void.is_empty() {
        // Drop the rows of invalidated files. They exist if the stored state is from before
        // [`Manifest::void_all`].
        rows.rows.retain(|_, row| row.file >= snapshots_from);
        rows.generation += 1;
        state.put_snapshots(&rows, void)?;
    }
    Ok((state, rows))
}

/// Writes all `rows`. A sled database that a power cut has damaged may open successfully and fail only now.
/// It is replaced in that case.
fn store_all(dir: &DataDir, state: NodeState, rows: &SlotSnapshotRows) -> Result<NodeState, ManifestError> {
    match state.put_snapshots(rows, rows.rows.keys().copied()) {
        Ok(()) => Ok(state),
        Err(failure) => replace_state(dir, &failure, rows),
    }
}

/// Quarantines the sled database, and creates a new one with these `rows`.
fn replace_state(
    dir: &DataDir,
    failure: &NodeStateError,
    rows: &SlotSnapshotRows,
) -> Result<NodeState, ManifestError> {
    let quarantined = quarantine_state(dir)?;
    let (state, _) = NodeState::open(&dir.state())?;
    state.put_snapshots(rows, rows.rows.keys().copied())?;
    tracing::warn!(
        reason = %failure,
        quarantine = quarantined.map(|path| path.display().to_string()),
        "rebuilt the node's state database, which was damaged. The database is only an index, so no data are lost; the damaged copy is quarantined"
    );
    Ok(state)
}

fn quarantine_state(dir: &DataDir) -> Result<Option<PathBuf>, ManifestError> {
    let exists = files::exists(&dir.state())
        .map_err(|error| slot_snapshot_files::io_error("look at", &dir.state())(error))?;
    if !exists {
        return Ok(None);
    }
    const BROKEN: &str = "state.broken";
    const BROKEN_BYTES: u64 = 64 << 20;
    let quarantined = dir.quarantine(&dir.state(), BROKEN)?;
    // Limit the size of the quarantined state databases, because on a full disk every attempt adds one.
    // Deleting them is safe: all their information is also in the slot snapshot files.
    if let Err(error) = quarantine_limit::keep_within(&dir.quarantine_dir(), BROKEN, BROKEN_BYTES) {
        tracing::warn!(%error, "older quarantined copies of the state database could not be removed");
    }
    Ok(Some(quarantined))
}

fn tally_of(rows: &SlotSnapshotRows) -> SlotSnapshotTally {
    let file_sum = rows.rows.values().fold(0, |sum: u64, row| sum.saturating_add(row.file));
    SlotSnapshotTally { slots: u16::try_from(rows.rows.len()).unwrap_or(u16::MAX), file_sum }
}

/// Describes how these rows fall short of the tally (the summary of the slot snapshots) in the directory's
/// header. Returns `None` if the rows lack nothing.
fn shortfall(dir: &DataDir, rows: &SlotSnapshotRows) -> Option<String> {
    let found = tally_of(rows);
    let noted = dir.identity().snapshots;
    let path = dir.snapshots();
    (!found.reaches(noted)).then(|| if found.slots < noted.slots {
format!("{} of {} slots have a snapshot in {}", found.slots, noted.slots, path.display())
} else {
format!("the newest snapshots of some slots are missing from {}, which contains only older snapshots of those slots", path.display())
})
}

/// Checks the `known` rows from the sled database against the directory's header and the slot snapshot files.
/// `found` maps each file's number to its length. Returns rows that were rebuilt from the files, or `None` if
/// `known` is to be kept.
fn rebuild_if_stale(
    dir: &DataDir,
    known: &SlotSnapshotRows,
    found: &BTreeMap<u64, u64>,
    may_lack_snapshots: bool,
) -> Result<Option<SlotSnapshotRows>, ManifestError> {
    let directory = dir.snapshots();
    let refuse = |what| if may_lack_snapshots { Ok(()) } else { Err(lost(&directory, found, what)) };
    let newest = found.last_key_value().map_or(0, |(&newest, _)| newest);
    // Also check the tally (the header's summary of the snapshots). A file's rows are written in batches, so
    // even a stale manifest may refer to the newest file.
    let seems_current = newest <= known.newest_file
        && (shortfall(dir, known).is_none() || sabotage::is_on(Switch::StaleIndexTrusted));
    // A missing slot snapshot is not necessarily lost. A newer snapshot, which the stored manifest lacks, may
    // have replaced it.
    let missing = missing_snapshot(known, found);
    // Startup deletes files that no row names. If there are any such files, scan the files first instead of
    // trusting the sled database, which may come from another node.
    let used = files_of(known);
    if seems_current && missing.is_none() && found.keys().all(|number| used.contains(number)) {
        return Ok(None);
    }
    let mut rows = match (scan(&directory, dir.identity().snapshots_from), missing) {
        (Ok(rows), _) => rows,
        (Err(error), _) if error.is_newer() => return Err(error.into()),
        (Err(_), Some(what)) if seems_current => return refuse(what).map(|()| None),
        (Err(_), None) if seems_current => return Ok(None),
        (Err(source), _) => return Err(ManifestError::Rebuild { source }),
    };
    for (of, row) in &known.rows {
        if rows.rows.get(of).is_none_or(|found| found.freshness() < row.freshness()) {
            refuse(format!(
                "the newest snapshot of {of}, which was in slot snapshot file {}, is missing",
                row.file
            ))?;
            rows.rows.insert(*of, *row);
        }
    }
    shortfall(dir, &rows).map_or(Ok(()), refuse)?;
    rows.newest_file = rows.newest_file.max(known.newest_file);
    rows.generation = known.generation + 1;
    tracing::info!(
        newest_file = newest,
        newest_known = known.newest_file,
        images = rows.rows.len(),
        "the manifest (the index of the slot snapshots) was out of date and was updated from the slot snapshot files; this is normal after a crash or a power cut"
    );
    Ok(Some(rows))
}

/// The error for missing slot snapshots. `found` maps each file's number to its length. If no snapshot file
/// is left, the directory itself may be missing.
fn lost(directory: &Path, found: &BTreeMap<u64, u64>, what: String) -> ManifestError {
    if found.is_empty() {
        ManifestError::AllSlotSnapshotsLost { path: directory.to_owned() }
    } else {
        ManifestError::SlotSnapshotsLost { what }
    }
}

/// Describes a row whose bytes are missing in the slot snapshot files (`found`: number → length); `None` when
/// there is no such row.
fn missing_snapshot(rows: &SlotSnapshotRows, found: &BTreeMap<u64, u64>) -> Option<String> {
    rows.rows.iter().find_map(|(of, row)| match found.get(&row.file) {
        Some(&length) if row.offset.checked_add(row.length).is_some_and(|end| end <= length) => None,
        Some(length) => Some(format!(
            "the newest snapshot of {of} should be at offset {} of slot snapshot file {}, which ends at {length}",
            row.offset, row.file
        )),
        None => {
            Some(format!("the newest snapshot of {of} should be in slot snapshot file {}, which is missing", row.file))
        }
    })
}

/// Verifies the slot snapshots that a start in `dir` would load, and returns their rows. It changes nothing.
///
/// # Errors
/// When a slot snapshot is damaged or missing. While the node is running, also when a checkpoint replaces a
/// snapshot during the verification.
pub fn verify(dir: &DataDir) -> Result<SlotSnapshotRows, ManifestError> {
    let rows = scan(&dir.snapshots(), dir.identity().snapshots_from)?;
    if let Some(what) = shortfall(dir, &rows) {
        return Err(ManifestError::SlotSnapshotsLost { what });
    }
    let mut chunk = Vec::new();
    let mut decoder = SlotSnapshotDecoder::new();
    for number in files_of(&rows) {
        let file = SlotSnapshotFile::open(&dir.snapshots(), number)?;
        for (of, row) in rows.rows.iter().filter(|(_, row)| row.file == number) {
            decoder.restart();
            file.for_each_chunk(*of, row, &mut chunk, |chunk| {
                let mut is_newer = false;
                let read =
                    decoder.push_chunk(chunk, |_, entry| is_newer |= value_format::is_newer(entry.value));
                let checked = if is_newer { Err(SlotSnapshotError::NewerValue) } else { read.map(drop) };
                checked.map_err(|error| file.damaged(row.offset, Some(*of), error))
            })?;
        }
    }
    Ok(rows)
}

/// Finds the newest snapshot of each slot in the files of `directory` with a number from `snapshots_from` on,
/// without using a manifest.
///
/// # Errors
/// When a file cannot be read completely, or the snapshots are not all of one shard.
pub fn scan(directory: &Path, snapshots_from: u64) -> Result<SlotSnapshotRows, SlotSnapshotFileError> {
    let mut newest: BTreeMap<SlotSnapshotOf, (SlotSnapshotStamp, SlotSnapshotRow)> = BTreeMap::new();
    let mut newest_file = snapshots_from.saturating_sub(1);
    let mut shard = None;
    for &number in
        slot_snapshot_files::list(directory, false)?.range(snapshots_from..).map(|(number, _)| number)
    {
        newest_file = newest_file.max(number);
        let file = SlotSnapshotFile::open(directory, number)?;
        let mut foreign_at = None;
        file.scan(|stamp, row| {
            if *shard.get_or_insert(stamp.shard) != stamp.shard {
                foreign_at = foreign_at.or(Some(row.offset));
            }
            let known = newest.entry(stamp.of()).or_insert((*stamp, row));
            // A snapshot that was copied to another file is as fresh as its original. The copy is in the
            // later file, and is preferred.
            if stamp.freshness() >= known.0.freshness() {
                *known = (*stamp, row);
            }
        })?;
        if let Some(offset) = foreign_at {
            let what = "the preceding slot snapshots belong to another shard, so slot snapshot files of two nodes were mixed";
            return Err(file.damaged(offset, None, SlotSnapshotError::Order(what)));
        }
    }
    let rows = newest.into_iter().map(|(of, (_, row))| (of, row)).collect();
    Ok(SlotSnapshotRows { rows, newest_file, generation: 1 })
}

#[cfg(test)]
mod tests;
