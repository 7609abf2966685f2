//! The time, as a connection's turn sees it. It is read once per request, because the end of one request is
//! the beginning of the next.

use crate::platform;

/// The clock of one worker.
#[derive(Default)]
pub(super) struct TurnClock {
    /// The latest reading, monotonic clock.
    pub now_ns: u64,
    /// When the turn began.
    began_ns: u64,
    /// How far the wall clock was ahead of the monotonic one when it was last read, and when that was.
    wall_ahead_ns: i64,
    wall_read_ns: u64,
}

impl TurnClock {
    /// How long a reading of the wall clock is used. The clock may be set, so it is read again and again.
    const WALL_PERIOD_NS: u64 = 5_000_000;

    /// Begins a turn.
    pub fn begin(&mut self) {
        let now_ns = self.read();
        self.began_ns = now_ns;
        if now_ns - self.wall_read_ns >= Self::WALL_PERIOD_NS || self.wall_read_ns == 0 {
            self.wall_ahead_ns = (platform::wall_clock_us() as i64).saturating_mul(1000) - now_ns as i64;
            self.wall_read_ns = now_ns;
        }
    }

    /// Reads the clock.
    pub fn read(&mut self) -> u64 {
        self.now_ns = platform::monotonic_ns();
        self.now_ns
    }

    /// How long the turn has lasted, as of the latest reading.
    pub fn turn_ns(&self) -> u64 {
        self.now_ns.saturating_sub(self.began_ns)
    }

    /// The wall clock at the latest reading.
    pub fn wall_ms(&self) -> u64 {
        self.now_ns.saturating_add_signed(self.wall_ahead_ns) / 1_000_000
    }
}
