//! FORMAT: session notes, which tell a new master which requests of a forwarded client have already run, and
//! what their replies were (decision 0035). A note is in the same group of records as the write that it
//! describes. It is logged as the deletion of a key in the system database. No such key ever exists, so a
//! note leaves no data behind.
//!
//! ```text
//! key = ":" 0x01 | session u64 | input end | output end | replies
//!     | ":" 0x02 | session u64 | input end | output end | length of the details | details | replies
//!     | ":" 0x03 | session u64 | input end                        the session cannot be resumed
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

/// Identifies a forwarded session in the log. Anyone with the id can ask a master for the session's
/// replies, so the id is random, and is never shown.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct SessionId(pub u64);

/// What the log says about one write of a session. Offsets count the bytes of the session's input or output.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SessionNote<'a> {
    /// The session that has sent the write.
    pub session: SessionId,
    /// The offset at which the write's request ends.
    pub input_end: u64,
    /// `None` in a *short note*. The session must be closed then, unless the client has its reply already.
    pub replies: Option<NotedReplies<'a>>,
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
    /// The note that is logged when a pop of this session is undone. The reply in the pop's own note has
    /// become wrong then.
    pub fn of_undone_pop(session: SessionId) -> Self {
        Self { session, input_end: u64::MAX, replies: None }
    }

    /// Replaces the contents of `key` with the key under which this note is logged.
    #[inline]
    pub fn encode(&self, key: &mut Vec<u8>) {
        let kind = match self.replies {
            Some(NotedReplies { details: [], .. }) => REPLIES,
            Some(_) => REPLIES_AND_DETAILS,
            None => SHORT,
        };
        key.clear();
        key.extend_from_slice(&[b':', kind]);
        key.extend_from_slice(&self.session.0.to_le_bytes());
        put_length(key, self.input_end as usize);
        if let Some(NotedReplies { output_end, bytes, details }) = self.replies {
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
        let [b':', kind @ REPLIES..=SHORT, rest @ ..] = key else { return None };
        let (session, mut rest) = rest.split_first_chunk()?;
        let session = SessionId(u64::from_le_bytes(*session));
        let input_end = take_number(&mut rest)?;
        if *kind == SHORT {
            return Some(Self { session, input_end, replies: None });
        }
        let output_end = take_number(&mut rest)?;
        let length = if *kind == REPLIES { 0 } else { take_number(&mut rest)? };
        let (details, bytes) = rest.split_at_checked(length as usize)?;
        Some(Self { session, input_end, replies: Some(NotedReplies { output_end, bytes, details }) })
    }
}

/// Whether this mutation of this database is a session note.
#[inline]
pub fn is_session_note(database: DatabaseId, mutation: &Mutation<'_>) -> bool {
    database == DatabaseId::SYSTEM
        && matches!(mutation, Mutation::Delete { key, .. } if matches!(**key, [b':', REPLIES..=SHORT, ..]))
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
        let session = SessionId(0x0102);
        let replies = |details| Some(NotedReplies { output_end: 5, bytes: b"+OK\r\n", details });
        let known: [(_, &[u8]); 3] = [
            (replies(b""), b":\x01\x02\x01\0\0\0\0\0\0\xac\x02\x05+OK\r\n"),
            (replies(b"xy"), b":\x02\x02\x01\0\0\0\0\0\0\xac\x02\x05\x02xy+OK\r\n"),
            (None, b":\x03\x02\x01\0\0\0\0\0\0\xac\x02"),
        ];
        let mut key = Vec::new();
        for (replies, bytes) in known {
            let note = SessionNote { session, input_end: 300, replies };
            note.encode(&mut key);
            assert_eq!((&key[..], SessionNote::decode(bytes)), (bytes, Some(note)));
            assert!((0..12).all(|length| SessionNote::decode(&bytes[..length]).is_none()));
        }
        SessionNote::of_undone_pop(session).encode(&mut key);
        assert_eq!(SessionNote::decode(&key), Some(SessionNote::of_undone_pop(session)));
    }
}
