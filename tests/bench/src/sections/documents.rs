//! Section about JSON and search. Each figure stands beside its floor: the same data in a hash, the same
//! write without an index, or a bare scan of the vectors. `--rows` chooses among its rows.

use std::process::Command;
use std::time::Instant;

use anyhow::{Result, anyhow, ensure};
use holdfast_harness::client::{Client, Reply, encode};
use holdfast_harness::foreign_clients::python_with;
use holdfast_test_support::wait::wait_until;

use super::context::{SectionContext, random, ratios};
use super::memory::growth_bytes;
use super::replica_set::setups::replica_set;
use crate::findings::{Bound, Finding, Findings};
use crate::load_generator::{self, Pace, Template, Until};
use crate::machine::{CoreChoice, cpu_seconds};
use crate::programs::Kind;
use crate::servers::{Launch, Server};
use crate::statistics::{median, short};

type Measure = fn(&SectionContext<'_>, &mut Findings) -> Result<()>;

/// The names for `--rows`, in the order of the report.
const ROWS: &[(&str, Measure)] = &[
    ("instructions", super::large::instructions),
    ("whole", whole_documents),
    ("field", one_field),
    ("indexed", indexed),
    ("nearest", nearest),
    ("failover", failover),
];

const KEY: &str = "doc:#########";
const CREATE: &str = "FT.CREATE docs ON JSON PREFIX 1 doc: SCHEMA $.kind AS kind TAG $.n AS n NUMERIC";
const DIMENSIONS: usize = 768;
/// Prints faiss's processor time for the nearest ten of so many vectors, in µs.
const FAISS: &str = "import sys, time, faiss, numpy
faiss.omp_set_num_threads(1)
count, dimensions, searches = map(int, sys.argv[1:])
index, vectors = faiss.IndexFlatL2(dimensions), numpy.random.default_rng(1).random((count, dimensions), 'float32')
index.add(vectors)
began = time.process_time()
for _ in range(searches): index.search(vectors[:1], 10)
print((time.process_time() - began) / searches * 1e6)";

/// Measures the rows of `--rows`, or all.
///
/// # Errors
/// When `--rows` has an unknown name, a program is not installed, or a server fails.
pub fn rows(context: &SectionContext<'_>) -> Result<Findings> {
    let mut findings = Findings::default();
    for (name, measure) in context.chosen_rows(ROWS)? {
        context.announce(&format!("row {name}"));
        measure(context, &mut findings)?;
    }
    findings.paragraph("Documents have 20 fields and 1 KB. Times are the server's processor time in µs, with 16 requests in a batch.");
    Ok(findings)
}

/// Twenty fields. A million documents have 100,000 kinds.
fn fields(version: u8) -> Vec<(String, String)> {
    let first = [("kind", format!("k{version}x#####")), ("n", format!("{version}#########"))];
    let others = (2..20).map(|number| (format!("field{number:02}"), format!("{:v<32}#########", "")));
    first.into_iter().map(|(name, value)| (name.to_owned(), value)).chain(others).collect()
}

fn document(version: u8) -> String {
    let member = |(name, value): (String, String)| match &name[..] {
        "n" => format!(r#""n":{value}"#),
        _ => format!(r#""{name}":"{value}""#),
    };
    format!("{{{}}}", Vec::from_iter(fields(version).into_iter().map(member)).join(","))
}

fn set_document(version: u8) -> Template {
    Template::of(&["JSON.SET", KEY, "$", &document(version)])
}

fn set_hash() -> Template {
    let pairs = fields(1).into_iter().flat_map(|(name, value)| [name, value]);
    Template::of(&Vec::from_iter(["HSET", "hash:#########"].map(str::to_owned).into_iter().chain(pairs)))
}

fn words(text: &str) -> Vec<&str> {
    text.split(' ').collect()
}

fn run(server: &Server, command: &str) -> Result<()> {
    let reply = server.ask(&words(command))?;
    ensure!(!matches!(reply, Reply::Error(_)), "{command} is answered {reply}");
    Ok(())
}

fn start(context: &SectionContext<'_>, kind: Kind) -> Result<Server> {
    context.start(&Launch { cluster: false, ..Launch::of(kind).without_rewrites() })
}

/// The server's processor time during `work`, in µs for each of `count` requests.
fn cost_of<T>(server: &Server, count: u64, work: impl FnOnce() -> Result<T>) -> Result<f64> {
    let before = cpu_seconds(server.pid())?;
    work()?;
    Ok((cpu_seconds(server.pid())? - before) * 1e6 / count as f64)
}

/// As [`cost_of`], for requests with random numbers below `keys`.
fn cost(server: &Server, request: &Template, keys: u64, count: u64) -> Result<f64> {
    let mut load = [random(4, 16, Pace::Closed, 0, request, keys)];
    cost_of(server, count, || load_generator::run(server.port, 1, &mut load, Until::Requests(count)))
}

/// The row for a figure and its floor, which `measure` gives once for each round.
fn beside(
    context: &SectionContext<'_>,
    work: &str,
    at_most: f64,
    mut measure: impl FnMut() -> Result<[f64; 2]>,
) -> Result<Finding> {
    let pairs = (0..context.rounds()).map(|_| measure()).collect::<Result<Vec<_>>>()?;
    let [own, floor] = [0, 1].map(|side| short(median(pairs.iter().map(|pair| pair[side]))));
    Ok(Finding::from_ratio(
        work,
        "time",
        ratios(&pairs, |it| *it),
        Bound::AtMost(at_most),
        &format!("{own} and {floor}"),
    ))
}

fn whole_documents(context: &SectionContext<'_>, findings: &mut Findings) -> Result<()> {
    let (servers, keys) = (Kind::all().into_iter().map(|kind| start(context, kind)), context.count(100_000));
    let servers = servers.collect::<Result<Vec<_>>>()?;
    let (ours, peers) = (&servers[0], &servers[1..]);
    let share =
        growth_bytes(context, ours, &set_document(1), keys)? / (keys as f64 * document(1).len() as f64);
    findings.rows.push(Finding::from_largest("resident memory, beside the text", &[share], "×", 1.3));
    peers.iter().try_for_each(|peer| context.fill(peer, &set_hash(), keys).map(drop))?;
    for (work, own, floor) in [
        ("JSON.SET, beside the better peer's HSET", set_document(1), set_hash()),
        (
            "JSON.GET, beside its HGETALL",
            Template::of(&["JSON.GET", KEY]),
            Template::of(&["HGETALL", "hash:#########"]),
        ),
    ] {
        findings.rows.push(beside(context, work, 1.5, || {
            let least = peers
                .iter()
                .try_fold(f64::MAX, |least, it| cost(it, &floor, keys, keys).map(|us| us.min(least)));
            Ok([cost(ours, &own, keys, keys)?, least?])
        })?);
    }
    Ok(())
}

fn one_field(context: &SectionContext<'_>, findings: &mut Findings) -> Result<()> {
    const PARTS: u64 = 10_000;
    let (server, count) = (start(context, Kind::Holdfast)?, context.count(100_000));
    run(&server, "JSON.SET large $ {}")?;
    context.fill(&server, &Template::of(&["JSON.SET", "large", "$.part####", &document(1)]), PARTS)?;
    context.fill(&server, &set_document(1), PARTS)?;
    let [large, small] = [["large", "$.part####.field10"], [KEY, "$.field10"]]
        .map(|[key, path]| Template::of(&["JSON.SET", key, path, r#""changed#########""#]));
    findings.rows.push(beside(context, "one field of 10 MB, beside one of 1 KB", 2.0, || {
        Ok([cost(&server, &large, PARTS, count)?, cost(&server, &small, PARTS, count)?])
    })?);
    let before = server.number("replication", "master_repl_offset")?;
    context.fill(&server, &large, PARTS)?;
    let logged = (server.number("replication", "master_repl_offset")? - before) / PARTS as f64;
    findings.rows.push(Finding::from_largest("… its log", &[logged], " bytes", 150.0));
    Ok(())
}

fn indexed(context: &SectionContext<'_>, findings: &mut Findings) -> Result<()> {
    let (server, keys, count) = (start(context, Kind::Holdfast)?, context.keys(), context.count(100_000));
    context.fill(&server, &set_document(1), keys)?;
    context.fill(&server, &set_hash(), count)?;
    let build =
        || cost_of(&server, 1_000_000, || run(&server, CREATE).and_then(|()| run(&server, "FT.INFO docs")));
    let mut seconds = vec![build()?];
    let (search, read) = ("FT.SEARCH docs @kind:{k1x#####}", "HGETALL hash:#########");
    findings.rows.push(beside(context, &format!("ten hits among {keys}, beside one HGETALL"), 20.0, || {
        let [search, read] = [search, read].map(|it| cost(&server, &Template::of(&words(it)), count, count));
        Ok([search?, read?])
    })?);
    // Each write changes both indexed fields.
    let mut versions = (2..=9).cycle();
    let mut write = || cost(&server, &set_document(versions.next().unwrap_or(1)), keys, count);
    findings.rows.push(beside(
        context,
        "JSON.SET with a TAG and a NUMERIC field, beside no index",
        2.0,
        || {
            run(&server, "FT.DROPINDEX docs")?;
            super::memory::settled_kib(context, &server)?;
            let floor = write()?;
            seconds.push(build()?);
            Ok([write()?, floor])
        },
    )?);
    findings.rows.push(Finding::from_largest(
        &format!("building that index of {keys}"),
        &seconds,
        " s",
        10.0,
    ));
    Ok(())
}

fn nearest(context: &SectionContext<'_>, findings: &mut Findings) -> Result<()> {
    let target = concat!(env!("CARGO_MANIFEST_DIR"), "/../../target/tmp");
    let python = python_with("faiss", target, &["faiss-cpu"]).map_err(|why| anyhow!(why))?;
    let (server, count) = (start(context, Kind::Holdfast)?, context.count(100_000));
    run(
        &server,
        &format!(
            "FT.CREATE near SCHEMA kind TAG v VECTOR FLAT 6 TYPE FLOAT32 DIM {DIMENSIONS} DISTANCE_METRIC L2"
        ),
    )?;
    let (mut client, vector) = (Client::connect(server.port)?, || {
        Vec::from_iter((0..DIMENSIONS).flat_map(|_| fastrand::f32().to_le_bytes()))
    });
    for number in 0..count {
        let [key, kind] = [number, number % 100].map(|it| it.to_string());
        client.try_call(&[b"HSET", key.as_bytes(), b"kind", kind.as_bytes(), b"v", &vector()])?;
    }
    for (filter, matches) in [("*", count), ("(@kind:{0})", count.div_ceil(100))] {
        let (query, probe, searches) =
            (format!("{filter}=>[KNN 10 @v $v]"), vector(), (3_000_000 / matches).min(3000));
        let text = ["FT.SEARCH", "near", &query, "NOCONTENT", "DIALECT", "2", "PARAMS", "2", "v"];
        let request = encode(&Vec::from_iter(text.iter().map(|it| it.as_bytes()).chain([&probe[..]])));
        findings.rows.push(beside(
            context,
            &format!("nearest ten of {matches} among {count} vectors, beside faiss"),
            1.3,
            || {
                let mut search = |_| -> Result<()> {
                    client.send_raw(&request)?;
                    ensure!(matches!(client.read()?, Reply::Array(_)), "the search has failed");
                    Ok(())
                };
                let own = cost_of(&server, searches, || (0..searches).try_for_each(&mut search))?;
                let numbers = [matches, DIMENSIONS as u64, searches].map(|it| it.to_string());
                let output = Command::new(&python).args(["-c", FAISS]).args(numbers).output()?;
                ensure!(output.status.success(), "faiss: {}", String::from_utf8_lossy(&output.stderr));
                Ok([own, String::from_utf8_lossy(&output.stdout).trim().parse()?])
            },
        )?);
    }
    Ok(())
}

fn failover(context: &SectionContext<'_>, findings: &mut Findings) -> Result<()> {
    context.on_cores(CoreChoice::BothCores, || {
        let (mut set, keys, mut seconds) =
            (replica_set(context, 3, None), context.count(100_000), Vec::new());
        wait_until("the index", || set.nodes[0].say(CREATE) == "OK");
        let mut request = Vec::new();
        (0..keys).for_each(|number| set_document(1).write(&mut request, number));
        let mut client = set.client(0);
        client.send_raw(&request)?;
        (0..keys).try_for_each(|_| client.read().map(drop))?;
        let search = words("FT.SEARCH docs * LIMIT 0 0");
        for _ in 0..context.rounds() {
            let master = set.wait_until_settled();
            set.nodes.iter().for_each(|node| drop(node.client().call(&search)));
            set.kill9(master);
            let write = || {
                let mut client = Client::connect(set.service_address((master + 1) % 3)).ok()?;
                client.try_call(&["SET", "first", "write"]).ok()?.is_ok().then_some(client)
            };
            let mut served = None;
            wait_until("a write", || {
                served = write();
                served.is_some()
            });
            let (began, reply) = (Instant::now(), served.map(|mut client| client.call(&search).flat()));
            seconds.push(began.elapsed().as_secs_f64());
            ensure!(reply == Some(keys.to_string()), "the first search is answered {reply:?}");
            set.restart(master);
        }
        findings.rows.push(Finding::from_largest(
            "from the first write after a failover to a search's reply",
            &seconds,
            " s",
            0.1,
        ));
        Ok(())
    })
}
