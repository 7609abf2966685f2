//! List commands.

pub mod blocking;
mod end;
pub mod insert;
pub mod read;
pub mod remove;
pub mod transfer;

#[cfg(test)]
mod tests;
