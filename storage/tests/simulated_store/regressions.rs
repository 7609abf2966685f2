//! One test for each bug that the simulation has found, and for each guarantee of the simulated disk.

use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use holdfast_ids::{Lsn, SlotId};
use holdfast_storage::checkpoint::slot_snapshot_format::{Compression, SlotSnapshotBuilder};
use holdfast_storage::data_dir::DataDir;
use holdfast_storage::log::{FsyncPolicy, LogConfig};
use holdfast_storage::mutation::{Expiry, Mutation};
use holdfast_storage::platform::files;
use holdfast_storage::platform::simulation::disk::{self, Faults};
use holdfast_storage::platform::simulation::{InstalledWorld, install};
use holdfast_storage::slots::Scratch;
use holdfast_storage::store::{Store, StoreConfig};

use crate::world::SmallWorld;

const ROOT: &str = "/simulated/machine/node";

fn world() -> (Rc<SmallWorld>, InstalledWorld) {
    let world = SmallWorld::from_seed(1);
    (world.clone(), install(world))
}

fn open(fsync: FsyncPolicy) -> Arc<Store> {
    let log = LogConfig { segment_size: 32 << 10, fsync, ..LogConfig::default() };
    let config = StoreConfig { log, checkpoint_log_size: 0, retain_bytes: 0, ..StoreConfig::default() };
    Store::open(Path::new(ROOT), config).unwrap().0
}

fn set(store: &Store, key: &str) -> Option<Lsn> {
    let mut scratch = Scratch::default();
    let mut slots = store.lock(&[SlotId::from_key(key.as_bytes())], 1, &mut scratch);
    let (key, value) = (key.as_bytes().into(), [7; 900].as_slice().into());
    slots.mutate(&Mutation::SetString { key, value, expiry: Expiry::Clear }).unwrap();
    let end = slots.commit().ok()?;
    store.log().write_up_to(end).ok()?;
    Some(end)
}

#[test]
fn after_a_failed_sync_the_next_start_writes_the_log_again() {
    let (world, _installed) = world();
    let disk = disk::machine_disk("machine");
    let store = open(FsyncPolicy::No);
    let end = set(&store, "key").unwrap();
    disk.set_faults(Path::new(ROOT), Faults { sync_error: Some(libc::EIO), ..Faults::default() });
    store.log().sync().unwrap_err();
    drop(store);
    world.drop_tasks();
    disk.clear_faults(Path::new(ROOT));
    let store = open(FsyncPolicy::No);
    assert_eq!(store.log().positions().durable_lsn(), end, "the log says that it is durable");
    drop(store);
    world.drop_tasks();
    disk.cut_power(&mut fastrand::Rng::with_seed(1));
    assert_eq!(open(FsyncPolicy::No).slots().key_count(), 1);
}

#[test]
fn changes_that_a_failed_log_refused_are_in_no_snapshot_and_no_reply() {
    let (_, _installed) = world();
    let disk = disk::machine_disk("machine");
    let store = open(FsyncPolicy::No);
    disk.set_faults(Path::new(ROOT), Faults { sync_error: Some(libc::EIO), ..Faults::default() });
    store.log().sync().unwrap_err();
    assert_eq!(set(&store, "key"), None);
    disk.clear_faults(Path::new(ROOT));
    store.checkpoint().unwrap_err();
    let slot = SlotId::from_key(b"key");
    store
        .send_snapshot(slot, &mut SlotSnapshotBuilder::new(Compression::Lz4), &mut |_| unreachable!())
        .unwrap_err();
    let newest = store.slots().with(slot, |slot| slot.newest_lsn());
    assert!(newest > store.log().end().lsn, "a reply that shows it waits for ever");
    drop(store);
    disk.kill(Path::new(ROOT));
    assert_eq!(open(FsyncPolicy::No).slots().key_count(), 0);
}

#[test]
fn the_log_counts_as_incomplete_until_it_is_confirmed_after_a_power_cut() {
    let (_, _installed) = world();
    let disk = disk::machine_disk("machine");
    let start = || DataDir::open_or_create(Path::new(ROOT), None).unwrap();
    drop(start());
    assert!(start().is_same_boot(), "a process that only died has lost nothing");
    disk.cut_power(&mut fastrand::Rng::with_seed(1));
    assert!(!start().is_same_boot());
    let doubtful = start();
    assert!(!doubtful.is_same_boot(), "the log has not been confirmed since the power cut");
    doubtful.mark_log_complete().unwrap();
    drop(doubtful);
    assert!(start().is_same_boot());
}

#[test]
fn writes_during_a_slow_sync_wait_for_the_next_sync() {
    let (world, _installed) = world();
    let disk = disk::machine_disk("machine");
    let sync_delay = Duration::from_millis(300);
    let store = open(FsyncPolicy::Always);
    world.run_for(Duration::from_millis(1));
    disk.set_faults(Path::new(ROOT), Faults { sync_delay, ..Faults::default() });
    let first = set(&store, "one").unwrap();
    world.run_for(Duration::from_millis(200));
    let second = set(&store, "two").unwrap();
    assert!(store.log().positions().durable_lsn() < first);
    world.run_for(Duration::from_millis(200));
    assert_eq!(store.log().positions().durable_lsn(), first);
    world.run_for(Duration::from_millis(300));
    assert_eq!(store.log().positions().durable_lsn(), second);
}

#[test]
fn a_rename_is_atomic_in_a_power_cut() {
    let (_, _installed) = world();
    let root = Path::new(ROOT);
    let mut seen = [0; 2];
    for seed in 0..100 {
        let disk = disk::machine_disk(&format!("of-seed-{seed}"));
        let root = Path::new("/simulated").join(format!("of-seed-{seed}"));
        let (old, new) = (root.join("old"), root.join("new"));
        files::create_new(&old).unwrap().sync_all().unwrap();
        files::sync_directory(&root).unwrap();
        files::rename(&old, &new).unwrap();
        disk.cut_power(&mut fastrand::Rng::with_seed(seed));
        let names = files::list(&root).unwrap();
        assert!(names == ["old"] || names == ["new"], "{names:?}");
        seen[usize::from(names == ["new"])] += 1;
    }
    assert!(seen.iter().all(|&count| count > 10), "{seen:?}");
    assert_eq!(files::open_read(&root.join("nothing")).unwrap_err().kind(), std::io::ErrorKind::NotFound);
}

#[test]
fn a_killed_process_loses_its_locks_and_open_files() {
    let (_, _installed) = world();
    let disk = disk::machine_disk("machine");
    let path = Path::new("/simulated/machine/LOCK");
    let first = files::open_read_write(path).unwrap();
    assert!(first.try_lock().unwrap() && first.try_lock().unwrap());
    let second = files::open_read_write(path).unwrap();
    assert!(!second.try_lock().unwrap());
    drop(first);
    assert!(second.try_lock().unwrap());
    disk.kill(path);
    assert_eq!(second.write_all_at(b"late", 0).unwrap_err().raw_os_error(), Some(libc::EIO));
    assert!(files::open_read_write(path).unwrap().try_lock().unwrap());
    assert_eq!(files::read(path).unwrap(), b"");
}

#[test]
fn a_full_disk_accepts_writes_to_reserved_space_and_after_a_removal() {
    let (_, _installed) = world();
    let disk = disk::machine_disk("machine");
    let root = Path::new("/simulated/machine");
    disk.set_faults(root, Faults { space_left: Some(1000), ..Faults::default() });
    let file = files::create_new(&root.join("a")).unwrap();
    file.reserve(0, 600).unwrap();
    let full = |outcome: std::io::Result<()>| outcome.unwrap_err().kind() == std::io::ErrorKind::StorageFull;
    let other = files::create_new(&root.join("b")).unwrap();
    assert!(full(other.reserve(0, 500)));
    other.write_all_at(&[1; 400], 0).unwrap();
    assert!(full(other.write_all_at(&[1; 1], 400)));
    file.write_all_at(&[1; 600], 0).unwrap();
    drop(file);
    files::remove_file(&root.join("a")).unwrap();
    files::sync_directory(root).unwrap();
    other.write_all_at(&[1; 500], 400).unwrap();
}
