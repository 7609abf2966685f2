//! Rows about the work of programs that know nothing of slots: keys without hash tags, small databases, large
//! values, and the recorded requests of real programs.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use holdfast_harness::client::Client;

use super::setups::{Haproxy, peers, replica_set};
use crate::findings::{Finding, Findings};
use crate::machine::cpu_seconds;
use crate::programs::Kind;
use crate::recording::{Exchange, PROGRAMS, Replay, record};
use crate::sections::context::SectionContext;
use crate::statistics::{median, short};

/// A shape of work. `data` runs on an empty server, and is not measured.
struct Shape {
    name: String,
    data: Exchange,
    work: Vec<Exchange>,
}

/// A master with one replica, and perhaps a proxy.
struct Endpoint {
    port: u16,
    pids: Vec<u32>,
    /// Whether `WAIT 1` follows each request or pipeline.
    waits: bool,
}

/// A column of the table: the indexes of holdfast's endpoint, and of the endpoint among each peer's three.
const COLUMNS: [(&str, usize, usize); 3] = [
    ("at the master", 0, 0),
    ("through the replica, with the peers behind HAProxy", 1, 1),
    ("at the master, with `WAIT 1` for the peers", 0, 2),
];

fn made_up(context: &SectionContext<'_>) -> Vec<Shape> {
    let (value, large) = ("v".repeat(100), "x".repeat(200_000));
    let words = |count: u64, word: &dyn Fn(u64) -> String| Vec::from_iter((0..count).map(word)).join(" ");
    let keys = |count| words(count, &|number| format!("user:{number}:profile"));
    let sets =
        |count: u64| Vec::from_iter((0..count).map(|number| format!("SET user:{number}:profile {value}")));
    let lines = |text: &str| Vec::from_iter(text.split(';').map(str::to_owned));
    let many = sets(context.count(20_000));
    let small = [many.clone(), lines("SELECT 2"), sets(50)].concat();
    let pairs = words(500, &|number| format!("user:{number}:profile {value}"));
    let members = words(context.count(20_000), &|number| format!("{number} member:{number}"));
    let (sorted, big) = (lines(&format!("ZADD a {members}")), lines(&format!("SET big {large}")));
    let script = format!("EVAL for\ti=1,1000\tdo\tredis.call('SET','k'..i,ARGV[1])\tend 0 {value}");
    let unlock = "EVAL if(redis.call('GET',KEYS[1])==ARGV[1])then\tredis.call('DEL',KEYS[1])end 1 lock me";
    let session = format!(
        "SET lock me NX PX 9000;GET session;TTL session;SETEX session 900 {value};EXPIRE session 900"
    );
    let wide = format!("MSET {pairs};WATCH {0};MGET {0};UNWATCH;DEL {0}", keys(500));
    // `times`: how often the work is repeated in one round. Its parts are sent one after the other.
    let shape = |name: &str, data: &[String], times: u64, work: Vec<Vec<String>>| Shape {
        name: name.to_owned(),
        data: Exchange::of(data),
        work: vec![
            Vec::from_iter(work.iter().map(Exchange::of));
            (times as f64 * context.options.scale).ceil() as usize
        ]
        .concat(),
    };
    let each = |text: &str| Vec::from_iter(text.split(';').map(lines));
    vec![
        shape("MOVE of a sorted set of 20,000", &sorted, 500, each("MOVE a 1;SELECT 1;MOVE a 0;SELECT 0")),
        shape("a script with 1,000 undeclared keys", &[], 40, vec![vec![script]]),
        shape("MULTI of 1,000 SETs", &[], 40, vec![[lines("MULTI"), sets(1000), lines("EXEC")].concat()]),
        shape("20 SETs and FLUSHDB", &small, 600, vec![sets(20), lines("FLUSHDB")]),
        shape("SWAPDB of 50 keys", &small, 1000, each("SWAPDB 2 3")),
        shape("KEYS of 50 keys", &small, 2000, each("KEYS *")),
        shape("a whole SCAN of 50 keys", &small, 2000, each("SCAN 0 COUNT 1000")),
        shape("SCAN with COUNT 10000", &many, 40, each("SCAN 0 COUNT 10000")),
        shape("MSET, WATCH, MGET and DEL of 500 keys", &[], 60, each(&wide)),
        shape("MGET of 32 missing keys", &[], 2000, each(&format!("MGET {}", keys(32)))),
        shape("GET of 200 kB", &big, 400, each("GET big")),
        shape("SET of 200 kB", &[], 150, vec![big.clone()]),
        shape("a session with a lock, in six round trips", &[], 300, each(&format!("{session};{unlock}"))),
    ]
}

/// The processor time of all of the endpoint's processes for the shape's work, in ms.
fn cpu_ms(endpoint: &Endpoint, Shape { data, work, .. }: &Shape) -> Result<f64> {
    let (mut replay, mut control) = (Replay::connect(endpoint.port, work)?, Client::connect(endpoint.port)?);
    let mut cpu_when_replicated = || -> Result<f64> {
        ensure!(control.try_call(&["SET", "mark", ""])?.is_ok());
        ensure!(control.try_call(&["WAIT", "1", "0"])?.integer() == 1);
        endpoint.pids.iter().map(|pid| cpu_seconds(*pid)).sum()
    };
    replay.run(&[Exchange::of(["FLUSHALL SYNC", "SCRIPT FLUSH"]), data.clone()])?;
    // What the round before has left to other threads is not part of this one.
    std::thread::sleep(Duration::from_millis(20));
    let work = Vec::from_iter(work.iter().map(|it| if endpoint.waits { it.with_wait() } else { it.clone() }));
    let before = cpu_when_replicated()?;
    replay.run(&work)?;
    Ok((cpu_when_replicated()? - before) * 1e3)
}

/// Each shape at the master and through the replica, beside each peer: alone, behind HAProxy, and
/// with `WAIT 1`, which is the floor for a write that is on two nodes before its answer.
pub fn shapes(context: &SectionContext<'_>, findings: &mut Findings) -> Result<()> {
    let set = replica_set(context, 2, None);
    let endpoint = |port, pids: &[u32], waits| Endpoint { port, pids: pids.to_vec(), waits };
    let pids = [0, 1].map(|member| set.nodes[member].pid());
    let mut endpoints = Vec::from([0, 1].map(|it| endpoint(set.service_address(it).port(), &pids, false)));
    let mut running = Vec::new();
    for kind in &Kind::all()[1..] {
        let nodes = peers(context, *kind, 2, None);
        let (haproxy, [master, replica]) = (Haproxy::before(&nodes[0])?, [0, 1].map(|it| nodes[it].pid()));
        endpoints.extend([
            endpoint(nodes[0].port, &[master, replica], false),
            endpoint(haproxy.port, &[master, replica, haproxy.child.0.id()], false),
            endpoint(nodes[0].port, &[master, replica], true),
        ]);
        running.push((nodes, haproxy));
    }
    let mut shapes = made_up(context);
    for program in PROGRAMS {
        let work = record(program, endpoints[2].port, context.count(500))?;
        shapes.push(Shape { name: format!("{program}, as recorded"), data: Exchange::default(), work });
    }
    let (mut lines, mut ratios) = (Vec::new(), COLUMNS.map(|_| Vec::new()));
    for shape in &shapes {
        let rounds =
            context.in_turn(&endpoints, |it| cpu_ms(it, shape)).with_context(|| shape.name.clone())?;
        let (mut line, medians) = (vec![shape.name.clone()], Vec::from_iter(rounds.into_iter().map(median)));
        for ((_, ours, theirs), ratios) in COLUMNS.into_iter().zip(&mut ratios) {
            let better = medians[2..].chunks(3).map(|peer| peer[theirs]).fold(f64::INFINITY, f64::min);
            let ours = medians[ours];
            ratios.push(ours / better);
            line.push(format!("{} ({} / {})", short(ours / better), short(ours), short(better)));
        }
        lines.push(line);
    }
    for ((way, ..), ratios) in COLUMNS.into_iter().zip(ratios) {
        let middle = [median(ratios.clone())];
        findings.rows.push(Finding::from_largest(
            &format!("CPU of the median shape {way}"),
            &middle,
            "×",
            1.0,
        ));
        findings.rows.push(Finding::from_largest(&format!("CPU of every shape {way}"), &ratios, "×", 1.5));
    }
    findings.paragraph(
        "Shapes: the CPU time of master, replica and HAProxy together, with one request or pipeline at a time. \
         Each cell has the ratio to the better peer, and both times in ms.",
    );
    findings.table(&[&[""][..], &COLUMNS.map(|(way, ..)| way)].concat(), lines);
    Ok(())
}
