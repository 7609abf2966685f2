//! Replaces the postings of one version of a document by those of the next version.
//!
//! For a text of megabytes that takes seconds, and no search could run if the index were locked for so long.
//! So a large change is made in short steps. The document counts as *unlisted* meanwhile: searches ignore its
//! postings, and test the document itself.

use std::sync::Arc;

use smallvec::SmallVec;

use super::postings::Postings;
use crate::document::{Document, Value};
use crate::schema::{Flag, Schema};

/// One step changes the postings of this many bytes of a text, or of this many tags or numbers. That takes
/// about a millisecond at most.
const STEP_LENGTH: usize = if cfg!(test) { 3 } else { 2048 };

/// What a relisting changes in an index.
pub(crate) trait Listing {
    /// The postings of a field.
    fn postings(&mut self, field: usize) -> &mut Postings;
    /// Whether searches ignore the postings of this document.
    fn is_unlisted(&self, number: u32) -> bool;
    /// Lets searches ignore the postings of this document.
    fn unlist(&mut self, number: u32);
    /// Lets searches use the postings of this document again.
    fn list(&mut self, number: u32);
}

/// A change of one document's postings.
pub(crate) struct Relisting {
    number: u32,
    /// The version whose postings are removed.
    old: Option<Arc<Document>>,
    /// The version whose postings are added.
    new: Option<Arc<Document>>,
    /// The document exists, but gets no postings.
    stays_unlisted: bool,
}

/// The postings of one field that are to be removed or added.
struct FieldChange<'d> {
    field: usize,
    value: &'d Value,
    adds: bool,
}

impl Relisting {
    pub(super) fn new(number: u32, old: Option<Arc<Document>>, new: Option<Arc<Document>>) -> Self {
        Self { number, old, new, stays_unlisted: false }
    }

    /// The changes of all fields whose values differ. A field's old values are removed before its new ones
    /// are added, because the two may have words in common.
    fn changes(&self, schema: &Schema) -> SmallVec<FieldChange<'_>, 8> {
        let (old, new) = (self.old.as_deref(), self.new.as_deref());
        let mut changes = SmallVec::new();
        for (field, definition) in schema.fields.iter().enumerate() {
            let has_postings = !definition.has(Flag::NoIndex) || definition.has(Flag::IndexMissing);
            if has_postings && old.zip(new).is_none_or(|(old, new)| !old.has_same_values(new, field)) {
                changes.extend(old.map(|old| FieldChange { field, value: &old.values[field], adds: false }));
                changes.extend(new.map(|new| FieldChange { field, value: &new.values[field], adds: true }));
            }
        }
        changes
    }

    /// Makes the change now if its postings take at most `at_once_bytes_max`. Otherwise marks the document as
    /// unlisted, and returns the change for [`Self::run`].
    pub(super) fn begin(
        self,
        schema: &Schema,
        index: &mut impl Listing,
        at_once_bytes_max: usize,
    ) -> Option<Self> {
        let changes = self.changes(schema);
        if changes.iter().map(|change| Postings::bytes_max(change.value)).sum::<usize>() > at_once_bytes_max {
            drop(changes);
            index.unlist(self.number);
            return Some(self);
        }
        for &FieldChange { field, value, adds } in &changes {
            let whole = 0..Postings::length_of(value);
            index.postings(field).change(&schema.fields[field], self.number, value, whole, adds);
        }
        None
    }

    /// The most that the postings can grow, in bytes. For a text, that is twenty times its size.
    pub fn added_bytes(&self, schema: &Schema) -> usize {
        let changes = self.changes(schema);
        changes.iter().filter(|change| change.adds).map(|change| Postings::bytes_max(change.value)).sum()
    }

    /// The memory of both versions of the document, in bytes.
    pub fn document_bytes(&self) -> usize {
        self.old.iter().chain(&self.new).map(|document| document.memory_bytes()).sum()
    }

    /// Only removes the old postings, to save memory. Searches then find the same documents, but take longer.
    pub fn without_new_postings(self) -> Self {
        Self { stays_unlisted: self.new.is_some(), new: None, ..self }
    }

    /// Makes the change. For each step, `access` calls a function with the index, unless the index has been
    /// cleared since the change began.
    pub fn run<L: Listing>(self, schema: &Schema, mut access: impl FnMut(&mut dyn FnMut(&mut L))) {
        for &FieldChange { field, value, adds } in &self.changes(schema) {
            let length = Postings::length_of(value);
            for start in (0..length).step_by(STEP_LENGTH) {
                access(&mut |index| {
                    debug_assert!(index.is_unlisted(self.number), "the key was not put again");
                    let part = start..length.min(start + STEP_LENGTH);
                    index.postings(field).change(&schema.fields[field], self.number, value, part, adds);
                });
            }
        }
        if !self.stays_unlisted {
            access(&mut |index| index.list(self.number));
        }
    }
}
