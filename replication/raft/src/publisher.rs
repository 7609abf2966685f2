//! Publishes the metadata group's decisions to the rest of this node. The decisions come from Raft or, on a
//! node outside the group, from registry sync (`registry_sync/client.rs`). The newer of the two states is
//! published.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use holdfast_cluster::Registry;
use holdfast_ids::NodeId;
use holdfast_net::links::address_book::AddressBook;
use holdfast_storage::platform::locks::Mutex;
use openraft::LogId;
use tokio::sync::watch;

/// What the group has decided, as far as this node knows.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct GroupState {
    /// The newest registry. Until this node has received one, this is an empty registry in which no cluster
    /// is founded.
    pub registry: Arc<Registry>,
    /// The node that leads the group.
    pub leader: Option<NodeId>,
    /// Raft's current voters. They lag a moment behind the registry's voters.
    pub voting: Arc<BTreeSet<NodeId>>,
    /// This node's Raft has stopped by itself, for example because its log cannot be written.
    pub has_stopped: bool,
    /// This node is on the losing side of a fork: the group has continued without decisions that this node
    /// has applied. The node has to join the group again.
    pub has_lost_fork: bool,
}

/// The group's decisions according to one source: Raft or registry sync.
#[derive(Clone, Default, Debug)]
pub struct Decided {
    /// The published part.
    pub state: GroupState,
    /// The newest entry of the group's log that is in the registry.
    pub entry: Option<LogId<u64>>,
}

#[derive(Default)]
struct Sources {
    raft: Decided,
    synced: Decided,
    has_stopped: bool,
    has_lost_fork: bool,
    /// Raft's registries before the entry with this index are not published.
    skips_until: Option<u64>,
}

impl Sources {
    /// Whether the decisions from registry sync are published instead of Raft's.
    fn uses_sync(&self, me: NodeId) -> bool {
        let raft = &self.raft.state.registry;
        let synced = &self.synced.state.registry;
        synced.version > raft.version || (synced.version == raft.version && !synced.is_in_group(me))
    }

    fn newest(&self, me: NodeId) -> Decided {
        let mut newest = if self.uses_sync(me) { self.synced.clone() } else { self.raft.clone() };
        newest.state.has_stopped = self.has_stopped;
        newest.state.has_lost_fork = self.has_lost_fork;
        newest
    }
}

/// Publishes the decisions of one Raft instance (a "run"), until that instance stops.
#[derive(Clone)]
pub struct Publisher {
    me: NodeId,
    group_state: watch::Sender<GroupState>,
    sources: Arc<Mutex<Sources>>,
    book: AddressBook,
    is_over: Arc<AtomicBool>,
}

impl Publisher {
    /// Creates the publisher for a new Raft instance.
    pub fn begin(me: NodeId, group_state: watch::Sender<GroupState>, book: AddressBook) -> Self {
        Self { me, group_state, sources: Arc::default(), book, is_over: Arc::default() }
    }

    /// Marks the Raft instance as ended, and resets the published state.
    pub fn end(&self) {
        self.is_over.store(true, Ordering::Release);
        self.group_state.send_replace(GroupState::default());
    }

    /// Whether the Raft instance was stopped on purpose.
    pub fn has_ended(&self) -> bool {
        self.is_over.load(Ordering::Acquire)
    }

    /// Publishes a new registry from Raft, with the newest entry that is in it.
    pub fn set_registry(&self, registry: &Arc<Registry>, entry: Option<LogId<u64>>) {
        self.change(|sources| {
            if entry.map(|entry| entry.index) >= sources.skips_until {
                sources.raft.state.registry = registry.clone();
                sources.raft.entry = entry;
                sources.skips_until = None;
            }
        });
    }

    /// Publishes no registry from Raft until the committed entry `index` has been applied. If such a target
    /// index is already set, it is kept, so that publishing resumes however fast the log grows.
    pub fn skip_until(&self, index: u64) {
        self.sources.lock().skips_until.get_or_insert(index);
    }

    /// Whether registries from Raft are being skipped.
    pub fn is_skipping(&self) -> bool {
        self.sources.lock().skips_until.is_some()
    }

    /// Publishes who leads, as Raft knows it; `None` if there is no leader.
    pub fn set_leader(&self, leader: Option<NodeId>) {
        self.change(|sources| sources.raft.state.leader = leader);
    }

    /// Publishes that Raft has stopped by itself.
    pub fn set_stopped(&self) {
        self.change(|sources| {
            sources.raft.state.leader = None;
            sources.has_stopped = true;
        });
    }

    /// Publishes [`GroupState::has_lost_fork`].
    pub fn set_lost_fork(&self) {
        self.change(|sources| sources.has_lost_fork = true);
    }

    /// Publishes Raft's current voters.
    pub fn set_voting(&self, voters: BTreeSet<NodeId>) {
        self.change(|sources| {
            if *sources.raft.state.voting != voters {
                sources.raft.state.voting = Arc::new(voters);
            }
        });
    }

    /// Publishes what a member of the group has told this node.
    pub fn set_synced(&self, decided: Decided) {
        self.change(|sources| sources.synced = decided);
    }

    /// Subscribes to the published state.
    pub fn watch(&self) -> watch::Receiver<GroupState> {
        self.group_state.subscribe()
    }

    /// The newest decisions of this run.
    pub fn newest(&self) -> Decided {
        self.sources.lock().newest(self.me)
    }

    /// Whether this node gets the decisions from registry sync now.
    pub fn uses_sync(&self) -> bool {
        self.sources.lock().uses_sync(self.me)
    }

    /// The version of the newest registry.
    pub fn version(&self) -> u64 {
        self.group_state.borrow().registry.version
    }

    /// The version of the registry that Raft has delivered.
    pub fn version_of_raft(&self) -> u64 {
        self.sources.lock().raft.state.registry.version
    }

    fn change(&self, change: impl FnOnce(&mut Sources)) {
        self.group_state.send_if_modified(|group_state| {
            if self.has_ended() {
                return false;
            }
            let mut sources = self.sources.lock();
            change(&mut sources);
            let now = sources.newest(self.me).state;
            let has_new_registry = !Arc::ptr_eq(&now.registry, &group_state.registry);
            if has_new_registry && now.registry.is_founded() {
                self.book.follow(&now.registry);
            }
            let is_new = has_new_registry
                || group_state.leader != now.leader
                || group_state.voting != now.voting
                || group_state.has_stopped != now.has_stopped
                || group_state.has_lost_fork != now.has_lost_fork;
            *group_state = now;
            is_new
        });
    }
}
