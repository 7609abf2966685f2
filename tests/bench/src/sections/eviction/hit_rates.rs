//! The hit rate of a cache: a client reads keys, and writes each key that is missing.
//!
//! What a server evicts depends on time, because it records a key's last use in whole seconds. So the client
//! keeps a fixed pace, and both servers get the same reads at the same time.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use holdfast_harness::client::{Client, Reply};
use holdfast_harness::process::Node;
use holdfast_harness::replica_set::ReplicaSet;
use holdfast_test_support::wait::wait_until;

use super::limit::{Policy, configure, present_bytes};
use crate::findings::{Bound, Finding, Findings};
use crate::load_generator::Template;
use crate::sections::context::SectionContext;
use crate::sections::replica_set::setups::{peers, replica_set};

/// Values are large, so that the buffers of connections take the room of only a few keys.
const VALUE_BYTES: usize = 1000;
/// The client sends one batch of reads in this time.
const TICK: Duration = Duration::from_millis(50);
/// The skewed reads in a batch.
const READS: usize = 50;
/// The additional reads in a batch during a scan.
const SCAN_READS: usize = 25;

/// What happens besides the skewed reads.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Event {
    Nothing,
    /// Keys are read that nobody reads again.
    Scan,
    /// The master is killed first. Its successor has seen no reads.
    Failover,
}

/// The phases of a run, with their seconds. A phase without a name only warms the cache up.
const PHASES: [(Option<&str>, Event, f64); 5] = [
    (None, Event::Nothing, 20.0),
    (Some("skewed reads"), Event::Nothing, 30.0),
    (Some("skewed reads during a scan"), Event::Scan, 30.0),
    (None, Event::Nothing, 20.0),
    (Some("the minute after a failover"), Event::Failover, 60.0),
];

/// A client that uses a master as its cache.
struct Cache {
    client: Client,
    set_request: Template,
    /// The skewed reads of this phase that have found their key.
    hits: usize,
}

impl Cache {
    fn of(client: Client) -> Self {
        let set_request = Template::of(&["SET", "key:############", &"x".repeat(VALUE_BYTES), "EX", "86400"]);
        Self { client, set_request, hits: 0 }
    }

    /// Reads these keys, and writes those that are missing. Only the first [`READS`] keys count.
    fn read(&mut self, numbers: &[u64]) -> Result<()> {
        let keys = numbers.iter().map(|number| format!("key:{number:012}"));
        let values = self.client.try_call(&Vec::from_iter(std::iter::once("MGET".to_owned()).chain(keys)))?;
        let Reply::Array(values) = values else { bail!("MGET is answered {values}") };
        let (mut requests, mut misses) = (Vec::new(), 0);
        for (index, (value, &number)) in values.iter().zip(numbers).enumerate() {
            if matches!(value, Reply::Null) {
                self.set_request.write(&mut requests, number);
                misses += 1;
            } else if index < READS {
                self.hits += 1;
            }
        }
        self.client.send_raw(&requests)?;
        for _ in 0..misses {
            let reply = self.client.read()?;
            ensure!(reply.is_ok(), "SET is answered {reply}");
        }
        Ok(())
    }
}

/// Sends one batch in each [`TICK`] to both caches, and counts their hits anew.
fn read_at_pace(caches: &mut [Cache; 2], batches: &[Vec<u64>]) -> Result<()> {
    caches.iter_mut().for_each(|cache| cache.hits = 0);
    let mut due = Instant::now();
    for batch in batches {
        caches.iter_mut().try_for_each(|cache| cache.read(batch))?;
        due += TICK;
        std::thread::sleep(due.saturating_duration_since(Instant::now()));
    }
    Ok(())
}

/// A replica set, and a peer with one replica, under one policy.
struct Contest {
    policy: Policy,
    set: ReplicaSet,
    peers: Vec<Node>,
    /// holdfast's cache, and the peer's.
    caches: [Cache; 2],
}

impl Contest {
    /// Starts the servers, fills them with these keys, and allows them no more memory.
    fn start(context: &SectionContext<'_>, policy: Policy, first_keys: &[u64]) -> Result<Self> {
        let directory = context.below.join(policy.name);
        std::fs::create_dir(&directory).context("cannot make a data directory")?;
        let context = SectionContext::new(context.options, context.cores, &directory);
        let (set, peers) = (replica_set(&context, 3, None), peers(&context, policy.peer, 2, None));
        // The peer's backlog counts towards `maxmemory`, and would take the room of keys as it grows.
        peers.iter().try_for_each(|node| configure(node.port, "repl-backlog-size", "16kb"))?;
        let mut caches = [set.service_client(set.wait_until_settled()), peers[0].client()].map(Cache::of);
        for (cache, nodes) in caches.iter_mut().zip([&set.nodes, &peers]) {
            nodes.iter().try_for_each(|node| configure(node.port, "maxmemory-policy", policy.name))?;
            first_keys.chunks(READS).try_for_each(|batch| cache.read(batch))?;
            let bytes = present_bytes(&mut cache.client)?.to_string();
            nodes.iter().try_for_each(|node| configure(node.port, "maxmemory", &bytes))?;
        }
        Ok(Self { policy, set, peers, caches })
    }

    fn kill_masters(&mut self) {
        let master = self.set.wait_until_settled();
        self.set.kill9(master);
        self.peers[0].kill();
    }

    fn connect_to_successors(&mut self) -> Result<()> {
        let reply = self.peers[1].client().try_call(&["REPLICAOF", "NO", "ONE"])?;
        ensure!(reply.is_ok(), "REPLICAOF NO ONE is answered {reply}");
        let master = self.set.master();
        let takes_writes =
            |mut client: Client| client.try_call(&["SET", "k", "v"]).is_ok_and(|it| it.is_ok());
        wait_until("a write on the new master", || takes_writes(self.set.service_client(master)));
        self.caches = [self.set.service_client(master), self.peers[1].client()].map(Cache::of);
        Ok(())
    }

    /// The row for a phase with this many skewed reads.
    fn finding(&mut self, phase: &str, reads: usize) -> Result<Finding> {
        let mut figures = Vec::new();
        for Cache { client, hits, .. } in &mut self.caches {
            let keys = client.try_call(&["DBSIZE"])?.integer();
            figures.push(format!("{:.1} % with {keys} keys", 100.0 * *hits as f64 / reads as f64));
        }
        let [ours, peer] = self.caches.each_ref().map(|cache| cache.hits as f64);
        let ratios = Vec::from_iter((peer > 0.0).then(|| ours / peer));
        let work = format!("`{}`, {phase}", self.policy.name);
        let figures = format!("{}; {}: {}", figures[0], self.policy.peer.name(), figures[1]);
        Ok(Finding::from_ratio(&work, "hit rate", ratios, Bound::AtLeast(0.98), &figures))
    }
}

/// Adds a row for each policy and each named phase. There is only one round, because a rate of thousands of
/// reads hardly varies.
pub fn measure(context: &SectionContext<'_>, policies: &[Policy], findings: &mut Findings) -> Result<()> {
    let capacity = context.count(5000).max(1000);
    let (read_keys, mut rng) = (10 * capacity, fastrand::Rng::with_seed(1));
    let mut unused_keys = read_keys..;
    let first_keys = Vec::from_iter(unused_keys.by_ref().take(capacity as usize));
    let start = |policy: &Policy| Contest::start(context, *policy, &first_keys).context(policy.name);
    let mut contests = policies.iter().map(start).collect::<Result<Vec<_>>>()?;
    for (name, event, seconds) in PHASES {
        context.announce(name.unwrap_or("warming up"));
        if event == Event::Failover {
            contests.iter_mut().for_each(Contest::kill_masters);
            contests.iter_mut().try_for_each(Contest::connect_to_successors)?;
        }
        let next_batch = || {
            // The fifth power gives Zipf's distribution with the exponent 0.8.
            let mut batch = Vec::from_iter((0..READS).map(|_| (read_keys as f64 * rng.f64().powi(5)) as u64));
            batch.extend(unused_keys.by_ref().take(if event == Event::Scan { SCAN_READS } else { 0 }));
            batch
        };
        let ticks = context.seconds(seconds).div_duration_f64(TICK) as usize;
        let batches = &Vec::from_iter(std::iter::repeat_with(next_batch).take(ticks));
        std::thread::scope(|scope| {
            let threads = Vec::from_iter(contests.iter_mut().map(|Contest { policy, caches, .. }| {
                scope.spawn(move || read_at_pace(caches, batches).context(policy.name))
            }));
            threads.into_iter().try_for_each(|thread| thread.join().expect("a client does not panic"))
        })?;
        let Some(name) = name else { continue };
        for contest in &mut contests {
            findings.rows.push(contest.finding(name, ticks * READS)?);
        }
    }
    findings.paragraph(&format!(
        "Hit rates: a replica set of three, beside the peer with one replica, in one round. `maxmemory` is what each \
         needs for {capacity} keys of {VALUE_BYTES} bytes, all with the same time to live. A client reads {READS} \
         of {read_keys} keys every {TICK:?}, by Zipf's distribution with the exponent 0.8, and writes those that \
         are missing. A scan adds {SCAN_READS} new keys to each batch, which do not count towards the hit rate. \
         The failover is a `kill -9` of the master."
    ));
    Ok(())
}
