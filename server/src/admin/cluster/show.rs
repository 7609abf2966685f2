//! CLUSTER subcommands that only read, in Redis's formats.

use std::collections::BTreeSet;
use std::fmt::Write as _;

use holdfast_cluster::gossip::view::{Health, NodeView, ShardView, View};
use holdfast_cluster::registry::change::{NodeAddress, SetMember};
use holdfast_commands::context::CommandResult;
use holdfast_ids::{Lsn, NodeId};
use holdfast_protocol::command_table::arguments::{integer, slot_number};
use holdfast_protocol::command_table::errors::CommandError;
use holdfast_protocol::resp::{Protocol, ReplyWriter};
use holdfast_replication::Handle;

use crate::admin::context::NodeContext;
use crate::cluster::route::endpoint;
use crate::config::{Config, EndpointType, WriteAck};

/// CLUSTER INFO
pub fn info(view: &View, handle: &Handle) -> String {
    let stats = &view.stats;
    let voting = handle.voting();
    let state = if view.routes.down.is_none() { "ok" } else { "fail" };
    let mut text = String::new();
    let mut field = |name: &str, value: &dyn std::fmt::Display| {
        write!(text, "{name}:{value}\r\n").expect("writing to a String cannot fail");
    };
    field("cluster_state", &state);
    field("cluster_slots_assigned", &stats.slots_assigned);
    field("cluster_slots_ok", &stats.slots_ok);
    field("cluster_slots_pfail", &stats.slots_pfail);
    field("cluster_slots_fail", &stats.slots_fail);
    field("cluster_known_nodes", &view.nodes.len());
    field("cluster_size", &stats.size);
    field("cluster_current_epoch", &view.registry.current_epoch);
    field("cluster_my_epoch", &stats.my_epoch);
    for (kind, count) in stats.sent.by_name() {
        field(&format!("cluster_stats_messages_{kind}_sent"), &count);
    }
    field("cluster_stats_messages_sent", &stats.sent.total());
    for (kind, count) in stats.received.by_name() {
        field(&format!("cluster_stats_messages_{kind}_received"), &count);
    }
    field("cluster_stats_messages_received", &stats.received.total());
    field("total_cluster_links_buffer_limit_exceeded", &0);
    // Unlike Redis, holdfast reports why it is not serving, even while it only delays requests.
    if let Some(down) = view.routes.why_not_serving() {
        field("cluster_down_reason", &down.name());
    }
    field("cluster_refused_nodes", &handle.refused_nodes());
    field("cluster_nodes_with_old_secret", &handle.nodes_with_old_secret());
    if let Some(leader) = view.leader {
        field("cluster_metadata_leader", &leader);
    }
    let voters: Vec<&NodeView> = view.nodes.iter().filter(|node| voting.contains(&node.record.id)).collect();
    let zones: BTreeSet<&str> = voters.iter().map(|node| node.record.zone.0.as_str()).collect();
    let ids: Vec<String> = voters.iter().map(|node| node.record.id.to_string()).collect();
    field("cluster_metadata_voters", &ids.join(","));
    field("cluster_metadata_voter_zones", &zones.len());
    // Until Raft's set of voters and the registry's set of voters agree, a failover needs a majority of both
    // sets.
    let are_moving = *voting != view.registry.voters || !view.registry.former_voters.is_empty();
    field("cluster_votes_moving", &u8::from(are_moving));
    if let Some(myself) = view.nodes.iter().find(|node| node.myself) {
        field("cluster_my_zone", &myself.record.zone.0);
        field("cluster_can_vote", &u8::from(!myself.liveness.cannot_vote));
    }
    for (name, list) in crate::health::zones::lists(&view.registry) {
        field(name, &list);
    }
    let obstacle = |node: &NodeView| Some(format!("{}={}", node.record.id, node.liveness.obstacle?.name()));
    let obstacles = Vec::from_iter(view.nodes.iter().filter_map(obstacle));
    if !obstacles.is_empty() {
        field("cluster_join_obstacles", &obstacles.join(","));
    }
    if let Some(name) = view.registry.set_name() {
        field("cluster_replica_set", &name);
        field("cluster_service_addresses", &addresses(&view.nodes, |member| member.service_port));
        field("cluster_my_service_address", &addresses(view.myself(), |member| member.service_port));
        field("cluster_sentinel_addresses", &addresses(&view.nodes, |member| member.sentinel_port));
    }
    text
}

/// `host:port,…` of the members of a replica set that have this kind of port.
fn addresses<'v>(nodes: impl IntoIterator<Item = &'v NodeView>, port_of: fn(&SetMember) -> u16) -> String {
    let of_node = |node: &NodeView| {
        let address = &node.record.address;
        let port = address.replica_set.as_ref().map(port_of).filter(|port| *port != 0)?;
        let host = if address.hostname.is_empty() { &address.ip } else { &address.hostname };
        Some(NodeAddress { ip: host.clone(), port, ..NodeAddress::default() }.shown())
    };
    let all: BTreeSet<String> = nodes.into_iter().filter_map(of_node).collect();
    Vec::from_iter(all).join(",")
}

/// CLUSTER NODES: `id ip:port@bus[,hostname] flags master ping-sent pong-recv config-epoch link-state slot
/// …`. `migration_states` lists this node's importing and migrating slots.
pub fn nodes(view: &View, now_ms: u64, migration_states: &[String]) -> String {
    let line = |node: &NodeView| {
        let migration_states = if node.myself { migration_states } else { &[] };
        let migration_states: String =
            migration_states.iter().map(|migration_state| format!(" {migration_state}")).collect();
        format!("{}{migration_states}\n", node_line(view, node, now_ms))
    };
    view.nodes.iter().map(line).collect()
}

/// One line of CLUSTER NODES, without its line end.
pub fn node_line(view: &View, node: &NodeView, now_ms: u64) -> String {
    let address = &node.record.address;
    let hostname = if address.hostname.is_empty() { String::new() } else { format!(",{}", address.hostname) };
    let master = node.replica_of.map_or("-".to_owned(), |master| master.to_string());
    // The view's times are those of the cluster core's clock. Clients expect wall-clock time.
    let wall = |core_ms: u64| {
        if core_ms == 0 { 0 } else { now_ms.saturating_sub(view.taken_ms.saturating_sub(core_ms)) }
    };
    let mut line = format!(
        "{} {}:{}@{}{hostname} {} {master} {} {} {} {}",
        node.record.id,
        address.ip,
        address.port,
        address.bus_port,
        flags(view, node),
        wall(node.liveness.ping_sent_ms),
        wall(node.liveness.pong_received_ms),
        node.config_epoch,
        if node.myself || node.liveness.connected { "connected" } else { "disconnected" },
    );
    for range in &node.slots {
        line.push(' ');
        line.push_str(&range.to_string());
    }
    line
}

fn flags(view: &View, node: &NodeView) -> String {
    let mut flags = Vec::new();
    if node.myself {
        flags.push("myself");
    }
    flags.push(if node.replica_of.is_some() { "slave" } else { "master" });
    match node.liveness.health {
        Health::Fine => {}
        Health::Suspected => flags.push("fail?"),
        Health::Failed => flags.push("fail"),
    }
    if node.record.no_failover {
        flags.push("nofailover");
    }
    // The remaining flags are holdfast's own. Clients only look for the flags that they know.
    if node.replica_of.is_some() && node.in_sync {
        flags.push("insync");
    }
    if node.record.address.is_witness() {
        flags.push("witness");
    }
    if view.registry.is_drained(node.record.id) {
        flags.push("drained");
    }
    flags.join(",")
}

/// CLUSTER SLOTS. The ranges are sorted by slot, as in Redis, because some clients take the first entry as
/// their default node.
pub fn slots(view: &View, reply: &mut ReplyWriter<'_>, preferred: EndpointType) {
    // A shard can have thousands of ranges, so its members are encoded only once.
    let members: Vec<EncodedMembers> = view
        .shards
        .iter()
        .map(|shard| EncodedMembers::of(view, shard, reply.protocol(), preferred))
        .collect();
    let mut ranges = Vec::new();
    for (shard, members) in view.shards.iter().zip(&members) {
        ranges.extend(shard.slots.iter().map(|range| (*range, members)));
    }
    ranges.sort_unstable_by_key(|(range, _)| range.first);
    reply.array(ranges.len());
    for (range, members) in ranges {
        reply.array(2 + members.count);
        reply.integer(i64::from(range.first.number()));
        reply.integer(i64::from(range.last.number()));
        reply.raw(&members.bytes);
    }
}

/// The nodes that CLUSTER SLOTS lists for each range of one shard: the master, and the replicas that have not
/// failed.
struct EncodedMembers {
    count: usize,
    bytes: Vec<u8>,
}

impl EncodedMembers {
    fn of(view: &View, shard: &ShardView, protocol: Protocol, preferred: EndpointType) -> Self {
        let members: Vec<&NodeView> = shard
            .members
            .iter()
            .map(|&index| &view.nodes[index])
            .filter(|node| node.replica_of.is_none() || node.liveness.health != Health::Failed)
            .collect();
        let mut bytes = Vec::new();
        let mut reply = ReplyWriter::new(&mut bytes, protocol);
        for node in &members {
            let address = &node.record.address;
            reply.array(4);
            match preferred {
                EndpointType::UnknownEndpoint => reply.null(),
                _ => reply.bulk(endpoint(address, preferred).as_bytes()),
            }
            reply.integer(i64::from(address.port));
            reply.bulk(node.record.id.to_string().as_bytes());
            let has_ip = preferred != EndpointType::Ip;
            let has_hostname = preferred != EndpointType::Hostname && !address.hostname.is_empty();
            reply.map(usize::from(has_ip) + usize::from(has_hostname));
            if has_ip {
                reply.bulk(b"ip");
                reply.bulk(address.ip.as_bytes());
            }
            if has_hostname {
                reply.bulk(b"hostname");
                reply.bulk(address.hostname.as_bytes());
            }
        }
        Self { count: members.len(), bytes }
    }
}

/// CLUSTER SHARDS. `written_lsn` is this node's offset; the offsets of other nodes come from gossip. If
/// acknowledgements wait for the in-sync set, a replica outside the set is shown as `loading`, which is
/// Redis's word for a replica without its master's data. holdfast has no field of its own here, because some
/// clients refuse unknown fields.
pub fn shards(view: &View, reply: &mut ReplyWriter<'_>, written_lsn: Lsn, config: &Config) {
    reply.array(view.shards.len());
    for shard in &view.shards {
        reply.map(2);
        reply.bulk(b"slots");
        reply.array(shard.slots.len() * 2);
        for range in &shard.slots {
            reply.integer(i64::from(range.first.number()));
            reply.integer(i64::from(range.last.number()));
        }
        reply.bulk(b"nodes");
        reply.array(shard.members.len());
        for &index in &shard.members {
            shard_member(&view.nodes[index], reply, written_lsn, config);
        }
    }
}

fn shard_member(node: &NodeView, reply: &mut ReplyWriter<'_>, my_written_lsn: Lsn, config: &Config) {
    let address = &node.record.address;
    let reported_lsn = node.liveness.positions.map(|positions| positions.written.lsn);
    let offset = if node.myself { Some(my_written_lsn) } else { reported_lsn };
    let has_hostname = !address.hostname.is_empty();
    reply.map(7 + usize::from(has_hostname));
    reply.bulk(b"id");
    reply.bulk(node.record.id.to_string().as_bytes());
    reply.bulk(b"port");
    reply.integer(i64::from(address.port));
    reply.bulk(b"ip");
    reply.bulk(address.ip.as_bytes());
    reply.bulk(b"endpoint");
    reply.bulk(endpoint(address, config.cluster_preferred_endpoint_type).as_bytes());
    if has_hostname {
        reply.bulk(b"hostname");
        reply.bulk(address.hostname.as_bytes());
    }
    reply.bulk(b"role");
    reply.bulk(if node.replica_of.is_some() { b"replica" } else { b"master" });
    reply.bulk(b"replication-offset");
    reply.integer(offset.unwrap_or_default().0 as i64);
    reply.bulk(b"health");
    let is_behind = node.replica_of.is_some() && config.write_ack == WriteAck::InSync && !node.in_sync;
    reply.bulk(match node.liveness.health {
        Health::Failed => b"fail".as_slice(),
        Health::Fine | Health::Suspected if is_behind => b"loading",
        Health::Fine | Health::Suspected => b"online",
    });
}

/// The id of this node's shard.
pub fn my_shard(view: &View) -> String {
    view.myself().map(|node| node.record.shard.to_string()).unwrap_or_default()
}

/// Reads a node's id that a client has sent.
///
/// # Errors
/// When the text is not an id, or no known node has it.
pub fn known_node(view: &View, word: &[u8]) -> CommandResult<NodeId> {
    let text = String::from_utf8_lossy(word);
    text.parse()
        .ok()
        .filter(|&id| view.node(id).is_some())
        .ok_or_else(|| CommandError::Text(format!("ERR Unknown node {text}").into()))
}

/// CLUSTER REPLICAS node-id
pub fn replicas(context: &mut NodeContext<'_, '_, '_>, view: &View, node: &[u8]) -> CommandResult {
    let node = known_node(view, node)?;
    if view.node(node).is_some_and(|node| node.replica_of.is_some()) {
        return Err(CommandError::Text("ERR The specified node is not a master".into()));
    }
    let now_ms = context.call.data.now_ms();
    let lines: Vec<String> = view.replicas_of(node).map(|replica| node_line(view, replica, now_ms)).collect();
    context.call.reply.array(lines.len());
    lines.iter().for_each(|line| context.call.reply.bulk(line.as_bytes()));
    Ok(())
}

/// CLUSTER GETKEYSINSLOT slot count. A slot that is queued for migration is shown as empty, because tools
/// send MIGRATE until they find no key.
pub fn keys_in_slot(
    context: &mut NodeContext<'_, '_, '_>,
    handle: &Handle,
    slot: &[u8],
    count: &[u8],
) -> CommandResult {
    let slot = slot_number(slot)?;
    let count = match integer(count) {
        Ok(count) if count >= 0 => count as usize,
        _ => return Err(CommandError::Text("ERR Invalid number of keys".into())),
    };
    if handle.with_queue(|queue| queue.all().contains_key(&slot) && !queue.is_failing()) {
        context.call.reply.array(0);
        return Ok(());
    }
    let mut keys: Vec<Box<[u8]>> = Vec::new();
    context.call.data.visit(slot, |keyspace| {
        keyspace.for_each_key(|stored| {
            let key = stored.key();
            if keys.len() < count {
                keys.push(key.into());
            }
        });
    });
    context.call.reply.array(keys.len());
    keys.iter().for_each(|key| context.call.reply.bulk(key));
    Ok(())
}

/// CLUSTER LINKS
pub fn links(handle: &holdfast_replication::Handle, reply: &mut ReplyWriter<'_>) {
    let mut links = handle.links();
    // Clients expect the two links of a node side by side, the outgoing one first.
    links.sort_by_key(|link| (link.node, !link.outgoing));
    reply.array(links.len());
    for link in links {
        reply.map(6);
        reply.bulk(b"direction");
        reply.bulk(if link.outgoing { b"to" } else { b"from" });
        reply.bulk(b"node");
        reply.bulk(link.node.to_string().as_bytes());
        reply.bulk(b"create-time");
        reply.integer(link.created_at_ms as i64);
        reply.bulk(b"events");
        reply.bulk(if link.outgoing { b"rw" } else { b"r" });
        reply.bulk(b"send-buffer-allocated");
        reply.integer(link.send_buffer_bytes as i64);
        reply.bulk(b"send-buffer-used");
        reply.integer(link.send_buffer_bytes as i64);
    }
}
