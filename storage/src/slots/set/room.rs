//! Checks that the log's disk has space for a command's changes, and tracks the size of the uncommitted
//! changes of a transaction or script.

use holdfast_ids::SlotId;

use super::{LockedSlots, Refusal};
use crate::mutation::Mutation;
use crate::types::cold;

/// After a check of the disk, this many further bytes are accepted without another check.
const STEP_BYTES: usize = 1 << 20;

impl LockedSlots<'_> {
    /// Checks that the command may add this many bytes to its records.
    ///
    /// # Errors
    /// [`Refusal::NoSpace`]. The command must then change nothing.
    #[inline]
    pub fn has_room_for(&mut self, bytes: usize) -> Result<(), Refusal> {
        let uncommitted = &self.scratch.uncommitted;
        if uncommitted.record_bytes + bytes <= uncommitted.room_bytes {
            return Ok(());
        }
        self.finds_room_for(bytes)
    }

    /// Checks the disk's free space, unless the command has already changed something. In that case it is
    /// better to let the records wait for space than to leave the command half done.
    #[cold]
    fn finds_room_for(&mut self, bytes: usize) -> Result<(), Refusal> {
        if !self.may_refuse {
            return Ok(());
        }
        let wanted = self.scratch.uncommitted.record_bytes + bytes;
        // Long records need disk space twice while they are copied from their temporary file into the log.
        let spilled = self.scratch.uncommitted.spilled.as_ref().map_or(0, |spilled| spilled.0.len());
        let to_spill =
            |all: usize| if all > self.log.group_size() { (all as u64).saturating_sub(spilled) } else { 0 };
        self.scratch.uncommitted.claim = None;
        let found = [wanted + STEP_BYTES, wanted]
            .into_iter()
            .find_map(|all| Some((all, self.log.claim_space(all as u64 + to_spill(all))?)));
        let (bytes, claim) = found.ok_or(Refusal::NoSpace)?;
        self.scratch.uncommitted.room_bytes = bytes;
        self.scratch.uncommitted.claim = Some(claim);
        Ok(())
    }

    /// As [`Self::has_room_for`], but also checks the disk after the first change. If there is no room, the
    /// caller rolls back.
    pub(crate) fn has_room_to_continue(&mut self, bytes: usize) -> bool {
        let before = std::mem::replace(&mut self.may_refuse, true);
        let has_room = self.has_room_for(bytes).is_ok();
        self.may_refuse = before;
        has_room
    }

    /// Applies several mutations of one command, or none of them if the log's disk has no space for all.
    pub fn mutate_all(&mut self, mutations: &[Mutation<'_>]) -> Result<(), Refusal> {
        self.has_room_for(mutations.iter().map(Mutation::bytes_max).sum())?;
        for mutation in mutations {
            self.mutate(mutation)?;
        }
        Ok(())
    }

    /// Updates the memory totals for `slots` now, instead of at the commit. If memory is short, this also
    /// cools values.
    pub fn count_memory(&mut self, slots: impl Iterator<Item = SlotId>) {
        for id in slots {
            if let Some(position) = self.position(id) {
                let grown_bytes = self.slots.update_memory(&mut self.held[position].slot);
                self.scratch.uncommitted.grown_bytes += grown_bytes;
            }
        }
        if cold::store().is_on() {
            self.cool_values();
        }
    }

    /// Upper bound for the bytes of the uncommitted records.
    pub fn uncommitted_record_bytes(&self) -> usize {
        self.scratch.uncommitted.record_bytes
    }

    /// The size of the node's data in bytes, without the memory that the uncommitted changes have added.
    pub fn committed_data_bytes(&self) -> u64 {
        self.slots.data_bytes().saturating_add_signed(-self.scratch.uncommitted.grown_bytes)
    }

    /// By how many bytes the uncommitted changes have made the data grow, as far as [`Self::count_memory`]
    /// has counted it.
    pub fn uncommitted_growth_bytes(&self) -> usize {
        usize::try_from(self.scratch.uncommitted.grown_bytes).unwrap_or(0)
    }
}
