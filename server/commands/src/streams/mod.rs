//! Stream commands.

pub mod add;
pub mod claim;
pub mod groups;
mod ids;
pub mod idempotency;
pub mod info;
pub mod pending;
pub mod range;
pub mod read;
pub mod release;
pub mod delete;

#[cfg(test)]
mod tests;
