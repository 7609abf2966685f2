//! Stores documents by number. Documents are grouped into chunks, and chunks into pages. A search keeps
//! shared references to the pages that it needs, so it can rank documents without the index's lock. A write
//! copies a page and a chunk if they are shared (copy on write).

use std::collections::BTreeMap;
use std::sync::Arc;

use holdfast_storage::types::relocation::{Progress, Relocation};
use roaring::RoaringBitmap;

use crate::document::Document;

/// A chunk holds the documents whose numbers differ only in this many of their lowest bits.
const CHUNK_BITS: u32 = if cfg!(test) { 2 } else { 6 };
const PAGE_BITS: u32 = 2 * CHUNK_BITS;

/// Items with their numbers, sorted by number.
type Chunk<T> = Vec<(u32, Arc<T>)>;
/// A page groups chunks in the same way as a chunk groups documents. A chunk's number is the number of any of
/// its documents, shifted right by [`CHUNK_BITS`] bits.
type Page = Chunk<Chunk<Document>>;

#[derive(Default)]
pub(crate) struct Table(BTreeMap<u32, Arc<Page>>);

/// A snapshot of some pages of a table, in order. Later writes do not change it.
pub(crate) struct Shared(Vec<(u32, Arc<Page>)>);

/// Finds `number` in the chunk, with the same result as a binary search. It first tries the position that the
/// number has if the chunk has no gaps, which is usually the case.
fn place_in<T>(chunk: &Chunk<T>, number: u32) -> Result<usize, usize> {
    let usual = number as usize % (1 << CHUNK_BITS);
    match chunk.get(usual) {
        Some((own, _)) if *own == number => Ok(usual),
        _ => chunk.binary_search_by_key(&number, |(own, _)| *own),
    }
}

fn item_in<T>(chunk: &Chunk<T>, number: u32) -> &T {
    &chunk[place_in(chunk, number).expect("the document exists")].1
}

fn remove_from<T>(chunk: &mut Chunk<T>, position: usize) -> Arc<T> {
    let (_, old) = chunk.remove(position);
    if chunk.len() < chunk.capacity() / 4 {
        chunk.shrink_to_fit();
    }
    old
}

fn relocate_chunk<T: Default>(
    chunk: &mut Chunk<T>,
    relocation: &mut Relocation,
    mut visit: impl FnMut(&mut Relocation, &mut T) -> Progress,
) -> Progress {
    relocation.each_nested(chunk, |relocation, (_, item)| relocation.unshared(item, &mut visit))?;
    relocation.vec(chunk);
    Ok(())
}

impl Shared {
    fn chunks(&self, numbers: impl Iterator<Item = u32>) -> impl Iterator<Item = (u32, &Chunk<Document>)> {
        let mut at = 0;
        numbers.map(move |number| {
            while self.0[at].0 < number >> PAGE_BITS {
                at += 1;
            }
            (number, item_in(&self.0[at].1, number >> CHUNK_BITS))
        })
    }

    /// As [`Table::documents`]. The numbers must ascend.
    pub fn documents(&self, numbers: impl Iterator<Item = u32>) -> impl Iterator<Item = (u32, &Document)> {
        self.chunks(numbers).map(|(number, chunk)| (number, item_in(chunk, number)))
    }

    /// Returns the documents with these numbers. It uses two short loops instead of one, so that the cache
    /// misses overlap.
    pub fn all_documents(&self, numbers: &RoaringBitmap) -> Vec<&Document> {
        // Decoding a bitmap in bulk is faster than iterating over it.
        let mut decoded = vec![0; numbers.len() as usize];
        let chunks = Vec::from_iter(self.chunks(numbers.iter().next_many(&mut decoded).iter().copied()));
        chunks.into_iter().map(|(number, chunk)| item_in(chunk, number)).collect()
    }
}

impl Table {
    /// Stores `new` under this number, or removes the document if `new` is `None`. Returns the previous
    /// document.
    pub(super) fn replace(&mut self, number: u32, new: Option<Arc<Document>>) -> Option<Arc<Document>> {
        let page = Arc::make_mut(self.0.entry(number >> PAGE_BITS).or_default());
        let at = place_in(page, number >> CHUNK_BITS).unwrap_or_else(|at| {
            page.insert(at, (number >> CHUNK_BITS, Arc::default()));
            at
        });
        let chunk = Arc::make_mut(&mut page[at].1);
        let old = match (place_in(chunk, number), new) {
            (Ok(position), Some(new)) => Some(std::mem::replace(&mut chunk[position].1, new)),
            (Ok(position), None) => Some(remove_from(chunk, position)),
            (Err(position), new) => {
                chunk.splice(position..position, new.map(|new| (number, new)));
                None
            }
        };
        if chunk.is_empty() {
            remove_from(page, at);
        }
        if page.is_empty() {
            self.0.remove(&(number >> PAGE_BITS));
        }
        old
    }

    pub(super) fn get(&self, number: u32) -> Option<&Arc<Document>> {
        let page = self.0.get(&(number >> PAGE_BITS))?;
        let chunk = &page[place_in(page, number >> CHUNK_BITS).ok()?].1;
        Some(&chunk[place_in(chunk, number).ok()?].1)
    }

    /// Moves what the documents own with `visit`, and the table, to newly allocated memory. Whatever a search
    /// or a write is using stays where it is, so they still see when their documents are marked as replaced.
    pub(super) fn relocate(
        &mut self,
        relocation: &mut Relocation,
        visit: impl FnMut(&mut Relocation, &mut Document) -> Progress,
    ) -> Progress {
        relocation.in_turn(
            &mut (&mut self.0, visit),
            &[
                |it, (pages, visit)| {
                    it.values(pages, |it, page| {
                        it.unshared(page, |it, page| {
                            relocate_chunk(page, it, |it, chunk| relocate_chunk(chunk, it, &mut *visit))
                        })
                    })
                },
                |it, (pages, _)| it.entries(pages, |_, _, _| {}),
            ],
        )
    }

    /// Returns a snapshot of the pages that contain at least the first `count` of these documents.
    pub fn share(&self, numbers: &RoaringBitmap, count: usize) -> Shared {
        let mut pages = Vec::new();
        let mut numbers = numbers.iter();
        // Each page contains at least one of the documents, so `count` pages are enough.
        while let Some(number) = numbers.next().filter(|_| pages.len() < count) {
            pages.push((number >> PAGE_BITS, self.0[&(number >> PAGE_BITS)].clone()));
            numbers.advance_to((number | ((1 << PAGE_BITS) - 1)).saturating_add(1));
        }
        Shared(pages)
    }

    /// The documents with these numbers, which must exist.
    pub fn documents(&self, numbers: impl Iterator<Item = u32>) -> impl Iterator<Item = (u32, &Document)> {
        let chunk = |number: u32| item_in(&self.0[&(number >> PAGE_BITS)], number >> CHUNK_BITS);
        numbers.map(move |number| (number, item_in(chunk(number), number)))
    }
}
