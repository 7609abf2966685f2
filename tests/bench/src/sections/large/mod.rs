//! Section about a key as large as the memory, and about millions of keys, beside the first peer with a
//! replica and `appendonly`. `--rows` chooses among its rows. Modules in layer order, lowest first.

/// What all rows do with the servers.
mod steps;
/// Rows about one large key.
mod one_key;
/// Rows about 20 million keys.
mod many_keys;

use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, Result, ensure};

use super::context::SectionContext;
use crate::findings::{Bound, Finding, Findings};
use crate::machine::CoreChoice;
use crate::programs::Kind;

type Measure = fn(&SectionContext<'_>, &mut Findings) -> Result<()>;

/// The names for `--rows`, in the order of the report.
const ROWS: &[(&str, Measure)] = &[
    ("removal", one_key::removal),
    ("list", one_key::long_list),
    ("keys", many_keys::rows),
    ("instructions", instructions),
];

/// Measures the rows of `--rows`, or all. All servers and the load share both cores.
///
/// # Errors
/// When `--rows` has an unknown name, a program is not installed, or a server fails.
pub fn rows(context: &SectionContext<'_>) -> Result<Findings> {
    let mut findings = Findings::default();
    for (name, measure) in context.chosen_rows(ROWS)? {
        context.announce(&format!("row {name}"));
        let known = findings.rows.len();
        context.on_cores(CoreChoice::BothCores, || measure(context, &mut findings))?;
        findings.rows[known..]
            .iter()
            .for_each(|row| context.announce(&format!("{}: {}", row.work, row.measured)));
    }
    Ok(findings)
}

/// The instructions of three commands, beside those of `--baseline`.
pub(super) fn instructions(context: &SectionContext<'_>, findings: &mut Findings) -> Result<()> {
    let Some(baseline) = &context.options.baseline else {
        findings.paragraph("Instructions are counted only with `--baseline`.");
        return Ok(());
    };
    let (new, old) =
        (count_instructions(Path::new(&Kind::Holdfast.program().program))?, count_instructions(baseline)?);
    for ((name, new), old) in ["SET", "GET", "HSET"].into_iter().zip(new).zip(old) {
        let (work, figures) =
            (format!("a pipelined {name}, beside `--baseline`"), format!("{new} and {old}"));
        findings.rows.push(Finding::from_ratio(
            &work,
            "instructions",
            vec![new / old],
            Bound::AtMost(1.01),
            &figures,
        ));
    }
    Ok(())
}

/// The instructions of a SET, a GET and an HSET.
fn count_instructions(program: &Path) -> Result<Vec<f64>> {
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/../../.ci/request-cost");
    let output = Command::new(script).arg(program).output().context(script)?;
    let text = String::from_utf8_lossy(&output.stdout);
    let counts: Vec<f64> = text.lines().filter_map(|line| line.split(' ').nth(1)?.parse().ok()).collect();
    ensure!(counts.len() == 3, "{script}: {text}{}", String::from_utf8_lossy(&output.stderr));
    Ok(counts)
}
