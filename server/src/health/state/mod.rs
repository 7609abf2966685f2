//! Finds out the state of each node from what the nodes of a cluster report about themselves and about each
//! other.

mod info;
mod reports;
mod stats;

use holdfast_cluster::Obstacle;
use holdfast_ids::{Cause, SLOT_COUNT};
use holdfast_protocol::node_line::{Fields, NodeLine, address_text, parse_parts};
use serde::Serialize;

use super::node_state::NodeState;
use super::report::{Node, Problem, ReplicaSet, Shard};
use super::safety;
use super::zones::{self, Listed, ZoneSafety};
use crate::platform;
pub use reports::{Answer, NoAnswer};
use reports::{Report, Reports};
pub use stats::stats;

/// The state of a cluster, as its nodes report it.
#[derive(Serialize, Default, Debug)]
pub struct ClusterState {
    /// All slots are served, and nothing needs attention.
    pub is_well: bool,
    /// The replica set that the nodes form; `None` for a sharded cluster and a lone node.
    pub replica_set: Option<ReplicaSet>,
    /// What needs attention.
    pub problems: Vec<Problem>,
    /// The copies of each shard that has slots.
    pub shards: Vec<Shard>,
    /// How many arbitrary machines may fail at once, so that all slots are still served after a short
    /// failover.
    pub machines_that_may_fail: usize,
    /// Whether an availability zone may fail; `None` if no node has an `availability-zone`.
    pub zones: Option<ZoneSafety>,
    /// The asked node is cut off, or another node knows a newer epoch. Nothing is then said to be able to
    /// fail.
    pub is_view_outdated: bool,
    /// Why the cluster, or a part of it, does not serve; `None` when it does.
    pub down_reason: Option<String>,
    /// A master, or a voter that the majority needs, refuses the password. So the cluster may not serve even
    /// if there is no `down_reason`.
    pub is_service_unknown: bool,
    /// Masters with slots.
    pub masters: usize,
    /// Slots with an owner.
    pub slots_assigned: u32,
    /// The cluster's epoch.
    pub epoch: String,
    /// The address of the metadata group's leader.
    pub metadata_leader: Option<String>,
    /// The addresses of the nodes that vote in the metadata group.
    pub voters: Vec<String>,
    /// Number of machines (`cluster-zone`) on which the voters are.
    pub voter_zones: String,
    /// The nodes, each master followed by its replicas.
    pub nodes: Vec<Node>,
}

impl ClusterState {
    /// The state of a node without a cluster, from its INFO.
    pub fn for_lone_node(host: &str, port: u16, own: Fields) -> Self {
        let is = |name: &str, value: &str| own.get(name).is_some_and(|own| own == value);
        let is_replica = is("role", "slave");
        let as_replica =
            if is("master_link_status", "down") { NodeState::LinkDown } else { NodeState::Follows };
        let line = NodeLine {
            host: host.to_owned(),
            port,
            slots: vec!["0-16383".to_owned()],
            ..NodeLine::default()
        };
        let mut state = Self::of(&Fields::new(), vec![line], vec![Ok(own)]);
        if is_replica && let [node] = &mut state.nodes[..] {
            node.role = "replica";
            if node.is_well {
                node.is_well = as_replica.is_well();
                node.state = as_replica;
            }
            state.problems = safety::problems(&state.nodes, platform::wall_clock_ms() / 1000);
            state.is_well = state.problems.is_empty();
        }
        state
    }

    /// The state of a cluster. `info` and `lines` are one node's CLUSTER INFO and CLUSTER NODES. `answers`
    /// has an answer for each line.
    pub fn of(info: &Fields, lines: Vec<NodeLine>, answers: Vec<Answer>) -> Self {
        let get = |name: &str| info.get(name).map_or("", String::as_str);
        let voter_ids = get("cluster_metadata_voters").split(',').filter(|id| !id.is_empty()).collect();
        let reports = Reports::new(&lines, &answers, voter_ids);
        let address_of = |id: &str| reports.of(id).map_or_else(|| id.to_owned(), |node| node.line.address());
        let mut voters: Vec<String> = reports.voters.iter().copied().map(address_of).collect();
        voters.sort_unstable();

        let replica_set = replica_set(info, &reports);
        let listed = Listed::parse(info);
        let mut nodes: Vec<Node> = reports
            .nodes
            .iter()
            .map(|report| node(report, &reports, &listed, replica_set.is_some()))
            .collect();
        nodes.sort_by_key(|node| place_in_table(node, &reports));

        let slots_assigned = lines.iter().map(NodeLine::slot_count).sum();
        let are_all_assigned = slots_assigned == u32::from(SLOT_COUNT);
        let unassigned = info.get("cluster_down_reason").filter(|_| !are_all_assigned);
        let down_reason = why_down(&reports, &nodes).or(unassigned.cloned());
        let problems = safety::problems(&nodes, platform::wall_clock_ms() / 1000);
        let shards = safety::shards(&nodes);
        let is_view_current = is_view_current(info, &answers);
        Self {
            is_well: down_reason.is_none() && are_all_assigned && problems.is_empty(),
            replica_set,
            problems,
            machines_that_may_fail: if is_view_current {
                safety::machines_that_may_fail(&nodes, &shards)
            } else {
                0
            },
            zones: zones::safety(&nodes).map(|zones| if is_view_current { zones } else { zones.outdated() }),
            is_view_outdated: !is_view_current,
            shards,
            down_reason,
            is_service_unknown: is_service_unknown(&reports, &nodes),
            masters: lines.iter().filter(|line| !line.slots.is_empty()).count(),
            slots_assigned,
            epoch: get("cluster_current_epoch").to_owned(),
            metadata_leader: info.get("cluster_metadata_leader").map(|id| address_of(id)),
            voters,
            voter_zones: get("cluster_metadata_voter_zones").to_owned(),
            nodes,
        }
    }
}

/// Whether the asked node, whose CLUSTER INFO is `info`, knows the present masters and in-sync sets. A node
/// that is cut off, or has just started, may still list a failed-over master or a dropped replica.
fn is_view_current(info: &Fields, answers: &[Answer]) -> bool {
    let epoch = |fields: &Fields| fields.get("cluster_current_epoch")?.parse::<u64>().ok();
    let reason = info.get("cluster_down_reason");
    let is_out_of_touch = [Cause::Minority, Cause::CatchingUpWithTheGroup]
        .iter()
        .any(|it| reason.is_some_and(|own| own == it.name()));
    !is_out_of_touch
        && epoch(info).is_none_or(|own| answers.iter().flatten().all(|it| epoch(it) <= Some(own)))
}

/// Why some slots are not served, although they have an owner. Only nodes with slots count, because one
/// replica that is cut off does not take the cluster down.
fn why_down(reports: &Reports<'_>, nodes: &[Node]) -> Option<String> {
    let votes = reports.available_votes();
    if !reports.is_quorum(votes) {
        return Some(format!(
            "{votes} of {} voters answer and can vote, which is not a majority",
            reports.voters.len()
        ));
    }
    let masters = || reports.nodes.iter().filter(|node| !node.line.slots.is_empty());
    if let Some(reason) = masters().find_map(|master| master.info.as_ref().ok()?.down_reason.as_ref()) {
        return Some(reason.to_string());
    }
    // While a failover is expected, the other nodes still report the cluster as healthy. Report it as down
    // anyway, because the clients of the unresponsive master's slots have to wait.
    if let Some(silent) = masters().find(|master| !master.is_alive()) {
        return Some(format!("the master of {} does not answer", silent.line.slots.join(" ")));
    }
    let hanging = nodes.iter().find(|node| node.state == NodeState::Hangs && !node.slots.is_empty())?;
    Some(format!("the master of {} hangs", hanging.slots.join(" ")))
}

/// See [`ClusterState::is_service_unknown`].
fn is_service_unknown(reports: &Reports<'_>, nodes: &[Node]) -> bool {
    let unchecked = || nodes.iter().filter(|node| node.is_unchecked);
    let votes = reports.available_votes();
    let checked_votes = votes - unchecked().filter(|node| node.votes).count();
    unchecked().any(|node| !node.slots.is_empty())
        || reports.is_quorum(votes) && !reports.is_quorum(checked_votes)
}

/// The ports of the replica set, if the cluster is one. `info` is the asked node's CLUSTER INFO.
fn replica_set(info: &Fields, reports: &Reports<'_>) -> Option<ReplicaSet> {
    let name = info.get("cluster_replica_set")?.clone();
    // A node learns its own host only from other members. Until then it reports an address such as `:6379`.
    let own_host =
        reports.nodes.iter().find(|node| node.line.has("myself")).map_or("", |node| &node.line.host);
    let with_host = |address: &str| match address.strip_prefix(':').and_then(|port| port.parse().ok()) {
        Some(port) => address_text(own_host, port),
        None => address.to_owned(),
    };
    let addresses_in = |field: &str| {
        info.get(field).iter().flat_map(|list| list.split_terminator(',')).map(with_host).collect()
    };
    let mut by_id: Vec<&Report<'_>> = reports.nodes.iter().collect();
    by_id.sort_by_key(|node| &node.line.id);
    let open_addresses = by_id
        .iter()
        .filter_map(|node| node.info.as_ref().ok()?.open_service_address.as_deref())
        .map(with_host)
        .collect();
    Some(ReplicaSet {
        name,
        service_addresses: addresses_in("cluster_service_addresses"),
        sentinel_addresses: addresses_in("cluster_sentinel_addresses"),
        open_addresses,
    })
}

/// A key that sorts each master before its replicas, and a replica set's members without data last.
fn place_in_table(node: &Node, reports: &Reports<'_>) -> impl Ord + use<> {
    let master_id = node.master.as_ref().unwrap_or(&node.id);
    let master_address = reports.of(master_id).map(|master| (master.line.port, master.line.host.clone()));
    let holds_no_data = node.is_of_replica_set && node.master.is_none() && node.slots.is_empty();
    (holds_no_data, master_address, master_id.clone(), node.master.is_some(), node.address.clone())
}

fn role(line: &NodeLine, is_of_replica_set: bool) -> &'static str {
    if line.master.is_some() {
        "replica"
    } else if line.has("witness") {
        "witness"
    } else if is_of_replica_set && line.slots.is_empty() {
        "idle"
    } else {
        "master"
    }
}

/// Whether the node runs and holds every acknowledged write of its shard.
fn is_copy(report: &Report<'_>, reports: &Reports<'_>, state: &NodeState) -> bool {
    let line = report.line;
    // The master learns that a replica was dropped before the asked node does.
    let is_listed = line.has("insync") && !reports.is_dropped(&line.id);
    let is_in_sync = matches!(state, NodeState::InSync | NodeState::Follows) || is_listed;
    report.is_alive()
        && !line.has("witness")
        && !report.is_unchecked()
        && *state != NodeState::FILES_DELETED
        && !report.info.as_ref().is_ok_and(|info| info.may_lack_writes)
        && (line.master.is_none() || is_in_sync)
}

fn node(report: &Report<'_>, reports: &Reports<'_>, listed: &Listed, is_of_replica_set: bool) -> Node {
    let line = report.line;
    let info = report.info.as_ref().ok().filter(|info| !info.hangs);
    let own = report.answer.as_ref().ok().filter(|_| info.is_some());
    let master_end = line.master.as_ref().and_then(|id| reports.of(id)?.info.as_ref().ok()?.written_lsn);
    let applied_lsn = info.and_then(|info| info.applied_lsn);
    let state = reports.state_of(report);
    let large_machine = listed.machine_of(&line.id);
    // A former master that is cut off still reports that writes wait, although its successor serves them.
    let is_deposed = line.master.is_some() && info.is_some_and(|info| !info.replicas.is_empty());
    let without_waits = |own: &Fields| {
        let mut own = own.clone();
        own.remove(&format!("{}slow_writes", super::report::PROBLEM_PREFIX));
        stats(&own)
    };
    Node {
        id: line.id.clone(),
        address: line.address(),
        machine: info.and_then(|info| info.machine.as_ref()).or(large_machine).unwrap_or(&line.host).clone(),
        is_on_large_machine: large_machine.is_some(),
        zone: info.map_or_else(|| listed.zone_of(&line.id).cloned(), |info| info.zone.clone()),
        role: role(line, is_of_replica_set),
        is_of_replica_set,
        is_witness: line.has("witness"),
        master: line.master.clone(),
        slots: line.slots.clone(),
        is_drained: line.has("drained"),
        epoch: line.epoch.clone(),
        is_alive: report.is_alive(),
        is_unchecked: report.is_unchecked(),
        is_late: report.is_late(),
        is_copy: is_copy(report, reports, &state),
        votes: reports.voters.contains(&line.id.as_str()),
        cannot_vote: info.is_some_and(|info| !info.can_vote),
        lacks_new_connections: info.is_some_and(|info| info.lacks_new_connections),
        is_never_promoted: line.master.is_some()
            && (line.has("nofailover") || info.is_some_and(|info| info.lacks_new_connections)),
        is_well: state.is_well(),
        obstacle: reports.nodes.iter().find_map(|other| obstacle_of(&line.id, other.answer.as_ref().ok()?)),
        state,
        stats: if is_deposed { own.map(without_waits) } else { own.map(stats) },
        keys: info.map(|info| info.keys),
        written_lsn: info.and_then(|info| info.written_lsn),
        durable_lsn: info.and_then(|info| info.durable_lsn),
        behind_bytes: master_end.zip(applied_lsn).map(|(end, applied)| end.saturating_sub(applied)),
        log_bytes: info.and_then(|info| info.log_bytes),
        writes_wait_for: info.filter(|_| !line.has("witness")).and_then(|info| info.writes_wait_for.clone()),
        present_wait: info.filter(|_| !is_deposed).and_then(|info| info.present_wait.clone()),
        past_waits: info.and_then(|info| info.past_waits.clone()),
        after_power_cut: info.and_then(|info| info.after_power_cut),
    }
}

/// What this CLUSTER INFO says about why the node `id` does not join, or is not replaced.
pub fn obstacle_of(id: &str, info: &Fields) -> Option<Obstacle> {
    Obstacle::named(parse_parts(info.get("cluster_join_obstacles")?).get(id)?)
}

#[cfg(test)]
mod tests;
