//! Registry changes that concern members: they join, leave, restart, and become replicas.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use holdfast_ids::{ClusterId, Epoch, FormatLevel, NodeId, ShardId, SlotRange};

use super::Registry;
use super::change::{Change, Expected, NodeRecord, Outcome, Refusal};
use super::shard_config::ShardConfig;
use super::start_claim::StartClaim;

/// How many forgotten nodes are remembered. Tools send CLUSTER FORGET to every node in turn, and the command
/// has to succeed on each node, although the first one has already removed the node.
const FORGOTTEN_KEPT: usize = 64;

impl Registry {
    pub(super) fn found(&mut self, cluster: ClusterId, node: &NodeRecord) -> Result<Outcome, Refusal> {
        if self.is_founded() {
            return Err(Refusal::AlreadyFounded);
        }
        self.cluster = cluster;
        self.format_level = FormatLevel::FIRST;
        self.add_shard(node, Epoch::ZERO);
        self.nodes.insert(node.id, node.clone());
        self.voters.insert(node.id);
        Ok(Outcome::Done)
    }

    pub(super) fn add_node(
        &mut self,
        node: &NodeRecord,
        epoch: Epoch,
        claims: &[SlotRange],
    ) -> Result<Outcome, Refusal> {
        if let Some((_, shard_config)) = self.shard_of(node.id) {
            // The node was admitted before and the answer got lost. Admitting it again changes nothing.
            return Ok(Outcome::Joined { epoch: shard_config.epoch, dropped: Vec::new() });
        }
        if self.shards.contains_key(&node.shard) {
            return Err(Refusal::ShardIdTaken(node.shard));
        }
        let (free, taken): (Vec<_>, Vec<_>) = claims
            .iter()
            .flat_map(|range| range.slots())
            .collect::<BTreeSet<_>>()
            .into_iter()
            .partition(|&slot| self.slots.owner(slot).is_none());
        let free = SlotRange::fold(free);
        let epoch_is_used =
            self.shards.values().any(|r| r.epoch == epoch || r.expected().pending == Some(epoch));
        let epoch = match epoch {
            Epoch::ZERO if free.is_empty() => Epoch::ZERO,
            _ if epoch_is_used => self.current_epoch.next(),
            _ => epoch,
        };
        self.current_epoch = self.current_epoch.max(epoch);
        self.add_shard(node, epoch);
        self.set_by_hand(&free, Some(node.shard));
        self.nodes.insert(node.id, node.clone());
        self.forgotten.retain(|&id| id != node.id);
        Ok(Outcome::Joined { epoch, dropped: SlotRange::fold(taken) })
    }

    /// Adds a shard whose only member is `of`.
    fn add_shard(&mut self, of: &NodeRecord, epoch: Epoch) {
        self.shards.insert(of.shard, ShardConfig::new(of.id, epoch));
    }

    pub(super) fn forget(&mut self, node: NodeId, by: NodeId) -> Result<Outcome, Refusal> {
        if node == by {
            return Err(Refusal::ForgetMyself);
        }
        if self.forgotten.contains(&node) {
            return Ok(Outcome::Unchanged);
        }
        self.record(node)?;
        if !self.is_master(by)
            && self.shard_of(by).is_some_and(|(_, shard_config)| shard_config.master == node)
        {
            return Err(Refusal::ForgetMyMaster);
        }
        if self.serves_slots(node) {
            return Err(Refusal::ForgetServingMaster(node));
        }
        self.remove(node);
        self.note_forgotten(node);
        Ok(Outcome::Done)
    }

    pub(super) fn note_forgotten(&mut self, node: NodeId) {
        self.forgotten.push(node);
        if self.forgotten.len() > FORGOTTEN_KEPT {
            self.forgotten.remove(0);
        }
    }

    pub(super) fn reset(&mut self, node: NodeId) -> Result<Outcome, Refusal> {
        if self.forgotten.contains(&node) {
            // The node was forgotten, perhaps without knowing it yet. There is nothing left to do.
            return Ok(Outcome::Unchanged);
        }
        self.record(node)?;
        self.remove(node);
        Ok(Outcome::Done)
    }

    pub(super) fn leave(
        &mut self,
        node: NodeId,
        shard: ShardId,
        expected: &Expected,
    ) -> Result<Outcome, Refusal> {
        if self.nodes.contains_key(&node) {
            // This check also covers a node that has left the shard in the meantime, because leaving changes
            // the shard config.
            self.shard_config(shard, expected)?;
        }
        self.reset(node)
    }

    /// Removes a member from its shard, the voters and the table of nodes.
    pub(super) fn remove(&mut self, node: NodeId) {
        self.end_replacements_of(node);
        self.leave_shard(node);
        if self.voters.contains(&node) {
            let mut left = self.voters.clone();
            left.remove(&node);
            self.replace_voters(left);
        }
        if let Some(learners) = &mut self.learners {
            learners.remove(&node);
        }
        self.nodes.remove(&node);
        self.placements.remove(&node);
        self.update_durations();
    }

    /// Removes a member from its shard. A shard without members is removed as well, and its slots become
    /// unassigned.
    fn leave_shard(&mut self, node: NodeId) {
        let epoch = self.current_epoch.next();
        let Some(shard) = self.nodes.get(&node).map(|record| record.shard) else { return };
        let Some(shard_config) = self.shards.get_mut(&shard) else { return };
        if !shard_config.remove(node, epoch) {
            self.shards.remove(&shard);
            let slots: Vec<_> = self.slots.of_shard(shard).collect();
            self.set_by_hand(&slots, None);
        } else if shard_config.epoch == epoch {
            self.current_epoch = epoch;
        }
    }

    pub(super) fn update(&mut self, node: NodeId, change: &Change) -> Result<Outcome, Refusal> {
        let Change::UpdateNode { address, zone, incarnation, no_failover, follows, .. } = change else {
            return Ok(Outcome::Unchanged);
        };
        let record = self.nodes.get_mut(&node).ok_or(Refusal::UnknownNode(node))?;
        let claim = StartClaim { incarnation: *incarnation, follows: follows.clone() };
        if !claim.continues(record.incarnation) {
            return Err(Refusal::StaleIncarnation { recorded: record.incarnation });
        }
        let updated = NodeRecord {
            id: node,
            address: address.clone(),
            zone: zone.clone(),
            shard: record.shard,
            incarnation: *incarnation,
            no_failover: *no_failover,
        };
        if *record == updated {
            return Ok(Outcome::Unchanged);
        }
        let is_new_start = record.incarnation != *incarnation;
        let before = core::mem::replace(record, updated);
        self.follow_name(node, &before.address);
        if is_new_start {
            self.begin_epoch_after_restart(node);
        }
        Ok(Outcome::Done)
    }

    /// Gives a new epoch to a master that has restarted. After a power failure, the master may lack records
    /// that it had sent to its replicas. The new epoch distinguishes the records that it writes from now on
    /// from those lost records.
    fn begin_epoch_after_restart(&mut self, node: NodeId) {
        let epoch = self.current_epoch.next();
        let Some(shard) = self.nodes.get(&node).map(|record| record.shard) else { return };
        let Some(shard_config) = self.shards.get_mut(&shard) else { return };
        if shard_config.begin_epoch_after_restart(node, epoch) {
            self.current_epoch = epoch;
        } else {
            // Invalidate the proposals that rely on what the node reported before its restart.
            shard_config.begin_generation();
        }
    }

    pub(super) fn replicate(
        &mut self,
        node: NodeId,
        master: NodeId,
        node_is_empty: bool,
    ) -> Result<Outcome, Refusal> {
        if node == master {
            return Err(Refusal::ReplicateMyself);
        }
        let from = self.record(node)?.shard;
        let to = self.record(master)?.shard;
        if !self.is_master(master) {
            return Err(Refusal::ReplicateReplica);
        }
        if self.is_master(node) && (!node_is_empty || self.slots.owns_any(from)) {
            return Err(Refusal::ReplicatorNotEmpty);
        }
        if from == to {
            return Ok(Outcome::Unchanged);
        }
        for shard in [from, to] {
            if self.shards.get(&shard).is_some_and(|shard_config| shard_config.pending.is_some()) {
                return Err(Refusal::ElectionUnderWay(shard));
            }
        }
        self.leave_shard(node);
        if let Some(shard_config) = self.shards.get_mut(&to) {
            shard_config.replicas.insert(node);
        }
        if let Some(record) = self.nodes.get_mut(&node) {
            record.shard = to;
        }
        Ok(Outcome::Done)
    }
}
