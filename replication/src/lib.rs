//! Copies data between nodes (the log stream, slot migrations, repairs), and drives the cluster core
//! (`holdfast-cluster`) and the metadata group (`holdfast-raft`) over the bus (`holdfast-net`). This crate
//! parses no Redis commands, but it phrases its errors as Redis replies. Modules in layer order, lowest
//! first.

/// What a member knows of its own log, and up to where two logs are the same.
mod log_span;
/// Repairs damage in the log with bytes from other members of the shard.
pub mod repair;
/// Status of this node and its cluster.
mod status;
/// The log stream between a master and its replicas.
mod stream;
/// Sends messages that clients publish (PUBLISH) to the other nodes.
mod pubsub;
/// Requests to the driver, from the server and from nodes that migrate slots.
mod requests;
/// Moves slots between shards.
mod migration;
/// The server's interface to the cluster.
mod handle;
/// The role of a node without a cluster.
mod standalone;
/// Runs this node's part in its cluster. Start reading here.
pub mod bus;

pub use bus::{BusConfig, ServerCallbacks, StartError, start};
pub use handle::Handle;
pub use holdfast_net::wire::published::Published;
pub use requests::Announced;
pub use standalone::Standalone;
pub use status::migrations::{Migration, MigrationName, MigrationStage, new_migration_name};
pub use status::replication::{LinkState, MasterLink, OwnPart, ReplicaInfo, ReplicaSync, SyncState};
