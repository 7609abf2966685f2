//! The metadata state machine: the members, the owners of slots, every shard's config, and the voters.
//! `apply` is deterministic and uses no clock, so that all nodes that applied the same changes hold equal
//! registries. Only `apply` decides whether a change takes effect; openraft merely orders the changes.

/// Which start of a node a process claims to be, and whether that start follows the recorded one.
pub(crate) mod start_claim;
/// The node timeout and the lease time of the whole cluster.
pub mod durations;
/// Which passwords are valid, and which are retired.
pub mod passwords;
/// Other clusters with the same data.
pub mod relatives;
/// The cluster's users, as the registry holds them.
pub mod stored_users;
/// Which metadata leaders have produced a registry.
pub mod lineage;
/// The reasons why an empty node does not join automatically.
pub mod obstacle;
/// The addresses and ports that a node announces.
mod node_address;
/// Availability zones, and what a node reports about its zone.
pub mod placement;
/// The changes that can be proposed to the metadata group, their outcomes and refusals.
pub mod change;
/// A shard's epoch, master, replicas and in-sync set, changed by compare-and-set.
pub mod shard_config;
/// The invariants that hold after every change.
mod invariants;
/// Which member is in which availability zone.
mod zones;
/// Changes of the members.
mod members;
/// Changes of the users and their passwords.
mod user_changes;
/// Changes of the slots' owners.
mod slots;
/// Changes of the metadata group.
mod metadata_group;
/// The changes that a replica set refuses.
mod replica_set;
/// Where an empty node may join by itself, and when the member that it replaces may be removed.
mod vacancy;
/// Which shard owns which slots.
pub mod slot_table;
/// The difference between two versions of the registry, for nodes outside the metadata group.
pub(crate) mod delta;
/// Chooses the members of the metadata group: an odd number of voters that are spread over the zones, and the
/// learners.
pub mod voters;
/// Disaster recovery: a new registry for the survivors when a majority of voters is gone for good.
pub mod recover;

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use holdfast_ids::{ClusterId, Epoch, FormatLevel, NodeId, ShardId, TokenBase};

use crate::in_sync::WriteAck;
use change::{Change, Expected, NodeRecord, Outcome, Refusal};
use durations::ClusterDurations;
use lineage::Lineage;
use placement::Placement;
use relatives::{Ancestor, PairRole, Successor};
use shard_config::ShardConfig;
use slot_table::SlotTable;
use stored_users::StoredUsers;

impl Change {
    /// The first format level that supports this change. The change must not be proposed while the cluster is
    /// at a lower level.
    pub fn format_level(&self) -> FormatLevel {
        match self {
            Self::ReportPlacement { .. } => FormatLevel::AVAILABILITY_ZONES,
            Self::Played { level } => *level,
            Self::SetDrained { .. } => FormatLevel::DRAINED_SHARDS,
            _ => FormatLevel::FIRST,
        }
    }
}

/// The state that all nodes agree on. All fields are plain data; the code that stores or sends the registry
/// converts them.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Registry {
    /// The cluster's id; zero before the first [`Change::Found`].
    pub cluster: ClusterId,
    /// How many changes took effect. This orders two registries of one cluster.
    pub version: u64,
    /// The members.
    pub nodes: BTreeMap<NodeId, NodeRecord>,
    /// The shards' configs.
    pub shards: BTreeMap<ShardId, ShardConfig>,
    /// Which shard owns which slots.
    pub slots: SlotTable,
    /// The metadata group's voters.
    pub voters: BTreeSet<NodeId>,
    /// The highest epoch ever handed out (Redis's currentEpoch).
    pub current_epoch: Epoch,
    /// The nodes that were forgotten last, oldest first.
    pub forgotten: Vec<NodeId>,
    /// The voters before the last change of voters. They are cleared once no master can hold a lease from
    /// them any more; until then a promotion needs a majority of both sets.
    pub former_voters: BTreeSet<NodeId>,
    /// Enough members know of the last change of voters, so a master that missed the change gets no new lease
    /// from the former voters ([`crate::election::lease`]). Raft's membership changes only after this is set.
    /// Otherwise the metadata group could make decisions without a majority of the former voters, while those
    /// still grant leases.
    pub voters_confirmed: bool,
    /// The registry's version as of the last change of voters. Voters grant no lease to a node whose registry
    /// is older.
    pub voters_version: u64,
    /// The formats that members may write, and the rules by which they apply changes. It rises only by
    /// [`Change::RaiseFormatLevel`], so that all members switch at the same change.
    pub format_level: FormatLevel,
    /// The cluster's node timeout and lease time.
    pub durations: ClusterDurations,
    /// The members of the metadata group that do not vote. Nodes outside the group sync the registry from its
    /// members. `None`: every node is a member of the group.
    pub learners: Option<BTreeSet<NodeId>>,
    /// The users and their permissions.
    pub users: StoredUsers,
    /// The metadata leaders that have produced this registry.
    pub lineage: Lineage,
    /// The value from which a node that becomes master now counts its fencing tokens (the numbers that
    /// `HF.LOCK` returns).
    pub token_base: TokenBase,
    /// Settings that apply to all nodes, by name. Only the server interprets them.
    pub settings: Arc<BTreeMap<String, String>>,
    /// The members that were replaced through `cluster-auto-join`, each with the node that replaced it.
    pub replacements: BTreeMap<NodeId, NodeId>,
    /// The clusters from which this one was recovered, oldest first.
    pub ancestors: Vec<Ancestor>,
    /// The cluster that has taken the place of this one.
    pub successor: Option<Successor>,
    /// This cluster's role in a pair of a source cluster and its standby.
    pub pair_role: PairRole,
    /// The availability zones of the members that have one.
    pub placements: BTreeMap<NodeId, Placement>,
}

/// A shard, and its shard config as a proposer has seen it.
struct ShardState<'a> {
    shard: ShardId,
    expected: &'a Expected,
}

impl Registry {
    /// Whether [`Change::Found`] has been applied. A joining node starts with a registry without it.
    pub fn is_founded(&self) -> bool {
        self.cluster != ClusterId::default()
    }

    /// The cluster that has superseded this one, if this cluster rejects writes for that reason.
    pub fn superseded_by(&self) -> Option<&Successor> {
        self.successor.as_ref().filter(|successor| !successor.is_overruled)
    }

    /// The shard config of the shard `node` belongs to.
    pub fn shard_of(&self, node: NodeId) -> Option<(ShardId, &ShardConfig)> {
        let shard = self.nodes.get(&node)?.shard;
        Some((shard, self.shards.get(&shard)?))
    }

    /// Whether `node` is its shard's master.
    pub fn is_master(&self, node: NodeId) -> bool {
        self.shard_of(node).is_some_and(|(_, shard_config)| shard_config.master == node)
    }

    /// Whether `node` is the master of a shard that owns slots.
    pub fn serves_slots(&self, node: NodeId) -> bool {
        self.shard_of(node)
            .is_some_and(|(shard, shard_config)| shard_config.master == node && self.slots.owns_any(shard))
    }

    /// Whether `node` is to be a member of the metadata group. All other nodes get the registry from members
    /// of the group.
    pub fn is_in_group(&self, node: NodeId) -> bool {
        self.learners.as_ref().is_none_or(|learners| learners.contains(&node) || self.voters.contains(&node))
    }

    /// Whether Raft's own set of voters may now be changed to match the registry's voters.
    pub fn group_may_follow(&self) -> bool {
        self.former_voters.is_empty() || self.voters_confirmed
    }

    /// The nodes that `me` needs in order to serve: the voters, and the members of its own shard. For a voter
    /// they also include all masters, because a master cannot serve until the voter's lease reaches it.
    /// Gossip connections to these nodes are opened first, and never wait for other handshakes to end.
    pub fn essential_peers(&self, me: NodeId) -> BTreeSet<NodeId> {
        let own_shard = self.shard_of(me).into_iter().flat_map(|(_, shard_config)| shard_config.members());
        let voters = || self.voters.iter().chain(&self.former_voters).copied();
        let is_voter = voters().any(|voter| voter == me);
        let masters = self.shards.values().filter(|_| is_voter).map(|shard_config| shard_config.master);
        voters().chain(own_shard).chain(masters).collect()
    }

    /// The voters other than `me`.
    pub fn other_voters(&self, me: NodeId) -> impl Iterator<Item = NodeId> + '_ {
        self.voters.iter().copied().filter(move |voter| *voter != me)
    }

    /// The smallest number of voters that is more than half of them.
    pub fn majority(&self) -> usize {
        self.voters.len() / 2 + 1
    }

    /// Whether `is_one` holds for a majority of the voters, and also for a majority of `former_voters` if
    /// there are any.
    pub fn is_majority(&self, is_one: impl Fn(&NodeId) -> bool) -> bool {
        let has_majority = |of: &BTreeSet<NodeId>| of.iter().filter(|id| is_one(id)).count() > of.len() / 2;
        has_majority(&self.voters) && (self.former_voters.is_empty() || has_majority(&self.former_voters))
    }

    /// Applies one committed change. A refused change leaves the registry as it was.
    pub fn apply(&mut self, change: &Change) -> Outcome {
        let (change, stamp) = match change {
            Change::Stamped { leader, clock_ms, change } => (&**change, Some((*leader, *clock_ms))),
            change => (change, None),
        };
        let epoch = self.current_epoch;
        let is_lossy = self.may_lose_writes(change);
        let before = self.before_change();
        let outcome = self.try_apply(change).unwrap_or_else(Outcome::Refused);
        if matches!(outcome, Outcome::Done | Outcome::Joined { .. } | Outcome::Epoch(_)) {
            self.version += 1;
            if is_lossy.unwrap_or(self.current_epoch != epoch) {
                self.token_base.epoch = self.current_epoch;
            }
            if let Some((leader, clock_ms)) = stamp {
                self.lineage.note(self.version, leader);
                self.token_base = self.token_base.at(clock_ms);
            }
            if let Some(before) = before {
                self.check_step_from(&before);
            }
        }
        outcome
    }

    /// Whether, after this change, a master may not know some fencing tokens that were issued before the
    /// change. `None` means that this is the case only if the change begins an epoch. Epochs that lose no
    /// writes must not count. Otherwise, if the cluster's history forks, the side with fewer such epochs
    /// would issue lower tokens.
    fn may_lose_writes(&self, change: &Change) -> Option<bool> {
        match change {
            Change::PromoteUnclean { .. } => Some(true),
            // A node that joins with slots may have issued fencing tokens in its previous cluster.
            Change::AddNode { claims, .. } => Some(!claims.is_empty()),
            Change::Promote { shard, .. } => self.shards.get(shard).map(|shard_config| {
                shard_config.is_electing() && shard_config.write_ack == WriteAck::Local
                    || shard_config.loss_is_accepted()
            }),
            Change::UpdateNode { .. }
            | Change::BeginElection { .. }
            | Change::BeginHandover { .. }
            | Change::BumpEpoch { .. }
            | Change::SkipEpochs { .. } => Some(false),
            _ => None,
        }
    }

    /// Whether two registries of one cluster have diverged, so that neither is an earlier state of the other.
    pub fn has_forked_from(&self, other: &Self) -> bool {
        self.lineage.has_forked(self.version, &other.lineage, other.version)
    }

    fn try_apply(&mut self, change: &Change) -> Result<Outcome, Refusal> {
        if !self.is_founded() && !matches!(change, Change::Found { .. }) {
            return Err(Refusal::NotFounded);
        }
        self.check_replica_set(change)?;
        match change {
            Change::Found { cluster, node } => self.found(*cluster, node),
            Change::AddNode { node, epoch, claims } => self.add_node(node, *epoch, claims),
            Change::AdmitNode { node } => self.admit(node),
            Change::RemoveReplaced { node } => self.remove_replaced(*node),
            Change::ForgetNode { node, by } => self.forget(*node, *by),
            Change::ResetNode { node } => self.reset(*node),
            Change::LeaveCluster { node, shard, expected } => self.leave(*node, *shard, expected),
            Change::UpdateNode { node, .. } => self.update(*node, change),
            Change::AssignSlots { node, slots } => self.assign(*node, slots),
            Change::UnassignSlots { slots } => self.unassign(slots),
            Change::MoveSlots { slots, from, source, to, target } => {
                let source = ShardState { shard: *from, expected: source };
                self.move_slots(slots, source, ShardState { shard: *to, expected: target })
            }
            Change::SetDrained { shard, is_drained } => self.set_drained(*shard, *is_drained),
            Change::FlushSlots { node } => self.flush(*node),
            Change::Replicate { node, master, node_is_empty } => {
                self.replicate(*node, *master, *node_is_empty)
            }
            Change::BeginElection { shard, expected, candidate } => {
                let epoch = self.current_epoch.next();
                self.with_election(*shard, expected, |shard_config| {
                    shard_config.begin_election(epoch, *candidate)
                })?;
                self.current_epoch = epoch;
                Ok(Outcome::Epoch(epoch))
            }
            Change::BeginHandover { shard, expected, to } => {
                let epoch = self.current_epoch.next();
                self.shard_config(*shard, expected)?.begin_handover(*shard, epoch, *to)?;
                self.current_epoch = epoch;
                Ok(Outcome::Epoch(epoch))
            }
            Change::AbortHandover { shard, expected } => {
                self.shard_config(*shard, expected)?.abort_handover(*shard)?;
                Ok(Outcome::Done)
            }
            Change::Promote { shard, expected, master } => {
                let shard_config = self.shard_config(*shard, expected)?;
                shard_config.promote(*shard, *master)?;
                Ok(Outcome::Epoch(shard_config.epoch))
            }
            Change::PromoteUnclean { shard, expected, master } => {
                let shard_config = self.shard_config(*shard, expected)?;
                shard_config.promote_unclean(*shard, *master)?;
                Ok(Outcome::Epoch(shard_config.epoch))
            }
            Change::AcceptLoss { shard, expected, node } => {
                let epoch = self.current_epoch.next();
                self.with_election(*shard, expected, |shard_config| shard_config.accept_loss(epoch, *node))?;
                self.current_epoch = epoch;
                Ok(Outcome::Epoch(epoch))
            }
            Change::SetWriteAck { shard, expected, write_ack } => {
                self.shard_config(*shard, expected)?.set_write_ack(*shard, *write_ack)?;
                Ok(Outcome::Done)
            }
            Change::SetUncleanFailover { shard, expected, allowed } => {
                let shard_config = self.shard_config(*shard, expected)?;
                let was = core::mem::replace(&mut shard_config.unclean_failover, *allowed);
                Ok(if was == *allowed { Outcome::Unchanged } else { Outcome::Done })
            }
            Change::SetInSync { shard, expected, from, to } => {
                self.shard_config(*shard, expected)?.set_in_sync(*shard, from, to.clone())?;
                Ok(Outcome::Done)
            }
            Change::SetVoters { from, to } => self.set_voters(from, to),
            Change::SetLearners { from, to } => self.set_learners(from, to),
            Change::ConfirmVoters { voters_version } => self.confirm_voters(*voters_version),
            Change::RetireFormerVoters { voters_version } => self.retire_former_voters(*voters_version),
            Change::ReportDurations { node, durations } => self.report_durations(*node, *durations),
            Change::ReportPlacement { node, placement } => self.report_placement(*node, placement.as_ref()),
            Change::SetConfigEpoch { node, epoch } => self.set_config_epoch(*node, *epoch),
            Change::BumpEpoch { node } => self.bump_epoch(*node),
            Change::SkipEpochs { shard, above } => {
                let epoch = self.current_epoch.max(*above).next();
                let shard_config = self.shards.get_mut(shard).ok_or(Refusal::UnknownShard(*shard))?;
                if !shard_config.skip_epochs(*above, epoch) {
                    return Ok(Outcome::Unchanged);
                }
                self.current_epoch = epoch;
                Ok(Outcome::Epoch(epoch))
            }
            Change::NoteLoss { after } if self.token_base.epoch > *after => Ok(Outcome::Unchanged),
            Change::NoteLoss { .. } => {
                self.current_epoch = self.current_epoch.next();
                Ok(Outcome::Done)
            }
            Change::SetSettings { settings } => {
                if settings.iter().all(|(name, value)| self.settings.get(name) == value.as_ref()) {
                    return Ok(Outcome::Unchanged);
                }
                let all = Arc::make_mut(&mut self.settings);
                all.retain(|name, _| !settings.contains_key(name));
                all.extend(settings.clone().into_iter().filter_map(|(name, value)| Some((name, value?))));
                Ok(Outcome::Done)
            }
            Change::SetSuccessor { from, to } if *from == self.successor && from != to => {
                self.successor.clone_from(to);
                Ok(Outcome::Done)
            }
            Change::SetPairRole { role } if role.is_after(&self.pair_role) => {
                self.pair_role = role.clone();
                Ok(Outcome::Done)
            }
            Change::SetSuccessor { .. } | Change::SetPairRole { .. } => Ok(Outcome::Unchanged),
            // This case does not occur, because a leader never wraps a change that is already `Stamped`.
            Change::Stamped { .. } => Ok(Outcome::Unchanged),
            Change::RaiseFormatLevel { level } => Ok(self.raise_format_level(*level)),
            Change::Played { .. } => Ok(Outcome::Done),
            Change::SetUsers(change) => self.set_users(change),
            Change::InheritPasswords(passwords) => Ok(self.inherit_passwords(passwords)),
            Change::ReportLogins { node, logins } => self.report_logins(*node, logins),
        }
    }

    /// Raises the format level. A version of holdfast that does not support `level` cannot decode the change,
    /// so it never calls this function.
    fn raise_format_level(&mut self, level: FormatLevel) -> Outcome {
        if level <= self.format_level {
            return Outcome::Unchanged;
        }
        self.format_level = level;
        Outcome::Done
    }

    fn shard_config(&mut self, shard: ShardId, expected: &Expected) -> Result<&mut ShardConfig, Refusal> {
        let shard_config = self.shards.get_mut(&shard).ok_or(Refusal::UnknownShard(shard))?;
        shard_config.check_expected(shard, *expected)?;
        Ok(shard_config)
    }

    fn record(&self, node: NodeId) -> Result<&NodeRecord, Refusal> {
        self.nodes.get(&node).ok_or(Refusal::UnknownNode(node))
    }

    /// Begins an election by calling `begin`. Also records the current process start (incarnation) of each
    /// in-sync member, unless an election was already under way.
    fn with_election(
        &mut self,
        shard: ShardId,
        expected: &Expected,
        begin: impl FnOnce(&mut ShardConfig) -> Result<(), Refusal>,
    ) -> Result<(), Refusal> {
        let in_sync = self.shard_config(shard, expected)?.in_sync.clone();
        let starts = in_sync.iter().filter_map(|id| Some((*id, self.nodes.get(id)?.incarnation))).collect();
        let shard_config = self.shard_config(shard, expected)?;
        let is_first = !shard_config.is_electing();
        begin(shard_config)?;
        if is_first {
            shard_config.incarnations = starts;
        }
        Ok(())
    }

    fn set_config_epoch(&mut self, node: NodeId, epoch: Epoch) -> Result<Outcome, Refusal> {
        let shard = self.record(node)?.shard;
        if self.nodes.len() > 1 {
            return Err(Refusal::ConfigEpochNotAlone);
        }
        let shard_config = self.shards.get_mut(&shard).ok_or(Refusal::UnknownShard(shard))?;
        if shard_config.epoch != Epoch::ZERO {
            return Err(Refusal::ConfigEpochSet);
        }
        shard_config.epoch = epoch;
        shard_config.begin_generation();
        self.current_epoch = self.current_epoch.max(epoch);
        Ok(Outcome::Epoch(epoch))
    }

    fn bump_epoch(&mut self, node: NodeId) -> Result<Outcome, Refusal> {
        let shard = self.record(node)?.shard;
        let highest = self.shards.values().map(|r| r.epoch).max().unwrap_or_default();
        let epoch = self.current_epoch.next();
        let shard_config = self.shards.get_mut(&shard).ok_or(Refusal::UnknownShard(shard))?;
        if shard_config.epoch != Epoch::ZERO && shard_config.epoch == highest {
            return Ok(Outcome::Unchanged);
        }
        if shard_config.pending.is_some() {
            return Err(Refusal::ElectionUnderWay(shard));
        }
        shard_config.epoch = epoch;
        shard_config.begin_generation();
        self.current_epoch = epoch;
        Ok(Outcome::Epoch(epoch))
    }
}

#[cfg(test)]
pub(crate) mod tests;
