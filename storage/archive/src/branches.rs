//! Decides which timelines of a shard follow each other and which have forked, without using a clock.
//!
//! A master that begins a timeline records the *tips* (current ends) of the timelines that its log follows.
//! Such a predecessor counts as *succeeded* only while it stays at that tip, that is, until more log is added
//! to it or a new writer claims it. A timeline without a successor is a *head*. A shard with two heads has
//! forked, and only the operator knows which branch is the right one.

use crate::contents::Tip;
use crate::timeline::Timeline;

impl Timeline {
    /// The position at which this timeline currently ends.
    pub(crate) fn tip(&self) -> Tip {
        let (lsn, turn) = self.complete.as_ref().map_or((0, 0), |said| (said.lsn, said.claim.turn));
        let last_ms = self.had_ms().map_or(0, |_| self.last_ms());
        Tip { number: self.id.number, lsn: lsn.max(self.end().0), turn, last_ms }
    }

    /// Whether this timeline has recorded `other` as its predecessor, and `other` has neither grown nor been
    /// claimed by a new writer since.
    pub fn succeeds(&self, other: &Self) -> bool {
        let now = other.tip();
        let is_as_noted =
            |noted: &Tip| noted.number == now.number && noted.lsn >= now.lsn && noted.turn >= now.turn;
        self.id.shard == other.id.shard
            && self.complete.iter().flat_map(|complete| &complete.succeeds).any(is_as_noted)
    }
}

/// Returns the timelines of one shard that no other timeline continues (the heads), from old to new.
pub fn heads<'s>(timelines: impl IntoIterator<Item = &'s Timeline>) -> Vec<&'s Timeline> {
    // A timeline with only slot snapshots is left over from an interrupted deletion.
    let counts = |timeline: &&Timeline| {
        timeline.complete.is_some() || !timeline.chunks.is_empty() || !timeline.indexes.is_empty()
    };
    let all: Vec<&Timeline> = timelines.into_iter().filter(counts).collect();
    let heads: Vec<&Timeline> =
        all.iter().copied().filter(|timeline| !all.iter().any(|other| other.succeeds(timeline))).collect();
    // Every timeline has a successor only if the timelines form a cycle, which happens only if an old
    // `complete` object was put back. In that case return all of them.
    if heads.is_empty() { all } else { heads }
}

/// Stores `tip` as the end position of its timeline, replacing any earlier entry for that timeline.
pub(crate) fn note(tips: &mut Vec<Tip>, tip: Tip) {
    tips.retain(|noted| noted.number != tip.number);
    tips.push(tip);
}
