//! Maps each value of one field to the documents that contain that value.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{self, Excluded, Included, Unbounded};
use std::ops::Range;

use holdfast_storage::types::relocation::{Progress, Relocation};
use roaring::RoaringBitmap;
use smallvec::SmallVec;

use crate::document::{Term, Value, relocate_small_vec};
use crate::query::{Pattern, Work, ordered};
use crate::schema::{Field, Flag};

/// A search holds the index's lock for about this many steps of [`Work`] at a time. Writers wait meanwhile.
const STEPS_AT_ONCE: usize = if cfg!(test) { 8 } else { 10_000 };
/// The steps of work that are counted for each entry in a numeric range.
pub(super) const ENTRY_STEPS: usize = 4;

/// The maximum number of documents in [`Numbers::Few`].
const FEW_MAX: usize = if cfg!(test) { 4 } else { 64 };

/// The numbers of the documents that contain one term. Most terms are in only a few documents, and a bitmap
/// would need an allocation for each such term.
enum Numbers {
    /// A short list of document numbers, in ascending order.
    Few(SmallVec<u32, 4>),
    Many(Box<RoaringBitmap>),
}

/// Maps each word or tag to the documents that contain it.
#[derive(Default)]
pub(super) struct Terms {
    terms: BTreeMap<Term, Numbers>,
    bytes: usize,
}

#[derive(Default)]
pub(crate) struct Postings {
    /// The documents for each word of a text field, or for each tag of a tag field.
    pub(super) terms: Terms,
    /// The documents for each word stem. A stem is listed only if it differs from the word itself.
    pub(super) stems: Terms,
    /// Each numeric value or latitude, in the encoding of [`ordered`], with the number of its document.
    numbers: BTreeSet<(u64, u32)>,
    pub missing: RoaringBitmap,
    /// Number of pairs of a value and a document.
    pub entries: usize,
}

/// Counts of the distinct terms of a field.
pub(crate) struct Vocabulary {
    pub terms: usize,
    pub in_one_document: usize,
    pub in_two_documents: usize,
    /// The memory of all terms, in bytes.
    pub bytes: usize,
}

impl Terms {
    const TERM_BYTES: usize = 80;
    const BITMAP_BYTES: usize = 96;

    /// Adds or removes a document. Returns whether that has changed anything.
    fn change(&mut self, term: &[u8], number: u32, adds: bool) -> bool {
        let mut entry = match self.terms.entry(Term::from(term)) {
            Entry::Occupied(entry) => entry,
            Entry::Vacant(_) if !adds => return false,
            Entry::Vacant(entry) => {
                self.bytes += Self::TERM_BYTES + term.len();
                entry.insert_entry(Numbers::Few(SmallVec::new()))
            }
        };
        let numbers = entry.get_mut();
        let (is_changed, is_empty, bitmap_bytes) = match numbers {
            Numbers::Few(few) => {
                let place = few.binary_search(&number);
                match place {
                    Err(_) if adds && few.len() == FEW_MAX => {
                        *numbers = Numbers::Many(Box::new(few.iter().copied().chain([number]).collect()));
                        self.bytes += Self::BITMAP_BYTES;
                        return true;
                    }
                    Err(place) if adds => few.insert(place, number),
                    Ok(place) if !adds => _ = few.remove(place),
                    _ => {}
                }
                (place.is_err() == adds, few.is_empty(), 0)
            }
            Numbers::Many(many) => (
                if adds { many.insert(number) } else { many.remove(number) },
                many.is_empty(),
                Self::BITMAP_BYTES,
            ),
        };
        if is_empty {
            entry.remove();
            self.bytes -= Self::TERM_BYTES + term.len() + bitmap_bytes;
        }
        is_changed
    }

    fn relocate(&mut self, relocation: &mut Relocation) -> Progress {
        relocation.entries(&mut self.terms, |relocation, term, numbers| {
            relocate_small_vec(term, relocation);
            match numbers {
                Numbers::Few(few) => relocate_small_vec(few, relocation),
                Numbers::Many(many) => {
                    relocate_bitmap(many, relocation);
                    relocation.boxed(many);
                }
            }
        })
    }

    pub fn vocabulary(&self) -> Vocabulary {
        let in_documents = |count| {
            self.terms.values().filter(|it| matches!(it, Numbers::Few(few) if few.len() == count)).count()
        };
        Vocabulary {
            terms: self.terms.len(),
            in_one_document: in_documents(1),
            in_two_documents: in_documents(2),
            bytes: self.bytes,
        }
    }

    /// Adds the documents with this term to `found`.
    pub fn find(&self, term: &[u8], found: &mut RoaringBitmap, work: &Work<'_>) {
        if let Some(numbers) = self.terms.get(term).filter(|_| work.spend(20)) {
            numbers.add_to(found, work);
        }
    }

    /// Adds to `found` the documents of some of the matching terms, starting after the term `last`. Returns
    /// where to continue.
    pub fn find_some(
        &self,
        pattern: &Pattern,
        last: Option<&[u8]>,
        found: &mut RoaringBitmap,
        work: &Work<'_>,
    ) -> Option<Box<[u8]>> {
        let first: &[u8] = match pattern {
            Pattern::Exact(term) => {
                self.find(term, found, work);
                return None;
            }
            Pattern::Prefix(prefix) => prefix,
            Pattern::Suffix(_) | Pattern::Infix(_) | Pattern::Fuzzy(..) => &[],
        };
        let (terms, end) = (
            self.terms.range::<[u8], _>((last.map_or(Included(first), Excluded), Unbounded)),
            work.left().saturating_sub(STEPS_AT_ONCE),
        );
        for (term, numbers) in terms.take_while(|(term, _)| term.starts_with(first) && work.spend(2)) {
            if pattern.matches(term, work) {
                numbers.add_to(found, work);
            }
            if work.left() <= end {
                return Some(term[..].into());
            }
        }
        None
    }
}

impl Numbers {
    fn add_to(&self, found: &mut RoaringBitmap, work: &Work<'_>) {
        match self {
            Self::Few(few) if work.spend(4 * few.len()) => {
                few.iter().for_each(|number| _ = found.insert(*number))
            }
            // Computing a union iterates over both bitmaps, so both count towards the cost.
            Self::Many(many) if work.spend(cost_of(many) + cost_of(found)) => *found |= &**many,
            Self::Few(_) | Self::Many(_) => {}
        }
    }
}

/// Moves a bitmap to newly allocated memory. A bitmap can only be cloned as a whole, so one that is too large
/// for a step stays where it is.
pub(super) fn relocate_bitmap(bitmap: &mut RoaringBitmap, relocation: &mut Relocation) {
    const CONTAINER_BYTES_MAX: usize = 8 << 10;
    /// Allocating a container takes about as long as copying this many bytes.
    const ALLOCATION_BYTES: usize = 256;
    let containers = bitmap.statistics().n_containers as usize;
    let bytes = (2 * bitmap.len() as usize).min(containers * CONTAINER_BYTES_MAX);
    relocation.cloned(bitmap, bytes + (containers + 1) * ALLOCATION_BYTES);
}

/// The cost of iterating over a bitmap, in steps of [`Work`].
pub(super) fn cost_of(bitmap: &RoaringBitmap) -> usize {
    // A container of a roaring bitmap has either two bytes for each number in it, or one bit for each number
    // that it could contain.
    let span = bitmap.max().zip(bitmap.min()).map_or(0, |(last, first)| u64::from(last - first));
    1 + ((2 * bitmap.len()).min(span / 8) / 32 + bitmap.len().min(span >> 16)) as usize
}

impl Postings {
    /// About how many bytes the postings grow by if they contain none of these values yet.
    pub fn bytes_max(value: &Value) -> usize {
        /// A long text cannot consist of distinct words that are shorter than this on average.
        const WORD_BYTES: usize = 5;
        const ENTRY_BYTES: usize = 26;
        match value {
            Value::Missing | Value::Vectors(..) => 0,
            Value::Tags(tags) => tags.len() * (Terms::TERM_BYTES + ENTRY_BYTES),
            Value::Text(text) => text.bytes() / WORD_BYTES * (Terms::TERM_BYTES + ENTRY_BYTES),
            Value::Numbers(numbers) => numbers.len() * ENTRY_BYTES,
            Value::Places(places) => places.len() * ENTRY_BYTES,
        }
    }

    /// The length of a value for [`Self::change`]: the bytes of a text, or the items of a list.
    pub fn length_of(value: &Value) -> usize {
        match value {
            Value::Missing => 1,
            Value::Tags(tags) => tags.len(),
            Value::Text(text) => text.bytes(),
            Value::Numbers(numbers) => numbers.len(),
            Value::Places(places) => places.len(),
            Value::Vectors(..) => 0,
        }
    }

    /// Adds or removes the values of one document that lie in `part`, which is a range within
    /// [`Self::length_of`].
    pub fn change(&mut self, field: &Field, number: u32, value: &Value, part: Range<usize>, adds: bool) {
        let mut of_number = |value: f64| {
            if adds {
                self.numbers.insert((ordered(value), number))
            } else {
                self.numbers.remove(&(ordered(value), number))
            }
        };
        let changed = match value {
            Value::Missing if !field.has(Flag::IndexMissing) => 0,
            Value::Missing => {
                usize::from(if adds { self.missing.insert(number) } else { self.missing.remove(number) })
            }
            Value::Tags(tags) => tags[part].iter().filter(|tag| self.terms.change(tag, number, adds)).count(),
            Value::Text(text) => (text.words_within(part))
                .map(|(word, stem)| {
                    usize::from(self.terms.change(word.as_bytes(), number, adds))
                        + usize::from(stem != word && self.stems.change(stem.as_bytes(), number, adds))
                })
                .sum(),
            Value::Numbers(numbers) => numbers[part].iter().filter(|value| of_number(**value)).count(),
            Value::Places(places) => places[part].iter().filter(|place| of_number(place.latitude)).count(),
            Value::Vectors(..) => 0,
        };
        self.entries = if adds { self.entries + changed } else { self.entries - changed };
    }

    /// Adds some of the documents whose numeric value or latitude is in this range, starting at the entry
    /// `next`. Returns where to continue.
    pub fn some_within(
        &self,
        (from, to): (Bound<f64>, Bound<f64>),
        next: Option<(u64, u32)>,
        found: &mut Vec<u32>,
    ) -> Option<(u64, u32)> {
        let bits = |bound, if_excluded, if_unbounded| match bound {
            Included(number) => ordered(number),
            Excluded(number) => ordered(number).saturating_add_signed(if_excluded),
            Unbounded => if_unbounded,
        };
        let from = bits(from, 1, 0);
        let to = bits(to, -1, u64::MAX);
        let mut entries = self.numbers.range(next.unwrap_or((from, 0))..).take_while(|(bits, _)| *bits <= to);
        found.extend(entries.by_ref().take(STEPS_AT_ONCE / ENTRY_STEPS).map(|(_, number)| *number));
        entries.next().copied()
    }

    /// Moves the postings to newly allocated memory.
    pub fn relocate(&mut self, relocation: &mut Relocation) -> Progress {
        relocation.in_turn(
            self,
            &[
                |it, postings| postings.terms.relocate(it),
                |it, postings| postings.stems.relocate(it),
                |it, postings| it.members(&mut postings.numbers),
            ],
        )?;
        relocate_bitmap(&mut self.missing, relocation);
        Ok(())
    }

    pub fn terms(&self) -> usize {
        self.terms.terms.len()
    }

    pub fn memory_bytes(&self) -> usize {
        // The nodes of a tree are about two thirds full.
        self.terms.bytes + self.stems.bytes + 4 * self.entries + 22 * self.numbers.len()
    }
}
