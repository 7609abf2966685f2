//! `holdfast cluster create`: makes one cluster of empty nodes. The slots are given out last. So a cluster in
//! which all slots have a master is finished and is not touched, and any other state can be completed by the
//! same command: a container's start may run it every time.

use std::io::Write;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use clap::Args;
use holdfast_cluster::voters::VOTERS;
use holdfast_ids::SLOT_COUNT;
use holdfast_server::health::state::ClusterState;
use holdfast_server::health::summary;

use crate::login::Login;
use crate::nodes::{NodeClient, NodeLine, parse_address};
use crate::up::forming::share;

/// How long one step may take once all nodes answer.
const STEP_TIMEOUT: Duration = Duration::from_secs(60);
/// How long to wait for all voters. Some layouts have fewer, and serve as well.
const VOTERS_TIMEOUT: Duration = Duration::from_secs(10);

/// Arguments of `holdfast cluster create`.
#[derive(Args)]
pub struct CreateArguments {
    /// The nodes: they must run, be empty, and have the same secret
    #[arg(value_name = "HOST:PORT", required = true)]
    nodes: Vec<String>,
    /// Replicas of each master
    #[arg(long, default_value_t = 1)]
    replicas: u8,
    /// How long to wait until all nodes answer
    #[arg(long, value_name = "SECONDS", default_value_t = 5)]
    wait: u32,
    #[command(flatten)]
    login: Login,
}

/// A node that was named, as it is before anything is changed.
struct Named {
    client: NodeClient,
    own: NodeLine,
    /// The members of its cluster.
    members: Vec<NodeLine>,
    machine: String,
}

impl Named {
    fn ask(address: &str, login: &Login) -> Result<Self> {
        let (host, port) = parse_address(address)?;
        let mut client = NodeClient::connect(&host, port, login)?;
        ensure!(client.is_in_cluster_mode()?, "{address} needs `cluster-enabled yes`");
        let members = client.cluster_nodes()?;
        let own = members.iter().find(|line| line.has("myself")).cloned();
        let own = own.with_context(|| format!("{address} is still starting"))?;
        // Without `cluster-zone` a node's machine is its address, which it learns only from other nodes.
        let zone = client.fields(&["CLUSTER", "INFO"])?.remove("cluster_my_zone");
        client.set_answer_timeout(STEP_TIMEOUT)?;
        Ok(Self { client, own, members, machine: zone.filter(|zone| !zone.is_empty()).unwrap_or(host) })
    }

    /// Keys of slots that go to other nodes could never be read again.
    fn check_empty(&mut self) -> Result<()> {
        ensure!(
            self.client.fields(&["INFO", "keyspace"])?.is_empty(),
            "{} has keys. Nothing was changed. Make the cluster of empty nodes, and bring the keys in with holdfast import",
            self.client.address
        );
        Ok(())
    }

    fn knows(&self, other: &Self) -> bool {
        self.members.iter().any(|line| line.id == other.own.id)
    }
}

/// Makes the cluster, and waits until it serves and its replicas are in sync.
///
/// # Errors
/// When a node does not answer, or is in another cluster. Nothing is changed then.
pub fn create(arguments: &CreateArguments, out: &mut dyn Write) -> Result<()> {
    let CreateArguments { nodes: addresses, replicas, wait, login } = arguments;
    let copies = usize::from(*replicas) + 1;
    ensure!(
        addresses.len().is_multiple_of(copies),
        "{} nodes cannot be divided into shards of {copies}: name more nodes, or change --replicas",
        addresses.len()
    );
    addresses.iter().try_for_each(|address| parse_address(address).map(drop))?;
    let mut nodes: Vec<Named> = retry(Duration::from_secs((*wait).into()), || {
        addresses.iter().map(|address| Named::ask(address, login)).collect()
    })?;
    if is_formed(&nodes)? {
        return Ok(writeln!(out, "these nodes are a cluster already; nothing was changed")?);
    }
    let shards = plan(&nodes.iter().map(|node| node.machine.as_str()).collect::<Vec<_>>(), copies);
    let slots = |index: usize| share(index as u32, shards.len() as u32);
    for (index, members) in shards.iter().enumerate() {
        check_shard(&nodes, members, slots(index))?;
    }
    nodes.iter_mut().try_for_each(Named::check_empty)?;
    meet_all(&mut nodes)?;
    for node in &mut nodes {
        retry(STEP_TIMEOUT, || {
            let count = node.client.cluster_nodes()?.len();
            ensure!(
                count == addresses.len(),
                "{} knows only {count} nodes; its log says why",
                node.client.address
            );
            Ok(())
        })?;
    }
    for members in &shards {
        let master = nodes[members[0]].own.id.clone();
        for &replica in &members[1..] {
            // The voters are still changing, so the outcome of a change may not be known.
            retry(STEP_TIMEOUT, || nodes[replica].client.call::<()>(&["CLUSTER", "REPLICATE", &master]))?;
        }
    }
    for (index, members) in shards.iter().enumerate() {
        let ((first, last), master) = (slots(index), &mut nodes[members[0]]);
        retry(STEP_TIMEOUT, || {
            if master.client.cluster_nodes()?.iter().any(|line| line.has("myself") && !line.slots.is_empty())
            {
                return Ok(());
            }
            master.client.call(&["CLUSTER", "ADDSLOTSRANGE", &first.to_string(), &last.to_string()])
        })?;
        let shown = |&at: &usize| format!("{} on {}", addresses[at], nodes[at].machine);
        writeln!(
            out,
            "slots {first}-{last}: master {}",
            members.iter().map(shown).collect::<Vec<_>>().join(", replica ")
        )?;
    }
    wait_until_safe(&mut nodes, out)
}

/// Two clusters cannot be merged. So all nodes join the same one, in whichever order they were named.
fn meet_all(nodes: &mut [Named]) -> Result<()> {
    let mut nodes: Vec<&mut Named> = nodes.iter_mut().collect();
    nodes.sort_by_key(|node| (node.members.len() == 1, node.own.id.clone()));
    let (first, others) = nodes.split_first_mut().context("no node was named")?;
    if let Some(apart) =
        others.iter().find(|other| other.members.len() > 1 && !first.knows(other) && !other.knows(first))
    {
        bail!(
            "{} and {} are in two clusters: run CLUSTER RESET on the nodes of one",
            first.client.address,
            apart.client.address
        );
    }
    others
        .iter_mut()
        .filter(|other| other.members.len() == 1)
        .try_for_each(|other| first.client.meet(&mut other.client))
}

/// Whether the nodes are one cluster with all slots. Refuses nodes that are named twice, or are in a cluster
/// with others.
fn is_formed(nodes: &[Named]) -> Result<bool> {
    for (at, node) in nodes.iter().enumerate() {
        if let Some(same) = nodes[..at].iter().find(|other| other.own.id == node.own.id) {
            bail!("{} and {} are the same node", same.client.address, node.client.address);
        }
    }
    let has_all =
        |node: &&Named| node.members.iter().map(NodeLine::slot_count).sum::<u32>() == u32::from(SLOT_COUNT);
    if let Some(member) = nodes.iter().find(has_all) {
        let Some(outside) = nodes.iter().find(|node| !member.knows(node)) else { return Ok(true) };
        bail!(
            "{} is in a cluster that has all slots, and {} is not. Nothing was changed; to add that node: holdfast cluster add",
            member.client.address,
            outside.client.address
        );
    }
    for node in nodes {
        let is_stranger = |line: &&NodeLine| nodes.iter().all(|named| named.own.id != line.id);
        if let Some(stranger) = node.members.iter().find(is_stranger) {
            bail!("{} is in a cluster with {}, which was not named", node.client.address, stranger.address());
        }
    }
    Ok(false)
}

/// Refuses members that have other slots or another master than an interrupted run would have left.
fn check_shard(nodes: &[Named], members: &[usize], (first, last): (u32, u32)) -> Result<()> {
    let master = &nodes[members[0]].own.id;
    for Named { client, own, .. } in members.iter().map(|&at| &nodes[at]) {
        let is_master = own.id == *master;
        let has_its_share = is_master && own.slot_numbers().into_iter().map(u32::from).eq(first..=last);
        ensure!(
            (own.slots.is_empty() || has_its_share)
                && own.master.as_ref().is_none_or(|own| !is_master && own == master),
            "{} has slots or a master already. Name empty nodes; after an interrupted run, the same ones in the same order",
            client.address
        );
    }
    Ok(())
}

/// The members of each shard, the master first, as indexes into `machines`. The nodes are lined up machine by
/// machine, and dealt to the shards in turn: so a machine has two copies of a shard only if it has more nodes
/// than there are shards.
fn plan(machines: &[&str], copies: usize) -> Vec<Vec<usize>> {
    let count = machines.len() / copies;
    let mut lined_up: Vec<usize> = (0..machines.len()).collect();
    lined_up.sort_by_key(|&node| machines.iter().position(|machine| *machine == machines[node]));
    let mut shards: Vec<Vec<usize>> =
        (0..count).map(|shard| lined_up.iter().copied().skip(shard).step_by(count).collect()).collect();
    // Each master goes to the machine that has fewest so far, and there to the node that was named first.
    let mut led: Vec<&str> = Vec::new();
    for members in &mut shards {
        members.sort_unstable();
    }
    shards.sort_unstable();
    for members in &mut shards {
        members.sort_by_key(|&node| led.iter().filter(|machine| **machine == machines[node]).count());
        led.push(machines[members[0]]);
    }
    shards.sort_unstable();
    shards
}

/// Asks the nodes at the addresses that were named: those that they announce may need TLS.
fn state_of(nodes: &mut [Named]) -> Result<ClusterState> {
    let (info, lines) = (nodes[0].client.fields(&["CLUSTER", "INFO"])?, nodes[0].client.cluster_nodes()?);
    let mut answers = Vec::new();
    for line in &lines {
        let node = nodes.iter_mut().find(|node| node.own.id == line.id).context("another node has joined")?;
        let mut fields = node.client.fields(&["INFO"])?;
        fields.extend(node.client.fields(&["CLUSTER", "INFO"])?);
        answers.push(Ok(fields));
    }
    Ok(ClusterState::of(&info, lines, answers))
}

fn wait_until_safe(nodes: &mut [Named], out: &mut dyn Write) -> Result<()> {
    let voters = (nodes.len().min(VOTERS) - 1) | 1;
    let began = Instant::now();
    let cluster = retry(STEP_TIMEOUT, || {
        let cluster = state_of(nodes)?;
        let unwell = cluster.nodes.iter().find(|node| !node.is_well);
        if let Some(node) = unwell {
            bail!("the cluster is formed, but {} is not well: {}", node.address, node.state);
        }
        let is_complete = cluster.slots_assigned == u32::from(SLOT_COUNT)
            && (cluster.voters.len() >= voters || began.elapsed() > VOTERS_TIMEOUT);
        ensure!(is_complete, "the cluster is formed, but not all slots are served");
        Ok(cluster)
    })?;
    Ok(writeln!(out, "the cluster serves; copies: {}", summary::copies(&cluster))?)
}

/// Tries until it succeeds, or the time is up.
fn retry<T>(timeout: Duration, mut attempt: impl FnMut() -> Result<T>) -> Result<T> {
    let began = Instant::now();
    loop {
        match attempt() {
            Err(_) if began.elapsed() < timeout => sleep(Duration::from_millis(200)),
            result => return result,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn plan_of(machines: &str, copies: usize) -> Vec<Vec<usize>> {
        plan(&machines.split(' ').collect::<Vec<_>>(), copies)
    }

    #[test]
    fn three_machines_get_a_master_each_and_the_replica_of_another() {
        assert_eq!(plan_of("a b c a b c", 2), [[0, 4], [1, 5], [2, 3]]);
    }

    #[test]
    fn no_machine_has_two_copies_of_a_shard_in_any_order() {
        for (machines, copies) in
            [("a a b b c c", 2), ("a b a c a b", 2), ("a b c c b a a b c", 3), ("a b", 1)]
        {
            let (shards, names) = (plan_of(machines, copies), machines.split(' ').collect::<Vec<_>>());
            assert_eq!(shards.iter().flatten().collect::<BTreeSet<_>>().len(), names.len());
            for members in shards {
                let on: BTreeSet<_> = members.iter().map(|&node| names[node]).collect();
                assert_eq!(on.len(), copies, "{machines}");
            }
        }
    }
}
