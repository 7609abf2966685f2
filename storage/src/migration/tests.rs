//! Tests of a slot that migrates between two stores while it is written to, and of migrations that fail.

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Barrier};

use super::*;
use crate::checkpoint::slot_snapshot_format::{ChunkHeader, Compression, SlotSnapshotBuilder};
use crate::log::format::view_checked_record;
use crate::slots::ChangeObserver;
use crate::store::StoreConfig;

const KEY: &[u8] = b"{slot}one";

fn open(path: &Path) -> Arc<Store> {
    let mut config = StoreConfig { load_threads: 1, checkpoint_log_size: 0, ..StoreConfig::default() };
    config.log.segment_size = 1 << 20;
    Store::open(path, config).unwrap().0
}

fn slot() -> SlotId {
    SlotId::from_key(KEY)
}

fn push(store: &Store, key: &[u8], value: &[u8]) {
    let mut scratch = Scratch::default();
    let mut set = store.lock(&[slot()], 1, &mut scratch);
    let values = std::iter::once(value.into()).collect();
    set.mutate(&Mutation::ListPush { key: key.into(), end: crate::mutation::ListEnd::Right, values })
        .unwrap();
    set.commit().unwrap();
}

fn token(store: &Store) -> i64 {
    store.lock(&[slot()], 1, &mut Scratch::default()).fencing_token(KEY).unwrap()
}

fn send_snapshot(from: &Store, to: &Store, arrival: &mut IncomingSlots) {
    let mut builder = SlotSnapshotBuilder::new(Compression::Lz4);
    let take = &mut |piece: Vec<u8>| {
        let mut rest = piece.as_slice();
        while !rest.is_empty() {
            let length = ChunkHeader::decode(rest).unwrap().chunk_length() as usize;
            arrival.take_snapshot(to, &rest[..length]).unwrap();
            rest = &rest[length..];
        }
        true
    };
    from.send_snapshot(slot(), &mut builder, take).unwrap();
}

/// Sends the slot's records from `at` on; returns the end of the log.
fn send_records(from: &Store, mut at: Lsn, to: &Store, arrival: &mut IncomingSlots) -> Lsn {
    let mut bytes = Vec::new();
    from.log().write_up_to(from.log().end().lsn).unwrap();
    let end = from.log().read_records(at, 1 << 20, &mut bytes).unwrap();
    let mut rest = bytes.as_slice();
    while !rest.is_empty() {
        let record = view_checked_record(rest, at);
        if record.header.slot == slot() {
            arrival.take_record(to, slot(), record.header.sequence, record.body).unwrap();
        }
        (at, rest) = (record.end(), &rest[record.bytes.len()..]);
    }
    end
}

const FROM: ShardId = ShardId([1; 20]);
const TO: ShardId = ShardId([2; 20]);

fn begin_arrival(to: &Store) -> Result<IncomingSlots, MigrationError> {
    IncomingSlots::begin(to, FROM, &[slot()], &|_| true)
}

#[test]
fn a_queued_migration_lasts_until_it_is_deleted_or_its_slot_comes_back() {
    let directory = tempfile::tempdir().unwrap();
    let store = open(directory.path());
    note_queued(&store, slot(), TO).unwrap();
    assert_eq!(noted_queue(&store), [(slot(), TO)]);
    delete_queued(&store, &[slot()]).unwrap();
    assert_eq!(noted_queue(&store), []);
    note_queued(&store, slot(), TO).unwrap();
    begin_arrival(&store).unwrap();
    assert_eq!(noted_queue(&store), []);
}

fn owner(owner: SlotOwner) -> impl Fn(SlotId) -> SlotOwner {
    move |_| owner
}

#[test]
fn parts_of_partitioned_sets_move_with_their_slot_and_flushall_leaves_them() {
    let (one, two) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let (from, to) = (open(one.path()), open(two.path()));
    let change = |store: &Store, work: &dyn Fn(&mut LockedSlots<'_>)| {
        let mut scratch = Scratch::default();
        let mut set = store.lock(&[slot()], 1, &mut scratch);
        work(&mut set);
        set.commit().unwrap();
    };
    for database in [DatabaseId::PARTS, DatabaseId::SYSTEM, DatabaseId::ZERO] {
        change(&from, &|set| {
            set.select(database);
            set.mutate(&Mutation::SetInteger { key: KEY.into(), value: 1 }).unwrap();
        });
    }
    let has = |store: &Store| {
        let has = |slot: &Slot, database| slot.keyspace(database).contains(KEY, 0);
        store.slots().with(slot(), |slot| {
            [DatabaseId::PARTS, DatabaseId::SYSTEM, DatabaseId::ZERO].map(|database| has(slot, database))
        })
    };
    change(&from, &|set| set.flush_all_databases(slot()).unwrap());
    assert_eq!((has(&from), from.slots().key_count()), ([true, true, false], 1), "the node is not empty");
    let departure = OutgoingSlots::begin(&from, TO, vec![slot()]).unwrap().0;
    let mut arrival = begin_arrival(&to).unwrap();
    send_snapshot(&from, &to, &mut arrival);
    arrival.complete(&to, &departure.close(&from).unwrap().1).unwrap();
    arrival.open(&to);
    departure.end(&from, &|_| true).unwrap();
    assert_eq!((has(&from), has(&to)), ([false, true, false], [true, false, false]));
}

#[test]
fn a_moved_slot_has_the_writes_made_meanwhile_and_its_old_shard_deletes_it() {
    let (one, two) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let (from, to) = (open(one.path()), open(two.path()));
    (0..300).for_each(|number: u32| push(&from, KEY, &number.to_le_bytes()));
    push(&to, b"{slot}left", b"of an earlier stay");
    // The migration that took the slot away has left its note.
    OutgoingSlots::begin(&to, FROM, vec![slot()]).unwrap();
    to.slots().set_migration_phase(slot(), MigrationPhase::None);
    let departure = OutgoingSlots::begin(&from, TO, vec![slot()]).unwrap().0;
    let mut arrival = begin_arrival(&to).unwrap();
    assert!(matches!(begin_arrival(&to), Err(MigrationError::Busy(_))));
    let start = from.log().end().lsn;
    push(&from, KEY, b"before the slot snapshot");
    send_snapshot(&from, &to, &mut arrival);
    push(&from, KEY, b"after it");
    assert_eq!(to.slots().key_count(), 0, "clients see keys of a slot that is coming in");
    let at = send_records(&from, start, &to, &mut arrival);
    push(&from, b"{slot}two", b"last");
    let given = token(&from);
    let (end, tokens) = departure.close(&from).unwrap();
    assert!(!from.lock(&[slot()], 1, &mut Scratch::default()).may_change());
    assert_eq!(send_records(&from, at, &to, &mut arrival), end);
    arrival.complete(&to, &tokens).unwrap();
    assert!(to.slots().is_undecided(slot()) && !to.lock(&[slot()], 1, &mut Scratch::default()).may_change());
    arrival.reopen(&to);
    assert!(!to.slots().is_undecided(slot()), "clients need not wait here for a decision that takes long");
    // The slot now belongs to the target.
    arrival.open(&to);
    assert_eq!(finish_old_migrations(&to, &owner(SlotOwner::ThisShard)).unwrap(), 0);
    let keys = |store: &Store| {
        let digest = |slot: &Slot| slot.keyspace(DatabaseId::ZERO).digest();
        store.slots().with(slot(), |slot| (slot.keyspace(DatabaseId::ZERO).len(), digest(slot)))
    };
    assert_eq!(keys(&to), keys(&from));
    assert_eq!((keys(&to).0, to.slots().key_count()), (2, 2));
    assert!(token(&to) > given, "a token from before the migration is not smaller");
    departure.end(&from, &|_| true).unwrap();
    assert_eq!(
        (from.slots().key_count(), finish_old_migrations(&from, &owner(SlotOwner::Another(TO))).unwrap()),
        (0, 0)
    );
    let (moved, token_now) = (keys(&to), token(&to));
    drop((from, to));
    let (from, to) = (open(one.path()), open(two.path()));
    assert_eq!((keys(&from).0, keys(&to), token(&to)), (0, moved, token_now));
    assert_eq!(
        finish_old_migrations(&to, &owner(SlotOwner::Another(FROM))).unwrap(),
        0,
        "the migration's note is still there"
    );
}

/// A connection that broke may deliver its offer late, while the slot comes in on the next connection.
#[test]
fn a_late_offer_deletes_nothing_of_a_slot_that_has_arrived_meanwhile() {
    let (one, two) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let (from, to) = (open(one.path()), open(two.path()));
    push(&from, KEY, b"value");
    let departure = OutgoingSlots::begin(&from, TO, vec![slot()]).unwrap().0;
    let mut arrival = begin_arrival(&to).unwrap();
    send_snapshot(&from, &to, &mut arrival);
    arrival.complete(&to, &departure.close(&from).unwrap().1).unwrap();
    assert!(matches!(begin_arrival(&to), Err(MigrationError::Busy(_))));
    arrival.open(&to);
    let other = SlotId::new(slot().number() - 1).unwrap();
    let late = IncomingSlots::begin(&to, FROM, &[other, slot()], &|offered| {
        if offered == slot() {
            let at_the_same_time = IncomingSlots::begin(&to, FROM, &[other], &|_| true);
            assert!(
                matches!(at_the_same_time, Err(MigrationError::Busy(_))),
                "two migrations would write to it"
            );
        }
        offered == other
    });
    assert!(matches!(late, Err(MigrationError::NotTheirs(slot)) if slot != other));
    assert_eq!(to.slots().key_count(), 1);
    assert!(IncomingSlots::begin(&to, FROM, &[other], &|_| true).is_ok(), "it is free again");
}

#[test]
fn a_replica_shows_the_keys_of_a_slot_only_when_the_slot_belongs_to_its_master() {
    let directories = [(); 3].map(|()| tempfile::tempdir().unwrap());
    let [from, to, replica] = directories.each_ref().map(|directory| open(directory.path()));
    // The new master was a replica before.
    to.slots().close_to_commands();
    to.slots().open_to_commands();
    replica.restart_as_empty_member(replica.node_id(), to.shard_id(), Lsn::ZERO, Vec::new()).unwrap();
    replica.slots().close_to_commands();
    let shown = || {
        let (at, mut bytes) = (replica.log().end().lsn, Vec::new());
        to.log().write_up_to(to.log().end().lsn).unwrap();
        to.log().read_chunk(at, 1 << 20, &mut bytes).unwrap();
        replica.append_received(at, &bytes).unwrap();
        let visible = |slot: &mut Slot| slot.visible_keys(DatabaseId::ZERO).len();
        (replica.slots().key_count(), replica.slots().with(slot(), visible))
    };
    push(&from, KEY, b"value");
    let departure = OutgoingSlots::begin(&from, TO, vec![slot()]).unwrap().0;
    let mut arrival = begin_arrival(&to).unwrap();
    send_snapshot(&from, &to, &mut arrival);
    assert_eq!(shown(), (0, 0));
    arrival.complete(&to, &departure.close(&from).unwrap().1).unwrap();
    assert_eq!(shown(), (0, 0));
    arrival.open(&to);
    assert_eq!(to.slots().key_count(), 1, "the master does not wait until the note is deleted");
    finish_old_migrations(&to, &owner(SlotOwner::ThisShard)).unwrap();
    assert_eq!(shown(), (1, 1));
}

#[test]
fn keys_that_came_in_stay_hidden_on_a_master_that_is_replaced_during_the_migration() {
    let directories = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let [from, to] = directories.each_ref().map(|directory| open(directory.path()));
    push(&from, KEY, b"value");
    let mut arrival = begin_arrival(&to).unwrap();
    send_snapshot(&from, &to, &mut arrival);
    to.slots().close_to_commands();
    assert!(matches!(arrival.discard(&to), Err(MigrationError::NotMaster)));
    assert_eq!(to.slots().key_count(), 0);
}

/// Counts the reported changes.
#[derive(Default)]
struct Reported(AtomicUsize);

impl ChangeObserver for Reported {
    fn changed(&self, _: SlotId, _: &Mutation<'_>) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }

    fn changes_reported(&self) {}

    fn replaced(&self) {}
}

/// Clients read a replica as soon as the registry gives the slot to its shard. The replica may not have
/// received the migration's last records by then, so clients may cache an earlier state of the slot.
#[test]
fn a_replica_reports_changes_also_before_the_end_of_a_migration_has_reached_it() {
    let directories = [(); 3].map(|()| tempfile::tempdir().unwrap());
    let [from, to, replica] = directories.each_ref().map(|directory| open(directory.path()));
    replica.restart_as_empty_member(replica.node_id(), to.shard_id(), Lsn::ZERO, Vec::new()).unwrap();
    replica.slots().close_to_commands();
    let reported = Arc::new(Reported::default());
    replica.slots().set_observer(reported.clone());
    replica.slots().observe();
    let newly_reported = || {
        let (at, mut bytes) = (replica.log().end().lsn, Vec::new());
        to.log().write_up_to(to.log().end().lsn).unwrap();
        to.log().read_chunk(at, 1 << 20, &mut bytes).unwrap();
        replica.append_received(at, &bytes).unwrap();
        reported.0.swap(0, Ordering::Relaxed)
    };
    push(&from, KEY, b"value");
    let departure = OutgoingSlots::begin(&from, TO, vec![slot()]).unwrap().0;
    let mut arrival = begin_arrival(&to).unwrap();
    send_snapshot(&from, &to, &mut arrival);
    assert!(newly_reported() > 0, "a client may have cached that the key is missing");
    arrival.complete(&to, &departure.close(&from).unwrap().1).unwrap();
    arrival.open(&to);
    push(&to, KEY, b"newer");
    assert_eq!(newly_reported(), 1, "a client may have cached the value that came");
}

#[test]
fn received_data_of_a_slot_that_did_not_move_are_deleted_also_after_a_restart() {
    let (one, two) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let (from, to) = (open(one.path()), open(two.path()));
    push(&from, KEY, b"value");
    let mut arrival = begin_arrival(&to).unwrap();
    send_snapshot(&from, &to, &mut arrival);
    let next = SlotSequence(from.slots().with(slot(), |slot| slot.sequence()).0 + 2);
    assert!(matches!(arrival.take_record(&to, slot(), next, &[]), Err(MigrationError::Gap { .. })));
    to.log().write_up_to(to.log().end().lsn).unwrap();
    drop((arrival, to));
    let to = open(two.path());
    assert_eq!(
        finish_old_migrations(&to, &owner(SlotOwner::Undecided)).unwrap(),
        0,
        "the owner is not decided yet"
    );
    assert_eq!(to.slots().key_count(), 1);
    assert_eq!(
        finish_old_migrations(&to, &owner(SlotOwner::ThisShard)).unwrap(),
        1,
        "incomplete data must be deleted"
    );
    assert_eq!(to.slots().key_count(), 0);
}

#[test]
fn a_power_cut_after_nearly_complete_loses_only_the_latest_writes() {
    let (one, two) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let (from, to) = (open(one.path()), open(two.path()));
    push(&from, KEY, b"old");
    let (departure, _) = OutgoingSlots::begin(&from, TO, vec![slot()]).unwrap();
    let mut arrival = begin_arrival(&to).unwrap();
    send_snapshot(&from, &to, &mut arrival);
    let given = token(&from);
    arrival.nearly_complete(&to, &departure.tokens(&from)).unwrap();
    to.log().write_up_to(to.log().end().lsn).unwrap();
    // Whatever would follow is lost in the power cut, and the slot then becomes this shard's.
    drop((arrival, to));
    let to = open(two.path());
    assert_eq!(
        (finish_old_migrations(&to, &owner(SlotOwner::ThisShard)).unwrap(), to.slots().key_count()),
        (0, 1)
    );
    assert!(token(&to) > given);
}

#[test]
fn keys_are_deleted_only_where_another_shard_has_them() {
    let (to, other) = (SlotOwner::Another(TO), SlotOwner::Another(ShardId([3; 20])));
    let of = |noted, owner| cleanup_for(Some(noted), owner);
    assert_eq!(of(MigrationNote::Out(TO), to), MigrationCleanup::Drop);
    // The slot was assigned to another shard by hand, or has stayed here.
    assert!([other, SlotOwner::ThisShard, SlotOwner::NoShard].into_iter().all(|owner| of(
        MigrationNote::Out(TO),
        owner
    )
        == MigrationCleanup::Keep));
    assert_eq!(of(MigrationNote::Whole(FROM), SlotOwner::ThisShard), MigrationCleanup::Keep);
    assert_eq!(of(MigrationNote::Whole(FROM), SlotOwner::Another(FROM)), MigrationCleanup::Drop);
    assert_eq!(
        of(MigrationNote::Whole(FROM), other),
        MigrationCleanup::Keep,
        "this shard may have the only copy"
    );
    assert!([to, other, SlotOwner::ThisShard, SlotOwner::NoShard].into_iter().all(|owner| of(
        MigrationNote::In(FROM),
        owner
    )
        == MigrationCleanup::Drop));
    assert_eq!(of(MigrationNote::In(FROM), SlotOwner::Undecided), MigrationCleanup::Wait);
}

#[test]
fn slots_are_opened_again_when_a_command_holds_one_of_them() {
    let directory = tempfile::tempdir().unwrap();
    let store = open(directory.path());
    let other = SlotId::new(slot().number() - 1).unwrap();
    let (departure, _) = OutgoingSlots::begin(&store, TO, vec![other, slot()]).unwrap();
    let mut scratch = Scratch::default();
    let held = store.lock(&[slot()], 1, &mut scratch);
    assert!(matches!(departure.close(&store), Err(MigrationError::InUse(busy)) if busy == slot()));
    drop(held);
    assert!(store.lock(&[other], 1, &mut Scratch::default()).may_change());
    assert!(departure.close(&store).is_ok());
}

#[test]
fn closing_is_given_up_when_commands_hold_one_slot_after_the_other() {
    let directory = tempfile::tempdir().unwrap();
    let store = open(directory.path());
    let slots: Vec<SlotId> = SlotId::all().take(100).collect();
    let (departure, _) = OutgoingSlots::begin(&store, TO, slots.clone()).unwrap();
    let (first_is_held, has_ended) = (Barrier::new(2), AtomicBool::new(false));
    std::thread::scope(|scope| {
        let (store, first_is_held, has_ended) = (&store, &first_is_held, &has_ended);
        scope.spawn(move || {
            let mut scratches: Vec<Scratch> = slots.iter().map(|_| Scratch::default()).collect();
            let mut held = None;
            for (index, (slot, scratch)) in slots.iter().zip(&mut scratches).enumerate() {
                // This command begins before the last one ends, so none of these slots can be closed at once.
                drop(held.replace(store.lock(&[*slot], 1, scratch)));
                let Some(before) = index.checked_sub(1) else {
                    first_is_held.wait();
                    continue;
                };
                let state = || store.slots().with(slots[before], |slot| slot.migration_phase());
                while state() != MigrationPhase::Leaving {
                    if has_ended.load(Ordering::Relaxed) {
                        return;
                    }
                    std::thread::yield_now();
                }
                // How long each command holds its slot after the closing has reached it.
                std::thread::sleep(Duration::from_millis(5));
            }
        });
        first_is_held.wait();
        let closed = departure.close(store);
        has_ended.store(true, Ordering::Relaxed);
        assert!(matches!(closed, Err(MigrationError::InUse(_))));
    });
}

#[test]
fn a_slot_does_not_come_in_over_keys_that_no_migration_has_left() {
    let directory = tempfile::tempdir().unwrap();
    let to = open(directory.path());
    push(&to, KEY, b"the only copy");
    assert!(matches!(begin_arrival(&to), Err(MigrationError::HasKeys(_))));
    assert!(
        to.slots().with(slot(), |slot| slot.holds_keys() && slot.migration_phase() == MigrationPhase::None)
    );
}

#[test]
fn tokens_that_a_slot_brings_along_do_not_count_the_time_twice() {
    let (directory, now_ms) = (tempfile::tempdir().unwrap(), 1_800_000_000_000);
    let (store, mut scratch) = (open(directory.path()), Scratch::default());
    let given = holdfast_ids::TokenBase::default().at(now_ms).value();
    let mut set = store.lock(&[slot()], now_ms, &mut scratch);
    set.raise_tokens(slot(), given).unwrap();
    set.commit().unwrap();
    store.log().advance_token_clock(now_ms);
    assert!((given + 1..given + 5).contains(&token(&store)));
}
