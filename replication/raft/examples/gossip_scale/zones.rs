//! Measures how the loss and the return of one of three availability zones affect the other two, including
//! the processor time of handshakes.

use holdfast_cluster::gossip::random::Random;
use holdfast_cluster::registry::voters::{desired_learners, desired_voters};
use holdfast_cluster::{AvailabilityZone, Change, Placement, Registry, Settings};
use holdfast_ids::FormatLevel;

use crate::cluster;
use crate::links::Handshakes;
use crate::world::World;

/// Number of availability zones.
pub const ZONES: usize = 3;
/// The zone is started again this long after it was killed.
const DOWN_MS: u64 = 6000;
/// The measurement ends this long after the zone was started, even if the cluster is not whole yet.
const RETURN_MS_MAX: u64 = 40_000;
/// How often the masters are checked.
const CHECK_MS: u64 = 10;

/// The results for one lost zone.
#[derive(Clone, Copy, Debug)]
pub struct Stats {
    /// From the loss until all running nodes know the new masters; `None` if that did not happen in time.
    pub failover_ms: Option<u64>,
    /// The longest time for which a master in another zone did not serve after the loss.
    pub stop_at_loss_ms: u64,
    /// Refused connections per second and running node, in the last second before the zone is started.
    pub refusals_per_second: u64,
    /// The longest time for which a master in another zone did not serve after the zone was started.
    pub stop_at_return_ms: u64,
    /// From the start until all connections are up, and no node is suspected.
    pub whole_ms: Option<u64>,
    /// Handshakes that were begun in that time.
    pub handshakes: u64,
}

/// Kills all processes of the zone `lost` in a cluster of `count` nodes, and starts them again. `count` must
/// be a multiple of 60, so that no zone has both copies of a shard.
pub fn measure_zone(count: usize, lost: usize, handshakes: Handshakes, seed: u64) -> Stats {
    let timeout_ms = Settings::default().node_timeout_ms;
    let records = cluster::records(count, &mut Random::new(seed));
    let mut registry = cluster::serving_registry(&records, timeout_ms);
    registry.apply(&Change::RaiseFormatLevel { level: FormatLevel::AVAILABILITY_ZONES });
    for (at, record) in records.iter().enumerate() {
        let placement = Placement { zone: AvailabilityZone((at % ZONES).to_string()), is_preferred: false };
        registry.apply(&Change::ReportPlacement { node: record.id, placement: Some(placement) });
    }
    spread_group(&mut registry);
    let mut world = World::with_group(&records, &registry, timeout_ms, seed);
    world.add_links(handshakes);
    world.run(1500);

    let (zone, others): (Vec<usize>, Vec<usize>) = (0..count).partition(|at| at % ZONES == lost);
    let mut masters = Masters::among(&world, &others);
    zone.iter().for_each(|node| world.kill_with_links(*node));
    let has_failed_over = |world: &World| {
        world.group().all_know(|state| zone.iter().all(|at| !state.registry.is_master(records[*at].id)))
    };
    let began_ms = world.now_ms;
    let failover_ms = masters.watch(&mut world, DOWN_MS - 1000, has_failed_over);
    let rest_ms = (began_ms + DOWN_MS - 1000).saturating_sub(world.now_ms);
    masters.watch(&mut world, rest_ms, |_| false);
    let refused = world.links().refused;
    masters.watch(&mut world, 1000, |_| false);
    let refusals_per_second = (world.links().refused - refused) / others.len() as u64;
    let stop_at_loss_ms = masters.longest_stop_ms;

    let mut masters = Masters::among(&world, &others);
    let begun = world.links().begun;
    zone.iter().for_each(|node| world.restart_with_links(*node));
    let is_whole = |world: &World| world.links().are_up() && world.nodes_with_wrong_suspicions() == 0;
    let whole_ms = masters.watch(&mut world, RETURN_MS_MAX, is_whole);
    let handshakes = world.links().begun - begun;
    // The votes move back to the zone now.
    masters.watch(&mut world, 2000, |_| false);
    let stop_at_return_ms = masters.longest_stop_ms;
    Stats { failover_ms, stop_at_loss_ms, refusals_per_second, stop_at_return_ms, whole_ms, handshakes }
}

fn spread_group(registry: &mut Registry) {
    let to = desired_voters(registry, |_| true, true);
    registry.apply(&Change::SetVoters { from: registry.voters.clone(), to });
    registry.apply(&Change::RetireFormerVoters { voters_version: registry.voters_version });
    let to = desired_learners(registry, |_| true);
    registry.apply(&Change::SetLearners { from: registry.learners.clone(), to });
}

/// Masters that should keep serving.
struct Masters {
    /// Each master, and when it last served.
    served_ms: Vec<(usize, u64)>,
    longest_stop_ms: u64,
}

impl Masters {
    fn among(world: &World, nodes: &[usize]) -> Self {
        let masters = nodes.iter().filter(|node| world.is_master(**node));
        Self { served_ms: masters.map(|node| (*node, world.now_ms)).collect(), longest_stop_ms: 0 }
    }

    /// Lets time pass until `is_done`, and returns how long that took, or `None` after `at_most_ms`.
    fn watch(&mut self, world: &mut World, at_most_ms: u64, is_done: impl Fn(&World) -> bool) -> Option<u64> {
        for waited_ms in (0..at_most_ms).step_by(CHECK_MS as usize) {
            if is_done(world) {
                return Some(waited_ms);
            }
            world.run(CHECK_MS);
            for (node, served_ms) in &mut self.served_ms {
                if world.serves(*node) {
                    *served_ms = world.now_ms;
                }
                self.longest_stop_ms = self.longest_stop_ms.max(world.now_ms - *served_ms);
            }
        }
        None
    }
}
