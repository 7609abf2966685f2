//! Counts the commands and bytes of one client, for CLIENT LIST.

use std::sync::atomic::{AtomicU64, Ordering};

/// What a client has sent and received on this node since it connected.
#[derive(Debug, Default)]
pub struct ClientTraffic {
    /// The number of commands that have run.
    pub commands: OwnCounter,
    /// The bytes of its requests.
    pub input_bytes: OwnCounter,
    /// The bytes of its replies and messages.
    pub output_bytes: OwnCounter,
}

/// A counter that only the client's worker changes, so that adding needs no atomic instruction.
#[derive(Debug, Default)]
pub struct OwnCounter(AtomicU64);

impl OwnCounter {
    /// Counts `n` more.
    #[inline]
    pub fn add(&self, n: u64) {
        self.0.store(self.get().wrapping_add(n), Ordering::Relaxed);
    }

    /// The count.
    #[inline]
    pub fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}
