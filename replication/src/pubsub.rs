//! Sends messages that clients publish (PUBLISH) to the other nodes. Messages are delivered at most once, in
//! the order in which this node sent them. They use separate connections, so that gossip never waits for
//! them. A node that does not read the messages in time misses some, and so does a node that is cut off by
//! the network. When such a node is reachable again, it receives new messages at once, or after the node
//! timeout at the latest.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use holdfast_cluster::gossip::view::View;
use holdfast_ids::{FormatLevel, NodeId};
use holdfast_net::links::SharedIdentity;
use holdfast_net::links::address_book::AddressBook;
use holdfast_net::links::connect::{BusConnection, adopt, connect};
use holdfast_net::platform;
use holdfast_net::wire::body;
use holdfast_net::wire::frame::FrameKind;
use holdfast_net::wire::published::Published;
use tokio::sync::mpsc;

use crate::status::Status;

/// Messages in the queue of published messages take at most this much memory, unless a single one is larger.
const QUEUED_BYTES_MAX: usize = 64 << 20;
/// Messages that wait for one node take at most this much memory, unless a single one is larger.
const WAITING_BYTES_MAX: usize = 32 << 20;
/// A connection without messages ends after this time.
const IDLE_MS: u64 = 60_000;
/// After a failed send, messages for that node are dropped for this long.
const AWAY_MS: u64 = 500;

/// Delivers to this node's clients what a client of another node has published.
pub type Deliver = Arc<dyn Fn(Published) + Send + Sync>;

/// Connects to other nodes for published messages.
#[derive(Clone)]
pub struct Dialer {
    /// This node.
    pub me: SharedIdentity,
    /// The addresses of the other nodes.
    pub book: AddressBook,
    /// `cluster-node-timeout`
    pub node_timeout_ms: u64,
}

impl Dialer {
    async fn dial(&self, node: NodeId) -> Option<BusConnection> {
        let address = self.book.bus_of(node)?;
        let limit = Duration::from_millis(self.node_timeout_ms);
        let connected = connect(&self.me.identity(), address, FrameKind::Messages, Some(node)).await;
        let ready = connected.map_err(|error| error.to_string()).and_then(|(connection, _)| {
            // After a network cut, TCP would keep retrying for minutes, and nothing else would show that the
            // peer receives no messages.
            let limited = platform::limit_unacknowledged(connection.writer.stream().socket(), limit);
            limited.map(|()| connection).map_err(|error| error.to_string())
        });
        ready
            .inspect_err(|error| tracing::debug!(%error, %node, "published messages cannot be delivered to another node"))
            .ok()
    }
}

/// Carries published messages between this node's clients and the other nodes, in both directions. Cheap to
/// clone.
#[derive(Clone)]
pub struct PubSub {
    queue: mpsc::UnboundedSender<Published>,
    queued_bytes: Arc<AtomicUsize>,
    status: Arc<Status>,
    deliver: Deliver,
}

impl PubSub {
    /// Starts the task that sends what this node's clients publish to the other nodes in `status`.
    pub fn start(dialer: Dialer, status: Arc<Status>, deliver: Deliver) -> Self {
        let (queue, queued) = mpsc::unbounded_channel();
        let queued_bytes = Arc::new(AtomicUsize::new(0));
        platform::spawn(distribute(dialer, status.clone(), queued, queued_bytes.clone()));
        Self { queue, queued_bytes, status, deliver }
    }

    /// Sends a message that a client published to the other nodes, at most once. Never waits: it drops the
    /// message if too many are queued.
    pub fn publish(&self, published: Published) {
        // A node that is alone need not wake the task, which runs on another thread.
        if !self.status.has_other_nodes() {
            return;
        }
        let bytes = published.bytes();
        let queued = self.queued_bytes.load(Ordering::Relaxed);
        if queued == 0 || queued + bytes <= QUEUED_BYTES_MAX {
            self.queued_bytes.fetch_add(bytes, Ordering::Relaxed);
            self.queue.send(published).ok();
        }
    }

    /// Receives what another node's clients publish, until the connection ends.
    pub async fn receive(self, connection: BusConnection) {
        let connection = match adopt(connection) {
            Ok(connection) => connection,
            Err(error) => {
                return tracing::warn!(%error, "an incoming connection for published messages could not be accepted");
            }
        };
        let BusConnection { peer, mut reader, .. } = connection;
        loop {
            match reader.next().await {
                Ok(Some(bytes)) => match body::decode(&bytes) {
                    Ok(published) => (self.deliver)(published),
                    Err(error) => {
                        tracing::warn!(%error, %peer, "a published message from another node cannot be read; the connection is closed");
                        return;
                    }
                },
                ended => {
                    tracing::debug!(?ended, %peer, "a connection for published messages ended");
                    return;
                }
            }
        }
    }
}

/// The queue of messages for one node.
struct PublishQueue {
    queue: mpsc::UnboundedSender<Bytes>,
    waiting_bytes: Arc<AtomicUsize>,
    is_dropping: bool,
}

async fn distribute(
    dialer: Dialer,
    status: Arc<Status>,
    mut queued: mpsc::UnboundedReceiver<Published>,
    queued_bytes: Arc<AtomicUsize>,
) {
    let mut queues: BTreeMap<NodeId, PublishQueue> = BTreeMap::new();
    while let Some(published) = queued.recv().await {
        queued_bytes.fetch_sub(published.bytes(), Ordering::Relaxed);
        let message: Bytes = match body::encode(&published) {
            Ok(message) => message.into(),
            Err(error) => {
                tracing::error!(%error, "a published message cannot be encoded");
                continue;
            }
        };
        let view = status.view();
        queues.retain(|node, queue| !queue.queue.is_closed() && view.node(*node).is_some());
        for node in receivers(&view, &published) {
            let queue = queues.entry(node).or_insert_with(|| open_queue(dialer.clone(), node));
            queue.send(node, &message);
        }
    }
}

/// The other nodes that must get a message. The message of a shard channel (SPUBLISH) stays in this node's
/// shard, except while the cluster may have nodes of version 1.0: their clients stay subscribed when the
/// channel's slot moves to another shard.
fn receivers(view: &View, published: &Published) -> impl Iterator<Item = NodeId> {
    let is_for_all = !published.is_sharded || view.registry.format_level < FormatLevel::SHARD_MESSAGES;
    let own_shard = view.myself().map(|me| me.record.shard);
    let others = view.nodes.iter().filter(|node| !node.myself);
    others.filter(move |node| is_for_all || Some(node.record.shard) == own_shard).map(|node| node.record.id)
}

fn open_queue(dialer: Dialer, node: NodeId) -> PublishQueue {
    let (queue, queued) = mpsc::unbounded_channel();
    let waiting_bytes = Arc::new(AtomicUsize::new(0));
    platform::spawn(send_queued(dialer, node, queued, waiting_bytes.clone()));
    PublishQueue { queue, waiting_bytes, is_dropping: false }
}

impl PublishQueue {
    fn send(&mut self, node: NodeId, message: &Bytes) {
        let waiting_bytes = self.waiting_bytes.load(Ordering::Relaxed);
        let is_dropping = waiting_bytes > 0 && waiting_bytes + message.len() > WAITING_BYTES_MAX;
        if is_dropping != std::mem::replace(&mut self.is_dropping, is_dropping) && is_dropping {
            tracing::warn!(%node, waiting_bytes, "a node receives published messages too slowly: its subscribers miss some messages");
        }
        if !is_dropping {
            self.waiting_bytes.fetch_add(message.len(), Ordering::Relaxed);
            self.queue.send(message.clone()).ok();
        }
    }
}

/// Sends queued messages to one node until there were none for [`IDLE_MS`].
async fn send_queued(
    dialer: Dialer,
    node: NodeId,
    mut queued: mpsc::UnboundedReceiver<Bytes>,
    waiting_bytes: Arc<AtomicUsize>,
) {
    let mut connection: Option<BusConnection> = None;
    loop {
        let message = tokio::select! {
            biased;
            // Watch for the end of the connection, because a message that is written to a closed connection
            // is lost without an error.
            () = end_of(&mut connection) => None,
            next = platform::within_ms(IDLE_MS, queued.recv()) => match next {
                Some(Some(message)) => Some(message),
                _ => return,
            },
        };
        if let Some(message) = message {
            if connection.is_none() {
                connection = dialer.dial(node).await;
            }
            let sent = match &mut connection {
                Some(connection) => connection.writer.send(&message).await.is_ok(),
                None => false,
            };
            waiting_bytes.fetch_sub(message.len(), Ordering::Relaxed);
            if sent {
                continue;
            }
        }
        connection = None;
        // The message may have arrived, so it is not sent again. Messages that come in while the node is away
        // are dropped.
        platform::sleep_ms(AWAY_MS).await;
        while let Ok(message) = queued.try_recv() {
            waiting_bytes.fetch_sub(message.len(), Ordering::Relaxed);
        }
    }
}

/// Returns when the connection has ended. If there is no connection, it never returns. The other node sends
/// nothing on this connection.
async fn end_of(connection: &mut Option<BusConnection>) {
    let Some(connection) = connection else { return std::future::pending().await };
    while let Ok(Some(_)) = connection.reader.next().await {}
}

#[cfg(all(test, not(feature = "simulation")))]
mod tests {
    use std::net::SocketAddr;

    use holdfast_cluster::Registry;
    use holdfast_cluster::registry::change::{Change, NodeAddress, NodeRecord, Outcome};
    use holdfast_ids::{ClusterId, Epoch, Incarnation, ShardId, Zone};
    use holdfast_net::links::address_book::NodeAddresses;
    use holdfast_net::platform::TcpListener;
    use holdfast_net::wire::hello::{self, Identity};

    use super::*;

    /// A fake peer node whose connections the test controls.
    struct Other {
        id: NodeId,
        listener: TcpListener,
    }

    impl Other {
        /// Starts the fake peer. Also returns this node's queue of messages for it.
        async fn start(node_timeout_ms: u64) -> (Self, PublishQueue) {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let address: SocketAddr = listener.local_addr().unwrap();
            let id = NodeId([2; 20]);
            let me = SharedIdentity::new(Identity::new(NodeId([1; 20]), "secret"));
            let book = AddressBook::default();
            book.learn_at(id, NodeAddresses { bus: address, data: address });
            (Self { id, listener }, open_queue(Dialer { me, book, node_timeout_ms }, id))
        }

        async fn accept(&self) -> BusConnection {
            let (stream, _) = self.listener.accept().await.unwrap();
            hello::accept(stream.into_split(), &Identity::new(self.id, "secret"), "").await.unwrap()
        }
    }

    #[test]
    fn a_shard_message_reaches_other_shards_only_before_the_upgrade_is_finished() {
        let record = |number: u8| NodeRecord {
            id: NodeId([number; 20]),
            address: NodeAddress {
                ip: format!("10.0.0.{number}"),
                hostname: String::new(),
                port: 7000,
                bus_port: 17000,
                replica_set: None,
            },
            zone: Zone::default(),
            shard: ShardId([number; 20]),
            incarnation: Incarnation(1),
            no_failover: false,
        };
        let mut registry = Registry::default();
        for change in [
            Change::Found { cluster: ClusterId([1; 20]), node: record(1) },
            Change::AddNode { node: record(2), epoch: Epoch(0), claims: Vec::new() },
        ] {
            assert!(!matches!(registry.apply(&change), Outcome::Refused(_)), "{change:?}");
        }
        let mut count = |level, is_sharded| {
            registry.format_level = level;
            let view = View::initial(record(1).id, &Arc::new(registry.clone()));
            receivers(&view, &Published { channel: "news".into(), message: Vec::new(), is_sharded }).count()
        };
        assert_eq!(count(FormatLevel::SHARD_MESSAGES, true), 0);
        assert_eq!(count(FormatLevel::SHARD_MESSAGES, false), 1);
        assert_eq!(count(FormatLevel::FIRST, true), 1);
    }

    #[tokio::test(flavor = "current_thread")]
    async fn a_connection_on_which_nothing_arrives_is_replaced() {
        let (other, mut queue) = Other::start(300).await;
        let connected_twice = async { (other.accept().await, other.accept().await) };
        let message = Bytes::from(vec![0; 1 << 20]);
        let sending = async {
            for _ in 0..1000 {
                queue.send(other.id, &message);
                platform::sleep_ms(20).await;
            }
        };
        tokio::select! {
            _ = connected_twice => {}
            () = sending => panic!("the other node would get no message until TCP gives up"),
        }
    }

    #[tokio::test(flavor = "current_thread")]
    async fn the_first_message_after_a_connection_has_ended_arrives() {
        let (other, mut queue) = Other::start(15_000).await;
        let received = async {
            for text in ["before", "after"] {
                queue.send(other.id, &Bytes::from(text));
                let mut connection = other.accept().await;
                assert_eq!(connection.reader.next().await.unwrap().unwrap(), text);
                drop(connection);
                platform::sleep_ms(2 * AWAY_MS).await;
            }
        };
        platform::within_ms(20_000, received).await.expect("both arrive");
    }
}
