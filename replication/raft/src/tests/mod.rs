//! Groups of real nodes on free ports of 127.0.0.1, each with its own log.

use std::collections::BTreeSet;
use std::future::Future;
use std::net::SocketAddr;

use holdfast_cluster::{Change, NodeAddress, NodeRecord, Outcome, ProposalError, Registry};
use holdfast_ids::{BootId, ClusterId, Epoch, Incarnation, NodeId, ShardId, Zone};
use holdfast_net::links::address_book::AddressBook;
use holdfast_net::links::{ConnectionEvent, Links};
use holdfast_net::platform::{self, TcpListener};
use holdfast_net::wire::frame::FrameKind;
use holdfast_net::wire::hello::Identity;
use tempfile::TempDir;
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use super::settings::Settings;
use super::{GroupState, MetadataGroup};

mod failures;
mod offline;
mod outside;

const CLUSTER: ClusterId = ClusterId([7; 20]);
const NODE_TIMEOUT_MS: u64 = 1500;
/// Longer than anything here may take, even on a busy machine.
const TIMEOUT_MS: u64 = holdfast_test_support::wait::TIMEOUT.as_millis() as u64;

fn id(number: u8) -> NodeId {
    NodeId([number; 20])
}

fn identity(number: u8) -> Identity {
    // All tests use the same ids, and one may get the port of another's stopped node. So each test has its
    // own secret, which is the name of its thread.
    Identity::new(id(number), std::thread::current().name().unwrap_or("main"))
}

fn voters(numbers: impl IntoIterator<Item = u8>) -> BTreeSet<NodeId> {
    numbers.into_iter().map(id).collect()
}

async fn wait_until<F: Future<Output = bool>>(what: &str, mut is_so: impl FnMut() -> F) {
    let give_up_ms = platform::now_ms() + TIMEOUT_MS;
    while !is_so().await {
        assert!(platform::now_ms() < give_up_ms, "waited in vain until {what}");
        platform::sleep_ms(10).await;
    }
}

/// A node's directory, address and settings, whether it runs or not.
struct Home {
    number: u8,
    directory: TempDir,
    address: SocketAddr,
    settings: Settings,
}

struct Node {
    home: Home,
    group: MetadataGroup,
    _links: Links,
    serving: JoinSet<()>,
}

impl Home {
    async fn open(self) -> Node {
        // Aborted tasks release the port only when they are polled again.
        let give_up_ms = platform::now_ms() + TIMEOUT_MS;
        let listener = loop {
            match TcpListener::bind(self.address).await {
                Ok(listener) => break listener,
                Err(error) => assert!(platform::now_ms() < give_up_ms, "{error}"),
            }
            platform::sleep_ms(5).await;
        };
        self.open_on(listener).await
    }

    async fn open_on(mut self, listener: TcpListener) -> Node {
        self.address = listener.local_addr().unwrap();
        let (sender, mut events) = mpsc::channel(100);
        let links = Links::open(
            holdfast_net::links::SharedIdentity::new(identity(self.number)),
            AddressBook::default(),
            vec![listener],
            sender,
        );
        let book = AddressBook::default();
        let boot = BootId::default();
        let group =
            MetadataGroup::open_with(self.directory.path(), boot, identity(self.number), book, self.settings)
                .await
                .unwrap();
        let mut serving = JoinSet::new();
        let served = group.clone();
        serving.spawn(async move {
            let mut connections = JoinSet::new();
            while let Some(event) = events.recv().await {
                if let ConnectionEvent::Connected { kind: FrameKind::Metadata, connection, .. } = event {
                    let group = served.clone();
                    connections.spawn(async move { group.serve(*connection).await });
                }
            }
        });
        Node { home: self, group, _links: links, serving }
    }
}

async fn fresh_with(number: u8, settings: Settings) -> Node {
    let directory = tempfile::tempdir().unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    Home { number, directory, address, settings }.open_on(listener).await
}

async fn fresh(number: u8) -> Node {
    fresh_with(number, Settings::new(NODE_TIMEOUT_MS)).await
}

impl Node {
    fn id(&self) -> NodeId {
        id(self.home.number)
    }

    fn record(&self) -> NodeRecord {
        let bus_port = self.home.address.port();
        NodeRecord {
            id: self.id(),
            address: NodeAddress {
                ip: "127.0.0.1".into(),
                hostname: String::new(),
                port: 1,
                bus_port,
                replica_set: None,
            },
            zone: Zone::default(),
            shard: ShardId([self.home.number; 20]),
            incarnation: Incarnation(1),
            no_failover: false,
        }
    }

    fn group_state(&self) -> GroupState {
        self.group.watch().borrow().clone()
    }

    fn registry(&self) -> std::sync::Arc<Registry> {
        self.group_state().registry
    }

    async fn found_cluster(&self) {
        self.group.found_cluster(identity(self.home.number), CLUSTER, self.record()).await.unwrap();
    }

    /// Joins the group of `other`.
    async fn join(&self, other: &Node) {
        self.group.join(identity(self.home.number), CLUSTER, &[]).await.unwrap();
        let change = Change::AddNode { node: self.record(), epoch: Epoch::ZERO, claims: Vec::new() };
        // On a busy machine an election may leave the outcome open. The second proposal then finds it done.
        let outcome = match other.group.propose(change.clone()).await {
            Err(ProposalError::OutcomeUnknown(_)) => other.group.propose(change).await,
            outcome => outcome,
        };
        assert!(matches!(outcome, Ok(Outcome::Joined { .. })), "{outcome:?}");
        wait_until("the joined node has the registry", async || {
            self.registry().nodes.contains_key(&self.id())
        })
        .await;
    }

    async fn bump(&self) -> Result<Outcome, ProposalError> {
        self.group.propose(Change::BumpEpoch { node: self.id() }).await
    }

    /// Waits until a change has taken effect, after as many elections as that needs.
    async fn commit_change(&self) {
        let node = self.id();
        wait_until("a change is committed", async || {
            self.group.propose(Change::BumpEpoch { node }).await.is_ok()
        })
        .await;
    }

    /// Stops the node at once, without telling the others.
    async fn stop(self) -> Home {
        self.group.stop().await;
        let Node { home, group, _links, mut serving } = self;
        serving.shutdown().await;
        drop((_links, group));
        home
    }
}

/// Whether `error` is the registry's refusal to let a node forget itself.
fn is_forgetting_oneself(error: &ProposalError) -> bool {
    matches!(error, ProposalError::Refused(why) if why.starts_with("ERR I tried hard"))
}

/// Waits until all nodes have the same registry and a leader.
async fn wait_until_equal(nodes: &[&Node]) {
    wait_until("all agree", async || {
        let first = nodes[0].group_state();
        first.leader.is_some() && nodes.iter().all(|node| node.group_state() == first)
    })
    .await;
}

/// A founder and other nodes, all of them voters.
async fn group_of(count: u8) -> Vec<Node> {
    let mut nodes = Vec::new();
    for number in 1..=count {
        nodes.push(fresh(number).await);
    }
    nodes[0].found_cluster().await;
    for node in &nodes[1..] {
        node.join(&nodes[0]).await;
    }
    let change = Change::SetVoters { from: voters([1]), to: voters(1..=count) };
    assert_eq!(nodes[0].group.propose(change).await, Ok(Outcome::Done));
    confirm_voters(&nodes[0]).await;
    wait_until("all vote", async || nodes.iter().all(|node| votes(node) == usize::from(count))).await;
    nodes
}

/// Proposes `ConfirmVoters`, so that Raft adopts the registry's voters. Normally the leader's cluster core
/// does that once enough members know the new voters.
async fn confirm_voters(node: &Node) {
    wait_until("the voters are confirmed", async || {
        let voters_version = node.registry().voters_version;
        node.group.propose(Change::ConfirmVoters { voters_version }).await.is_ok()
    })
    .await;
}

/// The number of voters that this node's Raft knows; 0 while they change.
fn votes(node: &Node) -> usize {
    let run = node.group.run().unwrap();
    let metrics = run.raft.metrics().borrow().clone();
    match &metrics.membership_config.membership().get_joint_config()[..] {
        [voters] => voters.len(),
        _ => 0,
    }
}

fn members(node: &Node) -> usize {
    node.group.run().unwrap().raft.metrics().borrow().membership_config.nodes().count()
}

#[tokio::test(flavor = "current_thread")]
async fn one_node_founds_a_group_and_continues_it_after_a_restart() {
    let one = fresh(1).await;
    assert_eq!(one.group.cluster(), None);
    assert_eq!(one.bump().await, Err(ProposalError::NoLeader));
    one.found_cluster().await;
    assert_eq!(one.group.cluster(), Some(CLUSTER));
    assert_eq!(one.group_state().leader, Some(id(1)));
    assert_eq!(one.registry().voters, voters([1]));
    one.bump().await.unwrap();
    let before = one.registry();
    let refused = one.group.propose(Change::ForgetNode { node: id(1), by: id(1) }).await.unwrap_err();
    assert!(is_forgetting_oneself(&refused), "{refused}");
    let one = one.stop().await.open().await;
    assert_eq!(one.group.cluster(), Some(CLUSTER));
    assert_eq!(one.registry(), before);
    one.commit_change().await;
}

#[tokio::test(flavor = "current_thread")]
async fn an_interrupted_founding_is_repeated() {
    let one = fresh(1).await;
    let home = one.stop().await;
    {
        let mut store = super::log_store::LogStore::open(home.directory.path(), BootId::default()).unwrap();
        let group = super::log_store::Group { cluster: CLUSTER, founder: true };
        store.begin(group).await.unwrap();
    }
    let one = home.open().await;
    assert_eq!(one.group.cluster(), None);
    one.found_cluster().await;
    assert_eq!(one.registry().cluster, CLUSTER);
}

#[tokio::test(flavor = "current_thread")]
async fn three_nodes_vote_and_any_of_them_can_propose() {
    let nodes = group_of(3).await;
    for node in &nodes {
        assert!(matches!(node.bump().await, Ok(Outcome::Epoch(_))));
        let own = node.registry();
        assert_eq!(
            own.current_epoch,
            own.shard_of(node.id()).unwrap().1.epoch,
            "who proposed sees it at once"
        );
    }
    wait_until_equal(&nodes.iter().collect::<Vec<_>>()).await;
}

#[tokio::test(flavor = "current_thread")]
async fn a_learner_follows_and_can_propose() {
    let mut nodes = group_of(3).await;
    nodes.push(fresh(4).await);
    nodes[3].join(&nodes[1]).await;
    wait_until("it is a member", async || members(&nodes[3]) == 4).await;
    assert_eq!(votes(&nodes[3]), 3);
    nodes[3].bump().await.unwrap();
    wait_until_equal(&nodes.iter().collect::<Vec<_>>()).await;
}
