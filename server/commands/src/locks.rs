//! Locks with fencing tokens: HF.LOCK HF.EXTEND HF.UNLOCK, and the check that HF.FENCED makes. A lock is an
//! expiring hash with the fields `owner` and `token`. Like any other key, a lock can be read by every client,
//! is logged and replicated, and survives a failover.

use std::ops::RangeInclusive;

use holdfast_ids::SlotId;
use holdfast_protocol::command_table::arguments::{integer, is};
use holdfast_protocol::command_table::errors::CommandError;
use holdfast_storage::mutation::{DeleteReason, Mutation, SmallList};
use holdfast_storage::number::parse_i64;
use holdfast_storage::slots::{LockedSlots, Refusal};
use holdfast_storage::types::{Type, ValueRef};

use crate::context::{CommandResult, DataContext, TypedValues};

const OWNER: &[u8] = b"owner";
const TOKEN: &[u8] = b"token";
/// Longest name of an owner in bytes. The name is logged with every lock.
const OWNER_BYTES_MAX: usize = 64 << 10;

/// Owner and token of the lock at `name`; `None` when the lock is free.
fn holder<'d>(data: &'d LockedSlots<'_>, name: &[u8]) -> CommandResult<Option<(&'d [u8], i64)>> {
    let Some(hash) = data.hash(name)? else { return Ok(None) };
    let holder = hash.get(OWNER).zip(hash.get(TOKEN).and_then(parse_i64));
    let no_lock = "ERR the key holds a hash that is not a lock created by HF.LOCK";
    holder.map(Some).ok_or(CommandError::Text(no_lock.into()))
}

/// Whether a key with this value and expiry is a lock that HF.LOCK created. Restoring a backup skips such
/// keys, because newer tokens may have been issued for these locks since the backup.
pub fn is_lock(value: ValueRef<'_>, expiry_ms: Option<u64>) -> bool {
    let ValueRef::Hash(hash) = value else { return false };
    expiry_ms.is_some()
        && hash.len() == 2
        && hash.contains(OWNER)
        && hash.get(TOKEN).and_then(parse_i64).is_some()
}

/// Gives each lock in the slot a new token, if its token is in the range `old`. The owner and the expiry time
/// stay the same. A standby calls this when it is promoted, because writes that it never received may have
/// given any of its locks to another owner.
pub fn renew_tokens(
    data: &mut LockedSlots<'_>,
    slot: SlotId,
    old: RangeInclusive<i64>,
) -> Result<(), Refusal> {
    let mut found = Vec::new();
    for (database, keys) in data.slot(slot).databases().filter(|(_, keys)| keys.volatile_len() > 0) {
        keys.for_each_key(|stored| {
            if stored.expiry_ms().is_some()
                && stored.value_type() == Type::Hash
                && let read = stored.read()
                && let value @ ValueRef::Hash(hash) = read.get()
                && is_lock(value, stored.expiry_ms())
                && hash.get(TOKEN).and_then(parse_i64).is_some_and(|token| old.contains(&token))
            {
                found.push((database, stored.key().to_vec()));
            }
        });
    }
    for (database, name) in found.into_iter().filter(|(database, _)| database.is_selectable()) {
        data.select(database);
        let token = data.fencing_token(&name)?.to_string().into_bytes();
        let pairs = SmallList::one((TOKEN.into(), token.into()));
        data.mutate_in(slot, &Mutation::HashSet { key: name.into(), pairs })?;
    }
    Ok(())
}

/// Whether the lock at `name` is held with `token`.
///
/// # Errors
/// When the key holds a value that is not a lock.
pub fn is_held(data: &LockedSlots<'_>, name: &[u8], token: i64) -> CommandResult<bool> {
    Ok(holder(data, name)?.is_some_and(|(_, holding)| holding == token))
}

/// The expiry time of a lock that is taken now, in ms since 1970. `args` are `PX milliseconds`.
fn end_ms(data: &LockedSlots<'_>, args: [&[u8]; 2], command: &'static str) -> CommandResult<u64> {
    if !is(args[0], "PX") {
        return Err(CommandError::Syntax);
    }
    let ms = u64::try_from(integer(args[1])?).ok().filter(|&ms| ms > 0);
    let end_ms =
        ms.and_then(|ms| data.now_ms().checked_add(ms)).filter(|&at_ms| i64::try_from(at_ms).is_ok());
    end_ms.ok_or(CommandError::InvalidExpire { command })
}

/// HF.LOCK name owner PX milliseconds: replies with the lock's token, or with null while another owner holds
/// the lock. An owner that holds it already gets the same token again, and the lock's time begins anew. So a
/// client that has lost the reply can send the command again.
pub fn lock(context: &mut DataContext<'_, '_>) -> CommandResult {
    let DataContext { arguments, data, reply, .. } = context;
    let name = arguments[1];
    let owner = arguments[2];
    if owner.len() > OWNER_BYTES_MAX {
        return Err(CommandError::too_long("the name of a lock's owner", OWNER_BYTES_MAX));
    }
    let at_ms = end_ms(data, [arguments[3], arguments[4]], "hf.lock")?;
    let token = match holder(data, name)? {
        Some((holding, token)) if holding == owner => token,
        Some(_) => {
            reply.null();
            return Ok(());
        }
        None => {
            let token = data.fencing_token(name)?;
            let mut text = itoa::Buffer::new();
            let pairs = [(OWNER.into(), owner.into()), (TOKEN.into(), text.format(token).as_bytes().into())];
            data.mutate(&Mutation::HashSet { key: name.into(), pairs: SmallList::of(pairs.into()) })?;
            token
        }
    };
    // A reply that contains a token waits until the command's own log record is durable. So make sure that
    // the expiry time changes, which forces a new record. Without that record, a repeated request could
    // return the token before the record of the first request is durable.
    let at_ms = if data.expiry_ms(name) == Some(at_ms) { at_ms + 1 } else { at_ms };
    data.mutate(&Mutation::ExpireAt { key: name.into(), at_ms })?;
    reply.integer(token);
    Ok(())
}

/// HF.EXTEND name token PX milliseconds: replies 1, or 0 when the token no longer holds the lock.
pub fn extend(context: &mut DataContext<'_, '_>) -> CommandResult {
    let DataContext { arguments, data, reply, .. } = context;
    let name = arguments[1];
    let at_ms = end_ms(data, [arguments[3], arguments[4]], "hf.extend")?;
    let is_held = is_held(data, name, integer(arguments[2])?)?;
    if is_held {
        data.mutate(&Mutation::ExpireAt { key: name.into(), at_ms })?;
    }
    reply.integer(is_held.into());
    Ok(())
}

/// HF.UNLOCK name token: replies 1, or 0 when the token no longer holds the lock.
pub fn unlock(context: &mut DataContext<'_, '_>) -> CommandResult {
    let DataContext { arguments, data, reply, .. } = context;
    let name = arguments[1];
    let is_held = is_held(data, name, integer(arguments[2])?)?;
    if is_held {
        data.mutate(&Mutation::Delete { key: name.into(), reason: DeleteReason::Command })?;
    }
    reply.integer(is_held.into());
    Ok(())
}

#[cfg(test)]
mod tests {
    use holdfast_protocol::resp::Protocol;
    use holdfast_test_support::reply::Reply;

    use crate::testing::CommandTester;

    fn token(reply: Reply) -> i64 {
        match reply {
            Reply::Integer(token) => token,
            other => panic!("no token: {other:?}"),
        }
    }

    #[test]
    fn one_owner_holds_a_lock_and_tokens_ascend() {
        let mut tester = CommandTester::new(Protocol::Resp3);
        let first = token(tester.run("HF.LOCK l me PX 1000"));
        assert_eq!(tester.run("HF.LOCK l you PX 1000"), Reply::Null);
        let end = tester.log_end();
        assert_eq!(token(tester.run("HF.LOCK l me PX 1000")), first);
        assert!(tester.log_end() > end, "without a record there is nothing that the reply could wait for");
        tester.now_ms += 600;
        assert_eq!(token(tester.run("HF.LOCK l me PX 1000")), first, "the same owner gets its token again");
        tester.now_ms += 600;
        assert_eq!(
            tester.run("HF.LOCK l you PX 1000"),
            Reply::Null,
            "the lock lasts one second from the owner's last request"
        );
        tester.now_ms += 400;
        let second = token(tester.run("HF.LOCK l you PX 1000"));
        assert!(second > first);
        assert_eq!(tester.run(&format!("HF.UNLOCK l {first}")), Reply::Integer(0));
        assert_eq!(tester.run(&format!("HF.EXTEND l {first} PX 1")), Reply::Integer(0));
        assert_eq!(tester.run(&format!("HF.EXTEND l {second} PX 5000")), Reply::Integer(1));
        tester.now_ms += 4000;
        assert_eq!(tester.run("HF.LOCK l me PX 1000"), Reply::Null);
        assert_eq!(tester.run(&format!("HF.UNLOCK l {second}")), Reply::Integer(1));
        let mut tester = tester.restarted();
        assert!(
            token(tester.run("HF.LOCK l you PX 1000")) > second,
            "tokens grow for the same owner too, and after a restart"
        );
    }

    #[test]
    fn a_key_that_is_not_a_lock_is_not_changed() {
        let mut tester = CommandTester::new(Protocol::Resp3);
        tester.run("SET s v");
        tester.run("HSET h owner me");
        for (command, error) in [
            ("HF.LOCK s me PX 1", "WRONGTYPE Operation against a key holding the wrong kind of value"),
            ("HF.UNLOCK h 1", "ERR the key holds a hash that is not a lock created by HF.LOCK"),
            ("HF.LOCK l me EX 1", "ERR syntax error"),
            ("HF.LOCK l me PX 0", "ERR invalid expire time in 'hf.lock' command"),
            ("HF.EXTEND l 1 PX 9223372036854775807", "ERR invalid expire time in 'hf.extend' command"),
            ("HF.UNLOCK l me", "ERR value is not an integer or out of range"),
        ] {
            assert_eq!(tester.run(command), Reply::Error(error.to_owned()), "{command}");
        }
    }
}
