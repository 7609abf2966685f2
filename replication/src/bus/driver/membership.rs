//! How this node leaves its cluster: it joins another one, or was forgotten or reset, and then begins a
//! cluster of its own.

use std::io;

use holdfast_cluster::change::{NodeAddress, NodeRecord};
use holdfast_cluster::cluster::Cluster;
use holdfast_cluster::events::Event;
use holdfast_cluster::interface::{Input, OwnRecord};
use holdfast_ids::{ClusterId, NodeId, ShardId};
use holdfast_storage::store::Store;
use tokio::sync::oneshot;

use super::{Driver, TaskResult};
use crate::bus::config::StartError;
use crate::links::SharedIdentity;
use crate::metadata_group::{GroupError, MetadataGroup};
use crate::platform;
use crate::stream::role::Order;

/// Bytes of an id.
const ID_BYTES: usize = 20;

impl Driver {
    /// Leaves this node's cluster for another one, which has admitted it.
    pub(super) async fn join(&mut self, cluster: ClusterId, seeds: &[NodeRecord]) {
        if let Err(error) = self.group.join(self.me.identity(), cluster, seeds).await {
            tracing::error!(%error, %cluster, "this node cannot join the cluster that has admitted it; it tries again");
            self.answer_all_meets(&format!("ERR This node cannot leave its own cluster: {error}"));
            // Not fed at once, because this is part of a step of the core.
            self.result_sender.send(TaskResult::NotJoined).ok();
        }
    }

    /// Founds a new cluster when this node has been in none for the node timeout. That happens when the node
    /// was killed, or its CLUSTER RESET failed, while its cluster forgot it; and when founding failed before,
    /// for example because the disk hung. (A node that joins sees for a moment a registry without itself.)
    pub(super) async fn refound_when_in_no_cluster(&mut self, now_ms: u64) {
        let registry = self.group_state.borrow().registry.clone();
        let is_forgotten = registry.is_founded() && !registry.nodes.contains_key(&self.me.identity().node);
        let is_in_no_group = self.group.cluster().is_none() && !self.cluster.is_joining();
        let is_outside = is_forgotten || is_in_no_group;
        let since_ms = self.in_no_cluster_since_ms.get_or_insert(now_ms);
        if !is_outside || self.is_resetting {
            self.in_no_cluster_since_ms = None;
        } else if now_ms.saturating_sub(*since_ms) > self.config.settings.node_timeout_ms {
            self.in_no_cluster_since_ms = None;
            if is_in_no_group {
                if let Err(error) = self.found_own_cluster().await {
                    tracing::error!(%error, "this node is in no cluster and cannot found one; it tries again");
                }
            } else {
                tracing::warn!("this node was forgotten by its cluster while it was away");
                self.refound_after_removal().await;
            }
        }
    }

    /// Asks other members whether the cluster has forgotten this node. After a long absence no leader sends
    /// it the registry any more.
    pub(super) fn ask_whether_forgotten(&mut self, now_ms: u64) {
        let has_leader = self.group.has_leader();
        let since_ms = self.leaderless_since_ms.get_or_insert(now_ms);
        if has_leader || self.is_resetting {
            self.leaderless_since_ms = None;
        } else if !self.is_asking_whether_forgotten
            && now_ms.saturating_sub(*since_ms) > self.config.settings.node_timeout_ms
        {
            self.is_asking_whether_forgotten = true;
            let (group, result_sender) = (self.group.clone(), self.result_sender.clone());
            platform::spawn(async move {
                let cluster = group.cluster();
                result_sender.send(TaskResult::Forgotten(cluster, group.was_forgotten().await)).ok();
            });
        }
    }

    /// Founds a cluster of its own, because this node's cluster has removed it.
    pub(super) async fn refound_after_removal(&mut self) {
        if let Err(error) = self.reset_to_empty(false).await {
            tracing::error!(%error, "this node was forgotten by its cluster and could not found one of its own");
        }
    }

    /// Starts again as an empty node alone in a new cluster, with a new shard, and with a new id if `hard`.
    pub(super) async fn reset_to_empty(&mut self, hard: bool) -> Result<(), StartError> {
        let node = if hard { NodeId(random()?) } else { self.me.identity().node };
        let shard = ShardId(random()?);
        let (done, is_done) = oneshot::channel();
        self.stream.orders.send(Order::Reset { node, shard, done }).map_err(|_| ended())?;
        is_done.await.map_err(|_| ended())?.map_err(io::Error::other)?;
        self.me.set_node(node);
        self.links.keep_only(|_| false);
        self.answer_all_meets("ERR This node was reset, or removed from its cluster, meanwhile");
        self.found_own_cluster().await
    }

    /// Founds a cluster of which this node is the only member, and goes on as that.
    async fn found_own_cluster(&mut self) -> Result<(), StartError> {
        found_cluster(&self.group, &self.me, &self.store, &self.myself).await?;
        let registry = self.group_state.borrow_and_update().registry.clone();
        let node = self.me.identity().node;
        if self.cluster.view().routes.me != node {
            let seed = u64::from_le_bytes(random()?);
            let (myself, settings) = (self.myself.clone(), self.config.settings);
            self.cluster = Cluster::new(node, myself, settings, registry.clone(), seed);
            self.publish(self.cluster.view().clone());
        }
        self.follow_registry(&registry);
        // Not `feed`, which calls this function: that would be a recursion.
        let out = self.cluster.step(platform::now_ms(), Input::Registry(registry));
        if let Some(view) = out.view {
            self.publish(view);
        }
        for event in out.events {
            if let Event::Role { shard, epoch, role } = event {
                self.stream.orders.send(Order::Role { shard, epoch, role }).map_err(|_| ended())?;
            }
        }
        Ok(())
    }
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
) -> Result<(), StartError> {
    let cluster = ClusterId(random()?);
    let identity = me.identity();
    let record = NodeRecord {
        id: identity.node,
        address: NodeAddress { ..myself.address.clone() },
        zone: myself.zone.clone(),
        shard: store.shard_id(),
        incarnation: myself.incarnation,
        no_failover: myself.no_failover,
    };
    group.found_cluster(identity, cluster, record).await.map_err(GroupError::into)
}

/// Random bytes, for example for an id.
pub(super) fn random<const N: usize>() -> Result<[u8; N], StartError> {
    const { assert!(N <= ID_BYTES) };
    let mut bytes = [0; N];
    platform::random::fill(&mut bytes)?;
    Ok(bytes)
}
