//! Follows the registry to set the target of `service-port`, and to move or close sessions.
//!
//! | what this member sees | new connections | sessions |
//! |---|---|---|
//! | another epoch, after a handover | go to the new master | move |
//! | an election, or a master that does not answer | wait | are resumed on the next master |
//! | no majority, or no master for a long time | are refused | are closed |
//! | it stops | are refused | are closed between two commands, outside a transaction |

use std::sync::Arc;
use std::sync::atomic::Ordering;

use holdfast_cluster::gossip::view::{DownReason, Health, ShardRoute, View};
use holdfast_ids::{Epoch, NodeId};
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::client::ELECTION_MS_MAX;
use super::succession::{self, MOVE_MS_MAX};
use super::{dotnet, hosting};
use crate::client::clients::{ClientInfo, Clients};
use crate::cluster::route;
use crate::node::Node;
use crate::node::service_state::{ServiceRoute, ServiceTarget};
use crate::platform;
use crate::platform::sabotage::{self, Switch};

/// If only this member cannot reach the master, this member closes its `service-port` after this many ms. If
/// no member reaches the master, the master is declared failed before then.
const SUSPECTED_MS_MAX: u64 = 2000;
/// A new master waits for its predecessor's scripts and subscribers, and for `min-replicas-to-write`, until
/// no session has arrived for this many ms.
const ARRIVAL_MS_MAX: u64 = 1000;
/// The new master waits this much longer for each missing subscriber, because a busy member recalls thousands
/// of sessions before it forwards the first one.
const MS_PER_SUBSCRIBER: u64 = 5;
/// A stopping member waits this long for its clients' last popped jobs, and then as long again for their last
/// replies.
const STOP_MS_MAX: u64 = 5000;
/// A stopping member closes a connection after it has been idle for this time. Some applications, such as
/// RQ's workers, exit if the connection closes between the commands of one job. If it closes while they are
/// idle or blocked, they reconnect.
const QUIET_MS: u64 = 200;
/// The required idle time is halved at this interval, so a busy client is closed in one of its longest
/// pauses.
const QUIET_HALVING_MS: u64 = 400;
/// A stopping member waits this long for sessions that are moving, and as long again for connections to go
/// idle.
const QUIET_TIMEOUT_MS: u64 = 2000;
/// After waiting for idle connections, a stopping member waits this long for transactions to end. JuiceFS
/// stalls for half a minute if its connection is closed between WATCH and EXEC.
const TRANSACTION_MS_MAX: u64 = 2000;
/// Confirmations are sent again after this many ms. A new master keeps unconfirmed jobs for at least 3 s.
const REPEAT_AFTER_MS: u64 = 1000;
/// Interval between two checks of a time limit.
const CHECK_PERIOD_MS: u64 = 100;

/// Runs as long as the node does. Does nothing outside a replica set.
pub async fn watch_master(node: Arc<Node>) {
    let Some(set) = node.replica_set() else { return };
    let mut views = set.view_changes();
    let mut watch = Watch {
        node: node.clone(),
        lacking_since_ms: None,
        briefing: JoinSet::new(),
        opening: JoinSet::new(),
    };
    loop {
        // Apply the stored settings before a new master runs commands.
        node.follow_shared_settings();
        watch.follow(&set.view());
        let is_waiting = node.service.service_route.borrow().target == ServiceTarget::Waiting;
        tokio::select! {
            biased;
            changed = views.changed() => if changed.is_err() { return },
            () = platform::sleep_ms(CHECK_PERIOD_MS), if is_waiting => {}
        }
    }
}

struct Watch {
    node: Arc<Node>,
    /// When this member lost its master, in ms on the monotonic clock. `None` while it has one.
    lacking_since_ms: Option<u64>,
    /// The task that tells the successor in the latest handover which scripts and sessions to expect.
    briefing: JoinSet<()>,
    /// The tasks of a new master. One waits for the previous master's sessions before it serves requests.
    opening: JoinSet<()>,
}

impl Watch {
    fn follow(&mut self, view: &View) {
        let node = self.node.clone();
        let me = view.routes.me;
        let shard = route::route_of_set(&view.routes);
        let silent = view.nodes.iter().filter(|member| member.liveness.health != Health::Fine);
        let silent: Vec<NodeId> = silent.map(|member| member.record.id).collect();
        let target = self.target(view.routes.down, shard, &silent);
        let mut service_route =
            ServiceRoute { target, successor: shard.and_then(|shard| shard.successor), silent };
        let mut before = None;
        node.service.service_route.send_if_modified(|known| {
            if known.target == ServiceTarget::STOPPING {
                service_route.target = ServiceTarget::STOPPING;
            }
            before = (*known != service_route).then(|| std::mem::replace(known, service_route.clone()));
            before.is_some()
        });
        let (Some(before), Some(shard)) = (before, shard) else { return };
        if let Some((successor, epoch)) = to_brief(me, &before, shard.master, shard.epoch, shard.successor) {
            self.briefing = JoinSet::new();
            platform::spawn_in(&mut self.briefing, succession::brief(node.clone(), successor, epoch));
        } else if let (None, Some(_)) = (service_route.successor, before.successor)
            && service_route.target == before.target
            && service_route.target != ServiceTarget::STOPPING
        {
            // The handover was abandoned.
            self.briefing = JoinSet::new();
            node.service.arrivals.announce(None);
        }
        if service_route.target != before.target {
            self.opening = JoinSet::new();
            change_target(&node, before.target, service_route.target, shard, &mut self.opening);
        }
    }

    fn target(
        &mut self,
        down: Option<DownReason>,
        shard: Option<&ShardRoute>,
        silent: &[NodeId],
    ) -> ServiceTarget {
        use DownReason::{CatchingUp, Copy, Minority, NoLease, NotJoined, SlotFailed, SlotUnassigned};
        let since_ms = self.lacking_since_ms.take();
        let shard = match (down, shard) {
            (Some(Minority), _) => return ServiceTarget::Closed("most members do not answer"),
            (Some(Copy), _) => {
                return ServiceTarget::Closed("this node runs on a copy of a running member's directory");
            }
            (Some(NotJoined | CatchingUp), _) => {
                return ServiceTarget::Closed("catching up with the other members");
            }
            (Some(SlotUnassigned), _) | (_, None) => {
                return ServiceTarget::Closed("the replica set is not formed yet");
            }
            (Some(NoLease | SlotFailed) | None, Some(shard)) => shard,
        };
        if !shard.electing && !silent.contains(&shard.master) {
            return ServiceTarget::To(shard.master, shard.epoch);
        }
        let now_ms = platform::monotonic_ms();
        let waited_ms = now_ms - *self.lacking_since_ms.insert(since_ms.unwrap_or(now_ms));
        match shard.electing || shard.failed {
            true if waited_ms > self.node.config.snapshot().cluster_node_timeout + ELECTION_MS_MAX => {
                ServiceTarget::Closed("the replica set has no master")
            }
            false if waited_ms > SUSPECTED_MS_MAX => ServiceTarget::MASTER_UNHEARD,
            _ => ServiceTarget::Waiting,
        }
    }
}

/// Returns the successor that `me` must inform now, and the epoch that the successor takes over from. The
/// other arguments describe the shard. A busy node may learn of a handover only when the handover is over.
fn to_brief(
    me: NodeId,
    before: &ServiceRoute,
    master: NodeId,
    epoch: Epoch,
    successor: Option<NodeId>,
) -> Option<(NodeId, Epoch)> {
    let next = match before.target {
        _ if master == me => (successor?, epoch),
        ServiceTarget::To(earlier, ended) if earlier == me => (master, ended),
        _ => return None,
    };
    (before.successor != Some(next.0)).then_some(next)
}

fn change_target(
    node: &Arc<Node>,
    before: ServiceTarget,
    target: ServiceTarget,
    shard: &ShardRoute,
    opening: &mut JoinSet<()>,
) {
    let arrivals = &node.service.arrivals;
    let epoch = shard.epoch;
    match (before, target) {
        (ServiceTarget::Closed(_), ServiceTarget::Closed(_)) => return,
        // Keep sessions of a newer epoch: another member may already know of that epoch.
        (_, ServiceTarget::Closed(why)) => {
            tracing::warn!(why, "service-port is closed");
            return disconnect(node, |of| of <= epoch);
        }
        (_, ServiceTarget::Waiting) if shard.electing => return interrupt(&node.clients, |of| of <= epoch),
        // Interrupt only the sessions of this epoch. The others wait for the next master, which may still
        // count as unresponsive if it has just restarted.
        (_, ServiceTarget::Waiting) => interrupt(&node.clients, |of| of == epoch),
        _ if shard.master != node.store.node_id() => arrivals.follow(epoch),
        (ServiceTarget::To(predecessor, _), _)
            if predecessor != shard.master && !sabotage::is_on(Switch::ArrivalsNotAwaited) =>
        {
            platform::spawn_in(opening, open_after_arrivals(node.clone(), epoch));
        }
        (ServiceTarget::To(..), _) => arrivals.open(epoch),
        (ServiceTarget::Waiting | ServiceTarget::Closed(_), _) => {
            arrivals.expect_reconnections(platform::monotonic_ms());
            arrivals.open(epoch);
        }
    }
    if matches!(target, ServiceTarget::To(..)) {
        platform::spawn_in(opening, repeat_confirmations(node.clone()));
    }
    if target == ServiceTarget::To(node.store.node_id(), epoch) {
        platform::spawn_in(opening, dotnet::announce_master(node.clone()));
    }
    if matches!(before, ServiceTarget::To(_, earlier) if earlier < epoch) {
        recall_own(&node.clients, |of| of < epoch);
        let node = node.clone();
        platform::spawn(async move {
            platform::sleep_ms(MOVE_MS_MAX).await;
            disconnect(&node, |of| of < epoch);
        });
    }
}

/// Tells the new master which jobs this member's clients have confirmed. It does so twice, because a master
/// that does not know of its election yet passes the confirmations on to its predecessor.
async fn repeat_confirmations(node: Arc<Node>) {
    node.deliveries.repeat_confirmations();
    platform::sleep_ms(REPEAT_AFTER_MS).await;
    node.deliveries.repeat_confirmations();
}

/// Disconnects each client whose session is bound to the master of an epoch for which `is_over` returns true.
fn disconnect(node: &Node, is_over: impl Fn(Epoch) -> bool) {
    let clients = node.clients.all();
    clients
        .iter()
        .filter(|client| client.service.session_epoch.epoch().is_some_and(&is_over))
        .for_each(|client| client.kill());
}

/// Ends each session that is bound to the master of an epoch for which `is_over` returns true. The session's
/// forwarder, which may be this member, then tries to resume the session on the next master.
pub fn interrupt(clients: &Clients, is_over: impl Fn(Epoch) -> bool) {
    for client in clients.all().iter().filter(|client| client.service.session_epoch.interrupt(&is_over)) {
        if client.service.is_forwarded.load(Ordering::Relaxed) { client.wake.send() } else { client.kill() }
    }
}

/// Moves sessions to the next master. This applies to the clients that are connected directly to this member,
/// and whose session is bound to an epoch for which `is_over` returns true.
pub fn recall_own(clients: &Clients, is_over: impl Fn(Epoch) -> bool) {
    let clients = clients.all();
    clients.iter().filter(|client| client.socket.get().is_some()).for_each(|client| client.recall(&is_over));
}

async fn open_after_arrivals(node: Arc<Node>, epoch: Epoch) {
    let arrivals = &node.service.arrivals;
    let complete = async {
        loop {
            let changed = arrivals.changed();
            if arrivals.are_complete() {
                break;
            }
            changed.await;
        }
        // Wait for `min-replicas-to-write`, or the first writes would get NOREPLICAS.
        let has_enough =
            || node.good_replicas(&node.config.snapshot()).is_none_or(|(good, wanted)| good >= wanted);
        platform::wait_until(1, has_enough).await;
    };
    let began_ms = platform::monotonic_ms();
    let mut complete = std::pin::pin!(complete);
    let left_ms = || {
        let quiet_at_ms = arrivals.latest_ms.load(Ordering::Relaxed).max(began_ms) + ARRIVAL_MS_MAX;
        let (arrived, announced) = arrivals.subscribers();
        let missing = announced.unwrap_or(0).saturating_sub(arrived).min(MOVE_MS_MAX);
        (quiet_at_ms + missing * MS_PER_SUBSCRIBER)
            .min(began_ms + MOVE_MS_MAX)
            .saturating_sub(platform::monotonic_ms())
    };
    while platform::within_ms(left_ms().min(CHECK_PERIOD_MS), &mut complete).await.is_none() {
        if left_ms() > 0 {
            continue;
        }
        let (subscribers, announced) = arrivals.subscribers();
        tracing::info!(
            waited_ms = platform::monotonic_ms() - began_ms,
            subscribers,
            announced,
            "this master begins to serve before all subscribers, scripts and replicas have arrived from the previous master"
        );
        arrivals.expect_reconnections(platform::monotonic_ms());
        break;
    }
    arrivals.open(epoch);
}

/// Called when the member stops: closes `service-port`, and closes each client between two commands. So every
/// request has either been answered or not run.
pub async fn close_clients(node: &Node) {
    if node.replica_set().is_some() {
        close_between_commands(&node.clients, &node.service.service_route, Some(node)).await;
    }
}

/// As [`close_clients`], when a proxy stops.
pub async fn close_clients_of_proxy(clients: &Clients, route: &watch::Sender<ServiceRoute>) {
    close_between_commands(clients, route, None).await;
}

/// `host` is the node, if this process can host sessions.
async fn close_between_commands(clients: &Clients, route: &watch::Sender<ServiceRoute>, host: Option<&Node>) {
    let of_service_port = || clients.all().into_iter().filter(|client| client.via_service_port);
    let is_moving = |client: Arc<ClientInfo>| {
        client.service.session_epoch.epoch().is_none() || client.service.session_epoch.is_recalled()
    };
    let all_moved = platform::wait_until(CHECK_PERIOD_MS / 10, || !of_service_port().any(is_moving));
    platform::within_ms(QUIET_TIMEOUT_MS, all_moved).await;
    route.send_modify(|service_route| service_route.target = ServiceTarget::STOPPING);
    // After a handover, do not close forwarded sessions: the members that forward them recall them.
    let is_to_close = |client: &Arc<ClientInfo>| {
        client.socket.get().is_some() || host.is_some_and(|node| !node.is_replica())
    };
    // When one connection of a Celery worker closes, the worker drops its other connections, and with them a
    // job that BRPOP has just delivered. So before closing any connection, withhold new jobs and leave time
    // to confirm the last ones. That time starts only when the master answers, because the master can hold a
    // job back for its replicas, and holds all requests back after a handover.
    if of_service_port().filter(is_to_close).inspect(|client| client.withhold_jobs()).count() > 0 {
        let awaits_master = |client: Arc<ClientInfo>| {
            client.service.is_forwarded.load(Ordering::Relaxed)
                && !client.service.has_last_job.load(Ordering::Acquire)
        };
        let all_have_last_job = async {
            let have_answers = || !of_service_port().filter(is_to_close).any(awaits_master);
            platform::wait_until(CHECK_PERIOD_MS / 10, have_answers).await;
            let Some(node) = host else { return };
            let is_hosted = |client: &Arc<ClientInfo>| !client.service.is_forwarded.load(Ordering::Relaxed);
            for client in of_service_port().filter(is_to_close).filter(is_hosted) {
                hosting::wait_for_last_job(node, &client).await;
            }
        };
        if platform::within_ms(STOP_MS_MAX, all_have_last_job).await.is_none() {
            tracing::warn!(
                waited_ms = STOP_MS_MAX,
                "closing clients of service-port while the master still withholds replies: a queue worker may lose a job"
            );
        }
        platform::sleep_ms(QUIET_MS).await;
    }
    let began_ms = platform::monotonic_ms();
    let all_closed = async {
        while of_service_port().next().is_some() {
            let now_ms = platform::wall_clock_ms();
            let waited_ms = platform::monotonic_ms() - began_ms;
            let quiet_ms = match waited_ms {
                0..QUIET_TIMEOUT_MS => QUIET_MS >> (waited_ms / QUIET_HALVING_MS),
                _ => 0,
            };
            for client in of_service_port() {
                let is_quiet = now_ms.abs_diff(client.last_command_at_ms.load(Ordering::Relaxed)) >= quiet_ms;
                if !is_to_close(&client) {
                    continue;
                }
                if is_quiet && !client.service.is_closing.swap(true, Ordering::SeqCst) {
                    client.wake.send();
                }
                // The master recalls a forwarded session, by its answer to `Kind::Closing`.
                let is_between_transactions = client.service.is_closing.load(Ordering::Relaxed)
                    && !client.service.is_forwarded.load(Ordering::Relaxed)
                    && !client.is_in_transaction();
                if is_between_transactions || waited_ms >= QUIET_TIMEOUT_MS + TRANSACTION_MS_MAX {
                    client.recall(|_| true);
                }
            }
            platform::sleep_ms(CHECK_PERIOD_MS / 10).await;
        }
    };
    if platform::within_ms(QUIET_TIMEOUT_MS + STOP_MS_MAX, all_closed).await.is_none() {
        let clients = of_service_port().inspect(|client| client.kill()).count();
        tracing::warn!(clients, "disconnecting clients of service-port before they have read their replies");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_master_waits_for_subscribers_as_long_as_sessions_keep_arriving() {
        let test = crate::node::testing::TestNode::standalone();
        let (arrivals, last_ms) = (&test.node.service.arrivals, platform::monotonic_ms() + 300);
        arrivals.follow(Epoch(1));
        arrivals.announce(Some(crate::client::forwarding::messages::Handover { epoch: 1, subscribers: 60 }));
        arrivals.latest_ms.store(last_ms, Ordering::Relaxed);
        crate::node::testing::block_on(open_after_arrivals(test.node.clone(), Epoch(2)));
        assert!(
            arrivals.is_open(Epoch(2))
                && platform::monotonic_ms() >= last_ms + ARRIVAL_MS_MAX + 60 * MS_PER_SUBSCRIBER
        );
    }

    #[test]
    fn a_successor_is_briefed_once_even_if_the_handover_is_seen_only_when_it_is_over() {
        let [me, next, third] = [1, 2, 3].map(|byte| NodeId([byte; 20]));
        let route = |master, successor| ServiceRoute {
            target: ServiceTarget::To(master, Epoch(4)),
            successor,
            silent: vec![],
        };
        let briefing = Some((next, Epoch(4)));
        assert_eq!(to_brief(me, &route(me, None), me, Epoch(4), None), None);
        assert_eq!(to_brief(me, &route(me, None), me, Epoch(4), Some(next)), briefing);
        assert_eq!(to_brief(me, &route(me, Some(next)), me, Epoch(4), Some(next)), None);
        assert_eq!(to_brief(me, &route(me, Some(next)), next, Epoch(5), None), None);
        assert_eq!(to_brief(me, &route(me, None), next, Epoch(5), None), briefing);
        assert_eq!(to_brief(me, &route(third, None), next, Epoch(5), None), None);
    }
}
