//! Runs one test on one server, and measures redis-benchmark's rate and the server's CPU time.

use anyhow::{Context as _, Result, bail, ensure};

use crate::machine::{CoreChoice, Cores, cpu_seconds, cpu_seconds_of_ended_children};
use crate::options::Options;
use crate::servers::{RANGE_LIST, Server};

/// A test of redis-benchmark.
struct Test {
    /// Its name in redis-benchmark.
    name: &'static str,
    /// The command to send instead of redis-benchmark's own test; empty to run its own test.
    command: &'static [&'static str],
}

impl Test {
    /// Number of requests in a run of this test, scaled so that all runs take about equally long. `usual` is
    /// the number for SET without a pipeline.
    fn requests(&self, usual: u64, pipeline: u32) -> u64 {
        let [single, pipelined] = match self.name {
            "lrange_100" => [50, 100],
            "lrange_300" | "lrange_500" | "lrange_600" => [20, 20],
            "mset" => [40, 60],
            _ => [100, 400],
        };
        let percent = if pipeline == 1 { single } else { pipelined };
        // redis-benchmark measures whole milliseconds, and gives no rate for a shorter run.
        (usual * percent / 100).max(400)
    }
}

/// redis-benchmark's default list, in its order: some tests pop what earlier ones pushed.
const TESTS: &[Test] = &[
    Test { name: "ping_inline", command: &[] },
    Test { name: "ping_mbulk", command: &[] },
    Test { name: "set", command: &[] },
    Test { name: "get", command: &[] },
    Test { name: "incr", command: &[] },
    Test { name: "lpush", command: &[] },
    Test { name: "rpush", command: &[] },
    Test { name: "lpop", command: &[] },
    Test { name: "rpop", command: &[] },
    Test { name: "sadd", command: &[] },
    Test { name: "hset", command: &[] },
    Test { name: "spop", command: &[] },
    Test { name: "zadd", command: &[] },
    Test { name: "zpopmin", command: &[] },
    Test { name: "lrange_100", command: &["LRANGE", RANGE_LIST, "0", "99"] },
    Test { name: "lrange_300", command: &["LRANGE", RANGE_LIST, "0", "299"] },
    Test { name: "lrange_500", command: &["LRANGE", RANGE_LIST, "0", "499"] },
    Test { name: "lrange_600", command: &["LRANGE", RANGE_LIST, "0", "599"] },
    Test { name: "mset", command: &[] },
];

/// The tests with these names, or all tests when there are no names. They come in the order of the list.
///
/// # Errors
/// When a name is not in the list.
fn chosen(names: &[String]) -> Result<Vec<&'static Test>> {
    let is_called = |test: &Test, name: &str| test.name.eq_ignore_ascii_case(name);
    if let Some(unknown) = names.iter().find(|name| !TESTS.iter().any(|test| is_called(test, name))) {
        let known: Vec<&str> = TESTS.iter().map(|test| test.name).collect();
        bail!("--tests {unknown}: there is no such test; there are {}", known.join(", "));
    }
    let wanted = |test: &&Test| names.is_empty() || names.iter().any(|name| is_called(test, name));
    Ok(TESTS.iter().filter(wanted).collect())
}

/// The result of one run.
#[derive(Clone, Copy, Default, Debug)]
pub struct Sample {
    /// Requests per second.
    pub rate: f64,
    /// Microseconds of the server's CPU per request.
    pub cpu_us: f64,
    /// The share of the time in which redis-benchmark used a core. Near 1, redis-benchmark limits the rate,
    /// not the server.
    pub load_busy: f64,
}

/// A test's results.
pub struct Row {
    /// The test.
    pub test: String,
    /// Requests sent at once.
    pub pipeline: u32,
    /// For each round, a sample of each server: holdfast's, then those of the peers.
    pub rounds: Vec<Vec<Sample>>,
}

/// Runs the tests of the options on these servers, for all rounds. Each test runs on one server after the
/// other, and the order changes from round to round. `prepare` is called before each round, with its number.
///
/// # Errors
/// When `prepare`, a server or redis-benchmark fails.
pub fn in_turn(
    servers: &[Server],
    pipeline: u32,
    options: &Options,
    cores: &Cores,
    mut prepare: impl FnMut(usize) -> Result<()>,
) -> Result<Vec<Row>> {
    let tests = chosen(&options.tests)?;
    let row = |test: &&Test| Row { test: test.name.to_owned(), pipeline, rounds: Vec::new() };
    let mut rows: Vec<Row> = tests.iter().map(row).collect();
    for round in 0..usize::from(options.rounds) {
        prepare(round)?;
        for (test, row) in tests.iter().zip(&mut rows) {
            let options = Options { requests: test.requests(options.requests, pipeline), ..options.clone() };
            row.rounds.push(one_round(servers, round, |server| {
                let sample = run(server, test, pipeline, &options, cores);
                sample.with_context(|| format!("{} on {}", test.name, server.kind.name()))
            })?);
        }
    }
    Ok(rows)
}

/// Measures each item of `all` once. The item that goes first rotates with `round`, but the results are in
/// the order of `all`.
///
/// # Errors
/// The first error of `measure`.
pub fn one_round<S, T>(all: &[S], round: usize, measure: impl FnMut(&S) -> Result<T>) -> Result<Vec<T>> {
    let (later, first) = all.split_at(round % all.len());
    let mut results = first.iter().chain(later).map(measure).collect::<Result<Vec<T>>>()?;
    results.rotate_right(later.len());
    Ok(results)
}

/// Runs redis-benchmark once, on the core of the load.
fn run(server: &Server, test: &Test, pipeline: u32, options: &Options, cores: &Cores) -> Result<Sample> {
    let mut command = cores.command_at(CoreChoice::LoadCore, "redis-benchmark");
    let port = server.port.to_string();
    command.args(["-h", "127.0.0.1", "-p", &port, "--csv"]).args(options.load_options(pipeline));
    if test.name == "mset" && options.cluster {
        command.args(mset_of_one_slot(options));
    } else if test.command.is_empty() {
        command.args(["-t", test.name]);
    } else {
        command.args(test.command);
    }
    let (before, load_before) = (cpu_seconds(server.pid())?, cpu_seconds_of_ended_children()?);
    let output = command.output().context("redis-benchmark cannot be started; is it installed?")?;
    let used = cpu_seconds(server.pid())? - before;
    let load_used = cpu_seconds_of_ended_children()? - load_before;
    let output_text = String::from_utf8_lossy(&output.stdout);
    let complaint = String::from_utf8_lossy(&output.stderr);
    ensure!(
        output.status.success(),
        "redis-benchmark failed with {}: {output_text}{complaint}",
        output.status
    );
    let rate = rate_of(&output_text)
        .with_context(|| format!("redis-benchmark gives no rate: {output_text}{complaint}"))?;
    let requests = options.requests as f64;
    Ok(Sample { rate, cpu_us: used * 1e6 / requests, load_busy: load_used * rate / requests })
}

/// MSET as redis-benchmark sends it, but with keys of one slot, because a cluster node refuses others.
fn mset_of_one_slot(options: &Options) -> Vec<String> {
    let value = "x".repeat(options.value_size as usize);
    let pair = ["{key}:__rand_int__".to_owned(), value];
    std::iter::once("MSET".to_owned()).chain(std::iter::repeat_n(pair, 10).flatten()).collect()
}

/// The rate in redis-benchmark's CSV output: the second column of the last line.
fn rate_of(csv: &str) -> Option<f64> {
    let line = csv.lines().rev().find(|line| line.starts_with('"'))?;
    // A command of ours may have commas in its name, so split the columns at the quotes.
    let rate = line.split("\",\"").nth(1)?.trim_matches('"').parse().ok()?;
    (rate > 0.0).then_some(rate)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rate_is_parsed_from_the_output_of_redis_benchmark() {
        let text = "\"test\",\"rps\",\"avg_latency_ms\"\n\"SET\",\"123456.78\",\"0.2\"\n";
        assert_eq!(rate_of(text), Some(123_456.78));
        assert_eq!(rate_of("\"test\",\"rps\"\n"), None);
        assert_eq!(rate_of(""), None);
    }

    #[test]
    fn each_round_begins_with_another_server_and_keeps_the_order_of_results() {
        let mut order = Vec::new();
        let results = one_round(&[0, 1, 2], 4, |&server| {
            order.push(server);
            Ok(server)
        });
        assert_eq!((results.unwrap(), order), (vec![0, 1, 2], vec![1, 2, 0]));
    }

    #[test]
    fn tests_are_run_in_the_list_s_order_and_unknown_ones_are_refused() {
        let names = |names: &[&str]| {
            let names: Vec<String> = names.iter().map(|&name| name.to_owned()).collect();
            chosen(&names).map(|tests| tests.iter().map(|test| test.name).collect::<Vec<_>>())
        };
        assert_eq!(names(&["GET", "set"]).unwrap(), ["set", "get"]);
        assert_eq!(names(&[]).unwrap().len(), TESTS.len());
        assert!(names(&["sett"]).unwrap_err().to_string().contains("there is no such test"));
    }
}
