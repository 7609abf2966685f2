//! Tells another member that a long-running script is active on this master, so that SCRIPT KILL gets through
//! (`links.rs`).

use std::convert::Infallible;
use std::sync::Arc;

use holdfast_ids::NodeId;
use holdfast_net::wire::body;
use holdfast_net::wire::frame::FrameKind;

use super::succession::send;
use crate::client::forwarding::messages::Kind;
use crate::node::Node;
use crate::platform;

/// Time between two announcements.
const PERIOD_MS: u64 = 200;

/// Announces the script with this number to `member` until the future is dropped.
pub async fn announce_long_script(node: Arc<Node>, member: NodeId, number: u64) {
    loop {
        let Err(why) = announce(&node, member, number).await;
        tracing::debug!(%member, why, "could not tell another member that a long script is running");
        platform::sleep_ms(5 * PERIOD_MS).await;
    }
}

async fn announce(node: &Node, member: NodeId, number: u64) -> Result<Infallible, String> {
    let set = node.replica_set().ok_or("this node is not in a replica set")?;
    let mut connection = set.dial_server(member, FrameKind::Clients).await?;
    let number = body::encode(&number).map_err(|error| error.to_string())?;
    loop {
        send(&mut connection.writer, Kind::Busy, &number).await?;
        platform::sleep_ms(PERIOD_MS).await;
    }
}
