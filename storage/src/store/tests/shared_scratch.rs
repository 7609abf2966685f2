//! Tests of commands that run one after the other in the memory that their worker keeps for them.

use std::sync::Arc;

use holdfast_ids::{DatabaseId, SlotId};

use crate::mutation::{Expiry, Mutation};
use crate::slots::testing::Client;
use crate::slots::{DatabaseKey, LockedSlots, MigrationPhase, NotHeld, QueuedClientRef, Scratch};
use crate::store::testing::open;

fn set(slots: &mut LockedSlots<'_>, key: &str) {
    let (key, value) = (key.as_bytes().into(), b"value".as_slice().into());
    slots.mutate(&Mutation::SetString { key, value, expiry: Expiry::Clear }).unwrap();
}

#[test]
fn a_script_that_locks_slots_in_any_order_logs_each_change_for_its_own_slot() {
    let temp = tempfile::tempdir().unwrap();
    let (store, mut scratch, mut rng) = (open(temp.path()), Scratch::default(), fastrand::Rng::with_seed(1));
    // Some commands lock more slots than a worker keeps memory for, and the next ones lock few again.
    for count in [3, 200, 1, 100, 2] {
        let mut slots = store.lock_for_script(&[], 1, &mut scratch);
        for number in 0..count {
            let key = format!("key {}", rng.u32(..));
            assert!(slots.hold(SlotId::from_key(key.as_bytes())));
            if number % 3 != 1 {
                set(&mut slots, &key);
            }
        }
        let end = slots.commit().unwrap();
        store.log().write_up_to(end).unwrap();
    }
    let digest = store.digest();
    drop(store);
    assert_eq!(open(temp.path()).digest(), digest);
}

#[test]
fn a_command_gets_a_second_slot_unless_a_script_may_be_waiting_for_its_first() {
    let temp = tempfile::tempdir().unwrap();
    let (store, mut scratch, mut of_script) = (open(temp.path()), Scratch::default(), Scratch::default());
    let [one, other] = ["one", "other"].map(|key| SlotId::from_key(key.as_bytes()));
    let mut slots = store.lock(&[one], 1, &mut scratch);
    let script = store.lock_for_script(&[], 1, &mut of_script);
    assert_eq!(slots.hold_if(other, || true), Err(NotHeld::Busy));
    drop(script);
    assert_eq!(slots.hold_if(other, || false), Err(NotHeld::NotServed));
    assert!(!slots.holds(other) && slots.hold(other) && slots.holds(other));
    // A command that has changed something cannot be run again, so it cannot wait for a migrating slot.
    let third = SlotId::from_key(b"third");
    store.slots().set_migration_phase(third, MigrationPhase::Leaving);
    set(&mut slots, "one");
    assert_eq!(slots.hold_if(third, || true), Err(NotHeld::Busy));
    assert!(slots.may_change());
    slots.commit().unwrap();
}

#[test]
fn a_key_with_a_blocked_client_is_reported_only_to_the_command_that_has_changed_it() {
    let temp = tempfile::tempdir().unwrap();
    let (store, mut scratch) = (open(temp.path()), Scratch::default());
    let client: QueuedClientRef = Arc::new(Client::default());
    let mut slots = store.lock(&[SlotId::from_key(b"a")], 1, &mut scratch);
    slots.enqueue_client(b"a", 1, &client);
    slots.commit().unwrap();
    let a: Box<[u8]> = b"a".as_slice().into();
    // The first command does not ask which keys it has changed, like a command that serves no blocked
    // clients.
    for (key, asks, reported) in [
        ("a", false, None),
        ("b", true, None),
        ("a", true, Some(DatabaseKey { database: DatabaseId::ZERO, key: a })),
    ] {
        let mut slots = store.lock(&[SlotId::from_key(key.as_bytes())], 1, &mut scratch);
        set(&mut slots, key);
        if asks {
            assert_eq!(slots.take_changed_key(), reported, "{key}");
        }
        slots.commit().unwrap();
    }
}
