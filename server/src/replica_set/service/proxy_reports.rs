//! Admits the connections of proxies, and tells each proxy where the master is.

use std::sync::Arc;

use holdfast_cluster::gossip::view::View;
use holdfast_ids::{FormatLevel, UPGRADE_UNFINISHED};
use holdfast_net::links::connect::BusConnection;
use holdfast_net::wire::body;

use crate::client::forwarding::route_report::{
    REPORT_PERIOD_MS, ReportedMember, ReportedSettings, Role, RouteReport,
};
use crate::cluster::route;
use crate::config::TlsAuthClients;
use crate::config::file_limit::OWN_FILES;
use crate::net::worker::ProxyConnection;
use crate::node::Node;
use crate::node::service_state::ServiceTarget;
use crate::platform;

/// A proxy that does not take a report within this time is disconnected, ms.
const SEND_MS_MAX: u64 = 10_000;
/// A script is reported as long when it has run for this time, ms.
const LONG_SCRIPT_MS: u64 = 100;

/// Counts a proxy's new connection. Returns `None` if the member has no room for it. Like a client, a proxy
/// must leave the file descriptors that the log needs.
pub fn admit_proxy(node: &Node, connection: BusConnection) -> Option<ProxyConnection> {
    let socket = connection.writer.stream().socket();
    let (address, local_address) = (socket.peer_addr().ok()?, socket.local_addr().ok()?);
    let counted = node.proxies.count(address.ip(), connection.kind(), node.config.snapshot().maxclients);
    let Some(counted) = counted.filter(|_| platform::link_leaves_room_for(socket, OWN_FILES)) else {
        node.stats.rejected_connections.add(1);
        tracing::debug!(%address, "rejecting a proxy, because too many are connected");
        return None;
    };
    Some(ProxyConnection { connection, address, local_address, counted })
}

/// Why this member takes no clients from proxies now, and what to do about it.
pub(super) fn refusal(node: &Node, view: &View) -> Option<String> {
    let config = node.config.snapshot();
    if view.registry.format_level < FormatLevel::PROXIES {
        Some(format!("the members accept no proxy: {UPGRADE_UNFINISHED}"))
    } else if config.tls_port != 0 && config.tls_auth_clients == TlsAuthClients::Yes {
        Some(
            "the members accept no proxy, because they require a certificate from each client: set \
             tls-auth-clients to optional, or connect to service-port"
                .to_owned(),
        )
    } else {
        None
    }
}

/// Sends reports until the proxy disconnects. This runs on the thread of the bus, so the reports continue
/// while the workers run long commands.
pub async fn report_to_proxy(node: Arc<Node>, proxy: ProxyConnection) -> Option<()> {
    let ProxyConnection {
        connection: BusConnection { mut reader, mut writer, .. }, counted: _counted, ..
    } = proxy;
    let set = node.replica_set()?;
    let mut service_route = node.service.service_route.subscribe();
    reader.limit_bodies(0);
    loop {
        let target = service_route.borrow_and_update().target;
        let report = body::encode(&report(&node, &set.view(), target)).ok()?;
        platform::within_ms(SEND_MS_MAX, writer.send(&report)).await?.ok()?;
        tokio::select! {
            biased;
            // A proxy sends nothing, so any input ends the connection.
            _ = reader.next() => return None,
            changed = service_route.changed() => changed.ok()?,
            () = platform::sleep_ms(REPORT_PERIOD_MS) => {}
        }
    }
}

fn report(node: &Node, view: &View, target: ServiceTarget) -> RouteReport {
    let shard = route::route_of_set(&view.routes);
    let known_epoch = shard.map(|shard| shard.epoch).unwrap_or_default();
    let (epoch, role) = match (refusal(node, view), target) {
        (Some(why), _) => (known_epoch, Role::Refusing(why)),
        _ if shard.is_some_and(|shard| shard.electing) => (known_epoch, Role::Electing),
        (_, ServiceTarget::To(master, epoch)) if master == view.routes.me => (epoch, Role::Master),
        (_, ServiceTarget::To(_, epoch)) => (epoch, Role::Follower),
        (_, ServiceTarget::Waiting) => (known_epoch, Role::Follower),
        (_, ServiceTarget::Closed(why)) => (known_epoch, Role::Unavailable(why.to_owned())),
    };
    let members =
        view.nodes.iter().map(|member| &member.record).filter(|record| !record.address.ip.is_empty());
    let members = members.map(|record| ReportedMember {
        id: record.id,
        host: record.address.ip.clone(),
        port: record.address.bus_port,
        is_successor: shard.is_some_and(|shard| shard.successor == Some(record.id)),
    });
    let (config, now_ms) = (node.config.snapshot(), platform::monotonic_ms());
    let script_ms = node.lua.scripts.longest_running_ms(now_ms);
    RouteReport {
        cluster: view.registry.cluster,
        epoch: epoch.0,
        role,
        members: members.collect(),
        is_busy: node.service.worker_beats.is_any_busy(now_ms),
        long_script: (script_ms >= LONG_SCRIPT_MS).then(|| now_ms - script_ms),
        settings: ReportedSettings::of(&config),
    }
}
