//! `sentinel-port`: a member of a replica set answers as a Sentinel. The answers come from the registry, so
//! this module neither monitors nodes nor votes. The modules are in layer order, lowest first.

/// The replica set as Sentinel clients see it, and the events between two of its states.
mod topology;
/// Encodes the answers about the replica set.
mod replies;
/// One client's state, and its commands.
mod commands;
/// One client's connection.
mod connection;
/// Accepts connections, and limits their number.
mod accept;

pub use accept::serve;
