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
    /// Its data and log.
    fn store(&self) -> &Arc<Store>;
    /// Its configuration.
    fn config(&self) -> &SharedConfig;
    /// Its cluster or replica set; `None` for a lone node.
    fn cluster(&self) -> Option<&Handle>;
    /// Its psync replicas.
    fn psync_replicas(&self) -> &PsyncReplicas;
    /// The level that a record must reach before a client may see it.
    fn ack_level(&self) -> AckLevel;
    /// Whether the node may append a record now, which means that it is a master and writes are not paused.
    fn accepts_writes(&self) -> bool;
    /// Asks the log to sync what it has written.
    fn request_sync(&self);
}
