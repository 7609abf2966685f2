//! Finds the documents with the nearest vectors. The result is the same as if all distances had been
//! computed.

use std::collections::BinaryHeap;

use holdfast_storage::types::prefetch::prefetch_all;

use super::{Evaluator, Probe};
use crate::document::{Document, Value};
use crate::schema::Kind;

/// A distance, converted to an integer by [`ordered`], and the position of its document in the list of
/// candidates.
type Ranked = (u64, usize);

/// A scan looks up the sketches of this many documents at a time.
const BATCH_DOCUMENTS: usize = if cfg!(test) { 16 } else { 1024 };
/// A scan prefetches the sketch that it will read after this many others.
const SKETCHES_AHEAD: usize = 8;

/// Converts a float to an integer that sorts in the same order as the float.
pub(crate) fn ordered(number: f64) -> u64 {
    // Adding 0.0 turns -0 into 0.
    let bits = (number + 0.0).to_bits();
    if bits >> 63 == 0 { bits | 1 << 63 } else { !bits }
}

impl Evaluator<'_> {
    /// The `count` nearest of these documents, the nearest first. Equally near ones keep their order.
    pub fn nearest<'d>(self, documents: &[&'d Document], count: usize, probe: &Probe) -> Vec<&'d Document> {
        let bounds = self.least_distances(documents, probe);
        let mut found = BinaryHeap::new();
        // The likeliest candidates are tested first, and usually rule out nearly all others. Any remaining
        // documents are read in their original order, which is their order in memory.
        let limit = nth_least(&bounds, count.saturating_mul(2));
        let may_be_near =
            |found: &BinaryHeap<Ranked>, least| found.len() < count || found.peek() > Some(&least);
        for is_likely in [true, false] {
            let ranked = Vec::from_iter(bounds.iter().copied().filter(|least| {
                limit.is_none_or(|bound| *least < bound) == is_likely && may_be_near(&found, *least)
            }));
            for (number, &(least, at)) in ranked.iter().enumerate() {
                let ahead = |steps: usize| Some(documents[ranked.get(number + steps)?.1]);
                prefetch_vector(ahead, probe.field);
                if may_be_near(&found, (least, at)) {
                    found.extend(self.distance(probe, documents[at]).map(|distance| (ordered(distance), at)));
                }
                if found.len() > count {
                    found.pop();
                }
            }
        }
        found.into_sorted_vec().into_iter().map(|(_, at)| documents[at]).collect()
    }

    /// Returns a lower bound on the distance of each document that has a vector.
    fn least_distances(self, documents: &[&Document], probe: &Probe) -> Vec<Ranked> {
        let Kind::Vector(space) = &self.schema.fields[probe.field].kind else { return Vec::new() };
        let query = probe.vector.query_sketch();
        let mut bounds = Vec::with_capacity(documents.len());
        for (batch, documents) in documents.chunks(BATCH_DOCUMENTS).enumerate() {
            // A sketch is two pointers away from its document. Each pointer is followed in a short loop of
            // its own, because the processor then overlaps the cache misses.
            let values = Vec::from_iter(documents.iter().map(|document| &document.values[probe.field]));
            let all_sketches = Vec::from_iter(values.into_iter().map(|value| match value {
                Value::Vectors(vectors, sketches) => (vectors.len(), &**sketches),
                _ => (0, &[][..]),
            }));
            for (at, (count, sketches)) in all_sketches.iter().enumerate() {
                all_sketches.get(at + SKETCHES_AHEAD).inspect(|(_, later)| prefetch_all(*later));
                if !self.work.spend(count + sketches.len() / 128) {
                    return bounds;
                }
                let each =
                    sketches.chunks(query.other_bytes()).map(|sketch| space.least_distance(&query, sketch));
                if let Some(least) = each.reduce(f64::min) {
                    bounds.push((ordered(least), batch * BATCH_DOCUMENTS + at));
                }
            }
        }
        bounds
    }
}

/// Returns the bound that has exactly `rank` smaller ones, if there are that many bounds.
fn nth_least(bounds: &[Ranked], rank: usize) -> Option<Ranked> {
    let (first, others) = bounds.split_at_checked(rank.checked_add(1)?)?;
    let mut least = BinaryHeap::from(first.to_vec());
    for bound in others {
        let mut greatest = least.peek_mut()?;
        if *bound < *greatest {
            *greatest = *bound;
        }
    }
    least.pop()
}

/// Prefetches the vector of the document that is two steps ahead. Reaching a vector takes several pointer
/// dereferences, so this function also prefetches what later calls will need.
#[inline(always)]
fn prefetch_vector<'d>(ahead: impl Fn(usize) -> Option<&'d Document>, field: usize) {
    ahead(6).inspect(|document| prefetch_all(*document));
    ahead(4).inspect(|document| prefetch_all(&document.values[field]));
    if let Some(Value::Vectors(vectors, _)) = ahead(2).map(|document| &document.values[field]) {
        vectors.first().inspect(|vector| vector.prefetch());
    }
}
