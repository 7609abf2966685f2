//! The blocking list commands: BLPOP BRPOP BLMPOP BLMOVE BRPOPLPUSH.

use holdfast_protocol::resp::{Arguments, ReplyWriter};
use holdfast_storage::mutation::ListEnd;
use holdfast_storage::slots::LockedSlots;

use super::end::end_of;
use super::remove::{pop_into_array, pop_one};
use super::transfer::transfer;
use crate::blocking::{BlockingCommand, keys_to_check, seconds};
use crate::context::{CommandResult, TypedValues};
use crate::pop_arguments::MultiPop;

/// `BLPOP key [key …] timeout`
pub static BLPOP: BlockingCommand =
    BlockingCommand::new(|data, reply, arguments, only| pop(data, reply, arguments, only, ListEnd::Left));

/// `BRPOP key [key …] timeout`
pub static BRPOP: BlockingCommand =
    BlockingCommand::new(|data, reply, arguments, only| pop(data, reply, arguments, only, ListEnd::Right));

/// `BLMPOP timeout numkeys key [key …] LEFT|RIGHT [COUNT count]`
pub static BLMPOP: BlockingCommand = BlockingCommand {
    timeout_ms: |arguments| seconds(arguments[1]).map(Some),
    ..BlockingCommand::new(pop_many)
};

/// BLMOVE source destination LEFT|RIGHT LEFT|RIGHT timeout
pub static BLMOVE: BlockingCommand = BlockingCommand {
    replies_with_element: true,
    destination: Some(2),
    ..BlockingCommand::new(|data, reply, arguments, _| {
        let from = end_of(arguments[3])?;
        let to = end_of(arguments[4])?;
        transfer(data, reply, arguments, from, to)
    })
};

/// BRPOPLPUSH source destination timeout
pub static BRPOPLPUSH: BlockingCommand = BlockingCommand {
    replies_with_element: true,
    destination: Some(2),
    ..BlockingCommand::new(|data, reply, arguments, _| {
        transfer(data, reply, arguments, ListEnd::Right, ListEnd::Left)
    })
};

fn pop(
    data: &mut LockedSlots<'_>,
    reply: &mut ReplyWriter<'_>,
    arguments: Arguments<'_>,
    only: Option<&[u8]>,
    end: ListEnd,
) -> CommandResult<bool> {
    for key in keys_to_check(&arguments[1..arguments.len() - 1], only) {
        if data.list(key)?.is_some() {
            reply.array(2);
            reply.bulk(key);
            pop_one(data, reply, key, end)?;
            return Ok(true);
        }
    }
    Ok(false)
}

fn pop_many(
    data: &mut LockedSlots<'_>,
    reply: &mut ReplyWriter<'_>,
    arguments: Arguments<'_>,
    only: Option<&[u8]>,
) -> CommandResult<bool> {
    let arguments = &arguments[1..];
    let pop = MultiPop::parse(arguments, end_of)?;
    for key in keys_to_check(&arguments[pop.keys], only) {
        if data.list(key)?.is_some() {
            reply.array(2);
            reply.bulk(key);
            pop_into_array(data, reply, key, pop.end, pop.count)?;
            return Ok(true);
        }
    }
    Ok(false)
}
