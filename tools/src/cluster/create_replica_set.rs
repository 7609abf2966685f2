//! `holdfast cluster create` for the members of a replica set. One member may have keys, because a lone node
//! is being extended. That member becomes the master, and serves throughout. Every step can be repeated, so
//! the same command completes an interrupted run.

use std::io::Write;

use anyhow::{Context as _, Result, bail, ensure};
use holdfast_cluster::registry::change::directive;
use holdfast_server::health::summary;

use super::forming::{NodeToJoin, check_no_strangers, form, present_master, wait_until_safe};

/// Makes the replica set, and waits until it serves and its replicas are in sync.
pub(super) fn create(nodes: &mut [NodeToJoin], out: &mut dyn Write) -> Result<()> {
    let name = common_name(nodes)?;
    check_counts(nodes)?;
    if is_formed(nodes)? {
        // Replicas may still be copying after an interrupted run, so wait for them.
        if nodes.iter().all(|node| node.members.len() == nodes.len()) {
            wait_until_safe(nodes)?;
        }
        return Ok(writeln!(out, "these nodes are the replica set {name} already; nothing was changed")?);
    }
    check_no_strangers(nodes)?;
    let at = choose_master(nodes)?;
    nodes[..=at].rotate_right(1);
    form(nodes, &[Vec::from_iter(0..nodes.len())])?;
    let lines = nodes[0].client.cluster_nodes()?;
    let at = present_master(nodes, &lines);
    nodes[..=at].rotate_right(1);
    let (master, others) = nodes.split_first().context("no node was named")?;
    writeln!(out, "master   {} on {}", master.client.address, master.machine)?;
    for other in others {
        let role = if is_witness(other) { "witness" } else { "replica" };
        writeln!(out, "{role:8} {} on {}", other.client.address, other.machine)?;
    }
    let set = wait_until_safe(nodes)?;
    for (kind, addresses) in summary::addresses(&set) {
        writeln!(out, "{kind:8} {addresses}")?;
    }
    Ok(writeln!(out, "replica set {name} serves; copies: {}", summary::copies(&set))?)
}

fn is_witness(node: &NodeToJoin) -> bool {
    node.own.has("witness")
}

fn common_name(nodes: &[NodeToJoin]) -> Result<String> {
    let first = &nodes[0];
    if let Some(other) = nodes.iter().find(|other| other.replica_set != first.replica_set) {
        bail!(
            "{} has {}, and {} has {}. Nothing was changed. Give all members the same replica-set name in \
             their configuration",
            first.client.address,
            directive(first.replica_set.as_deref()),
            other.client.address,
            directive(other.replica_set.as_deref())
        );
    }
    Ok(first.replica_set.clone().unwrap_or_default())
}

fn check_counts(nodes: &[NodeToJoin]) -> Result<()> {
    ensure!(
        nodes.len() >= 3,
        "a replica set needs three members or more. Two machines have only one voter, and cannot continue if that voter fails. \
         The third member may be a small machine that holds no data: `witness yes`"
    );
    ensure!(
        nodes.iter().filter(|node| !is_witness(node)).count() >= 2,
        "a replica set needs two members with data or more: a witness cannot take over. Remove `witness yes` from all but one node"
    );
    Ok(())
}

/// Whether there is a master, and all nodes have their roles.
fn is_formed(nodes: &[NodeToJoin]) -> Result<bool> {
    let has_master = |node: &&NodeToJoin| node.members.iter().any(|line| !line.slots.is_empty());
    let Some(member) = nodes.iter().filter(has_master).max_by_key(|node| node.members.len()) else {
        return Ok(false);
    };
    let has_part = |node: &&NodeToJoin| {
        member.knows(node) && (is_witness(node) || node.own.master.is_some() || !node.own.slots.is_empty())
    };
    let Some(outside) = nodes.iter().find(|node| !has_part(node)) else { return Ok(true) };
    // Refuse if a member was not named, e.g. the old identity of a container that has lost its volume.
    ensure!(
        member.members.iter().all(|line| nodes.iter().any(|node| node.own.id == line.id)),
        "{} is in a replica set that has a master, and {} has no role in that replica set. Nothing was changed; to add that node: holdfast cluster add",
        member.client.address,
        outside.client.address
    );
    Ok(false)
}

/// Returns the index of the node that becomes master. That is the node that has the data, or the node that an
/// interrupted run has chosen. If there is neither, it is the first node that is not a witness.
fn choose_master(nodes: &mut [NodeToJoin]) -> Result<usize> {
    let mut owners = Vec::new();
    for (at, node) in nodes.iter_mut().enumerate().filter(|(_, node)| node.own.master.is_none()) {
        if !node.own.slots.is_empty() || !node.client.fields(&["INFO", "keyspace"])?.is_empty() {
            owners.push(at);
        }
    }
    if let [one, other, ..] = owners[..] {
        bail!(
            "{} and {} both have data, or have already served clients. Nothing was changed. Only one \
             member can bring its data into the new replica set: start the others with empty directories",
            nodes[one].client.address,
            nodes[other].client.address
        );
    }
    let followed = nodes.iter().find_map(|node| node.own.master.as_ref());
    let chosen =
        owners.first().copied().or_else(|| nodes.iter().position(|node| Some(&node.own.id) == followed));
    chosen
        .or_else(|| nodes.iter().position(|node| !is_witness(node)))
        .context("all nodes are witnesses (members that only vote): at least one node must hold data")
}
