//! Documents by number, in chunks. A search shares the chunks that it needs, and ranks without the index's
//! lock. A write copies a chunk that is shared.

use std::collections::BTreeMap;
use std::sync::Arc;

use holdfast_storage::types::prefetch::prefetch;
use roaring::RoaringBitmap;

use crate::document::Document;

/// A chunk has the numbers that differ only in so many of their lowest bits.
const CHUNK_BITS: u32 = 6;

/// In the order of the numbers.
type Chunk = Vec<(u32, Arc<Document>)>;

#[derive(Default)]
pub(crate) struct Table(BTreeMap<u32, Arc<Chunk>>);

/// Some chunks of a table in their order, which no later write changes.
pub(crate) struct Shared(Vec<(u32, Arc<Chunk>)>);

/// As a binary search, but most chunks have no gaps.
fn place_in(chunk: &Chunk, number: u32) -> Result<usize, usize> {
    let usual = number as usize % (1 << CHUNK_BITS);
    match chunk.get(usual) {
        Some((own, _)) if *own == number => Ok(usual),
        _ => chunk.binary_search_by_key(&number, |(own, _)| *own),
    }
}

fn document_in(chunk: &Chunk, number: u32) -> (u32, &Document) {
    (number, &chunk[place_in(chunk, number).expect("the document exists")].1)
}

impl Shared {
    /// As [`Table::documents`]. The numbers must ascend.
    pub fn documents(&self, numbers: impl Iterator<Item = u32>) -> impl Iterator<Item = (u32, &Document)> {
        let mut at = 0;
        numbers.map(move |number| {
            while self.0[at].0 < number >> CHUNK_BITS {
                at += 1;
            }
            document_in(&self.0[at].1, number)
        })
    }
}

impl Table {
    /// Returns the document that had this number.
    pub(super) fn replace(&mut self, number: u32, new: Option<Arc<Document>>) -> Option<Arc<Document>> {
        let chunk = Arc::make_mut(self.0.entry(number >> CHUNK_BITS).or_default());
        let old = match (place_in(chunk, number), new) {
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

    /// The chunks with at least the first `count` of these documents.
    pub fn share(&self, numbers: &RoaringBitmap, count: usize) -> Shared {
        let (mut chunks, mut numbers, mut rest) = (Vec::new(), numbers.iter(), self.0.range(..));
        // Each chunk has at least one of them.
        while let Some(number) = numbers.next().filter(|_| chunks.len() < count) {
            let high = number >> CHUNK_BITS;
            // A step through the tree costs less than a search in it.
            let near = rest.by_ref().take(4).find(|(own, _)| **own >= high);
            let (_, chunk) = near.unwrap_or_else(|| {
                rest = self.0.range(high..);
                rest.next().expect("the document exists")
            });
            chunks.push((high, chunk));
            numbers.advance_to((number | ((1 << CHUNK_BITS) - 1)).saturating_add(1));
        }
        // Counting a reference waits for its memory, so all of that is asked for first.
        chunks.iter().for_each(|(_, chunk)| prefetch(Arc::as_ptr(chunk)));
        Shared(chunks.into_iter().map(|(high, chunk)| (high, chunk.clone())).collect())
    }

    /// The documents with these numbers, which must exist.
    pub fn documents(&self, numbers: impl Iterator<Item = u32>) -> impl Iterator<Item = (u32, &Document)> {
        numbers.map(|number| document_in(&self.0[&(number >> CHUNK_BITS)], number))
    }
}
