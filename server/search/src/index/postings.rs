//! The documents with each value of one field.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{self, Excluded, Included, Unbounded};

use roaring::RoaringBitmap;

use crate::document::Value;
use crate::query::{Pattern, Work};
use crate::schema::{Field, Flag};

/// Most terms are in one document only.
enum Numbers {
    One(u32),
    Many(Box<RoaringBitmap>),
}

/// The documents with each word or tag.
#[derive(Default)]
pub(super) struct Terms {
    terms: BTreeMap<Box<[u8]>, Numbers>,
    bytes: usize,
}

#[derive(Default)]
pub(super) struct Postings {
    /// Words, or tags.
    pub terms: Terms,
    /// The stems that differ from their words.
    pub stems: Terms,
    /// Each number or latitude as [`ordered`] gives it, with its document.
    numbers: BTreeSet<(u64, u32)>,
    pub missing: RoaringBitmap,
    /// Number of pairs of a value and a document.
    pub entries: usize,
}

/// Bits that are in the same order as the numbers.
fn ordered(number: f64) -> u64 {
    // The sum turns -0 into 0.
    let bits = (number + 0.0).to_bits();
    if bits >> 63 == 0 { bits | 1 << 63 } else { !bits }
}

impl Terms {
    const TERM_BYTES: usize = 64;
    const BITMAP_BYTES: usize = 96;

    /// Adds or removes a document. Returns whether that has changed anything.
    fn change(&mut self, term: &[u8], number: u32, adds: bool) -> bool {
        let Some(numbers) = self.terms.get_mut(term) else {
            if adds {
                self.terms.insert(term.into(), Numbers::One(number));
                self.bytes += Self::TERM_BYTES + term.len();
            }
            return adds;
        };
        match numbers {
            Numbers::One(own) if (*own == number) == adds => return false,
            Numbers::One(own) if adds => {
                *numbers = Numbers::Many(Box::new([*own, number].into()));
                self.bytes += Self::BITMAP_BYTES;
            }
            Numbers::One(_) => {
                self.terms.remove(term);
                self.bytes -= Self::TERM_BYTES + term.len();
            }
            Numbers::Many(many) if adds => return many.insert(number),
            Numbers::Many(many) => {
                if !many.remove(number) {
                    return false;
                }
                if let Some(only) = many.min().filter(|least| many.max() == Some(*least)) {
                    *numbers = Numbers::One(only);
                    self.bytes -= Self::BITMAP_BYTES;
                }
            }
        }
        true
    }

    /// Adds the documents with this term to `found`.
    pub fn find(&self, term: &[u8], found: &mut RoaringBitmap, work: &Work) {
        if let Some(numbers) = self.terms.get(term).filter(|_| work.spend(20)) {
            numbers.add_to(found, work);
        }
    }

    /// The same for all terms that match.
    pub fn find_all(&self, pattern: &Pattern, found: &mut RoaringBitmap, work: &Work) {
        let first: &[u8] = match pattern {
            Pattern::Exact(term) => return self.find(term, found, work),
            Pattern::Prefix(prefix) => prefix,
            Pattern::Suffix(_) | Pattern::Infix(_) | Pattern::Fuzzy(..) => &[],
        };
        let terms = self.terms.range::<[u8], _>((Included(first), Unbounded));
        for (term, numbers) in terms.take_while(|(term, _)| term.starts_with(first) && work.spend(2)) {
            if pattern.matches(term, work) {
                numbers.add_to(found, work);
            }
        }
    }
}

impl Numbers {
    fn add_to(&self, found: &mut RoaringBitmap, work: &Work) {
        match self {
            Self::One(number) if work.spend(4) => _ = found.insert(*number),
            // A union walks both sides.
            Self::Many(many) if many.len() < 64 && work.spend(4 * many.len() as usize) => {
                found.extend(&**many)
            }
            Self::Many(many) if work.spend(cost_of(many) + cost_of(found)) => *found |= &**many,
            Self::One(_) | Self::Many(_) => {}
        }
    }
}

/// The steps of [`Work`] for a walk through a bitmap.
pub(super) fn cost_of(bitmap: &RoaringBitmap) -> usize {
    // A container has two bytes for each number, or a bit for each that it could have.
    let span = bitmap.max().zip(bitmap.min()).map_or(0, |(last, first)| u64::from(last - first));
    1 + ((2 * bitmap.len()).min(span / 8) / 32 + bitmap.len().min(span >> 16)) as usize
}

impl Postings {
    /// Adds or removes the values of one document.
    pub fn change(&mut self, field: &Field, number: u32, value: &Value, adds: bool) {
        let mut of_number = |value: f64| match adds {
            true => self.numbers.insert((ordered(value), number)),
            false => self.numbers.remove(&(ordered(value), number)),
        };
        let changed = match value {
            Value::Missing if !field.has(Flag::IndexMissing) => 0,
            Value::Missing => {
                usize::from(if adds { self.missing.insert(number) } else { self.missing.remove(number) })
            }
            Value::Tags(tags) => tags.iter().filter(|tag| self.terms.change(tag, number, adds)).count(),
            Value::Text(text) => (text.words())
                .map(|(word, stem)| {
                    usize::from(self.terms.change(word.as_bytes(), number, adds))
                        + usize::from(stem != word && self.stems.change(stem.as_bytes(), number, adds))
                })
                .sum(),
            Value::Numbers(numbers) => numbers.iter().filter(|value| of_number(**value)).count(),
            Value::Places(places) => places.iter().filter(|place| of_number(place.latitude)).count(),
            Value::Vectors(_) => 0,
        };
        self.entries = if adds { self.entries + changed } else { self.entries - changed };
    }

    /// The documents with a number, or a latitude, in this range.
    pub fn within(&self, (from, to): (Bound<f64>, Bound<f64>), work: &Work) -> RoaringBitmap {
        let bits = |bound, if_excluded, if_unbounded| match bound {
            Included(number) => ordered(number),
            Excluded(number) => ordered(number).saturating_add_signed(if_excluded),
            Unbounded => if_unbounded,
        };
        let (from, to) = (bits(from, 1, 0), bits(to, -1, u64::MAX));
        let entries = self.numbers.range((from, 0)..).take_while(|(bits, _)| *bits <= to && work.spend(4));
        let mut numbers = Vec::from_iter(entries.map(|(_, number)| *number));
        numbers.sort_unstable();
        numbers.into_iter().collect()
    }

    pub fn terms(&self) -> usize {
        self.terms.terms.len()
    }

    pub fn memory_bytes(&self) -> usize {
        // The nodes of a tree are about two thirds full.
        self.terms.bytes + self.stems.bytes + 4 * self.entries + 22 * self.numbers.len()
    }
}
