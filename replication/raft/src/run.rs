//! One run of Raft: from the time this node opens, founds or joins a group until it leaves the group or
//! stops.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use holdfast_cluster::membership::join::Target;
use holdfast_cluster::{Change, Registry, StartClaim, Verdict};
use holdfast_ids::{ClusterId, NodeId};
use holdfast_net::links::address_book::AddressBook;
use holdfast_net::platform;
use holdfast_net::wire::hello::Identity;
use holdfast_storage::platform::locks::Mutex;
use openraft::error::{ClientWriteError, RaftError};
use openraft::{LogId, Raft};
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::elections::{self, LeaderWatch};
use super::error::GroupError;
use super::forks::Forks;
use super::log_store::LogStore;
use super::member_progress::MemberProgress;
use super::membership;
use super::network::MemberClients;
use super::publisher::{GroupState, Publisher};
use super::raft_state::{Metrics, leader_of, voting};
use super::registry_sync::client::{self, SyncClient};
use super::settings::{ENTRIES_AT_ONCE, Settings};
use super::state_machine::StateMachine;
use super::write_queue::WriteQueue;
use crate::messages::{LoggedChange, LoggedOutcome, TypeConfig, raft_id};

/// An election for a shard takes this many syncs: two for each of its two Raft entries, and one for the
/// winner's own log.
const ELECTION_SYNCS: u64 = 5;

/// The outcome of a change that was given to this node's Raft.
#[derive(Debug)]
pub enum WriteOutcome {
    /// The change is committed and applied, at this index.
    Done(LoggedOutcome, u64),
    /// This node does not lead. The change was not added to any log.
    NotLeader,
    /// This node has stopped being the leader in the meantime. The change is not committed, and never will
    /// be.
    Void,
    /// The change may be committed, now or later.
    Unknown(String),
}

/// A running Raft with its tasks.
pub struct Run {
    /// The cluster whose group this is.
    pub cluster: ClusterId,
    /// The identity that this node presents in handshakes.
    pub identity: Identity,
    /// The handle of openraft.
    pub raft: Raft<TypeConfig>,
    /// For requests to the other members.
    pub clients: MemberClients,
    /// When this node last heard from a leader.
    pub leader_watch: LeaderWatch,
    /// Raft's intervals and limits.
    pub settings: Settings,
    /// The group's log.
    pub store: LogStore,
    /// Registry sync: serves nodes outside the group, and syncs this node while it is outside.
    pub sync_client: SyncClient,
    publisher: Publisher,
    /// The random number with which this Raft instance stamps changes while it is the leader, so that forks
    /// can be detected.
    stamp: u64,
    queue: WriteQueue,
    /// When gossip last came from each node.
    heard_ms: Mutex<BTreeMap<NodeId, u64>>,
    /// Dropping this aborts the tasks.
    _tasks: JoinSet<()>,
}

impl Run {
    /// Starts Raft with the state in the store.
    ///
    /// # Errors
    /// When the state cannot be read, or Raft does not start.
    pub async fn start(
        store: LogStore,
        cluster: ClusterId,
        identity: Identity,
        book: AddressBook,
        group_state: watch::Sender<GroupState>,
        settings: Settings,
    ) -> Result<Self, GroupError> {
        let me = raft_id(identity.node);
        let mut stamp = [0; 8];
        platform::random::fill(&mut stamp)?;
        membership::undo_own_removal(&mut store.clone(), me).await.map_err(GroupError::raft)?;
        let publisher = Publisher::begin(identity.node, group_state, book.clone());
        let state_machine = StateMachine::new(store.clone(), publisher.clone()).map_err(GroupError::raft)?;
        let config = settings.raft_config(cluster)?;
        let disk = store.disk().clone();
        let progress = MemberProgress::default();
        let clients = MemberClients {
            identity: identity.clone(),
            book,
            cluster,
            settings,
            disk: disk.clone(),
            progress: progress.clone(),
            forks: Forks::new(publisher.clone()),
        };
        let sync_client = SyncClient::begin(publisher.clone(), &store, &clients);
        let raft = Raft::new(me, Arc::new(config), clients.clone(), store.clone(), state_machine)
            .await
            .map_err(GroupError::raft)?;
        let mut tasks = JoinSet::new();
        platform::spawn_in(&mut tasks, follow(raft.metrics(), publisher.clone()));
        platform::spawn_in(
            &mut tasks,
            membership::follow(raft.clone(), publisher.clone(), progress, settings),
        );
        let leader_watch = LeaderWatch::now(disk);
        platform::spawn_in(
            &mut tasks,
            elections::follow(raft.clone(), store.clone(), leader_watch.clone(), clients.clone(), settings),
        );
        platform::spawn_in(
            &mut tasks,
            client::follow(sync_client.clone(), clients.clone(), leader_watch.clone(), settings),
        );
        platform::spawn_in(
            &mut tasks,
            elections::take_over(raft.clone(), store.clone(), leader_watch.clone(), clients.clone()),
        );
        platform::spawn_in(&mut tasks, client::keep(sync_client.clone(), store.clone()));
        Ok(Self {
            cluster,
            identity,
            raft,
            clients,
            leader_watch,
            settings,
            store,
            sync_client,
            publisher,
            stamp: u64::from_le_bytes(stamp),
            queue: WriteQueue::default(),
            heard_ms: Mutex::default(),
            _tasks: tasks,
        })
    }

    /// Whether the disk hangs. Raft then waits for the disk and does nothing else, so Raft's report of its
    /// own state is outdated. The other members hear nothing from this node, and soon elect another leader.
    pub fn has_hanging_disk(&self) -> bool {
        self.is_disk_late_by(self.settings.timeout_ms())
    }

    /// Whether the write that is under way has taken `ms` longer than two syncs usually do.
    pub fn is_disk_late_by(&self, ms: u64) -> bool {
        let disk = self.store.disk();
        disk.busy_ms() > ms + 2 * disk.sync_ms()
    }

    /// Time limit for finding a leader, and again for committing a change, ms.
    pub fn commit_ms(&self) -> u64 {
        self.settings.commit_ms(self.store.disk())
    }

    /// Notes a leader's commit index. If this node lacks so many entries that catching up may take several
    /// requests, the intermediate registries are not published. Their outdated addresses and incarnations
    /// would make this node reject the leader from which it is catching up.
    pub fn note_committed(&self, committed: Option<LogId<u64>>) {
        let own = self.raft.metrics().borrow().last_log_index.unwrap_or(0);
        if let Some(committed) = committed.filter(|committed| committed.index > own + ENTRIES_AT_ONCE / 2) {
            self.publisher.skip_until(committed.index);
            self.store.skip_until(committed.index);
        }
    }

    /// Notes gossip from a node.
    pub fn note_heard(&self, node: NodeId) {
        self.heard_ms.lock().insert(node, platform::now_ms());
    }

    /// Whether gossip from a node has stopped. The path to it may be cut, and then an attempt to connect
    /// takes seconds.
    pub fn has_fallen_silent(&self, node: NodeId) -> bool {
        let heard_ms = self.heard_ms.lock().get(&node).copied();
        heard_ms
            .is_some_and(|heard_ms| platform::now_ms().saturating_sub(heard_ms) > self.settings.timeout_ms())
    }

    /// The newest registry this node has.
    pub fn registry(&self) -> Arc<Registry> {
        self.publisher.watch().borrow().registry.clone()
    }

    /// Subscribes to the group's decisions.
    pub fn watch(&self) -> watch::Receiver<GroupState> {
        self.publisher.watch()
    }

    /// Whether this node leads or has heard from a leader lately.
    pub fn has_leader(&self) -> bool {
        self.leader_watch.may_have_leader(&self.raft.metrics().borrow(), self.settings)
    }

    /// The node that leads the group. A node outside the group knows it from its sync source.
    pub fn leader(&self) -> Option<NodeId> {
        if self.publisher.uses_sync() {
            self.publisher.newest().state.leader
        } else {
            leader_of(&self.raft.metrics().borrow())
        }
    }

    /// Waits at most `within` until this node's registry includes entry `index`. A node outside the group
    /// never learns of an entry that had no effect, so it does not wait for one.
    pub async fn wait_for_entry(&self, index: u64, has_effect: bool, within: Duration) {
        if !self.publisher.uses_sync() {
            self.wait(within, |metrics| metrics.last_applied.is_some_and(|last| last.index >= index)).await;
            return;
        }
        if !has_effect {
            return;
        }
        let mut state = self.publisher.watch();
        let has_entry =
            |_: &GroupState| self.publisher.newest().entry.is_some_and(|last| last.index >= index);
        platform::within_ms(within.as_millis() as u64, state.wait_for(has_entry)).await;
    }

    /// Whether a member whose last entry is `last` may take over as leader. If so, this leader accepts no
    /// changes for a moment. New changes would make its log longer than that member's log, and it would then
    /// refuse to vote for the member.
    pub fn give_way(&self, last: Option<LogId<u64>>) -> bool {
        let now = self.raft.metrics().borrow().clone();
        let is_idle = !self.queue.has(|_| true) && now.last_applied == self.store.last_log_id();
        let agrees = now.state.is_leader() && is_idle && last == now.last_applied;
        if agrees {
            self.leader_watch.give_way();
        }
        agrees
    }

    /// Adds a change to the log if this node leads, and waits until it is committed and applied.
    pub async fn write(&self, change: LoggedChange) -> WriteOutcome {
        if !self.leader_watch.may_lead() || self.leader_watch.gives_way() {
            return WriteOutcome::NotLeader;
        }
        if let Change::UpdateNode { node, address, incarnation, follows, .. } = &change.0
            && *node != self.identity.node
            && self.leader() == Some(self.identity.node)
        {
            // The change may come from a process that runs on a copy of the node's directory, and may have
            // been forwarded by a member that cannot reach the original node.
            let claim = StartClaim { incarnation: *incarnation, follows: follows.clone() };
            let place = Target { ip: address.ip.clone(), bus_port: address.bus_port };
            if matches!(
                self.identity.starts.judge(*node, &claim, &place),
                Verdict::Unclear | Verdict::Copy { .. }
            ) {
                let why = format!(
                    "ERR The leader of the metadata group has heard from node {node} at another address, so \
                     this process may be running on a copy of that node's directory"
                );
                return WriteOutcome::Done(LoggedOutcome::Refused(why), 0);
            }
        }
        let written = platform::within_ms(self.commit_ms(), self.write_in_turn(change)).await;
        written.unwrap_or_else(|| {
            WriteOutcome::Unknown("no majority of voters has stored the change in time".into())
        })
    }

    async fn write_in_turn(&self, change: LoggedChange) -> WriteOutcome {
        let (place, equal_one) = self.queue.enter(&change.0).await;
        // An equal change was committed while this one waited, so the registry is current enough to answer.
        if let Some(index) = equal_one
            && let outcome @ (LoggedOutcome::Unchanged | LoggedOutcome::Refused(_)) =
                Registry::clone(&self.registry()).apply(&change.0).into()
        {
            place.set_committed(index);
            return WriteOutcome::Done(outcome, index);
        }
        if matches!(change.0, Change::SetVoters { .. } | Change::SetLearners { .. }) {
            self.let_elections_go_first().await;
        }
        let turn = self.queue.wait_for_turn(self.store.disk()).await;
        let before = self.raft.metrics().borrow().clone();
        if !before.state.is_leader() {
            return WriteOutcome::NotLeader;
        }
        let leader = self.stamp;
        let clock_ms = platform::wall_clock_ms();
        let change = Box::new(change.0);
        let stamped = Change::Stamped { leader, clock_ms, change };
        match self.raft.client_write(LoggedChange(stamped.clone())).await {
            Ok(done) => {
                place.set_committed(done.log_id.index);
                WriteOutcome::Done(done.data, done.log_id.index)
            }
            Err(RaftError::APIError(ClientWriteError::ForwardToLeader(_))) => {
                drop(turn);
                let outcome = self.outcome_of_rejected(&stamped, &before).await;
                outcome.unwrap_or_else(|| {
                    WriteOutcome::Unknown(
                        "another node was elected leader of the metadata group while the request was in \
                         progress"
                            .into(),
                    )
                })
            }
            Err(error) => WriteOutcome::Unknown(error.to_string()),
        }
    }

    /// On a slow disk, briefly delays a change of voters while a shard's election is in progress. A dead
    /// master is often also a voter. Replacing it as a voter takes five Raft entries, and the shard's clients
    /// would have to wait until these are committed.
    async fn let_elections_go_first(&self) {
        let disk = self.store.disk();
        let until_ms = platform::now_ms() + ELECTION_SYNCS * disk.sync_ms();
        while disk.is_slow() && platform::now_ms() < until_ms {
            platform::sleep_ms(self.settings.heartbeat_ms()).await;
            let is_electing =
                self.registry().shards.values().any(|shard_config| shard_config.pending.is_some());
            if !is_electing && !self.queue.has(|change| matches!(change, Change::BeginElection { .. })) {
                return;
            }
        }
    }

    /// Finds the outcome of a change that Raft rejected by naming another leader. `before` is Raft's state
    /// before it received the change. Returns `None` if the change may still be committed.
    ///
    /// Raft also names another leader when a newer leader has overwritten the change in this node's log.
    /// Another member may still have the change, and commit it when that member becomes leader (Ongaro and
    /// Ousterhout, "In Search of an Understandable Consensus Algorithm", figure 8). This is no longer
    /// possible once an entry of a newer leader is committed, because no entry of an older leader can follow
    /// it.
    async fn outcome_of_rejected(&self, stamped: &Change, before: &Metrics) -> Option<WriteOutcome> {
        let disk = self.store.disk();
        let asking = self.raft.with_raft_state(|state| *state.vote_ref());
        let vote = platform::within_ms(self.settings.append_ms(disk), asking).await?.ok()?;
        // Without a newer leader nothing was overwritten, so the change never was in the log.
        if vote == before.vote {
            return Some(WriteOutcome::NotLeader);
        }
        let newer = |now: &Metrics| now.last_applied.filter(|last| last.leader_id >= vote.leader_id);
        // The newer leader may fail, too, before it commits anything.
        let within = Duration::from_millis(2 * self.settings.timeout_ms() + Settings::slow_silence_ms(disk));
        self.wait(within, |now| newer(now).is_some()).await;
        let last = newer(&self.raft.metrics().borrow())?;
        self.store.lacks(stamped, before.last_applied, last).then_some(WriteOutcome::Void)
    }

    /// Waits until `is_so` returns true, for at most `within`. Returns whether the condition was met.
    pub async fn wait(&self, within: Duration, mut is_so: impl FnMut(&Metrics) -> bool) -> bool {
        let mut metrics = self.raft.metrics();
        let waiting = metrics.wait_for(|metrics| is_so(metrics) || metrics.running_state.is_err());
        let in_time = platform::within_ms(within.as_millis() as u64, waiting).await;
        in_time.is_some_and(|known| known.is_ok_and(|metrics| metrics.running_state.is_ok()))
    }

    /// Stops Raft, and resets the published state.
    pub async fn stop(&self) {
        self.publisher.end();
        if let Err(error) = self.raft.shutdown().await {
            tracing::error!(%error, "the metadata group's Raft reported an error while it was shutting down");
        }
    }
}

/// Publishes the leader and the voters. Logs each new leader, and when Raft has stopped by itself.
async fn follow(mut metrics: watch::Receiver<Metrics>, publisher: Publisher) {
    let mut logged = None;
    loop {
        let (leader, term, voters, state) = {
            let now = metrics.borrow_and_update();
            (leader_of(&now), now.current_term, voting(&now), now.running_state.clone())
        };
        if let Err(error) = state {
            publisher.set_stopped();
            if !publisher.has_ended() {
                tracing::error!(%error, "the metadata group's Raft has stopped on this node: another node takes over its vote, and this node gets the registry from other members. Check the disk, and restart the node");
            }
            return;
        }
        if let Some(leader) = leader
            && logged.replace(leader) != Some(leader)
        {
            tracing::info!(%leader, term, "the metadata group has a new leader");
        }
        publisher.set_leader(leader);
        publisher.set_voting(voters);
        if metrics.changed().await.is_err() {
            publisher.set_leader(None);
            return;
        }
    }
}
