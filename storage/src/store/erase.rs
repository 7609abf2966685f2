//! Erases the bytes of deleted values from the node's own disk. Without this, on a node with few writes, the
//! bytes can remain indefinitely in the log, in segments that wait to be overwritten, in outdated slot
//! snapshots, and in cold files.

use std::io;
use std::path::Path;

use holdfast_ids::Lsn;

use super::state::Store;
use crate::checkpoint::{rewrite, slot_snapshot_files};
use crate::log::{ReadError, view_checked_record};
use crate::platform::{clock, files};
use crate::types::cold;

impl Store {
    /// Ensures that no value stays on the disk for longer than `keep_ms` after its deletion. This must be
    /// called several times within a third of `keep_ms`. A deleted value may pass through three stages: the
    /// log, a spare segment, and the unused end of a reused segment. So each stage gets a third of the time.
    /// Quarantined data is not erased, and neither is log that the archive lacks. A call may take as long as
    /// a checkpoint.
    ///
    /// # Errors
    /// When the log cannot be read, or the checkpoint or the new slot snapshot files cannot be made.
    pub fn erase_deleted(&self, keep_ms: u64) -> io::Result<()> {
        self.erase_older(keep_ms / 3, clock::wall_clock_ms())
    }

    pub(super) fn erase_older(&self, age_ms: u64, now_ms: u64) -> io::Result<()> {
        if !self.is_complete() {
            return Ok(());
        }
        cold::store().retire_older(now_ms.saturating_sub(age_ms));
        let old_end = self.end_of_segments_before(now_ms.saturating_sub(age_ms))?;
        // Log that is this old is deleted even if a replica still needs it. Such a replica gets a full copy.
        let overdue_end = self.end_of_segments_before(now_ms.saturating_sub(age_ms.saturating_mul(2)))?;
        if let Some(end) = old_end {
            if self.log.segment_ranges().last().is_some_and(|(first, _)| *first < end) {
                self.log.end_segment().map_err(io::Error::other)?;
            }
            // Records may have been added before the segment was ended.
            let ranges = self.log.segment_ranges();
            let end = ranges.iter().map(|(first, _)| *first).find(|first| *first >= end).unwrap_or(end);
            if self.manifest().covered_lsn() < end {
                self.checkpoint().map_err(io::Error::other)?;
            }
        }
        let _maintaining = self.maintaining.lock();
        if !self.is_complete() {
            return Ok(());
        }
        if old_end.is_some() {
            let covered = self.manifest().covered_lsn();
            let unarchived = self.kept_for_archive().0.unwrap_or(covered);
            let overdue = overdue_end.unwrap_or_default().min(covered).min(unarchived);
            self.log.release_below(self.oldest_to_keep(covered).max(overdue))?;
        }
        // A file that has gone meanwhile holds nothing.
        let is_old = |path: &Path| match files::modified_ms(path) {
            Ok(at_ms) => Ok(old_end.is_some() || now_ms.abs_diff(at_ms) > age_ms),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
            Err(error) => Err(error),
        };
        let spares = self.log.spares().iter().map(|path| is_old(path)).collect::<io::Result<Vec<bool>>>()?;
        if old_end.is_some() || spares.contains(&true) {
            self.log.remove_recycled();
        }
        let manifest = self.manifest();
        let mut outdated = Vec::new();
        for (number, usage) in manifest.usage().map_err(io::Error::other)? {
            if usage.live < usage.length
                && is_old(&slot_snapshot_files::path_of(manifest.directory(), number))?
            {
                outdated.push(number);
            }
        }
        // Rewrite the files one by one, so that the disk needs room for only one extra file.
        for number in outdated {
            rewrite::rewrite(manifest, &[number], self.checkpointer.file_size()).map_err(io::Error::other)?;
        }
        Ok(())
    }

    /// The end of the last segment whose first record is from before this time.
    fn end_of_segments_before(&self, at_ms: u64) -> io::Result<Option<Lsn>> {
        let mut record = Vec::new();
        for (first, end) in self.log.segment_ranges().into_iter().rev().filter(|(first, end)| first < end) {
            record.clear();
            match self.log.read_records(first, 1, &mut record) {
                Ok(next)
                    if next > first && view_checked_record(&record, first).header.wall_clock_ms < at_ms =>
                {
                    return Ok(Some(end));
                }
                Ok(_) | Err(ReadError::TooOld { .. }) => {}
                Err(error) => return Err(io::Error::other(error)),
            }
        }
        Ok(None)
    }
}

#[cfg(test)]
mod tests {
    use holdfast_ids::SlotId;

    use super::super::{NeededByReplicas, StoreConfig};
    use super::*;
    use crate::mutation::{Expiry, Mutation};
    use crate::slots::Scratch;

    const SECRET: &[u8] = b"QXZ7-ada.lovelace@example.org-9WVK";
    const HOUR_MS: u64 = 3_600_000;

    fn set(store: &Store, key: &[u8], value: &[u8]) {
        let mut scratch = Scratch::default();
        let mut data = store.lock(&[SlotId::from_key(key)], clock::wall_clock_ms(), &mut scratch);
        data.mutate(&Mutation::SetString { key: key.into(), value: value.into(), expiry: Expiry::Clear })
            .unwrap();
        store.log().write_up_to(data.commit().unwrap()).unwrap();
    }

    fn holders(path: &Path) -> usize {
        match path.is_dir() {
            true => files::list(path).unwrap().iter().map(|name| holders(&path.join(name))).sum(),
            false if !["wal", "img", "spare"].iter().any(|kind| path.to_str().unwrap().ends_with(kind)) => 0,
            false => {
                usize::from(files::read(path).unwrap().windows(SECRET.len()).any(|bytes| bytes == SECRET))
            }
        }
    }

    #[test]
    fn a_replaced_value_leaves_log_and_snapshots_and_an_absent_replica_delays_that_only_for_a_while() {
        let directory = tempfile::tempdir().unwrap();
        let mut config = StoreConfig { load_threads: 1, ..StoreConfig::default() };
        config.log.segment_size = 1 << 20;
        let store = Store::open(directory.path(), config.clone()).unwrap().0;
        (0..50u8).for_each(|number| set(&store, &[number], b"stays"));
        set(&store, b"user:17", SECRET);
        store.checkpoint().unwrap();
        set(&store, b"user:17", b"forgotten");
        let now_ms = clock::wall_clock_ms();
        store.erase_older(10 * HOUR_MS, now_ms + HOUR_MS).unwrap();
        assert_eq!(holders(directory.path()), 2, "nothing is old yet");
        store.set_needed_by_replicas(NeededByReplicas {
            for_full_copy: None,
            for_lagging_replicas: Some(Lsn::ZERO),
        });
        store.erase_older(10 * HOUR_MS, now_ms + 11 * HOUR_MS).unwrap();
        assert_eq!(holders(directory.path()), 1, "the log is kept for the replica");
        store.erase_older(10 * HOUR_MS, now_ms + 21 * HOUR_MS).unwrap();
        assert_eq!(holders(directory.path()), 0);
        let (digest, end) = (store.digest(), store.log().end().lsn);
        drop(store);
        let store = Store::open(directory.path(), config).unwrap().0;
        assert_eq!((store.digest(), store.log().end().lsn), (digest, end));
    }
}
