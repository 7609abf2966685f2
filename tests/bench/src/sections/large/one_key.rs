//! Rows about one large key on a master with one replica.

use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::Result;
use holdfast_harness::client::encode;
use holdfast_harness::process::Node;

use super::steps::{checkpoint, compared, fill, remove, run, wait_until_idle};
use crate::findings::{Finding, Findings};
use crate::load_generator::{self, Class, Outcome, Pace, Request, Until};
use crate::machine::{cpu_seconds, forget_peak, status_kib};
use crate::programs::Kind;
use crate::sections::context::{CLIENTS, SectionContext};
use crate::sections::replica_set::setups::{peers, replica_set};

/// Measures on a new master and its replica.
fn with_pair<T>(
    context: &SectionContext<'_>,
    kind: Kind,
    measure: impl FnOnce(&[Node]) -> Result<T>,
) -> Result<T> {
    if kind == Kind::Holdfast {
        return measure(&replica_set(context, 2, None).nodes);
    }
    let nodes = peers(context, kind, 2, None);
    let measured = measure(&nodes)?;
    remove(nodes).map(|()| measured)
}

/// Removes four of five million elements.
pub fn removal(context: &SectionContext<'_>, findings: &mut Findings) -> Result<()> {
    let count = context.count(5_000_000);
    let (kept, removed) = (count / 5, count - count / 5);
    let shapes = [
        ("list", "'rpush', 'k', v:sub(1, 32) .. i", format!("LTRIM k {removed} -1")),
        ("sorted set", "'zadd', 'k', i, v:sub(1, 32) .. i", format!("ZREMRANGEBYRANK k 0 {}", removed - 1)),
        ("stream", "'xadd', 'k', i, 'job', v:sub(1, 32) .. i", format!("XTRIM k MAXLEN {kept}")),
    ];
    for (name, add, command) in shapes {
        let work = format!("removing {removed} of {count} elements of a {name}");
        let measure = |nodes: &[Node]| {
            let totals = || -> Result<[f64; 2]> {
                nodes.iter().for_each(wait_until_idle);
                let seconds = cpu_seconds(nodes[0].pid())? + cpu_seconds(nodes[1].pid())?;
                Ok([1000.0 * seconds, nodes[0].client().info("master_repl_offset")])
            };
            fill(&nodes[0], count, add, 1)?;
            // The sync of the fill must not count.
            std::thread::sleep(context.seconds(2.0));
            let before = totals()?;
            run(&nodes[0], &Vec::from_iter(command.split(' ')), 1)?;
            totals().map(|after| [after[0] - before[0], after[1] - before[1]])
        };
        let pairs = context.pairs(&work, |kind| with_pair(context, kind, measure))?;
        findings.rows.push(compared(&work, "processor ms of master and replica", &pairs, |it| it[0], 1.5));
        findings.rows.push(Finding::from_largest(
            "… its log",
            &Vec::from_iter(pairs.iter().map(|it| it[0][1])),
            " bytes",
            1000.0,
        ));
    }
    Ok(())
}

/// Pushes to a list of 1 GB through a checkpoint, and renames it.
pub fn long_list(context: &SectionContext<'_>, findings: &mut Findings) -> Result<()> {
    let count = context.count(1_000_000);
    let list = format!("a list of {} MB", count / 1000);
    let pairs = context.pairs(&list, |kind| {
        with_pair(context, kind, |nodes| {
            fill(&nodes[0], count, "'rpush', 'k', v", 1)?;
            let pushes = push_through_checkpoint(&nodes[0], kind)?;
            let mut resident = Vec::new();
            for node in nodes {
                forget_peak(node.pid())?;
                resident.push(status_kib(node.pid(), "VmRSS")?);
            }
            run(&nodes[0], &["RENAME", "k", "in-another-slot"], 1)?;
            let mut extra_kib = 0;
            for (node, before) in nodes.iter().zip(resident) {
                extra_kib = extra_kib.max(status_kib(node.pid(), "VmHWM")?.saturating_sub(before));
            }
            Ok((pushes, extra_kib as f64 * 1.024 / count as f64))
        })
    })?;
    let (work, extra) =
        (format!("RENAME of {list}: most extra memory on a member"), pairs.iter().map(|it| it[0].1));
    findings.rows.push(Finding::from_largest(&work, &Vec::from_iter(extra), " of the value", 0.25));
    for (of, quantile) in [("p99.9, ms", 0.999), ("longest wait, ms", 1.0)] {
        let work = format!("pushes to {list} through a checkpoint");
        findings.rows.push(compared(&work, of, &pairs, |it| it.0.latency_us(0, quantile) / 1000.0, 1.0));
    }
    findings.paragraph("Pushes: 5,000 a second in an open loop. On the peer each is followed by `WAIT 1`.");
    Ok(())
}

fn push_through_checkpoint(master: &Node, kind: Kind) -> Result<Outcome> {
    let (mut request, mut replies) = (encode(&["LPUSH", "k", &"x".repeat(100)]), 1);
    if !kind.is_holdfast() {
        request.extend(encode(&["WAIT", "1", "0"]));
        replies += 1;
    }
    let (is_done, port) = (AtomicBool::new(false), master.port);
    std::thread::scope(|scope| {
        let pushes = scope.spawn(|| {
            let next = Box::new(|out: &mut Vec<u8>| {
                out.extend(&request);
                Request { kind: 0, replies }
            });
            let class = Class { clients: CLIENTS, pipeline: 1, pace: Pace::Open(5000.0), next };
            load_generator::run(port, 1, &mut [class], Until::FlagSet(&is_done))
        });
        // The pushes must be under way when the peer forks.
        std::thread::sleep(std::time::Duration::from_millis(200));
        let taken = scope.spawn(|| checkpoint(master, kind)).join();
        is_done.store(true, Ordering::Relaxed);
        taken.and(pushes.join()).map_err(|_| anyhow::anyhow!("the checkpoint has failed; see above"))?
    })
}
