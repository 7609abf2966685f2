//! Tests of uploading and restoring, with real stores and a storage in memory.

/// Logs in which the time steps back by a few seconds.
mod clock_steps;
/// Tests with second writers, damage, wrong clocks and pruning.
mod distrust;
/// A group of records that needs several objects.
mod long_group;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use holdfast_ids::{ClusterId, CommitLimit, DatabaseId, Epoch, Lsn, ShardId, SlotId, SlotRange};
use holdfast_storage::checkpoint::slot_snapshot_format::SlotSnapshotBuilder;
use holdfast_storage::log::view_checked_record;
use holdfast_storage::migration::{IncomingSlots, OutgoingSlots, SlotOwner, finish_old_migrations};
use holdfast_storage::mutation::{Expiry, ListEnd, Mutation};
use holdfast_storage::platform::clock::wall_clock_ms;
use holdfast_storage::slots::{LockedSlots, Scratch};
use holdfast_storage::store::{Store, StoreConfig};
use holdfast_storage::types::ValueRef;

use crate::catalog::Catalog;
use crate::contents::{RestorePoint, epoch_before};
use crate::error::ArchiveError;
use crate::losses::losses;
use crate::names::{self, Object};
use crate::objects::{InMemory, Objects};
use crate::plan::{Cut, PlanError, PointInTime, plan};
use crate::prune::prune;
use crate::restore::{Rehearsal, Restored, restore, rounds};
use crate::upload::{Role, Settings, Uploader};

const CLUSTER: ClusterId = ClusterId([7; 20]);
/// Values for `index_bytes`: an index is due after this many bytes of log, or after the size of the slot
/// snapshots if that is larger.
const RARELY: u64 = u64::MAX;
const ALWAYS: u64 = 0;

struct Shard {
    store: Arc<Store>,
    uploader: Uploader,
    keep_ms: Option<u64>,
    slots: Vec<SlotRange>,
}

fn settings(index_bytes: u64) -> Settings {
    Settings { delay_ms: 60_000, index_bytes, is_backup: false, keep_ms: None, reading: 1 }
}

fn storage() -> Arc<dyn Objects> {
    Arc::new(InMemory::default())
}

impl Shard {
    fn open(path: &Path, objects: &Arc<dyn Objects>) -> Self {
        let mut config = StoreConfig {
            load_threads: 1,
            checkpoint_log_size: 0,
            retain_bytes: 0,
            ..StoreConfig::default()
        };
        config.log.segment_size = 1 << 20;
        Self {
            store: Store::open(path, config).unwrap().0,
            uploader: Uploader::new(objects.clone()),
            keep_ms: None,
            slots: SlotRange::fold(SlotId::all()),
        }
    }

    fn change(&self, slot: SlotId, work: impl FnOnce(&mut LockedSlots<'_>)) {
        let mut scratch = Scratch::default();
        let mut data = self.store.lock(&[slot], wall_clock_ms(), &mut scratch);
        work(&mut data);
        self.store.log().write_up_to(data.commit().unwrap()).unwrap();
    }

    fn mutate(&self, mutation: &Mutation<'_>) {
        self.change(SlotId::from_key(mutation.key().unwrap()), |data| _ = data.mutate(mutation).unwrap());
    }

    fn set(&self, key: &str, value: &[u8]) {
        self.mutate(&Mutation::SetString {
            key: key.as_bytes().into(),
            value: value.into(),
            expiry: Expiry::Clear,
        });
    }

    fn push(&self, key: &str) {
        let values = std::iter::once(b"x"[..].into()).collect();
        self.mutate(&Mutation::ListPush { key: key.as_bytes().into(), end: ListEnd::Right, values });
    }

    /// Uploads all that is committed.
    fn upload(&mut self, index_bytes: u64) {
        self.try_upload(index_bytes).unwrap();
    }

    fn try_upload(&mut self, index_bytes: u64) -> Result<(), ArchiveError> {
        self.store.log().sync().unwrap();
        let role = Role {
            cluster: CLUSTER,
            is_master: true,
            follows: false,
            slots: self.slots.clone(),
            shards: [self.store.shard_id()].into(),
        };
        for _ in 0..2 {
            self.uploader.hurry();
            while self.uploader.step_and_check(
                &self.store,
                &|| role.clone(),
                Settings { keep_ms: self.keep_ms, ..settings(index_bytes) },
            )? {}
        }
        Ok(())
    }

    fn repair(&mut self) {
        self.uploader.repair();
        self.upload(RARELY);
        let verdict = self.uploader.verdict();
        assert!(
            !verdict.is_repairing && verdict.damage.is_none() && verdict.rivals.is_empty(),
            "{verdict:?}"
        );
    }

    /// Becomes a master that has the log only up to here.
    fn fail_over(&self, kept: Lsn) {
        self.store.truncate_at(kept).unwrap();
        self.store.slots().open_to_commands();
        self.store.log().positions().set_commit_limit(CommitLimit::default());
        self.store.log().start_epoch(Epoch(5), self.store.node_id(), wall_clock_ms()).unwrap();
    }

    fn place_at(&self, lsn: Lsn) -> ([u8; 20], u64, u64) {
        (self.store.shard_id().0, lsn.0, epoch_before(&self.store.log().epoch_history(), lsn).0)
    }

    /// The present moment, and the digests that a restore of it must give.
    fn restore_point(&self) -> (PointInTime, Digests) {
        let restore_point = RestorePoint {
            at_ms: u64::MAX,
            shards: vec![self.place_at(self.store.log().end().lsn)],
            backup: None,
        };
        let digests = SlotId::all().map(|slot| (slot, self.store.slot_digest(slot)));
        (PointInTime::RestorePoint(restore_point), digests.filter(|(_, digest)| *digest != 0).collect())
    }
}

type Digests = BTreeMap<SlotId, u64>;

fn restored(
    objects: &Arc<dyn Objects>,
    moment: &PointInTime,
    slots: &[SlotId],
) -> Result<Restored, PlanError> {
    let cuts = plan(&Catalog::read(objects.clone(), CLUSTER, &[])?, moment)?;
    Ok(restore(objects, &cuts, slots, &mut |_| ())?)
}

fn digests(objects: &Arc<dyn Objects>, moment: &PointInTime) -> Result<Digests, PlanError> {
    restored(objects, moment, &Vec::from_iter(SlotId::all())).map(digests_of)
}

fn digests_of(restored: Restored) -> Digests {
    let all = restored.slots.into_iter().map(|(slot, data)| (slot, data.digest()));
    all.filter(|(_, digest)| *digest != 0).collect()
}

/// What a restore of each loss gives.
fn lost_states(objects: &Arc<dyn Objects>) -> Result<Vec<Digests>, ArchiveError> {
    let (catalog, all) = (Catalog::read(objects.clone(), CLUSTER, &[])?, Vec::from_iter(SlotId::all()));
    let cuts = losses(&catalog).into_iter().map(|loss| loss.cut(&catalog));
    cuts.map(|cut| restore(objects, &[cut?], &all, &mut |_| ()).map(digests_of)).collect()
}

fn names_in(objects: &Arc<dyn Objects>) -> Vec<String> {
    objects.list(&CLUSTER.to_string(), "").unwrap().into_iter().map(|object| object.name).collect()
}

/// Raises the version at `version_at`, and corrects the CRC that follows the first `covered` bytes.
pub(crate) fn raise_version(bytes: &mut [u8], version_at: usize, covered: usize) {
    bytes[version_at] += 1;
    let crc = crc32fast::hash(&bytes[..covered]);
    bytes[covered..covered + 4].copy_from_slice(&crc.to_le_bytes());
}

fn noise(bytes: usize) -> Vec<u8> {
    std::iter::repeat_with(|| fastrand::u8(..)).take(bytes).collect()
}

fn next_millisecond() {
    std::thread::sleep(std::time::Duration::from_millis(2));
}

#[test]
fn every_moment_is_restored_and_unchanged_snapshots_are_uploaded_once() {
    let (directory, objects) = (tempfile::tempdir().unwrap(), storage());
    let mut shard = Shard::open(directory.path(), &objects);
    // One slot's snapshot needs several objects.
    (0..20).for_each(|number| shard.set(&format!("{{large}}{number}"), &noise(1 << 20)));
    shard.store.checkpoint().unwrap();
    shard.upload(ALWAYS);
    let (mut moments, uploaded) = (Vec::new(), shard.uploader.progress.uploaded_bytes);
    assert!(
        (20 << 20..23 << 20).contains(&uploaded),
        "slot snapshots in place of the log that is gone: {uploaded}"
    );
    for round in 0..90 {
        shard.push(&format!("list{}", round % 7));
        if round % 9 == 0 {
            let (restore_point, expected) = shard.restore_point();
            moments
                .extend([(restore_point, expected.clone()), (PointInTime::Time(wall_clock_ms()), expected)]);
            next_millisecond();
        }
        shard.upload(ALWAYS);
        if round == 40 {
            shard.uploader = Uploader::new(objects.clone());
        }
    }
    assert!(shard.uploader.progress.uploaded_bytes < 1 << 20);
    let catalog = Catalog::read(objects.clone(), CLUSTER, &[]).unwrap();
    let [timeline] = &catalog.timelines[..] else { panic!("a new uploader continues the timeline") };
    assert!(timeline.indexes.len() > 3, "{:?}", timeline.indexes);
    for (moment, expected) in moments.iter().chain([&(PointInTime::Newest, shard.restore_point().1)]) {
        assert_eq!(digests(&objects, moment).unwrap(), *expected, "{moment:?}");
    }
    let all = Vec::from_iter(SlotId::all());
    assert_eq!(
        Rehearsal::of(&catalog, timeline).unwrap().unwrap().compare(&objects, &all, &mut |_| ()).unwrap(),
        8
    );
    assert!(rounds(&plan(&catalog, &PointInTime::Newest).unwrap(), &all, 1 << 20).len() > 1);
    assert!(matches!(
        digests(&objects, &PointInTime::Time(wall_clock_ms() + 5000)),
        Err(PlanError::Lacks(_))
    ));
    assert!(matches!(digests(&objects, &PointInTime::Time(1)), Err(PlanError::TooEarly)));
}

#[test]
fn a_rehearsal_notices_snapshots_that_the_log_does_not_give() {
    let (directory, objects) = (tempfile::tempdir().unwrap(), storage());
    let mut shard = Shard::open(directory.path(), &objects);
    shard.set("key", b"logged");
    let unlogged = Mutation::SetInteger { key: b"key"[..].into(), value: 1 };
    shard.store.slots().with(SlotId::from_key(b"key"), |slot| slot.load(&unlogged)).unwrap();
    shard.upload(ALWAYS);
    let catalog = Catalog::read(objects.clone(), CLUSTER, &[]).unwrap();
    let rehearsal = Rehearsal::of(&catalog, &catalog.timelines[0]).unwrap().unwrap();
    let error = rehearsal.compare(&objects, &[SlotId::from_key(b"key")], &mut |_| ()).unwrap_err();
    assert!(error.to_string().contains("does not match the result of replaying the log"), "{error}");
}

#[test]
fn only_committed_log_is_uploaded_and_a_newer_epoch_replaces_a_lost_end() {
    let (directory, objects) = (tempfile::tempdir().unwrap(), storage());
    let mut shard = Shard::open(directory.path(), &objects);
    shard.push("list");
    let (committed, before) = (shard.store.log().end().lsn, shard.restore_point().1);
    shard.store.log().positions().set_commit_limit(CommitLimit::Written { others: committed });
    shard.push("list");
    shard.upload(ALWAYS);
    assert_eq!(digests(&objects, &PointInTime::Newest).unwrap(), before);
    assert_eq!(
        names_in(&objects).iter().filter(|name| name.contains("/index/")).count(),
        1,
        "the slot snapshots have too much"
    );

    // With `write-ack local` the second push counts as committed, but a failover still loses it.
    shard.store.log().positions().set_commit_limit(CommitLimit::default());
    shard.upload(ALWAYS);
    let (lost, with_lost) = shard.restore_point();
    assert_eq!(digests(&objects, &PointInTime::Newest).unwrap(), with_lost);
    shard.fail_over(committed);
    (0..3).for_each(|_| shard.push("other"));
    shard.upload(RARELY);
    assert_eq!(digests(&objects, &PointInTime::Newest).unwrap(), shard.restore_point().1);
    assert!(matches!(digests(&objects, &lost), Err(PlanError::Lacks(_))));
    let timelines = Catalog::read(objects, CLUSTER, &[]).unwrap().timelines;
    assert!(timelines.len() == 1 && timelines[0].has_lost_records());
}

#[test]
fn lost_writes_can_be_restored_whether_the_new_master_continues_the_timeline_or_not() {
    for (is_lost, behind_ms, timelines) in [(false, 0, 1), (true, 0, 1), (true, 3_600_000, 2)] {
        let (directory, objects) = (tempfile::tempdir().unwrap(), storage());
        let mut shard = Shard::open(directory.path(), &objects);
        let mut scratch = Scratch::default();
        let mut data =
            shard.store.lock(&[SlotId::from_key(b"key")], wall_clock_ms() - behind_ms, &mut scratch);
        data.mutate(&Mutation::SetInteger { key: b"key"[..].into(), value: 1 }).unwrap();
        let common = data.commit().unwrap();
        shard.push("list");
        shard.upload(RARELY);
        // A restart of the old master does not make it two losses.
        shard.store.log().start_epoch(Epoch(3), shard.store.node_id(), wall_clock_ms()).unwrap();
        shard.upload(RARELY);
        shard.set("key", &noise(1000));
        shard.upload(ALWAYS);
        let last_chunk = names_in(&objects).into_iter().rfind(|name| name.contains("/log/")).unwrap();
        let expected = Vec::from_iter(is_lost.then(|| shard.restore_point().1));
        shard.fail_over(if is_lost { common } else { shard.store.log().end().lsn });
        // The new log is first shorter than the lost one, and then longer.
        for bytes in [1, 5000] {
            shard.set("other", &noise(bytes));
            shard.upload(ALWAYS);
            let catalog = Catalog::read(objects.clone(), CLUSTER, &[]).unwrap();
            assert_eq!(catalog.timelines.len(), timelines);
            assert_eq!(lost_states(&objects).unwrap(), expected);
        }
        objects.delete(&last_chunk).unwrap();
        assert_eq!(
            lost_states(&objects).unwrap(),
            expected,
            "the slot snapshots have the missing chunk's write"
        );
    }
}

#[test]
fn log_is_kept_up_to_the_backlog_and_a_gap_begins_a_new_timeline() {
    let (directory, objects) = (tempfile::tempdir().unwrap(), storage());
    let mut shard = Shard::open(directory.path(), &objects);
    shard.push("list");
    shard.upload(RARELY);
    let mut restore_points = vec![shard.restore_point()];
    for (backlog, timelines) in [(u64::MAX, 1), (1 << 20, 2)] {
        shard.store.set_needed_by_archive(shard.uploader.progress.archived, backlog);
        (0..8).for_each(|_| shard.set("large", &noise(512 << 10)));
        restore_points.push(shard.restore_point());
        shard.push("list");
        shard.store.checkpoint().unwrap();
        let first = shard.store.log().first_lsn();
        shard.upload(RARELY);
        assert_eq!(Catalog::read(objects.clone(), CLUSTER, &[]).unwrap().timelines.len(), timelines);
        assert_eq!(digests(&objects, &PointInTime::Newest).unwrap(), shard.restore_point().1);
        shard.store.set_needed_by_archive(shard.uploader.progress.archived, backlog);
        shard.store.release_archived_log();
        assert!(
            shard.store.log().first_lsn() > first,
            "what the archive has is released without a checkpoint"
        );
    }
    assert!(matches!(digests(&objects, &restore_points.pop().unwrap().0), Err(PlanError::Lacks(_))));
    for (restore_point, expected) in restore_points {
        assert_eq!(digests(&objects, &restore_point).unwrap(), expected);
    }
}

#[test]
fn an_older_directory_replaces_nothing_even_when_its_log_has_the_same_length() {
    let (root, objects) = (tempfile::tempdir().unwrap(), storage());
    let (own, copy) = (root.path().join("own"), root.path().join("copy"));
    let mut shard = Shard::open(&own, &objects);
    shard.set("key", b"one");
    shard.upload(RARELY);
    assert!(std::process::Command::new("cp").arg("-r").args([&own, &copy]).status().unwrap().success());
    shard.set("key", b"two");
    shard.upload(RARELY);
    let (at_ms, expected) = (shard.uploader.progress.complete_ms, shard.restore_point().1);
    next_millisecond();
    let mut older = Shard::open(&copy, &objects);
    older.set("key", b"six");
    older.upload(RARELY);
    assert!(matches!(digests(&objects, &PointInTime::Newest), Err(PlanError::Forked(_))));
    older.repair();
    assert_eq!(digests(&objects, &PointInTime::Newest).unwrap(), older.restore_point().1);
    assert_eq!(digests(&objects, &PointInTime::Time(at_ms)).unwrap(), expected);
}

#[test]
fn an_older_directory_that_begins_an_epoch_hides_none_of_the_later_moments() {
    let (directory, objects) = (tempfile::tempdir().unwrap(), storage());
    let mut shard = Shard::open(directory.path(), &objects);
    shard.change(SlotId::from_key(b"key"), |data| {
        data.set_now_ms(wall_clock_ms() - 86_400_000);
        data.mutate(&Mutation::SetInteger { key: b"key"[..].into(), value: 1 }).unwrap();
    });
    let yesterday = shard.store.log().end().lsn;
    shard.set("key", b"today");
    shard.upload(RARELY);
    let (today, expected) = shard.restore_point();
    shard.fail_over(yesterday);
    shard.repair();
    assert_eq!(digests(&objects, &PointInTime::Newest).unwrap(), shard.restore_point().1);
    assert_eq!(digests(&objects, &today).unwrap(), expected);
}

#[test]
fn a_new_master_does_not_call_the_archive_complete_before_it_knows_what_is_committed() {
    let (directory, objects) = (tempfile::tempdir().unwrap(), storage());
    let mut shard = Shard::open(directory.path(), &objects);
    shard.push("list");
    shard.upload(RARELY);
    shard.push("list");
    next_millisecond();
    let at_ms = wall_clock_ms();
    shard.store.log().positions().set_commit_limit(CommitLimit::Nothing);
    shard.uploader = Uploader::new(objects.clone());
    shard.upload(RARELY);
    assert!(matches!(digests(&objects, &PointInTime::Time(at_ms)), Err(PlanError::Lacks(_))));
}

#[test]
fn an_index_does_not_stand_in_for_log_that_was_lost_or_is_missing() {
    let (directory, objects) = (tempfile::tempdir().unwrap(), storage());
    let mut shard = Shard::open(directory.path(), &objects);
    shard.push("list");
    shard.upload(RARELY);
    let (kept, at_ms) = (shard.store.log().end().lsn, wall_clock_ms());
    next_millisecond();
    shard.set("later", &[0; 1000]);
    shard.upload(ALWAYS);
    let chunk = names_in(&objects).into_iter().rfind(|name| name.ends_with(".lz4")).unwrap();
    let bytes = objects.read(&chunk, None).unwrap();
    objects.delete(&chunk).unwrap();
    assert!(digests(&objects, &PointInTime::Time(at_ms)).unwrap_err().to_string().contains("are missing"));
    objects.put(&chunk, bytes.into()).unwrap();
    shard.fail_over(kept);
    shard.upload(RARELY);
    assert_eq!(digests(&objects, &PointInTime::Newest).unwrap(), shard.restore_point().1);
}

#[test]
fn a_shard_that_others_have_seen_go_counts_until_its_own_log_says_so() {
    let (root, objects) = (tempfile::tempdir().unwrap(), storage());
    let [mut drained, mut other] =
        ["drained", "other"].map(|name| Shard::open(&root.path().join(name), &objects));
    drained.push("list");
    drained.upload(RARELY);
    other.upload(RARELY);
    let name = other.uploader.progress.timeline.unwrap().name(Object::Complete);
    let mut complete: crate::contents::Complete = crate::contents::read(&*objects, &name).unwrap();
    complete.at_ms += 10;
    complete.shards.push((drained.store.shard_id().0, Some(complete.at_ms)));
    objects.put(&name, crate::contents::encode(&name, &complete)).unwrap();
    assert_eq!(digests(&objects, &PointInTime::Newest).unwrap(), drained.restore_point().1);
}

#[test]
fn a_storage_that_was_another_one_for_a_while_gets_what_it_has_missed() {
    let (directory, objects) = (tempfile::tempdir().unwrap(), storage());
    let mut shard = Shard::open(directory.path(), &objects);
    let take_all = || -> Vec<_> {
        let take = |name: String| {
            (objects.read(&name, None).unwrap(), objects.delete(&name).map(|()| name).unwrap())
        };
        names_in(&objects).into_iter().map(take).collect()
    };
    let mut write = || {
        shard.push("list");
        shard.upload(RARELY);
        shard.restore_point()
    };
    let (first, original) = (write(), take_all());
    let second = write();
    assert_eq!(digests(&objects, &first.0).unwrap(), first.1, "an empty storage gets all log that there is");
    take_all();
    original.into_iter().for_each(|(bytes, name)| objects.put(&name, bytes.into()).unwrap());
    for (restore_point, expected) in [write(), second, first] {
        assert_eq!(digests(&objects, &restore_point).unwrap(), expected);
    }
}

#[test]
fn a_master_uploads_at_once_when_its_last_slots_have_gone() {
    let (directory, objects) = (tempfile::tempdir().unwrap(), storage());
    let mut shard = Shard::open(directory.path(), &objects);
    shard.upload(RARELY);
    shard.push("list");
    shard.store.log().sync().unwrap();
    let role = || Role { cluster: CLUSTER, is_master: true, ..Role::default() };
    while shard.uploader.step(&shard.store, &role, settings(RARELY)).unwrap() {}
    let catalog = Catalog::read(objects, CLUSTER, &[]).unwrap();
    assert_eq!(catalog.timelines[0].end(), shard.store.log().end().lsn);
    assert!(
        catalog.shards()[&shard.store.shard_id()]
            .is_some_and(|gone_ms| gone_ms <= catalog.timelines[0].last_ms())
    );
}

/// For any pair of cuts, the restored list has the length that clients saw on one of the two shards.
#[test]
fn a_cut_at_any_two_records_of_a_migration_neither_loses_nor_doubles_the_slot() {
    let (root, objects, slot) = (tempfile::tempdir().unwrap(), storage(), SlotId::from_key(b"list"));
    let [mut from, mut to] = ["from", "to"].map(|name| Shard::open(&root.path().join(name), &objects));
    // The ends of each log's records, with the length that the list had for clients then.
    let (mut of_from, mut of_to) = (Vec::new(), vec![(Lsn::ZERO, 0)]);
    let end = |shard: &Shard| shard.store.log().end().lsn;
    from.push("list");
    of_from.push((end(&from), 1));
    let (leaving, _) = OutgoingSlots::begin(&from.store, to.store.shard_id(), vec![slot]).unwrap();
    of_from.push((end(&from), 1));
    let mut coming = IncomingSlots::begin(&to.store, from.store.shard_id(), &[slot], &|_| true).unwrap();
    of_to.push((end(&to), 0));
    from.store
        .send_snapshot(slot, &mut SlotSnapshotBuilder::default(), &mut |chunk| {
            coming.take_snapshot(&to.store, &chunk).is_ok()
        })
        .unwrap();
    of_to.push((end(&to), 0));
    coming.nearly_complete(&to.store, &[]).unwrap();
    of_to.push((end(&to), 0));
    let (at, mut bytes) = (end(&from), Vec::new());
    from.push("list");
    of_from.push((end(&from), 2));
    from.store.log().read_records(at, 1, &mut bytes).unwrap();
    let record = view_checked_record(&bytes, at);
    coming.take_record(&to.store, slot, record.header.sequence, record.body).unwrap();
    coming.complete(&to.store, &leaving.close(&from.store).unwrap().1).unwrap();
    of_to.push((end(&to), 0));
    coming.open(&to.store);
    to.push("list");
    of_to.push((end(&to), 3));
    leaving.end(&from.store, &|_| true).unwrap();
    of_from.push((end(&from), 2));
    finish_old_migrations(&to.store, &|_| SlotOwner::ThisShard).unwrap();
    of_to.push((end(&to), 3));
    to.change(slot, |data| _ = data.flush_slot(slot).unwrap());
    from.upload(RARELY);
    to.upload(RARELY);
    let length = |here: Lsn, there: Lsn| {
        let restore_point = PointInTime::RestorePoint(RestorePoint {
            at_ms: 0,
            shards: vec![from.place_at(here), to.place_at(there)],
            backup: None,
        });
        match restored(&objects, &restore_point, &[slot]).unwrap().slots[&slot]
            .keyspace(DatabaseId::ZERO)
            .peek(b"list", 0)
        {
            Some(ValueRef::List(list)) => list.len(),
            _ => 0,
        }
    };
    // Before the source's first migration note, both shards can claim the slot, and either result is right.
    for (&(here, had), &(there, has)) in
        of_from.iter().flat_map(|here| of_to.iter().map(move |there| (here, there)))
    {
        let found = length(here, there);
        assert!(
            found == had.max(has) || here == of_from[0].0 && found == had,
            "{found} at {here} and {there}"
        );
    }
    for &(here, _) in &of_from[1..] {
        assert_eq!(length(here, end(&to)), 0, "what was deleted at the target stays deleted");
    }
    let without_target = Catalog::read(objects.clone(), CLUSTER, &[to.store.shard_id().to_string()]).unwrap();
    let keys_of = |cuts: &[Cut]| digests_of(restore(&objects, cuts, &[slot], &mut |_| ()).unwrap());
    assert_eq!(
        keys_of(&plan(&without_target, &PointInTime::Newest).unwrap()),
        Digests::new(),
        "they are stale"
    );
    let without_another = Catalog::read(objects.clone(), CLUSTER, &[ShardId([9; 20]).to_string()]).unwrap();
    let shards = vec![from.place_at(end(&from)), to.place_at(Lsn::ZERO)];
    let in_between = PointInTime::RestorePoint(RestorePoint { at_ms: 0, shards, backup: None });
    assert_eq!(keys_of(&plan(&without_another, &in_between).unwrap()).len(), 1);
    let kept = end(&from);
    from.push("lost");
    from.upload(RARELY);
    from.fail_over(kept);
    from.upload(RARELY);
    assert_eq!(lost_states(&objects).unwrap()[0].keys().collect::<Vec<_>>(), [&SlotId::from_key(b"lost")]);
    let alone = PointInTime::RestorePoint(RestorePoint {
        at_ms: 0,
        shards: vec![to.place_at(of_to[2].0)],
        backup: None,
    });
    assert_eq!(restored(&objects, &alone, &[slot]).unwrap().on_their_way, [slot]);
}

/// A slot has left its shard just before that shard's archive begins. The target's clock is ahead, so by its
/// records the slot arrives later.
#[test]
fn a_slot_that_is_in_no_shard_at_a_time_is_not_restored_as_empty() {
    let (root, objects) = (tempfile::tempdir().unwrap(), storage());
    let [moved, unassigned, of_from, of_to] = [1, 2, 3, 4].map(|number| SlotId::new(number).unwrap());
    let mut shards = [("from", of_from), ("to", of_to)].map(|(name, slot)| Shard {
        slots: SlotRange::fold([slot]),
        ..Shard::open(&root.path().join(name), &objects)
    });
    let write_and_upload = |shard: &mut Shard| {
        shard.push("list");
        shard.upload(RARELY);
    };
    // The source has released the log of the migration, so its archive begins with slot snapshots.
    (0..4).for_each(|_| shards[0].set("large", &noise(512 << 10)));
    shards[0].store.checkpoint().unwrap();
    shards.iter_mut().for_each(write_and_upload);
    next_millisecond();
    let between = PointInTime::Time(wall_clock_ms());
    next_millisecond();
    let [from, to] = &shards;
    let _coming = IncomingSlots::begin(&to.store, from.store.shard_id(), &[moved], &|_| true).unwrap();
    shards.iter_mut().for_each(write_and_upload);
    assert_eq!(restored(&objects, &between, &[moved, unassigned]).unwrap().on_their_way, [moved]);
}

#[test]
fn damage_is_an_error_that_names_the_object_and_never_a_smaller_result() {
    let (directory, objects) = (tempfile::tempdir().unwrap(), storage());
    let mut shard = Shard::open(directory.path(), &objects);
    (0..3).for_each(|_| shard.set("large", &[0; 600_000]));
    shard.store.checkpoint().unwrap();
    for round in 0..3 {
        shard.upload(RARELY);
        shard.set(&format!("key{round}"), b"value");
    }
    shard.upload(RARELY);
    let (expected, mut noticed) = (shard.restore_point().1, 0);
    for name in names_in(&objects) {
        let valid = objects.read(&name, None).unwrap().to_vec();
        let flipped = |at: usize| Some([&valid[..at], &[valid[at] ^ 4], &valid[at + 1..]].concat());
        for wrong in (0..valid.len())
            .step_by(valid.len() / 12)
            .map(flipped)
            .chain([Some(valid[..valid.len() / 2].to_vec()), None])
        {
            let is_deleted = wrong.is_none();
            wrong.map_or_else(|| objects.delete(&name), |bytes| objects.put(&name, bytes)).unwrap();
            match digests(&objects, &PointInTime::Newest) {
                Ok(found) => assert_eq!(found, expected, "{name}"),
                Err(error) => {
                    assert!(is_deleted || error.to_string().contains(&name), "{name}: {error}");
                    noticed += 1;
                }
            }
        }
        objects.put(&name, valid).unwrap();
    }
    assert!(noticed > 50, "{noticed}");

    // A new master uploads what newer moments need.
    objects.delete(names_in(&objects).iter().find(|name| name.ends_with(".img")).unwrap()).unwrap();
    shard.uploader = Uploader::new(objects.clone());
    shard.upload(RARELY);
    assert_eq!(digests(&objects, &PointInTime::Newest).unwrap(), expected);
}

#[test]
fn old_objects_are_deleted_and_every_moment_since_is_kept() {
    let (directory, objects) = (tempfile::tempdir().unwrap(), storage());
    let mut shard = Shard::open(directory.path(), &objects);
    shard.set("written once", b"its slot snapshot is in the oldest object");
    let mut moments = Vec::new();
    for _ in 0..8 {
        shard.push("list");
        shard.upload(ALWAYS);
        next_millisecond();
        moments.push((wall_clock_ms(), shard.restore_point()));
        next_millisecond();
    }
    let own = shard.uploader.progress.timeline.unwrap();
    for (number, (at_ms, _)) in moments.iter().enumerate().skip(2) {
        let pruned = prune(&*objects, own, at_ms + 61_000, 1000).unwrap();
        assert!(pruned.deleted > 0);
        assert!(digests(&objects, &moments[number - 1].1.0).is_err());
        for (_, (restore_point, expected)) in &moments[number..] {
            assert_eq!(digests(&objects, restore_point).unwrap(), *expected);
        }
    }
    let is_snapshots = |name: &&String| matches!(names::parse(name), Some((_, Object::Images(..))));
    assert_eq!((names_in(&objects).iter().filter(is_snapshots).count(), names_in(&objects).len()), (2, 4));
}
