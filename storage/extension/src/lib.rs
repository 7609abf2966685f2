//! Extension types: data types that the rest of holdfast knows only through the trait [`ExtensionType`]. Each
//! of them is a folder in `types/`. CONTRIBUTING.md describes how to add one. The modules are listed in layer
//! order, lowest first.

/// The trait that a type implements.
mod contract;
/// Values and types whose Rust type is not known at compile time.
mod dynamic;

pub use contract::{ExtensionType, Invalid, Module, OperationInfo, TypeInfo};
pub use dynamic::{Extension, Registration};
pub use holdfast_ids::FormatLevel;
