//! FORMAT: the messages with which a forwarded session is resumed after an election (decision 0035).
//!
//! An *offset* counts the bytes of a session's input or output. Offsets continue across elections. After a
//! handover, in which no request is outstanding, the session gets a new id, and its offsets begin at 0 again.
//!
//! ```text
//! Mark          input u64 | output u64 | MarkDetails, if there are any
//! Confirmation  output u64 | state number u64
//! ```
//!
//! Numbers are little-endian. The other structs are MessagePack arrays of their fields.

use holdfast_net::wire::body;
use holdfast_storage::slots::in_flight::Ticket;
use holdfast_storage::slots::session_notes::SessionId;
use holdfast_storage::standby::format::Position;
use serde::{Deserialize, Serialize};

use super::session_state::{MovedSession, MovedWait, Start};

/// Asks a master to send marks for a session, and to log notes with its writes.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Resumable {
    /// The id in the session's notes. The forwarder chooses it.
    pub id: SessionId,
    /// Set if the session was interrupted on an earlier master.
    pub resumption: Option<Box<Resumption>>,
}

/// What a forwarder knows about a session that was interrupted.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Resumption {
    /// [`Mark::input`] of the newest mark.
    pub input: u64,
    /// [`Mark::output`] of the newest mark.
    pub output: u64,
    /// [`MarkDetails::transaction_start`] of the newest mark.
    pub transaction_start: Option<u64>,
    /// Set if the request at `input` was blocked.
    pub blocked: Option<MovedWait>,
    /// How much output the forwarder has received. This is more than `output` if it has a part of a reply.
    pub received: u64,
    /// All notes for the requests after `input` lie after this position of the log. `None` if no master has
    /// sent a position yet.
    pub position: Option<Position>,
    /// The epoch in which the session was first opened. No earlier epoch has notes for the session.
    pub first_epoch: u64,
    /// The requests that end at or before this offset may have run.
    pub given_once: u64,
    /// The requests that end at or before this offset were given to two masters that have both failed.
    pub given_twice: u64,
}

impl Resumption {
    /// The offset of the first byte that is needed to rebuild the session.
    pub fn first_input(&self) -> u64 {
        self.transaction_start.unwrap_or(self.input)
    }
}

/// A point from which a session can be resumed.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Mark {
    /// All requests before this offset are answered.
    pub input: u64,
    /// Their replies end at this offset.
    pub output: u64,
    /// `None` stands for the default, which most marks have.
    pub details: Option<Box<MarkDetails>>,
}

/// The part of a [`Mark`] that is rarely needed.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct MarkDetails {
    /// The session's state, if it has changed since the previous mark.
    pub state: Option<NumberedState>,
    /// While a transaction is open, the state is that at this earlier offset. The next master rebuilds the
    /// transaction from the input, so the queued commands need not be sent back to the forwarder.
    pub transaction_start: Option<u64>,
    /// Set if the request at [`Mark::input`] is blocked.
    pub blocked: Option<MovedWait>,
}

/// One version of a session's state.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct NumberedState {
    /// Counts the changes of the state on this channel, beginning with 1.
    pub number: u64,
    /// `None` if a session in this state cannot be resumed, for example because it has subscribed.
    pub start: Option<Start>,
}

fn encode_pair(first: u64, second: u64) -> [u8; 16] {
    (u128::from(second) << 64 | u128::from(first)).to_le_bytes()
}

fn decode_pair(bytes: &[u8]) -> Option<(u64, u64, &[u8])> {
    let (first, rest) = bytes.split_first_chunk()?;
    let (second, rest) = rest.split_first_chunk()?;
    Some((u64::from_le_bytes(*first), u64::from_le_bytes(*second), rest))
}

impl Mark {
    /// Calls `send` with the body of this mark's message.
    pub fn encode(&self, send: impl FnOnce(&[u8])) {
        let offsets = encode_pair(self.input, self.output);
        match &self.details {
            None => send(&offsets),
            Some(details) => send(&[&offsets[..], &encode_in_memory(details)].concat()),
        }
    }

    /// Reads the body of a mark's message.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let (input, output, rest) = decode_pair(bytes)?;
        let details = if rest.is_empty() { None } else { Some(body::decode(rest).ok()?) };
        Some(Self { input, output, details })
    }
}

/// What a forwarder has received. A session note need not repeat any of it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Confirmation {
    /// The offset up to which it has the output.
    pub output: u64,
    /// The [number](NumberedState::number) of the newest state that it has.
    pub state_number: u64,
}

impl Confirmation {
    /// The body of the message.
    pub fn encode(self) -> [u8; 16] {
        encode_pair(self.output, self.state_number)
    }

    /// Reads the body of the message.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        decode_pair(bytes).map(|(output, state_number, _)| Self { output, state_number })
    }
}

/// Tells a forwarder which part of the log a later master need not search for session notes.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Positions {
    /// For most sessions, the marks that were sent cover all notes before this position.
    pub common: Position,
    /// The channels for which that is not true, in ascending order, each with its own position. `None` means
    /// that the session keeps the position that it has.
    pub exceptions: Vec<(u64, Option<Position>)>,
}

/// The details of a session note.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct NoteDetails {
    /// The session's state after the write, if the forwarder may lack it. It never contains the login,
    /// because password hashes must stay out of the log.
    pub state: Option<Box<MovedSession>>,
    /// The ticket of the elements that the write has popped, if they are in flight.
    pub ticket: Option<Ticket>,
    /// Whether the reply must wait until the write is on the master's disk, as for a fencing token.
    pub waits_for_disk: bool,
}

impl NoteDetails {
    /// The bytes for a note, which are empty for the default.
    #[inline]
    pub fn encode(&self) -> Vec<u8> {
        match self {
            Self { state: None, ticket: None, waits_for_disk: false } => Vec::new(),
            _ => encode_in_memory(self),
        }
    }

    /// Reads what [`Self::encode`] has returned.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        if bytes.is_empty() { Some(Self::default()) } else { body::decode(bytes).ok() }
    }
}

fn encode_in_memory(value: &impl Serialize) -> Vec<u8> {
    body::encode(value).expect("these structs can always be encoded")
}

/// Why the connection of an interrupted session is closed.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Unresumed {
    /// See [`NumberedState::start`].
    #[error("the client is a subscriber or a monitor, redirects its invalidations, or is copying the data")]
    State,
    /// The forwarder has not kept all input since the mark.
    #[error("the unanswered requests were too long to be kept")]
    LongInput,
    /// The master's log does not continue the forwarder's position, or its notes are deleted.
    #[error("the new master's log does not reach back far enough, or has lost acknowledged writes")]
    History,
    /// The search for notes would exceed its limits.
    #[error("too much was written since the client's oldest unanswered request")]
    LongSearch,
    /// The log has a short note.
    #[error(
        "a write has run, but its reply is not in the log: it was too long, or followed a login or a password"
    )]
    ShortNote,
    /// The recovered writes cannot be acknowledged.
    #[error("a write has run, but the new master has too few replicas to acknowledge it")]
    TooFewReplicas,
    /// Some output lies beyond the mark and the notes.
    #[error("the client has received only a part of a reply")]
    PartialReply,
    /// The ticket in a note is no longer in flight.
    #[error("the popped elements in a reply have returned to their list")]
    ReturnedElements,
    /// A request has an effect that the log does not record.
    #[error("a request such as PUBLISH or an administrative command may have run already")]
    UnloggedRequest,
    /// The request may be what ends the masters.
    #[error("a request was already given to two masters, and both have failed")]
    TriedTwice,
    /// The login, the database or the transaction is refused.
    #[error("the session's login, database or open transaction cannot be restored")]
    Refused,
}

#[cfg(test)]
mod tests {
    use holdfast_test_support::samples;

    use super::*;

    #[test]
    fn the_messages_of_a_resumption_have_the_bytes_of_the_samples_and_can_grow() {
        let position = Position { lsn: 9, epoch: 2 };
        let blocked = Some(MovedWait { left_ms: Some(5), arguments: None, number: 6 });
        let resumption = Resumption {
            input: 30,
            output: 10,
            transaction_start: Some(20),
            blocked: blocked.clone(),
            received: 11,
            position: Some(position),
            given_once: 50,
            given_twice: 40,
            first_epoch: 1,
        };
        let resumable = Resumable { id: SessionId(8), resumption: Some(Box::new(resumption)) };
        let start = Some(Start::Sealed { state: b"sealed".to_vec().into(), is_blocked: true });
        let details = MarkDetails {
            state: Some(NumberedState { number: 2, start }),
            transaction_start: Some(20),
            blocked,
        };
        let positions = Positions { common: position, exceptions: vec![(1, None), (2, Some(position))] };
        let noted = NoteDetails { state: Some(Box::default()), ticket: None, waits_for_disk: true };
        let confirmation = Confirmation { output: 10, state_number: 2 };
        let mark = Mark { input: 30, output: 10, details: Some(Box::new(details.clone())) };
        let mut marked = Vec::new();
        mark.encode(|bytes| marked.extend(bytes));
        assert_eq!(Mark::decode(&marked), Some(mark));
        assert_eq!(Confirmation::decode(&confirmation.encode()), Some(confirmation));
        samples::check_growth(&details, body::decode);
        let written = [
            samples::of_growing("Resumable", &resumable, body::decode),
            samples::of_growing("Positions", &positions, body::decode),
            samples::of_growing("NoteDetails", &noted, body::decode),
            ("Mark".to_owned(), marked),
            ("Confirmation".to_owned(), confirmation.encode().to_vec()),
        ];
        samples::check("resumption", &written);
    }
}
