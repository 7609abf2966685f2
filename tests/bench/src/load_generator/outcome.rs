//! The result of a run of the load generator.

use std::time::Duration;

use hdrhistogram::Histogram;

/// Length of an [`Interval`].
pub const INTERVAL: Duration = Duration::from_millis(100);
/// Recorded latencies are capped at this value.
const LONGEST_NS: u64 = 120_000_000_000;

/// The answers of one [`INTERVAL`], a tenth of a second.
#[derive(Clone, Copy, Default, Debug)]
pub struct Interval {
    /// Number of answered requests.
    pub answered: u64,
    /// The longest of their latencies.
    pub longest_ns: u64,
}

/// The result of a run.
pub struct Outcome {
    /// From the first request to the last answer.
    pub elapsed: Duration,
    /// Latencies in nanoseconds, by kind of request.
    pub kinds: Vec<Histogram<u64>>,
    /// The answers over time, one entry per [`INTERVAL`].
    pub intervals: Vec<Interval>,
}

impl Outcome {
    /// An empty result for requests of this many kinds.
    pub fn new(kinds: usize) -> Self {
        let histogram =
            || Histogram::new_with_bounds(100, LONGEST_NS, 3).expect("these are bounds of a histogram");
        Self {
            elapsed: Duration::ZERO,
            kinds: (0..kinds).map(|_| histogram()).collect(),
            intervals: Vec::new(),
        }
    }

    /// Records an answer.
    pub fn note(&mut self, kind: usize, since_start_ns: u64, latency_ns: u64) {
        self.kinds[kind].saturating_record(latency_ns.max(1));
        let index = (since_start_ns / INTERVAL.as_nanos() as u64) as usize;
        if self.intervals.len() <= index {
            self.intervals.resize(index + 1, Interval::default());
        }
        let interval = &mut self.intervals[index];
        interval.answered += 1;
        interval.longest_ns = interval.longest_ns.max(latency_ns);
    }

    /// Answers of this kind per second.
    pub fn rate(&self, kind: usize) -> f64 {
        self.kinds[kind].len() as f64 / self.elapsed.as_secs_f64()
    }

    /// Number of all answers.
    pub fn answered(&self) -> u64 {
        self.kinds.iter().map(Histogram::len).sum()
    }

    /// All answers per second.
    pub fn rate_of_all(&self) -> f64 {
        self.answered() as f64 / self.elapsed.as_secs_f64()
    }

    /// The latency of requests of `kind` at `quantile` (0 to 1), in microseconds.
    pub fn latency_us(&self, kind: usize, quantile: f64) -> f64 {
        self.kinds[kind].value_at_quantile(quantile) as f64 / 1e3
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn answers_are_counted_by_kind_and_interval() {
        let mut outcome = Outcome::new(2);
        outcome.note(0, 5, 1000);
        outcome.note(0, 10, 3000);
        outcome.note(1, 150_000_000, 2_000_000);
        outcome.elapsed = Duration::from_millis(500);
        assert_eq!((outcome.rate(0), outcome.rate(1), outcome.rate_of_all()), (4.0, 2.0, 6.0));
        assert!((2990.0..3010.0).contains(&(outcome.latency_us(0, 1.0) * 1e3)));
        let longest: Vec<u64> = outcome.intervals.iter().map(|interval| interval.longest_ns).collect();
        assert_eq!(longest, [3000, 2_000_000]);
    }
}
