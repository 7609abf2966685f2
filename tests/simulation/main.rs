//! A cluster of six whole nodes, or a replica set of three, in a simulated world, one run for each seed. An
//! ordinary run always has the same seeds.
//! `HOLDFAST_TEST_ROUNDS` sets the number of seeds, and `HOLDFAST_TEST_SEED` the first one (alone: the only
//! one). `HOLDFAST_TEST_MINUTES` runs seeds for this long, from a random one on. `HOLDFAST_TEST_PROCESSES`
//! seeds (two) run at a time. For a seed that fails, the test prints the command that runs exactly this seed
//! again.
//!
//! ```text
//! cargo test --workspace --features simulated --test simulation
//! ```

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use holdfast_harness::simulation::coverage::Coverage;
use holdfast_harness::simulation::layout::Layout;
use holdfast_harness::simulation::processes::{parallel_runs, run, run_in_parallel, run_in_this_process};
use holdfast_harness::simulation::regions;
use holdfast_harness::simulation::sabotage::{ALL, Sabotage};
use holdfast_harness::simulation::scripted::{SCRIPTED_SCENARIOS, ScriptedScenario};
use holdfast_harness::simulation::sick_machine::combination::Combination;
use holdfast_test_support::long_run::setting;

const RANDOM_FAULTS: &str = "random-faults";
const REPLICA_SET_FAULTS: &str = "replica-set-faults";
const VOCABULARY: &str = "SetVocabulary-all-rules-kept";
const ELECTIONS: &str = "SetElections-all-rules-kept";
const FORKS: &str = "SetFork-all-rules-kept";
const REGIONS: &str = "TwoRegions-all-rules-kept";
/// The first seed of an ordinary run, and its number of seeds.
const FIRST_SEED: u64 = 1;
const SEEDS: u64 = 24;
/// Each change of the code changes what a seed does. So an ordinary run goes on until every event that
/// `Coverage` requires has happened, with at most this many seeds.
const SEEDS_MAX: u64 = 80;
/// The number of seeds for a replica set.
const REPLICA_SET_SEEDS: u64 = 8;
/// Number of seeds for each scenario while no rule is broken.
const KEPT_SEEDS: u64 = 2;

/// The command that runs one seed again.
fn again(seed: u64, test: &str) -> String {
    format!(
        "HOLDFAST_TEST_SEED={seed} cargo test --workspace --features simulated --test simulation {test} -- --nocapture"
    )
}

fn directory() -> PathBuf {
    PathBuf::from(env!("CARGO_TARGET_TMPDIR")).join("simulation")
}

/// Replaces the source of random numbers from which std takes the keys of its hash maps, and tokio the order
/// of the branches of a `select!`. A child process gets the same numbers in every run, other processes get
/// those of the kernel.
#[expect(unsafe_code, reason = "std and tokio take their random numbers from here alone")]
mod chance {
    use std::ffi::{c_uint, c_void};
    use std::sync::atomic::{AtomicU64, Ordering};

    static CALLS: AtomicU64 = AtomicU64::new(0);

    /// The C library's function, replaced in this program.
    ///
    /// # Safety
    /// As for the C library's function: `buffer` points to `length` bytes that may be written.
    #[unsafe(no_mangle)]
    unsafe extern "C" fn getrandom(buffer: *mut c_void, length: usize, flags: c_uint) -> isize {
        // SAFETY: the name ends with a zero, and no code changes the environment of a child process.
        let is_child = unsafe { !libc::getenv(c"HOLDFAST_SIMULATED_SEED".as_ptr()).is_null() };
        if !is_child {
            // SAFETY: the caller has promised what the kernel needs.
            return unsafe { libc::syscall(libc::SYS_getrandom, buffer, length, flags) as isize };
        }
        // SAFETY: the caller has promised that these bytes may be written.
        let bytes = unsafe { std::slice::from_raw_parts_mut(buffer.cast::<u8>(), length) };
        let mut rng = fastrand::Rng::with_seed(CALLS.fetch_add(1, Ordering::Relaxed));
        rng.fill(bytes);
        length as isize
    }
}

/// One run in a process of its own. The tests below start it.
#[test]
#[ignore = "started by the other tests"]
fn run_one_seed() {
    let scripted =
        |name: &str| SCRIPTED_SCENARIOS.into_iter().find(|scripted| format!("{scripted:?}") == name);
    let layout = |scenario: &str, seed: u64| match scenario {
        REPLICA_SET_FAULTS if seed.is_multiple_of(2) => Some(Layout::TwoCopiesAndWitness),
        REPLICA_SET_FAULTS => Some(Layout::ThreeCopies),
        _ if let Some(combination) = Combination::named(scenario) => Some(combination.layout),
        _ => scripted(scenario.split_once('-')?.0).map(|scripted| scripted.layout(seed)),
    };
    run_in_this_process(layout, |scenario, simulation| match scenario {
        RANDOM_FAULTS => simulation.random_faults().map(|report| format!("{report:?}")),
        REPLICA_SET_FAULTS => simulation.random_faults_of_replica_set().map(|report| format!("{report:?}")),
        other if let Some(combination) = Combination::named(other) => {
            simulation.destroy_sick_machine(combination)
        }
        other => {
            let rule = |name: &str| ALL.into_iter().find(|broken| format!("{:?}", broken.switch) == name);
            match other.split_once('-') {
                Some((name, "all-rules-kept")) if let Some(scripted) = scripted(name) => {
                    simulation.play(scripted, None)
                }
                Some((of, name)) if let (Some(scripted), Some(broken)) = (scripted(of), rule(name)) => {
                    simulation.play(scripted, Some(broken.switch))
                }
                _ => Err(format!("there is no scenario {other:?}")),
            }
        }
    });
}

#[test]
fn random_faults_lose_no_acknowledged_write() {
    run_seeds_of(RANDOM_FAULTS, "random_faults", SEEDS, Coverage::missing);
}

#[test]
fn a_replica_set_is_one_strictly_serializable_redis_under_faults() {
    run_seeds_of(REPLICA_SET_FAULTS, "a_replica_set", REPLICA_SET_SEEDS, Coverage::missing_in_replica_sets);
}

#[test]
fn the_whole_vocabulary_is_answered_as_by_a_lone_node_under_faults() {
    run_seeds_of(VOCABULARY, "the_whole_vocabulary", REPLICA_SET_SEEDS, |_| Vec::new());
}

#[test]
fn sessions_survive_elections_and_each_request_runs_once() {
    // Four consecutive seeds lose a master in every way.
    run_seeds_of(ELECTIONS, "sessions_survive", 4, Coverage::missing_in_elections);
}

#[test]
fn a_fork_of_the_history_is_noticed_and_repeats_no_token() {
    run_seeds_of(FORKS, "a_fork", REPLICA_SET_SEEDS, |_| Vec::new());
}

#[test]
fn a_standby_keeps_the_last_copy_and_its_ok_is_true_whatever_operators_do() {
    // Four runs with a scripted opening, and four that are random throughout.
    run_seeds_of(REGIONS, "a_standby", 8, |coverage| coverage.missing_of(&regions::COUNTED));
}

/// Runs the seeds that the environment asks for. Otherwise runs the `usual` number, and more while something
/// is `missing`. `test` is the beginning of the caller's name.
fn run_seeds_of(scenario: &str, test: &str, usual: u64, missing: fn(&Coverage) -> Vec<&'static str>) {
    let asked_for = setting("HOLDFAST_TEST_SEED");
    let budget = setting("HOLDFAST_TEST_MINUTES").map(|minutes| Duration::from_secs(60 * minutes));
    let rounds = setting("HOLDFAST_TEST_ROUNDS").unwrap_or(match (asked_for, budget) {
        (Some(_), _) => 1,
        (None, Some(_)) => u64::MAX,
        (None, None) => usual,
    });
    let is_usual = asked_for.is_none() && budget.is_none() && rounds == usual;
    let first = asked_for.unwrap_or_else(|| budget.map_or(FIRST_SEED, |_| fastrand::u64(..1 << 40)));
    let started = Instant::now();
    let (count, failures) = (AtomicU64::new(0), Mutex::new(Vec::new()));
    let coverage = Mutex::new(Coverage::default());
    let has_run = AtomicU64::new(0);
    let needs_more =
        |seed| is_usual && seed < first + SEEDS_MAX && !missing(&coverage.lock().unwrap()).is_empty();
    let run_seeds = |_: &()| {
        while budget.is_none_or(|budget| started.elapsed() < budget)
            && let seed = first + count.fetch_add(1, Ordering::Relaxed)
            && (seed < first.saturating_add(rounds) || needs_more(seed))
        {
            has_run.fetch_add(1, Ordering::Relaxed);
            let ended = run(&directory(), scenario, seed);
            coverage.lock().unwrap().merge(&ended.coverage);
            match ended.failure {
                None => println!("seed {seed}: {}", ended.report),
                Some(failure) => {
                    println!(
                        "seed {seed} FAILS: {failure}\n  trace: {}\n  again: {}",
                        ended.trace.display(),
                        again(seed, test)
                    );
                    failures.lock().unwrap().push(seed);
                }
            }
        }
    };
    run_in_parallel(&vec![(); parallel_runs()], run_seeds);
    let (failures, coverage) = (failures.into_inner().unwrap(), coverage.into_inner().unwrap());
    let count = has_run.into_inner();
    println!("{}", coverage.table());
    println!("{count} seeds from {first} on in {:?}, {} failed", started.elapsed(), failures.len());
    assert!(failures.is_empty(), "seeds that fail: {failures:?}");
    assert!(!is_usual || missing(&coverage).is_empty(), "never happened: {:?}", missing(&coverage));
}

#[test]
fn two_machines_serve_every_write_after_a_sick_one_is_destroyed() {
    let named = |name| Combination::named(name).expect("the combination exists");
    run_sick_machines(
        &[
            "Pairs-LargePacketsLost-Master-Light",
            "TwoCopiesAndWitness-Stutter-Replica-Light",
            "TwoCopiesAndWitness-OldConnectionsThrottled-Master-Light",
        ]
        .map(named),
    );
}

/// `HOLDFAST_TEST_KINDS=Pairs,Stutter` runs only the combinations whose names contain all of these words.
#[test]
#[ignore = "it takes many minutes: run `.ci/stress sick-machines`"]
fn every_sickness_of_one_machine_is_survived() {
    let words = std::env::var("HOLDFAST_TEST_KINDS").unwrap_or_default();
    let mut chosen = Combination::all();
    chosen.retain(|combination| words.split(',').all(|word| combination.to_string().contains(word)));
    assert!(!chosen.is_empty(), "no combination's name contains {words:?}: check HOLDFAST_TEST_KINDS");
    run_sick_machines(&chosen);
}

/// Runs these combinations, and prints a row for each one as soon as it has ended.
fn run_sick_machines(combinations: &[Combination]) {
    let seed = setting("HOLDFAST_TEST_SEED").unwrap_or(FIRST_SEED);
    let failures = run_in_parallel(combinations, |combination| {
        let name = combination.to_string();
        let ended = run(&directory(), &name, seed);
        let Some(failure) = ended.failure else {
            println!("{name:<50} {}", ended.report);
            return None;
        };
        println!("{name:<50} FAILS: {}", failure.lines().next().unwrap_or_default());
        let (trace, again) = (ended.trace.display(), again(seed, "every_sickness"));
        Some(format!(
            "{name}: {failure}\n  trace: {trace}\n  again: HOLDFAST_TEST_KINDS={name} {again} --ignored"
        ))
    });
    let failures: Vec<String> = failures.into_iter().flatten().collect();
    assert!(
        failures.is_empty(),
        "{} of {} fail:\n{}",
        failures.len(),
        combinations.len(),
        failures.join("\n")
    );
}

#[test]
fn no_machine_has_two_nodes_of_a_shard_and_the_first_nodes_are_masters() {
    for layout in [Layout::Pairs, Layout::Triples, Layout::ThreeTriples, Layout::FourAndTwo] {
        for machine in layout.machines() {
            let nodes = layout.on(machine);
            let shards: BTreeSet<usize> = nodes.iter().map(|node| layout.home(*node)).collect();
            assert_eq!(shards.len(), nodes.len(), "{layout:?}, machine {machine}");
        }
        for shard in 0..layout.shards() {
            assert_eq!(layout.home(shard), shard, "{layout:?}");
        }
    }
}

#[test]
fn the_same_seed_gives_the_same_trace() {
    let runs: Vec<_> = ["once", "again"]
        .iter()
        .map(|name| {
            let ended = run(&directory().join(name), RANDOM_FAULTS, 42);
            (std::fs::read(&ended.trace).expect("a run leaves a trace"), ended)
        })
        .collect();
    assert!(
        runs[0].0 == runs[1].0,
        "traces differ: {} {}",
        runs[0].1.trace.display(),
        runs[1].1.trace.display()
    );
    assert_eq!(runs[0].1.report, runs[1].1.report);
}

/// The result of a scenario with a broken rule.
struct Tried {
    broken: Sabotage,
    /// With which of its seeds, from 1, the expected check caught the broken rule; `None` when it never did.
    noticed: Option<u64>,
    /// Other failures of the runs before that.
    others: Vec<String>,
}

#[test]
fn every_scenario_passes_while_all_rules_are_kept() {
    let first = setting("HOLDFAST_TEST_SEED").unwrap_or(FIRST_SEED);
    let kept: Vec<(ScriptedScenario, u64)> = SCRIPTED_SCENARIOS
        .into_iter()
        // These have tests of their own, which begin with the same seeds.
        .filter(|scripted| {
            ![VOCABULARY, ELECTIONS, FORKS, REGIONS].contains(&&*format!("{scripted:?}-all-rules-kept"))
        })
        .flat_map(|scripted| (first..first + KEPT_SEEDS).map(move |seed| (scripted, seed)))
        .collect();
    let wrong = run_in_parallel(&kept, |(scripted, seed)| {
        let ended = run(&directory(), &format!("{scripted:?}-all-rules-kept"), *seed);
        let again = again(*seed, "every_scenario");
        let trace = ended.trace.display().to_string();
        ended.failure.map(|failure| {
            format!(
                "{scripted:?}, all rules kept, seed {seed}: {failure}\n  trace: {trace}\n  again: {again}"
            )
        })
    });
    let wrong: Vec<String> = wrong.into_iter().flatten().collect();
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
#[ignore = "it tests the checkers: run `.ci/stress sabotage` after a change of the simulation"]
fn every_sabotage_is_detected() {
    let (first, mut wrong) = (setting("HOLDFAST_TEST_SEED").unwrap_or(FIRST_SEED), Vec::new());
    let tried = run_in_parallel(&ALL, |broken| {
        let scenario = format!("{:?}-{:?}", broken.scripted, broken.switch);
        let mut others = Vec::new();
        let noticed = (broken.first..broken.seeds).chain(0..broken.first).find_map(|tried| {
            let failure = run(&directory(), &scenario, first + tried).failure?;
            if broken.finding.is_in(&failure) {
                return Some(tried + 1);
            }
            others.push(failure.lines().next().unwrap_or_default().to_owned());
            None
        });
        Tried { broken: *broken, noticed, others }
    });
    println!("{:<24} {:<25} {:>10} {:>6}  noticed as", "broken rule", "scenario", "noticed at", "within");
    for Tried { broken: Sabotage { switch, scripted, seeds, finding, .. }, noticed, others } in tried {
        let (name, scripted) = (format!("{switch:?}"), format!("{scripted:?}"));
        let at = noticed.map_or("never".to_owned(), |at| at.to_string());
        println!("{name:<24} {scripted:<25} {at:>10} {seeds:>6}  {finding}");
        if noticed.is_none() {
            wrong.push(format!(
                "{name} in {scripted} is not noticed within {seeds} seeds by \"{finding}\", but by {others:?}"
            ));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}
