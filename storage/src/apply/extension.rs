//! The one mutation of all extension types.

use super::outcome::{Applied, ApplyError};
use crate::keyspace::Keyspace;
use crate::mutation::Expiry;
use crate::types::entry::HeaderValue;
use crate::types::{Extension, Value, extension_types};

/// Applies an operation to the value of `key`, or to an empty value if the key is missing.
pub(super) fn apply(
    keys: &mut Keyspace,
    key: &[u8],
    type_number: u64,
    operation: &[u8],
) -> Result<Applied, ApplyError> {
    let registration = extension_types::with_number(type_number)
        .filter(|registration| (registration.inspect)(operation).is_some())
        .ok_or(ApplyError::UnknownOperation(type_number))?;
    let info = registration.info;
    let change = |value: &mut Extension| value.apply(operation).map_err(|_| ApplyError::Operation(info.name));
    let changed = keys.change_value(key, None, |value| match value {
        Some(HeaderValue::Extension(value)) if value.info().number == info.number => {
            change(value).map(|()| (Applied::ONE, value.item_count() == 0))
        }
        Some(_) | None => Err(ApplyError::WrongType("Extension")),
    })?;
    if let Some(applied) = changed {
        return Ok(applied);
    }
    let mut value = (registration.empty)();
    change(&mut value)?;
    if value.item_count() == 0 {
        return Ok(Applied::NOTHING);
    }
    keys.put_value(key, Value::Extension(value), Expiry::Clear);
    Ok(Applied::ONE)
}
