//! Tests of a replica whose client holds a slot for long, as with SMEMBERS of a very large set. Meanwhile the
//! master's log arrives.

use std::sync::{Arc, mpsc};
use std::time::Duration;

use holdfast_ids::{Lsn, SlotId};
use tempfile::TempDir;

use crate::mutation::{ListEnd, Mutation, SmallList};
use crate::slots::Scratch;
use crate::store::Store;
use crate::store::testing::{open, set};

/// How long the log may take to arrive.
const TIMEOUT: Duration = Duration::from_secs(20);

struct Shard {
    master: Arc<Store>,
    replica: Arc<Store>,
    _directories: [TempDir; 2],
}

impl Shard {
    fn new() -> Self {
        let directories = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let [master, replica] = directories.each_ref().map(|directory| open(directory.path()));
        replica.restart_as_empty_member(replica.node_id(), master.shard_id(), Lsn::ZERO, Vec::new()).unwrap();
        Self { master, replica, _directories: directories }
    }

    fn set(&self, key: &str, value: &str) {
        self.master.log().write_up_to(set(&self.master, key, value)).unwrap();
    }

    /// Writes one record for the slot of `{tag}`.
    fn mutate(&self, mutations: &[Mutation<'_>]) {
        let mut scratch = Scratch::default();
        let mut slot = self.master.lock(&[SlotId::from_key(b"tag")], 1, &mut scratch);
        for mutation in mutations {
            slot.mutate(mutation).unwrap();
        }
        self.master.log().write_up_to(slot.commit().unwrap()).unwrap();
    }

    /// Sends the replica what its log lacks.
    fn send(&self) {
        let (from, mut bytes) = (self.replica.log().end().lsn, Vec::new());
        let end = self.master.log().read_chunk(from, 1 << 20, &mut bytes).unwrap();
        assert_eq!(self.replica.append_received(from, &bytes).unwrap(), end);
    }

    /// As [`Self::send`], while a client of the replica holds the slot of `key`. Returns whether the log had
    /// arrived before the client released the slot. The client holds the slot until the log has arrived, at
    /// most for `timeout`.
    fn send_during_read(&self, key: &str, timeout: Duration) -> bool {
        let mut scratch = Scratch::default();
        let read = self.replica.lock(&[SlotId::from_key(key.as_bytes())], 1, &mut scratch);
        let (sent, is_sent) = mpsc::channel();
        std::thread::scope(|scope| {
            scope.spawn(move || {
                self.send();
                sent.send(()).ok();
            });
            let has_arrived = is_sent.recv_timeout(timeout).is_ok();
            drop(read);
            has_arrived
        })
    }

    fn are_equal(&self) -> bool {
        self.master.digest() == self.replica.digest()
    }
}

#[test]
fn a_long_read_on_a_replica_does_not_hold_up_its_masters_log() {
    let shard = Shard::new();
    shard.set("read", "old");
    shard.send();
    let (before, digest) = (shard.replica.applied_lsn(), shard.replica.digest());
    shard.set("other", "new");
    shard.set("read", "new");
    assert!(shard.send_during_read("read", TIMEOUT), "the log waits for a client");
    assert!(shard.replica.has_waiting_records());
    assert_eq!(
        shard.replica.applied_lsn(),
        before,
        "a checkpoint would count records that no slot snapshot has"
    );
    let waiting = shard.replica.digest();
    assert_ne!(waiting, digest, "what came before the record of that slot is applied");
    shard.set("third", "new");
    shard.send();
    assert_eq!(shard.replica.digest(), waiting, "records are applied in the order of the log");
    shard.replica.apply_waiting().unwrap();
    assert!(shard.are_equal() && !shard.replica.has_waiting_records());
    assert_eq!(shard.replica.applied_lsn(), shard.master.log().end().lsn);
}

#[test]
fn a_long_record_is_in_the_log_before_it_is_applied() {
    let shard = Shard::new();
    shard.replica.mark_complete().unwrap();
    shard.set("only copied", &"x".repeat(1 << 20));
    shard.send();
    assert!(shard.are_equal());
    let before = shard.replica.applied_lsn();
    let bytes = vec![b'x'; 600 << 10];
    let key = b"{tag}long"[..].into();
    shard.mutate(&[Mutation::SpliceString { key, offset: 0, bytes: bytes[..].into() }]);
    shard.send();
    assert_eq!(shard.replica.applied_lsn(), before);
    shard.replica.apply_all().unwrap();
    assert!(shard.are_equal());
    shard.mutate(&[Mutation::Copy { from: b"{tag}long"[..].into(), to: b"{tag}copy"[..].into() }]);
    shard.send();
    assert!(shard.replica.has_waiting_records(), "a short record may be long work, too");
}

#[test]
fn a_record_that_was_applied_in_part_is_not_applied_again() {
    let (shard, other) = (Shard::new(), Shard::new());
    shard.set("{tag}a", "value");
    shard.send();
    other.set("{tag}b", "value");
    let values = SmallList::one(b"job"[..].into());
    other.mutate(&[
        Mutation::ListPush { key: b"{tag}list"[..].into(), end: ListEnd::Left, values },
        Mutation::Rename { from: b"{tag}b"[..].into(), to: b"{tag}c"[..].into() },
    ]);
    let (from, mut bytes) = (shard.replica.log().end().lsn, Vec::new());
    other.master.log().read_chunk(from, 1 << 20, &mut bytes).unwrap();
    shard.replica.append_received(from, &bytes).unwrap_err();
    let digest = shard.replica.digest();
    shard.replica.apply_waiting().unwrap_err();
    assert_eq!(shard.replica.digest(), digest);
}

#[test]
fn records_that_wait_for_a_slot_go_with_the_end_of_the_log_that_is_truncated() {
    let shard = Shard::new();
    shard.set("read", "old");
    shard.send();
    let (end, digest) = (shard.replica.log().end().lsn, shard.replica.digest());
    shard.set("read", "new");
    assert!(shard.send_during_read("read", TIMEOUT));
    shard.replica.truncate_at(end).unwrap();
    shard.replica.apply_waiting().unwrap();
    assert_eq!(shard.replica.digest(), digest);
}

#[test]
fn records_that_wait_only_in_the_log_are_applied_in_their_order() {
    let shard = Shard::new();
    for number in 0..50 {
        shard.set("read", &format!("{number}{}", "x".repeat(300_000)));
        assert!(shard.send_during_read("read", TIMEOUT));
    }
    shard.replica.apply_waiting().unwrap();
    assert!(shard.are_equal());
}

#[test]
fn the_log_waits_when_too_much_of_it_waits_for_a_slot() {
    let shard = Shard::new();
    shard.replica.receiving.lock().waiting.bytes_max = 100;
    for _ in 0..2 {
        shard.set("read", &"x".repeat(100));
        assert!(shard.send_during_read("read", TIMEOUT));
    }
    shard.set("other", "new");
    assert!(!shard.send_during_read("read", Duration::from_millis(300)), "the queue has no bound");
    assert!(shard.are_equal());
}

#[test]
fn an_unfinished_copy_becomes_the_masters_data_only_when_no_thread_applies_records_any_more() {
    let shard = Shard::new();
    shard.set("read", "old");
    shard.send();
    shard.set("read", "new");
    assert!(shard.send_during_read("read", TIMEOUT));
    let replica = &shard.replica;
    let mut scratch = Scratch::default();
    let read = replica.lock(&[SlotId::from_key(b"read")], 1, &mut scratch);
    std::thread::scope(|scope| {
        let applying = scope.spawn(|| replica.apply_waiting());
        while replica.applying.try_lock().is_some() {
            std::thread::yield_now();
        }
        let keeping = scope.spawn(|| replica.keep_unfinished_copy());
        // During this time `keep_unfinished_copy` must not drop the waiting records.
        std::thread::sleep(Duration::from_millis(300));
        // On another thread, because this one plays the client and holds its slot.
        let is_waiting = scope.spawn(|| replica.has_waiting_records()).join().unwrap();
        drop(read);
        applying.join().unwrap().unwrap();
        keeping.join().unwrap().unwrap();
        assert!(is_waiting, "a record was forgotten that a thread was about to apply");
    });
    assert!(shard.are_equal() && replica.is_complete());
}
