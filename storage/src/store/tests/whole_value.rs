//! Tests of values that move to another slot or database as a whole.

use holdfast_ids::{DatabaseId, SlotId};

use crate::log::Positions;
use crate::mutation::{ListEnd, Mutation, SmallList};
use crate::slots::{Refusal, Scratch};
use crate::store::testing::open;

const DATABASES: [DatabaseId; 2] = [DatabaseId::ZERO, DatabaseId(3)];
const KEYS: [&[u8]; 2] = [b"one", b"another"];

fn slots() -> Vec<SlotId> {
    let mut slots = KEYS.map(SlotId::from_key).to_vec();
    slots.sort_unstable();
    slots
}

/// The set is so large that a running copy of its slot takes ownership of it.
#[test]
fn a_moved_value_keeps_its_contents_expiry_and_last_use_and_replaces_another_also_after_a_restart() {
    for (here, there) in DATABASES.into_iter().flat_map(|here| DATABASES.map(|there| (here, there))) {
        for is_copied in [false, true] {
            let temp = tempfile::tempdir().unwrap();
            let store = open(temp.path());
            let mut scratch = Scratch::default();
            let (from, to) = (KEYS[0], KEYS[usize::from(here == there)]);
            let mut set = store.lock(&slots(), 1, &mut scratch);
            let names: Vec<String> = (0..20_000).map(|number| format!("member {number}")).collect();
            let members = names.iter().map(|name| name.as_bytes().into()).collect();
            for (database, key, members) in [(here, from, members), (there, to, SmallList::one(from.into()))]
            {
                set.select(database);
                set.mutate(&Mutation::SetAdd { key: key.into(), members }).unwrap();
            }
            set.select(here);
            set.mutate(&Mutation::ExpireAt { key: from.into(), at_ms: 1 << 40 }).unwrap();
            set.keyspace(from).set_idle_seconds(from, 1000);
            set.commit().unwrap();

            let source = SlotId::from_key(from);
            if is_copied {
                store.slots().with(source, |slot| {
                    let copy = slot.begin_copy();
                    slot.copy_more(copy, 1 << 20, &mut |_, _, _, _, _| {});
                });
            }
            let mut set = store.lock(&slots(), 1, &mut scratch);
            set.select(here);
            if here == there {
                set.rename(from, to).unwrap();
            } else {
                set.move_to_database(from, there).unwrap();
            }
            assert_eq!(set.uncommitted_record_bytes() > 100, here == there, "only a rename logs the value");
            assert!(set.get(from).is_none() && set.database() == here);
            set.select(there);
            assert_eq!(set.expiry_ms(to), Some(1 << 40));
            let is_same = set.keyspace(to).idle_seconds(to, 1).unwrap() >= 1000;
            assert!(is_same, "the entry was made anew");
            let end = set.commit().unwrap();
            store.log().write_up_to(end).unwrap();
            let digest = store.digest();
            drop(store);
            assert_eq!(open(temp.path()).digest(), digest);
        }
    }
}

/// Simulates a lack of space by asking for more bytes than any disk has.
#[test]
fn a_command_that_has_changed_nothing_is_refused_as_a_whole_without_disk_space() {
    let temp = tempfile::tempdir().unwrap();
    let store = open(temp.path());
    let mut scratch = Scratch::default();
    let mut set = store.lock(&slots(), 1, &mut scratch);
    set.begin(&[]);
    assert_eq!(set.has_room_for(1 << 60), Err(Refusal::NoSpace));
    assert!(!set.has_changes());
    let adding =
        |key: &'static [u8]| Mutation::SetAdd { key: key.into(), members: SmallList::one(key.into()) };
    // The next command of the same transaction.
    set.begin(&[]);
    assert_eq!(set.mutate(&adding(KEYS[0])).unwrap().changed, 1);
    assert_eq!(set.has_room_for(1 << 60), Ok(()), "half of the command would be refused");
    set.commit().unwrap();
}

#[test]
fn a_pop_of_many_elements_comes_back_in_order() {
    let temp = tempfile::tempdir().unwrap();
    let (store, mut scratch, [list, sorted]) = (open(temp.path()), Scratch::default(), KEYS);
    let mut data = store.lock(&slots(), 1, &mut scratch);
    let names = || (0..2000).map(|number| number.to_string().into_bytes().into());
    data.mutate(&Mutation::ListPush { key: list.into(), end: ListEnd::Right, values: names().collect() })
        .unwrap();
    data.mutate(&Mutation::SortedSetAdd {
        key: sorted.into(),
        entries: names().map(|name| (1.0, name)).collect(),
    })
    .unwrap();
    let before = KEYS.map(|key| data.digest(SlotId::from_key(key)));
    for (end, is_in_flight) in [
        (None, false),
        (Some(ListEnd::Left), false),
        (Some(ListEnd::Right), false),
        (Some(ListEnd::Right), true),
    ] {
        data.expect_pop();
        match end {
            Some(end) => data.pop_elements(list, end, 1500).unwrap(),
            None => data.pop_members(sorted, 0..1500).unwrap(),
        }
        let pop = data.take_pop().unwrap();
        let back = match is_in_flight.then(|| data.keep_in_flight(&pop, 1, 1, |_| 7).unwrap()) {
            Some(ticket) => data.return_to_list(&ticket).unwrap(),
            None => data.undo(&pop).unwrap(),
        };
        assert_eq!((back, KEYS.map(|key| data.digest(SlotId::from_key(key)))), (1500, before), "{end:?}");
    }
    data.commit().unwrap();
}

#[test]
fn a_pop_comes_back_after_its_reply_was_given_up_but_not_after_its_record_may_have_left_the_log() {
    let temp = tempfile::tempdir().unwrap();
    let (store, mut scratch, list) = (open(temp.path()), Scratch::default(), KEYS[0]);
    let mut data = store.lock(&slots(), 1, &mut scratch);
    let values = [b"a", b"b"].map(|value| value.to_vec().into()).into_iter().collect();
    data.mutate(&Mutation::ListPush { key: list.into(), end: ListEnd::Right, values }).unwrap();
    let mut undone_after = |end_reply_period: fn(&Positions)| {
        data.expect_pop();
        data.pop_elements(list, ListEnd::Left, 1).unwrap();
        let pop = data.take_pop().unwrap();
        end_reply_period(store.log().positions());
        data.undo(&pop).unwrap()
    };
    assert_eq!(undone_after(Positions::drop_waiting_replies_only), 1);
    assert_eq!(undone_after(Positions::drop_waiting_replies), 0);
    data.commit().unwrap();
}
