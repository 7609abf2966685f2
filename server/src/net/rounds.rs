//! Estimates how long a request has waited in its socket while its worker ran other clients' long commands.
//!
//! A worker gives each ready connection one turn, and then polls its sockets again. That is a *round*. A
//! request that runs in one round has therefore arrived during the previous round at the earliest. Only long
//! turns count as waiting time, and nothing is recorded while all turns are short.

/// A worker is still busy if its next turn begins within this time after a long one.
const GAP_NS_MAX: u64 = 5_000_000;

/// A worker's recent rounds. Times named `busy` are sums of the durations of long turns, in ns.
#[derive(Default)]
pub struct Rounds {
    /// Until this time (monotonic clock), a new turn follows directly on a long one.
    busy_until_ns: u64,
    busy_ns: u64,
    /// The number of the present round.
    number: u64,
    busy_at_round_ns: u64,
    busy_at_previous_round_ns: u64,
}

/// A connection's latest turn that [`Rounds`] has recorded.
#[derive(Default)]
pub struct LastTurn {
    round: u64,
    busy_ns: u64,
}

impl Rounds {
    /// Whether a turn that begins at `now_ns` may have waited. If so, call [`Self::begin_turn`].
    #[inline]
    pub fn are_busy(&self, now_ns: u64) -> bool {
        now_ns < self.busy_until_ns
    }

    /// Records the beginning of a turn, and returns how long its first request has waited at most, in ns.
    #[cold]
    pub fn begin_turn(&mut self, last: &mut LastTurn) -> u64 {
        if last.round == self.number {
            self.begin_round(self.busy_at_round_ns);
        }
        let waited_ns = self.busy_ns - self.busy_at_previous_round_ns.max(last.busy_ns);
        *last = LastTurn { round: self.number, busy_ns: self.busy_ns };
        waited_ns
    }

    /// Records a long turn that has just ended. The times are those of the monotonic clock.
    #[cold]
    pub fn end_long_turn(&mut self, last: &mut LastTurn, began_ns: u64, now_ns: u64) {
        if !self.are_busy(began_ns) {
            self.begin_round(self.busy_ns);
        }
        self.busy_ns += now_ns - began_ns;
        self.busy_until_ns = now_ns + GAP_NS_MAX;
        *last = LastTurn { round: self.number, busy_ns: self.busy_ns };
    }

    fn begin_round(&mut self, busy_at_previous_round_ns: u64) {
        self.number += 1;
        self.busy_at_previous_round_ns = busy_at_previous_round_ns;
        self.busy_at_round_ns = self.busy_ns;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: u64 = 1_000_000;

    /// Runs turns without a pause, each given as a connection's number and a duration in ms. Returns the wait
    /// of the last turn, in ms.
    fn last_wait_ms(turns: &[(usize, u64)]) -> u64 {
        let mut rounds = Rounds::default();
        let mut connections: [LastTurn; 4] = Default::default();
        let mut now_ns = 1000 * MS;
        let mut waited_ns = 0;
        for &(connection, took_ms) in turns {
            let last = &mut connections[connection];
            waited_ns = if rounds.are_busy(now_ns) { rounds.begin_turn(last) } else { 0 };
            if took_ms > 0 {
                rounds.end_long_turn(last, now_ns, now_ns + took_ms * MS);
            }
            now_ns += took_ms * MS;
        }
        waited_ns / MS
    }

    #[test]
    fn a_client_waits_for_the_long_turns_of_others_but_not_for_its_own() {
        assert_eq!(last_wait_ms(&[(0, 400), (1, 0), (0, 400), (1, 0)]), 400);
        assert_eq!(last_wait_ms(&[(0, 400), (1, 0), (0, 400)]), 0);
        assert_eq!(last_wait_ms(&[(3, 0), (0, 100), (1, 100), (2, 100), (3, 0)]), 300);
    }

    #[test]
    fn a_client_that_was_silent_for_many_rounds_has_waited_for_two_at_most() {
        assert_eq!(last_wait_ms(&[&[(1, 0)], &[(0, 10); 100][..], &[(1, 0)]].concat()), 20);
    }
}
