//! FORMAT: the notes that a slot has while it migrates between shards, and afterwards. A note is a string in
//! [`DatabaseId::SYSTEM`], with a name that no function library can have. So notes are in the log, on the
//! replicas and in the images, and a successor of the master can continue a migration.
//!
//! ```text
//! :moving   "out " shard        the slot is migrating to that shard; its keys here are deleted when that shard owns it
//!           "in " shard         some of its data have come from that shard; they are deleted unless the rest comes
//!           "whole " shard      all of its data but the latest writes have come from that shard; they are deleted if it stays there
//! :ordered  shard               a client was told that the slot will migrate to that shard: a queued migration
//! :tokens   integer, as text    added to this shard's own numbers, so that fencing tokens exceed those of earlier shards
//! :arrival  integer, as text    only in the log, with "whole": the slot's next fencing token at that shard
//! :filling  text                only in slot 0: the node is the target of an import from this source; no slot migrates
//!           TAB sentence        the same, for a standby or its source: why the node takes no writes
//! ```
//!
//! [`DatabaseId::SYSTEM`]: holdfast_ids::DatabaseId::SYSTEM

use holdfast_ids::{Epoch, ShardId, SlotSequence};

use crate::keyspace::Keyspace;
use crate::number::parse_i64;
use crate::platform::sabotage::{self, Switch};
use crate::types::ValueRef;

/// Key of the note that the slot is migrating between two shards.
pub const MOVING: &[u8] = b":moving";
/// Key of the note for a queued migration of the slot.
pub(crate) const QUEUED: &[u8] = b":ordered";
/// Key of the number that is added to the slot's fencing tokens.
pub(crate) const TOKENS: &[u8] = b":tokens";
/// Key that is set and deleted in one record, from which a standby learns the order of a slot's migrations.
pub(crate) const ARRIVAL_TOKEN: &[u8] = b":arrival";

/// Key of the note that the node is an import target (`server/src/request/import.rs`). No slot migrates
/// meanwhile.
pub const IMPORT_NOTE: &[u8] = b":filling";
/// Begins an [`IMPORT_NOTE`] that `standby::steps` has written. No source of an import has it in its name.
pub const STANDBY_MARK: char = '\t';

/// Key prefix of the notes about the shard's psync replicas (`server/src/psync/replicas.rs`).
pub const PSYNC_NOTE: &str = ":follower ";

/// The value of the note [`MOVING`]. A shard's id is written as its 40 digits.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum MigrationNote {
    /// The slot migrates to that shard.
    Out(ShardId),
    /// The slot comes from that shard; some of its data are here.
    In(ShardId),
    /// The slot comes from that shard; all of its data are here, except for the latest writes.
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

/// The fencing token for the slot's next record in this epoch. `notes` are the slot's keys in
/// [`holdfast_ids::DatabaseId::SYSTEM`].
pub(crate) fn next_token(notes: &Keyspace, newest: SlotSequence, epoch: Epoch) -> i64 {
    own_number(newest.next(), epoch).saturating_add(token_offset(notes))
}

/// The value that [`TOKENS`] needs so that the next token exceeds `given`; `None` when the next token already
/// does.
pub(crate) fn tokens_above(notes: &Keyspace, newest: SlotSequence, epoch: Epoch, given: i64) -> Option<i64> {
    let next = next_token(notes, newest, epoch);
    (next <= given).then(|| token_offset(notes).saturating_add(given - next).saturating_add(1))
}

/// The epoch in the upper bits, the record's sequence in the lower 32.
fn own_number(sequence: SlotSequence, epoch: Epoch) -> i64 {
    /// Exceeds the number of a slot's records that a failover can lose, so tokens of a new epoch are always
    /// greater.
    const LOST_MAX: i64 = 1 << 32;
    // A directory that was detached from its cluster counts its epochs in the upper 32 bits.
    let epoch = match epoch.0 {
        epoch @ ..=0xffff_ffff => epoch,
        epoch => epoch >> 32,
    };
    let epoch = if sabotage::is_on(Switch::TokensUnsafe) { 0 } else { epoch };
    (epoch as i64).saturating_mul(LOST_MAX).saturating_add_unsigned(sequence.0)
}

fn token_offset(notes: &Keyspace) -> i64 {
    match notes.peek(TOKENS, 0) {
        Some(ValueRef::String(text)) => parse_i64(text.bytes(&mut itoa::Buffer::new())).unwrap_or(0),
        _ => 0,
    }
}

#[cfg(test)]
mod tests {
    use holdfast_test_support::samples;

    use super::*;
    use crate::apply::apply;
    use crate::mutation::{Expiry, Mutation};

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
        let mut notes = Keyspace::default();
        let given = next_token(&notes, SlotSequence(900), Epoch(7));
        assert!(next_token(&notes, SlotSequence(3), Epoch(2)) < given);
        let value = tokens_above(&notes, SlotSequence(3), Epoch(2), given).unwrap();
        apply(&mut notes, &Mutation::SetInteger { key: TOKENS.into(), value }).unwrap();
        let next = next_token(&notes, SlotSequence(3), Epoch(2));
        assert!(next > given);
        assert_eq!(tokens_above(&notes, SlotSequence(3), Epoch(2), given), None);
        assert!(next_token(&notes, SlotSequence(4), Epoch(2)) > next, "each record has a larger token");
        assert!(next_token(&notes, SlotSequence(0), Epoch(3)) > next, "each new master gives larger tokens");
    }
}
