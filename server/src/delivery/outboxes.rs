//! Sends the outcomes of tickets to the masters of their slots. If such a message is lost, the elements are
//! delivered once more, or are put back later.

use std::collections::BTreeMap;
use std::error::Error;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;

use holdfast_ids::NodeId;
use holdfast_net::links::connect::BusConnection;
use holdfast_net::wire::body;
use holdfast_net::wire::frame::FrameKind;
use holdfast_storage::slots::in_flight::Ticket;
use tokio::sync::mpsc::{self, UnboundedReceiver, UnboundedSender};

use crate::client::delivery::Fate;
use crate::client::forwarding::messages::{Kind, Message};
use crate::node::Node;
use crate::platform;

/// Once a frame has this many bytes, no further message is added to it.
const FRAME_BYTES: usize = 256 << 10;
/// A connection is closed when it has had nothing to send for this long, ms.
const IDLE_MS: u64 = 10_000;
/// The pause after a failed send, in ms. The host of a dead master refuses connections at once, so without a
/// pause this node would retry in a tight loop until another master is known.
const RETRY_MS: u64 = 20;

type Batch = Vec<(Fate, Ticket)>;

/// The outcomes of tickets that wait to be sent to other nodes.
#[derive(Default)]
pub struct Outboxes {
    batches: BTreeMap<NodeId, Batch>,
    tasks: BTreeMap<NodeId, UnboundedSender<Batch>>,
}

impl Outboxes {
    /// Adds a ticket for `master`.
    pub fn add(&mut self, master: NodeId, fate: Fate, ticket: Ticket) {
        self.batches.entry(master).or_default().push((fate, ticket));
    }

    /// Sends the queued outcomes. Each master is served by its own task, so that an unresponsive master does
    /// not delay the others.
    pub fn send(&mut self, node: &Arc<Node>) {
        self.tasks.retain(|_, task| !task.is_closed());
        for (master, batch) in std::mem::take(&mut self.batches) {
            let task = self.tasks.entry(master).or_insert_with(|| {
                let (task, batches) = mpsc::unbounded_channel();
                platform::spawn(send_to(node.clone(), master, batches));
                task
            });
            node.deliveries.under_way.fetch_add(u64::from(task.send(batch).is_ok()), SeqCst);
        }
    }
}

async fn send_to(node: Arc<Node>, master: NodeId, mut batches: UnboundedReceiver<Batch>) {
    let mut connection: Option<BusConnection> = None;
    let mut is_failing = false;
    loop {
        let closed = async {
            match &mut connection {
                Some(connection) => drop(connection.reader.next().await),
                None => std::future::pending().await,
            }
        };
        let batch = tokio::select! {
            biased;
            () = closed => {
                connection = None;
                continue;
            }
            batch = batches.recv() => batch,
            () = platform::sleep_ms(IDLE_MS) => None,
        };
        let Some(batch) = batch else { return };
        let timeout_ms = node.config.snapshot().cluster_node_timeout;
        let sent = platform::within_ms(timeout_ms, send(&node, master, connection.take(), &batch)).await;
        match sent.unwrap_or_else(|| Err(format!("no answer within {timeout_ms} ms").into())) {
            Ok(used) => {
                connection = Some(used);
                is_failing = false;
                node.deliveries.under_way.fetch_sub(1, SeqCst);
            }
            Err(error) => {
                if !std::mem::replace(&mut is_failing, true) {
                    tracing::info!(%master, %error, "could not tell the master of the lists whether clients have received their popped elements; retrying");
                }
                platform::sleep_ms(RETRY_MS).await;
                give_back(&node, batch);
                while let Ok(batch) = batches.try_recv() {
                    give_back(&node, batch);
                }
            }
        }
    }
}

/// Returns an unsent batch to the pending work, because its slots may have another master by now. Tickets
/// that are still held need no retry, because they are reported regularly anyway.
fn give_back(node: &Node, batch: Batch) {
    for (fate, ticket) in batch.into_iter().filter(|(fate, _)| *fate != Fate::Held) {
        node.deliveries.post(fate, [ticket]);
    }
    node.deliveries.under_way.fetch_sub(1, SeqCst);
}

/// Sends on the `kept` connection or on a new one, and returns that connection.
async fn send(
    node: &Node,
    master: NodeId,
    kept: Option<BusConnection>,
    batch: &Batch,
) -> Result<BusConnection, Box<dyn Error + Send + Sync>> {
    let mut connection = match kept {
        Some(connection) => connection,
        None => {
            node.replication()
                .ok_or("this node has no cluster bus, so it cannot reach other nodes")?
                .dial_server(master, FrameKind::Clients)
                .await?
        }
    };
    let mut frame = Vec::new();
    for (index, notice) in batch.iter().enumerate() {
        Message { kind: Kind::Fate, channel: 0, body: &body::encode(notice)? }.write(&mut frame);
        if frame.len() >= FRAME_BYTES || index + 1 == batch.len() {
            connection.writer.send(&std::mem::take(&mut frame)).await?;
        }
    }
    Ok(connection)
}
