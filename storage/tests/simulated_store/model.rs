//! The changes that were made to a store, and the comparison with what it contains. A checkpoint and the rest
//! of the log must give the same data as applying all changes.

use std::borrow::Borrow;
use std::collections::BTreeSet;

use holdfast_ids::{Lsn, SlotId};
use holdfast_storage::mutation::{DeleteReason, Expiry, ListEnd, Mutation, SmallList};
use holdfast_storage::slots::{Scratch, Slots};
use holdfast_storage::store::Store;

/// A change, and the LSN at which its record ends.
pub struct Change {
    pub end: Lsn,
    pub mutation: Mutation<'static>,
}

/// Makes a random change. Returns `None` when it had no effect, or when the log has failed (a real node would
/// stop serving).
pub fn make_change(store: &Store, rng: &mut fastrand::Rng) -> Option<Change> {
    let key = format!("key{}", rng.u32(..24)).into_bytes();
    let value: Vec<u8> = (0..rng.usize(..700)).map(|_| rng.u8(..)).collect();
    let is_list = key.len() == 4;
    let mutation = match rng.u32(..8) {
        0 => Mutation::Delete { key: key.into(), reason: DeleteReason::Command },
        // This is not idempotent, so that a record that is applied twice is noticed.
        _ if is_list => Mutation::ListPush {
            key: key.into(),
            end: ListEnd::Right,
            values: SmallList::of(vec![value.into()]),
        },
        _ => Mutation::SetString { key: key.into(), value: value.into(), expiry: Expiry::Clear },
    };
    let mut scratch = Scratch::default();
    let mut slots = store.lock(&[slot_of(&mutation)], 1, &mut scratch);
    slots.mutate(&mutation).unwrap();
    let has_changes = slots.has_changes();
    let end = slots.commit().ok()?;
    has_changes.then_some(Change { end, mutation })
}

/// Checks that the store contains what these changes give.
///
/// # Errors
/// When it contains something else; the text says what.
pub fn compare(store: &Store, changes: &[impl Borrow<Change>]) -> Result<(), String> {
    let replayed = Slots::default();
    let mut used = BTreeSet::new();
    for Change { mutation, .. } in changes.iter().map(Borrow::borrow) {
        let slot = slot_of(mutation);
        used.insert(slot);
        let applied = replayed.with(slot, |slot| slot.load(mutation));
        applied.map_err(|error| format!("the model is wrong: {error}"))?;
    }
    let (found, expected) = (store.slots().key_count(), replayed.key_count());
    if found != expected {
        return Err(format!("{found} keys, and {expected} were made"));
    }
    let digest = |slot: SlotId| replayed.with(slot, |slot| slot.digest());
    match used.into_iter().find(|slot| store.slot_digest(*slot) != digest(*slot)) {
        Some(slot) => Err(format!("{slot:?} holds something else than was written")),
        None => Ok(()),
    }
}

fn slot_of(mutation: &Mutation<'_>) -> SlotId {
    match mutation {
        Mutation::Delete { key, .. } | Mutation::ListPush { key, .. } | Mutation::SetString { key, .. } => {
            SlotId::from_key(key)
        }
        other => unreachable!("not made here: {other:?}"),
    }
}
