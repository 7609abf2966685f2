//! A cold file, and a place in it. A file is only appended to, and is closed when its last place is dropped.

use std::cell::RefCell;
use std::io;
use std::path::Path;
use std::rc::Rc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Weak};

use super::counters::Counters;
use crate::platform::{clock, files, random};
use crate::types::deferred_free::{DEFER_BYTES_MIN, free_later};

/// The kernel is told to write a file to the disk in pieces of this size. Otherwise unwritten pages, which it
/// cannot drop, could fill the process's memory limit.
const WRITE_OUT_BYTES: u64 = 1 << 20;
/// While a file is read backwards, the kernel is asked for this many bytes in advance. It reads ahead by
/// itself only in the other direction.
const READ_BACK_BYTES: u64 = 512 << 10;

/// An open file without a name.
pub(super) struct ColdFile {
    /// This is `None` only while the file is being dropped.
    file: Option<files::File>,
    counters: &'static Counters,
    /// When the file was created (wall clock, ms).
    pub(super) created_ms: u64,
    /// The end of the last place.
    pub(super) length: AtomicU64,
    /// The total length of the places that have not been dropped.
    pub(super) live_bytes: AtomicU64,
    /// Whether a place has been dropped, so that the file may contain deleted data.
    pub(super) has_garbage: AtomicBool,
    /// Whether the remaining places are to be moved to other files, so that this file can be closed.
    pub(super) is_retired: AtomicBool,
    /// The offset of the place that was read last.
    last_read: AtomicU64,
}

impl ColdFile {
    /// Creates an empty file on the disk of `directory`.
    pub(super) fn create(directory: &Path, counters: &'static Counters) -> io::Result<Self> {
        let path = directory.join(format!("holdfast-cold-{:016x}", random::seed()));
        let file = files::create_new_private(&path)?;
        files::remove_file(&path)?;
        counters.files.fetch_add(1, Relaxed);
        Ok(Self {
            file: Some(file),
            counters,
            created_ms: clock::wall_clock_ms(),
            length: AtomicU64::new(0),
            live_bytes: AtomicU64::new(0),
            has_garbage: AtomicBool::new(false),
            is_retired: AtomicBool::new(false),
            last_read: AtomicU64::new(0),
        })
    }

    fn file(&self) -> &files::File {
        self.file.as_ref().expect("the file is open until it is dropped")
    }

    /// Appends `bytes` with one write, and divides them into places of these lengths. Several threads may do
    /// so at once.
    pub(super) fn append(self: &Arc<Self>, bytes: &[u8], lengths: &[u32]) -> io::Result<Vec<Place>> {
        let total = bytes.len() as u64;
        debug_assert_eq!(total, lengths.iter().copied().map(u64::from).sum::<u64>());
        let offset = self.length.fetch_add(total, Relaxed);
        for sum in [&self.live_bytes, &self.counters.live_bytes, &self.counters.file_bytes] {
            sum.fetch_add(total, Relaxed);
        }
        let mut at = 0;
        let places = Vec::from_iter(lengths.iter().map(|&length| {
            let start = at;
            at += length as usize;
            let crc = crc32fast::hash(&bytes[start..at]);
            Place { file: self.clone(), offset: offset + start as u64, length, crc }
        }));
        self.file().write_all_at(bytes, offset)?;
        let [start, end] = [offset, offset + total].map(|at| at - at % WRITE_OUT_BYTES);
        if start < end {
            self.file().begin_write_out(start, end - start)?;
        }
        self.counters.written_bytes.fetch_add(total, Relaxed);
        Ok(places)
    }
}

impl Drop for ColdFile {
    fn drop(&mut self) {
        self.counters.files.fetch_sub(1, Relaxed);
        self.counters.file_bytes.fetch_sub(*self.length.get_mut(), Relaxed);
        // Closing the file frees its blocks and pages, which takes too long for a thread that holds a slot.
        free_later(self.file.take(), DEFER_BYTES_MIN);
    }
}

/// Some bytes in a cold file. A place does not depend on a key, so it moves with its value.
pub(crate) struct Place {
    file: Arc<ColdFile>,
    offset: u64,
    length: u32,
    crc: u32,
}

impl Place {
    /// The number of bytes.
    pub(crate) fn len(&self) -> usize {
        self.length as usize
    }

    /// Reads the bytes.
    ///
    /// # Panics
    /// When the disk fails, or returns other bytes. That ends a node's process, so that a replica takes over.
    /// No command needs an error path for a value that it cannot read.
    pub(crate) fn read(&self) -> Vec<u8> {
        let ColdFile { counters, last_read, .. } = &*self.file;
        let began_us = clock::monotonic_us();
        let end = self.offset + u64::from(self.length);
        let is_backwards = last_read.swap(self.offset, Relaxed) == end;
        if is_backwards && self.offset / READ_BACK_BYTES != end / READ_BACK_BYTES {
            let start = self.offset.saturating_sub(2 * READ_BACK_BYTES);
            self.file.file().expect_reads(start, end - start);
        }
        let mut bytes = vec![0; self.len()];
        let fault = match self.file.file().read_exact_at(&mut bytes, self.offset) {
            Ok(()) if crc32fast::hash(&bytes) == self.crc => {
                counters.reads.fetch_add(1, Relaxed);
                counters.read_us.fetch_add(clock::monotonic_us().saturating_sub(began_us), Relaxed);
                return bytes;
            }
            Ok(()) => "the disk has returned other bytes than were written".to_owned(),
            Err(error) => error.to_string(),
        };
        panic!(
            "cannot read data that were moved from memory to a cold file: {fault}. Check this machine's disk. Nothing is lost, because the next start rebuilds the cold files from the snapshots and the log"
        );
    }

    /// As [`Self::read`], but `None` if that might have to wait for the disk.
    pub(crate) fn try_read(&self) -> Option<Vec<u8>> {
        let mut bytes = vec![0; self.len()];
        let is_read =
            self.file.file().try_read_cached(&mut bytes, self.offset) && crc32fast::hash(&bytes) == self.crc;
        self.file.counters.reads.fetch_add(is_read.into(), Relaxed);
        is_read.then_some(bytes)
    }

    /// As [`Self::read`], but each thread keeps the bytes that it has read last. A command often reads one
    /// node of a stream several times, and the next command continues in that node.
    pub(crate) fn read_shared(self: &Arc<Self>) -> Rc<Vec<u8>> {
        const KEPT_BYTES_MAX: usize = 64 << 10;
        thread_local! {
            // The weak reference lets the file be closed, but keeps other places from getting this address.
            static LAST: RefCell<(Weak<Place>, Rc<Vec<u8>>)> = RefCell::default();
        }
        if self.len() > KEPT_BYTES_MAX {
            return Rc::new(self.read());
        }
        LAST.with_borrow_mut(|last| {
            if last.0.as_ptr() != Arc::as_ptr(self) {
                *last = (Arc::downgrade(self), Rc::new(self.read()));
            }
            last.1.clone()
        })
    }

    /// Whether the bytes should be moved to another place, so that their file can be closed.
    pub(crate) fn is_retired(&self) -> bool {
        self.file.is_retired.load(Relaxed)
    }
}

/// A clone keeps the file open, for example while a copy of the slot still needs a deleted value. Its bytes
/// count as live once more.
impl Clone for Place {
    fn clone(&self) -> Self {
        self.file.live_bytes.fetch_add(u64::from(self.length), Relaxed);
        self.file.counters.live_bytes.fetch_add(u64::from(self.length), Relaxed);
        Self { file: self.file.clone(), ..*self }
    }
}

impl PartialEq for Place {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.file, &other.file) && self.offset == other.offset
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        self.file.has_garbage.store(true, Relaxed);
        self.file.live_bytes.fetch_sub(u64::from(self.length), Relaxed);
        self.file.counters.live_bytes.fetch_sub(u64::from(self.length), Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[should_panic(expected = "other bytes than were written")]
    fn a_damaged_place_is_not_returned() {
        let directory = tempfile::tempdir().unwrap();
        let file =
            Arc::new(ColdFile::create(directory.path(), Box::leak(Box::new(Counters::new()))).unwrap());
        let place = file.append(b"job", &[3]).unwrap().remove(0);
        assert_eq!(place.read(), b"job");
        file.file().write_all_at(b"r", 0).unwrap();
        place.read();
    }
}
