//! Section about 1, 2, 4 and 8 io-threads, beside Valkey's. On a machine with few cores more threads cannot
//! be faster, but they should not cost more.

use anyhow::Result;
use holdfast_harness::peers::Family;

use super::context::{CLIENTS, SectionContext, get_request, random, set_request};
use crate::findings::{Bound, Finding, Findings};
use crate::load_generator::{self, Pace, Template, Until};
use crate::machine::{CoreChoice, context_switches, cpu_seconds};
use crate::programs::Kind;
use crate::servers::{Launch, Server};
use crate::statistics::{median, short};

const THREADS: [u32; 4] = [1, 2, 4, 8];

/// The result of one run. CPU time and context switches are the server's, for each request.
struct Cost {
    rate: f64,
    cpu_us: f64,
    switches: f64,
}

/// Measures holdfast, and Valkey or, without it, the first peer. Servers and load share all cores.
///
/// # Errors
/// When a server fails.
pub fn one_to_eight(context: &SectionContext<'_>) -> Result<Findings> {
    context.on_cores(CoreChoice::AllCores, || measure_all(context))
}

fn measure_all(context: &SectionContext<'_>) -> Result<Findings> {
    let valkey = Kind::all().into_iter().find(|kind| kind.program().family == Family::Valkey);
    let keys = context.count(100_000);
    let mut servers = Vec::new();
    for kind in [Kind::Holdfast, valkey.unwrap_or(Kind::FIRST_PEER)] {
        for workers in THREADS {
            let launch = Launch::of(kind).without_rewrites().at(CoreChoice::AllCores);
            let server = context.start(&Launch { workers, cluster: false, ..launch })?;
            context.fill(&server, &set_request(), keys)?;
            servers.push(server);
        }
    }
    let (mut findings, mut lines) = (Findings::default(), Vec::new());
    let loads = [("SET", set_request(), 1), ("GET", get_request(), 1), ("SET", set_request(), 16)];
    for (command, template, pipeline) in loads {
        let work = format!("{command}, P={pipeline}");
        let costs =
            context.in_turn(&servers, |server| measure(context, server, &template, pipeline, keys))?;
        for ((server, own), threads) in servers.iter().zip(&costs).zip(THREADS.iter().cycle()) {
            let figure = |figure: fn(&Cost) -> f64| median(own.iter().map(figure));
            let line = vec![
                work.clone(),
                server.kind.name().to_owned(),
                threads.to_string(),
                short(figure(|cost| cost.rate)),
                short(figure(|cost| cost.cpu_us)),
                format!("{:.3}", figure(|cost| cost.switches)),
            ];
            context.announce(&line.join(" | "));
            lines.push(line);
        }
        let with_most = costs[0].iter().zip(&costs[THREADS.len() - 1]);
        let ratios = with_most.map(|(one, eight)| eight.cpu_us / one.cpu_us).collect();
        let work = format!("{work}: holdfast with eight io-threads against one");
        findings.rows.push(Finding::from_ratio(&work, "CPU per request", ratios, Bound::AtMost(1.1), ""));
    }
    findings.paragraph(&format!(
        "Standalone servers with {keys} keys, {CLIENTS} clients of our own generator; servers and load share all cores. CPU time and context \
         switches (voluntary or not) are those of all threads of the server, for each request. Medians of the rounds."
    ));
    findings.table(&["work", "server", "io-threads", "requests/s", "CPU µs", "context switches"], lines);
    Ok(findings)
}

fn measure(
    context: &SectionContext<'_>,
    server: &Server,
    template: &Template,
    pipeline: usize,
    keys: u64,
) -> Result<Cost> {
    let (cpu_before, switches_before) = (cpu_seconds(server.pid())?, context_switches(server.pid())?);
    let mut classes = [random(CLIENTS, pipeline, Pace::Closed, 0, template, keys)];
    let outcome = load_generator::run(server.port, 1, &mut classes, Until::Elapsed(context.seconds(1.0)))?;
    let requests = outcome.answered() as f64;
    Ok(Cost {
        rate: outcome.rate_of_all(),
        cpu_us: (cpu_seconds(server.pid())? - cpu_before) * 1e6 / requests,
        switches: context_switches(server.pid())?.saturating_sub(switches_before) as f64 / requests,
    })
}
