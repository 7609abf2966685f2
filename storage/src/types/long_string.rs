//! How a long string grows. The allocator copies a block when it grows, so the string is briefly in memory
//! twice. A very long string therefore reserves address space for its maximum length. The reserved addresses
//! use no memory until they are written to.

use crate::platform::heap;

/// A string that grows beyond this reserves [`RESERVED_BYTES`].
const LONG_BYTES: usize = 16 << 20;
/// The longest string that APPEND and SETRANGE make.
const RESERVED_BYTES: usize = 512 << 20;

/// Makes room for a string of `length` bytes.
pub(super) fn reserve(text: &mut Vec<u8>, length: usize) {
    if length > LONG_BYTES.max(text.capacity()) && length <= RESERVED_BYTES {
        // If the system limits the address space, the reservation fails, and the string grows like any other
        // vector.
        text.try_reserve_exact(RESERVED_BYTES - text.len()).ok();
        // Return the old blocks to the system now, because the allocator would otherwise keep them for a
        // while.
        heap::purge();
    }
}

/// Bytes of memory that the string takes.
pub(super) fn memory_bytes(text: &Vec<u8>) -> usize {
    if text.len() > LONG_BYTES { text.len() } else { text.capacity() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::entry::Entry;
    use crate::types::{StringRef, ValueRef};

    #[test]
    #[cfg_attr(miri, ignore = "too large")]
    fn a_very_long_string_is_not_moved_and_counts_with_its_length() {
        let mut entry = Entry::with_string(b"k", StringRef::Bytes(b""), None, 0);
        let places = [LONG_BYTES, 2 * LONG_BYTES].map(|offset| {
            entry.splice_string(b"k", offset, b"x");
            assert!(entry.memory_bytes() < offset + 100);
            let ValueRef::String(StringRef::Bytes(text)) = entry.value() else { unreachable!() };
            text.as_ptr()
        });
        assert_eq!(places[0], places[1]);
    }
}
