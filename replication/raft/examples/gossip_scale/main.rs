//! Measures gossip, failure detection and changes of the registry with up to a thousand nodes, in virtual
//! time: the real cluster core and the real metadata group of every node, and the real bytes of every
//! message. `cargo run --release -p holdfast-raft --features simulation --example gossip-scale --
//! --out docs/internals/gossip-scale.md`

/// Makes the nodes of a cluster and its registry.
mod cluster;
/// Clock and random numbers of the nodes' metadata groups.
mod system;
/// One node's part in the metadata group.
mod member;
/// The metadata group and registry sync, on simulated machines.
mod group;
/// A model of the gossip connections, and of the processor time that they need.
mod links;
/// Runs many cluster cores in one process.
mod world;
/// Measures gossip in one size of cluster.
mod measure;
/// Measures what changes of the registry cost in one size of cluster.
mod changes;
/// Measures the loss and the return of an availability zone.
mod zones;
/// Writes the tables.
mod report;
#[cfg(test)]
mod tests;

use std::io::ErrorKind;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Instant;

use clap::{Parser, ValueEnum};

use crate::changes::measure_changes;
use crate::links::Handshakes;
use crate::measure::{Plan, measure};
use crate::zones::{ZONES, measure_zone};

/// Measures holdfast's gossip, failure detection and changes of the registry at several sizes of cluster.
#[derive(Parser)]
struct Options {
    /// Numbers of nodes, one column each.
    #[arg(long, value_delimiter = ',', default_value = "6,30,100,300,1000")]
    nodes: Vec<usize>,
    /// cluster-node-timeout in milliseconds, one table each.
    #[arg(long, value_delimiter = ',', default_value = "5000")]
    timeout: Vec<u64>,
    /// Seed of the random numbers.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Nodes killed one after another, at most a sixth of all.
    #[arg(long, default_value_t = 5)]
    kills: usize,
    /// Number of nodes of the cluster that loses a zone; a multiple of 60.
    #[arg(long, default_value_t = 300)]
    nodes_in_zones: usize,
    /// Measures only this part. With --out, the other parts of the file stay.
    #[arg(long)]
    only: Option<Part>,
    /// Writes the tables to this file too.
    #[arg(long)]
    out: Option<PathBuf>,
}

/// A part of the page.
#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Part {
    Gossip,
    Changes,
    Zones,
}

fn main() -> ExitCode {
    let options = Options::parse();
    let before = match options.out.as_ref().map(std::fs::read_to_string) {
        Some(Ok(text)) => text,
        // The part of the page that is not measured now would be lost.
        Some(Err(error)) if error.kind() != ErrorKind::NotFound => {
            eprintln!("gossip-scale: cannot read the page that is to be changed: {error}");
            return ExitCode::FAILURE;
        }
        _ => String::new(),
    };
    let [gossip, changes, zones] = report::parts(&before);
    let part = |part, before: &str, measured: fn(&Options) -> String| {
        if options.only.is_none_or(|only| only == part) { measured(&options) } else { before.to_owned() }
    };
    let text = part(Part::Gossip, gossip, measured_gossip)
        + &part(Part::Changes, changes, measured_changes)
        + &part(Part::Zones, zones, measured_zones);
    print!("{text}");
    match options.out.map(|path| (std::fs::write(&path, &text), path)) {
        Some((Err(error), path)) => {
            eprintln!("gossip-scale: cannot write {}: {error}", path.display());
            ExitCode::FAILURE
        }
        _ => ExitCode::SUCCESS,
    }
}

fn measured_gossip(options: &Options) -> String {
    let mut tables = Vec::new();
    for &timeout_ms in &options.timeout {
        let plan = Plan { timeout_ms, seed: options.seed, kills: options.kills };
        let one = |&count: &usize| {
            let began = Instant::now();
            let stats = measure(count, plan);
            eprintln!(
                "{count} nodes, node timeout {timeout_ms} ms: {:.1?}, {:?}",
                began.elapsed(),
                stats.brief()
            );
            stats
        };
        tables.push((timeout_ms, options.nodes.iter().map(one).collect::<Vec<_>>()));
    }
    report::gossip(&options.nodes, options.seed, &tables)
}

fn measured_changes(options: &Options) -> String {
    let timeout_ms = options.timeout.first().copied().unwrap_or(5000);
    let one = |&count: &usize| {
        let began = Instant::now();
        let stats = measure_changes(count, timeout_ms, options.seed);
        eprintln!("{count} nodes, changes: {:.1?}, {stats:?}", began.elapsed());
        stats
    };
    let stats: Vec<_> = options.nodes.iter().map(one).collect();
    report::changes(&options.nodes, timeout_ms, options.seed, &stats)
}

fn measured_zones(options: &Options) -> String {
    let usual = (0..ZONES).map(|zone| (zone, Handshakes { cost_us: 1000, are_paced: true }));
    let others = [(1000, false), (5000, true), (5000, false)];
    let others = others.map(|(cost_us, are_paced)| (0, Handshakes { cost_us, are_paced }));
    let one = |(zone, handshakes)| {
        let began = Instant::now();
        let stats = measure_zone(options.nodes_in_zones, zone, handshakes, options.seed);
        eprintln!("zone {zone}, {handshakes:?}: {:.1?}, {stats:?}", began.elapsed());
        (zone, handshakes, stats)
    };
    report::zones(options.nodes_in_zones, options.seed, &Vec::from_iter(usual.chain(others).map(one)))
}
