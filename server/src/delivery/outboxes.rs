//! Sends the fate of tickets to the masters of their slots. A message may be lost: the elements are then
//! delivered once more, or return later.

use std::collections::BTreeMap;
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

/// A frame takes no further message above this size, bytes.
const FRAME_BYTES: usize = 256 << 10;
/// A connection is closed when it has had nothing to send for this long, ms.
const IDLE_MS: u64 = 10_000;

type Batch = Vec<(Fate, Ticket)>;

/// What waits for other nodes.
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

    /// Sends what was added. Each master has its own task, so that a silent one delays no other.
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
    loop {
        let closed = async {
            match &mut connection {
                Some(connection) => drop(connection.reader.next().await),
                None => std::future::pending().await,
            }
        };
        let batch = tokio::select! {
            biased;
            () = closed => None,
            batch = batches.recv() => Some(batch),
            () = platform::sleep_ms(IDLE_MS) => return,
        };
        let Some(batch) = batch else {
            connection = None;
            continue;
        };
        let Some(batch) = batch else { return };
        let timeout_ms = node.config.snapshot().cluster_node_timeout;
        let sent =
            platform::within_ms(timeout_ms, send(&node, master, &mut connection, &batch)).await.flatten();
        // After a failure all batches are sorted again: their slots may have another master by now.
        let failed = std::iter::from_fn(|| sent.is_none().then(|| batches.try_recv().ok())?);
        for batch in [batch].into_iter().chain(failed) {
            for (fate, ticket) in batch.into_iter().filter(|(fate, _)| sent.is_none() && *fate != Fate::Held)
            {
                node.deliveries.post(fate, [ticket]);
            }
            node.deliveries.under_way.fetch_sub(1, SeqCst);
        }
    }
}

/// Leaves no connection if it fails or is cancelled.
async fn send(node: &Node, master: NodeId, kept: &mut Option<BusConnection>, batch: &Batch) -> Option<()> {
    let mut connection = match kept.take() {
        Some(connection) => connection,
        None => node.replication()?.dial_server(master, FrameKind::Clients).await.ok()?,
    };
    let mut frame = Vec::new();
    for (index, notice) in batch.iter().enumerate() {
        Message { kind: Kind::Fate, channel: 0, body: &body::encode(notice).ok()? }.write(&mut frame);
        if frame.len() >= FRAME_BYTES || index + 1 == batch.len() {
            connection.writer.send(&std::mem::take(&mut frame)).await.ok()?;
        }
    }
    *kept = Some(connection);
    Some(())
}
