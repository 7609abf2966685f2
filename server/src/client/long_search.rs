//! A search that runs on its own thread, so that the worker can continue to serve its other clients. When the
//! search has finished, its request is retried and must pass all checks again, for example the lease check.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use holdfast_commands::context::CommandResult;
use holdfast_ids::Lsn;
use tokio::sync::{oneshot, watch};

/// The result of the search thread.
pub struct Found {
    /// The encoded reply.
    pub reply: CommandResult<Vec<u8>>,
    /// The reply waits for this LSN.
    pub lsn: Lsn,
    /// The client must be allowed to read all keys with these prefixes.
    pub prefixes: Vec<String>,
    /// How long the search has run.
    pub took_ns: u64,
}

/// The client's handle to the search. Dropping the handle cancels the search.
pub struct LongSearch {
    /// The log's reply period and the number of times the slots had been reloaded when the search began. The
    /// result is invalid if either has changed since.
    pub history: (u64, u64),
    /// Receives the result from the search thread.
    pub found: oneshot::Receiver<Found>,
    /// This channel is closed after the search thread has sent its result.
    pub running: watch::Receiver<()>,
    /// Tells the thread to stop.
    pub is_cancelled: Arc<AtomicBool>,
    /// The length of the search's request in RESP, in bytes.
    pub request_bytes: usize,
    /// How long the search has run ([`Found::took_ns`]). It is set when the result is received.
    pub took_ns: u64,
}

impl Drop for LongSearch {
    fn drop(&mut self) {
        self.is_cancelled.store(true, Relaxed);
    }
}

impl LongSearch {
    /// Returns a future that completes when the search ends, or `None` if the search has already ended.
    pub fn end(&self) -> Option<impl Future<Output = ()> + use<>> {
        let mut running = self.running.clone();
        running.has_changed().is_ok().then_some(async move { _ = running.changed().await })
    }
}
