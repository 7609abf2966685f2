//! Tests one document against a query, without an index. This defines what a query means: an index only finds
//! the same documents faster.

use std::cell::Cell;
use std::ops::RangeBounds as _;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use holdfast_commands::geo::distance_m;
use holdfast_protocol::command_table::errors::{CommandError, CommandResult, RunAgain};

use super::syntax::{Condition, Pattern, Probe, Words};
use crate::deadline::{Deadline, timed_out};
use crate::document::{Document, Value};
use crate::schema::{Flag, Kind, Schema};
use crate::words::Analysed;

/// A search with a deadline reads the clock after this many steps. So a small search never times out, even if
/// a busy machine pauses it.
const STEPS_BETWEEN_CLOCK_READINGS: usize = 50_000;

/// The budget of work for one search, counted in steps. A step takes about 10 ns.
pub(crate) struct Work<'w> {
    left: Cell<Option<usize>>,
    limit: Limit<'w>,
    deadline: Option<Deadline>,
    /// The steps that were done since the clock was last compared with the deadline.
    untimed_steps: Cell<usize>,
    is_late: Cell<bool>,
}

/// The conditions under which a search is aborted before it has used up its normal budget of work.
#[derive(Clone, Copy)]
pub enum Limit<'l> {
    /// The search may use its whole budget.
    Usual,
    /// After this many steps of about 10 ns each, the search fails with [`RunAgain::SearchTooLong`].
    Brief(usize),
    /// The search runs on a thread of its own.
    Apart {
        /// Set when the client of the search has disconnected.
        has_left: &'l AtomicBool,
        /// Called before the search locks out all other commands.
        before_excluding: &'l dyn Fn(),
        /// Called when the search has let the other commands run again.
        after_excluding: &'l dyn Fn(),
    },
}

impl<'w> Work<'w> {
    /// Creates a budget that is usually enough for a few dozen passes over `bytes` bytes of memory.
    pub fn new(limit: Limit<'w>, bytes: usize) -> Self {
        let steps = if let Limit::Brief(steps) = limit { steps } else { 100_000_000 + 2 * bytes };
        let (untimed_steps, is_late) = Default::default();
        Self { left: Cell::new(Some(steps)), limit, deadline: None, untimed_steps, is_late }
    }

    /// Makes the budget count as used up once the deadline has passed.
    pub fn until(self, deadline: Option<Deadline>) -> Self {
        Self { deadline, ..self }
    }

    fn watch_deadline(&self, steps: usize) {
        let Some(deadline) = self.deadline else { return };
        self.untimed_steps.update(|untimed| untimed.saturating_add(steps));
        if self.untimed_steps.get() >= STEPS_BETWEEN_CLOCK_READINGS {
            self.untimed_steps.set(0);
            if deadline.has_passed() {
                self.is_late.set(true);
                self.left.set(None);
            }
        }
    }

    /// Reports progress on work that [`Self::afford`] has already deducted. A long loop must call this unless
    /// it spends steps itself, or else it would not notice the deadline.
    pub fn proceed(&self, steps: usize) -> CommandResult {
        self.watch_deadline(steps);
        self.spend(0);
        self.check()
    }

    /// Spends `steps` of the budget, and returns `false` if the budget is used up. Anything computed after
    /// that is wrong, and [`Self::check`] reports the error.
    pub fn spend(&self, steps: usize) -> bool {
        self.watch_deadline(steps);
        let is_wanted = !matches!(self.limit, Limit::Apart { has_left, .. } if has_left.load(Relaxed));
        self.left.update(|left| left.filter(|_| is_wanted)?.checked_sub(steps));
        self.left.get().is_some()
    }

    pub fn left(&self) -> usize {
        self.left.get().unwrap_or(0)
    }

    pub fn check(&self) -> CommandResult {
        match self.left.get() {
            Some(_) => Ok(()),
            None if self.is_late.get() => Err(timed_out()),
            None if matches!(self.limit, Limit::Brief(_)) => Err(RunAgain::SearchTooLong.into()),
            None => Err(CommandError::err("the query takes too long. Use fewer or more specific conditions")),
        }
    }

    /// Deducts the cost of `count` documents or rows from the budget, before they are processed. Fails if the
    /// budget is used up.
    pub fn afford(&self, count: usize, steps_of_each: usize) -> CommandResult {
        self.spend(count.saturating_mul(steps_of_each));
        self.check()
    }
}

/// The statistics about all documents that are needed to compute scores.
#[derive(Clone, Copy)]
pub(crate) struct Statistics {
    pub documents: u64,
    pub words: usize,
}

#[derive(Clone, Copy)]
pub(crate) struct Evaluator<'e> {
    pub schema: &'e Schema,
    pub now_ms: u64,
    pub work: &'e Work<'e>,
}

impl Pattern {
    pub fn matches(&self, term: &[u8], work: &Work<'_>) -> bool {
        work.spend(1 + term.len() / 16)
            && match self {
                Self::Exact(own) => **own == *term,
                Self::Prefix(own) => term.starts_with(own),
                Self::Suffix(own) => term.ends_with(own),
                Self::Infix(own) => own.len() <= term.len() && memchr::memmem::find(term, own).is_some(),
                Self::Fuzzy(own, distance) => {
                    // Rule out terms by their length first. One edit changes the length by at most four
                    // bytes, the maximum size of a UTF-8 character.
                    own.len().abs_diff(term.len()) <= 4 * distance
                        && work.spend(4 + own.len() * term.len() / 4)
                        && str::from_utf8(term).is_ok_and(|term| strsim::levenshtein(own, term) <= *distance)
                }
            }
    }
}

impl Evaluator<'_> {
    pub fn matches(self, condition: &Condition, document: &Document) -> bool {
        document.is_live(self.now_ms) && self.meets(condition, document)
    }

    pub(super) fn meets(self, condition: &Condition, document: &Document) -> bool {
        let value = |field: &usize| document.value(*field, self.now_ms);
        self.work.spend(1)
            && match condition {
                Condition::All(parts) => parts.iter().all(|part| self.meets(part, document)),
                Condition::Any(parts) => parts.iter().any(|part| self.meets(part, document)),
                Condition::Not(inner) => !self.meets(inner, document),
                Condition::Optional(_) => true,
                Condition::Weighted(_, inner) => self.meets(inner, document),
                Condition::Text { fields, words, .. } => {
                    fields.iter().any(|field| self.count(*field, words, document) > 0)
                }
                Condition::Tag(field, pattern) => {
                    matches!(value(field), Value::Tags(tags) if tags.iter().any(|tag| pattern.matches(tag, self.work)))
                }
                Condition::Range(field, range) => matches!(value(field), Value::Numbers(numbers)
                    if self.work.spend(numbers.len()) && numbers.iter().any(|number| range.contains(number))),
                Condition::Circle(field, center, radius_m) => matches!(value(field), Value::Places(places)
                    if self.work.spend(8 * places.len()) && places.iter().any(|place| distance_m(*center, *place) <= *radius_m)),
                Condition::Near(probe, radius) => {
                    self.distance(probe, document).is_some_and(|distance| distance <= *radius)
                }
                Condition::Missing(field) => *value(field) == Value::Missing,
            }
    }

    /// The distance of the document's nearest vector.
    pub fn distance(self, probe: &Probe, document: &Document) -> Option<f64> {
        let (Kind::Vector(space), Value::Vectors(vectors, _)) =
            (&self.schema.fields[probe.field].kind, document.value(probe.field, self.now_ms))
        else {
            return None;
        };
        let vectors = vectors.iter().take_while(|_| self.work.spend(1 + space.dimensions / 32));
        vectors.map(|vector| space.distance(&probe.vector, vector)).min_by(f64::total_cmp)
    }

    /// Counts how often these words occur in a field of the document.
    pub(super) fn count(self, field: usize, words: &Words, document: &Document) -> usize {
        let Value::Text(text) = document.value(field, self.now_ms) else { return 0 };
        match words {
            Words::Stemmed { word, stem } => {
                let has_stems = !self.schema.fields[field].has(Flag::NoStem);
                self.count_word(field, word, has_stems.then_some(stem), document)
            }
            Words::One(Pattern::Exact(word)) => {
                str::from_utf8(word).map_or(0, |word| self.count_word(field, word, None, document))
            }
            _ if !self.work.spend(1 + text.bytes() / 8) => 0,
            Words::One(pattern) => {
                text.words().filter(|(word, _)| pattern.matches(word.as_bytes(), self.work)).count()
            }
            Words::Phrase(phrase) => self.count_phrase(text, phrase),
        }
    }

    /// Counts how often a word occurs in a field of the document. If `stem` is given, the other words with
    /// that stem count too.
    pub(super) fn count_word(
        self,
        field: usize,
        word: &str,
        stem: Option<&str>,
        document: &Document,
    ) -> usize {
        match document.value(field, self.now_ms) {
            Value::Text(text) if self.work.spend(8 + text.bytes() / 64) => text.count(word, stem),
            _ => 0,
        }
    }

    /// The words that a condition searches for, in their order, each with the fields that are searched.
    /// Negated words are left out.
    pub fn sought_words(self, condition: &Condition) -> Vec<(&[usize], &Words)> {
        let mut found = Vec::new();
        let mut pending = vec![condition];
        while let Some(condition) = pending.pop() {
            match condition {
                Condition::All(parts) | Condition::Any(parts) if self.work.spend(parts.len()) => {
                    pending.extend(parts.iter().rev());
                }
                Condition::Optional(inner) | Condition::Weighted(_, inner) => pending.push(inner),
                Condition::Text { fields, words, .. } => found.push((&fields[..], words)),
                _ => {}
            }
        }
        found
    }

    /// Whether `words` searches for this word of a field. Each word of a phrase counts, wherever it stands.
    pub fn is_among(self, field: usize, word: &str, stem: &str, words: &Words) -> bool {
        match words {
            Words::One(pattern) => pattern.matches(word.as_bytes(), self.work),
            Words::Stemmed { word: own_word, stem: own_stem } => {
                let has_stem = || own_stem == word || own_stem == stem;
                self.work.spend(1)
                    && (own_word == word || has_stem() && !self.schema.fields[field].has(Flag::NoStem))
            }
            Words::Phrase(phrase) => self.work.spend(phrase.len()) && phrase.iter().any(|own| own == word),
        }
    }

    fn count_phrase(self, text: &Analysed, phrase: &[String]) -> usize {
        let mut rest = text.places();
        let mut count = 0;
        while let Some(first) = rest.next() {
            let mut places = [first].into_iter().chain(rest.clone());
            let is_next = |word: &String| {
                self.work.spend(1) && places.next().flatten().is_some_and(|own| own.0 == word)
            };
            count += usize::from(phrase.iter().all(is_next));
        }
        count
    }
}
