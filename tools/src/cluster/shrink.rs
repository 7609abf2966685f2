//! `holdfast cluster shrink`: removes all members of a replica set except the named ones. It changes nothing
//! unless the set has more members than were named, so it can run before every upgrade of a deployment.

use std::io::Write;

use anyhow::{Context as _, Result, ensure};
use clap::Args;
use holdfast_server::health::report::Node;

use super::check_restart::{Logins, NONE_RUNS, Survey, survey};
use super::forming::{retry, voters_known_to_all};
use super::remove::FORGET_TIMEOUT;
use crate::client::nodes::NodeClient;

/// Arguments of `holdfast cluster shrink`.
#[derive(Args)]
pub struct ShrinkArguments {
    /// The members that stay: three or more
    #[arg(value_name = "HOST:PORT", required = true)]
    nodes: Vec<String>,
    #[command(flatten)]
    logins: Logins,
}

/// Lets a named member take over if the master is not named, and removes the others.
///
/// # Errors
/// When a named node is not a member that is in sync, or the remaining members could not fail over. Nothing
/// is changed in these cases.
pub fn shrink(arguments: &ShrinkArguments, out: &mut dyn Write) -> Result<()> {
    let ShrinkArguments { nodes: addresses, logins } = arguments;
    let login = &logins.for_nodes(addresses);
    let Some(before) = survey(addresses, login)? else { return Ok(writeln!(out, "{NONE_RUNS}")?) };
    if before.cluster.nodes.len() <= addresses.len() {
        return Ok(writeln!(
            out,
            "there are no members to remove: you named at least as many members to keep as there are; nothing was changed"
        )?);
    }
    let staying = staying(&before, addresses).context("no member was removed")?;
    let connect = |address: &String| NodeClient::at(address, login);
    let mut clients = addresses.iter().map(connect).collect::<Result<Vec<_>>>()?;
    let is_master = |node: &&Node| !node.slots.is_empty();
    if !staying.iter().any(is_master) {
        let successor = successor(&staying).context("none of these members is eligible to become master")?;
        clients[successor].call::<()>(&["CLUSTER", "FAILOVER"])?;
        writeln!(out, "{} takes over", addresses[successor])?;
    }
    // After a handover the other replicas are out of sync for a moment.
    let master = retry(FORGET_TIMEOUT, || {
        let now = survey(addresses, login)?.context(NONE_RUNS)?;
        self::staying(&now, addresses)?
            .iter()
            .position(is_master)
            .context("the handover has not happened: none of the members that stay has become master")
    })?;
    clients[master].set_answer_timeout(FORGET_TIMEOUT)?;
    for node in before.cluster.nodes.iter().filter(|node| staying.iter().all(|stays| stays.id != node.id)) {
        clients[master].call::<()>(&["CLUSTER", "FORGET", &node.id])?;
        writeln!(out, "{} is no longer a member", node.address)?;
    }
    // The removed members may be stopped next, so wait until the remaining members no longer depend on their
    // votes.
    retry(FORGET_TIMEOUT, || {
        let infos =
            clients.iter_mut().map(|it| it.fields(&["CLUSTER", "INFO"])).collect::<Result<Vec<_>>>()?;
        let voters = voters_known_to_all(&infos);
        let stays = |voter: &&str| staying.iter().any(|node| node.id == *voter);
        let are_moving =
            infos.iter().any(|info| info.get("cluster_votes_moving").is_some_and(|it| it == "1"));
        ensure!(
            !are_moving && voters.len() >= 3 && voters.iter().all(stays),
            "the members were removed, but their votes have not yet moved to the remaining members"
        );
        Ok(())
    })
}

/// The position of the member that should become master. A member that has its search indexes is preferred.
fn successor(staying: &[&Node]) -> Option<usize> {
    let is_building = |node: &Node| node.stats.iter().any(|it| it.safety.index_built_percent.is_some());
    let eligible = staying.iter().enumerate().filter(|(_, node)| node.is_copy && !node.is_never_promoted);
    eligible.min_by_key(|(_, node)| is_building(node)).map(|(position, _)| position)
}

/// The named members, in the given order. Fails unless there are enough of them and all are healthy.
fn staying<'s>(survey: &'s Survey, addresses: &[String]) -> Result<Vec<&'s Node>> {
    ensure!(
        survey.cluster.replica_set.is_some(),
        "this is a sharded cluster. For each shard that leaves, run holdfast cluster remove --shard"
    );
    let mut staying: Vec<&Node> = Vec::new();
    for (address, id) in addresses.iter().zip(&survey.ids) {
        let id = id.as_ref().with_context(|| format!("{address} does not answer"))?;
        let node = survey.cluster.nodes.iter().find(|node| node.id == *id);
        let node = node.with_context(|| format!("{address} is not a member"))?;
        ensure!(node.is_well, "{address} is not healthy: {}", node.state);
        ensure!(staying.iter().all(|other| other.id != *id), "{address} is named twice");
        staying.push(node);
    }
    let copies = staying.iter().filter(|node| node.is_copy).count();
    ensure!(
        staying.len() >= 3 && copies >= 2,
        "a failover needs three members, two of them with data: keep at least that many"
    );
    ensure!(
        staying.iter().all(|node| !node.is_copy || node.required_replicas() < Some(copies)),
        "the master would then reject writes, because of min-replicas-to-write. Keep more members, or lower that setting"
    );
    Ok(staying)
}

#[cfg(test)]
mod tests {
    use holdfast_server::health::report::{NodeStats, ReplicaSet};
    use holdfast_server::health::state::ClusterState;

    use super::*;

    /// Whether two members with data and a witness may remain, if they have these settings.
    fn check(min_replicas: &str, max_lag: &str) -> Result<()> {
        let names = ["a", "b", "witness"].map(String::from);
        let node = |name: &String| {
            let mut stats = NodeStats::default();
            stats.safety.settings.insert("min-replicas-to-write".into(), min_replicas.into());
            stats.safety.settings.insert("min-replicas-max-lag".into(), max_lag.into());
            let is_copy = name != "witness";
            Node { id: name.clone(), is_well: true, is_copy, stats: Some(stats), ..Node::default() }
        };
        let replica_set = Some(ReplicaSet {
            name: "main".into(),
            service_addresses: Vec::new(),
            open_addresses: Vec::new(),
            sentinel_addresses: Vec::new(),
        });
        let nodes = Vec::from_iter(names.iter().map(node));
        let cluster = ClusterState { replica_set, nodes, ..ClusterState::default() };
        let ids = Vec::from_iter(names.iter().cloned().map(Some));
        staying(&Survey { cluster, ids }, &names).map(drop)
    }

    #[test]
    fn a_member_that_builds_its_indexes_takes_over_only_if_no_other_can() {
        let mut stats = NodeStats::default();
        stats.safety.index_built_percent = Some(50);
        let building = Node { is_copy: true, stats: Some(stats), ..Node::default() };
        let (built, witness) = (Node { is_copy: true, ..Node::default() }, Node::default());
        assert_eq!(successor(&[&building, &built, &built]), Some(1));
        assert_eq!(successor(&[&witness, &building]), Some(1));
    }

    #[test]
    fn enough_replicas_must_stay_for_min_replicas_to_write() {
        check("1", "10").unwrap();
        let error = check("2", "10").unwrap_err();
        assert!(error.to_string().contains("min-replicas-to-write"), "{error}");
        // This lag switches the requirement off.
        check("2", "0").unwrap();
    }
}
