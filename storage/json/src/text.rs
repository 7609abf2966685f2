//! FORMAT: the compact text of a JSON value (RFC 8259), as it is in memory, in the log and in slot snapshots.
//! Equal values with the same order of members have equal texts.
//!
//! ```text
//! space   = none outside of strings
//! string  = only ", \ and the characters below U+0020 are escaped: \b \t \n \f \r, else \u00xx
//! integer = digits, from -2^63 to 2^64 - 1
//! float   = the fewest digits that give the same 64 bits, with ".0" or an exponent: 1000.0, 1e16
//! object  = no name occurs twice
//! ```

use std::fmt;
use std::hash::BuildHasher as _;

use foldhash::fast::FixedState;
use serde::de::{self, DeserializeSeed, Deserializer, MapAccess, SeqAccess, Visitor};

use crate::scan::{Items, joined};

/// Maximum size of a document's text, in bytes.
pub const BYTES_MAX: usize = 64 << 20;
/// Maximum nesting depth of arrays and objects. `serde_json` does not read deeper nesting.
pub const DEPTH_MAX: usize = 127;

/// A valid JSON value, in its compact form.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Text {
    text: String,
    depth: usize,
}

/// What is wrong with a text, and where.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct TextError(serde_json::Error);

/// A JSON number.
#[derive(Clone, Copy, PartialEq, Debug)]
pub enum Number {
    /// An integer from -2^63 to 2^64 - 1.
    Integer(i128),
    /// A finite floating-point number.
    Float(f64),
}

impl Number {
    /// The nearest float.
    pub fn to_f64(self) -> f64 {
        match self {
            Self::Integer(integer) => integer as f64,
            Self::Float(float) => float,
        }
    }
}

impl Text {
    /// Parses a client's text. If several members have the same name, the value of the last one is kept.
    ///
    /// # Errors
    /// When the text is not JSON, is nested more than [`DEPTH_MAX`] deep, or takes more than [`BYTES_MAX`].
    pub fn parse(bytes: &[u8]) -> Result<Self, TextError> {
        Self::read(bytes, BYTES_MAX)
    }

    /// As [`Self::parse`], for a text from a log or a slot snapshot. It may have any size.
    ///
    /// # Errors
    /// When the text is not JSON, or is nested too deeply.
    pub fn parse_stored(bytes: &[u8]) -> Result<Self, TextError> {
        Self::read(bytes, usize::MAX)
    }

    fn read(bytes: &[u8], bytes_max: usize) -> Result<Self, TextError> {
        let out = String::with_capacity(bytes.len().min(bytes_max));
        let mut writer = Writer { out, bytes_max, names: Vec::new(), depth: 0, deepest: 0 };
        let mut reader = serde_json::Deserializer::from_slice(bytes);
        writer.deserialize(&mut reader).and_then(|()| reader.end()).map_err(TextError)?;
        Ok(Self { text: writer.out, depth: writer.deepest })
    }

    /// A string.
    pub fn string(string: &str) -> Self {
        Self { text: serde_json::to_string(string).expect("any string can be written"), depth: 0 }
    }

    /// `true` or `false`.
    pub fn boolean(truth: bool) -> Self {
        Self { text: truth.to_string(), depth: 0 }
    }

    /// A number. Returns `None` if JSON, or this crate, cannot represent the number.
    pub fn number(number: Number) -> Option<Self> {
        let text = match number {
            Number::Integer(integer) if (i64::MIN.into()..=u64::MAX.into()).contains(&integer) => {
                integer.to_string()
            }
            Number::Float(float) if float.is_finite() => ryu::Buffer::new().format_finite(float).to_owned(),
            _ => return None,
        };
        Some(Self { text, depth: 0 })
    }

    /// Builds an array of these elements. The result may be nested one level deeper than [`DEPTH_MAX`], in
    /// which case it cannot be stored in any document.
    pub fn array(elements: &[Self]) -> Self {
        let depth = 1 + elements.iter().map(Self::depth).max().unwrap_or(0);
        Self { text: joined(false, &Vec::from_iter(elements.iter().map(Self::as_str))), depth }
    }

    /// The compact text.
    pub fn as_str(&self) -> &str {
        &self.text
    }

    /// The nesting depth of arrays and objects. It is 0 for any other value.
    pub fn depth(&self) -> usize {
        self.depth
    }
}

/// Writes the compact form of what serde_json reads.
struct Writer {
    out: String,
    bytes_max: usize,
    /// The hashes of the member names of all objects that have been opened but not yet closed.
    names: Vec<u64>,
    depth: usize,
    deepest: usize,
}

impl Writer {
    fn put<E: de::Error>(&mut self, pieces: &[&str]) -> Result<(), E> {
        if self.out.len() + pieces.iter().map(|piece| piece.len()).sum::<usize>() > self.bytes_max {
            return Err(E::custom(format_args!("a document may take at most {BYTES_MAX} bytes")));
        }
        pieces.iter().for_each(|piece| self.out.push_str(piece));
        Ok(())
    }

    fn open(&mut self, bracket: char) {
        self.out.push(bracket);
        self.depth += 1;
        self.deepest = self.deepest.max(self.depth);
    }

    /// Ends an array or object. The closing bracket replaces the comma after the last item.
    fn close<E: de::Error>(&mut self, bracket: &str) -> Result<(), E> {
        self.out.truncate(self.out.len() - usize::from(self.out.ends_with(',')));
        self.depth -= 1;
        self.put(&[bracket])
    }

    /// Whether two of the members from `first` on may have the same name.
    fn may_repeat_name(&mut self, first: usize) -> bool {
        let hashes = &mut self.names[first..];
        hashes.sort_unstable();
        hashes.windows(2).any(|pair| pair[0] == pair[1])
    }
}

/// Removes repeated names from an object. Each name keeps the position of its first occurrence, and gets the
/// value of its last occurrence.
#[cold]
fn without_repeated_names(object: &str) -> String {
    let (mut places, mut members) = (foldhash::HashMap::default(), Vec::new());
    for item in Items::of(object) {
        let place = *places.entry(item.name).or_insert(members.len());
        members.resize(members.len().max(place + 1), "");
        members[place] = &object[item.start..item.value.end];
    }
    joined(true, &members)
}

impl<'de> DeserializeSeed<'de> for &mut Writer {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, reader: D) -> Result<(), D::Error> {
        reader.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for &mut Writer {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a JSON value")
    }

    fn visit_unit<E: de::Error>(self) -> Result<(), E> {
        self.put(&["null"])
    }

    fn visit_bool<E: de::Error>(self, truth: bool) -> Result<(), E> {
        self.put(&[if truth { "true" } else { "false" }])
    }

    fn visit_i64<E: de::Error>(self, integer: i64) -> Result<(), E> {
        self.put(&[itoa::Buffer::new().format(integer)])
    }

    fn visit_u64<E: de::Error>(self, integer: u64) -> Result<(), E> {
        self.put(&[itoa::Buffer::new().format(integer)])
    }

    fn visit_f64<E: de::Error>(self, float: f64) -> Result<(), E> {
        self.put(&[ryu::Buffer::new().format_finite(float)])
    }

    /// Only a string without escapes can be borrowed, and such a string needs no escapes in the output
    /// either.
    fn visit_borrowed_str<E: de::Error>(self, string: &'de str) -> Result<(), E> {
        self.put(&["\"", string, "\""])
    }

    fn visit_str<E: de::Error>(self, string: &str) -> Result<(), E> {
        self.put(&[Text::string(string).as_str()])
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut elements: A) -> Result<(), A::Error> {
        self.open('[');
        while elements.next_element_seed(&mut *self)?.is_some() {
            self.out.push(',');
        }
        self.close("]")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut members: A) -> Result<(), A::Error> {
        let (object_start, first) = (self.out.len(), self.names.len());
        self.open('{');
        let mut start = self.out.len();
        while members.next_key_seed(&mut *self)?.is_some() {
            self.names.push(FixedState::default().hash_one(&self.out[start..]));
            self.out.push(':');
            members.next_value_seed(&mut *self)?;
            self.out.push(',');
            start = self.out.len();
        }
        self.close::<A::Error>("}")?;
        if self.may_repeat_name(first) {
            let object = without_repeated_names(&self.out[object_start..]);
            self.out.replace_range(object_start.., &object);
        }
        self.names.truncate(first);
        Ok(())
    }
}
