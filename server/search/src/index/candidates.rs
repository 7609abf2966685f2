//! Narrows down which documents can match a condition. Expiry is ignored here.
//!
//! The index is read in short steps, and may change between two steps. So the result is valid only for the
//! documents that have not changed in the meantime.

use std::ops::Bound::{self, Included};

use roaring::RoaringBitmap;

use super::Index;
use super::postings::{ENTRY_STEPS, Postings, cost_of};
use crate::query::{Condition, Pattern, Words, Work};
use crate::schema::{Flag, Schema};

/// Up to this many documents are tested one by one, instead of scanning a range of the index.
const FEW: u64 = if cfg!(test) { 4 } else { 256 };
/// A lower bound on the length of one degree of latitude, in metres.
const DEGREE_M: f64 = 110_000.0;

/// A set that contains all documents that meet a condition, and possibly some that do not.
#[derive(Default)]
pub(crate) struct Candidates<'c> {
    pub numbers: RoaringBitmap,
    /// The parts of the condition that must still be tested on each candidate. This is empty if all
    /// candidates meet the condition.
    pub unchecked: Vec<&'c Condition>,
}

/// Whether the condition should be evaluated first. That is the case if the index answers it with a few
/// lookups, or has to count the condition's documents anyway.
fn comes_first(condition: &Condition) -> bool {
    match condition {
        Condition::Any(parts) | Condition::All(parts) => {
            parts.iter().all(comes_first) || condition.has_text()
        }
        Condition::Tag(_, Pattern::Exact(_)) | Condition::Missing(_) => true,
        _ => condition.has_text(),
    }
}

/// Calls a function with the index while holding the index's lock. The function is not called if the index no
/// longer exists.
pub(crate) type Access<'a> = &'a dyn Fn(&mut dyn FnMut(&Index));

/// Finds the documents of an index that may meet a condition. The index must not have been empty when the
/// search started.
pub(crate) struct Finder<'f> {
    pub schema: &'f Schema,
    pub access: Access<'f>,
    pub work: &'f Work<'f>,
}

impl Finder<'_> {
    fn read<R: Default>(&self, mut read: impl FnMut(&Index) -> R) -> R {
        let mut result = R::default();
        (self.access)(&mut |index| result = read(index));
        result
    }

    pub fn candidates<'c>(&self, condition: &'c Condition) -> Candidates<'c> {
        let work = self.work;
        let every = || self.read(|index| index.all.clone());
        let exact = |numbers| Candidates { numbers, unchecked: Vec::new() };
        let inexact = |numbers| Candidates { numbers, unchecked: vec![condition] };
        let all = |are_exact| if are_exact { exact(every()) } else { inexact(every()) };
        let of = |inner| self.candidates(inner);
        if !work.spend(1) {
            return exact(RoaringBitmap::new());
        }
        let found = match condition {
            Condition::All(parts) => {
                let (first, later): (Vec<_>, Vec<_>) = parts.iter().partition(|part| comes_first(part));
                let mut found: Option<Candidates<'_>> = None;
                for (number, part) in first.iter().chain(&later).enumerate() {
                    let Some(so_far) = &mut found else {
                        found = Some(of(part));
                        continue;
                    };
                    if number >= first.len() && so_far.numbers.len() <= FEW {
                        so_far.unchecked.push(part);
                        continue;
                    }
                    let more = of(part);
                    so_far.numbers &= more.numbers;
                    so_far.unchecked.extend(more.unchecked);
                }
                found.unwrap_or_else(|| all(true))
            }
            Condition::Any(parts) => {
                parts.iter().map(of).fold(exact(RoaringBitmap::new()), |mut found, more| {
                    if !more.unchecked.is_empty() {
                        found.unchecked = vec![condition];
                    }
                    if more.numbers.len() < 64 {
                        found.numbers.extend(more.numbers);
                    } else if work.spend(cost_of(&found.numbers)) {
                        found.numbers |= more.numbers;
                    }
                    found
                })
            }
            Condition::Not(inner) => match of(inner) {
                Candidates { numbers, unchecked } if unchecked.is_empty() => exact(every() - numbers),
                _ => all(false),
            },
            Condition::Optional(inner) => {
                // An optional condition excludes no document. It is evaluated only to count the frequencies
                // of its words.
                of(inner);
                all(true)
            }
            Condition::Weighted(_, inner) => of(inner),
            Condition::Text { fields, words, frequency } => {
                let mut numbers = RoaringBitmap::new();
                for field in fields.iter().take_while(|_| work.spend(1)) {
                    let has_stems = !self.schema.fields[*field].has(Flag::NoStem);
                    self.find_words(*field, words, has_stems, &mut numbers);
                }
                frequency.set(numbers.len());
                if let Words::Phrase(_) = words { inexact(numbers) } else { exact(numbers) }
            }
            Condition::Tag(field, pattern) => {
                let mut numbers = RoaringBitmap::new();
                self.find_terms(*field, pattern, &mut numbers);
                exact(numbers)
            }
            Condition::Range(field, range) => exact(self.within(*field, *range)),
            Condition::Circle(field, center, radius_m) => {
                let [south, north] =
                    [-1.0, 1.0].map(|side| Included(center.latitude + side * radius_m / DEGREE_M));
                inexact(self.within(*field, (south, north)))
            }
            Condition::Near(..) => all(false),
            Condition::Missing(field) => exact(self.read(|index| index.fields[*field].missing.clone())),
        };
        work.spend(cost_of(&found.numbers));
        found
    }

    fn find_terms(&self, field: usize, pattern: &Pattern, found: &mut RoaringBitmap) {
        let mut last: Option<Box<[u8]>> = None;
        while let Some(term) =
            self.read(|index| index.fields[field].terms.find_some(pattern, last.as_deref(), found, self.work))
        {
            last = Some(term);
        }
    }

    fn within(&self, field: usize, range: (Bound<f64>, Bound<f64>)) -> RoaringBitmap {
        let mut numbers = Vec::new();
        let mut next = None;
        loop {
            let before = numbers.len();
            next = self.read(|index| index.fields[field].some_within(range, next, &mut numbers));
            if !self.work.spend(ENTRY_STEPS * (numbers.len() - before)) || next.is_none() {
                numbers.sort_unstable();
                return numbers.into_iter().collect();
            }
        }
    }

    fn find_words(&self, field: usize, words: &Words, has_stems: bool, found: &mut RoaringBitmap) {
        let work = self.work;
        match words {
            Words::One(pattern) => self.find_terms(field, pattern, found),
            Words::Stemmed { word, stem } => self.read(|index| {
                let Postings { terms, stems, .. } = &index.fields[field];
                terms.find(word.as_bytes(), found, work);
                [terms, stems]
                    .iter()
                    .filter(|_| has_stems)
                    .for_each(|postings| postings.find(stem.as_bytes(), found, work));
            }),
            Words::Phrase(phrase) => {
                let with_each = phrase.iter().take_while(|_| work.spend(1)).map(|word| {
                    let mut numbers = RoaringBitmap::new();
                    self.read(|index| index.fields[field].terms.find(word.as_bytes(), &mut numbers, work));
                    numbers
                });
                *found |= with_each.reduce(|all, more| all & more).unwrap_or_default();
            }
        }
    }
}
