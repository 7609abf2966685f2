//! The commands that a tool uses to make this master follow another server: HF.IMPORT for Redis and Valkey,
//! HF.STANDBY for another holdfast. Modules in layer order, lowest first.

/// The rules for the master that receives the data, which are the same for an import and for a standby.
mod target;
/// FORMAT: HF.IMPORT, by which an import writes to this node.
pub mod import;
/// HF.STANDBY, by which a standby is read from one cluster and written to another.
pub mod standby;
