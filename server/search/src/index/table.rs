//! Documents by number, in chunks. A search shares the chunks that it needs, and ranks without the index's
//! lock. A write copies a chunk that is shared.

use std::collections::BTreeMap;
use std::sync::Arc;

use roaring::RoaringBitmap;

use crate::document::Document;

/// A chunk has the numbers that differ only in so many of their lowest bits.
const CHUNK_BITS: u32 = 6;

/// In the order of the numbers.
type Chunk = Vec<(u32, Arc<Document>)>;

#[derive(Default)]
pub(crate) struct Table(BTreeMap<u32, Arc<Chunk>>);

impl Table {
    /// Returns the document that had this number.
    pub(super) fn replace(&mut self, number: u32, new: Option<Arc<Document>>) -> Option<Arc<Document>> {
        let chunk = Arc::make_mut(self.0.entry(number >> CHUNK_BITS).or_default());
        let old = match (chunk.binary_search_by_key(&number, |(own, _)| *own), new) {
            (Ok(position), Some(new)) => Some(std::mem::replace(&mut chunk[position].1, new)),
            (Ok(position), None) => Some(chunk.remove(position).1),
            (Err(position), new) => {
                chunk.splice(position..position, new.map(|new| (number, new)));
                None
            }
        };
        if chunk.is_empty() {
            self.0.remove(&(number >> CHUNK_BITS));
        } else if chunk.len() < chunk.capacity() / 4 {
            chunk.shrink_to_fit();
        }
        old
    }

    /// A table with at least the first `count` of these documents, which no later write changes.
    pub fn share(&self, numbers: &RoaringBitmap, count: usize) -> Self {
        let (mut chunks, mut numbers) = (Vec::new(), numbers.iter());
        // Each chunk has at least one of them.
        while let Some(number) = numbers.next().filter(|_| chunks.len() < count) {
            chunks.push((number >> CHUNK_BITS, self.0[&(number >> CHUNK_BITS)].clone()));
            numbers.advance_to((number | ((1 << CHUNK_BITS) - 1)).saturating_add(1));
        }
        Self(chunks.into_iter().collect())
    }

    /// The documents with these numbers, which must exist.
    pub fn documents(&self, numbers: impl Iterator<Item = u32>) -> impl Iterator<Item = (u32, &Document)> {
        let mut last: Option<(u32, &Chunk)> = None;
        numbers.map(move |number| {
            let high = number >> CHUNK_BITS;
            let (_, chunk) =
                *last.insert(last.filter(|(own, _)| *own == high).unwrap_or_else(|| (high, &self.0[&high])));
            let position = chunk.binary_search_by_key(&number, |(own, _)| *own).expect("the document exists");
            (number, &*chunk[position].1)
        })
    }
}
