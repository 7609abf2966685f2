//! The options HIGHLIGHT and SUMMARIZE of FT.SEARCH. They mark the query's words in the returned texts, and
//! shorten the texts to the fragments around these words.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::ops::Range;

use foldhash::{HashMap, HashSet};
use holdfast_json::Budget;
use holdfast_protocol::command_table::arguments::OptionReader;
use holdfast_protocol::command_table::errors::{CommandError, CommandResult};
use holdfast_storage::slots::LockedSlots;
use holdfast_storage::types::ValueRef;

use crate::document::{Document, Value};
use crate::moment::{Moment, Stop};
use crate::options::{SearchOptions, shown};
use crate::query::{Evaluator, Query, Words};
use crate::row_memory::RowMemory;
use crate::schema::{Field, Kind, Schema};
use crate::words::words_with_spans;

const FRAGMENTS_MAX: usize = 1024;
/// How many fields all HIGHLIGHT and SUMMARIZE options of a search may select together, counting repetitions.
/// Each name is compared with every field of the index.
const SELECTIONS_MAX: usize = 8192;
/// The maximum size of a tag or a separator. It is limited because a tag is repeated for each marked word.
const MARK_BYTES_MAX: usize = 1024;

/// What HIGHLIGHT puts around a word.
#[derive(Clone, Copy)]
struct Tags<'a> {
    open: &'a [u8],
    close: &'a [u8],
}

/// How SUMMARIZE shortens a text.
#[derive(Clone, Copy)]
struct Summary<'a> {
    fragments: usize,
    /// The number of words in a fragment.
    words: usize,
    /// What follows each fragment.
    separator: &'a [u8],
}

/// What is done with the text of one field.
#[derive(Clone, Copy, Default)]
struct Style<'a> {
    tags: Option<Tags<'a>>,
    summary: Option<Summary<'a>>,
}

/// The HIGHLIGHT and SUMMARIZE options of a search.
#[derive(Default)]
pub(crate) struct Excerpts<'a> {
    /// The style of each field, by its number. The list is empty if the search has neither option.
    styles: Vec<Style<'a>>,
    /// See [`SELECTIONS_MAX`].
    selections: usize,
}

/// A word of a text.
struct Word {
    /// The bytes that the word takes in the text.
    span: Range<usize>,
    is_sought: bool,
}

fn mark<'a>(options: &mut OptionReader<'a>, option: &str) -> CommandResult<&'a [u8]> {
    Some(options.value_of(option)?).filter(|mark| mark.len() <= MARK_BYTES_MAX).ok_or_else(|| {
        CommandError::err(format_args!("an argument of {option} may have at most {MARK_BYTES_MAX} bytes"))
    })
}

impl<'a> Excerpts<'a> {
    /// Reads what follows HIGHLIGHT.
    pub fn read_highlight(&mut self, options: &mut OptionReader<'a>, schema: &Schema) -> CommandResult {
        let fields = self.read_fields(options, schema)?;
        let mut tags = Tags { open: b"<b>", close: b"</b>" };
        if options.takes("TAGS") {
            tags = Tags { open: mark(options, "TAGS")?, close: mark(options, "TAGS")? };
        }
        fields.into_iter().for_each(|field| self.styles[field].tags = Some(tags));
        Ok(())
    }

    /// Reads what follows SUMMARIZE.
    pub fn read_summarize(&mut self, options: &mut OptionReader<'a>, schema: &Schema) -> CommandResult {
        let fields = self.read_fields(options, schema)?;
        let mut summary = Summary { fragments: 3, words: 20, separator: b"... " };
        loop {
            if options.takes("FRAGS") {
                summary.fragments = options.count("FRAGS")?;
            } else if options.takes("LEN") {
                summary.words = options.count("LEN")?.max(1);
            } else if options.takes("SEPARATOR") {
                summary.separator = mark(options, "SEPARATOR")?;
            } else {
                break;
            }
        }
        if !(1..=FRAGMENTS_MAX).contains(&summary.fragments) {
            return Err(CommandError::err(format_args!("FRAGS needs a number from 1 to {FRAGMENTS_MAX}")));
        }
        fields.into_iter().for_each(|field| self.styles[field].summary = Some(summary));
        Ok(())
    }

    /// Reads the list after FIELDS, and returns the numbers of these fields. Without a list, it returns all.
    fn read_fields(&mut self, options: &mut OptionReader<'a>, schema: &Schema) -> CommandResult<Vec<usize>> {
        if !schema.allows_excerpts {
            return Err(CommandError::err(
                "the index was created with NOHL, so it cannot highlight or summarize",
            ));
        }
        self.styles.resize(schema.fields.len(), Style::default());
        let names = if options.takes("FIELDS") { options.list("FIELDS")?.rest() } else { &[] };
        self.selections += if names.is_empty() { schema.fields.len() } else { names.len() };
        if self.selections > SELECTIONS_MAX {
            return Err(CommandError::err(format_args!(
                "HIGHLIGHT and SUMMARIZE may select at most {SELECTIONS_MAX} fields together"
            )));
        }
        if names.is_empty() {
            return Ok((0..schema.fields.len()).collect());
        }
        let number = |name: &&[u8]| {
            let unknown = || CommandError::err(format_args!("Property `{}` is not in schema", shown(name)));
            schema.field(name.strip_prefix(b"@").unwrap_or(name)).ok_or_else(unknown)
        };
        names.iter().map(number).collect()
    }

    /// Whether the search has HIGHLIGHT or SUMMARIZE.
    pub fn are_wanted(&self) -> bool {
        !self.styles.is_empty()
    }

    /// Leaves only those fields to be processed that the search returns.
    pub fn retain(&mut self, schema: &Schema, is_returned: impl Fn(&Field) -> bool) {
        for (style, _) in self.styles.iter_mut().zip(&schema.fields).filter(|(_, field)| !is_returned(field))
        {
            *style = Style::default();
        }
    }

    /// Returns the texts that replace stored ones in the reply, by the [source](Field::source) of their
    /// fields. The key's slot is locked only while a text is copied.
    pub fn of<'m>(
        &self,
        query: &Query,
        moment: &Moment<'m>,
        data: &LockedSlots<'_>,
        memory: &RowMemory<'_>,
        document: &Document,
    ) -> Result<HashMap<&'m [u8], Vec<u8>>, Stop> {
        let evaluator = moment.evaluator;
        let fields = &evaluator.schema.fields;
        let mut excerpts = HashMap::default();
        let mut bytes = 0;
        let reserve = |bytes| memory.set(bytes).and_then(|()| memory.check_machine(data));
        for (style, field) in self.styles.iter().zip(fields) {
            if !matches!(field.kind, Kind::Text { .. }) || style.tags.is_none() && style.summary.is_none() {
                continue;
            }
            let Some(text) = moment.read(data, document, |value| stored_text(field, value, evaluator))??
            else {
                continue;
            };
            // An index may have several fields for one text, for example one with stems and one without.
            evaluator.work.afford(fields.len(), 1)?;
            let of_this_text = (0..fields.len()).filter(|number| fields[*number].source == field.source);
            let terms = evaluator.sought_words(&query.condition);
            let sought: HashSet<&str> =
                of_this_text.flat_map(|number| found_words(&terms, number, document, evaluator)).collect();
            // A text of single letters has one word in every two bytes.
            let scratch_bytes = text.len() + text.len() / 2 * size_of::<Word>();
            reserve(bytes + scratch_bytes)?;
            let words =
                words_with_spans(&text).map(|(word, span)| Word { span, is_sought: sought.contains(&*word) });
            let words = Vec::from_iter(words);
            let bytes_max = style.bytes_max(&text, &words);
            evaluator.work.afford(bytes_max, 1)?;
            bytes += bytes_max;
            reserve(bytes + scratch_bytes)?;
            excerpts.insert(field.source.as_bytes(), style.apply(&text, &words));
        }
        Ok(excerpts)
    }
}

/// Copies the text of a field, and deducts the cost of dividing it into words from the budget. Returns `None`
/// if the field is missing, or is a JSON value other than a string.
fn stored_text(
    field: &Field,
    value: ValueRef<'_>,
    evaluator: Evaluator<'_>,
) -> CommandResult<Option<Vec<u8>>> {
    const STEPS_PER_BYTE: usize = 2;
    let copy = |text: &[u8]| evaluator.work.afford(text.len(), STEPS_PER_BYTE).map(|()| text.to_vec());
    match (value, &field.path) {
        (ValueRef::Hash(hash), _) => {
            hash.at(evaluator.now_ms).and_then(|hash| hash.get(field.source.as_bytes())).map(copy).transpose()
        }
        (ValueRef::Json(json), Some(path)) => {
            let mut budget = Budget::default();
            budget.grant(json.root());
            let before = budget.steps_left();
            let values = path.values(json.root(), &mut budget).map_err(CommandError::err)?;
            evaluator.work.afford(before - budget.steps_left(), 1)?;
            values.first().and_then(|value| value.as_str()).map(|text| copy(text.as_bytes())).transpose()
        }
        _ => Ok(None),
    }
}

/// The words of a field that the query searches for. They are taken from the index, which knows their stems.
fn found_words<'d>(
    terms: &[(&[usize], &Words)],
    field: usize,
    document: &'d Document,
    evaluator: Evaluator<'_>,
) -> HashSet<&'d str> {
    let Value::Text(text) = document.value(field, evaluator.now_ms) else { return HashSet::default() };
    let words = text.words().take_while(|_| evaluator.work.spend(1));
    let found = words
        .filter(|(word, stem)| terms.iter().any(|(_, term)| evaluator.is_among(field, word, stem, term)));
    found.map(|(word, _)| word).collect()
}

impl Style<'_> {
    /// An upper bound on the size of what [`Self::apply`] returns.
    fn bytes_max(self, text: &[u8], words: &[Word]) -> usize {
        let sought = words.iter().filter(|word| word.is_sought).count();
        let of_tags = self.tags.map_or(0, |tags| tags.open.len() + tags.close.len());
        let of_separator = self.summary.map_or(0, |summary| summary.separator.len());
        text.len() + sought * (of_tags + of_separator)
    }

    fn apply(self, text: &[u8], words: &[Word]) -> Vec<u8> {
        let mut out = Vec::new();
        let Some(summary) = self.summary else {
            self.write(text, 0..text.len(), words, &mut out);
            return out;
        };
        let cores = summary.cores(words);
        if cores.is_empty() {
            let first_omitted = summary.words.saturating_mul(summary.fragments);
            let end =
                if first_omitted < words.len() { words[first_omitted - 1].span.end } else { text.len() };
            self.write(text, 0..end, &[], &mut out);
        }
        let mut previous_end = 0;
        for (number, core) in cores.iter().enumerate() {
            let context = (summary.words - core.len()) / 2;
            let start = core.start.saturating_sub(context).max(previous_end);
            let mut end =
                (core.end + context).min(cores.get(number + 1).map_or(words.len(), |next| next.start));
            let mut span = words[start].span.start..words[end - 1].span.end;
            // As in the search module, the separator replaces a word of context with which the text ends.
            if end > core.end && span.end == text.len() {
                end -= 1;
                span.end = if end == core.end { words[end].span.start } else { words[end - 1].span.end };
            }
            self.write(text, span, &words[start..end], &mut out);
            out.extend_from_slice(summary.separator);
            previous_end = end;
        }
        out
    }

    /// Appends a part of the text to `out`. `words` are the words in that part.
    fn write(self, text: &[u8], part: Range<usize>, words: &[Word], out: &mut Vec<u8>) {
        let mut written = part.start;
        for word in words.iter().filter(|word| word.is_sought) {
            let Some(Tags { open, close }) = self.tags else { break };
            self.write_plain(&text[written..word.span.start], out);
            [open, &text[word.span.clone()], close].iter().for_each(|piece| out.extend_from_slice(piece));
            written = word.span.end;
        }
        self.write_plain(&text[written..part.end], out);
    }

    /// Appends unmarked text to `out`. In a summary, each run of whitespace becomes one space, so that a line
    /// break can serve as the separator.
    fn write_plain(self, text: &[u8], out: &mut Vec<u8>) {
        if self.summary.is_none() {
            return out.extend_from_slice(text);
        }
        let runs = text.chunk_by(|one, next| one.is_ascii_whitespace() && next.is_ascii_whitespace());
        out.extend(runs.map(|run| if run[0].is_ascii_whitespace() { b' ' } else { run[0] }));
    }
}

impl Summary<'_> {
    /// Chooses the fragments with the most sought words, in the order of the text. Each is given as the
    /// positions from its first to its last sought word.
    fn cores(self, words: &[Word]) -> Vec<Range<usize>> {
        // The worst fragment is at the top of the heap.
        let mut best = BinaryHeap::new();
        let mut next = 0;
        while let Some(start) = (next..words.len()).find(|at| words[*at].is_sought) {
            next = start.saturating_add(self.words).min(words.len());
            let sought = (start..next).filter(|at| words[*at].is_sought);
            let last = sought.clone().next_back().unwrap_or(start);
            best.push((Reverse(sought.count()), start, last));
            if best.len() > self.fragments {
                best.pop();
            }
        }
        let mut cores = Vec::from_iter(best.into_iter().map(|(_, start, last)| start..last + 1));
        cores.sort_unstable_by_key(|core| core.start);
        cores
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_excerpt_of_any_text_stays_within_its_bound_and_repeats_no_word() {
        let mut rng = fastrand::Rng::with_seed(1);
        for _ in 0..20_000 {
            let text = Vec::from_iter((0..rng.u8(..24)).map(|_| rng.choice(*b"xxy  \n.\\\xff").unwrap()));
            let words = words_with_spans(&text).map(|(word, span)| Word { span, is_sought: word == "x" });
            let words = Vec::from_iter(words);
            let length = rng.choice([1, 2, 3, 6, usize::MAX / 2]).unwrap();
            let style = Style {
                tags: rng.bool().then_some(Tags { open: b"<", close: b">" }),
                summary: rng.bool().then_some(Summary {
                    fragments: rng.usize(1..4),
                    words: length,
                    separator: b"|",
                }),
            };
            let mut excerpt = style.apply(&text, &words);
            assert!(excerpt.len() <= style.bytes_max(&text, &words), "{text:?}");
            excerpt.retain(|byte| !b"<>| \n".contains(byte));
            let mut rest = text.iter();
            assert!(excerpt.iter().all(|byte| rest.any(|own| own == byte)), "{text:?}");
        }
    }
}
