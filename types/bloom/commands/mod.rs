//! Bloom filters, with the commands of Redis's Bloom module. What the commands call an item is an *element*
//! in the crate `holdfast-bloom`.

/// Finds a command's filter.
mod access;
/// The options with which a filter is created.
mod options;
/// The commands that create a filter or add to it.
pub mod write;
/// The commands that look up items or describe a filter.
pub mod read;
/// The commands that copy a filter in chunks.
pub mod dump;

#[cfg(test)]
mod tests;
