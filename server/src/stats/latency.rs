//! LATENCY: keeps a bounded history for each kind of event that took longer than `latency-monitor-threshold`.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicU64, Ordering};

use crate::platform;

use holdfast_storage::platform::locks::Mutex;

/// Samples kept per event (Redis: LATENCY_TS_LEN).
const SAMPLES_MAX: usize = 160;

#[derive(Default)]
struct Samples {
    /// `(wall clock in seconds, ms)`, oldest first.
    newest: VecDeque<(u64, u64)>,
    max_ms: u64,
}

/// An event's latest sample.
#[derive(Debug)]
pub struct LatestSample {
    /// Name of the event.
    pub name: &'static str,
    /// When, wall clock, seconds.
    pub at_seconds: u64,
    /// How long the latest event took.
    pub last_ms: u64,
    /// How long the longest event took.
    pub max_ms: u64,
}

/// Remembers events that took long.
#[derive(Default)]
pub struct Latency {
    threshold_ms: AtomicU64,
    events: Mutex<BTreeMap<&'static str, Samples>>,
}

impl Latency {
    /// `latency-monitor-threshold`, milliseconds; 0: off.
    pub fn configure(&self, threshold_ms: u64) {
        self.threshold_ms.store(threshold_ms, Ordering::Relaxed);
    }

    /// Records the event `name` if `took_ms` reaches the threshold.
    pub fn add_if_slow(&self, name: &'static str, took_ms: u64) {
        let threshold_ms = self.threshold_ms.load(Ordering::Relaxed);
        if threshold_ms == 0 || took_ms < threshold_ms {
            return;
        }
        let now_seconds = platform::wall_clock_ms() / 1000;
        let mut events = self.events.lock();
        let samples = events.entry(name).or_default();
        samples.max_ms = samples.max_ms.max(took_ms);
        match samples.newest.back_mut() {
            // As in Redis, keep only the longest sample of each second.
            Some((second, ms)) if *second == now_seconds => *ms = took_ms.max(*ms),
            _ => samples.newest.push_back((now_seconds, took_ms)),
        }
        if samples.newest.len() > SAMPLES_MAX {
            samples.newest.pop_front();
        }
    }

    /// LATENCY LATEST: the latest sample of each event.
    pub fn latest(&self) -> Vec<LatestSample> {
        let events = self.events.lock();
        let latest = |(&name, samples): (&&'static str, &Samples)| {
            let &(at_seconds, last_ms) = samples.newest.back()?;
            Some(LatestSample { name, at_seconds, last_ms, max_ms: samples.max_ms })
        };
        events.iter().filter_map(latest).collect()
    }

    /// LATENCY HISTORY: `(wall clock in seconds, ms)`, oldest first.
    pub fn history(&self, name: &str) -> Vec<(u64, u64)> {
        self.events
            .lock()
            .get(name)
            .map(|samples| samples.newest.iter().copied().collect())
            .unwrap_or_default()
    }

    /// LATENCY RESET: all events, or the named ones; returns how many were known.
    pub fn reset(&self, names: &[String]) -> usize {
        let mut events = self.events.lock();
        let before = events.len();
        events.retain(|name, _| !names.is_empty() && !names.iter().any(|wanted| wanted == name));
        before - events.len()
    }

    /// LATENCY DOCTOR: a report for a person.
    pub fn doctor(&self) -> String {
        if self.threshold_ms.load(Ordering::Relaxed) == 0 {
            return "Slow events are not recorded, because latency-monitor-threshold is 0. Set it to the number \
                    of milliseconds from which an event counts as slow."
                .to_owned();
        }
        let latest = self.latest();
        if latest.is_empty() {
            return "No event has reached latency-monitor-threshold since the start or the last LATENCY RESET."
                .to_owned();
        }
        let line = |event: &LatestSample| {
            format!("{}: latest {} ms, longest {} ms", event.name, event.last_ms, event.max_ms)
        };
        latest.iter().map(line).collect::<Vec<_>>().join("\n")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_events_that_reach_the_threshold_are_kept() {
        let latency = Latency::default();
        latency.add_if_slow("command", 1000);
        assert!(latency.latest().is_empty(), "off by default");
        latency.configure(100);
        latency.add_if_slow("command", 99);
        assert!(latency.latest().is_empty());
        latency.add_if_slow("command", 150);
        latency.add_if_slow("command", 120);
        assert_eq!(latency.latest()[0].max_ms, 150);
        assert_eq!(latency.reset(&["fork".into()]), 0);
        assert_eq!(latency.reset(&[]), 1);
    }
}
