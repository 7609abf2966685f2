//! One connection's output: its replies in order, and how far they may be sent.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use holdfast_ids::Lsn;

use crate::client::clients::ClientInfo;
use crate::client::key_event_queue::Publication;
use crate::client::stream::ToClient;

/// One connection's output: encoded replies, and how far they may be sent.
#[derive(Default)]
pub struct Output {
    /// Encoded replies not yet sent.
    pub bytes: Vec<u8>,
    /// Bytes at the front of `bytes` already sent.
    pub(super) sent: usize,
    /// `(end, lsn)`: bytes below `end` (counted from the front of `bytes`) wait for `lsn`; ascending in both.
    pub(super) gates: VecDeque<(usize, Lsn)>,
    /// The log's written LSN when the connection's turn began. One log write covers everything above it.
    written: Lsn,
    /// Bytes at the front of `bytes` that no gate holds back.
    pub(super) open: usize,
    /// The socket's send buffer is full. The connection's task waits until it is writable.
    pub is_blocked: bool,
    /// Sending failed, or the log can never reach the LSN of a held reply. The connection is closed.
    pub is_broken: bool,
    /// The connection's task is woken after every send.
    pub wake_when_sent: bool,
    /// The outlet is in the gate's queue of outlets with held replies.
    pub(super) is_held: bool,
    /// The outlet's output is sent in this turn.
    pub(super) is_due: bool,
    /// Messages that the client has published since its output was last submitted, each with the LSN that
    /// must be safe before others may get it.
    pub published: Vec<(Lsn, Publication)>,
    /// Whether the client subscribes to a message that its last request has published.
    pub awaits_own_message: bool,
    /// Memory of the published messages that are still held back, bytes.
    pub unpublished_bytes: usize,
}

impl Output {
    /// Begins a connection's turn. The log is written up to `written`.
    pub fn begin_turn(&mut self, written: Lsn) {
        self.written = written;
    }

    /// Holds back what was appended to `bytes` since the last call, until the log has reached `lsn`.
    #[inline]
    pub fn gate(&mut self, lsn: Lsn) {
        let end = self.bytes.len();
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

    /// Queues the bytes appended since the last call, which show no slot's state. They only wait for the
    /// replies before them.
    pub fn gate_in_order(&mut self) {
        self.gate(Lsn::ZERO);
    }

    /// Removes what was appended to `bytes` from `start` on, because it is replaced or not wanted.
    pub fn truncate(&mut self, start: usize) {
        self.bytes.truncate(start);
        if let Some((end, _)) = self.gates.back_mut() {
            *end = start.max(self.open).min(*end);
        }
    }

    /// Returns all output, and the LSN that must be safe before it is sent. For output that does not go
    /// through a reply gate.
    pub fn take_all(self) -> (Vec<u8>, Lsn) {
        let lsn = self.gates.back().map_or(Lsn::ZERO, |&(_, lsn)| lsn);
        (self.bytes, lsn)
    }

    /// Bytes not yet sent.
    pub fn pending(&self) -> usize {
        self.bytes.len() - self.sent
    }

    /// The length of `bytes` at which more than `hard_limit` bytes are unsent. A limit of 0 means none.
    pub fn bytes_max(&self, hard_limit: usize) -> usize {
        if hard_limit == 0 { usize::MAX } else { self.sent.saturating_add(hard_limit).saturating_add(1) }
    }

    /// Closes the connection when its reply has reached [`Self::bytes_max`]: such a reply is incomplete, even
    /// if the limit was raised since.
    pub fn break_if_incomplete(&mut self, bytes_max: usize) {
        self.is_broken |= self.bytes.len() >= bytes_max;
    }

    /// The LSN that the first held reply waits for. It may be that of a reply which the client did not want
    /// (CLIENT REPLY).
    pub fn first_held_lsn(&self) -> Option<Lsn> {
        self.gates.front().map(|&(_, lsn)| lsn)
    }

    /// Whether a reply or a published message waits for the log.
    pub fn waits_for_log(&self) -> bool {
        !self.gates.is_empty() || self.unpublished_bytes > 0
    }

    pub(super) fn open_up_to(&mut self, reached: Lsn) {
        while let Some(&(end, lsn)) = self.gates.front()
            && lsn <= reached
        {
            self.open = end;
            self.gates.pop_front();
        }
    }

    /// Sends the released bytes, as far as the socket accepts them. The first `sent_already` of them went out
    /// in a batch before; the returned count includes those.
    fn send(&mut self, stream: &ToClient, sent_already: usize) -> usize {
        let before = self.sent;
        self.sent += sent_already;
        self.is_blocked = false;
        while self.sent < self.open {
            match stream.try_write(&self.bytes[self.sent..self.open]) {
                Ok(0) => {
                    self.is_broken = true;
                    break;
                }
                Ok(count) => self.sent += count,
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
        let count = self.sent - before;
        self.free_sent();
        count
    }

    /// Removes the sent bytes from the buffer once they outnumber the unsent ones. Otherwise the buffer of a
    /// client that always has some output left would only grow.
    fn free_sent(&mut self) {
        if self.sent == self.bytes.len() {
            self.bytes.clear();
            (self.sent, self.open) = (0, 0);
        } else if self.sent > self.bytes.len() / 2 {
            let sent = std::mem::take(&mut self.sent);
            self.bytes.drain(..sent);
            self.bytes.shrink_to(2 * self.bytes.len());
            self.open -= sent;
            self.gates.iter_mut().for_each(|(end, _)| *end -= sent);
        }
    }

    /// Takes the buffer out when it is empty, so that an idle connection keeps no memory.
    pub(super) fn take_empty_buffer(&mut self) -> Option<Vec<u8>> {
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
}

impl Outlet {
    /// An outlet without output.
    pub fn new(stream: ToClient, info: Arc<ClientInfo>) -> Rc<Self> {
        Rc::new(Self { stream, info, output: RefCell::default() })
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
        let count = output.send(&self.stream, sent_already);
        self.info.output_buffer_bytes.store(output.pending(), Ordering::Relaxed);
        count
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

    /// Shuts the socket down if replies are still held. The gate keeps such an outlet, and so its socket,
    /// until the log reaches their LSN, which never happens on a master that is cut off.
    pub fn hang_up(&self) {
        if let (true, ToClient::Socket(socket)) = (self.output.borrow().is_held, &self.stream) {
            socket.shut_down();
        }
    }

    /// Drops all output at the end of the connection. Replies that are still held are never sent.
    pub fn close(&self) {
        let mut output = self.output.borrow_mut();
        output.gates.clear();
        output.bytes.clear();
        (output.sent, output.open) = (0, 0);
    }
}
