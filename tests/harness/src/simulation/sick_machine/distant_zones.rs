//! A run in which each machine is an availability zone in another region. The distances are unequal, and the
//! links have jitter. Distance is not a sickness: no master may drop a replica or step down because of it.

use std::time::Duration;

use super::super::findings::Finding;
use super::super::run::Simulation;
use super::combination::Writes;

/// The shortest round trips between the three pairs of regions, in ms. The seed decides which pair gets
/// which.
const ROUND_TRIPS_MS: [u64; 3] = [30, 80, 140];
/// Each message takes up to this much longer.
const JITTER: Duration = Duration::from_millis(30);
/// Enough time for the voters to spread, and for the masters to move to the preferred zone.
const SETTLING: Duration = Duration::from_secs(40);
const WATCHED_FOR: Duration = Duration::from_secs(20);
/// The share of time that a writer may spend in writes above 0.3 s while nothing fails.
const SLOW_PERCENT_MAX: u64 = 10;

impl Simulation {
    /// Checks that the masters move to the preferred region and stay there with all their replicas, and that
    /// the other regions serve every acknowledged write after the preferred one is destroyed.
    pub(in super::super) fn lose_preferred_region(&mut self) -> Result<String, String> {
        let preferred = self.rng.usize(..3);
        let zone = |machine: usize| format!("region{machine}");
        self.configure_as_shipped(&[
            ("appendfsync", "everysec"),
            ("cluster-rebalance-masters", "yes"),
            ("cluster-preferred-zone", &zone(preferred)),
        ]);
        for node in &self.nodes {
            node.add_option("availability-zone", &zone(self.layout.machine(node.index)));
        }
        self.start_all();
        self.spread_over_regions();
        self.form();
        self.run_for(SETTLING);
        self.check_masters_are_on(preferred)?;

        self.world.two_copies.borrow_mut().note_whole(self.layout, self.elapsed());
        self.world.two_copies.borrow_mut().forbid_one_copy(&self.layout.on(preferred));
        let writers = self.start_writers(Writes::Light, preferred)?;
        let began = self.now();
        let changes_before = self.count_master_changes();
        self.run_for(WATCHED_FOR);
        // A replica set's second writer is forwarded from another region, so distance alone makes it slow.
        let direct = writers.light.iter().take(self.shards().len());
        let slow_percent = direct.map(|writer| writer.slow_percent(began, self.now())).max();
        if slow_percent > Some(SLOW_PERCENT_MAX) {
            return Err(format!("{}: writes were slow {slow_percent:?} % of the time", Finding::WritesHang));
        }
        if self.count_master_changes() > changes_before || self.world.two_copies.borrow().has_seen_one_copy()
        {
            return Err("distance alone has made a master step down or drop its last replica".into());
        }

        self.destroy(preferred);
        let outage = self.check_survivors(&writers, preferred)?;
        self.check_one_master_at_a_time()?;
        Ok(format!("served {outage:?} after region {preferred} was destroyed"))
    }

    fn spread_over_regions(&mut self) {
        let mut round_trips_ms = ROUND_TRIPS_MS;
        self.rng.shuffle(&mut round_trips_ms);
        let nodes = self.nodes.clone();
        for (index, one) in nodes.iter().enumerate() {
            for other in &nodes[..index] {
                let [first, second] = [one, other].map(|node| self.layout.machine(node.index));
                if first != second {
                    // The sum of two different machine numbers identifies their pair.
                    let way = Duration::from_millis(round_trips_ms[first + second - 1] / 2);
                    self.set_distance(&one.name, &other.name, way);
                    self.set_latency(&one.name, &other.name, way + JITTER);
                }
            }
        }
    }

    /// Checks that no shard has a replica on this machine: each such replica must have become master.
    fn check_masters_are_on(&mut self, machine: usize) -> Result<(), String> {
        let shards = self.shards();
        let mut replicas = shards.iter().flat_map(|(_, replicas)| replicas);
        if shards.is_empty() || replicas.any(|node| self.layout.machine(*node) == machine) {
            return Err(format!("the masters have not moved to the preferred machine {machine}: {shards:?}"));
        }
        Ok(())
    }
}
