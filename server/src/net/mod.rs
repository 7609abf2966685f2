//! The data port: accepts clients, and moves bytes between their sockets and `request`. Modules in layer
//! order, lowest first.

/// What a worker lends to its connections.
pub(crate) mod worker;
/// What a node reads from a certificate.
pub(crate) mod certificate;
/// One client's connection.
pub(crate) mod connection;
/// TLS for clients' connections.
pub mod tls;
/// The data port.
pub(crate) mod listener;
