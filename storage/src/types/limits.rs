//! Configuration directives that data types and data commands read. They are global to the process, and the
//! server's `Config::apply_global_limits` sets them. Most of them are the sizes up to which a collection
//! keeps its small encoding.
//!
//! The members of a shard may be configured with different values. So a limit must either change only how a
//! value is stored, or have its effect written into the mutation. The defaults for a stream's IDMP retention
//! are an example of the second kind.

use std::sync::atomic::{AtomicI64, Ordering};

/// One limit, settable at run time.
#[derive(Debug)]
pub struct Limit(AtomicI64);

impl Limit {
    pub(super) const fn new(default: i64) -> Self {
        Self(AtomicI64::new(default))
    }

    /// The current value; 0 when it is negative.
    pub fn get(&self) -> usize {
        usize::try_from(self.signed()).unwrap_or(0)
    }

    /// The current value as it was set.
    pub fn signed(&self) -> i64 {
        self.0.load(Ordering::Relaxed)
    }

    /// Changes the limit for the whole process.
    pub fn set(&self, value: i64) {
        self.0.store(value, Ordering::Relaxed);
    }
}

/// `maxmemory`, bytes; 0: no limit
pub static MAXMEMORY: Limit = Limit::new(0);
/// Bytes of memory that a node needs in addition to twice `maxmemory`. docs/operations/sizing.md has the
/// measurements.
pub const FIXED_MARGIN_BYTES: usize = 128 << 20;
/// `hash-max-listpack-entries`
pub static HASH_MAX_LISTPACK_ENTRIES: Limit = Limit::new(512);
/// `hash-max-listpack-value`, bytes
pub static HASH_MAX_LISTPACK_VALUE: Limit = Limit::new(64);
/// `list-max-listpack-size`: elements, or -1 to -5 for 4 to 64 KiB
pub static LIST_MAX_LISTPACK_SIZE: Limit = Limit::new(-2);
/// `set-max-intset-entries`
pub static SET_MAX_INTSET_ENTRIES: Limit = Limit::new(512);
/// `set-max-listpack-entries`
pub static SET_MAX_LISTPACK_ENTRIES: Limit = Limit::new(128);
/// `set-max-listpack-value`, bytes
pub static SET_MAX_LISTPACK_VALUE: Limit = Limit::new(64);
/// `zset-max-listpack-entries`
pub static ZSET_MAX_LISTPACK_ENTRIES: Limit = Limit::new(128);
/// `zset-max-listpack-value`, bytes
pub static ZSET_MAX_LISTPACK_VALUE: Limit = Limit::new(64);
/// `hll-sparse-max-bytes`, for a HyperLogLog, which is stored as a string
pub static HLL_SPARSE_MAX_BYTES: Limit = Limit::new(3000);
/// `stream-node-max-bytes`; 0: no limit
pub static STREAM_NODE_MAX_BYTES: Limit = Limit::new(4096);
/// `stream-node-max-entries`; 0: no limit
pub static STREAM_NODE_MAX_ENTRIES: Limit = Limit::new(100);
/// `stream-idmp-duration`, seconds
pub static STREAM_IDMP_DURATION: Limit = Limit::new(100);
/// `stream-idmp-maxsize`
pub static STREAM_IDMP_MAXSIZE: Limit = Limit::new(100);

/// Whether OBJECT ENCODING reports a list of this size as `listpack`.
pub(crate) fn is_small_list(elements: usize, bytes: usize) -> bool {
    const KIB: usize = 1024;
    match LIST_MAX_LISTPACK_SIZE.signed() {
        -1 => bytes <= 4 * KIB,
        -2 => bytes <= 8 * KIB,
        -3 => bytes <= 16 * KIB,
        -4 => bytes <= 32 * KIB,
        ..=-5 => bytes <= 64 * KIB,
        most => elements as u64 <= most.max(1).unsigned_abs() && bytes <= 8 * KIB,
    }
}
