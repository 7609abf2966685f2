//! Sections that run redis-benchmark's tests, with one command per batch and with sixteen.

use anyhow::Result;

use super::context::{SectionContext, set_request};
use crate::findings::Findings;
use crate::measure;
use crate::options::Options;
use crate::plots::{self, Series};
use crate::report::{self, Figure};
use crate::servers::Launch;

/// Runs all tests with one command per batch.
///
/// # Errors
/// When a server or redis-benchmark fails.
pub fn single(context: &SectionContext<'_>) -> Result<Findings> {
    measure_all(context, 1)
}

/// Runs all tests with sixteen commands per batch.
///
/// # Errors
/// When a server or redis-benchmark fails.
pub fn pipelined(context: &SectionContext<'_>) -> Result<Findings> {
    measure_all(context, 16)
}

fn measure_all(context: &SectionContext<'_>, pipeline: u32) -> Result<Findings> {
    let servers = context.start_all(|kind| Launch::of(kind).without_rewrites())?;
    let (requests, keys) = (context.count(100_000), context.keys());
    let options = Options { requests, keys, cluster: true, ..context.options.clone() };
    let rows = measure::in_turn(&servers, pipeline, &options, context.cores, |round| {
        context.announce(&format!("P={pipeline}, round {} of {}", round + 1, context.rounds()));
        for server in &servers {
            server.empty()?;
            context.fill(server, &set_request(), keys)?;
            server.rewrite()?;
        }
        Ok(())
    })?;
    let mut findings = report::findings(&rows);
    let labels: Vec<String> = rows.iter().map(|row| row.test.to_uppercase()).collect();
    for (figure, file, better) in [(Figure::Rate, "rate", "higher"), (Figure::Cpu, "cpu", "lower")] {
        let title =
            format!("P={pipeline}: {}, holdfast / the better peer ({better} is better)", figure.name());
        let bars = Series::bars(figure.name(), rows.iter().map(|row| figure.to_better(row)));
        let svg = plots::bars(&title, "ratio", &labels, &[bars], &[1.0])?;
        findings.plot(&format!("p{pipeline}-{file}.svg"), &title, svg);
    }
    Ok(findings)
}
