//! Which master a replica should have, so that no machine holds two copies of a shard while another machine
//! has room, and so that no availability zone holds all copies.

use std::collections::BTreeSet;

use holdfast_cluster::registry::voters::DOMAINS_MIN;

use super::report::{Node, Problem};

/// A shard, and its living nodes.
struct Members<'n> {
    master: &'n Node,
    replicas: Vec<&'n Node>,
}

impl Members<'_> {
    fn count(&self) -> usize {
        1 + self.replicas.len()
    }

    /// The machines of all members except `left_out`.
    fn machines(&self, left_out: Option<&Node>) -> BTreeSet<&str> {
        let all = self.replicas.iter().chain([&self.master]);
        all.filter(|node| left_out.is_none_or(|out| out.id != node.id)).map(|node| &*node.machine).collect()
    }

    /// The availability zones of all members except `left_out`.
    fn zones(&self, left_out: Option<&Node>) -> BTreeSet<&str> {
        let all = self.replicas.iter().chain([&self.master]);
        let kept = all.filter(|node| left_out.is_none_or(|out| out.id != node.id));
        kept.filter_map(|node| node.zone.as_deref()).collect()
    }
}

fn members<'n>(master: &'n Node, nodes: &'n [Node]) -> Members<'n> {
    let follows = |node: &&Node| node.is_alive && node.master.as_ref() == Some(&master.id);
    Members { master, replicas: nodes.iter().filter(follows).collect() }
}

/// The shards that have slots.
fn shards(nodes: &[Node]) -> Vec<Members<'_>> {
    let masters = nodes.iter().filter(|node| node.is_alive && !node.slots.is_empty());
    masters.map(|master| members(master, nodes)).collect()
}

/// The master that the member `new` should follow. Prefers shards without a copy on its machine, then shards
/// with few copies, then shards without a copy in its availability zone and in few zones, then shards with
/// slots. In a sharded cluster a master without slots can be chosen, because a new master needs its replicas
/// before it gets slots.
pub fn master_for<'n>(nodes: &'n [Node], new: &Node) -> Option<&'n Node> {
    let may_get_slots = |node: &Node| {
        !node.is_of_replica_set && !node.is_witness && !node.is_drained && node.master.is_none()
    };
    let masters = nodes
        .iter()
        .filter(|node| node.is_alive && node.id != new.id && (!node.slots.is_empty() || may_get_slots(node)));
    masters.min_by_key(|master| {
        let shard = members(master, nodes);
        let zones = shard.zones(None);
        let by_zones = (new.zone.as_deref().is_some_and(|zone| zones.contains(zone)), zones.len());
        (shard.machines(None).contains(&*new.machine), shard.count(), by_zones, master.slots.is_empty())
    })
}

/// Reports the shards that have two copies on one machine although another machine has room. Each problem
/// includes the commands that move the copies apart.
pub fn doubled(nodes: &[Node]) -> Vec<Problem> {
    // A node that refuses our password does not report its machine, so placement cannot be judged.
    if nodes.iter().any(|node| node.is_unchecked) {
        return Vec::new();
    }
    let shards = shards(nodes);
    // A new shard counts, too, because it gets no slots until its copies are on different machines.
    let masters = nodes.iter().filter(|node| node.is_alive && node.master.is_none());
    let mut problems: Vec<Problem> =
        masters.filter_map(|master| separate(&members(master, nodes), &shards)).collect();
    // The commands for the first shard may move a replica of a later shard, so the commands for the later
    // shards would be out of date.
    for later in problems.iter_mut().skip(1) {
        later.remedy = vec!["run the commands above, then check again with holdfast status".to_owned()];
    }
    problems
}

/// The shards with slots that have no replica at all, while other shards, with or without slots, have some.
pub fn alone(nodes: &[Node]) -> Vec<Problem> {
    let has_replica = |master: &Node| nodes.iter().any(|node| node.master.as_ref() == Some(&master.id));
    let masters = || nodes.iter().filter(|node| !node.slots.is_empty());
    if !nodes.iter().any(has_replica) {
        return Vec::new();
    }
    let problem = |master: &Node| Problem {
        node: Some(master.address.clone()),
        what: format!(
            "slots {} have no replica: their keys are lost if this node is lost",
            master.slots.join(" ")
        ),
        remedy: vec![format!(
            "add a replica: holdfast cluster add NEW:PORT --replica --node {}",
            master.address
        )],
    };
    masters().filter(|master| !has_replica(master)).map(problem).collect()
}

/// In a cluster on several machines, reports each machine whose loss would stop the cluster. Such a machine
/// has a majority of the voters, or all members of a shard that has replicas.
pub fn indispensable(nodes: &[Node]) -> Vec<Problem> {
    let machines = BTreeSet::from_iter(nodes.iter().map(|node| &*node.machine));
    // Only a node that answers reports its machine.
    if machines.len() < 2 || nodes.iter().any(|node| node.stats.is_none()) {
        return Vec::new();
    }
    let voters = Vec::from_iter(nodes.iter().filter(|node| node.votes));
    let of_voters = machines.iter().filter_map(|machine| {
        let count = voters.iter().filter(|node| node.machine == *machine).count();
        let remedy = match machines.len() {
            2 => "add a node on a third machine: holdfast cluster add",
            _ => "if nodes have just moved, wait. Otherwise move or remove one of that machine's nodes",
        };
        let all = voters.len();
        (2 * count > all).then(|| {
            (
                format!(
                    "machine {machine} has {count} of {all} voters: if that machine fails, no node can serve"
                ),
                remedy,
            )
        })
    });
    let shards = shards(nodes);
    // Skip the shards that can be fixed by moving a replica, because `doubled` already reports them with the
    // necessary commands.
    let on_one = |shard: &&Members<'_>| {
        shard.count() > 1 && shard.machines(None).len() == 1 && separate(shard, &shards).is_none()
    };
    let of_copies = shards.iter().filter(on_one).map(|Members { master, .. }| {
        let data = if master.is_of_replica_set {
            "the data".to_owned()
        } else {
            format!("slots {}", master.slots.join(" "))
        };
        let what = format!("machine {} has all copies of {data}", master.machine);
        (what, "add a replica on another machine: holdfast cluster add")
    });
    let problem =
        |(what, remedy): (String, &str)| Problem { node: None, what, remedy: vec![remedy.to_owned()] };
    of_voters.chain(of_copies).map(problem).collect()
}

/// In a cluster with enough availability zones to survive the loss of one, reports the shards whose copies
/// are all in one zone. Shards whose copies are all on one machine are reported elsewhere.
pub fn in_one_zone(nodes: &[Node]) -> Option<Problem> {
    let zones: BTreeSet<&String> = nodes.iter().map(|node| node.zone.as_ref()).collect::<Option<_>>()?;
    // While a node is down, its shard may be in one zone only for that reason.
    if zones.len() < DOMAINS_MIN || nodes.iter().any(|node| node.stats.is_none()) {
        return None;
    }
    let shards = shards(nodes);
    let mut confined = shards.iter().filter(|it| it.zones(None).len() == 1 && it.machines(None).len() > 1);
    let shard = confined.next()?;
    let (zone, replica) = (shard.master.zone.as_deref()?, *shard.replicas.first()?);
    // Swap replicas with another shard. Both shards must end in two zones, and neither may be down to one
    // copy in between. So this remedy needs a shard with three copies.
    let swap = shards.iter().find_map(|other| {
        let can_leave =
            |back: &&&Node| back.zone.as_deref() != Some(zone) && other.zones(Some(back)).len() > 1;
        let back = other.replicas.iter().find(can_leave)?;
        let second = format!("when that replica is in sync, run: {}", command(replica, other.master));
        let has_room = !other.machines(Some(back)).contains(&*replica.machine);
        has_room.then(|| vec![command(back, shard.master), second])
    });
    let add = || {
        vec![
            format!(
                "start a node in another zone, and run: holdfast cluster add NEW:PORT --replica-of {0} --node {0}",
                shard.master.address
            ),
            format!(
                "when the new node is in sync, you can remove {} or give it to a master in another zone",
                replica.address
            ),
        ]
    };
    let data = if shard.master.is_of_replica_set {
        "the data".to_owned()
    } else {
        format!("slots {}", shard.master.slots.join(" "))
    };
    let more = match confined.count() {
        0 => String::new(),
        count => format!(". Likewise {count} more"),
    };
    let what = format!("zone {zone} has all copies of {data}{more}");
    Some(Problem { node: None, what, remedy: swap.unwrap_or_else(add) })
}

fn command(replica: &Node, master: &Node) -> String {
    format!("holdfast cli --node {} cluster replicate {}", replica.address, master.id)
}

fn separate(shard: &Members<'_>, shards: &[Members<'_>]) -> Option<Problem> {
    let is_doubled = |replica: &&&Node| shard.machines(Some(replica)).contains(&*replica.machine);
    let replica = shard.replicas.iter().find(is_doubled)?;
    let taken = shard.machines(Some(replica));
    let others = || {
        let lack_it = |other: &&Members<'_>| !other.machines(None).contains(&*replica.machine);
        shards.iter().filter(lack_it)
    };
    // Move the replica to a shard with fewer copies, if there is one. Otherwise swap replicas with another
    // shard in two steps; between them that shard has one extra copy.
    let remedy = match others().find(|other| other.count() + 1 < shard.count()) {
        Some(other) => vec![command(replica, other.master)],
        None => others().find_map(|other| {
            let back = other.replicas.iter().find(|back| !taken.contains(&*back.machine))?;
            let second = format!("when that replica is in sync, run: {}", command(back, shard.master));
            Some(vec![command(replica, other.master), second])
        })?,
    };
    let subject = match &shard.master.slots[..] {
        [] => format!("the empty shard of {} has", shard.master.address),
        slots => format!("slots {} have", slots.join(" ")),
    };
    Some(Problem { node: None, what: format!("{subject} two copies on machine {}", replica.machine), remedy })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Nodes from (id, machine, master); those without a master have slots.
    fn cluster(nodes: &[(&str, &str, &str)]) -> Vec<Node> {
        let node = |&(id, machine, master): &(&str, &str, &str)| Node {
            id: id.into(),
            address: format!("{machine}:7000"),
            machine: machine.into(),
            master: (!master.is_empty()).then(|| master.into()),
            slots: if master.is_empty() { vec!["0-9".into()] } else { Vec::new() },
            is_alive: true,
            ..Node::default()
        };
        nodes.iter().map(node).collect()
    }

    /// The id of the master that is chosen for a new replica on this machine.
    fn master_on<'n>(nodes: &'n [Node], machine: &str) -> Option<&'n str> {
        master_for(nodes, &Node { machine: machine.into(), ..Node::default() }).map(|node| node.id.as_str())
    }

    #[test]
    fn a_new_replica_goes_where_its_machine_has_no_copy_and_copies_are_few() {
        let nodes = cluster(&[("m1", "a", ""), ("m2", "b", ""), ("m3", "c", ""), ("r3", "a", "m3")]);
        let chosen = |machine| master_on(&nodes, machine);
        assert_eq!((chosen("a"), chosen("b")), (Some("m2"), Some("m1")));
        assert_eq!(chosen("d"), Some("m1"));
        let one = cluster(&[("m1", "a", ""), ("r1", "a", "m1"), ("m2", "a", "")]);
        assert_eq!(master_on(&one, "a"), Some("m2"), "there is one machine only");
    }

    #[test]
    fn a_master_without_slots_gets_a_replica_unless_a_master_with_slots_needs_it_as_much() {
        let mut nodes = cluster(&[("empty", "d", ""), ("m1", "a", ""), ("r1", "b", "m1")]);
        nodes[0].slots.clear();
        assert_eq!([master_on(&nodes, "c"), master_on(&nodes, "d")], [Some("empty"), Some("m1")]);
        assert_eq!(master_on(&nodes[..2], "c"), Some("m1"));
        assert!(master_for(&nodes[..1], &nodes[0]).is_none(), "no node follows itself");
        nodes[0].is_of_replica_set = true;
        assert_eq!(master_on(&nodes, "c"), Some("m1"), "an idle member of a replica set is no master");
    }

    #[test]
    fn one_of_several_machines_may_have_neither_most_voters_nor_all_copies() {
        let found = |machines: [&str; 3], third_master| {
            let [a, b, c] = machines;
            let mut nodes = cluster(&[("m", a, ""), ("r", b, "m"), ("x", c, third_master)]);
            nodes.iter_mut().for_each(|node| (node.votes, node.stats) = (true, Some(Default::default())));
            let all = Vec::from_iter(
                super::super::safety::problems(&nodes, 0).into_iter().map(|problem| problem.what),
            );
            Vec::from_iter(all.into_iter().filter(|what| what.starts_with("machine")))
        };
        let voters = "machine a has 2 of 3 voters: if that machine fails, no node can serve";
        assert_eq!([found(["a", "b", "c"], "m"), found(["a"; 3], "m")], [[""; 0]; 2]);
        assert_eq!(found(["a", "b", "a"], "m"), [voters]);
        assert_eq!(found(["a", "a", "b"], "none"), [voters, "machine a has all copies of slots 0-9"]);
    }

    /// As `cluster`. The first letter of each machine is its availability zone.
    fn in_zones(nodes: &[(&str, &str, &str)]) -> Vec<Node> {
        let with_zone = |node: Node| Node {
            zone: Some(node.machine[..1].to_owned()),
            stats: Some(Default::default()),
            ..node
        };
        cluster(nodes).into_iter().map(with_zone).collect()
    }

    #[test]
    fn a_new_replica_goes_where_its_zone_has_no_copy_and_zones_are_few() {
        let nodes = in_zones(&[("m1", "a1", ""), ("r1", "b1", "m1"), ("m2", "b2", ""), ("r2", "b3", "m2")]);
        let chosen = |nodes: &[Node], machine| {
            master_for(nodes, &in_zones(&[("new", machine, "")])[0]).map(|master| master.id.clone())
        };
        assert_eq!(chosen(&nodes, "c1").as_deref(), Some("m2"));
        let masters = in_zones(&[("m1", "a1", ""), ("m2", "b2", "")]);
        assert_eq!(chosen(&masters, "a2").as_deref(), Some("m2"));
    }

    #[test]
    fn a_shard_in_one_of_three_zones_is_reported_with_a_remedy_that_never_leaves_one_copy() {
        let pairs = [("m1", "a1", ""), ("r1", "a2", "m1"), ("m2", "b1", ""), ("r2", "c1", "m2")];
        let problem = in_one_zone(&in_zones(&pairs)).unwrap();
        assert_eq!(problem.what, "zone a has all copies of slots 0-9");
        assert!(problem.remedy[0].contains("--replica-of a1:7000"), "{problem:?}");
        let with_spare = in_zones(&[&pairs[..], &[("s2", "c2", "m2")]].concat());
        assert_eq!(
            in_one_zone(&with_spare).unwrap().remedy[0],
            "holdfast cli --node c1:7000 cluster replicate m1"
        );
        assert_eq!(in_one_zone(&in_zones(&pairs[..3])), None, "two zones survive no loss anyway");
    }

    #[test]
    fn a_shard_without_a_replica_is_named_unless_no_shard_has_one() {
        let mut nodes = cluster(&[("m1", "a", ""), ("m2", "b", ""), ("r2", "a", "m2")]);
        let found = alone(&nodes);
        assert_eq!(found.len(), 1);
        assert!(found[0].what.contains("no replica"), "{found:?}");
        assert!(alone(&nodes[..2]).is_empty());
        nodes[1].slots.clear();
        assert_eq!(alone(&nodes).len(), 1, "all slots have moved to the master without a replica");
    }

    #[test]
    fn two_copies_on_one_machine_are_separated_if_another_machine_has_room() {
        let replicate = |machine: &str, master: &str| {
            format!("holdfast cli --node {machine}:7000 cluster replicate {master}")
        };
        let remedies = |nodes: &[(&str, &str, &str)]| -> Vec<Vec<String>> {
            doubled(&cluster(nodes)).into_iter().map(|problem| problem.remedy).collect()
        };
        let good = [("m1", "a", ""), ("r1", "b", "m1"), ("m2", "b", ""), ("r2", "a", "m2")];
        assert_eq!(remedies(&good), [[""; 0]; 0]);
        let both = [("m1", "a", ""), ("r1", "a", "m1"), ("m2", "b", ""), ("r2", "b", "m2")];
        let back = format!("when that replica is in sync, run: {}", replicate("b", "m1"));
        assert_eq!(remedies(&both)[0], [replicate("a", "m2"), back]);
        let mut grown = cluster(&[("m1", "a", ""), ("r1", "b", "m1"), ("new", "d", ""), ("r2", "d", "new")]);
        grown[2].slots.clear();
        assert_eq!(doubled(&grown)[0].remedy[0], replicate("d", "m1"), "a new shard has no slots yet");
        // After the first command the second step is left, and no other.
        let half = [("m1", "a", ""), ("r1", "a", "m2"), ("m2", "b", ""), ("r2", "b", "m2")];
        assert_eq!(remedies(&half), [[replicate("b", "m1")]]);
        let one_machine = [("m1", "a", ""), ("r1", "a", "m1"), ("m2", "a", ""), ("r2", "a", "m2")];
        assert_eq!(remedies(&one_machine), [[""; 0]; 0], "no other machine has room");
    }
}
