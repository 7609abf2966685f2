//! The changes that a replica set rejects. These invariants hold for every registry:
//!
//! * All members have the same `replica-set`, or none has one.
//! * In a replica set, one shard owns all slots, or no shard owns any.
//! * A witness is the only member of a shard without slots. So no log is streamed to a witness, and it is
//!   never a candidate in an election.
//!
//! Slot balancing and replica migration happen only between shards that own slots. So neither happens in a
//! replica set.

use alloc::string::String;

use holdfast_ids::{NodeId, SLOT_COUNT, SlotRange};

use super::Registry;
use super::change::{Change, NodeAddress, Refusal};

impl Registry {
    /// The name of this replica set; `None` for a sharded cluster.
    pub fn set_name(&self) -> Option<&str> {
        self.nodes.values().next()?.address.set_name()
    }

    /// Checks that a member may continue with the `replica-set` and `witness` of this address.
    ///
    /// Only a node that is alone may change its `replica-set`. A cluster in which only some of the slots are
    /// assigned cannot become a replica set. A replica set with slots cannot become a cluster, which would
    /// hide its other databases.
    ///
    /// # Errors
    /// `OtherReplicaSet` or `WitnessWithData` if the member may not continue with these settings.
    pub fn check_own_part(&self, node: NodeId, address: &NodeAddress) -> Result<(), Refusal> {
        let Some((shard, shard_config)) = self.shard_of(node) else { return Ok(()) };
        let slots_fit = match self.slots.assigned() {
            0 => true,
            count => count == usize::from(SLOT_COUNT) && address.replica_set.is_some(),
        };
        if self.nodes.len() > 1 || !slots_fit {
            self.check_same_set(address)?;
        }
        if address.is_witness() && (self.slots.owns_any(shard) || shard_config.members().count() > 1) {
            return Err(Refusal::WitnessWithData);
        }
        Ok(())
    }

    pub(super) fn check_replica_set(&self, change: &Change) -> Result<(), Refusal> {
        let is_witness = |node| self.nodes.get(node).is_some_and(|record| record.address.is_witness());
        match change {
            Change::UpdateNode { node, address, .. } => self.check_own_part(*node, address),
            Change::AddNode { node, claims, .. } => {
                self.check_same_set(&node.address)?;
                match self.set_name() {
                    Some(_) if !claims.is_empty() => check_new_owner(node.address.is_witness(), claims),
                    _ => Ok(()),
                }
            }
            _ if self.set_name().is_none() => Ok(()),
            Change::AssignSlots { node, slots } => check_new_owner(is_witness(node), slots),
            Change::UnassignSlots { .. }
            | Change::MoveSlots { .. }
            | Change::FlushSlots { .. }
            | Change::SetDrained { .. } => Err(Refusal::ReplicaSetKeepsSlots),
            Change::Replicate { node, master, .. } if is_witness(node) || is_witness(master) => {
                Err(Refusal::WitnessHoldsNoData)
            }
            // `master` has no slots, so the node would replace its data with an empty data set.
            Change::Replicate { master, .. }
                if self.slots.assigned() > 0 && self.is_master(*master) && !self.serves_slots(*master) =>
            {
                Err(Refusal::ReplicateOtherMember)
            }
            _ => Ok(()),
        }
    }

    fn check_same_set(&self, address: &NodeAddress) -> Result<(), Refusal> {
        let of_node = address.set_name();
        let of_members = self.set_name();
        if of_node == of_members {
            return Ok(());
        }
        Err(Refusal::OtherReplicaSet {
            of_node: of_node.map(String::from),
            of_members: of_members.map(String::from),
        })
    }
}

/// Checks that one assignment covers all slots. Slots that have an owner are never reassigned, so a single
/// shard then owns all slots.
fn check_new_owner(is_witness: bool, slots: &[SlotRange]) -> Result<(), Refusal> {
    match super::slots::each(slots).len() {
        _ if is_witness => Err(Refusal::WitnessHoldsNoData),
        count if count == usize::from(SLOT_COUNT) => Ok(()),
        _ => Err(Refusal::ReplicaSetKeepsSlots),
    }
}
