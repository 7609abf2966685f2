//! The formats of all messages between nodes. Modules in layer order, lowest first.

/// The certificate of a node that has none from the operator.
mod self_signed;
/// Which certificate a node shows, and which ones it accepts.
pub mod certificates;
/// TLS on the two halves of a connection.
pub mod tls;
/// FORMAT: the frame around every message on the bus.
pub mod frame;
/// Reads and writes a connection as frames.
pub mod frame_io;
/// FORMAT: the key of a cluster without `cluster-secret`.
pub mod member_key;
/// The secrets with which nodes authenticate each other.
pub mod secrets;
/// What this node knows of the other members' incarnations.
pub mod start_book;
/// FORMAT: the hello that starts every connection: which node is at each end, and proof that both know the
/// secret.
pub mod hello;
/// Remembers which refused hellos were logged.
pub(crate) mod refusals;
/// FORMAT: how a message is encoded in a frame's body.
pub mod body;
/// How types of the cluster core are serialized.
pub mod pack;
/// FORMAT: the registry and its changes.
pub mod registry;
/// FORMAT: a lone node's record of its passwords.
pub mod password_file;
/// FORMAT: gossip messages.
pub mod gossip;
/// FORMAT: messages of the log stream.
pub mod log_stream;
/// FORMAT: messages between nodes that move slots.
pub mod slot_migration;
/// FORMAT: messages that clients publish.
pub mod published;
