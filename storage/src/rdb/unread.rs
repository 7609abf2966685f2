//! The bytes of a payload that are not read yet.

/// The bytes that are not read yet.
pub struct Bytes<'p>(pub &'p [u8]);

impl<'p> Bytes<'p> {
    /// The next `length` bytes.
    pub fn take(&mut self, length: usize) -> Option<&'p [u8]> {
        let (taken, rest) = self.0.split_at_checked(length)?;
        self.0 = rest;
        Some(taken)
    }

    /// The next `N` bytes.
    pub fn array<const N: usize>(&mut self) -> Option<[u8; N]> {
        self.take(N)?.first_chunk().copied()
    }

    /// The next byte.
    pub fn byte(&mut self) -> Option<u8> {
        self.array().map(|[byte]| byte)
    }
}
