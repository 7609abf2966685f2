//! A psync stream's interface to the node. The node holds the list of psync replicas, so this module cannot
//! depend on `Node`.

use std::sync::Arc;

use holdfast_replication::Handle;
use holdfast_storage::log::AckLevel;
use holdfast_storage::store::Store;

use super::replicas::PsyncReplicas;
use crate::config::SharedConfig;

/// The node that a Redis server replicates.
pub trait Host: Send + Sync {
    /// The node's data and log.
    fn store(&self) -> &Arc<Store>;
    /// The node's configuration.
    fn config(&self) -> &SharedConfig;
    /// The node's cluster or replica set; `None` if the node belongs to neither.
    fn cluster(&self) -> Option<&Handle>;
    /// The Redis servers that replicate the node.
    fn psync_replicas(&self) -> &PsyncReplicas;
    /// How safe a record must be in the log before a client may see its change.
    fn ack_level(&self) -> AckLevel;
    /// Whether the node may append a record now, which means that it is a master and writes are not paused.
    fn accepts_writes(&self) -> bool;
    /// Asks the log to sync what it has written.
    fn request_sync(&self);
}
