//! String commands.

pub mod append;
pub mod counter;
pub mod get;
pub mod increx;
pub mod lcs;
/// The options that can follow a key and its value.
pub(crate) mod options;
pub mod set;
mod value;

pub use append::STRING_BYTES_MAX;

#[cfg(test)]
mod tests;
