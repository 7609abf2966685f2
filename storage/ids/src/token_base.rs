//! The part of a fencing token that all slots of a master share.
//!
//! A token is the sum of this base and the sequence number of the slot's next record. The sequence number
//! makes tokens grow as long as no write is lost. The base keeps tokens growing when writes are lost. If the
//! loss is known, the base grows with the epoch. If the loss is not known, for example after a disk was
//! rolled back to an earlier state, the base grows with the clock.

use crate::Epoch;

/// How much the base grows per epoch. This is more than the number of records of one slot that a failover can
/// lose.
const PER_EPOCH: i64 = 1 << 32;
/// How much the base grows per millisecond. This is more than the number of records that one slot gets in a
/// millisecond, on average over an epoch.
const PER_MS: u64 = 1000;
/// The beginning of 2026, in ms since 1970.
const ORIGIN_MS: u64 = 1_767_225_600_000;
/// A time after 2096 is assumed to come from a wrong clock. This keeps tokens below 2^53, up to which
/// JavaScript and Lua represent integers exactly.
const LAST_MS: u64 = ORIGIN_MS + (1 << 51) / PER_MS;

/// What a master adds to its fencing tokens. Neither field may decrease from one master to the next.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct TokenBase {
    /// The number of the last epoch at whose start acknowledged writes may have been lost. A higher number is
    /// also valid.
    pub epoch: Epoch,
    /// The highest plausible time that a clock has shown, in ms since 1970.
    pub clock_ms: u64,
}

impl TokenBase {
    /// Returns the base for a log in which writes may have been lost at the start of every epoch. Apart from
    /// the part that comes from the clock, the result is at least as high as the base of any master of
    /// `epoch`.
    pub const fn of(epoch: Epoch) -> Self {
        Self { epoch: epoch.number(), clock_ms: 0 }
    }

    /// The base after a clock has shown `clock_ms`. An earlier or implausible time changes nothing.
    #[must_use]
    pub fn at(self, clock_ms: u64) -> Self {
        let is_later = clock_ms > self.clock_ms && (ORIGIN_MS..=LAST_MS).contains(&clock_ms);
        if is_later { Self { clock_ms, ..self } } else { self }
    }

    /// The number that is added to the slot sequence to make a fencing token.
    pub fn value(self) -> i64 {
        let of_clock = (self.clock_ms.clamp(ORIGIN_MS, LAST_MS) - ORIGIN_MS) * PER_MS;
        (self.epoch.0 as i64).saturating_mul(PER_EPOCH).saturating_add_unsigned(of_clock)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_clock_lowers_the_base_or_raises_it_too_far() {
        let base = TokenBase::of(Epoch(1 << 20).begin(0, u32::MAX)).at(ORIGIN_MS + 5);
        assert_eq!(base.value(), (1 << 52) + 5000);
        for wrong in [0, ORIGIN_MS + 4, LAST_MS + 1, u64::MAX] {
            assert_eq!(base.at(wrong), base);
        }
        assert!(base.at(LAST_MS).value() < 1 << 53);
    }
}
