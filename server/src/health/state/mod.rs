//! Finds out the state of each node from what the nodes of a cluster report about themselves and about each
//! other.

use std::collections::{BTreeMap, BTreeSet};

use holdfast_cluster::Obstacle;
use holdfast_ids::Cause;
use holdfast_protocol::node_line::{Fields, NodeLine, address_text, parse_parts};
use serde::Serialize;

use super::report::{
    ANOTHER_NODE, AfterPowerCut, Archive, BEFORE_REMEDY, BEHIND_SLOW_MASTER, CUT_OFF, FILES_DELETED, HANGS,
    HANGS_FIELD, LACKS_WRITES, NO_LEADER, NOT_PROMOTED, Node, NodeStats, OTHER_PASSWORD, PROBLEM_PREFIX,
    Problem, ReplicaSet, Safety, Shard, Standby, TOO_FEW_REPLICAS, UNHEARD_AND_REFUSED,
};
use super::{safety, waits};
use crate::platform;

/// State of a replica that takes the place of its master.
pub const WILL_TAKE_OVER: &str = "master gone: WILL TAKE OVER";
/// State of a replica that lacks its shard's newest writes and has no master.
pub const OUT_OF_SYNC: &str = "master gone: OUT OF SYNC";
/// A script that has run for this time is a problem: the clients of its slots wait for it.
const SCRIPT_MS_MAX: u64 = 2000;

/// Why there is no report of a node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum NoAnswer {
    /// It cannot be reached, or takes too long.
    Silent,
    /// Its machine refuses the connection.
    NotListening,
    /// The node at its address refuses the password. That may be another node.
    OtherPassword,
    /// It cannot be reached from here, but other nodes hear it.
    CutOff,
    /// Another node answers at its address.
    AnotherNode,
}

/// The fields of a node's INFO and CLUSTER INFO.
pub type Answer = Result<Fields, NoAnswer>;

/// Whether the metadata group can decide on a failover.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Group {
    Decides,
    NoLeader,
    NoMajority,
}

/// What is known about a replica's master.
#[derive(Clone, Copy)]
enum Master<'a> {
    /// It has given this report.
    Answers(&'a Fields),
    /// It runs, but gives no report.
    Hidden,
    /// It has not answered in time, but the asked node does not suspect it. It may only be slow.
    Late,
    /// It seems to be gone, but the voters have not marked it as failed. No election begins before they do.
    Missing,
    /// The voters have marked it as failed.
    Failed,
}

impl<'a> Master<'a> {
    fn of(line: &NodeLine, answer: &'a Answer, is_alive: bool) -> Self {
        match answer {
            Ok(report) => Self::Answers(report),
            Err(_) if is_alive => Self::Hidden,
            Err(_) if line.has("fail") => Self::Failed,
            Err(_) if is_late(line, answer) => Self::Late,
            Err(_) => Self::Missing,
        }
    }

    fn report(self) -> Option<&'a Fields> {
        if let Self::Answers(report) = self { Some(report) } else { None }
    }
}

fn is_late(line: &NodeLine, answer: &Answer) -> bool {
    matches!(answer, Err(NoAnswer::Silent)) && !line.has("fail") && !line.has("fail?")
}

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
    /// How many machines may fail at once, whichever they are, so that all slots are served again after a
    /// moment.
    pub machines_that_may_fail: usize,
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
    /// Number of zones in which the voters are.
    pub voter_zones: String,
    /// The nodes, each master followed by its replicas.
    pub nodes: Vec<Node>,
}

impl ClusterState {
    /// The state of a node without a cluster, from its INFO.
    pub fn for_lone_node(host: &str, port: u16, own: Fields) -> Self {
        let is = |name: &str, value: &str| own.get(name).is_some_and(|own| own == value);
        let (is_replica, is_linked) = (is("role", "slave"), !is("master_link_status", "down"));
        let line = NodeLine {
            host: host.to_owned(),
            port,
            slots: vec!["0-16383".to_owned()],
            ..NodeLine::default()
        };
        let mut state = Self::of(&Fields::new(), vec![line], vec![Ok(own)]);
        if let (true, [node]) = (is_replica, &mut state.nodes[..]) {
            node.role = "replica";
            if node.is_well {
                (node.state, node.is_well) =
                    (if is_linked { "follows" } else { "link down" }.to_owned(), is_linked);
            }
            state.problems = safety::problems(&state.nodes, platform::wall_clock_ms() / 1000);
            state.is_well = state.problems.is_empty();
        }
        state
    }

    /// The state of a cluster. `info` and `lines` are one node's CLUSTER INFO and CLUSTER NODES; `answers`
    /// has an answer for each line.
    pub fn of(info: &Fields, lines: Vec<NodeLine>, answers: Vec<Answer>) -> Self {
        let get = |name: &str| info.get(name).cloned().unwrap_or_default();
        let address = |id: &str| {
            let line = lines.iter().find(|line| line.id == id);
            line.map_or_else(|| id.to_owned(), NodeLine::address)
        };
        let mut voters: Vec<String> =
            get("cluster_metadata_voters").split(',').filter(|id| !id.is_empty()).map(address).collect();
        voters.sort_unstable();
        let metadata_leader = info.get("cluster_metadata_leader").map(|id| address(id));
        // A refused password does not prove that the member runs: an empty node at its address refuses it,
        // too. So the asked node must hear the member.
        let is_alive = |(line, answer): &(&NodeLine, &Answer)| match answer {
            Ok(_) => true,
            Err(NoAnswer::OtherPassword) => !line.has("fail") && !line.has("fail?"),
            Err(NoAnswer::CutOff) => !line.has("fail"),
            Err(NoAnswer::Silent | NoAnswer::NotListening | NoAnswer::AnotherNode) => false,
        };
        let alive: BTreeSet<&str> =
            lines.iter().zip(&answers).filter(is_alive).map(|(line, _)| line.id.as_str()).collect();
        let all: BTreeMap<String, &Fields> = lines
            .iter()
            .zip(&answers)
            .filter_map(|(line, answer)| Some((line.id.clone(), answer.as_ref().ok()?)))
            .collect();
        // What masters report about their replicas, by the replica's ID. `asked` is the second at
        // which the master reported it.
        let mut in_sync: BTreeMap<String, Fields> = BTreeMap::new();
        for answer in all.values() {
            let asked_s =
                answer.get("server_time_usec").and_then(|time| time.parse::<u64>().ok()).unwrap_or(0)
                    / 1_000_000;
            for (_, report) in answer.iter().filter(|(name, _)| name.starts_with("sync_replica")) {
                let report = parse_parts(&format!("{report},asked={asked_s}"));
                if let Some(id) = report.get("id") {
                    in_sync.insert(id.clone(), report);
                }
            }
        }
        let voting = get("cluster_metadata_voters");
        let voting: Vec<&str> = voting.split(',').filter(|id| !id.is_empty()).collect();
        let can_vote =
            |id: &str| all.get(id).and_then(|own| own.get("cluster_can_vote")).is_none_or(|can| can != "0");
        let there = voting.iter().filter(|id| alive.contains(**id) && can_vote(id)).count();
        let has_majority = voting.is_empty() || there * 2 > voting.len();
        let names_living_leader =
            |own: &&Fields| own.get("cluster_metadata_leader").is_some_and(|id| alive.contains(id.as_str()));
        let group = if !has_majority {
            Group::NoMajority
        } else if voting.is_empty() || all.values().any(names_living_leader) {
            Group::Decides
        } else {
            Group::NoLeader
        };
        let master_of = |replica: &NodeLine| {
            let id = replica.master.as_ref()?;
            let found = lines.iter().zip(&answers).find(|(line, _)| line.id == *id);
            Some(found.map_or(Master::Missing, |(line, answer)| {
                Master::of(line, answer, alive.contains(id.as_str()))
            }))
        };
        let undecided = || {
            let reason =
                format!("{there} of {} voters answer and can vote, which is no majority", voting.len());
            (!has_majority).then_some(reason)
        };
        // A node learns its own host only from other members.
        let own_host = lines.iter().find(|line| line.has("myself")).map_or("", |line| &line.host);
        let with_host = |address: &str| match address.strip_prefix(':').and_then(|port| port.parse().ok()) {
            Some(port) => address_text(own_host, port),
            None => address.to_owned(),
        };
        let list = |name: &str| get(name).split_terminator(',').map(with_host).collect::<Vec<_>>();
        let replica_set = info.get("cluster_replica_set").map(|name| ReplicaSet {
            name: name.clone(),
            service_addresses: list("cluster_service_addresses"),
            sentinel_addresses: list("cluster_sentinel_addresses"),
            open_addresses: all
                .values()
                .filter(|own| own.get("service_port_state").is_some_and(|it| it == "open"))
                .filter_map(|own| Some(with_host(own.get("cluster_my_service_address")?)))
                .collect(),
        });
        let mut nodes: Vec<Node> = lines
            .iter()
            .zip(&answers)
            .map(|(line, answer)| Node {
                is_alive: alive.contains(line.id.as_str()),
                is_unchecked: alive.contains(line.id.as_str())
                    && matches!(answer, Err(NoAnswer::OtherPassword)),
                is_late: is_late(line, answer),
                votes: voting.contains(&line.id.as_str()),
                role: role(line, replica_set.is_some()),
                is_of_replica_set: replica_set.is_some(),
                ..node(line, answer, &all, master_of(line), in_sync.get(&line.id), group)
            })
            .collect();
        for node in &mut nodes {
            let is_in_sync = || matches!(node.state.as_str(), "in sync" | "follows");
            let is_marked = || lines.iter().any(|line| line.id == node.id && line.has("insync"));
            let may_lack_writes = all.get(&node.id).and_then(|own| own.get("log_may_lack_writes"));
            node.is_copy = node.is_alive
                && !node.is_witness
                && !node.is_unchecked
                && !node.state.starts_with(FILES_DELETED)
                && may_lack_writes.is_none_or(|may| may != "1")
                && (node.master.is_none() || is_in_sync() || is_marked());
        }
        let place = |node: &Node| {
            let master = node.master.as_ref().unwrap_or(&node.id);
            let first =
                lines.iter().find(|line| line.id == *master).map(|line| (line.port, line.host.clone()));
            let is_apart = node.is_of_replica_set && node.master.is_none() && node.slots.is_empty();
            (is_apart, first, master.clone(), node.master.is_some(), node.address.clone())
        };
        nodes.sort_by_key(place);
        let slots_assigned = lines.iter().map(NodeLine::slot_count).sum();
        // Only nodes that serve slots count: one replica that is cut off does not take the cluster down.
        let down = |line: &NodeLine| all.get(&line.id)?.get("cluster_down_reason").cloned();
        // While a successor is expected the other nodes report that all is well, but clients of these slots
        // have to wait.
        let is_silent = |line: &&NodeLine| !line.slots.is_empty() && !alive.contains(line.id.as_str());
        let silent = || {
            lines
                .iter()
                .find(is_silent)
                .map(|line| format!("the master of {} does not answer", line.slots.join(" ")))
        };
        let serving = || lines.iter().filter(|line| !line.slots.is_empty());
        let unserved = (slots_assigned < 16_384).then(|| info.get("cluster_down_reason").cloned()).flatten();
        let hanging = nodes.iter().find(|node| node.state == HANGS && !node.slots.is_empty());
        let hanging = hanging.map(|node| format!("the master of {} hangs", node.slots.join(" ")));
        let down_reason =
            undecided().or_else(|| serving().find_map(down)).or_else(silent).or(hanging).or(unserved);
        let unchecked = || nodes.iter().filter(|node| node.is_unchecked);
        let checked_votes = there - unchecked().filter(|node| node.votes).count();
        let is_service_unknown = unchecked().any(|node| !node.slots.is_empty())
            || has_majority && !voting.is_empty() && checked_votes * 2 <= voting.len();
        let now_s = platform::wall_clock_ms() / 1000;
        let problems = safety::problems(&nodes, now_s);
        let shards = safety::shards(&nodes);
        Self {
            is_well: down_reason.is_none() && slots_assigned == 16_384 && problems.is_empty(),
            replica_set,
            problems,
            machines_that_may_fail: safety::machines_that_may_fail(&nodes, &shards),
            shards,
            down_reason,
            is_service_unknown,
            masters: lines.iter().filter(|line| !line.slots.is_empty()).count(),
            slots_assigned,
            epoch: get("cluster_current_epoch"),
            metadata_leader,
            voters,
            voter_zones: get("cluster_metadata_voter_zones"),
            nodes,
        }
    }
}

fn role(line: &NodeLine, is_of_replica_set: bool) -> &'static str {
    match () {
        () if line.master.is_some() => "replica",
        () if line.has("witness") => "witness",
        () if is_of_replica_set && line.slots.is_empty() => "idle",
        () => "master",
    }
}

fn node(
    line: &NodeLine,
    answer: &Answer,
    all: &BTreeMap<String, &Fields>,
    master: Option<Master<'_>>,
    report: Option<&Fields>,
    group: Group,
) -> Node {
    let own = answer.as_ref().ok().filter(|own| !own.contains_key(HANGS_FIELD));
    let number = |name: &str| own?.get(name)?.parse::<u64>().ok();
    let written_lsn = number("log_written_lsn");
    let master_end: Option<u64> =
        master.and_then(|master| master.report()?.get("log_written_lsn")?.parse().ok());
    let keys = own.map(|own| own.iter().filter_map(|(name, value)| keys_of_database(name, value)).sum());
    let (state, is_well) = match answer {
        Err(error) => {
            let why = report.and_then(out_of_sync_reason).map(|why| format!("; {why}")).unwrap_or_default();
            (state_without_answer(line, error) + &why, false)
        }
        Ok(own) if own.contains_key(HANGS_FIELD) => (HANGS.to_owned(), false),
        Ok(own) if matches!(master, Some(Master::Hidden)) => state_beside_hidden_master(own),
        Ok(own) => state_of_answering_node(line, own, master, report, group),
    };
    Node {
        id: line.id.clone(),
        address: line.address(),
        machine: own.and_then(|own| own.get("cluster_my_zone")).unwrap_or(&line.host).clone(),
        is_witness: line.has("witness"),
        master: line.master.clone(),
        slots: line.slots.clone(),
        epoch: line.epoch.clone(),
        cannot_vote: number("cluster_can_vote") == Some(0),
        is_never_promoted: line.master.is_some() && line.has("nofailover"),
        is_well,
        obstacle: all.values().find_map(|info| obstacle_of(&line.id, info)),
        state,
        keys,
        written_lsn,
        durable_lsn: number("log_durable_lsn"),
        behind_bytes: master_end
            .zip(number("slave_repl_offset").or(written_lsn))
            .map(|(end, applied)| end.saturating_sub(applied)),
        log_bytes: number("log_bytes"),
        writes_wait_for: own
            .filter(|_| !line.has("witness"))
            .and_then(|own| own.get("write_waits_for").cloned()),
        present_wait: own.and_then(waits::present),
        past_waits: own.and_then(waits::past),
        after_power_cut: own.and_then(after_power_cut),
        stats: own.map(stats),
        ..Node::default()
    }
}

fn after_power_cut(own: &Fields) -> Option<AfterPowerCut> {
    match own.get("log_after_power_cut")?.as_str() {
        // A master has no such field.
        _ if own.get("in_sync").is_some_and(|in_sync| in_sync == "0") => None,
        "synced" => Some(AfterPowerCut::Synced),
        "unsynced" => Some(AfterPowerCut::Unsynced),
        _ => None,
    }
}

/// What this CLUSTER INFO says about why the node `id` does not join, or is not replaced.
pub fn obstacle_of(id: &str, info: &Fields) -> Option<Obstacle> {
    Obstacle::named(parse_parts(info.get("cluster_join_obstacles")?).get(id)?)
}

/// A node's resources and load.
pub fn stats(own: &Fields) -> NodeStats {
    let number = |name: &str| own.get(name).and_then(|value| value.parse().ok());
    let text = |name: &str| own.get(name).cloned().unwrap_or_default();
    let has_expiring_keys = own.iter().any(|(name, value)| {
        keys_of_database(name, value).is_some()
            && parse_parts(value).get("expires").is_some_and(|count| count != "0")
    });
    let evicts = |policy: &String| {
        policy.starts_with("allkeys") || policy.starts_with("volatile") && has_expiring_keys
    };
    let words = |name: &str| text(name).split_whitespace().map(str::to_owned).collect();
    let setting =
        |(name, value): (&String, &String)| Some((name.strip_prefix("setting_")?.to_owned(), value.clone()));
    let problem = |(_, text): (_, &String)| {
        let (what, remedy) = text.rsplit_once(BEFORE_REMEDY).unwrap_or((text, "its log says more"));
        (what.to_owned(), remedy.to_owned())
    };
    NodeStats {
        safety: Safety {
            problems: own.iter().filter(|(name, _)| name.starts_with(PROBLEM_PREFIX)).map(problem).collect(),
            settings: own.iter().filter_map(setting).collect(),
            stored: words("settings_stored"),
            edited_in_vain: words("settings_edited_in_vain"),
            passwords_differ: text("passwords_differ") == "1",
            has_retired_password: text("passwords_retired_in_files") == "1",
            has_previous_password: text("passwords_being_changed") == "1",
            permissions: text("users_in_files_digest"),
            prefers_files: text("users_from_file") == "1",
            index_built_percent: number("index_built_percent"),
            version: text("holdfast_version"),
            format_level: number("format_level").unwrap_or_default(),
            directory_format_level: number("format_level_of_directory").unwrap_or_default(),
            newest_format_level: number("format_level_newest").unwrap_or_default(),
            needs_newer_program: text("needs_newer_program") == "1",
            related: words("related"),
            recovered_at: text("recovered_at"),
            damage: text(if number("scrub_damage_unrepaired") > Some(0) {
                "scrub_last_damage"
            } else {
                "missing_file"
            }),
        },
        used_memory: number("used_memory").unwrap_or(0),
        maxmemory: number("maxmemory").unwrap_or(0),
        memory_limit: number("memory_limit").unwrap_or(0),
        cannot_open_service_port: text("service_port_state") == "failed",
        databases: number("databases"),
        acknowledges_locally: own.get("write_ack").map(|ack| ack == "local"),
        evicts_keys: own.get("maxmemory_policy").is_some_and(evicts),
        disk_free_bytes: number("disk_free_bytes"),
        checkpoint_needs_bytes: number("checkpoint_needs_bytes"),
        failed_checkpoints: number("failed_checkpoints").unwrap_or(0),
        certificate_ends_at: number("tls_certificate_ends_at").filter(|seconds| *seconds > 0),
        refused_nodes: number("cluster_refused_nodes").unwrap_or(0),
        nodes_with_old_secret: number("cluster_nodes_with_old_secret").unwrap_or(0),
        disk_used_bytes: number("log_bytes").unwrap_or(0) + number("aof_base_size").unwrap_or(0),
        clients: number("connected_clients").unwrap_or(0),
        commands_per_second: number("instantaneous_ops_per_sec").unwrap_or(0),
        command_p99_us: number("instantaneous_p99_usec").unwrap_or(0),
        last_fsync_us: number("log_last_fsync_us").unwrap_or(0),
        quarantine: text("quarantined_folders"),
        at_least_once_advice: text("at_least_once_advice"),
        fork_note: text("log_fork_note"),
        slow_fsync_ms: number("log_slow_fsync_ms").unwrap_or(0),
        recent_rollbacks: number("recent_rollbacks").unwrap_or(0),
        archive: Archive {
            url: text("archive_url"),
            state: text("archive_state"),
            behind_s: number("archive_behind_s").unwrap_or(0),
            restorable_from_ms: number("archive_restorable_from_ms").filter(|ms| *ms > 0),
            lost_until_ms: number("archive_lost_until_ms").filter(|ms| *ms > 0),
            delay_s: number("archive_delay_s").unwrap_or(0),
            keep_days: number("archive_keep_days").unwrap_or(0),
            backlog_setting: text("archive_backlog_setting"),
            error: text("archive_last_error"),
            backlog_bytes: number("archive_backlog_bytes").unwrap_or(0),
            backlog_max_bytes: number("archive_backlog_max_bytes").unwrap_or(0),
        },
        standby: Standby {
            role: text("standby_role"),
            peer: text("standby_peer"),
            behind_ms: number("standby_behind_ms"),
            behind_bytes: number("standby_behind_bytes").unwrap_or(0),
            trouble: text("standby_trouble"),
            unsent_writes: own.get("standby_unsent_writes").cloned(),
            unfenced_source: text("standby_unfenced_source"),
            slowest: text("standby_slowest"),
            silent_s: number("standby_silent_s").unwrap_or(0),
            backlog_bytes: number("standby_backlog_bytes").unwrap_or(0),
            backlog_max_bytes: number("standby_backlog_max_bytes").unwrap_or(0),
        },
    }
}

/// The number of keys in a line of INFO keyspace: `db0:keys=5,expires=0`.
fn keys_of_database(name: &str, value: &str) -> Option<u64> {
    name.strip_prefix("db")?.parse::<u8>().ok()?;
    value.split(',').next()?.strip_prefix("keys=")?.parse().ok()
}

fn state_without_answer(line: &NodeLine, error: &NoAnswer) -> String {
    match () {
        () if *error == NoAnswer::AnotherNode => ANOTHER_NODE.to_owned(),
        () if line.has("fail") => "FAILED".to_owned(),
        () if *error == NoAnswer::CutOff => CUT_OFF.to_owned(),
        () if *error == NoAnswer::OtherPassword && line.has("fail?") => UNHEARD_AND_REFUSED.to_owned(),
        () if *error == NoAnswer::OtherPassword => OTHER_PASSWORD.to_owned(),
        () => "NO ANSWER".to_owned(),
    }
}

/// The state of a replica whose master runs and has another password, and whether the replica is well.
fn state_beside_hidden_master(own: &Fields) -> (String, bool) {
    let is = |name: &str, value: &str| own.get(name).is_some_and(|own| own == value);
    if is("master_link_status", "down") { ("link down".to_owned(), false) } else { state_by_own_report(own) }
}

/// The state of a replica by its own report, whatever the state of its link, and whether the replica is well.
fn state_by_own_report(own: &Fields) -> (String, bool) {
    let is = |name: &str, value: &str| own.get(name).is_some_and(|own| own == value);
    match () {
        () if is("write_ack", "local") => ("follows".to_owned(), true),
        () if is("in_sync", "1") => ("in sync".to_owned(), true),
        () => ("OUT OF SYNC".to_owned(), false),
    }
}

/// The state of a node that answers, and whether it is well. When several things are wrong, the state names
/// their cause.
fn state_of_answering_node(
    line: &NodeLine,
    own: &Fields,
    master: Option<Master<'_>>,
    report: Option<&Fields>,
    group: Group,
) -> (String, bool) {
    let get = |name: &str| own.get(name).map(String::as_str);
    let may_lack_writes = get("log_may_lack_writes") == Some("1");
    if let Some(health) = get("log_health").filter(|health| *health != "good") {
        return (format!("TAKES NO WRITES: {health}"), false);
    }
    // All nodes report that a master has failed. Its own replica says why it does not take over.
    let tells_why = master.is_some_and(|master| master.report().is_none());
    let down_reason =
        get("cluster_down_reason").filter(|reason| !(tells_why && *reason == Cause::SlotFailed.name()));
    if let Some(reason) = down_reason {
        // The other nodes refuse to talk to it. That it hears no majority is only a consequence.
        let refused = get("cluster_refused_nodes").is_some_and(|count| count != "0");
        if !refused && may_lack_writes && line.master.is_none() && reason == Cause::NoLease.name() {
            return (LACKS_WRITES.to_owned(), false);
        }
        let reason = if refused { "its cluster-secret differs" } else { reason };
        return (format!("DOWN: {reason}"), false);
    }
    if line.has("fail") {
        return ("FAILED: most voters do not hear it".to_owned(), false);
    }
    let Some(master) = master else {
        if let Some(held) = get("paused_actions").filter(|held| *held != "none") {
            return (
                format!("PAUSED: {}", if held == "all" { "all commands wait" } else { "writes wait" }),
                false,
            );
        }
        if let Some(ms) = get("longest_running_script_ms")
            .and_then(|ms| ms.parse::<u64>().ok())
            .filter(|ms| *ms > SCRIPT_MS_MAX)
        {
            return (format!("BUSY: a script has run for {} s", ms / 1000), false);
        }
        if !line.slots.is_empty() && get("min_replicas_missing").is_some_and(|count| count != "0") {
            return (TOO_FEW_REPLICAS.to_owned(), false);
        }
        if let Some(source) = get("import_source") {
            return (format!("TAKES NO WRITES: import from {source}"), false);
        }
        return match get("standby_role") {
            None => ("ok".to_owned(), true),
            Some("standby") => ("standby".to_owned(), true),
            Some(role) => (format!("TAKES NO WRITES: {role}"), false),
        };
    };
    match master.report() {
        Some(master) => state_beside_answering_master(own, master, report),
        None => state_without_master(line, own, master, group),
    }
}

/// The state of a replica whose master cannot be asked, and whether the replica is well. The replica's own
/// report decides. The replica takes `in_sync` from the registry.
fn state_without_master(line: &NodeLine, own: &Fields, master: Master<'_>, group: Group) -> (String, bool) {
    let is_set = |name: &str| own.get(name).is_some_and(|value| value == "1");
    let has_all_writes =
        !is_set("log_may_lack_writes") || after_power_cut(own) == Some(AfterPowerCut::Synced);
    let state = match master {
        Master::Late if has_all_writes => return state_by_own_report(own),
        Master::Late => "OUT OF SYNC",
        _ if !is_set("in_sync") => OUT_OF_SYNC,
        _ if group == Group::NoMajority => "master gone: NO MAJORITY",
        _ if line.has("nofailover") => NOT_PROMOTED,
        _ if !has_all_writes => OUT_OF_SYNC,
        Master::Failed if group == Group::NoLeader => NO_LEADER,
        Master::Failed => WILL_TAKE_OVER,
        _ => return state_by_own_report(own),
    };
    (state.to_owned(), false)
}

/// The state of a replica of which its master gives this `report`, and whether the replica is well.
fn state_beside_answering_master(own: &Fields, master: &Fields, report: Option<&Fields>) -> (String, bool) {
    let link = own.get("master_link_status").map(String::as_str);
    if master.contains_key(HANGS_FIELD) {
        return state_by_own_report(own);
    }
    let is_master_slow = waits::are_own_fault(master);
    let is_for_lateness = |report: &Fields| {
        let causes = [Cause::Silent, Cause::Lag, Cause::LinkDown, Cause::Left];
        report.get("why").is_some_and(|why| causes.iter().any(|cause| cause.name() == why))
    };
    // With `write-ack local` there is no in-sync set: writes wait for no replica, and any replica may take
    // over.
    let is_set_kept = master.get("write_ack").is_none_or(|ack| ack != "local");
    match report.filter(|_| is_set_kept).and_then(|report| Some((report, report.get("in_sync")?.as_str()))) {
        Some((_, "yes")) if link == Some("down") && !is_master_slow => ("link down".to_owned(), false),
        Some((_, "yes")) => ("in sync".to_owned(), true),
        Some((_, "joining")) => ("joining".to_owned(), false),
        Some((report, _)) if is_master_slow && is_for_lateness(report) => {
            (BEHIND_SLOW_MASTER.to_owned(), false)
        }
        Some((report, _)) => (out_of_sync_reason(report).unwrap_or_default(), false),
        None if link == Some("up") => ("follows".to_owned(), true),
        None => ("link down".to_owned(), false),
    }
}

/// Why and for how long a replica is out of sync, as its master reports it; `None` when it is in sync or
/// joining.
fn out_of_sync_reason(report: &Fields) -> Option<String> {
    if matches!(report.get("in_sync")?.as_str(), "yes" | "joining") {
        return None;
    }
    let seconds = |name: &str| report.get(name)?.parse::<u64>().ok();
    let since = seconds("asked").zip(seconds("since")).map(|(asked, since)| asked.saturating_sub(since));
    let since = since.map(|since| format!(" for {since} s")).unwrap_or_default();
    Some(format!("OUT OF SYNC: {}{since}", report.get("why").map_or("?", String::as_str)))
}

#[cfg(test)]
mod tests;
