//! Section about what applications do beside reading and writing keys: events, jobs, locks, messages.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::time::Instant;

use anyhow::{Context as _, Result, ensure};
use holdfast_harness::client::{Client, Reply, encode};

use super::context::{CLIENTS, SectionContext, of_server, random, ratios};
use crate::findings::{Bound, Finding, Findings};
use crate::load_generator::{self, Pace, Template, Until};
use crate::machine::{cpu_seconds, status_kib};
use crate::programs::Kind;
use crate::servers::{Launch, Server};
use crate::statistics::{median, short};

/// The goal for the CPU time per request, as a ratio to the peer.
const CPU: Bound = Bound::AtMost(0.8);
/// The goal for the memory, as a ratio to the peer.
const MEMORY: Bound = Bound::AtMost(0.75);
/// Entries that a worker reads with one XREADGROUP.
const TAKEN: u64 = 10;
/// Number of subscribers that receive each message.
const SUBSCRIBERS: usize = 100;

/// The script that applications commonly release a lock with: it deletes the key if it still holds the
/// caller's token.
const RELEASE: &str =
    "if redis.call('get',KEYS[1]) == ARGV[1] then return redis.call('del',KEYS[1]) else return 0 end";

/// Adds an event of three small fields.
fn event() -> Template {
    Template::of(&["XADD", "events", "*", "order", "############", "state", "paid", "amount", "####"])
}

/// CPU time of the server in µs, for each of the `count` requests (or entries) of `work`.
fn cpu_us(server: &Server, count: u64, work: impl FnOnce() -> Result<()>) -> Result<f64> {
    let before = cpu_seconds(server.pid())?;
    work()?;
    Ok((cpu_seconds(server.pid())? - before) * 1e6 / count as f64)
}

/// Measures CPU time per request, the time to serve a blocked client, and the memory of streams.
///
/// # Errors
/// When a server fails.
pub fn of_applications(context: &SectionContext<'_>) -> Result<Findings> {
    let mut findings = Findings::default();
    let servers = context.start_both(|kind| Launch::of(kind).without_rewrites())?;
    let mut cpu = |work: &str, count: u64, run: &dyn Fn(&Server, u64) -> Result<()>| -> Result<()> {
        let pairs = context.pairs(work, |kind| {
            let server = of_server(&servers, kind);
            cpu_us(server, count, || run(server, count))
        })?;
        let own = |index: usize| short(median(pairs.iter().map(|pair| pair[index])));
        let figures = format!("{} µs against {}", own(0), own(1));
        findings.rows.push(Finding::from_ratio(work, "CPU", ratios(&pairs, |&us| us), CPU, &figures));
        Ok(())
    };
    let (event, release) = (event(), Template::of(&["EVAL", RELEASE, "1", "lock:############", "token"]));
    let send = |template: &Template, pipeline: usize, server: &Server, count: u64| -> Result<()> {
        let mut classes = [random(CLIENTS, pipeline, Pace::Closed, 0, template, 1_000_000)];
        load_generator::run(server.port, 1, &mut classes, Until::Requests(count)).map(|_| ())
    };
    cpu("XADD, P=1", context.count(100_000), &|server, count| send(&event, 1, server, count))?;
    cpu("XADD, P=16", context.count(400_000), &|server, count| send(&event, 16, server, count))?;
    cpu("XREADGROUP of ten entries and XACK, for each entry", context.count(200_000), &take_events)?;
    cpu("EVAL that releases a lock, P=16", context.count(200_000), &|server, count| {
        send(&release, 16, server, count)
    })?;
    let published = format!("PUBLISH to {SUBSCRIBERS} subscribers, P=16");
    cpu(&published, context.count(20_000), &publish)?;
    drop(servers);
    hand_over(context, &mut findings)?;
    memory(context, &mut findings)?;
    findings.paragraph(
        "CPU is the server's, for each request (or entry). XREADGROUP and XACK: one worker, one after the other. The hand-over: one client waits in \
         BLPOP, another pushes; the time from the push until the first has the element, median of a run. Memory: growth of VmRSS.",
    );
    Ok(findings)
}

/// Adds `count` entries to a stream in batches, and reads and acknowledges each batch as a consumer.
fn take_events(server: &Server, count: u64) -> Result<()> {
    let mut client = Client::connect(server.port)?;
    client.call(&["DEL", "jobs"]);
    client.call(&["XGROUP", "CREATE", "jobs", "workers", "0", "MKSTREAM"]);
    let add = encode(&["XADD", "jobs", "*", "job", "1"]);
    for _ in 0..count / TAKEN {
        client.send_raw(&add.repeat(TAKEN as usize))?;
        for _ in 0..TAKEN {
            client.read()?;
        }
        let taken = TAKEN.to_string();
        let read = ["XREADGROUP", "GROUP", "workers", "me", "COUNT", &taken, "STREAMS", "jobs", ">"];
        let stream = client.try_call(&read)?.array().into_iter().next().context("no entries")?;
        let entries = stream.array().into_iter().nth(1).context("no entries")?.array();
        let ids = entries.into_iter().filter_map(|entry| entry.array().into_iter().next());
        let mut args = vec!["XACK".to_owned(), "jobs".to_owned(), "workers".to_owned()];
        args.extend(ids.map(|id| id.text()));
        let acknowledged = client.try_call(&args)?;
        ensure!(acknowledged == Reply::Integer(TAKEN as i64), "XACK answers {acknowledged}");
    }
    Ok(())
}

/// Publishes `count` messages of sixteen bytes, and reads them as every subscriber.
fn publish(server: &Server, count: u64) -> Result<()> {
    const AT_ONCE: usize = 16;
    let message = encode(&["message", "news", "0123456789abcdef"]);
    let mut subscribers = Vec::new();
    for _ in 0..SUBSCRIBERS {
        let mut socket = TcpStream::connect(("127.0.0.1", server.port))?;
        socket.write_all(&encode(&["SUBSCRIBE", "news"]))?;
        // The reply to SUBSCRIBE is an array: the word, the channel and the count.
        socket.read_exact(&mut vec![0; encode(&["subscribe", "news"]).len() + ":1\r\n".len()])?;
        subscribers.push(socket);
    }
    let mut publisher = Client::connect(server.port)?;
    let batch = encode(&["PUBLISH", "news", "0123456789abcdef"]).repeat(AT_ONCE);
    let mut received = vec![0; message.len() * AT_ONCE];
    for _ in 0..count / AT_ONCE as u64 {
        publisher.send_raw(&batch)?;
        for _ in 0..AT_ONCE {
            publisher.read()?;
        }
        for socket in &mut subscribers {
            socket.read_exact(&mut received)?;
            ensure!(received.starts_with(&message), "a subscriber received something else than the message");
        }
    }
    Ok(())
}

/// The median time from a push until the client that is blocked in BLPOP has the element, in µs.
///
/// # Errors
/// When the server fails.
pub fn hand_over_us(context: &SectionContext<'_>, server: &Server) -> Result<f64> {
    let (mut waits, mut pushes) = (Client::connect(server.port)?, Client::connect(server.port)?);
    // This polling client stays connected. Otherwise the measurement would include closing its connection.
    let mut looks = Client::connect(server.port)?;
    let mut times = Vec::new();
    for _ in 0..context.count(5_000) {
        waits.send(&["BLPOP", "queue", "0"])?;
        // Not INFO: in holdfast it visits all slots, and would leave the processor's caches cold for the
        // push.
        while !looks.try_call(&["CLIENT", "LIST"])?.text().contains("flags=b") {}
        let began = Instant::now();
        pushes.send(&["RPUSH", "queue", "job"])?;
        waits.read()?;
        times.push(began.elapsed().as_secs_f64() * 1e6);
        pushes.read()?;
    }
    Ok(median(times))
}

/// Measures the time from a push until the client that is blocked in BLPOP has the element.
fn hand_over(context: &SectionContext<'_>, findings: &mut Findings) -> Result<()> {
    let work = "BLPOP, from the push until the blocked client has the element";
    let servers = context.start_both(Launch::of)?;
    let pairs = context.pairs(work, |kind| hand_over_us(context, of_server(&servers, kind)))?;
    let own = |index: usize| short(median(pairs.iter().map(|pair| pair[index])));
    let figures = format!("{} µs against {}", own(0), own(1));
    findings.rows.push(Finding::from_ratio(
        work,
        "time",
        ratios(&pairs, |&us| us),
        Bound::AtMost(1.0),
        &figures,
    ));
    Ok(())
}

/// Measures the memory of an entry of a stream, and of a pending entry: delivered to a consumer and not
/// acknowledged.
fn memory(context: &SectionContext<'_>, findings: &mut Findings) -> Result<()> {
    context.announce("memory of streams");
    let count = context.count(1_000_000);
    let measure = |kind: Kind| -> Result<[f64; 2]> {
        let server = context.start(&Launch::of(kind))?;
        let resident = || -> Result<f64> {
            server.wait_until_settled()?;
            Ok((status_kib(server.pid(), "VmRSS")? * 1024) as f64)
        };
        // First let the log and client buffers grow to their full size, so that they are not attributed to
        // the stream.
        context.fill(&server, &Template::of(&["SET", "warm", "############"]), count)?;
        let before = resident()?;
        context.fill(&server, &event(), count)?;
        let with_entries = resident()?;
        let mut client = Client::connect(server.port)?;
        client.call(&["XGROUP", "CREATE", "events", "workers", "0"]);
        for _ in 0..count.div_ceil(1000) {
            let read = ["XREADGROUP", "GROUP", "workers", "me", "COUNT", "1000", "STREAMS", "events", ">"];
            client.try_call(&read)?;
        }
        let each = |bytes: f64| bytes / count as f64;
        Ok([each(with_entries - before), each(resident()? - with_entries)])
    };
    let [holdfast, redis] = [measure(Kind::Holdfast)?, measure(Kind::FIRST_PEER)?];
    for (index, what) in
        ["an entry of a stream, three small fields", "a pending entry"].into_iter().enumerate()
    {
        findings.rows.push(Finding::from_ratio(
            what,
            "memory",
            ratios(&[[holdfast[index], redis[index]]], |&bytes| bytes),
            MEMORY,
            &format!("{:.0} bytes against {:.0}", holdfast[index], redis[index]),
        ));
    }
    Ok(())
}
