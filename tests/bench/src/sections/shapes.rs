//! Section about shapes of work that once cost many times as much as on the peers.

use anyhow::{Context as _, Result};

use super::context::{SectionContext, VALUE_SIZE, random};
use super::lines::{Measure, Table, cell, measure_rows};
use super::memory::{growth_bytes, settled_kib};
use super::replication::shard_on_both_cores;
use crate::findings::Findings;
use crate::job_queues::LIBRARIES;
use crate::load_generator::{self, Class, Pace, Request, Template, Until};
use crate::machine::{CoreChoice, cpu_seconds};
use crate::programs::Kind;
use crate::servers::{Launch, Server};
use crate::statistics::median;

/// The names for `--rows`, in the order of the table.
const ROWS: &[(&str, Measure)] =
    &[("commands", commands), ("jobs", jobs), ("cache", cache), ("replicated", replicated)];
/// No shape should cost more than this, as a ratio to the better peer.
const CLIFF: f64 = 1.5;

/// The data for [`COMMANDS`]: a request, and for how many numbers it is sent.
const DATA: &[(&str, u64)] = &[
    ("SET key:######### value EX 90000", 300_000),
    ("RPUSH {a}list element:#########", 300_000),
    ("HSET {a}hash field:######### value", 300_000),
    ("ZADD {a}sorted ######### member:#########", 1000),
    ("PFADD {a}counter# element:#########", 100_000),
    ("SETRANGE {a}bits# 1000000 x", 2),
    ("SET {a}json {\"items\":[{\"id\":1,\"price\":1.25},{\"id\":2,\"tags\":[\"a\",\"b\"]}]}", 1),
];

/// Each shape's name, and its requests with a semicolon between them.
const COMMANDS: &[(&str, &str)] = &[
    ("`SCAN MATCH {tag}*` among 300,000 keys", "SCAN 0 MATCH {a}* COUNT 100"),
    ("RANDOMKEY", "RANDOMKEY"),
    ("LREM at the end of a list of 300,000", "RPUSH {a}list job;LREM {a}list -1 job"),
    ("HGETALL of 300,000", "HGETALL {a}hash"),
    ("ZRANGESTORE of 1,000", "ZRANGESTORE {a}copy {a}sorted 0 -1"),
    ("PFMERGE", "PFMERGE {a}merged {a}counter0 {a}counter1"),
    ("BITCOUNT of 1 MB", "BITCOUNT {a}bits0"),
    ("GET of 1 MB", "GET {a}bits0"),
    (
        "cjson and cmsgpack",
        "EVAL cjson.encode(cmsgpack.unpack(cmsgpack.pack(cjson.decode(redis.call('get',KEYS[1]))))) 1 {a}json",
    ),
];

/// Measures the rows of `--rows`, or all.
///
/// # Errors
/// When `--rows` has an unknown name.
pub fn table(context: &SectionContext<'_>) -> Result<Findings> {
    measure_rows(context, ROWS)
}

fn template(request: &str) -> Template {
    Template::of(&request.split(' ').collect::<Vec<_>>())
}

/// Adds a line with each server's rounds, and judges their medians.
fn add(table: &mut Table, (work, unit): (&str, &str), rounds: Vec<Vec<f64>>, goal: f64) {
    table.judge(work, unit.trim(), &rounds.iter().map(|own| median(own.clone())).collect::<Vec<_>>(), goal);
    table.add(work, rounds.into_iter().map(|own| cell(own, unit)));
}

/// The server's CPU time in µs for each of the units that `work` says it has done.
fn cpu_us(server: &Server, work: impl FnOnce() -> Result<f64>) -> Result<f64> {
    let (before, units) = (cpu_seconds(server.pid())?, work()?);
    Ok((cpu_seconds(server.pid())? - before) * 1e6 / units)
}

/// One client that sends these requests together, again and again.
fn repeating(requests: &str, pipeline: usize) -> Class<'static> {
    let requests: Vec<Template> = requests.split(';').map(template).collect();
    let next = Box::new(move |out: &mut Vec<u8>| {
        requests.iter().for_each(|request| request.write(out, 0));
        Request { kind: 0, replies: requests.len() as u32 }
    });
    Class { clients: 1, pipeline, pace: Pace::Closed, next }
}

fn commands(context: &SectionContext<'_>, table: &mut Table) -> Result<()> {
    let servers =
        context.start_all(|kind| Launch::of(kind).without_rewrites().if_holdfast(&["--scrub-rate", "0"]))?;
    for (server, (request, count)) in
        servers.iter().flat_map(|server| DATA.iter().map(move |it| (server, it)))
    {
        context.fill(server, &template(request), context.count(*count))?;
    }
    let idle = |server: &Server| {
        settled_kib(context, server)?;
        let time = context.seconds(2.0);
        cpu_us(server, || {
            std::thread::sleep(time);
            Ok(time.as_secs_f64())
        })
    };
    add(
        table,
        ("a second without requests, 300,000 keys that expire", " µs CPU"),
        context.in_turn(&servers, idle)?,
        CLIFF,
    );
    for (work, requests) in COMMANDS {
        let rounds = context.in_turn(&servers, |server| {
            let (mut client, until) = ([repeating(requests, 4)], Until::Elapsed(context.seconds(0.3)));
            cpu_us(server, || Ok(load_generator::run(server.port, 1, &mut client, until)?.answered() as f64))
        });
        add(table, (work, " µs CPU"), rounds.context(*work)?, CLIFF);
    }
    Ok(())
}

fn jobs(context: &SectionContext<'_>, table: &mut Table) -> Result<()> {
    let servers =
        context.start_all(|kind| Launch { cluster: false, ..Launch::of(kind).without_rewrites() })?;
    for library in LIBRARIES {
        let count = context.count(5000);
        let run =
            |server: &Server| cpu_us(server, || library.run(server.port, 10, count).map(|_| count as f64));
        let work = format!("a job of {}, ten at a time", library.name);
        add(table, (&work, " µs CPU"), context.in_turn(&servers, run)?, 0.85);
    }
    Ok(())
}

fn cache(context: &SectionContext<'_>, table: &mut Table) -> Result<()> {
    let set = |key: &str, bytes| template(&format!("SET {key} {} EX 90000", "v".repeat(bytes)));
    let mut lines: [Vec<Vec<f64>>; 3] = Default::default();
    for kind in Kind::all() {
        let (server, keys) = (context.start(&Launch::of(kind).without_rewrites())?, context.count(500_000));
        lines[0].push(vec![
            growth_bytes(context, &server, &set("key:############", VALUE_SIZE), keys)? / keys as f64,
        ]);
        let limits = ["--maxmemory", "100mb", "--maxmemory-policy", "allkeys-lru"];
        let server = context.start(&Launch::of(kind).without_rewrites().with(&limits))?;
        // Each size fills the memory 1.3 times. The keys before the last have one hash tag.
        for (prefix, bytes) in [("small", 60), ("{large}", 1100), ("medium", 300)] {
            let count = context.count(130_000_000 / (bytes as u64 + 100));
            context.fill(&server, &set(&format!("{prefix}:#########"), bytes), count)?;
            settled_kib(context, &server)?;
        }
        lines[1].push(vec![settled_kib(context, &server)? as f64 * 1024e-6]);
        lines[2].push(vec![server.ask(&["KEYS", "{large}*"])?.array().len() as f64]);
    }
    let [key, resident, stale] = lines;
    add(table, ("memory for a key of 16 + 100 bytes with an expiry", " bytes"), key, 0.85);
    add(
        table,
        ("resident memory with `maxmemory 100mb`, after values of 60, 1,100 and 300 bytes", " MB"),
        resident,
        1.2,
    );
    table.add(
        "… old keys under one hash tag that were not evicted",
        stale.into_iter().map(|own| cell(own, "")),
    );
    Ok(())
}

fn replicated(context: &SectionContext<'_>, table: &mut Table) -> Result<()> {
    context.on_cores(CoreChoice::BothCores, || {
        let start = |kind| shard_on_both_cores(context, kind, "in-sync");
        let shards = Kind::all().into_iter().map(start).collect::<Result<Vec<_>>>()?;
        let get = template("GET {a}still");
        for (work, reads, goal) in [
            ("a safe write of one client (others: `WAIT 1`), median", false, 1.0),
            ("GET of an unchanged key beside that writer in its slot, median", true, CLIFF),
        ] {
            let rounds = context.in_turn(&shards, |shard| {
                let waits = if shard.master.kind.is_holdfast() { "" } else { ";WAIT 1 0" };
                let mut clients = vec![repeating(&format!("SET {{a}}key value{waits}"), 1)];
                clients.extend(reads.then(|| random(1, 1, Pace::Closed, 1, &get, 1)));
                let until = Until::Elapsed(context.seconds(1.0));
                Ok(load_generator::run(shard.master.port, 2, &mut clients, until)?
                    .latency_us(reads.into(), 0.5))
            })?;
            add(table, (work, " µs"), rounds, goal);
        }
        Ok(())
    })
}
