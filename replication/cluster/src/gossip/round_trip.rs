//! The usual round-trip time to another node, which is the shortest one measured in the last half hour or
//! more. An average would not work, because a faulty link raises its own average until it looks healthy. Old
//! measurements expire, so that a link that has become permanently slower eventually counts as normal.

/// A round trip is remembered for at least this long, and at most twice as long.
const PERIOD_MS: u64 = 30 * 60_000;

/// The shortest round trips of the present period and of the one before.
#[derive(Clone, Copy, Default, Debug)]
pub struct UsualRoundTrip {
    present_ms: Option<u64>,
    previous_ms: Option<u64>,
    period_began_ms: u64,
    latest_ms: u64,
}

impl UsualRoundTrip {
    /// Notes a round trip that has just ended.
    pub fn note(&mut self, now_ms: u64, round_trip_ms: u64) {
        self.latest_ms = round_trip_ms;
        if now_ms >= self.period_began_ms + PERIOD_MS || self.present_ms.is_none() {
            self.previous_ms = self.present_ms.take();
            self.period_began_ms = now_ms;
        }
        self.present_ms = Some(self.present_ms.map_or(round_trip_ms, |ms| ms.min(round_trip_ms)));
    }

    /// The latest round trip; 0 before the first one.
    pub fn latest_ms(&self) -> u64 {
        self.latest_ms
    }

    /// The usual round trip; `None` before the first one.
    pub fn ms(&self) -> Option<u64> {
        self.present_ms.into_iter().chain(self.previous_ms).min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn added_delay_becomes_usual_only_after_a_long_time() {
        let mut usual = UsualRoundTrip::default();
        usual.note(1000, 2);
        usual.note(2000, 300);
        usual.note(1000 + PERIOD_MS, 300);
        assert_eq!(usual.ms(), Some(2));
        usual.note(1000 + 2 * PERIOD_MS, 300);
        assert_eq!(usual.ms(), Some(300));
    }
}
