//! Clients' connections between two members of a replica set. The member that a client is connected to
//! *forwards* the connection, and the master *hosts* its session. All connections of one worker share one
//! link, on which each connection has its own channel. `service/` uses this module. Modules in
//! layer order, lowest first.

/// FORMAT: the messages on a link.
pub mod messages;
/// One client's bytes on a link, with flow control.
pub(crate) mod channel;
