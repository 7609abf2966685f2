//! The tables of redis-benchmark's tests, in Markdown: holdfast's ratios to each peer and to the better one,
//! and how they compare with the goals.

use crate::findings::{self, Bound, Finding, Findings, Verdict};
use crate::machine::{self, Cores};
use crate::measure::{Row, Sample};
use crate::options::Options;
use crate::programs::{self, Kind};
use crate::servers;
use crate::statistics::{Spread, median};

/// A measurement of a run.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Figure {
    /// Requests per second. Higher is better.
    Rate,
    /// The server's CPU time per request. Lower is better.
    Cpu,
}

impl Figure {
    /// Its name in reports.
    pub fn name(self) -> &'static str {
        match self {
            Self::Rate => "rate",
            Self::Cpu => "CPU per request",
        }
    }

    fn of(self, sample: &Sample) -> f64 {
        match self {
            Self::Rate => sample.rate,
            Self::Cpu => sample.cpu_us,
        }
    }

    /// A sort key for `ratio`: larger means worse for holdfast.
    fn badness(self, ratio: f64) -> f64 {
        if self == Self::Rate { -ratio } else { ratio }
    }

    /// The ratios holdfast / peer of a test's rounds. `peer` is the index of its samples.
    fn ratios(self, row: &Row, peer: usize) -> Spread {
        let ratios = row.rounds.iter().map(|round| self.of(&round[0]) / self.of(&round[peer]));
        Spread::of(ratios.collect()).expect("there is at least one round")
    }

    /// The median ratio to the peer that is best in this test. Comparing with the best peer of each round
    /// would favour the peers, because together they have more tries.
    pub fn to_better(self, row: &Row) -> f64 {
        let medians = (1..row.rounds[0].len()).map(|peer| self.ratios(row, peer).median);
        medians.max_by(|a, b| self.badness(*a).total_cmp(&self.badness(*b))).expect("there is a peer")
    }

    /// The median of these tests' ratios, and the worst test.
    fn summary(self, rows: &[Row], ratio: impl Fn(&Row) -> f64) -> String {
        let worst = rows.iter().max_by(|a, b| self.badness(ratio(a)).total_cmp(&self.badness(ratio(b))));
        let worst = worst.expect("there is a test");
        let middle = median(rows.iter().map(&ratio));
        format!("**{middle:.2}**, worst {} {:.2}", worst.test.to_uppercase(), ratio(worst))
    }
}

/// The conditions of a run without sections.
pub fn conditions(options: &Options, cores: &Cores) -> String {
    let mode = if options.cluster { "cluster nodes that own all slots" } else { "standalone" };
    format!(
        "* machine: {}; {}\n* {}\n* all servers: {mode}, `--io-threads 1 {}`, no automatic checkpoints or rewrites\n\
         * redis-benchmark: `{}`; four times as many requests in a pipeline, and fewer for LRANGE and MSET\n",
        machine::describe(),
        cores.describe(),
        programs::versions(),
        servers::OPTIONS.join(" ").replace("--save ", "--save \"\""),
        options.load_options(0).join(" ").replace("-P 0", "-P …"),
    )
}

/// The report of one pipeline depth in a run without sections.
pub fn markdown(rows: &[Row]) -> String {
    let findings = findings(rows);
    let goals = if findings.rows.is_empty() { String::new() } else { findings::table(&findings.rows) };
    format!("\n### P={}\n\n{}{goals}", rows[0].pipeline, findings.details)
}

/// The tables and the goals of the tests of one pipeline depth.
pub fn findings(rows: &[Row]) -> Findings {
    let mut findings = Findings { rows: goals(rows), ..Findings::default() };
    findings.paragraph(&format!(
        "Ratios are holdfast / peer, medians of {} rounds with (smallest..largest): of the rate (higher is better) and of the server's CPU \
         time per request (lower is better). The better peer is chosen for each test and figure. The last three columns have holdfast \
         first, then the peers. Where the load is busy nearly all the time, the rate is redis-benchmark's limit and not the server's.",
        rows[0].rounds.len()
    ));
    let peers = &Kind::all()[1..];
    let (mut heads, mut summary) = (vec!["test".to_owned(), "P".to_owned()], Vec::new());
    for figure in [Figure::Rate, Figure::Cpu] {
        heads.extend(peers.iter().map(|peer| format!("{}: {}", figure.name(), peer.name())));
        heads.push("the better".to_owned());
        let to_peer = |peer: &Kind| figure.summary(rows, |row| figure.ratios(row, peer.index()).median);
        summary.extend(peers.iter().map(to_peer));
        summary.push(figure.summary(rows, |row| figure.to_better(row)));
    }
    heads.extend(["requests/s", "CPU µs", "load busy, %"].map(str::to_owned));
    let last = [vec!["median of the tests".to_owned(), rows[0].pipeline.to_string()], summary].concat();
    let heads: Vec<&str> = heads.iter().map(String::as_str).collect();
    findings.table(&heads, rows.iter().map(line).chain([last]));
    findings
}

/// The goals for the CPU time, relative to the better peer.
fn goals(rows: &[Row]) -> Vec<Finding> {
    let ratios: Vec<f64> = rows.iter().map(|row| Figure::Cpu.to_better(row)).collect();
    let work = format!("P={}, {} standard tests, beside the better peer", rows[0].pipeline, rows.len());
    let of_median = |bound| {
        Finding::from_ratio(&work, "median CPU per request", ratios.clone(), Bound::AtMost(bound), "")
    };
    match rows[0].pipeline {
        1 => vec![of_median(0.8)],
        16 => vec![of_median(0.55), judge_each(&work, Figure::Cpu, rows, Bound::AtMost(0.75))],
        _ => Vec::new(),
    }
}

/// Compares each test's ratio to the better peer with `bound`. The goal is met when every test satisfies the
/// bound; the result names the tests that do not.
fn judge_each(work: &str, figure: Figure, rows: &[Row], bound: Bound) -> Finding {
    let ratios: Vec<(&str, f64)> =
        rows.iter().map(|row| (row.test.as_str(), figure.to_better(row))).collect();
    let missed = ratios.iter().filter(|(_, ratio)| !bound.holds(*ratio));
    let missed: Vec<String> =
        missed.map(|(test, ratio)| format!("{} {ratio:.2}", test.to_uppercase())).collect();
    let (of, count) = (figure.name(), ratios.len());
    let mut measured = format!("{of}: {} of {count} tests reach it", count - missed.len());
    if !missed.is_empty() {
        measured.push_str(", not: ");
        measured.push_str(&missed.join(", "));
    }
    let goal = format!("{of} {} in each", bound.text("×"));
    Finding { work: work.to_owned(), measured, goal, verdict: Verdict::of(missed.is_empty()) }
}

fn line(row: &Row) -> Vec<String> {
    let servers = row.rounds[0].len();
    let mut cells = vec![row.test.to_uppercase(), row.pipeline.to_string()];
    for figure in [Figure::Rate, Figure::Cpu] {
        cells.extend((1..servers).map(|peer| figure.ratios(row, peer).to_string()));
        cells.push(format!("**{:.2}**", figure.to_better(row)));
    }
    let of_each = |value: fn(&Sample) -> f64, decimals: usize| {
        let own = |server: usize| median(row.rounds.iter().map(|round| value(&round[server])));
        (0..servers).map(|server| format!("{:.decimals$}", own(server))).collect::<Vec<_>>().join(", ")
    };
    cells.push(of_each(|sample| sample.rate, 0));
    cells.push(of_each(|sample| sample.cpu_us, 2));
    cells.push(of_each(|sample| 100.0 * sample.load_busy, 0));
    cells
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each round has the rate and the CPU time of each server.
    fn row(test: &str, rounds: &[&[[f64; 2]]]) -> Row {
        let sample = |&[rate, cpu_us]: &[f64; 2]| Sample { rate, cpu_us, load_busy: 0.5 };
        let rounds = rounds.iter().map(|round| round.iter().map(sample).collect()).collect();
        Row { test: test.to_owned(), pipeline: 16, rounds }
    }

    #[test]
    fn a_row_shows_medians_of_paired_ratios_not_ratios_of_medians() {
        let rounds: [&[[f64; 2]]; 3] =
            [&[[100.0, 1.0], [100.0, 2.0]], &[[400.0, 3.0], [100.0, 2.0]], &[[300.0, 2.0], [200.0, 2.0]]];
        assert_eq!(
            line(&row("set", &rounds)).join(" | "),
            "SET | 16 | **1.50** (1.00..4.00) | **1.50** | **1.00** (0.50..1.50) | **1.00** | 300, 100 | 2.00, 2.00 | 50, 50"
        );
    }

    #[test]
    fn goals_are_judged_beside_the_peer_that_is_better_in_each_test() {
        let rows = [
            row("set", &[&[[200.0, 1.0], [100.0, 2.0], [160.0, 4.0]]]),
            row("get", &[&[[100.0, 1.0], [200.0, 4.0], [100.0, 1.25]]]),
            row("incr", &[&[[100.0, 1.0], [100.0, 4.0], [100.0, 4.0]]]),
        ];
        let summary = |figure: Figure| figure.summary(&rows, |row| figure.to_better(row));
        assert_eq!(summary(Figure::Rate), "**1.00**, worst GET 0.50");
        assert_eq!(summary(Figure::Cpu), "**0.50**, worst GET 0.80");
        let verdicts: Vec<Verdict> = goals(&rows).iter().map(|goal| goal.verdict).collect();
        assert_eq!(verdicts, [Verdict::Met, Verdict::Missed]);
    }
}
