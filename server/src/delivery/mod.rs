//! Puts back popped elements that their client has not received (docs/reference/delivery.md, decision 0026).
//!
//! * Any pop is undone if its connection ends before a byte of the reply was sent.
//! * A pop from a list of `at-least-once-keys` stays in flight, as data in the log. Its *ticket* travels with
//!   the reply to the node that holds the client's socket, which is called the *holder*. The holder reports
//!   the ticket's outcome to the slot's current master. So a handover or a migration does not need to move
//!   tickets.
//! * If no holder renews a ticket any more, its elements are also put back. This rule covers every crash and
//!   every lost message.
//!
//! One task does all of this for the node. The modules are in layer order, lowest first.

/// Applies the outcomes to the lists: undoes pops, and deletes or returns elements in flight.
mod apply;
/// Decides whether the passing of time, or the close of a connection, confirms a receipt.
mod doubts;
/// Tells other masters whether clients have received popped elements.
mod outboxes;
/// Finds the elements in flight whose tickets no node renews.
mod sweep;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;

use holdfast_cluster::gossip::view::Owner;
use holdfast_ids::{DatabaseId, SlotId};
use holdfast_storage::slots::Scratch;

use self::apply::SlotWork;
pub use self::apply::undo_now;
use self::doubts::Confirmations;
use self::outboxes::Outboxes;
use self::sweep::Sweeper;
use crate::client::delivery::{Deliveries, Fate};
use crate::node::Node;
use crate::platform;

/// Interval between two rounds while there is work, ms. A confirmed ticket waits at least this long for a pop
/// that deletes its elements in the same record.
pub const PERIOD_MS: u64 = 20;
/// The interval, in ms, at which this node renews the tickets of its own clients, and looks for tickets that
/// other nodes no longer renew.
pub const RENEWAL_MS: u64 = 1000;
/// A node that stops waits at most this long for its clients' receipts, ms.
const STOP_MS_MAX: u64 = 1000;

/// Runs as long as the node does, on a thread that may wait for slots.
pub async fn run(node: Arc<Node>) {
    let mut outboxes = Outboxes::default();
    let mut sweeper = Sweeper::default();
    let mut scratch = Scratch::default();
    let mut roles = node.replication().map(holdfast_replication::Handle::role_changes);
    let mut renewed_ms = 0;
    let mut known_version = 0;
    let turn = node.turns.register();
    loop {
        let now_ms = platform::monotonic_ms();
        let version = node.cluster.as_ref().map_or(0, |cluster| cluster.view().registry.version);
        let is_due = now_ms >= renewed_ms + RENEWAL_MS;
        if is_due {
            renewed_ms = now_ms;
        }
        // A slot's new master must learn about the tickets at once, because the master that issued them may
        // be about to stop.
        let renews = std::mem::replace(&mut known_version, version) != version || is_due;
        let confirmations = Confirmations::of(&node);
        node.deliveries.check_clients(confirmations.after_ms, renews);
        let has_elements = node.store.slots().counts_of(DatabaseId::IN_FLIGHT).0 > 0;
        let sweeps = sweeper.begin_round(&node, has_elements, is_due);
        node.deliveries.under_way.fetch_add(1, SeqCst);
        {
            let _applying = node.deliveries.applying.lock();
            for (slot, work) in
                sort_pending(&node, sweeps, confirmations.by_close, &mut outboxes, &mut sweeper)
            {
                turn.during(|| work.apply(&node, slot, &mut scratch));
            }
        }
        node.deliveries.under_way.fetch_sub(1, SeqCst);
        if sweeps {
            turn.during(|| sweeper.sweep(&node, &mut scratch));
        }
        if has_elements || !node.deliveries.is_idle() {
            platform::sleep_ms(PERIOD_MS).await;
            continue;
        }
        let role_changed = async {
            match &mut roles {
                Some(roles) => roles.changed().await.ok(),
                None => None,
            }
        };
        tokio::select! {
            biased;
            () = node.deliveries.has_work.notified() => {}
            Some(()) = role_changed => {}
            () = platform::sleep_ms(RENEWAL_MS) => {}
        }
    }
}

/// Takes the pending work that is due, or all of it if `all` is set. Returns the work for this node's slots,
/// and forwards the rest to the other masters.
fn sort_pending(
    node: &Arc<Node>,
    all: bool,
    does_close_confirm: bool,
    outboxes: &mut Outboxes,
    sweeper: &mut Sweeper,
) -> BTreeMap<SlotId, SlotWork> {
    let now_ms = platform::monotonic_ms();
    let mut pending = node.deliveries.pending.lock();
    let pops = std::mem::take(&mut pending.pops);
    let mut notices = std::mem::take(&mut pending.notices);
    let due = pending.received.extract_if(.., |_, (since_ms, _)| all || now_ms >= *since_ms + PERIOD_MS);
    notices.extend(due.flat_map(|(_, (_, tickets))| tickets).map(|ticket| (Fate::Received, ticket)));
    drop(pending);
    let view = node.cluster.as_ref().map(|cluster| cluster.view());
    let owner = |slot| view.as_ref().map(|view| view.routes.owner(slot));
    let mut own = BTreeMap::<SlotId, SlotWork>::new();
    for pop in pops {
        let slot = SlotId::from_key(pop.key());
        if matches!(owner(slot), None | Some(Owner::Me(_))) {
            own.entry(slot).or_default().pops.push(pop);
        } else {
            tracing::warn!(%slot, "a pop whose reply never reached its client cannot be undone, because another node is master now: the popped elements may be lost. Set at-least-once-keys to prevent such losses");
        }
    }
    for (fate, ticket) in notices {
        let slot = ticket.slot();
        match (owner(slot), fate) {
            (Some(Owner::MyMaster(shard) | Owner::Other(shard)), _) => {
                outboxes.add(shard.master, fate, ticket)
            }
            (Some(Owner::Unassigned), _) => {}
            (_, Fate::Held) => sweeper.note_held(&ticket),
            (_, Fate::Received) => own.entry(slot).or_default().received.push(ticket),
            (_, Fate::Closed) if does_close_confirm => own.entry(slot).or_default().received.push(ticket),
            (_, Fate::Reset) if does_close_confirm => {
                let work = own.entry(slot).or_default();
                for (part, is_confirmed) in
                    node.deliveries.pending.lock().resets.on_reset(&ticket, platform::monotonic_ns())
                {
                    node.stats.reset_elements.add(if is_confirmed { part.count } else { 0 });
                    if is_confirmed { &mut work.received } else { &mut work.returning }.push(part);
                }
            }
            (_, Fate::Closed | Fate::Reset | Fate::NotReceived) => {
                own.entry(slot).or_default().returning.push(ticket)
            }
        }
    }
    outboxes.send(node);
    own
}

/// Puts the elements that were in flight when a lone node stopped back into their lists. Called before the
/// first client is served.
pub fn return_at_start(node: &Node) {
    let mut sweeper = Sweeper::default();
    if node.cluster.is_none() && sweeper.begin_round(node, true, false) {
        sweeper.sweep(node, &mut Scratch::default());
    }
}

/// Called when a node or a proxy stops. Waits until the clients' receipts are logged or sent to the master,
/// because their elements would otherwise be delivered again.
pub async fn finish(deliveries: &Deliveries) {
    let is_idle = || deliveries.is_idle() && deliveries.under_way.load(SeqCst) == 0;
    platform::within_ms(STOP_MS_MAX, platform::wait_until(PERIOD_MS, is_idle)).await;
}
