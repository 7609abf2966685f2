//! `holdfast-bench`: puts the same load on holdfast and its peers, in turn and with the same options, and
//! reports the ratios. The peers are Valkey and the newest Redis, or those of `--peer`.
//!
//! * `cargo run --release -p holdfast-bench --features full -- --all`: measures all sections, in about an
//!   hour, and writes a report with plots. `--section NAME` measures only one.
//! * Without these options: only redis-benchmark's tests, by default all of its default list.
//!
//! All servers run all the time. Each round measures every test on one server after the other; the order
//! changes from round to round. So the measurements of a test are moments apart, and the noise of a busy
//! machine mostly affects all servers alike. Modules in layer order, lowest first.

/// The command line.
mod options;
/// Median, smallest and largest of the ratios.
mod statistics;
/// CPU cores, process times and memory, as Linux reports them.
mod machine;
/// The programs that are measured.
mod programs;
/// The servers as real processes.
mod servers;
/// One test on one server: redis-benchmark's rate, the server's CPU time.
mod measure;
/// The result of a section: rows with a verdict against their goals.
mod findings;
/// The table of redis-benchmark's tests.
mod report;
/// `--moves`: what clients see while slots move.
mod moves;
/// Measures how long a shard is without a master.
mod failover_clock;
/// Our own load generator: closed and open loop.
mod load_generator;
/// Real job queues as load.
mod job_queues;
/// Records what a real program sends, and replays it.
mod recording;
/// Plots as SVG.
mod plots;
/// The sections of `--all`.
mod sections;
/// The report of all sections.
mod document;

use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::{Context as _, Result, ensure};
use clap::Parser as _;
use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};

use crate::document::Chapter;
use crate::machine::{CoreChoice, Cores};
use crate::options::Options;
use crate::programs::Kind;
use crate::sections::context::SectionContext;
use crate::servers::{Launch, Server};

#[global_allocator]
static ALLOCATOR: holdfast_storage::Allocator = holdfast_storage::Allocator;

fn main() -> ExitCode {
    // The measured node runs from this very binary, so that one `cargo run` builds everything that
    // is needed.
    let mut arguments = std::env::args_os().skip(1).peekable();
    if arguments.peek().is_some_and(|first| first == servers::NODE_VERB) {
        return holdfast_server::main(arguments.skip(1).collect());
    }
    if arguments.peek().is_some_and(|first| ["import", "cluster", "--version"].iter().any(|it| first == it)) {
        return holdfast_tools::main();
    }
    match run(&Options::parse()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("holdfast-bench: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn run(options: &Options) -> Result<()> {
    programs::choose(&options.peer)?;
    if options.all || !options.section.is_empty() {
        return run_sections(options);
    }
    if options.moves {
        let directory = tempfile::tempdir().context("cannot make a temporary directory")?;
        return publish(options, &moves::run(options, directory.path())?);
    }
    run_standard_tests(options)
}

/// Runs redis-benchmark's tests, and prints the table of each pipeline depth when it is complete.
fn run_standard_tests(options: &Options) -> Result<()> {
    let cores = Cores::choose();
    let directory = tempfile::tempdir().context("cannot make a temporary directory")?;
    let start = |kind| {
        // A peer rewrites its log in a child process, whose CPU time would not be counted.
        let launch = Launch { cluster: options.cluster, ..Launch::of(kind).without_rewrites() };
        Server::start(&launch, directory.path(), &cores)
    };
    let servers = Kind::all().into_iter().map(start).collect::<Result<Vec<_>>>()?;
    let progress = progress_bar((options.pipeline.len() * usize::from(options.rounds)) as u64);
    let mut text = report::conditions(options, &cores);
    progress.suspend(|| print!("{text}"));
    for &pipeline in &options.pipeline {
        let rows = measure::in_turn(&servers, pipeline, options, &cores, |round| {
            progress.set_message(format!("P={pipeline} round {}", round + 1));
            progress.inc(1);
            servers.iter().try_for_each(Server::empty)
        })?;
        let tables = report::markdown(&rows);
        progress.suspend(|| print!("{tables}"));
        text.push_str(&tables);
    }
    progress.finish_and_clear();
    write_out(options, &text)
}

/// Measures the sections of `--all` or `--section`. When one fails, the report says so and the next one runs.
fn run_sections(options: &Options) -> Result<()> {
    ensure!(options.scale > 0.0, "--scale {}: it must be above 0", options.scale);
    let sections = sections::chosen(if options.all { &[] } else { &options.section })?;
    let docs = options.docs.clone().or_else(|| options.all.then(|| PathBuf::from("target/report")));
    let cores = Cores::choose();
    cores.pin_this_process(CoreChoice::LoadCore)?;
    let directory = tempfile::tempdir().context("cannot make a temporary directory")?;
    let versions = programs::versions();
    let context = SectionContext::new(options, &cores, directory.path());
    context.announce(&versions);
    let mut chapters = Vec::new();
    for section in sections {
        context.announce(&format!("section {}: {}", section.name, section.title));
        let result = (section.run)(&context);
        if let Err(error) = &result {
            context.announce(&format!("section {} FAILED: {error:#}", section.name));
        }
        chapters.push(Chapter { section, result });
        // Write the report after each section, so that an aborted run keeps what it has measured.
        if let Some(docs) = &docs {
            let report = document::markdown(options, &cores, &versions, &chapters);
            document::write(docs, &report, &chapters)?;
        }
    }
    publish(options, &document::markdown(options, &cores, &versions, &chapters))?;
    let failed: Vec<&str> = chapters
        .iter()
        .filter(|chapter| chapter.result.is_err())
        .map(|chapter| chapter.section.name)
        .collect();
    ensure!(failed.is_empty(), "these sections failed: {}", failed.join(", "));
    Ok(())
}

/// Prints the text, and writes it to the file of `--out`, if that is given.
fn publish(options: &Options, text: &str) -> Result<()> {
    print!("{text}");
    write_out(options, text)
}

fn write_out(options: &Options, text: &str) -> Result<()> {
    if let Some(path) = &options.out {
        std::fs::write(path, text).with_context(|| format!("cannot write {}", path.display()))?;
    }
    Ok(())
}

/// A progress bar on standard error; hidden when that is not a terminal.
fn progress_bar(steps: u64) -> ProgressBar {
    let bar = ProgressBar::with_draw_target(Some(steps), ProgressDrawTarget::stderr());
    let style = ProgressStyle::with_template("{bar:30} {pos}/{len} {elapsed} of {duration}  {msg}");
    bar.with_style(style.expect("the template is right"))
}
