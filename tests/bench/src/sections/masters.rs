//! Part of a section: how the write rate of a partitioned sorted set grows with the number of masters. All
//! masters share the cores of one machine, so the rate itself cannot grow here. The CPU time of each master
//! is measured, and the rate of masters with cores of their own is calculated from it.

use std::time::Duration;

use anyhow::Result;

use super::context::SectionContext;
use super::leaderboard::{Leaderboard, Measured};
use crate::findings::{Finding, Findings};
use crate::load_generator::{self, Class, Pace, Request, Until};
use crate::plots::{self, Series};
use crate::programs::Kind;
use crate::statistics::short;

/// The numbers of masters to measure. Each number divides the set's 60 parts evenly.
const MASTERS: [usize; 5] = [1, 2, 3, 4, 6];
/// Clients of each master. Masters that share a core take turns, and each turn begins with cold caches. The
/// fewer clients there are, the fewer requests share that cost, which masters with cores of their own do not
/// have.
const CLIENTS: usize = 200;
/// How long each load lasts, whatever the scale. The kernel counts CPU time in steps of 10 ms. In a much
/// shorter time, six masters that share two cores would each use only a few such steps.
const LENGTH: Duration = Duration::from_secs(3);

/// Measures ZADD and ZINCRBY with each number of masters, and on an ordinary set in one peer.
///
/// # Errors
/// When a server fails.
pub fn measure_writes(context: &SectionContext<'_>, findings: &mut Findings) -> Result<()> {
    let count = context.count(1_000_000);
    context.announce(&format!("writes to {count} members in one {}", Kind::FIRST_PEER.name()));
    let ordinary = write(&Leaderboard::ordinary(context)?, count)?;
    let with_masters = |masters: usize| {
        context.announce(&format!("writes to {count} members, masters: {masters}"));
        write(&Leaderboard::partitioned(context, masters)?, count)
    };
    let partitioned = MASTERS.into_iter().map(with_masters).collect::<Result<Vec<Measured>>>()?;

    let rates: Vec<f64> = partitioned.iter().map(rate_with_own_cores).collect();
    let ordinary_rate = rate_with_own_cores(&ordinary);
    let of_masters: Vec<String> =
        MASTERS.iter().zip(&rates).map(|(masters, rate)| format!("{masters}: {}", short(*rate))).collect();
    findings.rows.push(Finding::reported(
        &format!("ZADD and ZINCRBY, a partitioned sorted set of {count} members, by number of masters"),
        format!(
            "requests/s, calculated for one core on each master: {}; one peer {}",
            of_masters.join(", "),
            short(ordinary_rate)
        ),
    ));
    findings.paragraph(&format!(
        "**The write rate by number of masters.** ZADD and ZINCRBY in equal shares, on a set of {count} members. {CLIENTS} clients for each \
         master, one request at a time, closed loop. The masters have no replicas."
    ));
    findings.paragraph(
        "Measured: the rate on this machine, where masters and load share all cores, and the CPU time that each master uses for one request of the \
         whole load. Calculated: the rate that one core on each master allows. The busiest master limits the cluster, so this is a second divided \
         by the busiest master's CPU time for one request. A network between the machines is not part of it.",
    );
    let line = |name: String, measured: &Measured| {
        vec![
            name,
            short(measured.rate),
            short(measured.cpu_us_of_all()),
            short(measured.cpu_us_of_busiest()),
            short(rate_with_own_cores(measured)),
        ]
    };
    let mut lines: Vec<Vec<String>> = MASTERS
        .iter()
        .zip(&partitioned)
        .map(|(masters, measured)| line(masters.to_string(), measured))
        .collect();
    lines.push(line("one peer, ordinary set".to_owned(), &ordinary));
    findings.table(
        &[
            "masters",
            "measured: requests/s, all on this machine",
            "CPU µs for each request, all masters",
            "busiest master",
            "calculated: requests/s, one core on each master",
        ],
        lines,
    );

    let labels = MASTERS.map(|masters| format!("{masters} master{}", if masters == 1 { "" } else { "s" }));
    let thousands = Series::bars("calculated", rates.iter().map(|rate| rate / 1e3));
    let title = "Writes to one sorted set, calculated for one core on each master (dashed: one peer)";
    let svg = plots::bars(title, "1,000 requests/s", &labels, &[thousands], &[ordinary_rate / 1e3])?;
    findings.plot("partitioned-masters.svg", title, svg);
    Ok(())
}

/// Fills the set, and writes to its members through all coordinators.
fn write(leaderboard: &Leaderboard, count: u64) -> Result<Measured> {
    leaderboard.fill(count)?;
    leaderboard.load(|number, coordinator| {
        let templates = [
            coordinator.template(&["ZADD", "board", "#########", "member:#########"]),
            coordinator.template(&["ZINCRBY", "board", "1", "member:#########"]),
        ];
        // Each coordinator needs a random sequence of its own. With the same one, most ZADDs would find the
        // score that another coordinator has just set, and would change nothing.
        let mut rng = fastrand::Rng::with_seed(number as u64 + 1);
        let next = Box::new(|out: &mut Vec<u8>| {
            templates[rng.usize(..templates.len())].write(out, rng.u64(..count));
            Request::of(0)
        });
        let mut classes = [Class { clients: CLIENTS, pipeline: 1, pace: Pace::Closed, next }];
        load_generator::run(coordinator.server.port, 1, &mut classes, Until::Elapsed(LENGTH))
    })
}

/// Requests per second at which the busiest server fills one core.
fn rate_with_own_cores(measured: &Measured) -> f64 {
    1e6 / measured.cpu_us_of_busiest()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_busiest_master_limits_the_rate() {
        let measured = Measured { rate: 9.0, p50_us: 1.0, p99_us: 1.0, cpu_us: vec![10.0, 20.0, 5.0] };
        assert_eq!(rate_with_own_cores(&measured), 50_000.0);
    }
}
