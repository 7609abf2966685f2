//! `holdfast cluster create`: forms a cluster from empty nodes. The slots are assigned last. So a cluster in
//! which every slot has a master is finished, and is left alone. In any other state, the same command
//! completes the setup, so a container may run it at every start. The command does the same by itself when a
//! node restarts while the command is running.

use std::io::Write;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use clap::Args;
use holdfast_ids::SLOT_COUNT;
use holdfast_server::health::summary;

use super::create_replica_set;
use super::forming::{
    NodeToJoin, check_distinct, check_no_strangers, check_none_waits, form, present_master, retry, share,
    wait_until_safe,
};
use super::task::{FAILOVER_TIMEOUT, is_transient};
use crate::client::login::Login;
use crate::client::nodes::{NodeLine, parse_address};

/// How often the command begins anew after it has lost a node.
const ATTEMPTS_MAX: u32 = 5;
/// Pause before the next attempt.
const PAUSE: Duration = Duration::from_secs(1);

/// Arguments of `holdfast cluster create`.
#[derive(Args)]
pub struct CreateArguments {
    /// The nodes, which must be running, be empty, and have the same secret. In a replica set, one member may
    /// contain keys
    #[arg(value_name = "HOST:PORT", required = true)]
    nodes: Vec<String>,
    /// Replicas of each master of a cluster [default: 1]
    #[arg(long)]
    replicas: Option<u8>,
    /// How long to wait until all nodes answer
    #[arg(long, value_name = "SECONDS", default_value_t = 5)]
    wait: u32,
    #[command(flatten)]
    login: Login,
}

/// Makes the cluster or the replica set, and waits until it serves and its replicas are in sync.
///
/// # Errors
/// When a node does not answer, or is in another cluster. Nothing is changed then.
pub fn create(arguments: &CreateArguments, out: &mut dyn Write) -> Result<()> {
    let CreateArguments { nodes: addresses, replicas, wait, login } = arguments;
    addresses.iter().try_for_each(|address| parse_address(address).map(drop))?;
    let ask_all =
        || addresses.iter().map(|address| NodeToJoin::ask(address, login)).collect::<Result<Vec<_>>>();
    let mut nodes = retry(Duration::from_secs((*wait).into()), ask_all)?;
    let is_new = nodes.iter().flat_map(|node| &node.members).all(|line| line.slots.is_empty())
        && nodes.iter_mut().all(|node| node.check_empty().is_ok());
    let mut attempts = 0;
    loop {
        attempts += 1;
        match attempt(&mut nodes, *replicas, out) {
            Ok(()) if is_new => return use_newest_formats(&mut nodes, out),
            Err(error) if is_transient(&error) && attempts < ATTEMPTS_MAX => {
                writeln!(out, "retrying: {}", error.root_cause())?;
            }
            ended => return ended,
        }
        std::thread::sleep(PAUSE);
        nodes = retry(FAILOVER_TIMEOUT, ask_all).context(
            "a node has gone away while the cluster was being formed. Run this command again when the node \
             is back",
        )?;
    }
}

/// Makes sure that a new cluster writes the newest formats. Its founder does that by itself, but not if the
/// founder has restarted while the cluster was being formed. Only a master accepts the command.
fn use_newest_formats(nodes: &mut [NodeToJoin], out: &mut dyn Write) -> Result<()> {
    let mut refusals = Vec::new();
    for node in nodes {
        match node.client.call::<()>(&["HF.FINISHUPGRADE"]) {
            Ok(()) => return Ok(()),
            Err(error) => refusals.push(format!("{error:#}")),
        }
    }
    Ok(writeln!(
        out,
        "warning: the cluster may write older data formats until you run holdfast upgrade finish: {}",
        refusals.first().map_or("", String::as_str)
    )?)
}

/// Takes the steps that are still missing.
fn attempt(nodes: &mut [NodeToJoin], replicas: Option<u8>, out: &mut dyn Write) -> Result<()> {
    check_distinct(nodes)?;
    check_none_waits(nodes)?;
    if nodes.iter().any(|node| node.replica_set.is_some()) {
        ensure!(
            replicas.is_none(),
            "a replica set does not accept --replicas: every member with data holds a copy"
        );
        return create_replica_set::create(nodes, out);
    }
    let copies = usize::from(replicas.unwrap_or(1)) + 1;
    ensure!(
        nodes.len().is_multiple_of(copies),
        "{} nodes cannot be divided into shards of {copies}: name more nodes, or change --replicas",
        nodes.len()
    );
    if is_formed(nodes)? {
        // Replicas may not be in sync yet after an interrupted run, so wait for them.
        if nodes.iter().all(|node| node.members.len() == nodes.len()) {
            wait_until_safe(nodes)?;
        }
        return Ok(writeln!(out, "these nodes are a cluster already; nothing was changed")?);
    }
    let (machines, zones): (Vec<&str>, Vec<&str>) = nodes.iter().map(|it| (&*it.machine, &*it.zone)).unzip();
    let shards = plan(&machines, &zones, copies);
    let slots = |index: usize| share(index as u32, shards.len() as u32);
    for (index, members) in shards.iter().enumerate() {
        check_shard(nodes, members, slots(index))?;
    }
    nodes.iter_mut().try_for_each(NodeToJoin::check_empty)?;
    form(nodes, &shards)?;
    for (index, mut members) in shards.iter().cloned().enumerate() {
        let lines = nodes[members[0]].client.cluster_nodes()?;
        let master = members[present_master(&Vec::from_iter(members.iter().map(|at| &nodes[*at])), &lines)];
        members.sort_by_key(|at| *at != master);
        let (first, last) = slots(index);
        let shown = |&at: &usize| format!("{} on {}", nodes[at].client.address, nodes[at].machine);
        writeln!(
            out,
            "slots {first}-{last}: master {}",
            members.iter().map(shown).collect::<Vec<_>>().join(", replica ")
        )?;
    }
    let cluster = wait_until_safe(nodes)?;
    Ok(writeln!(out, "the cluster serves; copies: {}", summary::copies(&cluster))?)
}

/// Whether the nodes already form one cluster in which all slots are assigned. Fails if the nodes are in a
/// cluster with nodes that were not named.
fn is_formed(nodes: &[NodeToJoin]) -> Result<bool> {
    let has_all = |node: &&NodeToJoin| {
        node.members.iter().map(NodeLine::slot_count).sum::<u32>() == u32::from(SLOT_COUNT)
    };
    if let Some(member) = nodes.iter().find(has_all) {
        let Some(outside) = nodes.iter().find(|node| !member.knows(node)) else { return Ok(true) };
        ensure!(
            !member.members.iter().any(|line| line.is_at(&outside.client.address)),
            "{} has lost its data since it joined the cluster. Nothing was changed. To see what to do, run \
             holdfast status --node {}",
            outside.client.address,
            member.client.address
        );
        bail!(
            "{} is in a cluster that has all slots, but {} is not. Nothing was changed; to add that node: holdfast cluster add",
            member.client.address,
            outside.client.address
        );
    }
    check_no_strangers(nodes).map(|()| false)
}

/// Fails if a member already has slots or a master, unless they are the ones that an interrupted run of this
/// same command would have assigned. Any member of the shard may have become its master since then.
fn check_shard(nodes: &[NodeToJoin], members: &[usize], (first, last): (u32, u32)) -> Result<()> {
    let is_member = |id: &String| members.iter().any(|&at| nodes[at].own.id == *id);
    for NodeToJoin { client, own, .. } in members.iter().map(|&at| &nodes[at]) {
        let has_its_share = own.slot_numbers().into_iter().map(u32::from).eq(first..=last);
        ensure!(
            (own.slots.is_empty() || has_its_share) && own.master.as_ref().is_none_or(is_member),
            "{} has slots or a master already. Name only empty nodes. To continue an interrupted run, name the same nodes in the same order",
            client.address
        );
    }
    Ok(())
}

/// The members of each shard, the master first, as indexes into `machines`. The nodes are sorted by
/// availability zone and machine, and assigned to the shards round-robin. So a zone or a machine has two
/// copies of a shard only if it has more nodes than there are shards.
fn plan(machines: &[&str], zones: &[&str], copies: usize) -> Vec<Vec<usize>> {
    let count = machines.len() / copies;
    let mut lined_up: Vec<usize> = (0..machines.len()).collect();
    let first_like = |names: &[&str], node: usize| names.iter().position(|name| *name == names[node]);
    lined_up.sort_by_key(|&node| (first_like(zones, node), first_like(machines, node)));
    let mut shards: Vec<Vec<usize>> =
        (0..count).map(|shard| lined_up.iter().copied().skip(shard).step_by(count).collect()).collect();
    // Choose each master from the machine, and then the zone, with the fewest masters so far. Ties go to the
    // node named first.
    let mut masters: Vec<usize> = Vec::new();
    for members in &mut shards {
        members.sort_unstable();
    }
    shards.sort_unstable();
    for members in &mut shards {
        members.sort_by_key(|&node| {
            [machines, zones]
                .map(|names| masters.iter().filter(|master| names[**master] == names[node]).count())
        });
        masters.push(members[0]);
    }
    shards.sort_unstable();
    shards
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn plan_of(machines: &str, copies: usize) -> Vec<Vec<usize>> {
        let machines = Vec::from_iter(machines.split(' '));
        plan(&machines, &vec![""; machines.len()], copies)
    }

    #[test]
    fn no_availability_zone_has_both_copies_of_a_shard() {
        let machines = ["1", "2", "3", "4", "5", "6"];
        let zones = ["a", "b", "c", "a", "b", "c"];
        assert_eq!(plan(&machines, &zones, 2), [[0, 4], [1, 5], [2, 3]]);
    }

    #[test]
    fn three_machines_get_a_master_each_and_the_replica_of_another() {
        assert_eq!(plan_of("a b c a b c", 2), [[0, 4], [1, 5], [2, 3]]);
    }

    #[test]
    fn with_two_replicas_each_of_three_machines_has_one_master_and_a_copy_of_each_shard() {
        // Every order in which three nodes of each machine can be named.
        let orders = (0..3usize.pow(9)).map(|number| {
            Vec::from_iter((0..9).map(|place| ["a", "b", "c"][number / 3usize.pow(place) % 3]))
        });
        let has_three = |names: &[&str], machine| names.iter().filter(|name| **name == machine).count() == 3;
        for names in orders.filter(|names| has_three(names, "a") && has_three(names, "b")) {
            let shards = plan(&names, &[""; 9], 3);
            let machines = |nodes: &[usize]| BTreeSet::from_iter(nodes.iter().map(|&node| names[node])).len();
            assert!(shards.iter().all(|members| machines(members) == 3), "{names:?}");
            assert_eq!(machines(&Vec::from_iter(shards.iter().map(|members| members[0]))), 3, "{names:?}");
        }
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
