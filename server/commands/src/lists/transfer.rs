//! Commands that move an element from one list to another: LMOVE RPOPLPUSH.

use holdfast_protocol::resp::{Arguments, ReplyWriter};
use holdfast_storage::mutation::{ListEnd, Mutation, SmallList};
use holdfast_storage::slots::LockedSlots;

use super::end::end_of;
use crate::context::{CommandResult, DataContext, TypedValues};

/// LMOVE source destination LEFT|RIGHT LEFT|RIGHT
pub fn lmove(context: &mut DataContext<'_, '_>) -> CommandResult {
    let from = end_of(context.arguments[3])?;
    let to = end_of(context.arguments[4])?;
    transfer_or_nothing(context, from, to)
}

/// RPOPLPUSH source destination
pub fn rpoplpush(context: &mut DataContext<'_, '_>) -> CommandResult {
    transfer_or_nothing(context, ListEnd::Right, ListEnd::Left)
}

fn transfer_or_nothing(context: &mut DataContext<'_, '_>, from: ListEnd, to: ListEnd) -> CommandResult {
    let DataContext { arguments, data, reply, .. } = context;
    if !transfer(data, reply, arguments, from, to)? {
        reply.null();
    }
    Ok(())
}

/// Moves an element from the list `arguments[1]` to the list `arguments[2]` and replies with it. Returns
/// `false`, and writes no reply, when the source list is missing.
pub fn transfer(
    data: &mut LockedSlots<'_>,
    reply: &mut ReplyWriter<'_>,
    arguments: Arguments<'_>,
    from: ListEnd,
    to: ListEnd,
) -> CommandResult<bool> {
    let source = arguments[1];
    let destination = arguments[2];
    let Some(list) = data.list(source)? else { return Ok(false) };
    data.list(destination)?;
    let element = list.at_end(from).expect("a list is never empty").to_vec();
    reply.bulk(&element);
    let changes = [
        Mutation::ListPop { key: source.into(), end: from, count: 1 },
        Mutation::ListPush { key: destination.into(), end: to, values: SmallList::one(element.into()) },
    ];
    if source == destination && (list.len() == 1 || from == to) {
        // The move would not change the list, so it is reported but not applied. Applying it could do harm:
        // popping a list's only element would delete the key together with its expiry time.
        changes.iter().for_each(|change| data.report_needless(change));
    } else {
        data.mutate_all(&changes)?;
    }
    Ok(true)
}
