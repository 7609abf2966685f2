//! The fields of INFO replication: Redis's, and holdfast's own. The latter say what an acknowledgement waits
//! for, which replicas are in the in-sync set, and why the others are not.

use std::fmt::Arguments;

use holdfast_cluster::gossip::view::View;
use holdfast_cluster::interface::events::{Culprit, SlowWrites};
use holdfast_protocol::node_line::address_text;
use holdfast_replication::{LinkState, OwnPart, SyncState};
use holdfast_storage::STANDBY_MARK;

use crate::config::WriteAck;
use crate::node::Node;
use crate::platform;
use crate::psync::replicas::PsyncReplica;

/// Writes all fields, with one call of `field` for each.
pub fn write(node: &Node, mut field: impl FnMut(&str, Arguments<'_>)) {
    let replicas = node.replication().map(|peers| peers.replicas()).unwrap_or_default();
    let end = node.store.log().positions().written_lsn();
    match node.replication().and_then(|peers| peers.master_link()) {
        Some(link) => {
            field("role", format_args!("slave"));
            field("master_host", format_args!("{}", link.address.ip()));
            field("master_port", format_args!("{}", link.address.port()));
            field("master_link_status", format_args!("{}", if link.state.is_up() { "up" } else { "down" }));
            let silent_s = if link.state.is_up() { link.last_io_ms as i64 / 1000 } else { -1 };
            field("master_last_io_seconds_ago", format_args!("{silent_s}"));
            field("master_sync_in_progress", format_args!("{}", u8::from(link.state.is_copying())));
            field("slave_read_repl_offset", format_args!("{end}"));
            field("slave_repl_offset", format_args!("{}", node.store.applied_lsn().min(end)));
            field("slave_priority", format_args!("{}", node.config.snapshot().replica_priority));
            field("slave_read_only", format_args!("1"));
            field("replica_announced", format_args!("1"));
        }
        None if let Some(master) = node.registered_master() => {
            field("role", format_args!("slave"));
            field("master_host", format_args!("{}", master.ip));
            field("master_port", format_args!("{}", master.port));
            field("master_link_status", format_args!("down"));
            field("slave_read_only", format_args!("1"));
        }
        // Either the node has opened a member's data directory read-only and without the cluster, or the node
        // is a member that may not serve as master.
        None if node.standalone.is_some() && node.is_replica() || node.is_member_out_of_service() => {
            field("role", format_args!("slave"));
            field("master_link_status", format_args!("down"));
            field("slave_read_only", format_args!("1"));
        }
        None => field("role", format_args!("master")),
    }
    field("connected_slaves", format_args!("{}", replicas.len()));
    let config = node.config.snapshot();
    if let Some((good, wanted)) = node.good_replicas(&config).filter(|_| !node.is_replica()) {
        field("min_slaves_good_slaves", format_args!("{good}"));
        field("min_replicas_missing", format_args!("{}", wanted.saturating_sub(good)));
    }
    let view = node.cluster.as_ref().map(|cluster| cluster.view());
    let in_sync = |node| view.as_ref().and_then(|view| view.node(node)).is_some_and(|node| node.in_sync);
    for (index, replica) in replicas.iter().enumerate() {
        field(
            &format!("slave{index}"),
            format_args!(
                "ip={},port={},state={},offset={},lag={},durable={},applied={},in_sync={}",
                replica.address.ip(),
                replica.address.port(),
                if replica.online { "online" } else { "wait_bgsave" },
                replica.written_lsn,
                replica.lag_ms / 1000,
                replica.durable_lsn,
                replica.applied_lsn,
                u8::from(in_sync(replica.node)),
            ),
        );
    }
    let psync_replicas = node.psync_replicas.connected();
    let now_ms = platform::monotonic_ms();
    for (index, PsyncReplica { address, place, is_online, heard_ms, .. }) in
        psync_replicas.into_iter().enumerate()
    {
        let ip = address.ip();
        let port = address.port();
        let lag = now_ms.saturating_sub(heard_ms) / 1000;
        let state = if is_online { "online" } else { "copy" };
        let offset = place.lsn;
        field(
            &format!("psync_replica{index}"),
            format_args!("ip={ip},port={port},state={state},offset={offset},lag={lag}"),
        );
    }
    if let Some(source) =
        node.store.slots().import_source().filter(|source| !source.starts_with(STANDBY_MARK))
    {
        field("import_source", format_args!("{source}"));
    }
    node.describe_standby(&mut field);
    let shard_config = view.as_ref().and_then(|view| view.registry.shard_of(node.store.node_id()));
    if let Some((_, shard_config)) = shard_config {
        let allowed = if shard_config.unclean_failover { "yes" } else { "no" };
        field("unclean_failover", format_args!("{allowed}"));
        field("last_unclean_failover_epoch", format_args!("{}", shard_config.unclean_epoch));
    }
    field("master_failover_state", format_args!("no-failover"));
    field("master_replid", format_args!("{}", node.store.shard_id()));
    field("master_replid2", format_args!("{}", "0".repeat(40)));
    field("master_repl_offset", format_args!("{end}"));
    field("second_repl_offset", format_args!("-1"));
    field("repl_backlog_active", format_args!("1"));
    field("repl_backlog_size", format_args!("{}", node.store.log().stats().bytes));
    field("repl_backlog_first_byte_offset", format_args!("{}", node.store.log().first_lsn()));
    field("repl_backlog_histlen", format_args!("{}", end.since(node.store.log().first_lsn())));
    if let Some(cluster) = &node.cluster {
        let is_in_sync = config.write_ack == WriteAck::InSync;
        write_in_sync(&cluster.view(), &cluster.sync_state(), is_in_sync, &mut field);
        if let Some(SlowWrites { culprit, percent }) = cluster.slow_writes() {
            field("slow_writes_percent", format_args!("{percent}"));
            field("slow_writes_cause", format_args!("{}", culprit_name(culprit)));
        }
    }
}

/// The value of `slow_writes_cause`.
pub fn culprit_name(culprit: Culprit) -> &'static str {
    match culprit {
        Culprit::OwnProcess => "own_process",
        Culprit::OwnDisk => "own_disk",
        Culprit::OwnLink => "own_link",
        Culprit::NewConnections => "new_connections",
        Culprit::PathToVoters => "path_to_voters",
        Culprit::FullLink => "full_link",
        Culprit::Backlog => "backlog",
        Culprit::Connection => "connection",
        Culprit::PathToReplica(_) => "path_to_replica",
        Culprit::Replica(_) => "replica",
    }
}

/// What `holdfast status` says of a master whose writes are slow: the problem, and its remedy.
pub fn slow_writes_problem(node: &Node) -> Option<(String, String)> {
    let cluster = node.cluster.as_ref()?;
    let SlowWrites { culprit, percent } = cluster.slow_writes()?;
    let address_of = |replica| {
        let view = cluster.view();
        let address = &view.node(replica)?.record.address;
        Some(address_text(&address.ip, address.port))
    };
    let cause = match culprit {
        Culprit::OwnProcess => "this master's process is stalled".to_owned(),
        Culprit::OwnDisk => "this master's disk is stalled".to_owned(),
        Culprit::OwnLink => "its own network loses or delays large packets".to_owned(),
        Culprit::NewConnections => "new connections of this node fail, or lose large packets".to_owned(),
        Culprit::PathToVoters => {
            "no replica answers, and large packets do not pass between this master and the other voters"
                .to_owned()
        }
        Culprit::FullLink => {
            "its replies, many large requests, a full copy or a slot migration fill its network link"
                .to_owned()
        }
        Culprit::Backlog => "large values or migrating slots are slow to reach its replicas".to_owned(),
        Culprit::Connection => {
            "its connection to a replica is slow, although new connections are fast".to_owned()
        }
        Culprit::PathToReplica(replica) => format!(
            "the acknowledgements of {} arrive late, and the cause may be on either machine",
            address_of(replica)?
        ),
        Culprit::Replica(replica) => format!("{} acknowledges them late", address_of(replica)?),
    };
    let what = if percent == 0 {
        cause
    } else {
        format!("writes have waited for {percent} % of the last 20 s, because {cause}")
    };
    Some((what, format!("{} (docs/operations/runbook/slow.md)", culprit.remedy())))
}

/// Writes holdfast's own fields. `is_in_sync`: whether `write-ack` is `in-sync`.
fn write_in_sync(
    view: &View,
    state: &SyncState,
    is_in_sync: bool,
    mut field: impl FnMut(&str, Arguments<'_>),
) {
    let Some(me) = view.myself() else { return };
    field("write_ack", format_args!("{}", if is_in_sync { "in-sync" } else { "local" }));
    if me.replica_of.is_some() {
        field("in_sync", format_args!("{}", u8::from(me.in_sync)));
        return;
    }
    let address = |node| match view.node(node) {
        Some(node) => format!("{}:{}", node.record.address.ip, node.record.address.port),
        None => "?".to_owned(),
    };
    let waited_for = state.replicas.iter().filter(|replica| replica.waited_for);
    let parts: Vec<String> = match state.own {
        Some(own) => std::iter::once(name_of(own).to_owned())
            .chain(waited_for.map(|replica| address(replica.node)))
            .collect(),
        None => vec!["who_leads".to_owned()],
    };
    field("write_waits_for", format_args!("{}", parts.join(",")));
    field("waited_for_disk_ms", format_args!("{}", state.waited_for_disk_ms));
    for (index, replica) in state.replicas.iter().enumerate() {
        let (ip, port) = view
            .node(replica.node)
            .map_or(("?", 0), |node| (node.record.address.ip.as_str(), node.record.address.port));
        let why = replica.absent.map_or(String::new(), |(why, since_ms)| {
            format!(",why={},since={}", why.name(), since_ms / 1000)
        });
        field(
            &format!("sync_replica{index}"),
            format_args!(
                "id={},ip={ip},port={port},in_sync={},link={},owes_bytes={},owes_ms={},waited_ms={}{why}",
                replica.node,
                match (replica.in_sync, replica.waited_for) {
                    (true, _) => "yes",
                    (false, true) => "joining",
                    (false, false) => "no",
                },
                link_name(replica.link),
                replica.owes_bytes,
                replica.owes_ms,
                replica.waited_ms,
            ),
        );
    }
}

fn name_of(own: OwnPart) -> &'static str {
    match own {
        OwnPart::Log => "own_log",
        OwnPart::Disk => "own_disk",
    }
}

fn link_name(link: LinkState) -> &'static str {
    match link {
        LinkState::Streaming => "up",
        LinkState::Copying => "full_copy",
        LinkState::Connecting => "down",
    }
}
