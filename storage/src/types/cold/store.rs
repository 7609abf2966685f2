//! Decides whether data become cold, and appends them to the cold files.

use std::cell::Cell;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Weak};

use super::counters::Counters;
use super::place::{ColdFile, Place};
use super::recent_reads::RecentReads;
use crate::platform::locks::Mutex;
use crate::platform::{clock, files, memory};

/// A file takes this fraction of `maxdata`. The files are small, because a queue's disk space is freed only
/// file by file. But each file needs a file descriptor.
const FILES_PER_MAXDATA: u64 = 100;
const FILE_BYTES_MIN: u64 = 4 << 20;
/// While `maxdata` is not known, as during a start, a file takes this fraction of all files together.
const FILES_PER_TOTAL: u64 = 32;
/// A tool leaves this many bytes of the disk free.
const TOOL_FREE_BYTES_MIN: u64 = 256 << 20;
/// After a write has failed, no other one is tried for this many ms.
const RETRY_MS: u64 = 200;
/// A tool looks at its memory at most once in this many ms.
const MEMORY_CHECK_MS: u64 = 20;
/// If nothing can be moved to the disk and less memory than this is left, the process ends with a message.
/// Otherwise the kernel would soon end it without one.
const LAST_MEMORY_BYTES: u64 = 48 << 20;

/// When data become cold.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Cooling {
    /// No more data become cold.
    #[default]
    Off,
    /// The middle of every large list or stream becomes cold, and so do whole values when memory is short
    /// ([`ColdStore::set_memory_limit`]).
    On {
        /// `maxdata`, or 0 if it is not known yet.
        maxdata: u64,
        /// The cold files leave this many bytes of their disk free.
        free_bytes_min: u64,
    },
    /// For tools: as `On`, but only after the process has grown to this many bytes.
    Above(u64),
    /// For tests: everything that can be cold becomes cold at once, and the files are cleaned constantly.
    Always,
}

/// Which data become cold.
#[derive(Clone, Copy)]
pub(crate) struct Sizes {
    /// The nodes of a smaller list or stream stay in memory.
    pub(crate) large_bytes_min: usize,
    /// This many bytes at each end stay in memory, so that commands at that end need no disk.
    pub(crate) end_bytes: usize,
    /// Nothing is written until this many bytes can be written together.
    pub(crate) batch_bytes: usize,
    /// A smaller value is not worth the memory that a cold value needs.
    pub(crate) value_bytes_min: usize,
}

impl Sizes {
    /// The sizes of [`Cooling::On`].
    pub(crate) const USUAL: Self =
        Self { large_bytes_min: 1 << 20, end_bytes: 64 << 10, batch_bytes: 56 << 10, value_bytes_min: 256 };
}

/// The cold files of a process.
pub struct ColdStore {
    /// Its figures.
    pub counters: Counters,
    pub(crate) recent_reads: RecentReads,
    /// Whether `cooling` is not [`Cooling::Off`]. Without `maxdata`, commands read only this flag.
    is_on: AtomicBool,
    /// Whether some data may be in memory although they should be cold, or the other way round.
    needs_pass: AtomicBool,
    /// Nothing is written before this time (monotonic clock, ms).
    paused_until_ms: AtomicU64,
    /// See [`Self::set_memory_limit`].
    memory_limit: AtomicU64,
    /// Whether `cooling` is [`Cooling::Always`].
    is_always: AtomicBool,
    state: Mutex<State>,
}

struct State {
    cooling: Cooling,
    directory: PathBuf,
    /// The open files, oldest first. The last one is appended to.
    files: Vec<Weak<ColdFile>>,
}

/// The cold store of this process. In this crate's tests, each thread has its own.
#[inline]
pub fn store() -> &'static ColdStore {
    static STORE: ColdStore = ColdStore::new();
    thread_local! {
        static OF_THREAD: &'static ColdStore = Box::leak(Box::new(ColdStore::new()));
    }
    if cfg!(test) { OF_THREAD.with(|store| *store) } else { &STORE }
}

impl ColdStore {
    const fn new() -> Self {
        Self {
            counters: Counters::new(),
            recent_reads: RecentReads::new(),
            is_on: AtomicBool::new(false),
            needs_pass: AtomicBool::new(false),
            paused_until_ms: AtomicU64::new(0),
            memory_limit: AtomicU64::new(u64::MAX),
            is_always: AtomicBool::new(false),
            state: Mutex::new(State { cooling: Cooling::Off, directory: PathBuf::new(), files: Vec::new() }),
        }
    }

    /// Sets how many bytes of memory the slots may take, with their keys, values and indexes. Whole values
    /// become cold before this limit is reached.
    pub fn set_memory_limit(&self, bytes: u64) {
        self.memory_limit.store(bytes, Relaxed);
    }

    /// See [`Self::set_memory_limit`].
    pub(crate) fn memory_limit(&self) -> u64 {
        self.memory_limit.load(Relaxed)
    }

    /// Whether the cooling is [`Cooling::Always`]. This takes no lock.
    pub(crate) fn is_always(&self) -> bool {
        self.is_always.load(Relaxed)
    }

    /// Bytes of memory of the copies that are kept of cold values after they were read.
    pub fn cached_bytes(&self) -> u64 {
        self.counters.cached_bytes.load(Relaxed)
    }

    /// Makes new cold files use the disk of `directory`.
    pub fn set_directory(&self, directory: &Path) {
        self.state.lock().directory = directory.to_owned();
    }

    /// Changes when data become cold. Existing data follow in the next pass ([`Self::take_pass`]).
    pub fn set_cooling(&self, cooling: Cooling) {
        let mut state = self.state.lock();
        state.cooling = cooling;
        self.is_always.store(cooling == Cooling::Always, Relaxed);
        if self.is_on.swap(cooling != Cooling::Off, Relaxed) == (cooling == Cooling::Off) {
            self.needs_pass.store(true, Relaxed);
        }
    }

    /// See [`Self::set_cooling`].
    pub fn cooling(&self) -> Cooling {
        self.state.lock().cooling
    }

    /// Whether data may become cold.
    #[inline]
    pub fn is_on(&self) -> bool {
        self.is_on.load(Relaxed)
    }

    /// Bytes of the keys' values that are cold.
    #[inline]
    pub fn data_bytes(&self) -> u64 {
        self.counters.data_bytes.load(Relaxed)
    }

    /// Returns which data are to become cold, or `None` if nothing can be written now.
    pub(crate) fn sizes(&self) -> Option<Sizes> {
        if self.is_paused() {
            return None;
        }
        let mut state = self.state.lock();
        match state.cooling {
            Cooling::Off => None,
            Cooling::On { .. } => Some(Sizes::USUAL),
            Cooling::Above(bytes) if memory::resident_memory().anonymous_bytes < bytes => {
                self.pause(MEMORY_CHECK_MS);
                None
            }
            Cooling::Above(_) => {
                state.cooling = Cooling::On { maxdata: 0, free_bytes_min: TOOL_FREE_BYTES_MIN };
                Some(Sizes::USUAL)
            }
            Cooling::Always => {
                Some(Sizes { large_bytes_min: 0, end_bytes: 0, batch_bytes: 1, value_bytes_min: 0 })
            }
        }
    }

    /// Whether nothing may be written now, for example because a write has just failed.
    pub(crate) fn is_paused(&self) -> bool {
        clock::monotonic_ms() < self.paused_until_ms.load(Relaxed)
    }

    fn pause(&self, ms: u64) {
        self.paused_until_ms.store(clock::monotonic_ms() + ms, Relaxed);
    }

    /// Writes `bytes` to a cold file. Returns `None` if that has failed, so the data must stay in memory.
    /// They then count towards `maxmemory`, at which a master refuses further growth.
    pub(crate) fn write(&'static self, bytes: &[u8]) -> Option<Place> {
        self.write_divided(bytes, &[bytes.len().try_into().ok()?])?.pop()
    }

    /// As [`Self::write`], and divides the bytes into places of these lengths.
    pub(super) fn write_divided(&'static self, bytes: &[u8], lengths: &[u32]) -> Option<Vec<Place>> {
        let written = self.file_for(bytes.len() as u64).and_then(|file| file.append(bytes, lengths));
        let state = self.state.lock();
        let was_failing = self.counters.is_failing.swap(written.is_err(), Relaxed);
        let directory = state.directory.display();
        match &written {
            Ok(_) if was_failing => tracing::info!(%directory, "data can be moved to cold files again"),
            Ok(_) => {}
            Err(error) => {
                if !was_failing {
                    tracing::warn!(%error, %directory, "cannot move data to a cold file, so they stay in memory: free some space on this disk, or check the disk");
                }
                assert!(
                    memory::available_memory_bytes() > LAST_MEMORY_BYTES,
                    "the data do not fit into memory, and cannot be moved to a cold file in {directory}: {error}. Free some space on that disk, and start again"
                );
                self.counters.failed_writes.fetch_add(1, Relaxed);
                self.needs_pass.store(true, Relaxed);
                self.pause(RETRY_MS);
            }
        }
        written.ok()
    }

    /// The file to which this many bytes are to be appended.
    fn file_for(&'static self, bytes: u64) -> io::Result<Arc<ColdFile>> {
        let mut state = self.state.lock();
        let (file_bytes_max, free_bytes_min) = match state.cooling {
            Cooling::On { maxdata: 0, free_bytes_min } => {
                let total_bytes = self.counters.file_bytes.load(Relaxed);
                ((total_bytes / FILES_PER_TOTAL).max(FILE_BYTES_MIN), free_bytes_min)
            }
            Cooling::On { maxdata, free_bytes_min } => {
                ((maxdata / FILES_PER_MAXDATA).max(FILE_BYTES_MIN), free_bytes_min)
            }
            Cooling::Off | Cooling::Above(_) | Cooling::Always => (FILE_BYTES_MIN, 0),
        };
        let free_bytes = files::free_bytes(&state.directory)?;
        if free_bytes < free_bytes_min + bytes {
            let text = format!("only {free_bytes} bytes of the disk are free");
            return Err(io::Error::new(io::ErrorKind::StorageFull, text));
        }
        let has_room = |file: &Arc<ColdFile>| {
            file.length.load(Relaxed) < file_bytes_max && !file.is_retired.load(Relaxed)
        };
        if let Some(file) = state.files.last().and_then(Weak::upgrade).filter(has_room) {
            return Ok(file);
        }
        let file = Arc::new(ColdFile::create(&state.directory, &self.counters)?);
        state.files.retain(|file| file.strong_count() > 0);
        state.files.push(Arc::downgrade(&file));
        Ok(file)
    }

    /// Marks the files that `is_due` selects, so that the next pass moves their data to other files.
    fn retire(&self, is_due: impl Fn(&ColdFile) -> bool) {
        let files = Vec::from_iter(self.state.lock().files.iter().filter_map(Weak::upgrade));
        for file in files.iter().filter(|file| is_due(file)) {
            if !file.is_retired.swap(true, Relaxed) {
                self.needs_pass.store(true, Relaxed);
            }
        }
    }

    /// Retires the files from before `created_ms` (wall clock) that contain deleted data.
    pub fn retire_older(&self, created_ms: u64) {
        self.retire(|file| {
            // An earlier pass may have missed a list that was renamed meanwhile.
            self.needs_pass.fetch_or(file.is_retired.load(Relaxed), Relaxed);
            file.created_ms < created_ms && file.has_garbage.load(Relaxed)
        });
    }

    /// Returns whether a pass through all keys is due, which the caller must then make. If the files take
    /// much more space than their data, this first retires those that are less than half full. A queue alone
    /// never needs that, because its oldest files become empty.
    pub fn take_pass(&self) -> bool {
        // Each failed write asks for a pass. So if no pass is due, nothing is left to write, for example
        // because the list was drained meanwhile.
        self.counters.is_failing.fetch_and(self.needs_pass.load(Relaxed), Relaxed);
        let [files, file_bytes, live_bytes] =
            [&self.counters.files, &self.counters.file_bytes, &self.counters.live_bytes]
                .map(|it| it.load(Relaxed));
        let mean_file_bytes = file_bytes / files.max(1);
        if files > 0 && self.cooling() == Cooling::Always {
            self.retire(|_| true);
        } else if file_bytes > live_bytes + live_bytes / 2 + 2 * mean_file_bytes {
            self.retire(|file| 2 * file.live_bytes.load(Relaxed) < file.length.load(Relaxed));
        }
        // A pass misses a list that is renamed or moved meanwhile. So passes repeat until all data are back.
        self.needs_pass.fetch_or(!self.is_on() && self.data_bytes() > 0, Relaxed);
        !self.is_paused() && self.needs_pass.swap(false, Relaxed)
    }
}

thread_local! {
    static THREAD_GROWTH_BYTES: Cell<i64> = const { Cell::new(0) };
    static THREAD_DEBT_BYTES: Cell<usize> = const { Cell::new(0) };
    static THREAD_UNCOUNTED_BYTES: Cell<usize> = const { Cell::new(0) };
}

/// Records that this thread has brought this many bytes into memory. When memory is short, the thread must
/// then make as much room again.
pub(crate) fn add_debt(bytes: usize) {
    THREAD_DEBT_BYTES.set(THREAD_DEBT_BYTES.get().saturating_add(bytes));
}

/// Records that this thread has made a slot grow by `bytes` without updating the node's totals. Returns the
/// sum since the last [`forget_uncounted`].
pub(crate) fn add_uncounted(bytes: usize) -> usize {
    THREAD_UNCOUNTED_BYTES.set(THREAD_UNCOUNTED_BYTES.get().saturating_add(bytes));
    THREAD_UNCOUNTED_BYTES.get()
}

/// Records that this thread is updating the node's totals.
pub(crate) fn forget_uncounted() {
    THREAD_UNCOUNTED_BYTES.set(0);
}

/// Returns the sum of [`add_debt`] and resets it, if it has reached `bytes_min`.
pub(crate) fn take_debt(bytes_min: usize) -> Option<usize> {
    (THREAD_DEBT_BYTES.get() >= bytes_min).then(|| THREAD_DEBT_BYTES.take())
}

/// Runs `work`, which only moves data to cold files, so that it does not count in [`thread_growth_bytes`].
pub(crate) fn without_growth<R>(work: impl FnOnce() -> R) -> R {
    let before = THREAD_GROWTH_BYTES.get();
    let result = work();
    THREAD_GROWTH_BYTES.set(before);
    result
}

/// By how many bytes this thread has made [`ColdStore::data_bytes`] grow so far. The difference between two
/// calls is what the commands between them have added, whatever other threads did meanwhile.
pub fn thread_growth_bytes() -> i64 {
    THREAD_GROWTH_BYTES.get()
}

/// One keyspace's share of [`ColdStore::data_bytes`].
#[derive(Default)]
pub(crate) struct ColdShare(usize);

impl ColdShare {
    pub(crate) fn bytes(&self) -> usize {
        self.0
    }

    pub(crate) fn set(&mut self, bytes: usize) {
        if bytes != self.0 {
            store().counters.data_bytes.fetch_add((bytes as u64).wrapping_sub(self.0 as u64), Relaxed);
            THREAD_GROWTH_BYTES.set(thread_growth_bytes() + bytes as i64 - self.0 as i64);
            self.0 = bytes;
        }
    }
}

impl Drop for ColdShare {
    fn drop(&mut self) {
        self.set(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn without_cooling_passes_repeat_until_nothing_is_cold() {
        let mut share = ColdShare::default();
        share.set(100);
        assert!(store().take_pass() && store().take_pass());
        share.set(0);
        assert!(!store().take_pass());
    }

    #[test]
    fn writes_count_as_failing_until_one_succeeds_or_a_pass_has_nothing_to_write() {
        let temp = tempfile::tempdir().unwrap();
        let is_failing = || store().counters.is_failing.load(Relaxed);
        let write_in = |directory: &Path| {
            store().set_directory(directory);
            store().write(b"job");
            store().paused_until_ms.store(0, Relaxed);
        };
        write_in(&temp.path().join("missing"));
        assert!(is_failing());
        write_in(temp.path());
        assert!(!is_failing());
        write_in(&temp.path().join("missing"));
        assert!(store().take_pass() && is_failing());
        assert!(!store().take_pass() && !is_failing());
    }
}
