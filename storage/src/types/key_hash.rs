//! Hashes of keys, and the order in which scans visit keys.

use std::hash::{BuildHasher, Hasher};
use std::sync::{LazyLock, OnceLock};

use foldhash::SharedSeed;
use foldhash::fast::SeedableRandomState;
use smallvec::SmallVec;

use crate::platform::random;

/// The number of bits in a scan position.
pub const CURSOR_BITS: u32 = 27;

static SEED: OnceLock<[u64; 2]> = OnceLock::new();

static HASHER: LazyLock<SeedableRandomState> = LazyLock::new(|| {
    // Slot snapshots and scans follow the order of the hashes, which must be the same in every simulated run.
    let own = || if cfg!(feature = "simulation") { [1, 1] } else { [random::seed(), random::seed()] };
    let [first, second] = *SEED.get_or_init(own);
    static SHARED: OnceLock<SharedSeed> = OnceLock::new();
    SeedableRandomState::with_seed(first, SHARED.get_or_init(|| SharedSeed::from_u64(second)))
});

/// Sets the seed of [`hash_of`], so that processes with the same seed scan keys in the same order. The call
/// has no effect once a key has been hashed.
pub fn set_seed(seed: [u64; 2]) {
    SEED.get_or_init(|| seed);
}

/// Encodes a scan position as a cursor of `bits` bits for a client. The bits above the position identify the
/// hash seed. Position 0 gives cursor 0.
pub fn cursor_of(position: u64, bits: u32) -> u64 {
    if position == 0 {
        0
    } else {
        hash_of(b"order of scans") >> (64 - bits + CURSOR_BITS) << CURSOR_BITS | position
    }
}

/// Converts a cursor that [`cursor_of`] has returned back to a position. A cursor that was made under another
/// seed gives 0, because continuing from its position would skip elements.
pub fn position_of(cursor: u64, bits: u32) -> u64 {
    let position = cursor % (1 << CURSOR_BITS);
    if cursor_of(position, bits) == cursor { position } else { 0 }
}

/// The hash of a key. The seed is secret, so that clients cannot choose keys that collide.
pub fn hash_of(key: &[u8]) -> u64 {
    let mut hasher = HASHER.build_hasher();
    hasher.write(key);
    hasher.finish()
}

/// Maximum number of keys that are prefetched together. Their memory has to stay in the L1 cache until it is
/// used.
pub const BATCH_MAX: usize = 16;

/// The hashes of the keys of a batch.
pub(crate) fn hashes_of<'k>(keys: impl Iterator<Item = &'k [u8]>) -> SmallVec<u64, BATCH_MAX> {
    keys.map(hash_of).collect()
}

/// The position of a hash in scan order: bits 47 to 21 of the hash. Lookups within a segment of the table use
/// other bits: the choice of a cache line depends mainly on the lowest bits, and the element's tag on the
/// highest 8.
pub(super) fn scan_position(hash: u64) -> u64 {
    hash.rotate_left(16) >> (64 - CURSOR_BITS)
}

/// The cursor at which a scan reaches a key. A scan whose cursor is greater has already returned the key.
pub(crate) fn scan_position_of_key(key: &[u8]) -> u64 {
    scan_position(hash_of(key))
}
