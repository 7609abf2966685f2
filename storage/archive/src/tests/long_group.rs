//! A group of records that needs several objects.

use super::*;

#[test]
fn a_long_group_is_uploaded_in_pieces_and_restored_whole_or_not_at_all() {
    let (directory, objects) = (tempfile::tempdir().unwrap(), storage());
    let mut shard = Shard::open(directory.path(), &objects);
    shard.push("list");
    shard.upload(RARELY);
    let complete = names_in(&objects).into_iter().find(|name| name.contains("/complete/")).unwrap();
    let (before, said_before) = (shard.restore_point().1, objects.read(&complete, None).unwrap());
    shard.set("large", &vec![7; 20 << 20]);
    shard.upload(RARELY);
    let after = shard.restore_point().1;
    assert_eq!(digests(&objects, &PointInTime::Newest).unwrap(), after);
    let logs = Vec::from_iter(names_in(&objects).into_iter().filter(|name| name.contains("/log/")));
    let [.., open, last] = &logs[..] else { panic!("{logs:?}") };
    assert!(open.ends_with("-open.lz4"), "{logs:?}");

    // The master has died before the last piece.
    objects.delete(last).and_then(|()| objects.put(&complete, said_before.to_vec())).unwrap();
    assert_eq!(digests(&objects, &PointInTime::Newest).unwrap(), before);
    assert_eq!(lost_states(&objects).unwrap(), []);
    shard.uploader = Uploader::new(objects.clone());
    shard.upload(RARELY);
    assert_eq!(digests(&objects, &PointInTime::Newest).unwrap(), after);

    objects.delete(open).unwrap();
    assert!(digests(&objects, &PointInTime::Newest).is_err());
    shard.repair();
    assert_eq!(digests(&objects, &PointInTime::Newest).unwrap(), after);
}
