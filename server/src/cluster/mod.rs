//! The server's side of the cluster: routing, and the configuration of the bus. The cluster's own rules are
//! in the crate `holdfast-cluster`. Modules in layer order, lowest first.

/// The configuration of replication and the cluster core.
pub mod bus_settings;
/// The addresses that the bus listens on.
pub mod bus_address;
/// Asks another node for its stats.
pub mod member_stats;
/// The migration states of slots: migrating or importing (CLUSTER SETSLOT).
pub mod migration_states;
/// Whether this node serves a slot, or which redirection the client gets.
pub mod route;
/// Handovers in a replica set that an operator asks for.
pub mod handover;
