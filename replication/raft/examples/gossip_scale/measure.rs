//! Measures one size of cluster: traffic without failures, the time until killed nodes are detected, and a
//! network partition (a "cut") and its repair.

use crate::world::{Traffic, World};

/// The results for one size of cluster.
#[derive(Clone, Debug)]
pub struct Stats {
    /// Number of nodes.
    pub nodes: usize,
    /// Number of voters among them.
    pub voters: usize,
    /// Traffic while there are no failures.
    pub calm: Traffic,
    /// From each kill until more than half of the nodes know it as FAIL.
    pub majority_ms: Vec<u64>,
    /// From each kill until all nodes know it as FAIL.
    pub all_ms: Vec<u64>,
    /// Traffic while nodes die and their failure is detected.
    pub dying: Traffic,
    /// Number of nodes behind the cut.
    pub cut: usize,
    /// From the cut until all nodes on the near side know all nodes behind it as FAIL.
    pub cut_known_ms: u64,
    /// Traffic from the cut until then.
    pub cut_detection: Traffic,
    /// Traffic after that, while the cluster is still cut in two.
    pub lasting_cut: Traffic,
    /// From the repair of the cut until every node sees every other one as alive.
    pub healed_ms: u64,
}

impl Stats {
    /// The times to detect and to recover, to be printed while the next size is measured.
    pub fn brief(&self) -> (&[u64], u64, u64) {
        (&self.all_ms, self.cut_known_ms, self.healed_ms)
    }
}

/// What is measured, and for how long.
#[derive(Clone, Copy, Debug)]
pub struct Plan {
    /// `cluster-node-timeout`.
    pub timeout_ms: u64,
    /// Seed of the random numbers.
    pub seed: u64,
    /// At most this many nodes are killed, one after another.
    pub kills: usize,
}

/// Measures a cluster of `count` nodes.
///
/// # Panics
/// When a failure is not detected, or a repaired cluster does not recover, within ten node timeouts.
pub fn measure(count: usize, plan: Plan) -> Stats {
    let mut world = World::new(count, plan.timeout_ms, plan.seed);
    let timeout_ms = 10 * plan.timeout_ms;
    world.run(plan.timeout_ms);
    world.count_from_now();
    world.run(plan.timeout_ms / 2);
    let calm = world.counted();

    // The nodes are killed faster than the first failure is detected. Each is timed on its own.
    world.count_from_now();
    let mut dead: Vec<Victim> = Vec::new();
    let kills = plan.kills.min((count / 6).max(1));
    while dead.len() < kills {
        let node = world.random_below(count);
        let voters_dead = dead.iter().filter(|victim| world.votes(victim.node)).count();
        if dead.iter().any(|victim| victim.node == node)
            || (world.votes(node) && 2 * (voters_dead + 1) >= world.voters())
        {
            continue;
        }
        let pause_ms = world.random_below(1000) as u64;
        world.run(pause_ms);
        world.kill(node);
        dead.push(Victim { node, killed_ms: world.now_ms, majority_ms: None, all_ms: None });
    }
    let until_ms = world.now_ms + timeout_ms;
    while dead.iter().any(|victim| victim.all_ms.is_none()) {
        assert!(world.now_ms < until_ms, "everybody learns of every failure");
        world.run(10);
        dead.iter_mut().for_each(|victim| victim.update(&world));
    }
    let dying = world.counted();

    dead.iter().for_each(|victim| world.start(victim.node));
    world.run_until(timeout_ms, |w| w.nodes_with_wrong_suspicions() == 0).expect("the killed come back");
    let cut = world.cut_off(34);
    world.count_from_now();
    let cut_known_ms = world.run_until(timeout_ms, World::all_know_cut_failed).expect("the cut is noticed");
    let cut_detection = world.counted();
    world.count_from_now();
    world.run(plan.timeout_ms / 2);
    let lasting_cut = world.counted();
    world.repair_cut();
    let healed_ms = world
        .run_until(timeout_ms, |w| w.nodes_with_wrong_suspicions() == 0)
        .expect("the cluster is whole after the repair of the cut");
    let times = |of: fn(&Victim) -> Option<u64>| dead.iter().filter_map(of).collect();
    Stats {
        nodes: count,
        voters: world.voters(),
        calm,
        majority_ms: times(|victim| victim.majority_ms),
        all_ms: times(|victim| victim.all_ms),
        dying,
        cut,
        cut_known_ms,
        cut_detection,
        lasting_cut,
        healed_ms,
    }
}

/// A killed node, and the times after which others knew of its failure.
struct Victim {
    node: usize,
    killed_ms: u64,
    majority_ms: Option<u64>,
    all_ms: Option<u64>,
}

impl Victim {
    fn update(&mut self, world: &World) {
        if self.all_ms.is_some() {
            return;
        }
        let (know, running) = (world.nodes_that_know_failure(self.node), world.running_nodes());
        let since_ms = world.now_ms - self.killed_ms;
        if know * 2 > running {
            self.majority_ms.get_or_insert(since_ms);
        }
        if know == running {
            self.all_ms = Some(since_ms);
        }
    }
}
