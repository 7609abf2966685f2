//! Undoes pops in one slot of this master, and either deletes elements in flight whose receipt is confirmed,
//! or returns them to their lists.

use std::cmp::Reverse;

use holdfast_cluster::gossip::view::Owner;
use holdfast_ids::SlotId;
use holdfast_storage::slots::in_flight::Ticket;
use holdfast_storage::slots::{LockedSlots, Pop, Refusal, Scratch};

use crate::blocking;
use crate::client::delivery::Fate;
use crate::client::key_events::Recorder;
use crate::node::Node;
use crate::platform;

/// The pending delivery work for one slot: pops to undo, and tickets to settle.
#[derive(Default)]
pub struct SlotWork {
    /// Pops to undo.
    pub pops: Vec<Pop>,
    /// Tickets whose client has the elements.
    pub received: Vec<Ticket>,
    /// Tickets whose elements return to their lists.
    pub returning: Vec<Ticket>,
}

/// Whether this node may now make changes that no client has requested. After a handover, the node first
/// waits until the clients' sessions have moved to it, because a change of a slot would abort their WATCH.
pub fn may_write(node: &Node) -> bool {
    node.may_expire()
        && node.pause.wait_if_held(true, platform::wall_clock_ms()).is_none()
        && !node.service.arrivals.are_awaited()
}

/// Runs `change` and logs what it did, if this node may change the slot now.
fn change_slot(
    node: &Node,
    slot: SlotId,
    scratch: &mut Scratch,
    should_stop: &dyn Fn() -> bool,
    change: impl FnOnce(&mut LockedSlots<'_>),
) {
    if !may_write(node) {
        return;
    }
    let events = Recorder::new(&node.config.snapshot());
    let store = &node.store;
    let now_ms = platform::wall_clock_ms();
    let Some(mut data) = store.slots().lock_unless(&[slot], false, now_ms, store.log(), scratch, should_stop)
    else {
        return;
    };
    data.settle_time();
    events.iter().for_each(|events| data.set_listener(events));
    // The slot may have migrated away since the work was sorted.
    let is_own =
        node.cluster.as_ref().is_none_or(|cluster| matches!(cluster.view().routes.owner(slot), Owner::Me(_)));
    if data.may_change() && is_own {
        change(&mut data);
    }
    let has_changes = data.has_changes();
    // The error can be ignored here: the log remembers a failure, and answers every later write with it.
    if let Ok(lsn) = blocking::commit_and_serve(node, data, events.as_ref())
        && has_changes
        && let Err(error) = node.store.log().write_up_to(lsn)
    {
        tracing::warn!(%error, "could not write the log: popped elements were returned to their lists or marked as delivered in memory, but these changes are not in the log file yet");
    }
}

/// Undoes a pop, and returns how many elements are back in the list.
fn undo(node: &Node, data: &mut LockedSlots<'_>, pop: &Pop) -> Result<usize, Refusal> {
    data.begin(&[if pop.is_of_list() { b"lpush" } else { b"zadd" }]);
    let count = data.undo(pop)?;
    node.stats.undone_elements.add(count as u64);
    Ok(count)
}

/// Undoes a pop on a worker's thread. Returns `false` if nothing has changed, so that the elements still
/// belong to the client.
pub fn undo_now(node: &Node, pop: &Pop) -> bool {
    let slot = SlotId::from_key(pop.key());
    let mut count = 0;
    change_slot(node, slot, &mut Scratch::default(), &|| node.lua.scripts.has_long_running(), |data| {
        // If the undo is refused, nothing has changed, so report that no element was put back.
        count = undo(node, data, pop).unwrap_or(0);
    });
    count > 0
}

impl SlotWork {
    /// Applies the work to the slot. If that is not possible now, the work is put back as pending.
    pub fn apply(mut self, node: &Node, slot: SlotId, scratch: &mut Scratch) {
        change_slot(node, slot, scratch, &|| false, |data| self.change(node, data));
        let Self { pops, received, returning } = self;
        node.deliveries.pending.lock().pops.extend(pops);
        node.deliveries.post(Fate::Received, received);
        node.deliveries.post(Fate::NotReceived, returning);
    }

    /// Applies the work to the locked slot. Work that is refused, for example because the log's disk is full,
    /// stays in `self`.
    fn change(&mut self, node: &Node, data: &mut LockedSlots<'_>) {
        self.received.retain(|ticket| data.settle(ticket).is_err());
        // The newest pop goes back first, so that the list has its old order.
        self.pops.sort_unstable_by_key(|pop| Reverse(pop.number()));
        self.pops.retain(|pop| undo(node, data, pop).is_err());
        self.returning.sort_unstable_by_key(|ticket| Reverse((ticket.issuer, ticket.number)));
        self.returning.retain(|ticket| {
            data.begin(&[b"lpush"]);
            let Ok(count) = data.return_to_list(ticket) else { return true };
            let count = count as u64;
            node.stats.redelivered_elements.add(count);
            if count == ticket.count {
                node.deliveries.pending.lock().resets.on_return(data, ticket);
            }
            false
        });
    }
}
