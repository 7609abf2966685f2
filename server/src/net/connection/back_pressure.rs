//! Slows bulk loads down to the rate that the replicas can handle. Two rules apply while the backlog of
//! uncommitted log is above its limit:
//!
//! * A client with an uncommitted request runs no further request. This holds back one pipelining client.
//! * *Bulk writes*, which are large values, pipelines or transactions, run one client at a time.
//!   Without the queue, each connection of a large pool could add one bulk write to the backlog.
//!
//! The socket of a waiting client is not read, or only a little, so TCP slows the client down, too. Reading
//! ahead would fill `client-query-buffer-limit` during a long bulk load. This cannot deadlock, because the
//! wait ends when the log is committed, whether or not the client reads its replies. A waiting client does
//! not count as idle for `timeout`.

use std::io;
use std::pin::pin;

use super::bulk_queue::{CHECK_AGAIN_MS, sleep_between_checks, wait_for_admission};
use super::{Connection, SHARED_BYTES};
use crate::platform;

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
            sleep_between_checks(began_ms).await;
            self.session.info.note_activity();
            self.check_connected()?;
        }
        Ok(())
    }

    /// Waits in the queue with a bulk write of `request_bytes`. The caller must then run the write without
    /// waiting for anything else, so that the next client in the queue sees the longer backlog.
    ///
    /// If a client closes its connection, its write leaves the queue and runs at once. The client may have
    /// timed out and reconnected, and its old write must not overwrite its newer writes much later. A long
    /// pipeline can still run late, because the node sees the close only after it has read all input.
    ///
    /// # Errors
    /// When the client was killed, or nothing can be sent to it any more.
    pub(super) async fn wait_in_bulk_queue(&mut self, request_bytes: usize) -> io::Result<()> {
        let worker = self.worker.clone();
        let mut admission = pin!(wait_for_admission(&worker));
        // One more read must not exceed the limit, or the client would be disconnected.
        let limit = worker.node.config.snapshot().client_query_buffer_limit;
        let unread_max = (request_bytes + SHARED_BYTES).min(limit.saturating_sub(2 * SHARED_BYTES));
        while !self.input_is_over {
            let reads_ahead = self.unread.len() < unread_max;
            self.session.info.note_activity();
            tokio::select! {
                biased;
                () = &mut admission => break,
                happened = self.next_while_waiting(), if reads_ahead => happened?,
                () = platform::sleep_ms(CHECK_AGAIN_MS.1) => self.check_connected()?,
            }
        }
        Ok(())
    }
}
