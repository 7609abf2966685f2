//! Slows a pipelining client down to the rate that the replicas can handle.
//!
//! The socket of such a client is not read while the client waits, so TCP slows the client down, too. Reading
//! ahead would fill `client-query-buffer-limit` during a long bulk load. This cannot deadlock, because the
//! wait ends when the log is committed, whether or not the client reads its replies.

use std::io;

use super::Connection;
use crate::platform;

/// The minimum and maximum time between two checks of the backlog, in ms. Within these bounds, the pause is a
/// tenth of the time waited so far.
const CHECK_AGAIN_MS: (u64, u64) = (1, 50);

impl Connection {
    /// Whether the client must pause: it has a request that is not committed yet, and the replicas are too
    /// far behind for further requests.
    #[inline]
    pub(super) fn is_ahead_of_replicas(&self) -> bool {
        let Some(cluster) = &self.worker.node.cluster else { return false };
        let awaited = self.outlet.output.borrow().last_held_lsn();
        awaited.is_some_and(|awaited| cluster.must_pipeline_wait(awaited))
    }

    /// Waits until the client may run more requests.
    ///
    /// # Errors
    /// When the client was killed, or nothing can be sent to it any more.
    pub(super) async fn wait_for_replicas(&mut self) -> io::Result<()> {
        {
            // The worker's next client reads into the same buffer.
            let mut shared = self.worker.input.borrow_mut();
            self.unread.keep(&shared);
            shared.clear();
        }
        self.submit();
        let began_ms = platform::monotonic_ms();
        while self.is_ahead_of_replicas() {
            let waited_ms = platform::monotonic_ms() - began_ms;
            platform::sleep_ms((waited_ms / 10).clamp(CHECK_AGAIN_MS.0, CHECK_AGAIN_MS.1)).await;
            self.check_connected()?;
        }
        Ok(())
    }
}
