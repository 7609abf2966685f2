//! Tests of passes, rewriting and loading, with a model of the slots (maps of keys) and of the log (a list of
//! records).

use std::collections::BTreeMap;
use std::fs;
use std::sync::atomic::AtomicBool;

use holdfast_ids::{Epoch, ShardId, SlotSequence};

use super::*;
use crate::checkpoint::load::{LoadReport, SlotSnapshotVisitor, load_all, load_one};
use crate::checkpoint::slot_snapshot_files;
use crate::checkpoint::slot_snapshot_files::SlotSnapshotFileError;
use crate::checkpoint::slot_snapshot_format::{Entry, SlotSnapshotKind, SlotSnapshotStamp};
use crate::data_dir::DataDir;
use crate::platform::files::faults::{self, Operation};
use crate::platform::locks::Mutex;

type Keys = BTreeMap<Vec<u8>, Vec<u8>>;

#[derive(Clone, Default, PartialEq, Debug)]
struct ModelSlot {
    sequence: u64,
    newest_lsn: u64,
    snapshotted: u64,
    keys: Keys,
}

/// A record of the log model: slot, sequence, key, value. It counts as 10 bytes of log.
type Record = (SlotId, u64, Vec<u8>, Vec<u8>);
const RECORD_SIZE: u64 = 10;

#[derive(Default)]
struct World {
    slots: Vec<Mutex<ModelSlot>>,
    log: Mutex<Vec<Record>>,
    log_is_lost: AtomicBool,
    waited: Mutex<Vec<u64>>,
    snapshots: Option<std::path::PathBuf>,
    manifest: Option<Arc<Manifest>>,
    /// The disk is full, and log is released after this many bytes of slot snapshots.
    stage_bytes: Option<u64>,
    /// Up to where the log was released before a pass ended.
    released: Mutex<Vec<Lsn>>,
}

impl World {
    fn new(slots: usize) -> Self {
        Self { slots: (0..slots).map(|_| Mutex::default()).collect(), ..Self::default() }
    }

    fn write(&self, number: usize, key: &[u8], value: &[u8]) {
        let mut slot = self.slots[number].lock();
        slot.sequence += 1;
        slot.keys.insert(key.to_vec(), value.to_vec());
        let mut log = self.log.lock();
        log.push((id(number), slot.sequence, key.to_vec(), value.to_vec()));
        slot.newest_lsn = log.len() as u64 * RECORD_SIZE;
    }

    fn state(&self) -> Vec<(u64, Keys)> {
        self.slots.iter().map(|slot| slot.lock()).map(|slot| (slot.sequence, slot.keys.clone())).collect()
    }

    /// The state after a restart: loads the slot snapshots, then applies the log from the covered LSN on.
    fn recovered(&self, manifest: &Manifest) -> Vec<(u64, Keys)> {
        let loaded = Loaded { slots: self.slots.iter().map(|_| Mutex::default()).collect() };
        load_all(manifest, 4, &loaded).unwrap();
        let from = (manifest.covered_lsn().0 / RECORD_SIZE) as usize;
        for (slot, sequence, key, value) in self.log.lock().iter().skip(from) {
            let mut slot = loaded.slots[slot.index()].lock();
            if *sequence > slot.0 {
                assert_eq!(*sequence, slot.0 + 1, "a record is missing");
                slot.0 = *sequence;
                slot.1.insert(key.clone(), value.clone());
            }
        }
        loaded.slots.into_iter().map(Mutex::into_inner).collect()
    }
}

fn id(number: usize) -> SlotId {
    SlotId::new(number as u16).unwrap()
}

impl SlotSource for World {
    fn applied_lsn(&self) -> Lsn {
        Lsn(self.log.lock().len() as u64 * RECORD_SIZE)
    }

    fn dirty_slots(&self) -> Vec<SlotId> {
        let dirty = |slot: &ModelSlot| slot.snapshotted < slot.sequence;
        (0..self.slots.len()).filter(|&number| dirty(&self.slots[number].lock())).map(id).collect()
    }

    fn copy_slot(
        &self,
        slot: SlotId,
        snapshot: &mut SlotSnapshotBuilder,
        _store: StoreChunks<'_>,
    ) -> Result<(), SlotSnapshotFileError> {
        let model = self.slots[slot.index()].lock();
        snapshot.begin(SlotSnapshotStamp {
            kind: SlotSnapshotKind::Slot,
            shard: ShardId([7; 20]),
            slot,
            epoch: Epoch(1),
            sequence: SlotSequence(model.sequence),
            lsn: Lsn(model.newest_lsn),
            value_version: 1,
        });
        model.keys.iter().for_each(|(key, value)| snapshot.push(key, None, value));
        Ok(())
    }

    fn stage_bytes(&self) -> Option<u64> {
        self.stage_bytes
    }

    fn covered_without(&self, missing: &[SlotId]) -> Lsn {
        let is_missing = |(slot, sequence, ..): &Record| {
            missing.contains(slot) && *sequence > self.slots[slot.index()].lock().snapshotted
        };
        let log = self.log.lock().clone();
        let first = log.iter().position(is_missing);
        Lsn(first.map_or(u64::MAX, |number| number as u64 * RECORD_SIZE))
    }

    fn on_covered(&self, covered: Lsn) {
        let manifest = self.manifest.as_ref().unwrap();
        assert_eq!(self.recovered(manifest), self.state(), "the log was released too early");
        self.released.lock().push(covered);
    }

    fn wait_until_safe(&self, lsn: Lsn) -> Result<(), String> {
        self.waited.lock().push(lsn.0);
        if self.log_is_lost.load(Ordering::Relaxed) {
            return Err("the master has changed".to_owned());
        }
        if let (Some(snapshots), Some(manifest)) = (&self.snapshots, &self.manifest) {
            let newest = slot_snapshot_files::list(snapshots, false).unwrap().into_keys().max().unwrap_or(0);
            assert_eq!(newest, manifest.rows().newest_file, "a file was published before the log was safe");
        }
        Ok(())
    }

    fn on_snapshotted(&self, slot: SlotId, row: &SlotSnapshotRow) {
        if let Some(manifest) = &self.manifest {
            let known = manifest.rows().rows[&SlotSnapshotOf::Slot(slot)];
            assert_eq!(known, *row, "a slot was called snapshotted before the manifest had it");
        }
        self.slots[slot.index()].lock().snapshotted = row.sequence.0;
    }
}

struct Loaded {
    slots: Vec<Mutex<(u64, Keys)>>,
}

impl SlotSnapshotVisitor for Loaded {
    fn on_snapshot(&self, stamp: &SlotSnapshotStamp, _keys: u64) {
        *self.slots[stamp.slot.index()].lock() = (stamp.sequence.0, Keys::new());
    }

    fn on_entry(&self, stamp: &SlotSnapshotStamp, entry: Entry<'_>) -> Result<(), String> {
        if entry.value == b"nonsense" {
            return Err("no value".to_owned());
        }
        self.slots[stamp.slot.index()].lock().1.insert(entry.key.to_vec(), entry.value.to_vec());
        Ok(())
    }
}

struct Fixture {
    temp: tempfile::TempDir,
    dir: Arc<DataDir>,
    world: World,
    checkpointer: Checkpointer,
}

fn fixture(slots: usize, file_size: u64) -> Fixture {
    let temp = tempfile::tempdir().unwrap();
    let dir = Arc::new(DataDir::open_or_create(temp.path(), None).unwrap());
    let manifest = Arc::new(Manifest::open(dir.clone()).unwrap());
    let mut world = World::new(slots);
    (world.snapshots, world.manifest) = (Some(dir.snapshots()), Some(manifest.clone()));
    let settings = PassSettings { file_size, compression: Compression::Lz4 };
    Fixture { temp, dir, world, checkpointer: Checkpointer::new(manifest, settings) }
}

impl Fixture {
    /// Closes the manifest and opens it again, as a restart does.
    fn reopened(&mut self) -> Arc<Manifest> {
        let settings = self.checkpointer.settings;
        self.world.manifest = None;
        let elsewhere = DataDir::open_or_create(&self.temp.path().join("elsewhere"), None).unwrap();
        let placeholder = Arc::new(Manifest::open(Arc::new(elsewhere)).unwrap());
        self.checkpointer = Checkpointer::new(placeholder, settings);
        let manifest = Arc::new(Manifest::open(self.dir.clone()).unwrap());
        self.checkpointer = Checkpointer::new(manifest.clone(), settings);
        manifest
    }
}

#[test]
fn snapshots_and_the_log_after_them_give_the_state() {
    let mut fixture = fixture(50, 10_000);
    for number in 0..50 {
        for key in 0..20u8 {
            fixture.world.write(number, &[key], &[number as u8; 100]);
        }
    }
    let report = fixture.checkpointer.run(&fixture.world).unwrap();
    assert_eq!((report.slots, report.keys, report.covered_lsn), (50, 1000, Lsn(10_000)));
    assert!(report.files > 1);
    fixture.world.write(3, b"later", b"x");
    let state = fixture.world.state();
    let manifest = fixture.reopened();
    assert_eq!(manifest.covered_lsn(), Lsn(10_000));
    assert_eq!(fixture.world.recovered(&manifest), state);

    let report = fixture.checkpointer.run(&fixture.world).unwrap();
    assert_eq!((report.slots, report.covered_lsn), (1, Lsn(10_010)));
    let report = fixture.checkpointer.run(&fixture.world).unwrap();
    assert_eq!((report.slots, report.files, report.covered_lsn), (0, 0, Lsn(10_010)));
    assert_eq!(fixture.checkpointer.progress().passes(), (2, 0));
}

#[test]
fn writes_during_a_pass_are_in_the_snapshots_or_above_the_covered_lsn() {
    let fixture = fixture(16, 3_000);
    let stop = AtomicBool::new(false);
    std::thread::scope(|scope| {
        for seed in 0..2u64 {
            let (world, stop) = (&fixture.world, &stop);
            scope.spawn(move || {
                let mut rng = fastrand::Rng::with_seed(seed);
                while !stop.load(Ordering::Relaxed) {
                    world.write(rng.usize(0..16), &[rng.u8(0..8)], &rng.u64(..).to_le_bytes());
                }
            });
        }
        let mut busy_passes = 0;
        while busy_passes < 12 {
            busy_passes += u32::from(fixture.checkpointer.run(&fixture.world).unwrap().slots > 0);
        }
        stop.store(true, Ordering::Relaxed);
    });
    assert!(fixture.checkpointer.manifest().covered_lsn() > Lsn::ZERO);
    assert_eq!(fixture.world.recovered(fixture.checkpointer.manifest()), fixture.world.state());
}

#[test]
fn no_snapshot_gets_ahead_of_a_truncated_log() {
    let fixture = fixture(4, 1 << 20);
    fixture.world.write(1, b"k", b"v");
    fixture.checkpointer.run(&fixture.world).unwrap();
    fixture.world.write(1, b"k", b"lost");
    fixture.world.write(2, b"k", b"lost");
    fixture.world.log_is_lost.store(true, Ordering::Relaxed);
    let error = fixture.checkpointer.run(&fixture.world).unwrap_err();
    assert!(matches!(error, PassError::LogNotSafe { lsn: Lsn(30), .. }), "{error}");
    assert_eq!(fixture.world.waited.lock().as_slice(), [10, 10, 10, 30]);
    let manifest = fixture.checkpointer.manifest();
    assert_eq!(manifest.covered_lsn(), Lsn(10));
    assert_eq!(manifest.rows().rows.len(), 1);
    assert_eq!(
        fs::read_dir(fixture.dir.snapshots()).unwrap().count(),
        1,
        "the unfinished file was not removed"
    );
    assert_eq!(fixture.checkpointer.progress().passes(), (1, 1));
    assert!(!fixture.checkpointer.progress().is_running());
    fixture.world.log_is_lost.store(false, Ordering::Relaxed);
    assert_eq!(fixture.checkpointer.run(&fixture.world).unwrap().covered_lsn, Lsn(30));
}

#[test]
fn a_clean_store_too_waits_for_the_log_before_calling_it_covered() {
    let fixture = fixture(4, 1 << 20);
    fixture.world.write(1, b"k", b"v");
    fixture.world.slots[1].lock().snapshotted = 1;
    fixture.world.log_is_lost.store(true, Ordering::Relaxed);
    assert!(fixture.checkpointer.run(&fixture.world).is_err());
    assert_eq!(fixture.checkpointer.manifest().covered_lsn(), Lsn::ZERO);
}

#[test]
fn on_a_full_disk_log_is_released_before_the_pass_ends() {
    let mut fixture = fixture(50, 1 << 20);
    let mut rng = fastrand::Rng::with_seed(3);
    for number in (0..50).chain(0..50) {
        let value: Vec<u8> = std::iter::repeat_with(|| rng.u8(..)).take(100).collect();
        fixture.world.write(number, b"key", &value);
    }
    fixture.world.stage_bytes = Some(2000);
    let report = fixture.checkpointer.run(&fixture.world).unwrap();
    let released = fixture.world.released.lock();
    assert!(released.len() > 2 && released.is_sorted(), "{released:?}");
    assert!(released[0] > Lsn::ZERO && released[0] < Lsn(250), "{released:?}");
    assert_eq!((report.covered_lsn, report.slots), (Lsn(1000), 50));
}

#[test]
fn the_tally_follows_each_file_of_a_pass() {
    struct Watching<'a>(&'a World, &'a DataDir);
    impl SlotSource for Watching<'_> {
        fn applied_lsn(&self) -> Lsn {
            self.0.applied_lsn()
        }
        fn dirty_slots(&self) -> Vec<SlotId> {
            self.0.dirty_slots()
        }
        fn copy_slot(
            &self,
            slot: SlotId,
            snapshot: &mut SlotSnapshotBuilder,
            store: StoreChunks<'_>,
        ) -> Result<(), SlotSnapshotFileError> {
            assert_eq!(self.1.identity().snapshots.slots, slot.number());
            self.0.copy_slot(slot, snapshot, store)
        }
        fn wait_until_safe(&self, lsn: Lsn) -> Result<(), String> {
            self.0.wait_until_safe(lsn)
        }
        fn on_snapshotted(&self, slot: SlotId, row: &SlotSnapshotRow) {
            self.0.on_snapshotted(slot, row);
        }
    }
    // Each slot snapshot gets a file of its own.
    let fixture = fixture(3, 100);
    (0..3).for_each(|number| fixture.world.write(number, b"k", b"v"));
    assert_eq!(fixture.checkpointer.run(&Watching(&fixture.world, &fixture.dir)).unwrap().files, 3);
}

#[test]
fn one_pass_runs_at_a_time() {
    struct Nested<'a>(&'a World, &'a Checkpointer);
    impl SlotSource for Nested<'_> {
        fn applied_lsn(&self) -> Lsn {
            assert!(self.1.progress().is_running());
            assert!(matches!(self.1.run(self.0), Err(PassError::Running)));
            self.0.applied_lsn()
        }
        fn dirty_slots(&self) -> Vec<SlotId> {
            self.0.dirty_slots()
        }
        fn copy_slot(
            &self,
            slot: SlotId,
            snapshot: &mut SlotSnapshotBuilder,
            store: StoreChunks<'_>,
        ) -> Result<(), SlotSnapshotFileError> {
            self.0.copy_slot(slot, snapshot, store)
        }
        fn wait_until_safe(&self, lsn: Lsn) -> Result<(), String> {
            self.0.wait_until_safe(lsn)
        }
        fn on_snapshotted(&self, slot: SlotId, row: &SlotSnapshotRow) {
            self.0.on_snapshotted(slot, row);
        }
    }
    let fixture = fixture(1, 1000);
    fixture.world.write(0, b"k", b"v");
    fixture.checkpointer.run(&Nested(&fixture.world, &fixture.checkpointer)).unwrap();
    fixture.checkpointer.run(&fixture.world).unwrap();
}

#[test]
fn mostly_dead_files_are_rewritten_and_nothing_is_lost() {
    let mut fixture = fixture(200, 8 << 10);
    let mut rng = fastrand::Rng::with_seed(9);
    for number in 0..200 {
        fixture.world.write(number, b"first", &[1; 200]);
    }
    let mut rewritten = 0;
    for _ in 0..30 {
        for _ in 0..10 {
            fixture.world.write(rng.usize(0..40), b"k", &rng.u64(..).to_le_bytes());
        }
        rewritten += fixture.checkpointer.run(&fixture.world).unwrap().rewritten_files;
    }
    assert!(rewritten > 0);
    let usage = fixture.checkpointer.manifest().usage().unwrap();
    let (length, live): (u64, u64) =
        usage.values().fold((0, 0), |sum, file| (sum.0 + file.length, sum.1 + file.live));
    assert!(length < 3 * live, "{length} bytes for {live}");
    let on_disk = slot_snapshot_files::list(&fixture.dir.snapshots(), false).unwrap();
    assert_eq!(on_disk.into_keys().collect::<Vec<_>>(), usage.into_keys().collect::<Vec<_>>());
    let state = fixture.world.state();
    assert_eq!(fixture.world.recovered(fixture.checkpointer.manifest()), state);
    // The same state is recovered when only the slot snapshot files are left.
    let rows = fixture.checkpointer.manifest().rows().rows;
    fs::remove_dir_all(fixture.dir.state()).unwrap();
    let manifest = fixture.reopened();
    assert_eq!(manifest.rows().rows, rows);
    assert_eq!(fixture.world.recovered(&manifest), state);
}

#[test]
fn a_file_that_cannot_be_rewritten_does_not_keep_the_log() {
    let fixture = fixture(20, 1 << 20);
    (0..20).for_each(|number| fixture.world.write(number, b"key", &[b'a' + number as u8; 300]));
    fixture.checkpointer.run(&fixture.world).unwrap();
    let row = fixture.checkpointer.manifest().rows().rows[&SlotSnapshotOf::Slot(id(7))];
    let path = slot_snapshot_files::path_of(&fixture.dir.snapshots(), row.file);
    let mut damaged = fs::read(&path).unwrap();
    damaged[(row.offset + row.length) as usize - 1] ^= 1;
    fs::write(&path, damaged).unwrap();
    // Most of the file is dead now, so the pass reads it to rewrite it.
    (8..20).for_each(|number| fixture.world.write(number, b"key", b"new"));
    let report = fixture.checkpointer.run(&fixture.world).unwrap();
    assert_eq!((report.covered_lsn, report.rewritten_files), (fixture.world.applied_lsn(), 0));
    assert!(path.exists(), "a file with the only snapshots of some slots was removed");
}

#[test]
fn a_slot_larger_than_many_chunks_loads_back() {
    let fixture = fixture(2, 1 << 20);
    let mut rng = fastrand::Rng::with_seed(3);
    for key in 0..40u8 {
        let value: Vec<u8> = (0..200_000).map(|_| rng.u8(..)).collect();
        fixture.world.write(1, &[key], &value);
    }
    fixture.checkpointer.run(&fixture.world).unwrap();
    assert!(fixture.world.recovered(fixture.checkpointer.manifest()) == fixture.world.state());
}

#[test]
fn a_damaged_snapshot_is_named_and_not_loaded() {
    let fixture = fixture(20, 1 << 20);
    for number in 0..20 {
        fixture.world.write(number, b"key", &[b'a' + number as u8; 30]);
    }
    fixture.checkpointer.run(&fixture.world).unwrap();
    let manifest = fixture.checkpointer.manifest();
    let row = manifest.rows().rows[&SlotSnapshotOf::Slot(id(7))];
    let path = slot_snapshot_files::path_of(&fixture.dir.snapshots(), row.file);
    let whole = fs::read(&path).unwrap();
    let loaded = || Loaded { slots: (0..20).map(|_| Mutex::default()).collect() };
    for at in row.offset..row.offset + row.length {
        let mut damaged = whole.clone();
        damaged[at as usize] ^= 4;
        fs::write(&path, damaged).unwrap();
        let error = load_all(manifest, 3, &loaded()).unwrap_err().to_string();
        assert!(error.contains(&format!("{}, offset {}", path.display(), row.offset)), "{error}");
    }
    // Puts the snapshot of another slot in its place: it is undamaged, but not the one that the manifest
    // names.
    let other = manifest.rows().rows[&SlotSnapshotOf::Slot(id(8))];
    assert_eq!(other.length, row.length);
    let mut swapped = whole.clone();
    swapped.copy_within(other.offset as usize..(other.offset + other.length) as usize, row.offset as usize);
    fs::write(&path, swapped).unwrap();
    let error = load_all(manifest, 3, &loaded()).unwrap_err().to_string();
    assert!(error.contains("(slot 7)") && error.contains("another slot snapshot"), "{error}");
    fs::write(&path, whole).unwrap();
    let report = load_all(manifest, 3, &loaded()).unwrap();
    assert_eq!((report.slots, report.keys), (20, 20));
}

#[test]
fn an_invalid_value_ends_loading_and_the_error_names_its_key() {
    let fixture = fixture(2, 1 << 20);
    fixture.world.write(1, b"k\n", b"nonsense");
    fixture.checkpointer.run(&fixture.world).unwrap();
    let loaded = Loaded { slots: (0..2).map(|_| Mutex::default()).collect() };
    let error = load_all(fixture.checkpointer.manifest(), 2, &loaded).unwrap_err().to_string();
    assert!(error.contains("slot 1") && error.contains("k\\\\n") && error.ends_with("no value"), "{error}");
}

#[test]
fn one_slot_can_be_loaded_alone_and_an_empty_manifest_loads() {
    let fixture = fixture(3, 1 << 20);
    let loaded = Loaded { slots: (0..3).map(|_| Mutex::default()).collect() };
    let manifest = fixture.checkpointer.manifest();
    assert_eq!(load_all(manifest, 2, &loaded).unwrap(), LoadReport::default());
    fixture.world.write(1, b"k", b"v");
    fixture.checkpointer.run(&fixture.world).unwrap();
    assert!(!load_one(manifest, SlotSnapshotOf::Slot(id(2)), &loaded).unwrap());
    assert!(load_one(manifest, SlotSnapshotOf::Slot(id(1)), &loaded).unwrap());
    assert_eq!(loaded.slots[1].lock().1[b"k".as_slice()], b"v");
}

#[test]
fn a_failing_disk_fails_the_pass_and_nothing_is_called_covered() {
    type Place = fn(&DataDir) -> std::path::PathBuf;
    let failures: [(&str, Place, Operation, i32); 5] = [
        ("slot snapshot written", DataDir::snapshots, Operation::Write, libc::ENOSPC),
        ("slot snapshot synced", DataDir::snapshots, Operation::Sync, libc::EIO),
        ("manifest synced", DataDir::state, Operation::Sync, libc::EIO),
        ("header written", |dir| dir.root().join("node.new"), Operation::Write, libc::ENOSPC),
        ("header synced", |dir| dir.root().join("node.new"), Operation::Sync, libc::EIO),
    ];
    let both = [true, false].into_iter().flat_map(|restarts| failures.map(|failure| (restarts, failure)));
    for (restarts, (name, place, operation, error)) in both {
        let mut fixture = fixture(4, 1 << 20);
        fixture.world.write(1, b"k", b"v");
        fixture.checkpointer.run(&fixture.world).unwrap();
        fixture.world.write(1, b"k", b"w");
        fixture.world.write(2, b"k", b"w");
        let state = fixture.world.state();
        let place = place(&fixture.dir);
        faults::fail(&place, operation, error);
        let failed = fixture.checkpointer.run(&fixture.world).expect_err(name);
        assert!(
            failed.to_string().contains(&std::io::Error::from_raw_os_error(error).to_string()),
            "{failed}"
        );
        assert_eq!(fixture.checkpointer.manifest().covered_lsn(), Lsn(10), "{name}");
        faults::clear(&place);
        if restarts {
            let manifest = fixture.reopened();
            assert_eq!(fixture.world.recovered(&manifest), state, "{name}");
        } else {
            // The failed pass published a file without committing its rows. The next pass must cope with
            // that.
            fixture.world.snapshots = None;
        }
        assert_eq!(fixture.checkpointer.run(&fixture.world).unwrap().covered_lsn, Lsn(30), "{name}");
        assert_eq!(fixture.world.recovered(fixture.checkpointer.manifest()), state, "{name}");
        let manifest = fixture.reopened();
        assert_eq!(fixture.world.recovered(&manifest), state, "{name}");
    }
}
