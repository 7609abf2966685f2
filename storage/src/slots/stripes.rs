//! A lock that keeps commands out of *all* slots, without the cost of locking 16384 of them. KEYS needs this
//! lock, because its answer also depends on the slots that contain no keys.
//!
//! It is a reader-writer lock that is split into parts, so that workers share no cache line (Linux's "big
//! reader lock"). A command with one slot holds one part, its *stripe*, as a reader. A command with several
//! slots needs no stripe. The multi-slot lock keeps such a command out, because a command that closes the
//! stripes (locks all of them exclusively) also holds the multi-slot lock.
//!
//! A command enters its stripe *after* it has locked its slot, and never waits for a stripe while it holds a
//! slot. So a script that holds slots can close the stripes, and can lock any slot afterwards.

use std::sync::atomic::{AtomicUsize, Ordering};

use crate::platform::locks::{self, RwLock, RwLockWriteGuard};

/// Number of stripes. It is higher than the number of workers on most nodes. Threads that share a stripe only
/// slow each other down a little.
const STRIPES: usize = 32;

/// The index of a stripe. New values are assigned round-robin.
#[derive(Clone, Copy)]
pub(super) struct Stripe(usize);

impl Stripe {
    /// The stripe in which a replica applies its master's records.
    pub(super) const REPLICATION: Self = Self(0);
}

impl Default for Stripe {
    fn default() -> Self {
        static MADE: AtomicUsize = AtomicUsize::new(0);
        Self(1 + MADE.fetch_add(1, Ordering::Relaxed) % (STRIPES - 1))
    }
}

#[repr(align(64))]
struct StripeLock(RwLock<()>);

impl Default for StripeLock {
    fn default() -> Self {
        Self(locks::of_slots())
    }
}

/// All stripes of a node.
#[derive(Default)]
pub(super) struct Stripes([StripeLock; STRIPES]);

/// Write guards for all stripes. They keep other commands out of all slots until they are dropped.
pub(super) type ClosedStripes<'a> = [RwLockWriteGuard<'a, ()>; STRIPES];

impl Stripes {
    #[inline]
    pub(super) fn get(&self, stripe: Stripe) -> &RwLock<()> {
        &self.0[stripe.0 % STRIPES].0
    }

    /// Locks all stripes exclusively, waiting for the commands that hold one. The caller must hold the
    /// multi-slot lock exclusively.
    pub(super) fn close(&self) -> ClosedStripes<'_> {
        self.0.each_ref().map(|stripe| stripe.0.write())
    }

    /// Whether no command has locked the stripes exclusively, or is in the process of doing so.
    pub(super) fn are_open(&self) -> bool {
        !self.0[0].0.is_locked_exclusive()
    }
}
