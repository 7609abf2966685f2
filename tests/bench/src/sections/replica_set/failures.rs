//! Rows about a master that fails or hands over: what is lost, and how long clients wait.

use std::collections::HashSet;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, anyhow, ensure};
use holdfast_harness::client::{Client, Reply};
use holdfast_harness::network::Network;
use holdfast_harness::process::Node;
use holdfast_harness::replica_set::NAME;
use holdfast_test_support::wait::{TIMEOUT, wait_for};

use super::setups::{peers, replica_set, sentinels};
use crate::findings::{Finding, Findings, Verdict};
use crate::machine::allow_open_files;
use crate::programs::Kind;
use crate::sections::context::SectionContext;
use crate::sections::lines::cell;

const WRITERS: usize = 10;
/// After this time without a reply, a writer asks the Sentinels again.
const WRITER_TIMEOUT: Duration = Duration::from_secs(1);

/// Does something to the master, which is on the first machine. It also gets the address of a Sentinel.
type Fault = fn(&mut Node, &Network, SocketAddr) -> Result<()>;

const FAULTS: [(&str, Fault); 4] = [
    ("`kill -9` of the master", |master, _, _| {
        master.kill();
        Ok(())
    }),
    ("the master is cut off, but not from clients", |_, network, _| network.cut_off(0)),
    ("the master's machine falls silent", |_, network, _| network.unplug(0)),
    ("`SENTINEL FAILOVER`", |_, _, sentinel| {
        let reply = Client::connect(sentinel)?.try_call(&["SENTINEL", "FAILOVER", NAME])?;
        ensure!(reply.is_ok(), "SENTINEL FAILOVER is answered {reply}");
        Ok(())
    }),
];

/// What one fault has cost.
struct Outcome {
    /// Acknowledged writes that the next master lacks.
    lost: usize,
    acknowledged: usize,
    /// From the fault until the Sentinel names another master, and that takes a write.
    failover: Duration,
}

/// Acknowledged writes that are lost, and the time of the failover. Timers decide both, so both servers run
/// at the same time.
pub fn loss(context: &SectionContext<'_>, findings: &mut Findings) -> Result<()> {
    let (length, create) =
        (context.seconds(10.0), || Network::create().context("it needs root and iproute2"));
    for (name, fault) in FAULTS {
        let (mut ours, mut theirs) = (Vec::new(), Vec::new());
        for _ in 0..context.rounds() {
            let (our_network, their_network) = (create()?, create()?);
            let (mut set, mut peers) = (
                replica_set(context, 3, Some(&our_network)),
                peers(context, Kind::FIRST_PEER, 3, Some(&their_network)),
            );
            let sentinels = sentinels(&peers[0], &their_network)?;
            let asked = [[1, 2].map(|it| set.sentinel_address(it)), [1, 2].map(|it| sentinels[it].address())];
            let (own, other) = std::thread::scope(|scope| {
                let other = scope.spawn(|| lost_by(fault, &mut peers[0], &their_network, asked[1], length));
                (lost_by(fault, &mut set.nodes[0], &our_network, asked[0], length), other.join())
            });
            ours.push(own?);
            theirs.push(other.map_err(|_| anyhow!("the peer has failed; see above"))??);
        }
        let summary = |rounds: &[Outcome]| {
            let sum = |count: fn(&Outcome) -> usize| rounds.iter().map(count).sum::<usize>();
            let seconds = cell(rounds.iter().map(|it| it.failover.as_secs_f64()), " s");
            format!("{} of {}, failover {seconds}", sum(|it| it.lost), sum(|it| it.acknowledged))
        };
        findings.rows.push(Finding {
            work: format!("acknowledged writes lost: {name}"),
            measured: format!("{}; {}: {}", summary(&ours), Kind::FIRST_PEER.name(), summary(&theirs)),
            goal: "0".to_owned(),
            verdict: Verdict::of(ours.iter().all(|it| it.lost == 0)),
        });
    }
    findings.paragraph(&format!(
        "Losses: three machines, each with a node and a Sentinel, which wait 2 s for a silent master. {WRITERS} \
         clients ask a Sentinel for the master, and again after an error. They write from 1 s before the fault \
         until another master serves, and for {length:?} at least."
    ));
    Ok(())
}

/// The master that this Sentinel names.
fn master_of(sentinel: SocketAddr) -> Result<SocketAddr> {
    let named = Client::connect(sentinel)?.try_call(&["SENTINEL", "GET-MASTER-ADDR-BY-NAME", NAME])?;
    Ok(named.flat().replace(' ', ":").parse()?)
}

/// Causes the fault while clients write.
fn lost_by(
    fault: Fault,
    master: &mut Node,
    network: &Network,
    sentinels: [SocketAddr; 2],
    length: Duration,
) -> Result<Outcome> {
    let (is_over, old_host, began) = (AtomicBool::new(false), master.address().ip(), Instant::now());
    let goes_on = || !is_over.load(Ordering::Relaxed) && began.elapsed() < length + TIMEOUT;
    let write = |writer: usize| {
        let (mut acknowledged, mut connection) = (Vec::new(), None);
        for element in (0_u64..).map(|number| format!("{writer}:{number}")).take_while(|_| goes_on()) {
            std::thread::sleep(Duration::from_millis(5));
            let connect = || Client::connect_to(master_of(sentinels[writer % 2]).ok()?, WRITER_TIMEOUT).ok();
            let Some(mut client) = connection.take().or_else(connect) else { continue };
            client.set_timeout(WRITER_TIMEOUT);
            if let Ok(Reply::Integer(_)) = client.try_call(&["SADD", "all", &element]) {
                acknowledged.push(element);
                connection = Some(client);
            }
        }
        acknowledged
    };
    let successor = || -> Result<Client> {
        let address = master_of(sentinels[0])?;
        ensure!(address.ip() != old_host, "{address} is still named");
        let mut client = Client::connect_to(address, WRITER_TIMEOUT)?;
        ensure!(client.try_call(&["SET", "k", "v"])?.is_ok(), "{address} takes no writes");
        Ok(client)
    };
    let (failover, acknowledged) = std::thread::scope(|scope| {
        let writers: Vec<_> = (0..WRITERS).map(|writer| scope.spawn(move || write(writer))).collect();
        std::thread::sleep(Duration::from_secs(1));
        let caused_at = Instant::now();
        let caused = fault(master, network, sentinels[0]).map(|()| {
            wait_for("another master", TIMEOUT, || successor().err().map(|error| error.to_string()));
            let failover = caused_at.elapsed();
            std::thread::sleep(length.saturating_sub(failover));
            failover
        });
        is_over.store(true, Ordering::Relaxed);
        let all = writers.into_iter().flat_map(|writer| writer.join().expect("a writer does not panic"));
        caused.map(|failover| (failover, all.collect::<Vec<String>>()))
    })?;
    ensure!(!acknowledged.is_empty(), "no write was acknowledged");
    let kept: HashSet<_> =
        successor()?.try_call(&["SMEMBERS", "all"])?.array().iter().map(Reply::text).collect();
    let lost = acknowledged.iter().filter(|element| !kept.contains(*element)).count();
    Ok(Outcome { lost, acknowledged: acknowledged.len(), failover })
}

/// Measures the time from `kill -9` of the master to the next write of a client that reconnects.
pub fn killed_master(context: &SectionContext<'_>, findings: &mut Findings) -> Result<()> {
    let (mut set, mut seconds) = (replica_set(context, 3, None), Vec::new());
    for round in 0..context.rounds() {
        let master = set.wait_until_settled();
        let (other, began) = ((master + 1 + round % 2) % 3, Instant::now());
        set.kill9(master);
        wait_for("a write", TIMEOUT, || match set.service_client(other).try_call(&["SET", "k", "v"]) {
            Ok(reply) if reply.is_ok() => None,
            other => Some(format!("{other:?}")),
        });
        seconds.push(began.elapsed().as_secs_f64());
        set.restart(master);
    }
    let work = "from `kill -9` of the master to the next write on another member";
    findings.rows.push(Finding::from_largest(work, &seconds, " s", 1.5));
    Ok(())
}

/// During a handover, clients of all members send one SET each, round after round. The result is the longest
/// time until all replies of a round have arrived.
pub fn handover(context: &SectionContext<'_>, findings: &mut Findings) -> Result<()> {
    let count = context.count(1000);
    allow_open_files(count + 1000);
    let set = replica_set(context, 3, None);
    let mut clients: Vec<Client> = (0..count as usize).map(|number| set.service_client(number % 3)).collect();
    let mut write_all = || -> Result<f64> {
        let began = Instant::now();
        clients.iter_mut().try_for_each(|client| client.send(&["SET", "k", "v"]))?;
        for client in &mut clients {
            let reply = client.read()?;
            ensure!(reply.is_ok(), "SET is answered {reply}");
        }
        Ok(began.elapsed().as_secs_f64())
    };
    write_all()?;
    let mut seconds = Vec::new();
    for round in 1..=2 * context.rounds() {
        seconds.push(std::thread::scope(|scope| -> Result<f64> {
            let (handover, mut longest) = (scope.spawn(|| set.hand_over_to(round % 3)), 0.0_f64);
            while !handover.is_finished() {
                longest = longest.max(write_all()?);
            }
            // Connections may still be on their way to the new master.
            Ok(longest.max(write_all()?))
        })?);
        set.wait_until_settled();
    }
    let work = format!("longest wait in a handover, {count} connections that all write");
    findings.rows.push(Finding::from_largest(&work, &seconds, " s", 0.2));
    Ok(())
}
