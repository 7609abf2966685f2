//! One node's part in the metadata group and registry sync, as the node's driver runs it: Raft, its log, and
//! the connections to other nodes are the real ones.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::Arc;

use holdfast_cluster::{Change, Header, NodeRecord, Registry};
use holdfast_ids::{BootId, ClusterId, NodeId};
use holdfast_net::links::address_book::AddressBook;
use holdfast_net::links::{ConnectionEvent, Links, SharedIdentity};
use holdfast_net::platform::{self, Bound};
use holdfast_net::wire::frame::FrameKind;
use holdfast_net::wire::hello::Identity;
use holdfast_raft::log_store::{Group, LogStore, StoredSnapshot};
use holdfast_raft::messages::{RaftMember, raft_id};
use holdfast_raft::{GroupError, GroupState, MetadataGroup};
use openraft::{CommittedLeaderId, LogId, Membership, StoredMembership, Vote};
use tokio::sync::mpsc;
use tokio::task::LocalSet;

/// `cluster-secret`
const SECRET: &str = "a secret of this world";
/// The Raft term and leader id from before the cluster was stopped. The id belongs to no real node.
const LAST_TERM: u64 = 7;
const LAST_LEADER: u64 = 1;
/// At most this many events of connections wait.
const EVENTS_MAX: usize = 1024;

/// What the members of a cluster have on their disks when all of them start.
pub struct Past {
    registry: Arc<Registry>,
    snapshot: StoredSnapshot,
}

impl Past {
    /// The stored state of a stopped cluster whose last registry was `registry`.
    pub fn new(registry: &Registry) -> Self {
        let last = LogId::new(CommittedLeaderId::new(LAST_TERM, LAST_LEADER), registry.version);
        let members = registry.nodes.keys().filter(|node| registry.is_in_group(**node));
        let members: BTreeMap<u64, RaftMember> =
            members.map(|node| (raft_id(*node), RaftMember::new(*node))).collect();
        let voters: BTreeSet<u64> = registry.voters.iter().map(|voter| raft_id(*voter)).collect();
        let membership = StoredMembership::new(Some(last), Membership::new(vec![voters], members));
        let snapshot = StoredSnapshot::new(registry, Some(last), membership).expect("it can be written");
        Self { registry: Arc::new(registry.clone()), snapshot }
    }

    /// Writes this state to the disk of `node`: a Raft snapshot for a member of the group, a synced registry
    /// for any other node.
    async fn write(&self, directory: &Path, node: NodeId) -> Result<(), GroupError> {
        let mut store = LogStore::open(directory, BootId::default())?;
        let group = Group { cluster: self.registry.cluster, founder: false };
        if self.registry.is_in_group(node) {
            let vote = Vote::new(LAST_TERM, LAST_LEADER);
            store.begin_with(group, self.snapshot.clone(), vote).await?;
        } else {
            store.begin(group).await?;
            store.save_synced(&self.registry, self.snapshot.meta.last_log_id).await?;
        }
        Ok(())
    }
}

/// A request from the rest of the node to its `MetadataGroup`.
pub enum Request {
    /// The cluster core proposes a change.
    Propose(Change),
    /// A gossip message arrived. This is its header.
    Gossip(Box<Header>),
    /// The given node's host refuses connections, so its process has ended.
    Ended(NodeId),
    /// The given cluster has admitted this node. The listed members can be asked for the registry.
    Join(ClusterId, Vec<NodeRecord>),
}

/// A node that starts.
pub struct Start {
    /// Its record in the registry.
    pub record: NodeRecord,
    /// Where it keeps the group's log.
    pub directory: PathBuf,
    /// The initial contents of `directory`; `None` leaves the directory as it is.
    pub past: Option<Rc<Past>>,
    /// `cluster-node-timeout`
    pub node_timeout_ms: u64,
}

/// Runs until the sender of `requests` is dropped. Then all tasks and connections end at once, as those of a
/// killed process do. `report` gets what the group has decided, as far as this node knows.
pub async fn run(start: Start, requests: mpsc::UnboundedReceiver<Request>, report: impl Fn(GroupState)) {
    let tasks = LocalSet::new();
    tasks.run_until(take_part(start, requests, report)).await;
}

async fn take_part(
    start: Start,
    mut requests: mpsc::UnboundedReceiver<Request>,
    report: impl Fn(GroupState),
) {
    let Start { record, directory, past, node_timeout_ms } = start;
    if let Some(past) = past {
        past.write(&directory, record.id).await.expect("a simulated disk takes everything");
    }
    let (identity, book) = (Identity::new(record.id, SECRET), AddressBook::default());
    let boot = BootId::default();
    let group = MetadataGroup::open(&directory, boot, identity.clone(), book.clone(), node_timeout_ms)
        .await
        .expect("the log can be read");
    let port = Bound((Ipv4Addr::UNSPECIFIED, record.address.bus_port).into());
    let listener = platform::listen(port).expect("no other node has this port");
    let (sender, mut events) = mpsc::channel(EVENTS_MAX);
    let _links = Links::open(SharedIdentity::new(identity.clone()), book, vec![listener], sender);
    let mut state = group.watch();
    state.mark_changed();
    loop {
        tokio::select! {
            request = requests.recv() => match request {
                Some(Request::Propose(change)) => {
                    let group = group.clone();
                    // The registry shows whether the change was made. The core proposes again what is still
                    // needed.
                    platform::spawn(async move { group.propose(change).await.ok() });
                }
                Some(Request::Gossip(header)) => group.on_gossip(&header),
                Some(Request::Ended(node)) => group.note_ended(node),
                Some(Request::Join(cluster, seeds)) => {
                    group.join(identity.clone(), cluster, &seeds).await.expect("the log can be written");
                }
                None => return,
            },
            Some(event) = events.recv() => {
                if let ConnectionEvent::Connected { kind: FrameKind::Metadata, connection, .. } = event {
                    let group = group.clone();
                    platform::spawn(async move { group.serve(*connection).await });
                }
            }
            Ok(()) = state.changed() => report(state.borrow_and_update().clone()),
        }
    }
}
