//! Disk space that the log keeps in reserve for when its disk is full. On a full disk, most of the reserve is
//! used to write the records that wait in memory, or to run a checkpoint so that old segments can be deleted.
//! The rest lets a restarting node record its new incarnation (the number of its start). Writes are accepted
//! only while the reserve has its full size.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use crate::platform::files;
use crate::platform::locks::Mutex;

/// Name of the reserve's file in the log's directory.
pub(super) const RESERVE: &str = "reserve";
/// Size of the reserve in bytes; at most twice the size of a segment.
const RESERVE_BYTES: u64 = 16 << 20;
/// The part of the reserve that is kept for restarting the node; at most half of the reserve.
const START_BYTES: u64 = 4 << 20;
/// The reserve grows in this many steps, so that at least a part of it can be reserved on a nearly full disk.
const STEPS: u64 = 8;

pub(super) struct Reserve {
    path: PathBuf,
    bytes: u64,
    /// The reserve's file has its full size. Can be read without the lock.
    is_whole: AtomicBool,
    /// Whether a checkpoint is currently using the reserved space. The lock is held while the reserve's file
    /// is changed.
    is_lent: Mutex<bool>,
}

impl Reserve {
    /// The reserve of the log in `directory`. Does not create its file yet.
    pub(super) fn new(directory: &Path, segment_size: u64) -> Self {
        Self {
            path: directory.join(RESERVE),
            bytes: (2 * segment_size).min(RESERVE_BYTES),
            is_whole: AtomicBool::new(false),
            is_lent: Mutex::new(false),
        }
    }

    /// Size of the complete reserve.
    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Completes the reserve, or takes as much space as the disk has left. Never shrinks the reserve. Returns
    /// whether the reserve is complete now.
    pub(super) fn refill(&self) -> io::Result<bool> {
        if self.is_whole.load(Ordering::Acquire) {
            return Ok(true);
        }
        let is_lent = self.is_lent.lock();
        if *is_lent {
            return Ok(false);
        }
        let file = files::open_read_write(&self.path)?;
        for step in 1..=STEPS {
            match file.reserve(0, self.bytes * step / STEPS) {
                Ok(()) => {}
                Err(error) if is_full(&error) => return Ok(false),
                Err(error) => return Err(error),
            }
        }
        self.is_whole.store(true, Ordering::Release);
        Ok(true)
    }

    /// Frees the reserved disk space, except for the part that a restart of the node may need.
    pub(super) fn release(&self) -> io::Result<()> {
        let _changing = self.is_lent.lock();
        self.shrink()
    }

    /// As [`Self::release`], but the space stays free until the guard is dropped.
    pub(super) fn lend(&self) -> io::Result<LentReserve<'_>> {
        let mut is_lent = self.is_lent.lock();
        self.shrink()?;
        *is_lent = true;
        Ok(LentReserve(self))
    }

    fn shrink(&self) -> io::Result<()> {
        self.is_whole.store(false, Ordering::Release);
        let kept_bytes = START_BYTES.min(self.bytes / 2);
        let file = files::open_read_write(&self.path)?;
        if file.len()? > kept_bytes { file.set_len(kept_bytes) } else { Ok(()) }
    }
}

/// While this exists, the log's reserve of disk space is free for a checkpoint; see
/// [`Log::lend_reserve`](super::Log::lend_reserve).
pub struct LentReserve<'a>(&'a Reserve);

impl Drop for LentReserve<'_> {
    fn drop(&mut self) {
        *self.0.is_lent.lock() = false;
    }
}

/// Whether the error means that the disk is full. The log waits until there is space again.
pub(crate) fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}
