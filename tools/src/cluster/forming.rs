//! Forms a cluster or a replica set of running nodes, for `holdfast cluster create` and `holdfast up`.

use std::borrow::Borrow;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use holdfast_cluster::Obstacle;
use holdfast_cluster::registry::voters::{DOMAINS_MIN, VOTERS};
use holdfast_ids::SLOT_COUNT;
use holdfast_protocol::node_line::Fields;
use holdfast_server::health::state::{ClusterState, obstacle_of};

use crate::client::errors::Failure;
use crate::client::login::Login;
use crate::client::nodes::{NodeClient, NodeLine, parse_address, parse_nodes};
use crate::interrupt::check_interrupted;
use crate::{runtime, wait};

/// How long one step may take once all nodes answer.
const STEP_TIMEOUT: Duration = Duration::from_secs(120);
/// How long to wait until the cluster has its full number of voters. Some layouts never reach that number,
/// but still serve clients.
const VOTERS_TIMEOUT: Duration = Duration::from_secs(10);
/// This many nodes join, or this many shards are set up, at the same time. Every node has to learn of each
/// change, and changes that are made together reach it in one message.
const AT_ONCE: usize = 16;
/// The field of CLUSTER INFO with the voters' ids.
const VOTERS_FIELD: &str = "cluster_metadata_voters";

/// A node from the command line, in its state before any change.
pub(crate) struct NodeToJoin {
    pub client: NodeClient,
    pub own: NodeLine,
    /// The members of the node's current cluster.
    pub members: Vec<NodeLine>,
    pub machine: String,
    /// The node's `availability-zone`; empty if it has none.
    pub zone: String,
    /// The node's `replica-set` setting.
    pub replica_set: Option<String>,
    /// Why the node does not join a cluster automatically.
    obstacle: Option<Obstacle>,
}

impl NodeToJoin {
    pub fn ask(address: &str, login: &Login) -> Result<Self> {
        let (host, port) = parse_address(address)?;
        let mut client = NodeClient::connect(&host, port, login)?;
        client.check_own_port()?;
        ensure!(client.is_in_cluster_mode()?, "{address} needs `replica-set NAME`, or `cluster-enabled yes`");
        let replica_set = client.replica_set()?;
        let members = client.cluster_nodes()?;
        let own = members.iter().find(|line| line.has("myself")).cloned();
        let own = own.with_context(|| format!("{address} is still starting"))?;
        // Without `cluster-zone`, a node's machine is identified by the node's address. A node learns its
        // address only from other nodes.
        let mut info = client.fields(&["CLUSTER", "INFO"])?;
        let zone = info.remove("cluster_my_zone");
        let obstacle = obstacle_of(&own.id, &info);
        client.set_answer_timeout(STEP_TIMEOUT)?;
        let machine = zone.filter(|zone| !zone.is_empty()).unwrap_or(host);
        let zone = client.fields(&["INFO", "server"])?.remove("availability_zone").unwrap_or_default();
        Ok(Self { client, own, members, machine, zone, replica_set, obstacle })
    }

    /// Refuses a node with keys: keys of slots that go to other nodes could never be read again.
    pub fn check_empty(&mut self) -> Result<()> {
        ensure!(
            self.client.fields(&["INFO", "keyspace"])?.is_empty(),
            "{} has keys. Nothing was changed. Create the cluster from empty nodes, and then copy the keys with holdfast import",
            self.client.address
        );
        Ok(())
    }

    pub fn knows(&self, other: &Self) -> bool {
        self.members.iter().any(|line| line.id == other.own.id)
    }
}

/// Joins the nodes, assigns the replicas, and gives out the slots last. `shards` has the members of each
/// shard as indexes into `nodes`, the master first. The master of a replica set is the first node. Every step
/// can be repeated, so a second call completes an interrupted one. A shard may change its master at any time,
/// so each step looks up the present master.
///
/// # Errors
/// When the nodes are in two clusters, a connection is lost, or a step does not succeed within
/// [`STEP_TIMEOUT`].
pub(crate) fn form(nodes: &mut [NodeToJoin], shards: &[Vec<usize>]) -> Result<()> {
    if nodes.iter().any(|node| node.replica_set.is_some()) { meet_master(nodes) } else { meet_all(nodes) }?;
    wait_until_all_are_known(nodes)?;
    let mut free = Vec::from_iter(nodes.iter_mut().map(Some));
    let mut take = |at: &usize| free[*at].take().expect("a node is planned for only one shard");
    let mut shards =
        Vec::from_iter(shards.iter().map(|members| Vec::from_iter(members.iter().map(&mut take))));
    several_at_once(&mut shards, |members| {
        // Retry: while the voters are still changing, the outcome of a change may be unknown.
        (0..members.len()).try_for_each(|member| step(|| join_shard(members, member)))
    })?;
    let count = shards.len() as u32;
    several_at_once(&mut Vec::from_iter((0..).zip(shards)), |(index, members)| {
        step(|| assign_slots(members, share(*index, count)))
    })
}

/// Runs `work` for [`AT_ONCE`] items at a time, and stops after a group in which it has failed.
fn several_at_once<T: Send>(items: &mut [T], work: impl Fn(&mut T) -> Result<()> + Sync) -> Result<()> {
    items.chunks_mut(AT_ONCE).try_for_each(|group| runtime::in_parallel(group, &work).into_iter().collect())
}

/// The position in `members` of the present master of this planned shard, according to `lines`: the member
/// that has slots, or that another member follows. If there is no such member, it is the planned master,
/// which comes first.
pub(super) fn present_master(members: &[impl Borrow<NodeToJoin>], lines: &[NodeLine]) -> usize {
    let ids = Vec::from_iter(members.iter().map(|member| &member.borrow().own.id));
    let own_lines = || lines.iter().filter(|line| ids.contains(&&line.id));
    let has_slots = |id: &&String| own_lines().any(|line| line.id == **id && !line.slots.is_empty());
    let is_followed = |id: &&String| own_lines().any(|line| line.master.as_ref() == Some(*id));
    ids.iter().position(has_slots).or_else(|| ids.iter().position(is_followed)).unwrap_or(0)
}

/// Makes `member` a replica of its shard's master, unless it is that master or a witness. All decisions about
/// a shard use the view of its first member, because two nodes' views may be from before and after a
/// handover.
fn join_shard(members: &mut [&mut NodeToJoin], member: usize) -> Result<()> {
    let lines = members[0].client.cluster_nodes()?;
    let master = members[present_master(members, &lines)].own.id.clone();
    let NodeToJoin { client, own, .. } = &mut *members[member];
    if own.id == master || own.has("witness") {
        return Ok(());
    }
    client.call(&["CLUSTER", "REPLICATE", &master])
}

/// Assigns these slots to a shard, unless it already has slots.
fn assign_slots(members: &mut [&mut NodeToJoin], (first, last): (u32, u32)) -> Result<()> {
    let lines = members[0].client.cluster_nodes()?;
    let master = present_master(members, &lines);
    let NodeToJoin { client, own, .. } = &mut *members[master];
    if lines.iter().any(|line| line.id == own.id && !line.slots.is_empty()) {
        return Ok(());
    }
    client.call(&["CLUSTER", "ADDSLOTSRANGE", &first.to_string(), &last.to_string()])
}

/// The first and last slot of master `index` of `count`. The masters' shares differ by at most one slot.
pub(super) fn share(index: u32, count: u32) -> (u32, u32) {
    let bound = |index: u32| (16_384 * index + count / 2) / count;
    (bound(index), bound(index + 1) - 1)
}

/// Joins all nodes into one cluster. If some of the nodes already form a cluster, the others join that one,
/// because two clusters cannot be merged.
fn meet_all(nodes: &mut [NodeToJoin]) -> Result<()> {
    let mut nodes: Vec<&mut NodeToJoin> = nodes.iter_mut().collect();
    nodes.sort_by_key(|node| (node.members.len() == 1, node.own.id.clone()));
    let (first, others) = nodes.split_first_mut().context("no node was named")?;
    if let Some(apart) =
        others.iter().find(|other| other.members.len() > 1 && !first.knows(other) && !other.knows(first))
    {
        bail!(
            "{} and {} are in two different clusters: run CLUSTER RESET on the nodes of one of these \
             clusters",
            first.client.address,
            apart.client.address
        );
    }
    let mut lone = others.iter_mut().filter(|other| other.members.len() == 1);
    // The voters change with each of the first members, so these join one after the other.
    for other in lone.by_ref().take(VOTERS) {
        first.client.meet(&mut other.client)?;
    }
    let mut rest = Vec::from_iter(lone);
    if rest.is_empty() {
        return Ok(());
    }
    let point = first.client.meeting_point()?;
    // If the first node has gone away, report that, because the caller then waits for its return.
    several_at_once(&mut rest, |other| other.client.meet_at(&point))
        .map_err(|error| first.client.call::<()>(&["PING"]).err().unwrap_or(error))
}

/// Joins the members of a replica set to the first one.
fn meet_master(nodes: &mut [NodeToJoin]) -> Result<()> {
    let (master, others) = nodes.split_first_mut().context("no node was named")?;
    if let Some(apart) =
        others.iter().find(|other| other.members.len() > 1 && !master.knows(other) && !other.knows(master))
    {
        let master = &master.client.address;
        let apart = &apart.client.address;
        bail!("{master} and {apart} are in two different replica sets: run CLUSTER RESET on {apart}");
    }
    // The node that sends MEET is the one that joins the other's cluster. So the other members send it, and
    // the master keeps its cluster metadata, including the users.
    for other in others.iter_mut().filter(|other| other.members.len() == 1) {
        other.client.meet(&mut master.client)?;
    }
    Ok(())
}

/// Refuses a node that is named twice.
pub(super) fn check_distinct(nodes: &[NodeToJoin]) -> Result<()> {
    for (at, node) in nodes.iter().enumerate() {
        if let Some(same) = nodes[..at].iter().find(|other| other.own.id == node.own.id) {
            bail!("{} and {} are the same node", same.client.address, node.client.address);
        }
    }
    Ok(())
}

/// Refuses to form a second cluster from nodes that have lost their disks and are waiting to rejoin their
/// original cluster.
pub(super) fn check_none_waits(nodes: &[NodeToJoin]) -> Result<()> {
    let has_slots = nodes.iter().flat_map(|node| &node.members).any(|line| !line.slots.is_empty());
    for node in nodes.iter().filter(|_| !has_slots) {
        if let Some(obstacle) =
            node.obstacle.filter(|it| !matches!(it, Obstacle::NoAnswer | Obstacle::WasRemoved))
        {
            bail!(
                "{} waits to join the cluster of its cluster-seeds: {obstacle}. Nothing was changed. What to do: {}",
                node.client.address,
                obstacle.remedy()
            );
        }
    }
    Ok(())
}

/// Refuses a node that knows a node which was not named.
pub(super) fn check_no_strangers(nodes: &[NodeToJoin]) -> Result<()> {
    for node in nodes {
        let is_stranger = |line: &&NodeLine| nodes.iter().all(|named| named.own.id != line.id);
        if let Some(stranger) = node.members.iter().find(is_stranger) {
            ensure!(
                nodes.iter().all(|named| !stranger.is_at(&named.client.address)),
                "{} has lost its data since it joined. Run holdfast cluster remove {} --node {}, and then \
                 this command again. If the removal fails because too few members are left to agree on it, \
                 start all nodes that have no data of yours with empty directories",
                stranger.address(),
                stranger.id,
                node.client.address
            );
            bail!(
                "{} is in a cluster with {}, which was not named on the command line",
                node.client.address,
                stranger.address()
            );
        }
    }
    Ok(())
}

/// Waits until each node knows all others, with their addresses. The first node learns its own address only
/// when it meets another one, and until then the others would redirect clients to an empty host.
fn wait_until_all_are_known(nodes: &mut [NodeToJoin]) -> Result<()> {
    let total = nodes.len();
    for node in nodes {
        step(|| {
            let count = count_known(&node.client.call::<String>(&["CLUSTER", "NODES"])?);
            ensure!(count == total, "{} knows only {count} nodes; its log says why", node.client.address);
            Ok(())
        })?;
    }
    Ok(())
}

/// Counts the nodes in a reply to CLUSTER NODES to which a client can be redirected.
fn count_known(nodes: &str) -> usize {
    parse_nodes(nodes).iter().filter(|line| line.has("myself") || !line.host.is_empty()).count()
}

/// Collects the cluster's state. It connects to the addresses from the command line, because the addresses
/// that the nodes announce may require TLS.
fn state_of(nodes: &mut [NodeToJoin]) -> Result<ClusterState> {
    let mut info = nodes[0].client.fields(&["CLUSTER", "INFO"])?;
    let lines = nodes[0].client.cluster_nodes()?;
    let mut answers: Vec<Fields> = Vec::new();
    for line in &lines {
        let node = nodes
            .iter_mut()
            .find(|node| node.own.id == line.id)
            .context("another node has joined the cluster while this command was running")?;
        let mut fields = node.client.fields(&["INFO"])?;
        fields.extend(node.client.fields(&["CLUSTER", "INFO"])?);
        answers.push(fields);
    }
    info.insert(VOTERS_FIELD.into(), voters_known_to_all(&answers).join(","));
    Ok(ClusterState::of(&info, lines, answers.into_iter().map(Ok).collect()))
}

/// The ids of the voters that every one of these replies to CLUSTER INFO lists. The metadata leader lists new
/// voters as soon as it has logged the change, but the other nodes need that log entry too. Without it, they
/// cannot elect a new leader when the current one fails.
pub(crate) fn voters_known_to_all(infos: &[Fields]) -> Vec<&str> {
    let mut lists = infos.iter().map(|info| info.get(VOTERS_FIELD).map_or("", String::as_str));
    let mut voters: Vec<&str> = lists.next().unwrap_or_default().split_terminator(',').collect();
    lists.for_each(|list| voters.retain(|voter| list.split(',').any(|id| id == *voter)));
    voters
}

/// Waits until all nodes are healthy and the voters are chosen. The timeout is extended while the replicas'
/// number of keys grows.
pub(super) fn wait_until_safe(nodes: &mut [NodeToJoin]) -> Result<ClusterState> {
    let voters = (nodes.len().min(VOTERS) - 1) | 1;
    let began = Instant::now();
    let mut copied = 0;
    let mut copied_before = 0;
    loop {
        let waited = step(|| {
            let cluster = state_of(nodes)?;
            let unwell = || cluster.nodes.iter().filter(|node| !node.is_well);
            copied = unwell().filter(|node| node.master.is_some()).filter_map(|node| node.keys).sum();
            if let Some(node) = unwell().next() {
                bail!("the nodes have joined, but {} is not healthy: {}", node.address, node.state);
            }
            // The nodes report their zones only after the slots are assigned, and then the votes move.
            let is_spread =
                cluster.zones.as_ref().is_none_or(|it| it.any_may_fail || it.names.len() < DOMAINS_MIN);
            let is_complete = cluster.slots_assigned == u32::from(SLOT_COUNT)
                && (cluster.voters.len() >= voters && is_spread || began.elapsed() > VOTERS_TIMEOUT);
            ensure!(is_complete, "the nodes have joined, but not all slots are served");
            Ok(cluster)
        });
        if waited.is_ok() || copied <= copied_before {
            return waited;
        }
        copied_before = copied;
    }
}

/// Retries a step on the existing connections. A lost connection fails the step at once, because only the
/// caller can reconnect.
fn step<T>(mut attempt: impl FnMut() -> Result<T>) -> Result<T> {
    retry(STEP_TIMEOUT, || match attempt() {
        Err(error) if *Failure::of(&error) == Failure::ConnectionLost => Ok(Err(error.context(
            "a node has gone away while the cluster was being formed. Run this command again when the \
                 node is back",
        ))),
        result => result.map(Ok),
    })?
}

/// Retries after any error, until the timeout expires or `holdfast up` is interrupted.
pub(super) fn retry<T>(timeout: Duration, attempt: impl FnMut() -> Result<T>) -> Result<T> {
    wait::retry(timeout, Duration::from_millis(200), |_| check_interrupted().is_ok(), attempt)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_step_is_retried_after_a_refusal_but_not_on_a_lost_connection() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        let (mut client, mut attempts) =
            (NodeClient::connect("127.0.0.1", port, &Login::default()).unwrap(), 0);
        drop(listener.accept().unwrap());
        let failed = step::<()>(|| {
            attempts += 1;
            assert!(attempts <= 2, "the lost connection is used again");
            ensure!(attempts == 2, "TRYAGAIN");
            client.call(&["PING"])
        });
        assert!(format!("{:#}", failed.unwrap_err()).contains("gone away"));
    }

    #[test]
    fn another_node_is_known_only_with_its_address() {
        let nodes = "07c3 :7000@17000 myself,master - 0 0 0 connected\n\
                     18d4 :7001@17001 master - 0 0 0 connected\n\
                     29e5 10.0.0.3:7002@17002 master - 0 0 0 connected\n";
        assert_eq!(count_known(nodes), 2);
    }

    #[test]
    fn a_voter_counts_only_when_every_node_names_it() {
        let infos = |lists: [&str; 3]| lists.map(|list| Fields::from([(VOTERS_FIELD.into(), list.into())]));
        assert_eq!(voters_known_to_all(&infos(["a,b,c", "a,b,c", "a"])), ["a"]);
        assert_eq!(voters_known_to_all(&infos(["a,b,c", "c,b,a", "a,b,c"])), ["a", "b", "c"]);
        assert!(voters_known_to_all(&infos(["", "a", "a"])).is_empty());
    }

    #[test]
    fn the_shares_of_slots_cover_all_without_overlap() {
        for count in 3..20 {
            let mut next = 0;
            for index in 0..count {
                let (first, last) = share(index, count);
                assert_eq!(first, next);
                next = last + 1;
            }
            assert_eq!(next, 16_384);
        }
        assert_eq!(share(0, 3), (0, 5460), "as redis-cli --cluster create deals them");
    }
}
