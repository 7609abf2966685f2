//! A store on a simulated disk, through power cuts, killed processes, and full and failing disks. No
//! acknowledged write is lost; a checkpoint and the rest of the log give the same data as the whole log;
//! every run of a seed is the same; and every deliberately broken rule is detected. `cargo test -p
//! holdfast-storage --features simulation --test simulated_store`
//!
//! `SEED=55` runs only this seed; `SEEDS=20000` runs more seeds than usual.

mod regressions;
mod one_node;
mod model;
mod two_nodes;
mod world;

use holdfast_storage::platform::sabotage::{self, Switch};
use one_node::simulate_one_node;
use two_nodes::{Counts, simulate_two_nodes};

const SEEDS: u64 = 300;

/// The seeds to run.
fn seeds() -> std::ops::Range<u64> {
    let number = |name: &str| std::env::var(name).ok().map(|text| text.parse().expect("a number"));
    match number("SEED") {
        Some(seed) => seed..seed + 1,
        None => 0..number("SEEDS").unwrap_or(SEEDS),
    }
}

#[test]
fn no_acknowledged_write_is_lost_and_checkpoint_and_log_give_all_data() {
    let (mut cuts, mut torn, mut noticed) = (0, 0, 0);
    let seeds = seeds();
    for seed in seeds.clone() {
        let (trace, finding) = simulate_one_node(seed);
        assert!(finding.is_none(), "SEED={seed}: {finding:?}\n{}", trace.join("\n"));
        cuts += trace.iter().filter(|line| line.contains("power cut")).count();
        torn += trace.iter().filter(|line| line.contains("power cut") && !line.contains("torn: 0")).count();
        noticed += trace.iter().filter(|line| line.contains("does not open")).count();
    }
    assert!(
        seeds != (0..SEEDS) || cuts >= 200 && torn > 20 && noticed > 50,
        "{cuts} power cuts, {torn} with torn sectors; {noticed} rotten bits noticed"
    );
}

#[test]
fn two_nodes_always_contain_what_their_logs_say() {
    let mut all = Counts::default();
    for seed in seeds() {
        let (trace, done, finding) = simulate_two_nodes(seed);
        assert!(finding.is_none(), "SEED={seed}: {finding:?}\n{}", trace.join("\n"));
        all += done;
    }
    println!("{all:?}");
    let Counts { follows, open_groups, truncations, truncations_refused, copies, changes_of_role } = all;
    let rarest = open_groups.min(truncations).min(truncations_refused).min(copies).min(changes_of_role);
    assert!(seeds() != (0..SEEDS) || follows > 1000 && rarest > 20, "it hardly replicates: {all:?}");
}

#[test]
fn a_seed_has_the_same_trace_and_the_same_bytes_every_time() {
    for seed in 0..20 {
        assert_eq!(simulate_one_node(seed), simulate_one_node(seed), "seed {seed}");
        assert_eq!(simulate_two_nodes(seed), simulate_two_nodes(seed), "seed {seed} of a pair");
    }
    assert_ne!(simulate_one_node(0), simulate_one_node(1));
}

#[test]
fn a_simulated_node_starts_no_thread() {
    for seed in 0..10 {
        simulate_one_node(seed);
        for task in std::fs::read_dir("/proc/self/task").unwrap() {
            let name = std::fs::read_to_string(task.unwrap().path().join("comm")).unwrap_or_default();
            let ours = ["log-sync", "node-state", "replay", "load-images"];
            assert!(!ours.contains(&name.trim()), "{name}");
        }
    }
}

/// Runs the simulation of a seed. Returns the violation that it found, if any.
type Simulation = fn(u64) -> Option<String>;

const ONE_NODE: Simulation = |seed| simulate_one_node(seed).1;
const TWO_NODES: Simulation = |seed| simulate_two_nodes(seed).2;

/// Each sabotage switch, the simulation that must detect it, and the number of seeds that this may take.
const SABOTAGE: [(Switch, Simulation, u64); 7] = [
    (Switch::TornTailKept, ONE_NODE, 100),
    (Switch::SequenceCheckSkipped, ONE_NODE, 20),
    (Switch::LoneMasterAcksUndurable, ONE_NODE, 20),
    (Switch::BootIdIgnored, ONE_NODE, 20),
    (Switch::FsyncSkipped, ONE_NODE, 20),
    (Switch::StaleIndexTrusted, ONE_NODE, 300),
    (Switch::TruncatedBelowSlotSnapshots, TWO_NODES, 60),
];

#[test]
fn every_broken_rule_is_detected() {
    for (switch, simulate, within) in SABOTAGE {
        let found = (0..within).find_map(|seed| {
            sabotage::set(switch, true);
            let finding = simulate(seed);
            sabotage::clear();
            finding.map(|finding| (seed, finding))
        });
        let (seed, finding) =
            found.unwrap_or_else(|| panic!("{switch:?} is not found within {within} seeds"));
        println!("{switch:?}: seed {seed}: {finding}");
    }
}
