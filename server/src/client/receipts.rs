//! Holds the tickets of one client's elements in flight until it is confirmed that the client has received
//! them. A ticket identifies the elements of one pop. Only the node that holds the client's socket can
//! confirm the receipt.
//!
//! TCP's acknowledgement alone is not enough, because it arrives even if the client never reads. So a ticket
//! is confirmed when TCP has acknowledged its reply, and one of these happens:
//!
//! 1. A request is read after the reply was written.
//! 2. `at-least-once-confirm-time` has passed, and the connection is open.
//! 3. The connection is closed cleanly ([`super::delivery::Deliveries::end_connection`]).

use std::collections::VecDeque;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU32};

use holdfast_storage::platform::locks::Mutex;
use holdfast_storage::slots::in_flight::Ticket;

use crate::platform::{self, SocketObserver};

/// If a client has more than this many unconfirmed tickets, TCP's acknowledgement alone confirms the older
/// ones. This bounds the memory of a client that sends a long pipeline and then only reads.
const TICKETS_MAX: usize = 1024;

/// One client's tickets.
#[derive(Debug, Default)]
pub struct Receipts {
    /// The process that has the client's socket, if that is not this process; see [`Ticket::holder`].
    pub holder: AtomicU32,
    /// Whether the session has ended in an orderly way after its last reply: by QUIT, by a close of the
    /// connection, or because the member that the client is connected to has stopped.
    pub has_ended_in_order: AtomicBool,
    has_tickets: AtomicBool,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// The unconfirmed tickets, in the order of their replies.
    open: VecDeque<Open>,
    /// Counts the bytes that were written to the socket while there were tickets.
    written: u64,
    is_watched: bool,
}

#[derive(Debug)]
struct Open {
    ticket: Ticket,
    /// The value of `State::written` at which the whole reply has been written. `None` while the reply is
    /// held back.
    end: Option<u64>,
    /// When the reply was first seen to be written, monotonic clock, ms.
    written_ms: Option<u64>,
}

impl Receipts {
    /// Whether there is a ticket.
    #[inline]
    pub fn has_tickets(&self) -> bool {
        self.has_tickets.load(Relaxed)
    }

    /// Adds a ticket. `unwritten_bytes` is the number of bytes that must still be written until the ticket's
    /// reply is complete, or `None` if the reply is held back. Returns whether the client must be added to
    /// the list of clients whose tickets are checked periodically.
    pub(super) fn add(&self, ticket: Ticket, unwritten_bytes: Option<usize>) -> bool {
        let mut state = self.state.lock();
        let end = unwritten_bytes.map(|bytes| state.written + bytes as u64);
        state.open.push_back(Open { ticket, end, written_ms: None });
        self.has_tickets.store(true, Relaxed);
        !std::mem::replace(&mut state.is_watched, true)
    }

    /// Counts bytes that were written to the socket.
    #[inline]
    pub fn on_written(&self, bytes: usize) {
        if self.has_tickets() {
            self.state.lock().written += bytes as u64;
        }
    }

    /// Called when the oldest reply that was held back has been written to the socket.
    pub fn on_reply_written(&self) {
        let State { open, written, .. } = &mut *self.state.lock();
        let held = open.partition_point(|open| open.end.is_some());
        open.get_mut(held).into_iter().for_each(|open| open.end = Some(*written));
    }

    /// Removes and returns the oldest ticket. Called when the ticket's reply has been forwarded to the member
    /// that the client is connected to.
    pub fn take_oldest(&self) -> Option<Ticket> {
        self.take(1).pop()
    }

    pub(super) fn take(&self, count: usize) -> Vec<Ticket> {
        self.take_from(&mut self.state.lock(), count)
    }

    /// Takes the tickets whose replies were written to the socket.
    pub(super) fn take_written(&self) -> Vec<Ticket> {
        let state = &mut *self.state.lock();
        let count = state.open.partition_point(|open| open.end.is_some_and(|end| end <= state.written));
        self.take_from(state, count)
    }

    fn take_from(&self, state: &mut State, count: usize) -> Vec<Ticket> {
        let taken = state.open.drain(..count.min(state.open.len())).map(|open| open.ticket).collect();
        if state.open.is_empty() {
            state.open.shrink_to(4);
            self.has_tickets.store(false, Relaxed);
        }
        taken
    }

    /// Takes the tickets whose replies TCP has acknowledged.
    pub(super) fn take_acknowledged(&self, socket: &SocketObserver) -> Vec<Ticket> {
        self.take_acknowledged_of(&mut self.state.lock(), usize::MAX, socket)
    }

    fn take_acknowledged_of(
        &self,
        state: &mut State,
        count_max: usize,
        socket: &SocketObserver,
    ) -> Vec<Ticket> {
        // With TLS, the socket reports more unacknowledged bytes than were counted here, because of the
        // encryption overhead. That only delays the confirmation.
        let acknowledged = state.written.checked_sub(socket.unacknowledged_bytes() as u64);
        let is_acknowledged = |open: &&Open| open.end.is_some() && open.end <= acknowledged;
        let count = state.open.iter().take(count_max).take_while(is_acknowledged).count();
        self.take_from(state, count)
    }

    /// Takes the tickets that count as confirmed because `confirm_ms` have passed. If `confirm_ms` is 0, no
    /// ticket is confirmed in this way.
    pub(super) fn take_timed_out(&self, socket: &SocketObserver, confirm_ms: u64) -> Vec<Ticket> {
        let (state, now_ms) = (&mut *self.state.lock(), platform::monotonic_ms());
        let mut due = 0;
        for open in state.open.iter_mut().take_while(|open| open.end.is_some_and(|end| end <= state.written))
        {
            let written_ms = *open.written_ms.get_or_insert(now_ms);
            due += usize::from(confirm_ms > 0 && now_ms - written_ms >= confirm_ms);
        }
        match due.max(state.open.len().saturating_sub(TICKETS_MAX)) {
            due if due == 0 || socket.is_closed() => Vec::new(),
            due => self.take_acknowledged_of(state, due, socket),
        }
    }

    /// All tickets.
    pub(super) fn tickets(&self) -> Vec<Ticket> {
        self.state.lock().open.iter().map(|open| open.ticket.clone()).collect()
    }

    /// Whether the client must stay in the list of clients whose tickets are checked periodically.
    pub(super) fn stays_watched(&self) -> bool {
        let mut state = self.state.lock();
        state.is_watched = !state.open.is_empty();
        state.is_watched
    }
}
