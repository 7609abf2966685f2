//! The values in replies, and their order.

use std::borrow::Cow;
use std::cmp::Ordering;
use std::sync::Arc;

use holdfast_json::{JsonRef, Kind, Number};
use holdfast_protocol::resp::ReplyWriter;
use holdfast_storage::number::{format_f64, parse_f64};

/// About how many bytes an allocation takes in addition to its contents: for reference counts, and because
/// the allocator rounds sizes up.
pub(crate) const ALLOCATION_BYTES: usize = 32;

/// How many digits of a fractional number a reply shows.
#[derive(Clone, Copy)]
pub(crate) enum Digits {
    All,
    /// Twelve significant digits, as in Redis's search module. This hides the rounding errors of arithmetic,
    /// so it is used for computed numbers, but not for stored ones.
    Rounded,
}

/// A value in a row of results. Numbers sort first, then texts, then lists, and missing values last.
#[derive(Clone, Default)]
pub(crate) enum Cell {
    Number(f64),
    Text(Arc<[u8]>),
    List(Arc<[Cell]>),
    #[default]
    Missing,
}

impl Cell {
    pub fn text(bytes: &[u8]) -> Self {
        Self::Text(bytes.into())
    }

    /// Converts a JSON value. A string loses its quotes, a boolean becomes 1 or 0, and an array or object
    /// becomes its JSON text.
    pub fn of_json(value: JsonRef<'_>) -> Self {
        match (value.kind(), value.as_number()) {
            (Kind::Null, _) => Self::Missing,
            (Kind::Boolean, _) => Self::of_truth(value.as_bool() == Some(true)),
            // Larger integers are kept as text, because a float would lose some of their digits.
            (
                _,
                Some(
                    number @ (Number::Float(_) | Number::Integer(-0x20_0000_0000_0000..=0x20_0000_0000_0000)),
                ),
            ) => Self::Number(number.to_f64()),
            _ => Self::text(value.as_str().unwrap_or_else(|| value.to_string().into()).as_bytes()),
        }
    }

    pub fn of_truth(truth: bool) -> Self {
        Self::Number(u8::from(truth).into())
    }

    pub fn is_missing(&self) -> bool {
        matches!(self, Self::Missing)
    }

    /// The cell's value as a number, also if the number is stored as text.
    pub fn number(&self) -> Option<f64> {
        match self {
            Self::Number(number) => Some(*number),
            Self::Text(text) => parse_f64(text),
            Self::List(_) | Self::Missing => None,
        }
    }

    /// The cell's value as text, also if it is a number.
    pub fn as_text(&self) -> Option<Cow<'_, [u8]>> {
        match self {
            Self::Number(number) => Some(format_f64(rounded(*number)).to_vec().into()),
            Self::Text(text) => Some(Cow::Borrowed(text)),
            Self::List(_) | Self::Missing => None,
        }
    }

    /// The items of a list. Any other value counts as a list with one item.
    pub fn items(&self) -> &[Self] {
        if let Self::List(items) = self { items } else { std::slice::from_ref(self) }
    }

    /// Whether FILTER keeps a row for which its expression has this value.
    pub fn is_true(&self) -> bool {
        match self {
            Self::Number(number) => *number != 0.0,
            Self::Text(text) => !text.is_empty(),
            Self::List(items) => !items.is_empty(),
            Self::Missing => false,
        }
    }

    /// The bytes of heap memory that the cell uses, not counting its own size.
    pub fn bytes(&self) -> usize {
        match self {
            Self::Text(text) => ALLOCATION_BYTES + text.len(),
            Self::List(items) => ALLOCATION_BYTES + items.iter().map(Self::total_bytes).sum::<usize>(),
            Self::Number(_) | Self::Missing => 0,
        }
    }

    /// As [`Self::bytes`], plus the cell's own size.
    pub fn total_bytes(&self) -> usize {
        size_of::<Self>() + self.bytes()
    }

    /// Compares two cells for sorting. Missing values come last in both ascending and descending order.
    pub fn order(&self, other: &Self, is_descending: bool) -> Ordering {
        if is_descending && !self.is_missing() && !other.is_missing() {
            other.cmp(self)
        } else {
            self.cmp(other)
        }
    }

    /// Writes the cell to a reply. Numbers are written as strings too, in both RESP2 and RESP3.
    pub fn write(&self, reply: &mut ReplyWriter<'_>) {
        self.write_with(reply, Digits::All);
    }

    /// As [`Self::write`], and may round numbers.
    pub fn write_with(&self, reply: &mut ReplyWriter<'_>, digits: Digits) {
        match *self {
            Self::Number(number) if number.fract() == 0.0 && number.abs() < i64::MAX as f64 => {
                reply.bulk_integer(number as i64);
            }
            Self::Number(number) => reply.bulk(&format_f64(match digits {
                Digits::All => number,
                Digits::Rounded => rounded(number),
            })),
            Self::Text(ref text) => reply.bulk(text),
            Self::List(ref items) => {
                reply.array(items.len());
                items.iter().for_each(|item| item.write_with(reply, digits));
            }
            Self::Missing => reply.null(),
        }
    }

    /// The position of the cell's type in the sort order.
    fn rank(&self) -> u8 {
        match self {
            Self::Number(_) => 0,
            Self::Text(_) => 1,
            Self::List(_) => 2,
            Self::Missing => 3,
        }
    }
}

/// Rounds a fractional number as [`Digits::Rounded`] describes.
fn rounded(number: f64) -> f64 {
    if number.fract() == 0.0 { number } else { format!("{number:.11e}").parse().unwrap_or(number) }
}

impl Ord for Cell {
    fn cmp(&self, other: &Self) -> Ordering {
        match (self, other) {
            // Adding 0.0 turns -0 into 0, so that the two compare equal.
            (Self::Number(one), Self::Number(other)) => (one + 0.0).total_cmp(&(other + 0.0)),
            (Self::Text(one), Self::Text(other)) => one.cmp(other),
            (Self::List(one), Self::List(other)) => one.cmp(other),
            _ => self.rank().cmp(&other.rank()),
        }
    }
}

impl PartialOrd for Cell {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Cell {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Cell {}

/// Writes the parts of a search's or an aggregation's reply that surround the results. In RESP2, the results
/// take `elements` elements of the reply.
pub(crate) fn write_results<E>(
    reply: &mut ReplyWriter<'_>,
    [total, results, elements]: [usize; 3],
    write: impl FnOnce(&mut ReplyWriter<'_>) -> Result<(), E>,
) -> Result<(), E> {
    if !reply.is_resp3() {
        reply.array(1 + elements);
        reply.count(total);
        return write(reply);
    }
    reply.map(5);
    reply.simple("attributes");
    reply.array(0);
    reply.simple("total_results");
    reply.count(total);
    reply.simple("format");
    reply.simple("STRING");
    reply.simple("results");
    reply.array(results);
    write(reply)?;
    reply.simple("warning");
    reply.array(0);
    Ok(())
}
