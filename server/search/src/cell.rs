//! The values in replies, and their order.

use std::cmp::Ordering;
use std::sync::Arc;

use holdfast_json::{JsonRef, Kind, Number};
use holdfast_protocol::resp::ReplyWriter;
use holdfast_storage::number::{format_f64, parse_f64};

/// A value in a row of results. Numbers sort before texts, and texts sort before missing values.
#[derive(Clone, Default)]
pub(crate) enum Cell {
    Number(f64),
    Text(Arc<[u8]>),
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
            Self::Missing => None,
        }
    }

    /// The bytes of heap memory that the cell uses, not counting its own size.
    pub fn bytes(&self) -> usize {
        if let Self::Text(text) = self { text.len() + 2 * size_of::<usize>() } else { 0 }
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
        match *self {
            Self::Number(number) if number.fract() == 0.0 && number.abs() < i64::MAX as f64 => {
                reply.bulk_integer(number as i64);
            }
            Self::Number(number) => reply.bulk(&format_f64(number)),
            Self::Text(ref text) => reply.bulk(text),
            Self::Missing => reply.null(),
        }
    }
}

impl Ord for Cell {
    fn cmp(&self, other: &Self) -> Ordering {
        match (self, other) {
            // Adding 0.0 turns -0 into 0, so that the two compare equal.
            (Self::Number(one), Self::Number(other)) => (one + 0.0).total_cmp(&(other + 0.0)),
            (Self::Text(one), Self::Text(other)) => one.cmp(other),
            (Self::Missing, Self::Missing) => Ordering::Equal,
            (Self::Number(_), _) | (_, Self::Missing) => Ordering::Less,
            (_, Self::Number(_)) | (Self::Missing, _) => Ordering::Greater,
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
