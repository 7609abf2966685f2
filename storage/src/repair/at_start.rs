//! Repairs the log of a node that found damage below the durable watermark at startup. Another member of the
//! shard provides the lost bytes, which are verified before they are written back. Damaged slot snapshots are
//! handled by [`Store::open_damaged`].
//!
//! [`Store::open_damaged`]: crate::store::Store::open_damaged

use std::path::{Path, PathBuf};

use holdfast_ids::Lsn;

use super::abandon_tail;
use super::closed_log::{RepairReport, repair_closed_log};
use super::sources::{RecordSource, RepairError};
use crate::checkpoint::manifest;
use crate::data_dir::{DataDir, DataDirError};

/// Why a log was not repaired, or only in part.
#[derive(Debug, thiserror::Error)]
pub enum RepairLogError {
    /// The data directory cannot be opened or written.
    #[error(transparent)]
    Directory(#[from] DataDirError),
    /// The log cannot be repaired.
    #[error(transparent)]
    Repair(#[from] RepairError),
}

/// Which damage [`repair_log`] repairs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Extent {
    /// Repair all damage in the log.
    WholeLog,
    /// Repair only damage that no slot snapshot covers. If all snapshots can be read, a node does not need
    /// the covered records to start.
    BehindSlotSnapshots,
}

/// What [`abandon_tail()`] has discarded.
#[derive(Debug)]
pub enum Abandoned {
    /// The end of the log. Holds the path of a copy of the damaged file.
    Tail(Option<PathBuf>),
    /// All data were discarded, because slot snapshots contain changes from the discarded end of the log. The
    /// next start quarantines the log, and everything is copied from the shard's master.
    Everything,
}

/// Discards everything from `from` on in the log of a data directory that no process has open, because the
/// rest of the shard has different records at these positions. `damaged` is the first record that cannot be
/// read; the next start ends the log at that record at the latest.
///
/// # Errors
/// When the directory or the log cannot be read or written.
pub fn abandon_tail(root: &Path, from: Lsn, damaged: Lsn) -> Result<Abandoned, RepairLogError> {
    let directory = DataDir::open_offline(root)?;
    let from = abandon_tail::end_before(&directory.wal(), directory.identity().shard, from)?;
    if are_snapshots_ahead(&directory, from) {
        // The log must not end before its slot snapshots do, or no start would succeed. So mark all data for
        // a full copy instead.
        let of = directory.identity();
        directory.reset_identity(of.node, of.shard)?;
        return Ok(Abandoned::Everything);
    }
    // Records that this node acknowledged as a replica may lie after the damage. So the node must not become
    // master until it has caught up.
    directory.mark_log_incomplete()?;
    let kept = abandon_tail::abandon_tail(&directory.wal(), directory.identity().shard, from, damaged)?;
    Ok(Abandoned::Tail(kept))
}

/// Whether slot snapshots hold changes from `from` on, or cannot be read.
fn are_snapshots_ahead(directory: &DataDir, from: Lsn) -> bool {
    let of = directory.identity();
    let snapshots = manifest::scan(&directory.snapshots(), of.snapshots_from);
    of.covered_lsn > from || !snapshots.is_ok_and(|found| found.rows.values().all(|row| row.lsn <= from))
}

/// Repairs the log of a data directory that no process has open. When its newest durable watermark is lost,
/// the log is marked as incomplete, because its end may be missing.
///
/// # Errors
/// When the other member cannot provide the bytes, when they are not those of this log, or when the disk
/// fails. Each segment is then either repaired as a whole or unchanged.
pub fn repair_log(
    root: &Path,
    extent: Extent,
    from: &mut dyn RecordSource,
) -> Result<RepairReport, RepairLogError> {
    let directory = DataDir::open_offline(root)?;
    let identity = directory.identity();
    let covered = match extent {
        Extent::WholeLog => Lsn::ZERO,
        Extent::BehindSlotSnapshots => identity.covered_lsn,
    };
    let repaired = repair_closed_log(&directory.wal(), identity.shard, covered, from)?;
    if repaired.watermark_is_lost {
        directory.mark_log_incomplete()?;
    }
    Ok(repaired)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::FileExt;

    use holdfast_ids::SlotId;

    use super::*;
    use crate::log::format::record_length;
    use crate::log::segment::offset_of;
    use crate::log::tests::newest_segment;
    use crate::mutation::{Expiry, Mutation};
    use crate::repair::sources::ClosedLog;
    use crate::slots::Scratch;
    use crate::store::{Store, StoreConfig};

    fn open(root: &Path) -> std::sync::Arc<Store> {
        Store::open(root, StoreConfig { load_threads: 1, ..StoreConfig::default() }).unwrap().0
    }

    fn set(store: &Store, key: &[u8]) -> Lsn {
        set_all(store, &[key])
    }

    /// Sets keys of different slots with one command, so that its records are a group.
    fn set_all(store: &Store, keys: &[&[u8]]) -> Lsn {
        let mut ids: Vec<SlotId> = keys.iter().map(|key| SlotId::from_key(key)).collect();
        ids.sort_unstable();
        let mut scratch = Scratch::default();
        let mut slots = store.lock(&ids, 1, &mut scratch);
        for &key in keys {
            slots
                .mutate(&Mutation::SetString { key: key.into(), value: key.into(), expiry: Expiry::Clear })
                .unwrap();
        }
        slots.commit().unwrap()
    }

    #[test]
    fn snapshots_that_hold_changes_of_the_abandoned_tail_are_given_up_with_it() {
        let root = tempfile::tempdir().unwrap();
        let store = open(root.path());
        let (same, end) = (set(&store, b"kept"), set(&store, b"lost"));
        store.log().write_up_to(end).unwrap();
        store.log().sync().unwrap();
        store.checkpoint().unwrap();
        drop(store);
        assert!(matches!(abandon_tail(root.path(), end, end), Ok(Abandoned::Tail(Some(_)))));
        assert!(open(root.path()).is_complete());
        assert!(matches!(abandon_tail(root.path(), same, same), Ok(Abandoned::Everything)));
        // As after a crash: the decision is known only from the data directory.
        let store = open(root.path());
        assert!(!store.is_complete() && !store.directory().is_log_complete());
    }

    /// Damages the records that begin at the given LSNs in the log's only segment, which begins at LSN 0.
    fn damage(root: &Path, records: &[Lsn]) {
        let segment = newest_segment(&DataDir::open_read_only(root).unwrap().wal());
        let file = std::fs::File::options().write(true).open(segment).unwrap();
        for record in records {
            file.write_all_at(&[0xff; 8], offset_of(*record, Lsn::ZERO)).unwrap();
        }
        assert!(Store::open(root, StoreConfig::default()).is_err());
    }

    fn make_durable(store: &Store, end: Lsn) {
        store.log().write_up_to(end).unwrap();
        store.log().sync().unwrap();
    }

    #[test]
    fn a_group_of_records_is_given_up_as_a_whole() {
        for is_damaged_before in [false, true] {
            let root = tempfile::tempdir().unwrap();
            let store = open(root.path());
            let kept = set(&store, b"kept");
            make_durable(&store, kept);
            store.checkpoint().unwrap();
            let end = set_all(&store, &[b"one", b"other"]);
            make_durable(&store, end);
            let mut group = Vec::new();
            store.log().read_records(kept, 1000, &mut group).unwrap();
            let second = kept.advance(record_length(&group).unwrap() as u64);
            assert!(second < end, "there are two records");
            drop(store);
            let mut damaged = vec![second];
            if is_damaged_before {
                // Slot snapshots hold this record, so its damage is not repaired.
                damaged.push(Lsn::ZERO);
            }
            damage(root.path(), &damaged);
            assert!(matches!(abandon_tail(root.path(), second, second), Ok(Abandoned::Tail(Some(_)))));
            assert_eq!(open(root.path()).log().end().lsn, kept);
        }
    }

    #[test]
    fn a_start_waits_for_no_records_that_snapshots_hold() {
        let root = tempfile::tempdir().unwrap();
        let store = open(root.path());
        let covered = set(&store, b"old");
        make_durable(&store, covered);
        store.checkpoint().unwrap();
        let end = set(&store, b"new");
        make_durable(&store, end);
        let mut new = Vec::new();
        store.log().read_records(covered, 1000, &mut new).unwrap();
        drop(store);
        damage(root.path(), &[Lsn::ZERO, covered]);
        let mut other = |_: &ClosedLog, from: Lsn| -> Result<Vec<u8>, String> {
            if from == covered { Ok(new.clone()) } else { Err("these records were released".into()) }
        };
        assert!(repair_log(root.path(), Extent::WholeLog, &mut other).is_err());
        let repaired = repair_log(root.path(), Extent::BehindSlotSnapshots, &mut other).unwrap();
        assert_eq!(repaired.places.len(), 1);
        let store = open(root.path());
        assert_eq!((store.log().end().lsn, store.slots().key_count()), (end, 2));
    }
}
