//! Decides how a replica resumes replication from a master: either from the point where their logs diverge,
//! or with a full copy. This is a pure function, which touches no log.

use holdfast_ids::Lsn;

use crate::log_span::{LogSpan, common_point};

/// How a replica continues.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Rejoin {
    /// The replica's log is a prefix of the master's log. The master sends the log from this LSN.
    Continue(Lsn),
    /// The logs agree up to this LSN. The replica quarantines the rest of its log; then the master sends the
    /// log from this LSN.
    TruncateTo(Lsn),
    /// The master does not have the bytes that the replica lacks, or the logs have nothing in common.
    /// Everything is copied.
    FullCopy,
    /// The master's log is behind the replica's log, so the replica must not follow it.
    MasterBehind,
}

/// Decides how `replica` follows `master`.
///
/// A master whose end (epoch, LSN) is below the replica's is never followed. A node that was rightly promoted
/// has begun a newer epoch in its log, so its end is ahead, however long the replica's log is.
pub fn rejoin(master: &LogSpan, replica: &LogSpan) -> Rejoin {
    // If the two logs have different epochs with the same number, their histories have diverged (a fork). The
    // master's history prevails, however short its log is.
    let is_fork =
        replica.end.epoch != master.end.epoch && replica.end.epoch.number() == master.end.epoch.number();
    if replica.end > master.end && !is_fork {
        return Rejoin::MasterBehind;
    }
    let Some(at) = common_point(&master.with_epoch_zero(), &replica.with_epoch_zero()) else {
        return Rejoin::FullCopy;
    };
    if at < master.first_lsn || at < replica.first_lsn {
        return Rejoin::FullCopy;
    }
    // If the common position lies beyond the end of either log, the epoch histories are inconsistent, and do
    // not prove that the logs match.
    if at > master.end.lsn.min(replica.end.lsn) {
        return Rejoin::FullCopy;
    }
    if at == replica.end.lsn { Rejoin::Continue(at) } else { Rejoin::TruncateTo(at) }
}

#[cfg(test)]
mod tests {
    use holdfast_ids::{Epoch, LogPoint};

    use super::*;

    fn span(history: &[(u64, u64)], first: u64, end: u64) -> LogSpan {
        LogSpan {
            history: history.iter().map(|&(epoch, lsn)| (Epoch(epoch), Lsn(lsn))).collect(),
            first_lsn: Lsn(first),
            end: LogPoint { epoch: Epoch(history.last().map_or(0, |last| last.0)), lsn: Lsn(end) },
        }
    }

    #[test]
    fn an_equal_or_shorter_log_continues_at_its_end() {
        let master = span(&[(1, 0), (3, 500)], 0, 900);
        assert_eq!(rejoin(&master, &master), Rejoin::Continue(Lsn(900)));
        assert_eq!(rejoin(&master, &span(&[(1, 0), (3, 500)], 0, 700)), Rejoin::Continue(Lsn(700)));
        assert_eq!(rejoin(&master, &span(&[(1, 0)], 0, 500)), Rejoin::Continue(Lsn(500)));
        assert_eq!(rejoin(&master, &span(&[(1, 0)], 0, 300)), Rejoin::Continue(Lsn(300)));
    }

    #[test]
    fn an_empty_replica_gets_the_log_from_its_beginning() {
        assert_eq!(rejoin(&span(&[(1, 200)], 0, 900), &span(&[], 0, 0)), Rejoin::Continue(Lsn(0)));
        assert_eq!(rejoin(&span(&[], 0, 0), &span(&[], 0, 0)), Rejoin::Continue(Lsn(0)));
    }

    #[test]
    fn the_tail_of_a_deposed_master_is_truncated_where_the_next_epoch_begins() {
        let master = span(&[(1, 0), (2, 500)], 0, 600);
        assert_eq!(rejoin(&master, &span(&[(1, 0)], 0, 800)), Rejoin::TruncateTo(Lsn(500)));
        // Longer than the master's whole log. The epoch decides, not the length.
        assert_eq!(rejoin(&master, &span(&[(1, 0)], 0, 9000)), Rejoin::TruncateTo(Lsn(500)));
    }

    #[test]
    fn the_tail_of_an_epoch_unknown_to_the_master_is_truncated_at_the_common_point() {
        let master = span(&[(1, 0), (4, 500)], 0, 600);
        assert_eq!(rejoin(&master, &span(&[(1, 0), (3, 450)], 0, 800)), Rejoin::TruncateTo(Lsn(450)));
        assert_eq!(rejoin(&master, &span(&[(1, 0), (3, 550)], 0, 800)), Rejoin::TruncateTo(Lsn(500)));
    }

    #[test]
    fn an_epoch_that_began_elsewhere_is_not_the_same_epoch() {
        let master = span(&[(1, 0), (2, 500), (3, 700)], 0, 900);
        assert_eq!(rejoin(&master, &span(&[(1, 0), (2, 400)], 0, 600)), Rejoin::TruncateTo(Lsn(400)));
        assert_eq!(rejoin(&span(&[(0, 5), (1, 9)], 0, 20), &span(&[(0, 6)], 0, 8)), Rejoin::FullCopy);
    }

    #[test]
    fn a_replica_that_needs_log_the_master_released_gets_a_full_copy() {
        let master = span(&[(1, 0), (2, 500)], 450, 900);
        assert_eq!(rejoin(&master, &span(&[(1, 0)], 0, 449)), Rejoin::FullCopy);
        assert_eq!(rejoin(&master, &span(&[(1, 0)], 0, 450)), Rejoin::Continue(Lsn(450)));
        // The logs diverge below the first byte that the replica still has, so it cannot truncate its log
        // there.
        assert_eq!(rejoin(&span(&[(1, 0), (3, 500)], 0, 900), &span(&[(1, 0)], 600, 800)), Rejoin::FullCopy);
    }

    #[test]
    fn the_first_failover_needs_no_full_copy_although_the_logs_have_released_their_beginning() {
        for master in [span(&[(2, 500)], 300, 900), span(&[(1, 500)], 500, 900)] {
            assert_eq!(rejoin(&master, &span(&[], 200, 500)), Rejoin::Continue(Lsn(500)));
            assert_eq!(rejoin(&master, &span(&[], 200, 700)), Rejoin::TruncateTo(Lsn(500)));
        }
        assert_eq!(
            rejoin(&span(&[(2, 500)], 300, 900), &span(&[(1, 450)], 200, 700)),
            Rejoin::TruncateTo(Lsn(450))
        );
    }

    #[test]
    fn an_incomplete_epoch_history_proves_nothing_about_older_bytes() {
        // The master's bytes below 500 may be of any epoch. The replica's are of epoch zero.
        let master = span(&[(7, 500), (8, 600)], 500, 900);
        assert_eq!(rejoin(&master, &span(&[], 0, 550)), Rejoin::FullCopy);
        // This replica was away for more failovers than the master remembers.
        assert_eq!(rejoin(&master, &span(&[(1, 0), (2, 100)], 0, 550)), Rejoin::FullCopy);
        assert_eq!(rejoin(&master, &span(&[(7, 500)], 300, 550)), Rejoin::Continue(Lsn(550)));
    }

    #[test]
    fn an_epoch_with_another_identity_is_not_the_same_epoch() {
        let side = |identity, end| span(&[(1, 0), (Epoch(2).begin(0, identity).0, 500)], 0, end);
        for (master, replica) in [(side(7, 900), side(8, 600)), (side(8, 900), side(7, 600))] {
            assert_eq!(rejoin(&master, &replica), Rejoin::TruncateTo(Lsn(500)));
            assert_eq!(rejoin(&replica, &master), Rejoin::TruncateTo(Lsn(500)));
        }
    }

    #[test]
    fn a_replica_whose_history_contradicts_its_end_gets_a_full_copy() {
        let master = span(&[(1, 0), (3, 500)], 0, 900);
        assert_eq!(rejoin(&master, &span(&[(1, 0), (2, 400)], 0, 100)), Rejoin::FullCopy);
    }

    #[test]
    fn a_master_that_is_behind_is_not_followed() {
        let replica = span(&[(1, 0), (2, 500)], 0, 900);
        assert_eq!(rejoin(&span(&[], 0, 0), &replica), Rejoin::MasterBehind);
        assert_eq!(rejoin(&span(&[(1, 0)], 0, 5000), &replica), Rejoin::MasterBehind);
        assert_eq!(rejoin(&span(&[(1, 0), (2, 500)], 0, 899), &replica), Rejoin::MasterBehind);
    }
}
