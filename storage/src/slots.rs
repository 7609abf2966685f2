//! The 16384 slots, each under its own lock. Commands read and change them through a [`LockedSlots`]: it
//! holds the locks of the slots that the command needs, applies the command's mutations, and appends the
//! records to the log before it releases the locks. So the order of a slot's records in the log is the order
//! of execution, and every change has its record. The modules are listed in layer order, lowest first.

/// Subscribers to changes.
mod observer;
/// Counts of lookups.
mod lookups;
/// Counts of keys: of one slot, and in total.
mod counts;
/// One slot.
mod slot;
/// All slots of a node.
mod all_slots;
/// What a command has changed and not committed yet.
mod uncommitted;
/// The locked slots of one command.
mod set;
/// Clients that watch the keys of these slots or are blocked on them.
mod waiting_clients;

pub use all_slots::Slots;
pub use lookups::Lookups;
pub use observer::{ChangeObserver, KeyEventListener};
pub use set::{LockedSlots, NotHeld, Refusal, Scratch};
pub use slot::{MoveState, ReplayError, Slot};
