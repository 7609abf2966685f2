//! One client of `service-port`, on the member that holds the client's socket. Its session runs on the
//! current master: on this node, or on another one, to which its bytes are forwarded.

use std::future::poll_fn;
use std::io;
use std::pin::pin;
use std::rc::Rc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll};

use bytes::{Buf, BufMut};
use holdfast_ids::{Epoch, Incarnation};
use holdfast_lua::scripts::KillTarget;
use holdfast_net::wire::body;
use holdfast_storage::slots::session_notes::SessionId;
use tokio::io::AsyncReadExt;

use super::forwarder::Forwarder;
use super::links::{Dialed, Links, OpenChannel};
use crate::client::clients::ClientInfo;
use crate::client::delivery::Fate;
use crate::client::forwarding::channel::{Channel, Last};
use crate::client::forwarding::messages::{Carried, HEADER_BYTES, Kind, Opening, Start};
use crate::client::forwarding::resume_point::{MasterEnd, ResumePoint};
use crate::client::forwarding::resumption::Unresumed;
use crate::client::forwarding::untrusted::PROXY_FRAME_BYTES_MAX;
use crate::client::stream::{FromClient, ToClient};
use crate::net::connection;
use crate::net::worker::{ConnectedClient, Worker};
use crate::node::service_state::ServiceTarget;
use crate::platform::{self, ClientStream};
use crate::request::reply_gate::Outlet;

/// A client waits for a master for `cluster-node-timeout` plus this many ms.
pub(super) const ELECTION_MS_MAX: u64 = 5000;
/// Maximum bytes per read. Also limits the input buffered for a client that waits for a master.
const READ_BYTES: usize = 64 << 10;
/// When its session has ended, a client must take some of its last replies within this time.
const LAST_OUTPUT_TIMEOUT_MS: u64 = 5000;
/// How long input is still read and discarded after the last reply, ms. Closing a socket with unread input
/// resets it, which can lose replies in flight.
const LINGER_MS: u64 = 500;

/// A session that is between two masters.
struct Travelling {
    origin: Origin,
    /// Input that no master has been given.
    unread: Vec<u8>,
}

/// Where a session comes from.
enum Origin {
    /// The session is new, or the previous master has returned it. No request is outstanding.
    Complete(Start),
    /// The session has lost its master.
    Interrupted(Box<ResumePoint>, LostMaster),
}

/// The master on which a session was interrupted.
#[derive(Clone, Copy)]
struct LostMaster {
    epoch: Epoch,
    start: Incarnation,
    end: MasterEnd,
}

impl LostMaster {
    /// Whether the session has to wait for a later epoch than this one.
    fn excludes(self, epoch: Epoch) -> bool {
        epoch < self.epoch || epoch == self.epoch && self.end == MasterEnd::SteppedDown
    }

    /// Whether the session may still be running on the master that `link` leads to, because only the earlier
    /// link has failed. A master that has restarted is another one.
    fn may_still_host(self, epoch: Epoch, link: Option<&Dialed>) -> bool {
        self.end == MasterEnd::Vanished
            && epoch == self.epoch
            && link.is_none_or(|link| link.start.get() == self.start)
    }
}

impl From<Carried> for Travelling {
    fn from(Carried { start, unread }: Carried) -> Self {
        Self { origin: Origin::Complete(start), unread }
    }
}

/// Serves a client of `service-port` until its connection ends.
pub async fn serve(links: Rc<Links<Worker>>, stream: ClientStream, client: ConnectedClient) {
    if let Some((input, outlet, start)) = connection::accept(&links.forwarder, stream, &client).await {
        follow_masters(&links, input, outlet, start).await;
    }
}

/// Serves a client until its connection ends. Each pass of the loop runs the session on one master, until a
/// handover or an election sends the session on to the next master.
pub async fn follow_masters<F: Forwarder>(
    links: &Rc<Links<F>>,
    mut input: FromClient,
    outlet: Rc<Outlet>,
    start: Start,
) {
    let (forwarder, info) = (&links.forwarder, &outlet.info);
    let mut session = Travelling::from(Carried { start, unread: Vec::new() });
    // Disable the login timeout here: the node that runs the session enforces it.
    info.is_logged_in.store(true, Ordering::Relaxed);
    while let Some((epoch, link)) = Box::pin(find_master(links, &mut input, info, &mut session)).await {
        let left = match link {
            None => run_here(forwarder, input, &outlet, session).await,
            Some(link) => {
                let open = links.open(link, info.clone());
                let left = forward(links, &mut input, &outlet, &open, epoch, session).await;
                left.map(|session| (input, session))
            }
        };
        let Some(left) = left else { return forwarder.deliveries().end_connection(info).await };
        (input, session) = left;
        info.service.session_epoch.set(None);
        info.is_logged_in.store(true, Ordering::Relaxed);
    }
    let is_stopping = forwarder.route().borrow().target == ServiceTarget::STOPPING;
    if !is_stopping && !info.has_left() {
        forwarder.count_abandoned();
    }
    info.receipts
        .has_ended_in_order
        .store(is_stopping || info.has_left() && !info.killed.load(Ordering::Acquire), Ordering::Relaxed);
    forwarder.deliveries().end_connection(info).await;
    if let ToClient::Socket(socket) = &outlet.stream {
        socket.shut_down();
    }
    let discard = async { while input.read(&mut [0; 512]).await.is_ok_and(|count| count > 0) {} };
    Box::pin(platform::within_ms(LINGER_MS, discard)).await;
}

/// Runs the session on this node. Returns the session if it leaves in a handover.
async fn run_here(
    forwarder: &Rc<impl Forwarder>,
    input: FromClient,
    outlet: &Rc<Outlet>,
    Travelling { origin, unread }: Travelling,
) -> Option<(FromClient, Travelling)> {
    let (carried, resumable) = match origin {
        Origin::Complete(start) => (Carried { start, unread }, None),
        Origin::Interrupted(point, _) => {
            let (start, resumable) = point.opening(platform::monotonic_ms())?;
            (Carried { start, unread: [point.into_input(), unread].concat() }, Some(resumable))
        }
    };
    let left = forwarder.run_here(input, outlet.clone(), carried, resumable).await;
    left.map(|(input, carried)| (input, carried.into()))
}

/// Waits for a master, and binds the session to that master's epoch (the *session epoch*). Returns the epoch,
/// and the link to the master unless this node is the master. Returns `None` if no master appeared in time,
/// or if the client has left. The client's pending requests do not run in that case.
async fn find_master(
    links: &Rc<Links<impl Forwarder>>,
    input: &mut FromClient,
    info: &ClientInfo,
    Travelling { origin, unread }: &mut Travelling,
) -> Option<(Epoch, Option<Rc<Dialed>>)> {
    let forwarder = &links.forwarder;
    let mut service_route = forwarder.route().subscribe();
    let mut timeout = pin!(platform::sleep_ms(forwarder.node_timeout_ms() + ELECTION_MS_MAX));
    // A client may send its commands, half-close, and then read the replies. But a client that half-closes
    // after it has had to wait is assumed to have given up.
    let mut has_hung_up = false;
    let (mut has_waited, lost) = match origin {
        Origin::Complete(start) => (start.is_blocked(), None),
        Origin::Interrupted(_, lost) => (true, Some(*lost)),
    };
    loop {
        let target = service_route.borrow_and_update().target;
        has_waited |= target == ServiceTarget::Waiting;
        if matches!(target, ServiceTarget::Closed(_)) || has_waited && (has_hung_up || info.has_left()) {
            return None;
        }
        let reach = async {
            match target {
                ServiceTarget::To(_, epoch) if lost.is_some_and(|lost| lost.excludes(epoch)) => {
                    std::future::pending().await
                }
                ServiceTarget::To(master, epoch) if forwarder.is(master) => Some((epoch, None)),
                ServiceTarget::To(master, epoch) => Some((epoch, Some(links.to(master).await?))),
                _ => std::future::pending().await,
            }
        };
        let may_read = !has_hung_up && unread.len() < READ_BYTES;
        tokio::select! {
            biased;
            reached = reach => match reached {
                Some((epoch, link)) => {
                    if lost.is_some_and(|lost| lost.may_still_host(epoch, link.as_deref())) {
                        return None;
                    }
                    info.service.is_forwarded.store(link.is_some(), Ordering::Relaxed);
                    // `timeout` must not close a subscriber or a blocked client before its session is
                    // restored.
                    info.note_activity();
                    // Record the epoch, so that a later change of master finds the session and recalls it.
                    info.service.session_epoch.set(Some(epoch));
                    if service_route.borrow().target == target {
                        return Some((epoch, link));
                    }
                    info.service.session_epoch.set(None);
                    has_waited = true;
                }
                None => has_waited = true,
            },
            _ = service_route.changed() => has_waited |= service_route.borrow().target != target,
            () = &mut timeout => return None,
            () = info.wake.received() => {
                if info.killed.load(Ordering::Acquire) {
                    return None;
                }
            }
            read = input.read_buf(unread), if may_read => {
                has_hung_up = read.unwrap_or(0) == 0;
                if !has_hung_up {
                    forwarder.deliveries().on_request(info);
                }
            }
        }
    }
}

/// Opens the session on the master. Returns `None` if that is not possible.
fn open_session(
    links: &Links<impl Forwarder>,
    channel: &Channel,
    epoch: Epoch,
    origin: Origin,
) -> Option<()> {
    let (start, resumable) = match origin {
        Origin::Complete(start) if !links.forwarder.resumes_sessions() => (start, None),
        origin => {
            let point = match origin {
                Origin::Complete(start) => {
                    let mut id = [0; 8];
                    platform::fill_with_secret(&mut id).ok()?;
                    Box::new(ResumePoint::new(
                        SessionId(u64::from_le_bytes(id)),
                        start,
                        epoch,
                        links.position.get(),
                    ))
                }
                Origin::Interrupted(point, _) => point,
            };
            let (start, resumable) = point.opening(platform::monotonic_ms())?;
            channel.replace_resume_point(Some(point));
            (start, Some(resumable))
        }
    };
    let ClientInfo { id, address, local_address, connected_at_ms, .. } = *channel.client;
    let holder = links.forwarder.deliveries().process.load(Ordering::Relaxed);
    let opening =
        Opening { id, address, local_address, connected_at_ms, epoch: epoch.0, start, holder, resumable };
    let bytes = body::encode(&opening).ok()?;
    // A frame that is too long for the master would close the link, and with it all other connections.
    let is_too_long =
        matches!(opening.start, Start::Sealed { .. }) && HEADER_BYTES + bytes.len() > PROXY_FRAME_BYTES_MAX;
    (!is_too_long && channel.send_session(Kind::Open, &bytes)).then_some(())
}

/// Forwards bytes in both directions between the client and the master. Returns the session if it can
/// continue on the next master.
async fn forward(
    links: &Links<impl Forwarder>,
    input: &mut FromClient,
    outlet: &Outlet,
    open: &OpenChannel,
    epoch: Epoch,
    Travelling { origin, unread }: Travelling,
) -> Option<Travelling> {
    let channel = &*open.channel;
    let is_retry = matches!(&origin, Origin::Interrupted(_, lost) if lost.epoch == epoch && lost.end == MasterEnd::Suspended);
    let mut retry_timeout =
        is_retry.then(|| Box::pin(platform::sleep_ms(links.forwarder.node_timeout_ms() + ELECTION_MS_MAX)));
    open_session(links, channel, epoch, origin)?;
    channel.unsent.replace(unread.into());
    let mut requests = Requests {
        forwarder: &*links.forwarder,
        input,
        open,
        ahead: Vec::new(),
        is_over: false,
        has_hung_up: false,
        has_told_of_stop: false,
        has_told_of_close: false,
        sent_last: None,
    };
    let killed_or_sent = poll_fn(|context| {
        // A master that has suspended the session may never serve again.
        if retry_timeout.take_if(|timeout| timeout.as_mut().poll(context).is_ready()).is_some()
            && channel.with_resume_point(|point| point.is_interrupted()) == Some(true)
        {
            open.abandon();
        }
        let killed = requests.poll_send(context);
        // Answer the probe only after forwarding the client's input, so that the master first learns whether
        // the client has left.
        if killed.is_pending() && channel.is_probed.take() {
            if requests.is_over {
                // After a recall, closing the channel is the only way to tell the master that the client has
                // left.
                return Poll::Ready(());
            }
            channel.send(Kind::Probe, &[]);
        }
        killed
    });
    let last = tokio::select! {
        biased;
        last = send_replies(outlet, channel) => last?,
        () = killed_or_sent => return None,
    };
    let mut session = match last {
        Last::Return(returned) => body::decode::<Carried>(&returned)
            .inspect_err(|error| {
                tracing::warn!(%error, "disconnecting a client: the session that the old master returned for it \
                 cannot be read")
            })
            .ok()?
            .into(),
        // A client that has closed its side may have sent its requests again on a new connection.
        Last::Interrupted | Last::Suspended | Last::Lost if !requests.has_hung_up => {
            let end = match last {
                Last::Interrupted => MasterEnd::SteppedDown,
                Last::Suspended => MasterEnd::Suspended,
                _ => MasterEnd::Vanished,
            };
            let mut point = channel.replace_resume_point(None)?;
            match point.interrupt(end) {
                Ok(()) => {}
                // Subscribers are disconnected by every election, so they are not counted.
                Err(Unresumed::State) => return None,
                Err(why) => {
                    links.forwarder.count_unresumed(&outlet.info, why);
                    return None;
                }
            }
            let lost = LostMaster { epoch, start: open.master_start(), end };
            Travelling { origin: Origin::Interrupted(point, lost), unread: Vec::new() }
        }
        _ => return None,
    };
    session.unread.extend_from_slice(&channel.unsent.take());
    session.unread.append(&mut requests.ahead);
    outlet.info.memory.query_buffer_bytes.store(0, Ordering::Relaxed);
    Some(session)
}

/// The direction from the client to the master.
struct Requests<'a, F> {
    forwarder: &'a F,
    input: &'a mut FromClient,
    open: &'a OpenChannel,
    /// Input that was read after the recall. It is kept for the next master.
    ahead: Vec<u8>,
    /// The end of the input was read after the recall. It is read again once the session is on the next
    /// master.
    is_over: bool,
    /// Whether [`Kind::End`] has been sent.
    has_hung_up: bool,
    /// Whether [`Kind::Stopping`] has been sent.
    has_told_of_stop: bool,
    /// Whether [`Kind::Closing`] has been sent.
    has_told_of_close: bool,
    /// [`Kind::End`] or [`Kind::Recall`], once that is sent.
    sent_last: Option<Kind>,
}

impl<F: Forwarder> Requests<'_, F> {
    /// Forwards as much of the client's input as the master's flow control allows. Returns `Ready` when the
    /// client was killed.
    fn poll_send(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let channel = &*self.open.channel;
        let client = &channel.client;
        while client.wake.poll_received(context).is_ready() {}
        if client.killed.load(Ordering::Acquire) {
            return Poll::Ready(());
        }
        if client.service.session_epoch.is_interrupted() {
            self.open.abandon();
        }
        if channel.has_ended() {
            return Poll::Pending;
        }
        if client.service.gets_no_jobs.load(Ordering::Acquire)
            && !std::mem::replace(&mut self.has_told_of_stop, true)
        {
            channel.send(Kind::Stopping, &[]);
        }
        if client.service.is_closing.load(Ordering::Acquire)
            && !std::mem::replace(&mut self.has_told_of_close, true)
        {
            channel.send(Kind::Closing, &[]);
        }
        if client.service.session_epoch.is_recalled() && self.sent_last != Some(Kind::Recall) {
            self.send_last(Kind::Recall);
        }
        if channel.with_resume_point(|point| point.is_interrupted()) == Some(true) {
            return Poll::Pending;
        }
        while self.sent_last.is_none() {
            let room = std::task::ready!(channel.poll_credit(context));
            if !channel.unsent.borrow().is_empty() {
                // The input of a client that has timed out must not run long afterwards.
                if client.has_left() && channel.with_resume_point(|point| point.is_repeating()) == Some(true)
                {
                    return Poll::Ready(());
                }
                let mut unsent = channel.unsent.take();
                unsent.advance(channel.forward_input(&unsent).unwrap_or(0));
                if !unsent.is_empty() {
                    channel.unsent.replace(unsent);
                }
                channel.awaits_reply.set(true);
                continue;
            }
            let mut shared = self.forwarder.read_buffer().borrow_mut();
            shared.reserve(READ_BYTES);
            let mut limited = (&mut *shared).limit(room);
            let read = std::task::ready!(pin!(self.input.read_buf(&mut limited)).poll(context));
            if !shared.is_empty() {
                let is_next = !channel.awaits_reply.replace(true);
                channel.asks_to_kill.set(KillTarget::of_input(&shared).filter(|_| is_next));
                // Before sending the request, tell the master which earlier pops the client has confirmed. If
                // the request pops again, the master can then delete the confirmed elements in the same log
                // record.
                for ticket in self.forwarder.deliveries().take_confirmed(client) {
                    channel.send_value(Kind::Fate, &(Fate::Received, ticket));
                }
            }
            // Input sent before the connection broke still runs, as on a direct connection to the master.
            if read.and_then(|_| channel.forward_input(&shared)).is_err() {
                self.has_hung_up = true;
                self.send_last(Kind::End);
            }
            shared.clear();
            client.note_activity();
        }
        self.poll_read_ahead(context)
    }

    /// Buffers the client's input after a recall. This is needed because the session leaves only when the
    /// client has read its replies, and many clients read none until they have sent their whole pipeline.
    /// This function never returns `Ready`.
    fn poll_read_ahead(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let channel = &self.open.channel;
        while channel.may_read_ahead.get() && !self.is_over {
            let bytes = channel.unsent.borrow().len() + self.ahead.len();
            channel.client.memory.query_buffer_bytes.store(bytes, Ordering::Relaxed);
            if bytes >= self.forwarder.query_buffer_bytes_max() {
                break;
            }
            let mut shared = self.forwarder.read_buffer().borrow_mut();
            shared.reserve(READ_BYTES);
            let read = std::task::ready!(pin!(self.input.read_buf(&mut *shared)).poll(context));
            self.is_over = read.unwrap_or(0) == 0;
            if !self.is_over {
                self.forwarder.deliveries().on_request(&channel.client);
            }
            self.ahead.extend_from_slice(&shared);
            shared.clear();
        }
        Poll::Pending
    }

    fn send_last(&mut self, kind: Kind) {
        self.open.channel.send(kind, &[]);
        self.sent_last = Some(kind);
    }
}

/// Passes the master's output to the client. Returns why the channel has ended, or `None` if the client
/// has not taken all output.
async fn send_replies(outlet: &Outlet, channel: &Channel) -> Option<Last> {
    loop {
        if let Some(last) = poll_fn(|context| channel.poll_received(context)).await {
            return Some(last);
        }
        match channel.take(|bytes| outlet.stream.try_write(bytes)) {
            Ok(count @ 1..) => {
                outlet.info.receipts.on_written(count);
                outlet.info.note_activity();
            }
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                let writable =
                    Box::pin(platform::within_ms(LAST_OUTPUT_TIMEOUT_MS, outlet.stream.writable()));
                match writable.await {
                    Some(writable) => writable.ok()?,
                    None if channel.last().is_some() => return None,
                    None => {}
                }
            }
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Ok(0) | Err(_) => return None,
        }
    }
}
