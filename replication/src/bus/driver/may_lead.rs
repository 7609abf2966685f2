//! Whether this node may lead its shard as the registry says. If its data may lack acknowledged writes, an
//! election decides first.

use holdfast_cluster::change::Change;
use holdfast_ids::{Epoch, ShardId};

use super::Driver;

impl Driver {
    /// Asks for an election if this node is to lead but its data may lack acknowledged writes. The freshest
    /// in-sync member wins, which may be this node itself.
    pub(super) fn request_election(&mut self) {
        let Some((shard, epoch)) = self.needs_election else { return };
        let registry = self.group_state.borrow().registry.clone();
        let me = self.me.identity().node;
        match registry.shard_of(me) {
            Some((now, register)) if now == shard && register.epoch == epoch && register.master == me => {
                if register.pending.is_none() {
                    let expected = register.expected();
                    self.propose_for_core(Change::BeginElection { shard, expected, candidate: None });
                }
            }
            _ => self.needs_election = None,
        }
    }

    /// Whether this node may lead as the registry says. If its log may have lost acknowledged writes, an
    /// election has to decide first.
    pub(super) fn may_lead(&mut self, shard: ShardId, epoch: Epoch) -> bool {
        // An election fences its members at the epoch that its winner gets. If this node has just won, its
        // fence is at exactly this epoch, and its log has not begun the epoch yet.
        let elected_now =
            self.stream.member.fence() == epoch && self.stream.member.store.log().epoch() < epoch;
        // If an operator has accepted the loss, it leads with the data that it has.
        let may_use_outdated = elected_now && self.store.directory().identity().outdated;
        if self.store.is_damaged() && self.store.shard_id() == shard && !may_use_outdated {
            tracing::warn!(%shard, "this node's slot images are damaged: it leads nothing, another member in sync is to lead");
            self.needs_election = Some((shard, epoch));
            return false;
        }
        let registry = self.group_state.borrow().registry.clone();
        // Alone in sync it wins the election at once, unless the metadata leader knows that this directory is
        // older.
        let has_company = registry.shards.get(&shard).is_some_and(|register| !register.replicas.is_empty());
        if self.stream.member.is_trusted() || !has_company || elected_now {
            return true;
        }
        tracing::warn!(%shard, "this node's log may have lost its end in a restart of the machine, or its directory was copied: an election comes first");
        self.needs_election = Some((shard, epoch));
        false
    }
}
