//! The data port: accepts clients, and moves bytes between their sockets and `request`. Modules in layer
//! order, lowest first.

/// Estimates how long requests wait for their worker.
pub(crate) mod rounds;
/// State that a worker's connections share.
pub(crate) mod worker;
/// Gives new connections to the workers.
pub(crate) mod workers;
/// Reads a certificate's expiry time and user names.
pub(crate) mod certificate;
/// One client's connection.
pub(crate) mod connection;
/// TLS for clients' connections.
pub mod tls;
/// The data port.
pub(crate) mod listener;
/// Reopens the ports when CONFIG SET changes their addresses.
pub(crate) mod ports;
/// The Unix socket for clients.
pub(crate) mod unix_socket;
