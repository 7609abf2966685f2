//! FORMAT: the notes that a slot has while it migrates between shards, and afterwards. A note is a string in
//! [`DatabaseId::SYSTEM`], with a name that no function library can have. So notes are in the log, on the
//! replicas and in the snapshots, and a successor of the master can continue a migration.
//!
//! ```text
//! :moving   "out " shard        the slot is migrating to that shard; its keys here are deleted when that shard owns it
//!           "in " shard         some of its data have come from that shard; they are deleted unless the rest comes
//!           "whole " shard      all of its data but the latest writes have come from that shard; they are deleted if it stays there
//! :ordered  shard               a client was told that the slot will migrate to that shard: a queued migration
//! :tokens   integer, as text    added to this shard's own numbers, so that fencing tokens exceed those of earlier shards
//!           integer " " ms      the same, and the highest `TokenBase::clock_ms` with which the slot has given a token
//! :arrival  integer, as text    only in the log, with "whole": the slot's next fencing token at that shard
//! :filling  text                only in slot 0: the node is the target of an import from this source; no slot migrates
//!           TAB sentence        the same, for a standby or its source: why the node takes no writes
//! :scripts  a hash              only in slot 0: the texts of SCRIPT LOAD, by their SHA1 in hexadecimal digits
//! :scripts-evaluated  a hash    only in slot 0: likewise, the texts that clients of a replica set have sent with EVAL
//! :scripts-published  0         only in slot 0: written by a script that has only published, so that it gets a session note
//! :scripts-flushed  integer     only in slot 0: a random number, new with each SCRIPT FLUSH
//! ```
//!
//! [`DatabaseId::SYSTEM`]: holdfast_ids::DatabaseId::SYSTEM

use holdfast_ids::{ShardId, SlotSequence, TokenBase};

use crate::keyspace::Keyspace;
use crate::mutation::{Expiry, Mutation};
use crate::platform::sabotage::{self, Switch};
use crate::types::ValueRef;

/// Key of the note that the slot is migrating between two shards.
pub const MOVING: &[u8] = b":moving";
/// Key of the note for a queued migration of the slot.
pub const QUEUED: &[u8] = b":ordered";
/// Key of the number that is added to the slot's fencing tokens.
pub(crate) const TOKENS: &[u8] = b":tokens";
/// Key of a note that exists only in the log, because one record both sets and deletes it. A standby uses
/// this note to learn the order of a slot's migrations.
pub(crate) const ARRIVAL_TOKEN: &[u8] = b":arrival";

/// Key of the note that the node is an import target (`server/src/follow/import.rs`). No slot migrates
/// meanwhile.
pub const IMPORT_NOTE: &[u8] = b":filling";
/// The first character of an [`IMPORT_NOTE`] that `standby::steps` has written. The name of an import's
/// source never contains this character.
pub const STANDBY_MARK: char = '\t';

/// Key of the hash with the scripts of SCRIPT LOAD (`server/src/scripting/stored.rs`).
pub const SCRIPTS: &[u8] = b":scripts";
/// Key of the hash with the scripts that clients of `service-port` have sent with EVAL.
pub const SCRIPTS_EVALUATED: &[u8] = b":scripts-evaluated";
/// Key that a script writes if it has published a message, and would otherwise leave no record.
pub const SCRIPTS_PUBLISHED: &[u8] = b":scripts-published";
/// Key of the number that changes with each SCRIPT FLUSH.
pub const SCRIPTS_FLUSHED: &[u8] = b":scripts-flushed";

/// Key prefix of the notes about the shard's psync replicas (`server/src/psync/replicas.rs`).
pub const PSYNC_NOTE: &str = ":follower ";

/// The value of the note [`MOVING`]. A shard's id is written as its 40 digits.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum MigrationNote {
    /// The slot is migrating to the given shard.
    Out(ShardId),
    /// The slot is arriving from the given shard, and some of its data is on this node.
    In(ShardId),
    /// The slot is arriving from the given shard, and all of its data is on this node, except for the latest
    /// writes.
    Whole(ShardId),
}

impl MigrationNote {
    /// The text of the note.
    pub(crate) fn text(self) -> String {
        match self {
            Self::Out(shard) => format!("out {shard}"),
            Self::In(shard) => format!("in {shard}"),
            Self::Whole(shard) => format!("whole {shard}"),
        }
    }

    /// Reads the note [`MOVING`]. `None` when the slot is not migrating, or the note cannot be read.
    pub fn of(notes: &Keyspace) -> Option<Self> {
        let Some(ValueRef::String(text)) = notes.peek(MOVING, 0) else { return None };
        Self::parse(text.bytes(&mut itoa::Buffer::new()))
    }

    /// Reads what [`Self::text`] has returned.
    pub(crate) fn parse(text: &[u8]) -> Option<Self> {
        let (kind, shard) = std::str::from_utf8(text).ok()?.split_once(' ')?;
        let shard = shard.parse().ok()?;
        match kind {
            "out" => Some(Self::Out(shard)),
            "in" => Some(Self::In(shard)),
            "whole" => Some(Self::Whole(shard)),
            _ => None,
        }
    }
}

/// Reads the note [`QUEUED`]: the shard to which the slot is to migrate.
pub(crate) fn queued_to(notes: &Keyspace) -> Option<ShardId> {
    let Some(ValueRef::String(text)) = notes.peek(QUEUED, 0) else { return None };
    std::str::from_utf8(text.bytes(&mut itoa::Buffer::new())).ok()?.parse().ok()
}

/// Whether this key of [`holdfast_ids::DatabaseId::SYSTEM`] is a note about a slot's migration, not a
/// function library.
pub fn is_note(key: &[u8]) -> bool {
    key.starts_with(b":")
}

/// The value of the note [`TOKENS`].
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(crate) struct TokenNote {
    offset: i64,
    /// The clock value that the tokens are based on. It is stored in the note because a node outside a
    /// cluster keeps it nowhere else, and the node's clock may be set back.
    clock_ms: u64,
}

impl TokenNote {
    /// Reads the note among `notes`, the slot's keys in [`holdfast_ids::DatabaseId::SYSTEM`].
    pub(crate) fn of(notes: &Keyspace) -> Self {
        let Some(ValueRef::String(text)) = notes.peek(TOKENS, 0) else { return Self::default() };
        let mut digits = itoa::Buffer::new();
        let text = std::str::from_utf8(text.bytes(&mut digits)).unwrap_or_default();
        let (offset, clock_ms) = text.split_once(' ').unwrap_or((text, "0"));
        Self { offset: offset.parse().unwrap_or(0), clock_ms: clock_ms.parse().unwrap_or(0) }
    }

    /// The fencing token for the slot's next record, given that its newest record has the sequence `newest`.
    pub(crate) fn next_token(self, newest: SlotSequence, base: TokenBase) -> i64 {
        let base = if sabotage::is_on(Switch::TokensUnsafe) { 0 } else { base.at(self.clock_ms).value() };
        base.saturating_add_unsigned(newest.next().0).saturating_add(self.offset)
    }

    /// Returns a note that makes all future fencing tokens exceed `given`, whatever any clock shows later.
    pub(crate) fn above(self, newest: SlotSequence, base: TokenBase, given: i64) -> Self {
        let missing = given.saturating_sub(self.next_token(newest, base)).saturating_add(1).max(0);
        Self { offset: self.offset.saturating_add(missing), clock_ms: self.clock_ms.max(base.clock_ms) }
    }

    /// The mutation that stores the note.
    pub(crate) fn mutation(self) -> Mutation<'static> {
        let value = format!("{} {}", self.offset, self.clock_ms).into_bytes().into();
        Mutation::SetString { key: TOKENS.into(), value, expiry: Expiry::Clear }
    }
}

#[cfg(test)]
mod tests {
    use holdfast_ids::Epoch;
    use holdfast_test_support::samples;

    use super::*;
    use crate::apply::apply;

    #[test]
    fn notes_have_the_texts_of_the_samples() {
        let shard = ShardId([0xab; 20]);
        let notes = [MigrationNote::Out(shard), MigrationNote::In(shard), MigrationNote::Whole(shard)];
        let mut written = samples::of_each(&notes, |note| note.text().into_bytes());
        written.push(("key of the note".to_owned(), MOVING.to_vec()));
        written.push(("key of the tokens".to_owned(), TOKENS.to_vec()));
        written.push(("key of the order".to_owned(), QUEUED.to_vec()));
        samples::check("slot-notes", &written);
        for note in notes {
            let mut keys = Keyspace::default();
            let value = note.text().into_bytes().into();
            apply(&mut keys, &Mutation::SetString { key: MOVING.into(), value, expiry: Expiry::Clear })
                .unwrap();
            assert_eq!(MigrationNote::of(&keys), Some(note));
        }
    }

    #[test]
    fn tokens_grow_when_a_slot_comes_to_a_shard_of_an_older_epoch() {
        let (note, base) = (TokenNote::default(), |epoch| TokenBase::of(Epoch(epoch)));
        let given = note.next_token(SlotSequence(900), base(7));
        assert!(note.next_token(SlotSequence(3), base(2)) < given);
        let note = stored(note.above(SlotSequence(3), base(2), given));
        let next = note.next_token(SlotSequence(3), base(2));
        assert!(next > given);
        assert_eq!(note.above(SlotSequence(3), base(2), given), note);
        assert!(note.next_token(SlotSequence(4), base(2)) > next, "each record has a larger token");
        assert!(note.next_token(SlotSequence(0), base(3)) > next, "a loss of writes lowers no token");
    }

    #[test]
    fn tokens_grow_with_the_clock_and_do_not_fall_with_it() {
        let at = |day: u64| TokenBase::default().at(1_800_000_000_000 + day * 86_400_000);
        let note = stored(TokenNote::default().above(SlotSequence(900), at(5), 0));
        let given = note.next_token(SlotSequence(900), at(5));
        assert!(note.next_token(SlotSequence(901), at(1)) > given);
        assert!(TokenNote::default().next_token(SlotSequence(1), at(6)) > given, "of an older directory");
    }

    fn stored(note: TokenNote) -> TokenNote {
        let mut notes = Keyspace::default();
        apply(&mut notes, &note.mutation()).unwrap();
        TokenNote::of(&notes)
    }
}
