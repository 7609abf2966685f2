//! Answers requests for this node's parts of partitioned sorted sets. They run like any client's requests, in
//! the parts database. A reply is sent when the data that it shows are as safe as `write-ack` demands. Each
//! worker has one such server, which answers other nodes and the worker's own clients.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;

use holdfast_commands::context::{CommandResult, DataContext};
use holdfast_ids::{DatabaseId, Lsn};
use holdfast_net::links::connect::{BusConnection, adopt};
use holdfast_net::wire::frame_io::{FrameReader, FrameWriter};
use holdfast_protocol::command_table::{CommandError, CommandId};
use holdfast_protocol::resp::{Answer, Protocol, ReplyWriter, RequestParser};
use holdfast_storage::slots::LockedSlots;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::{Notify, Semaphore, SemaphorePermit, mpsc};

use super::coordinator::OwnParts;
use super::links::{Answers, Lost, timeout_ms};
use super::part::{self, REPLY_BYTES_MAX};
use crate::admin::context::Next;
use crate::call::Call;
use crate::client::clients::ClientInfo;
use crate::client::session::{Login, Session};
use crate::node::Node;
use crate::platform;
use crate::platform::sabotage::{self, Switch};
use crate::request::reply_gate::Output;
use crate::request::run_request;
use crate::request::{Outcome, PartitionedSets, RunScratch};

/// Reading from a connection pauses while the replies to this many frames are waiting.
const FRAMES_WAITING: usize = 64;
/// After this many bytes of replies, the remaining requests of a frame do not run, and the requesting node
/// sends them again. This constant also limits the bytes of waiting replies, not counting the replies to the
/// newest frame.
const REPLIES_BYTES_MAX: usize = 64 << 20;
/// The log is checked again after this many ms, even without a notification.
const CHECK_MS: u64 = 50;

/// The replies to the requests of one frame, and the log position that must be safe before they are sent.
struct Replies {
    bytes: Vec<u8>,
    lsn: Lsn,
    reply_period: u64,
}

/// The implementation that serves other nodes. It uses only this node's parts.
struct ForNodes;

impl PartitionedSets for ForNodes {
    fn run(
        &self,
        _: &Arc<Node>,
        _: &Session,
        id: CommandId,
        context: &mut DataContext<'_, '_>,
    ) -> CommandResult<Next> {
        part::run(id, context).map(|()| Next::Reply)
    }

    fn check_parts(&self, data: &LockedSlots<'_>, call: &Call<'_>) -> CommandResult<usize> {
        part::check_request(data, call)
    }

    fn serve_node(&self, _: BusConnection) {
        unreachable!("only workers accept connections");
    }
}

/// A worker's server of parts.
pub struct PartServer {
    node: Arc<Node>,
    scratch: RefCell<RunScratch>,
    /// The pseudo-client for all requesting nodes.
    asker: Arc<ClientInfo>,
    /// Notified when a position of the log may have moved.
    log_moved: Arc<Notify>,
}

impl PartServer {
    /// Creates the server of parts for one worker.
    pub fn new(node: Arc<Node>) -> Rc<Self> {
        let log_moved = Arc::new(Notify::new());
        node.store.log().positions().subscribe({
            let log_moved = log_moved.clone();
            move || log_moved.notify_waiters()
        });
        let mut scratch = RunScratch::new(&node);
        scratch.set_partitioned(Rc::new(ForNodes));
        let scratch = RefCell::new(scratch);
        let asker = node.clients.unlisted();
        Rc::new(Self { node, scratch, asker, log_moved })
    }

    /// Serves another node until it closes the connection. If a reply can no longer be sent, the connection
    /// is closed without it.
    pub async fn serve(self: Rc<Self>, connection: BusConnection) {
        let BusConnection { peer, mut reader, mut writer, .. } = match adopt(connection) {
            Ok(connection) => connection,
            Err(error) => {
                return tracing::warn!(%error, "could not accept another node's connection for requests to partitioned sorted sets");
            }
        };
        if !self.serve_frames(&mut reader, &mut writer, REPLIES_BYTES_MAX).await {
            tracing::warn!(%peer, "a node has sent a request that cannot be read");
        }
    }

    /// Runs the requests of each frame, and sends their replies. Once `waiting_bytes_max` bytes of replies
    /// wait, for the log or for the other node, at most one more frame runs. Returns `false` after a frame
    /// that cannot be read.
    async fn serve_frames(
        &self,
        reader: &mut FrameReader<impl AsyncRead + Unpin>,
        writer: &mut FrameWriter<impl AsyncWrite + Unpin>,
        waiting_bytes_max: usize,
    ) -> bool {
        let room = Semaphore::new(waiting_bytes_max);
        let (run, mut waiting) = mpsc::channel::<(Replies, SemaphorePermit<'_>)>(FRAMES_WAITING);
        let running = async {
            while let Ok(Some(requests)) = reader.next().await {
                let Some(replies) = self.run(&requests).await else { return false };
                // Replies above the limit take all permits of the semaphore. Asking for more permits would
                // wait forever.
                let bytes = replies.bytes.len().min(waiting_bytes_max) as u32;
                let taken = room.acquire_many(bytes).await.expect("nothing closes it");
                if run.send((replies, taken)).await.is_err() {
                    return true;
                }
            }
            true
        };
        // Nothing in a reply says to which frame it belongs, so the replies leave in the order of the frames.
        let replying = async {
            while let Some((replies, _taken)) = waiting.recv().await {
                if !self.is_acknowledged(&replies, timeout_ms(&self.node)).await
                    || writer.send(&replies.bytes).await.is_err()
                {
                    return;
                }
            }
        };
        tokio::select! {
            // The replies to a frame that has just run are sent at once, without another turn of this task.
            biased;
            are_readable = running => are_readable,
            () = replying => true,
        }
    }

    /// Runs requests one after the other. Returns `None` if the bytes are not valid requests.
    async fn run(&self, requests: &[u8]) -> Option<Replies> {
        let mut session = Session::new(self.asker.clone(), Login::for_node());
        session.select(DatabaseId::PARTS);
        let reply_period = self.node.store.log().positions().reply_period();
        let mut output = Output::default();
        let mut at = 0;
        self.run_for_a_while(&mut session, requests, &mut at, &mut output)?;
        while at < requests.len() {
            // The worker's clients go first.
            tokio::task::yield_now().await;
            self.run_for_a_while(&mut session, requests, &mut at, &mut output)?;
        }
        // Let other ready requests run first, so that one log write covers them all.
        platform::after_ready_tasks().await;
        let (bytes, lsn) = output.take_all();
        Some(Replies { bytes, lsn, reply_period })
    }

    fn run_for_a_while(
        &self,
        session: &mut Session,
        requests: &[u8],
        at: &mut usize,
        output: &mut Output,
    ) -> Option<()> {
        let mut scratch = self.scratch.borrow_mut();
        scratch.begin_turn();
        let turn_state = scratch.turn_state.clone();
        let mut parser = RequestParser::default();
        let limits = scratch.request_limits(session);
        while *at < requests.len() && !scratch.is_long() {
            let request = parser.next(requests, at, &limits).ok().flatten()?;
            let start = output.bytes.len();
            let outcome = (start <= REPLIES_BYTES_MAX).then(|| {
                let run = || run_request(&self.node, session, request.arguments(), output, &mut scratch);
                turn_state.during(run)
            });
            let refusal = match outcome {
                Some(Outcome::Done) if output.bytes.len() - start <= REPLY_BYTES_MAX => None,
                Some(Outcome::Done) => Some(CommandError::Text(
                    "ERR the members are too long for one reply: ask for fewer".into(),
                )),
                // The request has not run. The requesting node sends it again, and the other requests do not
                // wait for the retry.
                _ => Some(CommandError::TryAgain),
            };
            if let Some(refusal) = refusal {
                output.truncate(start);
                ReplyWriter::new(&mut output.bytes, Protocol::Resp2).error(&refusal);
                output.gate_in_order();
            }
            *at += request.length();
        }
        scratch.end_turn(&self.node, session);
        Some(())
    }

    /// Waits until the data that the replies show are acknowledged. Returns `false` if that will never
    /// happen, because this node was replaced or its log has failed. It also returns `false` after
    /// `timeout_ms`, because no command waits longer, and this node would not notice a closed connection
    /// while too many replies wait.
    async fn is_acknowledged(&self, replies: &Replies, timeout_ms: u64) -> bool {
        let log = self.node.store.log();
        if log.positions().written_lsn() < replies.lsn {
            // If submitting fails, the committed position does not advance, and the log's health reports the
            // reason.
            let _tried = log.submit(replies.lsn);
        }
        let until_ms = platform::monotonic_ms() + timeout_ms;
        loop {
            // The task subscribes before it reads the position, so that it misses no change.
            let moved = self.log_moved.notified();
            let is_reached = log.positions().reached(self.node.ack_level()) >= replies.lsn
                || sabotage::is_on(Switch::PartsNotGated);
            if log.positions().reply_period() != replies.reply_period && replies.lsn > Lsn::ZERO
                || log.is_poisoned()
            {
                return false;
            }
            if is_reached {
                return true;
            }
            if platform::monotonic_ms() >= until_ms {
                return false;
            }
            platform::within_ms(CHECK_MS, moved).await;
        }
    }
}

impl OwnParts for Rc<PartServer> {
    fn answer(&self, requests: Vec<u8>) -> Answers {
        let this = self.clone();
        Box::pin(async move {
            // Let the worker first send the command's requests to other nodes, so that they work in parallel.
            // The sending task yields too, but after this one, and tokio resumes yielded tasks in reverse
            // order.
            tokio::task::yield_now().await;
            let replies = this.run(&requests).await.ok_or(Lost::Unsent)?;
            if !this.is_acknowledged(&replies, timeout_ms(&this.node)).await {
                return Err(Lost::Unknown);
            }
            let mut answers = Vec::new();
            let mut unread = &replies.bytes[..];
            while !unread.is_empty() {
                answers.push(Answer::read(&mut unread).ok_or(Lost::Unknown)?);
            }
            Ok(answers)
        })
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use holdfast_net::wire::frame::FrameKind;
    use holdfast_protocol::resp::as_client::write_request;

    use super::*;
    use crate::node::testing::{TestNode, block_on};

    #[test]
    fn replies_to_nodes_are_whole_whatever_a_client_may_leave_unread() {
        let limit = ["--client-output-buffer-limit", "normal", "1000", "0", "0"];
        let node = TestNode::open(&[&["--port", "0"][..], &limit].concat());
        let (long, mut requests) = ("x".repeat(900), Vec::new());
        write_request(&mut requests, &["ZADD", "members", "1", long.as_str()]);
        (0..3).for_each(|_| write_request(&mut requests, &["ZRANGE", "members", "0", "-1"]));
        let members = Answer::Array(vec![Answer::Bulk(long.into())]);
        let expected = vec![Answer::Integer(1), members.clone(), members.clone(), members];
        assert_eq!(block_on(PartServer::new(node.node.clone()).answer(requests)), Ok(expected));
    }

    #[test]
    fn changes_that_are_asked_for_at_the_same_time_are_logged_with_one_write() {
        const ROUNDS: usize = 20;
        let (test, writes) = (TestNode::standalone(), Arc::new(AtomicUsize::new(0)));
        test.node.store.log().positions().subscribe_written({
            let writes = writes.clone();
            move || {
                writes.fetch_add(1, Ordering::Relaxed);
            }
        });
        let server = PartServer::new(test.node.clone());
        let add = |score: usize, member: &str| {
            let mut requests = Vec::new();
            write_request(&mut requests, &["ZADD", "members", score.to_string().as_str(), member]);
            server.answer(requests)
        };
        for score in 0..ROUNDS {
            let answers = block_on(async { tokio::join!(add(score, "one"), add(score, "two")) });
            assert!(answers.0.is_ok() && answers.1.is_ok(), "{answers:?}");
        }
        // The log's own thread may write now and then.
        let writes = writes.load(Ordering::Relaxed);
        assert!((ROUNDS..ROUNDS * 3 / 2).contains(&writes), "{writes} writes");
    }

    #[test]
    fn an_error_about_a_part_counts_only_where_a_client_gets_it() {
        let (test, mut requests) = (TestNode::standalone(), Vec::new());
        write_request(&mut requests, &["GET"]);
        let answers = block_on(PartServer::new(test.node.clone()).answer(requests));
        assert!(matches!(answers.as_deref(), Ok([Answer::Error(_)])), "{answers:?}");
        assert_eq!(test.node.stats.error_replies.get(), 0);
    }

    #[test]
    fn replies_are_given_up_when_no_command_waits_for_them_any_more() {
        let test = TestNode::standalone();
        let reply_period = test.node.store.log().positions().reply_period();
        let replies = Replies { bytes: Vec::new(), lsn: Lsn(u64::MAX), reply_period };
        let server = PartServer::new(test.node.clone());
        let waited = platform::within_ms(20_000, server.is_acknowledged(&replies, 10));
        assert_eq!(block_on(waited), Some(false));
    }

    #[test]
    fn a_node_that_takes_no_replies_does_not_fill_the_memory_with_them() {
        let test = TestNode::standalone();
        let (server, mut client) = (PartServer::new(test.node.clone()), test.client());
        client.session.select(DatabaseId::PARTS);
        assert_eq!(client.call(&format!("ZADD members 1 {}", "x".repeat(900))), "1");
        let mut frame = Vec::new();
        write_request(&mut frame, &["ZINCRBY", "frames", "1", "run"]);
        write_request(&mut frame, &["ZRANGE", "members", "0", "-1"]);
        block_on(async {
            let (near, asked) = tokio::io::duplex(64 << 10);
            let (replies, _not_read) = tokio::io::duplex(16);
            let mut asks = FrameWriter::new(near, FrameKind::Commands);
            for _ in 0..20 {
                asks.send(&frame).await.expect("there is room");
            }
            let mut reader = FrameReader::new(asked, FrameKind::Commands);
            let mut writer = FrameWriter::new(replies, FrameKind::Commands);
            let served = platform::within_ms(300, server.serve_frames(&mut reader, &mut writer, 1000)).await;
            assert_eq!(served, None, "the replies wait");
        });
        assert_eq!(client.call("ZSCORE frames run"), "2");
    }
}
