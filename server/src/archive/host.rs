//! The uploader's interface to the node. The node holds the archive's state, so this module cannot depend on
//! `Node`.

use std::sync::Arc;

use holdfast_replication::Handle;
use holdfast_storage::store::Store;

use super::state::ArchiveState;
use crate::acl::Users;
use crate::config::SharedConfig;

/// The node whose log is archived.
pub trait Host: Send + Sync {
    /// Its data and log.
    fn store(&self) -> &Arc<Store>;
    /// Its configuration.
    fn config(&self) -> &SharedConfig;
    /// The node's cluster or replica set; `None` for a lone node.
    fn cluster(&self) -> Option<&Handle>;
    /// The state that INFO and HF.ARCHIVE report.
    fn archive(&self) -> &ArchiveState;
    /// Its users.
    fn users(&self) -> &Users;
    /// The number of databases that clients may select.
    fn database_count(&self) -> u16;
    /// Whether the node refuses writes because it is a replica.
    fn is_replica(&self) -> bool;
}
