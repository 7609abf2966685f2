//! SORT: loads the elements, sorts them, and replies with the result or stores it.

use std::borrow::Cow;
use std::ops::Range;

use holdfast_protocol::command_table::errors::CommandError;
use holdfast_storage::mutation::{Bin, ListEnd, Mutation, SmallList};
use holdfast_storage::slots::LockedSlots;
use holdfast_storage::types::ValueRef;

use super::order::sorted;
use super::pattern::{Pattern, hold_slots};
use super::query::SortQuery;
use crate::context::{CommandResult, DataContext, whole};

/// Maximum number of values that one command may return or store. Many elements times many GET options would
/// take too long.
const VALUES_MAX: usize = 1 << 26;
/// Maximum total size of the values found by GET that one command may store. GET may find the same large
/// value for every element.
const STORED_BYTES_MAX: usize = 512 << 20;

/// `SORT key [BY pattern] [LIMIT offset count] [GET pattern …] [ASC|DESC] [ALPHA] [STORE destination]`
pub fn sort(context: &mut DataContext<'_, '_>) -> CommandResult {
    run(context, true)
}

/// As SORT, without STORE
pub fn sort_ro(context: &mut DataContext<'_, '_>) -> CommandResult {
    run(context, false)
}

fn run(context: &mut DataContext<'_, '_>, may_store: bool) -> CommandResult {
    let mut query = SortQuery::parse(context, may_store)?;
    let DataContext { arguments, data, reply, .. } = context;
    let elements = wanted(data, arguments[1], &mut query)?;
    let count = elements.len().saturating_mul(query.gets.len().max(1));
    if query.gets.len() > 1 && count > VALUES_MAX {
        let text = format!("ERR SORT with several GET options finds no more than {VALUES_MAX} values");
        return Err(CommandError::Text(text.into()));
    }
    hold_slots(data, &query.gets, &elements);
    let gets = if query.gets.is_empty() { &[Pattern::Element][..] } else { &query.gets[..] };
    let values = elements.iter().flat_map(|element| gets.iter().map(move |get| (get, element)));
    let Some(destination) = query.store else {
        reply.array(count);
        values.for_each(|(get, element)| reply.bulk_or_null(get.value(data, element).as_deref()));
        return Ok(());
    };
    let (mut stored, mut bytes) = (Vec::with_capacity(count), 0);
    for (get, element) in values {
        // As in Redis, a missing value is stored as an empty string.
        let value = get.value(data, element).map_or(Vec::new(), Cow::into_owned);
        bytes += if *get == Pattern::Element { 0 } else { value.len() };
        if bytes > STORED_BYTES_MAX {
            let text = format!("ERR SORT stores no more than {STORED_BYTES_MAX} bytes that GET finds");
            return Err(CommandError::Text(text.into()));
        }
        stored.push(Bin::Owned(value));
    }
    let creating =
        Mutation::ListPush { key: destination.into(), end: ListEnd::Right, values: SmallList::of(stored) };
    data.replace_value(destination, (count > 0).then_some(creating));
    reply.count(count);
    Ok(())
}

/// The elements that remain after LIMIT, in the requested order.
fn wanted(data: &mut LockedSlots<'_>, key: &[u8], query: &mut SortQuery<'_>) -> CommandResult<Vec<Vec<u8>>> {
    let mut elements: Vec<Vec<u8>> = match whole(data.get(key))? {
        None => return Ok(Vec::new()),
        Some(ValueRef::Set(set)) => {
            if !query.is_sorted() {
                // A set has no order, so sort it alphabetically. Redis does so only for STORE and in scripts.
                (query.by, query.alpha) = (None, true);
            }
            set.iter().map(Cow::into_owned).collect()
        }
        Some(ValueRef::List(list)) => {
            let range = needed(query, list.len());
            list.range(range.start, range.len()).map(<[u8]>::to_vec).collect()
        }
        Some(ValueRef::SortedSet(set)) => {
            let range = needed(query, set.len());
            let members = set.iter_from(range.start).take(range.len());
            members.map(|(member, _)| member.to_vec()).collect()
        }
        Some(_) => return Err(CommandError::WrongType),
    };
    if query.is_sorted() {
        hold_slots(data, query.by.as_slice(), &elements);
        elements = sorted(data, elements, query)?;
        let range = query.range(elements.len());
        elements.truncate(range.end);
        elements.drain(..range.start);
    } else if query.descending {
        elements.reverse();
    }
    Ok(elements)
}

/// The positions of the elements to load: all if they must be sorted, otherwise those that remain after
/// LIMIT. With DESC, LIMIT counts from the last element.
fn needed(query: &SortQuery<'_>, length: usize) -> Range<usize> {
    let range = query.range(length);
    match (query.is_sorted(), query.descending) {
        (true, _) => 0..length,
        (false, true) => length - range.end..length - range.start,
        (false, false) => range,
    }
}
