//! A search that runs on a thread of its own, so that the other clients of its worker go on. Its request is
//! tried again when it has ended, and passes all checks then, such as that of the lease.

use holdfast_commands::context::CommandResult;
use holdfast_ids::Lsn;
use tokio::sync::{oneshot, watch};

/// What the thread has found.
pub struct Found {
    /// The encoded reply.
    pub reply: CommandResult<Vec<u8>>,
    /// The reply waits for this LSN.
    pub lsn: Lsn,
    /// The client must be allowed to read all keys with these prefixes.
    pub prefixes: Vec<String>,
}

/// The client's end. Dropping it cancels a search that has not begun.
pub struct LongSearch {
    /// The log's era and the number of the slots' reloads before it began. Its result is void in others.
    pub history: (u64, u64),
    /// Gets the result.
    pub found: oneshot::Receiver<Found>,
    /// Closed after that.
    pub running: watch::Receiver<()>,
}

impl LongSearch {
    /// A future that ends with the search; `None` if that has ended.
    pub fn end(&self) -> Option<impl Future<Output = ()> + use<>> {
        let mut running = self.running.clone();
        running.has_changed().is_ok().then_some(async move { _ = running.changed().await })
    }
}
