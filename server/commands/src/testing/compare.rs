//! Runs the same commands on a [`CommandTester`] and on a real redis-server, in both protocols. The first
//! difference fails the test. The first tier of tests runs without redis-server, so such a test is marked
//! `#[ignore = "needs redis-server: .ci/run runs it"]`.

use std::ops::Range;

use holdfast_protocol::resp::Protocol;
use holdfast_storage::platform::clock;
use holdfast_test_support::command_generator::CommandGenerator;
use holdfast_test_support::normalize::{normalized, unit_of_time_ms};
use holdfast_test_support::redis::{RedisClient, RedisServer, args};
use holdfast_test_support::reply::Reply;

use super::CommandTester;

/// Tolerance when the two servers' times to live are compared, in ms.
const APART_MS: i64 = 1000;

/// Compares the replies to a script with one command per line.
pub fn compare_script(script: &str) {
    let commands: Vec<_> = script.lines().map(args).filter(|args| !args.is_empty()).collect();
    in_both_protocols(|mut pair| commands.iter().for_each(|command| pair.compare(command)));
}

/// Compares the replies to `count` random commands for each seed, which are made from the templates (see
/// [`CommandGenerator`]). Also compares the replies to `dumps`, the commands that read all keys: after every
/// hundredth command, and at the end after a restart.
pub fn compare_random(templates: &[&str], dumps: &[&str], seeds: Range<u64>, count: usize) {
    seeds.for_each(|seed| compare_sequence(templates, dumps, seed, count));
}

fn compare_sequence(templates: &[&str], dumps: &[&str], seed: u64, count: usize) {
    in_both_protocols(|mut pair| {
        let mut generator = CommandGenerator::new(seed);
        for number in 1..=count {
            pair.compare(&generator.command(templates));
            if number % 100 == 0 {
                dumps.iter().for_each(|dump| pair.compare(&args(dump)));
            }
        }
        // After a restart, the state comes from the log alone.
        let Pair { tester, redis, history } = pair;
        let mut pair = Pair { tester: tester.restarted(), redis, history };
        dumps.iter().for_each(|dump| pair.compare(&args(dump)));
    });
}

/// Runs rounds of random commands as [`compare_random`] does. After each round the servers exchange every
/// key's value by DUMP and RESTORE. They must still give the same replies to the commands in `dumps`.
pub fn compare_exchanged(templates: &[&str], dumps: &[&str], seed: u64, rounds: usize) {
    in_both_protocols(|mut pair| {
        let mut generator = CommandGenerator::new(seed);
        for _ in 0..rounds {
            // Skip OBJECT: a collection that has grown and shrunk may have a different encoding than its
            // restored copy.
            let commands = (0..100).map(|_| generator.command(templates));
            let commands = commands.filter(|args| !args[0].eq_ignore_ascii_case(b"OBJECT"));
            commands.for_each(|args| pair.compare(&args));
            pair.exchange();
            dumps.iter().for_each(|dump| pair.compare(&args(dump)));
        }
    });
}

/// The string in an encoded reply.
fn bulk(encoded: &[u8]) -> Vec<u8> {
    let text = encoded.iter().position(|byte| *byte == b'\n').expect("a length in front") + 1;
    encoded[text..encoded.len() - 2].to_vec()
}

fn in_both_protocols(work: impl Fn(Pair)) {
    let server = RedisServer::start();
    for protocol in [Protocol::Resp2, Protocol::Resp3] {
        work(Pair {
            tester: CommandTester::new(protocol),
            redis: server.connect(protocol == Protocol::Resp3),
            history: Vec::new(),
        });
    }
}

struct Pair {
    tester: CommandTester,
    redis: RedisClient,
    /// The commands so far. The last ones are shown when the test fails.
    history: Vec<String>,
}

impl Pair {
    /// Restores each server's values on the other one.
    fn exchange(&mut self) {
        let mut keys = self.tester.call(&args("KEYS *"));
        for key in keys.elements().expect("an array of keys") {
            let key = key.to_short_text().into_bytes();
            let dump = [b"DUMP".to_vec(), key.clone()];
            let (ours, theirs) = (bulk(&self.tester.encoded(&dump)), bulk(&self.redis.encoded(&dump)));
            let restore = |payload| {
                let [command, ttl, replace] =
                    ["RESTORE", "0", "REPLACE"].map(|word| word.as_bytes().to_vec());
                [command, key.clone(), ttl, payload, replace]
            };
            self.history.push(format!("\"{}\" is exchanged", key.escape_ascii()));
            let done = Reply::Simple("OK".to_owned());
            assert_eq!(self.tester.call(&restore(theirs)), done, "{:?}", self.history.last());
            assert_eq!(self.redis.call(&restore(ours)), done, "{:?}", self.history.last());
        }
    }

    fn compare(&mut self, args: &[Vec<u8>]) {
        const SHOWN: usize = 30;
        let line = args.iter().map(|word| format!("\"{}\" ", word.escape_ascii())).collect();
        self.history.push(line);
        self.tester.now_ms = clock::wall_clock_ms();
        let ours = normalized(args, self.tester.call(args));
        let theirs = normalized(args, self.redis.call(args));
        let is_same = match (unit_of_time_ms(args), &ours, &theirs) {
            (Some(unit_ms), Reply::Integer(ours @ 0..), Reply::Integer(theirs @ 0..)) => {
                (ours - theirs).abs().saturating_mul(unit_ms) <= APART_MS
            }
            _ => ours == theirs,
        };
        if !is_same {
            let recent = &self.history[self.history.len().saturating_sub(SHOWN)..];
            panic!("after\n{}\nholdfast says {ours:?}\nredis says    {theirs:?}", recent.join("\n"));
        }
    }
}
