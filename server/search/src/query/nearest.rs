//! Finds the documents with the nearest vectors, as if it had computed all distances.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use holdfast_storage::types::prefetch::prefetch_all;

use super::{Evaluator, Probe};
use crate::document::{Document, Value};
use crate::schema::Kind;

/// A distance as [`ordered`] gives it, and the position of its document.
type Ranked = (u64, usize);

/// Bits that are in the same order as the numbers.
pub(crate) fn ordered(number: f64) -> u64 {
    // The sum turns -0 into 0.
    let bits = (number + 0.0).to_bits();
    if bits >> 63 == 0 { bits | 1 << 63 } else { !bits }
}

impl Evaluator<'_> {
    /// The `count` nearest of these documents, the nearest first. Equally near ones keep their order.
    pub fn nearest<'d>(self, documents: &[&'d Document], count: usize, probe: &Probe) -> Vec<&'d Document> {
        let (mut bounds, mut found) = (self.least_distances(documents, probe), BinaryHeap::new());
        while let Some(Reverse(least @ (_, at))) = bounds.pop()
            && (found.len() < count || found.peek() > Some(&least))
        {
            found.extend(self.distance(probe, documents[at]).map(|distance| (ordered(distance), at)));
            if found.len() > count {
                found.pop();
            }
        }
        found.into_sorted_vec().into_iter().map(|(_, at)| documents[at]).collect()
    }

    /// For each document with a vector, a distance that it has at least.
    fn least_distances(self, documents: &[&Document], probe: &Probe) -> BinaryHeap<Reverse<Ranked>> {
        /// A sketch is three pointers away. Each is followed so many documents before the next.
        const AHEAD: usize = 8;
        let Kind::Vector(space) = &self.schema.fields[probe.field].kind else { return BinaryHeap::new() };
        let (query, mut bounds) = (probe.vector.query_sketch(), Vec::with_capacity(documents.len()));
        let value = |at: usize| documents.get(at).map(|document| &document.values[probe.field]);
        for at in 0..documents.len() {
            documents.get(at + 3 * AHEAD).inspect(|it| prefetch_all(**it));
            value(at + 2 * AHEAD).inspect(|it| prefetch_all(*it));
            if let Some(Value::Vectors(_, sketches)) = value(at + AHEAD) {
                prefetch_all(&**sketches);
            }
            if let Some(Value::Vectors(vectors, sketches)) = value(at)
                && self.work.spend(vectors.len() + sketches.len() / 128)
            {
                let each = sketches.chunks(query.other_bytes()).map(|it| space.least_distance(&query, it));
                bounds.extend(each.reduce(f64::min).map(|least| Reverse((ordered(least), at))));
            }
        }
        bounds.into()
    }
}
