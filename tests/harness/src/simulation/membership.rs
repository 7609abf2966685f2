//! Does what an operator does after a round of faults: brings back nodes that are outside the cluster, or in
//! another shard than their own ([`super::layout::Layout::home`]).

use std::collections::BTreeMap;
use std::time::Duration;

use super::layout::{Layout, NODES};
use super::nodes::PORT;
use super::operators::Line;
use super::run::Simulation;
use super::trace::note;

/// Time between two looks at the cluster.
const PAUSE: Duration = Duration::from_millis(300);

/// The next thing to do.
enum Step {
    Nothing,
    /// Send this command to this node.
    Send(usize, String),
    LookAgain,
}

/// A shard that serves slots, as one node sees it.
struct ServingShard {
    master: usize,
    members: Vec<usize>,
}

impl ServingShard {
    /// The home shard (`Layout::home`) of most of this shard's members. In a tie, the master's home wins.
    fn owner(&self, layout: Layout) -> usize {
        let mut counts: BTreeMap<usize, usize> = BTreeMap::new();
        self.members.iter().for_each(|node| *counts.entry(layout.home(*node)).or_default() += 1);
        let of_master = layout.home(self.master);
        let owner = counts.into_iter().max_by_key(|(home, count)| (*count, *home == of_master));
        owner.map_or(of_master, |(home, _)| home)
    }
}

impl Simulation {
    /// Brings every node back to its own shard.
    ///
    /// # Errors
    /// When that takes longer than `timeout`.
    pub fn restore_membership(&mut self, timeout: Duration) -> Result<(), String> {
        let end = self.elapsed() + timeout;
        let mut last = "no node reports a cluster".to_owned();
        while self.elapsed() < end {
            match self.next_step() {
                Step::Nothing => return Ok(()),
                Step::LookAgain => {}
                Step::Send(node, command) => {
                    let reply = self.ask(node, &command);
                    last = format!("{command} at n{node}: {reply:?}");
                    note(format_args!("{last}"));
                }
            }
            self.run_for(PAUSE);
        }
        Err(format!("nodes are not where they belong after {timeout:?}: {last}"))
    }

    fn next_step(&mut self) -> Step {
        let layout = self.layout;
        let views: Vec<Vec<Line>> = (0..NODES).map(|node| self.lines_of(node)).collect();
        let addresses = self.addresses();
        let find = |view: usize, node: usize| views[view].iter().find(|line| line.address == addresses[node]);
        // A node that was forgotten, and does not know it yet, still counts itself as a member. So the other
        // nodes are asked.
        let known_by = |node: usize| {
            let others = (0..NODES).filter(|other| *other != node);
            let knows =
                |other: &usize| find(*other, node).is_some_and(|line| !line.flags.contains("handshake"));
            others.filter(knows).count()
        };
        let is_known = |node: &usize| known_by(*node) > 0;
        let members = (0..NODES).filter(is_known);
        let Some(view) = members.max_by_key(|member| views[*member].len()) else { return Step::LookAgain };
        if let Some(node) = (0..NODES).find(|node| !is_known(node)) {
            let known = (0..NODES).find(|other| is_known(other) && *other != node);
            return match (views[node].len(), known) {
                (0, _) | (_, None) => Step::LookAgain,
                (1, Some(known)) => {
                    Step::Send(node, format!("CLUSTER MEET {} {PORT}", addresses[known].ip()))
                }
                // The node was forgotten and does not know it yet.
                _ => Step::Send(node, "CLUSTER RESET HARD".into()),
            };
        }
        if !(0..NODES).all(|node| known_by(node) == NODES - 1) {
            return Step::LookAgain;
        }
        let master_by = |view: usize, node: usize| {
            let line = find(view, node)?;
            Some(if line.is_master() { line.id.clone() } else { line.master.clone() })
        };
        let is_serving = |node: &usize| find(view, *node).is_some_and(|l| l.is_master() && l.has_slots());
        let shard = |master: usize| {
            let of = master_by(view, master);
            ServingShard { master, members: (0..NODES).filter(|node| master_by(view, *node) == of).collect() }
        };
        let shards: Vec<ServingShard> = (0..NODES).filter(is_serving).map(shard).collect();
        for node in 0..NODES {
            let home = shards.iter().find(|shard| shard.owner(layout) == layout.home(node));
            let Some(home) = home else { return Step::LookAgain };
            if home.members.contains(&node) {
                continue;
            }
            if let Some(other) = shards.iter().find(|shard| shard.master == node) {
                // The node is master of another shard. A member that belongs to that shard must take over
                // first.
                let owner = other.owner(layout);
                let mate = other.members.iter().find(|mate| layout.home(**mate) == owner);
                return mate.map_or(Step::LookAgain, |mate| Step::Send(*mate, "CLUSTER FAILOVER".into()));
            }
            return match find(view, home.master) {
                Some(master) => Step::Send(node, format!("CLUSTER REPLICATE {}", master.id)),
                None => Step::LookAgain,
            };
        }
        // A node that was cut off until now may not know the latest changes, so all nodes have to agree.
        let is_settled = |view: usize| {
            (0..NODES).all(|node| {
                let master = master_by(view, node);
                let mates = (0..NODES).filter(|mate| layout.home(*mate) == layout.home(node));
                master.is_some() && mates.into_iter().all(|mate| master_by(view, mate) == master)
            })
        };
        if (0..NODES).all(is_settled) { Step::Nothing } else { Step::LookAgain }
    }
}
