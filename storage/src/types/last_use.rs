//! When a key was last used, and how often. Both are packed into one 32-bit word in the key's entry.
//!
//! ```text
//! word = seconds, 24 bits | frequency, 8 bits
//! ```
//!
//! The seconds are the low 24 bits of the monotonic clock in seconds. As in Redis they wrap around, so a key
//! that has been idle for 194 days looks recently used.
//!
//! The frequency is Redis's LFU counter. It starts at 5 for a new key, and each use raises it by 1 with a
//! probability that falls as the counter grows. 255 stands for about a million uses. The counter falls by 1
//! in each minute without a use. It is maintained only while an eviction policy needs it.
//!
//! Under an LRM (least recently modified) policy, only changes of a key count as uses.

use std::cell::RefCell;
use std::sync::atomic::{AtomicU8, Ordering};

use super::limits::Limit;
use crate::platform::clock;

const SECONDS_MAX: u32 = (1 << 24) - 1;
/// A key's recorded access time may be up to this many seconds in the future, because the clocks of two cores
/// can differ a little.
const AHEAD_MAX: u32 = 60;
/// Frequency of a new key, so that it is not evicted at once.
const FREQUENCY_OF_NEW_KEY: u8 = 5;

/// A copy of a key's word.
#[derive(Clone, Copy, Debug)]
pub struct LastUse(pub(crate) u32);

/// What is recorded about the uses of keys.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Tracking {
    /// The time of the last access.
    Access,
    /// The time of the last access, and the frequency of accesses, for LFU eviction.
    Frequency,
    /// The time of the last change, for LRM eviction.
    Change,
}

/// The [`Tracking`] of this process, as a number.
static TRACKING: AtomicU8 = AtomicU8::new(Tracking::Access as u8);
/// `lfu-log-factor`: the greater, the more uses it takes to raise the frequency.
pub static LFU_LOG_FACTOR: Limit = Limit::new(10);
/// `lfu-decay-time`: minutes without a use after which the frequency falls by 1; 0: it never falls.
pub static LFU_DECAY_TIME: Limit = Limit::new(1);

thread_local! {
    /// The random numbers that decide whether an access increments a key's LFU counter. The seed does not
    /// matter, because only statistics depend on it.
    static RNG: RefCell<fastrand::Rng> = const { RefCell::new(fastrand::Rng::with_seed(1)) };
}

/// Sets what is recorded about the uses of keys, for the whole process.
pub fn track(tracking: Tracking) {
    TRACKING.store(tracking as u8, Ordering::Relaxed);
}

#[inline]
fn tracks(tracking: Tracking) -> bool {
    TRACKING.load(Ordering::Relaxed) == tracking as u8
}

/// Whether accesses to keys are counted for LFU eviction.
pub fn is_counted() -> bool {
    tracks(Tracking::Frequency)
}

fn word_of(seconds: u32, frequency: u8) -> u32 {
    // The shift drops the upper bits of the seconds.
    (seconds << 8) | u32::from(frequency)
}

/// The last-use word (access time and frequency) of a new key.
pub(crate) fn of_new_key() -> u32 {
    word_of(clock::coarse_seconds(), FREQUENCY_OF_NEW_KEY)
}

/// The last-use word (access time and frequency) of a key after another access.
#[inline]
pub(crate) fn after_use(word: u32) -> u32 {
    let now = clock::coarse_seconds();
    if tracks(Tracking::Access) { word_of(now, word as u8) } else { after_special_use(word, now) }
}

/// The last-use word of a key after a change, if the change has to be recorded. Other policies than LRM have
/// recorded the access with which the command read the key.
#[inline]
pub(crate) fn after_change() -> Option<u32> {
    tracks(Tracking::Change).then(of_new_key)
}

#[cold]
fn after_special_use(word: u32, now: u32) -> u32 {
    if tracks(Tracking::Change) {
        return word;
    }
    let frequency = frequency_at(word, now);
    let growth = |rng: &mut fastrand::Rng| u8::from(is_raised(frequency, rng));
    word_of(now, frequency + RNG.with_borrow_mut(growth))
}

/// Decides at random whether one access increments an LFU counter that has the value `frequency`.
fn is_raised(frequency: u8, rng: &mut fastrand::Rng) -> bool {
    let above = u64::from(frequency.saturating_sub(FREQUENCY_OF_NEW_KEY));
    frequency < u8::MAX && rng.u64(..=above * LFU_LOG_FACTOR.get() as u64) == 0
}

/// Seconds since the last use.
pub(crate) fn idle_seconds(word: u32) -> u32 {
    idle_seconds_at(word, (clock::monotonic_ms() / 1000) as u32)
}

fn idle_seconds_at(word: u32, now: u32) -> u32 {
    let idle = now.wrapping_sub(word >> 8) & SECONDS_MAX;
    if idle > SECONDS_MAX - AHEAD_MAX { 0 } else { idle }
}

/// When the key was last used, in seconds on the monotonic clock. RESTORE can make the time negative.
pub(crate) fn used_at_seconds(word: u32) -> i64 {
    let now = clock::coarse_seconds();
    i64::from(now) - i64::from(idle_seconds_at(word, now))
}

/// How often the key is used.
pub(crate) fn frequency(word: u32) -> u8 {
    frequency_at(word, clock::coarse_seconds())
}

fn frequency_at(word: u32, now: u32) -> u8 {
    let last = i64::from(now) - i64::from(idle_seconds_at(word, now));
    let minutes = i64::from(now).div_euclid(60) - last.div_euclid(60);
    let steps = (minutes as usize).checked_div(LFU_DECAY_TIME.get()).unwrap_or(0);
    (word as u8).saturating_sub(u8::try_from(steps).unwrap_or(u8::MAX))
}

/// Returns `word` with its access time set to `seconds` ago.
pub(crate) fn with_idle_seconds(word: u32, seconds: u64) -> u32 {
    // Limit the idle time to half of the largest value, so that the seconds do not wrap around soon, which
    // would make the key look recently used.
    let seconds = seconds.min(u64::from(SECONDS_MAX / 2)) as u32;
    word_of(clock::coarse_seconds().wrapping_sub(seconds), word as u8)
}

/// Returns `word` with its frequency set to `frequency`.
pub(crate) fn with_frequency(word: u32, frequency: u8) -> u32 {
    (word & !0xff) | u32::from(frequency)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_may_have_been_used_before_the_process_began() {
        for (now, used) in [(5, 3), (5, 5_u32.wrapping_sub(1000)), (1 << 30, (1 << 30) - 10_000_000)] {
            assert_eq!(idle_seconds_at(word_of(used, 7), now), now.wrapping_sub(used));
        }
        assert_eq!(idle_seconds_at(word_of(6, 7), 5), 0, "used a moment after `now` was read");
        let old = with_idle_seconds(of_new_key(), 100_000);
        assert!((100_000..100_100).contains(&idle_seconds(old)), "{}", idle_seconds(old));
        assert!(idle_seconds(with_idle_seconds(old, u64::MAX)) > 8_000_000);
    }

    #[test]
    fn a_frequency_grows_with_the_logarithm_of_the_uses_and_falls_with_time() {
        let mut rng = fastrand::Rng::with_seed(4);
        let mut after = |uses: u32| {
            (0..uses).fold(FREQUENCY_OF_NEW_KEY, |known, _| known + u8::from(is_raised(known, &mut rng)))
        };
        // The expected values are from the table in redis.conf, for `lfu-log-factor` 10.
        for (uses, expected) in [(100, 6..16), (1_000, 12..30), (100_000, 120..175)] {
            let frequency = after(uses);
            assert!(expected.contains(&frequency), "{frequency} after {uses} uses");
        }
        let word = word_of(119, 100);
        assert_eq!(
            [119, 120, 179, 180, 6_000, 60_000].map(|now| frequency_at(word, now)),
            [100, 99, 99, 98, 1, 0]
        );
        assert_eq!(frequency_at(with_frequency(word, 200), 119), 200);
        assert_eq!(idle_seconds_at(with_frequency(word, 200), 120), 1);
    }
}
