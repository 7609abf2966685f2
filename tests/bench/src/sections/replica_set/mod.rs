//! Section about a replica set, beside a cluster node, and beside the first peer with HAProxy or Sentinel.
//! `--rows` chooses among its rows. Modules in layer order, lowest first.

/// The servers that are compared.
pub(super) mod setups;
/// Rows about processor time, latency, memory and jobs.
mod costs;
/// Rows about keys without hash tags, large values and recorded programs.
mod shapes;
/// Rows about a master that fails or hands over.
mod failures;
/// Rows about a member that stutters or stops.
mod sick_members;

use anyhow::Result;

use super::context::SectionContext;
use crate::findings::Findings;
use crate::machine::CoreChoice;

/// A function that measures some rows, and adds them to the findings.
type Measure = fn(&SectionContext<'_>, &mut Findings) -> Result<()>;

/// The names for `--rows`, in the order of the report.
const ROWS: &[(&str, Measure)] = &[
    ("loss", failures::loss),
    ("failover", failures::killed_master),
    ("handover", failures::handover),
    ("sick-replica", sick_members::sick_replica),
    ("sick-master", sick_members::sick_master),
    ("price", costs::price_of_safety),
    ("requests", costs::requests),
    ("jobs", costs::jobs),
    ("shapes", shapes::shapes),
    ("idle", costs::idle_connections),
];

/// Measures the rows of `--rows`, or all. All servers and the load share both cores.
///
/// # Errors
/// When `--rows` has an unknown name, a program is not installed, or a server fails.
pub fn rows(context: &SectionContext<'_>) -> Result<Findings> {
    let mut findings = Findings::default();
    for (name, measure) in context.chosen_rows(ROWS)? {
        context.announce(&format!("row {name}"));
        context.on_cores(CoreChoice::BothCores, || measure(context, &mut findings))?;
    }
    Ok(findings)
}
