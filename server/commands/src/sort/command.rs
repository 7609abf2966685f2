//! SORT: loads the elements, sorts them, and replies with the result or stores it.

use std::borrow::Cow;

use holdfast_protocol::command_table::errors::CommandError;
use holdfast_storage::slots::LockedSlots;
use holdfast_storage::types::ValueRef;

use super::order::{Elements, sorted};
use super::pattern::{Pattern, hold_slots, slots_of};
use super::query::SortQuery;
use crate::context::{CommandResult, DataContext, whole};
use crate::results::{Collection, Gathered, check_cold_growth, check_cold_read};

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
    let count = elements.count().saturating_mul(query.gets.len().max(1));
    if query.gets.len() > 1 && count > VALUES_MAX {
        let text = format!("ERR SORT with several GET options can fetch no more than {VALUES_MAX} values");
        return Err(CommandError::Text(text.into()));
    }
    hold_slots(data, slots_of(&query.gets, elements.elements()));
    let gets = if query.gets.is_empty() { &[Pattern::Element][..] } else { &query.gets[..] };
    let Some(destination) = query.store else {
        reply.array(count);
        return elements.consume(|element| {
            gets.iter().try_for_each(|get| {
                let before = reply.position();
                reply.bulk_or_null(get.value(data, element).as_deref());
                check_cold_growth(data, before, reply.position())
            })
        });
    };
    let mut stored = Gathered::new(Collection::List);
    let mut bytes = 0;
    elements.consume(|element| {
        gets.iter().try_for_each(|get| {
            // As in Redis, a missing value is stored as an empty string.
            let value = get.value(data, element).unwrap_or_default();
            bytes += if *get == Pattern::Element { 0 } else { value.len() };
            if bytes > STORED_BYTES_MAX {
                let text = format!(
                    "ERR SORT can store no more than {STORED_BYTES_MAX} bytes of values fetched with GET"
                );
                return Err(CommandError::Text(text.into()));
            }
            stored.push(data, &[&value])
        })
    })?;
    reply.count(stored.store(data, destination)?);
    Ok(())
}

/// The elements that remain after LIMIT, in the requested order.
fn wanted(data: &mut LockedSlots<'_>, key: &[u8], query: &mut SortQuery<'_>) -> CommandResult<Gathered> {
    let Some(value) = whole(data.get(key))? else { return Ok(Gathered::new(Collection::List)) };
    let mut owned = Vec::new();
    if let ValueRef::List(list) = value
        && list.cold_bytes() > 0
    {
        let mut range = if query.is_sorted() { 0..list.len() } else { query.range(list.len()) };
        let is_reversed = query.descending && !query.is_sorted();
        if is_reversed {
            range = list.len().saturating_sub(range.end)..list.len().saturating_sub(range.start);
        }
        check_cold_read(data, list.cold_bytes_in(range.clone()) + range.len() * size_of::<Vec<u8>>())?;
        owned.extend(list.range(range.start, range.len()).map(Cow::into_owned));
        if is_reversed {
            owned.reverse();
        }
    }
    if let ValueRef::Set(set) = value {
        if !query.is_sorted() {
            // A set has no order, so sort it alphabetically. Redis does so only for STORE and in scripts.
            query.by = None;
            query.alpha = true;
        }
        owned.extend(set.iter().take_while(|member| matches!(member, Cow::Owned(_))).map(Cow::into_owned));
    }
    let (_, elements) = elements_of(value, &owned, query)?;
    if !query.is_sorted() {
        return Gathered::of(data, Collection::List, elements);
    }
    let slots = slots_of(query.by.as_slice(), elements);
    hold_slots(data, slots);
    let value = data.keyspace(key).peek(key, data.now_ms()).expect("the key's slot is held");
    sorted(data, elements_of(value, &owned, query)?, query)
}

/// Returns all elements if they must be sorted, and otherwise only those that remain after LIMIT, in the
/// requested order. `owned` holds the elements that cannot be borrowed from the value: the members of a set
/// that stores its members as integers, or all wanted elements of a list with cold parts.
fn elements_of<'d>(
    value: ValueRef<'d>,
    owned: &'d [Vec<u8>],
    query: &SortQuery<'_>,
) -> CommandResult<Elements<'d>> {
    let is_reversed = query.descending && !query.is_sorted();
    let needed = |length| {
        let range = if query.is_sorted() { 0..length } else { query.range(length) };
        (range.start, range.len())
    };
    let borrowed = |element| if let Cow::Borrowed(text) = element { Some(text) } else { None };
    let owned = owned.iter().map(Vec::as_slice);
    Ok(match value {
        ValueRef::Set(set) => (set.len(), Box::new(set.iter().filter_map(borrowed).chain(owned))),
        ValueRef::List(list) if list.cold_bytes() > 0 => (owned.len(), Box::new(owned)),
        ValueRef::List(list) => match needed(list.len()) {
            (start, count) if is_reversed => {
                (count, Box::new(list.iter_rev().skip(start).take(count).filter_map(borrowed)))
            }
            (start, count) => (count, Box::new(list.range(start, count).filter_map(borrowed))),
        },
        ValueRef::SortedSet(set) => match needed(set.len()) {
            (start, count) if is_reversed => {
                let members = set.iter_rev_from(set.len().saturating_sub(start + 1));
                (count, Box::new(members.take(count).map(|(member, _)| member)))
            }
            (start, count) => (count, Box::new(set.iter_from(start).take(count).map(|(member, _)| member))),
        },
        _ => return Err(CommandError::WrongType),
    })
}
