//! The CRC of records.

use std::sync::LazyLock;

/// An empty hasher. It caches which instructions the processor has, so that they are not detected again for
/// each record.
static EMPTY: LazyLock<crc32fast::Hasher> = LazyLock::new(crc32fast::Hasher::new);

/// The CRC-32 of these bytes, as [`crc32fast::hash`] computes it.
pub(super) fn crc32(bytes: &[u8]) -> u32 {
    let mut crc = EMPTY.clone();
    crc.update(bytes);
    crc.finalize()
}
