//! Finds archived writes that were lost in a failover. These writes are not part of the shard's history, so
//! no ordinary restore needs them. A new master that lacks them either replaces them with its newer epoch, or
//! begins a new timeline (`upload/resume.rs`).

use holdfast_ids::{Epoch, Lsn};

use crate::catalog::Catalog;
use crate::error::Result;
use crate::names::Object;
use crate::plan::{Cut, cut_at};
use crate::timeline::Timeline;

/// The end of a master's archived log, which its successor has not continued. If the successor began a new
/// timeline, it may have had these writes and only deleted its log too early. The names of the objects do not
/// show which is the case.
#[derive(Clone, Copy, Debug)]
pub struct Loss<'c> {
    /// The timeline that has the log.
    pub timeline: &'c Timeline,
    /// The master's epoch.
    epoch: Epoch,
    /// Where its log ends.
    end: Lsn,
    /// The time at which the timeline's log ended, ms since 1970.
    pub at_ms: u64,
}

/// All losses, by shard and timeline. Reads no object.
pub fn losses(catalog: &Catalog) -> Vec<Loss<'_>> {
    let timelines = || catalog.timelines.iter().filter(|timeline| !timeline.id.is_backup);
    let mut found = Vec::new();
    for timeline in timelines() {
        let others =
            || timelines().filter(|other| other.id.shard == timeline.id.shard && other.id != timeline.id);
        let logs = Vec::from_iter(&timeline.logs);
        let mut epochs = logs.chunk_by(|one, next| one.epoch == next.epoch).peekable();
        while let Some(chunks) = epochs.next() {
            let epoch = chunks[0].epoch;
            let last = chunks.iter().max_by_key(|name| name.end).expect("a group is not empty");
            // An index is uploaded after its log. So an index that lies beyond the last chunk shows that a
            // chunk is missing.
            let beyond =
                timeline.all_indexes.iter().rfind(|index| index.epoch == epoch && index.end > last.end);
            let (end, at_ms) = beyond.map_or((last.end, last.newest_ms), |index| (index.end, index.at_ms));
            let is_lost = match epochs.peek() {
                Some(next) => next[0].first < end,
                None => {
                    let continues =
                        |other: &Timeline| other.id > timeline.id && epochs_of(other).any(|own| own == epoch);
                    others().flat_map(epochs_of).any(|other| other > epoch) && !others().any(continues)
                }
            };
            found.extend(is_lost.then_some(Loss { timeline, epoch, end, at_ms }));
        }
    }
    found
}

/// The epochs of the timeline's indexes, and of the end of its log.
fn epochs_of(timeline: &Timeline) -> impl Iterator<Item = Epoch> {
    timeline.all_indexes.iter().map(|index| index.epoch).chain(timeline.logs.last().map(|name| name.epoch))
}

impl Loss<'_> {
    /// The cut (the log position at which a restore stops) that restores the shard as the old master had it,
    /// including the lost writes.
    ///
    /// # Errors
    /// When objects that it needs are missing or damaged.
    pub fn cut(&self, catalog: &Catalog) -> Result<Cut> {
        let mut before = self.timeline.clone();
        before.forget(self.timeline.objects().filter(|object| match object {
            Object::Log(name) => name.epoch > self.epoch,
            Object::Index(name) => name.epoch > self.epoch,
            _ => false,
        }));
        let cut = cut_at(catalog, &before, self.end, self.at_ms)?;
        Ok(Cut { only_shards: Some(vec![before.id.shard]), ..cut })
    }
}
