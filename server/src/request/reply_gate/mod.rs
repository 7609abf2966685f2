//! Sends replies in order, and holds each back until the log has reached the LSN of the data that it shows.
//! There is one gate per worker. The worker's connections hand over their output; [`ReplyGate::flush`] writes
//! the log once for all of them and sends the replies that may be sent.
//!
//! [`ReplyGate::flush`]: crate::request::reply_gate::ReplyGate::flush

/// One connection's output.
mod output;

use std::cell::{Cell, LazyCell, RefCell};
use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::rc::Rc;
use std::sync::Arc;

use holdfast_ids::Lsn;
use holdfast_storage::log::{AckLevel, Log, ReplyPoint};
use tokio::sync::Notify;

use crate::platform::{BatchSender, monotonic_ns, probe, run_woken_here};

pub use output::{Outlet, Output};

struct HeldOutlet {
    lsn: Lsn,
    /// When the connection's output began to wait for `lsn` (monotonic, ns).
    since_ns: u64,
    outlet: Rc<Outlet>,
}

impl PartialEq for HeldOutlet {
    fn eq(&self, other: &Self) -> bool {
        self.lsn == other.lsn
    }
}
impl Eq for HeldOutlet {}
impl PartialOrd for HeldOutlet {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}
impl Ord for HeldOutlet {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        self.lsn.cmp(&other.lsn)
    }
}

/// Holds back the replies of one worker's connections.
pub struct ReplyGate {
    sender: RefCell<BatchSender>,
    /// The connections whose output is sent in this turn. Empty between turns.
    due: RefCell<Vec<Rc<Outlet>>>,
    /// Set while messages that this worker's clients have published may still wait in the node's queue. The
    /// next [`Self::flush`] writes the log up to this LSN.
    messages_lsn: Cell<Option<Lsn>>,
    submitted: RefCell<Vec<Rc<Outlet>>>,
    held_outlets: RefCell<BinaryHeap<Reverse<HeldOutlet>>>,
    /// The number of connections that have ended with held replies since the ended connections were last
    /// removed from the queue.
    ended_while_held: Cell<usize>,
    /// Notified by the worker's connections when they submit output, and by the log when a position moves.
    wake: Arc<Notify>,
    /// The log's reply period when the held replies were made. The reply period changes when the log is
    /// truncated.
    reply_period: Cell<u64>,
    /// Spare output buffers, which are lent to connections that have output.
    spares: RefCell<Vec<Vec<u8>>>,
    /// See [`Self::take_writes`].
    writes: Cell<u64>,
    /// See [`Self::take_remote_bytes`].
    remote_bytes: Cell<u64>,
    /// See [`Self::take_longest_wait_ns`].
    longest_wait_ns: Cell<Option<u64>>,
}

/// How many empty buffers are kept for the next turn, and how large such a buffer may be.
const SPARES_KEPT: usize = 64;
const SPARE_BYTES_MAX: usize = 64 * 1024;

impl ReplyGate {
    /// A gate that sends replies through `sender`.
    pub fn new(sender: BatchSender) -> Self {
        Self {
            sender: RefCell::new(sender),
            due: RefCell::default(),
            messages_lsn: Cell::default(),
            submitted: RefCell::default(),
            held_outlets: RefCell::default(),
            ended_while_held: Cell::default(),
            wake: Arc::default(),
            reply_period: Cell::default(),
            spares: RefCell::default(),
            writes: Cell::default(),
            remote_bytes: Cell::default(),
            longest_wait_ns: Cell::default(),
        }
    }

    /// Wakes the gate. The caller subscribes it to the log's positions.
    pub fn waker(&self) -> Arc<Notify> {
        self.wake.clone()
    }

    /// Records the current reply period of `log`. From now on, held replies belong to this reply period.
    pub fn follow(&self, log: &Log) {
        self.reply_period.set(log.positions().reply_period());
    }

    /// Lends a buffer to a connection's output, unless it has one.
    pub fn lend_buffer(&self, output: &mut Output) {
        if output.bytes.capacity() == 0
            && let Some(spare) = self.spares.borrow_mut().pop()
        {
            output.bytes = spare;
        }
    }

    /// Reclaims the lent buffer, unless it still contains output.
    pub fn return_buffer(&self, output: &mut Output) {
        if let Some(spare) = output.take_empty_buffer() {
            let mut spares = self.spares.borrow_mut();
            if spares.len() < SPARES_KEPT && spare.capacity() <= SPARE_BYTES_MAX {
                spares.push(spare);
            }
        }
    }

    /// Queues a connection's output. It is sent after the worker's other ready connections had their turn.
    pub fn submit(&self, outlet: &Rc<Outlet>) {
        let mut submitted = self.submitted.borrow_mut();
        if submitted.is_empty() {
            self.wake.notify_one();
        }
        submitted.push(outlet.clone());
    }

    /// Like [`Self::submit`], but the output is sent before the output that was submitted earlier. As in
    /// Redis, a blocked client gets its element before the client that added the element gets its reply.
    pub fn submit_first(&self, outlet: &Rc<Outlet>) {
        self.submit(outlet);
        let mut submitted = self.submitted.borrow_mut();
        let last = submitted.len() - 1;
        submitted.swap(0, last);
    }

    /// Notes that a client has published messages that wait for `lsn`.
    pub fn note_messages(&self, lsn: Lsn) {
        self.messages_lsn.set(self.messages_lsn.get().max(Some(lsn)));
        self.wake.notify_one();
    }

    /// One turn: writes the log up to the LSN that the submitted replies depend on, sends the replies that
    /// have reached the configured level, and keeps the rest. Returns the bytes sent.
    ///
    /// After [`Self::note_messages`], each turn tells `publish` how far the log is safe, until `publish`
    /// answers that no message is waiting. This happens before replies are sent, so a command's messages are
    /// in the mailboxes by the time its client gets the reply.
    pub fn flush(&self, log: &Log, level: AckLevel, publish: impl FnOnce(ReplyPoint) -> bool) -> usize {
        let mut submitted = std::mem::take(&mut *self.submitted.borrow_mut());
        let newest = submitted
            .iter()
            .filter_map(|outlet| outlet.output.borrow().last_held_lsn())
            .chain(self.messages_lsn.get())
            .max();
        if let Some(lsn) = newest
            && log.positions().written_lsn() < lsn
            // This worker also sends the records to the replicas, if there are only a few.
            && let Err(error) = run_woken_here(|| self.timed(|| log.submit(lsn)))
        {
            // On a full disk the log keeps what is pending and writes it when there is space, so the replies
            // wait. A poisoned log never writes again: the connections are closed without an answer, so that
            // nothing is acknowledged that may be lost.
            if error.is_final() {
                submitted.iter().for_each(|outlet| outlet.break_off());
            }
        }
        let reached = log.positions().reached(level);
        // Read the reply period after the position. A truncation raises the reply period before it moves the
        // positions, so a position from after a truncation is never paired with the old reply period.
        let reply_period = log.positions().reply_period();
        if self.reply_period.replace(reply_period) != reply_period {
            // The changes that these replies show were rolled back: this node was no longer the master when
            // it logged them.
            submitted.retain(|outlet| {
                let shows_data = outlet.output.borrow().last_held_lsn().is_some_and(|lsn| lsn > Lsn::ZERO);
                if shows_data {
                    outlet.break_off();
                }
                !shows_data
            });
            self.break_off_held();
        }
        if self.messages_lsn.get().is_some() {
            self.messages_lsn.set(publish(ReplyPoint { lsn: reached, reply_period }).then_some(Lsn::ZERO));
        }
        let mut due = self.due.borrow_mut();
        let is_due = |outlet: &Rc<Outlet>| !std::mem::replace(&mut outlet.output.borrow_mut().is_due, true);
        due.extend(submitted.drain(..).filter(is_due));
        if self.submitted.borrow().is_empty() {
            *self.submitted.borrow_mut() = submitted;
        }
        let mut held_outlets = self.held_outlets.borrow_mut();
        // A turn reads the clock once, and only if it holds a reply or releases a held one.
        let now_ns: LazyCell<u64> = LazyCell::new(monotonic_ns);
        while held_outlets.peek().is_some_and(|Reverse(first)| first.lsn <= reached) {
            if let Some(Reverse(HeldOutlet { outlet, since_ns, .. })) = held_outlets.pop() {
                let waited_ns = now_ns.saturating_sub(since_ns);
                self.longest_wait_ns.set(self.longest_wait_ns.get().max(Some(waited_ns)));
                outlet.output.borrow_mut().is_held = false;
                due.extend(Some(outlet).filter(is_due));
            }
        }
        for outlet in &*due {
            outlet.output.borrow_mut().open_up_to(reached);
            probe::replies_released(outlet.info.id, reached);
        }
        let sent_in_batch = self.send_batch(&due);
        let mut sent = 0;
        for (index, outlet) in due.drain(..).enumerate() {
            let bytes = outlet.send(sent_in_batch.get(index).copied().unwrap_or(0));
            sent += bytes;
            if outlet.is_remote {
                self.remote_bytes.update(|sum| sum + bytes as u64);
            }
            self.writes.set(self.writes.get() + u64::from(bytes > 0));
            self.hold_rest(&mut held_outlets, outlet, &now_ns);
        }
        sent
    }

    /// Returns the number of sends to clients since the last call, and resets it.
    pub fn take_writes(&self) -> u64 {
        self.writes.take()
    }

    /// Returns the bytes that were sent to other machines since the last call, and resets their count.
    pub fn take_remote_bytes(&self) -> u64 {
        self.remote_bytes.take()
    }

    /// Runs a write to the log. If the write blocks, for example while a slow disk finishes a segment, its
    /// duration is counted as time that replies have waited.
    fn timed<R>(&self, write: impl FnOnce() -> R) -> R {
        const BLOCKED_NS_MIN: u64 = 10_000_000;
        let began_ns = monotonic_ns();
        let written = write();
        let blocked_ns = Some(monotonic_ns().saturating_sub(began_ns)).filter(|ns| *ns >= BLOCKED_NS_MIN);
        self.longest_wait_ns.set(self.longest_wait_ns.get().max(blocked_ns));
        written
    }

    /// Returns the longest wait of the held replies that were released since the last call, and resets it.
    pub fn take_longest_wait_ns(&self) -> Option<u64> {
        self.longest_wait_ns.take()
    }

    /// Sends the released bytes of all `due` outlets with one system call. Returns the number of bytes sent
    /// per outlet, which may be only a part of them, or 0. The caller sends the rest one by one.
    fn send_batch(&self, due: &[Rc<Outlet>]) -> Vec<usize> {
        let mut sender = self.sender.borrow_mut();
        if due.len() < 2 || !sender.is_available() {
            return Vec::new();
        }
        let outputs: Vec<_> = due.iter().map(|outlet| outlet.output.borrow()).collect();
        let mut indexes = Vec::with_capacity(due.len());
        let mut open = Vec::with_capacity(due.len());
        for (index, (outlet, output)) in due.iter().zip(&outputs).enumerate() {
            // Skip a blocked socket: only an ordinary write tells the waiting task whether the socket accepts
            // more.
            let released = output.released();
            if !released.is_empty()
                && !output.is_blocked
                && let Some(socket) = outlet.stream.socket()
            {
                indexes.push(index);
                open.push((socket, released));
            }
        }
        let mut sent = vec![0; due.len()];
        if open.len() > 1 {
            sender.send(&open, |index, bytes| sent[indexes[index]] = bytes);
        }
        sent
    }

    /// Called after an outlet's output was sent. Queues the outlet again if some of its replies are still
    /// held.
    fn hold_rest(
        &self,
        held_outlets: &mut BinaryHeap<Reverse<HeldOutlet>>,
        outlet: Rc<Outlet>,
        now_ns: &LazyCell<u64>,
    ) {
        let mut output = outlet.output.borrow_mut();
        output.is_due = false;
        self.return_buffer(&mut output);
        if let Some(lsn) = output.first_held_lsn()
            && !output.is_held
            && !output.is_broken
        {
            output.is_held = true;
            drop(output);
            held_outlets.push(Reverse(HeldOutlet { lsn, since_ns: **now_ns, outlet }));
        }
    }

    /// Notes that the connection of `outlet` has ended, and its output was dropped. If the gate kept such
    /// outlets until the log reaches their LSN, clients that time out and reconnect would use up all sockets.
    pub fn on_connection_end(&self, outlet: &Outlet) {
        /// Removing one ended connection from the queue takes as long as removing many. So ended connections
        /// are kept until they reach this fraction of all connections with held replies.
        const ENDED_ONE_IN: usize = 16;
        if !outlet.output.borrow().is_held {
            return;
        }
        let mut held_outlets = self.held_outlets.borrow_mut();
        self.ended_while_held.update(|count| count + 1);
        if self.ended_while_held.get() * ENDED_ONE_IN >= held_outlets.len() {
            self.ended_while_held.set(0);
            held_outlets.retain(|Reverse(held)| {
                let mut output = held.outlet.output.borrow_mut();
                output.is_held = output.waits_for_log();
                output.is_held
            });
        }
    }

    /// Whether a reply or a message waits for the log.
    pub fn holds_something(&self) -> bool {
        !self.held_outlets.borrow().is_empty() || self.messages_lsn.get().is_some()
    }

    /// Closes all connections with held replies, without an answer: the log can never reach what these
    /// replies wait for.
    pub fn break_off_held(&self) {
        for Reverse(HeldOutlet { outlet, .. }) in self.held_outlets.borrow_mut().drain() {
            outlet.break_off();
        }
    }
}

#[cfg(all(test, not(feature = "simulation")))]
mod tests;
