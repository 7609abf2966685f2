//! Registry sync: in a large cluster, a node outside the metadata group polls a member for changes of the
//! registry. Modules in layer order, lowest first.

/// A sync source's answers.
pub mod source;
/// Decides which member a node outside the group asks for changes of the registry.
pub mod schedule;
/// Syncs this node's registry while the node is outside the group.
pub mod client;
#[cfg(test)]
mod tests;
