//! JSONPath (RFC 9535) as Redis supports it: without functions, and with the legacy syntax that begins with a
//! dot or a name.
//!
//! The existing JSONPath crates are not suitable. `serde_json_path` reads only a `serde_json::Value`, and
//! `jsonpath-rust` needs a node in memory for each value. A document would then take three times as much
//! memory as its text.

/// The parts of a path.
mod syntax;
/// Reads the text of a path.
mod parse;
/// Finds the values that a path names.
mod select;

pub use select::{Budget, Match};
pub use syntax::{Path, PathError};
