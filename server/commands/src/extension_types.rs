//! The commands of the extension types, and the two functions with which their handlers reach the data. Each
//! type's handlers are in the type's own folder in `types/`.

#[path = "../../../types/bloom/commands/mod.rs"]
pub mod bloom;

use holdfast_protocol::command_table::errors::{CommandError, CommandResult};
use holdfast_storage::mutation::Mutation;
use holdfast_storage::slots::LockedSlots;
use holdfast_storage::types::ValueRef;
use holdfast_storage::types::extension_types::ExtensionType;

/// The value of type `T` at `key`, if the key exists.
///
/// # Errors
/// WRONGTYPE when the key holds another type.
pub fn read<'d, T: ExtensionType>(data: &'d LockedSlots<'_>, key: &[u8]) -> CommandResult<Option<&'d T>> {
    match data.get(key) {
        None => Ok(None),
        Some(ValueRef::Extension(value)) => value.downcast().map(Some).ok_or(CommandError::WrongType),
        Some(_) => Err(CommandError::WrongType),
    }
}

/// Applies an operation to the value of type `T` at `key`, and logs it. The handler must have checked that
/// the operation fits the value, and that there is memory for it ([`crate::results::check_memory`]).
///
/// # Errors
/// When the change is refused, for example because the upgrade is not finished. Nothing was changed then.
pub fn change<T: ExtensionType>(data: &mut LockedSlots<'_>, key: &[u8], operation: &[u8]) -> CommandResult {
    let type_number = T::INFO.number.into();
    data.mutate(&Mutation::Extension { key: key.into(), type_number, operation: operation.into() })?;
    Ok(())
}
