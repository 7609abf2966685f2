//! Computes a cluster's safety margin and its problems. Pure functions of the nodes' reports.

use std::collections::{BTreeMap, BTreeSet};

use super::node_state::NodeState;
use super::report::{Node, Problem, Shard, human_bytes};
use super::{differences, placement, remedies, standby, zones};
use crate::platform::time::utc;

/// The percentage of `maxmemory` from which memory is a problem, on nodes that refuse writes when full.
const MEMORY_PERCENT_MAX: u64 = 90;
/// The same for `maxdata`. It is lower, because raising `maxdata` may need a larger disk first.
const DATA_PERCENT_MAX: u64 = 80;
/// A certificate is reported this many seconds before it expires. Automatic renewal happens earlier than
/// that.
const CERTIFICATE_S_MIN: u64 = 7 * 86_400;

/// The copies of each shard.
pub fn shards(nodes: &[Node]) -> Vec<Shard> {
    let owners = nodes.iter().filter(|node| !node.slots.is_empty());
    owners
        .map(|owner| {
            let is_member = |node: &&Node| node.id == owner.id || node.master.as_ref() == Some(&owner.id);
            let copies: Vec<&Node> = nodes.iter().filter(is_member).filter(|node| node.is_copy).collect();
            let may_be_master = copies.iter().filter(|node| !node.is_never_promoted);
            Shard {
                leading_machines: may_be_master.map(|node| &node.machine).collect::<BTreeSet<_>>().len(),
                slots: owner.slots.clone(),
                copies: copies.len(),
                machines: copies.iter().map(|node| node.machine.clone()).collect(),
            }
        })
        .collect()
}

/// How many arbitrary machines may fail at once while each shard still has the copies that it needs to accept
/// writes, and a majority of the voters is left.
pub fn machines_that_may_fail(nodes: &[Node], shards: &[Shard]) -> usize {
    let by_copies = shards.iter().map(|shard| shard.leading_machines.saturating_sub(1)).min().unwrap_or(0);
    let by_minimum = |shard: &Shard| {
        let required = nodes.iter().find(|node| node.slots == shard.slots)?.required_replicas()?;
        Some(shard.machines.len().saturating_sub(required + 1))
    };
    let by_copies = shards.iter().filter_map(by_minimum).fold(by_copies, usize::min);
    let voters = nodes.iter().filter(|node| node.votes).count();
    let mut living: BTreeMap<&str, usize> = BTreeMap::new();
    for node in nodes.iter().filter(|node| node.has_working_vote()) {
        *living.entry(&node.machine).or_default() += 1;
    }
    let mut left: usize = living.values().sum();
    let mut counts: Vec<usize> = living.into_values().collect();
    counts.sort_unstable_by(|a, b| b.cmp(a));
    let is_spared = |count: &usize| {
        left -= count;
        left * 2 > voters
    };
    by_copies.min(counts.into_iter().take_while(is_spared).count())
}

/// Everything that needs attention. `now_s` is the time, in seconds since 1970.
pub fn problems(nodes: &[Node], now_s: u64) -> Vec<Problem> {
    // List dead nodes first, because they may be the cause of the live nodes' problems.
    let (living, mut dead): (Vec<_>, Vec<_>) = nodes.iter().partition(|node| node.is_alive);
    let outages = zones::take_outages(&mut dead, &living);
    let of_nodes =
        dead.into_iter().chain(living).flat_map(|node| {
            let found = [
                remedies::for_state(node, nodes),
                fork(node),
                vote(node),
                keys_without_slots(node),
                service_port(node),
                databases(node, nodes),
                write_ack(node, nodes),
                memory(node),
                data(node),
                cold_writes(node),
                disk(node),
                slow_disk(node),
                checkpoints(node),
                rollbacks(node),
                certificate(node, now_s),
                secret(node),
                archive(node, nodes),
                archive_loss(node),
                archive_settings(node, nodes),
                standby::lag(node),
                standby::backlog(node),
                standby::writable_source(node),
            ];
            found.into_iter().flatten().chain(differences::of_node(node, nodes)).map(|(what, remedy)| {
                Problem { node: Some(node.address.clone()), what, remedy: vec![remedy] }
            })
        });
    let of_all =
        differences::related(nodes).into_iter().chain(outages).chain(of_nodes).chain(of_replica_set(nodes));
    of_all
        .chain(placement::doubled(nodes))
        .chain(placement::alone(nodes))
        .chain(placement::indispensable(nodes))
        .chain(placement::in_one_zone(nodes))
        .chain(zones::unknown_preference(nodes))
        .collect()
}

/// Reports what prevents a failover in a replica set even when all its members are healthy, for example too
/// few members.
fn of_replica_set(nodes: &[Node]) -> Vec<Problem> {
    let Some(master) = nodes.iter().find(|node| node.is_of_replica_set && !node.slots.is_empty()) else {
        return Vec::new();
    };
    let add = |new: &str| vec![format!("holdfast cluster add {new} --node {}", master.address)];
    let with_data = || nodes.iter().filter(|node| !node.is_witness);
    let idle = with_data().filter(|node| node.is_alive && node.master.is_none() && node.slots.is_empty());
    let of_idle = idle.map(|node| Problem {
        node: Some(node.address.clone()),
        what: "it is a member, but holds no copy and is not a witness (a member that only votes)".to_owned(),
        remedy: add(&node.address),
    });
    let lack = match (nodes.len(), with_data().count()) {
        (1, _) => Some("the replica set has only 1 member: a failover needs three"),
        (2, _) => Some("the replica set has only 2 members: a failover needs three"),
        (_, 1) => Some("only the master holds data: if its disk is lost, so are the data"),
        _ => None,
    };
    of_idle
        .chain(lack.map(|what| Problem { node: None, what: what.to_owned(), remedy: add("NEW:PORT") }))
        .collect()
}

type Found = Option<(String, String)>;

fn fork(node: &Node) -> Found {
    let note = node.stats.as_ref().map(|stats| &stats.fork_note).filter(|note| !note.is_empty())?;
    let what = "the cluster's history has forked: acknowledged writes may be only in this node's \
        quarantine, and missing from the live data";
    let remedy = format!("read the quarantine (docs/operations/runbook/fork.md), then delete {note}");
    Some((what.to_owned(), remedy))
}

fn vote(node: &Node) -> Found {
    (node.cannot_vote && node.state != NodeState::FILES_DELETED).then(|| {
        let what = "it cannot vote: its metadata log cannot be written, or it is stopping";
        (what.to_owned(), "check the node's log and disk, and restart the node".to_owned())
    })
}

fn keys_without_slots(node: &Node) -> Found {
    let keys = node.keys.filter(|keys| *keys > 0 && node.master.is_none() && node.slots.is_empty())?;
    let what = format!("it has no slots, but still holds {keys} keys that clients cannot access");
    Some((
        what,
        "to quarantine the keys, run CLUSTER FORGET for the nodes of its shard. To delete the keys, run FLUSHALL on this node".to_owned(),
    ))
}

fn service_port(node: &Node) -> Found {
    node.stats.as_ref()?.cannot_open_service_port.then(|| {
        let what = "it cannot open its service-port: clients may reach another program there";
        (
            what.to_owned(),
            "stop the program that is using the port; the node then opens the port automatically".to_owned(),
        )
    })
}

/// A replica copies all databases, but as master it lets clients select only as many as it is configured for.
fn databases(node: &Node, nodes: &[Node]) -> Found {
    let count = |node: &Node| node.stats.as_ref().filter(|_| !node.is_witness)?.databases;
    let own = count(node)?;
    let most = nodes.iter().filter_map(count).max()?;
    let directive = if node.is_of_replica_set { "databases" } else { "cluster-databases" };
    (own < most).then(|| {
        (
            format!(
                "it has {directive} {own}, others have {most}: while it is master, clients cannot use the higher databases"
            ),
            format!("restart the node with {directive} {most}"),
        )
    })
}

/// Only the master's `write-ack` is in effect, so a replica with a different setting would lose the guarantee
/// after a failover.
fn write_ack(node: &Node, nodes: &[Node]) -> Found {
    let is_local = |node: &Node| node.stats.as_ref().filter(|_| !node.is_witness)?.acknowledges_locally;
    let shard = |node: &Node| node.master.clone().unwrap_or_else(|| node.id.clone());
    (is_local(node)? && nodes.iter().any(|other| is_local(other) == Some(false) && shard(other) == shard(node))).then(|| {
        let what = "it has write-ack local, others have in-sync: if it fails as master, acknowledged writes are lost";
        (what.to_owned(), "restart the node with write-ack in-sync".to_owned())
    })
}

fn memory(node: &Node) -> Found {
    let stats = node.stats.as_ref()?;
    let percent = stats.memory_percent()?;
    let used = human_bytes(stats.needed_memory());
    let max = human_bytes(stats.maxmemory);
    let what = match percent {
        _ if stats.evicts_keys || percent < MEMORY_PERCENT_MAX => return None,
        100.. => format!("memory is full ({used} of {max}): writes are refused"),
        _ => format!("memory is {percent} % full ({used} of {max}): at 100 % writes are refused"),
    };
    let remedy = if node.is_of_replica_set {
        "raise maxmemory with holdfast config set, or delete keys"
    } else {
        "raise maxmemory, delete keys, or add a master: holdfast cluster add"
    };
    Some((what, remedy.to_owned()))
}

fn data(node: &Node) -> Found {
    let stats = node.stats.as_ref()?;
    let percent = stats.data.percent()?;
    let used = human_bytes(stats.data.used_bytes());
    let max = human_bytes(stats.data.maxdata);
    let what = match percent {
        _ if stats.evicts_keys || percent < DATA_PERCENT_MAX => return None,
        100.. => format!("its data have reached maxdata ({used} of {max}): writes are refused"),
        _ => format!("its data take {percent} % of maxdata ({used} of {max}): at 100 % writes are refused"),
    };
    let remedy = "check that the workers of long queues are running, delete keys, or raise maxdata if the \
        disks are large enough (docs/operations/cold-data.md)";
    Some((what, remedy.to_owned()))
}

fn cold_writes(node: &Node) -> Found {
    node.stats.as_ref()?.data.are_cold_writes_failing.then(|| {
        let what = "it cannot write to its cold files: new data stay in memory, and count towards maxmemory";
        (
            what.to_owned(),
            "free space on its disk, or check the disk; the node's log has the error".to_owned(),
        )
    })
}

fn disk(node: &Node) -> Found {
    let stats = node.stats.as_ref()?;
    let free = stats.disk_free_bytes?;
    let needed = stats.checkpoint_needs_bytes?;
    // Skip a node that already rejects writes, because its state reports the full disk.
    (free < needed && !matches!(node.state, NodeState::TakesNoWrites(_))).then(|| {
        let what = format!(
            "its disk is nearly full: {} free, a checkpoint may need {}",
            human_bytes(free),
            human_bytes(needed)
        );
        (what, "free space on that disk, or lower wal-retain-size".to_owned())
    })
}

fn slow_disk(node: &Node) -> Found {
    let ms = node.stats.as_ref()?.slow_fsync_ms;
    (ms > 0).then(|| {
        let what =
            format!("its disk is slow: an fsync takes {ms} ms, and a failover needs up to a dozen fsyncs");
        (what, "find out what else uses the disk, or whether its provider throttles it".to_owned())
    })
}

fn checkpoints(node: &Node) -> Found {
    let what = match node.stats.as_ref()?.failed_checkpoints {
        0 => return None,
        1 => "its last checkpoint has failed".to_owned(),
        count => format!("its last {count} checkpoints have failed"),
    };
    Some((
        what,
        "see the node's log for the reason; the disk keeps filling until a checkpoint succeeds".to_owned(),
    ))
}

fn rollbacks(node: &Node) -> Found {
    let count = node.stats.as_ref()?.recent_rollbacks;
    (count > 1).then(|| {
        let what = format!("{count} scripts or transactions were rolled back recently: a queue may be stuck");
        (
            what,
            "the node's log names the limit that was exceeded: raise that limit, or split the work (docs/operations/runbook/alerts.md)"
                .to_owned(),
        )
    })
}

fn certificate(node: &Node, now_s: u64) -> Found {
    let ends_at_s = node.stats.as_ref()?.certificate_ends_at?;
    let verb = if ends_at_s <= now_s { "ended" } else { "ends" };
    (ends_at_s < now_s + CERTIFICATE_S_MIN).then(|| {
        let what = format!("its TLS certificate {verb} on {}", date(ends_at_s));
        (what, "renew the certificate in tls-cert-file; the node reloads the file automatically".to_owned())
    })
}

fn secret(node: &Node) -> Found {
    // Check only healthy nodes, because the state of a node that is down already reports the differing
    // secret.
    let refused = node.stats.as_ref().filter(|_| node.is_well)?.refused_nodes;
    (refused > 0).then(|| {
        let nodes = if refused == 1 { "a node".to_owned() } else { format!("{refused} nodes") };
        let what = format!("it and {nodes} refuse each other: they have different secrets");
        (
            what,
            "give all nodes the same cluster-secret; this node's log names the nodes that differ".to_owned(),
        )
    })
}

fn archive(node: &Node, nodes: &[Node]) -> Found {
    let own = &node.stats.as_ref().filter(|_| !node.is_witness)?.archive;
    let urls = || {
        nodes.iter().filter_map(|node| Some(&node.stats.as_ref()?.archive.url)).filter(|url| !url.is_empty())
    };
    let usual = urls().max_by_key(|url| urls().filter(|other| other == url).count())?;
    if own.url != *usual {
        let has = if own.url.is_empty() { "no archive".to_owned() } else { format!("archive {}", own.url) };
        return Some((
            format!("it has {has}, others have {usual}"),
            "give all nodes the same archive".to_owned(),
        ));
    }
    let used = human_bytes(own.backlog_bytes);
    let max = human_bytes(own.backlog_max_bytes);
    let why = if own.error.is_empty() { String::new() } else { format!(" ({})", own.error) };
    let what = match own.state.as_str() {
        "behind" if node.master.is_some() => format!("it cannot reach the archive{why}"),
        "behind" => format!("the archive is {} s behind{why}, {used} of {max} backlog used", own.behind_s),
        "gap" => format!(
            "the current point in time cannot be restored until the archive has the snapshots of all slots{why}"
        ),
        "starting" => "it has not checked the archive yet".to_owned(),
        "damaged" => format!("the present point in time may not be restorable from the archive{why}"),
        "forked" => {
            format!(
                "the archive has two branches of its shard (histories that have diverged), so a restore \
                 asks which branch to use{why}"
            )
        }
        "unshared" => {
            format!("the archive that this node sees is incomplete, so nothing can be restored from it{why}")
        }
        _ => return None,
    };
    let repair = format!("holdfast archive repair --node {}", node.address);
    let remedy = match own.state.as_str() {
        "damaged" => format!(
            "the master may repair the archive shortly. If it does not, give the master the encryption key if one is missing, or run {repair}"
        ),
        "forked" => format!(
            "stop any node that runs on a copy of a directory; if this node has the right data, run {repair}"
        ),
        "unshared" => {
            "give all nodes the same mounted folder or S3 endpoint, and the same archive-key-file".to_owned()
        }
        _ if own.error.is_empty() => {
            "wait for the archive to catch up. If it does not, check the archive's storage and the network to it".to_owned()
        }
        _ => {
            "make the archive's storage available again; nothing is lost while the backlog has room (docs/operations/archive.md)"
                .to_owned()
        }
    };
    Some((what, remedy))
}

fn archive_loss(node: &Node) -> Found {
    let until = utc(node.stats.as_ref()?.archive.lost_until_ms?);
    Some((
        format!(
            "objects of the archive were deleted or changed: points in time of its shard before {until} are lost"
        ),
        format!(
            "find out who deleted or changed the objects, and put them back if you can; then run holdfast archive repair --node {}",
            node.address
        ),
    ))
}

/// Reports archive settings that differ between nodes. After a failover the replica's settings apply, and a
/// shorter `archive-keep` would delete restore points.
fn archive_settings(node: &Node, nodes: &[Node]) -> Found {
    let settings = |node: &Node| {
        let own = &node.stats.as_ref().filter(|stats| !stats.archive.url.is_empty())?.archive;
        Some([
            format!("archive-keep {}", own.keep_days),
            format!("archive-delay {}", own.delay_s),
            format!("archive-backlog {}", own.backlog_setting),
        ])
    };
    let own = settings(node)?;
    let all = nodes.iter().filter_map(settings).collect::<Vec<_>>();
    let usual = all.iter().max_by_key(|one| all.iter().filter(|other| other == one).count())?;
    let (own, usual) = own.iter().zip(usual).find(|(own, usual)| own != usual)?;
    Some((
        format!("it has {own}, others have {usual}"),
        "give all nodes the same archive settings".to_owned(),
    ))
}

/// The day of a time, in UTC.
pub fn date(seconds: u64) -> String {
    utc(seconds * 1000).chars().take(10).collect()
}

#[cfg(test)]
mod tests {
    use super::super::node_state::Silence;
    use super::super::report::NodeStats;
    use super::*;

    /// Three machines with a master and a replica of another machine's master each, and a voter on each.
    fn three_machines() -> Vec<Node> {
        let node = |number: usize| Node {
            id: format!("n{number}"),
            address: format!("10.0.0.{}:{}", number % 3 + 1, 7000 + number / 3),
            machine: format!("10.0.0.{}", number % 3 + 1),
            master: (number >= 3).then(|| format!("n{}", (number + 1) % 3)),
            slots: if number < 3 { vec![format!("{number}")] } else { Vec::new() },
            votes: number < 3,
            is_well: true,
            is_alive: true,
            is_copy: true,
            stats: Some(NodeStats::default()),
            ..Node::default()
        };
        (0..6).map(node).collect()
    }

    fn spare(nodes: &[Node]) -> usize {
        machines_that_may_fail(nodes, &shards(nodes))
    }

    #[test]
    fn the_machines_that_may_fail_are_counted_by_copies_and_by_voters() {
        let mut nodes = three_machines();
        assert_eq!(spare(&nodes), 1);
        assert_eq!(shards(&nodes)[0].machines.len(), 2);
        nodes[3].is_never_promoted = true;
        assert_eq!(spare(&nodes), 0, "the only other copy of a shard may not become master");
        (nodes[3].is_never_promoted, nodes[0].cannot_vote) = (false, true);
        assert_eq!(spare(&nodes), 0, "a voter's Raft has stopped");
        let mut cut_off = three_machines();
        cut_off[0].state =
            NodeState::Down(super::super::node_state::ReportedCause::Known(holdfast_ids::Cause::Minority));
        assert_eq!(spare(&cut_off), 0, "a voter answers the operator, but not the other voters");
        (nodes[0].cannot_vote, nodes[3].is_copy) = (false, false);
        assert_eq!(spare(&nodes), 0, "the only other copy of a shard is out of sync");
        let mut nodes = three_machines();
        (nodes[0].votes, nodes[4].votes) = (false, true);
        assert_eq!(spare(&nodes), 0, "machine 2 has two of three voters");
        let mut nodes = three_machines();
        (nodes[0].is_alive, nodes[0].is_copy) = (false, false);
        assert_eq!(spare(&nodes), 0, "a voter is dead");
        nodes.iter_mut().for_each(|node| node.machine = "one".into());
        assert_eq!(spare(&nodes), 0, "all on one machine");
    }

    fn found(change: impl FnOnce(&mut Node, &mut NodeStats)) -> Vec<String> {
        let mut nodes = three_machines();
        let mut stats = NodeStats::default();
        change(&mut nodes[1], &mut stats);
        nodes[1].stats = Some(stats);
        problems(&nodes, 1_000_000_000).into_iter().map(|problem| problem.what).collect()
    }

    #[test]
    fn maxdata_is_named_well_before_it_is_reached() {
        let data = |cold_bytes, evicts_keys| {
            found(|_, stats| {
                (stats.data.maxdata, stats.data.fixed_bytes) = (100, 10);
                (stats.data.cold_bytes, stats.evicts_keys) = (cold_bytes, evicts_keys);
            })
        };
        assert_eq!(data(69, false), [""; 0]);
        assert!(data(70, false)[0].starts_with("its data take 80 % of maxdata (80 B of 100 B)"));
        assert_eq!(data(90, false), ["its data have reached maxdata (100 B of 100 B): writes are refused"]);
        assert_eq!(data(90, true), [""; 0], "a cache is always full");
    }

    #[test]
    fn with_maxdata_memory_is_full_only_of_what_cannot_move_to_disk() {
        let problems = |fixed_bytes| {
            found(|_, stats| {
                (stats.maxmemory, stats.used_memory) = (100, 95);
                (stats.data.maxdata, stats.data.fixed_bytes) = (1000, fixed_bytes);
            })
        };
        assert!(problems(20).is_empty() && problems(95)[0].starts_with("memory is 95 % full"));
    }

    #[test]
    fn failing_cold_writes_are_a_problem() {
        let failing = found(|_, stats| stats.data.are_cold_writes_failing = true);
        assert!(failing[0].starts_with("it cannot write to its cold files"));
    }

    #[test]
    fn each_trouble_is_named_before_it_stops_the_node() {
        assert_eq!(found(|_, _| ()), [""; 0]);
        let memory = |used, evicts_keys| {
            found(|_, stats| {
                (stats.maxmemory, stats.used_memory, stats.evicts_keys) = (100, used, evicts_keys);
            })
        };
        assert_eq!(memory(89, false), [""; 0]);
        assert_eq!(memory(100, false), ["memory is full (100 B of 100 B): writes are refused"]);
        assert!(memory(95, false)[0].starts_with("memory is 95 % full"));
        assert_eq!(memory(100, true), [""; 0], "a cache is always full");
        let disk = found(|_, stats| {
            (stats.disk_free_bytes, stats.checkpoint_needs_bytes) = (Some(0), Some(1024));
        });
        assert_eq!(disk, ["its disk is nearly full: 0 B free, a checkpoint may need 1.0 KiB"]);
        let slow = found(|_, stats| stats.slow_fsync_ms = 400);
        assert!(slow[0].starts_with("its disk is slow: an fsync takes 400 ms"));
        let failed = found(|_, stats| stats.failed_checkpoints = 5);
        assert_eq!(failed, ["its last 5 checkpoints have failed"]);
        let certificate =
            |days: u64| found(|_, stats| stats.certificate_ends_at = Some(1_000_000_000 + days * 86_400));
        assert_eq!(certificate(8), [""; 0]);
        assert_eq!(certificate(1), ["its TLS certificate ends on 2001-09-10"]);
        let refused = found(|_, stats| stats.refused_nodes = 1);
        assert_eq!(refused, ["it and a node refuse each other: they have different secrets"]);
        let dead = found(|node, _| {
            node.state = NodeState::NoReport(Silence::NoAnswer, None);
            node.is_well = false;
            node.is_alive = false;
        });
        assert_eq!(dead, ["NO ANSWER"]);
    }
}
