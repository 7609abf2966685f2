//! Runs every target on its kept corpus, then for a moment on random changes of it; `.ci/run` takes longer.
//! The changes are the same in every run. `HOLDFAST_TEST_SECONDS` (for each target) or `HOLDFAST_TEST_SEED`
//! select different changes. An input that breaks a target is written to the test's directory. Add it to the
//! corpus together with the fix.

use std::path::Path;
use std::time::{Duration, Instant};

use holdfast_fuzz::mutate::mutated;
use holdfast_fuzz::{TARGETS, Target, seeds};
use holdfast_test_support::long_run::{is_long_run, setting};

/// How long each target gets random changes in `.ci/run`.
const LONG_RUN: Duration = Duration::from_secs(2);
/// How long each target gets random changes in an ordinary run.
const SHORT_RUN: Duration = Duration::from_millis(300);
const SEED: u64 = 1;

/// The seed inputs, then the kept corpus. The corpus file has a line of hexadecimal digits for each kept
/// input (`tests/fuzz/run` writes it).
fn corpus(name: &str) -> Vec<Vec<u8>> {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("corpus").join(format!("{name}.hex"));
    let text = std::fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
    let byte = |digits: &[u8]| {
        let digits = std::str::from_utf8(digits).expect("digits");
        u8::from_str_radix(digits, 16).expect("hexadecimal digits")
    };
    let kept = text.lines().map(|line| line.as_bytes().chunks(2).map(byte).collect());
    seeds::inputs(name).into_iter().chain(kept).collect()
}

/// Runs a target on one input. An input that breaks it is written to a file, whose path is printed.
fn run_target(name: &str, target: Target, input: &[u8]) {
    let result = std::panic::catch_unwind(|| target(input));
    if let Err(panic) = result {
        let path =
            Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("{name}-{:08x}", crc32fast::hash(input)));
        std::fs::write(&path, input).expect("the input can be written");
        eprintln!("target {name} breaks at the input in {}", path.display());
        std::panic::resume_unwind(panic);
    }
}

#[test]
fn no_input_makes_a_reader_panic() {
    // Each target runs for a fixed time, so two at once take half as long.
    std::thread::scope(|scope| {
        for half in TARGETS.chunks(TARGETS.len().div_ceil(2)) {
            scope.spawn(|| try_targets(half));
        }
    });
}

fn try_targets(targets: &[(&str, Target)]) {
    let seconds = setting("HOLDFAST_TEST_SECONDS");
    let seed = setting("HOLDFAST_TEST_SEED").or(seconds.map(|_| fastrand::u64(..))).unwrap_or(SEED);
    println!("HOLDFAST_TEST_SEED={seed}");
    let usual = if is_long_run() { LONG_RUN } else { SHORT_RUN };
    let time = seconds.map_or(usual, Duration::from_secs);
    for &(name, target) in targets {
        let corpus = corpus(name);
        corpus.iter().for_each(|input| run_target(name, target, input));
        let (mut rng, began, mut count) = (fastrand::Rng::with_seed(seed), Instant::now(), 0);
        while began.elapsed() < time {
            let [input, other] = [0, 1].map(|_| &corpus[rng.usize(..corpus.len())]);
            run_target(name, target, &mutated(input, other, &mut rng));
            count += 1;
        }
        println!("{name}: {} kept inputs, {count} changes of them", corpus.len());
    }
}
