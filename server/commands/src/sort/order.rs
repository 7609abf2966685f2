//! Sorts the elements for SORT.

use std::borrow::Cow;
use std::cmp::Ordering;

use holdfast_protocol::command_table::errors::CommandError;
use holdfast_storage::number::parse_f64;
use holdfast_storage::slots::LockedSlots;

use super::query::SortQuery;
use crate::context::CommandResult;

/// Sorts the elements. Elements with equal numeric weights are ordered by their bytes. With ALPHA, elements
/// with equal weights keep their order.
///
/// # Errors
/// When a weight is not a number.
pub fn sorted(
    data: &LockedSlots<'_>,
    elements: Vec<Vec<u8>>,
    query: &SortQuery<'_>,
) -> CommandResult<Vec<Vec<u8>>> {
    match (query.alpha, query.by) {
        (true, None) => by_weight(elements, query, |_| Ok(()), |one, other| one.1.cmp(&other.1)),
        (true, Some(pattern)) => {
            let weight = |element: &[u8]| Ok(pattern.value(data, element).map(Cow::into_owned));
            by_weight(elements, query, weight, |one, other| one.0.cmp(&other.0))
        }
        (false, pattern) => {
            let weight = |element: &[u8]| match pattern {
                Some(pattern) => pattern.value(data, element).map_or(Ok(0.0), |weight| number(&weight)),
                None => number(element),
            };
            by_weight(elements, query, weight, |one, other| {
                one.0.partial_cmp(&other.0).unwrap_or(Ordering::Equal).then_with(|| one.1.cmp(&other.1))
            })
        }
    }
}

/// Finds the weight of each element once, then sorts the elements.
fn by_weight<W>(
    elements: Vec<Vec<u8>>,
    query: &SortQuery<'_>,
    weight: impl Fn(&[u8]) -> CommandResult<W>,
    compare: impl Fn(&(W, Vec<u8>), &(W, Vec<u8>)) -> Ordering,
) -> CommandResult<Vec<Vec<u8>>> {
    let weighed = elements.into_iter().map(|element| Ok((weight(&element)?, element)));
    let mut weighed = weighed.collect::<CommandResult<Vec<_>>>()?;
    weighed.sort_by(|one, other| {
        let order = compare(one, other);
        if query.descending { order.reverse() } else { order }
    });
    Ok(weighed.into_iter().map(|(_, element)| element).collect())
}

/// Reads a weight as C does: it ends at a zero byte, space in front is skipped, and an empty one is 0.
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
