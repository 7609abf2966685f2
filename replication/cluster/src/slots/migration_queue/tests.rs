//! Which requests a master queues, when it answers, and which slots it migrates.

use super::*;
use crate::testing::{cluster, node_id, shard_id, slots};

fn slot(number: u16) -> SlotId {
    slots(number, number).first
}

/// The master of shard 1 and what it knows.
struct Source {
    registry: Registry,
    queue: MigrationQueue,
}

impl Source {
    /// A source with these slots queued for shard 2.
    fn with(numbers: impl IntoIterator<Item = u16>) -> Self {
        let queued = |number| (slot(number), QueuedMigration { to: shard_id(2), bytes: 1 });
        Self {
            registry: cluster(3, 1),
            queue: MigrationQueue::new(numbers.into_iter().map(queued).collect()),
        }
    }

    fn admit(&mut self, number: u16, to: u8, position: u64) -> Result<Admission, QueueError> {
        let request = SlotRequest { slot: slot(number), to: node_id(to), position };
        self.queue.admit(&self.registry, shard_id(1), request)
    }

    fn answer(&self, number: u16) -> Option<Result<(), QueueError>> {
        self.queue.answer(&self.registry, slot(number), shard_id(2))
    }

    fn next_step(&self) -> NextStep {
        self.queue.next_step(&self.registry, shard_id(1))
    }
}

#[test]
fn only_the_later_slots_of_a_series_are_answered_before_they_move() {
    let mut source = Source::with([5]);
    assert_eq!(source.admit(6, 2, 0), Ok(Admission::MoveFirst));
    assert_eq!(source.admit(6, 2, 1), Ok(Admission::MoveFirst));
    assert_eq!(source.admit(6, 2, 2), Ok(Admission::Take(shard_id(2))));
    assert_eq!(source.admit(16_383, 2, 2), Ok(Admission::MoveFirst), "another shard has this slot");
    assert_eq!(source.admit(5, 2, 0), Ok(Admission::Taken(shard_id(2))));
    assert_eq!(source.admit(5, 3, 2), Err(QueueError::Elsewhere(slot(5))));
    assert_eq!(source.answer(5), Some(Ok(())));
}

#[test]
fn all_queued_slots_for_one_shard_are_one_migration_and_leave_the_queue_when_it_is_over() {
    let mut source = Source::with([1, 2, 3, 7]);
    source.queue.add(slot(5), QueuedMigration { to: shard_id(3), bytes: 1 });
    let queued_slots = Vec::from([slots(1, 3), slots(7, 7)]);
    assert_eq!(source.next_step(), NextStep::Move { slots: queued_slots.clone(), to: node_id(2) });
    source.registry.slots.set(&queued_slots, Some(shard_id(2)));
    let over = Vec::from([1, 2, 3, 7].map(slot));
    assert_eq!(source.next_step(), NextStep::Delete(over.clone()));
    source.queue.remove(&source.registry, &over);
    assert_eq!(source.next_step(), NextStep::Move { slots: [slots(5, 5)].into(), to: node_id(3) });
    source.registry.shards.remove(&shard_id(3));
    assert_eq!(source.next_step(), NextStep::Delete([slot(5)].into()));
}

#[test]
fn the_answer_waits_while_too_much_is_queued() {
    let most = QUEUED_SLOTS_MAX as u16;
    assert_eq!(Source::with(0..most).answer(0), Some(Ok(())));
    assert_eq!(Source::with(0..=most).answer(0), None);
    let mut source = Source::with([0]);
    assert!(source.queue.is_gathering());
    source.queue.add(slot(1), QueuedMigration { to: shard_id(2), bytes: QUEUED_BYTES_MAX });
    assert!(!source.queue.is_gathering());
    assert_eq!(source.answer(1), None);
}

#[test]
fn the_answer_for_a_shards_last_slot_waits_until_it_has_left_the_queue() {
    let mut source = Source::with([0, 1]);
    source.registry.slots.set(&[slots(2, 16_383)], Some(shard_id(3)));
    assert_eq!(source.answer(1), None);
    source.registry.slots.set(&[slots(0, 1)], Some(shard_id(2)));
    assert_eq!(source.answer(1), None, "the keys are not deleted yet");
    source.queue.remove(&source.registry, &[slot(0), slot(1)]);
    assert_eq!(source.answer(1), Some(Ok(())));
}

#[test]
fn no_slot_is_queued_while_a_migration_fails() {
    let mut source = Source::with([0]);
    source.queue.note_migration(Some("no memory".into()));
    let failing = QueueError::Failing("no memory".into());
    assert_eq!((source.admit(1, 2, 3), source.answer(0)), (Err(failing.clone()), Some(Err(failing))));
    source.queue.note_migration(None);
    assert_eq!(source.admit(1, 2, 3), Ok(Admission::Take(shard_id(2))));
}

#[test]
fn a_series_learns_that_its_queued_migrations_were_dropped_but_a_new_series_does_not() {
    let dropped = || {
        let mut source = Source::with([0]);
        source.queue.remove(&source.registry, &[slot(0)]);
        source
    };
    let mut source = dropped();
    assert_eq!(source.answer(0), Some(Err(QueueError::Dropped)));
    assert_eq!(source.admit(0, 2, 0), Ok(Admission::MoveFirst));
    assert_eq!(source.admit(1, 2, 3), Err(QueueError::Dropped));
    let mut source = dropped();
    assert_eq!(source.admit(0, 2, 1), Ok(Admission::MoveFirst));
    assert_eq!(source.admit(1, 2, 2), Ok(Admission::Take(shard_id(2))));
}
