//! Computes how well a document matches a query, with the formulas of the search module's scorers.

use foldhash::HashMap;

use super::evaluate::{Evaluator, Statistics};
use super::syntax::{Condition, Query, Scorer, Words};
use crate::document::{Document, Value};
use crate::schema::{Flag, Kind};
use crate::words::Analysed;

/// How conditions on tags, numbers and the like count towards the score.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Filters {
    Ignored,
    /// Each condition that is met counts 1. This applies within `~` and `$weight`, whose only purpose is to
    /// change the score.
    Counted,
}

/// The computation of one document's score.
#[derive(Clone, Copy)]
struct Scoring<'s> {
    evaluator: Evaluator<'s>,
    scorer: Scorer,
    document: &'s Document,
    all: Statistics,
}

impl Evaluator<'_> {
    /// The score of a document that matches the query. For BM25STD.NORM, the caller must still divide it by
    /// the highest score.
    pub fn score(self, query: &Query, document: &Document, all: Statistics) -> f64 {
        let Query { condition, scorer, .. } = query;
        let scoring = Scoring { evaluator: self, scorer: *scorer, document, all };
        let sum = || {
            self.schema.score * if query.is_scored { scoring.sum(condition, Filters::Ignored) } else { 1.0 }
        };
        let divided = |divisor: f64| if divisor > 0.0 { sum() / divisor } else { sum() };
        match scorer {
            Scorer::Bm25Std | Scorer::Bm25StdNorm | Scorer::DisMax => sum(),
            Scorer::Bm25StdTanh { factor } => (sum() / factor).tanh(),
            Scorer::Bm25 => divided(scoring.spread(condition)),
            Scorer::TfIdf => divided(scoring.highest_frequency() * scoring.spread(condition)),
            Scorer::TfIdfDocNorm => divided(scoring.weighted_length() * scoring.spread(condition)),
            Scorer::DocScore => self.schema.score,
            Scorer::Hamming => 0.0,
        }
    }
}

impl<'s> Scoring<'s> {
    /// Adds up the scores of the parts of a condition.
    fn sum(self, condition: &Condition, filters: Filters) -> f64 {
        let is_met = |condition| self.evaluator.meets(condition, self.document);
        let if_met = |inner, filters| match inner {
            &Condition::All(_) if !is_met(inner) => 0.0,
            _ => self.sum(inner, filters),
        };
        match condition {
            _ if !self.evaluator.work.spend(1) => 0.0,
            Condition::Any(parts) if self.scorer == Scorer::DisMax => {
                parts.iter().map(|part| if_met(part, filters)).fold(0.0, f64::max)
            }
            Condition::All(parts) | Condition::Any(parts) => {
                parts.iter().fold(0.0, |sum, part| sum + if_met(part, filters))
            }
            Condition::Optional(inner) => if_met(inner, Filters::Counted),
            Condition::Weighted(weight, inner) => weight * if_met(inner, Filters::Counted),
            Condition::Text { fields, words, frequency } => self.of_words(fields, words, frequency.get()),
            Condition::Not(_)
            | Condition::Tag(..)
            | Condition::Range(..)
            | Condition::Circle(..)
            | Condition::Near(..)
            | Condition::Missing(_) => f64::from(filters == Filters::Counted && is_met(condition)),
        }
    }

    /// The score for one word, pattern or phrase, which about `frequency` documents contain.
    fn of_words(self, fields: &[usize], words: &Words, frequency: u64) -> f64 {
        let weighted = |count: &dyn Fn(usize) -> usize| {
            fields.iter().fold(0.0, |sum, field| sum + self.weight(*field) * count(*field) as f64)
        };
        let count = weighted(&|field| self.evaluator.count(field, words, self.document));
        let documents = self.all.documents as f64;
        // Documents may have been deleted since they were counted. A negative inverse document frequency
        // would reverse the order of the scores.
        let with_words = frequency.min(self.all.documents) as f64;
        // The older scorers count a word and its stem as two terms, so the exact form ranks higher.
        let of_both_forms = |of_count: &dyn Fn(f64) -> f64| {
            let exact = match words {
                Words::Stemmed { word, stem } if word != stem => {
                    weighted(&|field| self.evaluator.count_word(field, word, None, self.document))
                }
                _ => 0.0,
            };
            let rarity = (1.0 + (documents + 1.0) / with_words.max(1.0)).log2().floor();
            rarity * (of_count(count) + of_count(exact))
        };
        match self.scorer {
            // Okapi BM25 (Robertson and Zaragoza, 2009), with the constants of the search module.
            Scorer::Bm25Std | Scorer::Bm25StdNorm | Scorer::Bm25StdTanh { .. } => {
                const K1: f64 = 1.2;
                const B: f64 = 0.75;
                let rarity = (1.0 + (documents - with_words + 0.5) / (with_words + 0.5)).ln();
                let length = self.document.words as f64 * documents / self.all.words.max(1) as f64;
                rarity * count * (K1 + 1.0) / (count + K1 * (1.0 - B + B * length))
            }
            // This variant ignores the document's own length. K1 has single precision, because the scores
            // then equal those of the search module in every digit.
            Scorer::Bm25 => {
                const K1: f64 = 1.2_f32 as f64;
                const B: f64 = 0.5;
                let average_length = self.all.words as f64 / documents.max(1.0);
                of_both_forms(&|count| count / (count + K1 * (1.0 - B + B * average_length)))
            }
            Scorer::TfIdf | Scorer::TfIdfDocNorm => of_both_forms(&|count| count),
            Scorer::DisMax | Scorer::DocScore | Scorer::Hamming => count,
        }
    }

    fn weight(self, field: usize) -> f64 {
        match self.evaluator.schema.fields[field].kind {
            Kind::Text { weight } => weight,
            _ => 0.0,
        }
    }

    /// The document's searchable texts, each with the number of its field. The budget is charged for a pass
    /// over each text that takes one step for `bytes_per_step` bytes.
    fn texts(self, bytes_per_step: usize) -> impl Iterator<Item = (usize, &'s Analysed)> {
        let Evaluator { schema, now_ms, work } = self.evaluator;
        let fields = (0..schema.fields.len()).take_while(move |_| work.spend(1));
        fields.filter_map(move |field| match self.document.value(field, now_ms) {
            Value::Text(text) if !schema.fields[field].has(Flag::NoIndex) => {
                let text: &Analysed = text;
                work.spend(text.bytes() / bytes_per_step).then_some((field, text))
            }
            _ => None,
        })
    }

    /// How often the document's most frequent word occurs. Each occurrence counts with its field's weight.
    fn highest_frequency(self) -> f64 {
        let mut frequencies = HashMap::<&str, f64>::default();
        for (field, text) in self.texts(2) {
            text.words().for_each(|(_, stem)| *frequencies.entry(stem).or_default() += self.weight(field));
        }
        frequencies.into_values().fold(0.0, f64::max)
    }

    /// The number of the document's words. Each word counts with its field's weight.
    fn weighted_length(self) -> f64 {
        self.texts(8).map(|(field, text)| self.weight(field) * text.words().count() as f64).sum()
    }

    /// How far apart the query's words are in the document: the root of the sum of the squares of the
    /// distances from each word to the next one. The result is at least 1.
    fn spread(self, condition: &Condition) -> f64 {
        let terms = self.evaluator.sought_words(condition);
        if terms.len() < 2 {
            return 1.0;
        }
        let mut squares = 0.0;
        let mut previous = Vec::new();
        for (fields, words) in terms {
            let positions = self.positions(fields, words);
            if !positions.is_empty() {
                squares += least_distance(&previous, &positions).map_or(0.0, |words| (words as f64).powi(2));
                previous = positions;
            }
        }
        squares.sqrt().max(1.0)
    }

    /// The positions at which these words occur, in ascending order. All texts of the document count as one.
    fn positions(self, fields: &[usize], words: &Words) -> Vec<usize> {
        let mut positions = Vec::new();
        let mut position = 0;
        for (field, text) in self.texts(8) {
            let is_searched = fields.contains(&field);
            for (word, stem) in text.words() {
                if is_searched && self.evaluator.is_among(field, word, stem, words) {
                    positions.push(position);
                }
                position += 1;
            }
        }
        positions
    }
}

/// The least distance between a number of one ascending list and a number of the other.
fn least_distance(ones: &[usize], others: &[usize]) -> Option<usize> {
    let neighbours = |one: usize| {
        let after = others.partition_point(|other| *other < one);
        others[after.saturating_sub(1)..].iter().take(2).map(move |other| other.abs_diff(one))
    };
    ones.iter().copied().flat_map(neighbours).min()
}
