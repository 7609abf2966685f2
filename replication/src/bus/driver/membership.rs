//! Moves this node to a different cluster: the node either joins another cluster, or founds one of its own.

use std::io;

use holdfast_cluster::interface::{Input, OwnRecord};
use holdfast_cluster::registry::change::{NodeAddress, NodeRecord};
use holdfast_ids::{ClusterId, NodeId, ShardId};
use holdfast_net::links::SharedIdentity;
use holdfast_net::platform;
use holdfast_raft::MetadataGroup;
use holdfast_storage::store::Store;
use tokio::sync::oneshot;

use super::Driver;
use super::member_key::make_key;
use crate::bus::config::StartError;
use crate::stream::role::RoleAction;

/// Bytes of an id.
const ID_BYTES: usize = 20;

impl Driver {
    /// Leaves this node's cluster for another one, which has admitted it.
    pub(super) async fn join(&mut self, cluster: ClusterId, seeds: &[NodeRecord]) -> Option<Input> {
        let error = match self.fetch_key(cluster, seeds).await {
            Ok(()) => self.group.join(self.me.identity(), cluster, seeds).await.err()?.into(),
            Err(error) => error,
        };
        tracing::error!(%error, %cluster, "this node cannot join the cluster that has admitted it; retrying automatically");
        Some(Input::JoinFailed(error.to_string()))
    }

    /// Starts again as an empty node alone in a new cluster, with a new shard, and with a new id if `hard`.
    pub(super) async fn start_again(&mut self, hard: bool) -> Input {
        match self.quarantine_data(hard).await {
            Ok(()) => self.found_own_cluster().await,
            Err(error) => not_founded(&error),
        }
    }

    async fn quarantine_data(&mut self, hard: bool) -> Result<(), StartError> {
        let node = if hard { NodeId(random()?) } else { self.me.identity().node };
        let shard = ShardId(random()?);
        let (done, is_done) = oneshot::channel();
        self.stream.actions.send(RoleAction::Reset { node, shard, done }).map_err(|_| ended())?;
        is_done.await.map_err(|_| ended())?.map_err(io::Error::other)?;
        self.me.set_node(node);
        self.links.keep_only(|_| false);
        Ok(())
    }

    /// Founds a cluster of which this node is the only member.
    pub(super) async fn found_own_cluster(&mut self) -> Input {
        let founded = async {
            found_cluster(&self.group, &self.me, &self.store, self.cluster.myself(), ClusterId(random()?))
                .await
        };
        if let Err(error) = founded.await {
            return not_founded(&error);
        }
        let registry = self.group_state.borrow().registry.clone();
        self.follow_registry(&registry);
        Input::Founded { node: self.me.identity().node, registry }
    }
}

fn not_founded(error: &StartError) -> Input {
    tracing::error!(%error, "this node is in no cluster and cannot found one; retrying automatically");
    Input::NotFounded(error.to_string())
}

pub(super) fn ended() -> io::Error {
    io::Error::other("the task that carries out the cluster's decisions has ended")
}

/// Founds a cluster of which this node is the only member.
pub(super) async fn found_cluster(
    group: &MetadataGroup,
    me: &SharedIdentity,
    store: &Store,
    myself: &OwnRecord,
    cluster: ClusterId,
) -> Result<(), StartError> {
    let identity = me.identity();
    let record = NodeRecord {
        id: identity.node,
        address: NodeAddress { ..myself.address.clone() },
        zone: myself.zone.clone(),
        shard: store.shard_id(),
        incarnation: myself.incarnation,
        no_failover: myself.no_failover,
    };
    group.found_cluster(identity, cluster, record).await?;
    make_key(me, store, cluster).await
}

/// Random bytes, for example for an id.
pub(super) fn random<const N: usize>() -> Result<[u8; N], StartError> {
    const { assert!(N <= ID_BYTES) };
    let mut bytes = [0; N];
    platform::random::fill(&mut bytes)?;
    Ok(bytes)
}
