//! Subscribers to changes of the slots.

use holdfast_ids::{DatabaseId, SlotId};

use crate::keyspace::Keyspace;
use crate::mutation::Mutation;

/// A subscriber to every change of the slots, whether made by a local command or by a replicated record. The
/// one exception: the target master of a migration does not report incoming data.
pub trait ChangeObserver: Send + Sync {
    /// Called after `mutation` has changed the slot, while the slot's lock is held.
    fn changed(&self, slot: SlotId, mutation: &Mutation<'_>);

    /// All changes of one command or one record were reported. The locks of its slots are still held.
    fn changes_reported(&self);

    /// All data were replaced, without a report of each change.
    fn replaced(&self);
}

/// A subscriber to what commands do to keys.
pub trait KeyEventListener {
    /// A request begins. The calls that follow report its effects.
    fn begins(&self, request: &[&[u8]]);

    /// Called before a mutation is applied to `keys`. The mutation may turn out to change nothing.
    fn will_change(&self, _keys: &Keyspace, _mutation: &Mutation<'_>) {}

    /// Called after a mutation has changed `keys`, just before [`Self::changed`].
    fn has_changed(&self, _keys: &Keyspace, _mutation: &Mutation<'_>) {}

    /// Called after a mutation has changed something. `is_new` says whether the number of keys has grown by
    /// one. `is_there` says whether the mutation's key exists now.
    fn changed(&self, database: DatabaseId, mutation: &Mutation<'_>, is_new: bool, is_there: bool);

    /// A command looked up a key that does not exist.
    fn missed(&self, database: DatabaseId, key: &[u8]);

    /// Called when the command has published a message, so that the message keeps its order relative to the
    /// key events.
    fn published(&self) {}
}
