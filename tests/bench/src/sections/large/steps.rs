//! Steps that are the same for holdfast and its peer.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use holdfast_harness::client::{Reply, field};
use holdfast_harness::process::Node;
use holdfast_test_support::wait::wait_for;

use crate::findings::{Bound, Finding};
use crate::programs::Kind;
use crate::sections::context::ratios;
use crate::statistics::{median, short};

/// The longest time for one step.
pub const TIMEOUT: Duration = Duration::from_secs(900);

/// Runs a command, and waits until this many replicas have applied it.
pub fn run(master: &Node, command: &[&str], replicas: i64) -> Result<()> {
    let mut client = master.client();
    client.set_timeout(TIMEOUT);
    for command in [command, &["WAIT", &replicas.to_string(), "0"]] {
        let reply = client.try_call(command)?;
        ensure!(!matches!(reply, Reply::Error(_)), "{} is answered {reply}", command[0]);
    }
    Ok(())
}

/// Calls `redis.call(arguments)` for each `i` from 1 to `count`. `v` is a value of 1,000 bytes.
pub fn fill(master: &Node, count: u64, arguments: &str, replicas: i64) -> Result<()> {
    const BATCH: u64 = 10_000;
    let script = format!("local v = ARGV[3] for i = ARGV[1], ARGV[2] do redis.call({arguments}) end");
    // The peer compresses its files, so the value must not be regular.
    let value: String = std::iter::repeat_with(fastrand::alphanumeric).take(1000).collect();
    (1..=count).step_by(BATCH as usize).try_for_each(|first| {
        let last = count.min(first + BATCH - 1);
        run(master, &["EVAL", &script, "0", &first.to_string(), &last.to_string(), &value], replicas)
    })
}

/// Waits until a node neither frees memory nor writes a checkpoint in the background.
pub fn wait_until_idle(node: &Node) {
    let mut client = node.client();
    wait_for("background work to end", TIMEOUT, || {
        let info = client.say("INFO persistence memory");
        [
            "rdb_bgsave_in_progress",
            "aof_rewrite_in_progress",
            "aof_rewrite_scheduled",
            "lazyfree_pending_objects",
        ]
        .into_iter()
        .find(|name| field(&info, name).is_some_and(|value| value != "0"))
        .map(str::to_owned)
    });
}

/// Takes a checkpoint, or rewrites the peer's log.
pub fn checkpoint(node: &Node, kind: Kind) {
    wait_until_idle(node);
    let mut client = node.client();
    client.set_timeout(TIMEOUT);
    let written = kind.is_holdfast().then(|| client.info::<u64>("log_written_lsn"));
    client.say("BGREWRITEAOF");
    wait_for("the checkpoint", TIMEOUT, || {
        (written? > client.info::<u64>("log_checkpoint_lsn")).then(String::new)
    });
    wait_until_idle(node);
}

/// How many seconds `work` takes.
pub fn seconds_of(work: impl FnOnce()) -> f64 {
    let began = Instant::now();
    work();
    began.elapsed().as_secs_f64()
}

/// Ends the peer's nodes and removes their data, which could fill the disk.
pub fn remove(nodes: Vec<Node>) -> Result<()> {
    let directories = Vec::from_iter(nodes.into_iter().map(|node| node.directory().to_owned()));
    Ok(directories.iter().try_for_each(std::fs::remove_dir_all)?)
}

/// The row for one figure of both servers.
pub fn compared<T>(
    work: &str,
    of: &str,
    pairs: &[[T; 2]],
    figure: impl Fn(&T) -> f64,
    at_most: f64,
) -> Finding {
    let [ours, theirs] = [0, 1].map(|side| short(median(pairs.iter().map(|pair| figure(&pair[side])))));
    Finding::from_ratio(
        work,
        of,
        ratios(pairs, figure),
        Bound::AtMost(at_most),
        &format!("{ours} and {theirs}"),
    )
}
