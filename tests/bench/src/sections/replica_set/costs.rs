//! Rows about what a replica set and its service port cost: processor time, latency, jobs and memory.

use anyhow::{Context as _, Result, ensure};
use holdfast_harness::process::Node;

use super::setups::{Haproxy, peers, replica_set};
use crate::findings::{Bound, Finding, Findings};
use crate::job_queues::LIBRARIES;
use crate::load_generator::{self, Class, Pace, Request, Template, Until};
use crate::machine::{allow_open_files, cpu_seconds};
use crate::plots::{self, Series};
use crate::programs::Kind;
use crate::sections::context::{CLIENTS, SectionContext, get_request, set_request};
use crate::sections::lines::cell;
use crate::sections::replication::shard_on_both_cores;
use crate::statistics::{median, short};

/// A port that takes requests.
struct Endpoint {
    name: &'static str,
    port: u16,
    /// The processes whose CPU time is measured.
    pids: Vec<u32>,
    /// Whether `WAIT 1` follows each SET.
    waits: bool,
}

/// The result of one run.
struct Sample {
    /// CPU time per request, for each process.
    cpu_us: Vec<f64>,
    rate: f64,
    p50_us: f64,
}

impl Endpoint {
    fn load(
        &self,
        request: &Template,
        waits: bool,
        clients: usize,
        keys: u64,
        until: Until<'_>,
    ) -> Result<Sample> {
        let (wait, mut number) = (Template::of(&["WAIT", "1", "0"]), 0);
        let next = Box::new(move |out: &mut Vec<u8>| {
            number += 1;
            request.write(out, number % keys);
            if waits {
                wait.write(out, 0);
            }
            Request { kind: 0, replies: 1 + u32::from(waits) }
        });
        let cpu = || self.pids.iter().map(|pid| cpu_seconds(*pid)).collect::<Result<Vec<f64>>>();
        let (before, mut classes) = (cpu()?, [Class { clients, pipeline: 1, pace: Pace::Closed, next }]);
        let outcome = load_generator::run(self.port, 1, &mut classes, until).context(self.name)?;
        let each = |(after, before): (f64, f64)| (after - before) * 1e6 / outcome.answered() as f64;
        let cpu_us = cpu()?.into_iter().zip(before).map(each).collect();
        Ok(Sample { cpu_us, rate: outcome.rate_of_all(), p50_us: outcome.latency_us(0, 0.5) })
    }
}

/// The README's costs: three members, beside the peer with two replicas, without and with `WAIT 1`.
pub fn price_of_safety(context: &SectionContext<'_>, findings: &mut Findings) -> Result<()> {
    let (set, peers) = (replica_set(context, 3, None), peers(context, Kind::FIRST_PEER, 3, None));
    let pids = |nodes: &[Node]| nodes.iter().map(Node::pid).collect();
    let ours = |name, member| {
        let port = set.service_address(member).port();
        Endpoint { name, port, pids: pids(&set.nodes), waits: false }
    };
    let theirs = |name, waits| Endpoint { name, port: peers[0].port, pids: pids(&peers), waits };
    let endpoints = [
        ours("holdfast", 0),
        ours("holdfast, through a replica", 1),
        theirs(Kind::FIRST_PEER.name(), false),
        theirs("… with WAIT 1", true),
    ];
    let (keys, mut lines) = (context.count(20_000), Vec::new());
    for endpoint in &endpoints {
        endpoint.load(&set_request(), false, CLIENTS, keys, Until::Requests(keys))?;
    }
    for (command, request) in [("SET", set_request()), ("GET", get_request())] {
        let (crowds, mut series) =
            ([1, 10, CLIENTS], endpoints.each_ref().map(|it| Series::bars(it.name, [])));
        for (place, clients) in crowds.into_iter().enumerate() {
            let samples = context.in_turn(&endpoints, |it| {
                let until = Until::Elapsed(context.seconds(1.0));
                it.load(&request, it.waits && command == "SET", clients, keys, until)
            })?;
            let mut add = |what: &str, figure: fn(&Sample) -> f64| {
                let cells = samples.iter().map(|own| cell(own.iter().map(figure), ""));
                lines.push(
                    [format!("{command}, {clients} at a time: {what}")].into_iter().chain(cells).collect(),
                );
            };
            add("requests/s", |it| it.rate);
            add("p50 µs", |it| it.p50_us);
            add("CPU µs of all three nodes", |it| it.cpu_us.iter().sum());
            for (series, own) in series.iter_mut().zip(&samples) {
                series.points.push((place as f64, median(own.iter().map(|it| it.rate))));
            }
        }
        let title = format!("{command}s a second, a master with two replicas (higher is better)");
        let labels = crowds.map(|clients| format!("{clients} at a time"));
        let svg = plots::bars(&title, "requests/s", &labels, &series, &[])?;
        findings.plot(&format!("replica-set-{}.svg", command.to_lowercase()), &title, svg);
    }
    findings.table(&[""].into_iter().chain(endpoints.iter().map(|it| it.name)).collect::<Vec<_>>(), lines);
    Ok(())
}

/// SET and GET at the master's service port, and at its replica's.
pub fn requests(context: &SectionContext<'_>, findings: &mut Findings) -> Result<()> {
    let (set, peers) = (replica_set(context, 2, None), peers(context, Kind::FIRST_PEER, 2, None));
    let (shard, haproxy) =
        (shard_on_both_cores(context, Kind::Holdfast, "in-sync")?, Haproxy::before(&peers[0])?);
    let ([master, replica], theirs) =
        ([0, 1].map(|it| set.nodes[it].pid()), [0, 1].map(|it| peers[it].pid()));
    let endpoint = |name, port, pids: &[u32], waits| Endpoint { name, port, pids: pids.to_vec(), waits };
    let endpoints = [
        endpoint("the master's service port", set.service_address(0).port(), &[master], false),
        endpoint("a cluster node", shard.master.port, &[shard.master.pid()], false),
        endpoint("the replica's service port", set.service_address(1).port(), &[master, replica], false),
        endpoint("HAProxy and the peer", haproxy.port, &[theirs[0], theirs[1], haproxy.child.0.id()], true),
        endpoint("the peer", peers[0].port, &theirs, true),
    ];
    let (keys, mut lines) = (context.count(20_000), Vec::new());
    for endpoint in &endpoints {
        endpoint.load(&set_request(), false, CLIENTS, keys, Until::Requests(keys))?;
    }
    for (command, request) in [("SET", set_request()), ("GET", get_request())] {
        let run = |clients, seconds| {
            context.in_turn(&endpoints, |it| {
                let until = Until::Elapsed(context.seconds(seconds));
                it.load(&request, it.waits && command == "SET", clients, keys, until)
            })
        };
        let (many, one) = (run(CLIENTS, 1.0)?, run(1, 0.2)?);
        let sum = |sample: &Sample| sample.cpu_us.iter().sum::<f64>();
        for (ours, other, bound) in [(0, 1, 1.05), (2, 3, 1.0)] {
            let ratios = many[ours].iter().zip(&many[other]).map(|(a, b)| sum(a) / sum(b)).collect();
            let work = format!("{command} at {}, against {}", endpoints[ours].name, endpoints[other].name);
            findings.rows.push(Finding::from_ratio(
                &work,
                "CPU per request",
                ratios,
                Bound::AtMost(bound),
                "",
            ));
        }
        let latency = |index: usize| median(one[index].iter().map(|sample| sample.p50_us));
        let [ours, haproxy] = [latency(2) - latency(0), latency(3) - latency(4)].map(short);
        let added = format!("{ours} µs; HAProxy adds {haproxy} µs");
        findings.rows.push(Finding::reported(&format!("latency that forwarding adds to a {command}"), added));
        for (index, endpoint) in endpoints.iter().enumerate() {
            let cpu = |process: usize| short(median(many[index].iter().map(|it| it.cpu_us[process])));
            lines.push(vec![
                format!("{command} at {}", endpoint.name),
                (0..endpoint.pids.len()).map(cpu).collect::<Vec<_>>().join(" + "),
                short(median(many[index].iter().map(|sample| sample.rate))),
                short(latency(index)),
            ]);
        }
    }
    findings.paragraph(&format!(
        "Each master has one replica, and {keys} keys. The peer gets `WAIT 1` with each SET, in the same packet."
    ));
    findings.table(&["", "CPU µs: master + replica + HAProxy", "requests/s", "p50 µs of one client"], lines);
    Ok(())
}

/// Jobs a second of one worker, with one sender and with ten.
pub fn jobs(context: &SectionContext<'_>, findings: &mut Findings) -> Result<()> {
    let (set, peers) = (replica_set(context, 2, None), peers(context, Kind::FIRST_PEER, 2, None));
    let haproxy = Haproxy::before(&peers[0])?;
    let ports = [set.service_address(0).port(), set.service_address(1).port(), peers[0].port, haproxy.port];
    for (library, senders) in LIBRARIES.into_iter().flat_map(|it| [(it, 1), (it, 10)]) {
        let rates = context.in_turn(&ports, |port| library.run(*port, senders, context.count(3000)))?;
        let ways =
            ["at the master, against the peer", "through the replica, against the peer behind HAProxy"];
        for ((ours, theirs), way) in rates.iter().zip(&rates[2..]).zip(ways) {
            let ratios = ours.iter().zip(theirs).map(|(ours, peer)| ours / peer).collect();
            let [ours, peer] = [ours, theirs].map(|rates| median(rates.iter().copied()));
            let work = format!("{}, {senders} at a time, {way}, without WAIT", library.name);
            let figures = format!("{ours:.0}/s against {peer:.0}/s");
            findings.rows.push(Finding::from_ratio(&work, "jobs", ratios, Bound::AtLeast(0.8), &figures));
        }
    }
    Ok(())
}

/// The memory of a connection that a replica forwards, after one request.
pub fn idle_connections(context: &SectionContext<'_>, findings: &mut Findings) -> Result<()> {
    let (count, set) = (context.count(1000), replica_set(context, 2, None));
    allow_open_files(count + 1000);
    let resident_kib = || set.nodes[0].resident_kib() + set.nodes[1].resident_kib();
    ensure!(set.service_client(1).try_call(&["SET", "k", "v"])?.is_ok());
    let before_kib = resident_kib();
    let mut clients: Vec<_> = (0..count).map(|_| set.service_client(1)).collect();
    for client in &mut clients {
        ensure!(client.try_call(&["SET", "k", "v"])?.is_ok());
    }
    let each_kib = resident_kib().saturating_sub(before_kib) as f64 / count as f64;
    let work = format!("resident memory on both nodes for each of {count} idle forwarded connections");
    findings.rows.push(Finding::from_largest(&work, &[each_kib], " KB", 64.0));
    Ok(())
}
