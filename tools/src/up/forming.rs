//! Makes one cluster of the nodes, and waits until it serves.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail};
use holdfast_cluster::registry::voters::VOTERS;

use super::cluster_file::LocalClusterConfig;
use super::connect::connect;
use super::interrupt::check_interrupted;
use super::processes::{LocalCluster, TIMEOUT};
use super::terminal::Progress;
use crate::nodes::NodeLine;

/// How long the cluster may take to serve when some nodes do not answer: without them it may never serve.
const TIMEOUT_WITHOUT_ALL: Duration = Duration::from_secs(20);
/// How long to wait until the metadata group has its voters.
const VOTERS_TIMEOUT: Duration = Duration::from_secs(15);

/// Makes one cluster of the lone nodes: assigns slots, joins the nodes, assigns replicas. Each step can be
/// repeated, so the next `up` completes what an interrupted one has begun.
pub(super) fn form(config: &LocalClusterConfig, progress: &Progress) -> Result<()> {
    let connect = |port| connect(&config.host, port);
    progress.show("giving the masters their slots");
    for (index, port) in config.master_ports().enumerate() {
        let mut node = connect(port)?;
        node.set_answer_timeout(TIMEOUT)?;
        let mine = node.cluster_nodes()?;
        if mine.iter().any(|line| line.has("myself") && !line.slots.is_empty()) {
            continue;
        }
        let (first, last) = share(index as u32, u32::from(config.masters));
        node.call::<String>(&["CLUSTER", "ADDSLOTSRANGE", &first.to_string(), &last.to_string()])?;
    }
    let total = config.ports().count();
    let first_port = config.first_port.to_string();
    for (met, port) in config.ports().enumerate().skip(1) {
        progress.show(&format!("joining the nodes: {met} of {total}"));
        let mut node = connect(port)?;
        node.set_answer_timeout(TIMEOUT)?;
        let known = node.fields(&["CLUSTER", "INFO"])?;
        if known.get("cluster_known_nodes").is_some_and(|count| count == "1") {
            node.call::<String>(&["CLUSTER", "MEET", &config.host, &first_port])?;
        }
    }
    progress.show("waiting until every node knows every other");
    for port in config.ports() {
        wait_for(&format!("the node on port {port} to know all nodes"), TIMEOUT, || {
            let nodes = connect(port)?.cluster_nodes()?;
            Ok(nodes.len() == total)
        })?;
    }
    let ids = connect(config.first_port)?.cluster_nodes()?;
    let id_of = |port: u16| ids.iter().find(|node| node.port == port).map(|node| node.id.clone());
    for (replica, master) in config.replica_ports() {
        progress.show(&format!("making {replica} a replica of {master}"));
        let master_id = id_of(master).with_context(|| format!("the node on port {master} is unknown"))?;
        let mut node = connect(replica)?;
        node.set_answer_timeout(TIMEOUT)?;
        node.call::<String>(&["CLUSTER", "REPLICATE", &master_id])?;
    }
    Ok(())
}

/// The first and last slot of master `index` of `count`. The masters' shares differ by at most one slot.
pub(crate) fn share(index: u32, count: u32) -> (u32, u32) {
    let bound = |index: u32| (16_384 * index + count / 2) / count;
    (bound(index), bound(index + 1) - 1)
}

fn wait_for(what: &str, timeout: Duration, mut done: impl FnMut() -> Result<bool>) -> Result<()> {
    let deadline = Instant::now() + timeout;
    loop {
        check_interrupted()?;
        let last = done();
        if matches!(last, Ok(true)) {
            return Ok(());
        }
        if Instant::now() > deadline {
            last?;
            bail!("gave up after {} s: waited for {what}", timeout.as_secs());
        }
        std::thread::sleep(Duration::from_millis(100));
    }
}

/// Waits until the metadata group has its voters. While voters are added masters stop serving for moments,
/// which users should not see after `up` has said that the cluster serves. After [`VOTERS_TIMEOUT`] it goes
/// on all the same: nodes to which the user gave zones may need fewer voters, and a cluster that has lost
/// nodes has fewer. Both serve as well.
fn wait_for_voters(
    cluster: &mut LocalCluster,
    config: &LocalClusterConfig,
    ports: &[u16],
    progress: &Progress,
) -> Result<()> {
    let Some(&first) = ports.first() else { return Ok(()) };
    let wanted = ports.len().min(VOTERS);
    let wanted = wanted - usize::from(wanted.is_multiple_of(2));
    let deadline = Instant::now() + VOTERS_TIMEOUT;
    while Instant::now() < deadline {
        check_interrupted()?;
        cluster.check_alive()?;
        let info = connect(&config.host, first)?.fields(&["CLUSTER", "INFO"])?;
        let voters = info.get("cluster_metadata_voters").map_or(0, |voters| voters.split(',').count());
        if voters >= wanted {
            break;
        }
        progress.show(&format!("waiting for voters: {voters} of {wanted}"));
        std::thread::sleep(Duration::from_millis(200));
    }
    Ok(())
}

pub(super) fn wait_until_serves(
    cluster: &mut LocalCluster,
    config: &LocalClusterConfig,
    ports: &[u16],
    progress: &Progress,
) -> Result<()> {
    wait_for_voters(cluster, config, ports, progress)?;
    let unanswering: Vec<u16> = cluster.unanswering.iter().map(|node| node.port).collect();
    let (timeout, without) = if unanswering.is_empty() {
        (TIMEOUT, String::new())
    } else {
        (TIMEOUT_WITHOUT_ALL, format!(", without the nodes on {unanswering:?}, which do not answer"))
    };
    for &port in ports {
        wait_for(&format!("cluster_state:ok on port {port}{without}"), timeout, || {
            cluster.check_alive()?;
            let mut node = connect(&config.host, port)?;
            let info = node.fields(&["CLUSTER", "INFO"])?;
            let get = |name: &str| info.get(name).map_or("?", String::as_str);
            let (state, assigned) = (get("cluster_state"), get("cluster_slots_assigned"));
            progress.show(&format!("port {port}: cluster_state:{state}, {assigned} of 16384 slots assigned"));
            let replication = node.fields(&["INFO", "replication"])?;
            // For up to a second after its start, others still take a node for failed.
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
            let late = replicas_of(&replication).filter(|replica| !replica.contains("in_sync=1")).count();
            if late > 0 {
                progress.show(&format!("port {port}: {late} replicas are not in sync yet"));
            }
            Ok(late == 0)
        })?;
    }
    Ok(())
}

/// What a master's INFO says about each of its replicas.
fn replicas_of(replication: &BTreeMap<String, String>) -> impl Iterator<Item = &String> {
    let is_replica = |name: &str| {
        name.strip_prefix("slave")
            .is_some_and(|rest| !rest.is_empty() && rest.bytes().all(|b| b.is_ascii_digit()))
    };
    replication.iter().filter(move |(name, _)| is_replica(name)).map(|(_, value)| value)
}

#[cfg(test)]
mod tests {
    use super::*;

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
