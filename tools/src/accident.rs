//! The arguments with which `holdfast wal diff` identifies an accident (an unwanted flush or deletion) for
//! `holdfast undo`. The arguments name positions in the log, so they do not depend on a clock. They need no
//! quoting in a shell.

use std::fmt;
use std::ops::Range;
use std::str::FromStr;

use clap::ValueEnum;
use holdfast_archive::names::TimelineId;
use holdfast_ids::{DatabaseId, Lsn};
use holdfast_server::acl::lines::STORED_KEY;
use holdfast_storage::is_note;
use holdfast_storage::mutation::{DeleteReason, Mutation};
use holdfast_storage::slots::writers::Writer;

use crate::archives::short;

/// The kind of change that removed data.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub enum Kind {
    /// FLUSHALL or FLUSHDB
    Flush,
    /// DEL, UNLINK and the like, by one writer
    Deletions,
    /// FUNCTION DELETE or FUNCTION FLUSH
    Functions,
}

impl Kind {
    /// The kind of removal that this mutation is; `None` unless it is a client's removal of data.
    pub fn of(database: DatabaseId, mutation: &Mutation<'_>) -> Option<Self> {
        match mutation {
            Mutation::FlushSlot if database.is_selectable() || database == DatabaseId::INDEXES => {
                Some(Self::Flush)
            }
            Mutation::Delete { reason: DeleteReason::Command, key } => match database {
                DatabaseId::SYSTEM => (!is_note(key) && **key != *STORED_KEY).then_some(Self::Functions),
                _ => database.is_selectable().then_some(Self::Deletions),
            },
            _ => None,
        }
    }
}

/// A range of one shard's records: `SHARD/TIMELINE:FROM-END`.
#[derive(Clone, Debug)]
pub struct Place {
    /// A prefix of the shard's id.
    shard: String,
    timeline: u64,
    /// Where the records begin and end.
    pub lsns: Range<Lsn>,
}

impl Place {
    /// Names the records with these LSNs in this timeline of the archive.
    pub fn new(timeline: TimelineId, lsns: Range<Lsn>) -> Self {
        Self { shard: short(timeline.shard), timeline: timeline.number, lsns }
    }

    /// Whether the records are in this timeline.
    pub fn is_in(&self, timeline: TimelineId) -> bool {
        self.timeline == timeline.number && timeline.shard.to_string().starts_with(&self.shard)
    }
}

impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}:{}-{}", self.shard, self.timeline, self.lsns.start.0, self.lsns.end.0)
    }
}

impl FromStr for Place {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let read = || {
            let [shard, timeline, from, end] = text.split(['/', ':', '-']).collect::<Vec<_>>()[..] else {
                return None;
            };
            let lsns = Lsn(from.parse().ok()?)..Lsn(end.parse().ok()?);
            let place = Self { shard: shard.to_owned(), timeline: timeline.parse().ok()?, lsns };
            (shard.len() >= 8 && !place.lsns.is_empty()).then_some(place)
        };
        read().ok_or("a log range must have the form SHARD/TIMELINE:FROM-END. Copy the command that `holdfast wal diff` prints")
    }
}

/// Formats the client that made a write as one shell word: `name/user@address`, or `unknown`. Special
/// characters are percent-encoded, for example `%20` for a space.
pub fn writer_word(writer: Option<&Writer>) -> String {
    let Some(Writer { address, user, name }) = writer else { return "unknown".to_owned() };
    let escaped = |text: &str| -> String {
        let letter = |(at, byte): (usize, u8)| match byte {
            // A leading `-` would make the argument an option.
            b'-' if at > 0 => "-".to_owned(),
            _ if byte.is_ascii_alphanumeric() || b"_.:".contains(&byte) => char::from(byte).to_string(),
            _ => format!("%{byte:02x}"),
        };
        text.bytes().enumerate().map(letter).collect()
    };
    let name = if name.is_empty() { String::new() } else { escaped(name) + "/" };
    format!("{name}{}@{}", escaped(user), escaped(address))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_cannot_put_shell_words_into_the_line_by_its_name() {
        let writer = Writer { address: "::1".into(), user: "a/b@c".into(), name: "-x;$(rm)'".into() };
        assert_eq!(writer_word(Some(&writer)), "%2dx%3b%24%28rm%29%27/a%2fb%40c@::1");
    }
}
