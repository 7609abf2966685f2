//! One connection's output: its replies in order, and the position up to which they may be sent.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use holdfast_ids::Lsn;
use holdfast_storage::log::{AckLevel, Log, ReplyPoint};
use holdfast_storage::slots::Pop;

use crate::client::clients::ClientInfo;
use crate::client::delivery::{Deliveries, Taken};
use crate::client::forwarding::channel::Channel;
use crate::client::forwarding::journal::{Journal, Unsent};
use crate::client::forwarding::resumption::Confirmation;
use crate::client::stream::ToClient;
use crate::platform::probe::SocketProbe;
use crate::platform::sabotage::{self, Switch};

/// An idle connection keeps memory for at most this many pops.
const POPS_KEPT: usize = 16;

/// A position in a connection's output, counted in bytes since the connection began. Unlike an index into the
/// buffer, a position stays valid when sent bytes are freed.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Position(u64);

impl Position {
    fn after(self, bytes: usize) -> Self {
        Self(self.0 + bytes as u64)
    }

    fn bytes_since(self, earlier: Self) -> usize {
        (self.0 - earlier.0) as usize
    }
}

/// One connection's output: encoded replies, and how far they may be sent.
///
/// Invariant: `freed <= sent <= open`, and `open` is at most the end position of each entry in `gates`. None
/// of these three positions ever decreases.
#[derive(Default)]
pub struct Output {
    /// Encoded replies not yet sent. A request appends to them. An index into this buffer is valid only until
    /// the next send.
    pub bytes: Vec<u8>,
    /// The position of the first byte of `bytes`.
    freed: Position,
    /// The bytes before this position have been sent.
    sent: Position,
    /// The bytes before this position no longer wait for the log.
    open: Position,
    /// The held replies as `(end, lsn)`, each called a gate: the bytes before `end` wait for `lsn`. Both
    /// values ascend along the queue. The gate of a reply that the client did not want (CLIENT REPLY) has no
    /// bytes of its own, so that gate can remain after the whole buffer was sent.
    gates: VecDeque<(Position, Lsn)>,
    /// The log's written LSN when the connection's turn began. One log write covers everything above this
    /// LSN.
    written: Lsn,
    /// The socket's send buffer is full. The connection's task waits until it is writable.
    pub is_blocked: bool,
    /// Sending failed, or the log can never reach the LSN of a held reply. The connection is closed.
    pub is_broken: bool,
    /// The connection's task is woken after every send.
    pub wake_when_sent: bool,
    /// The connection is in the reply gate's queue of connections with held replies.
    pub(super) is_held: bool,
    /// The outlet's output is sent in this turn.
    pub(super) is_due: bool,
    /// The LSN that the client's newly published messages must wait for. It covers the messages since the
    /// output was last submitted.
    pub messages_lsn: Option<Lsn>,
    /// Whether the client's last request has published a message on a channel to which the client itself is
    /// subscribed.
    pub awaits_own_message: bool,
    /// The pops that are undone if the connection ends now, each with the position at which its reply begins.
    pops: VecDeque<(Position, Pop)>,
    /// A released reply with popped elements is waiting until the member that forwards the client shows that
    /// it is alive.
    pub awaits_member: bool,
    /// The end position of each unsent reply that contains popped elements whose receipt must be confirmed.
    /// The tickets that identify these elements are kept in the client's receipts.
    ticket_ends: VecDeque<Position>,
    /// The time of the newest pop whose reply is unsent (wall clock, ms), or 0 if the client was blocked.
    popped_at_ms: u64,
    /// Set if the client is forwarded, and its session is to survive an election.
    pub(crate) journal: Option<Box<Journal>>,
    probe: SocketProbe,
}

impl Output {
    /// Begins a connection's turn. The log is written up to `written`.
    pub fn begin_turn(&mut self, written: Lsn) {
        self.written = written;
    }

    fn end(&self) -> Position {
        self.freed.after(self.bytes.len())
    }

    /// The journal, if there is one, and the unsent output.
    #[inline]
    pub(crate) fn journal_and_unsent(&mut self) -> Option<(&mut Journal, Unsent<'_>)> {
        let journal = self.journal.as_deref_mut()?;
        Some((
            journal,
            Unsent { start: self.sent.0, bytes: &self.bytes[self.sent.bytes_since(self.freed)..] },
        ))
    }

    /// Adds a mark behind the present output, if the session has a journal. The replies since the previous
    /// mark are then released together. A reply that was sent without its mark would end the session in an
    /// election, because the next master might answer the same request differently.
    #[inline]
    pub fn mark(&mut self) {
        let end = self.end();
        let Some(journal) = self.journal.as_deref_mut().filter(|journal| journal.wants_mark(end.0)) else {
            return;
        };
        let lsn = self.gates.back().map_or(Lsn::ZERO, |(_, lsn)| *lsn);
        self.gates.truncate(self.gates.partition_point(|(gate_end, _)| {
            journal.last_held().is_some_and(|(marked, _)| gate_end.0 <= marked)
        }));
        // A read may have extended the gate of the previous mark. That mark must not wait for later writes,
        // or a steady pipeline would delay it for ever.
        if let Some((marked, marked_lsn)) = journal.last_held()
            && self.gates.back().map_or(self.open, |(gate_end, _)| *gate_end).0 < marked
        {
            self.gates.push_back((Position(marked), marked_lsn));
        }
        self.gates.push_back((end, lsn));
        journal.hold_mark(end.0, lsn);
    }

    /// Passes the forwarder's confirmation to the journal.
    pub fn confirm(&mut self, confirmation: Confirmation) {
        self.journal.iter_mut().for_each(|journal| journal.confirm(confirmation, self.sent.0));
    }

    /// Holds back what was appended to `bytes` since the last call, until the log has reached `lsn`.
    #[inline]
    pub fn gate(&mut self, lsn: Lsn) {
        self.probe.reply_written(self.pending(), lsn);
        let end = self.end();
        match self.gates.back_mut() {
            // Merge with the previous gate if that gate waits for the same or a later LSN, because replies
            // stay in order anyway. Also merge if both replies wait for unwritten records: one log write
            // covers both, so they are released together.
            Some((last_end, last_lsn)) if *last_lsn >= lsn || *last_lsn > self.written => {
                *last_end = end;
                *last_lsn = lsn.max(*last_lsn);
            }
            _ => self.gates.push_back((end, lsn)),
        }
    }

    /// Records that the reply that begins at `start` contains popped elements. `at_ms` is the time of the
    /// pop, or 0 if the client was blocked.
    pub fn carry(
        &mut self,
        start: usize,
        taken: Taken,
        at_ms: u64,
        deliveries: &Deliveries,
        client: &Arc<ClientInfo>,
    ) {
        self.popped_at_ms = at_ms;
        match taken {
            Taken::Plain(pop) => self.pops.push_back((self.freed.after(start), pop)),
            Taken::InFlight(ticket) => {
                // The note of a blocked client's pop is already in the log.
                if let (Some(journal), 1..) = (&mut self.journal, at_ms) {
                    journal.ticket = Some(ticket.clone());
                }
                self.ticket_ends.push_back(self.end());
                deliveries.add_ticket(client, ticket, None);
            }
        }
    }

    /// Makes the client's earlier pops final, so that they are no longer undone. Called when the client has
    /// made another write, which may rely on those pops.
    #[inline(always)]
    pub fn make_pops_final(&mut self) {
        if !self.pops.is_empty() {
            self.pops.clear();
        }
    }

    /// Whether a pop's reply is unsent, so that the pop can be undone.
    pub fn has_pops(&self) -> bool {
        !self.pops.is_empty()
    }

    /// Discards the reply that is waiting for the forwarding member ([`Self::awaits_member`]). The reply is
    /// discarded only if its `length` bytes are the only unsent output, and if `undo` succeeds in putting its
    /// elements back.
    pub fn undo_pop(&mut self, length: usize, undo: impl FnOnce(&Pop) -> bool) -> bool {
        let is_alone = self.awaits_member && self.pending() == length && self.gates.is_empty();
        let is_undone = is_alone && self.pops.pop_back_if(|(_, pop)| undo(pop)).is_some();
        if is_undone {
            self.discard();
            self.probe.truncated(0);
            self.journal.iter_mut().for_each(|journal| journal.undo_request(length));
            (self.awaits_member, self.is_blocked) = (false, false);
        }
        is_undone
    }

    /// If a reply with popped elements is being held back, returns the `at_ms` of the newest call of
    /// [`Self::carry`].
    pub fn held_pop_ms(&self) -> Option<u64> {
        let is_held = self.pops.back().is_some_and(|(start, _)| *start >= self.open || self.awaits_member)
            || self.ticket_ends.back().is_some_and(|end| *end > self.open);
        is_held.then_some(self.popped_at_ms)
    }

    /// Queues the bytes appended since the last call, which do not depend on the state of any slot. They only
    /// wait for the replies before them.
    pub fn gate_in_order(&mut self) {
        self.gate(Lsn::ZERO);
    }

    /// Holds back messages from the mailbox until `log` is safe up to `point`. Closes the connection if the
    /// messages may report a change that was rolled back, because skipping them would hide a loss from the
    /// subscriber.
    pub fn gate_mail(&mut self, point: Option<ReplyPoint>, log: &Log, level: AckLevel) {
        let Some(point) = point else { return self.gate_in_order() };
        // Without this call, each message of a steady stream would delay the messages before it.
        self.begin_turn(log.positions().written_lsn());
        let is_safe = point.lsn <= log.positions().reached(level);
        self.is_broken |= log.positions().has_dropped(point);
        self.gate(if is_safe { Lsn::ZERO } else { point.lsn });
    }

    /// Removes what was appended to `bytes` from `start` on, because it is replaced or not wanted.
    ///
    /// # Panics
    /// When some of these bytes were released, because the client may already have received them.
    pub fn truncate(&mut self, start: usize) {
        self.bytes.truncate(start);
        let end = self.end();
        assert!(self.open <= end, "a reply was withdrawn after it was released");
        self.probe.truncated(self.pending());
        self.gates.iter_mut().rev().take_while(|gate| gate.0 > end).for_each(|gate| gate.0 = end);
    }

    /// Returns all output, and the LSN that must be safe before it is sent. For output that does not go
    /// through a reply gate.
    pub fn take_all(self) -> (Vec<u8>, Lsn) {
        let lsn = self.last_held_lsn().unwrap_or(Lsn::ZERO);
        (self.bytes, lsn)
    }

    /// Bytes not yet sent.
    pub fn pending(&self) -> usize {
        self.end().bytes_since(self.sent)
    }

    /// The length of `bytes` at which more than `hard_limit` bytes are unsent. A `hard_limit` of 0 means no
    /// limit.
    pub fn bytes_max(&self, hard_limit: usize) -> usize {
        match hard_limit {
            0 => usize::MAX,
            limit => self.sent.bytes_since(self.freed).saturating_add(limit).saturating_add(1),
        }
    }

    /// Closes the connection when its reply has reached [`Self::bytes_max`]: such a reply is incomplete, even
    /// if the limit was raised since.
    pub fn break_if_incomplete(&mut self, bytes_max: usize) {
        self.is_broken |= self.bytes.len() >= bytes_max;
    }

    /// The LSN that the first held reply waits for. That may be a reply which the client did not want (CLIENT
    /// REPLY).
    pub fn first_held_lsn(&self) -> Option<Lsn> {
        self.gates.front().map(|&(_, lsn)| lsn)
    }

    /// The highest LSN that a held reply waits for.
    pub fn last_held_lsn(&self) -> Option<Lsn> {
        self.gates.back().map(|&(_, lsn)| lsn)
    }

    /// Whether a reply or a message waits for the log.
    pub fn waits_for_log(&self) -> bool {
        !self.gates.is_empty()
    }

    /// Releases the replies that wait for `reached` or less. A broken output releases nothing: after a
    /// truncation of the log, other records may reach the LSNs that its replies wait for.
    pub(super) fn open_up_to(&mut self, reached: Lsn) {
        while let Some(&(end, lsn)) = self.gates.front()
            && lsn <= reached
            && !self.is_broken
        {
            debug_assert!(self.open <= end, "replies are released in order");
            self.open = end;
            self.gates.pop_front();
        }
        if let (Some(journal), false) = (&mut self.journal, self.is_broken) {
            journal.committed = reached;
        }
    }

    /// The bytes that may be sent now.
    pub(super) fn released(&self) -> &[u8] {
        &self.bytes[self.sent.bytes_since(self.freed)..self.open.bytes_since(self.freed)]
    }

    /// Sends the released bytes, as far as `try_write` accepts them. The first `sent_already` bytes were
    /// already sent in a batch, and the returned count includes them.
    fn send(&mut self, sent_already: usize, mut try_write: impl FnMut(&[u8]) -> io::Result<usize>) -> usize {
        let before = self.sent;
        self.sent = self.sent.after(sent_already);
        self.is_blocked = false;
        while self.sent < self.open {
            match try_write(self.released()) {
                Ok(0) => {
                    self.is_broken = true;
                    break;
                }
                Ok(count) => self.sent = self.sent.after(count),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    self.is_blocked = true;
                    break;
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(_) => {
                    self.is_broken = true;
                    break;
                }
            }
        }
        debug_assert!(self.sent <= self.open, "only released replies are sent");
        self.probe.bytes_sent(self.sent.bytes_since(before));
        self.free_sent();
        self.sent.bytes_since(before)
    }

    /// As [`Self::send`], for a client that another process forwards.
    #[inline(never)]
    fn send_to_forwarder(&mut self, channel: &Channel) -> usize {
        let held = channel.held_for_probe(self.pops.iter().map(|(start, _)| start.0), self.open.0);
        self.awaits_member = held > 0;
        let (mut journal, mut start) = (self.journal.take(), self.sent.0);
        let count = self.send(0, |bytes| {
            let count = channel.try_write(&bytes[..bytes.len() - held])?;
            journal.iter_mut().for_each(|journal| journal.on_sent(start, &bytes[..count]));
            start += count as u64;
            Ok(count)
        });
        self.journal = journal;
        count
    }

    /// Removes the sent bytes from the buffer once they outnumber the unsent ones. Otherwise the buffer of a
    /// client that always has some output left would only grow.
    fn free_sent(&mut self) {
        let sent_bytes = self.sent.bytes_since(self.freed);
        if sent_bytes == self.bytes.len() {
            self.bytes.clear();
            if sabotage::is_on(Switch::GatesOutliveBuffer) {
                self.gates.iter_mut().for_each(|gate| gate.0 = gate.0.after(sent_bytes));
            }
        } else if sent_bytes > self.bytes.len() / 2 {
            self.bytes.drain(..sent_bytes);
            self.bytes.shrink_to(2 * self.bytes.len());
        } else {
            return;
        }
        self.freed = self.sent;
    }

    fn discard(&mut self) {
        self.gates.clear();
        (self.sent, self.open) = (self.end(), self.end());
        self.free_sent();
    }

    /// Takes the buffer out when it is empty, so that an idle connection keeps no memory.
    pub(super) fn take_empty_buffer(&mut self) -> Option<Vec<u8>> {
        if self.pops.capacity() > POPS_KEPT && self.pops.is_empty() {
            self.pops = VecDeque::new();
        }
        (self.bytes.is_empty() && self.bytes.capacity() > 0).then(|| std::mem::take(&mut self.bytes))
    }
}

/// The output side of a connection, shared by the gate and the connection's task.
pub struct Outlet {
    /// The socket.
    pub stream: ToClient,
    /// The client: its counters, and the signal that wakes its task.
    pub info: Arc<ClientInfo>,
    /// Replies that were not sent yet.
    pub output: RefCell<Output>,
    /// The output goes to another machine.
    pub is_remote: bool,
}

impl Outlet {
    /// Creates an outlet whose output is empty.
    pub fn new(stream: ToClient, info: Arc<ClientInfo>) -> Rc<Self> {
        let is_remote = matches!(stream, ToClient::Forwarded(_)) || !info.is_on_this_machine();
        Rc::new(Self { stream, info, output: RefCell::default(), is_remote })
    }

    /// Sends what may be sent now, except for the first `sent_already` bytes. Wakes the connection's task
    /// when it has to act.
    pub(super) fn send(&self, sent_already: usize) -> usize {
        let count = self.send_open(sent_already);
        let output = self.output.borrow();
        if output.is_blocked || output.is_broken || (output.wake_when_sent && count > 0) {
            self.info.wake.send();
        }
        count
    }

    fn send_open(&self, sent_already: usize) -> usize {
        let mut output = self.output.borrow_mut();
        let count = match &self.stream {
            ToClient::Socket(socket) => output.send(sent_already, |bytes| socket.try_write(bytes)),
            ToClient::Forwarded(channel) => output.send_to_forwarder(channel),
        };
        self.info.memory.output_buffer_bytes.store(output.pending(), Ordering::Relaxed);
        let sent = output.sent;
        while output.pops.pop_front_if(|(start, _)| *start < sent).is_some() {}
        self.info.receipts.on_written(count);
        self.info.traffic.output_bytes.add(count as u64);
        while output.ticket_ends.pop_front_if(|end| *end <= sent).is_some() {
            self.pass_ticket_on();
        }
        if let (ToClient::Forwarded(channel), false) = (&self.stream, output.is_broken)
            && let Some(journal) = &mut output.journal
        {
            while let Some(mark) = journal.take_due_mark(sent.0) {
                channel.send_mark(mark);
            }
        }
        count
    }

    /// Called when the oldest reply with elements in flight has been sent.
    fn pass_ticket_on(&self) {
        match &self.stream {
            ToClient::Socket(_) => self.info.receipts.on_reply_written(),
            ToClient::Forwarded(channel) => {
                self.info.receipts.take_oldest().inspect(|ticket| channel.send_ticket(ticket));
            }
        }
    }

    /// Continues sending once a full socket is writable again. Called by the connection's task.
    pub fn resume(&self) -> usize {
        let count = self.send_open(0);
        self.output.borrow_mut().take_empty_buffer();
        count
    }

    pub(super) fn break_off(&self) {
        self.output.borrow_mut().is_broken = true;
        self.info.wake.send();
    }

    /// Shuts the socket down if replies are still held. Otherwise the gate could keep the outlet and its
    /// socket open until the log reaches the LSN of those replies, which never happens on a master that is
    /// cut off.
    pub fn hang_up(&self) {
        if let (true, ToClient::Socket(socket)) = (self.output.borrow().is_held, &self.stream) {
            socket.shut_down();
        }
    }

    /// Drops all output at the end of the connection. Replies that are still held are never sent, and their
    /// pops are undone.
    pub fn close(&self, deliveries: &Deliveries) {
        let mut output = self.output.borrow_mut();
        if !output.pops.is_empty() {
            deliveries.undo(output.pops.drain(..).map(|(_, pop)| pop));
        }
        output.ticket_ends.clear();
        output.journal.iter_mut().for_each(|journal| journal.stop());
        output.discard();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An output together with a simple model of it. The model never frees or merges anything.
    #[derive(Default)]
    struct Checked {
        output: Output,
        /// Each byte that the client should receive, and the LSN that it waits for.
        wanted: Vec<(u8, Lsn)>,
        /// How many of these bytes the client has received.
        received: usize,
        /// The highest LSN of all replies, including those that were truncated.
        newest: Lsn,
        committed: Lsn,
    }

    impl Checked {
        /// A request with up to two replies, whose end may be truncated.
        fn request(&mut self, rng: &mut fastrand::Rng) {
            let (start, wanted_start) = (self.output.bytes.len(), self.wanted.len());
            for _ in 0..rng.usize(1..=2) {
                let lsn = if rng.bool() { Lsn::ZERO } else { Lsn(self.newest.0 + rng.u64(..3)) };
                self.newest = self.newest.max(lsn);
                for _ in 0..rng.usize(..12) {
                    let byte = rng.u8(..);
                    self.output.bytes.push(byte);
                    self.wanted.push((byte, self.newest));
                }
                self.output.gate(lsn);
            }
            if rng.u8(..3) == 0 {
                let kept = if rng.bool() { 0 } else { rng.usize(..=self.wanted.len() - wanted_start) };
                self.output.truncate(start + kept);
                self.wanted.truncate(wanted_start + kept);
            }
        }

        fn commit(&mut self, lsn: Lsn) {
            self.committed = lsn;
            self.output.open_up_to(lsn);
        }

        /// A batch takes up to `in_batch` bytes. Then the socket takes up to `room` bytes, a few at a time.
        fn send(&mut self, in_batch: usize, mut room: usize) {
            let mut got: Vec<u8> = self.output.released().iter().copied().take(in_batch).collect();
            let count = self.output.send(got.len(), |bytes| {
                let count = bytes.len().min(room).min(7);
                got.extend(&bytes[..count]);
                room -= count;
                if count == 0 { Err(io::ErrorKind::WouldBlock.into()) } else { Ok(count) }
            });
            assert_eq!(count, got.len());
            for byte in got {
                let (wanted, lsn) = self.wanted[self.received];
                assert_eq!(byte, wanted, "byte {} is out of order", self.received);
                assert!(lsn <= self.committed, "byte {} left before its LSN was committed", self.received);
                self.received += 1;
            }
        }
    }

    #[test]
    fn all_bytes_leave_in_order_and_none_before_its_lsn_is_committed() {
        for seed in 0..500 {
            println!("seed {seed}");
            let (mut it, mut rng) = (Checked::default(), fastrand::Rng::with_seed(seed));
            for _ in 0..200 {
                match rng.u8(..10) {
                    0..3 => it.request(&mut rng),
                    3 => it.output.begin_turn(it.newest),
                    4 | 5 => it.commit(Lsn(rng.u64(it.committed.0..=it.newest.0))),
                    6 => it.send(0, rng.usize(..20)),
                    7 => it.send(rng.usize(..20), rng.usize(..20)),
                    8 => it.send(0, usize::MAX),
                    _ => drop(it.output.take_empty_buffer()),
                }
                let pending = it.wanted.len() - it.received;
                assert_eq!(it.output.pending(), pending);
                assert_eq!(it.output.bytes_max(100) + pending, it.output.bytes.len() + 101);
                assert!(it.output.waits_for_log() || it.newest <= it.committed);
            }
            it.commit(it.newest);
            it.send(0, usize::MAX);
            assert_eq!(it.received, it.wanted.len());
            assert!(it.output.bytes.is_empty() && !it.output.waits_for_log());
        }
    }

    #[test]
    fn replies_share_a_gate_only_if_they_would_be_released_together() {
        let mut output = Output::default();
        output.begin_turn(Lsn(5));
        for lsn in [3, 2, 5, 6, 8] {
            output.bytes.push(0);
            output.gate(Lsn(lsn));
        }
        output.bytes.push(0);
        output.gate_in_order();
        assert!(output.gates.iter().map(|(end, lsn)| (end.0, lsn.0)).eq([(2, 3), (3, 5), (6, 8)]));
    }

    #[test]
    fn a_write_is_repeated_after_an_interruption_and_any_other_error_breaks_the_output() {
        use io::ErrorKind::{BrokenPipe, Interrupted};
        for (kind, is_broken) in [(Interrupted, false), (BrokenPipe, true)] {
            let (mut output, mut error) = (Output { bytes: vec![0], ..Output::default() }, Some(kind));
            output.gate_in_order();
            output.open_up_to(Lsn::ZERO);
            output.send(0, |_| error.take().map_or(Ok(1), |kind| Err(kind.into())));
            assert_eq!((output.is_broken, output.pending()), (is_broken, is_broken.into()));
        }
    }

    #[test]
    fn the_buffer_of_a_slow_reader_shrinks_when_most_of_it_is_sent() {
        let mut output = Output { bytes: vec![0; 100], ..Output::default() };
        output.gate_in_order();
        output.open_up_to(Lsn::ZERO);
        let mut length_after = |sent| {
            output.send(sent, |_| Err(io::ErrorKind::WouldBlock.into()));
            output.bytes.len()
        };
        assert_eq!([length_after(50), length_after(1)], [100, 49]);
    }

    #[test]
    fn a_reply_that_has_reached_its_limit_is_not_sent() {
        let mut output = Output { bytes: vec![0; 9], ..Output::default() };
        output.break_if_incomplete(10);
        assert!(!output.is_broken);
        output.break_if_incomplete(9);
        assert!(output.is_broken);
    }

    #[test]
    fn a_broken_output_keeps_its_held_replies_when_other_records_reach_their_lsn() {
        let mut output = Output::default();
        output.bytes.extend(b"+OK\r\n");
        output.gate(Lsn(5));
        output.is_broken = true;
        output.open_up_to(Lsn(5));
        assert!(output.released().is_empty());
    }
}
