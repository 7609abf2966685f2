//! Set commands.

pub(crate) mod in_others;
pub mod combine;
pub mod members;
pub mod random;
pub mod scan;

#[cfg(test)]
mod tests;
