//! Connections to other masters. Each worker has one connection to each master, which all of the worker's
//! clients share. Requests are pipelined, and several requests are sent in one frame. A connection that stops
//! delivering answers is replaced.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::future::Future;
use std::io::ErrorKind;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;

use holdfast_ids::NodeId;
use holdfast_net::links::connect::BusConnection;
use holdfast_net::wire::frame::{FrameError, FrameKind};
use holdfast_net::wire::frame_io::{FrameReader, FrameWriter};
use holdfast_protocol::resp::Answer;
use holdfast_replication::Handle;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::{mpsc, oneshot};

use crate::node::Node;
use crate::platform;
use crate::platform::sabotage::{self, Switch};

/// Further requests are added to a frame until it has this many bytes.
const FRAME_BYTES: usize = 64 << 10;
/// Requests that wait for one master take at most this much memory, unless a single one is larger.
const WAITING_BYTES_MAX: usize = 64 << 20;
/// A connection without requests ends after this time.
const IDLE_MS: u64 = 60_000;
/// A command waits for the masters of the parts for `cluster-node-timeout`, which is how long it takes to
/// notice a silent master, plus this time for the failover.
const FAILOVER_MS: u64 = 5000;
/// A silent connection is abandoned this many ms before its first waiting command times out, so that the
/// command can still retry. A master that is only delayed by a failed replica answers before then, because
/// that master waits for the replica only slightly longer than `cluster-node-timeout`.
const AGAIN_MS: u64 = 2500;
/// The longest interval between two checks for received data.
const CHECK_MS_MAX: u64 = 500;

/// How long a command waits for the masters of parts.
pub fn timeout_ms(node: &Node) -> u64 {
    node.config.snapshot().cluster_node_timeout + FAILOVER_MS
}

/// Why there is no answer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Lost {
    /// The requests were not sent, or were refused as a whole. Nothing has run.
    Unsent,
    /// The connection ended before the answer. The requests may have run. Those that have not run yet will
    /// never run.
    Unknown,
    /// As `Unknown`, but this node abandoned the connection. Requests that have not run may still do so.
    MayRunLate,
}

/// The answers to requests, in their order.
pub type Answers = Pin<Box<dyn Future<Output = Result<Vec<Answer>, Lost>>>>;

/// Requests that are sent together, and the command that waits for their answers.
struct Batch {
    bytes: Vec<u8>,
    count: usize,
    waiter: Waiter,
}

/// The command that waits for the answers. If this is dropped, the command gets `Lost::Unsent`.
struct Waiter {
    answers: oneshot::Sender<Result<Vec<Answer>, Lost>>,
    _counted: CountedBytes,
}

/// Counts the bytes of requests as long as they wait for their answers.
struct CountedBytes {
    all: Rc<Cell<usize>>,
    own: usize,
}

impl Drop for CountedBytes {
    fn drop(&mut self) {
        self.all.set(self.all.get() - self.own);
    }
}

/// The frames that were sent and not yet answered, oldest first. For each batch in a frame, this holds the
/// number of requests and the command that waits.
type Unanswered = RefCell<VecDeque<Vec<(usize, Waiter)>>>;

/// A connection to one master, or the attempt to get one.
pub struct Link {
    queue: mpsc::UnboundedSender<Batch>,
    waiting_bytes: Rc<Cell<usize>>,
}

impl Link {
    /// Begins to connect. Requests can be queued at once.
    pub fn open(node: Arc<Node>, to: NodeId) -> Self {
        let (queue, queued) = mpsc::unbounded_channel();
        tokio::task::spawn_local(run(node, to, queued));
        Self { queue, waiting_bytes: Rc::default() }
    }

    /// Whether the connection has ended, or could not be made.
    pub fn is_closed(&self) -> bool {
        self.queue.is_closed()
    }

    /// Sends `count` encoded requests.
    pub fn send(&self, bytes: Vec<u8>, count: usize) -> Answers {
        let (answers, answered) = oneshot::channel();
        let waiting = self.waiting_bytes.get();
        let length = bytes.len();
        if waiting == 0 || waiting + length <= WAITING_BYTES_MAX {
            self.waiting_bytes.set(waiting + length);
            let waiter =
                Waiter { answers, _counted: CountedBytes { all: self.waiting_bytes.clone(), own: length } };
            // If the connection has just ended, the waiter is dropped, so the command learns that nothing was
            // sent.
            self.queue.send(Batch { bytes, count, waiter }).ok();
        }
        Box::pin(async move { answered.await.unwrap_or(Err(Lost::Unsent)) })
    }
}

/// Why a connection is not used any more.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum End {
    /// The other node has closed the connection, or has stopped.
    Closed,
    /// The connection failed, or this node abandoned it. The other node may still receive what was sent.
    Abandoned,
}

impl End {
    fn by(error: &FrameError) -> Self {
        let is_closed = match error {
            FrameError::EndedWithinFrame(_) => true,
            FrameError::Io(error) => {
                matches!(error.kind(), ErrorKind::ConnectionReset | ErrorKind::BrokenPipe)
            }
            _ => false,
        };
        if is_closed { Self::Closed } else { Self::Abandoned }
    }
}

/// Serves a connection until it ends, falls silent, was idle for [`IDLE_MS`], or the other node is no longer
/// a master.
async fn run(node: Arc<Node>, to: NodeId, mut queued: mpsc::UnboundedReceiver<Batch>) {
    let Some(cluster) = &node.cluster else { return };
    let BusConnection { reader, writer, .. } = match cluster.dial_server(to, FrameKind::Commands).await {
        Ok(connection) => connection,
        Err(error) => {
            return tracing::debug!(%to, error, "cannot connect to a master that holds parts of partitioned sorted sets");
        }
    };
    let unanswered = Unanswered::default();
    let silence_ms = || timeout_ms(&node) - AGAIN_MS;
    let end = tokio::select! {
        end = send(writer, &mut queued, &unanswered) => end,
        end = receive_until_silent(reader, &unanswered, silence_ms) => end.unwrap_or_else(|| {
            tracing::info!(%to, "reconnecting to a master that holds parts of partitioned sorted sets: the master does not answer on this connection");
            End::Abandoned
        }),
        () = replaced(cluster, to) => {
            tracing::debug!(%to, "a master that held parts of partitioned sorted sets was replaced");
            End::Abandoned
        }
    };
    let lost = if end == End::Closed { Lost::Unknown } else { Lost::MayRunLate };
    for (_, waiter) in unanswered.take().into_iter().flatten() {
        // The client may have disconnected, so a failed send is ignored, here and below.
        waiter.answers.send(Err(lost)).ok();
    }
}

async fn send(
    mut writer: FrameWriter<impl AsyncWrite + Unpin>,
    queued: &mut mpsc::UnboundedReceiver<Batch>,
    unanswered: &Unanswered,
) -> End {
    loop {
        let first = match platform::within_ms(IDLE_MS, queued.recv()).await {
            Some(Some(batch)) => batch,
            None if !unanswered.borrow().is_empty() => continue,
            _ => return End::Abandoned,
        };
        // A frame costs as much as several requests. So yield once, and add the requests of the clients that
        // became ready meanwhile. On an idle worker the yield returns at once. The busier the worker is, the
        // more requests share a frame.
        tokio::task::yield_now().await;
        let mut frame = Vec::new();
        let mut waiters = Vec::new();
        let mut next = Some(first);
        while let Some(Batch { bytes, count, waiter }) = next {
            // Nothing is sent for a client that has disconnected.
            if !waiter.answers.is_closed() {
                if frame.is_empty() {
                    frame = bytes
                } else {
                    frame.extend_from_slice(&bytes)
                }
                waiters.push((count, waiter));
            }
            next = if frame.len() < FRAME_BYTES { queued.try_recv().ok() } else { None };
        }
        if waiters.is_empty() {
            continue;
        }
        // From this point on, the other node may have received the requests.
        unanswered.borrow_mut().push_back(waiters);
        if let Err(error) = writer.send(&frame).await {
            tracing::debug!(%error, "a connection for partitioned sorted sets broke");
            return End::by(&error);
        }
    }
}

/// Receives answers until the connection ends. Returns `None` if nothing has arrived for `silence_ms`
/// although answers are due. The connection may then be dead while both nodes run, for example because a
/// firewall has forgotten it. The operating system may take a quarter of an hour to notice that.
async fn receive_until_silent(
    mut reader: FrameReader<impl AsyncRead + Unpin>,
    unanswered: &Unanswered,
    silence_ms: impl Fn() -> u64,
) -> Option<End> {
    let mut received_bytes = reader.received_bytes();
    let mut heard_ms = platform::monotonic_ms();
    loop {
        let limit_ms = silence_ms();
        let check_ms = (limit_ms / 10).min(CHECK_MS_MAX);
        let ended = platform::within_ms(check_ms, receive(&mut reader, unanswered)).await;
        if ended.is_some() {
            return ended;
        }
        let now_ms = platform::monotonic_ms();
        // Count bytes, not frames: a long frame may still be arriving.
        if unanswered.borrow().is_empty() || reader.received_bytes() > received_bytes {
            (received_bytes, heard_ms) = (reader.received_bytes(), now_ms);
        } else if now_ms.saturating_sub(heard_ms) >= limit_ms && !sabotage::is_on(Switch::SilentPartsAwaited)
        {
            return None;
        }
    }
}

/// Receives answers until the connection ends. Cancel-safe.
async fn receive(reader: &mut FrameReader<impl AsyncRead + Unpin>, unanswered: &Unanswered) -> End {
    loop {
        let frame = match reader.next().await {
            Ok(Some(frame)) => frame,
            ended => {
                tracing::debug!(?ended, "a connection for partitioned sorted sets ended");
                return ended.map_or_else(|error| End::by(&error), |_| End::Closed);
            }
        };
        let Some(waiters) = unanswered.borrow_mut().pop_front() else { return End::Abandoned };
        let mut unread = &frame[..];
        let mut is_readable = true;
        for (count, waiter) in waiters {
            // After an unreadable answer, the remaining answers are `Unknown`, not `Unsent`, because all
            // requests of the frame have run.
            let answers: Option<Vec<Answer>> =
                if is_readable { (0..count).map(|_| Answer::read(&mut unread)).collect() } else { None };
            is_readable = answers.is_some();
            waiter.answers.send(answers.ok_or(Lost::Unknown)).ok();
        }
        if !is_readable {
            tracing::warn!("a master's answer about a partitioned sorted set cannot be read");
            return End::Abandoned;
        }
    }
}

/// Returns when the other node is no longer a master. A node that fails may leave its connections open.
async fn replaced(cluster: &Handle, node: NodeId) {
    let mut changes = cluster.role_changes();
    while cluster.view().node(node).is_some_and(|node| node.replica_of.is_none()) {
        if changes.changed().await.is_err() {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use holdfast_net::wire::frame::{FRAME_VERSION, FrameKind};
    use tokio::io::AsyncWriteExt;

    use super::*;
    use crate::node::testing::block_on;

    /// A request whose answer is due.
    fn waiter(answers: oneshot::Sender<Result<Vec<Answer>, Lost>>) -> (usize, Waiter) {
        (1, Waiter { answers, _counted: CountedBytes { all: Rc::default(), own: 0 } })
    }

    #[test]
    fn requests_of_clients_that_are_ready_one_turn_later_go_in_the_same_frame() {
        let (near, far) = tokio::io::duplex(1 << 10);
        let (queue, mut queued) = mpsc::unbounded_channel();
        let (unanswered, mut clients) = (Unanswered::default(), Vec::new());
        let mut ask = |request: &[u8]| {
            let (answers, answered) = oneshot::channel();
            let (count, waiter) = waiter(answers);
            assert!(queue.send(Batch { bytes: request.to_vec(), count, waiter }).is_ok());
            clients.push(answered);
        };
        let frame = block_on(async {
            let asked = async {
                ask(b"one");
                tokio::task::yield_now().await;
                ask(b"two");
                FrameReader::new(far, FrameKind::Commands).next().await
            };
            tokio::select! {
                biased;
                frame = asked => frame,
                end = send(FrameWriter::new(near, FrameKind::Commands), &mut queued, &unanswered) => {
                    panic!("the connection ended: {end:?}")
                }
            }
        });
        assert_eq!(frame.expect("a frame").as_deref(), Some(&b"onetwo"[..]));
    }

    #[test]
    fn a_connection_is_given_up_when_answers_are_due_and_nothing_comes() {
        const SILENCE_MS: u64 = 300;
        let (mut near, far) = tokio::io::duplex(1 << 10);
        let (unanswered, reader) = (Unanswered::default(), FrameReader::new(far, FrameKind::Commands));
        let mut received = pin!(receive_until_silent(reader, &unanswered, || SILENCE_MS));
        block_on(async {
            assert_eq!(
                platform::within_ms(2 * SILENCE_MS, received.as_mut()).await,
                None,
                "no answer is due"
            );
            unanswered.borrow_mut().push_back(vec![waiter(oneshot::channel().0)]);
            let beginning = [100, 0, 0, 0, FRAME_VERSION, FrameKind::Commands.number()];
            near.write_all(&beginning).await.expect("there is room");
            for _ in 0..10 {
                near.write_all(b"x").await.expect("there is room");
                let abandoned = platform::within_ms(SILENCE_MS / 5, received.as_mut()).await;
                assert_eq!(abandoned, None, "a long answer arrives");
            }
            assert_eq!(platform::within_ms(20_000, received).await, Some(None));
        });
    }

    #[test]
    fn what_was_sent_may_run_late_unless_the_other_node_has_closed_the_connection() {
        let (near, far) = tokio::io::duplex(1 << 10);
        drop(near);
        let mut reader = FrameReader::new(far, FrameKind::Commands);
        assert_eq!(block_on(receive(&mut reader, &Unanswered::default())), End::Closed);
        let by = |kind| End::by(&FrameError::Io(std::io::Error::from(kind)));
        assert_eq!(by(ErrorKind::ConnectionReset), End::Closed);
        assert_eq!(by(ErrorKind::TimedOut), End::Abandoned, "the other node may only have been cut off");
    }

    #[test]
    fn what_has_run_is_not_sent_again_when_an_answer_before_it_cannot_be_read() {
        let (near, far) = tokio::io::duplex(1 << 10);
        let (answers, answered): (Vec<_>, Vec<_>) = (0..3).map(|_| oneshot::channel()).unzip();
        let unanswered = Unanswered::default();
        unanswered.borrow_mut().push_back(answers.into_iter().map(waiter).collect());
        let found: Vec<Result<Vec<Answer>, Lost>> = block_on(async {
            let mut writer = FrameWriter::new(near, FrameKind::Commands);
            writer.send(b":1\r\n*2\r\n$1\r\na\r\n:3\r").await.expect("there is room");
            receive(&mut FrameReader::new(far, FrameKind::Commands), &unanswered).await;
            let mut found = Vec::new();
            for answered in answered {
                found.push(answered.await.expect("an answer, or that its outcome is unknown"));
            }
            found
        });
        assert_eq!(found, [Ok(vec![Answer::Integer(1)]), Err(Lost::Unknown), Err(Lost::Unknown)]);
    }
}
