//! Connections between nodes, and the formats of their messages. Modules in layer order, lowest first.

/// Sockets, timers and clocks, of the operating system or of a simulation.
pub mod platform;
/// FORMAT: the messages that nodes send each other.
pub mod wire;
/// The bus's connections.
pub mod links;
