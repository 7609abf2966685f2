//! Parses a query. No grammar rule backtracks by more than one token.
//!
//! In dialect 2 a space binds tighter than `|`, and a field or a `-` applies to the next word. In dialect 1
//! `|` binds tighter, but plain words that follow each other count as one.

use std::cell::Cell;
use std::fmt::Display;
use std::ops::Bound::{self, Excluded, Included, Unbounded};
use std::rc::Rc;

use foldhash::HashMap;
use holdfast_commands::geo::{position, unit_m};
use holdfast_protocol::command_table::arguments::{OptionReader, is};
use holdfast_protocol::command_table::errors::{CommandError, CommandResult};
use holdfast_storage::number::{parse_f64, parse_i64};

use super::evaluate::{Limit, Work};
use super::syntax::{Condition, PartCount, Pattern, Probe, Query, Scorer, Words};
use super::tokens::{Tokens, unescaped};
use crate::deadline::Deadline;
use crate::document::normal_tag;
use crate::language::Language;
use crate::options::{SearchOptions, shown, unsupported};
use crate::schema::{Flag, Kind, Schema};
use crate::words::{is_in_word, lower_case, words};

/// Maximum nesting depth of parentheses, fields and signs around one word.
const DEPTH_MAX: usize = 64;
/// Maximum size of a query in bytes, with each parameter counted as often as it is used.
const BYTES_MAX: usize = 4 << 20;
/// The cost of reading a word or a tag, in steps of [`Work`]. Each byte costs one more step.
const WORD_STEPS: usize = 40;

/// The options of FT.SEARCH and FT.AGGREGATE that concern the query.
#[derive(Default)]
pub(crate) struct Settings<'a> {
    /// The limit and the deadline of the request. They apply to parsing too, because a query can be long.
    request: Option<(Limit<'a>, &'a Cell<Option<Deadline>>)>,
    parameters: HashMap<&'a [u8], &'a [u8]>,
    is_dialect_2: bool,
    /// Words are not stemmed.
    is_verbatim: bool,
    /// The language in which the words of the query are stemmed, if it is not that of the index.
    language: Option<Language>,
    timeout_ms: Option<u64>,
    scorer: Scorer,
    tanh_factor: Option<f64>,
    /// Conditions that were given as options, outside the query. Each consists of a field's name, followed by
    /// the arguments that a query would have in square brackets.
    pub filters: Vec<&'a [&'a [u8]]>,
    /// If this list is not empty, words are searched only in these fields.
    pub text_fields: &'a [&'a [u8]],
}

impl<'a> Settings<'a> {
    /// The settings of a request before its options are read. [`Self::parse`] sets `deadline` if the request
    /// has a TIMEOUT, unless an earlier attempt has set it.
    pub fn of_request(limit: Limit<'a>, deadline: &'a Cell<Option<Deadline>>) -> Self {
        Self { request: Some((limit, deadline)), ..Self::default() }
    }

    /// The settings of a command that has no option DIALECT.
    pub fn in_dialect_2(self) -> Self {
        Self { is_dialect_2: true, ..self }
    }

    /// Starts the TIMEOUT, and returns the budget for parsing a query.
    fn start_work(&self) -> Work<'a> {
        let Some((limit, deadline)) = self.request else { return Work::new(Limit::Usual, 0) };
        deadline.set(deadline.get().or_else(|| self.timeout_ms.map(Deadline::after_ms)));
        Work::new(limit, 0).until(deadline.get())
    }

    /// Reads the option `word` and its arguments.
    pub fn read(&mut self, word: &[u8], options: &mut OptionReader<'a>, command: &str) -> CommandResult {
        match &word.to_ascii_uppercase()[..] {
            b"VERBATIM" => self.is_verbatim = true,
            b"LANGUAGE" => self.language = Some(Language::parse(options.value_of("LANGUAGE")?)?),
            b"TIMEOUT" => self.timeout_ms = Some(options.count("TIMEOUT")? as u64).filter(|ms| *ms > 0),
            b"DIALECT" => match options.value_of("DIALECT")? {
                dialect @ (b"1" | b"2") => self.is_dialect_2 = dialect == b"2",
                dialect => {
                    return Err(unsupported(dialect, "as a dialect: only dialects 1 and 2 are supported"));
                }
            },
            b"SCORER" => {
                let word = options.value_of("SCORER")?;
                let Some((_, scorer)) = Scorer::ALL.into_iter().find(|(name, _)| is(word, name)) else {
                    let names = Scorer::ALL.map(|(name, _)| name).join(", ");
                    return Err(unsupported(word, &format!("as a scorer. The scorers are {names}")));
                };
                self.scorer = scorer;
            }
            b"BM25STD_TANH_FACTOR" => self.tanh_factor = Some(options.count("BM25STD_TANH_FACTOR")? as f64),
            b"PARAMS" => match options.list("PARAMS")?.rest().as_chunks() {
                (pairs, []) => self.parameters.extend(pairs.iter().map(|[name, value]| (*name, *value))),
                _ => return Err(CommandError::err("PARAMS needs pairs of a name and a value")),
            },
            _ => return Err(unsupported(word, &format!("in {command}"))),
        }
        Ok(())
    }

    fn scorer(&self) -> CommandResult<Scorer> {
        match (self.scorer, self.tanh_factor) {
            (scorer, None) => Ok(scorer),
            (Scorer::Bm25StdTanh { .. }, Some(factor @ 1.0..)) => Ok(Scorer::Bm25StdTanh { factor }),
            _ => Err(CommandError::err(
                "BM25STD_TANH_FACTOR must be at least 1, and needs SCORER BM25STD.TANH",
            )),
        }
    }

    pub fn parameter(&self, name: &[u8]) -> CommandResult<&'a [u8]> {
        self.parameters
            .get(name)
            .copied()
            .ok_or_else(|| CommandError::err(format_args!("No such parameter `{}`", shown(name))))
    }

    pub fn parse(&self, text: &'a [u8], schema: &Schema) -> CommandResult<Query> {
        let is_named = |part: &[u8]| {
            self.parameters.contains_key(part.split(|byte| !is_in_word(*byte)).next().unwrap_or(part))
        };
        if !self.is_dialect_2 && text.split(|byte| *byte == b'$').skip(1).any(is_named) {
            return Err(CommandError::err("Syntax error: a query with parameters needs DIALECT 2"));
        }
        let is_text = |number: &usize| matches!(schema.fields[*number].kind, Kind::Text { .. });
        let mut parser = Parser {
            tokens: Tokens(text),
            text,
            settings: self,
            schema,
            allowed: Rc::default(),
            fields: Rc::default(),
            distances: Vec::new(),
            depth: 0,
            bytes: 0,
            parts: PartCount::default(),
            work: self.start_work(),
        };
        parser.count(self.text_fields.len() * schema.fields.len())?;
        let named =
            self.text_fields.iter().map(|name| parser.field_named(name)).collect::<Result<Vec<_>, _>>()?;
        let is_wanted = |number: &usize| named.is_empty() || named.contains(&Some(*number));
        parser.allowed = parser.indexed((0..schema.fields.len()).filter(is_text).filter(is_wanted));
        parser.fields = parser.allowed.clone();
        parser.count(text.len())?;
        let mut parts = vec![parser.expression()?.unwrap_or(Condition::NOTHING)];
        for filter in &self.filters {
            parser.count(filter.iter().map(|word| 1 + word.len()).sum())?;
            let field = parser.field_named(filter[0])?;
            parts.push(parser.in_brackets(field, &filter[1..])?);
        }
        let mut condition = joined(parts, Condition::All);
        let nearest =
            (self.is_dialect_2 && parser.tokens.takes("=>")).then(|| parser.nearest()).transpose()?;
        if nearest.is_some() {
            condition = parser.with_attributes(condition, parser.distances.len() - 1)?;
        }
        let condition = condition.expect("there is a part");
        match parser.tokens.0.trim_ascii() {
            [] => {
                parser.distances.retain(|(name, _)| !name.is_empty());
                Ok(Query {
                    is_scored: condition.is_scored(),
                    condition,
                    nearest,
                    distances: parser.distances,
                    scorer: self.scorer()?,
                })
            }
            _ => Err(parser.syntax("unexpected text after the end of the query")),
        }
    }
}

/// A parsed condition. It is `None` if the condition consists only of stopwords, which are ignored.
type Parsed = CommandResult<Option<Condition>>;

struct Parser<'p, 'a> {
    tokens: Tokens<'a>,
    text: &'a [u8],
    settings: &'p Settings<'a>,
    schema: &'p Schema,
    /// The text fields that INFIELDS allows, in ascending order.
    allowed: Rc<[usize]>,
    /// The text fields in which a word at the current position of the query is searched.
    fields: Rc<[usize]>,
    distances: Vec<(Vec<u8>, Rc<Probe>)>,
    depth: usize,
    bytes: usize,
    parts: PartCount,
    work: Work<'a>,
}

fn joined(mut parts: Vec<Condition>, join: fn(Vec<Condition>) -> Condition) -> Option<Condition> {
    if parts.len() > 1 { Some(join(parts)) } else { parts.pop() }
}

/// The pattern for a word or a tag with a star before it, after it, both or neither.
fn with_stars(text: Box<[u8]>, before: bool, after: bool) -> Pattern {
    match (before, after) {
        (false, false) => Pattern::Exact(text),
        (false, true) => Pattern::Prefix(text),
        (true, false) => Pattern::Suffix(text),
        (true, true) => Pattern::Infix(text),
    }
}

impl<'a> Parser<'_, 'a> {
    fn syntax(&self, why: impl Display) -> CommandError {
        let offset = self.text.len() - self.tokens.0.len();
        let near = shown(self.tokens.0);
        CommandError::err(format_args!("Syntax error at offset {offset} near '{near}': {why}"))
    }

    fn expect(&mut self, token: &str) -> CommandResult {
        if self.tokens.takes(token) { Ok(()) } else { Err(self.syntax(format_args!("'{token}' is missing"))) }
    }

    fn count(&mut self, bytes: usize) -> CommandResult {
        self.bytes += bytes;
        if self.bytes > BYTES_MAX {
            Err(CommandError::err(format_args!(
                "a query may take at most {BYTES_MAX} bytes, including its parameters"
            )))
        } else {
            self.work.afford(bytes, 1)
        }
    }

    /// The word itself, or the value of the parameter that it names.
    fn value(&mut self, word: &'a [u8]) -> CommandResult<&'a [u8]> {
        let Some(name) = word.strip_prefix(b"$").filter(|_| self.settings.is_dialect_2) else {
            return Ok(word);
        };
        let value = self.settings.parameter(name)?;
        self.count(value.len()).map(|()| value)
    }

    fn number(&mut self, word: &'a [u8]) -> CommandResult<f64> {
        let (sign, unsigned) = match word {
            [b'-', rest @ ..] if rest.starts_with(b"$") => (-1.0, rest),
            [b'+', rest @ ..] if rest.starts_with(b"$") => (1.0, rest),
            _ => (1.0, word),
        };
        let number = parse_f64(self.value(unsigned)?).map(|number| sign * number);
        number.ok_or_else(|| self.syntax(format_args!("'{}' is not a number", shown(word))))
    }

    fn indexed(&self, fields: impl Iterator<Item = usize>) -> Rc<[usize]> {
        fields.filter(|field| !self.schema.fields[*field].has(Flag::NoIndex)).collect()
    }

    /// Skips characters that have no meaning. Returns `false` if no further condition follows.
    fn has_more(&mut self) -> bool {
        loop {
            self.tokens.skip_all_but(b"()|@\"-~*%{}[]:'$");
            match self.tokens.0 {
                [b'\'', rest @ ..] if !self.is_at_single_quotes() => self.tokens.0 = rest,
                [b'$', rest @ ..] if Tokens(rest).word().is_none() => self.tokens.0 = rest,
                rest => return !matches!(rest, [] | [b')' | b'|' | b'=', ..]),
            }
        }
    }

    /// Whether a phrase in single quotes comes next. An apostrophe that has no partner, or that follows a
    /// letter as in `O'Brien`, only divides two words, as it does in the stored text.
    fn is_at_single_quotes(&self) -> bool {
        let before = &self.text[..self.text.len() - self.tokens.0.len()];
        self.settings.is_dialect_2
            && !before.last().is_some_and(|byte| is_in_word(*byte))
            && Tokens(self.tokens.0).quoted(b'\'').is_some()
    }

    fn expression(&mut self) -> Parsed {
        if self.settings.is_dialect_2 {
            self.union(|parser| parser.intersection(Self::signed))
        } else {
            self.intersection(|parser| parser.union(Self::signed))
        }
    }

    fn intersection(&mut self, part: fn(&mut Self) -> Parsed) -> Parsed {
        let mut parts = Vec::new();
        while self.has_more() {
            parts.extend(part(self)?);
        }
        Ok(joined(parts, Condition::All))
    }

    fn union(&mut self, part: fn(&mut Self) -> Parsed) -> Parsed {
        let mut parts = Vec::from_iter(part(self)?);
        while !self.has_more() && self.tokens.takes("|") {
            if !self.has_more() {
                return Err(self.syntax("a condition is missing after '|'"));
            }
            parts.extend(part(self)?);
        }
        Ok(joined(parts, Condition::Any))
    }

    /// Parses a condition with an optional `-` or `~` in front. Every nested condition is parsed through this
    /// function, so the depth limit is checked here.
    fn signed(&mut self) -> Parsed {
        self.parts.add(1)?;
        self.depth += 1;
        let parsed = if self.depth > DEPTH_MAX {
            return Err(self.syntax("the query is nested too deep"));
        } else if !self.has_more() {
            return Err(self.syntax("a condition is missing"));
        } else if !self.tokens.is_at_negative_number() && self.tokens.takes("-") {
            self.signed()?.map(|inner| Condition::Not(inner.into()))
        } else if self.tokens.takes("~") {
            self.signed()?.map(|inner| Condition::Optional(inner.into()))
        } else {
            let known = self.distances.len();
            let atom = self.atom()?;
            self.with_attributes(atom, known)?
        };
        self.depth -= 1;
        Ok(parsed)
    }

    /// Parses the attributes `=>{$name: value; …}` of the condition `atom`, if there are any. The vector
    /// distances from index `first` on are those that `atom` has added to the query.
    fn with_attributes(&mut self, atom: Option<Condition>, first: usize) -> Parsed {
        let before = self.tokens.0;
        if !(self.tokens.takes("=>") && self.tokens.takes("{")) {
            self.tokens.0 = before;
            return Ok(atom);
        }
        let mut weight = None;
        let words = self.tokens.words_until(b'}').filter(|words| words.len().is_multiple_of(2));
        for &[name, value] in words.ok_or_else(|| self.syntax("each attribute needs a value"))?.as_chunks().0
        {
            match &name.to_ascii_lowercase()[..] {
                b"$weight" => match self.number(value)? {
                    number @ 0.0..=f64::MAX => weight = Some(number),
                    _ => return Err(self.syntax("a weight must not be negative")),
                },
                b"$yield_distance_as" if self.distances.len() == first + 1 => {
                    self.distances[first].0 = unescaped(self.value(value)?);
                }
                // These attributes tune an approximate vector search. An exact search satisfies any value.
                b"$epsilon" | b"$ef_runtime" | b"$hybrid_policy" | b"$batch_size"
                    if self.distances.len() > first => {}
                _ => return Err(unsupported(name, "as an attribute of this condition")),
            }
        }
        Ok(match weight {
            Some(weight) => atom.map(|inner| Condition::Weighted(weight, inner.into())),
            None => atom,
        })
    }

    fn atom(&mut self) -> Parsed {
        if self.tokens.takes("(") {
            let inner = self.expression()?;
            return self.expect(")").map(|()| inner);
        }
        if self.tokens.takes("@") {
            return self.of_field();
        }
        if self.settings.is_dialect_2 && self.tokens.takes("ismissing(") {
            self.expect("@")?;
            let field = self.field()?.expect("dialect 2 refuses unknown fields");
            self.expect(")")?;
            return self
                .demand(field, Flag::IndexMissing, "INDEXMISSING")
                .map(|()| Some(Condition::Missing(field)));
        }
        if let Some(phrase) = self.quoted() {
            return self.phrase(phrase);
        }
        if self.tokens.0.starts_with(b"*")
            && !self.tokens.0.get(1).is_some_and(|byte| is_in_word(*byte) || b"\\$".contains(byte))
        {
            if !self.settings.is_dialect_2 && self.depth > 1 {
                return Err(self.syntax("'*' can be nested only with DIALECT 2"));
            }
            return self.expect("*").map(|()| Some(Condition::EVERYTHING));
        }
        let mut parts = Vec::from_iter(self.word()?);
        while !self.settings.is_dialect_2
            && self.has_more()
            && (is_in_word(self.tokens.0[0]) || self.tokens.is_at_negative_number())
        {
            self.parts.add(1)?;
            parts.extend(self.word()?);
        }
        Ok(joined(parts, Condition::All))
    }

    fn quoted(&mut self) -> Option<&'a [u8]> {
        self.tokens.quoted(b'"').or_else(|| self.settings.is_dialect_2.then(|| self.tokens.quoted(b'\''))?)
    }

    fn demand(&self, field: usize, flag: Flag, name: &str) -> CommandResult {
        let field = &self.schema.fields[field];
        if field.has(flag) {
            Ok(())
        } else {
            Err(CommandError::err(format_args!(
                "Use `{name}` in field creation to run this kind of query on '{}'",
                field.name
            )))
        }
    }

    fn text(&self, words: Words) -> Option<Condition> {
        Some(Condition::Text { fields: self.fields.clone(), words, frequency: 0.into() })
    }

    fn phrase(&mut self, text: &[u8]) -> Parsed {
        if text.is_empty() {
            if !self.fields.iter().any(|field| self.schema.fields[*field].has(Flag::IndexEmpty)) {
                self.fields
                    .first()
                    .map_or(Ok(()), |first| self.demand(*first, Flag::IndexEmpty, "INDEXEMPTY"))?;
            }
            return Ok(self.text(Words::One(Pattern::Exact([].into()))));
        }
        let schema = self.schema;
        let kept = words(text).filter(|word| !schema.stopwords.has(word));
        let phrase = kept.map(|word| self.parts.add(1).map(|()| word)).collect::<Result<Vec<_>, _>>()?;
        Ok(match &phrase[..] {
            [] => None,
            [word] => self.text(Words::One(Pattern::Exact(word.as_bytes().into()))),
            _ => self.text(Words::Phrase(phrase)),
        })
    }

    /// A word or a parameter, with any stars or percent signs around it.
    fn word(&mut self) -> Parsed {
        self.work.afford(1, WORD_STEPS)?;
        let is_wildcard = matches!(self.tokens.0, [b'w', rest @ ..]
            if rest.starts_with(b"'") && Tokens(rest).quoted(b'\'').is_some());
        if self.settings.is_dialect_2 && is_wildcard {
            return Err(unsupported("w'…'".as_bytes(), "in a query"));
        }
        let is_negative = self.tokens.is_at_negative_number() && self.tokens.takes_at_once("-");
        let distance = (0..3).take_while(|_| self.tokens.takes_at_once("%")).count();
        let before = distance == 0 && self.tokens.takes_at_once("*");
        let start = self.tokens.0;
        let is_parameter = self.tokens.takes_at_once("$");
        if is_parameter && !self.settings.is_dialect_2 {
            return Err(self.syntax("a query with parameters needs DIALECT 2"));
        }
        let word = self.tokens.word().ok_or_else(|| self.syntax("a word is missing"))?;
        let word =
            lower_case(&unescaped(if is_parameter { self.value(&start[..=word.len()])? } else { word }));
        let after = distance == 0 && self.tokens.takes_at_once("*");
        (0..distance).try_for_each(|_| self.expect("%"))?;
        let text = String::from_utf8_lossy(&word).into_owned();
        Ok(if distance > 0 && text.len() > 256 {
            // Comparing two words takes time in proportion to the product of their lengths, and happens under
            // the index's lock.
            return Err(self.syntax("a fuzzy term (%word%) may have at most 256 bytes"));
        } else if distance > 0 {
            self.text(Words::One(Pattern::Fuzzy(text, distance)))
        } else if !before && !after && self.schema.stopwords.has(&text) {
            None
        } else if is_negative {
            // The sign is part of a stored word only if the text escapes it, so both forms match.
            self.parts.add(2)?;
            let forms = [[b"-", &word[..]].concat().into(), word];
            let conditions = forms.map(|form| self.text(Words::One(with_stars(form, before, after))));
            Some(Condition::Any(conditions.into_iter().flatten().collect()))
        } else if before || after || self.settings.is_verbatim {
            self.text(Words::One(with_stars(word, before, after)))
        } else {
            let language = self.settings.language.unwrap_or(self.schema.language);
            self.text(Words::Stemmed { stem: language.stem(&text).into(), word: text })
        })
    }

    /// Parses a field's name, and returns the field's number. In dialect 1 an unknown field is not an error:
    /// the result is `None`, and the condition matches nothing.
    fn field(&mut self) -> CommandResult<Option<usize>> {
        let name = self.tokens.word().ok_or_else(|| self.syntax("the name of a field is missing"))?;
        self.work.afford(1, self.schema.fields.len() / 4)?;
        self.field_named(name)
    }

    fn field_named(&self, name: &[u8]) -> CommandResult<Option<usize>> {
        match self.schema.field(&unescaped(name)) {
            None if self.settings.is_dialect_2 => {
                Err(CommandError::err(format_args!("Unknown field '{}'", shown(name))))
            }
            field => Ok(field),
        }
    }

    /// Returns the field if it is known, is indexed, and has the type `kind`. Otherwise returns `None`,
    /// except that a field of another type is an error in dialect 2.
    fn of_kind(&self, field: Option<usize>, kind: &str) -> CommandResult<Option<usize>> {
        let Some(own) = field.map(|field| &self.schema.fields[field]) else { return Ok(None) };
        if own.kind.name() != kind && self.settings.is_dialect_2 {
            return Err(self.syntax(format_args!(
                "Expected a {kind} field, but '{}' is {}",
                own.name,
                own.kind.name()
            )));
        }
        Ok(field.filter(|_| own.kind.name() == kind && !own.has(Flag::NoIndex)))
    }

    /// Parses a condition on a field, starting after the `@`.
    fn of_field(&mut self) -> Parsed {
        let mut fields = vec![self.field()?];
        while self.tokens.takes("|") {
            self.parts.add(1)?;
            fields.push(self.field()?);
        }
        let is_one = fields.len() == 1;
        if !self.tokens.takes(":") {
            return if is_one && self.settings.is_dialect_2 {
                self.comparison(fields[0])
            } else {
                Err(self.syntax("':' is missing"))
            };
        }
        if is_one && self.tokens.takes("{") {
            return self.tags(fields[0]).map(Some);
        }
        if is_one && self.tokens.takes("[") {
            let words = self.tokens.words_until(b']').unwrap_or_default();
            return self.in_brackets(fields[0], &words).map(Some);
        }
        fields.sort_unstable();
        fields.dedup();
        let fields: CommandResult<Vec<_>> =
            fields.into_iter().map(|field| self.of_kind(field, "TEXT")).collect();
        let is_allowed = |field: &usize| self.allowed.binary_search(field).is_ok();
        let fields: Rc<[usize]> = fields?.into_iter().flatten().filter(is_allowed).collect();
        let outer = std::mem::replace(&mut self.fields, fields);
        let inner = if self.settings.is_dialect_2 { self.signed() } else { self.union(Self::signed) };
        self.fields = outer;
        inner
    }

    fn tags(&mut self, field: Option<usize>) -> CommandResult<Condition> {
        let field = self.of_kind(field, "TAG")?;
        let mut any = Vec::new();
        loop {
            self.parts.add(1)?;
            self.work.afford(1, WORD_STEPS)?;
            let start = self.tokens.0;
            let before = self.tokens.takes("*");
            let (before, tag, after) = match self.quoted() {
                Some(quoted) => (before, unescaped(quoted), self.tokens.takes_at_once("*")),
                None => {
                    self.tokens.0 = start;
                    self.tag()?
                }
            };
            if let Some(field) = field {
                if tag.is_empty() && !before {
                    self.demand(field, Flag::IndexEmpty, "INDEXEMPTY")?;
                }
                any.push(Condition::Tag(
                    field,
                    with_stars(normal_tag(&self.schema.fields[field], &tag), before, after),
                ));
            }
            if !self.tokens.takes("|") {
                self.expect("}")?;
                return Ok(joined(any, Condition::Any).unwrap_or(Condition::NOTHING));
            }
        }
    }

    /// A tag without quotes, and whether there is a star before and after it.
    fn tag(&mut self) -> CommandResult<(bool, Vec<u8>, bool)> {
        let mut tag = self.tokens.tag();
        if tag.is_empty() || tag.strip_prefix(b"w'").is_some_and(|rest| rest.contains(&b'\'')) {
            return Err(self.syntax("expected a tag, but the tag is missing or uses the wildcard form w'…', which is not supported"));
        }
        let before = tag.starts_with(b"*") && tag.split_off_first().is_some();
        let backslashes = tag.iter().rev().skip(1).take_while(|byte| **byte == b'\\').count();
        let after = tag.ends_with(b"*") && backslashes.is_multiple_of(2) && tag.split_off_last().is_some();
        let is_parameter = self.settings.is_dialect_2 && tag.starts_with(b"$");
        Ok((before, if is_parameter { self.value(tag)?.to_vec() } else { unescaped(tag) }, after))
    }

    /// Parses `@field == 1`, or one of the other five comparison operators.
    fn comparison(&mut self, field: Option<usize>) -> Parsed {
        let sign = ["==", "!=", "<=", ">=", "<", ">"].into_iter().find(|sign| self.tokens.takes(sign));
        let (sign, word) = sign.zip(self.tokens.number()).ok_or_else(|| self.syntax("':' is missing"))?;
        let number = self.number(word)?;
        let range = match sign {
            "<=" => (Unbounded, Included(number)),
            ">=" => (Included(number), Unbounded),
            "<" => (Unbounded, Excluded(number)),
            ">" => (Excluded(number), Unbounded),
            _ => (Included(number), Included(number)),
        };
        let condition = self
            .of_kind(field, "NUMERIC")?
            .map_or(Condition::NOTHING, |position| Condition::Range(position, range));
        Ok(Some(if sign == "!=" { Condition::Not(condition.into()) } else { condition }))
    }

    fn bound(&mut self, word: &'a [u8]) -> CommandResult<Bound<f64>> {
        let word = if word.starts_with(b"$") { self.value(word)? } else { word };
        match word.strip_prefix(b"(") {
            Some(rest) => self.number(rest.trim_ascii()).map(Excluded),
            None => self.number(word).map(Included),
        }
    }

    /// A range of numbers, a circle, or a range of distances.
    fn in_brackets(&mut self, field: Option<usize>, words: &[&'a [u8]]) -> CommandResult<Condition> {
        let condition = match *words {
            [from] | [from, _] => {
                let range = (self.bound(from)?, self.bound(words[words.len() - 1])?);
                self.of_kind(field, "NUMERIC")?.map(|field| Condition::Range(field, range))
            }
            [word, radius, vector] if is(word, "VECTOR_RANGE") && self.settings.is_dialect_2 => {
                let probe = self.probe(field, vector)?;
                let radius = self.number(radius)?;
                if radius < 0.0 {
                    return Err(self.syntax("a radius must not be negative"));
                }
                self.distances.push((Vec::new(), probe.clone()));
                Some(Condition::Near(probe, radius))
            }
            [longitude, latitude, radius, unit] => {
                let center = position(self.value(longitude)?, self.value(latitude)?)?;
                let radius_m = self.number(radius)? * unit_m(self.value(unit)?)?;
                if radius_m < 0.0 {
                    return Err(self.syntax("a radius must not be negative"));
                }
                self.of_kind(field, "GEO")?.map(|field| Condition::Circle(field, center, radius_m))
            }
            _ => {
                return Err(self.syntax(
                    "brackets must contain [from to], [longitude latitude radius unit] or VECTOR_RANGE",
                ));
            }
        };
        Ok(condition.unwrap_or(Condition::NOTHING))
    }

    fn probe(&mut self, field: Option<usize>, word: &'a [u8]) -> CommandResult<Rc<Probe>> {
        let field =
            self.of_kind(field, "VECTOR")?.ok_or_else(|| self.syntax("the vector field is not indexed"))?;
        let Kind::Vector(space) = &self.schema.fields[field].kind else {
            unreachable!("the kind was checked")
        };
        let vector = space
            .decode(self.value(word)?)
            .map_err(|why| CommandError::err(format_args!("in the query, {why}")))?;
        Ok(Rc::new(Probe { field, vector }))
    }

    /// `[KNN count @field $vector …]`
    fn nearest(&mut self) -> CommandResult<(usize, Rc<Probe>)> {
        self.expect("[")?;
        let words = self.tokens.words_until(b']').unwrap_or_default();
        let form = || {
            CommandError::err(
                "Syntax error: '=>' must be followed by [KNN count @field $vector], in which each further \
                 option needs a value",
            )
        };
        let ([knn, count, [b'@', name @ ..], vector], rest) = words.split_first_chunk().ok_or_else(form)?
        else {
            return Err(form());
        };
        let count = parse_i64(self.value(count)?).and_then(|count| usize::try_from(count).ok());
        let (Some(count), true, (pairs, [])) = (count, is(knn, "KNN"), rest.as_chunks()) else {
            return Err(form());
        };
        let probe = self.probe(self.field_named(name)?, vector)?;
        let mut name = format!("__{}_score", self.schema.fields[probe.field].name).into_bytes();
        for &[option, value] in pairs {
            match &option.to_ascii_uppercase()[..] {
                b"AS" => name = unescaped(self.value(value)?),
                b"EF_RUNTIME" | b"HYBRID_POLICY" | b"BATCH_SIZE" | b"EPSILON" => {}
                _ => return Err(unsupported(option, "after KNN")),
            }
        }
        self.distances.push((name, probe.clone()));
        Ok((count, probe))
    }
}
