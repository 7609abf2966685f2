//! Limits how much a checkpoint pass delays commands. The pass works for a few hundred microseconds and then
//! pauses for a multiple of that time. So if it shares a processor core with clients' commands, it occupies
//! that core only briefly. When the log grows faster than the pass proceeds, the pass stops pausing, because
//! it must finish before more log has been added than the checkpoint allows to be deleted.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use crate::platform::{clock, threads};

/// Processor time for which a checkpoint works between two pauses. The checkpoint delays a request by about
/// this long, unless the scheduler keeps the checkpoint's thread running.
const WORK_US: u64 = 200;
/// The length of a pause, as a multiple of the time worked. This gives a pass a quarter of a core.
const REST_PER_WORK: u64 = 3;
/// The maximum length of one pause, no matter how long the work before it took.
const REST_US_MAX: u64 = 20_000;

/// Whether checkpoint passes pause for commands. All passes of a checkpointer share this setting.
#[derive(Default, Debug)]
pub struct Pace {
    at_full_speed: AtomicBool,
}

impl Pace {
    /// Makes passes run without pauses from now on, because the node is stopping: it serves no clients, and
    /// the shutdown waits for the pass.
    pub fn run_at_full_speed(&self) {
        self.at_full_speed.store(true, Ordering::Relaxed);
    }

    /// Whether [`Self::run_at_full_speed`] was called.
    pub fn is_at_full_speed(&self) -> bool {
        self.at_full_speed.load(Ordering::Relaxed)
    }
}

/// Progress of one pass, and the growth of the log since the pass began.
#[derive(Clone, Copy, Debug)]
pub struct PassRate {
    /// Number of slots done, and number of slots in total.
    pub slots: (u64, u64),
    /// Bytes that were added to the log since the pass began.
    pub log_growth: u64,
    /// The maximum number of bytes that may be added to the log before the pass ends.
    pub log_growth_max: u64,
}

impl PassRate {
    /// Whether, at the present rates, the log would exceed its limit before the pass ends.
    fn is_behind(&self) -> bool {
        let (done, all) = self.slots;
        // Count an extra 1/64 of the slots as done, because the first few slots say little about the rate.
        let done = done + all / 64 + 1;
        u128::from(self.log_growth) * u128::from(all) > u128::from(self.log_growth_max) * u128::from(done)
    }
}

/// Throttles one pass by putting its thread to sleep.
pub(crate) struct PassThrottle<'p> {
    pace: &'p Pace,
    worked_from_us: u64,
}

impl<'p> PassThrottle<'p> {
    pub(crate) fn new(pace: &'p Pace) -> Self {
        Self { pace, worked_from_us: clock::thread_cpu_us() }
    }

    /// Pauses if the checkpoint has worked long enough since its last pause. Call this often, and with no
    /// lock held.
    pub(crate) fn rest_if_due(&mut self, rate: impl FnOnce() -> PassRate) {
        if !threads::are_real() {
            return threads::yield_in_simulation();
        }
        let worked_us = clock::thread_cpu_us().saturating_sub(self.worked_from_us);
        if worked_us < WORK_US {
            return;
        }
        if let Some(rest) = rest_after(worked_us, self.pace.is_at_full_speed() || rate().is_behind()) {
            threads::sleep(rest);
        }
        self.worked_from_us = clock::thread_cpu_us();
    }
}

fn rest_after(worked_us: u64, at_full_speed: bool) -> Option<Duration> {
    (!at_full_speed).then(|| Duration::from_micros((worked_us * REST_PER_WORK).min(REST_US_MAX)))
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn rate(done: u64, log_growth: u64) -> PassRate {
        PassRate { slots: (done, 1000), log_growth, log_growth_max: 1 << 20 }
    }

    #[test]
    fn a_pass_that_the_log_outgrows_does_not_rest() {
        assert!(!rate(0, 0).is_behind());
        assert!(!rate(500, 1 << 19).is_behind(), "half of the slots, half of the growth");
        assert!(rate(400, 1 << 19).is_behind());
        assert!(rate(1000, 2 << 20).is_behind());
        assert!(!rate(1000, 1 << 20).is_behind());
        assert!(rate(0, 1 << 20).is_behind(), "the limit is reached and no slot is done");
    }

    #[test]
    fn a_rest_is_three_times_the_work_and_bounded() {
        assert_eq!(rest_after(300, false), Some(Duration::from_micros(900)));
        assert_eq!(rest_after(1_000_000, false), Some(Duration::from_millis(20)));
        assert_eq!(rest_after(300, true), None);
    }

    #[test]
    fn a_throttled_pass_rests_after_its_work_and_one_at_full_speed_does_not() {
        let pace = Pace::default();
        let mut throttle = PassThrottle::new(&pace);
        while clock::thread_cpu_us() < throttle.worked_from_us + WORK_US {}
        // A busy machine can only lengthen a rest. The share of work would depend on how it counts stalls.
        let began_us = clock::monotonic_us();
        throttle.rest_if_due(|| rate(1000, 0));
        assert!(clock::monotonic_us() - began_us >= WORK_US * REST_PER_WORK);
        pace.run_at_full_speed();
        let rests = rest_after(WORK_US, pace.is_at_full_speed());
        assert_eq!(rests, None);
    }
}
