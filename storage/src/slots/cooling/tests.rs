//! Tests of whole values that become cold.

use std::sync::Arc;

use holdfast_ids::{DatabaseId, Lsn, SlotSequence};

use super::*;
use crate::mutation::{Expiry, ListEnd, Mutation, SmallList};
use crate::platform::files::faults;
use crate::slots::{ColdPass, Scratch};
use crate::store::Store;
use crate::store::testing::{open, set};
use crate::types::cold::Cooling;
use crate::types::cold::testing::{ON, cool};
use crate::types::{StringRef, ValueRef, value_format};

const LIMIT: u64 = 2_000_000;

fn text(number: usize) -> String {
    format!("{number:01000}")
}

/// A store whose keys may take [`LIMIT`], and the directories of its cold files and of its log.
fn limited() -> (Arc<Store>, [tempfile::TempDir; 2]) {
    let directories = [cool(ON), tempfile::tempdir().unwrap()];
    let store = open(directories[1].path());
    limit_keys(&store, LIMIT);
    (store, directories)
}

/// Makes writers keep the keys and values to about this many bytes.
fn limit_keys(store: &Store, bytes: u64) {
    cold::store().set_memory_limit((store.slots().own_bytes() + bytes - 200_000) / 7 * 8);
}

fn used_bytes(store: &Store) -> u64 {
    store.slots().limited_bytes() - store.slots().own_bytes()
}

/// Sets 6 MB of keys.
fn fill(store: &Store, prefix: &str) {
    (0..6000).for_each(|number| _ = set(store, &format!("{prefix}{number}"), &text(number)));
}

fn has_text(store: &Store, prefix: &str, number: usize) -> bool {
    let key = format!("{prefix}{number}");
    store.slots().with(SlotId::from_key(key.as_bytes()), |slot| {
        let value = slot.keyspace(DatabaseId::ZERO).get(key.as_bytes(), 0);
        matches!(value, Some(ValueRef::String(StringRef::Bytes(found))) if found == text(number).as_bytes())
    })
}

fn run_pass(store: &Store) {
    let mut pass = ColdPass::default();
    while !pass.step(store.slots()) {}
}

#[test]
fn writers_and_readers_keep_to_the_limit_without_a_background_thread() {
    for prefix in ["key", "{tag}"] {
        let (store, _directories) = limited();
        fill(&store, prefix);
        assert!(used_bytes(&store) < LIMIT && store.slots().data_bytes() > 6_000_000);
        for _ in 0..2 {
            assert!((0..6000).all(|number| has_text(&store, prefix, number)));
            assert!(used_bytes(&store) < LIMIT);
        }
        drop(store);
        // A value that was only read is not written again.
        assert!(cold::store().counters.written_bytes.swap(0, Relaxed) < 6_100_000);
        assert_eq!((cold::store().cached_bytes(), cold::store().data_bytes()), (0, 0));
    }
}

#[test]
fn one_transaction_can_write_more_than_fits_into_memory_and_its_growth_is_still_known() {
    let (store, _directories) = limited();
    let (slot, mut scratch) = (SlotId::from_key(b"{tag}"), Scratch::default());
    let mut data = store.lock(&[slot], 1, &mut scratch);
    for number in 0..6000 {
        let (key, value) = (format!("{{tag}}{number}").into_bytes().into(), text(number).into_bytes().into());
        data.mutate(&Mutation::SetString { key, value, expiry: Expiry::Clear }).unwrap();
        data.count_memory([slot].into_iter());
        assert!(used_bytes(&store) < LIMIT);
    }
    assert!(store.slots().data_bytes().abs_diff(data.uncommitted_growth_bytes() as u64) < 100);
    assert_eq!(cold::thread_growth_bytes(), 0);
    data.commit().unwrap();
}

#[test]
fn a_slot_that_is_being_loaded_cools_its_own_values() {
    let _directory = cool(ON);
    cold::store().set_memory_limit(LIMIT);
    let (mut slot, mut bytes) = (Slot::default(), Vec::new());
    slot.begin_load(SlotSequence(1), Lsn::ZERO);
    for number in 0..20_000 {
        let (key, value) = (number.to_string(), text(number));
        if number < 10_000 {
            bytes.clear();
            value_format::encode(ValueRef::String(StringRef::Bytes(value.as_bytes())), &mut bytes);
            slot.load_entry(DatabaseId::ZERO, key.as_bytes(), &bytes, None, false).unwrap();
        } else {
            let (key, value) = (key.as_bytes().into(), value.as_bytes().into());
            slot.replay_mutation(
                DatabaseId::ZERO,
                &Mutation::SetString { key, value, expiry: Expiry::Clear },
            )
            .unwrap();
        }
        assert!(slot.memory_bytes() < 2_500_000);
    }
}

#[test]
fn the_background_work_spares_what_is_in_use_and_rests_when_nothing_can_cool() {
    let (store, _directories) = limited();
    cold::store().set_memory_limit(u64::MAX);
    fill(&store, "key");
    let is_cold = |number: usize| {
        let key = format!("key{number}").into_bytes();
        let find =
            |slot: &mut Slot| slot.keyspace(DatabaseId::ZERO).find(&key, 0).unwrap().unread_bytes() > 0;
        store.slots().with(SlotId::from_key(&key), find)
    };
    for number in 0..6000 {
        let key = format!("key{number}").into_bytes();
        let idle_s = if number < 100 { 10 } else { 1000 };
        store.slots().with(SlotId::from_key(&key), |slot| {
            slot.keyspace(DatabaseId::ZERO).set_idle_seconds(&key, idle_s)
        });
    }
    store.slots().clock_hand.lock().round.spared_s = 500;
    // The memory is above the mark for the background work, but not yet short.
    cold::store().set_memory_limit(store.slots().limited_bytes() / 6 * 7);
    let mut background = BackgroundCooling::default();
    while background.step(store.slots()) {}
    assert!(store.slots().limited_bytes() < cold::store().memory_limit() / 4 * 3);
    assert!(!(0..100).any(is_cold));
    // The keys alone take more than this.
    cold::store().set_memory_limit(100_000);
    assert!((0..1_000_000).any(|_| !background.step(store.slots())));
    assert!((0..6000).all(is_cold));
}

#[test]
fn a_pass_measures_what_cannot_cool_empties_sparse_files_and_warms_all_values_again() {
    let (store, _directories) = limited();
    let counters = &cold::store().counters;
    fill(&store, "key");
    // Only every tenth value of the first files stays.
    for _ in 0..2 {
        (0..6000)
            .filter(|number| number % 10 != 0)
            .for_each(|it| _ = set(&store, &format!("key{it}"), &text(it)));
    }
    let (digest, data_bytes) = (store.digest(), store.slots().data_bytes());
    cold::store().retire_older(u64::MAX);
    run_pass(&store);
    assert!(counters.file_bytes.load(Relaxed) < 6_100_000);
    assert!((400_000..1_100_000).contains(&counters.fixed_bytes.load(Relaxed)));
    cold::store().set_cooling(Cooling::Off);
    run_pass(&store);
    assert_eq!((counters.files.load(Relaxed), cold::store().data_bytes(), store.digest()), (0, 0, digest));
    assert!(store.slots().data_bytes().abs_diff(data_bytes) < data_bytes / 10);
}

#[test]
fn a_large_value_in_use_is_not_read_again_and_again_even_if_memory_stays_short() {
    let (store, _directories) = limited();
    cold::store().set_memory_limit(1);
    let (slot, mut scratch) = (SlotId::from_key(b"queue"), Scratch::default());
    for number in 0..900 {
        let mut data = store.lock(&[slot], 1, &mut scratch);
        let values = SmallList::one(text(number).into_bytes().into());
        data.touch(b"queue");
        data.mutate(&Mutation::ListPush { key: b"queue".into(), end: ListEnd::Left, values }).unwrap();
        data.commit().unwrap();
    }
    set(&store, "key0", &text(0).repeat(100));
    (0..100).for_each(|_| _ = has_text(&store, "key", 0));
    assert!(cold::store().counters.reads.load(Relaxed) < 20);
}

#[test]
fn values_stay_in_memory_while_the_disk_is_full() {
    let (store, directories) = limited();
    faults::fail(directories[0].path(), faults::Operation::Write, libc::ENOSPC);
    fill(&store, "key");
    assert!(cold::store().data_bytes() == 0 && cold::store().counters.is_failing.load(Relaxed));
    assert!((0..6000).all(|number| has_text(&store, "key", number)));
    faults::clear(directories[0].path());
}

#[test]
fn a_change_that_fails_on_a_cold_value_is_still_accounted_for() {
    let (mut slot, _directory) = (Slot::default(), cool(ON));
    let (key, value) = (|| b"k"[..].into(), vec![b'v'; 1000].into());
    slot.replay_mutation(DatabaseId::ZERO, &Mutation::SetString { key: key(), value, expiry: Expiry::Clear })
        .unwrap();
    InSlot::default().step(&mut slot, 0);
    assert!(cold::store().data_bytes() > 0);
    let push = Mutation::ListPush { key: key(), end: ListEnd::Left, values: SmallList::one(key()) };
    assert!(slot.replay_mutation(DatabaseId::ZERO, &push).is_err());
    assert!(cold::store().data_bytes() == 0 && slot.memory_bytes() > 1000);
}

#[test]
fn a_copy_has_the_old_values_although_they_cool_and_change_meanwhile() {
    let (mut slot, _directory) = (Slot::default(), cool(ON));
    let push = |slot: &mut Slot, number: usize, count: usize| {
        let (key, values) = (
            number.to_string().into_bytes().into(),
            (0..count).map(|it| text(it).into_bytes().into()).collect(),
        );
        slot.replay_mutation(DatabaseId::ZERO, &Mutation::ListPush { key, end: ListEnd::Left, values })
            .unwrap();
    };
    let cool_all = |slot: &mut Slot| {
        let mut position = InSlot::default();
        while !position.step(slot, 0).is_through {}
    };
    // Small and large lists, of which some are cold when the copy begins, and some are warm.
    (0..10).for_each(|number| push(&mut slot, number, [3, 300][number % 2]));
    cool_all(&mut slot);
    (10..20).for_each(|number| push(&mut slot, number, [3, 300][number % 2]));
    let (digest, copy, mut loaded) = (slot.digest(), slot.begin_copy(), Slot::default());
    for step in 0.. {
        let stepped = slot.copy_more(copy, 20_000, &mut |database, key, expiry_ms, value, is_more| {
            loaded.load_entry(database, key, &value, expiry_ms, is_more).unwrap();
        });
        if stepped.unwrap().is_done {
            break;
        }
        (0..20).filter(|number| number % 3 == step % 3).for_each(|number| push(&mut slot, number, 5));
        cool_all(&mut slot);
    }
    assert_eq!(loaded.digest(), digest);
}
