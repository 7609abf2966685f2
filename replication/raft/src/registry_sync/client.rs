//! Syncs this node's registry while the node is outside the metadata group. It asks members of the group for
//! updates, publishes the answers, and stores the registry on disk. After a restart the node begins with the
//! copy on its disk, which may be outdated. This is safe, because the voters grant no lease to a master that
//! does not know its shard's newest state.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use holdfast_ids::NodeId;
use holdfast_net::platform;
use holdfast_storage::platform::locks::Mutex;
use tokio::sync::watch;

use super::schedule::{Next, Situation, SyncSchedule};
use super::source::SyncSource;
use crate::elections::LeaderWatch;
use crate::log_store::LogStore;
use crate::messages::sync::{Having, News};
use crate::messages::{Answer, Question, RaftMember, raft_id};
use crate::network::{MemberClient, MemberClients, RequestError};
use crate::publisher::{Decided, GroupState, Publisher};
use crate::settings::Settings;

/// The version of another node's registry, as its gossip says.
type Heard = (NodeId, u64);

/// A pending request to a member of the group. Resolves to the `MemberClient`, for reuse, and the answer.
type Asking = Pin<Box<dyn Future<Output = (MemberClient, Result<Answer, RequestError>)> + Send>>;

/// The state that the task that syncs the registry shares with the other tasks of this Raft instance.
#[derive(Clone)]
pub struct SyncClient {
    publisher: Publisher,
    sync_source: Arc<Mutex<SyncSource>>,
    newer_registry: watch::Sender<Option<Heard>>,
}

impl SyncClient {
    /// Creates the client for a new run. It begins with the synced registry in this node's log, if there is
    /// one.
    pub fn begin(publisher: Publisher, store: &LogStore, clients: &MemberClients) -> Self {
        if let Some(synced) = store.synced() {
            if synced.registry.is_founded() {
                let state = GroupState { registry: synced.registry, ..GroupState::default() };
                publisher.set_synced(Decided { state, entry: synced.entry });
            } else {
                // The node joined, but stopped before it had received the registry. The stored nodes are its
                // seeds, which it can ask for the registry.
                clients.book.learn(synced.registry.nodes.values());
            }
        }
        Self { publisher, sync_source: Arc::default(), newer_registry: watch::Sender::new(None) }
    }

    /// Whether this node gets the group's decisions from registry sync.
    pub fn uses_sync(&self) -> bool {
        self.publisher.uses_sync()
    }

    /// Notes the version of another node's registry.
    pub fn on_gossip(&self, node: NodeId, version: u64) {
        if version > self.publisher.version() {
            self.newer_registry.send_replace(Some((node, version)));
        }
    }

    /// The answer to a node whose state is `having`, or `None` while that node is up to date. `leader` is the
    /// leader that this node has heard from recently.
    pub fn news_for(&self, having: &Having, leader: Option<NodeId>) -> Option<News> {
        self.sync_source.lock().news_for(having, &self.newest(leader))
    }

    /// The answer to a long poll that has timed out without any change of the registry.
    pub fn no_news(&self, leader: Option<NodeId>) -> News {
        self.sync_source.lock().no_news(&self.newest(leader))
    }

    fn newest(&self, leader: Option<NodeId>) -> Decided {
        let mut newest = self.publisher.newest();
        newest.state.leader = leader;
        newest
    }
}

/// Asks a member of the group for changes of the registry whenever this node needs them.
pub async fn follow(
    sync_client: SyncClient,
    clients: MemberClients,
    leader_watch: LeaderWatch,
    settings: Settings,
) {
    let me = clients.identity.node;
    let mut node = SyncSchedule::new(me, settings, raft_id(me));
    let mut state = sync_client.publisher.watch();
    let mut newer_registry = sync_client.newer_registry.subscribe();
    let mut asking: Option<(NodeId, Asking)> = None;
    let mut idle: Option<(NodeId, MemberClient)> = None;
    let mut used_sync = false;
    loop {
        state.borrow_and_update();
        let newest = sync_client.publisher.newest();
        let seeds = if newest.state.registry.is_founded() { Vec::new() } else { clients.book.nodes() };
        let situation = Situation {
            newest: &newest,
            version_of_raft: sync_client.publisher.version_of_raft(),
            seeds: &seeds,
        };
        let wait_ms = match node.next(platform::now_ms(), &situation) {
            Next::Ask(target) => {
                let question = Question::News(node.having(&newest.state.registry));
                let known = idle.take().filter(|(node, _)| *node == target);
                let mut client =
                    known.map_or_else(|| clients.client_for(&RaftMember::new(target)), |(_, client)| client);
                let within = Duration::from_millis(settings.sync_timeout_ms());
                let ask = async move {
                    let answer = client.ask(question, within).await;
                    (client, answer)
                };
                asking = Some((target, Box::pin(ask)));
                continue;
            }
            Next::Await { ms } => ms,
            Next::Rest { ms } => {
                asking = None;
                ms
            }
        };
        let answered = async {
            match &mut asking {
                Some((target, ask)) => (*target, ask.await),
                None => std::future::pending().await,
            }
        };
        let (target, (client, answer)) = tokio::select! {
            answered = answered => answered,
            changed = state.changed() => match changed {
                Ok(()) => continue,
                Err(_) => return,
            },
            Ok(()) = newer_registry.changed() => {
                if let Some((ahead, version)) = *newer_registry.borrow_and_update() {
                    node.on_gossip(platform::now_ms(), ahead, version);
                }
                continue;
            }
            () = platform::sleep_ms(wait_ms) => continue,
        };
        asking = None;
        match answer {
            Ok(Answer::News(news)) => {
                idle = Some((target, client));
                let times_wrong = node.times_wrong();
                if let Some(leader) = news.leader {
                    leader_watch.note_message(Some(raft_id(leader)));
                }
                if let Some(decided) = node.on_news(target, &sync_client.publisher.newest(), *news) {
                    sync_client.publisher.set_synced(decided);
                }
                if node.times_wrong() > times_wrong {
                    tracing::error!(
                        sync_source = %target,
                        "this node's registry differs from another node's, although both copies have the \
                         same version number; the whole registry is copied again"
                    );
                }
            }
            Ok(Answer::NoSync) => node.on_refusal(platform::now_ms()),
            Ok(_) => node.on_failure(platform::now_ms()),
            Err(error) => {
                tracing::debug!(%error, %target, "a member of the metadata group sent no update of the registry");
                node.on_failure(platform::now_ms());
            }
        }
        let uses_sync = sync_client.publisher.uses_sync();
        if uses_sync && !used_sync {
            tracing::info!(sync_source = %target, "this node gets the registry from another node, instead \
                of from the metadata group's Raft log");
        }
        used_sync = uses_sync;
    }
}

/// Stores the synced registry on disk, for the next start and for `holdfast cluster recover`.
pub async fn keep(sync_client: SyncClient, store: LogStore) {
    let mut state = sync_client.publisher.watch();
    let mut kept = store.synced().map(|synced| synced.registry).unwrap_or_default();
    loop {
        state.borrow_and_update();
        let Decided { state: GroupState { registry, .. }, entry } = sync_client.publisher.newest();
        if sync_client.publisher.uses_sync() && !Arc::ptr_eq(&registry, &kept) {
            if let Err(error) = store.save_synced(&registry, entry).await {
                if !sync_client.publisher.has_ended() {
                    tracing::error!(%error, "this node cannot write the cluster's registry to its disk");
                }
                return;
            }
            kept = registry;
            continue;
        }
        if state.changed().await.is_err() {
            return;
        }
    }
}
