//! Hashes of keys, and the order in which scans walk.

use std::hash::{BuildHasher, Hasher};
use std::sync::LazyLock;

use foldhash::SharedSeed;
use foldhash::fast::SeedableRandomState;
use smallvec::SmallVec;

use crate::platform::random;

/// Bits of a scan's cursor. With the 14 bits of a slot's number beside it, a cursor is still exact as a
/// double, in which JavaScript and Lua keep it.
pub const CURSOR_BITS: u32 = 39;

static HASHER: LazyLock<SeedableRandomState> = LazyLock::new(|| {
    if cfg!(feature = "simulation") {
        // Images and scans follow the order of the hashes, which must be the same in every simulated run.
        static SHARED: SharedSeed = SharedSeed::from_u64(1);
        return SeedableRandomState::with_seed(1, &SHARED);
    }
    SeedableRandomState::with_seed(random::seed(), SharedSeed::global_random())
});

/// The hash of a key. The seed is random for each process, so that clients cannot choose keys that collide.
pub fn hash_of(key: &[u8]) -> u64 {
    let mut hasher = HASHER.build_hasher();
    hasher.write(key);
    hasher.finish()
}

/// Maximum number of keys that are prefetched together. Their memory has to stay in the L1 cache until it is
/// used.
pub const BATCH_MAX: usize = 16;

/// The hashes of the keys of a batch.
pub(crate) fn hashes_of<'k>(keys: impl Iterator<Item = &'k [u8]>) -> SmallVec<[u64; BATCH_MAX]> {
    keys.map(hash_of).collect()
}

/// The position of a hash in scan order: bits 47 to 9 of the hash. Within a segment, the home line depends
/// mainly on the lowest bits, and the tag on the highest 8.
pub(super) fn scan_position(hash: u64) -> u64 {
    hash.rotate_left(16) >> (64 - CURSOR_BITS)
}

/// The cursor at which a scan reaches a key. A scan whose cursor is greater has already returned the key.
pub(crate) fn scan_position_of_key(key: &[u8]) -> u64 {
    scan_position(hash_of(key))
}
