//! Section about clusters of many nodes: what it costs to form one, to publish a shard message, and to lose
//! and restart a zone. The cluster of holdfast and the cluster of the first peer run one after the other.

/// A cluster in three zones.
mod zoned_cluster;

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use holdfast_harness::client::{Client, Reply};
use holdfast_harness::cluster::slot_of;
use holdfast_harness::cluster_view::has_slot;
use holdfast_harness::router::Router;
use holdfast_protocol::node_line::NodeLine;

use self::zoned_cluster::{ZonedCluster, received_bytes_by_port};
use super::context::{SectionContext, of_server, ratios};
use super::lines::cell;
use crate::findings::{Bound, Finding, Findings};
use crate::machine::{CoreChoice, cpu_seconds};
use crate::programs::Kind;

/// The names for `--rows`, and the number of nodes of each.
const SIZES: &[(&str, usize)] = &[("6", 6), ("24", 24), ("60", 60), ("102", 102)];
const CHANNEL: &str = "news";
/// The messages must be much larger in sum than the gossip that a node receives meanwhile.
const MESSAGES: usize = 2000;
const MESSAGE_BYTES: usize = 10_000;
/// Time for the last messages or writes to arrive at the replicas, which the peers do not wait for.
const DELIVERY_TIME: Duration = Duration::from_secs(1);
/// The zone stays down this long after the others serve again, so that all of them regard it as failed.
const DOWN_TIME_S: f64 = 6.0;

/// The measurements of one cluster. Processor times are the sum over all nodes.
struct Run {
    forming_s: f64,
    forming_cpu_s: f64,
    publish_cpu_us: f64,
    /// Nodes outside the channel's shard that received the shard messages.
    strangers_reached: usize,
    failover_s: f64,
    return_s: f64,
    return_cpu_s: f64,
    missing_keys: usize,
}

/// A line of the table: its title, its unit, and how to get its figure.
type Line = (&'static str, &'static str, fn(&Run) -> f64);

const LINES: &[Line] = &[
    ("forming, until all replicas are in sync", " s", |run| run.forming_s),
    ("… processor time of all nodes, from their start", " s", |run| run.forming_cpu_s),
    ("SPUBLISH of 10 kB, processor time of the publisher's node", " µs", |run| run.publish_cpu_us),
    ("… nodes of other shards that received it", "", |run| run.strangers_reached as f64),
    ("from `kill -9` of a zone until all slots are served", " s", |run| run.failover_s),
    ("from the zone's restart until all replicas are in sync", " s", |run| run.return_s),
    ("… processor time of all nodes", " s", |run| run.return_cpu_s),
    ("… keys that could not be read back", "", |run| run.missing_keys as f64),
];

/// Measures the sizes of `--rows`, or all.
///
/// # Errors
/// When `--rows` has an unknown name, or a cluster does not form or recover.
pub fn table(context: &SectionContext<'_>) -> Result<Findings> {
    let mut findings = Findings::default();
    let mut lines = Vec::new();
    for (name, nodes) in context.chosen_rows(SIZES)? {
        let pairs = context.on_cores(CoreChoice::BothCores, || {
            context.pairs(&format!("{nodes} nodes"), |kind| measure(context, kind, nodes))
        })?;
        for (title, unit, figure) in LINES {
            let cells = Kind::BOTH.map(|kind| cell(pairs.iter().map(|it| figure(of_server(it, kind))), unit));
            lines.push([name.to_owned(), (*title).to_owned()].into_iter().chain(cells).collect());
        }
        findings.rows.extend(goals(nodes, &pairs));
    }
    findings.table(&["nodes", "workload", Kind::Holdfast.name(), Kind::FIRST_PEER.name()], lines);
    findings.paragraph(
        "Half of the nodes are replicas, and a third of the nodes are in each zone. All nodes share the cores \
         of one machine. Each server has its defaults, apart from `appendonly yes` and `save \"\"`. holdfast \
         also has `wal-segment-size 2mb` and a `cluster-secret`, so its bus is encrypted and the peer's is not.",
    );
    Ok(findings)
}

fn goals(nodes: usize, pairs: &[[Run; 2]]) -> [Finding; 5] {
    let ratio = |work: &str, figure: fn(&Run) -> f64, at_most| {
        let work = format!("{nodes} nodes: {work}");
        Finding::from_ratio(&work, "processor time", ratios(pairs, figure), Bound::AtMost(at_most), "")
    };
    let largest = |work: &str, figure: fn(&Run) -> f64, unit, at_most| {
        let figures = Vec::from_iter(pairs.iter().map(|pair| figure(of_server(pair, Kind::Holdfast))));
        Finding::from_largest(&format!("{nodes} nodes: {work}"), &figures, unit, at_most)
    };
    [
        ratio("forming", |run| run.forming_cpu_s, 3.0),
        ratio("a killed zone returns", |run| run.return_cpu_s, 5.0),
        largest("time until the zone is in sync", |run| run.return_s, " s", 20.0),
        largest("keys that were not read back", |run| run.missing_keys as f64, "", 0.0),
        largest(
            "nodes of other shards that got a shard message",
            |run| run.strangers_reached as f64,
            "",
            0.0,
        ),
    ]
}

fn seconds_of(work: impl FnOnce() -> Result<()>) -> Result<f64> {
    let began = Instant::now();
    work().map(|()| began.elapsed().as_secs_f64())
}

fn measure(context: &SectionContext<'_>, kind: Kind, nodes: usize) -> Result<Run> {
    let mut cluster = ZonedCluster::start(kind, nodes, &context.below)?;
    let forming_s = seconds_of(|| cluster.form())?;
    let forming_cpu_s = cluster.cpu_seconds()?;
    let (publish_cpu_us, strangers_reached) = publish(&cluster)?;

    let keys = Vec::from_iter((0..context.count(10_000)).map(|number| format!("key:{number}")));
    let mut router = Router::of(&cluster.addresses(), None);
    for key in &keys {
        let reply = router.call(&["SET", key, key])?;
        ensure!(reply.is_ok(), "SET {key} is answered {reply}");
    }
    std::thread::sleep(DELIVERY_TIME);

    let failover_s = seconds_of(|| {
        cluster.kill_zone();
        cluster.wait_until_served()
    })?;
    std::thread::sleep(context.seconds(DOWN_TIME_S));
    let cpu_before_s = cluster.cpu_seconds()?;
    let return_s = seconds_of(|| {
        cluster.start_stopped_nodes();
        cluster.wait_until_in_sync()
    })?;
    let return_cpu_s = cluster.cpu_seconds()? - cpu_before_s;

    let mut router = Router::of(&cluster.addresses(), None);
    let is_missing =
        |key: &&String| router.call(&["GET", key]).ok() != Some(Reply::Bulk(key.as_bytes().to_vec()));
    let missing_keys = keys.iter().filter(is_missing).count();
    Ok(Run {
        forming_s,
        forming_cpu_s,
        publish_cpu_us,
        strangers_reached,
        failover_s,
        return_s,
        return_cpu_s,
        missing_keys,
    })
}

/// Publishes shard messages at their master. Returns the master's processor time for each message in
/// microseconds, and the number of nodes in other shards that received them.
fn publish(cluster: &ZonedCluster) -> Result<(f64, usize)> {
    let lines = cluster.lines()?;
    let master =
        lines.iter().find(|line| has_slot(line, slot_of(CHANNEL))).context("a slot has no master")?;
    let mut client = Client::connect(master.address().parse::<std::net::SocketAddr>()?)?;
    // Random letters, so that the message could not be compressed to the size of gossip.
    let message = String::from_iter(std::iter::repeat_with(fastrand::alphanumeric).take(MESSAGE_BYTES));
    let before = received_bytes_by_port()?;
    let cpu_before_s = cpu_seconds(cluster.pid_of(master))?;
    for _ in 0..MESSAGES {
        let reply = client.try_call(&["SPUBLISH", CHANNEL, &message])?;
        ensure!(matches!(reply, Reply::Integer(_)), "SPUBLISH is answered {reply}");
    }
    let cpu_us = (cpu_seconds(cluster.pid_of(master))? - cpu_before_s) * 1e6 / MESSAGES as f64;
    std::thread::sleep(DELIVERY_TIME);
    let after = received_bytes_by_port()?;

    let has_received = |line: &&NodeLine| {
        let [before, after] = [&before, &after].map(|bytes| bytes.get(&line.bus_port).copied().unwrap_or(0));
        after.saturating_sub(before) > (MESSAGES * MESSAGE_BYTES / 10) as u64
    };
    let (replicas, strangers): (Vec<&NodeLine>, Vec<&NodeLine>) =
        lines.iter().filter(has_received).partition(|line| line.master.as_ref() == Some(&master.id));
    ensure!(!replicas.is_empty(), "the messages cannot be counted: not even the shard's replica got them");
    Ok((cpu_us, strangers.len()))
}
