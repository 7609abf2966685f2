//! Which records of a shard's logs a failover has discarded. The log of a dead master may end with records
//! that its successor never had, and the successor has written other records at the same LSNs. Only the
//! epochs tell the two apart.

use std::cmp::Reverse;
use std::path::Path;

use holdfast_ids::{Epoch, LogPoint, Lsn};
use holdfast_storage::log::recovery::read_all;
use holdfast_storage::log::{EpochHistory, RecordView, VisitError, reader};

/// The epochs of several logs of one shard. The log with the newest epoch comes first.
#[derive(Default)]
pub(super) struct ShardEpochs(Vec<EpochHistory>);

impl ShardEpochs {
    /// Takes the epochs of the members' logs. Quarantined logs must be left out, because the shard has
    /// discarded their ends, so they do not show which records the shard has kept.
    pub fn of(mut histories: Vec<EpochHistory>) -> Self {
        histories.sort_by_key(|history| Reverse(history.last().copied()));
        Self(histories)
    }

    /// Whether the shard has discarded the record of `epoch` that begins at `lsn`. The newest log that
    /// reaches back to that epoch decides, because an older log may itself end with a discarded epoch.
    pub fn is_discarded(&self, epoch: Epoch, lsn: Lsn) -> bool {
        for history in &self.0 {
            let (up_to_epoch, later) = history.split_at(history.partition_point(|(own, _)| *own <= epoch));
            let Some(&(_, next_start)) = later.first() else { return false };
            match up_to_epoch.last() {
                Some(&(own, _)) => return own != epoch || lsn >= next_start,
                None if lsn >= next_start => return true,
                None => {}
            }
        }
        false
    }

    /// As [`Self::is_discarded`], for a record of a log that may be a tail which its node has truncated at
    /// the LSN `cut`. The records beyond `cut` are discarded if no member knows their epoch, as after a fork.
    /// Otherwise the epochs decide, because a node that lost its tail in a power cut receives it again.
    pub fn is_discarded_in(&self, cut: Option<Lsn>, epoch: Epoch, lsn: Lsn) -> bool {
        let is_known = || self.0.iter().flatten().any(|(own, _)| *own == epoch);
        self.is_discarded(epoch, lsn) || cut.is_some_and(|cut| lsn >= cut && !is_known())
    }

    /// The first position from which the shard has discarded the records of a log with the epochs `own`. The
    /// log may end before that position.
    pub fn first_discarded(&self, own: &EpochHistory, cut: Option<Lsn>) -> Option<LogPoint> {
        // Two logs can diverge only where an epoch of one of them begins.
        let starts = self.0.iter().flatten().chain(own).map(|(_, start)| *start).chain(cut);
        let points = starts.filter_map(|lsn| {
            let (epoch, _) = own.iter().rfind(|(_, start)| *start <= lsn)?;
            Some(LogPoint { epoch: *epoch, lsn })
        });
        points.filter(|point| self.is_discarded_in(cut, point.epoch, point.lsn)).min()
    }
}

/// Reads the epochs of one log. Only the newest segment is read, because its header lists the earlier epochs.
/// Errors are ignored here, because the caller reads the whole log next, and then reports and explains them.
pub(super) fn epochs_of(directory: &Path) -> EpochHistory {
    let Ok(mut found) = reader::open_segments(directory) else { return Vec::new() };
    let first_lsn = found.segments.first().map(|first| first.header.first_lsn).unwrap_or_default();
    found.segments.drain(..found.segments.len().saturating_sub(1));
    let newest_lsn = found.segments.first().map(|newest| newest.header.first_lsn).unwrap_or_default();
    let mut history = found.segments.first().map(|newest| newest.header.history.clone()).unwrap_or_default();
    let mut note = |record: &RecordView<'_>| -> Result<(), VisitError> {
        if history.last().is_none_or(|(newest, _)| *newest < record.header.epoch) {
            history.push((record.header.epoch, record.lsn));
        }
        Ok(())
    };
    if read_all(found, Lsn::ZERO, &mut note).is_err() {
        // The caller may skip the damage, and must then know the epochs that begin after it.
        let _ = reader::read_past_damage(directory, newest_lsn, &mut note, &mut |_| {});
    }
    // Epoch zero is not started by a record, so no segment header lists it. Add it if the log begins before
    // the first listed epoch.
    if history.first().is_some_and(|&(epoch, start)| epoch > Epoch::ZERO && start > first_lsn) {
        history.insert(0, (Epoch::ZERO, Lsn::ZERO));
    }
    history
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Logs, each as pairs of an epoch and the LSN at which it begins.
    fn epochs(logs: &[&[(u64, u64)]]) -> ShardEpochs {
        let history =
            |log: &&[(u64, u64)]| log.iter().map(|&(epoch, lsn)| (Epoch(epoch), Lsn(lsn))).collect();
        ShardEpochs::of(logs.iter().map(history).collect())
    }

    #[test]
    fn the_newest_log_decides_also_against_a_master_that_served_in_between() {
        let shard = epochs(&[&[(1, 0)], &[(1, 0), (2, 50)], &[(1, 0), (3, 80)]]);
        let records = [(1, 60), (1, 80), (2, 50), (3, 80), (4, 90)];
        let discarded = records.map(|(epoch, lsn)| shard.is_discarded(Epoch(epoch), Lsn(lsn)));
        assert_eq!(discarded, [false, true, true, false, false]);
    }

    #[test]
    fn an_older_log_decides_about_epochs_that_the_newest_has_forgotten() {
        let shard = epochs(&[&[(1, 0)], &[(1, 0), (2, 50)], &[(9, 500)]]);
        let records = [(1, 40), (1, 50), (2, 400), (2, 500)];
        let discarded = records.map(|(epoch, lsn)| shard.is_discarded(Epoch(epoch), Lsn(lsn)));
        assert_eq!(discarded, [false, true, false, true]);
    }

    #[test]
    fn a_truncated_tail_is_discarded_unless_the_shard_still_has_its_records() {
        let shard = epochs(&[&[(1, 0), (2, 50)]]);
        let first = |own: &[(u64, u64)], cut| {
            let own = own.iter().map(|&(epoch, lsn)| (Epoch(epoch), Lsn(lsn))).collect();
            shard.first_discarded(&own, Some(Lsn(cut))).map(|point| (point.epoch.0, point.lsn.0))
        };
        assert_eq!(first(&[(1, 0)], 50), Some((1, 50)));
        assert_eq!(first(&[(1, 0), (2, 50)], 70), None, "the node has received its torn tail again");
        assert_eq!(first(&[(1, 0), (2, 50), (7, 60)], 60), Some((7, 60)), "the other side of a fork");
    }
}
