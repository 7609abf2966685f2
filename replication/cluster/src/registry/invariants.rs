//! The invariants of every registry, and of every step from one registry to the next. Builds with debug
//! assertions check them after each change, so every test, model and simulated run checks them.
//!
//! A registry can come from a disk or from another node. So the assertion is that a change keeps a consistent
//! registry consistent, and a change of an inconsistent registry is not checked.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use holdfast_ids::{Epoch, NodeId, ShardId};

use super::Registry;
use super::change::Expected;
use super::shard_config::{Pending, ShardConfig};
use crate::in_sync::WriteAck;

/// The parts of a registry that limit what the next change may do.
pub(super) struct Before {
    is_founded: bool,
    current_epoch: Epoch,
    shards: Vec<(ShardId, ShardBefore)>,
    voters: BTreeSet<NodeId>,
    former_voters: BTreeSet<NodeId>,
}

/// The parts of a shard config that limit what the next change may do.
struct ShardBefore {
    expected: Expected,
    fence: Epoch,
    pending: Option<Pending>,
    in_sync: BTreeSet<NodeId>,
    write_ack: WriteAck,
}

impl ShardBefore {
    fn of(shard: &ShardConfig) -> Self {
        Self {
            expected: shard.expected(),
            fence: shard.fence(),
            pending: shard.pending,
            in_sync: shard.in_sync.clone(),
            write_ack: shard.write_ack,
        }
    }

    /// Panics unless one change may turn this shard config into `shard`.
    fn check_step_to(&self, shard: &ShardConfig) {
        let was = self.expected;
        assert!(shard.epoch >= was.epoch && shard.fence() >= self.fence, "an epoch that is over stays over");
        assert!(shard.master == was.master || shard.epoch > was.epoch, "an epoch has one master");
        let is_unchanged =
            shard.expected() == was && shard.in_sync == self.in_sync && shard.write_ack == self.write_ack;
        assert!(is_unchanged || shard.generation > was.generation, "a change voids older proposals");
        assert!(
            shard.pending.is_none() || shard.in_sync.is_subset(&self.in_sync),
            "no member joins the in-sync set during an election or a handover"
        );
        if shard.master == was.master {
            return;
        }
        match self.pending {
            Some(Pending::Handover { epoch, to }) if epoch == shard.epoch => assert!(
                shard.master == to && shard.in_sync == BTreeSet::from([was.master, to]),
                "after a handover only the old master and its successor are in sync"
            ),
            _ => assert!(!shard.in_sync.contains(&was.master), "a replaced master leaves the in-sync set"),
        }
    }
}

/// Returns the invariant as an error unless it `holds`.
fn require(holds: bool, invariant: &'static str) -> Result<(), &'static str> {
    if holds { Ok(()) } else { Err(invariant) }
}

impl Registry {
    /// What [`Self::check_step_from`] needs after the next change. `None` if that change is not checked.
    pub(super) fn before_change(&self) -> Option<Before> {
        (cfg!(debug_assertions) && self.consistency().is_ok()).then(|| Before {
            is_founded: self.is_founded(),
            current_epoch: self.current_epoch,
            shards: self.shards.iter().map(|(id, shard)| (*id, ShardBefore::of(shard))).collect(),
            voters: self.voters.clone(),
            former_voters: self.former_voters.clone(),
        })
    }

    /// Panics unless a single change could have led from `before` to this registry.
    pub(super) fn check_step_from(&self, before: &Before) {
        self.check_invariants();
        assert!(self.current_epoch >= before.current_epoch, "the current epoch never goes back");
        for (id, was) in &before.shards {
            if let Some(shard) = self.shards.get(id) {
                was.check_step_to(shard);
            }
        }
        if before.is_founded && self.voters != before.voters {
            let former = if before.former_voters.is_empty() { &before.voters } else { &before.former_voters };
            assert_eq!(self.former_voters, *former, "the former voters count until they are retired");
            assert!(
                self.voters_version == self.version && !self.voters_confirmed,
                "each change of voters needs its own confirmation"
            );
        }
    }

    /// Panics unless the registry is consistent.
    pub(crate) fn check_invariants(&self) {
        assert_eq!(self.consistency(), Ok(()));
    }

    /// Checks that members, shards, epochs, slots and voters fit each other. The error is the first invariant
    /// that does not hold.
    pub(super) fn consistency(&self) -> Result<(), &'static str> {
        for (id, node) in &self.nodes {
            require(*id == node.id, "every node is stored under its id")?;
            let is_member = self.shards.get(&node.shard).is_some_and(|shard| shard.has_member(*id));
            require(is_member, "every node belongs to its shard")?;
        }
        let mut members = 0;
        let mut epochs = Vec::new();
        for shard in self.shards.values() {
            members += 1 + shard.replicas.len();
            require(!shard.replicas.contains(&shard.master), "a master is not its own replica")?;
            require(shard.in_sync.contains(&shard.master), "a master is in sync")?;
            require(shard.in_sync.iter().all(|node| shard.has_member(*node)), "only members are in sync")?;
            let reserved = shard.pending.map(|pending| pending.epoch());
            require(reserved.is_none_or(|epoch| epoch > shard.epoch), "a successor gets a higher epoch")?;
            for epoch in [Some(shard.epoch), reserved].into_iter().flatten() {
                require(epoch <= self.current_epoch, "the current epoch is the highest")?;
                require(epoch == Epoch::ZERO || !epochs.contains(&epoch), "epochs are distinct")?;
                epochs.push(epoch);
            }
        }
        require(members == self.nodes.len(), "every member is a node, of one shard")?;
        for (_, shard) in self.slots.ranges() {
            require(self.shards.contains_key(shard), "every slot's owner exists")?;
        }
        require(self.placements.keys().all(|node| self.nodes.contains_key(node)), "only members have zones")?;
        let mut group = self.voters.iter().chain(self.learners.iter().flatten());
        require(group.all(|node| self.nodes.contains_key(node)), "only members are in the metadata group")
    }
}
