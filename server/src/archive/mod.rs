//! Runs the uploader of `holdfast-archive` for this node, and reports its state. Modules in layer order,
//! lowest first.

/// The archive's progress and health.
pub mod state;
/// The uploader's interface to the node.
pub mod host;
/// Gives the archive the users and the configuration.
pub mod setup;
/// Uploads to the archive, and makes backups.
pub mod upload;
