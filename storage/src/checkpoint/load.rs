//! Loads slot snapshots: either those of all slots on several threads, or the snapshot of one slot. Every
//! chunk is verified before its entries are used, and each snapshot must be exactly the one that the manifest
//! names.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use holdfast_ids::SlotId;

use crate::checkpoint::manifest::Manifest;
use crate::checkpoint::slot_snapshot_files::{SlotSnapshotFile, SlotSnapshotFileError};
use crate::checkpoint::slot_snapshot_format::{Entry, SlotSnapshotDecoder, SlotSnapshotStamp};
use crate::node_state::{SlotSnapshotOf, SlotSnapshotRow};
use crate::platform::locks::Mutex;
use crate::platform::threads;
use crate::types::value_format;

/// Receives the loaded snapshots. The calls for one slot come from one thread, in order; different slots may
/// be loaded by different threads.
pub trait SlotSnapshotVisitor: Sync {
    /// Called at the start of a slot's snapshot, which has `keys` keys. Discard anything loaded for the slot
    /// before.
    fn on_snapshot(&self, stamp: &SlotSnapshotStamp, keys: u64);

    /// One key of the slot snapshot.
    ///
    /// # Errors
    /// When the visitor cannot use the value; loading ends then.
    fn on_entry(&self, stamp: &SlotSnapshotStamp, entry: Entry<'_>) -> Result<(), String>;

    /// The slot's snapshot is complete.
    fn on_end(&self, _stamp: &SlotSnapshotStamp) {}
}

/// Why loading ended early. Some slots may have been loaded then, others not.
#[derive(Debug, thiserror::Error)]
pub enum LoadError {
    /// A file cannot be read, or a slot snapshot in it is damaged.
    #[error(transparent)]
    File(#[from] SlotSnapshotFileError),
    /// The slot snapshot is undamaged, but the visitor refused a value.
    #[error("snapshot of {of} in {path} at offset {offset}: key {key:?}: {reason}")]
    Entry {
        /// The slot of the snapshot.
        of: SlotSnapshotOf,
        /// The slot snapshot file.
        path: String,
        /// Where the slot snapshot begins.
        offset: u64,
        /// The key, with special bytes escaped.
        key: String,
        /// The visitor's reason.
        reason: String,
        /// The value has a type that only a later version knows.
        is_newer: bool,
    },
    /// A thread could not be started.
    #[error("start a thread to load slot snapshots: {0}")]
    Thread(std::io::Error),
}

impl LoadError {
    /// Whether a later version has written the slot snapshot. That does not count as damage.
    pub fn is_newer(&self) -> bool {
        match self {
            Self::File(error) => error.is_newer(),
            Self::Entry { is_newer, .. } => *is_newer,
            Self::Thread(_) => false,
        }
    }
}

/// Stats of a load.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct LoadReport {
    /// Number of slots with a snapshot.
    pub slots: u64,
    /// Number of keys in these slot snapshots.
    pub keys: u64,
    /// Number of bytes read.
    pub bytes: u64,
}

/// Loads the snapshots of all slots on `threads` threads.
///
/// # Errors
/// At the first snapshot that is damaged, or has a value that the visitor refuses.
pub fn load_all(
    manifest: &Manifest,
    threads: usize,
    visitor: &impl SlotSnapshotVisitor,
) -> Result<LoadReport, LoadError> {
    load_some(manifest, |_| true, threads, visitor)
}

/// Like [`load_all`], but loads only the slots for which `is_wanted` returns true.
pub(crate) fn load_some(
    manifest: &Manifest,
    is_wanted: impl Fn(SlotId) -> bool,
    threads: usize,
    visitor: &impl SlotSnapshotVisitor,
) -> Result<LoadReport, LoadError> {
    let mut rows: Vec<(SlotSnapshotOf, SlotSnapshotRow)> = manifest.rows().rows.into_iter().collect();
    rows.retain(|(SlotSnapshotOf::Slot(id), _)| is_wanted(*id));
    // Sort by position on disk, so that all threads together read the files from front to back.
    rows.sort_unstable_by_key(|(_, row)| (row.file, row.offset));
    let next = AtomicUsize::new(0);
    let failed = AtomicBool::new(false);
    let failure = Mutex::new(None);
    let total = Mutex::new(LoadReport::default());
    let work = || {
        let mut loader = Loader::default();
        while !failed.load(Ordering::Relaxed)
            && let Some((of, row)) = rows.get(next.fetch_add(1, Ordering::Relaxed))
        {
            if let Err(error) = loader.load(manifest, *of, row, visitor) {
                failed.store(true, Ordering::Relaxed);
                failure.lock().get_or_insert(error);
            }
        }
        let mut total = total.lock();
        total.slots += loader.report.slots;
        total.keys += loader.report.keys;
        total.bytes += loader.report.bytes;
    };
    threads::run_in_parallel("load-images", threads.clamp(1, rows.len().max(1)), &work)
        .map_err(LoadError::Thread)?;
    match failure.into_inner() {
        Some(error) => Err(error),
        None => Ok(total.into_inner()),
    }
}

/// Loads the newest snapshot of one slot; `false` when it has none.
///
/// # Errors
/// When the snapshot is damaged, or the visitor refuses a value.
pub fn load_one(
    manifest: &Manifest,
    of: SlotSnapshotOf,
    visitor: &impl SlotSnapshotVisitor,
) -> Result<bool, LoadError> {
    match manifest.row(of) {
        None => Ok(false),
        Some(row) => Loader::default().load(manifest, of, &row, visitor).map(|()| true),
    }
}

#[derive(Default)]
struct Loader {
    file: Option<(u64, SlotSnapshotFile)>,
    decoder: SlotSnapshotDecoder,
    chunk: Vec<u8>,
    report: LoadReport,
}

impl Loader {
    fn load(
        &mut self,
        manifest: &Manifest,
        of: SlotSnapshotOf,
        row: &SlotSnapshotRow,
        visitor: &impl SlotSnapshotVisitor,
    ) -> Result<(), LoadError> {
        let file = match self.file.take() {
            Some((number, file)) if number == row.file => file,
            _ => SlotSnapshotFile::open(manifest.directory(), row.file)?,
        };
        self.decoder.restart();
        let mut offset = row.offset;
        for index in 0u32.. {
            let header = file.read_chunk(offset, &mut self.chunk)?;
            let damaged = |source| file.damaged(offset, Some(of), source);
            row.check_chunk(of, index, &header).map_err(damaged)?;
            if index == 0 {
                visitor.on_snapshot(&header.stamp, row.keys);
            }
            let mut refused = None;
            self.decoder
                .push_chunk(&self.chunk, |stamp, entry| {
                    if refused.is_none()
                        && let Err(reason) = visitor.on_entry(stamp, entry)
                    {
                        refused = Some((
                            entry.key.escape_ascii().to_string(),
                            reason,
                            value_format::is_newer(entry.value),
                        ));
                    }
                })
                .map_err(damaged)?;
            if let Some((key, reason, is_newer)) = refused {
                let path = file.path().display().to_string();
                return Err(LoadError::Entry { of, path, offset: row.offset, key, reason, is_newer });
            }
            offset += header.chunk_length();
            if header.last {
                visitor.on_end(&header.stamp);
                break;
            }
        }
        self.report.slots += 1;
        self.report.keys += row.keys;
        self.report.bytes += offset - row.offset;
        self.file = Some((row.file, file));
        Ok(())
    }
}
