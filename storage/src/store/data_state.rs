//! Tracks whether the node holds its shard's data.

use std::sync::atomic::{AtomicU8, Ordering};

/// Whether log and slots have the shard's complete data.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum DataState {
    /// The data are complete.
    Complete,
    /// A copy of a master's data has begun, or has to begin.
    Copying,
    /// Either the start found damaged snapshots, so the slots are empty although the log is not; or the data
    /// are outdated: they predate the node's last start and may lack acknowledged writes. The node must act
    /// neither as master nor as replica.
    Damaged,
    /// As `Copying`, but the copy replaces damaged slot snapshots.
    ReplacingDamaged,
}

/// The present state. Every command reads it.
pub(super) struct SharedDataState(AtomicU8);

impl SharedDataState {
    const STATES: [DataState; 4] =
        [DataState::Complete, DataState::Copying, DataState::Damaged, DataState::ReplacingDamaged];

    pub(super) fn new(state: DataState) -> Self {
        Self(AtomicU8::new(state as u8))
    }

    pub(super) fn get(&self) -> DataState {
        Self::STATES[usize::from(self.0.load(Ordering::Acquire))]
    }

    /// Sets the state, and returns the one before.
    pub(super) fn replace(&self, state: DataState) -> DataState {
        Self::STATES[usize::from(self.0.swap(state as u8, Ordering::AcqRel))]
    }

    /// Sets the state to `to` if it is `from`; otherwise does nothing.
    pub(super) fn change(&self, from: DataState, to: DataState) {
        // A failed exchange is not an error: the state just stays unchanged.
        let _stays = self.0.compare_exchange(from as u8, to as u8, Ordering::AcqRel, Ordering::Acquire);
    }
}
