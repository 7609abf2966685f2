//! Gives the [`scrub`](crate::repair::scrub) access to the store.

use holdfast_ids::Lsn;

use super::state::Store;
use crate::log::segment::SealedSegment;
use crate::repair::damage::SegmentDamage;
use crate::repair::scrub::{Scrub, ScrubStats};
use crate::repair::sources::ByteSource;

impl Store {
    /// Verifies about `max_bytes` more of the log's segments and the slot snapshots, and repairs damage:
    /// segments with bytes that `from` provides, snapshots from memory. Returns the number of verified bytes,
    /// and whether this step ended a pass through everything.
    pub fn scrub(&self, max_bytes: u64, from: &mut dyn ByteSource) -> (u64, bool) {
        let mut scrub = self.scrub.lock();
        if !self.is_complete() {
            // The files are about to be replaced.
            return (0, true);
        }
        let step = scrub.step(&self.log, self.manifest(), max_bytes, from);
        if !step.slots_to_resnapshot.is_empty() {
            // New snapshots are made of all slots in a damaged file. The file is removed when no snapshot in
            // it is needed any more.
            for &slot in &step.slots_to_resnapshot {
                self.slots.with(slot, |slot| slot.mark_not_snapshotted());
            }
            scrub.note_resnapshotted(self.checkpoint().map(|_| ()).map_err(|error| error.to_string()));
        }
        *self.scrub_stats.lock() = scrub.stats().clone();
        if step.pass_done {
            self.limit_quarantine();
        }
        (step.bytes, step.pass_done)
    }

    /// Repairs the log at `lsn` at once, with bytes that `from` provides, because a reader found damage
    /// there.
    ///
    /// # Errors
    /// When the damage could not be repaired, with the reason.
    pub fn repair_at(&self, lsn: Lsn, from: &mut dyn ByteSource) -> Result<(), String> {
        let holds = |segment: &SealedSegment| segment.first_lsn <= lsn && lsn < segment.end_lsn;
        let segment = self.log.sealed_segments().into_iter().find(holds);
        let segment = segment
            .ok_or("the damaged segment is still being written: it can be repaired only when it is full, or when the node starts")?;
        self.with_scrub(|scrub| scrub.verify_segment_now(&self.log, &segment, from))
    }

    /// Records in INFO's stats that the start found damage in the log and repaired it.
    pub fn note_repaired_at_start(&self, damage: &[SegmentDamage]) {
        self.with_scrub(|scrub| scrub.note_repaired_at_start(damage));
    }

    /// Records in INFO's stats that the start found damaged slot snapshots and replaced them.
    pub fn note_snapshots_replaced(&self, damage: String) {
        self.with_scrub(|scrub| scrub.count_repaired_at_start(damage));
    }

    /// Stats of the scrub for INFO.
    pub fn scrub_stats(&self) -> ScrubStats {
        self.scrub_stats.lock().clone()
    }

    pub(super) fn with_scrub<R>(&self, work: impl FnOnce(&mut Scrub) -> R) -> R {
        let mut scrub = self.scrub.lock();
        let result = work(&mut scrub);
        *self.scrub_stats.lock() = scrub.stats().clone();
        result
    }
}
