//! Decides which part of the log must be kept. This is a pure function; the caller deletes the segments.

use holdfast_ids::Lsn;

/// Everything that needs a part of the log.
#[derive(Clone, Debug, Default)]
pub struct LogUsers {
    /// The checkpoint's slot snapshots contain all changes below this LSN.
    pub checkpoint_lsn: Lsn,
    /// The LSN at which each running full copy began. The copy needs the log from that LSN on.
    pub copies: Vec<Lsn>,
    /// Bytes of log kept for full copies, counted from the end of the log. A copy that takes longer has to
    /// begin again.
    pub copy_bytes: u64,
    /// The LSN that each lagging replica has reached.
    pub lagging_replicas: Vec<Lsn>,
    /// End of the log.
    pub end_lsn: Lsn,
    /// Bytes of log kept for lagging replicas, counted from the end of the log (`wal-retain-size`).
    pub retain_bytes: u64,
    /// The first LSN that has not been archived yet.
    pub archive: Option<Lsn>,
    /// Bytes of log kept for the archive, counted from the end of the log.
    pub archive_bytes: u64,
    /// The first LSN that a standby cluster has not received yet.
    pub standby: Option<Lsn>,
    /// Bytes of log kept for standbys, counted from the end of the log.
    pub standby_bytes: u64,
}

/// The lowest LSN that must be kept.
pub fn oldest_to_keep(users: &LogUsers) -> Lsn {
    let back = |bytes: u64| Lsn(users.end_lsn.0.saturating_sub(bytes));
    // For a lagging replica the log is kept only up to this limit. A replica that is further behind gets a
    // full copy.
    let lagging_replicas = users.lagging_replicas.iter().map(|&lsn| lsn.max(back(users.retain_bytes)));
    let copies = users.copies.iter().map(|&lsn| lsn.max(back(users.copy_bytes)));
    let archive = users.archive.map(|lsn| lsn.max(back(users.archive_bytes)));
    let standby = users.standby.map(|lsn| lsn.max(back(users.standby_bytes)));
    let kept_for_replicas =
        copies.chain(lagging_replicas).chain(archive).chain(standby).min().unwrap_or(users.checkpoint_lsn);
    // Records that no checkpoint covers must be kept, even if no replica needs them.
    users.checkpoint_lsn.min(kept_for_replicas)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn log_above_the_checkpoint_is_always_kept() {
        let users = LogUsers {
            checkpoint_lsn: Lsn(10),
            copies: vec![Lsn(90)],
            end_lsn: Lsn(100),
            ..LogUsers::default()
        };
        assert_eq!(oldest_to_keep(&users), Lsn(10));
    }

    #[test]
    fn the_archive_and_a_standby_keep_log_up_to_their_backlog() {
        let mut users = LogUsers {
            checkpoint_lsn: Lsn(95),
            end_lsn: Lsn(100),
            archive: Some(Lsn(20)),
            ..LogUsers::default()
        };
        for (backlog, oldest) in [(90, 20), (50, 50), (0, 95)] {
            users.archive_bytes = backlog;
            assert_eq!(oldest_to_keep(&users), Lsn(oldest));
            let (standby, standby_bytes) = (users.archive, backlog);
            let users = LogUsers { archive: None, standby, standby_bytes, ..users.clone() };
            assert_eq!(oldest_to_keep(&users), Lsn(oldest));
        }
    }

    #[test]
    fn full_copies_and_lagging_replicas_keep_log_up_to_a_limit() {
        let mut users =
            LogUsers { checkpoint_lsn: Lsn(95), end_lsn: Lsn(100), retain_bytes: 30, ..LogUsers::default() };
        users.lagging_replicas = vec![Lsn(5)];
        assert_eq!(oldest_to_keep(&users), Lsn(70));
        (users.copies, users.copy_bytes) = (vec![Lsn(40)], 60);
        assert_eq!(oldest_to_keep(&users), Lsn(40));
        users.copy_bytes = 50;
        assert_eq!(oldest_to_keep(&users), Lsn(50));
    }
}
