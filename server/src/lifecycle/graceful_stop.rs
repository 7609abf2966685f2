//! Stops a node without making any client's write fail. A master hands over to its freshest replica first,
//! and stays until its clients have moved there. A replica leaves the in-sync set, so that its master does
//! not wait for it.

use holdfast_cluster::Failover;
use holdfast_cluster::election::handover::HANDOVER_MS_MAX;
use holdfast_cluster::gossip::view::{Health, NodeView, View};
use holdfast_cluster::registry::shard_config::Pending;
use holdfast_replication::Handle;
use holdfast_storage::checkpoint::pass::PassError;

use crate::cluster::handover;
use crate::node::Node;
use crate::platform;

/// Time between two checks.
const CHECK_PERIOD_MS: u64 = 10;
/// If a requested handover has not begun after this time, it is requested again.
const ASK_AGAIN_MS: u64 = 1000;
/// After a refusal the handover is asked for again after this time. A replica that has just started again is
/// refused at first.
const ASK_AGAIN_AFTER_REFUSAL_MS: u64 = 100;
/// How long all replicas may be unreachable before the handover is abandoned. A replica may be restarting.
/// Also, the successor disconnects when it has become master, and this node may learn about the new master a
/// moment later.
const SUCCESSOR_AWAY_MS_MAX: u64 = 1000;
/// If no client has been redirected for this long, assume that all clients know the new master.
const QUIET_MS: u64 = 300;
/// The longest wait for clients to move. Some never learn of the new master.
const REDIRECT_MS_MAX: u64 = 3000;
/// The longest wait for one decision of the metadata group at a stop. The group may have no leader.
const LEAVE_SET_MS_MAX: u64 = 1000;

/// Makes sure that this node gets no shard any more, and waits for the outcome of a handover to this node.
async fn refuse_handovers(cluster: &Handle) {
    let is_successor = || {
        let view = cluster.view();
        let pending = view.registry.shard_of(view.routes.me).and_then(|(_, own)| own.pending);
        matches!(pending, Some(Pending::Handover { to, .. }) if to == view.routes.me)
    };
    let refusing = async {
        if let Err(why) = cluster.announce_stop().await {
            return tracing::warn!(why, "this node could not announce that it stops");
        }
        while is_successor() {
            platform::sleep_ms(CHECK_PERIOD_MS).await;
        }
    };
    // The master aborts a handover that takes longer.
    platform::within_ms(HANDOVER_MS_MAX, refusing).await;
}

/// Hands a master's slots over to a replica, and accepts no further shard.
pub async fn hand_over(node: &Node) {
    if let Some(cluster) = &node.cluster {
        refuse_handovers(cluster).await;
    }
    let Some(cluster) = node.cluster.as_ref().filter(|cluster| serves_slots(cluster)) else { return };
    let began_ms = now_ms();
    let longest_ms = node.config.snapshot().shutdown_timeout * 1000;
    let redirected = node.stats.redirections.get();
    let mut refusal = None;
    let replaced = async {
        handover::begin_if_indexes_decide(cluster, node.own_indexes()).await;
        until_replaced(cluster, &mut refusal).await
    };
    match platform::within_ms(longest_ms, replaced).await {
        Some(Ok(())) => {
            let took_ms = now_ms() - began_ms;
            tracing::info!(took_ms, "this master has handed over its role before stopping");
            redirect_clients(node, redirected).await;
        }
        Some(Err(why)) => tracing::warn!(why, "this master stops without handing over its role to a replica"),
        None => {
            let why = refusal.unwrap_or_else(|| "the handover took too long".into());
            tracing::warn!(
                waited_ms = longest_ms,
                why,
                "this master stops without handing over its role to a replica"
            )
        }
    }
}

fn serves_slots(cluster: &Handle) -> bool {
    cluster.view().myself().is_some_and(|me| me.replica_of.is_none() && !me.slots.is_empty())
}

/// Whether a replica that may take over is reachable. `None` if this master has no such replica at all.
fn successor_is_there(cluster: &Handle) -> Option<bool> {
    let view = cluster.view();
    let me = view.routes.me;
    let may_be_master = |node: &&NodeView| node.replica_of == Some(me) && !node.record.no_failover;
    let streams = |id| cluster.replicas().iter().any(|replica| replica.node == id && replica.online);
    let is_there = |node: &NodeView| node.liveness.health == Health::Fine || streams(node.record.id);
    view.nodes.iter().filter(may_be_master).map(is_there).max()
}

/// Waits until another node is master. Fails with the reason when that will not happen. A refusal is not
/// final, because a replica that has just started again can take over a moment later. `refusal` holds the
/// latest refusal.
async fn until_replaced(cluster: &Handle, refusal: &mut Option<String>) -> Result<(), String> {
    if successor_is_there(cluster).is_none() {
        return Err("this master has no replica that may take over".into());
    }
    let mut ask_ms = now_ms();
    let mut present_ms = now_ms();
    while !cluster.is_replica() {
        if successor_is_there(cluster) == Some(true) {
            present_ms = now_ms();
        } else if now_ms() - present_ms >= SUCCESSOR_AWAY_MS_MAX {
            return Err("no replica is connected".into());
        }
        if now_ms() >= ask_ms {
            *refusal = cluster.failover(Failover::MasterStops).await.err();
            let pause_ms = if refusal.is_some() { ASK_AGAIN_AFTER_REFUSAL_MS } else { ASK_AGAIN_MS };
            ask_ms = now_ms() + pause_ms;
        }
        platform::sleep_ms(CHECK_PERIOD_MS).await;
    }
    Ok(())
}

/// Keeps redirecting clients to the new master until no more clients arrive.
async fn redirect_clients(node: &Node, mut redirected: u64) {
    let began_ms = now_ms();
    let mut quiet_since_ms = began_ms;
    while now_ms() - quiet_since_ms < QUIET_MS && now_ms() - began_ms < REDIRECT_MS_MAX {
        platform::sleep_ms(CHECK_PERIOD_MS).await;
        let now_redirected = node.stats.redirections.get();
        if now_redirected != redirected {
            redirected = now_redirected;
            quiet_since_ms = now_ms();
        }
    }
}

/// Takes a final checkpoint to speed up the next start, after waiting for any running one. Nothing is lost if
/// it fails, because the log has all data.
pub async fn take_last_checkpoint(node: &Node) {
    let failure = match node.checkpoint().await {
        Ok(Ok(())) => return,
        // These errors are normal when the other members of the shard are stopping, too. If a faulty disk is
        // the cause, the shutdown reports that later, when it syncs the log.
        Ok(Err(why @ (PassError::LogNotSafe { .. } | PassError::MasterChanges | PassError::Incomplete))) => {
            tracing::info!(%why, "skipping the checkpoint at shutdown; the next start will replay more of the log");
            return;
        }
        Ok(Err(error)) => error.to_string(),
        Err(error) => error.to_string(),
    };
    tracing::warn!(error = %failure, "the checkpoint at shutdown failed; the log still contains all data");
}

/// Leaves the in-sync set, so that the master does not wait for acknowledgements that will not come. It is
/// the last thing that a node does while its bus runs.
///
/// Waits even if the metadata group decides slowly. If this node were the group's leader and stopped before
/// the decision, all writes of the shard would also have to wait for a new leader.
pub async fn leave_in_sync_set(node: &Node) {
    let Some(cluster) = &node.cluster else { return };
    let until_ms = now_ms() + node.config.snapshot().shutdown_timeout * 1000;
    let why = loop {
        let why = match platform::within_ms(LEAVE_SET_MS_MAX, cluster.leave_in_sync_set()).await {
            Some(Ok(())) => return,
            Some(Err(why)) => why,
            None => "no answer in time".into(),
        };
        if cluster.view().myself().is_some_and(|me| !me.in_sync) {
            return;
        }
        if now_ms() >= until_ms || !can_be_dropped(&cluster.view()) {
            break why;
        }
        platform::sleep_ms(CHECK_PERIOD_MS).await;
    };
    tracing::info!(
        why,
        "stopping while still in the in-sync set: the master will remove this node from the set"
    );
}

/// Whether the nodes needed to take this replica out of the in-sync set are running: its master, and a
/// majority of voters.
fn can_be_dropped(view: &View) -> bool {
    let runs = |id| view.node(id).is_some_and(|node| node.liveness.health == Health::Fine);
    let voters = &view.registry.voters;
    view.myself().and_then(|me| me.replica_of).is_some_and(runs)
        && voters.iter().filter(|voter| runs(**voter)).count() * 2 > voters.len()
}

/// Passes this node's vote in the metadata group to another node, so that more nodes can stop afterwards.
/// Like [`leave_in_sync_set`], this is done last, because a metadata leader that gives up its vote also steps
/// down.
pub async fn pass_vote_on(node: &Node) {
    let Some(cluster) = &node.cluster else { return };
    if !matches!(platform::within_ms(LEAVE_SET_MS_MAX, cluster.pass_vote_on()).await, Some(Ok(()))) {
        tracing::info!(
            "this node's vote has not moved yet to another node; the remaining members will choose a new \
             voter after this node has stopped"
        );
    }
}

fn now_ms() -> u64 {
    platform::monotonic_us() / 1000
}

#[cfg(all(test, not(feature = "simulation")))]
mod tests {
    use std::time::Duration;

    use holdfast_ids::CommitLimit;
    use holdfast_test_support::wait::wait_until;

    use super::*;
    use crate::node::testing::{TestNode, block_on};

    #[test]
    fn the_last_checkpoint_comes_after_one_that_is_running() {
        let test = TestNode::standalone();
        assert_eq!(test.client().call("SET key value"), "OK");
        let store = &test.node.store;
        store.log().positions().set_commit_limit(CommitLimit::Nothing);
        std::thread::scope(|scope| {
            scope.spawn(|| store.checkpoint().unwrap());
            wait_until("the first checkpoint begins", || {
                store.checkpoint_stats().running || store.checkpoint_stats().completed > 0
            });
            scope.spawn(|| {
                std::thread::sleep(Duration::from_millis(100));
                store.log().positions().set_commit_limit(CommitLimit::default());
            });
            block_on(take_last_checkpoint(&test.node));
        });
        assert_eq!(store.checkpoint_stats().completed, 2);
    }
}
