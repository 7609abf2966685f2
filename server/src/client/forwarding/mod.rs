//! Clients' connections between two members of a replica set. The member that a client is connected to
//! *forwards* the connection, and the master *hosts* its session. All connections of one worker share one
//! link, on which each connection has its own channel. `service/` uses this module. Modules in
//! layer order, lowest first.

/// FORMAT: the state of a session that moves to another master.
pub mod session_state;
/// FORMAT: the messages with which a session is resumed after an election.
pub mod resumption;
/// FORMAT: the messages on a link.
pub mod messages;
/// FORMAT: what a member tells a proxy about the master.
pub mod route_report;
/// FORMAT: encrypts the values that a proxy holds for a master.
pub(crate) mod seal;
/// FORMAT: what a master gives to a proxy in place of a value that the proxy must not change.
pub(crate) mod untrusted;
/// What a forwarder keeps in order to resume a session.
pub(crate) mod resume_point;
/// One client's bytes on a link, with flow control.
pub(crate) mod channel;
/// What a master tells the forwarder and the log about a session.
pub(crate) mod journal;
/// The requests of a resumed session that an earlier master may have run.
pub(crate) mod replay;
/// Finds out from the log how far a session has come.
pub(crate) mod recovery;
