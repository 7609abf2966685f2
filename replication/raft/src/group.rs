//! This node's part in the metadata group: opens, founds and joins groups, and proposes changes.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use holdfast_cluster::{Change, Header, NodeRecord, Outcome, ProposalError};
use holdfast_ids::{BootId, ClusterId, FormatLevel, NodeId, UPGRADE_UNFINISHED};
use holdfast_net::links::address_book::AddressBook;
use holdfast_net::links::connect::BusConnection;
use holdfast_net::wire::hello::Identity;
use holdfast_storage::log::Log;
use holdfast_storage::platform::locks::Mutex;
use tokio::sync::watch;

use super::error::GroupError;
use super::log_store::{Group, LogStore};
use super::publisher::GroupState;
use super::raft_state::leader_of;
use super::run::{Run, WriteOutcome};
use super::settings::Settings;
use super::{answers, forgotten, proposals};
use crate::messages::{LoggedChange, RaftMember, raft_id};

/// Time limit for electing the leader of a new metadata group whose only member is this node. The election
/// takes longer only if the disk hangs.
const FOUNDING_TIME: Duration = Duration::from_secs(60);

struct Shared {
    book: AddressBook,
    settings: Settings,
    group_state: watch::Sender<GroupState>,
    /// Locked while the node leaves one group for another.
    store: tokio::sync::Mutex<LogStore>,
    log: Arc<Log>,
    run: Mutex<Option<Arc<Run>>>,
}

/// This node's membership in the metadata group, which is the Raft group that orders the changes of the
/// registry.
#[derive(Clone)]
pub struct MetadataGroup(Arc<Shared>);

impl MetadataGroup {
    /// Opens the group's log in `directory` and resumes this node's membership. With a fresh directory, call
    /// [`Self::found_cluster`] or [`Self::join`] next. Must be called within the bus's runtime.
    ///
    /// # Errors
    /// When the log is damaged or cannot be read. The error says where.
    pub async fn open(
        directory: &Path,
        boot: BootId,
        identity: Identity,
        book: AddressBook,
        node_timeout_ms: u64,
    ) -> Result<Self, GroupError> {
        Self::open_with(directory, boot, identity, book, Settings::new(node_timeout_ms)).await
    }

    /// The group's log, for checks of its files.
    pub fn log(&self) -> Arc<Log> {
        self.0.log.clone()
    }

    pub(super) async fn open_with(
        directory: &Path,
        boot: BootId,
        identity: Identity,
        book: AddressBook,
        settings: Settings,
    ) -> Result<Self, GroupError> {
        let store = LogStore::open(directory, boot)?;
        let group = current_group(&store);
        let shared = Shared {
            book,
            settings,
            group_state: watch::Sender::default(),
            store: tokio::sync::Mutex::new(store.clone()),
            log: store.log(),
            run: Mutex::default(),
        };
        let this = Self(Arc::new(shared));
        if let Some(group) = group {
            let run = this.start(store, group.cluster, identity).await?;
            if group.founder {
                // Wait briefly for the registry, because it may be stored only in log entries that are not
                // yet known to be committed.
                let soon = Duration::from_millis(settings.lease_ms());
                let mut group_state = this.watch();
                run.wait(soon, |_| group_state.borrow_and_update().registry.is_founded()).await;
            }
        }
        Ok(this)
    }

    async fn start(
        &self,
        store: LogStore,
        cluster: ClusterId,
        identity: Identity,
    ) -> Result<Arc<Run>, GroupError> {
        let Shared { book, settings, group_state, .. } = &*self.0;
        let run = Run::start(store, cluster, identity, book.clone(), group_state.clone(), *settings).await?;
        let run = Arc::new(run);
        *self.0.run.lock() = Some(run.clone());
        Ok(run)
    }

    pub(super) fn run(&self) -> Option<Arc<Run>> {
        self.0.run.lock().clone()
    }

    /// Leaves the present group, if any, and begins an empty log for another one. Both are durable when this
    /// returns.
    async fn begin(
        &self,
        store: &mut LogStore,
        group: Group,
        seeds: &[NodeRecord],
        identity: Identity,
    ) -> Result<Arc<Run>, GroupError> {
        self.stop().await;
        store.begin_knowing(group, seeds).await?;
        self.start(store.clone(), group.cluster, identity).await
    }

    /// The cluster that this metadata group belongs to. Returns `None` in a fresh directory, and when
    /// founding was interrupted. In these cases, call [`Self::found_cluster`].
    pub fn cluster(&self) -> Option<ClusterId> {
        let run = self.run()?;
        current_group(&run.store).map(|group| group.cluster)
    }

    /// Whether this node was stopped while it was founding a cluster. In that case there is no cluster yet,
    /// but the metadata group's log has already been created.
    pub async fn is_half_founded(&self) -> bool {
        let group = self.0.store.lock().await.group();
        group.is_some_and(|group| group.founder) && self.cluster().is_none()
    }

    /// Leaves the present group, if any, begins a new one with this node as its only voter, and founds the
    /// cluster. All of it is durable when this returns.
    ///
    /// # Errors
    /// When the log cannot be written. This node is in no group then.
    pub async fn found_cluster(
        &self,
        identity: Identity,
        cluster: ClusterId,
        node: NodeRecord,
    ) -> Result<(), GroupError> {
        let mut store = self.0.store.lock().await;
        let me = raft_id(identity.node);
        let member = RaftMember::new(identity.node);
        let run = self.begin(&mut store, Group { cluster, founder: true }, &[], identity).await?;
        run.raft
            .initialize([(me, member)].into_iter().collect::<std::collections::BTreeMap<_, _>>())
            .await
            .map_err(GroupError::raft)?;
        if !run.wait(FOUNDING_TIME, |metrics| leader_of(metrics).is_some()).await {
            return Err(GroupError::raft(
                "this node did not become the leader of its new metadata group in time, although it is the \
                 only member",
            ));
        }
        match run.write(LoggedChange(Change::Found { cluster, node })).await {
            WriteOutcome::Done(outcome, _) => outcome.into_result().map(drop).map_err(GroupError::Raft),
            WriteOutcome::NotLeader | WriteOutcome::Void => Err(GroupError::raft(
                "this node is no longer the leader of its new metadata group, although it is the only member",
            )),
            WriteOutcome::Unknown(why) => Err(GroupError::Raft(why)),
        }
    }

    /// Durably leaves the current metadata group and joins the group of `cluster`, without any data. The new
    /// group's leader sends all data. In a large cluster, the data comes from one of the `seeds` instead,
    /// which are members whose addresses are known.
    ///
    /// # Errors
    /// When the log cannot be written.
    pub async fn join(
        &self,
        identity: Identity,
        cluster: ClusterId,
        seeds: &[NodeRecord],
    ) -> Result<(), GroupError> {
        self.0.book.learn(seeds);
        let mut store = self.0.store.lock().await;
        self.begin(&mut store, Group { cluster, founder: false }, seeds, identity).await.map(drop)
    }

    /// Subscribes to the group's decisions.
    pub fn watch(&self) -> watch::Receiver<GroupState> {
        self.0.group_state.subscribe()
    }

    /// Commits a change through the leader, whichever node that is. Waits for a leader for at most the node
    /// timeout, and as long again for the commit; longer on a slow disk. When it returns, this node has
    /// usually applied the change too.
    ///
    /// # Errors
    /// When the change was refused, there is no leader, or the outcome is not known.
    pub async fn propose(&self, change: Change) -> Result<Outcome, ProposalError> {
        match self.run() {
            Some(run) if change.format_level() > run.registry().format_level.max(FormatLevel::FIRST) => {
                Err(ProposalError::Refused(format!("ERR {UPGRADE_UNFINISHED}")))
            }
            Some(run) => proposals::propose(&run, change).await,
            None => Err(ProposalError::NoLeader),
        }
    }

    /// Whether this node is the leader or has heard from a leader recently. Raft's own report is not used,
    /// because it only reflects the last vote.
    pub fn has_leader(&self) -> bool {
        self.run().is_some_and(|run| run.has_leader())
    }

    /// Whether a write of the group's log is overdue by a node timeout. A merely slow disk is not reported,
    /// because handing this node's vote to another node would cost several more syncs.
    pub fn has_hanging_disk(&self) -> bool {
        self.run().is_some_and(|run| run.is_disk_late_by(run.settings.node_timeout_ms))
    }

    /// Notes how long syncs of the shard's log take, ms; 0 if they are not slow.
    pub fn note_shard_syncs(&self, ms: u64) {
        if let Some(run) = self.run() {
            run.store.disk().note_shard_syncs(ms);
        }
    }

    /// Notes the registry version of a gossip message's sender. If this node's registry stays older than
    /// that, the node asks for the changes that it lacks.
    pub fn on_gossip(&self, header: &Header) {
        if let Some(run) = self.run().filter(|run| run.cluster == header.cluster) {
            run.note_heard(header.sender);
            run.sync_client.on_gossip(header.sender, header.registry_version);
        }
    }

    /// Asks other members whether the cluster has forgotten this node without it noticing.
    pub async fn was_forgotten(&self) -> bool {
        let Some(run) = self.run() else { return false };
        let registry = run.registry();
        let is_member = registry.is_founded() && registry.nodes.contains_key(&run.identity.node);
        is_member && forgotten::ask_members(&run, &registry).await
    }

    /// Notes that the host of `node` refuses connections, so its process has ended. If it led the group,
    /// another member stands for election.
    pub fn note_ended(&self, node: NodeId) {
        if let Some(run) = self.run() {
            run.leader_watch.note_ended(raft_id(node));
        }
    }

    /// Notes whether this node is unfit to lead, for example because most voters do not answer its gossip.
    /// The node then neither leads the group nor stands for election, because its messages may still reach
    /// the other nodes while it receives nothing.
    pub fn set_must_not_lead(&self, must_not_lead: bool) {
        if let Some(run) = self.run() {
            run.leader_watch.set_must_not_lead(must_not_lead);
        }
    }

    /// Notes whether this node should take over as leader although the current leader is alive.
    pub fn set_wants_lead(&self, wants_lead: bool) {
        if let Some(run) = self.run() {
            run.leader_watch.set_wants_lead(wants_lead);
        }
    }

    /// Answers a member's requests on a connection of kind [`holdfast_net::wire::frame::FrameKind::Metadata`]
    /// until it ends.
    pub async fn serve(&self, connection: BusConnection) {
        answers::serve(|| self.run(), connection).await;
    }

    /// Stops Raft. (openraft 0.9 cannot hand the leadership over, so the others elect a leader when their
    /// lease has run out.)
    pub async fn stop(&self) {
        let run = self.0.run.lock().take();
        if let Some(run) = run {
            run.stop().await;
        }
    }
}

/// The group of which this node is a member: it joined the group, or founded it completely.
fn current_group(store: &LogStore) -> Option<Group> {
    store.group().filter(|group| !group.founder || store.is_founded())
}
