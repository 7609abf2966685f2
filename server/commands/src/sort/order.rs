//! Sorts the elements for SORT.

use std::borrow::Cow;
use std::cell::Cell;
use std::cmp::Ordering;

use holdfast_protocol::command_table::errors::CommandError;
use holdfast_storage::number::parse_f64;
use holdfast_storage::slots::LockedSlots;

use super::query::SortQuery;
use crate::context::CommandResult;
use crate::results::{Collection, Gathered, check_cold_growth, check_memory};

/// The number of elements, and the elements.
pub type Elements<'d> = (usize, Box<dyn Iterator<Item = &'d [u8]> + 'd>);

/// Sorts the elements. Elements with equal numeric weights are ordered by their bytes. With ALPHA, elements
/// with equal weights keep their order.
///
/// # Errors
/// When a weight is not a number, or the work does not fit into the memory margin.
pub fn sorted<'d>(
    data: &'d LockedSlots<'_>,
    elements: Elements<'d>,
    query: &SortQuery<'_>,
) -> CommandResult<Gathered> {
    match (query.alpha, query.by) {
        (true, None) => by_weight(data, elements, query, |_, _| Ok(()), |one, other| one.1.cmp(other.1)),
        (true, Some(pattern)) => {
            // The weights from cold values are copies.
            let copied_bytes = Cell::new(0);
            let weight = |index, element| {
                let weight = pattern.value(data, element);
                if let Some(Cow::Owned(copy)) = &weight {
                    let before = copied_bytes.replace(copied_bytes.get() + copy.len());
                    check_cold_growth(data, before, copied_bytes.get())?;
                }
                Ok((weight, if query.descending { usize::MAX - index } else { index }))
            };
            by_weight(data, elements, query, weight, |one, other| one.0.cmp(&other.0))
        }
        (false, pattern) => {
            let weight = |_, element| match pattern {
                Some(pattern) => pattern.value(data, element).map_or(Ok(0.0), |weight| number(&weight)),
                None => number(element),
            };
            by_weight(data, elements, query, weight, |one, other| {
                one.0.partial_cmp(&other.0).unwrap_or(Ordering::Equal).then_with(|| one.1.cmp(other.1))
            })
        }
    }
}

/// Finds the weight of each element once, sorts the elements, and gathers those that remain after LIMIT.
fn by_weight<'d, W>(
    data: &LockedSlots<'_>,
    (length, elements): Elements<'d>,
    query: &SortQuery<'_>,
    weight: impl Fn(usize, &'d [u8]) -> CommandResult<W>,
    compare: impl Fn(&(W, &[u8]), &(W, &[u8])) -> Ordering,
) -> CommandResult<Gathered> {
    // Only the elements up to the end of the LIMIT range need to be sorted.
    let range = query.range(length);
    let most = (2 * range.end).max(4096).min(length);
    let table_bytes = most * size_of::<(W, &[u8])>();
    check_memory(data, table_bytes)?;
    let in_order = |one: &(W, &'d [u8]), other: &(W, &'d [u8])| {
        let order = compare(one, other);
        if query.descending { order.reverse() } else { order }
    };
    let mut weighed: Vec<(W, &'d [u8])> = Vec::with_capacity(most);
    for (index, element) in elements.enumerate() {
        if weighed.len() == most {
            weighed.select_nth_unstable_by(range.end, in_order);
            weighed.truncate(range.end);
        }
        weighed.push((weight(index, element)?, element));
    }
    // Use an unstable sort, because a stable sort would need more memory.
    weighed.sort_unstable_by(in_order);
    let wanted = weighed[range].iter().map(|(_, element)| *element);
    check_memory(data, table_bytes + wanted.clone().map(<[u8]>::len).sum::<usize>())?;
    Gathered::of(data, Collection::List, wanted)
}

/// Parses a sort weight as C's `strtod` does: the text ends at a zero byte, leading spaces are skipped, and
/// an empty text is 0.
fn number(weight: &[u8]) -> CommandResult<f64> {
    let text = weight.split(|&byte| byte == 0).next().unwrap_or_default();
    if text.is_empty() {
        return Ok(0.0);
    }
    let is_space = |byte: &u8| matches!(byte, b' ' | b'\t'..=b'\r');
    let start = text.iter().position(|byte| !is_space(byte)).unwrap_or(text.len());
    let refusal = "ERR One or more scores can't be converted into double";
    parse_f64(&text[start..]).ok_or(CommandError::Text(refusal.into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_weight_is_read_as_c_reads_it() {
        for (text, expected) in [
            (&b"1.5"[..], Some(1.5)),
            (b" \t-2", Some(-2.0)),
            (b"", Some(0.0)),
            (b"\0x", Some(0.0)),
            (b"3\0x", Some(3.0)),
            (b"0x10", Some(16.0)),
            (b"inf", Some(f64::INFINITY)),
            (b" ", None),
            (b"1 ", None),
            (b"nan", None),
            (b"1e999", None),
        ] {
            assert_eq!(number(text).ok(), expected, "{}", text.escape_ascii());
        }
    }
}
