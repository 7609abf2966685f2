//! Finds the documents with the nearest vectors. The result is the same as if all distances had been
//! computed.

use std::collections::BinaryHeap;

use holdfast_storage::types::prefetch::prefetch_all;

use super::{Evaluator, Probe};
use crate::document::{Document, Value};
use crate::schema::Kind;
use crate::vector::Vector;

/// A distance, converted to an integer by [`ordered`], and the position of its document in the list of
/// candidates.
type Ranked = (u64, usize);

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
        let mut ranked = bounds.clone();
        let likely = count.saturating_mul(2);
        let limit = (likely < ranked.len()).then(|| *ranked.select_nth_unstable(likely).1);
        let may_be_near =
            |found: &BinaryHeap<Ranked>, least| found.len() < count || found.peek() > Some(&least);
        for is_likely in [true, false] {
            ranked.clone_from(&bounds);
            ranked.retain(|least| {
                limit.is_none_or(|bound| *least < bound) == is_likely && may_be_near(&found, *least)
            });
            for (number, &(least, at)) in ranked.iter().enumerate() {
                let ahead = |steps: usize| Some(documents[ranked.get(number + steps)?.1]);
                if let Some(([vector, ..], _)) = fetch_ahead(ahead, probe.field, 2) {
                    vector.prefetch();
                }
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
        for (at, document) in documents.iter().enumerate() {
            let ahead = |steps: usize| documents.get(at + steps).copied();
            fetch_ahead(ahead, probe.field, 8).inspect(|(_, sketches)| prefetch_all(*sketches));
            if let Value::Vectors(vectors, sketches) = &document.values[probe.field]
                && self.work.spend(vectors.len() + sketches.len() / 128)
            {
                let each =
                    sketches.chunks(query.other_bytes()).map(|sketch| space.least_distance(&query, sketch));
                bounds.extend(each.reduce(f64::min).map(|least| (ordered(least), at)));
            }
        }
        bounds
    }
}

/// Returns the vectors and sketches of the document that is `steps` ahead. Reaching them takes two pointer
/// dereferences, so this function also prefetches what later calls will need.
#[inline(always)]
fn fetch_ahead<'d>(
    ahead: impl Fn(usize) -> Option<&'d Document>,
    field: usize,
    steps: usize,
) -> Option<(&'d [Vector], &'d [u8])> {
    ahead(3 * steps).inspect(|document| prefetch_all(*document));
    ahead(2 * steps).inspect(|document| prefetch_all(&document.values[field]));
    let Value::Vectors(vectors, sketches) = &ahead(steps)?.values[field] else { return None };
    Some((vectors, sketches))
}
