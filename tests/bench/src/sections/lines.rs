//! A table whose lines have a workload, and a cell for each server.

use anyhow::Result;

use super::context::SectionContext;
use crate::findings::{Bound, Finding, Findings};
use crate::programs::Kind;
use crate::statistics::{Spread, short};

/// Measures one or several lines, and adds them to the table.
pub type Measure = fn(&SectionContext<'_>, &mut Table) -> Result<()>;

/// Measures the `rows` that `--rows` names, or all. When one fails, the table says so and the next one runs.
///
/// # Errors
/// When `--rows` has an unknown name.
pub fn measure_rows(context: &SectionContext<'_>, rows: &[(&'static str, Measure)]) -> Result<Findings> {
    let (rows, mut table) = (context.chosen_rows(rows)?, Table::new());
    for (name, measure) in rows {
        context.announce(&format!("row {name}"));
        if let Err(error) = measure(context, &mut table) {
            table.add_failure(name, &error);
        }
    }
    Ok(table.into_findings())
}

/// The lines so far, and the goals that they meet or miss.
pub struct Table {
    lines: Vec<Vec<String>>,
    goals: Vec<Finding>,
}

impl Table {
    /// A table without lines. Its head is printed now.
    fn new() -> Self {
        eprintln!("| {} |", heads().join(" | "));
        Self { lines: Vec::new(), goals: Vec::new() }
    }

    /// Adds a line, and prints it. The cells are in the order of [`Kind::all`].
    pub fn add(&mut self, work: &str, cells: impl IntoIterator<Item = String>) {
        let line: Vec<String> = std::iter::once(work.to_owned()).chain(cells).collect();
        eprintln!("| {} |", line.join(" | "));
        self.lines.push(line);
    }

    /// Adds a line for a row that could not be measured.
    fn add_failure(&mut self, row: &str, error: &anyhow::Error) {
        let reason = format!("{error:#}").replace(['\n', '|'], " ");
        self.add(row, [format!("**not measured**: {reason}")]);
    }

    /// Judges holdfast's measurement, which is the first, by its ratio to the lowest of the peers'
    /// measurements.
    pub fn judge(&mut self, work: &str, of: &str, figures: &[f64], at_most: f64) {
        let better = figures[1..].iter().copied().fold(f64::INFINITY, f64::min);
        let (work, ratio) = (format!("{work}, beside the better peer"), figures[0] / better);
        self.goals.push(Finding::from_ratio(&work, of, vec![ratio], Bound::AtMost(at_most), ""));
    }

    /// The table and its goals.
    fn into_findings(self) -> Findings {
        let mut findings = Findings { rows: self.goals, ..Findings::default() };
        findings.table(&heads(), self.lines);
        findings
    }
}

fn heads() -> Vec<&'static str> {
    std::iter::once("workload").chain(Kind::all().into_iter().map(Kind::name)).collect()
}

/// The median of the rounds with its unit, and their range if there are several.
pub fn cell(rounds: impl IntoIterator<Item = f64>, unit: &str) -> String {
    let rounds: Vec<f64> = rounds.into_iter().collect();
    match (rounds.len(), Spread::of(rounds)) {
        (_, None) => "–".to_owned(),
        (1, Some(spread)) => format!("{}{unit}", short(spread.median)),
        (_, Some(Spread { smallest, median, largest })) => {
            format!("{}{unit} ({}..{})", short(median), short(smallest), short(largest))
        }
    }
}
