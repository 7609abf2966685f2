//! Tracks how long there have been too few replicas for writes.

/// Writes wait at most this long for `min-replicas-to-write`, because a replica that seems healthy may never
/// join.
const SHORTAGE_MS_MAX: u64 = 3000;

/// When writes first and last found too few replicas, monotonic clock, ms.
#[derive(Default)]
pub(super) struct Shortage(Option<(u64, u64)>);

impl Shortage {
    /// Notes a write that finds too few replicas. Returns whether it may still wait.
    pub(super) fn is_brief(&mut self, now_ms: u64) -> bool {
        // A waiting write asks much more often than this, so a longer gap means that the earlier shortage has
        // ended.
        let lasting = self.0.filter(|(_, last_ms)| now_ms < last_ms + SHORTAGE_MS_MAX / 3);
        let first_ms = lasting.map_or(now_ms, |(first_ms, _)| first_ms);
        self.0 = Some((first_ms, now_ms));
        now_ms < first_ms + SHORTAGE_MS_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn writes_wait_only_at_the_beginning_of_each_shortage() {
        let mut shortage = Shortage::default();
        assert!((0..9000).step_by(100).all(|now_ms| shortage.is_brief(now_ms) == (now_ms < 3000)));
        assert!(shortage.is_brief(11_000));
    }
}
