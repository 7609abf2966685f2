//! Transparent huge pages, which are enabled only on a node with a large data set. They use about 50 MB,
//! regardless of how much data the node holds. Measured: with 140 MB of data they save no CPU time; with 500
//! MB they save 6 % per GET or SET.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use holdfast_storage::platform::threads;
use holdfast_storage::types::limits::MAXMEMORY;

use crate::platform;

const LARGE_BYTES: u64 = 256 << 20;

static IS_FRAGMENTED: AtomicBool = AtomicBool::new(false);

/// Forbids new huge pages for the rest of the process's life. The kernel forms a huge page from any range in
/// which a single page is in use, so it would fill the memory again that defragmentation has freed.
///
/// A process that has never been large still gets huge pages later, because the buffers of one large command
/// are enough to make a small process look fragmented.
pub fn forbid_because_of_fragmentation() {
    IS_FRAGMENTED.fetch_or(platform::resident_memory().bytes >= LARGE_BYTES, Relaxed);
    if let Err(error) = platform::allow_huge_pages(false) {
        tracing::debug!(%error, "could not turn transparent huge pages off for this process");
    }
}

/// Forbids huge pages until the process is large. A separate thread watches the process's size, because most
/// nodes become large while they load their data.
pub fn forbid_while_small() -> io::Result<()> {
    // If the operator has started the process with huge pages forbidden, they stay forbidden.
    if !platform::allow_huge_pages(false)? {
        return Ok(());
    }
    let watch = || {
        // A node with a small `maxmemory` reaches this size only for a moment, and its memory margin has no
        // room for huge pages.
        while platform::resident_memory().bytes < LARGE_BYTES
            || (1..2 * LARGE_BYTES).contains(&(MAXMEMORY.get() as u64))
        {
            threads::sleep(Duration::from_secs(1));
        }
        if let Err(error) = platform::allow_huge_pages(!IS_FRAGMENTED.load(Relaxed)) {
            tracing::info!(%error, "could not turn transparent huge pages back on for this process");
        }
    };
    threads::spawn("huge-pages", watch).map(drop)
}
