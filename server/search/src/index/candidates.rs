//! Narrows down which documents can meet a condition. Expiry is ignored here.

use std::ops::Bound::Included;

use roaring::RoaringBitmap;

use super::Index;
use super::postings::{Postings, cost_of};
use crate::query::{Condition, Pattern, Words, Work};
use crate::schema::{Flag, Schema};

/// So few documents are tested one by one, instead of walking through a range of the index.
const FEW: u64 = if cfg!(test) { 4 } else { 256 };
/// A degree of latitude is at least this long.
const DEGREE_M: f64 = 110_000.0;

/// All documents that meet a condition, and maybe others.
pub(crate) struct Candidates {
    pub numbers: RoaringBitmap,
    /// There are no others.
    pub are_exact: bool,
}

/// Whether the index answers the condition with a few lookups, or has to count its documents anyway.
fn comes_first(condition: &Condition) -> bool {
    match condition {
        Condition::Any(parts) | Condition::All(parts) => {
            parts.iter().all(comes_first) || condition.has_text()
        }
        Condition::Tag(_, Pattern::Exact(_)) | Condition::Missing(_) => true,
        _ => condition.has_text(),
    }
}

impl Index {
    pub fn candidates(&self, schema: &Schema, condition: &Condition, work: &Work) -> Candidates {
        let exact = |numbers| Candidates { numbers, are_exact: true };
        let all = |are_exact| Candidates { numbers: self.all.clone(), are_exact };
        let of = |inner| self.candidates(schema, inner, work);
        if self.all.is_empty() || !work.spend(1) {
            return exact(RoaringBitmap::new());
        }
        let found = match condition {
            Condition::All(parts) => {
                let (first, later): (Vec<_>, Vec<_>) = parts.iter().partition(|part| comes_first(part));
                let mut found: Option<Candidates> = None;
                for (number, part) in first.iter().chain(&later).enumerate() {
                    let Some(so_far) = &mut found else {
                        found = Some(of(part));
                        continue;
                    };
                    if number >= first.len() && so_far.numbers.len() <= FEW {
                        so_far.are_exact = false;
                        break;
                    }
                    let more = of(part);
                    so_far.numbers &= more.numbers;
                    so_far.are_exact &= more.are_exact;
                }
                found.unwrap_or_else(|| all(true))
            }
            Condition::Any(parts) => {
                parts.iter().map(of).fold(exact(RoaringBitmap::new()), |mut found, more| {
                    found.are_exact &= more.are_exact;
                    if more.numbers.len() < 64 {
                        found.numbers.extend(more.numbers);
                    } else if work.spend(cost_of(&found.numbers)) {
                        found.numbers |= more.numbers;
                    }
                    found
                })
            }
            Condition::Not(inner) => match of(inner) {
                Candidates { numbers, are_exact: true } => exact(&self.all - numbers),
                _ => all(false),
            },
            Condition::Optional(inner) => {
                // Only for the frequencies of its words.
                of(inner);
                all(true)
            }
            Condition::Weighted(_, inner) => of(inner),
            Condition::Text { fields, words, frequency } => {
                let mut numbers = RoaringBitmap::new();
                for field in fields.iter().take_while(|_| work.spend(1)) {
                    let has_stems = !schema.fields[*field].has(Flag::NoStem);
                    find_words(&self.fields[*field], words, has_stems, &mut numbers, work);
                }
                frequency.set(numbers.len());
                Candidates { numbers, are_exact: !matches!(words, Words::Phrase(_)) }
            }
            Condition::Tag(field, pattern) => {
                let mut numbers = RoaringBitmap::new();
                self.fields[*field].terms.find_all(pattern, &mut numbers, work);
                exact(numbers)
            }
            Condition::Range(field, range) => exact(self.fields[*field].within(*range, work)),
            Condition::Circle(field, center, radius_m) => {
                let [south, north] =
                    [-1.0, 1.0].map(|side| Included(center.latitude + side * radius_m / DEGREE_M));
                Candidates { numbers: self.fields[*field].within((south, north), work), are_exact: false }
            }
            Condition::Near(..) => all(false),
            Condition::Missing(field) => exact(self.fields[*field].missing.clone()),
        };
        work.spend(cost_of(&found.numbers));
        found
    }
}

fn find_words(postings: &Postings, words: &Words, has_stems: bool, found: &mut RoaringBitmap, work: &Work) {
    match words {
        Words::One(pattern) => postings.terms.find_all(pattern, found, work),
        Words::Stemmed { word, stem } => {
            postings.terms.find(word.as_bytes(), found, work);
            if has_stems {
                [&postings.terms, &postings.stems]
                    .iter()
                    .for_each(|terms| terms.find(stem.as_bytes(), found, work));
            }
        }
        Words::Phrase(phrase) => {
            let with_each = phrase.iter().take_while(|_| work.spend(1)).map(|word| {
                let mut numbers = RoaringBitmap::new();
                postings.terms.find(word.as_bytes(), &mut numbers, work);
                numbers
            });
            *found |= with_each.reduce(|all, more| all & more).unwrap_or_default();
        }
    }
}
