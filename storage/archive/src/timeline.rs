//! Which stretches of a shard follow each other, and which have forked. No clock decides that.
//!
//! A master that begins a stretch notes the tips of those that its log follows. Such a stretch is *succeeded*
//! as long as it stays at that tip: it is no longer when it gets more log, or a new claim. A stretch that
//! none succeeds is a *head*. A shard with two heads has forked, and only the operator knows which one is
//! meant.

use crate::contents::Tip;
use crate::stretch::Stretch;

impl Stretch {
    /// How far it has come.
    pub(crate) fn tip(&self) -> Tip {
        let (lsn, turn) = self.complete.as_ref().map_or((0, 0), |said| (said.lsn, said.claim.turn));
        let last_ms = self.had_ms().map_or(0, |_| self.last_ms());
        Tip { number: self.id.number, lsn: lsn.max(self.end().0), turn, last_ms }
    }

    /// Whether it follows all that `other` has.
    pub fn succeeds(&self, other: &Self) -> bool {
        let now = other.tip();
        let is_as_noted =
            |noted: &Tip| noted.number == now.number && noted.lsn >= now.lsn && noted.turn >= now.turn;
        self.id.shard == other.id.shard
            && self.complete.iter().flat_map(|complete| &complete.succeeds).any(is_as_noted)
    }
}

/// The heads among these stretches of one shard, from old to new.
pub fn heads<'s>(stretches: impl IntoIterator<Item = &'s Stretch>) -> Vec<&'s Stretch> {
    // Images alone are what an interrupted deletion leaves.
    let counts = |stretch: &&Stretch| {
        stretch.complete.is_some() || !stretch.pieces.is_empty() || !stretch.indexes.is_empty()
    };
    let all: Vec<&Stretch> = stretches.into_iter().filter(counts).collect();
    let heads: Vec<&Stretch> =
        all.iter().copied().filter(|stretch| !all.iter().any(|other| other.succeeds(stretch))).collect();
    // Stretches succeed each other in a circle only if an old object `complete` was put back.
    if heads.is_empty() { all } else { heads }
}

/// Replaces or adds the tip of a stretch.
pub(crate) fn note(tips: &mut Vec<Tip>, tip: Tip) {
    tips.retain(|noted| noted.number != tip.number);
    tips.push(tip);
}
