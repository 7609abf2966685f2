//! Section that measures the table on README's front page, with a column for each server. Each line names its
//! workload, and is printed when it is measured. `--rows` chooses among them. Modules in layer order, lowest
//! first.

/// The lines of the table.
mod lines;
/// Rows about masters that fail.
mod failures;
/// Rows about speed and memory.
mod costs;

use anyhow::Result;

use super::context::SectionContext;
use crate::findings::Findings;
use lines::Table;

/// Measures one or several lines, and adds them to the table.
type Measure = fn(&SectionContext<'_>, &mut Table) -> Result<()>;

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

/// Measures the rows of `--rows`, or all. When one fails, the table says so and the next one runs.
///
/// # Errors
/// When `--rows` has an unknown name.
pub fn table(context: &SectionContext<'_>) -> Result<Findings> {
    let (rows, mut table) = (context.chosen_rows(ROWS)?, Table::new());
    for (name, measure) in rows {
        context.announce(&format!("row {name}"));
        if let Err(error) = measure(context, &mut table) {
            table.add_failure(name, &error);
        }
    }
    let mut findings = table.into_findings();
    findings.paragraph(
        "Each server has its defaults, apart from `appendonly yes`, `save \"\"`, `repl-diskless-sync-delay 0` and what its line names. Figures \
         with a range are medians (smallest..largest) of the rounds; the others were measured once. Clusters share both cores with their \
         clients. In the lines about failures, the clusters of all servers run at the same time.",
    );
    Ok(findings)
}
