//! Rows about one sick member of three: how long the writes of a client of the master wait.

use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use holdfast_harness::replica_set::ReplicaSet;

use super::setups::replica_set;
use crate::findings::{Finding, Findings};
use crate::sections::context::SectionContext;

/// For how long a member stands still, and for how long it then runs, in ms.
type Rhythm = (u64, u64);

/// What happens to the replica. Without a rhythm it is killed.
const FAULTS: [(&str, Option<Rhythm>); 4] = [
    ("stands 0.2 s, runs 0.05 s", Some((200, 50))),
    ("stands 1 s, runs 0.2 s", Some((1000, 200))),
    ("falls silent", Some((u64::MAX, 0))),
    ("is killed", None),
];

/// What happens to a new replica set 5 s before a replica gets sick.
type Prelude = fn(&mut ReplicaSet);

const PRELUDES: [(&str, Prelude); 3] = [
    ("", |_| {}),
    (", 5 s after a handover", |set| set.hand_over_to(1)),
    (", 5 s after a failover", |set| {
        set.kill9(0);
        set.master();
        set.restart(0);
    }),
];

/// Pauses a member again and again, for `length` or until `is_over`.
fn stutter(set: &ReplicaSet, member: usize, rhythm: Rhythm, length: Duration, is_over: impl Fn() -> bool) {
    let began = Instant::now();
    while began.elapsed() < length && !is_over() {
        set.pause(member);
        sleep(Duration::from_millis(rhythm.0).min(length));
        set.resume(member);
        sleep(Duration::from_millis(rhythm.1));
    }
}

/// The seconds that each write takes while the member `offset` places after the master is sick.
fn waits(set: &mut ReplicaSet, offset: usize, fault: Option<Rhythm>, length: Duration) -> Result<Vec<f64>> {
    let master = set.wait_until_settled();
    let (mut client, victim) = (set.service_client(master), (master + offset) % 3);
    let writer = std::thread::spawn(move || -> Result<Vec<f64>> {
        let (began, mut waits) = (Instant::now(), Vec::new());
        while began.elapsed() < length {
            let sent = Instant::now();
            let reply = client.try_call(&["SET", "k", "v"])?;
            ensure!(reply.is_ok(), "SET is answered {reply}");
            waits.push(sent.elapsed().as_secs_f64());
            sleep(Duration::from_millis(5));
        }
        Ok(waits)
    });
    match fault {
        Some(rhythm) => stutter(set, victim, rhythm, length, || false),
        None => set.kill9(victim),
    }
    writer.join().expect("the writer does not panic")
}

/// Makes each replica sick in turn. Each trial has a new replica set, because a master remembers relapses.
/// A `--scale` below 1 leaves out cases.
pub fn sick_replica(context: &SectionContext<'_>, findings: &mut Findings) -> Result<()> {
    let length = context.seconds(12.0);
    let count = ((PRELUDES.len() * FAULTS.len()) as f64 * context.options.scale).ceil() as usize;
    let cases = PRELUDES.into_iter().flat_map(|prelude| FAULTS.map(|fault| (prelude, fault)));
    for ((when, prelude), (name, fault)) in cases.take(count) {
        let (mut longest, mut shares) = (Vec::new(), Vec::new());
        for offset in [1, 2] {
            let mut set = replica_set(context, 3, None);
            prelude(&mut set);
            sleep(context.seconds(5.0));
            let waits = waits(&mut set, offset, fault, length)?;
            longest.push(waits.iter().copied().fold(0.0, f64::max));
            let waited = waits.iter().filter(|wait| **wait > 0.1).fold(0.0_f64, |sum, wait| sum + wait);
            shares.push(100.0 * (waited / length.as_secs_f64()).min(1.0));
        }
        let work = format!("longest write while a replica {name}{when}");
        findings.rows.push(Finding::from_largest(&work, &longest, " s", 0.3));
        findings.rows.push(Finding::from_largest("… time in writes above 0.1 s", &shares, " %", 5.0));
    }
    Ok(())
}

/// Measures the time until a master that stutters has handed over. The server's timers decide that, so a
/// `--scale` below 1 leaves the row out.
pub fn sick_master(context: &SectionContext<'_>, findings: &mut Findings) -> Result<()> {
    for (name, fault) in FAULTS.into_iter().take(2) {
        let Some(rhythm) = fault.filter(|_| context.options.scale >= 1.0) else { continue };
        let (set, began) = (replica_set(context, 3, None), Instant::now());
        stutter(&set, 0, rhythm, Duration::from_secs(60), || set.is_master(1) || set.is_master(2));
        let work = format!("until a master that {name} has handed over (given up after 60 s)");
        findings.rows.push(Finding::from_largest(&work, &[began.elapsed().as_secs_f64()], " s", 30.0));
        let reply = set.service_client(1).try_call(&["SET", "k", "v"])?;
        ensure!(reply.is_ok(), "SET is answered {reply}");
    }
    Ok(())
}
