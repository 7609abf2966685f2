//! Registry sync: in a large cluster, a node outside the metadata group polls a member for changes of the
//! registry. Modules in layer order, lowest first.

/// What a node tells those that it feeds.
pub mod source;
/// Decides for a node outside the group whom to ask for news.
pub mod schedule;
/// Feeds this node while it is outside the group.
pub mod client;
#[cfg(test)]
mod tests;
