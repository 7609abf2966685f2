//! Availability zones in a health report: whether a zone may fail, and which zone or machine is down as a
//! whole. A node that is down cannot report where it runs, so every node lists that in CLUSTER INFO.

use std::collections::{BTreeMap, BTreeSet};

use holdfast_cluster::Registry;
use holdfast_cluster::registry::placement::{AvailabilityZone, is_plain};
use holdfast_cluster::registry::voters::DOMAINS_MIN;
use holdfast_ids::{FormatLevel, NodeId};
use holdfast_protocol::node_line::{Fields, parse_parts};
use serde::Serialize;

use super::node_state::{NodeState, Silence};
use super::report::{Node, Problem};

/// The fields of CLUSTER INFO that list the nodes of each zone and of each large machine: `a=ID+ID,b=ID`.
const ZONES_FIELD: &str = "cluster_availability_zones";
const MACHINES_FIELD: &str = "cluster_large_machines";
/// The lists contain only this many characters of each id, because monitoring polls CLUSTER INFO.
const ID_LENGTH: usize = 12;
/// A dead machine with fewer nodes than this is reported node by node, which is short enough.
const LARGE_MACHINE_NODES_MIN: usize = 4;

/// The fields of CLUSTER INFO that say where the nodes run. Empty lists are omitted.
pub fn lists(registry: &Registry) -> impl Iterator<Item = (&'static str, String)> {
    let mut zones: BTreeMap<&str, Vec<NodeId>> = BTreeMap::new();
    let mut machines: BTreeMap<&str, Vec<NodeId>> = BTreeMap::new();
    for node in registry.nodes.values() {
        machines.entry(&node.zone.0).or_default().push(node.id);
        if let Some(zone) = registry.availability_zone(node.id) {
            zones.entry(&zone.0).or_default().push(node.id);
        }
    }
    machines.retain(|name, nodes| {
        (LARGE_MACHINE_NODES_MIN..registry.nodes.len()).contains(&nodes.len()) && name.chars().all(is_plain)
    });
    let text = |groups: BTreeMap<&str, Vec<NodeId>>| {
        let group = |(name, nodes): (&str, Vec<NodeId>)| {
            let ids = Vec::from_iter(nodes.iter().map(|id| format!("{:.ID_LENGTH$}", id.to_string())));
            format!("{name}={}", ids.join("+"))
        };
        Vec::from_iter(groups.into_iter().map(group)).join(",")
    };
    [(ZONES_FIELD, text(zones)), (MACHINES_FIELD, text(machines))].into_iter().filter(|it| !it.1.is_empty())
}

/// What [`lists`] says about each node, by the beginning of the node's id.
pub(super) struct Listed {
    zones: BTreeMap<String, String>,
    machines: BTreeMap<String, String>,
}

impl Listed {
    pub fn parse(info: &Fields) -> Self {
        let by_id = |field: &str| {
            let mut names = BTreeMap::new();
            for (name, ids) in info.get(field).into_iter().flat_map(|list| parse_parts(list)) {
                names.extend(ids.split('+').map(|id| (id.to_owned(), name.clone())));
            }
            names
        };
        Self { zones: by_id(ZONES_FIELD), machines: by_id(MACHINES_FIELD) }
    }

    pub fn zone_of(&self, id: &str) -> Option<&String> {
        self.zones.get(id.get(..ID_LENGTH)?)
    }

    pub fn machine_of(&self, id: &str) -> Option<&String> {
        self.machines.get(id.get(..ID_LENGTH)?)
    }
}

/// Whether the cluster would survive the loss of an availability zone now.
#[derive(Serialize, Clone, PartialEq, Eq, Debug)]
pub struct ZoneSafety {
    /// The zones that the nodes are in.
    pub names: BTreeSet<String>,
    /// Whichever zone fails, all slots are served again after a failover.
    pub any_may_fail: bool,
    /// The verdict and its reason, in words.
    pub verdict: String,
}

impl ZoneSafety {
    /// Withdraws a positive verdict, because it rests on the view of a node that is not up to date.
    pub(super) fn outdated(self) -> Self {
        let verdict =
            "it is not known whether one may fail: the asked node is not up to date. Ask another node";
        if self.any_may_fail {
            Self { any_may_fail: false, verdict: verdict.to_owned(), ..self }
        } else {
            self
        }
    }
}

/// Judges the loss of each zone. `None` if no node has an `availability-zone`.
pub(super) fn safety(nodes: &[Node]) -> Option<ZoneSafety> {
    let names: BTreeSet<String> = nodes.iter().filter_map(|node| node.zone.clone()).collect();
    if names.is_empty() {
        return None;
    }
    let obstacle = match nodes.iter().find(|node| node.zone.is_none()) {
        Some(node) => {
            Some(format!("it is not known whether one may fail: the zone of {} is unknown", node.address))
        }
        None if !nodes.iter().any(|node| !node.slots.is_empty()) => Some("no slots are assigned".to_owned()),
        None => names.iter().find_map(|zone| {
            Some(format!("zone {zone} must not fail: {}", why_needed(nodes, zone, names.len())?))
        }),
    };
    let any_may_fail = obstacle.is_none();
    let verdict = obstacle.unwrap_or_else(|| "any 1 zone may fail".to_owned());
    Some(ZoneSafety { names, any_may_fail, verdict })
}

/// Why the cluster would stop serving some slots without `zone`.
fn why_needed(nodes: &[Node], zone: &str, zone_count: usize) -> Option<String> {
    // A zone that is down already has nothing left to lose.
    nodes.iter().find(|node| node.is_alive && node.zone.as_deref() == Some(zone))?;
    let left = || nodes.iter().filter(|node| node.zone.as_deref() != Some(zone));
    let voters = nodes.iter().filter(|node| node.votes).count();
    let votes = left().filter(|node| node.has_working_vote()).count();
    if votes * 2 <= voters {
        let mut levels = nodes.iter().flat_map(|node| &node.stats).map(|stats| stats.safety.format_level);
        let advice = if zone_count < DOMAINS_MIN {
            ". Add a node in a third zone"
        } else if levels.any(|level| level < u64::from(FormatLevel::AVAILABILITY_ZONES.0)) {
            ". The voters are spread over zones after holdfast upgrade finish"
        } else {
            ""
        };
        return Some(format!("only {votes} of {voters} voters would be left{advice}"));
    }
    let successors = left().filter(|node| node.is_copy && !node.is_never_promoted);
    let covered: BTreeSet<&String> =
        successors.map(|node| node.master.as_ref().unwrap_or(&node.id)).collect();
    let mut masters = nodes.iter().filter(|node| !node.slots.is_empty());
    if let Some(master) = masters.clone().find(|node| !covered.contains(&node.id)) {
        return Some(format!("no node in another zone could take over from {}", master.address));
    }
    let master = masters.find(|master| {
        let copies =
            left().filter(|node| node.is_copy && *node.master.as_ref().unwrap_or(&node.id) == master.id);
        master.required_replicas() >= Some(copies.count())
    })?;
    Some(format!("the shard of {} would reject writes, because of min-replicas-to-write", master.address))
}

/// Reports a `cluster-preferred-zone` in which there is no node. That is usually a typing error.
pub(super) fn unknown_preference(nodes: &[Node]) -> Option<Problem> {
    let named =
        nodes.iter().filter_map(|node| node.stats.as_ref()?.safety.settings.get("cluster-preferred-zone"));
    let is_unknown = |zone: &AvailabilityZone| nodes.iter().all(|node| node.zone.as_ref() != Some(&zone.0));
    let zone = named.filter_map(|name| AvailabilityZone::named(name)).find(is_unknown)?;
    Some(Problem {
        node: None,
        what: format!("cluster-preferred-zone has no effect, because no node is in the zone {}", zone.0),
        remedy: vec![
            "name one of the nodes' availability zones, or run holdfast config unset cluster-preferred-zone"
                .to_owned(),
        ],
    })
}

/// Reports each zone and each large machine of which no node answers, and removes its nodes from `dead`.
/// A node stays in `dead` if more is known about it than its silence.
pub(super) fn take_outages(dead: &mut Vec<&Node>, living: &[&Node]) -> Vec<Problem> {
    type NameOf = fn(&Node) -> Option<&String>;
    let levels: [(&str, NameOf); 2] = [
        ("zone", |node| node.zone.as_ref()),
        ("machine", |node| node.is_on_large_machine.then_some(&node.machine)),
    ];
    let is_only_silent = |node: &Node| {
        node.obstacle.is_none()
            && matches!(node.state, NodeState::NoReport(Silence::NoAnswer | Silence::Failed, _))
    };
    let mut problems = Vec::new();
    for (level, name_of) in levels {
        for name in BTreeSet::from_iter(dead.iter().copied().filter_map(name_of)) {
            let is_there = |node: &&Node| name_of(node) == Some(name);
            let count = dead.iter().copied().filter(is_there).count();
            if count < 2 || living.iter().any(is_there) {
                continue;
            }
            dead.retain(|node| !(is_there(node) && is_only_silent(node)));
            problems.push(Problem {
                node: None,
                what: format!("{level} {name} is down: none of its {count} nodes answers"),
                remedy: vec![format!(
                    "check the power and network of the {level}, and start its nodes. If its disks are lost, replace the nodes"
                )],
            });
        }
    }
    problems
}

#[cfg(test)]
mod tests {
    use holdfast_cluster::{AvailabilityZone, NodeAddress, NodeRecord, Placement};
    use holdfast_ids::{Incarnation, ShardId, Zone};
    use holdfast_protocol::node_line::parse_nodes;

    use super::super::state::{ClusterState, NoAnswer};
    use super::*;

    const MASTERS: usize = 6;

    /// Six masters, and then their replicas. Each letter of `places` names the zone of one node, or its
    /// machine if `are_zones` is false. Nodes with a capital letter vote.
    fn state(places: &str, are_zones: bool, dead: &[usize]) -> ClusterState {
        state_with(places, are_zones, dead, [&[], &[]])
    }

    /// As [`state`], with further fields in the asked node's CLUSTER INFO and in the answer of each node.
    fn state_with(
        places: &str,
        are_zones: bool,
        dead: &[usize],
        fields: [&[(&str, &str)]; 2],
    ) -> ClusterState {
        let [of_asked, of_each] =
            fields.map(|all| Fields::from_iter(all.iter().map(|&(name, value)| (name.into(), value.into()))));
        let id = |n: usize| NodeId([n as u8 + 1; 20]);
        let (mut registry, mut lines, mut answers, mut voters) =
            (Registry::default(), String::new(), vec![], vec![]);
        for (n, letter) in places.chars().enumerate() {
            let name = letter.to_lowercase().to_string();
            let machine = if are_zones { format!("m{n}") } else { name.clone() };
            let mut own = Fields::from([("cluster_my_zone".into(), machine.clone())]);
            if are_zones && letter != '-' {
                own.insert("availability_zone".into(), name.clone());
                registry
                    .placements
                    .insert(id(n), Placement { zone: AvailabilityZone(name), is_preferred: false });
            }
            let (address, shard, incarnation) = (NodeAddress::default(), ShardId([0; 20]), Incarnation(1));
            let record = NodeRecord {
                id: id(n),
                address,
                zone: Zone(machine),
                shard,
                incarnation,
                no_failover: false,
            };
            registry.nodes.insert(id(n), record);
            let fail = if dead.contains(&n) { ",fail" } else { "" };
            lines += &match n.checked_sub(MASTERS) {
                None => format!("{} h:{n}@1 master{fail} - 0 0 1 connected {n}\n", id(n)),
                Some(master) => {
                    format!("{} h:{n}@1 slave,insync{fail} {} 0 0 1 connected\n", id(n), id(master))
                }
            };
            let more = [("in_sync", "1"), ("master_link_status", "up"), ("format_level", "2")];
            own.extend(more.map(|(name, value)| (name.to_owned(), value.to_owned())));
            own.extend(of_each.clone());
            answers.push(if dead.contains(&n) { Err(NoAnswer::NotListening) } else { Ok(own) });
            voters.extend(letter.is_uppercase().then(|| id(n).to_string()));
        }
        let mut info = Fields::from_iter(lists(&registry).map(|(name, list)| (name.to_owned(), list)));
        info.insert("cluster_metadata_voters".into(), voters.join(","));
        info.extend(of_asked);
        ClusterState::of(&info, parse_nodes(&lines), answers)
    }

    #[test]
    fn a_preferred_zone_without_nodes_is_a_problem() {
        for (zone, is_well) in [("", true), ("b", true), ("d", false)] {
            let state =
                state_with("AABBCCBbccaa", true, &[], [&[], &[("setting_cluster-preferred-zone", zone)]]);
            assert_eq!(state.problems.is_empty(), is_well, "{:?}", state.problems);
        }
    }

    #[test]
    fn nothing_may_fail_by_an_outdated_view_or_if_writes_would_then_stop() {
        let may_fail = |of_asked: &[(&str, &str)], of_each: &[(&str, &str)]| {
            let state = state_with("AABBCCBbccaa", true, &[], [of_asked, of_each]);
            (state.machines_that_may_fail, state.zones.unwrap().any_may_fail)
        };
        let [older, newer] = [[("cluster_current_epoch", "4")], [("cluster_current_epoch", "5")]];
        assert_eq!(may_fail(&newer, &older), (1, true));
        assert_eq!(may_fail(&older, &newer), (0, false));
        assert_eq!(
            may_fail(&[("cluster_down_reason", holdfast_ids::Cause::Minority.name())], &[]),
            (0, false)
        );
        assert_eq!(may_fail(&[], &[("setting_min-replicas-to-write", "1")]), (0, false));
        let dropped = format!("id={},in_sync=no", NodeId([7; 20]));
        let is_cut_off = ("cluster_down_reason", holdfast_ids::Cause::Minority.name());
        assert_eq!(may_fail(&[], &[("sync_replica0", &dropped), is_cut_off]), (0, false));
    }

    #[test]
    fn a_zone_may_fail_only_if_a_majority_and_a_copy_of_each_shard_are_elsewhere() {
        let verdict = |places, dead| {
            let zones = state(places, true, dead).zones.unwrap();
            assert_eq!(zones.any_may_fail, zones.verdict == "any 1 zone may fail");
            zones.verdict
        };
        assert_eq!(verdict("AABBCCBbccaa", &[]), "any 1 zone may fail");
        assert_eq!(verdict("AABBCcbbccAA", &[]), "zone a must not fail: only 3 of 7 voters would be left");
        let no_copy = "zone a must not fail: no node in another zone could take over from h:1";
        assert_eq!(verdict("AABBCCBaccab", &[]), no_copy);
        assert_eq!(verdict("AABBCCBbccaa", &[7]), no_copy);
        assert!(verdict("AABBBbbbaaaa", &[]).ends_with("Add a node in a third zone"));
        assert!(verdict("AABBCCBbcca-", &[]).starts_with("it is not known"));
        assert_eq!(state("AABBCCBbccaa", false, &[]).zones, None);
    }

    #[test]
    fn a_dead_zone_or_large_machine_is_one_problem() {
        for (are_zones, level) in [(true, "zone"), (false, "machine")] {
            let problems = |dead| {
                let all = state("AABBCCBbccaa", are_zones, dead).problems;
                let is_about_dead = |it: &Problem| {
                    it.node.as_ref().is_none_or(|at| dead.iter().any(|n| *at == format!("h:{n}")))
                };
                Vec::from_iter(all.into_iter().filter(is_about_dead).map(|problem| problem.what))
            };
            assert_eq!(
                problems(&[0, 1, 10, 11][..]),
                [format!("{level} a is down: none of its 4 nodes answers")]
            );
            assert_eq!(problems(&[0, 1, 10]).len(), 3, "one of its nodes answers");
        }
    }
}
