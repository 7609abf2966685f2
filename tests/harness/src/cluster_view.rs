//! Reads what nodes report about their cluster, over their data ports: CLUSTER NODES, CLUSTER INFO and INFO.

use std::io;
use std::time::Duration;

use holdfast_protocol::node_line::{NodeLine, parse_nodes};

pub use crate::client::field;
use crate::client::{Address, Client, Reply};

/// How long a node may take to answer. Tests also ask nodes that hang.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Sends a command to a node, on a new connection.
///
/// # Errors
/// When the node does not answer in time, or answers with an error.
pub fn ask(at: impl Into<Address>, args: &[&str]) -> io::Result<Reply> {
    let mut client = Client::connect(at)?;
    client.set_timeout(TIMEOUT);
    match client.try_call(args)? {
        Reply::Error(text) => Err(io::Error::other(text)),
        reply => Ok(reply),
    }
}

/// A field of a node's INFO.
///
/// # Errors
/// When the node does not answer.
pub fn info(at: impl Into<Address>, name: &str) -> io::Result<Option<String>> {
    let text = ask(at, &["INFO", "everything"])?.text();
    Ok(field(&text, name).map(str::to_owned))
}

/// A number in a node's INFO; 0 when it is missing.
///
/// # Errors
/// When the node does not answer.
pub fn info_number(at: impl Into<Address>, name: &str) -> io::Result<u64> {
    Ok(info(at, name)?.and_then(|text| text.parse().ok()).unwrap_or(0))
}

/// A field of a node's CLUSTER INFO.
///
/// # Errors
/// When the node does not answer.
pub fn cluster_info(at: impl Into<Address>, name: &str) -> io::Result<Option<String>> {
    let text = ask(at, &["CLUSTER", "INFO"])?.text();
    Ok(field(&text, name).map(str::to_owned))
}

/// The lines of a node's CLUSTER NODES.
///
/// # Errors
/// When the node does not answer.
pub fn nodes(at: impl Into<Address>) -> io::Result<Vec<NodeLine>> {
    Ok(parse_nodes(&ask(at, &["CLUSTER", "NODES"])?.text()))
}

/// Whether a line of CLUSTER NODES contains the slot.
pub fn has_slot(node: &NodeLine, slot: u16) -> bool {
    node.slots.iter().any(|range| {
        let (first, last) = range.split_once('-').unwrap_or((range, range));
        match (first.parse::<u16>(), last.parse::<u16>()) {
            (Ok(first), Ok(last)) => (first..=last).contains(&slot),
            _ => false,
        }
    })
}

/// Says how many voters the metadata group still lacks; `None` when it has enough. A cluster that was just
/// formed depends on the node that founded it until other nodes have become voters. Redis has no metadata
/// group.
fn missing_voters(at: Address, node_count: usize) -> io::Result<Option<String>> {
    let info = ask(at, &["CLUSTER", "INFO"])?.text();
    let Some(voters) = field(&info, "cluster_metadata_voters") else { return Ok(None) };
    let zones = field(&info, "cluster_metadata_voter_zones").and_then(|count| count.parse().ok());
    let wanted = node_count.min(if zones.unwrap_or(1) > 5 { 7 } else { 5 });
    let (count, wanted) = (voters.split(',').count(), wanted - usize::from(wanted.is_multiple_of(2)));
    Ok((count < wanted).then(|| format!("{count} of {wanted} voters vote")))
}

/// Why the cluster is not whole in the view of the node `at`. `None` when it is whole: that node knows all
/// nodes, none has failed, every slot is served, every master has a replica, and the link to its own master
/// is up.
pub fn complaint(at: impl Into<Address>, node_count: usize) -> Option<String> {
    let at = at.into();
    let look = || -> io::Result<Option<String>> {
        let state = cluster_info(at, "cluster_state")?.unwrap_or_default();
        if state != "ok" {
            return Ok(Some(format!("cluster_state:{state}")));
        }
        let nodes = nodes(at)?;
        if nodes.len() != node_count {
            return Ok(Some(format!("knows {} of {node_count} nodes", nodes.len())));
        }
        if let Some(missing) = missing_voters(at, node_count)? {
            return Ok(Some(missing));
        }
        let failing = nodes.iter().find(|node| node.flags.iter().any(|flag| flag.contains("fail")));
        if let Some(node) = failing {
            return Ok(Some(format!("sees {} as {}", node.port, node.flags.join(","))));
        }
        let has_replica = |id: &String| nodes.iter().any(|node| node.master.as_ref() == Some(id));
        let bare = nodes.iter().find(|node| node.master.is_none() && !has_replica(&node.id));
        if let Some(node) = bare {
            return Ok(Some(format!("sees {} without a replica", node.port)));
        }
        let Some(me) = nodes.iter().find(|node| node.has("myself")) else {
            return Ok(Some("does not see itself".into()));
        };
        let link = info(at, "master_link_status")?;
        Ok(match (&me.master, link.as_deref()) {
            (None, None) | (Some(_), Some("up")) => None,
            (master, link) => Some(format!("master {master:?}, master_link_status {link:?}")),
        })
    };
    look().unwrap_or_else(|error| Some(format!("does not answer: {error}")))
}
