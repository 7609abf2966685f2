//! Calls the rules of holdfast-cluster with the model's state: the shard config's transitions, the master's
//! keeper of the in-sync set, and the decision of an election.

use std::collections::BTreeSet;

use holdfast_cluster::election::may_begin::may_begin_epoch;
use holdfast_cluster::election::promotion::{Decision, Election, MemberState, Rules};
use holdfast_cluster::gossip::message::LogReport;
use holdfast_cluster::in_sync::evidence::Blame;
use holdfast_cluster::in_sync::keeper::{CommitTerms, InSyncKeeper};
use holdfast_cluster::in_sync::{Ack, LagLimits, ReplicaState, SetChange, WriteAck};
use holdfast_cluster::registry::shard_config::{self, ShardConfig};
use holdfast_cluster::{Expected, Health, Refusal};
use holdfast_ids::{CommitLimit, Epoch, LogPoint, Lsn, NodeId, ShardId};

use crate::state::{
    MEMBERS_MAX, MasterState, ModelConfig, Node, Pending, Proposal, ReportedPositions, Set, State, bit,
};

/// The id of the modelled shard.
pub const SHARD: ShardId = ShardId([9; 20]);
/// The model has only two generations of the shard config: `NOW` is the current one, `BEFORE` is any older
/// one.
const NOW: u64 = 1;
const BEFORE: u64 = 0;
const LAG_MAX_MS: u64 = 1000;

fn write_ack(is_local: bool) -> WriteAck {
    if is_local { WriteAck::Local } else { WriteAck::InSync }
}

/// The id of a member.
pub fn id(member: u8) -> NodeId {
    NodeId([member; 20])
}

fn ids(set: Set) -> BTreeSet<NodeId> {
    (0..MEMBERS_MAX as u8).filter(|member| set & bit(*member) != 0).map(id).collect()
}

fn set(ids: &BTreeSet<NodeId>) -> Set {
    ids.iter().map(|id| bit(id.0[0])).sum()
}

impl ModelConfig {
    fn real_shard_config(&self, members: u8, allows_unclean: bool) -> ShardConfig {
        let mut real = ShardConfig::new(id(self.master), Epoch(self.epoch.into()));
        real.replicas = ids((bit(members) - 1) & !bit(self.master));
        real.in_sync = ids(self.in_sync);
        real.generation = NOW;
        real.write_ack = write_ack(self.is_local);
        real.unclean_failover = allows_unclean;
        real.unclean_epoch = Epoch(self.unclean_epoch.into());
        real.pending = match self.pending {
            Pending::Nothing => None,
            Pending::Election { epoch, candidate } => {
                let epoch = Epoch(epoch.into());
                let candidate = candidate.map(id);
                Some(shard_config::Pending::Election { epoch, candidate, accepts_loss: false })
            }
            Pending::Handover { epoch, to } => {
                Some(shard_config::Pending::Handover { epoch: Epoch(epoch.into()), to: id(to) })
            }
        };
        real
    }

    fn follow(&mut self, real: &ShardConfig) {
        self.epoch = real.epoch.0 as u8;
        self.master = real.master.0[0];
        self.in_sync = set(&real.in_sync);
        self.is_local = real.write_ack == WriteAck::Local;
        self.unclean_epoch = real.unclean_epoch.0 as u8;
        self.pending = match real.pending {
            None => Pending::Nothing,
            Some(shard_config::Pending::Election { epoch, candidate, .. }) => {
                Pending::Election { epoch: epoch.0 as u8, candidate: candidate.map(|node| node.0[0]) }
            }
            Some(shard_config::Pending::Handover { epoch, to }) => {
                Pending::Handover { epoch: epoch.0 as u8, to: to.0[0] }
            }
        };
    }
}

impl Proposal {
    /// The shard config as the proposer saw it.
    pub fn expected(&self) -> Expected {
        let (epoch, master, pending) = self.seen;
        Expected {
            epoch: Epoch(epoch.into()),
            master: id(master),
            pending: pending.map(|epoch| Epoch(epoch.into())),
            generation: if self.is_current { NOW } else { BEFORE },
        }
    }
}

/// Applies a transition to the shard config. Returns whether its generation moved; `None` when the transition
/// was refused.
pub fn change_shard_config(
    state: &mut State,
    (members, allows_unclean): (u8, bool),
    change: impl FnOnce(&mut ShardConfig) -> Result<(), Refusal>,
) -> Option<bool> {
    let mut real = state.shard_config.real_shard_config(members, allows_unclean);
    change(&mut real).ok()?;
    state.shard_config.follow(&real);
    state.shard_config.newest = state.shard_config.newest.max(real.epoch.0 as u8);
    if let Some(pending) = real.pending {
        state.shard_config.newest = state.shard_config.newest.max(pending.epoch().0 as u8);
    }
    Some(real.generation != NOW)
}

impl MasterState {
    fn keeper(&self) -> InSyncKeeper {
        InSyncKeeper {
            in_sync: ids(self.in_sync),
            generation: if self.is_current { NOW } else { BEFORE },
            joining: ids(self.joining),
            may_be_alone: self.may_be_alone,
            write_ack: write_ack(self.is_local),
            may_be_local: self.may_be_local,
            acknowledged_lsn: Lsn(self.acknowledged.into()),
        }
    }

    fn keep(&mut self, keeper: &InSyncKeeper) {
        (self.in_sync, self.joining) = (set(&keeper.in_sync), set(&keeper.joining));
        (self.may_be_alone, self.is_current) = (keeper.may_be_alone, keeper.generation == NOW);
        (self.is_local, self.may_be_local) = (keeper.write_ack == WriteAck::Local, keeper.may_be_local);
        self.acknowledged = keeper.acknowledged_lsn.0 as u8;
    }

    /// Begins this master's epoch, whose first record ends the log at `end`, and reads the shard config.
    pub fn begin(&mut self, end: u8, shard_config: &ModelConfig) {
        let mut keeper = self.keeper();
        keeper.begin_epoch(Lsn(end.into()));
        self.keep(&keeper);
        self.read_shard_config(shard_config);
    }

    /// Reads the shard config as it is now.
    pub fn read_shard_config(&mut self, shard_config: &ModelConfig) {
        let mut keeper = self.keeper();
        keeper.follow(&ids(shard_config.in_sync), write_ack(shard_config.is_local), NOW);
        self.keep(&keeper);
    }

    /// How much of this master's log may be acknowledged.
    pub fn committed(&self, me: u8, node: &Node, is_always_synced: bool, replicas_min: u8) -> u8 {
        if node.is_local {
            return node.log.len();
        }
        let terms = CommitTerms {
            me: id(me),
            has_replicas: true,
            durable: is_always_synced,
            replicas_min: replicas_min.into(),
            released_lsn: Lsn(self.answered.into()),
        };
        let acked = |node: NodeId| {
            let lsn = Lsn(self.acked[usize::from(node.0[0])].into());
            Ack { written_lsn: lsn, durable_lsn: lsn }
        };
        let (others, own) = match self.keeper().commit_limit(&terms, acked) {
            CommitLimit::Nothing => unreachable!("the keeper is that of a master"),
            CommitLimit::Written { others } => (others, node.log.len()),
            CommitLimit::Durable { others } => (others, node.disk),
        };
        others.0.min(own.into()) as u8
    }

    fn replica(&self, member: u8, lag_ms: u64, is_steady: bool) -> ReplicaState {
        let acked_lsn = Lsn(self.acked[usize::from(member)].into());
        ReplicaState {
            node: id(member),
            lag_ms,
            stalled_ms: lag_ms,
            // Safety must not depend on the evidence being right.
            blame: Blame::Proven,
            blocks_reads: false,
            is_slow: !is_steady,
            is_fit: is_steady,
            no_failover: false,
            is_steady,
            acked_lsn,
        }
    }

    /// The change that this master plans when `late` lags and `ready` streams steadily.
    pub fn plan(
        &mut self,
        late: Option<u8>,
        ready: Option<u8>,
        is_local: bool,
        replicas_min: u8,
    ) -> Option<SetChange> {
        let late = late.map(|member| self.replica(member, LAG_MAX_MS + 1, false));
        let ready = ready.map(|member| self.replica(member, 0, true));
        let replicas: Vec<ReplicaState> = late.into_iter().chain(ready).collect();
        let mut keeper = self.keeper();
        let limits =
            LagLimits { lag_max_ms: LAG_MAX_MS, replicas_min: replicas_min.into(), ..LagLimits::default() };
        let change = if is_local { keeper.plan_local() } else { keeper.plan(&replicas, &limits) };
        self.keep(&keeper);
        change
    }

    /// Whether this master may ask for the change now. `disk` is how much of its log is on its disk.
    pub fn may_ask(&self, change: &SetChange, disk: u8) -> bool {
        let replicas: Vec<ReplicaState> =
            (0..MEMBERS_MAX as u8).map(|member| self.replica(member, 0, true)).collect();
        self.keeper().may_ask(change, &replicas, Lsn(disk.into()))
    }
}

/// The in-sync set that a change asks for.
pub fn new_set(change: &SetChange, now: Set) -> Set {
    match change {
        SetChange::Shrink(to) | SetChange::Grow(to) => set(to),
        SetChange::Confirm | SetChange::WriteAck(_) => now,
    }
}

/// What the metadata leader decides about the election under way. `flip` reverses the order of the members'
/// ids, which break ties.
pub fn decide(
    state: &State,
    members: u8,
    lease_expired: bool,
    allows_unclean: bool,
    flip: bool,
) -> Option<Decision> {
    let Pending::Election { epoch, candidate } = state.shard_config.pending else { return None };
    let rename = |node: NodeId| if flip { id(members - 1 - node.0[0]) } else { node };
    let rename_all = |nodes: &BTreeSet<NodeId>| nodes.iter().copied().map(rename).collect();
    let mut shard_config = state.shard_config.real_shard_config(members, allows_unclean);
    shard_config.master = rename(shard_config.master);
    shard_config.replicas = rename_all(&shard_config.replicas);
    shard_config.in_sync = rename_all(&shard_config.in_sync);
    let member_state = |member: u8| {
        let reported = state.nodes[usize::from(member)].reported;
        MemberState {
            node: rename(id(member)),
            health: if reported.is_some() { Health::Fine } else { Health::Failed },
            heard: reported.is_some(),
            no_failover: false,
            positions: reported.map(|reported| positions(&reported, epoch)),
        }
    };
    let member_states: Vec<MemberState> = (0..members).map(member_state).collect();
    let epoch = Epoch(epoch.into());
    let candidate = candidate.map(|node| rename(id(node)));
    let election = Election {
        shard: SHARD,
        shard_config: &shard_config,
        epoch,
        candidate,
        watched_ms: 60_000,
        lease_expired,
    };
    let rules = Rules { timeout_ms: 15_000, validity_factor: 10 };
    Some(match election.decide(&rules, &member_states) {
        Decision::Promote(winner) => Decision::Promote(rename(winner)),
        Decision::PromoteUnclean(winner) => Decision::PromoteUnclean(rename(winner)),
        other => other,
    })
}

/// Whether `node`, the master in `shard_config`, may begin its epoch without an election.
pub fn may_begin(shard_config: &ModelConfig, members: u8, node: &Node) -> bool {
    let Node { log, disk, trusted, synced, whole, .. } = *node;
    let own =
        ReportedPositions { epoch: log.epoch(), len: log.len(), disk, trusted, synced, whole, is_old: false };
    may_begin_epoch(SHARD, &shard_config.real_shard_config(members, false), &positions(&own, node.fence))
        .is_ok()
}

fn positions(reported: &ReportedPositions, fence: u8) -> LogReport {
    LogReport {
        shard: SHARD,
        fence: Epoch(fence.into()),
        written: LogPoint { epoch: Epoch(reported.epoch.into()), lsn: Lsn(reported.len.into()) },
        durable_lsn: Lsn(reported.disk.into()),
        applied_lsn: Lsn(reported.len.into()),
        whole: reported.whole,
        outdated: false,
        damaged: false,
        trusted: reported.trusted,
        synced: reported.synced,
        stalls: false,
        link: Default::default(),
        disk_fails: false,
        stream_down_ms: 0,
        can_write: true,
    }
}
