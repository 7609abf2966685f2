//! Assertions of the rules for acknowledging writes and for changing the in-sync set
//! (docs/internals/protocol.md). Only builds with debug assertions call them. They hold whatever a replica
//! acknowledges.

use holdfast_cluster::in_sync::WriteAck;
use holdfast_cluster::in_sync::keeper::InSyncChange;
use holdfast_ids::{Lsn, NodeId};
use holdfast_net::platform::sabotage::{self, Switch};
use holdfast_storage::log::Positions;

use super::{ReplicationRole, State};

impl State {
    /// Panics if the log is committed further than the in-sync set allows.
    pub(super) fn check_committed(&self, positions: &Positions) {
        let ReplicationRole::Master(me) = self.role else { return };
        if self.write_ack == WriteAck::Local || sabotage::is_on(Switch::AckBeforeReplica) {
            return;
        }
        let committed = positions.committed_lsn();
        let mut awaited = self.keeper.in_sync.union(&self.keeper.joining).filter(|node| **node != me);
        assert!(
            awaited.all(|node| self.written_by(*node) >= committed),
            "a write is acknowledged only when every member of the in-sync set has it"
        );
        let is_alone = !self.members.is_empty() && self.keeper.is_alone(me);
        if is_alone && !sabotage::is_on(Switch::LoneMasterAcksUndurable) {
            assert!(
                committed <= positions.durable_lsn(),
                "a master that is alone in sync waits for its disk"
            );
        }
        assert!(
            !self.lacks_copies() || committed <= self.released_lsn.unwrap_or_default(),
            "no new write is acknowledged while the in-sync set has too few replicas"
        );
    }

    /// Panics if `change` could lose an acknowledged write. This node's log is on disk up to `durable_lsn`.
    pub(super) fn check_proposal(&self, change: &InSyncChange, durable_lsn: Lsn) {
        let InSyncChange { from, to, .. } = change;
        let acknowledged_lsn = self.keeper.acknowledged_lsn;
        assert!(
            from.union(to).all(|node| self.keeper.waits_for(*node)),
            "while a proposal is open, writes wait for the members of both sets"
        );
        assert!(
            to.difference(from).all(|node| self.written_by(*node) >= acknowledged_lsn),
            "a replica enters the in-sync set with every acknowledged write"
        );
        if to.len() == 1 && from.len() > 1 {
            assert!(
                self.keeper.may_be_alone && durable_lsn >= acknowledged_lsn,
                "a master syncs its log, and waits for its disk, before it asks to be alone in sync"
            );
        }
    }

    fn written_by(&self, node: NodeId) -> Lsn {
        self.replicas.get(&node).map_or(Lsn::ZERO, |replica| replica.progress.written)
    }
}
