//! Whole runs: a cluster, a load, faults, checks.

use std::time::Duration;

use holdfast_server::lifecycle::simulation::SHARDS_FOLLOW_FORMAT_LEVEL;

use super::applications::Application;
use super::archive::Archive;
use super::conditions::{Conditions, SLOW_NODE_TIMEOUT};
use super::faults::plan;
use super::layout::Layout;
use super::load::Shape;
use super::nodes::SERVICE_PORT;
use super::run::Simulation;
use super::trace::note;

/// How long a cluster needs to settle after it was formed: the voters of the metadata group join one after
/// the other.
const SETTLING: Duration = Duration::from_secs(8);
/// Number of rounds of faults in a run.
const ROUNDS: usize = 5;
/// The same under slow conditions, where a round takes much more simulated time.
const SLOW_ROUNDS: usize = 2;

/// The result of a run.
#[derive(Clone, Debug)]
pub struct Report {
    /// Number of operations that were answered.
    pub answered: u64,
    /// Simulated time.
    pub simulated: Duration,
    /// How slow everything was.
    pub conditions: Conditions,
}

/// Random values of options that may differ from node to node.
fn options(rng: &mut fastrand::Rng) -> Vec<String> {
    let choices: [(&str, &[&str]); 4] = [
        ("--appendfsync", &["everysec", "everysec", "always", "no"]),
        ("--wal-segment-size", &["1mb", "1mb", "3mb"]),
        ("--wal-retain-size", &["1mb", "1mb", "0", "8mb"]),
        ("--checkpoint-log-size", &["1mb", "1mb", "5mb"]),
    ];
    let mut option =
        |(name, values): &(&str, &[&str])| [(*name).into(), values[rng.usize(..values.len())].into()];
    choices.iter().flat_map(&mut option).collect()
}

impl Simulation {
    /// A simulation whose options are derived from `seed`, as is its layout if `layout` is `None`. Sizes are
    /// so small that checkpoints, new segments and full copies occur. In half of the clusters each node has
    /// options of its own, as during a rolling change of the configuration.
    pub fn for_seed(seed: u64, layout: Option<Layout>) -> Self {
        let mut rng = fastrand::Rng::with_seed(seed ^ 0x5eed);
        let layout = layout.unwrap_or_else(|| Layout::pick(&mut rng));
        let for_all = options(&mut rng);
        let options: Vec<Vec<String>> = if rng.bool() {
            (0..layout.nodes()).map(|_| options(&mut rng)).collect()
        } else {
            vec![for_all; layout.nodes()]
        };
        let simulation = Self::new(seed, layout, &options);
        for node in &simulation.nodes {
            if layout.is_replica_set() {
                node.add_option("replica-set", "main");
                node.add_option("service-port", &SERVICE_PORT.to_string());
            }
            if layout.is_witness(node.index) {
                node.add_option("witness", "yes");
            }
        }
        simulation
    }

    /// Starts the nodes, forms the cluster, and lets it settle.
    pub fn begin(&mut self) {
        self.start_all();
        self.form();
        self.run_for(SETTLING);
        self.world.two_copies.borrow_mut().note_whole(self.layout, self.elapsed());
        note(format_args!("CHECK formed and settled"));
    }

    /// As [`Self::begin`]. While the cluster settles, `conditions.history` entries are added to the metadata
    /// log. The slow conditions apply only afterwards.
    pub(super) fn begin_under(&mut self, conditions: Conditions) -> Result<(), String> {
        if conditions.are_slow() {
            let timeout_ms = SLOW_NODE_TIMEOUT.as_millis().to_string();
            self.nodes.iter().for_each(|node| node.add_option("cluster-node-timeout", &timeout_ms));
        }
        self.start_all();
        self.form();
        let settled = self.elapsed() + SETTLING;
        for entry in 0..conditions.history {
            // The command fails now and then, while the voters change.
            if let Err(error) = self.ask(0, "CLUSTER BUMPEPOCH") {
                note(format_args!("entry {entry} of the history: {error}"));
            }
        }
        self.run_for(settled.saturating_sub(self.elapsed()));
        self.set_conditions(conditions);
        self.check_available()
    }

    /// Kills a master, and starts it again only when its slots are served without it. The faults of an
    /// ordinary round end before a slow cluster can fail over.
    fn lose_a_master(&mut self) -> Result<(), String> {
        let shards = self.shards();
        let (master, _) = *self.rng.choice(&shards).ok_or("no node reports a master")?;
        self.kill(master);
        self.check_every_slot_is_served()?;
        self.coverage.add("slow-failovers", 1);
        self.restart(master);
        self.check_available()
    }

    /// Runs rounds of random faults under load.
    ///
    /// # Errors
    /// The first check that fails.
    pub fn random_faults(&mut self) -> Result<Report, String> {
        // Only half of the runs have an archive, because it makes the nodes sync their logs more often.
        self.archive =
            (self.rng.clone().bool()).then(|| Archive::begin(false).with_intruder(self.rng.clone().fork()));
        // The other runs are like a cluster whose upgrade is not finished: their masters send no echoes.
        SHARDS_FOLLOW_FORMAT_LEVEL.set(!self.seed.is_multiple_of(4));
        let conditions = Conditions::pick(&mut self.rng);
        self.begin_under(conditions)?;
        // Large values fill segments, so that old segments are released and replicas need full copies.
        let padding = [0, 0, 48 << 10][self.rng.usize(..3)];
        let applications = Application::pick_two(&mut self.rng);
        let mut shape = Shape { padding, applications, ..Shape::default() };
        if conditions.are_slow() {
            // A slow run lasts longer, and a write may wait for syncs.
            (shape.pause_ms, shape.timeout) = (5 * shape.pause_ms, shape.timeout + 2 * conditions.sync);
        }
        let load = self.start_load(shape);
        if conditions.are_slow() {
            self.lose_a_master()?;
        }
        for number in 0..if conditions.are_slow() { SLOW_ROUNDS } else { ROUNDS } {
            let shards = self.shards();
            if shards.is_empty() {
                return Err("no node reports a master".into());
            }
            // The seed selects the first fault's kind, so that the consecutive seeds of a test run cover
            // every kind.
            let turn = (number == 0).then_some(self.seed);
            let round = plan(&mut self.rng, self.layout, &shards, turn);
            note(format_args!("ROUND {round:?}"));
            self.run_fault_round(&round)?;
            self.check_available()?;
        }
        self.check_every_slot_is_served()?;
        // The remaining checks compare data, and their timeouts do not allow for slow disks.
        self.set_conditions(Conditions::default());
        self.check_at_end(&load)?;
        let unexpected = load.progress.unexpected.borrow().clone();
        if !unexpected.is_empty() {
            return Err(format!("replies that no client should get: {unexpected:?}"));
        }
        Ok(Report { answered: load.progress.answered.get(), simulated: self.elapsed(), conditions })
    }
}
