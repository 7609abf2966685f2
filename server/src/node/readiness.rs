//! Whether a node serves its part of the cluster. systemd and `/readyz` both ask this.

use std::sync::atomic::Ordering::Relaxed;

use holdfast_cluster::gossip::view::{DownReason, Health, View};
use holdfast_cluster::{Liveness, Obstacle};
use holdfast_replication::Handle;

use super::Node;
use super::failover_grace::{ShardMastership, Wait};
use crate::config::WriteAck;
use crate::platform;

/// What this node waits for before it serves its part of the cluster, or `None` if it serves. Assumes that
/// the node's ports are open and its data are loaded.
pub fn why_not_serving(node: &Node) -> Option<&'static str> {
    let cluster = node.cluster.as_ref()?;
    // Lock first, so that no caller notes an older state after a newer one.
    let mut grace = node.readiness.failover_grace.lock();
    let view = cluster.view();
    let mastership = view.registry.shard_of(view.routes.me).map(|(_, shard_config)| ShardMastership {
        epoch: shard_config.epoch,
        is_changing: shard_config.pending.is_some(),
        node_timeout_ms: node.config.snapshot().cluster_node_timeout,
    });
    let wait = match present_wait(node, cluster, &view) {
        wait @ Some(Wait::Other(_)) => wait,
        // This reason takes precedence, because a load balancer may accept a replica that is only catching
        // up.
        wait => why_not_forwarding(node).map(Wait::Other).or(wait),
    };
    grace.judge(platform::monotonic_ms(), mastership.unwrap_or_default(), wait).map(Wait::text)
}

/// Why this member cannot forward the clients of its `service-port`, although the master serves other
/// members.
pub fn why_not_forwarding(node: &Node) -> Option<&'static str> {
    node.service.why_not_forwarding().filter(|_| node.config.snapshot().service_port != 0)
}

fn present_wait(node: &Node, cluster: &Handle, view: &View) -> Option<Wait> {
    let config = node.config.snapshot();
    let me = view.myself();
    // An empty node cannot tell a cluster that does not exist yet from one that does not answer.
    if config.cluster_auto_join && view.stats.slots_assigned == 0 {
        return Some(Wait::Other(match me.and_then(|me| me.liveness.obstacle) {
            Some(Obstacle::NoAnswer) | None => {
                "this node is empty, and waiting for a cluster: start the other members, or form a new one \
                 with holdfast cluster create"
            }
            Some(_) => "this node is empty, and not admitted to the cluster yet: holdfast status says why",
        }));
    }
    let link = cluster.master_link().filter(|link| link.state.is_up());
    let of_master = me.and_then(|me| view.node(me.replica_of?)?.liveness.positions);
    if link.as_ref().zip(of_master).is_some_and(|(link, master)| link.applied_lsn >= master.written.lsn) {
        node.readiness.has_reached_master.store(true, Relaxed);
    }
    // Being in the in-sync set is not enough: the set may still name a member that has lost the end of its
    // log, or that runs on an older copy of its directory.
    let is_outdated = me.and_then(|me| me.liveness.positions).is_some_and(|own| own.outdated);
    let state = RoleState {
        is_open: node.store.slots().are_open_to_commands(),
        link_is_up: link.is_some(),
        is_damaged: node.store.is_damaged(),
        has_data: node.store.is_complete() && node.store.directory().is_log_complete() && !is_outdated,
        is_in_sync: if config.write_ack == WriteAck::InSync {
            me.is_some_and(|me| me.in_sync)
        } else {
            node.readiness.has_reached_master.load(Relaxed)
        },
    };
    why_not_in_role(view, state).or_else(|| {
        is_replacing(view).then_some(Wait::Other(
            "this node is waiting until the member that it replaces is removed from the cluster",
        ))
    })
}

/// Whether the lost member that this node has replaced is still registered. That member may still have its
/// vote, so the loss of one more disk could cost the majority.
fn is_replacing(view: &View) -> bool {
    let answers = |member: Liveness| member.health == Health::Fine && member.pong_received_ms > 0;
    let replaced = view.registry.replacements.iter().filter(|(_, new)| **new == view.routes.me);
    replaced.filter_map(|(old, _)| view.node(*old)).any(|old| !answers(old.liveness))
}

struct RoleState {
    is_open: bool,
    is_damaged: bool,
    link_is_up: bool,
    has_data: bool,
    is_in_sync: bool,
}

/// What this node waits for before it can fulfil its role. A master must be accepting commands. A replica
/// must be able to take over as master, because an operator who waits for this node to be ready may stop its
/// master next, and replace that machine's disk.
fn why_not_in_role(view: &View, state: RoleState) -> Option<Wait> {
    let other = |text| Some(Wait::Other(text));
    let for_role = |text| if state.has_data { Some(Wait::Role(text)) } else { other(text) };
    match view.routes.why_not_serving() {
        Some(DownReason::NotJoined) => return other("waiting to join the cluster"),
        Some(DownReason::Minority) => return other("waiting for a majority of the voters"),
        Some(DownReason::CatchingUp) => return other("catching up with the metadata group"),
        Some(DownReason::NoLease) => return for_role("waiting for the voters to let this node serve"),
        Some(DownReason::Copy) => {
            return other(
                "this node runs on a copy of a running node's directory, and therefore does not serve \
                 clients",
            );
        }
        Some(DownReason::SlotUnassigned | DownReason::SlotFailed) | None => {}
    }
    let Some(me) = view.myself() else { return other("waiting to join the cluster") };
    if state.is_damaged {
        return other(match me.replica_of {
            None => {
                "this node's slot snapshots are damaged or outdated: waiting for an in-sync member to \
                 become master"
            }
            Some(_) => {
                "this node's slot snapshots are damaged or outdated: waiting to copy everything from its \
                 master"
            }
        });
    }
    let is_idle = me.slots.is_empty() && view.stats.slots_assigned > 0 && !me.record.address.is_witness();
    match me.replica_of {
        None if is_idle && me.record.address.replica_set.is_some() => {
            other("this node is empty, and not a replica yet: add this node with holdfast cluster add")
        }
        None if !state.is_open => {
            for_role("this node is a master that waits until its role is confirmed: start its replicas")
        }
        None => None,
        Some(master) => {
            // HAProxy matches the beginning of two of these texts (`frozen_texts`).
            const NO_LINK: &str = "a replica that waits for its master's log";
            let is_well = view.node(master).is_some_and(|node| node.liveness.health == Health::Fine);
            match (is_well, state.has_data && state.is_in_sync) {
                (true, true) if !state.link_is_up => Some(Wait::Link(NO_LINK)),
                (true, false) if !state.link_is_up => for_role(NO_LINK),
                (true, false) => for_role("a replica that catches up with its master"),
                (false, false) => {
                    other("this node is a replica that is not in sync, and whose master does not answer")
                }
                (_, true) => None,
            }
        }
    }
}
