//! Commands on keys of any type.

pub mod keyspace;
pub mod delete;
pub mod expiry;
pub mod object;
pub mod rename;
pub mod serialized;

pub use expiry::{Condition, round_to_seconds};

#[cfg(test)]
mod tests;
