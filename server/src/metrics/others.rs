//! Asks the other nodes for their stats over the bus, so those nodes need no `metrics-port` and no password.
//! Requests are sent only while a dashboard is open.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use holdfast_ids::NodeId;
use holdfast_net::links::connect::BusConnection;
use holdfast_net::wire::frame::FrameKind;
use holdfast_protocol::node_line::Fields;
use holdfast_replication::Handle;
use holdfast_storage::platform::locks::Mutex;
use tokio::task::JoinSet;

use crate::cluster::member_stats;
use crate::platform;

/// A node that takes longer to answer counts as silent. Together with the polling interval, this keeps the
/// dashboard's data less than 2 s old.
const ANSWER_MS_MAX: u64 = 800;
/// Connections are closed when no dashboard has polled for this time.
pub const IDLE_MS: u64 = 10_000;

/// Connections to the other nodes, kept from one polling round to the next.
#[derive(Default)]
pub struct Others {
    kept: Mutex<(BTreeMap<NodeId, BusConnection>, u64)>,
    /// The nodes that did not answer in the last round, each with the time when it fell silent (monotonic,
    /// ms).
    silent: Mutex<BTreeMap<NodeId, u64>>,
}

impl Others {
    /// Asks all other nodes at once for INFO and CLUSTER INFO. For a node that does not answer, returns how
    /// long it had been silent when the request was sent, ms.
    pub async fn ask(self: Arc<Self>, cluster: &Handle) -> (BTreeMap<NodeId, Fields>, BTreeMap<NodeId, u64>) {
        let asked_ms = platform::monotonic_ms();
        let mut kept = std::mem::take(&mut self.kept.lock().0);
        let mut asked = JoinSet::new();
        let mut silent: BTreeSet<NodeId> =
            cluster.view().nodes.iter().filter(|node| !node.myself).map(|node| node.record.id).collect();
        for &id in &silent {
            let cluster = cluster.clone();
            let kept = kept.remove(&id);
            let asking = async move {
                // Try the kept connection first. It is dead if the other node has restarted.
                if let Some(connection) = kept
                    && let Some(answered) = ask(connection).await
                {
                    return Some((id, answered));
                }
                Some((id, ask(cluster.dial_server(id, FrameKind::NodeStats).await.ok()?).await?))
            };
            asked.spawn_local(platform::within_ms(ANSWER_MS_MAX, asking));
        }
        let mut answers = BTreeMap::new();
        let mut connections = BTreeMap::new();
        for (id, (fields, connection)) in asked.join_all().await.into_iter().flatten().flatten() {
            silent.remove(&id);
            answers.insert(id, fields);
            connections.insert(id, connection);
        }
        let mut since = self.silent.lock();
        *since = silent
            .iter()
            .map(|id| (*id, since.get(id).copied().unwrap_or_else(platform::monotonic_ms)))
            .collect();
        let silent_ms =
            since.iter().map(|(id, since_ms)| (*id, asked_ms.saturating_sub(*since_ms))).collect();
        drop(since);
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
                self.silent.lock().clear();
            }
        });
        (answers, silent_ms)
    }
}

async fn ask(mut connection: BusConnection) -> Option<(Fields, BusConnection)> {
    Some((member_stats::ask(&mut connection).await?, connection))
}
