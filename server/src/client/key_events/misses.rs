//! Decides which lookups of missing keys are `keymiss` events: lookups by read commands, and by writes that
//! read a key's value. A key that a command only changes or replaces causes no event.

use foldhash::HashSet;
use holdfast_protocol::command_table::arguments::is;
use holdfast_protocol::command_table::{CommandId, Flag, keys};
use holdfast_protocol::resp::Arguments;

/// The missing keys that one command reports.
#[derive(Default)]
pub(super) enum Misses {
    #[default]
    Unreported,
    /// Each lookup.
    All,
    /// Each key is reported once. The set holds the keys to skip: the destination, and keys that were already
    /// reported. A write may look a key up again when it changes the key.
    Except(HashSet<Box<[u8]>>),
}

impl Misses {
    pub(super) fn of(id: CommandId, request: Arguments<'_>) -> Self {
        use CommandId as Id;
        let indexes = || keys::key_indexes(id, request);
        let destination = match id {
            _ if id.spec().has(Flag::Readonly) => return Self::All,
            Id::Getset | Id::Getdel | Id::Getex | Id::Hgetex | Id::Pfmerge => None,
            Id::Xreadgroup | Id::Xack | Id::Xackdel | Id::Xclaim | Id::Xautoclaim => None,
            Id::Set if request.iter().skip(3).any(|word| is(word, "GET")) => None,
            Id::Delex if request.len() > 2 => None,
            Id::Bitfield if keys::bitfield_only_reads(request) => None,
            Id::Copy | Id::Sort | Id::Georadius | Id::Georadiusbymember => indexes().nth(1),
            _ if id == Id::Bitop || id.spec().name.ends_with("store") && id != Id::Restore => {
                indexes().next()
            }
            _ => return Self::Unreported,
        };
        let is_no_source = |&at: &usize| indexes().all(|index| index == at || request[index] != request[at]);
        Self::Except(destination.filter(is_no_source).map(|at| request[at].into()).into_iter().collect())
    }

    /// Notes that the command has not found the key. Returns whether that is an event.
    pub(super) fn note(&mut self, key: &[u8]) -> bool {
        match self {
            Self::Unreported => false,
            Self::All => true,
            Self::Except(keys) => keys.insert(key.into()),
        }
    }
}
