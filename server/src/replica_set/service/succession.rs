//! Sends the new master in a handover what it needs before it runs its first command. The new master receives
//! the scripts that are not in the log, because a client that has kept its connection does not expect
//! NOSCRIPT. It also receives the number of sessions to wait for.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use holdfast_ids::{Epoch, NodeId};
use holdfast_lua::scripts::Sha;
use holdfast_net::links::connect::BusWriter;
use holdfast_net::wire::body;
use holdfast_net::wire::frame::FrameKind;

use crate::client::clients::ClientInfo;
use crate::client::forwarding::messages::{Handover, Kind, Message};
use crate::node::Node;
use crate::platform;

/// Interval between two checks whether this master still runs commands.
const CHECK_PERIOD_MS: u64 = 1;
/// Interval between two checks for disconnected subscribers.
const RECOUNT_PERIOD_MS: u64 = 10;
/// A recalled session that has not left after this many ms is closed: its client is not reading replies.
pub const MOVE_MS_MAX: u64 = 10_000;

/// Sends the scripts and the number of moving sessions to the successor in the handover that ends `epoch`. If
/// this fails, the successor begins after a timeout.
pub(super) async fn brief(node: Arc<Node>, successor: NodeId, epoch: Epoch) {
    if let Err(why) = try_to_brief(&node, successor, epoch).await {
        tracing::warn!(%successor, why, "the next master has not received the scripts: clients may get \
         NOSCRIPT");
    }
}

async fn try_to_brief(node: &Node, successor: NodeId, epoch: Epoch) -> Result<(), String> {
    let Some(set) = node.replica_set() else { return Ok(()) };
    let mut sent = BTreeSet::new();
    // Most scripts are sent while clients are still served.
    let connect = async {
        let mut connection = set.dial_server(successor, FrameKind::Clients).await?;
        send_scripts(node, &mut connection.writer, &mut sent).await.map(|()| connection)
    };
    // Count subscribers as soon as commands stop. Subscribers leave as soon as the successor is master, which
    // on a busy node can happen before they are counted. So first count those that are still here, and then
    // those that have left.
    let count = async {
        platform::wait_until(CHECK_PERIOD_MS, || !node.store.slots().are_open_to_commands()).await;
        awaited_sessions(node, epoch).await
    };
    let (connection, (departed, subscribers)) = tokio::join!(biased; connect, count);
    let mut connection = connection?;
    send_scripts(node, &mut connection.writer, &mut sent).await?;
    announce(&mut connection.writer, epoch, departed + subscribers.len()).await?;
    let successor_has_begun = async {
        // The wait cannot fail: the node owns the sender.
        let mut service_route = node.service.service_route.subscribe();
        service_route
            .wait_for(|service_route| service_route.successor != Some(successor))
            .await
            .map(drop)
            .ok();
        platform::sleep_ms(MOVE_MS_MAX).await;
    };
    tokio::select! {
        biased;
        () = successor_has_begun => {}
        recounted = recount(&mut connection.writer, epoch, departed, subscribers) => if let Err(why) = recounted {
            tracing::info!(%successor, why, "the next master may wait needlessly for a subscriber that has \
             disconnected");
        },
    }
    Ok(())
}

/// Lowers the announced count when a subscriber disconnects, so that the successor does not wait for it.
async fn recount(
    writer: &mut BusWriter,
    epoch: Epoch,
    departed: usize,
    mut subscribers: Vec<Arc<ClientInfo>>,
) -> Result<(), String> {
    while let announced @ 1.. = subscribers.len() {
        platform::sleep_ms(RECOUNT_PERIOD_MS).await;
        subscribers.retain(|client| !client.killed.load(Ordering::Acquire));
        if subscribers.len() < announced {
            announce(writer, epoch, departed + subscribers.len()).await?;
        }
    }
    Ok(())
}

async fn announce(writer: &mut BusWriter, epoch: Epoch, subscribers: usize) -> Result<(), String> {
    let handover = Handover { epoch: epoch.0, subscribers: subscribers as u64 };
    send(writer, Kind::Handover, &body::encode(&handover).map_err(|error| error.to_string())?).await
}

async fn send_scripts(
    node: &Node,
    writer: &mut BusWriter,
    sent: &mut BTreeSet<(Sha, bool)>,
) -> Result<(), String> {
    for (sha, text, is_loaded) in node.lua.scripts.all() {
        if sent.insert((sha, is_loaded)) {
            send(writer, if is_loaded { Kind::LoadedScript } else { Kind::EvaluatedScript }, &text).await?;
        }
    }
    Ok(())
}

pub(super) async fn send(writer: &mut BusWriter, kind: Kind, body: &[u8]) -> Result<(), String> {
    let mut frame = Vec::new();
    Message { kind, channel: 0, body }.write(&mut frame);
    writer.send(&frame).await.map_err(|error| error.to_string())
}

/// Of the sessions that the successor waits for, returns how many have left this node, and those that are
/// still here.
async fn awaited_sessions(node: &Node, epoch: Epoch) -> (usize, Vec<Arc<ClientInfo>>) {
    // A request that is still running may subscribe.
    node.turns.outlast().await;
    let will_move = |client: &Arc<ClientInfo>| {
        let is_here = client.service.session_epoch.epoch() == Some(epoch)
            && !client.service.is_forwarded.load(Ordering::Relaxed);
        is_here && client.is_awaited() && client.will_arrive()
    };
    let here: Vec<_> = node.clients.all().into_iter().filter(will_move).collect();
    (node.service.departures.count_others(epoch, here.iter().map(|client| client.id)), here)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::testing::TestNode;

    #[test]
    fn sessions_are_counted_only_when_the_running_requests_have_ended() {
        let test = TestNode::standalone();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
        let counts = || {
            runtime.block_on(async {
                platform::within_ms(10, awaited_sessions(&test.node, Epoch(0))).await.is_some()
            })
        };
        assert_eq!([test.node.turns.register().during(counts), counts()], [false, true]);
    }
}
