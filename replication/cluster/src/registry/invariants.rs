//! The invariants of every registry, and of every step from one registry to the next. Builds with debug
//! assertions check them after each change, so every test, model and simulated run checks them.

use alloc::vec::Vec;

use holdfast_ids::{Epoch, ShardId};

use super::Registry;
use super::change::Expected;

/// The counters of a registry that must never decrease.
pub(super) struct Counters {
    current_epoch: Epoch,
    /// With each shard's fence.
    shards: Vec<(ShardId, Expected, Epoch)>,
}

impl Registry {
    pub(super) fn counters(&self) -> Counters {
        let shards = self.shards.iter().map(|(id, shard)| (*id, shard.expected(), shard.fence()));
        Counters { current_epoch: self.current_epoch, shards: shards.collect() }
    }

    /// Panics unless a single change could have led from `before` to this registry.
    pub(super) fn check_step_from(&self, before: &Counters) {
        self.check_invariants();
        assert!(self.current_epoch >= before.current_epoch, "the current epoch never goes back");
        for (id, was, fence) in &before.shards {
            let Some(shard) = self.shards.get(id) else { continue };
            let is = shard.expected();
            assert!(is.epoch >= was.epoch && shard.fence() >= *fence, "an epoch that is over stays over");
            assert!(is.master == was.master || is.epoch > was.epoch, "an epoch has one master");
            assert!(is == *was || is.generation > was.generation, "a change voids older proposals");
        }
    }

    /// Panics unless members, shards, epochs, slots and voters fit each other.
    pub(crate) fn check_invariants(&self) {
        for (id, node) in &self.nodes {
            assert_eq!(*id, node.id);
            assert!(self.shards[&node.shard].has_member(*id), "every node belongs to its shard");
        }
        let mut members = 0;
        let mut epochs = Vec::new();
        for shard in self.shards.values() {
            members += 1 + shard.replicas.len();
            assert!(!shard.replicas.contains(&shard.master), "a master is not its own replica");
            assert!(shard.in_sync.contains(&shard.master), "a master is in sync");
            assert!(shard.in_sync.iter().all(|node| shard.has_member(*node)), "only members are in sync");
            let reserved = shard.pending.map(|pending| pending.epoch());
            assert!(reserved.is_none_or(|epoch| epoch > shard.epoch), "a successor gets a higher epoch");
            for epoch in [Some(shard.epoch), reserved].into_iter().flatten() {
                assert!(epoch <= self.current_epoch, "the current epoch is the highest");
                assert!(epoch == Epoch::ZERO || !epochs.contains(&epoch), "epochs are distinct");
                epochs.push(epoch);
            }
        }
        assert_eq!(members, self.nodes.len(), "every member is a node, of one shard");
        for (_, shard) in self.slots.ranges() {
            assert!(self.shards.contains_key(shard), "every slot's owner exists");
        }
        let mut group = self.voters.iter().chain(self.learners.iter().flatten());
        assert!(group.all(|node| self.nodes.contains_key(node)), "only members are in the metadata group");
    }
}
