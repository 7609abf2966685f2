//! Logs in which the time steps back by a few seconds, as it does when NTP corrects a clock.

use super::*;

/// The time that the tests ask for. All times of these tests are ms after [`SteppedLog::base_ms`].
const ASKED_MS: u64 = 5000;

/// An archived log whose writes have chosen timestamps.
struct SteppedLog {
    objects: Arc<dyn Objects>,
    base_ms: u64,
    /// The LSN of each write, by its time.
    lsns: BTreeMap<u64, Lsn>,
}

impl SteppedLog {
    /// Each element of `uploads` has the times of the writes that are uploaded together.
    fn new(uploads: &[&[u64]]) -> Self {
        let (directory, objects) = (tempfile::tempdir().unwrap(), storage());
        let mut shard = Shard::open(directory.path(), &objects);
        shard.push("early");
        shard.upload(RARELY);
        let mut log = Self { objects, base_ms: wall_clock_ms(), lsns: BTreeMap::new() };
        for times in uploads {
            for &time_ms in *times {
                log.lsns.insert(time_ms, shard.store.log().end().lsn);
                shard.change(SlotId::from_key(b"key"), |data| {
                    data.set_now_ms(log.base_ms + time_ms);
                    data.mutate(&Mutation::SetInteger { key: b"key"[..].into(), value: 1 }).unwrap();
                });
            }
            shard.upload(RARELY);
        }
        log
    }

    fn catalog(&self) -> Catalog {
        Catalog::read(self.objects.clone(), CLUSTER, &[]).unwrap()
    }

    fn cut(&self) -> Result<Lsn, PlanError> {
        Ok(plan(&self.catalog(), &PointInTime::Time(self.base_ms + ASKED_MS))?[0].lsn)
    }

    /// The name of the log object whose latest write has this time.
    fn object_with(&self, time_ms: u64) -> String {
        let end = format!("-{}.lz4", self.base_ms + time_ms);
        names_in(&self.objects).into_iter().find(|name| name.ends_with(&end)).unwrap()
    }
}

#[test]
fn a_time_that_came_twice_is_refused_wherever_the_step_lies_among_the_objects() {
    let cases: [(&str, &[&[u64]]); 4] = [
        ("inside an object", &[&[4990, 5002, 1100, 3000, 12_000]]),
        ("between two objects", &[&[4990, 5002], &[1100, 12_000]]),
        ("in two parts of less than a second", &[&[5002, 5900, 5200], &[4500, 12_000]]),
        ("two objects later, hidden by their names", &[&[5002, 9000], &[10_500], &[3500, 12_000]]),
    ];
    for (place, uploads) in cases {
        let log = SteppedLog::new(uploads);
        let (cut, expected) = (log.cut(), [log.lsns[&5002], log.lsns[&12_000]]);
        assert!(
            matches!(cut, Err(PlanError::TimeCameTwice(_, first, last)) if [first, last] == expected),
            "a step {place}: {cut:?}"
        );
    }
}

#[test]
fn a_step_of_a_second_or_a_step_that_does_not_reach_the_time_is_no_reason_to_refuse() {
    for times in [[4990, 5500, 4500, 6000], [5500, 9000, 5001, 10_000]] {
        let log = SteppedLog::new(&[&times]);
        assert_eq!(log.cut().unwrap(), log.lsns[&5500]);
    }
}

#[test]
fn a_garbled_object_long_after_the_cut_does_not_prevent_the_restore() {
    let log = SteppedLog::new(&[&[4990, 5002], &[14_000], &[23_000]]);
    log.objects.put(&log.object_with(23_000), b"garbled".to_vec()).unwrap();
    assert_eq!(log.cut().unwrap(), log.lsns[&5002]);
}

#[test]
fn the_log_until_a_time_includes_the_writes_after_a_step_and_ends_at_a_missing_object() {
    let log = SteppedLog::new(&[&[4990, 5002], &[6000], &[3000, 70_000], &[80_000]]);
    let end = || log.catalog().timelines[0].end_of_time(log.base_ms + ASKED_MS);
    assert_eq!(end(), log.lsns[&80_000]);
    log.objects.delete(&log.object_with(6000)).unwrap();
    assert_eq!(end(), log.lsns[&6000]);
}
