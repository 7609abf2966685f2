//! Detects when a client's silence, or the close of its connection, does not prove that the client has
//! received its last job.
//!
//! A Celery worker takes a task on one connection and records the task on a second connection, which may go
//! to another member of the replica set. If that member does not respond, the worker hangs until the load
//! balancer closes the second connection. The worker then closes the first connection and drops the task.

use holdfast_cluster::gossip::view::{Health, View};

use crate::node::Node;

/// A member that stops responding is marked as overdue in the cluster view within this time, ms.
const NOTICE_MS: u64 = 750;
/// While a member is silent, receipts are not confirmed by the passing of time. This delay lasts at most this
/// long, ms. Load balancers and clients close their connections earlier.
const SILENCE_MS_MAX: u64 = 15_000;
/// A member counts as hanging only after it has been silent for this many milliseconds. No client gives up on
/// a connection sooner, and a member that is only busy must not cause jobs to be delivered twice.
const SILENCE_MS_MIN: u64 = 1000;

/// Which events currently confirm the receipt of popped elements, besides the client's next request.
pub struct Confirmations {
    /// How long a client has to stay connected to confirm a receipt, ms. 0 means that time alone confirms
    /// nothing.
    pub after_ms: u64,
    /// Whether an orderly close of the connection confirms a receipt.
    pub by_close: bool,
}

impl Confirmations {
    /// Determines the confirmations from the settings of `node`, and from what the node knows about the other
    /// members.
    pub fn of(node: &Node) -> Self {
        let config = node.config.snapshot();
        let after_ms = config.at_least_once_confirm_time;
        let by_close = node.deliveries.does_close_confirm();
        let Some(cluster) = node.cluster.as_ref().filter(|_| config.is_replica_set()) else {
            return Self { after_ms, by_close };
        };
        let view = cluster.view();
        let waits = after_ms == 0 || silences(&view).any(|(_, silent_ms)| silent_ms < SILENCE_MS_MAX);
        // Suspected members are left out: such a member has either stopped gracefully, or
        // `Deliveries::note_failure` has been called for it.
        let hangs = |(health, silent_ms)| health == Health::Fine && silent_ms >= SILENCE_MS_MIN;
        Self {
            after_ms: if waits { 0 } else { after_ms.saturating_add(NOTICE_MS) },
            by_close: by_close && !silences(&view).any(hangs),
        }
    }
}

/// The health of each overdue member, and for how long it has not answered, ms.
fn silences(view: &View) -> impl Iterator<Item = (Health, u64)> + '_ {
    let overdue = view
        .nodes
        .iter()
        .map(|member| &member.liveness)
        .filter(|liveness| liveness.is_overdue(view.taken_ms));
    overdue.map(|liveness| (liveness.health, view.taken_ms - liveness.ping_sent_ms))
}
