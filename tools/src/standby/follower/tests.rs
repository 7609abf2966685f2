//! The follower between real stores: three shards hand a slot to each other while it is written, and their
//! logs reach the standby in any order.

use std::sync::Arc;

use holdfast_ids::{DatabaseId, Lsn, ShardId, SlotId, SlotRange};
use holdfast_storage::checkpoint::slot_snapshot_format::{Compression, SlotSnapshotBuilder};
use holdfast_storage::migration::{IncomingSlots, OutgoingSlots, SlotOwner, finish_old_migrations};
use holdfast_storage::mutation::{BodyBuilder, ListEnd, Mutation, SmallList};
use holdfast_storage::slots::Scratch;
use holdfast_storage::standby::source::{position_at, read};
use holdfast_storage::standby::steps::{self, Notes};
use holdfast_storage::store::{Store, StoreConfig};
use holdfast_storage::types::ValueRef;

use super::*;

const KEY: &[u8] = b"numbers";

fn slot() -> SlotId {
    SlotId::from_key(KEY)
}

fn only_slot() -> SlotList {
    SlotList::of(&SlotRange::fold([slot()]))
}

fn open(root: &tempfile::TempDir, name: &str) -> Arc<Store> {
    let mut config = StoreConfig::default();
    config.log.segment_size = 1 << 20;
    Store::open(&root.path().join(name), config).unwrap().0
}

fn pushing(value: &[u8]) -> Mutation<'_> {
    Mutation::ListPush { key: KEY.into(), end: ListEnd::Right, values: SmallList::one(value.into()) }
}

fn end_of(store: &Store) -> Position {
    store.log().write_up_to(store.log().end().lsn).unwrap();
    position_at(&store.log().epoch_history(), store.log().end().lsn)
}

/// The standby's master, with a follower that knows only what is stored there.
struct Standby(Arc<Store>, Follower);

impl Standby {
    fn attach(store: Arc<Store>) -> Self {
        let mut scratch = Scratch::default();
        let data = store.lock(&[SlotId::default()], 1, &mut scratch);
        let (progress, slot_states) =
            (Notes::of(&data).unwrap().progress, steps::slot_states(&data).unwrap());
        drop(data);
        Self(store, Follower::new(State { slots: only_slot(), progress, slot_states, ..State::default() }))
    }

    fn take(&mut self, shard: Id, asked: Instant, news: News) {
        self.1.take(&Delivery { shard, asked, news }).unwrap();
        self.apply_batches();
    }

    fn apply_batches(&mut self) {
        let mut differing = Vec::new();
        for batch in self.1.take_batches() {
            let (Batch::Steps(batch), mut scratch) = (batch, Scratch::default()) else { continue };
            let mut data = self.0.lock(&steps::slots_of(&batch).unwrap(), 1, &mut scratch);
            let mut comparisons = steps::Comparisons::default();
            steps::apply(&mut data, &batch, Some(&mut comparisons)).unwrap();
            data.commit().unwrap();
            differing.extend(comparisons.differing(self.0.slots()));
        }
        self.1.take_answers(&differing);
    }

    /// Delivers the snapshot of a slot with these elements, in a part for each.
    fn take_snapshot(&mut self, shard: Id, asked: Instant, values: &[&[u8]]) {
        for (index, value) in values.iter().enumerate() {
            let (mut body, mut steps) = (BodyBuilder::default(), Vec::new());
            body.push(&pushing(value));
            Step::Apply.push(&mut steps, slot().number(), &[body.finish()]);
            let origin = (index + 1 == values.len()).then_some(Origin {
                shard,
                snapshot_lsn: 0,
                token: 0,
                link: Link::Follows,
            });
            let part = SlotSnapshotPart { slot: slot().number(), is_first: index == 0, steps, origin };
            self.take(shard, asked, News::SlotSnapshots(vec![part], Position::default()));
        }
    }

    fn list(&self) -> Vec<Vec<u8>> {
        self.0.slots().with(slot(), |slot| match slot.keyspace(DatabaseId::ZERO).peek(KEY, 0) {
            Some(ValueRef::List(list)) => list.iter().map(|element| element.into_owned()).collect(),
            _ => Vec::new(),
        })
    }
}

/// Three shards, and for each what it would have answered after every step.
struct Source {
    stores: [Arc<Store>; 3],
    owner: usize,
    written: u64,
    loss_epoch: u64,
    heads: [Vec<(Position, Head)>; 3],
}

fn id(shard: usize) -> Id {
    Id([shard as u8 + 1; 20])
}

impl Source {
    /// The time is the number of writes, so the standby's moment says how many it must have.
    fn note_heads(&mut self) {
        for (shard, store) in self.stores.iter().enumerate() {
            let (end, slots) =
                (end_of(store), if shard == self.owner { only_slot() } else { SlotList::default() });
            let digest = store.slots().with(slot(), |slot| holdfast_storage::standby::digest::of_slot(slot));
            let digest = SlotDigest { slot: slot().number(), lsn: end.lsn, digest, bytes: 0 };
            let digests = Vec::from_iter((shard == self.owner).then_some(digest));
            let head = Head {
                now_ms: self.written,
                end_lsn: end.lsn,
                slots,
                digests,
                loss_epoch: self.loss_epoch,
                ..Head::default()
            };
            self.heads[shard].push((end, head));
        }
    }

    /// Returns the record's body.
    fn write(&mut self) -> Vec<u8> {
        let (value, mut scratch, mut body) =
            (self.written.to_string(), Scratch::default(), BodyBuilder::default());
        let mut data = self.stores[self.owner].lock(&[slot()], self.written, &mut scratch);
        data.mutate(&pushing(value.as_bytes())).unwrap();
        data.commit().unwrap();
        self.written += 1;
        self.note_heads();
        body.push(&pushing(value.as_bytes()));
        body.finish().to_vec()
    }

    fn migrate(&mut self, to: usize, succeeds: bool) {
        let from = self.owner;
        let (outgoing, _) =
            OutgoingSlots::begin(&self.stores[from], ShardId(id(to).0), vec![slot()]).unwrap();
        let mut incoming =
            IncomingSlots::begin(&self.stores[to], ShardId(id(from).0), &[slot()], &|_| true).unwrap();
        let mut take = |chunk: Vec<u8>| incoming.take_snapshot(&self.stores[to], &chunk).is_ok();
        self.stores[from]
            .send_snapshot(slot(), &mut SlotSnapshotBuilder::new(Compression::Lz4), &mut take)
            .unwrap();
        incoming.nearly_complete(&self.stores[to], &outgoing.tokens(&self.stores[from])).unwrap();
        let body = self.write();
        let sequence = self.stores[from].slots().with(slot(), |slot| slot.sequence());
        incoming.take_record(&self.stores[to], slot(), sequence, &body).unwrap();
        let (_, tokens) = outgoing.close(&self.stores[from]).unwrap();
        incoming.complete(&self.stores[to], &tokens).unwrap();
        if succeeds {
            incoming.open(&self.stores[to]);
            self.owner = to;
        } else {
            incoming.discard(&self.stores[to]).unwrap();
        }
        outgoing.end(&self.stores[from], &|_| succeeds).unwrap();
        self.note_heads();
    }
}

#[test]
fn a_slot_never_goes_back_and_needs_no_snapshot_in_whatever_order_the_logs_of_its_migrations_arrive() {
    for seed in 0..40 {
        let (root, mut rng) = (tempfile::tempdir().unwrap(), fastrand::Rng::with_seed(seed));
        let stores = ["a", "b", "c"].map(|name| open(&root, name));
        let mut source = Source { stores, owner: 0, written: 0, loss_epoch: 0, heads: Default::default() };
        source.write();
        let (mut standby, mut at) = (Standby::attach(open(&root, "standby")), [0; 3]);
        let deliver = |standby: &mut Standby, source: &Source, shard: usize, [from, to, head]: [usize; 3]| {
            let [(from, _), (to, _), (_, head)] = [from, to, head].map(|at| &source.heads[shard][at]);
            let chunks = read(source.stores[shard].log(), Lsn(from.lsn), Lsn(to.lsn), u64::MAX >> 1).unwrap();
            standby.take(id(shard), Instant::now(), News::Records(*from, head.clone(), chunks));
        };
        deliver(&mut standby, &source, 0, [0; 3]);
        standby.take_snapshot(id(0), Instant::now(), &[b"0"]);
        for _ in 0..14 {
            match rng.u8(..5) {
                0 => drop(source.write()),
                1 => {
                    finish_old_migrations(&source.stores[source.owner], &|_| SlotOwner::ThisShard).unwrap();
                    source.note_heads();
                }
                kind => source.migrate((source.owner + rng.usize(1..3)) % 3, kind > 2),
            }
        }
        let (last, mut length) = (source.heads[0].len() - 1, 1);
        while at != [last; 3] {
            let shard = rng.usize(..3);
            let to = (at[shard] + rng.usize(..[2, 4, 12][(shard + seed as usize) % 3])).min(last);
            // A new reader begins at the master that is furthest behind.
            let from = if at[shard] > 0 && rng.bool() { rng.usize(..at[shard]) } else { at[shard] };
            deliver(
                &mut standby,
                &source,
                shard,
                [from, to, rng.usize(to..=last).min(to + 2 * usize::from(rng.bool()))],
            );
            at[shard] = to;
            let list = standby.list();
            assert!(
                list.iter().map(Vec::as_slice).eq((0..list.len()).map(|it| it.to_string().into_bytes())),
                "seed {seed}"
            );
            assert!(
                list.len() >= std::mem::replace(&mut length, list.len()),
                "seed {seed}: it has gone back"
            );
            let moment = standby.1.progress.moment_ms().unwrap_or(0);
            assert!(moment <= length as u64, "seed {seed}: it reports {moment} writes, and has {length}");
            if rng.u8(..4) == 0 {
                standby = Standby::attach(standby.0);
            }
        }
        (0..3).for_each(|shard| deliver(&mut standby, &source, shard, [last; 3]));
        assert_eq!(standby.list().len() as u64, source.written, "seed {seed}");
        assert_eq!(standby.1.progress.moment_ms(), Some(source.written), "seed {seed}");
        assert_eq!(standby.1.progress.equal_ms, source.written, "seed {seed}");
    }
}

#[test]
fn a_snapshot_replaces_a_slot_only_when_it_is_whole_and_no_later_owner_has() {
    let root = tempfile::tempdir().unwrap();
    let (mut standby, early) = (Standby::attach(open(&root, "standby")), Instant::now());
    standby.take_snapshot(id(0), early, &[b"old"]);
    let part = SlotSnapshotPart { slot: slot().number(), is_first: true, steps: vec![9; 9], origin: None };
    standby.take(id(1), Instant::now(), News::SlotSnapshots(vec![part], Position::default()));
    standby.take_snapshot(id(2), early, &[b"out", b"dated"]);
    assert_eq!(standby.list(), [b"old"]);
    let long = vec![7; PIECE_BYTES + 1];
    standby.take_snapshot(id(1), Instant::now(), &[b"new", &long]);
    assert!(standby.list() == [b"new".to_vec(), long]);
}

#[test]
fn the_moment_stands_still_while_the_log_is_behind_a_snapshot_or_has_a_gap() {
    let root = tempfile::tempdir().unwrap();
    let mut standby = Standby::attach(open(&root, "standby"));
    let at = |lsn| Position { lsn, epoch: 0 };
    let idle = |standby: &mut Standby, lsn, now_ms| {
        let head = Head { now_ms, end_lsn: lsn, slots: only_slot(), ..Head::default() };
        standby.take(id(0), Instant::now(), News::Records(at(lsn), head, Vec::new()));
        (standby.1.progress.moment_ms(), standby.1.lacking[&id(0)].wanted.len())
    };
    let snapshot = |standby: &mut Standby, snapshot_lsn| {
        let origin = Some(Origin { shard: id(0), snapshot_lsn, token: 0, link: Link::Follows });
        let part = SlotSnapshotPart { slot: slot().number(), is_first: true, steps: Vec::new(), origin };
        standby.take(id(0), Instant::now(), News::SlotSnapshots(vec![part], Position::default()));
    };
    assert_eq!(idle(&mut standby, 10, 1), (None, 1));
    snapshot(&mut standby, 10);
    assert_eq!(idle(&mut standby, 10, 2), (Some(2), 0));
    standby.take(id(0), Instant::now(), News::Gap(at(50)));
    assert_eq!(idle(&mut standby, 50, 3), (Some(2), 1));
    snapshot(&mut standby, 60);
    assert_eq!(idle(&mut standby, 50, 4), (Some(2), 0));
    let own = &standby.1.progress.shards[&id(0)];
    assert!(own.is_mixed && own.complete == at(10), "{own:?}");
}

#[test]
fn a_clock_that_was_ahead_does_not_hide_the_lag() {
    let root = tempfile::tempdir().unwrap();
    let mut standby = Standby::attach(open(&root, "standby"));
    standby.take_snapshot(id(0), Instant::now(), &[b"0"]);
    let mut hear = |seconds_ago, now_ms, end_lsn| {
        let head = Head { now_ms, end_lsn, slots: only_slot(), ..Head::default() };
        let asked = Instant::now() - Duration::from_secs(seconds_ago);
        standby.take(id(0), asked, News::Records(Position::default(), head, Vec::new()));
        (standby.1.progress.moment_ms(), standby.1.progress.behind_ms(0).unwrap())
    };
    hear(3, 9_000_000, 0);
    hear(2, 5000, 0);
    let (moment_ms, behind_ms) = hear(0, 7000, 100);
    assert!(moment_ms == Some(5000) && behind_ms >= 2000, "{moment_ms:?}, {behind_ms}");
}

/// A source whose first shard has three writes, and a standby that has them, too.
fn followed(root: &tempfile::TempDir) -> (Source, Standby) {
    let stores = ["a", "b", "c"].map(|name| open(root, name));
    let mut source = Source { stores, owner: 0, written: 0, loss_epoch: 0, heads: Default::default() };
    (0..3).for_each(|_| drop(source.write()));
    let mut standby = Standby::attach(open(root, "standby"));
    let (end, head) = source.heads[0].last().unwrap().clone();
    standby.take(id(0), Instant::now(), News::Records(end, head, Vec::new()));
    standby.take_snapshot(id(0), Instant::now(), &[b"0", b"1", b"2"]);
    (source, standby)
}

/// Delivers the rest of a shard's log. Returns whether a slot snapshot is wanted then.
fn catch_up(standby: &mut Standby, source: &Source, shard: usize) -> bool {
    let from = standby.1.progress.shards.get(&id(shard)).map(|it| it.position).unwrap_or_default();
    let (end, head) = source.heads[shard].last().unwrap().clone();
    let chunks = read(source.stores[shard].log(), Lsn(from.lsn), Lsn(end.lsn), u64::MAX >> 1).unwrap();
    // Long enough ago for a report.
    standby.take(id(shard), Instant::now() - 2 * UNEXPLAINED, News::Records(from, head, chunks));
    standby.1.end_batch();
    standby.apply_batches();
    standby.1.lacking.get(&id(shard)).is_some_and(|lacking| !lacking.wanted.is_empty())
}

#[test]
fn the_keys_of_a_lost_shard_stay_whatever_its_successors_do() {
    for (has_gaps, moves_on) in [(false, false), (true, false), (false, true), (true, true)] {
        let root = tempfile::tempdir().unwrap();
        let (mut source, mut standby) = followed(&root);
        if has_gaps {
            standby.take(id(0), Instant::now(), News::Gap(end_of(&source.stores[0])));
            standby.take(id(1), Instant::now(), News::Gap(end_of(&source.stores[1])));
        }
        (source.owner, source.loss_epoch) = (1, 1);
        source.write();
        if moves_on {
            source.migrate(2, true);
        }
        for _ in ["at once", "after a restart"] {
            assert!(!catch_up(&mut standby, &source, 1) && !catch_up(&mut standby, &source, 2));
            standby.take_snapshot(id(source.owner), Instant::now(), &[b"3"]);
            assert_eq!(standby.list(), [b"0", b"1", b"2"]);
            standby = Standby::attach(standby.0);
            assert!(standby.1.progress.stopped.contains(&format!(" {}. These slots have stopped", slot())));
        }
    }
}

#[test]
fn a_slot_stops_if_its_shard_was_removed_before_the_standby_saw_it_leave() {
    for has_seen in [false, true] {
        let root = tempfile::tempdir().unwrap();
        let (mut source, mut standby) = followed(&root);
        source.migrate(1, true);
        source.write();
        if has_seen {
            catch_up(&mut standby, &source, 0);
        }
        standby.1.keep_only(&[id(1), id(2)]);
        assert!(!catch_up(&mut standby, &source, 1));
        assert_eq!((standby.list().len() > 3, standby.1.progress.stopped.is_empty()), (has_seen, has_seen));
    }
}

#[test]
fn a_slot_whose_shard_has_gone_back_is_not_replaced_after_a_gap_or_a_migration() {
    let root = tempfile::tempdir().unwrap();
    let (mut source, mut standby) = followed(&root);
    let end = end_of(&source.stores[0]);
    standby.take(id(0), Instant::now(), News::WentBack(end));
    standby = Standby::attach(standby.0);
    standby.take(id(0), Instant::now(), News::Gap(end));
    source.write();
    assert!(!catch_up(&mut standby, &source, 0));
    source.migrate(1, true);
    assert!(!catch_up(&mut standby, &source, 1) && !catch_up(&mut standby, &source, 0));
    assert_eq!(standby.list(), [b"0", b"1", b"2"]);
    assert!(standby.1.progress.stopped.contains("has lost writes"));
}

#[test]
fn after_a_loss_only_a_migration_from_a_shard_that_has_confirmed_the_slot_replaces_it() {
    for (loss_epoch, has_gap, answers) in
        [(0, true, false), (0, false, false), (1, true, true), (1, false, false), (1, false, true)]
    {
        let root = tempfile::tempdir().unwrap();
        let (mut source, mut standby) = followed(&root);
        source.loss_epoch = loss_epoch;
        source.migrate(1, true);
        if answers {
            catch_up(&mut standby, &source, 0);
        }
        if has_gap {
            standby.take(id(1), Instant::now(), News::Gap(end_of(&source.stores[1])));
        }
        let goes_on = catch_up(&mut standby, &source, 1) || standby.1.progress.shards[&id(1)].slots == 1;
        assert_eq!(goes_on, loss_epoch == 0 || !has_gap && answers, "{loss_epoch} {has_gap} {answers}");
    }
}

#[test]
fn a_slot_that_has_come_back_without_its_keys_is_not_replaced_when_it_leaves_again() {
    for order in [[0, 2], [2, 0]] {
        let root = tempfile::tempdir().unwrap();
        let (mut source, mut standby) = followed(&root);
        source.migrate(1, true);
        (source.owner, source.loss_epoch) = (0, 1);
        source.migrate(2, true);
        order.into_iter().for_each(|shard| assert!(!catch_up(&mut standby, &source, shard)));
        assert_eq!(standby.list(), [b"0", b"1", b"2", b"3"][..if order[0] == 0 { 4 } else { 3 }]);
    }
}

#[test]
fn a_slot_that_differs_is_named_and_keeps_its_keys() {
    let root = tempfile::tempdir().unwrap();
    let (mut source, mut standby) = followed(&root);
    standby.0.slots().with(slot(), |slot| slot.load(&pushing(b"twice"))).unwrap();
    source.write();
    catch_up(&mut standby, &source, 0);
    assert!(!catch_up(&mut standby, &source, 0));
    let progress = Standby::attach(standby.0).1.progress;
    assert!(progress.stopped.contains(&format!("differs from the source in the slots {}.", slot())));
    assert!(!progress.is_whole() && progress.equal_ms == 0);
}
