//! How holdfast's nodes copy data and agree on cluster metadata: the bus between nodes, the metadata group,
//! the log stream. This crate parses no Redis command; its refusals are worded as replies to them. Modules in
//! layer order, lowest first.

/// Sockets, timers and clocks, of the operating system or of a simulation.
pub mod platform;
/// FORMAT: the messages that nodes send each other.
pub mod wire;
/// What a member knows of its own log, and up to where two logs are the same.
pub mod log_span;
/// The bus's connections.
pub mod links;
/// Puts changes of the registry in one order and stores them on a majority of voters.
pub mod metadata_group;
/// Repairs damage in the log with bytes from other members of the shard.
pub mod repair;
/// What this node shows of itself and its cluster.
pub mod status;
/// The log stream between a master and its replicas.
pub mod stream;
/// Sends messages that clients publish (PUBLISH) to the other nodes.
pub mod pubsub;
/// What the server, and nodes that move slots, ask of the driver.
pub mod requests;
/// Moves slots between shards.
pub mod transfer;
/// The server's interface to the cluster.
pub mod handle;
/// The role of a node without a cluster.
pub mod standalone;
/// Runs this node's part in its cluster. Start reading here.
pub mod bus;

/// Bytes that earlier versions wrote, for the tests of the formats.
#[cfg(test)]
#[path = "../../tests/formats/samples.rs"]
mod samples;

pub use bus::{BusConfig, ServerCallbacks, StartError, start};
pub use handle::Handle;
pub use requests::Announced;
pub use standalone::Standalone;
pub use status::moves::{MoveName, MoveStage, SlotMove, new_move_name};
pub use status::replication::{LinkState, MasterLink, OwnPart, ReplicaInfo, ReplicaSync, SyncState};
pub use wire::published::Published;
