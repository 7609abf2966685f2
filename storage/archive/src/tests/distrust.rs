//! Tests with second writers, damage, wrong clocks and pruning. The master's verdict must be true, and a
//! restore must be correct or refused.

use holdfast_storage::checkpoint::slot_snapshot_format::{CHUNK_HEADER_SIZE, ChunkHeader};
use holdfast_storage::platform::locks::Mutex;

use super::*;
use crate::catalog::Occurrence;
use crate::contents::{self, Backup, SlotSnapshotObject};
use crate::encryption::{Encryption, Keys};
use crate::names::{IndexName, SetupName};
use crate::setup::{self, Setup};
use crate::verify::verify;

const DAY_MS: u64 = 86_400_000;

fn copy_of(own: &Path, objects: &Arc<dyn Objects>) -> Shard {
    let copy = own.with_extension("copy");
    assert!(std::process::Command::new("cp").arg("-r").args([own, &copy]).status().unwrap().success());
    Shard::open(&copy, objects)
}

fn catalog(objects: &Arc<dyn Objects>) -> Catalog {
    Catalog::read(objects.clone(), CLUSTER, &[]).unwrap()
}

fn is_verified(objects: &Arc<dyn Objects>) -> bool {
    let found = verify(&catalog(objects), wall_clock_ms(), &mut |_| ()).unwrap();
    found.garbled.is_empty() && found.lost.is_empty() && found.lost_restore_points.is_empty()
}

fn garble(objects: &Arc<dyn Objects>, name: &str) {
    let mut bytes = objects.read(name, None).unwrap().to_vec();
    let at = bytes.len() - 12;
    bytes[at] ^= 0x55;
    objects.put(name, bytes).unwrap();
}

fn first_named(objects: &Arc<dyn Objects>, part: &str) -> String {
    names_in(objects).into_iter().find(|name| name.contains(part)).unwrap()
}

/// A shard whose first slot snapshots hold a key that never changes, and whose oldest log is gone from its
/// disk.
fn with_history(path: &Path, objects: &Arc<dyn Objects>) -> (Shard, Vec<(PointInTime, Digests)>) {
    let mut shard = Shard { keep_ms: Some(DAY_MS), ..Shard::open(path, objects) };
    (0..3).for_each(|_| shard.set("cold", &[1; 600_000]));
    shard.store.checkpoint().unwrap();
    shard.upload(RARELY);
    let mut moments = Vec::new();
    for _ in 0..4 {
        next_millisecond();
        shard.push("list");
        moments.push(shard.restore_point());
        shard.upload(RARELY);
        shard.push("list");
        shard.upload(ALWAYS);
    }
    (shard, moments)
}

#[test]
fn a_second_writer_is_noticed_wherever_it_begins_and_a_restore_asks_until_one_is_chosen() {
    for (is_behind, has_new_epoch) in [(false, false), (false, true), (true, false), (true, true)] {
        let (root, objects) = (tempfile::tempdir().unwrap(), storage());
        let mut real = Shard::open(&root.path().join("real"), &objects);
        real.set("price", b"19.99");
        real.upload(RARELY);
        let (before, mut copy) = (real.restore_point(), copy_of(&root.path().join("real"), &objects));
        if is_behind {
            real.push("orders");
            real.upload(RARELY);
        }
        if has_new_epoch {
            copy.fail_over(copy.store.log().end().lsn);
        }
        copy.set("price", b"00.01");
        copy.upload(RARELY);
        real.push("orders");
        real.upload(RARELY);
        assert_eq!(real.uploader.verdict().rivals.len(), 1, "{is_behind} {has_new_epoch}");
        let Err(PlanError::Forked(heads)) = digests(&objects, &PointInTime::Newest) else {
            panic!("it must ask")
        };
        assert_eq!(heads.len(), 2);
        real.repair();
        assert_eq!(digests(&objects, &PointInTime::Newest).unwrap(), real.restore_point().1);
        assert_eq!(digests(&objects, &before.0).unwrap(), before.1);
        assert!(is_verified(&objects));

        // If the copied node is still running, the archive forks again, even if that node has no new writes.
        copy.upload(RARELY);
        assert!(matches!(digests(&objects, &PointInTime::Newest), Err(PlanError::Forked(_))));
    }
}

#[test]
fn an_archive_does_not_fork_after_more_failovers_than_the_log_remembers() {
    for is_reachable in [true, false] {
        let (directory, objects) = (tempfile::tempdir().unwrap(), storage());
        let mut shard = Shard::open(directory.path(), &objects);
        for epoch in 1..200 {
            shard.store.log().start_epoch(Epoch(epoch), shard.store.node_id(), wall_clock_ms()).unwrap();
            if epoch == 3 {
                shard.upload(RARELY);
            }
        }
        (0..3).for_each(|_| shard.set("filler", &[1; 600_000]));
        if is_reachable {
            shard.upload(RARELY);
        }
        for _ in 0..2 {
            drop(shard);
            shard = Shard::open(directory.path(), &objects);
            shard.store.checkpoint().unwrap();
        }
        assert!(shard.store.log().epoch_history()[0].0 > Epoch(3));
        for _ in 0..2 {
            shard.push("list");
            shard.upload(RARELY);
        }
        assert_eq!(digests(&objects, &PointInTime::Newest).unwrap(), shard.restore_point().1);
    }
}

#[test]
fn two_logs_in_one_timeline_are_refused() {
    let (root, objects, elsewhere) = (tempfile::tempdir().unwrap(), storage(), storage());
    let mut real = Shard::open(&root.path().join("real"), &objects);
    real.set("price", b"19.99");
    real.upload(RARELY);
    let mut copy = copy_of(&root.path().join("real"), &elsewhere);
    let carry = |from: &Arc<dyn Objects>, to: &Arc<dyn Objects>, part: &str| {
        for name in names_in(from).iter().filter(|name| name.contains(part)) {
            to.put(name, from.read(name, None).unwrap().into()).unwrap();
        }
    };
    carry(&objects, &elsewhere, "");
    copy.set("price", b"00.01");
    copy.upload(RARELY);
    next_millisecond();
    real.set("price", b"29.99");
    real.upload(RARELY);
    carry(&elsewhere, &objects, "/log/");
    assert!(digests(&objects, &PointInTime::Newest).unwrap_err().to_string().contains("different logs"));
    real.repair();
    assert_eq!(digests(&objects, &PointInTime::Newest).unwrap(), real.restore_point().1);
}

#[test]
fn snapshots_that_a_bucket_rule_has_deleted_are_uploaded_afresh_and_younger_moments_come_back() {
    let (directory, objects) = (tempfile::tempdir().unwrap(), storage());
    let (mut shard, moments) = with_history(directory.path(), &objects);
    objects.delete(&first_named(&objects, ".img")).unwrap();
    assert!(digests(&objects, &PointInTime::Newest).is_err());
    shard.upload(RARELY);
    assert!(shard.uploader.verdict().damage.is_none());
    for (moment, expected) in moments.iter().chain([&(PointInTime::Newest, shard.restore_point().1)]) {
        assert_eq!(digests(&objects, moment).unwrap(), *expected);
    }
}

#[test]
fn a_garbled_snapshot_is_found_without_being_asked_and_a_loss_is_reported_until_it_is_accepted() {
    let (directory, objects) = (tempfile::tempdir().unwrap(), storage());
    let (mut shard, _) = with_history(directory.path(), &objects);
    shard.set("cold", b"changed, so no later slot snapshot can stand in");
    shard.upload(RARELY);
    let name = first_named(&objects, ".img");
    garble(&objects, &name);
    let shards = [shard.store.shard_id()].into();
    let role = Role {
        cluster: CLUSTER,
        is_master: true,
        follows: false,
        slots: SlotRange::fold(SlotId::all()),
        shards,
    };
    // A changed `archive-keep` makes a check due at once.
    let often = Settings { delay_ms: 1, keep_ms: Some(2 * DAY_MS), ..settings(RARELY) };
    for _ in 0..100_000 {
        shard.uploader.step_and_check(&shard.store, &|| role.clone(), often).unwrap();
        if shard.uploader.verdict().lost_until_ms.is_some() {
            break;
        }
        next_millisecond();
    }
    assert_eq!(digests(&objects, &PointInTime::Newest).unwrap(), shard.restore_point().1);
    assert_eq!(shard.uploader.verdict().lost_until_ms, shard.uploader.progress.restorable_from_ms);
    assert!(!is_verified(&objects));
    shard.repair();
    assert!(is_verified(&objects) && shard.uploader.verdict().lost_until_ms.is_none());
}

#[test]
fn verify_notices_each_garbled_or_missing_object_and_a_repair_leaves_only_true_claims() {
    let (root, valid) = (tempfile::tempdir().unwrap(), storage());
    let (mut shard, moments) = with_history(&root.path().join("node"), &valid);
    let (newest, slots) =
        (shard.restore_point().1, ["cold", "list"].map(|key| SlotId::from_key(key.as_bytes())));
    let slots = Vec::from_iter(std::collections::BTreeSet::from(slots));
    let found = |objects: &Arc<dyn Objects>, moment: &PointInTime| {
        let slots = restored(objects, moment, &slots).ok()?.slots;
        Some(slots.into_iter().map(|(slot, data)| (slot, data.digest())).collect::<Digests>())
    };
    for (name, is_deleted) in names_in(&valid).iter().flat_map(|name| [(name, false), (name, true)]) {
        let objects = storage();
        for name in names_in(&valid) {
            objects.put(&name, valid.read(&name, None).unwrap().into()).unwrap();
        }
        if is_deleted {
            objects.delete(name).unwrap()
        } else {
            garble(&objects, name)
        };
        let are_all_right = || {
            moments.iter().all(|(restore_point, was)| found(&objects, restore_point).as_ref() == Some(was))
        };
        if !name.contains("/complete/") {
            assert!(!is_verified(&objects) || is_deleted && are_all_right(), "{name}");
        }
        assert!(found(&objects, &PointInTime::Newest).is_none_or(|found| found == newest), "{name}");
        shard.uploader = Uploader::new(objects.clone());
        shard.repair();
        assert_eq!(found(&objects, &PointInTime::Newest).as_ref(), Some(&newest), "{name}");
        let has_given_up = shard.uploader.verdict().repaired.iter().any(|line| line.contains("are lost"));
        assert!(is_verified(&objects) && (has_given_up || are_all_right()), "{name}");
    }
}

#[test]
fn a_master_that_sees_nothing_of_another_shard_says_so() {
    let (root, objects) = (tempfile::tempdir().unwrap(), storage());
    let [mut one, mut other] = ["one", "other"].map(|name| Shard::open(&root.path().join(name), &objects));
    let role = Role {
        cluster: CLUSTER,
        is_master: true,
        follows: false,
        slots: SlotRange::fold(SlotId::all()),
        shards: [one.store.shard_id(), other.store.shard_id()].into(),
    };
    let mut absent = || {
        one.uploader.hurry();
        one.uploader.step(&one.store, &|| role.clone(), settings(RARELY)).unwrap();
        one.uploader.verdict().absent.clone()
    };
    assert_eq!(absent(), [other.store.shard_id()]);
    other.upload(RARELY);
    assert_eq!(absent(), []);
}

#[test]
fn a_time_that_came_twice_is_refused_until_the_operator_says_which_is_meant() {
    // The later writes are in the same upload as the one from the wrong clock, or in others.
    for uploads_between in [false, true] {
        let (directory, objects) = (tempfile::tempdir().unwrap(), storage());
        let mut shard = Shard::open(directory.path(), &objects);
        shard.push("early");
        shard.upload(RARELY);
        let first = shard.restore_point().1;
        shard.change(SlotId::from_key(b"during"), |data| {
            data.set_now_ms(wall_clock_ms() + DAY_MS);
            data.mutate(&Mutation::SetInteger { key: b"during"[..].into(), value: 1 }).unwrap();
        });
        shard.push("orders");
        if uploads_between {
            shard.upload(ALWAYS);
        }
        let (last, at_ms) = (shard.restore_point().1, wall_clock_ms());
        next_millisecond();
        shard.push("too late");
        shard.upload(RARELY);
        assert!(matches!(digests(&objects, &PointInTime::Time(at_ms)), Err(PlanError::TimeCameTwice(..))));
        for (occurrence, expected) in [(Occurrence::First, first), (Occurrence::Last, last)] {
            let mut catalog = catalog(&objects);
            catalog.occurrence = Some(occurrence);
            let lsn = plan(&catalog, &PointInTime::Time(at_ms)).unwrap()[0].lsn;
            let restore_point = RestorePoint { at_ms, shards: vec![shard.place_at(lsn)], backup: None };
            assert_eq!(digests(&objects, &PointInTime::RestorePoint(restore_point)).unwrap(), expected);
        }
    }
}

#[test]
fn a_backup_at_the_path_of_an_archive_stays_until_its_own_end() {
    let (directory, objects) = (tempfile::tempdir().unwrap(), storage());
    let mut shard = Shard::open(directory.path(), &objects);
    shard.push("list");
    shard.store.log().sync().unwrap();
    let (role, now_ms) = (|| Role { cluster: CLUSTER, is_master: true, ..Role::default() }, wall_clock_ms());
    while shard.uploader.step(&shard.store, &role, Settings { is_backup: true, ..settings(RARELY) }).unwrap()
    {
    }
    let (PointInTime::RestorePoint(mut restore_point), expected) = shard.restore_point() else {
        unreachable!()
    };
    let timelines = vec![(shard.store.shard_id().0, shard.uploader.progress.timeline.unwrap().number)];
    (restore_point.at_ms, restore_point.backup) =
        (now_ms, Some(Backup { timelines, keep_until_ms: Some(now_ms + 30 * DAY_MS) }));
    for (name, restore_point) in
        [("kept", &restore_point), ("plain", &RestorePoint { backup: None, ..restore_point.clone() })]
    {
        let name = format!("{}/{name}", names::restore_points_folder(CLUSTER));
        objects.put(&name, contents::encode(&name, restore_point)).unwrap();
    }
    shard.uploader = Uploader::new(objects.clone());
    shard.push("list");
    shard.upload(RARELY);
    let own = shard.uploader.progress.timeline.unwrap();
    // One that a newer version wrote stays, and does not keep the others from being deleted.
    let newer = format!("{}/newer", names::restore_points_folder(CLUSTER));
    let mut bytes = contents::encode(&newer, &restore_point);
    let covered = bytes.len() - 4;
    raise_version(&mut bytes, 0, covered);
    objects.put(&newer, bytes).unwrap();
    prune(&*objects, own, now_ms + 20 * DAY_MS, 14 * DAY_MS).unwrap();
    assert_eq!(catalog(&objects).restore_points, ["kept", "newer"]);
    objects.delete(&newer).unwrap();
    assert_eq!(digests(&objects, &PointInTime::RestorePoint(restore_point)).unwrap(), expected);
    prune(&*objects, own, now_ms + 31 * DAY_MS, 14 * DAY_MS).unwrap();
    assert!(
        names_in(&objects).iter().all(|name| !name.contains("backup") && !name.contains("restore-points"))
    );
}

fn set_user(shard: &mut Shard, name: &str) -> u64 {
    next_millisecond();
    shard.uploader.setup = Some(Arc::new(Setup { users: name.into(), ..Setup::default() }));
    shard.upload(RARELY);
    wall_clock_ms()
}

fn named(objects: &Arc<dyn Objects>, part: &str) -> Vec<String> {
    names_in(objects).into_iter().filter(|name| name.contains(part)).collect()
}

#[test]
fn missing_users_are_uploaded_again_or_reported_and_never_replaced_by_those_of_another_time() {
    for (lost, is_deleted) in (0..3).flat_map(|lost| [(lost, false), (lost, true)]) {
        let (directory, objects) = (tempfile::tempdir().unwrap(), storage());
        let mut shard = Shard { keep_ms: Some(DAY_MS), ..Shard::open(directory.path(), &objects) };
        let users = ["ada", "bob", "eve"].map(|name| (name, set_user(&mut shard, name)));
        let (id, names) = (shard.uploader.progress.timeline.unwrap(), named(&objects, "/setup/"));
        assert!(names.len() == 3 && is_verified(&objects));
        if is_deleted {
            objects.delete(&names[lost]).unwrap()
        } else {
            garble(&objects, &names[lost])
        }
        assert!(!is_verified(&objects), "{lost} {is_deleted}");
        let at = |at_ms| setup::at(&*objects, id, at_ms).ok().map(|(_, setup)| setup.users);
        assert!(users.iter().all(|(name, at_ms)| at(Some(*at_ms)).is_none_or(|found| found == *name)));
        assert_eq!(at(None).as_deref(), (lost < 2).then_some("eve"));
        shard.repair();
        assert!(is_verified(&objects) && at(None).as_deref() == Some("eve"));
        let has_given_up = shard.uploader.verdict().repaired.iter().any(|line| line.contains("are lost"));
        assert_eq!(has_given_up, lost < 2);
        let since_ms = shard.uploader.progress.restorable_from_ms;
        assert!(
            at(since_ms).is_some()
                && users.iter().all(|(_, ms)| Some(*ms) < since_ms || at(Some(*ms)).is_some())
        );
    }
}

/// Makes the node release log that the archive lacks, so that it begins another timeline.
fn begin_next_timeline(shard: &mut Shard) {
    next_millisecond();
    (0..4).for_each(|_| shard.set("cold", &[2; 600_000]));
    shard.store.checkpoint().unwrap();
    shard.upload(RARELY);
}

#[test]
fn old_users_are_deleted_with_their_moments_and_a_time_from_a_wrong_clock_does_not_stop_that() {
    let (directory, objects) = (tempfile::tempdir().unwrap(), storage());
    let mut shard = Shard::open(directory.path(), &objects);
    set_user(&mut shard, "ada");
    begin_next_timeline(&mut shard);
    let own = shard.uploader.progress.timeline.unwrap();
    let first = catalog(&objects).timelines[1].indexes[0];
    let index = catalog(&objects).timelines[1].read_index(&*objects, first).unwrap();
    let ahead = own.name(Object::Index(IndexName { at_ms: first.at_ms + 400 * DAY_MS, ..first }));
    objects.put(&ahead, contents::encode(&ahead, &index)).unwrap();
    set_user(&mut shard, "bob");
    shard.push("list");
    shard.upload(ALWAYS);
    set_user(&mut shard, "eve");
    assert_eq!([named(&objects, "/setup/").len(), named(&objects, "/index/").len()], [4, 4]);
    prune(&*objects, own, wall_clock_ms() + 2 * DAY_MS, DAY_MS).unwrap();
    let setups = named(&objects, "/setup/").into_iter().map(|name| names::parse(&name).unwrap());
    let setups = Vec::from_iter(setups);
    assert!(
        matches!(setups[..], [(id, Object::Setup(SetupName { number: 1, .. })), _] if id == own),
        "{setups:?}"
    );
    assert_eq!(named(&objects, "/index/").len(), 1);
}

#[test]
fn a_timeline_that_is_deleted_as_a_whole_is_reported_until_that_is_accepted() {
    for is_own in [false, true] {
        let (directory, objects) = (tempfile::tempdir().unwrap(), storage());
        let (mut shard, _) = with_history(directory.path(), &objects);
        let number = shard.uploader.progress.timeline.unwrap().number.to_string();
        if !is_own {
            begin_next_timeline(&mut shard);
            assert!(catalog(&objects).timelines.len() == 2 && is_verified(&objects));
            shard.uploader = Uploader::new(objects.clone());
        }
        let is_of_it = |name: &&String| names::parse(name).unwrap().0.number.to_string() == number;
        names_in(&objects).iter().filter(is_of_it).for_each(|name| objects.delete(name).unwrap());
        shard.upload(RARELY);
        assert_eq!(digests(&objects, &PointInTime::Newest).unwrap(), shard.restore_point().1);
        assert!(shard.uploader.verdict().lost_until_ms.is_some() && !is_verified(&objects), "{is_own}");
        shard.repair();
        assert!(shard.uploader.verdict().lost_until_ms.is_none() && is_verified(&objects));
    }
}

fn encrypted(stored: &Arc<dyn Objects>, file: &Arc<Mutex<String>>) -> Arc<dyn Objects> {
    let file = file.clone();
    let keys = Box::new(move || Ok(Keys::parse(file.lock().as_bytes()).unwrap()));
    Arc::new(Encryption { stored: stored.clone(), keys: Some(keys), new_salt: crate::platform::new_salt })
}

#[test]
fn a_key_that_is_removed_too_early_is_reported_until_it_is_back() {
    let (directory, old, new) = (tempfile::tempdir().unwrap(), "1".repeat(32), "2".repeat(32));
    let file = Arc::new(Mutex::new(old.clone()));
    let objects = encrypted(&storage(), &file);
    let (mut shard, _) = with_history(directory.path(), &objects);
    *file.lock() = format!("{new}\n{old}");
    shard.push("list");
    shard.upload(ALWAYS);
    // Remove the old key. Only a check that re-reads old objects notices that.
    *file.lock() = new.clone();
    let shards = [shard.store.shard_id()].into();
    let role = Role {
        cluster: CLUSTER,
        is_master: true,
        follows: false,
        slots: SlotRange::fold(SlotId::all()),
        shards,
    };
    // A changed `archive-keep` makes a check due at once.
    let often = Settings { delay_ms: 1, keep_ms: Some(2 * DAY_MS), ..settings(RARELY) };
    let mut error = |settings| {
        next_millisecond();
        shard.uploader.hurry();
        shard.uploader.step_and_check(&shard.store, &|| role.clone(), settings).unwrap();
        shard.uploader.verdict().error.as_ref().map(ToString::to_string)
    };
    assert!((0..100_000).find_map(|_| error(often)).unwrap().contains("wrong key"));
    // These checks have no budget for reading.
    let rarely = Settings { delay_ms: 3_600_000, ..often };
    assert!((0..3).all(|_| error(rarely).is_some()));
    *file.lock() = format!("{new}\n{old}");
    assert_eq!(error(rarely), None);
}

#[test]
fn masters_with_different_keys_say_so() {
    let (root, stored) = (tempfile::tempdir().unwrap(), storage());
    let files = ["1", "2"].map(|digit| Arc::new(Mutex::new(digit.repeat(32))));
    let [mut one, mut other] =
        [0, 1].map(|at| Shard::open(&root.path().join(at.to_string()), &encrypted(&stored, &files[at])));
    let shards = [one.store.shard_id(), other.store.shard_id()].into();
    let role = Role {
        cluster: CLUSTER,
        is_master: true,
        follows: false,
        slots: SlotRange::fold(SlotId::all()),
        shards,
    };
    other.upload(RARELY);
    let mut other_key = || {
        one.uploader.hurry();
        one.uploader.step(&one.store, &|| role.clone(), settings(RARELY)).unwrap();
        one.uploader.verdict().other_key.clone()
    };
    assert!(other_key().unwrap().contains("wrong key"));
    files[0].lock().push_str(&format!("\n{}", "2".repeat(32)));
    assert_eq!(other_key(), None);
}

#[test]
fn a_write_with_a_wrong_time_is_not_left_out_silently_when_no_other_follows_soon() {
    let (directory, objects) = (tempfile::tempdir().unwrap(), storage());
    let mut shard = Shard::open(directory.path(), &objects);
    shard.push("early");
    let before_ms = wall_clock_ms();
    next_millisecond();
    shard.push("early");
    shard.change(SlotId::from_key(b"during"), |data| {
        data.set_now_ms(wall_clock_ms() + DAY_MS);
        data.mutate(&Mutation::SetInteger { key: b"during"[..].into(), value: 1 }).unwrap();
    });
    let after_ms = wall_clock_ms();
    for _ in 0..2 {
        next_millisecond();
        shard.upload(RARELY);
        assert!(matches!(digests(&objects, &PointInTime::Time(after_ms)), Err(PlanError::TimeCameTwice(..))));
        assert_eq!(digests(&objects, &PointInTime::Time(before_ms)).unwrap().len(), 1);
        shard.push("much later");
    }
}

#[test]
fn without_the_object_complete_a_time_can_still_be_restored() {
    let (directory, objects) = (tempfile::tempdir().unwrap(), storage());
    let mut shard = Shard::open(directory.path(), &objects);
    shard.push("list");
    let (expected, at_ms) = (shard.restore_point().1, wall_clock_ms());
    next_millisecond();
    shard.push("list");
    shard.upload(RARELY);
    garble(&objects, &first_named(&objects, "/complete/"));
    assert!(
        digests(&objects, &PointInTime::Newest).unwrap_err().to_string().contains("move this object away")
    );
    objects.delete(&first_named(&objects, "/complete/")).unwrap();
    assert!(catalog(&objects).is_continuous() && digests(&objects, &PointInTime::Newest).is_err());
    assert_eq!(digests(&objects, &PointInTime::Time(at_ms)).unwrap(), expected);
}

#[test]
fn an_object_of_a_newer_version_is_refused_as_such_and_no_repair_touches_it() {
    use std::io::{Read as _, Write as _};
    for kind in ["/complete/", "/index/", "/log/", "/images/"] {
        let (directory, objects) = (tempfile::tempdir().unwrap(), storage());
        let mut shard = Shard::open(directory.path(), &objects);
        // The first index has slot snapshots only if the beginning of the log is gone.
        ["b", "a", "a", "a"].into_iter().for_each(|key| shard.set(key, &[1; 600_000]));
        shard.store.checkpoint().unwrap();
        shard.upload(RARELY);
        shard.set("b", b"in the log");
        shard.upload(RARELY);
        let newer = named(&objects, kind);
        assert!(!newer.is_empty(), "{kind}");
        for name in &newer {
            let mut bytes = objects.read(name, None).unwrap().to_vec();
            match kind {
                "/images/" => {
                    let mut chunks = &mut bytes[..];
                    while let Ok(header) = ChunkHeader::decode(chunks) {
                        raise_version(chunks, 4, CHUNK_HEADER_SIZE - 4);
                        chunks = &mut chunks[header.chunk_length() as usize..];
                    }
                }
                "/log/" => {
                    let mut segment = Vec::new();
                    lz4_flex::frame::FrameDecoder::new(&bytes[..]).read_to_end(&mut segment).unwrap();
                    raise_version(&mut segment, 8, 44);
                    let mut frame = lz4_flex::frame::FrameEncoder::new(Vec::new());
                    frame.write_all(&segment).unwrap();
                    bytes = frame.finish().unwrap();
                }
                _ => {
                    let covered = bytes.len() - 4;
                    raise_version(&mut bytes, 0, covered);
                }
            }
            objects.put(name, bytes).unwrap();
        }
        // One slot of two, so that the restore does not compare the whole object with the CRC in its index.
        let refusal = restored(&objects, &PointInTime::Newest, &[SlotId::from_key(b"b")]).err();
        assert!(matches!(refusal, Some(PlanError::Archive(ArchiveError::Newer(_)))), "{kind}: {refusal:?}");
        if kind == "/images/" {
            // The index has the CRC of the older bytes. A newer version's index would have the right one.
            let bytes = objects.read(&newer[0], None).unwrap();
            let object = SlotSnapshotObject {
                numbers: (0, 0, 0),
                bytes: bytes.len() as u64,
                crc: crc32fast::hash(&bytes),
            };
            assert!(matches!(object.check(&newer[0], &bytes), Err(ArchiveError::Newer(_))));
            continue;
        }
        let read_newer = || Vec::from_iter(newer.iter().map(|name| objects.get(name, None).unwrap()));
        let before = read_newer();
        shard.uploader.repair();
        // Only the check reads the log, and its error goes to the verdict.
        let error = shard.try_upload(RARELY).err().or_else(|| shard.uploader.verdict().error.clone());
        assert!(matches!(error, Some(ArchiveError::Newer(_))), "{kind}: {error:?}");
        assert_eq!(read_newer(), before, "{kind}");
    }
}

#[test]
fn log_that_is_uploaded_afresh_raises_no_new_doubt() {
    let (directory, objects) = (tempfile::tempdir().unwrap(), storage());
    let (mut shard, _) = with_history(directory.path(), &objects);
    shard.push("list");
    shard.upload(RARELY);
    let newest = *catalog(&objects).timelines[0].indexes.last().unwrap();
    named(&objects, "/log/").iter().for_each(|name| objects.delete(name).unwrap());
    shard.upload(RARELY);
    let chunks = &catalog(&objects).timelines[0].chunks;
    assert!(chunks.iter().any(|chunk| chunk.name.first == newest.from) && is_verified(&objects));
}

#[test]
fn in_a_folder_an_empty_index_is_repaired_and_half_an_upload_is_deleted() {
    let root = tempfile::tempdir().unwrap();
    let folder = root.path().join("archive");
    let objects = crate::platform::open(&format!("file://{}", folder.display()), true, "").unwrap();
    let mut shard = Shard::open(&root.path().join("node"), &objects);
    shard.push("list");
    shard.upload(RARELY);
    objects.put(&first_named(&objects, "/index/"), Vec::new()).unwrap();
    shard.upload(RARELY);
    assert!(shard.uploader.verdict().damage.is_none());
    assert_eq!(digests(&objects, &PointInTime::Newest).unwrap(), shard.restore_point().1);

    let [old, young] =
        [1, 2].map(|number| folder.join(format!("{}#{number}", first_named(&objects, "/log/"))));
    std::fs::File::create(&old).unwrap().set_modified(std::time::UNIX_EPOCH).unwrap();
    std::fs::File::create(&young).unwrap();
    prune(&*objects, shard.uploader.progress.timeline.unwrap(), wall_clock_ms(), DAY_MS).unwrap();
    assert!(!old.exists() && young.exists());
}

#[test]
fn a_master_that_goes_on_from_an_older_index_remembers_that_the_newest_is_garbled() {
    let (directory, objects) = (tempfile::tempdir().unwrap(), storage());
    let (mut shard, _) = with_history(directory.path(), &objects);
    garble(&objects, named(&objects, "/index/").last().unwrap());
    garble(&objects, &first_named(&objects, "/complete/"));
    shard.repair();
    assert!(is_verified(&objects));
}

#[test]
fn todays_users_do_not_stand_in_for_older_ones_of_which_no_trace_is_left() {
    let (directory, objects) = (tempfile::tempdir().unwrap(), storage());
    let mut shard = Shard::open(directory.path(), &objects);
    shard.push("list");
    let at_ms = set_user(&mut shard, "ada");
    ["/setup/", "/complete/"].iter().for_each(|part| objects.delete(&first_named(&objects, part)).unwrap());
    shard.uploader = Uploader::new(objects.clone());
    set_user(&mut shard, "bob");
    let id = shard.uploader.progress.timeline.unwrap();
    assert!(setup::at(&*objects, id, Some(at_ms)).is_err() && setup::at(&*objects, id, None).is_ok());
}

#[test]
fn the_writes_of_a_branch_that_was_not_chosen_are_a_loss_if_its_master_was_replaced() {
    let (root, objects) = (tempfile::tempdir().unwrap(), storage());
    let mut first = Shard::open(&root.path().join("first"), &objects);
    first.push("list");
    first.upload(RARELY);
    let mut second = copy_of(&root.path().join("first"), &objects);
    first.push("list");
    first.upload(RARELY);
    second.set("other", b"value");
    second.upload(RARELY);
    second.push("other list");
    second.upload(RARELY);
    first.fail_over(first.store.log().end().lsn);
    first.upload(RARELY);
    first.repair();
    assert_eq!(super::lost_states(&objects).unwrap(), [second.restore_point().1]);

    let timelines = |without: &[String]| Catalog::read(objects.clone(), CLUSTER, without).unwrap().timelines;
    let id = timelines(&[])[1].id;
    let abbreviated = format!("{}/{}", &id.shard.to_string()[..8], id.number);
    assert_eq!(timelines(&[abbreviated]).len(), 1);
}
