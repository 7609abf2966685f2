//! Asks the other nodes for their figures, over the bus: they need no `metrics-port`, and no password is
//! needed. Nothing is asked while no page is open.

use std::collections::BTreeMap;
use std::sync::Arc;

use holdfast_ids::NodeId;
use holdfast_replication::Handle;
use holdfast_replication::links::connect::BusConnection;
use parking_lot::Mutex;
use tokio::task::JoinSet;

use crate::health::node_line::{Fields, parse_fields};
use crate::platform;
use crate::resp::Answer;
use crate::resp::as_client::write_request;

/// A node that takes longer counts as silent. With the page's own pause, what it shows is less than 2 s old.
const ANSWER_MS_MAX: u64 = 800;
/// Connections are closed when no page has asked for this time.
const IDLE_MS: u64 = 10_000;

/// The connections of the last round, for the next one.
#[derive(Default)]
pub struct Others {
    kept: Mutex<(BTreeMap<NodeId, BusConnection>, u64)>,
}

impl Others {
    /// INFO and CLUSTER INFO of those other nodes that answer. All are asked at once.
    pub async fn ask(self: Arc<Self>, cluster: &Handle) -> BTreeMap<NodeId, Fields> {
        let mut kept = std::mem::take(&mut self.kept.lock().0);
        let mut asked = JoinSet::new();
        for id in cluster.view().nodes.iter().filter(|node| !node.myself).map(|node| node.record.id) {
            let (cluster, kept) = (cluster.clone(), kept.remove(&id));
            let asking = async move {
                // A kept connection has ended if the node was restarted.
                if let Some(connection) = kept
                    && let Some(answered) = ask(connection).await
                {
                    return Some((id, answered));
                }
                Some((id, ask(cluster.dial_server(id).await.ok()?).await?))
            };
            asked.spawn_local(platform::within_ms(ANSWER_MS_MAX, asking));
        }
        let (mut answers, mut connections) = (BTreeMap::new(), BTreeMap::new());
        for (id, (fields, connection)) in asked.join_all().await.into_iter().flatten().flatten() {
            answers.insert(id, fields);
            connections.insert(id, connection);
        }
        let round = {
            let mut kept = self.kept.lock();
            *kept = (connections, kept.1 + 1);
            kept.1
        };
        tokio::task::spawn_local(async move {
            platform::sleep_ms(IDLE_MS).await;
            let mut kept = self.kept.lock();
            if kept.1 == round {
                kept.0.clear();
            }
        });
        answers
    }
}

async fn ask(mut connection: BusConnection) -> Option<(Fields, BusConnection)> {
    let mut requests = Vec::new();
    write_request(&mut requests, &["INFO"]);
    write_request(&mut requests, &["CLUSTER", "INFO"]);
    connection.writer.send(&requests).await.ok()?;
    let replies = connection.reader.next().await.ok()??;
    let (mut unread, mut fields) = (&replies[..], Fields::new());
    while !unread.is_empty() {
        let Answer::Bulk(text) = Answer::read(&mut unread)? else { return None };
        fields.extend(parse_fields(&String::from_utf8_lossy(&text)));
    }
    Some((fields, connection))
}
