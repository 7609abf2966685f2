//! Asks another node for its stats, over the bus.

use holdfast_net::links::connect::BusConnection;
use holdfast_protocol::node_line::{Fields, parse_fields};

/// Returns the fields of INFO and CLUSTER INFO of the node at the other end of a `NodeStats` connection, or
/// `None` if the connection has failed. The caller must apply a timeout.
pub async fn ask(connection: &mut BusConnection) -> Option<Fields> {
    connection.writer.send(b"?").await.ok()?;
    let text = connection.reader.next().await.ok()??;
    Some(parse_fields(&String::from_utf8_lossy(&text)))
}
