//! What a master knows of one replica: its connection, its positions, and how fast it acknowledges.

use holdfast_cluster::in_sync::Ack;
use holdfast_cluster::in_sync::evidence::{Blame, Verdict, slow_after_ms};
use holdfast_cluster::in_sync::pace::Pace;
use holdfast_cluster::in_sync::pauses::{FREQUENT_MS, PAUSE_MS_MAX, Pauses};
use holdfast_ids::Lsn;

use super::probation::Probation;

/// The log positions that a replica acknowledged last.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct ReplicaProgress {
    /// The LSN up to which the replica has written its log to the kernel.
    pub written: Lsn,
    /// The LSN up to which the replica's log is on disk.
    pub durable: Lsn,
    /// The LSN up to which the replica has applied its log.
    pub applied: Lsn,
    /// The master must not treat records beyond `durable` as acknowledged by this replica.
    pub waits_for_sync: bool,
}

/// What a master remembers about a replica's speed. This is kept across the replica's connections, because a
/// replica must not appear healthy merely because it has reconnected.
#[derive(Clone, Default)]
pub(super) struct Delays {
    /// The cluster core's latest verdict on whether this replica is to blame for delayed writes.
    pub blame: Blame,
    /// The number of unacknowledged bytes when the master began its current wait for this replica.
    pub owed_bytes: u64,
    /// When the master began its current wait for this replica. Unlike the time in [`Replica::unacked`], this
    /// time is not moved forward while a large group of records is being sent.
    pub wait_began_ms: u64,
    /// How many connections have ended in the middle of a large group of records since the replica last made
    /// progress.
    interrupted_groups: u32,
    /// The extra time that is allowed for an acknowledgement that waits for the replica's disk. A replica
    /// does not count as unhealthy if its disk is only as slow as its master's.
    pub sync_allowance_ms: u64,
    /// The furthest position that the replica has acknowledged, and when it did so.
    furthest_lsn: Lsn,
    advanced_ms: u64,
    /// When the replica last reported that a piece of a large group of records has arrived.
    received_piece_ms: u64,
    /// The replica's slow acknowledgements. For a shard's only replica, they count only if writes have waited
    /// for them.
    pub waits: Pauses,
    /// Like `waits`, but also including acknowledgements that were slow because of a large backlog.
    pub waits_with_backlog: Pauses,
    /// Set if the replica was dropped for being slow repeatedly, until it returns to the in-sync set.
    pub probation: Option<Probation>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Stage {
    /// The replica receives slot snapshots. After them the log is sent from this LSN on.
    Copying(Lsn),
    Streaming,
    Away,
}

pub(super) struct Replica {
    pub stage: Stage,
    pub progress: ReplicaProgress,
    /// The position up to which the replica's written log counts as a copy of the data
    /// ([`ReplicaProgress::waits_for_sync`]).
    pub counted: Lsn,
    pub pace: Pace,
    pub delays: Delays,
    pub heard_ms: u64,
    /// When this master first knew of the replica.
    pub known_ms: u64,
    /// When the replica entered this stage.
    pub since_ms: u64,
    /// The LSN that the replica has yet to acknowledge, and since when it has been outstanding.
    pub unacked: Option<(Lsn, u64)>,
    /// How long the replica's last acknowledgement took, or `None` before the first one on this connection.
    pub last_ack_took_ms: Option<u64>,
    /// The replica has all slot snapshots of a full copy, but not yet the log up to this LSN, which was
    /// written meanwhile.
    pub completes_copy_at: Option<Lsn>,
    /// The replica was told to truncate its log at this LSN, or to discard it (zero). An acknowledgement
    /// beyond this LSN is stale.
    pub truncates_at: Option<Lsn>,
    /// The number of the replica's current connection. It lets late events of an older connection be ignored.
    pub connection: u64,
    /// The replica announced its departure, and counts as leaving until this time.
    pub leaves_until_ms: u64,
    /// When the last change of the in-sync set was planned, the replica had made no progress for more than
    /// `replica-lag-max`.
    pub is_late: bool,
    /// On its current connection, the replica has at least once acknowledged records without being slow.
    pub was_connection_fast: bool,
}

impl Replica {
    pub fn away(now_ms: u64) -> Self {
        let stage = Stage::Away;
        let progress = ReplicaProgress::default();
        Self {
            stage,
            progress,
            counted: Lsn::ZERO,
            pace: Pace::default(),
            delays: Delays::default(),
            heard_ms: now_ms,
            known_ms: now_ms,
            since_ms: now_ms,
            unacked: None,
            last_ack_took_ms: None,
            completes_copy_at: None,
            truncates_at: None,
            connection: 0,
            leaves_until_ms: 0,
            is_late: false,
            was_connection_fast: false,
        }
    }

    /// Notes that the replica has to acknowledge the log up to `end` from now on.
    pub fn begin_to_owe(&mut self, end: Lsn, now_ms: u64) {
        self.unacked = Some((end, now_ms));
        self.delays.owed_bytes = end.since(self.counted);
        self.delays.wait_began_ms = now_ms;
    }

    /// What the master remembers of this replica when the replica connects again.
    pub fn delays_for_next_connection(&self) -> Delays {
        let is_interrupted = self.pace.grace_until_ms() > 0;
        Delays {
            interrupted_groups: self.delays.interrupted_groups + u32::from(is_interrupted),
            ..self.delays.clone()
        }
    }

    /// Notes that one piece of a large group of records is being sent, which normally extends the replica's
    /// timeout. The timeout is not extended if sending has already been interrupted twice. Otherwise the
    /// group could be sent again and again, and the stall would never be noticed.
    pub fn on_send_piece(&mut self, piece: std::ops::Range<Lsn>, now_ms: u64) {
        if self.delays.interrupted_groups < 2 {
            self.pace.on_send_piece(piece, now_ms);
        }
    }

    /// Notes that a piece of a large group of records has arrived. As in [`Self::on_send_piece`], that is no
    /// progress if the group is being sent again and again.
    pub fn note_piece_received(&mut self, now_ms: u64) {
        if self.delays.interrupted_groups < 2 {
            self.delays.received_piece_ms = now_ms;
        }
    }

    /// For how long the replica has had unacknowledged log without receiving any of it, in ms.
    pub fn idle_ms(&self, now_ms: u64) -> u64 {
        self.stalled_ms(now_ms).min(now_ms.saturating_sub(self.delays.received_piece_ms))
    }

    /// Accounts for the time that writes wait because a large group of records is being sent before them.
    /// That delay is not the replica's fault. Call this at each tick.
    pub fn note_wait_for_long_group(&mut self, now_ms: u64) {
        let waited_ms = now_ms.saturating_sub(self.delays.wait_began_ms);
        let is_in_group = self.unacked.is_some() && self.pace.grace_until_ms() >= now_ms;
        if is_in_group && waited_ms > self.slow_after_ms(0, 0) {
            self.delays.waits_with_backlog.note(now_ms, waited_ms);
        }
    }

    /// Accounts for a long wait that has not ended yet, for a replica of the in-sync set.
    /// Call this at each tick. `tolerated_ms` is `slow-replica-wait`.
    pub fn note_running_wait(&mut self, now_ms: u64, tolerated_ms: u64) {
        let waited_ms = now_ms.saturating_sub(self.delays.wait_began_ms);
        // A shorter wait is counted in full when it ends.
        if self.unacked.is_some() && waited_ms > PAUSE_MS_MAX.max(self.slow_after_ms(0, tolerated_ms)) {
            self.delays.waits_with_backlog.note(now_ms, waited_ms);
        }
    }

    pub fn is_leaving(&self, now_ms: u64) -> bool {
        now_ms < self.leaves_until_ms
    }

    pub fn acked(&self) -> Ack {
        Ack { written_lsn: self.counted, durable_lsn: self.progress.durable }
    }

    /// How long a healthy replica may take to acknowledge `owed_bytes`.
    fn slow_after_ms(&self, owed_bytes: u64, tolerated_ms: u64) -> u64 {
        slow_after_ms(self.pace.shortest_trip_ms().unwrap_or(0), owed_bytes, tolerated_ms)
            .saturating_add(self.delays.sync_allowance_ms)
    }

    /// Notes that an outstanding acknowledgement has come after `took_ms`. `does_count`: whether a slow one
    /// is added to [`Delays::waits`].
    pub fn note_ack_time(&mut self, now_ms: u64, took_ms: u64, tolerated_ms: u64, does_count: bool) {
        if took_ms <= self.slow_after_ms(0, tolerated_ms) {
            return;
        }
        if does_count {
            self.delays.waits_with_backlog.note(now_ms, took_ms);
        }
        if took_ms > self.slow_after_ms(self.delays.owed_bytes, tolerated_ms) {
            if let Some(probation) = &mut self.delays.probation {
                probation.note_slow_answer(now_ms, took_ms);
            }
            if does_count {
                self.delays.waits.note(now_ms, took_ms);
            }
        }
    }

    /// Whether the replica has made no progress for too long. A backlog explains a late acknowledgement, but
    /// not a lack of progress. `tolerated_ms` is `slow-replica-wait`.
    pub fn is_stalled(&self, now_ms: u64, tolerated_ms: u64) -> bool {
        self.stalled_ms(now_ms) > self.slow_after_ms(0, tolerated_ms)
    }

    /// See [`holdfast_cluster::in_sync::evidence::ReplicaDelay::has_connection_degraded`]. A connection that
    /// was never fast is not replaced, because a large record on a slow link would then never arrive.
    pub fn has_connection_degraded(&self, now_ms: u64, tolerated_ms: u64) -> bool {
        self.stage == Stage::Streaming
            && self.was_connection_fast
            && self.stalled_ms(now_ms) > self.slow_after_ms(self.delays.owed_bytes, tolerated_ms)
    }

    /// Notes an acknowledged position.
    pub fn note_progress(&mut self, acked: Lsn, now_ms: u64) {
        if acked > self.delays.furthest_lsn {
            if !self.was_connection_fast {
                let waited_ms = self.stalled_ms(now_ms).min(now_ms.saturating_sub(self.since_ms));
                self.was_connection_fast = waited_ms <= self.slow_after_ms(0, 0);
            }
            self.delays.furthest_lsn = acked;
            self.delays.interrupted_groups = 0;
            self.delays.advanced_ms = now_ms;
        }
    }

    /// Applies the cluster core's verdict on whether this replica is to blame for delays. `tolerated_ms` is
    /// `slow-replica-wait`.
    pub fn on_verdict(&mut self, now_ms: u64, verdict: Verdict, tolerated_ms: u64) {
        self.delays.blame = verdict.blame;
        let Some(usual_ms) = verdict.usual_round_trip_ms else { return };
        self.pace.note_usual_trip(usual_ms);
        // During a bulk load, slow acknowledgements are attributed to the backlog, even for a replica that
        // was dropped for being slow. But slow pings still show that the replica's link is slow, and gaps in
        // its progress show that its disk is slow.
        let is_ping_slow = verdict.latest_round_trip_ms > slow_after_ms(usual_ms, 0, tolerated_ms);
        let is_stalled = self.stage == Stage::Streaming && self.is_stalled(now_ms, tolerated_ms);
        let took_ms = verdict.latest_round_trip_ms.max(self.stalled_ms(now_ms));
        let Some(probation) = &mut self.delays.probation else { return };
        probation.confirms_fault = verdict.confirms_fault;
        if is_ping_slow || is_stalled {
            probation.note_slow_answer(now_ms, took_ms);
        }
    }

    /// Notes that the shard's only replica has left the in-sync set. If the replica has delayed writes
    /// repeatedly, its probation begins, during which it may not rejoin the set. A replica that has left
    /// because its connection ended may have been restarted, and rejoins as soon as it can.
    pub fn on_only_replica_dropped(&mut self, now_ms: u64) {
        if self.stage != Stage::Streaming || self.is_leaving(now_ms) {
            return;
        }
        let stalled_ms = self.stalled_ms(now_ms);
        self.delays.waits.note(now_ms, stalled_ms);
        if self.delays.blame == Blame::Chronic || self.delays.waits.total_ms(now_ms) > FREQUENT_MS {
            self.delays.probation = Some(Probation::begin(now_ms));
            self.delays.waits = Pauses::default();
        }
    }

    /// For how long the replica has had unacknowledged log without making any progress, in ms.
    pub fn stalled_ms(&self, now_ms: u64) -> u64 {
        self.unacked.map_or(0, |(_, since_ms)| now_ms.saturating_sub(since_ms.max(self.delays.advanced_ms)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn on_probation() -> Replica {
        let delays = Delays { probation: Some(Probation::begin(0)), ..Delays::default() };
        Replica { stage: Stage::Streaming, delays, ..Replica::away(0) }
    }

    fn well_ms(replica: &Replica, now_ms: u64) -> Option<u64> {
        replica.delays.probation.as_ref().map(|probation| probation.well_ms(now_ms))
    }

    #[test]
    fn a_replica_that_receives_pieces_of_a_large_group_is_stalled_but_not_idle() {
        let mut replica = Replica { stage: Stage::Streaming, ..Replica::away(0) };
        replica.begin_to_owe(Lsn(1), 10_000);
        replica.note_piece_received(21_000);
        assert_eq!((replica.stalled_ms(22_000), replica.idle_ms(22_000)), (12_000, 1000));
    }

    #[test]
    fn the_only_replica_is_put_on_probation_when_a_second_stall_makes_it_leave_the_set() {
        let mut replica = Replica { stage: Stage::Streaming, ..Replica::away(0) };
        let on_probation = [10_000, 20_000].map(|stalls_at_ms| {
            replica.begin_to_owe(Lsn(1), stalls_at_ms);
            replica.on_only_replica_dropped(stalls_at_ms + 2100);
            replica.delays.probation.is_some()
        });
        assert_eq!(on_probation, [false, true]);
    }

    #[test]
    fn only_a_connection_that_was_fast_can_degrade() {
        for (first_ack_ms, expected) in [(100, true), (900, false)] {
            let mut replica = Replica { stage: Stage::Streaming, ..Replica::away(0) };
            replica.begin_to_owe(Lsn(2), 0);
            replica.note_progress(Lsn(1), first_ack_ms);
            assert!(!replica.has_connection_degraded(first_ack_ms + 200, 50));
            assert_eq!(replica.has_connection_degraded(first_ack_ms + 300, 50), expected);
        }
    }

    #[test]
    fn the_whole_wait_for_a_long_group_is_counted() {
        let mut replica = Replica::away(0);
        replica.begin_to_owe(Lsn(1), 0);
        replica.pace.on_send_piece(Lsn::ZERO..Lsn(150_000_000), 0);
        (1..=170).for_each(|tick| replica.note_wait_for_long_group(100 * tick));
        assert_eq!(replica.delays.waits_with_backlog.total_ms(17_000), 15_000);
    }

    #[test]
    fn a_wait_of_many_seconds_is_counted_in_full_while_it_lasts() {
        let mut replica = Replica::away(0);
        replica.begin_to_owe(Lsn(1), 0);
        (1..=140).for_each(|tick| replica.note_running_wait(100 * tick, 50));
        assert_eq!(replica.delays.waits_with_backlog.total_ms(14_000), 13_900);
    }

    #[test]
    fn a_long_group_gives_time_on_two_connections_but_not_on_a_third() {
        let mut replica = Replica::away(0);
        for gets_time in [true, true, false, false] {
            replica = Replica { delays: replica.delays_for_next_connection(), ..Replica::away(0) };
            replica.on_send_piece(Lsn::ZERO..Lsn(1 << 20), 1000);
            assert_eq!(replica.pace.grace_until_ms() > 0, gets_time);
        }
        replica.note_progress(Lsn(1), 2000);
        replica.on_send_piece(Lsn(1)..Lsn(1 << 20), 2000);
        assert!(replica.pace.grace_until_ms() > 2000);
    }

    #[test]
    fn slow_pings_prolong_a_probation() {
        let mut replica = on_probation();
        for (now_ms, latest_round_trip_ms) in [(1000, 400), (2000, 3)] {
            let verdict =
                Verdict { usual_round_trip_ms: Some(1), latest_round_trip_ms, ..Verdict::default() };
            replica.on_verdict(now_ms, verdict, 50);
        }
        assert_eq!(well_ms(&replica, 3000), Some(2000));
    }

    #[test]
    fn a_break_in_progress_prolongs_a_probation_whatever_the_backlog() {
        let mut replica = on_probation();
        replica.begin_to_owe(Lsn(10 << 20), 0);
        let verdict = Verdict { usual_round_trip_ms: Some(1), ..Verdict::default() };
        replica.on_verdict(300, verdict, 50);
        replica.note_progress(Lsn(1), 400);
        replica.on_verdict(600, verdict, 50);
        assert_eq!(well_ms(&replica, 1000), Some(700));
    }

    #[test]
    fn an_acknowledgement_is_not_slow_because_it_has_waited_for_a_disk_like_the_masters() {
        let mut replica = on_probation();
        replica.note_ack_time(1000, 400, 50, true);
        replica.delays.sync_allowance_ms = 2 * 130;
        replica.note_ack_time(2000, 400, 50, true);
        assert_eq!(well_ms(&replica, 3000), Some(2000));
    }

    #[test]
    fn a_backlog_excuses_the_replica_but_the_wait_is_still_counted() {
        let mut replica = Replica::away(0);
        replica.begin_to_owe(Lsn(1 << 20), 0);
        replica.note_ack_time(400, 400, 50, true);
        assert_eq!(replica.delays.waits.total_ms(400), 0);
        assert_eq!(replica.delays.waits_with_backlog.total_ms(400), 400);
    }
}
