//! The 16384 slots, each under its own lock. Commands read and change slots through a [`LockedSlots`], which
//! holds the locks of the slots that the command needs, applies the command's mutations, and appends the
//! records to the log before it releases the locks. So a slot's records appear in the log in the order of
//! execution, and every change is logged. The modules are listed in layer order, lowest first.
//!
//! [`LockedSlots`]: crate::slots::LockedSlots

/// Subscribers to changes.
mod observer;
/// Counts of lookups.
mod lookups;
/// Counts of keys: of one slot, and in total.
mod counts;
/// FORMAT: the notes that say which requests of a forwarded client have run.
pub mod session_notes;
/// Pops that can be undone.
mod pops;
/// Clients that watch the keys of one slot or are blocked on them.
mod watch;
/// Notifies watching and blocked clients of the changes that a mutation makes.
mod watched_changes;
/// Copies a slot as of one moment, step by step, while commands change it.
pub(crate) mod copy;
/// FORMAT: the notes (internal keys) that store the state of a slot's migration between shards.
pub(crate) mod notes;
/// The keys that a slot's newest records have changed.
mod recent_changes;
/// Why a record cannot be applied.
mod replay_error;
/// How far a slot's migration has come.
mod migration_phase;
/// The changes of a slot that have not been applied to the search indexes yet.
mod touched;
/// One slot.
mod slot;
/// Cools the values of slots that grow while the totals cannot follow.
mod uncounted_growth;
/// Changes of a slot that is outside any `Slots`.
mod standalone;
/// Chooses the whole values that become cold.
mod clock_hand;
/// How search indexes are kept up to date with the slots.
mod indexer;
/// Moves the entries of keys.
mod entries;
/// FORMAT: the markers in the log for a value that is renamed into another slot.
mod moved_values;
/// FORMAT: elements in flight, which were popped from a list but whose receipt is not confirmed yet.
pub mod in_flight;
/// Finds expired keys and fields.
pub mod expiry;
/// A striped lock that can keep other commands out of all slots at once.
mod stripes;
/// All slots of a node.
mod all_slots;
/// Prefetches the memory that a batch of requests or records will need.
pub mod prefetch_batch;
/// Moves keys to newly allocated memory.
mod defrag;
/// Keeps the keys and values within the memory limit, by cooling whole values.
mod cooling;
/// Reads cold values for a request while no slot is locked.
mod cold_reads;
/// Brings cold data into the state that they should have.
mod cold_pass;
/// Stats for INFO that have no running total.
mod survey;
/// FORMAT: how a record identifies the client or migration that wrote it.
pub mod writers;
/// A command's uncommitted changes.
mod uncommitted;
/// The changes of one command in one slot, encoded as log records.
pub(crate) mod records;
/// The locked slots of one command.
mod set;
/// Clients that watch the keys of these slots or are blocked on them.
mod waiting_clients;

use holdfast_ids::{Lsn, SlotId};

use crate::log::AppendError;
use crate::types::ValueRef;
pub use all_slots::Slots;
pub use cold_pass::ColdPass;
pub use cold_reads::ColdReads;
pub use cooling::BackgroundCooling;
pub use counts::{DatabaseCounts, SlotCounts};
pub use defrag::DefragPass;
pub use indexer::{Indexer, SlotChanges};
pub use lookups::Lookups;
pub use migration_phase::MigrationPhase;
pub use observer::{ChangeObserver, KeyEventListener};
pub use pops::{ListMoment, Pop};
pub use replay_error::ReplayError;
pub use set::{LockedSlots, NotHeld, Refusal, Scratch, SlotSize, held_slots_walked, pieces};
pub use slot::Slot;
pub use survey::{DatabaseSurvey, ExpiryEstimate, WatcherSurvey};
pub use waiting_clients::DatabaseKey;
pub use watch::{QueuedClientRef, WatchFlag};

/// A client that is blocked on a key (BLPOP …). The slot keeps it in the key's queue. Only the server crate
/// knows what the client takes and how it is answered.
pub trait QueuedClient: Send + Sync {
    /// Called when a replicated record has changed the key, so that no local command served the client. The
    /// client must check the key itself.
    fn recheck(&self);

    /// Whether the client must also be notified when the key is deleted.
    fn wants_deletion(&self) -> bool;

    /// Whether the client may be able to take something from this value, or must be told about it.
    fn can_take(&self, value: Option<ValueRef<'_>>) -> bool;

    /// The slot to which the client moves the element, if it moves one (BLMOVE). That slot has to be locked,
    /// too.
    fn destination(&self) -> Option<SlotId>;

    /// Serves the client by taking what it waits for from `key`, for example a list element. If the result is
    /// [`Serving::Taken`], the caller must call [`Self::finish`].
    fn serve(&self, data: &mut LockedSlots<'_>, key: &[u8]) -> Serving;

    /// Answers the client. `committed` is the result of `LockedSlots::commit`, and `reply_period` is the
    /// log's reply period at that time.
    fn finish(&self, committed: &Result<Lsn, AppendError>, reply_period: u64);
}

/// The result of [`QueuedClient::serve`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Serving {
    /// The client has its reply, which may be an error.
    Taken,
    /// There was nothing for the client. It keeps waiting.
    Nothing,
    /// The client no longer waits.
    Gone,
}

/// A blocked client for tests of the queues.
#[cfg(test)]
pub(crate) mod testing {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;

    /// A client that counts the calls of `recheck` and never takes anything.
    #[derive(Default)]
    pub struct Client {
        pub wants_deletion: bool,
        pub looks: AtomicUsize,
    }

    impl QueuedClient for Client {
        fn recheck(&self) {
            self.looks.fetch_add(1, Ordering::Relaxed);
        }

        fn wants_deletion(&self) -> bool {
            self.wants_deletion
        }

        fn can_take(&self, _: Option<ValueRef<'_>>) -> bool {
            false
        }

        fn destination(&self) -> Option<SlotId> {
            None
        }

        fn serve(&self, _: &mut LockedSlots<'_>, _: &[u8]) -> Serving {
            Serving::Nothing
        }

        fn finish(&self, _: &Result<Lsn, AppendError>, _: u64) {}
    }
}
