//! A node that is to leave the cluster takes its copy of the data away. It may only leave while another
//! member in sync has them, too.

use std::sync::Arc;

use holdfast_cluster::registry::Registry;
use holdfast_cluster::{LogReport, ShardRegister};
use holdfast_ids::NodeId;
use tokio::sync::watch;

use super::Driver;
use crate::links::address_book::AddressBook;
use crate::links::connect::connect;
use crate::metadata_group::GroupState;
use crate::platform::sabotage::{self, Switch};
use crate::requests::RequestFailure;
use crate::status::Status;
use crate::wire::frame::FrameKind;
use crate::wire::hello::Identity;

/// The copy of a shard's data on a node that is to leave.
pub(super) struct LeavingCopy {
    of: NodeId,
    me: Identity,
    book: AddressBook,
    group_state: watch::Receiver<GroupState>,
    status: Arc<Status>,
}

/// The register of a replica's shard, if the replica has a copy that counts: the shard has slots, and the
/// replica is in sync.
fn register_of_copy(registry: &Registry, node: NodeId) -> Option<&ShardRegister> {
    let (shard, register) = registry.shard_of(node)?;
    let counts =
        register.master != node && register.in_sync.contains(&node) && registry.slots.owns_any(shard);
    counts.then_some(register)
}

/// Whether a member has reported under the shard's present epoch that it has all data. When a master starts
/// again, a new epoch begins. Its log may have lost its end in the restart. Then it does not lead, and an
/// election finds the member that has more.
fn has_everything(reported: Option<LogReport>, register: &ShardRegister) -> bool {
    reported.is_some_and(|at| at.whole && at.trusted && at.fence >= register.epoch)
}

impl Driver {
    /// The copy of the data on this node or another one that is about to leave the cluster.
    pub(super) fn leaving_copy(&self, of: NodeId) -> LeavingCopy {
        let (me, book, group_state) = (self.me.identity(), self.book.clone(), self.group_state.clone());
        LeavingCopy { of, me, book, group_state, status: self.status.clone() }
    }
}

impl LeavingCopy {
    /// Returns when another living member has the data, or when this copy is not needed.
    ///
    /// # Errors
    /// When there is no other one.
    pub(super) async fn check_others(&self) -> Result<(), RequestFailure> {
        let registry = self.group_state.borrow().registry.clone();
        let Some(register) = register_of_copy(&registry, self.of) else { return Ok(()) };
        if sabotage::is_on(Switch::LastCopyLeaves) {
            return Ok(());
        }
        let view = self.status.view();
        for other in register.in_sync.iter().filter(|other| **other != self.of) {
            let reported = view.node(*other).and_then(|node| node.liveness.positions);
            if has_everything(reported, register) && self.answers(*other, &registry).await {
                return Ok(());
            }
        }
        Err(RequestFailure::Refused(format!(
            "ERR Node {} is the last living member in sync of a shard with slots: their keys would be lost with it. Try again when its master \
             answers, or when the node leads the shard and its slots have moved. If its data are lost for good, run `holdfast cluster \
             accept-loss` for the member that is left first",
            self.of
        )))
    }

    /// Returns when the master of this replica answers, or the shard has no slots. A replica that joins
    /// another shard keeps nothing, and even one that is out of sync may be all that is left.
    ///
    /// # Errors
    /// When the master does not answer.
    pub(super) async fn check_master(&self) -> Result<(), RequestFailure> {
        let registry = self.group_state.borrow().registry.clone();
        let shard = registry.shard_of(self.of).filter(|(shard, _)| registry.slots.owns_any(*shard));
        match shard {
            Some((_, register)) if !self.answers(register.master, &registry).await => Err(RequestFailure::Refused(
                "ERR This replica's master does not answer, so its data may be the last copy. Try again when the shard has a master that serves".into(),
            )),
            _ => Ok(()),
        }
    }

    /// Whether the process that the registry has as this node runs now. A new connection shows that. What was
    /// heard of it lately does not.
    async fn answers(&self, node: NodeId, registry: &Registry) -> bool {
        let recorded = registry.nodes.get(&node).map(|record| record.incarnation);
        let Some(bus) = self.book.bus_of(node).filter(|_| node != self.me.node) else {
            return node == self.me.node;
        };
        let connected = connect(&self.me, bus, FrameKind::Metadata, Some(node)).await;
        connected.is_ok_and(|(connection, _)| Some(connection.start) == recorded)
    }
}

#[cfg(test)]
mod tests {
    use holdfast_cluster::change::Change;
    use holdfast_cluster::{NodeAddress, NodeRecord};
    use holdfast_ids::{ClusterId, Epoch, Incarnation, ShardId, SlotId, SlotRange, Zone};

    use super::*;

    fn node(n: u8) -> NodeId {
        NodeId([n; 20])
    }

    fn record(n: u8) -> NodeRecord {
        let address = NodeAddress { ip: "127.0.0.1".into(), hostname: String::new(), port: 1, bus_port: 2 };
        let (id, shard, incarnation) = (node(n), ShardId([n; 20]), Incarnation(1));
        NodeRecord { id, address, zone: Zone::default(), shard, incarnation, no_failover: false }
    }

    #[test]
    fn only_the_copy_of_a_replica_in_sync_with_slots_counts() {
        let mut registry = Registry::default();
        registry.apply(&Change::Found { cluster: ClusterId([9; 20]), node: record(1) });
        registry.apply(&Change::AddNode { node: record(2), epoch: Epoch(2), claims: Vec::new() });
        registry.apply(&Change::Replicate { node: node(2), master: node(1), node_is_empty: true });
        assert_eq!(register_of_copy(&registry, node(2)), None, "it is not in sync yet");
        let (shard, register) = registry.shard_of(node(1)).unwrap();
        let (expected, from) = (register.expected(), register.in_sync.clone());
        let to = [node(1), node(2)].into();
        registry.apply(&Change::SetInSync { shard, expected, from, to });
        assert_eq!(register_of_copy(&registry, node(2)), None, "no slots, no keys");
        let slots = vec![SlotRange { first: SlotId::new(0).unwrap(), last: SlotId::new(9).unwrap() }];
        registry.apply(&Change::AssignSlots { node: node(1), slots });
        assert!(register_of_copy(&registry, node(2)).is_some());
        assert_eq!(register_of_copy(&registry, node(1)), None, "a master with keys does not leave anyway");
    }
    #[test]
    fn a_master_that_has_started_again_counts_as_another_copy_only_once_it_leads() {
        let mut register = ShardRegister::new(node(1), Incarnation(1), Epoch(4));
        register.replicas.insert(node(2));
        let report = |fence, trusted| {
            Some(LogReport { fence: Epoch(fence), whole: true, trusted, ..LogReport::default() })
        };
        assert!(has_everything(report(4, true), &register));
        assert!(!has_everything(None, &register), "nothing is known of it");
        assert!(register.begin_epoch_after_restart(node(1), Epoch(5)));
        assert!(!has_everything(report(4, true), &register), "it said that before it started again");
        assert!(!has_everything(report(5, false), &register), "its log may have lost its end");
        assert!(has_everything(report(5, true), &register));
    }
}
