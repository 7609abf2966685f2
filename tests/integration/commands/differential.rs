//! Random sequences of data commands, transactions and scripts, and kills of the node: a node must answer as
//! Valkey 9.1 or Redis 8.8 does. Where one of them is missing (`tests/harness/src/peers.rs`), it must answer
//! as the redis-server in `PATH` does. An ordinary run always has the same sequences. `HOLDFAST_TEST_SEED`
//! runs the one with this seed. `HOLDFAST_TEST_SECONDS` runs sequences for this long, from a random seed on.
//! `HOLDFAST_TEST_WITHOUT=lcs,exec junk` leaves out commands that begin with these texts: known differences,
//! which would hide others.
//!
//! ```text
//! HOLDFAST_TEST_SECONDS=3600 cargo test --workspace --features full --test integration commands::differential:: -- --nocapture
//! ```

use std::collections::BTreeSet;
use std::io::Write as _;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use holdfast_harness::differential::generator::Sequence;
use holdfast_harness::differential::pair::{Difference, Pair};
use holdfast_harness::differential::shrink::shrink;
use holdfast_harness::differential::step::Step;
use holdfast_harness::peers::{self, Peer};
use holdfast_protocol::command_table::CommandId;
use holdfast_test_support::long_run::{is_long_run, setting};
use holdfast_test_support::needs::cannot_run;
use parking_lot::Mutex;

use crate::BINARY;

/// The first seed of a run without a seed or a time.
const FIRST_SEED: u64 = 1;
/// The number of sequences in an ordinary run, and in a long one.
const SEQUENCES: (u64, u64) = (300, 600);
/// Pairs of servers that play at the same time, each its own sequences. A pair often waits, for example until
/// keys have expired.
const PAIRS: u64 = 2;
/// The run ends when this many differences were found.
const SHOWN: usize = 8;
/// Time limit for shrinking a sequence that shows a difference.
const TIMEOUT: Duration = Duration::from_secs(60);
/// Commands that no sequence has. Their answers are random, or depend on replicas or on another server.
/// Payloads of DUMP are exchanged in a test of their own.
const LEFT_OUT: [&str; 6] = ["randomkey", "wait", "waitaof", "migrate", "dump", "restore"];
/// Commands that every ordinary run must try, besides the data commands.
const TRANSACTIONS_AND_SCRIPTS: [&str; 6] = ["watch", "exec", "discard", "eval", "eval_ro", "fcall"];

/// The sequences of a run.
struct Run {
    peers: Vec<Peer>,
    next_seed: AtomicU64,
    end_seed: u64,
    deadline: Option<Instant>,
    without: String,
    /// A report for each sequence that showed a difference.
    found: Mutex<Vec<String>>,
}

/// What a pair of servers has played.
struct Played {
    pair: Pair,
    sequences: u64,
    steps: usize,
}

impl Run {
    fn next_seed(&self) -> Option<u64> {
        let is_late = self.deadline.is_some_and(|deadline| Instant::now() > deadline);
        let is_over = is_late || self.found.lock().len() >= SHOWN;
        let seed = self.next_seed.fetch_add(1, Ordering::Relaxed);
        (!is_over && seed < self.end_seed).then_some(seed)
    }

    /// Starts a pair of servers, which plays one sequence after the other until none is left.
    fn play(&self, directory: &Path) -> Played {
        let pair =
            Pair::start(BINARY, &self.peers, directory, &["--wal-segment-size", "1mb", "--databases", "16"]);
        let mut played = Played { pair, sequences: 0, steps: 0 };
        play_rare_commands(&mut played.pair);
        while let Some(seed) = self.next_seed() {
            let mut sequence = Sequence::from_seed(seed, &self.peers);
            sequence.steps.retain(|step| !step.begins_with(&self.without));
            played.sequences += 1;
            played.steps += sequence.steps.len();
            let protocol = sequence.protocol;
            let Some(difference) = played.pair.play(protocol, &sequence.steps) else { continue };
            let (shortest, difference) = shrink(&mut played.pair, &sequence, difference, TIMEOUT);
            let lines: String = shortest.iter().map(|step| format!("  {step}\n")).collect();
            if let Some(reason) = known_reason(&lines, &difference) {
                println!("seed {seed} ends early: {reason}");
                played.pair.cut_short += 1;
                continue;
            }
            let report = format!("seed {seed}, RESP{protocol}:\n{lines}differ in {difference}\n");
            println!("{report}");
            self.found.lock().push(report);
        }
        played
    }
}

/// Plays commands that need a specific group or entry, and so mostly fail in random sequences.
fn play_rare_commands(pair: &mut Pair) {
    let commands = [
        "XADD y 1-1 a 1",
        "XADD y 2-1 b 2",
        "XGROUP CREATE y g 0",
        "XREADGROUP GROUP g k COUNT 1 STREAMS y >",
        "XREADGROUP GROUP g k STREAMS y 0",
        "XIDMPRECORD y producer message 2-1",
        "XADD y IDMP producer message * b 2",
    ];
    let known = if pair.a_peer_has("xidmprecord") { &commands[..] } else { &commands[..5] };
    let call = |text: &&str| Step::Call { client: 0, args: text.split(' ').map(Into::into).collect() };
    if let Some(difference) = pair.play(2, &known.iter().map(call).collect::<Vec<_>>()) {
        panic!("{known:?} differ in {difference}");
    }
}

/// The known reason, if any, for the difference at the end of the shrunk sequence `steps`. Unlike the
/// differences in `same.rs`, these depend on earlier steps, or leave the servers with different data.
fn known_reason(steps: &str, difference: &Difference) -> Option<&'static str> {
    const NO_NUMBER: &str = "One or more scores can't be converted";
    let (steps, Difference { ours, theirs, .. }) = (steps.to_lowercase(), difference);
    let is_in_valkeys_words =
        |text: &str| ours.contains(text) && theirs.contains(&text.replace("Redis command", "command"));
    if ours == "NullArray" && steps.contains("xsetid") {
        Some("WATCH notices XSETID")
    } else if theirs.contains(NO_NUMBER) && !ours.contains(NO_NUMBER) {
        // Other non-numeric texts are compared with Redis 7.0 in the tests of SORT's handler.
        Some("SORT takes an empty text for 0, as Redis 7.0 does")
    } else if difference.asked.to_lowercase().contains("lex") && has_several_scores(&steps) {
        Some("a range by members is undefined if their scores differ")
    } else if ["calling Redis command", "Unknown Redis command"].into_iter().any(is_in_valkeys_words) {
        Some("the script ends where Valkey's does, but with Redis's text")
    } else {
        None
    }
}

/// Whether a ZADD gives a score other than 0 to a member of a `q` key. These keys are for BYLEX ranges, which
/// need equal scores.
fn has_several_scores(steps: &str) -> bool {
    let mut additions = steps.lines().filter_map(|step| step.split_once("zadd q"));
    additions.any(|(_, rest)| rest.split(' ').skip(1).step_by(2).any(|score| score != "0"))
}

/// The data commands that a peer has, too.
fn comparable(pair: &Pair) -> BTreeSet<String> {
    const GROUPS: [&str; 7] = ["string", "list", "set", "sorted-set", "hash", "stream", "generic"];
    let specs = CommandId::all().map(CommandId::spec);
    let names = specs.filter(|spec| GROUPS.contains(&spec.documentation.group)).map(|spec| spec.name);
    names.filter(|name| !LEFT_OUT.contains(name) && pair.a_peer_has(name)).map(str::to_owned).collect()
}

/// Fails if a command was never answered without an error, or no node was killed.
fn assert_everything_was_tried(played: &[Played]) {
    let was_answered = |name: &String| played.iter().any(|played| played.pair.answered.contains_key(name));
    let mut never = comparable(&played[0].pair);
    never.extend(TRANSACTIONS_AND_SCRIPTS.map(str::to_owned));
    never.retain(|name| !was_answered(name));
    assert!(
        never.is_empty(),
        "commands that no sequence had, or that only failed: {never:?}. Add lines with them to \
         tests/support/src/templates.rs, or tests/harness/src/differential/newer_forms.rs"
    );
    assert!(played.iter().any(|played| played.pair.restarts > 0), "no node was killed");
}

/// The newest Redis and Valkey if both are installed, because holdfast follows Redis in some details and
/// Valkey in others. Otherwise the installed redis-server.
fn chosen_peers() -> Vec<Peer> {
    let recent: Vec<Peer> = peers::newest().into_iter().filter(Peer::is_recent).collect();
    if recent.len() == 2 { recent } else { peers::installed_redis().into_iter().collect() }
}

#[test]
fn random_commands_get_the_same_answers_as_from_valkey_or_redis() {
    let peers = chosen_peers();
    if peers.is_empty() {
        return cannot_run("redis-server is not installed (package redis-server)");
    }
    // Unlike `eprintln!`, this is shown for a test that passes, too.
    writeln!(std::io::stderr(), "compared with {}", peers::listed(&peers)).expect("errors can be printed");
    let (asked_for, budget) = (setting("HOLDFAST_TEST_SEED"), setting("HOLDFAST_TEST_SECONDS"));
    let (first, count) = match (asked_for, budget) {
        (Some(seed), _) => (seed, 1),
        (None, Some(_)) => (fastrand::u64(..1 << 40), u64::MAX >> 1),
        (None, None) => (FIRST_SEED, if is_long_run() { SEQUENCES.1 } else { SEQUENCES.0 }),
    };
    let run = Run {
        peers,
        next_seed: AtomicU64::new(first),
        end_seed: first + count,
        deadline: budget.map(|seconds| Instant::now() + Duration::from_secs(seconds)),
        without: std::env::var("HOLDFAST_TEST_WITHOUT").unwrap_or_default(),
        found: Mutex::default(),
    };
    let directory = tempfile::tempdir().expect("a temporary directory");
    let directories = (0..count.min(PAIRS)).map(|index| directory.path().join(index.to_string()));
    let played: Vec<Played> = std::thread::scope(|scope| {
        let run = &run;
        let pairs: Vec<_> = directories.map(|place| scope.spawn(move || run.play(&place))).collect();
        pairs.into_iter().map(|pair| pair.join().expect("the servers answer")).collect()
    });
    let sequences: u64 = played.iter().map(|played| played.sequences).sum();
    let steps: usize = played.iter().map(|played| played.steps).sum();
    let kills: u64 = played.iter().map(|played| played.pair.restarts).sum();
    let cut_short: u64 = played.iter().map(|played| played.pair.cut_short).sum();
    println!("{sequences} sequences from seed {first} on, {steps} steps, {kills} kills of a node");
    println!("{cut_short} sequences ended early, because the peers disagree or a difference is known");
    let found = run.found.into_inner();
    assert!(found.is_empty(), "{} sequences end differently:\n{}", found.len(), found.join("\n"));
    if asked_for.is_none() && budget.is_none() {
        assert_everything_was_tried(&played);
        assert!(cut_short * 5 <= sequences, "too many sequences ended early");
    }
}
