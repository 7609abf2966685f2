//! Rows about 20 million keys: a new replica, its restart, a failover, and half of the keys expiring at once.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context as _, Result, ensure};
use holdfast_harness::client::Client;
use holdfast_harness::network::Network;
use holdfast_harness::process::Node;
use holdfast_test_support::wait::wait_for;

use super::steps::{TIMEOUT, checkpoint, compared, fill, remove, seconds_of};
use crate::findings::{Bound, Finding, Findings};
use crate::programs::Kind;
use crate::sections::context::SectionContext;
use crate::sections::replica_set::setups::{peers, replica_set, sentinels, unformed, wait_for_text};

const ADD: &str = "'set', 'key:' .. i, v:sub(1, 16)";
/// The figures of one server.
const FIGURES: [(&str, &str); 5] = [
    ("full copy", "seconds"),
    ("restart of a replica after a checkpoint and `kill -9`", "seconds"),
    ("failover after `kill -9`", "seconds"),
    ("half of them expire at once", "seconds until they are gone"),
    ("half of them expire at once", "longest wait of a read, ms"),
];

/// Measures all rows on the same data.
pub fn rows(context: &SectionContext<'_>, findings: &mut Findings) -> Result<()> {
    let count = context.count(20_000_000);
    let pairs = context.pairs(&format!("{count} keys"), |kind| match kind {
        Kind::Holdfast => of_holdfast(context, count),
        Kind::Peer(_) => of_peer(context, count),
    })?;
    for (index, (work, of)) in FIGURES.into_iter().enumerate() {
        findings.rows.push(compared(&format!("{count} keys: {work}"), of, &pairs, |it| it[index], 1.0));
    }
    let ratios =
        pairs.iter().map(|it| it[0][2] / fail_over(&mut replica_set(context, 3, None).nodes).1).collect();
    findings.rows.push(Finding::from_ratio(
        "… the failover beside one without keys",
        "seconds",
        ratios,
        Bound::AtMost(1.5),
        "",
    ));
    findings.paragraph("The peer's failover is by three Sentinels, which wait 2 s for a silent master.");
    Ok(())
}

fn of_holdfast(context: &SectionContext<'_>, count: u64) -> Result<[f64; 5]> {
    let mut set = unformed(context, 3, None);
    // Otherwise a new replica could get the whole log instead of a copy.
    set.stop(0);
    set.nodes[0].add_options(&["--wal-retain-size", "0"]);
    set.restart(0);
    set.ask(0, &["CLUSTER", "ADDSLOTSRANGE", "0", "16383"]);
    wait_for_text(set.nodes[0].address(), &["SET", "key:1", "v"], "OK");
    fill(&set.nodes[0], count, ADD, 0)?;
    checkpoint(&set.nodes[0], Kind::Holdfast);
    let copy = seconds_of(|| {
        set.join(1);
        set.wait_caught_up(0, 1);
    });
    let restart = restart(&mut set.nodes[1], Kind::Holdfast);
    set.join(2);
    set.wait_until_settled();
    set.wait_for_three_voters();
    let (master, failover) = fail_over(&mut set.nodes);
    let [expiry, wait] = expire_half(&set.nodes[master], count)?;
    Ok([copy, restart, failover, expiry, wait])
}

fn of_peer(context: &SectionContext<'_>, count: u64) -> Result<[f64; 5]> {
    let network = Network::create().context("it needs root and iproute2")?;
    let mut nodes = peers(context, Kind::FIRST_PEER, 3, Some(&network));
    nodes[1..].iter().for_each(|replica| drop(replica.say("REPLICAOF NO ONE")));
    fill(&nodes[0], count, ADD, 0)?;
    let master = nodes[0].address();
    let follow = |replica: &Node| {
        replica.say(&format!("REPLICAOF {} {}", master.ip(), master.port()));
        wait_for_text(replica.address(), &["INFO", "replication"], "master_link_status:up");
    };
    let copy = seconds_of(|| follow(&nodes[1]));
    let restart = restart(&mut nodes[1], Kind::FIRST_PEER);
    nodes[1..].iter().for_each(follow);
    let sentinels = sentinels(&nodes[0], &network)?;
    let (master, failover) = fail_over(&mut nodes);
    wait_for_text(nodes[master].address(), &["INFO", "replication"], "state=online");
    drop(sentinels);
    let [expiry, wait] = expire_half(&nodes[master], count)?;
    remove(nodes).map(|()| [copy, restart, failover, expiry, wait])
}

fn restart(node: &mut Node, kind: Kind) -> f64 {
    checkpoint(node, kind);
    node.kill();
    seconds_of(|| node.start())
}

/// Kills the first node. Returns its successor, and the seconds until that has answered a write.
fn fail_over(nodes: &mut [Node]) -> (usize, f64) {
    let mut master = None;
    let seconds = seconds_of(|| {
        nodes[0].signal(libc::SIGKILL);
        let writes = |index: &usize| {
            let reply = Client::connect(nodes[*index].address())
                .and_then(|mut it| it.try_call(&["SET", "key:1", "v"]));
            reply.is_ok_and(|reply| reply.is_ok())
        };
        wait_for("a new master", TIMEOUT, || {
            master = (1..nodes.len()).find(writes);
            master.is_none().then(String::new)
        });
    });
    (master.expect("it was waited for"), seconds)
}

/// The seconds until the expired keys are deleted, and the longest wait of a read meanwhile, ms.
fn expire_half(master: &Node, count: u64) -> Result<[f64; 2]> {
    let expire = |keys, at: SystemTime| {
        let at_ms = at.duration_since(UNIX_EPOCH)?.as_millis();
        fill(master, keys, &format!("'pexpireat', 'key:' .. i, '{at_ms}'"), 1)
    };
    // A trial with a tenth shows how far ahead the moment must be.
    fill(master, 1, ADD, 1)?;
    let began = SystemTime::now();
    expire(count / 20, began + TIMEOUT)?;
    let moment = SystemTime::now() + 16 * began.elapsed()? + Duration::from_secs(1);
    expire(count / 2, moment)?;
    let (mut client, mut longest) = (master.client(), 0.0_f64);
    match moment.duration_since(SystemTime::now()) {
        Ok(left) => std::thread::sleep(left),
        Err(late) => {
            eprintln!("the last keys got their expiry {:.1?} too late: measure again", late.duration())
        }
    }
    while client.try_call(&["DBSIZE"])?.integer() as u64 > count - count / 2 {
        ensure!(moment.elapsed()? < TIMEOUT, "the keys do not expire");
        for _ in 0..20 {
            std::thread::sleep(Duration::from_millis(1));
            let key = format!("key:{}", fastrand::u64(count / 2 + 1..=count));
            longest = longest.max(seconds_of(|| drop(client.call(&["GET", &key]))));
        }
    }
    Ok([moment.elapsed()?.as_secs_f64(), 1000.0 * longest])
}
