//! Whether a node serves its part of the cluster. systemd and `/readyz` both ask this.

use holdfast_cluster::gossip::view::{DownReason, Health, View};

use super::Node;
use crate::config::WriteAck;

/// What this node waits for before it serves its part of the cluster; `None`: it serves. Assumes that its
/// ports are open and its data are loaded.
pub fn why_not_serving(node: &Node) -> Option<&'static str> {
    let cluster = node.cluster.as_ref()?;
    let state = RoleState {
        is_open: node.store.slots().are_open_to_commands(),
        link_is_up: cluster.master_link().is_some_and(|link| link.state.is_up()),
        is_damaged: node.store.is_damaged(),
        counts_in_sync: node.config.snapshot().write_ack == WriteAck::InSync,
    };
    why_not_in_role(&cluster.view(), state)
}

struct RoleState {
    is_open: bool,
    is_damaged: bool,
    link_is_up: bool,
    counts_in_sync: bool,
}

/// A master must have begun its role. A replica must be able to take over, if there is a master to follow: an
/// operator who waits for this node to be ready may stop its master next.
fn why_not_in_role(view: &View, state: RoleState) -> Option<&'static str> {
    match view.routes.why_not_serving() {
        Some(DownReason::NotJoined) => return Some("waiting to join the cluster"),
        Some(DownReason::Minority) => return Some("waiting for a majority of the voters"),
        Some(DownReason::CatchingUp) => return Some("catching up with the metadata group"),
        Some(DownReason::NoLease) => return Some("waiting for the voters to let it serve"),
        Some(DownReason::Copy) => {
            return Some("this is a copy of a running node's directory, and serves nothing");
        }
        Some(DownReason::SlotUnassigned | DownReason::SlotFailed) | None => {}
    }
    let Some(me) = view.myself() else { return Some("waiting to join the cluster") };
    if state.is_damaged {
        return Some(match me.replica_of {
            None => "its slot images are damaged: waiting for an in-sync member to become master",
            Some(_) => "its slot images are damaged: waiting to copy everything from its master",
        });
    }
    match me.replica_of {
        None if !state.is_open => Some("a master that waits until its role is confirmed: start its replicas"),
        None => None,
        Some(master) => {
            let is_well = view.node(master).is_some_and(|node| node.liveness.health == Health::Fine);
            if is_well && !state.link_is_up {
                Some("a replica that waits for its master's log")
            } else if is_well && state.counts_in_sync && !me.in_sync {
                Some("a replica that catches up")
            } else {
                None
            }
        }
    }
}
