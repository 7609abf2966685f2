//! A worker's queue of *bulk writes*, which are large values, long pipelines and large transactions. While
//! the replicas are behind, such writes run one client at a time. `back_pressure.rs` makes a connection wait.

use holdfast_ids::Lsn;
use holdfast_protocol::command_table::{CommandId, CommandSpec, Flag};
use holdfast_protocol::resp::Arguments;

use crate::call::dispatch::handler;
use crate::client::session::Session;
use crate::net::worker::Worker;
use crate::platform;

/// The minimum and maximum time between two checks of the backlog, in ms. Within these bounds, the pause is a
/// tenth of the time waited so far.
pub(super) const CHECK_AGAIN_MS: (u64, u64) = (1, 50);
/// A write is a bulk write if it does not end within this many bytes of the input that a client runs at once.
const ORDINARY_BYTES_MAX: usize = 8 << 10;

/// Whether a connection's next bulk writes have waited in the queue.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum BulkWrites {
    /// They have to wait if the backlog is above its limit.
    NotAdmitted,
    /// They have waited, and run in the next turn whatever the backlog is.
    Admitted,
}

impl BulkWrites {
    /// How many of a connection's `input_bytes` may run now. A write that ends after them has to wait in the
    /// queue. The commands of an open transaction count as input, because they have not run yet.
    #[inline]
    pub(super) fn allowed_bytes(self, worker: &Worker, session: &Session, input_bytes: usize) -> usize {
        let transaction_bytes = session.transaction.as_ref().map_or(0, |it| it.queued_bytes);
        let is_bulk = input_bytes + transaction_bytes > ORDINARY_BYTES_MAX;
        if is_bulk && self == Self::NotAdmitted && is_queue_needed(worker) {
            ORDINARY_BYTES_MAX.saturating_sub(transaction_bytes)
        } else {
            usize::MAX
        }
    }
}

/// Whether a bulk write that arrives now has to wait. It may not overtake those that wait already.
#[inline(never)]
fn is_queue_needed(worker: &Worker) -> bool {
    worker.node.cluster.is_some()
        && (worker.bulk_queue.try_lock().is_err() || is_backlog_too_long(worker, Lsn(u64::MAX)))
}

/// Whether the backlog is above its limit, and the log is not yet committed up to `awaited`.
fn is_backlog_too_long(worker: &Worker, awaited: Lsn) -> bool {
    // A node that may have lost its shard has a backlog that may never be committed. Its clients must get
    // their errors and redirections.
    worker.node.cluster.as_ref().is_some_and(|cluster| {
        !cluster.is_replica()
            && cluster.has_lease()
            && cluster.must_pipeline_wait(awaited.min(worker.node.store.log().end().lsn))
    })
}

/// Whether this request can add to the log. The commands of a transaction do that only at its EXEC.
#[cold]
pub(super) fn may_write(session: &Session, request: Arguments<'_>) -> bool {
    let Some(id) = request.first().and_then(|name| CommandId::lookup(name)) else { return false };
    let is_write = |id, spec: &CommandSpec| spec.has(Flag::Write) || handler(id).runs_writing_script();
    match &session.transaction {
        Some(transaction) => {
            id == CommandId::Exec && transaction.queue.iter().any(|it| is_write(it.id, it.id.spec()))
        }
        None => is_write(id, id.spec_for(request)),
    }
}

/// Waits until all earlier bulk writes of this worker have run, and the backlog has room. Small writes alone
/// can keep the backlog above its limit, so the wait also ends when the present backlog has been committed.
pub(super) async fn wait_for_admission(worker: &Worker) {
    let _first_in_queue = worker.bulk_queue.lock().await;
    let (end, began_ms) = (worker.node.store.log().end().lsn, platform::monotonic_ms());
    while is_backlog_too_long(worker, end) {
        sleep_between_checks(began_ms).await;
    }
}

/// Pauses between two checks of the backlog, in a wait that began at `began_ms`.
pub(super) async fn sleep_between_checks(began_ms: u64) {
    let waited_ms = platform::monotonic_ms() - began_ms;
    platform::sleep_ms((waited_ms / 10).clamp(CHECK_AGAIN_MS.0, CHECK_AGAIN_MS.1)).await;
}
