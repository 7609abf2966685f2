//! Decides whether a replica is slow compared with the other replicas. A replica is slow if it stays behind
//! the fastest replica for the sum of three times: `slow-replica-wait`, twice its own shortest round trip,
//! and the time that the fastest replica needed. So a replica does not count as slow because it is far away,
//! or because a record keeps all replicas busy.

use holdfast_ids::Lsn;

/// The time between two comparisons of a replica with the fastest one. The code counts comparisons instead of
/// measuring time, because acknowledgements wait unread in the master's sockets while the master itself is
/// stalled.
pub const STEP_MS: u64 = 10;
/// The round-trip time that is assumed until one has been measured. It is roughly the round-trip time to
/// another continent.
const UNKNOWN_TRIP_MS: u64 = 250;
/// The lowest speed that is tolerated while a replica stores a long group of records (the records of one
/// large command, transaction or script): 10 MB per second.
const SLOWEST_BYTES_PER_MS: u64 = 10_000;
/// The lowest speed that is tolerated while a replica receives a long group of records and reports its
/// progress: 200 KB per second.
const SLOWEST_RECEIVED_BYTES_PER_MS: u64 = 200;
/// Each progress report during a long group of records extends the replica's deadline by at most this much.
const PIECE_MS_MAX: u64 = 5000;

/// Measures how fast a replica acknowledges the log on one connection.
#[derive(Clone, Copy, Default, Debug)]
pub struct Pace {
    /// The end of the chunk whose round trip is being measured, and when it was sent.
    probe: Option<(Lsn, u64)>,
    /// The shortest round trip that was measured. An average would not work, because a faulty replica would
    /// raise its own average until it looks healthy.
    shortest_trip_ms: Option<u64>,
    /// See [`Self::note_usual_trip`].
    usual_trip_ms: Option<u64>,
    /// The latest round trip.
    pub last_trip_ms: u64,
    /// A position that another replica has reached first, and the milliseconds that this replica has left to
    /// reach it.
    behind: Option<(Lsn, u64)>,
    /// The position up to which a long group of records has been sent, and the time until which the replica
    /// need not acknowledge the group.
    grace: Option<(Lsn, u64)>,
    /// The position up to which the replica has reported that it has received a long group of records.
    received: Lsn,
    /// When the replica was last slow.
    pub slow_at_ms: u64,
}

impl Pace {
    /// Notes that the log up to `end` is sent now.
    pub fn on_send(&mut self, end: Lsn, now_ms: u64) {
        self.probe.get_or_insert((end, now_ms));
    }

    /// Notes that a piece of a long group of records is being sent. A replica can acknowledge only the whole
    /// group, so each piece extends its deadline. A replica that has stopped receives only as many pieces as
    /// fit into its socket buffer.
    pub fn on_send_piece(&mut self, piece: core::ops::Range<Lsn>, now_ms: u64) {
        let more_ms = piece.end.since(piece.start) / SLOWEST_BYTES_PER_MS;
        self.grace = Some((piece.end, self.grace_until_ms().max(now_ms) + more_ms));
    }

    /// Notes that the replica has received this part of a long group of records, and extends its deadline for
    /// the next part. The master's socket cannot show that progress, because the socket accepts megabytes at
    /// once and then blocks for seconds on a slow link.
    pub fn on_piece_received(&mut self, received: core::ops::Range<Lsn>, now_ms: u64) {
        let piece_start = self.received.max(received.start);
        if let Some((sent, until_ms)) = &mut self.grace
            && piece_start < received.end
            && received.end <= *sent
        {
            let more_ms = received.end.since(piece_start) / SLOWEST_RECEIVED_BYTES_PER_MS;
            *until_ms = (*until_ms).max(now_ms + more_ms.min(PIECE_MS_MAX));
            self.received = received.end;
        }
    }

    /// The time until which the replica does not count as late, because it is receiving a long group of
    /// records. This is 0 if there is no such group.
    pub fn grace_until_ms(&self) -> u64 {
        self.grace.map_or(0, |(_, until_ms)| until_ms)
    }

    /// Notes a round trip that was measured outside this connection. A replica whose link was slow from the
    /// beginning of the connection would otherwise seem to be merely far away.
    pub fn note_usual_trip(&mut self, trip_ms: u64) {
        self.usual_trip_ms = Some(trip_ms);
    }

    /// The shortest round trip that is known; `None` before the first.
    pub fn shortest_trip_ms(&self) -> Option<u64> {
        self.shortest_trip_ms.into_iter().chain(self.usual_trip_ms).min()
    }

    /// Notes an acknowledgement.
    pub fn on_ack(&mut self, acked: Lsn, now_ms: u64) {
        self.grace.take_if(|(end, _)| *end <= acked);
        if let Some((_, sent_ms)) = self.probe.take_if(|(end, _)| *end <= acked) {
            self.last_trip_ms = now_ms.saturating_sub(sent_ms);
            self.shortest_trip_ms = Some(self.last_trip_ms.min(self.shortest_trip_ms.unwrap_or(u64::MAX)));
        }
        if self.behind.take_if(|(lsn, _)| *lsn <= acked).is_some_and(|(_, left_ms)| left_ms == 0) {
            self.slow_at_ms = now_ms;
        }
    }

    /// Compares the replica with the fastest one, which has reached `fastest_lsn`. Call it every [`STEP_MS`]
    /// while [`Self::is_undecided`]. `wait_ms` is `None` if the connection has closed.
    pub fn step(&mut self, acked: Lsn, fastest_lsn: Lsn, wait_ms: Option<u64>) {
        let trip_ms = self.shortest_trip_ms().unwrap_or(UNKNOWN_TRIP_MS);
        self.behind = match (self.behind, wait_ms) {
            _ if acked >= fastest_lsn => None,
            (_, None) => Some((fastest_lsn, 0)),
            (Some((lsn, left_ms)), _) => Some((lsn, left_ms.saturating_sub(STEP_MS))),
            (None, Some(wait_ms)) => Some((fastest_lsn, wait_ms.saturating_add(2 * trip_ms))),
        };
    }

    /// Whether the replica is behind the fastest one, but still has time to catch up.
    pub fn is_undecided(&self) -> bool {
        self.behind.is_some() && !self.is_slow()
    }

    /// Whether the replica is behind the fastest one, and its time to catch up has run out.
    pub fn is_slow(&self) -> bool {
        matches!(self.behind, Some((_, 0)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// For how long a replica with these round trips may stay behind.
    fn allowed_ms(trips_ms: &[u64], wait_ms: Option<u64>) -> Option<u64> {
        let mut pace = Pace::default();
        for trip_ms in trips_ms {
            pace.on_send(Lsn(1), 0);
            pace.on_ack(Lsn(1), *trip_ms);
        }
        (0..100).map(|steps| steps * STEP_MS).find(|_| {
            pace.step(Lsn(1), Lsn(2), wait_ms);
            pace.is_slow()
        })
    }

    #[test]
    fn a_far_replica_gets_more_time_a_stuttering_one_does_not_and_a_closed_connection_gets_none() {
        assert_eq!(allowed_ms(&[0], Some(50)), Some(50));
        assert_eq!(allowed_ms(&[60, 70], Some(50)), Some(170));
        assert_eq!(allowed_ms(&[200, 0, 200, 200], Some(50)), Some(50));
        assert_eq!(allowed_ms(&[], Some(50)), Some(550));
        assert_eq!(allowed_ms(&[60], None), Some(0));
    }

    #[test]
    fn a_replica_that_connects_over_a_slowed_link_is_judged_by_its_usual_round_trip() {
        let mut pace = Pace::default();
        pace.on_send(Lsn(1), 0);
        pace.on_ack(Lsn(1), 300);
        pace.note_usual_trip(1);
        (0..7).for_each(|_| pace.step(Lsn(1), Lsn(2), Some(50)));
        assert!(pace.is_slow());
    }

    #[test]
    fn a_replica_that_is_always_a_little_behind_is_not_slow() {
        let mut pace = Pace::default();
        for lsn in 0..100 {
            pace.on_send(Lsn(lsn), 0);
            pace.on_ack(Lsn(lsn), 0);
            pace.step(Lsn(lsn), Lsn(lsn + 3), Some(50));
            assert!(pace.is_undecided());
        }
    }
}
