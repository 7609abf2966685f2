//! JSON documents, with the commands of Redis's JSON module.
//!
//! A path that begins with `$` gets one answer for each value that it selects, and a null for a value of the
//! wrong type. A path in the legacy syntax (without `$`) gets a single answer, or an error.

/// Finds a command's document, and the values that the command's path selects.
mod access;
/// Checks a command's changes before it makes the first one.
mod changes;
pub mod read;
pub mod write;
pub mod scalars;
pub mod arrays;

#[cfg(test)]
mod tests;
