//! The server's side of the cluster: which node serves a slot, and what the bus takes from the configuration.
//! The cluster's own rules are in the crate `holdfast-cluster`. Modules in layer order, lowest first.

/// What replication and the cluster take from the configuration.
pub mod bus_settings;
/// The addresses that the bus listens on.
pub mod bus_address;
/// Slots that are marked as migrating or importing (CLUSTER SETSLOT).
pub mod migration_states;
/// Whether this node serves a slot, or which redirection the client gets.
pub mod route;
/// Handovers in a replica set that an operator asks for.
pub mod handover;
