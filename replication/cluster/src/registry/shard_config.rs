//! The shard config: a shard's epoch, master, replicas, in-sync set, incarnations, and the election or
//! handover in progress. A shard config changes only by compare-and-set. This file defines the rules for such
//! changes, and the reasons for rejecting them. A shard config contains neither addresses nor the shard's
//! slots.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use holdfast_ids::{Epoch, Incarnation, NodeId, ShardId, SlotRange};

use super::change::{Expected, Refusal};
use crate::in_sync::WriteAck;

/// An election or handover under way in a shard, with the epoch reserved for it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Pending {
    /// The master failed or was deposed. Members refuse frames of older epochs and report their positions.
    Election {
        /// The epoch the winner will have.
        epoch: Epoch,
        /// The only node that may win; `None`: any member.
        candidate: Option<NodeId>,
        /// An operator has accepted that the candidate lacks acknowledged writes.
        accepts_loss: bool,
    },
    /// A planned change of master. The master pauses writes until `to` has caught up.
    Handover {
        /// The epoch `to` will have.
        epoch: Epoch,
        /// The replica that takes over.
        to: NodeId,
    },
}

impl Pending {
    /// The epoch that is reserved for the election or handover.
    pub fn epoch(&self) -> Epoch {
        match self {
            Self::Election { epoch, .. } | Self::Handover { epoch, .. } => *epoch,
        }
    }
}

/// The metadata group's record of one shard.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ShardConfig {
    /// Grows with every change of master, and when a master with replicas starts again; never decreases.
    pub epoch: Epoch,
    /// The shard's master.
    pub master: NodeId,
    /// The other members; never contains the master.
    pub replicas: BTreeSet<NodeId>,
    /// Members that have every acknowledged write; always contains the master.
    pub in_sync: BTreeSet<NodeId>,
    /// The recorded process start (incarnation) of each member of the in-sync set at the time when the last
    /// election began. If several elections followed each other, the values are from the beginning of the
    /// first one ([`Self::last_acknowledging_start`]).
    pub incarnations: BTreeMap<NodeId, Incarnation>,
    /// The election or handover under way, if any.
    pub pending: Option<Pending>,
    /// The master's last recorded `write-ack`. Under `in-sync` only members of the in-sync set may be
    /// promoted. A master acknowledges under `in-sync` only while this field says so.
    pub write_ack: WriteAck,
    /// `unclean-failover`: whether a member outside the in-sync set may be promoted when no member of the set
    /// can be reached.
    pub unclean_failover: bool,
    /// The epoch of the last promotion that may have lost acknowledged writes; zero when there was none.
    pub unclean_epoch: Epoch,
    /// A counter that increases with every change of epoch, master, in-sync set, `write_ack` or `is_drained`,
    /// when an election or handover begins or ends, when the in-sync set is confirmed, and when a member
    /// restarts. So a delayed proposal is rejected even if all other fields have returned to the values that
    /// the proposer saw.
    pub generation: u64,
    /// The slots that have moved to this shard or away from it, unless an operator has assigned or removed
    /// them since. A member that becomes master without the newest writes may not know of these migrations.
    pub moved: Vec<SlotRange>,
    /// An operator has drained the shard, or has begun to, so no slots migrate to it. The shard still serves
    /// the slots that it has.
    pub is_drained: bool,
}

impl ShardConfig {
    /// The shard config of a shard whose only member is `master`.
    pub fn new(master: NodeId, epoch: Epoch) -> Self {
        Self {
            epoch,
            master,
            replicas: BTreeSet::new(),
            in_sync: BTreeSet::from([master]),
            incarnations: BTreeMap::new(),
            pending: None,
            write_ack: WriteAck::InSync,
            unclean_failover: false,
            unclean_epoch: Epoch::ZERO,
            generation: 0,
            moved: Vec::new(),
            is_drained: false,
        }
    }

    /// Increases `generation`, which invalidates every earlier proposal about this shard config.
    pub fn begin_generation(&mut self) {
        self.generation += 1;
    }

    /// The values that a proposer sends with its change. The change takes effect only if the shard config
    /// still has these values.
    pub fn expected(&self) -> Expected {
        Expected {
            epoch: self.epoch,
            master: self.master,
            pending: self.pending.map(|p| p.epoch()),
            generation: self.generation,
        }
    }

    /// All members: the master, then the replicas.
    pub fn members(&self) -> impl Iterator<Item = NodeId> + '_ {
        core::iter::once(self.master).chain(self.replicas.iter().copied())
    }

    /// Whether `node` is a member.
    pub fn has_member(&self, node: NodeId) -> bool {
        self.master == node || self.replicas.contains(&node)
    }

    /// Whether the shard can lose this member without losing an acknowledged write. A master drops a replica
    /// from the in-sync set only when the rest of the set holds all acknowledged writes. Under `write-ack
    /// local` the in-sync set is not maintained, and only the master is guaranteed to hold those writes.
    pub fn can_spare(&self, node: NodeId) -> bool {
        let is_counted_on = self.write_ack == WriteAck::InSync && self.in_sync.contains(&node);
        self.master != node && self.pending.is_none() && !is_counted_on
    }

    /// Whether this member is in the in-sync set. Always true under `write-ack local`, which does not
    /// maintain the set.
    pub fn counts_as_in_sync(&self, node: NodeId) -> bool {
        self.write_ack == WriteAck::Local || self.in_sync.contains(&node)
    }

    /// The oldest epoch from which members accept records. This is the epoch of the election in progress if
    /// there is one, and otherwise the shard's epoch.
    pub fn fence(&self) -> Epoch {
        match self.pending {
            Some(Pending::Election { epoch, .. }) => epoch,
            _ => self.epoch,
        }
    }

    /// Whether an election is under way.
    pub fn is_electing(&self) -> bool {
        matches!(self.pending, Some(Pending::Election { .. }))
    }

    /// During an election: the last process start (incarnation) of the in-sync member `node` that can have
    /// acknowledged a write. Later processes started during the election, so they have accepted no records.
    /// Therefore the directory of the returned start contains every write that the member acknowledged, even
    /// if the node has since run on an older directory.
    pub fn last_acknowledging_start(&self, node: NodeId) -> Option<Incarnation> {
        self.incarnations.get(&node).copied().filter(|_| self.is_electing())
    }

    /// The comparison of every compare-and-set: refuses the change when the shard config differs from what
    /// the proposer saw.
    pub fn check_expected(&self, shard: ShardId, expected: Expected) -> Result<(), Refusal> {
        let now = self.expected();
        if now == expected { Ok(()) } else { Err(Refusal::ShardConfigChanged { shard, now }) }
    }

    /// Begins an election at `epoch`, after which members reject records of the current epoch. The election
    /// replaces a handover or an older election that is in progress.
    pub fn begin_election(&mut self, epoch: Epoch, candidate: Option<NodeId>) -> Result<(), Refusal> {
        if let Some(node) = candidate
            && !self.replicas.contains(&node)
        {
            return Err(Refusal::NotAMember(node));
        }
        self.pending = Some(Pending::Election { epoch, candidate, accepts_loss: false });
        self.begin_generation();
        Ok(())
    }

    /// Begins an election at `epoch` that `node` may win although it lacks acknowledged writes. That can be
    /// the master, too, when its own data are incomplete.
    pub fn accept_loss(&mut self, epoch: Epoch, node: NodeId) -> Result<(), Refusal> {
        if !self.has_member(node) {
            return Err(Refusal::NotAMember(node));
        }
        self.pending = Some(Pending::Election { epoch, candidate: Some(node), accepts_loss: true });
        self.begin_generation();
        Ok(())
    }

    /// Whether the election under way may be won by a member that lacks acknowledged writes, because an
    /// operator has accepted that.
    pub fn loss_is_accepted(&self) -> bool {
        matches!(self.pending, Some(Pending::Election { accepts_loss: true, .. }))
    }

    /// Records that `node` has restarted. Returns whether the node is the master and continues at `epoch`,
    /// which cancels a handover in progress. Otherwise the epoch stays the same. The winner of an election
    /// gets a new epoch anyway, and a shard's only member asks for a new epoch if it needs one
    /// (`Change::SkipEpochs`).
    pub fn begin_epoch_after_restart(&mut self, node: NodeId, epoch: Epoch) -> bool {
        if self.master != node || self.replicas.is_empty() || self.is_electing() {
            return false;
        }
        self.epoch = epoch;
        self.pending = None;
        self.begin_generation();
        true
    }

    /// Moves the shard to `epoch`, with the same master or the same election, unless the shard's epoch is
    /// already past `above` or a handover is in progress. Returns whether the epoch was changed.
    pub fn skip_epochs(&mut self, above: Epoch, epoch: Epoch) -> bool {
        match &mut self.pending {
            None if self.epoch <= above => self.epoch = epoch,
            Some(Pending::Election { epoch: reserved, .. }) if *reserved <= above => *reserved = epoch,
            _ => return false,
        }
        self.begin_generation();
        true
    }

    /// Begins a handover, which asks the master to pause writes until `to` has caught up.
    pub fn begin_handover(&mut self, shard: ShardId, epoch: Epoch, to: NodeId) -> Result<(), Refusal> {
        if self.pending.is_some() {
            return Err(Refusal::ElectionUnderWay(shard));
        }
        if !self.replicas.contains(&to) {
            return Err(Refusal::NotAMember(to));
        }
        self.pending = Some(Pending::Handover { epoch, to });
        self.begin_generation();
        Ok(())
    }

    /// Cancels a handover, so that the master resumes writes. An election cannot be aborted, because members
    /// may already have rejected records of the old epoch.
    pub fn abort_handover(&mut self, shard: ShardId) -> Result<(), Refusal> {
        match self.pending {
            Some(Pending::Handover { .. }) => {
                self.pending = None;
                self.begin_generation();
                Ok(())
            }
            _ => Err(Refusal::ShardConfigChanged { shard, now: self.expected() }),
        }
    }

    /// Makes `winner` the master, which ends the election or handover under way. The old master may win an
    /// election when it is back.
    pub fn promote(&mut self, shard: ShardId, winner: NodeId) -> Result<(), Refusal> {
        let moved = Refusal::ShardConfigChanged { shard, now: self.expected() };
        let Some(pending) = self.pending else { return Err(moved) };
        let only = match pending {
            Pending::Election { candidate, .. } => candidate,
            Pending::Handover { to, .. } => Some(to),
        };
        if only.is_some_and(|only| only != winner) {
            return Err(moved);
        }
        if !self.has_member(winner) {
            return Err(Refusal::NotAMember(winner));
        }
        let old = core::mem::replace(&mut self.master, winner);
        if old != winner {
            self.replicas.remove(&winner);
            self.replicas.insert(old);
            if matches!(pending, Pending::Election { .. }) {
                // The old master's log may end in writes that no other member holds. So the old master leaves
                // the in-sync set until it has caught up with the new master.
                self.in_sync.remove(&old);
            } else {
                // In a handover the old master acknowledges its last writes once the new master has them. The
                // other members may lack these writes, so they leave the set.
                self.in_sync = BTreeSet::from([old]);
            }
            self.in_sync.insert(winner);
        }
        self.epoch = pending.epoch();
        self.pending = None;
        self.begin_generation();
        Ok(())
    }

    /// Ends an election with a winner that may lack acknowledged writes. Afterwards the winner alone is in
    /// sync, even when another member has a longer log: the shard's log continues from the end of the
    /// winner's.
    pub fn promote_unclean(&mut self, shard: ShardId, winner: NodeId) -> Result<(), Refusal> {
        let is_allowed = self.unclean_failover || self.loss_is_accepted();
        if !is_allowed || !self.is_electing() {
            return Err(Refusal::UncleanNotAllowed(shard));
        }
        self.promote(shard, winner)?;
        self.in_sync = BTreeSet::from([winner]);
        self.unclean_epoch = self.epoch;
        Ok(())
    }

    /// Replaces the in-sync set by a smaller or larger one. Setting the same set again voids earlier
    /// proposals about it. Refused during an election or handover, whose candidates are the members of the
    /// set.
    pub fn set_in_sync(
        &mut self,
        shard: ShardId,
        from: &BTreeSet<NodeId>,
        to: BTreeSet<NodeId>,
    ) -> Result<(), Refusal> {
        if self.pending.is_some() {
            return Err(Refusal::ElectionUnderWay(shard));
        }
        if self.in_sync != *from || !to.contains(&self.master) || to.iter().any(|&n| !self.has_member(n)) {
            return Err(Refusal::InSyncSetChanged);
        }
        self.in_sync = to;
        self.begin_generation();
        Ok(())
    }

    /// Records the master's `write-ack` setting. Recording the same value again voids earlier proposals about
    /// it.
    pub fn set_write_ack(&mut self, shard: ShardId, write_ack: WriteAck) -> Result<(), Refusal> {
        if self.pending.is_some() {
            return Err(Refusal::ElectionUnderWay(shard));
        }
        self.write_ack = write_ack;
        self.begin_generation();
        Ok(())
    }

    /// Removes a member. When it is the master, the replica with the lowest id becomes master at `epoch`;
    /// replicas in sync come before all others. Returns `false` when no member is left.
    pub fn remove(&mut self, node: NodeId, epoch: Epoch) -> bool {
        self.begin_generation();
        self.replicas.remove(&node);
        self.in_sync.remove(&node);
        self.incarnations.remove(&node);
        let named = match self.pending {
            Some(Pending::Election { candidate, .. }) => candidate == Some(node),
            Some(Pending::Handover { to, .. }) => to == node,
            None => false,
        };
        if self.master != node {
            if named {
                self.pending = match self.pending {
                    Some(Pending::Election { epoch, .. }) => {
                        Some(Pending::Election { epoch, candidate: None, accepts_loss: false })
                    }
                    _ => None,
                };
            }
            return true;
        }
        let in_sync = self.replicas.intersection(&self.in_sync).next();
        let Some(successor) = in_sync.or(self.replicas.first()).copied() else { return false };
        self.replicas.remove(&successor);
        self.master = successor;
        self.in_sync.insert(successor);
        self.epoch = epoch;
        self.pending = None;
        true
    }
}
