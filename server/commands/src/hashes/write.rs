//! Commands that set and remove fields: HSET HMSET HSETNX HDEL.

use holdfast_protocol::command_table::errors::CommandError;
use holdfast_storage::log::ELEMENT_BYTES_MAX;
use holdfast_storage::mutation::{Mutation, SmallList};

use super::expired_fields::delete_expired_of;
use crate::context::{CommandResult, DataContext, TypedValues};

/// `HSET key field value [field value …]`
pub fn hset(context: &mut DataContext<'_, '_>) -> CommandResult {
    let created = set_pairs(context)?;
    context.reply.count(created);
    Ok(())
}

/// `HMSET key field value [field value …]`: as HSET, with another reply
pub fn hmset(context: &mut DataContext<'_, '_>) -> CommandResult {
    set_pairs(context)?;
    context.reply.ok();
    Ok(())
}

/// Sets the fields. Returns how many of them are new.
fn set_pairs(context: &mut DataContext<'_, '_>) -> CommandResult<usize> {
    let DataContext { arguments, data, .. } = context;
    if arguments.len() % 2 == 1 {
        return Err(CommandError::wrong_arity(arguments));
    }
    let key = arguments[1];
    data.hash(key)?;
    let pairs = arguments[2..].as_chunks::<2>().0.iter();
    pairs.clone().try_for_each(|pair| check_length(pair[0], pair[1]))?;
    delete_expired_of(data, key, pairs.clone().map(|pair| pair[0]))?;
    let pairs = pairs.map(|pair| (pair[0].into(), pair[1].into())).collect();
    Ok(data.mutate(&Mutation::HashSet { key: key.into(), pairs })?.added)
}

/// Refuses a field and a value that together do not fit in a log record.
pub fn check_length(field: &[u8], value: &[u8]) -> CommandResult {
    if field.len() + value.len() > ELEMENT_BYTES_MAX {
        return Err(CommandError::too_long("a hash's field with its value", ELEMENT_BYTES_MAX));
    }
    Ok(())
}

/// HSETNX key field value
pub fn hsetnx(context: &mut DataContext<'_, '_>) -> CommandResult {
    let DataContext { arguments, data, reply, .. } = context;
    let key = arguments[1];
    let field = arguments[2];
    let value = arguments[3];
    check_length(field, value)?;
    let is_new = !data.hash(key)?.is_some_and(|hash| hash.contains(field));
    if is_new {
        delete_expired_of(data, key, std::iter::once(field))?;
        data.mutate(&Mutation::HashSet {
            key: key.into(),
            pairs: SmallList::one((field.into(), value.into())),
        })?;
    }
    reply.integer(is_new.into());
    Ok(())
}

/// `HDEL key field [field …]`
pub fn hdel(context: &mut DataContext<'_, '_>) -> CommandResult {
    let DataContext { arguments, data, reply, .. } = context;
    let key = arguments[1];
    if data.hash(key)?.is_none() {
        reply.integer(0);
        return Ok(());
    }
    delete_expired_of(data, key, arguments[2..].iter().copied())?;
    let fields = arguments[2..].iter().map(|&field| field.into()).collect();
    reply.count(data.mutate(&Mutation::HashDelete { key: key.into(), fields })?.changed);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_field_and_its_value_have_to_fit_into_a_record_together() {
        // These zeros are never written to, so they take no memory.
        let half = vec![0; ELEMENT_BYTES_MAX / 2 + 1];
        assert!(check_length(&half, &half[..ELEMENT_BYTES_MAX / 2 - 1]).is_ok());
        let error = check_length(&half, &half).unwrap_err().to_string();
        assert!(error.contains(&ELEMENT_BYTES_MAX.to_string()), "{error}");
    }
}
