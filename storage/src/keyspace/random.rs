//! Draws random keys, and prefetches the memory that a draw will read.

use fastrand::Rng;

use super::{KeyUsage, Keyspace, is_live};
use crate::types::prefetch::prefetch_all;
use crate::types::table::{KeyInElement, Keyed};

/// The keys among which a random key is drawn.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Among {
    /// All keys.
    All,
    /// The keys that have an expiry.
    Volatile,
}

/// Prefetches one of the dependent reads of a draw, and itself reads only what earlier stages have fetched.
/// It gets a copy of the draw's generator, so that it makes the same choices as the draw.
type Stage = fn(&Keyspace, &mut Rng) -> Option<()>;

impl Among {
    /// The stages that prefetch [`Keyspace::random_usage`]. They assume that no key has expired.
    pub(crate) fn prefetch_stages(self) -> &'static [Stage] {
        match self {
            Self::All => &[
                |keyspace, rng| (!keyspace.is_empty()).then(|| keyspace.keys.prefetch_random(rng)),
                |keyspace, rng| keyspace.keys.random(rng).map(Keyed::prefetch),
            ],
            Self::Volatile => &[
                |keyspace, _| keyspace.key_expiries().map(prefetch_all),
                |keyspace, rng| {
                    let expiries = keyspace.key_expiries()?;
                    expiries.prefetch(0);
                    rng.choice(0..expiries.len()).map(|rank| expiries.prefetch(rank))
                },
                |keyspace, rng| keyspace.hash_of_volatile(rng).map(|hash| keyspace.keys.prefetch_home(hash)),
                |keyspace, rng| {
                    let hash = keyspace.hash_of_volatile(rng);
                    hash.map(|hash| keyspace.keys.prefetch_elements(&KeyInElement, hash))
                },
            ],
        }
    }
}

impl Keyspace {
    /// A random key that has not expired, each equally likely; `None` when 100 draws found only expired ones.
    pub fn random_key(&self, rng: &mut Rng, now_ms: u64) -> Option<&[u8]> {
        self.random_usage(Among::All, rng, now_ms).map(KeyUsage::key)
    }

    /// Like [`Self::random_key`], and tells how the key has been used.
    pub fn random_usage(&self, among: Among, rng: &mut Rng, now_ms: u64) -> Option<KeyUsage<'_>> {
        const DRAWS: usize = 100;
        let entry = match among {
            Among::All if self.is_empty() => return None,
            Among::All => {
                (0..DRAWS).find_map(|_| self.keys.random(rng).filter(|entry| is_live(entry, now_ms)))?
            }
            Among::Volatile => self.entry_of_expiry(self.random_expiry(rng, now_ms)?),
        };
        Some(KeyUsage(entry))
    }

    /// A random element of the expiry index that is not due yet.
    fn random_expiry(&self, rng: &mut Rng, now_ms: u64) -> Option<(u64, u64)> {
        let expiries = self.key_expiries()?;
        let is_due = |(at_ms, _): &(u64, u64)| *at_ms <= now_ms;
        // Usually nothing is due, and a binary search would read several more cache lines.
        let due_count = if is_due(&expiries.get(0)?) { expiries.rank(is_due) } else { 0 };
        expiries.get(rng.choice(due_count..expiries.len())?)
    }

    fn hash_of_volatile(&self, rng: &mut Rng) -> Option<u64> {
        self.random_expiry(rng, 0).map(|(_, hash)| hash)
    }
}
