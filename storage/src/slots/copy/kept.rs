//! Counts the memory of old data that copies in progress still need.

use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

static TOTAL: AtomicUsize = AtomicUsize::new(0);

/// Approximate number of bytes of old data that all copies in progress in this process retain.
pub(crate) fn kept_bytes() -> usize {
    TOTAL.load(Relaxed)
}

/// One copy's share of [`kept_bytes`].
#[derive(Default)]
pub(crate) struct Kept(usize);

impl Kept {
    pub(crate) fn bytes(&self) -> usize {
        self.0
    }

    pub(crate) fn set(&mut self, bytes: usize) {
        if bytes != self.0 {
            TOTAL.fetch_add(bytes.wrapping_sub(self.0), Relaxed);
            self.0 = bytes;
        }
    }
}

impl Drop for Kept {
    fn drop(&mut self) {
        self.set(0);
    }
}
