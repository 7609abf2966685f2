//! The master's account of one resumable session. The journal makes the marks for the forwarder, and the
//! session notes for the log (decision 0035). Together they must cover every reply to a write:
//!
//! * A note has all output since the previous note, except for what the forwarder has confirmed.
//! * A note has the session's state, unless the previous note or a confirmed mark has the same version of it.
//! * A mark is sent only after the output before it, and only when that output is committed.

use std::collections::VecDeque;

use holdfast_ids::Lsn;
use holdfast_storage::slots::in_flight::Ticket;
use holdfast_storage::slots::session_notes::{
    NotedOutcome, NotedReplies, NotedRequest, SessionId, SessionNote,
};
use holdfast_storage::standby::format::Position;

use super::resumption::{Confirmation, Mark, MarkDetails, NoteDetails, NumberedState};
use super::session_state::{MovedLogin, MovedSession, MovedWait, Start};
use crate::platform::sabotage::{self, Switch};

/// A note holds at most this many bytes of replies and details. Otherwise a short note is logged.
pub const NOTE_BYTES_MAX: usize = 64 << 10;
/// If this many marks wait for a slow client, a new mark replaces the newest one.
const HELD_MARKS_MAX: usize = 64;
/// An idle session keeps at most this much memory in each of its buffers.
const IDLE_BYTES: usize = 256;

/// The unsent output of a session. Its offsets are those of the connection's output buffer on this master.
#[derive(Clone, Copy)]
pub struct Unsent<'a> {
    /// The offset of the first byte.
    pub start: u64,
    /// The bytes.
    pub bytes: &'a [u8],
}

/// A mark that waits until its output is sent.
struct HeldMark {
    mark: Mark,
    /// The end of its output in the connection's buffer.
    end: u64,
    /// The LSN that this output waits for.
    lsn: Lsn,
}

/// The versions of a session's state, by their numbers.
#[derive(Default)]
struct States {
    /// `None` while the session cannot be resumed.
    current: Option<MovedSession>,
    number: u64,
    /// The version in which the login has last changed.
    login: u64,
    marked: u64,
    confirmed: u64,
    noted: u64,
}

/// See the module's documentation.
pub struct Journal {
    id: SessionId,
    /// The session's output offset, minus the offset in the connection's buffer. The sum wraps around.
    origin: u64,
    /// The end of the answered input, and the length of the request that follows.
    input: u64,
    request_bytes: u64,
    /// See [`MarkDetails::transaction_start`].
    transaction_start: Option<u64>,
    states: States,
    /// The forwarder or an earlier note has all output before this offset.
    covered: u64,
    /// No note may contain output from before this offset, because that output may contain a password.
    secret_end: u64,
    /// The last bytes that were sent, as far as they are not covered.
    uncovered: Vec<u8>,
    /// The end of the output in the running request's note.
    noted_output: Option<u64>,
    /// The end of the newest request that may have a note.
    noted_input: u64,
    /// The ticket of the running request's pop.
    pub ticket: Option<Ticket>,
    blocked: Option<MovedWait>,
    /// The offsets of the newest mark, whether or not it is sent. No later mark may have a lower input.
    marked: (u64, u64),
    held: VecDeque<HeldMark>,
    /// The input offset of the newest mark that was sent.
    sent_input: Option<u64>,
    /// The log is committed up to here.
    pub committed: Lsn,
    /// A position that becomes valid when a mark with this input offset is sent.
    next_position: Option<(Position, u64)>,
    /// The connection is being closed, and its last output must not get a mark.
    is_stopped: bool,
    /// Whether any request may change the state, as in a transaction or after CLIENT REPLY SKIP.
    pub is_state_transient: bool,
    /// The version of the node's users on which the login in the state is based.
    pub users_version: u64,
    key: Vec<u8>,
}

impl Unsent<'_> {
    /// The offset after the last byte.
    pub fn end(self) -> u64 {
        self.start + self.bytes.len() as u64
    }
}

impl Journal {
    /// The journal of a session that continues at the offset `input`. The forwarder has a mark at the offset
    /// `marked_input`, and has received `output` bytes.
    pub fn new(id: SessionId, input: u64, marked_input: u64, output: u64) -> Box<Self> {
        Box::new(Self {
            id,
            origin: output,
            input,
            request_bytes: 0,
            transaction_start: None,
            states: States::default(),
            covered: output,
            secret_end: 0,
            uncovered: Vec::new(),
            noted_output: None,
            noted_input: input,
            ticket: None,
            blocked: None,
            marked: (marked_input, output),
            held: VecDeque::new(),
            sent_input: None,
            committed: Lsn::ZERO,
            next_position: None,
            is_stopped: false,
            is_state_transient: false,
            users_version: 0,
            key: Vec::new(),
        })
    }

    fn offset(&self, in_buffer: u64) -> u64 {
        self.origin.wrapping_add(in_buffer)
    }

    /// Records that the output before this offset of the buffer was recovered from notes.
    pub fn cover(&mut self, in_buffer: u64) {
        self.covered = self.offset(in_buffer);
    }

    /// Keeps the output before this offset of the buffer out of the log. Until the forwarder has confirmed
    /// that output, a write gets a short note.
    pub fn keep_out_of_notes(&mut self, in_buffer: u64) {
        self.secret_end = self.offset(in_buffer);
    }

    // ---- requests ----

    /// Called before each attempt to run a request of `length` bytes.
    #[inline]
    pub fn begin_request(&mut self, length: usize) {
        self.request_bytes = length as u64;
        self.noted_output = None;
    }

    /// Called when the request's reply is in the buffer, which then ends at `end`.
    #[inline]
    pub fn end_request(&mut self, end: u64) {
        self.input += self.request_bytes;
        // The reply differs from that in the note only if the log has failed.
        if self.noted_output.take() == Some(self.offset(end)) {
            self.covered = self.offset(end);
            self.uncovered.clear();
        }
    }

    /// The running request, as its note names it.
    #[inline]
    pub fn running_request(&self) -> NotedRequest {
        NotedRequest { session: self.id, input_end: self.input + self.request_bytes }
    }

    /// Counts `length` bytes of input that are not a request.
    pub fn skip_input(&mut self, length: usize) {
        self.input += length as u64;
    }

    /// Reports with the next mark that the current request is blocked.
    pub fn block(&mut self, wait: MovedWait) {
        self.blocked = Some(wait);
    }

    /// Records that the blocked request was served. Another client's worker may have logged its note.
    pub fn unblock(&mut self) {
        self.noted_input = self.input + self.request_bytes;
    }

    /// Reverts the newest request, whose reply of `reply_bytes` was discarded before any of it was sent.
    pub fn undo_request(&mut self, reply_bytes: usize) {
        self.input -= self.request_bytes;
        self.origin = self.origin.wrapping_sub(reply_bytes as u64);
        self.marked = (self.input, self.marked.1 - reply_bytes as u64);
        self.held.clear();
        self.states.marked = 0;
        (self.noted_input, self.sent_input, self.next_position) = (self.input, None, None);
    }

    /// Sends no further marks, because the connection is closed after its present output.
    pub fn stop(&mut self) {
        self.is_stopped = true;
        self.held.clear();
    }

    // ---- the state ----

    /// Records that the request that has just ended has left a transaction open. The state stays as it was
    /// before the transaction.
    pub fn continue_transaction(&mut self) {
        self.transaction_start.get_or_insert(self.input - self.request_bytes);
    }

    /// Records the state between two requests. `None` means that the session cannot be resumed.
    pub fn set_state(&mut self, state: Option<MovedSession>) {
        self.transaction_start = None;
        self.replace_state(state);
    }

    /// Records that the passwords of the session's user may have changed.
    pub fn set_login(&mut self, login: Option<MovedLogin>) {
        self.replace_state(self.states.current.clone().map(|state| MovedSession { login, ..state }));
    }

    fn replace_state(&mut self, state: Option<MovedSession>) {
        let states = &mut self.states;
        if states.number > 0 && states.current == state {
            return;
        }
        states.number += 1;
        let [old, new] = [&states.current, &state].map(|state| state.as_ref().map(|state| &state.login));
        // The forwarder has the first login already, because it has opened the session with it.
        if states.number > 1 && old != new {
            states.login = states.number;
        }
        states.current = state;
    }

    /// Records that the forwarder has the current state already.
    pub fn assume_state_known(&mut self) {
        self.states.confirmed = self.states.number;
    }

    // ---- notes ----

    /// The state that a note must contain, given the state `after` its write. `Err` if no note can make the
    /// session resumable.
    #[inline]
    fn state_for_note(&self, after: Option<&MovedSession>) -> Result<Option<Box<MovedSession>>, ()> {
        let states = &self.states;
        let current = states.current.as_ref().filter(|_| states.login <= states.confirmed).ok_or(())?;
        let changed = after.filter(|after| *after != current);
        if changed.is_some_and(|after| after.login != current.login) {
            return Err(());
        }
        let unknown = (states.number > states.confirmed.max(states.noted)).then_some(current);
        Ok(changed.or(unknown).map(|state| Box::new(MovedSession { login: None, ..state.clone() })))
    }

    /// The output that is not covered, in two parts. `None` if it is too long for a note, or is secret.
    #[inline]
    fn uncovered_output<'a>(&'a self, unsent: Unsent<'a>) -> Option<[&'a [u8]; 2]> {
        if self.covered < self.secret_end {
            return None;
        }
        let length = self.offset(unsent.end()).checked_sub(self.covered)?;
        let length = usize::try_from(length).ok().filter(|length| *length <= NOTE_BYTES_MAX)?;
        let of_unsent = length.min(unsent.bytes.len());
        let first = self.uncovered.len().checked_sub(length - of_unsent)?;
        Some([&self.uncovered[first..], &unsent.bytes[unsent.bytes.len() - of_unsent..]])
    }

    /// Returns the encoded note for the running request. `unsent` ends with the request's reply, which has
    /// `reply_bytes`. `after` is the state after the request, if the request may have changed the state.
    #[inline]
    pub fn note(
        &mut self,
        unsent: Unsent<'_>,
        reply_bytes: usize,
        after: Option<&MovedSession>,
        waits_for_disk: bool,
    ) -> &[u8] {
        let output_end = self.offset(unsent.end());
        if sabotage::is_on(Switch::NotedReadsRunAgain) {
            self.covered = output_end - reply_bytes as u64;
        }
        let mut key = std::mem::take(&mut self.key);
        let ticket = self.ticket.take();
        let state = self.state_for_note(after);
        if state.is_ok() {
            self.states.noted = self.states.number;
        }
        let details = state.map(|state| NoteDetails { state, ticket, waits_for_disk }.encode());
        self.noted_input = self.input + self.request_bytes;
        self.noted_output = Some(output_end);
        let contents = details.as_deref().ok().zip(self.uncovered_output(unsent));
        encode_note(self.running_request(), output_end, contents, &mut key);
        self.key = key;
        &self.key
    }

    /// Whether the running request has a note that says where its reply ends.
    pub fn has_noted_reply(&self) -> bool {
        self.noted_output.is_some()
    }

    /// Returns the encoded short note for the running request, whose reply is not known.
    pub fn short_note(&mut self) -> &[u8] {
        self.ticket = None;
        self.noted_input = self.input + self.request_bytes;
        encode_note(self.running_request(), 0, None, &mut self.key);
        &self.key
    }

    /// Prepares the note for the running request, which is about to block. If `unsent` is `None`, the output
    /// may grow during the wait, so only a short note is possible.
    pub fn prepare_note(&self, unsent: Option<Unsent<'_>>) -> PreparedNote {
        let earlier = unsent.and_then(|unsent| {
            let output_end = self.offset(unsent.end());
            Some((output_end, self.uncovered_output(unsent)?.concat(), self.state_for_note(None).ok()?))
        });
        PreparedNote { request: self.running_request(), earlier }
    }

    // ---- marks ----

    /// The end of the newest held mark in the connection's buffer, and the LSN that this mark waits for.
    pub fn last_held(&self) -> Option<(u64, Lsn)> {
        self.held.back().map(|held| (held.end, held.lsn))
    }

    /// Whether a mark at this offset of the buffer would tell the forwarder anything new.
    #[inline]
    pub fn wants_mark(&self, end: u64) -> bool {
        let is_new = (self.input, self.offset(end)) != self.marked
            || self.states.marked != self.states.number
            || self.blocked.is_some();
        is_new && !self.is_stopped && self.input >= self.marked.0
    }

    /// Adds a mark at this offset of the buffer. The mark waits for `lsn`.
    pub fn hold_mark(&mut self, end: u64, lsn: Lsn) {
        let states = &mut self.states;
        let replaced = self.held.len() >= HELD_MARKS_MAX;
        let has_replaced_state = replaced
            && self.held.pop_back().and_then(|held| held.mark.details).is_some_and(|it| it.state.is_some());
        let is_changed = std::mem::replace(&mut states.marked, states.number) != states.number;
        let state = (is_changed || has_replaced_state).then(|| NumberedState {
            number: states.number,
            start: states.current.clone().map(|state| Start::Moved(Box::new(state))),
        });
        let has_details = state.is_some() || self.transaction_start.is_some() || self.blocked.is_some();
        let details = has_details.then(|| {
            Box::new(MarkDetails {
                state,
                transaction_start: self.transaction_start,
                blocked: self.blocked.take(),
            })
        });
        self.marked = (self.input, self.offset(end));
        let mark = Mark { input: self.input, output: self.marked.1, details };
        self.held.push_back(HeldMark { mark, end, lsn });
        if self.key.capacity() > IDLE_BYTES {
            self.key = Vec::new();
        }
    }

    /// Records that these bytes, which begin at the offset `start` of the buffer, were sent.
    #[inline]
    pub fn on_sent(&mut self, start: u64, bytes: &[u8]) {
        let length = self.offset(start + bytes.len() as u64).saturating_sub(self.covered);
        if length > NOTE_BYTES_MAX as u64 {
            self.uncovered.clear();
        } else if length > 0 {
            self.uncovered.extend_from_slice(&bytes[bytes.len().saturating_sub(length as usize)..]);
        }
    }

    /// Takes the oldest mark that may be sent, now that the buffer is sent up to the offset `sent`.
    #[inline]
    pub fn take_due_mark(&mut self, sent: u64) -> Option<Mark> {
        let HeldMark { mark, .. } =
            self.held.pop_front_if(|held| held.end <= sent && held.lsn <= self.committed)?;
        self.sent_input = Some(mark.input);
        Some(mark)
    }

    /// Takes the forwarder's confirmation. The buffer is sent up to the offset `sent`.
    #[inline]
    pub fn confirm(&mut self, confirmation: Confirmation, sent: u64) {
        let states = &mut self.states;
        states.confirmed = states.confirmed.max(confirmation.state_number.min(states.marked));
        let sent = self.offset(sent);
        self.covered = self.covered.max(confirmation.output.min(sent));
        let length = sent.saturating_sub(self.covered).min(self.uncovered.len() as u64) as usize;
        self.uncovered.drain(..self.uncovered.len() - length);
        if length == 0 {
            self.uncovered.shrink_to(IDLE_BYTES);
        }
    }

    // ---- positions ----

    /// Returns the newest position before which the sent marks cover all notes of this session. Returns
    /// `None` if the forwarder must keep the position that it has. `committed` is a committed position of the
    /// log, or `None` if another worker may just have logged a note for this session.
    pub fn position(&mut self, committed: Option<Position>) -> Option<Position> {
        let sent_input = self.sent_input;
        let is_covered = |(_, input): &mut (Position, u64)| sent_input >= Some(*input);
        let earlier = self.next_position.take_if(is_covered);
        if self.next_position.is_none() {
            self.next_position = committed.map(|position| (position, self.noted_input));
        }
        self.next_position.take_if(is_covered).or(earlier).map(|(position, _)| position)
    }
}

/// Encodes a note into `key`. `contents` are its details and the parts of its output. The note is short if
/// they are missing or too long.
#[inline]
fn encode_note(
    request: NotedRequest,
    output_end: u64,
    contents: Option<(&[u8], [&[u8]; 2])>,
    key: &mut Vec<u8>,
) {
    let contents = contents
        .filter(|(details, [first, second])| details.len() + first.len() + second.len() <= NOTE_BYTES_MAX);
    let replies = contents.map(|(details, [bytes, _])| NotedReplies { output_end, bytes, details });
    SessionNote { request, outcome: replies.map_or(NotedOutcome::Short, NotedOutcome::Replies) }.encode(key);
    // The replies are the last part of a note.
    key.extend_from_slice(contents.map_or(&[], |(_, [_, second])| second));
}

/// The note for a blocked request, as far as it is known before the request is served.
pub struct PreparedNote {
    /// The blocked request.
    pub request: NotedRequest,
    /// The offset at which the reply will begin, the uncovered output before it, and the state for the note.
    earlier: Option<(u64, Vec<u8>, Option<Box<MovedSession>>)>,
}

impl PreparedNote {
    /// Returns the encoded note for the request's `reply`.
    pub fn complete(&self, reply: &[u8], ticket: Option<Ticket>) -> Vec<u8> {
        let mut key = Vec::new();
        match &self.earlier {
            Some((reply_start, output, state)) => {
                let details = NoteDetails { state: state.clone(), ticket, waits_for_disk: false }.encode();
                let output_end = reply_start + reply.len() as u64;
                encode_note(self.request, output_end, Some((&details, [output, reply])), &mut key);
            }
            None => encode_note(self.request, 0, None, &mut key),
        }
        key
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn state(user: &str, database: u8) -> Option<MovedSession> {
        let login = MovedLogin { user: user.into(), passwords: Some(vec!["hash".into()]) };
        Some(MovedSession { login: Some(login), database, ..MovedSession::default() })
    }

    fn journal() -> Box<Journal> {
        let mut journal = Journal::new(SessionId(1), 0, 0, 0);
        journal.set_state(state("app", 0));
        journal.assume_state_known();
        journal
    }

    /// Runs a write whose reply is the last byte of the unsent `bytes`. Returns the replies and the state in
    /// its note, or `None` for a short note.
    fn write(
        journal: &mut Journal,
        start: u64,
        bytes: &[u8],
    ) -> Option<(Vec<u8>, Option<Box<MovedSession>>)> {
        let unsent = Unsent { start, bytes };
        journal.begin_request(1);
        let key = journal.note(unsent, 1, None, false).to_vec();
        journal.end_request(unsent.end());
        let noted = SessionNote::decode(&key).unwrap().replies()?;
        Some((noted.bytes.to_vec(), NoteDetails::decode(noted.details).unwrap().state))
    }

    #[test]
    fn a_note_has_the_output_that_neither_the_forwarder_nor_an_earlier_note_has() {
        let mut journal = journal();
        journal.on_sent(0, b"abc");
        journal.confirm(Confirmation { output: 1, state_number: 0 }, 3);
        assert_eq!(write(&mut journal, 3, b"dW"), Some((b"bcdW".into(), None)));
        assert_eq!(write(&mut journal, 3, b"dWeX"), Some((b"eX".into(), None)));
        assert_eq!(write(&mut journal, 7, &[0; NOTE_BYTES_MAX + 1]), None);
    }

    #[test]
    fn a_note_has_a_changed_state_but_never_the_login() {
        let mut journal = journal();
        // The second state equals the confirmed one, but the previous note has another.
        for (start, database) in [(0, 1), (1, 0)] {
            journal.set_state(state("app", database));
            let noted = write(&mut journal, start, b"W").unwrap().1.unwrap();
            assert_eq!((noted.database, noted.login), (database, None));
        }
        journal.set_state(state("other", 0));
        assert_eq!(write(&mut journal, 2, b"W"), None, "the forwarder does not have this login yet");
    }

    #[test]
    fn neither_a_mark_nor_a_position_gets_ahead_of_a_noted_reply() {
        let mut journal = journal();
        let at = |lsn| Some(Position { lsn, epoch: 1 });
        write(&mut journal, 0, b"W");
        journal.hold_mark(1, Lsn(5));
        assert_eq!(journal.position(at(4)), None);
        assert_eq!(journal.take_due_mark(1), None, "the write is not committed");
        journal.committed = Lsn(5);
        assert_eq!(journal.take_due_mark(0), None, "the reply is not sent");
        assert!(journal.take_due_mark(1).is_some());
        write(&mut journal, 1, b"X");
        assert_eq!(journal.position(at(9)), at(4));
    }
}
