//! Waits until a local cluster serves requests, even if some of its nodes do not answer.

use std::time::Duration;

use anyhow::{Result, bail, ensure};
use holdfast_cluster::registry::obstacle::Obstacle;
use holdfast_cluster::registry::voters::VOTERS;
use holdfast_protocol::node_line::{Fields, parse_parts};

use super::cluster_file::LocalClusterConfig;
use super::connect::{connect, is_member, login};
use super::processes::{LocalCluster, TIMEOUT};
use super::terminal::Progress;
use crate::client::nodes::{NodeLine, address_text};
use crate::cluster::forming::voters_known_to_all;
use crate::interrupt::check_interrupted;
use crate::status;
use crate::wait::wait_until;

/// How long the cluster may take to serve when some nodes do not answer: without them it may never serve.
const TIMEOUT_WITHOUT_ALL: Duration = Duration::from_secs(20);
/// How long to wait until the metadata group has its voters.
const VOTERS_TIMEOUT: Duration = Duration::from_secs(15);

/// Waits until `is_done`, or until the user interrupts. An error of `is_done` counts as "not yet", and is
/// returned only after the timeout.
fn wait_for(what: &str, timeout: Duration, mut is_done: impl FnMut() -> Result<bool>) -> Result<()> {
    let mut last = Ok(false);
    wait_until(timeout, Duration::from_millis(100), || {
        check_interrupted()?;
        last = is_done();
        Ok(matches!(last, Ok(true)))
    })?;
    ensure!(last?, "timed out after {} s while waiting for {what}", timeout.as_secs());
    Ok(())
}

/// Waits until the metadata group has its voters. While voters are being added, masters stop serving briefly,
/// which users should not see once `up` has reported success. The wait ends without an error after
/// [`VOTERS_TIMEOUT`]: a cluster with user-defined zones, or one that has lost nodes, may have fewer voters
/// and still serve.
fn wait_for_voters(
    cluster: &mut LocalCluster,
    config: &LocalClusterConfig,
    ports: &[u16],
    progress: &Progress,
) -> Result<()> {
    let wanted = ports.len().min(VOTERS);
    let wanted = wanted - usize::from(wanted.is_multiple_of(2));
    wait_until(VOTERS_TIMEOUT, Duration::from_millis(200), || {
        check_interrupted()?;
        cluster.check_alive()?;
        let info = |&port: &u16| connect(&config.host, port)?.fields(&["CLUSTER", "INFO"]);
        let voters = voters_known_to_all(&ports.iter().map(info).collect::<Result<Vec<_>>>()?).len();
        if voters < wanted {
            progress.show(&format!("waiting for voters: {voters} of {wanted}"));
        }
        Ok(voters >= wanted)
    })
    .map(drop)
}

/// Turns on `cluster-auto-join` on the empty nodes among `ports`, and waits until they have joined.
pub(super) fn wait_until_joined(
    config: &LocalClusterConfig,
    ports: &[u16],
    progress: &Progress,
) -> Result<()> {
    let (members, empty): (Vec<u16>, Vec<u16>) =
        ports.iter().partition(|port| is_member(&config.host, **port));
    let seeds = Vec::from_iter(members.iter().map(|port| address_text(&config.host, *port))).join(" ");
    for port in empty {
        connect(&config.host, port)?.call::<()>(&[
            "CONFIG",
            "SET",
            "cluster-seeds",
            &seeds,
            "cluster-auto-join",
            "yes",
        ])?;
        wait_for(&format!("the node on port {port} to join"), TIMEOUT, || {
            let state = status::ask(&config.host, port, login())?;
            let [alone] = &state.nodes[..] else { return Ok(true) };
            let Some(obstacle) = alone.obstacle else { return Ok(!alone.slots.is_empty()) };
            let why = format!("port {port} waits to join: {obstacle}. What to do: {}", obstacle.remedy());
            // Do not show `NoAnswer`, because every node reports it when it begins to join.
            if obstacle != Obstacle::NoAnswer {
                progress.show(&why);
            }
            bail!(why)
        })?;
    }
    Ok(())
}

/// Removes the nodes that are not members of a cluster from `ports`, and tells the user.
fn keep_members(config: &LocalClusterConfig, ports: &mut Vec<u16>, progress: &Progress) -> Result<()> {
    for port in ports.extract_if(.., |port| !is_member(&config.host, *port)) {
        progress.print(&format!("the node on port {port} is not a member. To let it join: holdfast down, then holdfast up --replace-lost"));
    }
    ensure!(!ports.is_empty(), "none of the running nodes is a member of a cluster: their logs say why");
    Ok(())
}

/// Waits until the cluster serves and its replicas are in sync. Afterwards `ports` contains only members.
pub(super) fn wait_until_serves(
    cluster: &mut LocalCluster,
    config: &LocalClusterConfig,
    ports: &mut Vec<u16>,
    progress: &Progress,
) -> Result<()> {
    keep_members(config, ports, progress)?;
    wait_for_voters(cluster, config, ports, progress)?;
    // A node that was removed from the cluster while it was down has learned of its removal by now.
    keep_members(config, ports, progress)?;
    let ports = &*ports;
    let unanswering: Vec<u16> = cluster.unanswering.iter().map(|node| node.port).collect();
    let (timeout, without) = if unanswering.is_empty() {
        (TIMEOUT, String::new())
    } else {
        (TIMEOUT_WITHOUT_ALL, format!(", without the nodes on {unanswering:?}, which do not answer"))
    };
    // Check each node twice. A master that was ready early may have stopped serving again, because its lease
    // expires if the voters take much longer to start.
    for &port in ports.iter().chain(ports) {
        wait_for(&format!("cluster_state:ok on port {port}{without}"), timeout, || {
            cluster.check_alive()?;
            let mut node = connect(&config.host, port)?;
            let info = node.fields(&["CLUSTER", "INFO"])?;
            let get = |name: &str| info.get(name).map_or("?", String::as_str);
            let state = get("cluster_state");
            let assigned = get("cluster_slots_assigned");
            progress.show(&format!("port {port}: cluster_state:{state}, {assigned} of 16384 slots assigned"));
            let replication = node.fields(&["INFO", "replication"])?;
            // For up to a second after a node starts, other nodes still consider it failed.
            let has_failed = |line: &NodeLine| ports.contains(&line.port) && line.has("fail");
            Ok(state == "ok"
                && !node.cluster_nodes()?.iter().any(has_failed)
                && replication.get("master_link_status").is_none_or(|link| link == "up"))
        })?;
    }
    // Before its replicas are in sync, no node could take over from a master that is killed.
    for &port in ports {
        wait_for(&format!("the replicas of port {port} to be in sync"), TIMEOUT, || {
            cluster.check_alive()?;
            let replication = connect(&config.host, port)?.fields(&["INFO", "replication"])?;
            if replication.get("write_ack").is_some_and(|ack| ack == "local") {
                // With `write-ack local` there is no in-sync set, and any replica may take over.
                return Ok(true);
            }
            let late = count_replicas_not_in_sync(&replication);
            if late > 0 {
                progress.show(&format!("port {port}: {late} replicas are not in sync yet"));
            }
            Ok(late == 0)
        })?;
    }
    Ok(())
}

/// Counts the fields `slaveN` of a master's INFO that do not have `in_sync=1`.
fn count_replicas_not_in_sync(replication: &Fields) -> usize {
    let is_replica =
        |name: &str| name.strip_prefix("slave").is_some_and(|number| number.parse::<u32>().is_ok());
    let is_in_sync = |parts: &str| parse_parts(parts).get("in_sync").is_some_and(|value| value == "1");
    replication.iter().filter(|(name, parts)| is_replica(name) && !is_in_sync(parts)).count()
}
