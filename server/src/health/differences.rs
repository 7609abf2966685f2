//! Problems that show only after a restart or a failover: settings and passwords that differ, damaged files,
//! and other clusters with the same data.

use std::collections::{BTreeMap, BTreeSet};

use super::report::{Node, Problem};

/// The settings that are compared between nodes. A failover to a replica with another value of one of them
/// can lose data, refuse requests, or admit unauthorized clients. `write-ack`, the databases and the archive
/// have checks of their own.
pub const COMPARED: [&str; 23] = [
    "at-least-once-keys",
    "at-least-once-confirm-time",
    "maxmemory",
    "maxdata",
    "maxmemory-policy",
    "appendfsync",
    "min-replicas-to-write",
    "min-replicas-max-lag",
    "unclean-failover",
    "cluster-preferred-zone",
    "notify-keyspace-events",
    "timeout",
    "maxclients",
    "proto-max-bulk-len",
    "client-query-buffer-limit",
    "client-output-buffer-limit",
    "busy-reply-threshold",
    "script-rollback-threshold",
    "script-time-max",
    "protected-mode",
    "sentinel-auth",
    "tls-auth-clients",
    "tls-auth-clients-user",
];

/// What is wrong with this node, and what to do.
pub fn of_node(node: &Node, nodes: &[Node]) -> Vec<(String, String)> {
    let Some(stats) = &node.stats else { return Vec::new() };
    let mut found = stats.safety.problems.clone();
    let master = nodes
        .iter()
        .find(|other| Some(&other.id) == node.master.as_ref())
        .and_then(|master| master.stats.as_ref());
    let own = &stats.safety;
    let theirs = master.map(|stats| &stats.safety.settings);
    for (name, value) in &own.settings {
        if let Some(other) = theirs.and_then(|all| all.get(name)).filter(|other| *other != value) {
            let command = if name.starts_with("tls-") {
                String::new()
            } else {
                format!(", or run holdfast config set {name} VALUE")
            };
            found.push((
                format!("it has {name} {value:?}, its master has {other:?}: a failover would change the setting"),
                format!("give all members the same value in their configuration files, and restart those that changed{command}"),
            ));
        }
    }
    for name in own.overridden_file_settings.iter().filter(|_| !node.is_witness) {
        found.push((
            format!("{name} in its file has no effect, because another value is stored"),
            format!("to use the configuration files, run holdfast config unset {name}. To store a different value, run holdfast config set {name} VALUE"),
        ));
    }
    if own.prefers_files {
        found.push((
            "it has users-from-file, and ignores stored users and retired passwords".to_owned(),
            "finish the steps in docs/operations/runbook/locked-out.md, remove the directive, and restart the node".to_owned(),
        ));
    } else if own.passwords_differ {
        found.push((
            "requirepass or a user in its files does not have the valid password (the one that is \
             currently in effect)".to_owned(),
            "compare the members' files, correct the wrong ones, and restart. A line `user default` overrides requirepass: keep only one of the two. If the files are right, send ACL SETUSER NAME resetpass >PASSWORD to one member (docs/operations/secret.md)".to_owned(),
        ));
    } else if master.map(|stats| &stats.safety.permissions).is_some_and(|permissions| {
        *permissions != own.permissions && permissions.len() == own.permissions.len()
    }) {
        found.push((
            "the users in its configuration files have different permissions than the users on its master"
                .to_owned(),
            "compare ACL LIST on both nodes, give all members the same users, and restart those that changed"
                .to_owned(),
        ));
    }
    if own.needs_newer_program {
        found.push((
            "it needs a newer holdfast to read its master's log. Its data are not damaged".to_owned(),
            "install its master's version on this node, and restart the node (docs/operations/upgrade.md)"
                .to_owned(),
        ));
    }
    if !own.damage.is_empty() {
        found.push((
            format!("its next start may fail: {}", own.damage),
            "do not stop the node. If the problem persists, send the node BGSAVE (docs/operations/runbook/damaged-log.md)"
                .to_owned(),
        ));
    }
    found
}

/// Returns one problem for each kind of related cluster that any node has come into contact with. A related
/// cluster shares this cluster's history, for example because one was recovered from the other.
pub fn related(nodes: &[Node]) -> Vec<Problem> {
    let all = || nodes.iter().flat_map(|node| &node.stats).map(|stats| &stats.safety);
    let mut kinds = BTreeMap::<&str, BTreeSet<&str>>::new();
    for (kind, address) in all().flat_map(|own| &own.related).filter_map(|relative| relative.split_once('@'))
    {
        kinds.entry(kind).or_default().insert(address);
    }
    if let Some(own) = all().find(|own| !own.recovered_at.is_empty()) {
        kinds.remove("recovered");
        kinds.insert("successor", [own.recovered_at.as_str()].into());
    }
    let problem = |(kind, addresses): (&str, BTreeSet<&str>)| {
        let at = Vec::from_iter(addresses).join(" ");
        let both = "TWO CLUSTERS MAY TAKE WRITES";
        let choose = "stop the nodes of the cluster that applications must not use. After a recovery drill, that is the recovered copy";
        let (what, remedy) = match kind {
            "successor" => (
                format!(
                    "this cluster is SUPERSEDED and takes no writes, because it was recovered at {at}, and \
                     the recovered cluster has replaced it"
                ),
                "stop this cluster's nodes. To keep this cluster instead, stop the other cluster, then run holdfast cluster unfence",
            ),
            "fenced" => (
                format!(
                    "members from before the recovery are back, with their data, and reject writes: {at}"
                ),
                "stop these members, and move their directories away before they start again",
            ),
            "original" => (
                format!("{both}: this cluster was recovered from a cluster that is still running at {at}"),
                choose,
            ),
            "recovered" => {
                (format!("{both}: a cluster that was recovered from this cluster is running at {at}"), choose)
            }
            _ => (
                format!(
                    "{both}: the history has forked into two separate clusters, and the \
                     other side runs at {at}"
                ),
                choose,
            ),
        };
        let remedy = vec![remedy.to_owned(), "docs/operations/runbook/two-clusters.md".to_owned()];
        Problem { node: None, what, remedy }
    };
    kinds.into_iter().map(problem).collect()
}
