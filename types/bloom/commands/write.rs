//! The commands that create a filter or add items to it. Each of them plans its whole change first, and logs
//! it as one operation.

use holdfast_bloom::{Answer, BYTES_MAX, Filter, Plan, TooLarge};
use holdfast_protocol::command_table::arguments::OptionReader;
use holdfast_protocol::command_table::errors::{CommandError, CommandResult};
use holdfast_protocol::resp::ReplyWriter;
use holdfast_storage::slots::LockedSlots;

use super::access::{check_item_count, filter_for_items, not_found};
use super::options::Creation;
use crate::context::DataContext;
use crate::extension_types;
use crate::results::check_memory;

/// BF.RESERVE key error_rate capacity \[EXPANSION expansion\] \[NONSCALING\]
pub fn reserve(context: &mut DataContext<'_, '_>) -> CommandResult {
    let DataContext { arguments, data, reply, .. } = context;
    let mut creation = Creation::default();
    creation.set_error_rate(arguments[2])?;
    creation.set_capacity(arguments[3])?;
    let mut options = OptionReader::after(arguments, 4);
    while options.next_word().is_some() {
        creation.take_scaling(&mut options)?;
    }
    if creation.is_contradictory() {
        return Err(CommandError::text("Nonscaling filters cannot expand"));
    }
    if extension_types::read::<Filter>(data, arguments[1])?.is_some() {
        return Err(CommandError::err("item exists"));
    }
    add_items(data, arguments[1], &[], Some(&creation))?;
    reply.ok();
    Ok(())
}

/// BF.ADD key item
pub fn add(context: &mut DataContext<'_, '_>) -> CommandResult {
    let DataContext { arguments, data, reply, .. } = context;
    let answers = add_items(data, arguments[1], &arguments[2..], Some(&Creation::default()))?;
    reply.boolean(is_added(answers[0])?);
    Ok(())
}

/// BF.MADD key item …
pub fn madd(context: &mut DataContext<'_, '_>) -> CommandResult {
    let DataContext { arguments, data, reply, .. } = context;
    write_answers(reply, &add_items(data, arguments[1], &arguments[2..], Some(&Creation::default()))?);
    Ok(())
}

/// BF.INSERT key \[CAPACITY capacity\] \[ERROR error\] \[EXPANSION expansion\] \[NOCREATE\] \[NONSCALING\]
/// ITEMS item …
pub fn insert(context: &mut DataContext<'_, '_>) -> CommandResult {
    let DataContext { arguments, data, reply, .. } = context;
    let mut creation = Creation::default();
    let mut may_create = true;
    let mut options = OptionReader::after(arguments, 2);
    while options.next_word().is_some() && !options.is("ITEMS") {
        if options.is("CAPACITY") {
            creation.set_capacity(options.value()?)?;
        } else if options.is("ERROR") {
            creation.set_error_rate(options.value()?)?;
        } else if options.is("NOCREATE") {
            may_create = false;
        } else {
            creation.take_scaling(&mut options)?;
        }
    }
    if options.rest().is_empty() {
        return Err(CommandError::wrong_arity(arguments));
    }
    if !may_create && (creation.capacity.is_some() || creation.error_rate.is_some()) {
        return Err(CommandError::err("NOCREATE cannot be combined with CAPACITY or ERROR"));
    }
    write_answers(reply, &add_items(data, arguments[1], options.rest(), may_create.then_some(&creation))?);
    Ok(())
}

/// Adds items to the filter at `key`. A missing filter is created with the options `creation`, and is an
/// error without them.
fn add_items(
    data: &mut LockedSlots<'_>,
    key: &[u8],
    items: &[&[u8]],
    creation: Option<&Creation>,
) -> CommandResult<Vec<Answer>> {
    check_item_count(items.len())?;
    check_memory(data, items.len() * Plan::ELEMENT_BYTES)?;
    let plan = match (filter_for_items(data, key, items.len())?, creation) {
        (Some(filter), _) => Plan::add(filter, items),
        (None, Some(creation)) => {
            Plan::create(creation.settings(), creation.first_capacity(), items).map_err(too_large)?
        }
        (None, None) => return Err(not_found()),
    };
    if let Some(operation) = &plan.operation {
        check_memory(data, plan.growth_bytes)?;
        extension_types::change::<Filter>(data, key, operation)?;
    }
    Ok(plan.answers)
}

fn too_large(_: TooLarge) -> CommandError {
    let mib = BYTES_MAX >> 20;
    let text =
        format!("ERR the filter would exceed {mib} MiB: choose a lower capacity or a higher error rate");
    CommandError::OwnLimit(text.into())
}

fn is_added(answer: Answer) -> CommandResult<bool> {
    match answer {
        Answer::Added => Ok(true),
        Answer::Present => Ok(false),
        Answer::Full => Err(CommandError::err("non scaling filter is full")),
        Answer::AtLimit => {
            Err(CommandError::err("the filter is full and has reached its maximum size: use another key"))
        }
    }
}

fn write_answers(reply: &mut ReplyWriter<'_>, answers: &[Answer]) {
    reply.array(answers.len());
    for answer in answers {
        match is_added(*answer) {
            Ok(is_added) => reply.boolean(is_added),
            Err(error) => reply.error(&error),
        }
    }
}
