//! Section about sharded clusters and single nodes, with a column for each server. Each line names its
//! workload, and is printed when it is measured. `--rows` chooses among them. Modules in layer order, lowest
//! first.

/// Rows about masters that fail.
mod failures;
/// Rows about speed and memory.
mod costs;

use anyhow::Result;

use super::context::SectionContext;
use super::lines::{Measure, measure_rows};
use crate::findings::Findings;

/// The names for `--rows`, in the order of the table.
const ROWS: &[(&str, Measure)] = &[
    ("loss", failures::loss_when_cut_off),
    ("loss-kill", failures::loss_when_killed),
    ("failover", failures::killed_master),
    ("failover-hang", failures::hanging_master),
    ("failover-two", failures::two_killed_masters),
    ("writes", costs::replicated_writes),
    ("memory", costs::memory_of_data),
    ("empty", costs::empty_node),
    ("start", costs::start_after_kill),
    ("reshard", costs::slots_with_keys),
    ("reshard-empty", costs::empty_slots),
    ("blpop", costs::blocked_client),
];

/// Measures the rows of `--rows`, or all.
///
/// # Errors
/// When `--rows` has an unknown name.
pub fn table(context: &SectionContext<'_>) -> Result<Findings> {
    let mut findings = measure_rows(context, ROWS)?;
    findings.paragraph(
        "Each server has its defaults, apart from `appendonly yes`, `save \"\"`, `repl-diskless-sync-delay 0` and what its line names. Figures \
         with a range are medians (smallest..largest) of the rounds; the others were measured once. Clusters share both cores with their \
         clients. In the lines about failures, the clusters of all servers run at the same time.",
    );
    Ok(findings)
}
