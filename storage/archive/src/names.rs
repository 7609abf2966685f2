//! FORMAT: the names of the objects below an archive's URL. Numbers have a fixed width, so a listing is in
//! the order of the log.
//!
//! ```text
//! <cluster>/complete/<shard>-<timeline>                            the only object whose contents change
//! <cluster>/restore-points/<name>                                  a restore point
//! <cluster>/<shard>/<timeline>/log/<epoch>-<first>-<end>-<ms>.lz4  records of one epoch; ms: the latest of their times
//! <cluster>/<shard>/<timeline>/images/<from>-<pass>-<number>.img   slot snapshots, made for an index
//! <cluster>/<shard>/<timeline>/index/<end>-<from>-<epoch>-<ms>     where each slot's snapshot is
//! <cluster>/<shard>/<timeline>/setup/<number>-<ms>                 users and configuration; numbers have no gaps
//!
//! cluster   the cluster's id; of a node without a cluster, the id of its shard
//! timeline  when it began, ms since 1970, or one more than the timeline before; of a backup with `backup-` before it
//! ms        of a log object that ends inside a long group of records, with `-open` after it
//! pass      when the pass for that index began, ms since 1970, and six random digits
//! from      the snapshots lack only records from this LSN on
//! end       they have no record beyond this LSN; epoch is that of the record before it
//! ```

use holdfast_ids::{ClusterId, Epoch, Lsn, ShardId};
use serde::{Deserialize, Serialize};

/// Names a timeline of a shard's log.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Debug)]
pub struct TimelineId {
    /// The cluster.
    pub cluster: ClusterId,
    /// The shard.
    pub shard: ShardId,
    /// A later timeline has a higher number.
    pub number: u64,
    /// The timeline belongs to a backup: no master continues it, and `archive-keep` does not apply.
    pub is_backup: bool,
}

/// See [`LogName::is_open`].
const OPEN: &str = "-open";
/// Prefix of the name of a backup's timeline.
const BACKUP: &str = "backup-";
/// Each pass that uploads slot snapshots has a number: its start time in ms multiplied by this constant, plus
/// a random number below this constant.
pub(crate) const PASSES_PER_MS: u64 = 1_000_000;

/// The name of a chunk of log.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct LogName {
    /// The epoch of its records.
    pub epoch: Epoch,
    /// Where it begins.
    pub first: Lsn,
    /// Where it ends.
    pub end: Lsn,
    /// The latest time of its records, ms since 1970.
    pub newest_ms: u64,
    /// The chunk ends in the middle of a large group of records, which continues in the next chunk.
    pub is_open: bool,
}

/// The name of an index.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct IndexName {
    /// The index's slot snapshots contain no record beyond this LSN.
    pub end: Lsn,
    /// The index's slot snapshots include all records before this LSN, so replay starts here.
    pub from: Lsn,
    /// The epoch of the record before `end`.
    pub epoch: Epoch,
    /// The time at which the shard's log ended at the LSN `end`, ms since 1970.
    pub at_ms: u64,
}

/// The name of a setup, which is an object with the users and the configuration.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct SetupName {
    /// The setup's sequence number in its timeline, from 0.
    pub number: u64,
    /// When its master wrote it, ms since 1970.
    pub at_ms: u64,
}

/// The kinds of objects in a timeline.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Object {
    /// A chunk of log.
    Log(LogName),
    /// An index.
    Index(IndexName),
    /// Slot snapshots: `from` of the index for which they were made, the number of that pass, and a counter.
    Images(Lsn, u64, u64),
    /// The users and the configuration.
    Setup(SetupName),
    /// How far the timeline is complete.
    Complete,
}

fn numbers<const N: usize>(text: &str) -> Option<[u64; N]> {
    text.split('-').map(|number| number.parse().ok()).collect::<Option<Vec<u64>>>()?.try_into().ok()
}

impl TimelineId {
    /// The folder of its log, slot snapshots and indexes.
    pub fn folder(&self) -> String {
        let kind = if self.is_backup { BACKUP } else { "" };
        format!("{}/{}/{kind}{:013}", self.cluster, self.shard, self.number)
    }

    /// The whole name of one of its objects.
    pub fn name(&self, object: Object) -> String {
        let folder = self.folder();
        match object {
            Object::Log(LogName { epoch, first, end, newest_ms, is_open }) => {
                let open = if is_open { OPEN } else { "" };
                format!(
                    "{folder}/log/{:020}-{:020}-{:020}-{newest_ms:013}{open}.lz4",
                    epoch.0, first.0, end.0
                )
            }
            Object::Index(IndexName { end, from, epoch, at_ms }) => {
                format!("{folder}/index/{:020}-{:020}-{:020}-{at_ms:013}", end.0, from.0, epoch.0)
            }
            Object::Images(from, pass, number) => {
                format!("{folder}/images/{:020}-{pass:020}-{number:06}.img", from.0)
            }
            Object::Setup(SetupName { number, at_ms }) => format!("{folder}/setup/{number:010}-{at_ms:013}"),
            Object::Complete => {
                format!("{}/{}-{:013}", complete_folder(self.cluster), self.shard, self.number)
            }
        }
    }
}

/// Reads a whole name. `None` for a restore point, and for anything that holdfast has not written.
pub fn parse(name: &str) -> Option<(TimelineId, Object)> {
    let (cluster, (shard, number), object) = match name.split('/').collect::<Vec<_>>()[..] {
        [cluster, "complete", rest] => (cluster, rest.split_once('-')?, Object::Complete),
        [cluster, shard, number, "log", rest] => {
            let rest = rest.strip_suffix(".lz4")?;
            let is_open = rest.ends_with(OPEN);
            let [epoch, first, end, newest_ms] =
                numbers(rest.strip_suffix(OPEN).unwrap_or(rest)).filter(|[_, first, end, _]| first < end)?;
            (
                cluster,
                (shard, number),
                Object::Log(LogName {
                    epoch: Epoch(epoch),
                    first: Lsn(first),
                    end: Lsn(end),
                    newest_ms,
                    is_open,
                }),
            )
        }
        [cluster, shard, number, "index", rest] => {
            let [end, from, epoch, at_ms] = numbers(rest).filter(|[end, from, _, _]| from <= end)?;
            (
                cluster,
                (shard, number),
                Object::Index(IndexName { end: Lsn(end), from: Lsn(from), epoch: Epoch(epoch), at_ms }),
            )
        }
        [cluster, shard, number, "images", rest] => {
            let [from, pass, counter] = numbers(rest.strip_suffix(".img")?)?;
            (cluster, (shard, number), Object::Images(Lsn(from), pass, counter))
        }
        [cluster, shard, number, "setup", rest] => {
            let [counter, at_ms] = numbers(rest)?;
            (cluster, (shard, number), Object::Setup(SetupName { number: counter, at_ms }))
        }
        _ => return None,
    };
    let id = TimelineId {
        cluster: cluster.parse().ok()?,
        shard: shard.parse().ok()?,
        number: number.trim_start_matches(BACKUP).parse().ok()?,
        is_backup: number.starts_with(BACKUP),
    };
    (id.name(object) == name).then_some((id, object))
}

/// The folder of the [`Object::Complete`] objects.
pub fn complete_folder(cluster: ClusterId) -> String {
    format!("{cluster}/complete")
}

/// The folder of the restore points.
pub fn restore_points_folder(cluster: ClusterId) -> String {
    format!("{cluster}/restore-points")
}

/// Whether this is a valid name for a restore point. A name begins with a letter, so it cannot be mistaken
/// for a time.
pub fn is_restore_point_name(name: &str) -> bool {
    name.len() <= 100
        && name.starts_with(|letter: char| letter.is_ascii_alphabetic())
        && name.chars().all(|letter| letter.is_ascii_alphanumeric() || "-_.".contains(letter))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_those_of_the_samples_and_are_read_again() {
        let id =
            TimelineId { cluster: ClusterId([1; 20]), shard: ShardId([2; 20]), number: 3, is_backup: false };
        let objects = [
            Object::Log(LogName {
                epoch: Epoch(4),
                first: Lsn(5),
                end: Lsn(6),
                newest_ms: 7,
                is_open: false,
            }),
            Object::Log(LogName { epoch: Epoch(4), first: Lsn(5), end: Lsn(6), newest_ms: 7, is_open: true }),
            Object::Index(IndexName { end: Lsn(9), from: Lsn(8), epoch: Epoch(4), at_ms: 7 }),
            Object::Images(Lsn(8), 10, 11),
            Object::Complete,
            Object::Setup(SetupName { number: 12, at_ms: 7 }),
        ];
        holdfast_test_support::samples::check(
            "archive-names",
            &holdfast_test_support::samples::of_each(&objects, |object| id.name(*object).into_bytes()),
        );
        for object in objects {
            assert_eq!(parse(&id.name(object)), Some((id, object)));
            assert_eq!(parse(&format!("{}#1", id.name(object))), None);
        }
        let backup = TimelineId { is_backup: true, ..id };
        assert!(backup.folder().ends_with("/backup-0000000000003"));
        assert_eq!(parse(&backup.name(objects[0])), Some((backup, objects[0])));
    }
}
