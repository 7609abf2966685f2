//! The data of one index. Each document has a number. The index maps each number to its document, and each
//! value of a field to the numbers of the documents that contain the value.

/// Maps document numbers to documents.
mod table;
/// Maps each value of a field to the documents that contain it.
mod postings;
/// Narrows down which documents can meet a condition.
mod candidates;
/// Updates the postings of a large document in short steps.
mod relisting;

use std::collections::BTreeSet;
use std::hash::BuildHasher as _;
use std::sync::{Arc, Weak};

use foldhash::HashMap;
use foldhash::fast::FixedState;
use holdfast_storage::platform::locks::Mutex;
use holdfast_storage::types::relocation::{Progress, Relocation};
use roaring::RoaringBitmap;

use crate::document::Document;
use crate::query::Statistics;
use crate::schema::Schema;
pub(crate) use candidates::{Candidates, Finder};
pub(crate) use postings::Vocabulary;
use postings::{Postings, relocate_bitmap};
use relisting::Listing;
pub(crate) use relisting::Relisting;
pub(crate) use table::{Shared, Table};

/// The keys are spread over this many hash tables, so that no single table takes long to resize.
const KEY_TABLES: usize = 256;

/// The contents of an index. Documents are numbered in the order in which their keys came in.
#[derive(Default)]
pub(crate) struct Index {
    pub table: Table,
    numbers: Vec<HashMap<Arc<[u8]>, u32>>,
    pub next_number: u32,
    all: RoaringBitmap,
    /// The documents for which `fields` cannot be trusted, because a [`Relisting`] is under way, or has left
    /// the document out for lack of memory. Every search tests these documents one by one. A deleted document
    /// stays in this set until its relisting has ended.
    unlisted: RoaringBitmap,
    /// Pairs of a document's [`Document::due_ms`] and the document's number, earliest time first.
    expiries: BTreeSet<(u64, u32)>,
    fields: Vec<Postings>,
    words: usize,
    document_bytes: usize,
    /// For each search that is looking for candidates, the documents that have changed since that search
    /// began.
    watches: Mutex<Vec<Weak<Watch>>>,
}

/// See [`Index::watch`].
pub(crate) type Watch = Mutex<RoaringBitmap>;

fn key_table(key: &[u8]) -> usize {
    FixedState::default().hash_one(key) as usize % KEY_TABLES
}

impl Listing for Index {
    fn postings(&mut self, field: usize) -> &mut Postings {
        &mut self.fields[field]
    }

    fn is_unlisted(&self, number: u32) -> bool {
        self.unlisted.contains(number)
    }

    fn unlist(&mut self, number: u32) {
        self.unlisted.insert(number);
    }

    fn list(&mut self, number: u32) {
        self.unlisted.remove(number);
        // A running search may have read the postings while they were incomplete.
        self.note_change(number);
    }
}

impl Index {
    /// Whether the document numbers are used up, so that the index has to be rebuilt.
    pub fn is_exhausted(&self) -> bool {
        self.next_number == u32::MAX
    }

    /// Gathers the numbers of the documents that change from now on.
    pub fn watch(&self) -> Arc<Watch> {
        let (watch, mut watches) = (Arc::default(), self.watches.lock());
        watches.retain(|watch| watch.strong_count() > 0);
        watches.push(Arc::downgrade(&watch));
        watch
    }

    /// Corrects a set of candidates for the changes that were made to the index since `watch` began. Returns
    /// the candidates that must be tested again against the whole condition: those that have changed, those
    /// whose key or one of whose fields has expired, and those that are not listed in the postings.
    pub fn settle(&self, candidates: &mut RoaringBitmap, watch: &Watch, now_ms: u64) -> RoaringBitmap {
        let changed = std::mem::take(&mut *watch.lock()) | &self.unlisted;
        *candidates -= &changed;
        debug_assert!(candidates.is_subset(&self.all), "the watch has noted every deletion");
        let doubtful = (changed & &self.all) | self.due(now_ms);
        *candidates |= &doubtful;
        doubtful
    }

    /// The document that the index holds for `key`.
    pub fn get(&self, key: &[u8]) -> Option<Arc<Document>> {
        self.table.get(*self.numbers.get(key_table(key))?.get(key)?).cloned()
    }

    /// As [`Self::put_within`], with unlimited memory.
    #[cfg(test)]
    pub fn put(&mut self, schema: &Schema, key: &[u8], new: Option<Document>) {
        self.put_within(schema, key, new, usize::MAX);
    }

    /// Like [`Self::begin_put`] together with its relisting, for an index that no other thread uses. The
    /// document stays unlisted if its postings might grow by more than `posting_bytes_max`.
    pub fn put_within(
        &mut self,
        schema: &Schema,
        key: &[u8],
        new: Option<Document>,
        posting_bytes_max: usize,
    ) {
        if let Some(relisting) = self.begin_put(schema, key, new, posting_bytes_max) {
            let fits = relisting.added_bytes(schema) <= posting_bytes_max;
            let relisting = if fits { relisting } else { relisting.without_new_postings() };
            relisting.run(schema, |change| change(self));
        }
    }

    /// Replaces the document that the index holds for `key`. Searches see the new document at once.
    ///
    /// If the postings to remove and to add might take more than `at_once_bytes_max`, they are left to the
    /// returned relisting. The caller must run it before the same key is put again.
    #[must_use]
    pub fn begin_put(
        &mut self,
        schema: &Schema,
        key: &[u8],
        mut new: Option<Document>,
        at_once_bytes_max: usize,
    ) -> Option<Relisting> {
        self.numbers.resize_with(KEY_TABLES, HashMap::default);
        self.fields.resize_with(schema.fields.len(), Postings::default);
        let numbers = &mut self.numbers[key_table(key)];
        let number = match (numbers.get_key_value(key), &mut new) {
            (Some((known, number)), new) => {
                new.iter_mut().for_each(|new| new.key = known.clone());
                *number
            }
            (None, Some(new)) if self.next_number < u32::MAX => {
                numbers.insert(new.key.clone(), self.next_number);
                self.next_number += 1;
                self.next_number - 1
            }
            (None, _) => return None,
        };
        if new.is_none() && numbers.remove(key).is_some() && numbers.len() < numbers.capacity() / 8 {
            numbers.shrink_to_fit();
        }
        self.note_change(number);
        new.iter_mut().for_each(|new| new.number = number);
        let new = new.map(Arc::new);
        let old = self.table.replace(number, new.clone());
        if let Some(old) = &old {
            old.mark_replaced();
            old.due_ms().inspect(|at_ms| _ = self.expiries.remove(&(*at_ms, number)));
            self.words -= old.words;
            self.document_bytes -= old.memory_bytes();
        }
        if let Some(new) = &new {
            self.all.extend(old.is_none().then_some(number));
            self.expiries.extend(new.due_ms().map(|at_ms| (at_ms, number)));
            self.words += new.words;
            self.document_bytes += new.memory_bytes();
        } else {
            self.all.remove(number);
        }
        let was_unlisted = self.unlisted.remove(number);
        Relisting::new(number, old.filter(|_| !was_unlisted), new).begin(schema, self, at_once_bytes_max)
    }

    /// Tells the running searches that their candidates may be wrong about this document.
    fn note_change(&mut self, number: u32) {
        self.watches
            .get_mut()
            .retain(|watch| watch.upgrade().map(|changed| changed.lock().insert(number)).is_some());
    }

    /// The documents that have expired, or that have an expired field.
    pub fn due(&self, now_ms: u64) -> RoaringBitmap {
        self.expiries.range(..=(now_ms, u32::MAX)).map(|(_, number)| *number).collect()
    }

    /// Moves the documents, the postings and the tables to newly allocated memory.
    pub fn relocate(&mut self, relocation: &mut Relocation) -> Progress {
        relocation.in_turn(
            self,
            &[
                Self::relocate_documents,
                |it, index| {
                    it.each(&mut index.numbers, |it, numbers| {
                        // Cloning a key touches its memory to count the reference, which costs about as
                        // much as copying a cache line.
                        it.cloned(numbers, numbers.capacity() * 64);
                    })
                },
                |it, index| it.members(&mut index.expiries),
                |it, index| it.each_nested(&mut index.fields, |it, postings| postings.relocate(it)),
            ],
        )?;
        relocate_bitmap(&mut self.all, relocation);
        relocate_bitmap(&mut self.unlisted, relocation);
        relocation.vec(&mut self.numbers);
        relocation.vec(&mut self.fields);
        Ok(())
    }

    fn relocate_documents(relocation: &mut Relocation, index: &mut Self) -> Progress {
        index.table.relocate(relocation, |relocation, document| {
            document.relocate(relocation)?;
            // The document shares its key with `numbers`, and must continue to share it.
            let numbers = &mut index.numbers[key_table(&document.key)];
            numbers.remove(&document.key);
            relocation.shared_bytes(&mut document.key);
            numbers.insert(document.key.clone(), document.number);
            Ok(())
        })
    }

    pub fn statistics(&self) -> Statistics {
        Statistics { documents: self.all.len(), words: self.words }
    }

    /// Returns the number of distinct words and tags in the index, and the number of pairs of a value and a
    /// document.
    pub fn terms_and_entries(&self) -> (usize, usize) {
        (
            self.fields.iter().map(Postings::terms).sum(),
            self.fields.iter().map(|postings| postings.entries).sum(),
        )
    }

    /// About how many bytes of memory the documents take, and how many bytes the rest of the index takes.
    pub fn memory_parts(&self) -> [usize; 2] {
        [self.document_bytes, self.fields.iter().map(Postings::memory_bytes).sum()]
    }

    /// The vocabulary of each field's words or tags, and of each field's stems.
    pub fn vocabularies(&self) -> impl Iterator<Item = Vocabulary> {
        self.fields.iter().flat_map(|postings| [postings.terms.vocabulary(), postings.stems.vocabulary()])
    }

    pub fn memory_bytes(&self) -> usize {
        self.memory_parts().iter().sum()
    }
}
