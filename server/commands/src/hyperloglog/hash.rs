//! Finds an element's register and rank from its 64-bit MurmurHash2.

use super::registers::REGISTERS;

/// MurmurHash64A with Redis's seed.
fn murmur(bytes: &[u8]) -> u64 {
    const SEED: u64 = 0xadc8_3b19;
    const FACTOR: u64 = 0xc6a4_a793_5bd1_e995;
    const SHIFT: u32 = 47;
    let (words, rest) = bytes.as_chunks::<8>();
    let mut hash = SEED ^ (bytes.len() as u64).wrapping_mul(FACTOR);
    for word in words {
        let mixed = u64::from_le_bytes(*word).wrapping_mul(FACTOR);
        hash = (hash ^ (mixed ^ mixed >> SHIFT).wrapping_mul(FACTOR)).wrapping_mul(FACTOR);
    }
    if !rest.is_empty() {
        let last = rest.iter().rev().fold(0, |last, byte| last << 8 | u64::from(*byte));
        hash = (hash ^ last).wrapping_mul(FACTOR);
    }
    hash = (hash ^ hash >> SHIFT).wrapping_mul(FACTOR);
    hash ^ hash >> SHIFT
}

/// The element's register and rank. The lowest bits of the hash are the register. The rank is one more than
/// the number of zeros that follow them.
pub fn register_and_rank(element: &[u8]) -> (usize, u8) {
    const INDEX_BITS: u32 = REGISTERS.ilog2();
    let hash = murmur(element);
    let others = hash >> INDEX_BITS | 1 << (u64::BITS - INDEX_BITS);
    (hash as usize % REGISTERS, others.trailing_zeros() as u8 + 1)
}
