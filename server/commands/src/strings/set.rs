//! Commands that store whole strings: SET SETNX SETEX PSETEX GETSET MSET MSETNX MSETEX. Also DELEX and
//! DELIFEQ, which delete a key if it has the expected value, and DIGEST, which gives the digest for such a
//! condition.

use holdfast_protocol::command_table::arguments::at_least;
use holdfast_protocol::command_table::errors::CommandError;
use holdfast_storage::mutation::{DeleteReason, Expiry, Mutation};
use holdfast_storage::slots::{LockedSlots, Refusal};
use holdfast_storage::types::ValueRef;

use super::options::{AllowedOptions, SetOptions, TimeOption, ValueCondition, digest as digest_of};
use super::value::reply_string;
use crate::context::{CommandResult, DataContext, TypedValues};

/// `SET key value [NX|XX|IFEQ value|IFNE value|IFDEQ digest|IFDNE digest] [GET] [EX seconds|PX
/// milliseconds|EXAT time|PXAT time-ms|KEEPTTL]`
pub fn set(context: &mut DataContext<'_, '_>) -> CommandResult {
    let DataContext { arguments, data, reply, .. } = context;
    let key = arguments[1];
    let value = arguments[2];
    if arguments.len() == 3 {
        store(data, key, value, Expiry::Clear)?;
        reply.ok();
        return Ok(());
    }
    let options = SetOptions::parse(&arguments[3..], AllowedOptions::Set)?;
    let expiry = expiry_after(&options, data, "set")?;
    if options.get {
        reply_string(reply, data.string(key)?);
    }
    let refused = match options.condition {
        Some(condition) => !condition.is_met(data.string(key)?)?,
        None => (options.only_new || options.only_existing) && options.only_new == data.touch(key).is_some(),
    };
    if !refused {
        store(data, key, value, expiry)?;
    }
    match (options.get, refused) {
        (true, _) => {}
        (false, true) => reply.null(),
        (false, false) => reply.ok(),
    }
    Ok(())
}

fn expiry_after(
    options: &SetOptions<'_>,
    data: &LockedSlots<'_>,
    command: &'static str,
) -> CommandResult<Expiry> {
    Ok(match options.time {
        Some(time) => Expiry::At(time.at_ms(data.now_ms(), command)?),
        None if options.keep_expiry => Expiry::Keep,
        None => Expiry::Clear,
    })
}

/// Sets the key. If the expiry time has already passed, deletes the key instead, so that replicas need not
/// check the time themselves.
fn store(data: &mut LockedSlots<'_>, key: &[u8], value: &[u8], expiry: Expiry) -> Result<(), Refusal> {
    match expiry {
        Expiry::At(at_ms) if at_ms <= data.now_ms() => {
            if data.touch(key).is_some() {
                data.mutate(&Mutation::Delete { key: key.into(), reason: DeleteReason::Command })?;
            }
        }
        _ => {
            data.mutate(&Mutation::SetString { key: key.into(), value: value.into(), expiry })?;
        }
    }
    Ok(())
}

/// SETNX key value
pub fn setnx(context: &mut DataContext<'_, '_>) -> CommandResult {
    let DataContext { arguments, data, reply, .. } = context;
    let is_new = data.touch(arguments[1]).is_none();
    if is_new {
        store(data, arguments[1], arguments[2], Expiry::Clear)?;
    }
    reply.integer(is_new.into());
    Ok(())
}

/// SETEX key seconds value
pub fn setex(context: &mut DataContext<'_, '_>) -> CommandResult {
    let time = TimeOption::seconds(context.arguments[2]);
    set_until(context, time, "setex")
}

/// PSETEX key milliseconds value
pub fn psetex(context: &mut DataContext<'_, '_>) -> CommandResult {
    let time = TimeOption::milliseconds(context.arguments[2]);
    set_until(context, time, "psetex")
}

fn set_until(
    context: &mut DataContext<'_, '_>,
    time: TimeOption<'_>,
    command: &'static str,
) -> CommandResult {
    let DataContext { arguments, data, reply, .. } = context;
    let at_ms = time.at_ms(data.now_ms(), command)?;
    store(data, arguments[1], arguments[3], Expiry::At(at_ms))?;
    reply.ok();
    Ok(())
}

/// GETSET key value
pub fn getset(context: &mut DataContext<'_, '_>) -> CommandResult {
    let DataContext { arguments, data, reply, .. } = context;
    let key = arguments[1];
    let value = arguments[2];
    reply_string(reply, data.string(key)?);
    store(data, key, value, Expiry::Clear)?;
    Ok(())
}

/// `MSET key value [key value …]`
pub fn mset(context: &mut DataContext<'_, '_>) -> CommandResult {
    let DataContext { arguments, data, reply, .. } = context;
    store_pairs(data, pairs(arguments)?)?;
    reply.ok();
    Ok(())
}

/// `MSETNX key value [key value …]`
pub fn msetnx(context: &mut DataContext<'_, '_>) -> CommandResult {
    let DataContext { arguments, data, reply, .. } = context;
    let pairs = pairs(arguments)?;
    let all_new = pairs.as_chunks().0.iter().all(|[key, _]| data.touch(key).is_none());
    if all_new {
        store_pairs(data, pairs)?;
    }
    reply.integer(all_new.into());
    Ok(())
}

fn pairs<'r, 'a>(arguments: &'r [&'a [u8]]) -> CommandResult<&'r [&'a [u8]]> {
    if arguments.len().is_multiple_of(2) {
        return Err(CommandError::wrong_arity(arguments));
    }
    Ok(&arguments[1..])
}

fn store_pairs(data: &mut LockedSlots<'_>, pairs: &[&[u8]]) -> Result<(), Refusal> {
    for [key, value] in pairs.as_chunks().0 {
        store(data, key, value, Expiry::Clear)?;
    }
    Ok(())
}

/// `MSETEX numkeys key value [key value …] [NX|XX] [EX seconds|PX milliseconds|EXAT time|PXAT
/// time-ms|KEEPTTL]`
pub fn msetex(context: &mut DataContext<'_, '_>) -> CommandResult {
    let DataContext { arguments, data, reply, .. } = context;
    let count = at_least(arguments[1], 1, "ERR invalid numkeys value")?;
    let pairs_end = usize::try_from(count).ok().and_then(|count| count.checked_mul(2)?.checked_add(2));
    let Some((pairs, args)) = pairs_end.and_then(|end| arguments.split_at_checked(end)) else {
        return Err(CommandError::Text("ERR wrong number of key-value pairs".into()));
    };
    let options = SetOptions::parse(args, AllowedOptions::MsetEx)?;
    let expiry = expiry_after(&options, data, "msetex")?;
    let pairs = pairs[2..].as_chunks::<2>().0.iter();
    let fits = |pair: &[&[u8]; 2]| match data.touch(pair[0]) {
        Some(_) => !options.only_new,
        None => !options.only_existing,
    };
    let are_set = pairs.clone().all(fits);
    if are_set {
        for pair in pairs {
            store(data, pair[0], pair[1], expiry)?;
        }
    }
    reply.integer(are_set.into());
    Ok(())
}

/// `DELEX key [IFEQ value|IFNE value|IFDEQ digest|IFDNE digest]`
pub fn delex(context: &mut DataContext<'_, '_>) -> CommandResult {
    let DataContext { arguments, data, .. } = context;
    let refused = |text: &'static str| CommandError::Text(text.into());
    let goes = match arguments[2..] {
        [] => data.touch(arguments[1]).is_some(),
        [word, value] => match data.get(arguments[1]) {
            None => false,
            Some(ValueRef::String(string)) => ValueCondition::read(word, &mut std::iter::once(value))
                .ok_or(refused("ERR Invalid condition. Use IFEQ, IFNE, IFDEQ, or IFDNE"))?
                .is_met(Some(string))?,
            Some(_) => return Err(refused("ERR Key should be of string type if conditions are specified")),
        },
        _ => return Err(CommandError::wrong_arity(arguments)),
    };
    delete_if(context, goes)
}

/// DELIFEQ key value
pub fn delifeq(context: &mut DataContext<'_, '_>) -> CommandResult {
    let DataContext { arguments, data, .. } = context;
    let goes = ValueCondition::Equal(arguments[2]).is_met(data.string(arguments[1])?)?;
    delete_if(context, goes)
}

fn delete_if(context: &mut DataContext<'_, '_>, goes: bool) -> CommandResult {
    let DataContext { arguments, data, reply, .. } = context;
    let key = arguments[1];
    if goes {
        data.mutate(&Mutation::Delete { key: key.into(), reason: DeleteReason::Command })?;
    }
    reply.integer(goes.into());
    Ok(())
}

/// DIGEST key: replies with the digest that IFDEQ and IFDNE compare.
pub fn digest(context: &mut DataContext<'_, '_>) -> CommandResult {
    let DataContext { arguments, data, reply, .. } = context;
    let digest = data.string(arguments[1])?.map(digest_of);
    reply.bulk_or_null(digest.as_ref().map(String::as_bytes));
    Ok(())
}
