//! `holdfast cluster remove`: removes a member with CLUSTER FORGET. The nodes reject the command while they
//! need that member's data or vote. `redis-cli --cluster del-node` does the same, but not for a replica set.

use std::collections::BTreeSet;
use std::io::Write;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use clap::Args;
use holdfast_cluster::registry::voters::DOMAINS_MIN;
use holdfast_server::health::report::Node;
use holdfast_server::health::waits;

use super::balance::CopiesOption;
use super::drain::drain_shard;
use super::task::{Setback, Task, check_answers, is_named, is_transient, master_of, members_of};
use crate::client::named_node::NamedNode;
use crate::client::nodes::{NodeClient, NodeLine};
use crate::status;

/// How long the nodes may take to decide on the removal. If the member is a voter, its vote must first move
/// to another node, which can take a whole node timeout.
pub(super) const FORGET_TIMEOUT: Duration = Duration::from_secs(120);

/// Arguments of `holdfast cluster remove`.
#[derive(Args)]
pub struct RemoveArguments {
    #[command(flatten)]
    cluster: NamedNode,
    /// The member: its address, or its ID as holdfast status --wide shows it
    #[arg(value_name = "HOST:PORT|ID")]
    node: String,
    /// In a cluster: remove this member's whole shard, after moving the shard's slots to the other shards
    #[arg(long)]
    shard: bool,
    #[command(flatten)]
    copies: CopiesOption,
}

/// Removes the member, or its whole shard.
///
/// # Errors
/// When the member is not found or is a master with slots, or when the other nodes refuse to remove it.
pub fn remove(arguments: &RemoveArguments, out: &mut dyn Write) -> Result<()> {
    let RemoveArguments { cluster, node, shard, copies } = arguments;
    ensure!(
        *shard || !copies.force,
        "--force applies only to the slots that --shard moves. Nothing was changed"
    );
    ensure!(
        !*shard || cluster.connect()?.replica_set()?.is_none(),
        "a replica set has only one shard, which cannot be removed. Nothing was changed"
    );
    let mut task = Task::begin(cluster, out)?;
    let lines = task.lines()?;
    if !lines.iter().any(|line| is_named(line, node)) && is_removed(node, &lines, cluster) {
        return Ok(writeln!(
            out,
            "{node} is not a member, and is alone and empty: there is nothing to remove"
        )?);
    }
    if *shard {
        let addresses = Vec::from_iter(members_of(&lines, master_of(&lines, node)?).map(NodeLine::address));
        let ids = Vec::from_iter(members_of(&lines, master_of(&lines, node)?).map(|line| &line.id));
        check_what_remains(&mut task, |member| ids.contains(&&member.id))?;
        task.run(|task| remove_shard(task, node, *copies))?;
        return task.run(|task| remove_replacements(task, &addresses));
    }
    let leaving = find(&lines, node)?;
    check_what_remains(&mut task, |member| member.id == leaving.id)?;
    task.leaving.insert(leaving.id.clone());
    task.run(|task| {
        if task.lines()?.iter().any(|line| line.id == leaving.id) {
            remove_member(&task.cluster, &leaving.id, task.out)
        } else {
            Ok(writeln!(task.out, "{node} is no longer a member")?)
        }
    })
}

/// Warns if the members that stay could not survive the loss of one machine or zone.
///
/// # Errors
/// When a shard would be left with too few replicas to accept writes.
fn check_what_remains(task: &mut Task<'_>, leaves: impl Fn(&Node) -> bool) -> Result<()> {
    let NamedNode { host, port, login, .. } = &task.cluster;
    // The nodes themselves protect the data, so a failed question must not stop the removal.
    let Ok(state) = status::ask(host, *port, login) else { return Ok(()) };
    for master in state.nodes.iter().filter(|node| !node.slots.is_empty() && node.is_alive && !leaves(node)) {
        let replicas =
            state.nodes.iter().filter(|node| node.is_copy && node.master.as_ref() == Some(&master.id));
        let (leaving, staying): (Vec<_>, Vec<_>) = replicas.partition(|node| leaves(node));
        let address = &master.address;
        ensure!(
            leaving.is_empty() || Some(staying.len()) >= master.required_replicas(),
            "{address} would then reject writes, because of min-replicas-to-write. Nothing was changed. First add \
             another replica, or lower that setting"
        );
        if !leaving.is_empty() && staying.is_empty() {
            writeln!(task.out, "warning: {address} will have the only copy of its data")?;
        }
    }
    if let Some(domain) = lost_domain(&state.nodes, leaves) {
        writeln!(
            task.out,
            "warning: the remaining members are in fewer than three {domain}s, so the loss of one {domain} can \
             then stop all writes. Add a member in a third {domain} with holdfast cluster add"
        )?;
    }
    Ok(())
}

/// The kind of failure domain of which the running members have enough now, but too few after the removal.
fn lost_domain(nodes: &[Node], leaves: impl Fn(&Node) -> bool) -> Option<&'static str> {
    let is_lost = |domain_of: fn(&Node) -> Option<&String>| {
        let running = || nodes.iter().filter(|node| node.is_alive);
        let now = BTreeSet::from_iter(running().filter_map(domain_of));
        let afterwards = BTreeSet::from_iter(running().filter(|node| !leaves(node)).filter_map(domain_of));
        now.len() >= DOMAINS_MIN && afterwards.len() < DOMAINS_MIN
    };
    let machine = is_lost(|node| Some(&node.machine)).then_some("machine");
    machine.or_else(|| is_lost(|node| node.zone.as_ref()).then_some("zone"))
}

/// Whether the node at this address looks as it does after its removal. A run that was killed during its last
/// step leaves that state. Any other address that is not a member's may be a typing error.
fn is_removed(address: &str, members: &[NodeLine], cluster: &NamedNode) -> bool {
    let own = NodeClient::at(address, &cluster.login).and_then(|mut node| node.cluster_nodes());
    matches!(own.as_deref(), Ok([own]) if own.slots.is_empty() && members.iter().all(|line| line.id != own.id))
}

/// One attempt to drain a shard, and then to remove its members. The named member is removed last, so that
/// the same command still finds the shard if it is interrupted and run again.
fn remove_shard(task: &mut Task<'_>, node: &str, copies: CopiesOption) -> Result<()> {
    let lines = task.lines()?;
    let is_left = |line: &NodeLine| is_named(line, node) || task.leaving.contains(&line.id);
    if !task.leaving.is_empty() && !lines.iter().any(is_left) {
        return Ok(writeln!(task.out, "{node} is no longer a member")?);
    }
    let master = task.leaving_master(&lines, node)?;
    // The node that the operator has named with `--node` may be one of those that leave.
    ensure!(
        task.choose_node(),
        "no node of another shard is running and hears the voters, so this shard cannot be removed. \
         `holdfast status` shows the nodes"
    );
    // A master that has just restarted is awaited. One that stays down gets the advice below.
    if let Some(error) = check_answers(&lines, master, &task.cluster.login).err().filter(is_transient) {
        return Err(error);
    }
    ensure!(
        !master.has("fail"),
        "the shard's master {} has failed, so it is unknown whether an archive or a standby still needs the \
         shard's log. No member was removed. Start the master, or remove each member without --shard",
        master.address()
    );
    drain_shard(task, node, copies)?;
    let info = NodeClient::at(&master.address(), &task.cluster.login)?.fields(&["INFO", "replication"])?;
    ensure!(
        !info.contains_key("standby_slowest"),
        "the shard has no slots any more, but a standby may still need its log, so no member was removed. \
         Wait until holdfast standby status says OK, and then remove each member without --shard"
    );
    // Draining can take hours. Meanwhile a replica may have moved to another shard, which now needs it.
    let now = task.lines()?;
    let present = master_of(&now, &master.id)?;
    ensure!(
        present.id == master.id && present.slots.is_empty(),
        Setback::Changing("the shard has changed while it was drained".into())
    );
    let mut leaving = Vec::from_iter(members_of(&now, present));
    // Replicas that are out of sync go first, because the last replica in sync cannot leave before them.
    leaving.sort_by_key(|line| (is_named(line, node), line.master.is_none(), line.has("insync")));
    for line in leaving {
        remove_member(&task.cluster, &line.id, task.out)?;
        task.note_progress();
    }
    Ok(())
}

/// Removes the nodes that `cluster-auto-join` has admitted at the addresses of a shard's members while that
/// shard was being removed. No more are admitted once the old members are gone.
fn remove_replacements(task: &mut Task<'_>, addresses: &[String]) -> Result<()> {
    let lines = task.lines()?;
    for line in lines.iter().filter(|line| addresses.contains(&line.address())) {
        // A replica that has moved to another shard is needed there.
        let master = master_of(&lines, &line.id)?;
        if master.slots.is_empty() && addresses.contains(&master.address()) {
            task.leaving.insert(line.id.clone());
            remove_member(&task.cluster, &line.id, task.out)?;
        }
    }
    Ok(())
}

/// Removes the member with this id.
pub(super) fn remove_member(cluster: &NamedNode, id: &str, out: &mut dyn Write) -> Result<()> {
    let mut known = cluster.connect()?;
    let lines = known.cluster_nodes()?;
    let is_replica_set = known.replica_set()?.is_some();
    let leaving = find(&lines, id)?;
    let node = leaving.address();
    ensure!(
        leaving.slots.is_empty() || !leaving.has("fail"),
        "{node} is a master that has failed, and no replica has taken over: it may have the only copy of the newest writes. \
         `holdfast status` says what to do next"
    );
    let first = if is_replica_set {
        "First let a replica take over: CLUSTER FAILOVER on that replica"
    } else {
        "First move its slots to other masters: holdfast cluster drain"
    };
    ensure!(
        leaving.slots.is_empty(),
        "{node} is a master that serves clients, so it cannot be removed yet. {first}"
    );
    let master = lines.iter().find(|line| leaving.master.as_ref() == Some(&line.id) && !line.has("fail"));
    if let Some(master) = master.filter(|_| !leaving.has("fail")) {
        let fields = NodeClient::connect(&master.host, master.port, &cluster.login)?
            .fields(&["INFO", "replication"])?;
        ensure!(
            waits::last_of_several(&fields).as_ref() != Some(&leaving.id),
            "{node} is the last replica in sync, so it holds the only copy besides the master's. Wait until another replica is in sync, or first remove the replicas that are out of sync"
        );
    }
    let writable_source = |line: &NodeLine| {
        let mut node = NodeClient::connect(&line.host, line.port, &cluster.login).ok()?;
        node.fields(&["INFO", "replication"]).ok()?.remove("standby_unfenced_source")
    };
    if let Some(source) = Some(leaving).filter(|line| !line.has("fail")).and_then(writable_source) {
        ensure!(
            lines.iter().any(|line| line.id != leaving.id && writable_source(line).is_some()),
            "only {node} knows that this cluster was promoted from a standby, and that writes at {source} \
             must be blocked. Removing the node would lose that knowledge. First start holdfast standby \
             follow. If {source} is permanently gone, run holdfast standby end"
        );
    }
    // Choose a node that can run CLUSTER FORGET: a node cannot forget itself or its own master.
    let may_forget = |line: &&NodeLine| {
        line.id != leaving.id && line.master.as_ref() != Some(&leaving.id) && !line.has("fail")
    };
    let by = lines.iter().filter(may_forget).max_by_key(|line| line.has("myself"));
    let by = by.with_context(|| format!("no other member is running that could remove {node}"))?;
    if !by.has("myself") {
        known = NodeClient::connect(&by.host, by.port, &cluster.login)?;
    }
    known.set_answer_timeout(FORGET_TIMEOUT)?;
    known.call::<()>(&["CLUSTER", "FORGET", &leaving.id])?;
    writeln!(
        out,
        "{} is no longer a member. If it still runs with its old directory, it quarantines its data \
         (moves them aside): stop that node",
        leaving.address()
    )?;
    if is_replica_set && lines.len() <= 3 {
        writeln!(
            out,
            "fewer than three members are left, so there is no failover if the master fails. Add a member \
             with holdfast cluster add"
        )?;
    }
    Ok(())
}

fn find<'l>(lines: &'l [NodeLine], node: &str) -> Result<&'l NodeLine> {
    match lines.iter().filter(|line| is_named(line, node)).collect::<Vec<_>>()[..] {
        [] => bail!("{node} is not a member; `holdfast status --wide` lists the members"),
        [line] => Ok(line),
        // Several members match, for example a member that has lost its disk and its replacement at the same
        // address.
        ref all => {
            let shown =
                |line: &&NodeLine| format!("{}{}", line.id, if line.has("fail") { " (failed)" } else { "" });
            bail!(
                "several members are at {node}, so the address is ambiguous. Name one of them: {}",
                Vec::from_iter(all.iter().map(shown)).join(", ")
            )
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_removal_that_empties_the_third_machine_or_zone_gets_a_warning() {
        let nodes = [("1", "a"), ("2", "b"), ("3", "c"), ("4", "a")].map(|(machine, zone)| Node {
            machine: machine.into(),
            zone: Some(zone.into()),
            is_alive: true,
            ..Node::default()
        });
        for (leaving, lost) in [("4", None), ("3", Some("zone")), ("34", Some("machine"))] {
            assert_eq!(lost_domain(&nodes, |node| leaving.contains(&node.machine)), lost);
        }
    }
}
