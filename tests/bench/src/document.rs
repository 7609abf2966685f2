//! The report of all sections, as Markdown. It goes to standard output, and with its plots into a folder.
//! docs/reference/performance.md quotes one such report.

use std::fmt::Write as _;
use std::path::Path;

use anyhow::{Context as _, Result};

use crate::findings::{self, Finding, Findings, Verdict};
use crate::machine::{self, Cores};
use crate::options::Options;
use crate::programs::Kind;
use crate::sections::Section;
use crate::servers;

/// File name of the report; [`PLOTS`] is the directory of its plots.
const DOCUMENT: &str = "report.md";
const PLOTS: &str = "performance";

/// A section that was run.
pub struct Chapter {
    /// The section.
    pub section: &'static Section,
    /// Its findings, or why it failed.
    pub result: Result<Findings>,
}

/// The report, in Markdown.
pub fn markdown(options: &Options, cores: &Cores, versions: &str, chapters: &[Chapter]) -> String {
    let mut rows: Vec<Finding> = Vec::new();
    for chapter in chapters {
        match &chapter.result {
            Ok(findings) => rows.extend(findings.rows.iter().cloned()),
            Err(error) => rows.push(Finding {
                work: chapter.section.title.to_owned(),
                measured: format!("**not measured**: {}", one_line(&format!("{error:#}"))),
                goal: String::new(),
                verdict: Verdict::Missed,
            }),
        }
    }
    let count = |verdict| rows.iter().filter(|row| row.verdict == verdict).count();
    let mut text = format!(
        "{} rows: {} met, {} missed, {} reported without a goal.\n\n",
        rows.len(),
        count(Verdict::Met),
        count(Verdict::Missed),
        count(Verdict::Reported)
    );
    text.push_str(&conditions(options, cores, versions));
    text.push('\n');
    text.push_str(&findings::table(&rows));
    for chapter in chapters {
        write!(text, "\n### {}\n\n", chapter.section.title).expect("writing to a String cannot fail");
        match &chapter.result {
            Ok(findings) => {
                text.push_str(&findings.details);
                for plot in &findings.plots {
                    writeln!(text, "![{}]({PLOTS}/{})", plot.caption, plot.file)
                        .expect("writing to a String cannot fail");
                }
            }
            Err(error) => writeln!(text, "Not measured:\n\n```\n{error:#}\n```")
                .expect("writing to a String cannot fail"),
        }
    }
    format!("{}\n", text.trim_end())
}

fn one_line(text: &str) -> String {
    text.lines().next().unwrap_or_default().replace('|', "/")
}

/// The conditions of the measurement: machine, versions and options.
fn conditions(options: &Options, cores: &Cores, versions: &str) -> String {
    let scale = if options.scale == 1.0 {
        String::new()
    } else {
        format!("\n* **scaled by {}: shorter and smaller than the goals say**", options.scale)
    };
    format!(
        "* {}; {}\n* {versions}\n* where a section has one peer, it is {}\n* all servers, unless a section says something else: cluster nodes that own all slots, \
         `{}`; `--io-threads 1`; 50 clients, values of 100 bytes, 1 M keys; \
         automatic checkpoints and rewrites only where they are part of what is measured (memory, restart, bytes on disk)\n* medians of the ratios holdfast / \
         peer of {} rounds (smallest..largest), server by server in turn{scale}\n",
        machine::describe(),
        cores.describe(),
        Kind::FIRST_PEER.name(),
        servers::OPTIONS.join(" ").replace("--save ", "--save \"\""),
        options.rounds,
    )
}

/// Writes the report and its plots into this directory.
///
/// # Errors
/// When a file cannot be written.
pub fn write(directory: &Path, report: &str, chapters: &[Chapter]) -> Result<()> {
    let plots = directory.join(PLOTS);
    std::fs::create_dir_all(&plots).with_context(|| format!("cannot make {}", plots.display()))?;
    for plot in chapters
        .iter()
        .filter_map(|chapter| chapter.result.as_ref().ok())
        .flat_map(|findings| &findings.plots)
    {
        let path = plots.join(&plot.file);
        std::fs::write(&path, &plot.svg).with_context(|| format!("cannot write {}", path.display()))?;
    }
    let path = directory.join(DOCUMENT);
    std::fs::write(&path, report).with_context(|| format!("cannot write {}", path.display()))
}
