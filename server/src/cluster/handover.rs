//! A handover that an operator requests on any member of a replica set, with FAILOVER or SENTINEL FAILOVER.
//! This module only starts the handover and waits for it. The master and its successor carry it out, as for
//! CLUSTER FAILOVER.

use std::collections::BTreeSet;
use std::fmt;

use holdfast_cluster::election::handover::{HANDOVER_MS_MAX, handover_to_best_replica};
use holdfast_cluster::gossip::view::{Health, NodeView, View};
use holdfast_cluster::registry::change::{Change, Outcome};
use holdfast_cluster::registry::shard_config::{Pending, ShardConfig};
use holdfast_ids::{Epoch, NodeId, ShardId};
use holdfast_net::wire::frame::FrameKind;
use holdfast_replication::Handle;

use super::member_stats;
use super::route::route_of_set;
use crate::platform;

/// How long the outcome of a handover is awaited. The members abort a handover after half of this time.
const TIMEOUT_MS: u64 = 2 * HANDOVER_MS_MAX;
/// After a proposal has been refused, this member waits at most this long for the registry change that caused
/// the refusal, before it retries.
const VIEW_MS_MAX: u64 = 1000;
/// How long a replica may take to report on its search indexes.
const STATS_MS_MAX: u64 = 300;

/// The replica that should become master.
pub enum Successor {
    /// The replica with this host and port.
    At((String, u16)),
    /// The best replica, according to this member's state of search.
    Best(OwnIndexes),
}

/// The state of this member's search indexes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum OwnIndexes {
    /// No index is defined, so no time is spent on asking the replicas about theirs.
    Undefined,
    /// At least one index cannot be searched now, for example because it is being built.
    Lacking,
    /// All indexes can be searched.
    Built,
}

/// Why the master has not changed, as far as this member knows. Displays as the error reply of FAILOVER.
#[derive(Debug, PartialEq, Eq)]
pub enum HandoverError {
    /// The replica set has no master yet.
    NotFormed,
    /// Another handover is under way.
    UnderWay,
    /// An election is under way. It cannot finish until a member that holds all acknowledged writes answers.
    Electing,
    /// No handover is under way that could be aborted.
    NoneUnderWay,
    /// The master does not answer this member.
    MasterSilent,
    /// The named address is not that of a replica.
    NotAReplica,
    /// No replica can take over, or the named one cannot.
    NoSuccessor,
    /// The handover was aborted, or an election has replaced it.
    Aborted,
    /// The handover was aborted at the caller's timeout.
    TimedOut,
    /// The handover's outcome has not arrived in time.
    Undecided,
    /// The metadata group has not made the change. The string is the error reply.
    NotMade(String),
}

impl fmt::Display for HandoverError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::NotFormed => {
                "ERR this replica set has no master yet: form it with `holdfast cluster create`"
            }
            Self::UnderWay => "ERR FAILOVER already in progress.",
            Self::Electing => {
                "ERR there is no master that could hand over its role: an election is under way. If the election does not end, `holdfast status` shows why"
            }
            Self::NoneUnderWay => "ERR No failover in progress.",
            Self::MasterSilent => {
                "ERR the master does not answer, so it cannot hand over its role. Wait for an election to replace the master"
            }
            Self::NotAReplica => "ERR FAILOVER target HOST and PORT is not a replica.",
            Self::NoSuccessor => "ERR no matching replica can take over now: `holdfast status` shows why",
            Self::Aborted => "ERR the handover was aborted before the replica had taken over. Try again",
            Self::TimedOut => "ERR the replica has not taken over within the TIMEOUT. The current master remains master",
            Self::Undecided => {
                "ERR the handover has not ended yet: `holdfast status` shows which node does not answer"
            }
            Self::NotMade(text) => text,
        })
    }
}

impl HandoverError {
    /// The error reply of SENTINEL FAILOVER. Sentinel tools recognize two of these errors by their code.
    pub fn for_sentinel(&self) -> String {
        match self {
            Self::UnderWay | Self::Electing => "INPROG a handover or an election is under way".to_owned(),
            Self::NoSuccessor => {
                "NOGOODSLAVE no replica can take over now: `holdfast status` shows why".to_owned()
            }
            _ => self.to_string().replacen("CLUSTERDOWN ", "MASTERDOWN ", 1),
        }
    }
}

fn shard_config_of_set(view: &View) -> Result<(ShardId, &ShardConfig), HandoverError> {
    let shard = route_of_set(&view.routes).ok_or(HandoverError::NotFormed)?.shard;
    Ok((shard, view.registry.shards.get(&shard).ok_or(HandoverError::NotFormed)?))
}

/// Whether `node` announces `host`, and `port` as either its client port or its service port.
fn is_at(node: &NodeView, (host, port): &(String, u16)) -> bool {
    let address = &node.record.address;
    let service_port = address.replica_set.as_ref().map(|member| member.service_port);
    [&address.ip, &address.hostname].into_iter().any(|known| known.eq_ignore_ascii_case(host))
        && (address.port == *port || service_port == Some(*port))
}

/// Asks the replicas which of them cannot search all indexes now. Gossip does not carry this.
async fn replicas_lacking_indexes(cluster: &Handle, own: OwnIndexes) -> BTreeSet<NodeId> {
    let view = cluster.view();
    let mut lacking = BTreeSet::new();
    let Ok((_, shard_config)) = shard_config_of_set(&view) else { return lacking };
    let answering = view.replicas_of(shard_config.master).filter(|node| node.liveness.health == Health::Fine);
    let replicas = Vec::from_iter(answering.map(|node| node.record.id));
    for &id in replicas.iter().filter(|_| replicas.len() > 1 && own != OwnIndexes::Undefined) {
        if id == view.routes.me {
            lacking.extend((own == OwnIndexes::Lacking).then_some(id));
            continue;
        }
        let ask =
            async { member_stats::ask(&mut cluster.dial_server(id, FrameKind::NodeStats).await.ok()?).await };
        let stats = platform::within_ms(STATS_MS_MAX, ask).await.flatten();
        let has = |field| stats.as_ref().is_some_and(|stats| stats.contains_key(field));
        lacking.extend((has("index_built_percent") || has("problem_index")).then_some(id));
    }
    lacking
}

/// Builds the registry change that begins a handover to a replica that is not in `avoided`. Returns `None` if
/// that set is empty, or if no other replica is in sync and keeps up.
fn beginning_without(view: &View, avoided: &BTreeSet<NodeId>) -> Option<Change> {
    let (_, shard_config) = shard_config_of_set(view).ok().filter(|_| !avoided.is_empty())?;
    let positions = |id: NodeId| {
        let liveness = view.node(id)?.liveness;
        let keeps_up = liveness.health == Health::Fine && !liveness.is_overdue(view.taken_ms);
        let is_suitable = keeps_up && shard_config.counts_as_in_sync(id) && !avoided.contains(&id);
        liveness.positions.filter(|at| is_suitable && !at.stalls)
    };
    handover_to_best_replica(&view.registry, shard_config.master, positions).ok()
}

/// For a master that is about to stop: if only some replicas have their search indexes, proposes a handover
/// to one of those. The caller must still ask for the usual handover, which is refused while this one runs.
pub async fn begin_if_indexes_decide(cluster: &Handle, own: OwnIndexes) {
    let can_write =
        cluster.view().myself().and_then(|me| me.liveness.positions).is_some_and(|at| at.can_write);
    let avoided = if can_write { replicas_lacking_indexes(cluster, own).await } else { BTreeSet::new() };
    let change = beginning_without(&cluster.view(), &avoided);
    if let Some(change) = change {
        platform::within_ms(VIEW_MS_MAX, cluster.propose(change)).await;
    }
}

/// Builds the registry change that begins a handover to the replica at `target`, or to the best replica if
/// there is no target. A replica in `avoided` is chosen only if no other replica is suitable.
fn beginning(
    view: &View,
    target: Option<&(String, u16)>,
    avoided: &BTreeSet<NodeId>,
) -> Result<Change, HandoverError> {
    let (_, shard_config) = shard_config_of_set(view)?;
    let answering = |id| view.node(id).filter(|node| node.liveness.health == Health::Fine);
    let is_meant = |node: &&NodeView| target.is_none_or(|target| is_at(node, target));
    match shard_config.pending {
        Some(Pending::Handover { .. }) => return Err(HandoverError::UnderWay),
        Some(Pending::Election { .. }) => return Err(HandoverError::Electing),
        None => {}
    }
    if answering(shard_config.master).is_none() {
        return Err(HandoverError::MasterSilent);
    }
    if target.is_some() && !view.replicas_of(shard_config.master).any(|node| is_meant(&node)) {
        return Err(HandoverError::NotAReplica);
    }
    if let Some(change) = beginning_without(view, avoided) {
        return Ok(change);
    }
    let positions = |id: NodeId| {
        let node = answering(id).filter(is_meant)?;
        let mut at = node.liveness.positions?;
        let is_overdue = node.liveness.is_overdue(view.taken_ms);
        at.stalls |= is_overdue;
        // Skip a replica that is known not to keep up, because writes would be held for seconds.
        (shard_config.counts_as_in_sync(id) || !is_overdue).then_some(at)
    };
    handover_to_best_replica(&view.registry, shard_config.master, positions)
        .map_err(|_| HandoverError::NoSuccessor)
}

/// Hands the master's role over to a replica. Returns when that replica is master. After `timeout_ms` the
/// handover is aborted.
///
/// # Errors
/// When the handover cannot begin, or does not end with a new master.
pub async fn hand_over(
    cluster: &Handle,
    successor: Successor,
    timeout_ms: Option<u64>,
) -> Result<(), HandoverError> {
    let (epoch, to) = begin(cluster, &successor).await?;
    if let Some(timeout_ms) = timeout_ms.filter(|ms| *ms < TIMEOUT_MS) {
        if let Some(outcome) = platform::within_ms(timeout_ms, outcome(cluster, epoch, to)).await {
            return outcome;
        }
        // If the abort fails, the replica may already have been promoted. The registry will then show the new
        // master.
        if abort(cluster, Some(epoch)).await.is_ok() {
            return Err(HandoverError::TimedOut);
        }
    }
    platform::within_ms(TIMEOUT_MS, outcome(cluster, epoch, to))
        .await
        .unwrap_or(Err(HandoverError::Undecided))
}

/// Proposes the handover, and returns its epoch and the successor. A proposal is refused if the in-sync set
/// has changed since this member's view. In that case it is retried once with the newer view, unless the
/// master has changed.
async fn begin(cluster: &Handle, successor: &Successor) -> Result<(Epoch, NodeId), HandoverError> {
    let (target, avoided) = match successor {
        Successor::At(address) => (Some(address), BTreeSet::new()),
        Successor::Best(own) => (None, replicas_lacking_indexes(cluster, *own).await),
    };
    let propose = async |view: &View| {
        let change = beginning(view, target, &avoided)?;
        let Change::BeginHandover { to, .. } = change else {
            unreachable!("`beginning` makes no other change")
        };
        match cluster.propose(change).await.map_err(HandoverError::NotMade)? {
            Outcome::Epoch(epoch) => Ok((epoch, to)),
            _ => Err(HandoverError::Undecided),
        }
    };
    let mut changes = cluster.view_changes();
    let view = cluster.view();
    let refusal = match propose(&view).await {
        Err(refusal @ HandoverError::NotMade(_)) => refusal,
        outcome => return outcome,
    };
    let (_, known) = shard_config_of_set(&view)?;
    let newer_view = async {
        loop {
            let view = cluster.view();
            let (_, shard_config) = shard_config_of_set(&view).ok()?;
            if shard_config.expected() != known.expected() {
                return (shard_config.epoch == known.epoch).then(|| view.clone());
            }
            changes.changed().await.ok()?;
        }
    };
    match platform::within_ms(VIEW_MS_MAX, newer_view).await.flatten() {
        Some(view) => propose(&view).await,
        None => Err(refusal),
    }
}

/// Waits until this member's registry shows how the handover of this epoch has ended.
async fn outcome(cluster: &Handle, epoch: Epoch, to: NodeId) -> Result<(), HandoverError> {
    let mut changes = cluster.view_changes();
    loop {
        let view = cluster.view();
        let (_, shard_config) = shard_config_of_set(&view)?;
        if view.registry.current_epoch >= epoch
            && shard_config.pending != Some(Pending::Handover { epoch, to })
        {
            return if shard_config.master == to { Ok(()) } else { Err(HandoverError::Aborted) };
        }
        changes.changed().await.map_err(|_| HandoverError::Undecided)?;
    }
}

/// Aborts the handover that is under way. If `only` is given, aborts only the handover of that epoch. The
/// current master stays master.
///
/// # Errors
/// When there is no such handover, or it has ended first.
pub async fn abort(cluster: &Handle, only: Option<Epoch>) -> Result<(), HandoverError> {
    let view = cluster.view();
    let (shard, shard_config) = shard_config_of_set(&view)?;
    match shard_config.pending {
        Some(Pending::Handover { epoch, .. }) if only.is_none_or(|only| only == epoch) => {
            let change = Change::AbortHandover { shard, expected: shard_config.expected() };
            cluster.propose(change).await.map(drop).map_err(HandoverError::NotMade)
        }
        _ => Err(HandoverError::NoneUnderWay),
    }
}
