//! The list of extension types: the data types in the folder `types/`, which this crate knows only through
//! the trait [`ExtensionType`].

#[cfg(test)]
pub(crate) mod journal;

pub use holdfast_extension::{Extension, ExtensionType, Module, OperationInfo, Registration, TypeInfo};

/// All extension types.
pub static ALL: &[Registration] = &[
    Registration::of::<holdfast_bloom::Filter>(),
    #[cfg(test)]
    Registration::of::<journal::Journal>(),
];

/// The type with this number; `None` for a type that only a newer version knows.
pub fn with_number(number: u64) -> Option<&'static Registration> {
    ALL.iter().find(|registration| u64::from(registration.info.number) == number)
}

/// Classifies an operation; `None` if only a newer version knows the type or the kind of operation.
pub fn inspect(type_number: u64, operation: &[u8]) -> Option<OperationInfo> {
    (with_number(type_number)?.inspect)(operation)
}

#[cfg(test)]
mod tests;
