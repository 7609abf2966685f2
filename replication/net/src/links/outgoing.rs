//! Sends gossip to one destination. Messages that cannot be sent soon are dropped, since later ones carry
//! newer state.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use holdfast_ids::NodeId;
use tokio::sync::mpsc;
use tokio::task::AbortHandle;

use super::common::Common;
use super::connect::{BusConnection, ConnectError, greet, open};
use super::connection_event::ConnectionEvent;
use crate::platform;
use crate::wire::frame::FrameKind;
use crate::wire::hello::HelloError;

/// At most this many messages wait to be sent. Further messages are dropped.
const QUEUE_LENGTH: usize = 64;
/// A connection that ended is dialed again after at most this time.
const AGAIN_MS_MAX: u64 = 10;
/// A connection to an address without a known member ends after this time without a message.
const IDLE_MS: u64 = 10_000;

/// The connection to one destination. Dropping this closes it.
pub struct Outgoing {
    address: SocketAddr,
    queue: mpsc::Sender<Vec<u8>>,
    waiting_bytes: Arc<AtomicUsize>,
    task: AbortHandle,
}

impl Outgoing {
    /// Connects, and reconnects when the connection breaks. If `node` is `None`, the task ends when it has
    /// had nothing to send for a while.
    pub(super) fn dial(common: Arc<Common>, address: SocketAddr, node: Option<NodeId>) -> Self {
        let (queue, queued) = mpsc::channel(QUEUE_LENGTH);
        let waiting_bytes = Arc::new(AtomicUsize::new(0));
        let sender =
            GossipSender { common, address, node, queued, waiting_bytes: waiting_bytes.clone(), up: None };
        let task = platform::spawn(sender.run()).abort_handle();
        Self { address, queue, waiting_bytes, task }
    }

    /// The address that this connection dials.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Whether the task is still connected or trying to connect.
    pub fn is_running(&self) -> bool {
        !self.task.is_finished()
    }

    /// Sends as soon as there is a connection. The message is dropped if too many wait already.
    pub fn send(&self, bytes: Vec<u8>) {
        let length = bytes.len();
        if self.queue.try_send(bytes).is_ok() {
            self.waiting_bytes.fetch_add(length, Ordering::Relaxed);
        }
    }
}

impl Drop for Outgoing {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// The event for the driver if a member has rejected this process in the handshake, for example because it
/// runs on a copy of a node's directory.
fn not_taken(error: &ConnectError) -> Option<ConnectionEvent> {
    match error {
        ConnectError::Hello { error: HelloError::NotTaken { verdict, start, .. }, .. } => {
            Some(ConnectionEvent::NotTaken { verdict: verdict.clone(), start: *start })
        }
        _ => None,
    }
}

/// State of the task that dials and sends.
struct GossipSender {
    common: Arc<Common>,
    address: SocketAddr,
    node: Option<NodeId>,
    queued: mpsc::Receiver<Vec<u8>>,
    waiting_bytes: Arc<AtomicUsize>,
    up: Option<DownNotice>,
}

/// Dropping this tells the driver that the connection is down, however it ended.
struct DownNotice {
    events: mpsc::Sender<ConnectionEvent>,
    node: NodeId,
}

impl Drop for DownNotice {
    fn drop(&mut self) {
        let down = ConnectionEvent::Link { node: self.node, connected: false, local: None };
        if let Err(mpsc::error::TrySendError::Full(down)) = self.events.try_send(down) {
            // This event must not be lost, or the driver would consider the connection up for ever.
            let events = self.events.clone();
            if let Ok(runtime) = tokio::runtime::Handle::try_current() {
                runtime.spawn(async move { events.send(down).await });
            }
        }
    }
}

impl Drop for GossipSender {
    fn drop(&mut self) {
        self.node.inspect(|node| self.common.pacing.end_failing(*node));
    }
}

impl GossipSender {
    /// Opens the TCP connection before it asks for a turn. So a dead peer takes no turn, and a refused
    /// connection, which begins a failover, is noticed without delay.
    async fn connect(&self) -> Result<(BusConnection, Option<SocketAddr>), ConnectError> {
        let pacing = &self.common.pacing;
        let stream = open(self.address).await?;
        let (turn, stream) = match pacing.try_turn(self.node) {
            Some(turn) => (turn, stream),
            None => {
                // The peer limits the number and the duration of connections that have not said hello.
                drop(stream);
                (pacing.turn().await, open(self.address).await?)
            }
        };
        let identity = self.common.me.identity();
        pacing.dial(turn, greet(stream, &identity, self.address, FrameKind::Gossip, self.node)).await
    }

    async fn run(mut self) {
        let mut failures: u32 = 0;
        loop {
            match self.connect().await {
                Ok((connection, local)) => {
                    failures = 0;
                    self.common.refusals.lock().forget(self.address.ip(), connection.peer);
                    let node = connection.peer;
                    let address = self.address;
                    if self.node.is_none() {
                        if self.common.events.send(ConnectionEvent::Found { node, address }).await.is_err() {
                            return;
                        }
                    } else {
                        self.common.pacing.end_failing(node);
                        self.common.members.note_answer(node, address);
                        let up = ConnectionEvent::Link { node, connected: true, local };
                        if self.common.events.send(up).await.is_err() {
                            return;
                        }
                        self.up = Some(DownNotice { events: self.common.events.clone(), node });
                    }
                    let over = self.send_queued(connection).await;
                    self.up = None;
                    if over {
                        return;
                    }
                }
                Err(error) => {
                    failures = failures.saturating_add(1);
                    self.log_failed_dial(&error);
                    let verdict = not_taken(&error);
                    let failure = match self.node {
                        Some(_) if verdict.is_some() => None,
                        Some(node) => self.event_of_failure(node, &error),
                        None => Some(ConnectionEvent::Unreached { address: self.address, error }),
                    };
                    for event in verdict.into_iter().chain(failure) {
                        if self.common.events.send(event).await.is_err() {
                            return;
                        }
                    }
                }
            }
            // An address without a known member gets no second attempt: the caller repeats its messages.
            let Some(node) = self.node else { return };
            if failures == 0 {
                // Redial at once: if the peer's process has ended, its host refuses the connection.
                platform::sleep_ms(fastrand::u64(1..=AGAIN_MS_MAX)).await;
            } else {
                self.common.pacing.pause(node, failures, fastrand::u64(..)).await;
            }
            // Messages that waited while there was no connection are outdated.
            while let Ok(bytes) = self.queued.try_recv() {
                self.waiting_bytes.fetch_sub(bytes.len(), Ordering::Relaxed);
            }
        }
    }

    /// Sends queued messages until the connection breaks. Returns whether the task should end because there
    /// is nothing more to send.
    async fn send_queued(&mut self, connection: BusConnection) -> bool {
        let BusConnection { peer, mut reader, mut writer, .. } = connection;
        let _listed = self.common.connection_list.enter(true, peer, self.waiting_bytes.clone());
        loop {
            let idle_ms = if self.node.is_some() { u64::from(u32::MAX) } else { IDLE_MS };
            let bytes = tokio::select! {
                bytes = platform::within_ms(idle_ms, self.queued.recv()) => match bytes {
                    Some(Some(bytes)) => bytes,
                    Some(None) => return true,
                    None if self.node.is_none() => return true,
                    None => continue,
                },
                // The other side never answers on this connection; reading only shows when it closes.
                ended = reader.next() => {
                    tracing::debug!(address = %self.address, ?ended, "a gossip connection ended");
                    return false;
                }
            };
            self.waiting_bytes.fetch_sub(bytes.len(), Ordering::Relaxed);
            if let Err(error) = writer.send(&bytes).await {
                tracing::debug!(address = %self.address, %error, "a gossip connection broke");
                return false;
            }
        }
    }

    /// The event for a failed dial: another node is at this address, or the node's process has ended.
    fn event_of_failure(&self, node: NodeId, error: &ConnectError) -> Option<ConnectionEvent> {
        let was_there = self.common.members.note_failure(node, self.address);
        match error {
            ConnectError::Hello { address, error: HelloError::AnotherNode { found, .. } } => {
                Some(ConnectionEvent::Found { node: *found, address: *address })
            }
            error if was_there && error.is_refusal() => {
                self.common.me.identity().starts.note_refused(node);
                Some(ConnectionEvent::Refused { node })
            }
            _ => None,
        }
    }

    /// Logs a failed connection attempt. It is normal that a node is down, and gossip handles that case. If a
    /// node rejects this node, the operator has to act, so that case is logged once as a warning.
    fn log_failed_dial(&self, error: &ConnectError) {
        if let ConnectError::Hello { error: HelloError::Secret { claimed, .. }, .. } = error {
            self.common.refusals.lock().note_other_secret(*claimed);
        }
        let is_new = match error {
            ConnectError::Connect { .. } | ConnectError::Hello { error: HelloError::Myself, .. } => false,
            ConnectError::Hello { .. } => {
                self.common.refusals.lock().note_refused(self.address.ip(), self.node)
            }
        };
        if is_new {
            tracing::warn!(%error, "cannot connect to another node's cluster bus");
        } else {
            tracing::debug!(%error, "cannot connect to another node's cluster bus");
        }
    }
}
