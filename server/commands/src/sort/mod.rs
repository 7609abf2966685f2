//! SORT and SORT_RO.

mod pattern;
mod query;
mod order;
pub mod command;

pub use pattern::may_read_other_keys;

#[cfg(test)]
mod tests;
