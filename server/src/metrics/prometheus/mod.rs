//! `/metrics`: the fields of INFO and CLUSTER INFO under Prometheus's names, and how safe the cluster is from
//! this node's point of view. No other node is queried. Modules in layer order, lowest first.

/// Metrics that are collected, and then encoded.
mod families;
/// The fields that map directly to a metric.
mod table;

use holdfast_cluster::gossip::view::{DownReason, Health, NodeView, View};
use holdfast_cluster::interface::events::Culprit;
use holdfast_ids::DatabaseId;
use holdfast_protocol::command_table::RowNumber;
use holdfast_protocol::node_line::{Fields, parse_fields};
use holdfast_replication::{Handle, LinkState, OwnPart};
use holdfast_storage::log::LogHealth;

pub use self::families::Families;
use crate::admin::cluster::show;
use crate::admin::info;
use crate::admin::info_replication::culprit_name;
use crate::config::WriteAck;
use crate::health::{report, safety, state};
use crate::node::Node;
use crate::platform;

/// The error codes that are exported by name. The list is fixed, because a script could put a key or a value
/// into an error code.
const ERROR_CODES: &str = "ASK BUSY BUSYGROUP BUSYKEY CLUSTERDOWN CROSSSLOT ERR EXECABORT LOADING MASTERDOWN MISCONF \
    MOVED NOAUTH NOGROUP NOPERM NOPROTO NOREPLICAS NOSCRIPT OOM READONLY TRYAGAIN UNBLOCKED WRONGPASS WRONGTYPE";

/// The data available for a scrape.
#[derive(Clone, Copy)]
pub enum Source<'n> {
    /// No data are available yet, because the node is still loading.
    Loading,
    /// The node does not report its stats, as when its disk hangs. The state of its bus can be read without a
    /// lock.
    Hanging(&'n Node),
    /// The node runs normally, so all of its stats are available.
    Node(&'n Node),
}

/// All metrics in Prometheus's text format.
pub fn text(source: Source<'_>, is_ready: bool) -> Option<String> {
    let mut all = Families::default();
    all.gauge("redis_up", "Always 1: the node answers").set(&[], true);
    all.gauge("redis_loading_dump_file", "Whether the node is loading its data")
        .set(&[], matches!(source, Source::Loading));
    all.gauge("holdfast_ready", "Whether /readyz says ok").set(&[], is_ready);
    all.gauge("holdfast_build_info", "The version").set(&[("version", env!("CARGO_PKG_VERSION"))], true);
    let (Source::Hanging(node) | Source::Node(node)) = source else { return all.encode() };
    let gives_stats = matches!(source, Source::Node(_));
    let write_ack = node.config.snapshot().write_ack;
    all.gauge("holdfast_hangs", "Whether a thread or the disk of this node hangs")
        .set(&[], !gives_stats || node.cluster.as_ref().is_some_and(Handle::hangs));
    if gives_stats {
        let fields = parse_fields(&info::without_locks(node));
        table::add(&mut all, &fields);
        states(&mut all, node, &fields);
        commands(&mut all, node);
        replication(&mut all, node, &fields);
    }
    if let Some(cluster) = &node.cluster {
        let view = cluster.view();
        table::add(&mut all, &parse_fields(&show::info(&view, cluster)));
        safety(&mut all, &view, write_ack);
        place(&mut all, &view, write_ack);
        if gives_stats && view.myself().is_some_and(|me| me.replica_of.is_none()) {
            replicas(&mut all, &view, cluster, write_ack);
        }
    }
    all.encode()
}

/// Adds the metrics for fields whose values are not numbers, or that only some nodes have.
fn states(all: &mut Families, node: &Node, fields: &Fields) {
    let text = |name: &str| fields.get(name).map_or("", String::as_str);
    let labels = ["redis_version", "redis_mode", "role", "maxmemory_policy", "tcp_port", "run_id"];
    all.gauge("redis_instance_info", "Always 1; the labels give the node's version, mode and role")
        .set(&labels.map(|name| (name, text(name))), true);
    all.gauge("redis_start_time_seconds", "When the node started")
        .set(&[], node.process.started_at_ms / 1000);
    let health = node.store.log().health();
    let states =
        [LogHealth::Good, LogHealth::NoSpace, LogHealth::Deleted, LogHealth::Poisoned(String::new())]
            .map(|state| state.name());
    all.gauge("holdfast_log_health", "Whether the write-ahead log accepts writes").one_of(
        "state",
        &states,
        health.name(),
    );
    let stats = state::stats(fields);
    all.gauge(
        "holdfast_memory_evicts",
        "Whether keys are evicted when memory is full; otherwise writes are refused",
    )
    .set(&[], stats.evicts_keys);
    if let Some(end) = stats.certificate_ends_at {
        all.gauge(
            "holdfast_tls_certificate_end_timestamp_seconds",
            "When the node's TLS certificate expires",
        )
        .set(&[], end);
    }
    standby(all, &stats.standby);
    let archive = stats.archive;
    if !archive.url.is_empty() {
        all.gauge(
            "holdfast_archive_state",
            "State of the archive; ok means that it can restore the current data",
        )
        .one_of(
            "state",
            &["ok", "starting", "behind", "gap", "damaged", "forked", "unshared"],
            &archive.state,
        );
        all.gauge("holdfast_archive_behind_seconds", "Age of the oldest write that the archive may lack")
            .set(&[], archive.behind_s);
        all.gauge(
            "holdfast_archive_backlog_bytes",
            "Bytes of log that the node keeps until they are archived",
        )
        .set(&[], archive.backlog_bytes);
        all.gauge(
            "holdfast_archive_backlog_max_bytes",
            "Maximum size of the log kept for the archive; above it the archive gets a gap",
        )
        .set(&[], archive.backlog_max_bytes);
        all.gauge(
            "holdfast_archive_keep_seconds",
            "How far back every point in time is kept; 0 means for ever",
        )
        .set(&[], archive.keep_days * 86_400);
        all.gauge(
            "holdfast_archive_lost_until_timestamp_seconds",
            "Points in time before this one were lost to damage; 0 means that none were lost",
        )
        .set(&[], archive.lost_until_ms.unwrap_or(0) / 1000);
        if let Some(from_ms) = archive.restorable_from_ms {
            all.gauge(
                "holdfast_archive_restorable_from_timestamp_seconds",
                "Earliest point in time to which the shard can be restored",
            )
            .set(&[], from_ms / 1000);
        }
    }
    for number in 0..node.databases.count {
        let (keys, expiring) = node.store.slots().counts_of(DatabaseId(number as u8));
        if keys > 0 || number == 0 {
            let database = format!("db{number}");
            all.gauge("redis_db_keys", "Keys").set(&[("db", &database)], keys);
            all.gauge("redis_db_keys_expiring", "Keys with an expiry").set(&[("db", &database)], expiring);
        }
    }
}

fn standby(all: &mut Families, own: &report::Standby) {
    if !own.role.is_empty() {
        let is_copying = own.role == "standby" && own.behind_ms.is_none();
        all.gauge("holdfast_standby_role", "The node's standby role, which is why it rejects writes").one_of(
            "role",
            &["copying", "standby", "switching", "fenced"],
            if is_copying { "copying" } else { &own.role },
        );
    }
    if !own.unfenced_source.is_empty() {
        all.gauge(
            "holdfast_standby_source_unfenced",
            "Whether this standby was promoted while the former primary cluster may still accept writes",
        )
        .set(&[], true);
    }
    if own.role == "standby" {
        all.gauge("holdfast_standby_has_trouble", "Whether this standby's service reports a problem")
            .set(&[], !own.trouble.is_empty());
    }
    if let Some(behind_ms) = own.behind_ms {
        all.gauge("holdfast_standby_behind_seconds", "Age of the oldest write that this standby may lack")
            .set(&[], behind_ms as f64 / 1000.0);
        all.gauge(
            "holdfast_standby_behind_bytes",
            "Bytes of log that this standby lacked when it last heard from its source cluster",
        )
        .set(&[], own.behind_bytes);
    }
    if !own.slowest.is_empty() {
        all.gauge(
            "holdfast_standby_backlog_bytes",
            "Bytes of this node's log that a standby cluster still needs",
        )
        .set(&[], own.backlog_bytes);
        all.gauge(
            "holdfast_standby_backlog_max_bytes",
            "Maximum size of the log kept for a standby; above it the standby needs a new copy",
        )
        .set(&[], own.backlog_max_bytes);
    }
}

fn commands(all: &mut Families, node: &Node) {
    for row in RowNumber::all() {
        let stats = node.stats.command(row);
        let command = [("cmd", row.spec().name)];
        if stats.calls() + stats.rejected.get() + stats.failed.get() == 0 {
            continue;
        }
        let nanoseconds = stats.nanoseconds.get() as f64;
        all.counter("redis_commands", "Calls of a command").set(&command, stats.calls());
        all.counter("redis_commands_duration_seconds", "Total time spent running a command")
            .set(&command, nanoseconds / 1e9);
        all.counter("redis_commands_failed_calls", "Calls that ended with an error")
            .set(&command, stats.failed.get());
        all.counter("redis_commands_rejected_calls", "Calls that were refused")
            .set(&command, stats.rejected.get());
        let steps = stats.steps().map(|(took, calls)| (took.microseconds() as f64, calls)).collect();
        all.histogram("redis_commands_latencies_usec", "How long a command ran, without waiting for the log")
            .set_steps(&command, nanoseconds / 1e3, steps);
    }
    let waits = &node.stats.commit_waits;
    let steps = waits.steps().map(|(took, count)| (took.microseconds() as f64 / 1e6, count)).collect();
    let family = all.histogram(
        "holdfast_commit_wait_seconds",
        "How long replies waited for replicas or the disk before they were sent",
    );
    family.set_steps(&[], waits.nanoseconds.get() as f64 / 1e9, steps);
    let (known, others): (Vec<_>, Vec<_>) = node
        .stats
        .errors()
        .into_iter()
        .partition(|(code, _)| ERROR_CODES.split(' ').any(|known| known == &**code));
    let errors = all.counter("redis_errors", "Errors that were sent, by their code");
    known.iter().for_each(|(code, count)| errors.set(&[("err", code)], *count));
    errors.set(&[("err", "other")], others.iter().map(|(_, count)| count).sum::<u64>());
}

/// The replication metrics that Redis has, too.
fn replication(all: &mut Families, node: &Node, fields: &Fields) {
    let text = |name: &str| fields.get(name).map_or("", String::as_str);
    if fields.contains_key("master_link_status") {
        let master = ["master_host", "master_port"].map(|name| (name, text(name)));
        all.gauge("redis_master_link_up", "Whether this replica receives its master's log")
            .set(&master, text("master_link_status") == "up");
    }
    for replica in node.replication().map(Handle::replicas).unwrap_or_default() {
        let ip = replica.address.ip().to_string();
        let port = replica.address.port().to_string();
        let state = if replica.online { "online" } else { "wait_bgsave" };
        let labels = [("slave_ip", ip.as_str()), ("slave_port", &port), ("slave_state", state)];
        all.gauge("redis_connected_slave_offset_bytes", "Where a replica's log ends")
            .set(&labels, replica.written_lsn.0);
        all.gauge("redis_connected_slave_lag_seconds", "Time since a replica was last heard from")
            .set(&labels, replica.lag_ms as f64 / 1e3);
    }
}

/// A node in the form that `holdfast status` evaluates, built from gossip and the registry.
fn judged(node: &NodeView, write_ack: WriteAck) -> report::Node {
    let is_alive = node.liveness.health == Health::Fine;
    let has_all = node.replica_of.is_none() || node.in_sync || write_ack == WriteAck::Local;
    report::Node {
        id: node.record.id.to_string(),
        machine: node.record.zone.0.clone(),
        master: node.replica_of.map(|master| master.to_string()),
        slots: node.slots.iter().map(ToString::to_string).collect(),
        is_alive,
        is_copy: is_alive && has_all && node.liveness.positions.is_none_or(|log| log.whole),
        votes: node.votes,
        cannot_vote: node.liveness.cannot_vote,
        is_never_promoted: node.replica_of.is_some() && node.record.no_failover,
        ..report::Node::default()
    }
}

fn safety(all: &mut Families, view: &View, write_ack: WriteAck) {
    let nodes: Vec<report::Node> = view.nodes.iter().map(|node| judged(node, write_ack)).collect();
    let shards = safety::shards(&nodes);
    let reasons = DownReason::ALL.map(DownReason::name);
    all.gauge("redis_cluster_state", "Whether this node says cluster_state:ok")
        .set(&[], view.cluster_is_up());
    // With `cluster-require-full-coverage no`, an empty node that is alone also reports the state `ok`.
    all.gauge("holdfast_serves", "Whether this node serves clients and its cluster has slots assigned")
        .set(&[], view.routes.why_not_serving().is_none() && view.stats.slots_assigned > 0);
    all.gauge("holdfast_cluster_down", "Why this node does not serve clients").one_of(
        "reason",
        &reasons,
        view.routes.why_not_serving().map_or("", DownReason::name),
    );
    all.gauge(
        "holdfast_machines_that_may_fail",
        "Number of arbitrary machines that may fail at the same time",
    )
    .set(&[], safety::machines_that_may_fail(&nodes, &shards) as u64);
    all.gauge(
        "holdfast_fewest_copies",
        "Live nodes that hold all acknowledged writes, in the shard that has the fewest such nodes",
    )
    .set(&[], shards.iter().map(|shard| shard.copies as u64).min().unwrap_or(0));
    all.gauge("holdfast_cluster_silent_nodes", "Members that do not answer this node")
        .set(&[], nodes.iter().filter(|node| !node.is_alive).count() as u64);
    all.gauge("holdfast_metadata_voters", "Voters")
        .set(&[], nodes.iter().filter(|node| node.votes).count() as u64);
    all.gauge("holdfast_metadata_has_leader", "Whether this node knows a leader of the metadata group")
        .set(&[], view.leader.is_some());
    // Each node reports only its own shard, so that the number of series is not quadratic in the number of
    // nodes.
    let Some(me) = view.myself() else { return };
    let owner = view.node(me.replica_of.unwrap_or(me.record.id));
    let first = owner.and_then(|owner| owner.slots.first()).map(ToString::to_string);
    if let Some(own) = shards.iter().find(|shard| shard.slots.first() == first.as_ref()) {
        let shard = [("shard", &*short(me.record.shard))];
        all.gauge("holdfast_shard_copies", "Live nodes of this shard that hold all acknowledged writes")
            .set(&shard, own.copies as u64);
        all.gauge("holdfast_shard_machines", "Machines that hold the shard's live copies")
            .set(&shard, own.machines.len() as u64);
    }
}

/// An id, as the tools abbreviate it.
fn short(id: impl ToString) -> String {
    id.to_string().chars().take(8).collect()
}

fn place(all: &mut Families, view: &View, write_ack: WriteAck) {
    let (Some(me), Some((_, shard_config))) = (view.myself(), view.registry.shard_of(view.routes.me)) else {
        return;
    };
    let id = short(me.record.id);
    let address = me.record.address.shown();
    let shard = short(me.record.shard);
    all.gauge("holdfast_node_info", "Always 1; the labels give the node's id, address, machine and shard")
        .set(&[("id", &id), ("address", &address), ("machine", &me.record.zone.0), ("shard", &shard)], true);
    all.gauge("holdfast_master", "Whether the node is the master of slots")
        .set(&[("shard", &shard)], !me.slots.is_empty());
    if let Some(member) = &me.record.address.replica_set {
        all.gauge("holdfast_replica_set_info", "The replica set of which the node is a member")
            .set(&[("name", &member.name)], true);
        all.gauge("holdfast_witness", "Whether the node is a witness, which votes but holds no data")
            .set(&[], member.is_witness);
    }
    all.gauge("holdfast_write_ack_local", "Whether writes are answered before a replica has them")
        .set(&[], write_ack == WriteAck::Local);
    all.gauge(
        "holdfast_last_unclean_failover_epoch",
        "Epoch of the last failover that may have lost acknowledged writes; 0 if there was none",
    )
    .set(&[("shard", &shard)], shard_config.unclean_epoch.0);
}

/// Adds a master's metrics about its replicas, and about what delays its writes.
fn replicas(all: &mut Families, view: &View, cluster: &Handle, write_ack: WriteAck) {
    let sync = cluster.sync_state();
    let waits = all
        .gauge("holdfast_write_waits_for", "What a write waits for; for replicas, the value is their number");
    waits.set(&[("what", "own_log")], sync.own == Some(OwnPart::Log));
    waits.set(&[("what", "own_disk")], sync.own == Some(OwnPart::Disk));
    waits.set(&[("what", "who_leads")], sync.own.is_none());
    waits.set(
        &[("what", "replicas")],
        sync.replicas.iter().filter(|replica| replica.waited_for).count() as u64,
    );
    all.counter("holdfast_waited_for_disk_seconds", "Time for which this master's own disk delayed writes")
        .set(&[], sync.waited_for_disk_ms as f64 / 1e3);
    let slow = cluster.slow_writes();
    let ratios = all.gauge(
        "holdfast_slow_writes_ratio",
        "Share of the last 20 s in which writes waited for this cause; 0 unless writes count as slow",
    );
    // The label of a cause that names a replica is the same for every replica, so any node id will do here.
    let culprits = [
        Culprit::OwnProcess,
        Culprit::OwnDisk,
        Culprit::OwnLink,
        Culprit::NewConnections,
        Culprit::PathToVoters,
        Culprit::FullLink,
        Culprit::Backlog,
        Culprit::Connection,
        Culprit::PathToReplica(view.routes.me),
        Culprit::Replica(view.routes.me),
    ];
    for cause in culprits.map(culprit_name) {
        let of_cause = slow.filter(|slow| culprit_name(slow.culprit) == cause);
        ratios.set(&[("cause", cause)], of_cause.map_or(0.0, |slow| slow.percent as f64 / 100.0));
    }
    for replica in &sync.replicas {
        let Some(address) = view.node(replica.node).map(|node| node.record.address.shown()) else { continue };
        // Label by id, too: a member that was replaced but not forgotten has the same address as its
        // replacement.
        let labels = [("id", &*short(replica.node)), ("address", &address)];
        let follows = write_ack == WriteAck::Local && replica.link == LinkState::Streaming;
        all.gauge(
            "holdfast_replica_in_sync",
            "Whether a replica may become master; with write-ack local, whether it is receiving the log",
        )
        .set(&labels, replica.in_sync && write_ack != WriteAck::Local || follows);
        all.gauge("holdfast_replica_owes_bytes", "Bytes of log that the replica has not acknowledged yet")
            .set(&labels, replica.owes_bytes);
        all.gauge(
            "holdfast_replica_owes_seconds",
            "Age of the oldest record that the replica has not acknowledged",
        )
        .set(&labels, replica.owes_ms as f64 / 1e3);
        all.counter("holdfast_waited_for_replica_seconds", "Time for which a replica delayed writes")
            .set(&labels, replica.waited_ms as f64 / 1e3);
        if write_ack != WriteAck::Local && (replica.in_sync || replica.absent.is_some()) {
            let ms = replica.absent.map_or(0, |(_, since)| platform::wall_clock_ms().saturating_sub(since));
            all.gauge(
                "holdfast_replica_absent_seconds",
                "How long a replica has been out of sync, so that writes do not wait for it",
            )
            .set(&labels, ms as f64 / 1e3);
        }
    }
}
