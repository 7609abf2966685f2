//! FORMAT: LZF, the compression that Redis uses for long strings.
//!
//! ```text
//! packed    = (literal | copy | long copy)…
//! literal   = 000nnnnn, then n + 1 bytes
//! copy      = lllddddd dddddddd              repeats l + 2 bytes (l is 1 to 6) that begin d + 1 bytes back
//! long copy = 111ddddd llllllll dddddddd     repeats l + 9 bytes that begin d + 1 bytes back
//! ```

use super::unread::Bytes;

/// Unpacks a string of `length` bytes; `None` when the packed bytes do not give such a string. Memory is
/// allocated as the string grows, not up front for `length`.
pub fn unpack(packed: &[u8], length: usize) -> Option<Vec<u8>> {
    /// If the length field in the first byte of a back-reference has this value, another length byte follows.
    const LONG: usize = 7;
    let mut packed = Bytes(packed);
    let mut unpacked = Vec::new();
    while !packed.0.is_empty() {
        let first = usize::from(packed.byte()?);
        let (copied, high) = (first >> 5, first & 0x1f);
        if copied == 0 {
            unpacked.extend_from_slice(packed.take(high + 1)?);
        } else {
            let more = if copied == LONG { usize::from(packed.byte()?) } else { 0 };
            let distance = (high << 8) + usize::from(packed.byte()?) + 1;
            copy(&mut unpacked, distance, copied + more + 2)?;
        }
        if unpacked.len() > length {
            return None;
        }
    }
    (unpacked.len() == length).then_some(unpacked)
}

/// Appends a copy of the `length` bytes that begin `distance` bytes before the end. When `distance` is less
/// than `length`, the copy repeats its own beginning.
fn copy(unpacked: &mut Vec<u8>, distance: usize, length: usize) -> Option<()> {
    let start = unpacked.len().checked_sub(distance)?;
    let mut left = length;
    while left > 0 {
        let end = unpacked.len().min(start + left);
        unpacked.extend_from_within(start..end);
        left -= end - start;
    }
    Some(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_may_overlap_its_own_output() {
        assert_eq!(unpack(&[0, b'a', 0xe0, 10, 0], 20), Some(vec![b'a'; 20]));
        assert_eq!(unpack(&[2, b'a', b'b', b'c', 0x60, 2], 8).as_deref(), Some(&b"abcabcab"[..]));
        assert_eq!(unpack(&[], 0), Some(Vec::new()));
    }

    #[test]
    fn invalid_compressed_bytes_are_refused() {
        for packed in [&[0][..], &[5, b'a'], &[0x20], &[0x20, 0], &[0, b'a', 0x20, 1], &[0, b'a', 0xe0, 1]] {
            assert_eq!(unpack(packed, 4), None, "{packed:?}");
        }
        assert_eq!(unpack(&[0, b'a', 0xe0, 255, 0], 5), None, "longer than it says");
        assert_eq!(unpack(&[0, b'a'], usize::MAX), None, "shorter than it says");
    }
}
