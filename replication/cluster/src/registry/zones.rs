//! Which member is in which availability zone.

use holdfast_ids::NodeId;

use super::Registry;
use super::change::{Outcome, Refusal};
use super::placement::{AvailabilityZone, Placement};

impl Registry {
    /// The availability zone of `node`, if the node has reported one.
    pub fn availability_zone(&self, node: NodeId) -> Option<&AvailabilityZone> {
        self.placements.get(&node).map(|placement| &placement.zone)
    }

    /// Whether two nodes are known to be in the same availability zone.
    pub fn share_availability_zone(&self, one: NodeId, other: NodeId) -> bool {
        self.availability_zone(one).is_some_and(|zone| Some(zone) == self.availability_zone(other))
    }

    /// Whether `node` is in the zone that is preferred for masters.
    pub fn is_preferred(&self, node: NodeId) -> bool {
        self.placements.get(&node).is_some_and(|placement| placement.is_preferred)
    }

    pub(super) fn report_placement(
        &mut self,
        node: NodeId,
        placement: Option<&Placement>,
    ) -> Result<Outcome, Refusal> {
        self.record(node)?;
        let before = match placement {
            Some(placement) => self.placements.insert(node, placement.clone()),
            None => self.placements.remove(&node),
        };
        Ok(if before.as_ref() == placement { Outcome::Unchanged } else { Outcome::Done })
    }
}

#[cfg(test)]
mod tests {
    use holdfast_ids::ClusterId;

    use super::*;
    use crate::registry::change::Change;
    use crate::registry::recover::recover;
    use crate::testing::{apply_ok, cluster, node_id, place};

    #[test]
    fn only_members_have_a_placement() {
        let mut registry = cluster(3, 1);
        place(&mut registry, "abcbca");
        let placement = registry.placements.get(&node_id(4)).cloned();
        let report = Change::ReportPlacement { node: node_id(4), placement };
        assert_eq!(registry.apply(&report), Outcome::Unchanged);
        apply_ok(&mut registry, Change::ResetNode { node: node_id(4) });
        assert_eq!(registry.apply(&report), Outcome::Refused(Refusal::UnknownNode(node_id(4))));
        assert_eq!(registry.placements.len(), 5);
        let recovered = recover(&registry, node_id(1), &[node_id(1)].into(), ClusterId([9; 20]));
        assert!(recovered.registry.placements.keys().eq([&node_id(1)]));
    }
}
