//! Finds archived writes that a failover has lost. They are no part of the shard's history, so no ordinary
//! moment needs them. A new master that lacks them either replaces them with its newer epoch, or begins a new
//! timeline (`upload/resume.rs`).

use std::collections::BTreeMap;

use holdfast_ids::Epoch;

use crate::catalog::Catalog;
use crate::error::Result;
use crate::names::{LogName, Object};
use crate::plan::{Cut, cut_at};
use crate::timeline::Timeline;

/// The end of a master's archived log, which its successor has not continued. If the successor began a new
/// timeline, it may have had these writes and only released its log too early; the names do not tell.
#[derive(Clone, Copy, Debug)]
pub struct Loss<'c> {
    /// The timeline that has the log.
    pub timeline: &'c Timeline,
    /// The master's last chunk.
    pub last: LogName,
}

/// All losses, by shard and then from old to new. Reads no object.
pub fn losses(catalog: &Catalog) -> Vec<Loss<'_>> {
    let mut found = Vec::new();
    for shard in catalog.shards().into_keys() {
        let mut timelines = catalog.of_shard(shard).filter(|timeline| !timeline.id.is_backup).peekable();
        while let Some(timeline) = timelines.next() {
            let successor = timelines.peek().and_then(|next| first_epoch(next));
            let is_lost = |last: &LogName| {
                timeline.epoch_before(last.end) != Some(last.epoch)
                    || last.end == timeline.end() && successor > Some(last.epoch)
            };
            found.extend(last_chunks(timeline).filter(is_lost).map(|last| Loss { timeline, last }));
        }
    }
    found
}

/// For each epoch, the chunk that reaches furthest.
fn last_chunks(timeline: &Timeline) -> impl Iterator<Item = LogName> {
    let mut lasts = BTreeMap::new();
    for &name in &timeline.logs {
        let last = lasts.entry(name.epoch).or_insert(name);
        if name.end > last.end {
            *last = name;
        }
    }
    lasts.into_values()
}

/// The epoch of the master that began the timeline.
fn first_epoch(timeline: &Timeline) -> Option<Epoch> {
    let claimed = timeline.complete.as_ref().map(|complete| Epoch(complete.claim.epoch));
    timeline.all_indexes.first().map(|index| index.epoch).or(claimed)
}

impl Loss<'_> {
    /// The cut that restores the shard as the old master had it, with the lost writes.
    ///
    /// # Errors
    /// When objects that it needs are missing or damaged.
    pub fn cut(&self, catalog: &Catalog) -> Result<Cut> {
        let mut before = self.timeline.clone();
        before.forget(self.timeline.objects().filter(|object| match object {
            Object::Log(name) => name.epoch > self.last.epoch,
            Object::Index(name) => name.epoch > self.last.epoch,
            _ => false,
        }));
        cut_at(catalog, &before, self.last.end, self.last.newest_ms)
    }
}
