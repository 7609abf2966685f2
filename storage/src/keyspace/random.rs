//! Draws random keys.

use fastrand::Rng;
use smallvec::SmallVec;

use super::{KeyRef, Keyspace, is_live};
use crate::types::table::Keyed;

/// The keys among which a random key is drawn.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Among {
    /// All keys.
    All,
    /// The keys that have an expiry.
    Volatile,
}

impl Keyspace {
    /// A random key that has not expired, each equally likely; `None` when 100 draws found only expired ones.
    pub fn random_key(&self, rng: &mut Rng, now_ms: u64) -> Option<&[u8]> {
        self.random_usage(Among::All, rng, now_ms).map(KeyRef::key)
    }

    /// Calls `show` with up to `count` random keys that have not expired. Each is drawn independently, so a
    /// key may be shown twice.
    pub fn sample(
        &self,
        among: Among,
        count: usize,
        rng: &mut Rng,
        now_ms: u64,
        mut show: impl FnMut(KeyRef<'_>),
    ) {
        // All keys are drawn before any is read, so that their cache misses overlap. Drawing from the table
        // also takes fewer misses than drawing from the expiry index, which is only the fallback.
        let drawn = (0..count).filter_map(|_| self.keys.random(rng)).inspect(|entry| entry.prefetch());
        for entry in SmallVec::<_, 8>::from_iter(drawn) {
            if is_live(entry, now_ms) && (among == Among::All || entry.expires_at_ms().is_some()) {
                show(KeyRef(entry));
            } else if let Some(usage) = self.random_usage(among, rng, now_ms) {
                show(usage);
            }
        }
    }

    /// Like [`Self::random_key`], and tells how the key has been used.
    fn random_usage(&self, among: Among, rng: &mut Rng, now_ms: u64) -> Option<KeyRef<'_>> {
        const DRAWS: usize = 100;
        let entry = match among {
            Among::All if self.is_empty() => return None,
            Among::All => {
                (0..DRAWS).find_map(|_| self.keys.random(rng).filter(|entry| is_live(entry, now_ms)))?
            }
            Among::Volatile => self.entry_of_expiry(self.random_expiry(rng, now_ms)?),
        };
        Some(KeyRef(entry))
    }

    /// A random element of the expiry index that is not due yet.
    fn random_expiry(&self, rng: &mut Rng, now_ms: u64) -> Option<(u64, u64)> {
        let expiries = self.key_expiries()?;
        let is_due = |(at_ms, _): &(u64, u64)| *at_ms <= now_ms;
        // Usually nothing is due, and a binary search would read several more cache lines.
        let due_count = if is_due(&expiries.get(0)?) { expiries.rank(is_due) } else { 0 };
        expiries.get(rng.choice(due_count..expiries.len())?)
    }
}
