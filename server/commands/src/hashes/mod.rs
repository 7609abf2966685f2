//! Hash commands.

mod expired_fields;
pub mod counter;
pub mod expiry;
pub mod random;
pub mod read;
pub mod scan;
pub mod write;

pub use expired_fields::{delete_some_expired_fields, has_expired_fields};

#[cfg(test)]
mod tests;
