//! Section about `maxdata`: a list, a stream and many keys that are larger than memory. holdfast runs beside
//! Kvrocks in the same memory limit, and beside itself with all data in memory. Each load runs once.

/// The servers that are compared.
mod server;

use anyhow::Result;

use super::context::{CLIENTS, KEY_SIZE, SectionContext};
use crate::findings::{Bound, Finding, Findings};
use crate::load_generator::{Class, Pace, Request};
use crate::statistics::short;
use server::{CGROUP_BYTES, ColdServer, Cost, MAXMEMORY_BYTES, Subject};

/// Bytes of a value. Half of them are random, so that compression halves it.
const VALUE_BYTES: usize = 1000;
/// In a request, these words stand for a value and for a key.
const VALUE: &str = "VALUE";
const KEY: &str = "KEY";

type Row = fn(&SectionContext<'_>, &mut Findings) -> Result<()>;

/// Measures the chosen rows.
///
/// # Errors
/// When a server fails.
pub fn rows(context: &SectionContext<'_>) -> Result<Findings> {
    let all: [(&str, Row); 3] = [
        ("list", |context, findings| queue(context, findings, "list", "", ["LPUSH jobs VALUE", "RPOP jobs"])),
        ("stream", |context, findings| {
            let read = "XREADGROUP GROUP all worker COUNT 1 NOACK STREAMS jobs >";
            queue(
                context,
                findings,
                "stream",
                "XGROUP CREATE jobs all 0 MKSTREAM",
                ["XADD jobs * job VALUE", read],
            )
        }),
        ("keys", keys),
    ];
    let mut findings = Findings::default();
    if !Subject::all().contains(&Subject::Kvrocks) {
        findings.paragraph("**Kvrocks is not installed,** so the comparisons with it are missing.");
    }
    if ColdServer::start(context, Subject::Cold)?.limit.is_none() {
        findings.paragraph(
            "**No cgroup could be created, so the page cache hides all reads.** Run this as root.",
        );
    }
    for (_, row) in context.chosen_rows(&all)? {
        row(context, &mut findings)?;
    }
    Ok(findings)
}

/// Connections that send `request`. `next_key` gives the number of each key.
fn class<'a>(
    request: &'a str,
    (clients, pipeline): (usize, usize),
    mut next_key: impl FnMut() -> u64 + 'a,
) -> Class<'a> {
    let mut rng = fastrand::Rng::with_seed(94);
    let next = Box::new(move |out: &mut Vec<u8>| {
        out.extend(format!("*{}\r\n", request.split(' ').count()).bytes());
        for word in request.split(' ') {
            let mut bytes =
                if word == KEY { format!("key:{:012}", next_key()) } else { word.to_owned() }.into_bytes();
            if word == VALUE {
                bytes = vec![b'x'; VALUE_BYTES];
                rng.fill(&mut bytes[..VALUE_BYTES / 2]);
            }
            out.extend(format!("${}\r\n", bytes.len()).bytes());
            out.extend_from_slice(&bytes);
            out.extend(b"\r\n");
        }
        Request::of(0)
    });
    Class { clients, pipeline, pace: Pace::Closed, next }
}

/// The costs of two loads on one server, and the processor seconds of a start between them.
struct Measured {
    subject: Subject,
    loads: [Cost; 2],
    start_s: f64,
}

/// Compares a figure of [`Subject::Cold`] with that of `other`, if that was measured.
fn compare(
    (all, findings): (&[Measured], &mut Findings),
    (work, what): (&str, &str),
    (other, at_most): (Subject, f64),
    figure: fn(&Measured) -> f64,
) {
    let of = |subject| all.iter().find(|it| it.subject == subject).map(figure);
    let Some((own, theirs)) = of(Subject::Cold).zip(of(other)) else { return };
    let ratio = Vec::from_iter(Some(own / theirs).filter(|ratio| ratio.is_finite()));
    let figures = format!("{} against {} of {}", short(own), short(theirs), other.name());
    findings.rows.push(Finding::from_ratio(work, what, ratio, Bound::AtMost(at_most), &figures));
}

/// Adds a row for a figure that needs no comparison.
fn judge(findings: &mut Findings, work: &str, figure: f64, unit: &str, at_most: f64) {
    findings.rows.extend(figure.is_finite().then(|| Finding::from_largest(work, &[figure], unit, at_most)));
}

/// Fills one key to five times the cgroup, restarts the server, and drains the key.
fn queue(
    context: &SectionContext<'_>,
    findings: &mut Findings,
    kind: &str,
    setup: &str,
    [add, take]: [&str; 2],
) -> Result<()> {
    let count = context.count(5 * CGROUP_BYTES / VALUE_BYTES as u64);
    let mut all = Vec::new();
    for subject in Subject::all() {
        context.announce(&format!("a {kind} of {count} values: {}", subject.name()));
        let mut server = ColdServer::start(context, subject)?;
        if !setup.is_empty() {
            server.ask(&Vec::from_iter(setup.split(' ')))?;
        }
        let fill = server.load(class(add, (8, 16), || 0), count)?;
        let start_s = server.restart()?;
        all.push(Measured {
            subject,
            loads: [fill, server.load(class(take, (8, 16), || 0), count)?],
            start_s,
        });
    }
    let work = &format!("filling and draining a {kind} of {count} values");
    let both_us = |it: &Measured| it.loads[0].processor_us + it.loads[1].processor_us;
    compare((&all, findings), (work, "processor time"), (Subject::Kvrocks, 0.67), both_us);
    compare((&all, findings), (work, "processor time"), (Subject::InMemory, 1.67), both_us);
    let longest_ms = |it: &Measured| it.loads[0].longest_ms.max(it.loads[1].longest_ms);
    compare((&all, findings), (work, "longest wait"), (Subject::InMemory, 2.0), longest_ms);
    compare((&all, findings), (work, "processor time of a start"), (Subject::InMemory, 2.5), |it| it.start_s);
    let written = all[0].loads[0].written_bytes / VALUE_BYTES as f64;
    judge(findings, &format!("{work}: bytes written for each byte added"), written, "", 3.5);
    Ok(())
}

/// Fills keys to five times `maxmemory`, overwrites random ones twice as often, restarts the server, and
/// reads random keys.
fn keys(context: &SectionContext<'_>, findings: &mut Findings) -> Result<()> {
    let count = context.count(5 * MAXMEMORY_BYTES / VALUE_BYTES as u64);
    let work = &format!("{count} keys");
    let random = || {
        let mut rng = fastrand::Rng::with_seed(count);
        move || rng.u64(..count)
    };
    let mut all = Vec::new();
    for subject in Subject::all() {
        context.announce(&format!("{work}: {}", subject.name()));
        let (mut server, mut numbers) = (ColdServer::start(context, subject)?, (0..count).cycle());
        server.load(class("SET KEY VALUE", (8, 16), || numbers.next().unwrap_or(0)), count)?;
        let set = server.load(class("SET KEY VALUE", (8, 16), random()), 2 * count)?;
        if subject == Subject::Cold {
            let files = server.number("cold_file_bytes")? / server.number("used_data")?;
            judge(findings, &format!("{work}: cold files for each byte of data"), files, "", 1.8);
            let written = set.written_bytes / VALUE_BYTES as f64;
            judge(findings, &format!("{work}: bytes written for each byte set"), written, "", 4.0);
        }
        let start_s = server.restart()?;
        let get = server.load(class("GET KEY", (CLIENTS, 1), random()), count / 4)?;
        if subject == Subject::Cold {
            let (reads, key_bytes) = (server.number("cold_reads")?, server.number("used_data_fixed")?);
            findings.paragraph(&format!(
                "With `maxdata`, the start and {} GETs made {reads} reads, and {} requests waited for a reader thread. \
                 What cannot be moved to disk takes {} bytes for each key, of which {KEY_SIZE} are its name.",
                count / 4,
                server.number("cold_waits")?,
                short(key_bytes / count as f64),
            ));
        }
        all.push(Measured { subject, loads: [set, get], start_s });
    }
    compare((&all, findings), (work, "processor time of SET"), (Subject::Kvrocks, 0.67), |it| {
        it.loads[0].processor_us
    });
    compare((&all, findings), (work, "processor time of GET"), (Subject::Kvrocks, 0.67), |it| {
        it.loads[1].processor_us
    });
    compare((&all, findings), (work, "longest wait of SET"), (Subject::InMemory, 2.0), |it| {
        it.loads[0].longest_ms
    });
    compare((&all, findings), (work, "processor time of a start"), (Subject::InMemory, 2.5), |it| it.start_s);
    Ok(())
}
