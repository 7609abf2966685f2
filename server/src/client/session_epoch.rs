//! Which master of a replica set hosts a client's session, and whether the session has to leave that master.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::{Acquire, SeqCst};

use holdfast_ids::Epoch;

const RECALLED: u64 = 1;
const INTERRUPTED: u64 = 2;
const FLAG_BITS: u32 = 2;

/// The epoch of the session's master plus 1, above two flags. They share one atomic, so that a late recall or
/// interruption cannot affect the session after it has moved to the next master.
#[derive(Debug, Default)]
pub struct SessionEpoch(AtomicU64);

impl SessionEpoch {
    /// Attaches the session to the master of this epoch. `None` detaches the session.
    pub fn set(&self, epoch: Option<Epoch>) {
        self.0.store(epoch.map_or(0, |epoch| (epoch.0 + 1) << FLAG_BITS), SeqCst);
    }

    /// The epoch of the master that hosts the session.
    pub fn epoch(&self) -> Option<Epoch> {
        epoch_of(self.0.load(SeqCst))
    }

    /// Whether the session has been recalled, that is, asked back from its master in a handover.
    #[inline]
    pub fn is_recalled(&self) -> bool {
        self.0.load(Acquire) & RECALLED != 0
    }

    /// Whether the session has lost its master, and has to be resumed from its newest mark.
    #[inline]
    pub fn is_interrupted(&self) -> bool {
        self.0.load(Acquire) & INTERRUPTED != 0
    }

    /// Recalls the session if `is_over` returns true for its epoch. Returns whether it did.
    pub(super) fn recall(&self, is_over: impl Fn(Epoch) -> bool) -> bool {
        self.raise(RECALLED, is_over)
    }

    /// Interrupts the session if `is_over` returns true for its epoch. Returns whether it did.
    pub fn interrupt(&self, is_over: impl Fn(Epoch) -> bool) -> bool {
        self.raise(INTERRUPTED, is_over)
    }

    fn raise(&self, flag: u64, is_over: impl Fn(Epoch) -> bool) -> bool {
        let raised = |state| epoch_of(state).filter(|epoch| is_over(*epoch)).map(|_| state | flag);
        self.0.try_update(SeqCst, SeqCst, raised).is_ok()
    }
}

fn epoch_of(state: u64) -> Option<Epoch> {
    (state >> FLAG_BITS).checked_sub(1).map(Epoch)
}
