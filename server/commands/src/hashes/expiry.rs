//! Hash fields that expire: HEXPIRE HPEXPIRE HEXPIREAT HPEXPIREAT HTTL HPTTL HEXPIRETIME HPEXPIRETIME
//! HPERSIST HSETEX HGETEX, and HGETDEL.

use std::borrow::Cow;
use std::collections::BTreeMap;

use foldhash::HashSet;
use holdfast_protocol::command_table::arguments::{integer, is};
use holdfast_protocol::command_table::errors::CommandError;
use holdfast_storage::mutation::Mutation;
use holdfast_storage::slots::{LockedSlots, Refusal};
use holdfast_storage::types::LiveHash;

use super::expired_fields::{delete_expired_of, expire_now};
use super::write::check_length;
use crate::context::{CommandResult, DataContext, TypedValues};
use crate::keys::{Condition, round_to_seconds};
use crate::strings::options::{AllowedOptions, SetOptions};

/// Sets the fields' expiry time. If that time has passed, deletes the fields.
fn expire_at(data: &mut LockedSlots<'_>, key: &[u8], fields: &[&[u8]], at_ms: u64) -> Result<(), Refusal> {
    if fields.is_empty() {
        return Ok(());
    }
    if at_ms <= data.now_ms() {
        return expire_now(data, key, fields);
    }
    let fields = fields.iter().map(|&field| field.into()).collect();
    data.mutate_or_report(&Mutation::FieldsExpireAt { key: key.into(), at_ms, fields })
}

fn persist(data: &mut LockedSlots<'_>, key: &[u8], fields: &[&[u8]]) -> Result<(), Refusal> {
    let fields = fields.iter().map(|&field| field.into()).collect();
    data.mutate(&Mutation::FieldsExpireAt { key: key.into(), at_ms: 0, fields })?;
    Ok(())
}

/// The fields that a command changes. Each is listed only once, even if the command names it several times.
#[derive(Default)]
struct DistinctFields<'f> {
    in_order: Vec<&'f [u8]>,
    known: HashSet<&'f [u8]>,
}

impl<'f> DistinctFields<'f> {
    fn contains(&self, field: &[u8]) -> bool {
        self.known.contains(field)
    }

    /// Adds a field. Returns whether it is new.
    fn add(&mut self, field: &'f [u8]) -> bool {
        let is_new = self.known.insert(field);
        self.in_order.extend(is_new.then_some(field));
        is_new
    }
}

type ArgSlice<'r, 'a> = &'r [&'a [u8]];

/// Splits the arguments from `arguments[first]` on into the options, and the fields that follow
/// `FIELDS numfields`. A field takes `width` arguments. As in Redis 8.4, options may also follow the fields.
fn around_fields<'r, 'a>(
    arguments: &'r [&'a [u8]],
    first: usize,
    width: usize,
) -> CommandResult<(Cow<'r, [&'a [u8]]>, ArgSlice<'r, 'a>)> {
    const OPTIONS: [&str; 12] =
        ["EX", "PX", "EXAT", "PXAT", "KEEPTTL", "PERSIST", "NX", "XX", "GT", "LT", "FNX", "FXX"];
    let args = arguments.get(first..).unwrap_or_default();
    let index = args.iter().position(|word| is(word, "FIELDS")).ok_or(CommandError::Syntax)?;
    let (before, [_fields, count, rest @ ..]) = args.split_at(index) else {
        return Err(CommandError::Syntax);
    };
    let count = integer(count).ok().and_then(|count| usize::try_from(count).ok()).filter(|&count| count > 0);
    match count.and_then(|count| rest.split_at_checked(count.checked_mul(width)?)) {
        Some((fields, [])) => Ok((before.into(), fields)),
        Some((fields, after)) if OPTIONS.iter().any(|option| is(after[0], option)) => {
            Ok(([before, after].concat().into(), fields))
        }
        _ => Err(wrong_count()),
    }
}

fn wrong_count() -> CommandError {
    CommandError::Text(
        "ERR numfields should be greater than 0 and match the provided number of fields".into(),
    )
}

/// The fields of a command that has nothing between its key and FIELDS.
fn only_fields<'r, 'a>(arguments: &'r [&'a [u8]]) -> CommandResult<ArgSlice<'r, 'a>> {
    if !is(arguments[2], "FIELDS") {
        let text = "ERR Mandatory argument FIELDS is missing or not at the right position";
        return Err(CommandError::Text(text.into()));
    }
    let (options, fields) = around_fields(arguments, 2, 1)?;
    if options.is_empty() { Ok(fields) } else { Err(wrong_count()) }
}

/// `HEXPIRE key seconds [NX|XX|GT|LT] FIELDS numfields field [field …]`
pub fn hexpire(context: &mut DataContext<'_, '_>) -> CommandResult {
    expire(context, "hexpire", 1000, false)
}

/// `HPEXPIRE key milliseconds [NX|XX|GT|LT] FIELDS numfields field [field …]`
pub fn hpexpire(context: &mut DataContext<'_, '_>) -> CommandResult {
    expire(context, "hpexpire", 1, false)
}

/// `HEXPIREAT key time [NX|XX|GT|LT] FIELDS numfields field [field …]`
pub fn hexpireat(context: &mut DataContext<'_, '_>) -> CommandResult {
    expire(context, "hexpireat", 1000, true)
}

/// `HPEXPIREAT key time-ms [NX|XX|GT|LT] FIELDS numfields field [field …]`
pub fn hpexpireat(context: &mut DataContext<'_, '_>) -> CommandResult {
    expire(context, "hpexpireat", 1, true)
}

/// Sets the fields' expiry time. Replies for each field: 2 when it is deleted at once, 1 when its expiry time
/// is set, 0 when the condition forbids that, -2 when there is no such field.
fn expire(
    context: &mut DataContext<'_, '_>,
    command: &'static str,
    unit_ms: i64,
    absolute: bool,
) -> CommandResult {
    let DataContext { arguments, data, reply, .. } = context;
    let key = arguments[1];
    let (conditions, fields) = around_fields(arguments, 3, 1)?;
    let condition = Condition::parse(&conditions)?;
    let base_ms = if absolute { 0 } else { data.now_ms() as i64 };
    let number = integer(arguments[2])?;
    let at_ms = number.checked_mul(unit_ms).and_then(|ms| ms.checked_add(base_ms)).filter(|_| number >= 0);
    let at_ms = at_ms.ok_or(CommandError::InvalidExpire { command })?;
    let hash = data.hash(key)?;
    let is_past = at_ms <= data.now_ms() as i64;
    let mut changed = DistinctFields::default();
    reply.array(fields.len());
    for &field in fields {
        // If the same command has already changed the field, use its new state.
        let is_changed = changed.contains(field);
        let expiry_ms =
            |hash: LiveHash<'_>| if is_changed { Some(at_ms.unsigned_abs()) } else { hash.expiry_ms(field) };
        reply.integer(match hash.filter(|hash| hash.contains(field)) {
            None => -2,
            Some(_) if is_changed && is_past => -2,
            Some(hash) if !condition.allows(expiry_ms(hash), at_ms) => 0,
            Some(_) => {
                changed.add(field);
                if is_past { 2 } else { 1 }
            }
        });
    }
    expire_at(data, key, &changed.in_order, at_ms.unsigned_abs())?;
    Ok(())
}

/// `HTTL key FIELDS numfields field [field …]`
pub fn httl(context: &mut DataContext<'_, '_>) -> CommandResult {
    reply_times(context, |at_ms, now_ms| round_to_seconds(at_ms.saturating_sub(now_ms)))
}

/// `HPTTL key FIELDS numfields field [field …]`
pub fn hpttl(context: &mut DataContext<'_, '_>) -> CommandResult {
    reply_times(context, u64::saturating_sub)
}

/// `HEXPIRETIME key FIELDS numfields field [field …]`
pub fn hexpiretime(context: &mut DataContext<'_, '_>) -> CommandResult {
    reply_times(context, |at_ms, _| round_to_seconds(at_ms))
}

/// `HPEXPIRETIME key FIELDS numfields field [field …]`
pub fn hpexpiretime(context: &mut DataContext<'_, '_>) -> CommandResult {
    reply_times(context, |at_ms, _| at_ms)
}

/// Replies for each field with its expiry time, -1 when it has none, -2 when there is no such field.
fn reply_times(context: &mut DataContext<'_, '_>, show: impl Fn(u64, u64) -> u64) -> CommandResult {
    let DataContext { arguments, data, reply, .. } = context;
    let fields = only_fields(arguments)?;
    let hash = data.hash(arguments[1])?;
    reply.array(fields.len());
    for field in fields {
        let Some(hash) = hash.filter(|hash| hash.contains(field)) else {
            reply.integer(-2);
            continue;
        };
        let time = hash.expiry_ms(field).map(|at_ms| show(at_ms, data.now_ms()));
        reply.integer(time.map_or(-1, |time| i64::try_from(time).unwrap_or(i64::MAX)));
    }
    Ok(())
}

/// `HPERSIST key FIELDS numfields field [field …]`: replies for each field 1, -1 when it had no expiry time,
/// -2 when there is no such field.
pub fn hpersist(context: &mut DataContext<'_, '_>) -> CommandResult {
    let DataContext { arguments, data, reply, .. } = context;
    let key = arguments[1];
    let fields = only_fields(arguments)?;
    let hash = data.hash(key)?;
    let mut changed = DistinctFields::default();
    reply.array(fields.len());
    for &field in fields {
        reply.integer(match hash.filter(|hash| hash.contains(field)) {
            None => -2,
            Some(hash) if hash.expiry_ms(field).is_none() || !changed.add(field) => -1,
            Some(_) => 1,
        });
    }
    if !changed.in_order.is_empty() {
        persist(data, key, &changed.in_order)?;
    }
    Ok(())
}

/// `HGETDEL key FIELDS numfields field [field …]`
pub fn hgetdel(context: &mut DataContext<'_, '_>) -> CommandResult {
    let DataContext { arguments, data, reply, .. } = context;
    let key = arguments[1];
    let fields = only_fields(arguments)?;
    let hash = data.hash(key)?;
    let mut taken = DistinctFields::default();
    reply.array(fields.len());
    for &field in fields {
        let value = hash.and_then(|hash| hash.get(field)).filter(|_| taken.add(field));
        reply.bulk_or_null(value);
    }
    if !taken.in_order.is_empty() {
        let fields = taken.in_order.into_iter().map(Into::into).collect();
        data.mutate(&Mutation::HashDelete { key: key.into(), fields })?;
    }
    Ok(())
}

/// `HGETEX key [EX seconds|PX milliseconds|EXAT time|PXAT time-ms|PERSIST] FIELDS numfields field [field …]`
pub fn hgetex(context: &mut DataContext<'_, '_>) -> CommandResult {
    let DataContext { arguments, data, reply, .. } = context;
    let key = arguments[1];
    let (args, fields) = around_fields(arguments, 2, 1)?;
    let options = SetOptions::parse(&args, AllowedOptions::GetEx)?;
    let at_ms = options.time.map(|time| time.at_ms_or_now(data.now_ms(), "hgetex")).transpose()?;
    let hash = data.hash(key)?;
    // If the new expiry time is in the past, each field is deleted when the command first names it.
    let deletes = at_ms.is_some_and(|at_ms| at_ms <= data.now_ms());
    let mut named = DistinctFields::default();
    reply.array(fields.len());
    for &field in fields {
        let value = hash.and_then(|hash| hash.get(field)).filter(|_| named.add(field) || !deletes);
        reply.bulk_or_null(value);
    }
    let exists = |field: &&[u8]| hash.is_some_and(|hash| hash.contains(field));
    let expires = |field: &&[u8]| hash.is_some_and(|hash| hash.expiry_ms(field).is_some());
    match at_ms {
        Some(at_ms) => {
            let fields: Vec<&[u8]> = fields.iter().copied().filter(exists).collect();
            expire_at(data, key, &fields, at_ms)?;
        }
        None if options.persist => {
            let fields: Vec<&[u8]> = fields.iter().copied().filter(expires).collect();
            if !fields.is_empty() {
                persist(data, key, &fields)?;
            }
        }
        None => {}
    }
    Ok(())
}

/// `HSETEX key [NX|XX] [FNX|FXX] [EX seconds|PX milliseconds|EXAT time|PXAT time-ms|KEEPTTL] FIELDS numfields
/// field value [field value …]`: replies 1, or 0 when a condition forbids it
pub fn hsetex(context: &mut DataContext<'_, '_>) -> CommandResult {
    let DataContext { arguments, data, reply, .. } = context;
    let key = arguments[1];
    let (args, pairs) = around_fields(arguments, 2, 2)?;
    let mut options = SetOptions::default();
    let mut only_new = false;
    let mut only_existing = false;
    let mut args = args.iter().copied();
    while let Some(word) = args.next() {
        if is(word, "FNX") && !only_existing {
            only_new = true;
        } else if is(word, "FXX") && !only_new {
            only_existing = true;
        } else if !options.take(word, &mut args, AllowedOptions::MsetEx) {
            return Err(CommandError::Syntax);
        }
    }
    let at_ms = options.time.map(|time| time.at_ms_or_now(data.now_ms(), "hsetex")).transpose()?;
    let pairs = pairs.as_chunks().0.iter().map(|&[field, value]| (field, value));
    pairs.clone().try_for_each(|(field, value)| check_length(field, value))?;
    let hash = data.hash(key)?;
    let exists = |(field, _): (&[u8], &[u8])| hash.is_some_and(|hash| hash.contains(field));
    let is_refused = options.only_new && hash.is_some()
        || options.only_existing && hash.is_none()
        || only_new && pairs.clone().any(exists)
        || only_existing && !pairs.clone().all(exists);
    reply.integer((!is_refused).into());
    if is_refused {
        return Ok(());
    }
    let fields: Vec<&[u8]> = pairs.clone().map(|(field, _)| field).collect();
    let mut kept: BTreeMap<u64, Vec<&[u8]>> = BTreeMap::new();
    for &field in hash.filter(|_| options.keep_expiry).iter().flat_map(|_| &fields) {
        if let Some(at_ms) = hash.and_then(|hash| hash.expiry_ms(field)) {
            kept.entry(at_ms).or_default().push(field);
        }
    }
    delete_expired_of(data, key, fields.iter().copied())?;
    let pairs = pairs.map(|(field, value)| (field.into(), value.into())).collect();
    data.mutate(&Mutation::HashSet { key: key.into(), pairs })?;
    for (at_ms, fields) in kept {
        expire_at(data, key, &fields, at_ms)?;
    }
    if let Some(at_ms) = at_ms {
        expire_at(data, key, &fields, at_ms)?;
    }
    Ok(())
}
