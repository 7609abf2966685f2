//! The best candidates for eviction that sampling has found so far.
//!
//! If only a third of the keys are cold, a sample of five keys often contains no cold key at all. So the
//! runners-up of earlier samples are kept, and take the place of such a sample. Redis does the same.

use holdfast_ids::{DatabaseId, SlotId};
use smallvec::SmallVec;

use crate::config::MaxmemoryPolicy;

/// The number of candidates that are kept. Redis keeps 16. Our samples may come from a single slot, and all
/// keys of a slot may be in use if they share a hash tag, so more samples in a row can lack a cold key.
const CANDIDATES_MAX: usize = 32;
/// A longer key is not kept after the sample that has found it, so that the pool stays small.
const KEY_BYTES_MAX: usize = 4096;

/// How much a key is worth keeping under one policy. The key with the lowest worth is evicted first. The
/// worth of an unused key never rises, so candidates that were sampled at different times can be compared.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Debug)]
pub struct Worth {
    /// How often the key is used, under an LFU policy.
    pub frequency: u8,
    /// When the key was last used, or when it expires.
    pub time: i64,
}

/// A key that could be evicted.
pub struct Candidate {
    /// The key's slot.
    pub slot: SlotId,
    /// The key's database.
    pub database: DatabaseId,
    /// The key's name.
    pub key: SmallVec<u8, 48>,
    /// The key's worth when it was sampled.
    pub worth: Worth,
}

/// See the module's description.
#[derive(Default)]
pub struct EvictionPool {
    /// The policy by which the candidates were ranked.
    policy: Option<MaxmemoryPolicy>,
    /// The candidates, with the lowest worth last.
    candidates: Vec<Candidate>,
}

impl EvictionPool {
    /// Adds a sample, and takes out the candidate with the lowest worth. That candidate may have been used or
    /// deleted since it was sampled.
    pub fn take_best(
        &mut self,
        policy: MaxmemoryPolicy,
        sample: impl IntoIterator<Item = Candidate>,
    ) -> Option<Candidate> {
        if self.policy.replace(policy) != Some(policy) {
            self.candidates.clear();
        }
        for candidate in sample {
            let position = self.candidates.partition_point(|other| other.worth > candidate.worth);
            if self.candidates.len() < CANDIDATES_MAX {
                self.candidates.insert(position, candidate);
            } else if position > 0 {
                self.candidates[0] = candidate;
                self.candidates[..position].rotate_left(1);
            }
        }
        let best = self.candidates.pop();
        self.candidates.retain(|candidate| candidate.key.len() <= KEY_BYTES_MAX);
        best
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn candidate(time: i64, key_bytes: usize) -> Candidate {
        let key = std::iter::repeat_n(0, key_bytes).collect();
        let worth = Worth { frequency: 0, time };
        Candidate { slot: SlotId::from_key(b"key"), database: DatabaseId::ZERO, key, worth }
    }

    fn drain(pool: &mut EvictionPool, policy: MaxmemoryPolicy) -> Vec<i64> {
        std::iter::from_fn(|| pool.take_best(policy, [])).map(|it| it.worth.time).collect()
    }

    #[test]
    fn the_pool_keeps_the_best_candidates_with_short_keys_while_the_policy_stays() {
        let (policy, mut pool) = (MaxmemoryPolicy::AllkeysLru, EvictionPool::default());
        let mut times = Vec::from_iter(0..100);
        fastrand::Rng::with_seed(1).shuffle(&mut times);
        let sample = times.iter().map(|&time| candidate(time, if time <= 1 { 5000 } else { 1 }));
        assert_eq!(pool.take_best(policy, sample).map(|it| it.worth.time), Some(0));
        assert_eq!(drain(&mut pool, policy), Vec::from_iter(2..CANDIDATES_MAX as i64));
        pool.take_best(policy, [candidate(1, 1), candidate(2, 1)]);
        assert_eq!(drain(&mut pool, MaxmemoryPolicy::VolatileTtl), [0; 0]);
    }
}
