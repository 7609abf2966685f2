//! Tells the successor in a handover what it needs before it runs a command: the scripts, because a client
//! that has kept its connection expects no NOSCRIPT, and how many subscribers are going to arrive.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use holdfast_ids::{Epoch, NodeId};
use holdfast_replication::links::connect::BusWriter;
use holdfast_replication::wire::body;
use holdfast_replication::wire::frame::FrameKind;

use crate::clients::ClientInfo;
use crate::forwarding::messages::{Handover, Kind, Message};
use crate::node::Node;
use crate::platform;
use crate::scripts::Sha;

/// Pause between two looks at whether this master still runs commands.
const CHECK_PERIOD_MS: u64 = 1;

/// Does that for the handover that ends `epoch`. If it fails, the successor begins after a time, without.
pub(super) async fn brief(node: Arc<Node>, successor: NodeId, epoch: Epoch) {
    if let Err(why) = try_to_brief(&node, successor, epoch).await {
        tracing::warn!(%successor, why, "the successor has not got the scripts: clients may get NOSCRIPT");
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
    // Counted at once, because subscribers leave as soon as the successor leads.
    let count = async {
        while node.store.slots().are_open_to_commands() {
            platform::sleep_ms(CHECK_PERIOD_MS).await;
        }
        let will_move = |client: &&Arc<ClientInfo>| {
            let is_here = client.stay.epoch() == Some(epoch) && !client.is_forwarded.load(Ordering::Relaxed);
            is_here && client.is_subscriber() && client.can_move()
        };
        node.clients.all().iter().filter(will_move).count() as u64
    };
    let (connection, subscribers) = tokio::join!(biased; connect, count);
    let mut connection = connection?;
    send_scripts(node, &mut connection.writer, &mut sent).await?;
    let handover =
        body::encode(&Handover { epoch: epoch.0, subscribers }).map_err(|error| error.to_string())?;
    send(&mut connection.writer, Kind::Handover, &handover).await
}

async fn send_scripts(
    node: &Node,
    writer: &mut BusWriter,
    sent: &mut BTreeSet<(Sha, bool)>,
) -> Result<(), String> {
    for (sha, text, is_loaded) in node.scripts.all() {
        if sent.insert((sha, is_loaded)) {
            send(writer, if is_loaded { Kind::LoadedScript } else { Kind::EvaluatedScript }, &text).await?;
        }
    }
    Ok(())
}

async fn send(writer: &mut BusWriter, kind: Kind, body: &[u8]) -> Result<(), String> {
    let mut frame = Vec::new();
    Message { kind, channel: 0, body }.write(&mut frame);
    writer.send(&frame).await.map_err(|error| error.to_string())
}
