//! JSON documents. A document is kept as its own compact text, so it takes hardly more memory than that, and
//! reading all of it is a copy. A large one is cut into blocks, so that a change costs by what it changes.
//! This crate knows no keys and no log. Modules in layer order, lowest first.

/// Finds the parts of a compact text.
mod scan;
/// FORMAT: the compact text of a value.
mod text;
/// Places in a document, and the changes that can be made there.
mod edit;
/// A document in memory.
mod document;
/// Reads the values of a document.
mod view;
/// JSONPath.
mod path;

pub use document::Json;
pub use edit::{Edit, Misfit, Place, Step};
pub use path::{Budget, Match, Path, PathError};
pub use text::{BYTES_MAX, DEPTH_MAX, Number, Text, TextError};
pub use view::{JsonRef, Kind, Layout, unquoted};

#[cfg(test)]
mod tests;
