//! A channel carries one client's bytes over a link between two members. Both ends work the same way. Each
//! side sends only as much as the other side has room for. So a slow client does not delay the link's other
//! clients, and the link's buffers are bounded.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Waker};

use bytes::{Buf, Bytes};
use holdfast_lua::scripts::KillTarget;
use holdfast_net::wire::body;
use holdfast_net::wire::frame::FrameKind;
use holdfast_storage::slots::in_flight::Ticket;
use tokio::sync::Notify;

use super::messages::{CREDIT_BYTES, HEADER_BYTES, Kind, Message, WINDOW_BYTES};
use super::resume_point::ResumePoint;
use super::resumption::Mark;
use super::untrusted::Untrusted;
use crate::client::clients::ClientInfo;

/// Once a frame has this many bytes, no further message is added to it.
const FRAME_BYTES: usize = 256 << 10;
/// The sessions of one link may together keep this much input for a resumption. Above that, a session that
/// keeps more than [`KEPT_BYTES_OF_EACH`] discards its input.
const KEPT_BYTES_MAX: usize = 64 << 20;
const KEPT_BYTES_OF_EACH: usize = 64 << 10;
/// A master does not read a proxy's link while more than this many frames wait to be sent on that link.
const BACKLOG_FRAMES_MAX: usize = 16;

/// The messages of all channels that are waiting to be sent on one link between two members.
#[derive(Default)]
pub struct Outbox {
    frames: RefCell<VecDeque<Vec<u8>>>,
    /// The buffer of the last frame that was sent, kept for reuse.
    spare: RefCell<Vec<u8>>,
    filled: Notify,
    /// On the master: whether the other member is in the in-sync set.
    in_sync: Option<Arc<AtomicBool>>,
    /// Whether the other member seems to be unresponsive: a pop was undone because the member did not answer
    /// a liveness probe, and the member has not answered any probe since.
    is_silent: Cell<bool>,
    /// On the forwarder: the bytes of input that the link's sessions keep for a resumption.
    kept_bytes: Cell<usize>,
    /// On the master: set if the other end is a proxy.
    pub untrusted: Option<Untrusted>,
}

impl Outbox {
    /// The master's outbox for a member.
    pub fn of_master(in_sync: Arc<AtomicBool>) -> Self {
        Self { in_sync: Some(in_sync), ..Self::default() }
    }

    /// The master's outbox for a proxy.
    pub fn for_proxy(untrusted: Untrusted) -> Self {
        Self { untrusted: Some(untrusted), ..Self::default() }
    }

    /// Whether the master must stop reading the link. Otherwise a proxy could send requests and credits
    /// without reading the replies, which would fill the master's memory.
    #[inline]
    pub fn is_backlogged(&self) -> bool {
        self.untrusted.is_some() && self.frames.borrow().len() > BACKLOG_FRAMES_MAX
    }

    /// Queues a message.
    pub fn put(&self, message: Message<'_>) {
        let mut frames = self.frames.borrow_mut();
        if frames.is_empty() {
            self.filled.notify_one();
        }
        // A frame arrives completely or not at all. So a reply that arrives has its ticket and its mark.
        let belongs_to_reply = matches!(message.kind, Kind::Ticket | Kind::Mark);
        let bytes_max = if belongs_to_reply { 4 * FRAME_BYTES } else { FRAME_BYTES };
        match frames.back_mut().filter(|frame| frame.len() + message.body.len() <= bytes_max) {
            Some(frame) => message.write(frame),
            None => message.write(frames.push_back_mut(self.spare.take())),
        }
    }

    /// Waits until there may be something to send.
    pub async fn filled(&self) {
        self.filled.notified().await;
    }

    /// Takes the oldest queued frame. `sent` is the previous frame, whose buffer is reused.
    pub fn take(&self, mut sent: Vec<u8>) -> Option<Vec<u8>> {
        if (1..=FRAME_BYTES).contains(&sent.capacity()) {
            sent.clear();
            self.spare.replace(sent);
        }
        self.frames.borrow_mut().pop_front()
    }
}

/// The reason why a channel will receive no more data.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Last {
    /// The client has closed its side of the connection ([`Kind::End`]).
    End,
    /// The forwarding member has asked for the session back ([`Kind::Recall`]).
    Recall,
    /// The master has returned the session ([`Kind::Return`]). The value is the body of that message.
    Return(Bytes),
    /// The connection has ended ([`Kind::Close`]).
    Close,
    /// The master no longer serves, and the session may be resumed on the next one ([`Kind::Interrupt`]).
    Interrupted,
    /// The master does not serve now, and may resume the session later ([`Kind::Suspend`]).
    Suspended,
    /// The link has broken, or the forwarder has abandoned this master.
    Lost,
}

/// One end of a channel. Only one task may wait on the channel.
pub struct Channel {
    /// The client's entry on this node.
    pub client: Arc<ClientInfo>,
    /// [`Kind::ReadAhead`] has arrived.
    pub may_read_ahead: Cell<bool>,
    /// [`Kind::Probe`] has arrived, and is not answered yet.
    pub is_probed: Cell<bool>,
    /// The client's last input was SCRIPT KILL or FUNCTION KILL, and the master has not answered it.
    pub asks_to_kill: Cell<Option<KillTarget>>,
    /// Input has been forwarded since the master's last reply. Further input may then be part of a value, or
    /// may follow an AUTH or a MULTI that the master has not read yet.
    pub awaits_reply: Cell<bool>,
    /// On the forwarder: input that was read before the session came to this master, and is not sent yet.
    pub unsent: RefCell<Bytes>,
    /// On the forwarder: what it keeps in order to resume the session.
    resume_point: RefCell<Option<Box<ResumePoint>>>,
    number: u64,
    outbox: Rc<Outbox>,
    state: RefCell<State>,
}

/// Data that have arrived, and are not taken yet.
#[derive(Default)]
struct Received {
    /// The oldest received bytes, if they make up most of a long frame. They refer to the frame's buffer,
    /// which avoids a copy.
    in_frame: Bytes,
    copied: VecDeque<u8>,
}

impl Received {
    fn len(&self) -> usize {
        self.in_frame.len() + self.copied.len()
    }

    fn push(&mut self, bytes: &[u8], frame: &Bytes) {
        // Keep a reference to the frame only for a large chunk, and only if nothing else is buffered. So a
        // slow client holds at most one frame in memory, and an unauthenticated client holds none.
        if self.len() == 0 && bytes.len() > CREDIT_BYTES.max(frame.len() / 2) {
            self.in_frame = frame.slice_ref(bytes);
        } else {
            self.copied.extend(bytes);
        }
    }

    fn front(&mut self) -> &[u8] {
        if self.in_frame.is_empty() { self.copied.make_contiguous() } else { &self.in_frame }
    }

    /// Removes bytes of [`Self::front`].
    fn remove(&mut self, count: usize) {
        match self.in_frame.len() {
            0 => drop(self.copied.drain(..count)),
            length if length == count => self.in_frame = Bytes::new(),
            _ => self.in_frame.advance(count),
        }
        if self.copied.is_empty() {
            // An idle connection keeps little memory.
            self.copied.clear();
            self.copied.shrink_to(1024);
        }
    }
}

struct State {
    received: Received,
    /// The number of bytes that this side has consumed, and for which it has not yet sent a flow-control
    /// credit to the other side.
    taken: usize,
    /// The number of bytes that this side may still send before it needs another flow-control credit.
    credit: usize,
    is_widened: bool,
    /// `probing` is the end of the released output at the time when the unanswered [`Kind::Probe`] was sent.
    /// `probed` is the same position for the last probe that was answered.
    probing: Option<u64>,
    probed: u64,
    /// How long a pop has waited for the answer to the probe, ms.
    probing_ms: Option<u64>,
    last: Option<Last>,
    waiting: Option<Waker>,
}

impl State {
    fn wake(&mut self) {
        self.waiting.take().into_iter().for_each(Waker::wake);
    }

    fn wait<T>(&mut self, context: &Context<'_>) -> Poll<T> {
        if !self.waiting.as_ref().is_some_and(|known| known.will_wake(context.waker())) {
            self.waiting = Some(context.waker().clone());
        }
        Poll::Pending
    }
}

impl Channel {
    /// The channel with this number, on the link of `outbox`.
    pub fn new(number: u64, outbox: Rc<Outbox>, client: Arc<ClientInfo>) -> Rc<Self> {
        let received = Received::default();
        let state = State {
            received,
            taken: 0,
            credit: CREDIT_BYTES,
            is_widened: false,
            probing: None,
            probed: 0,
            probing_ms: None,
            last: None,
            waiting: None,
        };
        Rc::new(Self {
            client,
            may_read_ahead: Cell::new(false),
            is_probed: Cell::new(false),
            asks_to_kill: Cell::new(None),
            awaits_reply: Cell::new(false),
            unsent: RefCell::default(),
            resume_point: RefCell::default(),
            number,
            outbox,
            state: RefCell::new(state),
        })
    }

    /// The number of the channel on its link.
    pub fn number(&self) -> u64 {
        self.number
    }

    /// Sends a message other than data.
    pub fn send(&self, kind: Kind, body: &[u8]) {
        self.outbox.put(Message { kind, channel: self.number, body });
    }

    /// Sends a message that contains a session. Returns `false` if the message does not fit into a frame, and
    /// was not sent. An oversized frame would close the link, and with it the connections of all other
    /// clients.
    #[must_use]
    pub fn send_session(&self, kind: Kind, body: &[u8]) -> bool {
        let fits = HEADER_BYTES + body.len() <= FrameKind::Clients.body_max();
        if fits {
            self.send(kind, body);
        }
        fits
    }

    /// Sends the ticket for the elements in the reply that has just been sent.
    pub fn send_ticket(&self, ticket: &Ticket) {
        let sealed = self.outbox.untrusted.as_ref().map(|proxy| proxy.seal_ticket(ticket));
        self.send_value(Kind::Ticket, sealed.as_ref().unwrap_or(ticket));
    }

    /// Sends a mark.
    #[inline]
    pub fn send_mark(&self, mut mark: Mark) {
        if let (Some(details), Some(proxy)) = (&mut mark.details, &self.outbox.untrusted) {
            proxy.seal_mark(self.client.id, details);
        }
        mark.encode(|body| self.send(Kind::Mark, body));
    }

    // ---- for a resumption ----

    /// Gives the channel a resume point, or takes it away. Returns the previous one.
    pub fn replace_resume_point(&self, point: Option<Box<ResumePoint>>) -> Option<Box<ResumePoint>> {
        let bytes_of =
            |point: &Option<Box<ResumePoint>>| point.as_ref().map_or(0, |point| point.kept_bytes());
        let added = bytes_of(&point);
        let previous = self.resume_point.replace(point);
        self.outbox.kept_bytes.update(|bytes| bytes + added - bytes_of(&previous));
        previous
    }

    /// Runs `work` on the resume point, if there is one.
    #[inline]
    pub fn with_resume_point<R>(&self, work: impl FnOnce(&mut ResumePoint) -> R) -> Option<R> {
        let mut point = self.resume_point.borrow_mut();
        let point = point.as_deref_mut()?;
        let others = self.outbox.kept_bytes.get() - point.kept_bytes();
        let result = work(point);
        if point.kept_bytes() > KEPT_BYTES_OF_EACH.max(KEPT_BYTES_MAX.saturating_sub(others)) {
            point.discard_input();
        }
        self.outbox.kept_bytes.set(others + point.kept_bytes());
        Some(result)
    }

    /// Tells the master what has arrived, unless the master knows that already.
    pub fn confirm(&self) {
        if let Some(Some(confirmation)) = self.with_resume_point(ResumePoint::take_confirmation) {
            self.send(Kind::Confirm, &confirmation.encode());
        }
    }

    /// As [`Self::try_write`], for the client's input. The input is also kept for a resumption.
    ///
    /// # Errors
    /// As [`Self::try_write`].
    pub fn forward_input(&self, input: &[u8]) -> io::Result<usize> {
        self.confirm();
        let count = self.try_write(input)?;
        self.with_resume_point(|point| point.keep(&input[..count]));
        Ok(count)
    }

    /// [`Kind::Resumed`] has arrived, so the input from `offset` on is to be sent.
    ///
    /// # Errors
    /// When the session does not wait for that message, or never had such input.
    pub fn on_resumed(&self, offset: u64) -> Result<(), &'static str> {
        let resume = |point: &mut ResumePoint| point.resume_at(offset, &self.unsent.borrow());
        let input = self.with_resume_point(resume).flatten();
        self.unsent.replace(input.ok_or("the master has resumed a session at an impossible offset")?.into());
        self.client.wake.send();
        Ok(())
    }

    /// Whether the channel has ended in both directions.
    pub fn has_ended(&self) -> bool {
        !matches!(self.state.borrow().last, None | Some(Last::End | Last::Recall))
    }

    // ---- for the link ----

    /// Called when data have arrived as a part of `frame`. Returns `false` if the other side has sent more
    /// than its credit allows.
    pub fn on_data(&self, bytes: &[u8], frame: &Bytes) -> bool {
        let mut state = self.state.borrow_mut();
        if state.last == Some(Last::Lost) {
            return true;
        }
        self.with_resume_point(|point| point.on_output(bytes.len()));
        self.asks_to_kill.set(None);
        self.awaits_reply.set(false);
        state.received.push(bytes, frame);
        state.wake();
        let window =
            if self.outbox.untrusted.is_some() && !state.is_widened { CREDIT_BYTES } else { WINDOW_BYTES };
        state.last.is_none() && state.received.len() + state.taken <= window
    }

    /// [`Kind::Credit`] has arrived.
    pub fn on_credit(&self) {
        let mut state = self.state.borrow_mut();
        // Only a hostile proxy gives more credit than the window.
        state.credit = (state.credit + CREDIT_BYTES).min(WINDOW_BYTES);
        state.wake();
    }

    /// [`Kind::Probe`] has come back.
    pub fn on_probe(&self) {
        self.outbox.is_silent.set(false);
        let mut state = self.state.borrow_mut();
        state.probed = state.probing.take().unwrap_or(state.probed);
        state.wake();
    }

    /// Adds `ms` to the age of the unanswered [`Kind::Probe`]. Returns roughly how long a pop's reply has
    /// been held back for the answer to that probe.
    pub fn age_probe(&self, ms: u64) -> Option<u64> {
        let mut state = self.state.borrow_mut();
        *state.probing_ms.as_mut()? += ms;
        state.probing.and(state.probing_ms)
    }

    /// Records that the pop that waited for a probe was undone.
    pub fn on_pop_undone(&self) {
        self.state.borrow_mut().probing_ms = None;
        self.outbox.is_silent.set(true);
    }

    /// Whether the member is outside the in-sync set, but seems to be alive.
    pub fn only_lags(&self) -> bool {
        self.is_out_of_sync() && !self.outbox.is_silent.get()
    }

    fn is_out_of_sync(&self) -> bool {
        self.outbox.in_sync.as_ref().is_some_and(|flag| !flag.load(Ordering::SeqCst))
    }

    /// Records that no more data will arrive. The first reason that ends both directions stays, so a
    /// returned session survives a later failure of the link, and a closed session is not resumed.
    pub fn on_last(&self, last: Last) {
        let mut state = self.state.borrow_mut();
        // The client may have disconnected. Repeat the probe, so that the client's session notices the
        // disconnect before it sends popped elements.
        state.probing = state.probing.and(Some(state.probed));
        if matches!(state.last, None | Some(Last::End | Last::Recall)) {
            state.last = Some(last);
        }
        state.wake();
    }

    // ---- for the client's task ----

    /// On the master: raises the flow-control window to its full size in both directions. Until this call the
    /// window is small, so that an unauthenticated client can use only little memory on either member.
    pub fn widen(&self) {
        let mut state = self.state.borrow_mut();
        if !std::mem::replace(&mut state.is_widened, true) {
            state.credit += WINDOW_BYTES - CREDIT_BYTES;
            (1..WINDOW_BYTES / CREDIT_BYTES).for_each(|_| self.send(Kind::Credit, &[]));
        }
    }

    /// Why the channel's input has ended; `None` while it is open.
    pub fn last(&self) -> Option<Last> {
        self.state.borrow().last.clone()
    }

    /// Ready with `None` when data are available, or with `Some` when all data are consumed and the input has
    /// ended. A recalled channel stays pending: its client has not closed its side.
    pub fn poll_received(&self, context: &Context<'_>) -> Poll<Option<Last>> {
        let mut state = self.state.borrow_mut();
        match &state.last {
            _ if state.received.len() > 0 => Poll::Ready(None),
            None | Some(Last::Recall) => state.wait(context),
            last => Poll::Ready(last.clone()),
        }
    }

    /// Passes the oldest received bytes to `take`, which returns how many it has consumed. If it consumes
    /// none, the next call begins with the same bytes.
    ///
    /// # Errors
    /// Passes on the error of `take`.
    pub fn take(&self, take: impl FnOnce(&[u8]) -> io::Result<usize>) -> io::Result<usize> {
        let mut state = self.state.borrow_mut();
        let count = take(state.received.front())?;
        state.received.remove(count);
        state.taken += count;
        while state.taken >= CREDIT_BYTES {
            state.taken -= CREDIT_BYTES;
            self.send(Kind::Credit, &[]);
        }
        Ok(count)
    }

    /// How many bytes have arrived and are not taken yet.
    pub fn received_bytes(&self) -> usize {
        self.state.borrow().received.len()
    }

    /// Sends a message whose body is `value`.
    pub fn send_value(&self, kind: Kind, value: &impl serde::Serialize) {
        // Encoding into memory does not fail.
        body::encode(value).iter().for_each(|bytes| self.send(kind, bytes));
    }

    /// Takes all bytes that have arrived, at the end of the channel.
    pub fn take_rest(&self) -> Vec<u8> {
        let Received { in_frame, mut copied } = std::mem::take(&mut self.state.borrow_mut().received);
        [&in_frame[..], copied.make_contiguous()].concat()
    }

    /// Returns how much of the output up to `released` must wait until the member has shown that it is alive.
    /// `pops` are the positions of the replies with popped elements, in ascending order. A pop whose reply
    /// has not been sent can be undone, but a reply that is sent to a silent member may be lost. A member in
    /// the in-sync set has just acknowledged the pop, so it is alive. Any other member is sent a probe.
    pub fn held_for_probe(&self, mut pops: impl Iterator<Item = u64>, released: u64) -> usize {
        let mut state = self.state.borrow_mut();
        let first = pops
            .find(|start| *start >= state.probed)
            .filter(|start| *start < released && self.is_out_of_sync());
        let Some(first) = first else { return 0 };
        if state.probing.is_none() {
            state.probing = Some(released);
            state.probing_ms = Some(0);
            self.send(Kind::Probe, &[]);
        }
        (released - first) as usize
    }

    /// Ready with the number of bytes that may be sent, when there are any.
    pub fn poll_credit(&self, context: &Context<'_>) -> Poll<usize> {
        let mut state = self.state.borrow_mut();
        if state.credit > 0 && state.probing.is_none() {
            Poll::Ready(state.credit)
        } else {
            state.wait(context)
        }
    }

    /// Sends as much of `bytes` as the other side has room for, and returns how much that was.
    ///
    /// # Errors
    /// `WouldBlock` when the other side has no room, and `BrokenPipe` when the bytes would not reach the
    /// client.
    pub fn try_write(&self, bytes: &[u8]) -> io::Result<usize> {
        let mut state = self.state.borrow_mut();
        if matches!(state.last, Some(Last::Close | Last::Interrupted | Last::Suspended | Last::Lost)) {
            return Err(io::ErrorKind::BrokenPipe.into());
        }
        let count = bytes.len().min(state.credit);
        if count == 0 {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        state.credit -= count;
        self.send(Kind::Data, &bytes[..count]);
        Ok(count)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::clients::Clients;

    fn end() -> Rc<Channel> {
        Channel::new(1, Rc::default(), Clients::default().unlisted())
    }

    fn deliver(from: &Channel, to: &Channel) {
        while let Some(frame) = from.outbox.take(Vec::new()).map(Bytes::from) {
            let mut rest = &frame[..];
            while let Some(message) = Message::read(&mut rest) {
                match message.kind {
                    Kind::Data => assert!(to.on_data(message.body, &frame)),
                    _ => to.on_credit(),
                }
            }
        }
    }

    #[test]
    fn both_directions_have_one_credit_until_the_master_widens_the_channel() {
        let (master, member, all) = (end(), end(), vec![0; 2 * WINDOW_BYTES]);
        let sent = || [&master, &member].map(|side| side.try_write(&all).unwrap());
        assert_eq!(sent(), [CREDIT_BYTES; 2]);
        master.widen();
        master.widen();
        deliver(&master, &member);
        assert_eq!(sent(), [WINDOW_BYTES - CREDIT_BYTES; 2]);
    }

    #[test]
    fn a_session_that_no_frame_holds_is_not_sent() {
        let (channel, too_large) = (end(), vec![0; FrameKind::Clients.body_max() - HEADER_BYTES + 1]);
        assert!(!channel.send_session(Kind::Open, &too_large));
        assert!(channel.outbox.take(Vec::new()).is_none());
    }

    #[test]
    fn a_sender_gets_on_only_as_fast_as_the_receiver_takes() {
        let (sender, receiver) = (end(), end());
        let all: Vec<u8> = (0..=250).cycle().take(5 * WINDOW_BYTES).collect();
        let (mut sent, mut got) = (0, Vec::new());
        while got.len() < all.len() {
            while let Ok(count) = sender.try_write(&all[sent..]) {
                sent += count;
            }
            assert!(sent - got.len() <= WINDOW_BYTES);
            deliver(&sender, &receiver);
            let some = |bytes: &[u8]| {
                got.extend_from_slice(&bytes[..bytes.len().min(10_000)]);
                Ok(bytes.len().min(10_000))
            };
            assert!(receiver.take(some).unwrap() > 0, "the sender waits for credit that never comes");
            deliver(&receiver, &sender);
        }
        assert!(got == all);
        let frame = Bytes::from(all);
        assert!(!receiver.on_data(&frame[..=WINDOW_BYTES], &frame), "more than the window");
    }

    #[test]
    fn long_data_stay_in_their_frame_until_they_are_taken_and_keep_their_order() {
        let (channel, frame) = (end(), Bytes::from_iter((0..=250).cycle().take(100_000)));
        assert!(channel.on_data(&frame[..40_000], &frame) && frame.is_unique(), "a small part keeps a frame");
        assert_eq!(channel.take(|bytes| Ok(bytes.len())).unwrap(), 40_000);
        assert!(channel.on_data(&frame[..90_000], &frame) && channel.on_data(&frame[10..], &frame));
        assert_eq!(channel.take(|bytes| Ok(usize::from(bytes.as_ptr() == frame.as_ptr()))).unwrap(), 1);
        assert!(channel.take_rest() == [&frame[1..90_000], &frame[10..]].concat());
        assert!(frame.is_unique());
    }
}
