//! One client's connection: reads requests, runs them, and hands the output to the worker's reply gate. It
//! runs as a task of one worker and never moves to another.
//!
//! A connection that waits (for its output to be sent, for replicas, for the end of a pause) notices when its
//! client disconnects. Its unsent output is bounded: above a limit no more of its commands are run. Its input
//! is still read then, up to `client-query-buffer-limit`, because many clients send a whole pipeline before
//! they read the first reply. Reading stops only for a bulk load that is ahead of the replicas
//! (`back_pressure.rs`).

use std::future::poll_fn;
use std::io;
use std::pin::pin;
use std::rc::Rc;
use std::sync::atomic::Ordering;
use std::task::Poll;

use bytes::BufMut;
use holdfast_ids::Lsn;
use holdfast_protocol::resp::RequestParser;
use tokio::io::AsyncReadExt;

use super::certificate;
use super::worker::{ConnectedClient, Worker};
use crate::blocking::{Answer, BlockedRequest};
use crate::client::forwarding::messages::{Carried, Start};
use crate::client::forwarding::resumption::Resumable;
use crate::client::session::{ReplyMode, Session};
use crate::client::stream::{FromClient, ToClient};
use crate::config::{CertificateUser, Config};
use crate::net::rounds::LastTurn;
use crate::platform::{self, ClientStream};
use crate::request::reply_gate::Outlet;
use crate::request::{Delay, LaterReply, resumable};

/// Input that was read and not yet run.
mod unread;
/// Runs the requests that were read.
mod turn;
/// Waits, and notices when the client disconnects.
mod waiting;
/// Slows bulk loads down to what the replicas can take.
mod back_pressure;
/// Decides which writes wait in the worker's queue, and when they may run.
mod bulk_queue;
/// A blocked request, until its reply is on its way.
mod blocked;
/// Sends the psync stream to a psync replica.
mod psync;
/// Moves a session's WATCH, CLIENT TRACKING and MONITOR state to the next master.
mod observations;
/// A session that moves between the members of a replica set.
mod moving;
/// Resumes a session that was interrupted by an election.
mod resuming;

use bulk_queue::BulkWrites;
use unread::{READ_BYTES, Unread};

/// The size of the worker's shared read buffer, in bytes. A connection reads into that buffer when it has no
/// incomplete request.
const SHARED_BYTES: usize = 64 * 1024;
/// A connection with more unsent output than this runs no more commands until some of it was sent.
const OUTPUT_PAUSE_BYTES: usize = 1 << 20;
/// The output limit for an unauthenticated client: enough for a few errors.
const UNAUTHENTICATED_OUTPUT_PAUSE_BYTES: usize = 4 * 1024;
/// Maximum bytes that an unauthenticated client may send without completing a command. A login needs two
/// names and a password.
const UNAUTHENTICATED_QUERY_BYTES_MAX: usize = 64 * 1024;
/// The prefix of a reply that clients of a replica set do not understand.
const CLUSTER_DOWN: &[u8] = b"-CLUSTERDOWN ";

/// Serves a client until it disconnects, is killed or breaks the protocol.
pub async fn serve(worker: Rc<Worker>, stream: ClientStream, client: ConnectedClient) {
    if let Some((input, outlet, start)) = accept(&worker, stream, &client).await {
        run_session(worker.clone(), input, outlet.clone(), Carried { start, unread: Vec::new() }, None).await;
        worker.node.deliveries.end_connection(&outlet.info).await;
    }
}

/// Does the TLS handshake, if there is one. `None`: it has failed, or the client was killed.
pub async fn accept(
    worker: &Worker,
    stream: ClientStream,
    client: &ConnectedClient,
) -> Option<(FromClient, Rc<Outlet>, Start)> {
    let info = &client.info;
    let killed = async {
        while !info.killed.load(Ordering::Acquire) {
            info.wake.received().await;
        }
    };
    let certificate = tokio::select! {
        biased;
        done = platform::handshake(&stream) => match done {
            Ok(certificate) => certificate,
            Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                let why = format!("the TLS handshake has failed: {error}");
                worker.node.refusals.logins.add(info.address, "", &why, platform::monotonic_ms());
                return None;
            }
            // Not logged: health checks connect and close without a handshake.
            Err(_) => return None,
        },
        () = killed => return None,
    };
    let (input, output) = platform::split(stream);
    info.socket.get_or_init(|| output.observer());
    let kind = worker.node.config.snapshot().tls_auth_clients_user;
    let shown = certificate.filter(|_| kind != CertificateUser::Off);
    let start = Start::New(shown.map(|shown| certificate::user_names(&shown, kind)));
    Some((FromClient::Socket(input), Outlet::new(ToClient::Socket(output), info.clone()), start))
}

/// Runs the client's requests on this node. If the session was recalled for a handover, returns the state to
/// carry to the next master. Returns `None` if the connection has ended. If `resumable` says that the session
/// was interrupted, the unread input of a client with a socket on this node must begin at its mark.
pub async fn run_session(
    worker: Rc<Worker>,
    input: FromClient,
    outlet: Rc<Outlet>,
    Carried { start, unread }: Carried,
    resumable: Option<Resumable>,
) -> Option<(FromClient, Carried)> {
    let session = Session::new(outlet.info.clone(), worker.node.new_login());
    let parser = RequestParser::default();
    let unread = Unread::of(unread);
    let mut connection = Connection {
        worker,
        input,
        outlet,
        session,
        parser,
        unread,
        input_is_over: false,
        has_closed_its_side: false,
        holds_mail: false,
        last_turn: LastTurn::default(),
    };
    let begun = match resumable {
        Some(resumable) => Box::pin(connection.begin_resumable(start, resumable)).await,
        None => Box::pin(connection.begin(start)).await,
    };
    let ended = match begun {
        Ok(()) => connection.run().await,
        Err(error) => Err(error),
    };
    let Connection { worker, input, outlet, mut session, .. } = connection;
    let node = &worker.node;
    let info = &outlet.info;
    if let Err(error) = &ended
        && !matches!(
            error.kind(),
            io::ErrorKind::ConnectionReset | io::ErrorKind::BrokenPipe | io::ErrorKind::UnexpectedEof
        )
    {
        tracing::debug!(client = info.id, %error, "client connection failed");
    }
    if info.output_limit.is_exceeded.load(Ordering::Relaxed) {
        node.stats.output_limit_disconnections.add(1);
    }
    outlet.close(&node.deliveries);
    session.transaction = None;
    session.unwatch_all(node.store.slots());
    session.unsubscribe_all(&node.channels);
    if let Ok(Some(carried)) = ended {
        return Some((input, *carried));
    }
    info.receipts.has_ended_in_order.store(ended.is_ok(), Ordering::Relaxed);
    outlet.hang_up();
    worker.gate.on_connection_end(&outlet);
    node.monitors.remove(info);
    info.killed.store(true, Ordering::Relaxed);
    node.tracking.end(info.id);
    None
}

struct Connection {
    worker: Rc<Worker>,
    input: FromClient,
    outlet: Rc<Outlet>,
    session: Session,
    parser: RequestParser,
    /// Input that has not run yet. While there is none, input is read into the worker's shared buffer, so
    /// that an idle connection needs no buffer of its own.
    unread: Unread,
    /// Nothing more is read: the client has closed its side, or is being disconnected.
    input_is_over: bool,
    /// The end of the input was read.
    has_closed_its_side: bool,
    /// Whether messages from other clients must wait, so that they do not overtake a reply that is held back.
    /// See [`LaterReply::is_held`]. They also must not shift a reply whose offset is in a session note.
    holds_mail: bool,
    last_turn: LastTurn,
}

/// What woke the connection's task.
enum Event {
    Read(usize),
    Woken,
    /// There is no input, and the session must move to the next master.
    Recalled,
}

/// The next step when no more requests can run.
#[derive(PartialEq, Eq)]
enum Then {
    Read,
    /// The connection is closed once its output is sent.
    Close,
    /// The session moves from this node to the next master.
    Leave,
}

impl Connection {
    async fn run(&mut self) -> io::Result<Option<Box<Carried>>> {
        // The bytes of requests that this connection has run since it last yielded to the worker's other
        // clients.
        let mut bytes_run = 0;
        self.widen_after_login();
        if !self.unread.is_empty() {
            self.session.info.wake.send();
        }
        while !self.input_is_over {
            let unread = self.unread.len();
            if self.session.info.must_check_shard_channels.load(Ordering::Relaxed) {
                self.check_shard_channels();
            }
            self.take_in_mail().await?;
            // `take_in_mail` may have read input or consumed a wake-up, and `event` would notice neither.
            let has_work = self.unread.len() > unread
                || self.session.info.must_check_shard_channels.load(Ordering::Relaxed);
            let event = if has_work { Event::Woken } else { self.event().await? };
            let count = match event {
                Event::Read(0) => {
                    self.on_end_of_input()?;
                    break;
                }
                Event::Read(count) => {
                    self.worker.node.deliveries.on_request(&self.session.info);
                    count
                }
                Event::Recalled => return Box::pin(self.leave()).await,
                Event::Woken if !self.session.follow_users(&self.worker.node.users) => break,
                Event::Woken => {
                    self.drain_below(OUTPUT_PAUSE_BYTES).await?;
                    if self.unread.is_empty() {
                        self.mark_new_login();
                        continue;
                    }
                    0
                }
            };
            self.worker.node.stats.count_read(count);
            self.session.info.traffic.input_bytes.add(count as u64);
            // Messages that arrived before this input are sent before its replies.
            self.take_some_mail();
            match self.run_unread().await? {
                Then::Read => {}
                Then::Leave => return Box::pin(self.leave()).await,
                Then::Close => {
                    if self.session.transfers.psync_replica.has_asked {
                        Box::pin(self.stream()).await?;
                    }
                    break;
                }
            }
            bytes_run += count;
            if bytes_run >= SHARED_BYTES {
                // More input is probably waiting. The worker's other clients go first.
                bytes_run = 0;
                tokio::task::yield_now().await;
                if self.session.info.service.session_epoch.is_recalled() {
                    return Box::pin(self.leave()).await;
                }
            }
        }
        self.input_is_over = true;
        self.drain_below(0).await.map(|()| None)
    }

    /// Waits for input, or until another task wakes this one. The input is in `unread` or in the worker's
    /// shared buffer, and must be run before this task waits for anything else.
    async fn event(&mut self) -> io::Result<Event> {
        let Self { worker, input, unread, session, .. } = self;
        let most = if !session.login.is_authenticated {
            READ_BYTES
        } else if unread.is_empty() {
            usize::MAX
        } else {
            // The limit is checked between reads, so one read must not complete a request that exceeds it.
            worker.node.config.snapshot().client_query_buffer_limit.saturating_sub(unread.len()) + 1
        };
        poll_fn(|context| {
            let mut shared = worker.input.borrow_mut();
            let buffer = if unread.is_empty() {
                if shared.capacity() < SHARED_BYTES {
                    shared.reserve(SHARED_BYTES);
                }
                &mut *shared
            } else {
                unread.with_room(READ_BYTES)
            };
            if let Poll::Ready(read) = pin!(input.read_buf(&mut buffer.limit(most))).poll(context) {
                return Poll::Ready(read.map(Event::Read));
            }
            match session.info.wake.poll_received(context) {
                Poll::Ready(()) => Poll::Ready(Ok(Event::Woken)),
                Poll::Pending if session.info.service.session_epoch.is_recalled() => {
                    Poll::Ready(Ok(Event::Recalled))
                }
                Poll::Pending => Poll::Pending,
            }
        })
        .await
    }

    /// Runs all complete requests that were read. A recalled session leaves this node at the first request
    /// that must wait.
    async fn run_unread(&mut self) -> io::Result<Then> {
        let mut first_retry_ms = None;
        let mut bulk_writes = BulkWrites::NotAdmitted;
        loop {
            if bulk_writes == BulkWrites::NotAdmitted && self.is_ahead_of_replicas() {
                Box::pin(self.wait_for_replicas()).await?;
            }
            let reason = self.run_requests(bulk_writes);
            bulk_writes = BulkWrites::NotAdmitted;
            self.widen_after_login();
            self.submit();
            match reason {
                StopReason::NeedInput => {
                    self.session.info.memory.query_buffer_bytes.store(self.unread.len(), Ordering::Relaxed);
                    if !self.unread.is_empty() {
                        self.unread.expect(self.parser.announced_length());
                        self.session.info.note_activity();
                    }
                    self.check_query_buffer()?;
                    return Ok(Then::Read);
                }
                StopReason::Close => return Ok(Then::Close),
                // The worker's other clients go first, and the reply gate writes the log and sends the
                // replies.
                StopReason::EndOfTurn => tokio::task::yield_now().await,
                StopReason::BulkWrite(length) => {
                    Box::pin(self.wait_in_bulk_queue(length)).await?;
                    bulk_writes = BulkWrites::Admitted;
                }
                StopReason::OwnMessage => {
                    self.outlet.output.borrow_mut().awaits_own_message = false;
                    self.worker.node.channels.deliver();
                    self.take_in_mail().await?;
                }
                StopReason::OutputIsFull => {
                    self.check_output_limit()?;
                    let max = output_max(&self.session, &self.worker.node.config.snapshot());
                    self.drain_below(max / 2).await?;
                }
                StopReason::Later(
                    LaterReply { reply, row, ends_with_client, is_wanted, is_held, is_last },
                    unrun,
                ) => {
                    self.worker.late_replies.update(|count| count + 1);
                    self.worker.gate.waker().notify_one();
                    let is_noted =
                        self.outlet.output.borrow().journal.as_ref().is_some_and(|it| it.has_noted_reply());
                    self.holds_mail = is_held || is_noted;
                    let waited = self.while_connected(reply, ends_with_client, unrun.is_some()).await;
                    self.release_mail();
                    self.worker.late_replies.update(|count| count - 1);
                    let answer = match waited? {
                        Ok(answer) => answer,
                        Err(then) => {
                            self.session.info.wait.for_replicas.done();
                            self.run_again(is_wanted);
                            return Ok(then);
                        }
                    };
                    self.unread.run(unrun.unwrap_or(0));
                    let Answer { mut bytes, point } = answer;
                    if point.lsn > Lsn::ZERO && self.worker.node.store.log().positions().has_dropped(point) {
                        return Err(disconnected());
                    }
                    let is_down = self.worker.node.replica_set().is_some() && bytes.starts_with(CLUSTER_DOWN);
                    // Replace CLUSTERDOWN by MASTERDOWN, except for CLUSTER commands: only tools send those,
                    // and they understand CLUSTERDOWN.
                    if is_down && !row.spec().name.starts_with("cluster") {
                        bytes.splice(..CLUSTER_DOWN.len(), *b"-MASTERDOWN ");
                    }
                    self.worker.node.stats.count_late_reply(row, &bytes);
                    if is_down && self.session.info.via_service_port {
                        // The request's outcome is unknown, and closing the connection tells the client
                        // exactly that.
                        return Ok(Then::Close);
                    }
                    {
                        let mut output = self.outlet.output.borrow_mut();
                        if is_wanted {
                            output.bytes.extend_from_slice(&bytes);
                        }
                        // Also without a reply, the next mark must wait until the write is committed.
                        output.gate(point.lsn);
                    }
                    if is_last {
                        self.outlet.output.borrow_mut().journal.iter_mut().for_each(|journal| journal.stop());
                        self.submit();
                        return Ok(Then::Close);
                    }
                    resumable::end_request(
                        &self.worker.node,
                        &mut self.session,
                        &mut self.outlet.output.borrow_mut(),
                    );
                }
                StopReason::Blocked(waiting, length) => {
                    if let Some(then) = self.wait_until_served(waiting, length).await? {
                        return Ok(then);
                    }
                }
                StopReason::RetryAfter(released) => {
                    let ends_with_client = self
                        .does_close_end_retries(*first_retry_ms.get_or_insert_with(platform::monotonic_ms));
                    if let Err(then) = self.while_connected(released, ends_with_client, true).await? {
                        return Ok(then);
                    }
                }
            }
        }
    }

    #[cold]
    fn check_shard_channels(&mut self) {
        // Clear the flag before the view is read, so that a later change of the view sets it again.
        self.session.info.must_check_shard_channels.swap(false, Ordering::AcqRel);
        let node = &self.worker.node;
        if let Some(cluster) = &node.cluster {
            self.session.end_moved_subscriptions(&node.channels, &cluster.view());
        }
    }

    fn widen_after_login(&self) {
        if let FromClient::Forwarded(channel) = &self.input
            && self.session.login.is_authenticated
        {
            channel.widen();
        }
    }

    /// Prepares to rerun a request that has waited: restores CLIENT REPLY SKIP if that applied to it.
    fn run_again(&mut self, is_wanted: bool) {
        if !is_wanted && self.session.reply_mode == ReplyMode::On {
            self.session.reply_mode = ReplyMode::Skip;
        }
    }

    /// Disconnects a client that goes on sending without ending its command, as Redis does.
    fn check_query_buffer(&self) -> io::Result<()> {
        let bytes = self.unread.len();
        if bytes == 0 {
            return Ok(());
        }
        let client = self.session.info.address;
        if !self.session.login.is_authenticated {
            if bytes <= UNAUTHENTICATED_QUERY_BYTES_MAX {
                return Ok(());
            }
            // No warning, so that unauthenticated clients cannot flood the log.
            tracing::debug!(%client, bytes, "closing a client that sent too much data before authenticating");
            return Err(disconnected());
        }
        let limit = self.worker.node.config.snapshot().client_query_buffer_limit;
        if bytes <= limit {
            return Ok(());
        }
        self.worker.node.stats.input_limit_disconnections.add(1);
        tracing::warn!(%client, bytes, limit, "closing a client whose unread commands exceed client-query-buffer-limit");
        Err(disconnected())
    }

    /// Disconnects a client whose replies are larger than the hard limit, as Redis does.
    fn check_output_limit(&self) -> io::Result<()> {
        let limit = self.worker.node.config.snapshot().client_output_buffer_limit.normal.hard_bytes;
        let bytes = self.outlet.output.borrow().pending();
        if limit == 0 || bytes <= limit {
            return Ok(());
        }
        let client = self.session.info.address;
        self.session.info.kill_for_output();
        tracing::warn!(%client, bytes, limit, "closing a client whose replies exceed the hard client-output-buffer-limit");
        Err(disconnected())
    }

    /// Moves messages from other clients into the output, a little at a time. The rest stays in the mailbox,
    /// in memory that it shares with other receivers.
    async fn take_in_mail(&mut self) -> io::Result<()> {
        while self.take_some_mail() {
            self.drain_below(OUTPUT_PAUSE_BYTES).await?;
        }
        Ok(())
    }

    /// Moves some messages into the output. Returns `false` if there were none, or if the client must first
    /// read some of its output.
    fn take_some_mail(&mut self) -> bool {
        const MAIL_BYTES: usize = 64 << 10;
        if self.session.info.mail.bytes() == 0
            || self.outlet.output.borrow().pending() > OUTPUT_PAUSE_BYTES
            || !self.may_stay()
        {
            return false;
        }
        let mail = &self.session.info.mail;
        {
            let mut output = self.outlet.output.borrow_mut();
            self.worker.gate.lend_buffer(&mut output);
            let point = mail.take(MAIL_BYTES, self.session.protocol, &mut output.bytes);
            output.gate_mail(point, self.worker.node.store.log(), self.worker.node.ack_level());
        }
        self.submit();
        true
    }

    /// Ends [`Self::holds_mail`]. The wake-up for a held message is used up, so it is sent again.
    fn release_mail(&mut self) {
        if std::mem::take(&mut self.holds_mail) && self.session.info.mail.bytes() > 0 {
            self.session.info.wake.send();
        }
    }

    /// Whether the client may stay connected. Kills the client if a change of the ACL users requires that, or
    /// if the client may have missed such a change.
    fn may_stay(&mut self) -> bool {
        let node = &self.worker.node;
        let knows_users =
            node.cluster.as_ref().is_none_or(|cluster| cluster.knew_users_at(platform::monotonic_ns()));
        let may_stay = knows_users && self.session.follow_users(&node.users);
        if !may_stay {
            self.session.info.kill();
        }
        may_stay
    }

    /// Sends the forwarder a mark if the passwords of a waiting client's user have changed.
    fn mark_new_login(&self) {
        let journaled = self.outlet.output.borrow().journal.as_ref().map(|journal| journal.users_version);
        if journaled.is_some_and(|version| version != self.session.login.version) {
            self.submit();
        }
    }

    fn submit(&self) {
        let mut output = self.outlet.output.borrow_mut();
        if let Some(journal) = &mut output.journal {
            resumable::follow_login(&self.session, journal);
            output.mark();
        }
        if let Some(lsn) = output.messages_lsn.take() {
            self.worker.gate.note_messages(lsn);
        }
        // Submit even with nothing to send (CLIENT REPLY OFF), so that the gate writes the client's changes
        // to the log.
        if output.pending() > 0 || output.first_held_lsn().is_some() {
            self.worker.gate.submit(&self.outlet);
        } else {
            self.worker.gate.return_buffer(&mut output);
        }
    }
}

/// The client's commands pause while its unsent output exceeds this many bytes.
fn output_max(session: &Session, config: &Config) -> usize {
    match config.client_output_buffer_limit.normal.hard_bytes {
        _ if !session.login.is_authenticated => UNAUTHENTICATED_OUTPUT_PAUSE_BYTES,
        0 => OUTPUT_PAUSE_BYTES,
        limit => limit.min(OUTPUT_PAUSE_BYTES),
    }
}

/// An error that ends the connection without a log line.
fn disconnected() -> io::Error {
    io::ErrorKind::BrokenPipe.into()
}

/// Why [`Connection::run_requests`] stopped.
enum StopReason {
    /// No complete request is left.
    NeedInput,
    /// The connection is to be closed once its output is sent.
    Close,
    /// The connection has used up its turn: the worker's other clients are served first.
    EndOfTurn,
    /// The next request, of this length in bytes, has to wait in the queue of bulk writes.
    BulkWrite(usize),
    /// No more requests are run until some output has been sent.
    OutputIsFull,
    /// The client has just published a message on a channel to which it is subscribed itself. The client must
    /// get that message before its next reply.
    OwnMessage,
    /// The reply comes later. With `Some(length)` in bytes, the request stays in the input until the reply is
    /// ready, and may run again on another master. With `None` the request is already consumed.
    Later(LaterReply, Option<usize>),
    /// The next request, of this length in bytes, blocks until data arrive (BLPOP …). It stays in the input
    /// until it has its answer.
    Blocked(Box<BlockedRequest>, usize),
    /// The next request may not run before this future ends (CLIENT PAUSE, a handover).
    RetryAfter(Delay),
}
