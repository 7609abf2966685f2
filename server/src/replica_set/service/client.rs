//! One client of `service-port`, on the member that holds the client's socket. Its session runs on the
//! current master: on this node, or on another one, to which its bytes are forwarded.

use std::future::poll_fn;
use std::io;
use std::pin::pin;
use std::rc::Rc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll};

use bytes::{BufMut, Bytes};
use holdfast_ids::Epoch;
use holdfast_lua::scripts::KillTarget;
use holdfast_net::wire::body;
use tokio::io::AsyncReadExt;

use super::links::{Dialed, Links};
use crate::client::clients::ClientInfo;
use crate::client::delivery::{Deliveries, Fate};
use crate::client::forwarding::channel::{Channel, Last};
use crate::client::forwarding::messages::{Carried, Kind, Opening, Start};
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

/// Serves a client of `service-port` until its connection ends. Each pass of the loop runs the session on one
/// master; in a handover the session comes back in `carried`, and moves to the next master.
pub async fn serve(worker: Rc<Worker>, links: Rc<Links>, stream: ClientStream, client: ConnectedClient) {
    let Some((mut input, outlet, start)) = connection::accept(&worker, stream, &client).await else { return };
    let info = &client.info;
    let mut carried = Carried { start, unread: Vec::new() };
    // Disable the login timeout here: the node that runs the session enforces it.
    info.is_logged_in.store(true, Ordering::Relaxed);
    while let Some((epoch, link)) =
        Box::pin(find_master(&worker, &links, &mut input, info, &mut carried)).await
    {
        info.service.is_forwarded.store(link.is_some(), Ordering::Relaxed);
        let left = match link {
            None => {
                worker.node.clients.await_login(info.id);
                connection::run_session(worker.clone(), input, outlet.clone(), carried).await
            }
            Some(link) => {
                let open = links.open(link, info.clone());
                let left = forward(&worker, &mut input, &outlet, &open.channel, epoch, carried).await;
                left.map(|carried| (input, carried))
            }
        };
        let Some(left) = left else { return worker.node.deliveries.end_connection(info).await };
        (input, carried) = left;
        info.service.session_epoch.set(None);
        info.is_logged_in.store(true, Ordering::Relaxed);
    }
    let is_stopping = worker.node.service.service_route.borrow().target == ServiceTarget::STOPPING;
    info.receipts
        .has_ended_in_order
        .store(is_stopping || info.has_left() && !info.killed.load(Ordering::Acquire), Ordering::Relaxed);
    worker.node.deliveries.end_connection(info).await;
    if let ToClient::Socket(socket) = &outlet.stream {
        socket.shut_down();
    }
    let discard = async { while input.read(&mut [0; 512]).await.is_ok_and(|count| count > 0) {} };
    Box::pin(platform::within_ms(LINGER_MS, discard)).await;
}

/// Waits for a master, and binds the session to that master's epoch (the *session epoch*). Returns the epoch,
/// and the link to the master unless this node is the master. Returns `None` if no master appeared in time,
/// or if the client has left. The client's pending requests do not run in that case.
async fn find_master(
    worker: &Worker,
    links: &Rc<Links>,
    input: &mut FromClient,
    info: &ClientInfo,
    carried: &mut Carried,
) -> Option<(Epoch, Option<Rc<Dialed>>)> {
    let node = &worker.node;
    let mut service_route = node.service.service_route.subscribe();
    let mut timeout = pin!(platform::sleep_ms(node.config.snapshot().cluster_node_timeout + ELECTION_MS_MAX));
    // A client may send its commands, half-close, and then read the replies. But a client that half-closes
    // after it has had to wait is assumed to have given up.
    let mut has_hung_up = false;
    let mut has_waited = matches!(&carried.start, Start::Moved(session) if session.blocked.is_some());
    loop {
        let target = service_route.borrow_and_update().target;
        has_waited |= target == ServiceTarget::Waiting;
        if matches!(target, ServiceTarget::Closed(_)) || has_waited && (has_hung_up || info.has_left()) {
            return None;
        }
        let reach = async {
            match target {
                ServiceTarget::To(master, epoch) if master == node.store.node_id() => Some((epoch, None)),
                ServiceTarget::To(master, epoch) => Some((epoch, Some(links.to(master).await?))),
                _ => std::future::pending().await,
            }
        };
        let may_read = !has_hung_up && carried.unread.len() < READ_BYTES;
        tokio::select! {
            biased;
            reached = reach => match reached {
                Some((epoch, link)) => {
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
            read = input.read_buf(&mut carried.unread), if may_read => {
                has_hung_up = read.unwrap_or(0) == 0;
                if !has_hung_up {
                    node.deliveries.on_request(info);
                }
            }
        }
    }
}

/// Forwards bytes in both directions between the client and the master. Returns the session's state if the
/// master has returned it for a handover.
async fn forward(
    worker: &Worker,
    input: &mut FromClient,
    outlet: &Outlet,
    channel: &Channel,
    epoch: Epoch,
    Carried { start, unread }: Carried,
) -> Option<Carried> {
    let ClientInfo { id, address, local_address, connected_at_ms, .. } = *outlet.info;
    let holder = worker.node.deliveries.process.load(Ordering::Relaxed);
    let opening =
        body::encode(&Opening { id, address, local_address, connected_at_ms, epoch: epoch.0, start, holder });
    if !opening.is_ok_and(|bytes| channel.send_session(Kind::Open, &bytes)) {
        return None;
    }
    let unsent = unread.into();
    let ahead = Vec::new();
    let mut requests = Requests {
        worker,
        input,
        channel,
        unsent,
        ahead,
        is_over: false,
        has_told_of_stop: false,
        has_told_of_close: false,
        sent_last: None,
    };
    let killed_or_sent = poll_fn(|context| {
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
    let returned = tokio::select! {
        biased;
        returned = send_replies(outlet, channel) => returned?,
        () = killed_or_sent => return None,
    };
    let mut carried: Carried = body::decode(&returned)
        .inspect_err(|error| {
            tracing::warn!(%error, "disconnecting a client: the session that the old master returned for it \
             cannot be read")
        })
        .ok()?;
    carried.unread.extend_from_slice(&requests.unsent);
    carried.unread.append(&mut requests.ahead);
    outlet.info.memory.query_buffer_bytes.store(0, Ordering::Relaxed);
    Some(carried)
}

/// The direction from the client to the master.
struct Requests<'a> {
    worker: &'a Worker,
    input: &'a mut FromClient,
    channel: &'a Channel,
    /// Input that was read before the session was attached to this master.
    unsent: Bytes,
    /// Input that was read after the recall. It is kept for the next master.
    ahead: Vec<u8>,
    /// The end of the input was read after the recall. It is read again once the session is on the next
    /// master.
    is_over: bool,
    /// Whether [`Kind::Stopping`] has been sent.
    has_told_of_stop: bool,
    /// Whether [`Kind::Closing`] has been sent.
    has_told_of_close: bool,
    /// [`Kind::End`] or [`Kind::Recall`], once that is sent.
    sent_last: Option<Kind>,
}

impl Requests<'_> {
    /// Forwards as much of the client's input as the master's flow control allows. Returns `Ready` when the
    /// client was killed.
    fn poll_send(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let channel = self.channel;
        let client = &self.channel.client;
        while client.wake.poll_received(context).is_ready() {}
        if client.killed.load(Ordering::Acquire) {
            return Poll::Ready(());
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
        while self.sent_last.is_none() {
            let room = std::task::ready!(channel.poll_credit(context));
            if !self.unsent.is_empty() {
                let sent = channel.try_write(&self.unsent).unwrap_or(0);
                self.unsent = self.unsent.slice(sent..);
                channel.awaits_reply.set(true);
                continue;
            }
            let mut shared = self.worker.input.borrow_mut();
            shared.reserve(READ_BYTES);
            let mut limited = (&mut *shared).limit(room);
            let read = std::task::ready!(pin!(self.input.read_buf(&mut limited)).poll(context));
            if !shared.is_empty() {
                let is_next = !channel.awaits_reply.replace(true);
                channel.asks_to_kill.set(KillTarget::of_input(&shared).filter(|_| is_next));
                // Before sending the request, tell the master which earlier pops the client has confirmed. If
                // the request pops again, the master can then delete the confirmed elements in the same log
                // record.
                for ticket in Deliveries::take_confirmed(client) {
                    channel.send_value(Kind::Fate, &(Fate::Received, ticket));
                }
            }
            // Input sent before the connection broke still runs, as on a direct connection to the master.
            if read.and_then(|_| channel.try_write(&shared)).is_err() {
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
        while self.channel.may_read_ahead.get() && !self.is_over {
            let bytes = self.unsent.len() + self.ahead.len();
            self.channel.client.memory.query_buffer_bytes.store(bytes, Ordering::Relaxed);
            if bytes >= self.worker.node.config.snapshot().client_query_buffer_limit {
                break;
            }
            let mut shared = self.worker.input.borrow_mut();
            shared.reserve(READ_BYTES);
            let read = std::task::ready!(pin!(self.input.read_buf(&mut *shared)).poll(context));
            self.is_over = read.unwrap_or(0) == 0;
            if !self.is_over {
                self.worker.node.deliveries.on_request(&self.channel.client);
            }
            self.ahead.extend_from_slice(&shared);
            shared.clear();
        }
        Poll::Pending
    }

    fn send_last(&mut self, kind: Kind) {
        self.channel.send(kind, &[]);
        self.sent_last = Some(kind);
    }
}

/// Passes the master's output to the client. Returns the body of [`Kind::Return`], or `None` if the channel
/// ends in another way.
async fn send_replies(outlet: &Outlet, channel: &Channel) -> Option<Bytes> {
    loop {
        match poll_fn(|context| channel.poll_received(context)).await {
            Some(Last::Return(session)) => return Some(session),
            Some(_) => return None,
            None => {}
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
