//! What INFO shows about cold data.

use std::sync::atomic::{AtomicBool, AtomicU64};

/// The figures of a cold store. They are atomics, so that reading them never waits for the disk.
#[derive(Debug)]
pub struct Counters {
    /// Bytes of the keys' values that are cold. Two keys that share data, as after COPY, count twice.
    pub data_bytes: AtomicU64,
    /// Bytes of memory of the copies that are kept of cold values after they were read.
    pub cached_bytes: AtomicU64,
    /// Bytes of the keys' memory that could not become cold, as the last pass has found them.
    pub fixed_bytes: AtomicU64,
    /// The number of open cold files.
    pub files: AtomicU64,
    /// The total size of these files, in bytes.
    pub file_bytes: AtomicU64,
    /// The part of `file_bytes` that is still needed, by a key or by a copy in progress.
    pub live_bytes: AtomicU64,
    /// Bytes written since the start.
    pub written_bytes: AtomicU64,
    /// The number of reads since the start.
    pub reads: AtomicU64,
    /// The total duration of these reads, in µs.
    pub read_us: AtomicU64,
    /// The number of requests that have waited for a reader thread.
    pub waits: AtomicU64,
    /// The number of writes that have failed, or were not tried because the disk was nearly full.
    pub failed_writes: AtomicU64,
    /// Whether the newest write has failed, and data may still be waiting to be written.
    pub is_failing: AtomicBool,
    /// Whether the last thread that had to make room in memory has found too little that can become cold.
    pub is_exhausted: AtomicBool,
}

impl Counters {
    pub(super) const fn new() -> Self {
        Self {
            data_bytes: AtomicU64::new(0),
            cached_bytes: AtomicU64::new(0),
            fixed_bytes: AtomicU64::new(0),
            files: AtomicU64::new(0),
            file_bytes: AtomicU64::new(0),
            live_bytes: AtomicU64::new(0),
            written_bytes: AtomicU64::new(0),
            reads: AtomicU64::new(0),
            read_us: AtomicU64::new(0),
            waits: AtomicU64::new(0),
            failed_writes: AtomicU64::new(0),
            is_failing: AtomicBool::new(false),
            is_exhausted: AtomicBool::new(false),
        }
    }
}
