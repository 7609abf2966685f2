//! Changes of a standalone slot, which is outside any `Slots`. Tools and rollbacks rebuild a slot in this
//! way.

use holdfast_ids::DatabaseId;

use super::replay_error::ReplayError;
use super::slot::Slot;
use crate::apply::ApplyError;
use crate::log::RecordView;
use crate::mutation::Mutation;

impl Slot {
    /// As [`super::Slots::apply_record`], for a standalone slot, outside any `Slots`.
    ///
    /// # Errors
    /// When the record does not follow directly on the slot's newest one, or contradicts the slot's state.
    pub fn replay(&mut self, record: &RecordView<'_>) -> Result<bool, ReplayError> {
        self.apply_record(record, None)
    }

    /// Applies one mutation of a record to a standalone slot, outside any `Slots`. The slot's sequence is
    /// unchanged.
    ///
    /// # Errors
    /// When the mutation contradicts the slot's state.
    pub fn replay_mutation(
        &mut self,
        database: DatabaseId,
        mutation: &Mutation<'_>,
    ) -> Result<(), ApplyError> {
        let bytes_before = self.bytes_if_cooling();
        self.apply(database, mutation).map(|_| self.cool_after_growth(bytes_before))
    }
}
