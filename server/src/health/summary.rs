//! The state of a cluster in a few lines, for `holdfast status` and the dashboard.

use super::report::Node;
use super::state::ClusterState;

/// The overall verdict (`OK`, `PROBLEM` or `DOWN`), and a line that says why.
pub fn headline(cluster: &ClusterState) -> (&'static str, String) {
    let served = match (cluster.slots_assigned, &cluster.replica_set) {
        (16_384, _) if cluster.is_service_unknown => "it is not known whether clients get answers".to_owned(),
        (16_384, Some(set)) => format!("replica set {} serves", set.name),
        (16_384, None) => "all slots are served".to_owned(),
        (some, _) => format!("only {some} of 16384 slots have a master"),
    };
    match (&cluster.down_reason, cluster.problems.len()) {
        (Some(reason), _) => ("DOWN", reason.clone()),
        (None, 0) if cluster.is_well => ("OK", format!("{served}, nothing needs attention")),
        (None, 0) => ("PROBLEM", served),
        (None, 1) => ("PROBLEM", format!("1 thing needs attention; {served}")),
        (None, count) => ("PROBLEM", format!("{count} things need attention; {served}")),
    }
}

/// How many copies there are, and how many machines may fail.
pub fn copies(cluster: &ClusterState) -> String {
    let shards = &cluster.shards;
    let counts = || shards.iter().map(|shard| shard.copies);
    let (Some(fewest), Some(most)) = (counts().min(), counts().max()) else {
        return "no slots are assigned".to_owned();
    };
    let machines = shards.iter().map(|shard| shard.machines.len()).min().unwrap_or(0);
    let copies = match fewest == most {
        true if cluster.replica_set.is_some() => fewest.to_string(),
        true => format!("{fewest} of each shard"),
        false => format!("{fewest} of some shards, {most} of others"),
    };
    if cluster.nodes.iter().any(|node| node.is_unchecked) {
        return format!("{copies}; their machines are known once all nodes have this password");
    }
    let machines = if machines == 1 { "1 machine".to_owned() } else { format!("{machines} machines") };
    let spare = match cluster.machines_that_may_fail {
        0 => "no machine may fail".to_owned(),
        1 => "any 1 machine may fail".to_owned(),
        count => format!("any {count} machines may fail at once"),
    };
    let witnesses = match cluster.nodes.iter().filter(|node| node.is_witness && node.is_alive).count() {
        0 => String::new(),
        1 => ", and a witness".to_owned(),
        count => format!(", and {count} witnesses"),
    };
    let is_local = |node: &Node| {
        !node.slots.is_empty()
            && node.stats.as_ref().is_some_and(|stats| stats.acknowledges_locally == Some(true))
    };
    let loss =
        if cluster.nodes.iter().any(is_local) { "; write-ack local: a failover may lose writes" } else { "" };
    format!("{copies}, on {machines}{witnesses}; {spare}{loss}")
}

/// The availability zones, and whether one of them may fail. `None` if no node has a zone.
pub fn zones(cluster: &ClusterState) -> Option<String> {
    let zones = cluster.zones.as_ref()?;
    Some(format!("{}; {}", Vec::from_iter(zones.names.iter().map(String::as_str)).join(" "), zones.verdict))
}

/// The addresses that applications are given for a replica set: a label and a text for each kind of port.
pub fn addresses(cluster: &ClusterState) -> Vec<(&'static str, String)> {
    let Some(set) = &cluster.replica_set else { return Vec::new() };
    let kinds = [("service", &set.service_addresses), ("sentinel", &set.sentinel_addresses)];
    kinds.into_iter().filter(|(_, all)| !all.is_empty()).map(|(kind, all)| (kind, all.join(" "))).collect()
}

/// A line about the archive: its URL, the largest lag of any shard, and the earliest time to which all shards
/// can be restored.
pub fn archive(nodes: &[Node]) -> Option<String> {
    let url = nodes
        .iter()
        .filter_map(|node| Some(&node.stats.as_ref()?.archive.url))
        .find(|url| !url.is_empty())?;
    let of_masters = || {
        nodes
            .iter()
            .filter(|node| !node.slots.is_empty())
            .map(|node| node.stats.as_ref().map(|stats| &stats.archive))
    };
    let behind_s = of_masters().flatten().map(|archive| archive.behind_s).max()?;
    let firsts: Option<Vec<u64>> = of_masters()
        .map(|archive| {
            archive
                .filter(|own| own.url == *url && matches!(own.state.as_str(), "ok" | "behind"))?
                .restorable_from_ms
        })
        .collect();
    let is_shared = nodes.iter().flat_map(|node| &node.stats).all(|own| own.archive.state != "unshared");
    Some(match firsts.filter(|_| is_shared).and_then(|firsts| firsts.into_iter().max()) {
        Some(first_ms) => {
            format!(
                "{url}  {behind_s} s behind, restorable to every point in time since {}",
                crate::platform::time::utc(first_ms)
            )
        }
        None => format!("{url}  not every shard is known to be restorable now"),
    })
}
