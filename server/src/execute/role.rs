//! What a node may serve as master, as replica, and while it is neither for sure.

use holdfast_storage::slots::LockedSlots;

use crate::command_table::errors::{CommandError, CommandResult};
use crate::node::Node;
use crate::platform::sabotage::{self, Switch};
use crate::route::reads_go_on;
use crate::session::Session;

/// Which data a request reads.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Reads {
    Nothing,
    /// Any slot: which keys exist (KEYS, SCAN), or whether a watched key has changed.
    AnySlot,
    /// The keys that it declares.
    Keys,
}

/// Refuses KEYS and SCAN on a master while the cluster is down, because another node may have replaced it. A
/// request with declared keys was checked by its route.
pub(super) fn check_may_list_keys(node: &Node, reads: Reads) -> CommandResult {
    let is_down = || {
        let down = node.cluster.as_ref().and_then(|cluster| cluster.view().routes.down);
        down.is_some_and(|down| !reads_go_on(down, &node.config.snapshot()))
    };
    if reads == Reads::AnySlot && !node.is_replica() && is_down() && !sabotage::is_on(Switch::LeaseIgnored) {
        return Err(CommandError::ClusterDown);
    }
    Ok(())
}

/// Whether a request must wait until this node's change of role is finished. Until then a master does not
/// even serve reads: it may lack the end of the log, and what it lacks has no LSN here that a reply could
/// wait for. A replica serves only reads of clients that said READONLY: any other client was routed here when
/// this node was still the master.
pub(super) fn must_wait_for_role(
    node: &Node,
    session: &Session,
    data: &LockedSlots<'_>,
    writes: bool,
    reads: Reads,
) -> bool {
    if data.may_change() {
        return false;
    }
    let is_served = match reads {
        Reads::Nothing => true,
        Reads::AnySlot => node.is_replica(),
        Reads::Keys => node.is_replica() && session.readonly,
    };
    // Where the node is open to commands, only a slot that moves makes them wait.
    let ignores_moves =
        sabotage::is_on(Switch::ReadsDuringHandOver) && node.store.slots().are_open_to_commands();
    writes || node.cluster.is_some() && !is_served && !ignores_moves
}

/// Whether a read on a master may have returned data that are older than what another master has
/// acknowledged. That is so when this node's lease ended before the read did, at `read_by_ns`. A change needs
/// no lease, because it is not acknowledged once its epoch is over. The read is tried again, and refused when
/// the lease does not come back.
#[inline]
pub(super) fn read_without_lease(node: &Node, data: &LockedSlots<'_>, read_by_ns: u64) -> bool {
    let Some(cluster) = &node.cluster else { return false };
    // Where commands may not change the slots, this node reads as a replica.
    let reads_as_master = data.may_change() && !data.has_changes();
    reads_as_master && !cluster.had_lease_at(read_by_ns) && !sabotage::is_on(Switch::LeaseIgnored)
}
