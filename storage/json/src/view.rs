//! Reads the values of a document.

use std::borrow::Cow;
use std::fmt;

use crate::document::{Json, Node, Part, Wide};
use crate::edit::Step;
use crate::scan::{Items, inner};
use crate::text::{Number, Text};

/// The type of a value.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[allow(missing_docs, reason = "they are JSON's types")]
pub enum Kind {
    Null,
    Boolean,
    Number,
    String,
    Array,
    Object,
}

/// A value within a document, or the whole document.
#[derive(Clone, Copy)]
pub struct JsonRef<'d>(Form<'d>);

#[derive(Clone, Copy)]
enum Form<'d> {
    Text(&'d str),
    Wide(&'d Wide),
}

/// The white space for pretty-printing a text.
#[derive(Clone, Copy, Default)]
pub struct Layout<'s> {
    /// The indentation before an item. It is repeated once for each array or object that encloses the item.
    pub indent: &'s [u8],
    /// At the end of a line.
    pub newline: &'s [u8],
    /// Between a name and its value.
    pub space: &'s [u8],
}

impl Json {
    /// The whole document.
    pub fn root(&self) -> JsonRef<'_> {
        JsonRef(match &*self.0 {
            Node::Block(text) => Form::Text(text),
            Node::Wide(wide) => Form::Wide(wide),
        })
    }

    /// The document's text, if the document is small enough to be stored as one block.
    pub fn as_block(&self) -> Option<&str> {
        if let Node::Block(text) = &*self.0 { Some(text) } else { None }
    }
}

impl Text {
    /// The whole value. Finding an item in the value takes time in proportion to the value's length.
    pub fn root(&self) -> JsonRef<'_> {
        JsonRef(Form::Text(self.as_str()))
    }
}

/// The characters of a name or a string, given its compact text.
pub fn unquoted(text: &str) -> Cow<'_, str> {
    match memchr::memchr(b'\\', text.as_bytes()) {
        None => inner(text).into(),
        Some(_) => Cow::Owned(serde_json::from_str(text).expect("the text was checked")),
    }
}

impl<'d> JsonRef<'d> {
    /// Its type.
    pub fn kind(self) -> Kind {
        match self.0 {
            Form::Wide(Wide { is_object: true, .. }) => Kind::Object,
            Form::Wide(_) => Kind::Array,
            Form::Text(text) => match text.as_bytes()[0] {
                b'{' => Kind::Object,
                b'[' => Kind::Array,
                b'"' => Kind::String,
                b't' | b'f' => Kind::Boolean,
                b'n' => Kind::Null,
                _ => Kind::Number,
            },
        }
    }

    /// The name of its type, as JSON.TYPE gives it.
    pub fn type_name(self) -> &'static str {
        match self.kind() {
            Kind::Null => "null",
            Kind::Boolean => "boolean",
            Kind::Number if matches!(self.as_number(), Some(Number::Integer(_))) => "integer",
            Kind::Number => "number",
            Kind::String => "string",
            Kind::Array => "array",
            Kind::Object => "object",
        }
    }

    fn text_of(self, kind: Kind) -> Option<&'d str> {
        match self.0 {
            Form::Text(text) if self.kind() == kind => Some(text),
            _ => None,
        }
    }

    /// The value as a boolean, or `None` if it has another type.
    pub fn as_bool(self) -> Option<bool> {
        self.text_of(Kind::Boolean).map(|text| text == "true")
    }

    /// The value as a number, or `None` if it has another type.
    pub fn as_number(self) -> Option<Number> {
        let text = self.text_of(Kind::Number)?;
        text.parse().map(Number::Integer).ok().or_else(|| text.parse().map(Number::Float).ok())
    }

    /// The value as an unescaped string, or `None` if it has another type.
    pub fn as_str(self) -> Option<Cow<'d, str>> {
        self.text_of(Kind::String).map(unquoted)
    }

    /// The length of the unescaped string in bytes, or `None` if the value is not a string.
    pub fn string_bytes(self) -> Option<usize> {
        self.as_str().map(|string| string.len())
    }

    /// Number of elements or members.
    pub fn count(self) -> usize {
        match self.0 {
            Form::Text(text) => Items::of(text).count(),
            Form::Wide(wide) => wide.count(),
        }
    }

    /// The member or element that a step leads to.
    pub fn get(self, step: Step<'_>) -> Option<Self> {
        match self.0 {
            Form::Text(text) => step.find(text).map(|item| Self(Form::Text(&text[item.value]))),
            Form::Wide(wide) => {
                let (position, step) = wide.locate(step)?;
                let Part { name, json, .. } = &wide.parts[position];
                if name.is_some() { Some(json.root()) } else { json.root().get(step) }
            }
        }
    }

    /// Like [`Self::get`], but for looking up many names. All lookups together take linear time.
    pub fn finder(self) -> impl FnMut(Step<'_>) -> Option<Self> {
        const SCANS_MAX: usize = 8;
        let mut scans = 0;
        let mut members = None;
        move |step| match (self.0, step) {
            (Form::Text(text), Step::Name(name)) if scans == SCANS_MAX && text.starts_with('{') => {
                let all =
                    || foldhash::HashMap::from_iter(Items::of(text).map(|it| (it.name, &text[it.value])));
                members.get_or_insert_with(all).get(name).map(|value| Self(Form::Text(value)))
            }
            _ => {
                scans = SCANS_MAX.min(scans + 1);
                self.get(step)
            }
        }
    }

    /// The members or elements, each with the step to it.
    pub fn items(self) -> impl Iterator<Item = (Step<'d>, Self)> {
        self.items_from(0)
    }

    /// As [`Self::items`], from an index on.
    pub fn items_from(self, index: usize) -> impl Iterator<Item = (Step<'d>, Self)> {
        let (mut run, parts) = match self.0 {
            Form::Text(text) => (Items::of(text), &[][..]),
            Form::Wide(wide) => (Items::default(), &wide.parts[wide.position_of(index)..]),
        };
        let skipped = index - parts.first().map_or(0, |part| part.first);
        let mut parts = parts.iter();
        let named = std::iter::from_fn(move || {
            loop {
                if let Some(item) = run.next() {
                    return Some((item.name, Self(Form::Text(&run.text[item.value]))));
                }
                let part = parts.next()?;
                match &part.name {
                    Some(name) => return Some((name, part.json.root())),
                    None => run = Items::of(part.run()?),
                }
            }
        });
        named.skip(skipped).enumerate().map(move |(number, (name, value)): (_, (&str, _))| {
            (if name.is_empty() { Step::Index(index + number) } else { Step::Name(name) }, value)
        })
    }

    /// The length of the value's JSON text in bytes.
    pub fn text_bytes(self) -> usize {
        match self.0 {
            Form::Text(text) => text.len(),
            Form::Wide(wide) => wide.text_bytes(),
        }
    }

    /// The maximum number of bytes that are scanned to find one item.
    pub(crate) fn scanned_bytes(self) -> usize {
        match self.0 {
            Form::Text(text) if text.starts_with(['[', '{']) => text.len(),
            Form::Text(_) => 0,
            Form::Wide(_) => 2048,
        }
    }

    /// Calls `each` with consecutive pieces of the value's text.
    pub fn write(self, each: &mut dyn FnMut(&str)) {
        match self.0 {
            Form::Text(text) => each(text),
            Form::Wide(wide) => wide.write(each),
        }
    }

    /// Whether the values are equal, whatever the order of their members is. 1 and 1.0 differ.
    pub fn is_same(self, other: JsonRef<'_>) -> bool {
        match (self.0, other.0, self.kind()) {
            _ if self.text_bytes() != other.text_bytes() || self.kind() != other.kind() => false,
            (Form::Text(one), Form::Text(other), _) if one == other => true,
            (.., Kind::Array) => {
                self.items().zip(other.items()).all(|((_, one), (_, other))| one.is_same(other))
            }
            (.., Kind::Object) => {
                let mut beside = other.items();
                let mut find = other.finder();
                self.items().all(|(step, one)| {
                    // Try the member at the same position first, because equal objects usually have their
                    // members in the same order.
                    let next = beside.next().filter(|(own, _)| *own == step).map(|(_, value)| value);
                    next.or_else(|| find(step)).is_some_and(|other| one.is_same(other))
                })
            }
            _ => false,
        }
    }
}

impl fmt::Display for JsonRef<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut done = Ok(());
        self.write(&mut |piece| done = done.and_then(|()| f.write_str(piece)));
        done
    }
}

impl Layout<'_> {
    /// Adds the white space to a compact text. `None` if that gives more than `bytes_max` bytes.
    pub fn apply(self, compact: &[u8], bytes_max: usize) -> Option<Vec<u8>> {
        let mut out = Vec::new();
        let mut depth = 0;
        let mut is_string = false;
        let mut is_escaped = false;
        let new_line = |out: &mut Vec<u8>, depth: usize| {
            (out.len() + self.newline.len() + depth * self.indent.len() <= bytes_max).then(|| {
                out.extend_from_slice(self.newline);
                (0..depth).for_each(|_| out.extend_from_slice(self.indent));
            })
        };
        for (at, &byte) in compact.iter().enumerate() {
            if !is_string && matches!(byte, b']' | b'}') && !matches!(compact[at - 1], b'[' | b'{') {
                depth -= 1;
                new_line(&mut out, depth)?;
            }
            out.push(byte);
            match byte {
                _ if std::mem::take(&mut is_escaped) => {}
                b'"' => is_string = !is_string,
                b'\\' => is_escaped = true,
                _ if is_string => {}
                b'[' | b'{' if !matches!(compact[at + 1], b']' | b'}') => {
                    depth += 1;
                    new_line(&mut out, depth)?;
                }
                b',' => new_line(&mut out, depth)?,
                b':' => out.extend_from_slice(self.space),
                _ => {}
            }
            (out.len() <= bytes_max).then_some(())?;
        }
        Some(out)
    }
}
