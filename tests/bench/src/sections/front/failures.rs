//! Rows about masters that fail: what is lost, and how long their slots take no writes. Timers decide these
//! times, not the processor, so the clusters of all servers run at the same time.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Result, anyhow};
use holdfast_harness::cluster::ClusterUnderTest;
use holdfast_harness::fault_plan::{Mix, carry_out, plan};
use holdfast_harness::network::Network;
use holdfast_harness::process::Node;
use holdfast_harness::recorded_clients::RecordedClients;
use holdfast_harness::timers::{SHORT_NODE_TIMEOUT, Timers};

use crate::failover_clock::{TIMEOUT, time_without_master};
use crate::machine::CoreChoice;
use crate::programs::Kind;
use crate::sections::context::SectionContext;
use crate::sections::lines::{Table, cell};

const CLIENTS: u32 = 10;
/// Seed of the fault plan, the same for all servers.
const SEED: u64 = 1;
/// A run of this length has at least one fault.
const SHORTEST_RUN: Duration = Duration::from_secs(14);
/// The default of `cluster-node-timeout` in all servers, and a tuned one.
const TIMEOUTS_MS: [&str; 2] = ["15000", "1000"];

/// Measures all servers, each in a thread of its own.
fn side_by_side<T: Send>(context: &SectionContext<'_>, measure: impl Fn(Kind) -> T + Sync) -> Result<Vec<T>> {
    let measure = &measure;
    context.on_cores(CoreChoice::BothCores, || {
        std::thread::scope(|scope| {
            let spawn = |kind| (kind, scope.spawn(move || measure(kind)));
            let threads: Vec<_> = Kind::all().into_iter().map(spawn).collect();
            // Join all threads before returning the first error: the scope panics if it has to join a
            // panicked thread itself.
            let results: Vec<_> = threads.into_iter().map(|(kind, thread)| (kind, thread.join())).collect();
            let failed = |kind: Kind| anyhow!("the cluster of {} has failed; see above", kind.name());
            results.into_iter().map(|(kind, result)| result.map_err(|_| failed(kind))).collect()
        })
    })
}

fn cluster(
    context: &SectionContext<'_>,
    kind: Kind,
    options: &[&str],
    on: Option<&Network>,
) -> ClusterUnderTest {
    let directory = context.below.join(format!("cluster-{}", kind.index()));
    ClusterUnderTest::formed_of(kind.program(), directory, Timers::Short, options, on)
}

/// Masters are cut off from the other nodes, while clients still reach them.
pub fn loss_when_cut_off(context: &SectionContext<'_>, table: &mut Table) -> Result<()> {
    loss(context, table, Mix::Partitions, "cut off from the other nodes, but not from clients,")
}

/// Masters are killed.
pub fn loss_when_killed(context: &SectionContext<'_>, table: &mut Table) -> Result<()> {
    loss(context, table, Mix::Kills, "killed by `kill -9` and stays away")
}

fn loss(context: &SectionContext<'_>, table: &mut Table, mix: Mix, fault: &str) -> Result<()> {
    let length = context.seconds(45.0).max(SHORTEST_RUN);
    let steps = plan(SEED, length, mix);
    let work = format!(
        "acknowledged SADDs lost: {CLIENTS} clients for {} s; {} × a master is {fault} for 6 to 10 s; node timeout {} s",
        length.as_secs(),
        steps.len(),
        SHORT_NODE_TIMEOUT.as_secs(),
    );
    for (waits, work) in [(false, work.as_str()), (true, "… acknowledged only by `WAIT 1` after each SADD")]
    {
        let networks = match Kind::all().iter().map(|_| Network::create()).collect::<Result<Vec<_>>>() {
            Ok(networks) => networks,
            Err(reason) => {
                table.add(work, [format!("needs root and iproute2: {reason:#}")]);
                return Ok(());
            }
        };
        let found = side_by_side(context, |kind| {
            let network = &networks[kind.index()];
            let mut cluster = cluster(context, kind, &[], Some(network));
            cluster.wait_replicas_caught_up();
            let addresses: Vec<SocketAddr> = cluster.nodes.iter().map(Node::address).collect();
            let clients = RecordedClients::start_waiting(&addresses, CLIENTS, SEED, waits);
            carry_out(&steps, length, &mut cluster, network, drop);
            cluster.wait_until_whole();
            clients.judge().1
        })?;
        table.add(work, found.iter().map(|own| format!("{} of {}", own.lost.len(), own.acknowledged)));
        let work = "… … reads in that run which showed an element that was lost afterwards";
        table.add(work, found.iter().map(|own| own.taken_back.len().to_string()));
    }
    Ok(())
}

/// A master's process ends, and its host refuses connections.
pub fn killed_master(context: &SectionContext<'_>, table: &mut Table) -> Result<()> {
    one_master(context, table, libc::SIGKILL, "`kill -9` of one of three masters")
}

/// A master stops responding, as when its machine is off. Every server has to wait for the node timeout.
pub fn hanging_master(context: &SectionContext<'_>, table: &mut Table) -> Result<()> {
    one_master(context, table, libc::SIGSTOP, "SIGSTOP of one of three masters (silent, like a dead machine)")
}

fn one_master(context: &SectionContext<'_>, table: &mut Table, signal: i32, fault: &str) -> Result<()> {
    for timeout_ms in TIMEOUTS_MS {
        let cells = side_by_side(context, |kind| {
            let mut cluster = cluster(context, kind, &["--cluster-node-timeout", timeout_ms], None);
            let round = |round: usize| {
                // Each round takes another shard: peers refuse a second election of one shard for a while.
                let mut shards = cluster.shards(0);
                shards.sort_unstable_by_key(|&(master, replica)| master.min(replica));
                time_without_master(&mut cluster, &[shards[round % shards.len()]], signal)
            };
            times_cell(&(0..context.rounds()).map(round).collect::<Vec<_>>())
        })?;
        let work =
            format!("from {fault} to its successor's first write, `cluster-node-timeout {timeout_ms}`");
        table.add(&work, cells);
    }
    Ok(())
}

/// Two of three masters are killed at once. This runs once, because it takes a minute on a server that does
/// not fail over.
pub fn two_killed_masters(context: &SectionContext<'_>, table: &mut Table) -> Result<()> {
    let timeout_ms = TIMEOUTS_MS[1];
    let cells = side_by_side(context, |kind| {
        let mut cluster = cluster(context, kind, &["--cluster-node-timeout", timeout_ms], None);
        let shards = cluster.shards(0);
        times_cell(&[time_without_master(&mut cluster, &shards[..2], libc::SIGKILL)])
    })?;
    let work = "from `kill -9` of two of three masters at once to both successors' first writes";
    table.add(&format!("{work}, `cluster-node-timeout {timeout_ms}`"), cells);
    Ok(())
}

fn times_cell(times: &[Option<Duration>]) -> String {
    let seconds = cell(times.iter().flatten().map(Duration::as_secs_f64), " s");
    let never = format!("not within {} s", TIMEOUT.as_secs());
    match times.iter().filter(|time| time.is_none()).count() {
        0 => seconds,
        count if count == times.len() => never,
        count => format!("{seconds}; {count} × {never}"),
    }
}
