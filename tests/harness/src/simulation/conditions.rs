//! Conditions that last until a run's data are compared: slow disks, long links, busy processors, and a long
//! history of the metadata group. These are not faults, so the cluster must fully recover while they last.

use std::time::Duration;

/// `cluster-node-timeout` under slow conditions: the default.
pub const SLOW_NODE_TIMEOUT: Duration = Duration::from_secs(4);
/// The longest sync, round trip and pause that a run may get, ms.
const SYNC_MS_MAX: u64 = 2000;
const ROUND_TRIP_MS_MAX: u64 = 150;
const PAUSE_MS_MAX: u64 = 400;
/// Upper limit of `Conditions::history`. Raft needs several requests to send this many entries.
const HISTORY_MAX: u64 = 300;
/// One run in this many is slow. The others have the short node timeout, under which more goes wrong.
const SLOW_ONE_IN: u32 = 3;

/// The conditions of a run. The default is a fast machine.
#[derive(Clone, Copy, Default, Debug)]
pub struct Conditions {
    /// How long a sync of a log takes.
    pub sync: Duration,
    /// What is added to the round trip between two machines.
    pub round_trip: Duration,
    /// Each node stands still about once in two seconds, for up to this long.
    pub pause: Duration,
    /// Entries that are added to the metadata group's log before the first fault.
    pub history: u64,
}

impl Conditions {
    /// Random conditions. Each is often absent, and often at its worst.
    pub fn pick(rng: &mut fastrand::Rng) -> Self {
        let is_slow = rng.u32(..SLOW_ONE_IN) == 0;
        let mut up_to = |most: u64| [0, most, rng.u64(..=most), rng.u64(..=most / 4)][rng.usize(..4)];
        let history = up_to(HISTORY_MAX);
        let [sync, round_trip, pause] = [SYNC_MS_MAX, ROUND_TRIP_MS_MAX, PAUSE_MS_MAX]
            .map(|most| Duration::from_millis(if is_slow { up_to(most) } else { 0 }));
        Self { sync, round_trip, pause, history }
    }

    /// Whether disks, links or processors are slow.
    pub fn are_slow(self) -> bool {
        !(self.sync + self.round_trip + self.pause).is_zero()
    }

    /// How long a slow node may keep trying to propose a registry change: a node timeout plus eight syncs to
    /// find a leader, and as long again for the commit.
    pub fn proposal_time(self) -> Duration {
        if self.are_slow() { 2 * (SLOW_NODE_TIMEOUT + 8 * self.sync) } else { Duration::ZERO }
    }

    /// The timeout under these conditions for an operation that needs several decisions of the metadata
    /// group. `fast` is its timeout on a fast machine.
    pub fn timeline(self, fast: Duration) -> Duration {
        if self.are_slow() {
            fast + Duration::from_secs(20) + 60 * (self.sync + self.round_trip)
        } else {
            fast
        }
    }
}
