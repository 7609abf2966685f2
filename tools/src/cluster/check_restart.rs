//! `holdfast cluster check-restart`: whether nodes may be restarted one after the other. Unlike
//! `holdfast status` it allows a restart that would fix a problem, such as full memory or a crashing node.

use std::io::Write;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use clap::Args;
use holdfast_server::health::node_state::NodeState;
use holdfast_server::health::report::Node;
use holdfast_server::health::state::ClusterState;

use crate::client::errors::Failure;
use crate::client::login::Login;
use crate::client::nodes::{NodeClient, parse_address};
use crate::client::probe::is_stopped;
use crate::{runtime, status};

/// How long a node may take to answer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

/// Arguments of `holdfast cluster check-restart`.
#[derive(Args)]
pub struct CheckRestartArguments {
    /// All nodes that remain members, in the order in which they will be restarted. Each restart must wait
    /// until the previous node is ready
    #[arg(value_name = "HOST:PORT", required = true)]
    nodes: Vec<String>,
    /// Check instead that only the first node has data, so that `recover` can safely be run on that node
    /// alone
    #[arg(long)]
    for_recovery: bool,
    #[command(flatten)]
    logins: Logins,
}

/// Login options with a fallback password. They are for commands that run before each upgrade, and so must
/// also work while the password is being changed.
#[derive(Args)]
pub(super) struct Logins {
    #[command(flatten)]
    login: Login,
    /// A second password, used if a node refuses the first
    #[arg(long, env = "HOLDFAST_PASSWORD_PREVIOUS", hide_env_values = true, value_name = "PASSWORD")]
    password_previous: Option<String>,
}

impl Logins {
    /// The login that all these nodes accept, if there is one.
    pub fn for_nodes(&self, addresses: &[String]) -> Login {
        let refuses = |address: &String| {
            let connected = NodeClient::at_within(ANSWER_TIMEOUT, address, &self.login);
            connected.is_err_and(|error| Failure::of(&error).has_code(&["WRONGPASS"]))
        };
        match &self.password_previous {
            Some(previous) if runtime::in_parallel(addresses, refuses).contains(&true) => {
                Login { password: Some(previous.clone()), ..self.login.clone() }
            }
            _ => self.login.clone(),
        }
    }
}

/// The state of a cluster, as reported by the nodes that were named on the command line.
pub(super) struct Survey {
    /// The cluster, as the node that knows the most members reports it.
    pub cluster: ClusterState,
    /// Each named node's ID, if it answers.
    pub ids: Vec<Option<String>>,
}

/// What is printed if [`survey`] finds no node.
pub(super) const NONE_RUNS: &str = "none of these nodes runs: each one either refuses connections, or has \
     a host name that does not exist";

/// Checks that the restarts remove no copy of the data and no vote that the cluster needs, and prints the
/// result.
///
/// # Errors
/// When the restarts would remove a needed copy or vote, when a running member is not named, or when this
/// cannot be determined.
pub fn check_restart(arguments: &CheckRestartArguments, out: &mut dyn Write) -> Result<()> {
    let CheckRestartArguments { nodes: addresses, for_recovery, logins } = arguments;
    let login = &logins.for_nodes(addresses);
    if *for_recovery {
        check_only_survivor(addresses, login)?;
        return Ok(writeln!(
            out,
            "only {} has data: you can recover the cluster from that node",
            addresses[0]
        )?);
    }
    let Some(Survey { cluster, ids }) = survey(addresses, login)? else {
        return Ok(writeln!(out, "{NONE_RUNS}")?);
    };
    let named = addresses.iter().zip(&ids).map(|(address, id)| (address.as_str(), id.as_deref()));
    judge(&cluster, &Vec::from_iter(named.clone()))?;
    if cluster.shards.iter().any(|shard| shard.copies == 0) {
        for (address, _) in named.filter(|(_, id)| id.is_none()) {
            let (host, port) = parse_address(address)?;
            ensure!(
                is_stopped(&host, port),
                "{address} may still be running, and may hold the only copy in its memory. If `holdfast wal verify DIR` passes on its directory, restart that node by hand"
            );
        }
    }
    Ok(writeln!(out, "these nodes may be restarted in this order")?)
}

/// Checks that only the first node has data. Another node that keeps its data while the first is recovered
/// may have newer writes, or may continue as the old cluster.
fn check_only_survivor(addresses: &[String], login: &Login) -> Result<()> {
    for (at, address) in addresses.iter().enumerate() {
        let (host, port) = parse_address(address)?;
        let members = NodeClient::connect_within(ANSWER_TIMEOUT, &host, port, login)
            .and_then(|mut node| node.cluster_nodes())
            .with_context(|| format!("it is not known whether {address} has data"))?;
        let is_witness = members.iter().any(|node| node.has("myself") && node.has("witness"));
        ensure!(at > 0 || !is_witness, "{address} is a witness, and has no data: restore from an archive");
        let is_empty = members.len() == 1 && members[0].slots.is_empty();
        ensure!(
            at > 0 || !is_empty,
            "{address} is empty: recover the node that has data, and name that node first"
        );
        ensure!(
            at == 0 || is_empty,
            "{address} has data, too: it may hold newer writes than the node that you want to recover, or \
             serve clients at the same time as that node"
        );
    }
    Ok(())
}

/// Asks all these nodes about their cluster. Returns `None` if none of them is running.
///
/// # Errors
/// When no node reports the state of its cluster, although one of them may be running.
pub(super) fn survey(addresses: &[String], login: &Login) -> Result<Option<Survey>> {
    let places = addresses.iter().map(|address| parse_address(address)).collect::<Result<Vec<_>>>()?;
    let ids = runtime::in_parallel(&places, |(host, port)| {
        NodeClient::connect_within(ANSWER_TIMEOUT, host, *port, login)?.call::<String>(&["CLUSTER", "MYID"])
    });
    let answering = places.iter().zip(&ids).filter(|(_, id)| id.is_ok());
    let states = runtime::in_parallel(answering, |((host, port), _)| status::ask(host, *port, login));
    let have_all_told = states.iter().all(Result::is_ok);
    // A node that has lost its data knows only itself.
    let Some(cluster) = states.into_iter().flatten().max_by_key(|state| state.nodes.len()) else {
        for ((host, port), id) in places.iter().zip(ids) {
            if !is_stopped(host, *port) {
                id?;
                bail!(
                    "{host}:{port} is running, but does not report the state of its cluster. Check the node with holdfast status"
                );
            }
        }
        return Ok(None);
    };
    if matches!(&cluster.nodes[..], [alone] if alone.slots.is_empty()) {
        ensure!(
            have_all_told,
            "only empty nodes report the state of their cluster. Check the other nodes with holdfast status"
        );
        for ((host, port), id) in places.iter().zip(&ids) {
            ensure!(
                id.is_ok() || is_stopped(host, *port),
                "only empty nodes answer. {host}:{port} may still be running and hold the data. Check that node with holdfast status"
            );
        }
    }
    Ok(Some(Survey { cluster, ids: ids.into_iter().map(Result::ok).collect() }))
}

/// Fails if restarting these nodes in this order is unsafe. `named` contains each node's address, and its id
/// if the node answers.
fn judge(cluster: &ClusterState, named: &[(&str, Option<&str>)]) -> Result<()> {
    let unnamed = || cluster.nodes.iter().filter(|node| named.iter().all(|(_, id)| *id != Some(&node.id)));
    if let Some(node) = unnamed().find(|node| node.stats.is_some()) {
        let address = &node.address;
        let drain = if node.slots.is_empty() || node.is_of_replica_set {
            String::new()
        } else {
            format!("holdfast cluster drain {address}, then ")
        };
        bail!(
            "{address} is a member, but you did not name it. Name all members. If this member is leaving permanently, first run: {drain}holdfast cluster remove {address}"
        );
    }
    if let Some(node) = cluster.nodes.iter().find(|node| node.state == NodeState::FILES_DELETED) {
        let voters = || cluster.nodes.iter().filter(|node| node.votes);
        let lost_votes =
            voters().filter(|node| node.state == NodeState::FILES_DELETED || node.stats.is_none()).count();
        ensure!(
            cluster.shards.iter().all(|shard| shard.copies > 0) && lost_votes * 2 < voters().count(),
            "the files of {} were deleted, and the other nodes lack either a copy of the data or a majority of the votes. First make a backup: docs/operations/runbook/files-deleted.md",
            node.address
        );
    }
    let mut nodes = cluster.nodes.iter().filter(|node| node.state != NodeState::FILES_DELETED);
    if let Some(node) = nodes.find(|node| node.stats.iter().any(|it| !it.safety.damage.is_empty())) {
        bail!(
            "the next start of {} may fail, because the node reports damage. Repair the damage first: holdfast status says how",
            node.address
        );
    }
    let is_restoring = |node: &&Node| node.stats.iter().any(|it| it.safety.is_restoring_indexes);
    if let Some(node) = cluster.nodes.iter().find(is_restoring) {
        bail!(
            "{} is still building its search indexes. Wait until it has finished: holdfast status shows the progress",
            node.address
        );
    }
    let is_well = |node: &Node| node.is_well && !node.lacks_new_connections;
    let can_search = |node: &Node| is_well(node) && node.stats.iter().all(|it| !it.safety.cannot_search);
    // A node that cannot search still holds data and votes. So it must not be restarted while another node is
    // down, and the order is checked for each of the two abilities.
    for is_able in [&is_well as &dyn Fn(&Node) -> bool, &can_search] {
        let is_healthy =
            |id: Option<&str>| cluster.nodes.iter().any(|node| Some(&*node.id) == id && is_able(node));
        let Some(first) = named.iter().position(|(_, id)| is_healthy(*id)) else { continue };
        // The nodes listed before the first healthy node are restarted first, and they may be the members
        // that do not answer.
        let silent_before = named[..first].iter().filter(|(_, id)| id.is_none()).count();
        let later = named[first..].iter().find(|(_, id)| !is_healthy(*id)).map(|(address, _)| *address);
        if let Some(unwell) = later.or_else(|| unnamed().nth(silent_before).map(|node| node.address.as_str()))
        {
            bail!(
                "{} would be restarted while {unwell} is not healthy. Repair the unhealthy node first: holdfast status says how",
                named[first].0
            );
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use holdfast_server::health::report::NodeStats;

    use super::*;

    /// Members a, b and c, of which `down` do not answer.
    fn refusal(down: &str, order: &str) -> String {
        refusal_without_search("", down, order)
    }

    /// As [`refusal`], but the members in `unable` cannot search.
    fn refusal_without_search(unable: &str, down: &str, order: &str) -> String {
        let stats = |id: &str| {
            let mut stats = NodeStats::default();
            stats.safety.cannot_search = unable.contains(id);
            stats
        };
        let answers = |id: &&str| "abc".contains(id) && !down.contains(id);
        let node = |id: &str| Node {
            id: id.into(),
            address: id.into(),
            is_well: answers(&id),
            stats: answers(&id).then(|| stats(id)),
            ..Node::default()
        };
        let cluster = ClusterState { nodes: ["a", "b", "c"].map(node).into(), ..ClusterState::default() };
        let named = Vec::from_iter(order.split(' ').map(|id| (id, Some(id).filter(answers))));
        judge(&cluster, &named).err().map(|error| error.to_string()).unwrap_or_default()
    }

    #[test]
    fn a_node_with_damaged_files_is_not_restarted() {
        let mut stats = NodeStats::default();
        stats.safety.damage = "a slot snapshot was deleted".into();
        let node = Node { id: "a".into(), is_well: true, stats: Some(stats), ..Node::default() };
        let cluster = ClusterState { nodes: vec![node], ..ClusterState::default() };
        assert!(judge(&cluster, &[("a", Some("a"))]).unwrap_err().to_string().contains("may fail"));
    }

    #[test]
    fn no_node_is_restarted_while_one_builds_its_indexes_after_a_start() {
        let mut stats = NodeStats::default();
        stats.safety.is_restoring_indexes = true;
        let node = Node { id: "a".into(), is_well: true, stats: Some(stats), ..Node::default() };
        let cluster = ClusterState { nodes: vec![node], ..ClusterState::default() };
        assert!(judge(&cluster, &[("a", Some("a"))]).unwrap_err().to_string().contains("search indexes"));
    }

    #[test]
    fn no_healthy_node_is_restarted_before_one_whose_new_connections_fail() {
        let node = |id: &str| Node {
            id: id.into(),
            is_well: true,
            lacks_new_connections: id == "b",
            ..Node::default()
        };
        let cluster = ClusterState { nodes: ["a", "b"].map(node).into(), ..ClusterState::default() };
        let refusal = judge(&cluster, &[("a", Some("a")), ("b", Some("b"))]).unwrap_err().to_string();
        assert!(refusal.starts_with("a would be restarted while b is not healthy"), "{refusal}");
    }

    #[test]
    fn a_node_that_cannot_search_is_restarted_after_those_that_are_down_and_before_all_others() {
        for (unable, down, order) in [("a", "", "a b c"), ("abc", "", "c b a"), ("a", "c", "c a b")] {
            assert_eq!(refusal_without_search(unable, down, order), "", "{unable}, {down}: {order}");
        }
        assert!(refusal_without_search("a", "", "b a c").starts_with("b would be restarted while a is"));
        for unable in ["a", "ab"] {
            let refusal = refusal_without_search(unable, "c", "a c b");
            assert!(refusal.starts_with("a would be restarted while c is"), "{unable}: {refusal}");
        }
    }

    #[test]
    fn a_node_that_is_down_must_be_restarted_before_any_that_serves() {
        for (down, order) in [("", "c b a"), ("c", "c b a"), ("cb", "c b a"), ("", "new c b a")] {
            assert_eq!(refusal(down, order), "", "{down}: {order}");
        }
        assert!(refusal("b", "c b a").starts_with("c would be restarted while b is not healthy"));
        assert!(refusal("c", "b a").starts_with("b would be restarted while c is not healthy"));
        assert!(refusal("", "b a").ends_with("first run: holdfast cluster remove c"));
    }
}
