//! HINCRBY and HINCRBYFLOAT: fields as counters.

use holdfast_protocol::command_table::arguments::integer;
use holdfast_protocol::command_table::errors::CommandError;
use holdfast_storage::mutation::{Mutation, SmallList};
use holdfast_storage::number::long_double::LongDouble;
use holdfast_storage::number::parse_i64;
use holdfast_storage::slots::{LockedSlots, Refusal};
use holdfast_storage::types::ValueRef;

use super::expired_fields::delete_expired_of;
use crate::context::{CommandResult, DataContext, TypedValues};

/// Sets the field's value. The field keeps its expiry time.
fn store(data: &mut LockedSlots<'_>, key: &[u8], field: &[u8], value: &[u8]) -> Result<(), Refusal> {
    let hash = data.keyspace(key).peek(key, data.now_ms());
    let hash =
        hash.and_then(|value| if let ValueRef::Hash(hash) = value { hash.at(data.now_ms()) } else { None });
    let at_ms = hash.and_then(|hash| hash.expiry_ms(field));
    delete_expired_of(data, key, std::iter::once(field))?;
    data.mutate(&Mutation::HashSet { key: key.into(), pairs: SmallList::one((field.into(), value.into())) })?;
    if let Some(at_ms) = at_ms {
        data.mutate(&Mutation::FieldsExpireAt {
            key: key.into(),
            at_ms,
            fields: SmallList::one(field.into()),
        })?;
    }
    Ok(())
}

/// HINCRBY key field increment
pub fn hincrby(context: &mut DataContext<'_, '_>) -> CommandResult {
    let DataContext { arguments, data, reply, .. } = context;
    let key = arguments[1];
    let field = arguments[2];
    let increment = integer(arguments[3])?;
    let current = match data.hash(key)?.and_then(|hash| hash.get(field)) {
        Some(value) => {
            parse_i64(value).ok_or(CommandError::Text("ERR hash value is not an integer".into()))?
        }
        None => 0,
    };
    let sum = current.checked_add(increment).ok_or(CommandError::Overflow)?;
    let mut text = itoa::Buffer::new();
    let value = text.format(sum).as_bytes();
    store(data, key, field, value)?;
    reply.integer(sum);
    Ok(())
}

/// HINCRBYFLOAT key field increment
pub fn hincrbyfloat(context: &mut DataContext<'_, '_>) -> CommandResult {
    let DataContext { arguments, data, reply, .. } = context;
    let key = arguments[1];
    let field = arguments[2];
    let increment = LongDouble::parse(arguments[3]).ok_or(CommandError::NotAFloat)?;
    if !increment.is_finite() {
        return Err(CommandError::Text("ERR value is NaN or Infinity".into()));
    }
    let current = match data.hash(key)?.and_then(|hash| hash.get(field)) {
        Some(value) => {
            LongDouble::parse(value).ok_or(CommandError::Text("ERR hash value is not a float".into()))?
        }
        None => LongDouble::from(0),
    };
    let sum = current + increment;
    if !sum.is_finite() {
        return Err(CommandError::NanOrInfinity);
    }
    let text = sum.to_string();
    let value = text.as_bytes();
    store(data, key, field, value)?;
    reply.bulk(value);
    Ok(())
}
