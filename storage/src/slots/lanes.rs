//! A lock that keeps commands out of *all* slots, without the cost of locking 16384 of them. KEYS needs it:
//! its answer depends on the slots that have no keys, too.
//!
//! It is a reader-writer lock in parts, so that workers share no cache line (Linux's "big reader lock"). A
//! command with one slot holds one part, its *lane*, as a reader. A command with more slots needs no lane.
//! The multi-slot lock keeps it out, because the command that closes the lanes holds that lock, too.
//!
//! A lane is entered *after* the slot is locked, and never waited for with a slot held. So a script that
//! holds slots can close the lanes, and can lock any slot afterwards.

use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::{RwLock, RwLockWriteGuard};

/// More than most nodes have workers. Threads that share a lane only slow each other down a little.
const LANES: usize = 32;

/// The number of a lane. Each new one is the next in turn.
#[derive(Clone, Copy)]
pub(super) struct Lane(usize);

impl Lane {
    /// The lane in which a replica applies its master's records.
    pub(super) const REPLICATION: Self = Self(0);
}

impl Default for Lane {
    fn default() -> Self {
        static MADE: AtomicUsize = AtomicUsize::new(0);
        Self(1 + MADE.fetch_add(1, Ordering::Relaxed) % (LANES - 1))
    }
}

#[derive(Default)]
#[repr(align(64))]
struct LaneLock(RwLock<()>);

/// All lanes of a node.
#[derive(Default)]
pub(super) struct Lanes([LaneLock; LANES]);

/// The lanes stay closed until this is dropped.
pub(super) type ClosedLanes<'a> = [RwLockWriteGuard<'a, ()>; LANES];

impl Lanes {
    #[inline]
    pub(super) fn get(&self, lane: Lane) -> &RwLock<()> {
        &self.0[lane.0 % LANES].0
    }

    /// Waits for the commands that are in a lane. The caller must have the multi-slot lock exclusively.
    pub(super) fn close(&self) -> ClosedLanes<'_> {
        self.0.each_ref().map(|lane| lane.0.write())
    }

    /// Whether no command is closing the lanes, or has closed them.
    pub(super) fn are_open(&self) -> bool {
        !self.0[0].0.is_locked_exclusive()
    }
}
