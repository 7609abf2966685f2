//! JSONPath (RFC 9535) as Redis has it: without functions, and with the older form that begins with a dot or
//! a name.
//!
//! The crates for JSONPath do not serve here. `serde_json_path` reads only a `serde_json::Value`, and
//! `jsonpath-rust` needs a node in memory for each value. A document would take three times its text.

/// The parts of a path.
mod syntax;
/// Reads the text of a path.
mod parse;
/// Finds the values that a path names.
mod select;

pub use select::{Budget, Match};
pub use syntax::{Path, PathError};
