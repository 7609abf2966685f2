//! JSON documents. A document is stored as its own compact text, so it takes hardly more memory than that
//! text, and reading the whole document is a plain copy. A large document is split into blocks, so that the
//! cost of an update is proportional to the part that changes. This crate knows nothing about keys or the
//! log. Modules in layer order, lowest first.

/// Finds the parts of a compact text.
mod scan;
/// FORMAT: the compact text of a value.
mod text;
/// Places in a document, and the changes that can be made there.
mod edit;
/// A document in memory.
mod document;
/// Moves a document to newly allocated memory.
mod relocate;
/// Reads the values of a document.
mod view;
/// JSONPath.
mod path;

pub use document::Json;
pub use edit::{Edit, Misfit, Place, Step};
pub use path::{Budget, Match, Path, PathError};
pub use relocate::Mover;
pub use text::{BYTES_MAX, DEPTH_MAX, Number, Text, TextError};
pub use view::{JsonRef, Kind, Layout, unquoted};

#[cfg(test)]
mod tests;
