//! `holdfast cluster add`: makes an empty node a member of a replica set or of a cluster, or adds a whole
//! shard.

use std::collections::BTreeSet;
use std::io::Write;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use clap::Args;
use holdfast_ids::Cause;
use holdfast_server::health::placement::master_for;

use super::balance::{CopiesOption, Goal, Plan, copy_functions};
use super::migration::{POLL_INTERVAL, wait_for_migrations};
use super::remove::remove_member;
use super::task::{Task, check_no_takeover, master_of, members_of};
use crate::client::errors::Failure;
use crate::client::login::Login;
use crate::client::named_node::NamedNode;
use crate::client::nodes::{NodeClient, NodeLine, parse_address};
use crate::status;
use crate::wait::wait_until;

/// How long a new node may take to become a member of the cluster.
const JOIN_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a member that has just restarted may take to hear from the voters.
const FIRST_ANSWERS_TIMEOUT: Duration = Duration::from_secs(3);

/// Arguments of `holdfast cluster add`.
#[derive(Args)]
pub struct AddArguments {
    #[command(flatten)]
    cluster: NamedNode,
    /// The new node: it must run, be empty, and have the cluster's secret
    #[arg(value_name = "HOST:PORT")]
    node: String,
    /// In a cluster: add the node as a replica, preferably of a master that has no copy on the node's machine
    #[arg(long)]
    replica: bool,
    /// In a cluster: add the node as a replica of this master
    #[arg(long, value_name = "HOST:PORT")]
    replica_of: Option<String>,
    /// In a cluster: add a whole shard, with the new node as its master and this node as a replica. Repeat
    /// the option for each replica
    #[arg(long, value_name = "HOST:PORT", conflicts_with_all = ["replica", "replica_of"])]
    with_replica: Vec<String>,
    #[command(flatten)]
    copies: CopiesOption,
}

/// Makes a node a member of the cluster, and gives it its share of the slots, or a master to replicate. A
/// master that still lacks replicas becomes a member without slots.
///
/// # Errors
/// As [`super::balance::rebalance`], and when the node does not join.
pub fn add(arguments: &AddArguments, out: &mut dyn Write) -> Result<()> {
    let AddArguments { cluster, node, replica, replica_of, with_replica, copies } = arguments;
    // These checks come before the retries, because a node that does not answer now may be a typing error.
    if !with_replica.is_empty() {
        check_new_shard(cluster, node, with_replica)?;
    }
    connect_to_new(node, &cluster.login)?;
    let mut task = Task::begin(cluster, out)?;
    let named_member = replica_of.as_ref().map(|address| id_at(&task, address)).transpose()?;
    let role = match &named_member {
        Some(id) => Role::ReplicaOf(id),
        None if *replica => Role::Replica,
        None => Role::Default,
    };
    let Some(id) = task.run(|task| join(&task.cluster, node, role, task.out))? else { return Ok(()) };
    for replica in with_replica {
        task.run(|task| join(&task.cluster, replica, Role::InNewShard(&id), task.out))?;
    }
    task.run(|task| {
        wait_for_migrations(task)?;
        let plan = Plan::for_cluster(&task.cluster, Goal::Fill(&id))?;
        match copies.shortfall(&task.cluster, &plan.routes())? {
            None => {
                plan.print(task.out)?;
                plan.check_memory(&task.cluster.login, *copies, task.out)?;
                plan.carry_out(task, *copies)
            }
            Some(shortfall) if with_replica.is_empty() => Ok(writeln!(
                task.out,
                "no slots were moved yet: {shortfall}\nThen move the slots: holdfast cluster rebalance"
            )?),
            Some(shortfall) => bail!(
                "the shard was added, but it does not have its share of the slots: {shortfall}\nThen run this \
                 command again"
            ),
        }
    })
}

/// The role that the operator has chosen for a new node.
#[derive(Clone, Copy)]
enum Role<'a> {
    /// A master in a cluster, and a replica in a replica set. A node with `witness yes` becomes a witness.
    Default,
    /// A replica of the master that needs one most.
    Replica,
    /// A replica in the shard of the member with this id.
    ReplicaOf(&'a str),
    /// A member of the shard of the node with this id. That shard gets its slots from the same command. After
    /// a failover in that shard, the member may be the master.
    InNewShard(&'a str),
}

/// Checks all nodes of a new shard before the first one joins.
fn check_new_shard(cluster: &NamedNode, master: &str, replicas: &[String]) -> Result<()> {
    ensure!(
        cluster.connect()?.replica_set()?.is_none(),
        "a replica set has only one shard. Nothing was changed. Add each member without --with-replica"
    );
    let lines = cluster.connect()?.cluster_nodes()?;
    let mut ids = BTreeSet::new();
    for address in replicas.iter().map(String::as_str).chain([master]) {
        let mut node = NodeClient::at(address, &cluster.login)
            .context("every node of the new shard must be running. Nothing was changed")?;
        ensure!(
            node.replica_set()?.is_none(),
            "{address} is configured for a replica set. Nothing was changed"
        );
        let known = node.cluster_nodes()?;
        let own = known.iter().find(|line| line.has("myself")).context("a node does not list itself")?;
        ensure!(ids.insert(own.id.clone()), "{address} is named twice. Nothing was changed");
        let is_in_use = known.iter().any(|line| !line.slots.is_empty())
            && (known.len() > 1 || node.call::<u64>(&["DBSIZE"])? > 0);
        ensure!(
            !is_in_use || known.iter().any(|line| lines.iter().any(|member| member.id == line.id)),
            "{address} belongs to another cluster. Nothing was changed"
        );
    }
    let is_in_other_shard =
        |line: &&NodeLine| line.master.as_ref().is_some_and(|master| !ids.contains(master));
    if let Some(line) = lines.iter().filter(|line| ids.contains(&line.id)).find(is_in_other_shard) {
        bail!("{} is a replica in another shard. Nothing was changed", line.address());
    }
    Ok(())
}

fn connect_to_new(node: &str, login: &Login) -> Result<NodeClient> {
    let (host, port) = parse_address(node)?;
    NodeClient::connect(&host, port, login).context(
        "the new node must be running, and must have the same login in its own configuration (requirepass, or a `user` line)",
    )
}

/// Makes a node a member, unless it is one already. Returns the node's id if its shard is to get slots.
fn join(cluster: &NamedNode, node: &str, role: Role<'_>, out: &mut dyn Write) -> Result<Option<String>> {
    let is_replica = !matches!(role, Role::Default);
    let mut new = connect_to_new(node, &cluster.login)?;
    new.check_own_port()?;
    let id: String = new.call(&["CLUSTER", "MYID"])?;
    // Use a longer timeout, because the next commands wait for the node's disk and for the metadata group.
    new.set_answer_timeout(JOIN_TIMEOUT)?;
    let mut known = cluster.connect()?;
    let hears_majority = wait_until(FIRST_ANSWERS_TIMEOUT, POLL_INTERVAL, || {
        let info = known.fields(&["CLUSTER", "INFO"])?;
        Ok(info.get("cluster_down_reason").is_none_or(|it| it != Cause::Minority.name()))
    })?;
    ensure!(
        hears_majority,
        "{} hears no majority of the voters (the nodes that decide on changes to the cluster), and no \
         node can join without that majority. Nothing was changed. `holdfast status` says what to do",
        known.address
    );
    let is_replica_set = known.replica_set()?.is_some();
    let is_witness = new.cluster_nodes()?.iter().any(|node| node.has("myself") && node.has("witness"));
    ensure!(
        !(is_witness && is_replica),
        "{node} has `witness yes`, so it cannot be a replica: leave out --replica"
    );
    let lines = known.cluster_nodes()?;
    let named_master = match role {
        Role::ReplicaOf(member) | Role::InNewShard(member) => {
            let master = master_of(&lines, member)?;
            ensure!(
                !(is_replica_set && master.slots.is_empty()),
                "{} is not a master of this cluster. Nothing was changed. `holdfast status` lists the masters",
                master.address()
            );
            check_no_takeover(&lines, master)?;
            Some(master.id.clone())
        }
        Role::Default | Role::Replica => None,
    };
    if is_replica_set {
        let master = lines.iter().find(|line| !line.slots.is_empty()).with_context(|| {
            format!(
                "{} is not a member of a formed replica set. Nothing was changed. Name a member of an \
                 existing replica set, or run holdfast cluster create",
                known.address
            )
        })?;
        if !is_witness {
            check_no_takeover(&lines, master)?;
        }
        ensure!(
            is_witness || !master.has("fail"),
            "the master {} has failed, so there is nothing to copy from. Nothing was changed. `holdfast status` says what to do",
            master.address()
        );
    }
    let is_member = |known: &mut NodeClient| -> Result<bool> {
        let nodes = known.cluster_nodes()?;
        Ok(nodes.iter().any(|node| node.id == id))
    };
    // Wait until both nodes agree on the membership: after a FORGET, one may lag for a moment.
    let known_id: String = known.call(&["CLUSTER", "MYID"])?;
    let mut has_joined = false;
    wait_until(JOIN_TIMEOUT / 3, POLL_INTERVAL, || {
        let is_listed = is_member(&mut known)?;
        let knows = new.cluster_nodes()?.iter().any(|node| node.id == known_id);
        has_joined = is_listed && knows;
        Ok(is_listed == knows)
    })?;
    if !has_joined {
        ensure!(
            !is_replica_set || new.cluster_nodes()?.iter().all(|line| line.id != id || line.slots.is_empty()),
            "{node} is the master of a replica set of its own. Nothing was changed. Start the new member with an empty directory"
        );
        // Every master must have the same function libraries. Otherwise clients could no longer call their
        // functions after a slot has migrated.
        // A node that is in use, perhaps in another cluster, must keep its own functions: it may be refused.
        let is_unused = matches!(&new.cluster_nodes()?[..], [own] if own.slots.is_empty());
        if !is_replica_set && is_unused && new.replica_set()?.is_none() {
            match copy_functions(&mut known, &mut new) {
                // With `min-replicas-to-write`, the node accepts no write until it has replicas. The
                // functions are then copied later, before the node gets its first slots.
                Err(error) if Failure::of(&error).has_code(&["NOREPLICAS"]) => {}
                copied => copied?,
            }
        }
        let was_alone = known.cluster_nodes()?.len() == 1;
        known.set_answer_timeout(JOIN_TIMEOUT)?;
        known.meet(&mut new)?;
        // Wait until the new node also knows that it is a member, because slots can only move to a node that
        // reports itself as a master of this cluster. If the node named with `--node` is a lone node without
        // keys, that node is the one that joins.
        let is_serving = wait_until(JOIN_TIMEOUT, POLL_INTERVAL, || {
            Ok(is_member(&mut known)?
                && serves(&mut new, known.cluster_nodes()?.len())?
                && (!was_alone || serves(&mut known, 2)?))
        })?;
        ensure!(is_serving, "{node} has not joined the cluster; its log says why");
        writeln!(
            out,
            "{node} is a member of the {}",
            if is_replica_set { "replica set" } else { "cluster" }
        )?;
    }
    remove_empty_predecessors(cluster, &id, out)?;
    if is_witness {
        writeln!(
            out,
            "{node} is a witness: it holds no data, and becomes a voter when the cluster needs one"
        )?;
        return Ok(None);
    }
    if is_replica || is_replica_set {
        // If this command is repeated, it must not move the node away from its current master, which may have
        // no other replica.
        let own = lines.iter().find(|line| line.id == id);
        // The node may have taken over from its master since an earlier attempt.
        let has_taken_over = |own: &NodeLine| match &named_master {
            Some(named) => *named == own.id,
            None => !own.slots.is_empty() && members_of(&lines, own).count() > 1,
        };
        if has_joined && own.is_some_and(has_taken_over) {
            writeln!(out, "{node} is a member already, and is the master now")?;
            return Ok(None);
        }
        if let Some(present) = own.and_then(|line| line.master.clone()).filter(|_| has_joined) {
            ensure!(
                named_master.is_none_or(|named| named == present),
                "{node} is a replica of another master. Nothing was changed. To give that replica a \
                 different master, send it CLUSTER REPLICATE"
            );
            writeln!(out, "{node} is a replica already")?;
            return Ok(None);
        }
        let empty_master = follow_a_master(cluster, &mut new, &id, named_master.as_deref(), out)?;
        if let Some(master) = empty_master
            && !matches!(role, Role::InNewShard(_))
        {
            writeln!(
                out,
                "{master} has no slots yet. When it has all its replicas, run holdfast cluster rebalance"
            )?;
        }
        return Ok(None);
    }
    Ok(Some(id))
}

/// Removes the members that had the address of the node `id` before it, and never got a role. Such a member
/// remains if a new node loses its disk just after it has joined. It has no data, but it would count as a
/// failed master, which stops every later rebalancing.
fn remove_empty_predecessors(cluster: &NamedNode, id: &str, out: &mut dyn Write) -> Result<()> {
    let lines = cluster.connect()?.cluster_nodes()?;
    let Some(new) = lines.iter().find(|line| line.id == id) else { return Ok(()) };
    let is_empty_master = |line: &NodeLine| {
        // A drained master has had data, and an archive or a standby may still need its log.
        let has_had_role = line.has("drained") || line.has("witness");
        !has_had_role
            && line.master.is_none()
            && line.slots.is_empty()
            && members_of(&lines, line).count() == 1
    };
    for old in lines.iter().filter(|line| line.id != id && line.address() == new.address()) {
        if is_empty_master(old) && old.hostname == new.hostname {
            remove_member(cluster, &old.id, &mut std::io::sink())?;
            writeln!(out, "removed {}, an earlier member at this address that held no data", old.id)?;
        }
    }
    Ok(())
}

/// The id of a member of the shard that has a node at this address. That node need not be running if the
/// cluster knows it by this address.
fn id_at(task: &Task<'_>, address: &str) -> Result<String> {
    let lines = task.lines()?;
    if let Ok(master) = master_of(&lines, address) {
        return Ok(master.id.clone());
    }
    let id: String = NodeClient::at(address, &task.cluster.login)?.call(&["CLUSTER", "MYID"])?;
    ensure!(
        lines.iter().any(|line| line.id == id),
        "{address} is not a master of this cluster. Nothing was changed. `holdfast status` lists the masters"
    );
    Ok(id)
}

/// Makes a new member a replica of the master with the id `named`, or else of the master that needs it most.
/// Returns the address of that master if the master has no slots yet.
fn follow_a_master(
    cluster: &NamedNode,
    new: &mut NodeClient,
    id: &str,
    named: Option<&str>,
    out: &mut dyn Write,
) -> Result<Option<String>> {
    let nodes = status::ask(&cluster.host, cluster.port, &cluster.login)?.nodes;
    let with_id = |id: &str| nodes.iter().find(|node| node.id == id);
    let own = with_id(id).context("the new node has left the cluster again; its log says why")?;
    let master = named.map_or_else(|| master_for(&nodes, own), with_id).context("no master answers")?;
    new.call::<()>(&["CLUSTER", "REPLICATE", &master.id])?;
    // Wait until the node named on the command line knows about the new replica. The operator's next command
    // will ask that node, which must not mistake the replica for an empty master.
    let is_known = wait_until(JOIN_TIMEOUT, POLL_INTERVAL, || {
        let lines = cluster.connect()?.cluster_nodes()?;
        Ok(master_of(&lines, id)?.id == master_of(&lines, &master.id)?.id)
    })?;
    ensure!(
        is_known,
        "{} is a replica, but not all nodes know that yet: check with holdfast status",
        new.address
    );
    writeln!(
        out,
        "{} is a replica of {} now; it copies its data from that master",
        new.address, master.address
    )?;
    Ok(master.slots.is_empty().then(|| master.address.clone()))
}

/// Whether `node` knows at least `node_count` nodes, and reports that the cluster serves. The count is needed
/// because the node may also serve as a cluster of one, before it joins.
fn serves(node: &mut NodeClient, node_count: usize) -> Result<bool> {
    let is_ok = node.fields(&["CLUSTER", "INFO"])?.get("cluster_state").is_some_and(|state| state == "ok");
    Ok(is_ok && node.cluster_nodes()?.len() >= node_count)
}
