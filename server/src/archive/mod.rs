//! Runs the uploader of `holdfast-archive` for this node, and reports its state. Modules in layer order,
//! lowest first.

/// How far the archive is.
pub mod state;
/// What the uploader needs of the node.
pub mod host;
/// Gives the archive the users and the configuration.
pub mod setup;
/// Uploads to the archive, and makes backups.
pub mod upload;
