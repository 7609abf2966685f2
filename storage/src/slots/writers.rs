//! FORMAT: the writer of a record. The upper seven bits of a record's flags hold a number that identifies who
//! wrote the record.
//!
//! ```text
//!   0        not known, or the node itself: expiry, eviction
//!   1        a slot migration          2  the migration has ended, the slot is here        3  the slot has left
//!   4 to 127 a client
//!
//! note = the deletion of the key ":writer " address " " user " " name in the system's database
//! ```
//!
//! A writer's note is logged as a mutation of a special key. It says which client the record's writer number
//! stands for, in this record and the following ones. No such key ever exists, so the note leaves no data. A
//! connection repeats its note after [`NOTE_LASTS_MS`].
//!
//! [`NOTE_LASTS_MS`]: crate::slots::writers::NOTE_LASTS_MS

use std::borrow::Cow;
use std::fmt;
use std::sync::Arc;

use holdfast_ids::{DatabaseId, Lsn};

use super::moved_values::Mark;
use super::session_notes::is_session_note;
use crate::log::{RecordHeader, RecordKind, RecordView};
use crate::mutation::{DecodeError, DeleteReason, Joiner, Mutation, decode_body};

/// A client's record is written at most this long after the latest note in the log that identifies the
/// client. So to identify all writers, a reader must start this much earlier in the log.
pub const NOTE_LASTS_MS: u64 = 10_000;

const NOTE: &str = ":writer ";
/// Maximum number of characters of the user name, and of the client name, in a writer's note.
const NAME_CHARACTERS_MAX: usize = 100;

/// The number of a writer.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct WriterNumber(u8);

impl WriterNumber {
    /// The record was written by a slot migration. It contains a migration note, or data from another shard.
    pub const MOVING: Self = Self(1);
    /// The record ends the migration by which the slot has come to this shard.
    pub const MOVED_HERE: Self = Self(2);
    /// The record deletes the slot's keys, because another shard has them now.
    pub const MOVED_AWAY: Self = Self(3);
    /// How many numbers there are for clients.
    pub const CLIENTS: usize = 124;

    /// The writer number for the client index `index`, which must be below [`Self::CLIENTS`].
    pub fn for_client(index: usize) -> Self {
        debug_assert!(index < Self::CLIENTS);
        Self(Self::MOVED_AWAY.0 + 1 + index as u8)
    }

    /// The writer of this record.
    pub fn of(header: &RecordHeader) -> Self {
        Self::of_flags(header.flags)
    }

    /// The writer of a record with these flags.
    pub fn of_flags(flags: u8) -> Self {
        Self(flags >> 1)
    }

    /// Whether the record was made by a slot migration.
    pub fn is_migration(self) -> bool {
        (Self::MOVING.0..=Self::MOVED_AWAY.0).contains(&self.0)
    }

    /// The number, shifted to its position in a record's flags.
    pub(crate) fn flags(self) -> u8 {
        self.0 << 1
    }
}

/// A client that has written records.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Writer {
    /// Its IP address.
    pub address: String,
    /// Its user.
    pub user: String,
    /// The name set with CLIENT SETNAME; may be empty.
    pub name: String,
}

impl Writer {
    /// The key under which the note that identifies this writer is logged.
    pub fn note_key(&self) -> Vec<u8> {
        let short = |name: &str| name.chars().take(NAME_CHARACTERS_MAX).collect::<String>();
        format!("{NOTE}{} {} {}", self.address, short(&self.user), short(&self.name)).into_bytes()
    }

    fn from_note(mutation: &Mutation<'_>) -> Option<Self> {
        let Mutation::Delete { key, .. } = mutation else { return None };
        let text = String::from_utf8_lossy(key.strip_prefix(NOTE.as_bytes())?);
        let mut words = text.splitn(3, ' ').map(str::to_owned);
        Some(Self { address: words.next()?, user: words.next()?, name: words.next()? })
    }
}

/// `name (user at address)`. Control characters are escaped, because clients choose these names.
impl fmt::Display for Writer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.name.as_str() {
            "" => write!(f, "{} at {}", self.user.escape_debug(), self.address),
            name => write!(f, "{} ({} at {})", name.escape_debug(), self.user.escape_debug(), self.address),
        }
    }
}

/// The mutation that logs a writer's note or a session note with this key.
pub(crate) fn note(key: &[u8]) -> Mutation<'_> {
    Mutation::Delete { key: key.into(), reason: DeleteReason::Command }
}

/// The contents of a record.
#[derive(Default, Debug)]
pub struct Changes<'r> {
    /// The record's mutations, each with its database. Writers' notes, session notes and the marks of moved
    /// values are left out.
    pub mutations: Vec<(DatabaseId, Mutation<'r>)>,
    /// The client that wrote the record, if that is known.
    pub writer: Option<Arc<Writer>>,
    /// The mutations that are [session notes](super::session_notes).
    pub session_notes: Vec<Mutation<'r>>,
}

/// Reads the records of one log in order, and keeps track of which client wrote each record.
pub struct ChangeReader {
    writers: [Option<Arc<Writer>>; 128],
    joiner: Joiner,
    /// The end of the last record that was understood.
    end: Option<Lsn>,
    /// The body that was joined from fragments, if the last record contained the final fragment.
    joined: Vec<u8>,
}

impl Default for ChangeReader {
    fn default() -> Self {
        Self { writers: [const { None }; 128], joiner: Joiner::default(), end: None, joined: Vec::new() }
    }
}

impl ChangeReader {
    /// Reads the next record. A mutation that is split into fragments is reported with the record that
    /// contains its last fragment.
    ///
    /// # Errors
    /// When its body cannot be read.
    pub fn read<'r>(&'r mut self, record: &RecordView<'r>) -> Result<Changes<'r>, DecodeError> {
        if record.header.kind != RecordKind::Mutations {
            return Ok(Changes::default());
        }
        self.joined = Vec::new();
        let follows = self.end == Some(record.lsn);
        if !follows {
            self.joiner = Joiner::default();
        }
        let body = match self.joiner.join(record.body) {
            Ok(Cow::Borrowed(body)) => body,
            Ok(Cow::Owned(body)) => {
                self.joined = body;
                &self.joined
            }
            Err(error) if follows => return Err(error),
            // Reading began after the first fragment of this mutation, so skip the mutation, like all other
            // changes from before that point.
            Err(_) => return Ok(Changes::default()),
        };
        self.end = Some(record.end());
        let known = &mut self.writers[usize::from(WriterNumber::of(&record.header).0)];
        let (mut mutations, mut database) = (Vec::new(), DatabaseId::ZERO);
        let mut session_notes = Vec::new();
        decode_body(body, |mutation| match mutation {
            Mutation::Database { database: next } => database = next,
            _ if is_session_note(database, &mutation) => session_notes.push(mutation),
            _ if Mark::of(database, &mutation).is_some() => {}
            _ => match (database == DatabaseId::SYSTEM).then(|| Writer::from_note(&mutation)).flatten() {
                Some(writer) => *known = Some(Arc::new(writer)),
                None => mutations.push((database, mutation)),
            },
        })?;
        Ok(Changes { mutations, writer: known.clone(), session_notes })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn notes_and_numbers_are_those_of_version_1() {
        let writer = Writer { address: "::1".into(), user: "shop".into(), name: "cron\u{1b}".into() };
        let key = writer.note_key();
        assert_eq!(key, b":writer ::1 shop cron\x1b");
        assert_eq!(writer.to_string(), r"cron\u{1b} (shop at ::1)");
        assert_eq!(Writer::from_note(&note(&key)), Some(writer));
        let last = WriterNumber::for_client(WriterNumber::CLIENTS - 1);
        assert_eq!(
            [WriterNumber::MOVED_AWAY, WriterNumber::for_client(0), last].map(WriterNumber::flags),
            [6, 8, 254]
        );
    }
}
