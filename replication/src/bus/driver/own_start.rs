//! Reacts when other members reject this process. They do so if another process runs with the same node id,
//! if this process's data directory is an old snapshot ([`holdfast_cluster::KnownStart`]), or if this process
//! is on the losing side of a fork.

use holdfast_cluster::Verdict;
use holdfast_cluster::interface::{Input, OwnRecord};
use holdfast_cluster::registry::Registry;
use holdfast_ids::Incarnation;
use holdfast_net::links::connect::{ConnectError, connect};
use holdfast_net::platform;
use holdfast_net::wire::frame::FrameKind;
use holdfast_net::wire::hello::HelloError;
use holdfast_net::wire::start_book::own_start;
use holdfast_storage::data_dir::DataDirError;
use holdfast_storage::store::Store;

use super::Driver;
use super::membership::ended;
use crate::bus::config::StartError;
use crate::stream::role::RoleAction;

impl Driver {
    /// Writes a note to the data directory which says that the cluster has recorded this run of the node.
    /// After a restart, the node uses the note to prove that the directory is not outdated.
    pub(super) fn note_recorded_start(&mut self, registry: &Registry) {
        let recorded = registry.nodes.get(&self.me.identity().node).map(|record| record.incarnation);
        if self.is_start_noted || recorded != Some(self.cluster.myself().incarnation) {
            return;
        }
        self.is_start_noted = true;
        self.use_data_if_newest(registry);
        let store = self.store.clone();
        platform::spawn(async move {
            let noted = platform::spawn_blocking(move || store.directory().note_start_recorded()).await;
            if let Ok(Err(error)) = noted {
                tracing::warn!(%error, "could not write to the data directory that the cluster has \
                    registered this run of the node; the node will report this run to the cluster again \
                    after its next restart");
            }
        });
    }

    /// Uses this directory's data again if the node's later incarnations have acknowledged no writes. That
    /// happens when an operator starts the node on an older directory, and then restores the newer one.
    /// `registry` must have recorded this incarnation, so that no other incarnation can acknowledge a write
    /// any more.
    fn use_data_if_newest(&mut self, registry: &Registry) {
        let me = self.me.identity().node;
        let starts = std::mem::take(&mut self.starts_of_data);
        let last =
            registry.shard_of(me).and_then(|(_, shard_config)| shard_config.last_acknowledging_start(me));
        if !last.is_some_and(|last| starts.contains(&last)) {
            return;
        }
        let member = self.stream.member.clone();
        let work = move || {
            match member.store.use_outdated() {
                Ok(false) => {}
                Ok(true) => tracing::info!(
                    "using this directory's data, although it is older than the node's last start: the \
                     later starts of this node acknowledged no writes, so this directory contains all of \
                     the node's writes"
                ),
                Err(error) => {
                    tracing::error!(%error, "this data directory contains all writes that this node has \
                        acknowledged, but its data cannot be loaded")
                }
            }
            member.changed.notify_one();
        };
        platform::spawn(async move { drop(platform::spawn_blocking(work).await) });
    }

    /// Checks whether this process runs on a copy, by looking for the original node at its registry address.
    /// A cluster's only voter must check this itself: it can become master without any other node, so no node
    /// would tell it that it is a copy.
    pub(super) async fn look_for_original(&mut self, registry: &Registry) {
        let identity = self.me.identity();
        let recorded = self.book.of(identity.node);
        let Some(addresses) = recorded.filter(|_| registry.voters.iter().eq([&identity.node])) else {
            return;
        };
        let answered = connect(&identity, addresses.bus, FrameKind::Gossip, Some(identity.node)).await;
        if let Err(ConnectError::Hello { error: HelloError::Twin, .. }) = answered {
            let at = addresses.data.to_string();
            self.on_not_taken(identity.start.incarnation, Verdict::Copy { at }).await;
        }
    }

    /// Probes each node whose id is claimed by another process, to learn whether the original process still
    /// runs.
    pub(super) fn ask_nodes_in_doubt(&self) {
        let identity = self.me.identity();
        for node in identity.starts.in_doubt() {
            let Some(bus) = self.book.bus_of(node) else { continue };
            let identity = identity.clone();
            platform::spawn(async move {
                if let Ok((connection, _)) = connect(&identity, bus, FrameKind::Metadata, Some(node)).await {
                    identity.starts.note_heard(node, connection.start);
                }
            });
        }
    }

    /// Handles another member's verdict that this process runs on a copy of a data directory, or on an
    /// outdated directory. `start` identifies the run of this node that the verdict is about.
    pub(super) async fn on_not_taken(&mut self, start: Incarnation, verdict: Verdict) {
        if self.cluster.is_copy() || start != self.cluster.myself().incarnation {
            return;
        }
        match verdict {
            Verdict::Welcome | Verdict::Unclear => {}
            Verdict::Copy { at } => {
                tracing::error!(
                    node = %self.me.identity().node,
                    "this directory is a copy: its node runs at {at}. This process serves nothing. To read the copy, start it with --cluster-enabled no. To replace the running node with the copy, stop that node, and restart this process"
                );
                self.group.stop().await;
                self.links.keep_only(|_| false);
                self.feed(Input::IsCopy).await;
            }
            // A majority of the voters has recorded this run of the node. So the member that rejects this
            // node must itself have diverged metadata, and its verdict can be ignored.
            Verdict::Outdated { .. } if self.is_backed_by_others() => {}
            Verdict::Outdated { recorded } => {
                tracing::warn!(
                    "this directory is older than its node's last start, so it may lack acknowledged writes. This node cannot become master until it has copied everything from another member of its shard. If no other member has the data, holdfast status names the command that accepts the loss"
                );
                if let Err(error) = self.follow_later_start(recorded).await {
                    tracing::error!(%error, "could not mark this node's data directory as outdated; check \
                        the disk. The node retries automatically");
                }
            }
        }
    }

    /// Whether this run of the node has been recorded by a metadata group that has other voters and a leader.
    fn is_backed_by_others(&self) -> bool {
        let (registry, me) = (self.group_state.borrow().registry.clone(), self.me.identity());
        let is_recorded =
            registry.nodes.get(&me.node).is_some_and(|it| it.incarnation == me.start.incarnation);
        is_recorded && registry.voters.len() > 1 && self.group.has_leader()
    }

    /// Rejoins the cluster as a new run of this node that follows `recorded`, the last run that the cluster
    /// knows. The local data are older than that run, so they are treated as damaged. The metadata group's
    /// local state is discarded, because its votes may be outdated too.
    async fn follow_later_start(&mut self, recorded: Incarnation) -> Result<(), StartError> {
        if self.store.is_complete() {
            let claim = own_start(&self.store.directory().identity());
            self.starts_of_data = [claim.follows, vec![claim.incarnation]].concat();
        }
        self.join_as_new_start(move |store| store.follow_later_start(recorded)).await
    }

    /// Discards this node's copy of the cluster's metadata, because it has diverged from the other members'
    /// copy (a fork) and their copy prevails. The shard's data is kept. When this node gets its role again,
    /// the data is compared with the shard's history, and whatever does not match is quarantined.
    pub(super) async fn on_lost_fork(&mut self) {
        let begin =
            |store: &Store| store.directory().note_fork().and_then(|()| store.directory().begin_start());
        if let Err(error) = self.join_as_new_start(begin).await {
            tracing::error!(%error, "this node cannot join its cluster again after the fork; check the \
                disk. The node retries automatically");
        }
    }

    /// Ends this node's role, lets `begin_start` store a new incarnation, and rejoins the metadata group with
    /// empty state.
    async fn join_as_new_start(
        &mut self,
        begin_start: impl FnOnce(&Store) -> Result<(), DataDirError> + Send + 'static,
    ) -> Result<(), StartError> {
        let Some(cluster) = self.group.cluster() else { return Ok(()) };
        // If this process has been master until now, replicas must not truncate their logs to match this
        // process's log.
        self.stream.actions.send(RoleAction::StepDown).map_err(|_| ended())?;
        let shard = self.store.shard_id();
        let epoch = self.stream.member.fence();
        self.stream.actions.send(RoleAction::Fence { shard, epoch }).map_err(|_| ended())?;
        let store = self.store.clone();
        platform::spawn_blocking(move || begin_start(&store)).await.map_err(std::io::Error::other)??;
        let claim = own_start(&self.store.directory().identity());
        self.me.set_start(claim.clone());
        self.is_start_noted = false;
        let incarnation = claim.incarnation;
        let follows = claim.follows;
        let myself = OwnRecord { incarnation, follows, ..self.cluster.myself().clone() };
        let registry = self.group_state.borrow().registry.clone();
        let others: Vec<_> =
            registry.nodes.values().filter(|node| node.id != self.me.identity().node).cloned().collect();
        let joined = self.group.join(self.me.identity(), cluster, &others).await;
        self.feed_positions().await;
        self.feed(Input::OwnRecord(myself)).await;
        Ok(joined?)
    }
}
