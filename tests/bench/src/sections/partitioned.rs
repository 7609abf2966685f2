//! Section about partitioned sorted sets: one of 20 M members over three masters, beside an ordinary one in
//! one peer; and how the write rate grows with the number of masters.

use anyhow::Result;

use super::context::{CLIENTS, SectionContext};
use super::leaderboard::{Leaderboard, Measured};
use super::masters;
use crate::findings::{Bound, Finding, Findings, Verdict};
use crate::load_generator::{self, Class, Pace, Request, Until};
use crate::machine::CoreChoice;
use crate::statistics::short;

/// Masters of the large set.
const MASTERS: usize = 3;

/// Measures writes, reads and memory of a large set, and writes with one to six masters.
///
/// # Errors
/// When a server fails.
pub fn sorted_sets(context: &SectionContext<'_>) -> Result<Findings> {
    // The masters and the load share two cores; the scheduler distributes them.
    context.cores.pin_this_process(CoreChoice::BothCores)?;
    let result = measure(context);
    context.cores.pin_this_process(CoreChoice::LoadCore)?;
    result
}

fn measure(context: &SectionContext<'_>) -> Result<Findings> {
    let mut findings = Findings::default();
    if context.options.all {
        findings.paragraph(
            "`--section partitioned` also compares a set of 20 M members over three masters with one in the peer. That takes too long for `--all`.",
        );
    } else {
        measure_large_set(context, &mut findings)?;
    }
    masters::measure_writes(context, &mut findings)?;
    Ok(findings)
}

/// Fills a partitioned and an ordinary set, and measures writes, reads and memory.
fn measure_large_set(context: &SectionContext<'_>, findings: &mut Findings) -> Result<()> {
    let count = context.count(20_000_000);
    let boards = [Leaderboard::partitioned(context, MASTERS)?, Leaderboard::ordinary(context)?];
    let empty = boards.iter().map(Leaderboard::memory_kib).collect::<Result<Vec<_>>>()?;
    for leaderboard in &boards {
        context.announce(&format!("{count} members for {}", leaderboard.name()));
        leaderboard.fill(count)?;
    }
    let middle = (count / 2).to_string();
    let end = (count / 2 + 9).to_string();
    let works: [(&str, &[&str]); 6] = [
        ("ZADD of a new score", &["ZADD", "board", "#########", "member:#########"]),
        ("ZINCRBY", &["ZINCRBY", "board", "1", "member:#########"]),
        ("ZSCORE", &["ZSCORE", "board", "member:#########"]),
        ("ZREVRANK", &["ZREVRANK", "board", "member:#########"]),
        ("the first 100", &["ZREVRANGE", "board", "0", "99", "WITHSCORES"]),
        ("10 in the middle", &["ZRANGE", "board", &middle, &end]),
    ];
    let mut lines = Vec::new();
    for (work, args) in works {
        context.announce(work);
        let [partitioned, ordinary] = &boards;
        let pair = [load(context, partitioned, args, count)?, load(context, ordinary, args, count)?];
        findings.rows.push(Finding::reported(
            &format!("{work}, a sorted set of {count} members over {MASTERS} masters"),
            format!(
                "{:.0} requests/s, {:.0} µs of CPU each; one peer {:.0}, {:.0} µs",
                pair[0].rate,
                pair[0].cpu_us_of_all(),
                pair[1].rate,
                pair[1].cpu_us_of_all()
            ),
        ));
        for (leaderboard, measured) in boards.iter().zip(&pair) {
            lines.push(vec![
                work.to_owned(),
                leaderboard.name().to_owned(),
                format!("{:.0}", measured.rate),
                short(measured.p50_us),
                short(measured.p99_us),
                short(measured.cpu_us_of_all()),
            ]);
        }
    }
    let mut memory = Vec::new();
    for (leaderboard, empty) in boards.iter().zip(empty) {
        let grown =
            leaderboard.memory_kib()?.into_iter().zip(empty).map(|(now, before)| now.saturating_sub(before));
        memory.push(grown.map(|kib| kib as f64 * 1024.0 / count as f64).collect::<Vec<f64>>());
    }
    let largest =
        memory[0].iter().copied().fold(0.0, f64::max) * MASTERS as f64 / memory[0].iter().sum::<f64>();
    let bound = Bound::AtMost(1.05);
    findings.rows.push(Finding {
        work: "memory of a partitioned sorted set".to_owned(),
        measured: format!(
            "the fullest master has **{largest:.3}**× its share; {:.0} bytes for each member on all masters together, the peer {:.0}",
            memory[0].iter().sum::<f64>(),
            memory[1][0]
        ),
        goal: format!("fullest master {}", bound.text("× its share")),
        verdict: Verdict::of(bound.holds(largest)),
    });
    findings.paragraph(&format!(
        "{CLIENTS} clients, one request at a time, closed loop. Those of the partitioned set are spread over its three masters, and each uses \
         the set's name on its master. Masters, the peer and load share all cores, so the CPU time for each request says more than the \
         rate: on machines of their own the masters would work side by side."
    ));
    findings.table(&["", "", "requests/s", "p50 µs", "p99 µs", "CPU µs for each"], lines);
    Ok(())
}

/// Sends requests through all coordinators at once. The word `leaderboard` stands for the set's name.
fn load(
    context: &SectionContext<'_>,
    leaderboard: &Leaderboard,
    args: &[&str],
    count: u64,
) -> Result<Measured> {
    let clients = CLIENTS / leaderboard.coordinators.len();
    leaderboard.load(|number, coordinator| {
        let template = coordinator.template(args);
        // Each coordinator needs a random sequence of its own, as in `masters.rs`.
        let mut rng = fastrand::Rng::with_seed(number as u64 + 1);
        let next = Box::new(|out: &mut Vec<u8>| {
            template.write(out, rng.u64(..count));
            Request::of(0)
        });
        let mut classes = [Class { clients, pipeline: 1, pace: Pace::Closed, next }];
        load_generator::run(coordinator.server.port, 1, &mut classes, Until::Elapsed(context.seconds(5.0)))
    })
}
