//! Gives the archive and psync the parts of the node that they need.

use std::sync::Arc;

use holdfast_replication::Handle;
use holdfast_storage::log::AckLevel;
use holdfast_storage::store::Store;

use super::Node;
use crate::acl::Users;
use crate::archive::state::ArchiveState;
use crate::config::SharedConfig;
use crate::psync::replicas::PsyncReplicas;
use crate::{archive, psync};

impl archive::host::Host for Node {
    fn store(&self) -> &Arc<Store> {
        &self.store
    }

    fn config(&self) -> &SharedConfig {
        &self.config
    }

    fn cluster(&self) -> Option<&Handle> {
        self.cluster.as_ref()
    }

    fn archive(&self) -> &ArchiveState {
        &self.archive
    }

    fn users(&self) -> &Users {
        &self.users
    }

    fn database_count(&self) -> u16 {
        self.databases.count
    }

    fn is_replica(&self) -> bool {
        Node::is_replica(self)
    }
}

impl psync::host::Host for Node {
    fn store(&self) -> &Arc<Store> {
        &self.store
    }

    fn config(&self) -> &SharedConfig {
        &self.config
    }

    fn cluster(&self) -> Option<&Handle> {
        self.cluster.as_ref()
    }

    fn psync_replicas(&self) -> &PsyncReplicas {
        &self.psync_replicas
    }

    fn ack_level(&self) -> AckLevel {
        Node::ack_level(self)
    }

    fn accepts_writes(&self) -> bool {
        !self.is_replica() && !self.pause.is_on()
    }

    fn request_sync(&self) {
        Node::request_sync(self);
    }
}
