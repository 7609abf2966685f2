//! FORMAT: session notes, which tell a new master which requests of a forwarded client have already run, and
//! what their replies were (decision 0035). A note is in the same group of records as the write that it
//! describes. It is logged as the deletion of a key in the system database. No such key ever exists, so a
//! note leaves no data behind.
//!
//! ```text
//! key = ":" 0x01 | session u64 | input end | output end | replies
//!     | ":" 0x02 | session u64 | input end | output end | length of the details | details | replies
//!     | ":" 0x03 | session u64 | input end                        the request has run, and its reply is unknown
//!     | ":" 0x04 | session u64 | input end                        the request's pop is undone
//! ```
//!
//! The session's id is little-endian, and the other numbers are LEB128. The replies are clients' data, just
//! like the rest of the record.

use holdfast_ids::DatabaseId;
use serde::{Deserialize, Serialize};

use crate::mutation::Mutation;
use crate::types::packed::put_length;

const REPLIES: u8 = 1;
const REPLIES_AND_DETAILS: u8 = 2;
const SHORT: u8 = 3;
const UNDONE: u8 = 4;

/// Identifies a forwarded session in the log. Anyone with the id can ask a master for the session's
/// replies, so the id is random, and is never shown.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct SessionId(pub u64);

/// One request of a session. Offsets count the bytes of the session's input or output.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct NotedRequest {
    /// The session that has sent the request.
    pub session: SessionId,
    /// The offset at which the request ends.
    pub input_end: u64,
}

/// What the log says about one write of a session.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SessionNote<'a> {
    /// The write.
    pub request: NotedRequest,
    /// What has become of the write.
    pub outcome: NotedOutcome<'a>,
}

/// What has become of a write.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum NotedOutcome<'a> {
    /// The write has run, and these are the replies.
    Replies(NotedReplies<'a>),
    /// A *short note*: the write has run, but its reply is not in the log. The session must be closed, unless
    /// the client has that reply already.
    Short,
    /// The write was a pop, and is undone. This cancels the earlier note for the same request.
    Undone,
}

/// The replies in a session note.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct NotedReplies<'a> {
    /// The offset at which the write's reply ends.
    pub output_end: u64,
    /// The output just before that offset. It may begin with the replies to earlier requests.
    pub bytes: &'a [u8],
    /// Further facts, which the server encodes. Usually there are none.
    pub details: &'a [u8],
}

impl<'a> SessionNote<'a> {
    /// Replaces the contents of `key` with the key under which this note is logged.
    #[inline]
    pub fn encode(&self, key: &mut Vec<u8>) {
        let kind = match self.outcome {
            NotedOutcome::Replies(NotedReplies { details: [], .. }) => REPLIES,
            NotedOutcome::Replies(_) => REPLIES_AND_DETAILS,
            NotedOutcome::Short => SHORT,
            NotedOutcome::Undone => UNDONE,
        };
        key.clear();
        key.extend_from_slice(&[b':', kind]);
        key.extend_from_slice(&self.request.session.0.to_le_bytes());
        put_length(key, self.request.input_end as usize);
        if let Some(NotedReplies { output_end, bytes, details }) = self.replies() {
            put_length(key, output_end as usize);
            if !details.is_empty() {
                put_length(key, details.len());
                key.extend_from_slice(details);
            }
            key.extend_from_slice(bytes);
        }
    }

    /// Reads the key of a note. Returns `None` if the key is not a complete session note.
    pub fn decode(key: &'a [u8]) -> Option<Self> {
        let [b':', kind @ REPLIES..=UNDONE, rest @ ..] = key else { return None };
        let (session, mut rest) = rest.split_first_chunk()?;
        let session = SessionId(u64::from_le_bytes(*session));
        let request = NotedRequest { session, input_end: take_number(&mut rest)? };
        let outcome = match *kind {
            SHORT => NotedOutcome::Short,
            UNDONE => NotedOutcome::Undone,
            _ => {
                let output_end = take_number(&mut rest)?;
                let length = if *kind == REPLIES { 0 } else { take_number(&mut rest)? };
                let (details, bytes) = rest.split_at_checked(length as usize)?;
                NotedOutcome::Replies(NotedReplies { output_end, bytes, details })
            }
        };
        Some(Self { request, outcome })
    }

    /// The replies, if this note has any.
    #[inline]
    pub fn replies(&self) -> Option<NotedReplies<'a>> {
        if let NotedOutcome::Replies(replies) = self.outcome { Some(replies) } else { None }
    }
}

/// Whether this mutation of this database is a session note.
#[inline]
pub fn is_session_note(database: DatabaseId, mutation: &Mutation<'_>) -> bool {
    database == DatabaseId::SYSTEM
        && matches!(mutation, Mutation::Delete { key, .. } if matches!(**key, [b':', REPLIES..=UNDONE, ..]))
}

/// Removes a number in LEB128 from the front of `bytes`.
fn take_number(bytes: &mut &[u8]) -> Option<u64> {
    let length = bytes.iter().take(10).position(|byte| *byte < 0x80)? + 1;
    let digits = bytes.split_off(..length)?;
    Some(digits.iter().rfold(0, |number, byte| number << 7 | u64::from(byte & 0x7f)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn notes_have_the_bytes_of_version_1_1_and_a_truncated_head_is_no_note() {
        let request = NotedRequest { session: SessionId(0x0102), input_end: 300 };
        let replies =
            |details| NotedOutcome::Replies(NotedReplies { output_end: 5, bytes: b"+OK\r\n", details });
        let known: [(_, &[u8]); 4] = [
            (replies(b""), b":\x01\x02\x01\0\0\0\0\0\0\xac\x02\x05+OK\r\n"),
            (replies(b"xy"), b":\x02\x02\x01\0\0\0\0\0\0\xac\x02\x05\x02xy+OK\r\n"),
            (NotedOutcome::Short, b":\x03\x02\x01\0\0\0\0\0\0\xac\x02"),
            (NotedOutcome::Undone, b":\x04\x02\x01\0\0\0\0\0\0\xac\x02"),
        ];
        let mut key = Vec::new();
        for (outcome, bytes) in known {
            let note = SessionNote { request, outcome };
            note.encode(&mut key);
            assert_eq!((&key[..], SessionNote::decode(bytes)), (bytes, Some(note)));
            assert!((0..12).all(|length| SessionNote::decode(&bytes[..length]).is_none()));
        }
    }
}
