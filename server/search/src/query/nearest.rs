//! Finds the documents with the nearest vectors, as if it had computed all distances.

use holdfast_storage::types::prefetch::prefetch_all;

use super::{Evaluator, Probe};
use crate::document::{Document, Value};
use crate::schema::Kind;

/// A distance, and the position of its document.
type Ranked = (f64, usize);

fn order(one: &Ranked, other: &Ranked) -> std::cmp::Ordering {
    one.0.total_cmp(&other.0).then(one.1.cmp(&other.1))
}

impl Evaluator<'_> {
    /// The `count` nearest of these documents, the nearest first. Equally near ones keep their order.
    pub fn nearest<'d>(self, documents: &[&'d Document], count: usize, probe: &Probe) -> Vec<&'d Document> {
        let (mut bounds, mut found, mut farthest) =
            (self.least_distances(documents, probe), Vec::new(), f64::INFINITY);
        let batch = count.saturating_mul(2);
        // The likeliest come first, and then rule out nearly all others.
        if batch < bounds.len() {
            bounds.select_nth_unstable_by(batch, |one, other| one.0.total_cmp(&other.0));
        }
        let keep_nearest = |found: &mut Vec<Ranked>| {
            found.sort_unstable_by(order);
            found.truncate(count);
            found.last().map_or(f64::NEG_INFINITY, |(distance, _)| *distance)
        };
        for (least, at) in bounds {
            if least <= farthest {
                found.extend(self.distance(probe, documents[at]).map(|distance| (distance, at)));
                if found.len() >= batch {
                    farthest = keep_nearest(&mut found);
                }
            }
        }
        keep_nearest(&mut found);
        found.into_iter().map(|(_, at)| documents[at]).collect()
    }

    /// For each document with a vector, a distance that it has at least.
    fn least_distances(self, documents: &[&Document], probe: &Probe) -> Vec<Ranked> {
        /// A sketch is three pointers away. Each is followed so many documents before the next.
        const AHEAD: usize = 8;
        let Kind::Vector(space) = &self.schema.fields[probe.field].kind else { return Vec::new() };
        let (sketch, mut bounds) = (probe.vector.query_sketch(), Vec::with_capacity(documents.len()));
        for (at, document) in documents.iter().enumerate() {
            documents.get(at + 3 * AHEAD).inspect(|it| prefetch_all(**it));
            documents.get(at + 2 * AHEAD).inspect(|it| prefetch_all(&it.values[probe.field]));
            if let Some(Value::Vectors(vectors)) = documents.get(at + AHEAD).map(|it| &it.values[probe.field])
            {
                vectors.first().inspect(|vector| vector.sketch.prefetch());
            }
            if let Value::Vectors(vectors) = document.value(probe.field, self.now_ms)
                && self.work.spend(vectors.len() * (1 + space.dimensions / 128))
            {
                let each = vectors.iter().map(|vector| space.least_distance(&sketch, &vector.sketch));
                bounds.extend(each.reduce(f64::min).map(|least| (least, at)));
            }
        }
        bounds
    }
}
