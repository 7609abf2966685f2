//! `holdfast cluster remove`: removes a member with CLUSTER FORGET. The nodes reject the command while they
//! need that member's data or vote. `redis-cli --cluster del-node` does the same, but not for a replica set.

use std::io::Write;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use clap::Args;
use holdfast_server::health::waits;

use super::balance::{CopiesOption, drain_master};
use crate::client::named_node::NamedNode;
use crate::client::nodes::{NodeClient, NodeLine};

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
    if *shard {
        return remove_shard(cluster, node, *copies, out);
    }
    ensure!(!copies.force, "--force applies only to the slots that --shard moves. Nothing was changed");
    remove_member(cluster, node, out)
}

/// Drains a shard, and then removes its members. The named member is removed last, so that the same command
/// still finds the shard if it is interrupted and run again.
fn remove_shard(cluster: &NamedNode, node: &str, copies: CopiesOption, out: &mut dyn Write) -> Result<()> {
    let mut known = cluster.connect()?;
    ensure!(
        known.replica_set()?.is_none(),
        "a replica set has only one shard, which cannot be removed. Nothing was changed"
    );
    let lines = known.cluster_nodes()?;
    let named = find(&lines, node)?;
    let master_id = master_of(named);
    let staying = lines.iter().filter(|line| master_of(line) != master_id);
    // The node that the operator has named with `--node` may be one of those that leave.
    let running = staying.filter(|line| !line.has("fail"));
    let asked = running.max_by_key(|line| line.has("myself")).context(
        "no node of another shard is running, so this shard cannot be removed. Nothing was changed",
    )?;
    let cluster = &if asked.has("myself") {
        cluster.clone()
    } else {
        NamedNode { host: asked.host.clone(), port: asked.port, ..cluster.clone() }
    };
    let master = find(&lines, master_id)?;
    ensure!(
        !master.has("fail"),
        "the shard's master {} has failed, so it is unknown whether an archive or a standby still needs the \
         shard's log. Nothing was changed. Start the master, or remove each member without --shard",
        master.address()
    );
    drain_master(cluster, &master.address(), copies, out)?;
    let info = NodeClient::at(&master.address(), &cluster.login)?.fields(&["INFO", "replication"])?;
    ensure!(
        !info.contains_key("standby_slowest"),
        "the shard has no slots any more, but a standby may still need its log, so no member was removed. \
         Wait until holdfast standby status says OK, and then remove each member without --shard"
    );
    // Draining can take hours. Meanwhile a replica may have moved to another shard, which now needs it.
    let now = cluster.connect()?.cluster_nodes()?;
    ensure!(
        now.iter().any(|line| line.id == master.id && line.master.is_none() && line.slots.is_empty()),
        "the shard has changed while it was drained, so no member was removed. Run this command again"
    );
    let mut leaving = Vec::from_iter(now.iter().filter(|line| master_of(line) == master.id));
    // Replicas that are out of sync go first, because the last replica in sync cannot leave before them.
    leaving.sort_by_key(|line| (line.id == named.id, line.master.is_none(), line.has("insync")));
    leaving.iter().try_for_each(|line| remove_member(cluster, &line.id, out))
}

/// The id of the master of a node's shard.
fn master_of(line: &NodeLine) -> &str {
    line.master.as_ref().unwrap_or(&line.id)
}

fn remove_member(cluster: &NamedNode, node: &str, out: &mut dyn Write) -> Result<()> {
    let mut known = cluster.connect()?;
    let lines = known.cluster_nodes()?;
    let is_replica_set = known.replica_set()?.is_some();
    let leaving = find(&lines, node)?;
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
    let is_it = |line: &&NodeLine| line.is_at(node) || node.len() >= 8 && line.id.starts_with(node);
    match lines.iter().filter(is_it).collect::<Vec<_>>()[..] {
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
