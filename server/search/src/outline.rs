//! Describes a parsed query, with the names that the search module uses in FT.EXPLAIN and FT.PROFILE.

use std::fmt::Write as _;
use std::ops::Bound;

use holdfast_protocol::command_table::errors::{CommandError, CommandResult};

use crate::item::{Item, text};
use crate::query::{Condition, Pattern, Query, Words};
use crate::schema::{Flag, Kind, Schema};

/// The maximum size of an outline in bytes. An outline can be far longer than its query, because it repeats
/// the names of the fields for each word.
const BYTES_MAX: usize = 4 << 20;
/// The approximate size of a part without its label, in bytes.
const PART_BYTES: usize = 128;

/// One part of a query.
pub(crate) struct Outline {
    /// The type that FT.PROFILE shows.
    kind: &'static str,
    /// The text that FT.EXPLAIN shows. For a part with children, it is the text before the opening brace.
    label: String,
    children: Vec<Outline>,
    /// The attributes that FT.EXPLAIN shows after the part.
    attributes: String,
    /// The number of documents that the index has found for a word. It is 0 until the search has run.
    frequency: Option<u64>,
}

/// How much of an outline FT.PROFILE shows.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Detail {
    Full,
    /// LIMITED: the alternatives of a union are only counted.
    Limited,
}

struct Builder<'b> {
    schema: &'b Schema,
    /// The number of fields in which a word is searched if the query names none.
    text_fields: usize,
    bytes: usize,
}

impl Outline {
    pub fn of(query: &Query, schema: &Schema) -> CommandResult<Self> {
        let searched = schema.fields.iter().filter(|field| !field.has(Flag::NoIndex));
        let text_fields = searched.filter(|field| matches!(field.kind, Kind::Text { .. })).count();
        let mut builder = Builder { schema, text_fields, bytes: 0 };
        let filter = builder.condition(&query.condition)?;
        let Some((count, probe)) = &query.nearest else { return Ok(filter) };
        let field = &schema.fields[probe.field].name;
        let attributes = format!(" => {{K={count} nearest vectors in @{field}, by exact search}}");
        Ok(Self { attributes, ..builder.part("VECTOR", "VECTOR ".to_owned(), vec![filter])? })
    }

    /// Appends the lines of FT.EXPLAIN to `out`.
    pub fn write_lines(&self, depth: usize, out: &mut String) {
        let indent = "  ".repeat(depth);
        _ = write!(out, "{indent}{}", self.label);
        if !self.children.is_empty() {
            out.push_str("{\n");
            self.children.iter().for_each(|child| child.write_lines(depth + 1, out));
            _ = write!(out, "{indent}}}");
        }
        _ = writeln!(out, "{}", self.attributes);
    }

    /// The part `Iterators profile` of FT.PROFILE.
    pub fn to_item(&self, detail: Detail) -> Item {
        let mut pairs = vec![("Type", text(self.kind))];
        pairs
            .extend(self.frequency.map(|count| ("Estimated number of matches", Item::Count(count as usize))));
        pairs.push(match &self.children[..] {
            [] => ("Term", text(&self.label)),
            children if detail == Detail::Limited && self.kind == "UNION" => (
                "Child iterators",
                text(&format!("The number of iterators in the union is {}", children.len())),
            ),
            children => {
                ("Child iterators", Item::List(children.iter().map(|child| child.to_item(detail)).collect()))
            }
        });
        Item::Map(pairs)
    }
}

fn pattern_label(pattern: &Pattern) -> String {
    let lossy = String::from_utf8_lossy;
    match pattern {
        Pattern::Exact(term) if term.is_empty() => "\"\"".to_owned(),
        Pattern::Exact(term) => lossy(term).into_owned(),
        Pattern::Prefix(term) => format!("PREFIX{{{}*}}", lossy(term)),
        Pattern::Suffix(term) => format!("SUFFIX{{*{}}}", lossy(term)),
        Pattern::Infix(term) => format!("INFIX{{*{}*}}", lossy(term)),
        Pattern::Fuzzy(term, _) => format!("FUZZY{{{term}}}"),
    }
}

/// The number of a bound, and the sign for comparing with it.
fn bound_parts(bound: Bound<f64>, if_unbounded: f64) -> (f64, &'static str) {
    match bound {
        Bound::Included(number) => (number, "<="),
        Bound::Excluded(number) => (number, "<"),
        Bound::Unbounded => (if_unbounded, "<="),
    }
}

impl Builder<'_> {
    fn part(&mut self, kind: &'static str, label: String, children: Vec<Outline>) -> CommandResult<Outline> {
        self.bytes += PART_BYTES + label.len();
        if self.bytes > BYTES_MAX {
            return Err(CommandError::err(format_args!(
                "the plan of the query would take more than {BYTES_MAX} bytes. Use fewer conditions"
            )));
        }
        Ok(Outline { kind, label, children, attributes: String::new(), frequency: None })
    }

    fn leaf(&mut self, kind: &'static str, label: String) -> CommandResult<Outline> {
        self.part(kind, label, Vec::new())
    }

    fn group(&mut self, kind: &'static str, label: &str, parts: &[Condition]) -> CommandResult<Outline> {
        let children = parts.iter().map(|part| self.condition(part)).collect::<Result<_, _>>()?;
        self.part(kind, label.to_owned(), children)
    }

    fn condition(&mut self, condition: &Condition) -> CommandResult<Outline> {
        let schema = self.schema;
        let name = |field: &usize| &schema.fields[*field].name;
        match condition {
            Condition::All(parts) if parts.is_empty() => self.leaf("WILDCARD", "<WILDCARD>".to_owned()),
            Condition::Any(parts) if parts.is_empty() => self.leaf("EMPTY", "<empty>".to_owned()),
            Condition::All(parts) => self.group("INTERSECT", "INTERSECT ", parts),
            Condition::Any(parts) => self.group("UNION", "UNION ", parts),
            Condition::Not(inner) => self.group("NOT", "NOT", std::slice::from_ref(inner)),
            Condition::Optional(inner) => self.group("OPTIONAL", "OPTIONAL", std::slice::from_ref(inner)),
            Condition::Weighted(weight, inner) => {
                let mut part = self.condition(inner)?;
                _ = write!(part.attributes, " => {{ $weight: {}; }}", *weight as f32);
                Ok(part)
            }
            Condition::Text { fields, words, frequency } => {
                Ok(Outline { frequency: Some(frequency.get()), ..self.words(fields, words)? })
            }
            Condition::Tag(field, pattern) => {
                let tag = self.leaf("TAG", pattern_label(pattern))?;
                self.part("TAG", format!("TAG:@{} ", name(field)), vec![tag])
            }
            Condition::Range(field, (from, to)) => {
                let (from, above) = bound_parts(*from, f64::NEG_INFINITY);
                let (to, below) = bound_parts(*to, f64::INFINITY);
                self.leaf(
                    "NUMERIC",
                    format!("NUMERIC {{{from:.6} {above} @{} {below} {to:.6}}}", name(field)),
                )
            }
            Condition::Circle(field, center, radius_m) => {
                let center = format!("{:.6},{:.6}", center.longitude, center.latitude);
                self.leaf("GEO", format!("GEO {}:{{{center} --> {radius_m:.6} m}}", name(field)))
            }
            Condition::Near(probe, radius) => {
                let field = name(&probe.field);
                self.leaf(
                    "VECTOR",
                    format!("VECTOR {{distance in @{field} <= {radius:.6}, by exact search}}"),
                )
            }
            Condition::Missing(field) => self.leaf("MISSING", format!("ISMISSING{{{}}}", name(field))),
        }
    }

    fn words(&mut self, fields: &[usize], words: &Words) -> CommandResult<Outline> {
        let names = Vec::from_iter(fields.iter().map(|field| &self.schema.fields[*field].name[..]));
        let place =
            if fields.len() == self.text_fields { String::new() } else { format!("@{}:", names.join("|")) };
        let has_stems = fields.iter().any(|field| !self.schema.fields[*field].has(Flag::NoStem));
        let mut term = |word: &str| self.leaf("TEXT", format!("{place}{word}"));
        match words {
            Words::One(pattern) => term(&pattern_label(pattern)),
            Words::Stemmed { word, .. } if !has_stems => term(word),
            Words::Stemmed { word, stem } => {
                let forms = vec![term(word)?, term(&format!("+{stem}(expanded)"))?];
                self.part("UNION", format!("{place}UNION "), forms)
            }
            Words::Phrase(phrase) => {
                let terms = phrase.iter().map(|word| term(word)).collect::<Result<_, _>>()?;
                self.part("INTERSECT", format!("{place}EXACT "), terms)
            }
        }
    }
}
