//! A replica set with eight workers, 2 GB of changing data and real job queues meets a fault every minute,
//! for an hour. `HOLDFAST_TEST_MINUTES` and `HOLDFAST_TEST_MIB` choose another length and size.

use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use holdfast_harness::client::{Client, Reply};
use holdfast_harness::ports::connections_to;
use holdfast_harness::replica_set::ReplicaSet;
use holdfast_test_support::long_run::setting;

use super::consumers::Consumers;
use super::replica_set::Trial;

/// This member's process lasts for the whole test, because a restart would hide its leaks.
const WATCHED: usize = 0;
const BATCH_KEYS: usize = 256;
const VALUE_BYTES: usize = 960;
/// A batch with its keys takes about this much memory.
const BATCH_BYTES: u64 = 256 << 10;
/// After the data are loaded, this gives 2 MB of changes a second.
const BATCH_PAUSE: Duration = Duration::from_millis(125);

/// Keys that are overwritten in batches. A value begins with the number of its batch's version.
struct Data {
    /// The last acknowledged version of each batch.
    versions: Vec<u64>,
    /// The last version that was sent.
    sent: u64,
}

impl Data {
    fn keys(batch: usize) -> impl Iterator<Item = String> {
        (0..BATCH_KEYS).map(move |index| format!("data:{batch}:{index}"))
    }

    /// Returns whether the batch was acknowledged.
    fn write(&mut self, client: &mut Client, batch: usize) -> io::Result<bool> {
        self.sent += 1;
        // Random, so that slot snapshots cannot compress it.
        let mut value = vec![0; VALUE_BYTES];
        let mut command = vec![b"MSET".to_vec()];
        for key in Self::keys(batch) {
            fastrand::fill(&mut value);
            command.extend([key.into_bytes(), [&self.sent.to_be_bytes(), &value[..]].concat()]);
        }
        let is_done = client.try_call(&command)?.is_ok();
        if is_done {
            self.versions[batch] = self.sent;
        }
        Ok(is_done)
    }

    /// Overwrites random batches until the test sets `has_ended`, or drops it.
    fn change(mut self, port: u16, has_ended: &Weak<AtomicBool>) -> Self {
        let mut connected = None;
        while has_ended.upgrade().is_some_and(|it| !it.load(Relaxed)) {
            let batch = fastrand::usize(..self.versions.len());
            let client = connected.take().or_else(|| Client::connect(port).ok());
            connected = client.and_then(|mut client| self.write(&mut client, batch).ok().map(|_| client));
            std::thread::sleep(BATCH_PAUSE);
        }
        self
    }

    /// Each batch must be whole, and no older than its last acknowledgement.
    fn assert_kept(&self, client: &mut Client) {
        for (batch, acknowledged) in self.versions.iter().enumerate() {
            let values =
                client.call(&Vec::from_iter(["MGET".to_owned()].into_iter().chain(Self::keys(batch))));
            let version = |value: &Reply| match value {
                Reply::Bulk(bytes) => bytes.first_chunk().map(|bytes| u64::from_be_bytes(*bytes)),
                _ => None,
            };
            let mut found = Vec::from_iter(values.array().iter().map(version));
            found.dedup();
            assert!(
                matches!(found[..], [Some(it)] if it >= *acknowledged),
                "batch {batch} has {found:?}, and {acknowledged} was acknowledged"
            );
        }
    }
}

/// What is measured, and by how much its peak may grow beyond a tenth.
const RESOURCES: [(&str, u64); 3] =
    [("KiB of memory", 64 << 10), ("descriptors", 16), ("KiB of disk", 1 << 20)];

fn usage(set: &ReplicaSet) -> [u64; RESOURCES.len()] {
    // The node deletes files meanwhile.
    fn bytes(path: &Path) -> u64 {
        match std::fs::read_dir(path) {
            Ok(files) => files.flatten().map(|file| bytes(&file.path())).sum(),
            Err(_) => path.metadata().map_or(0, |file| file.len()),
        }
    }
    let node = &set.nodes[WATCHED];
    let descriptors = std::fs::read_dir(format!("/proc/{}/fd", node.pid())).expect("it runs").count();
    // Celery's worker opens new connections to Sentinel after each fault, and never closes the old ones.
    let kept_open = connections_to(set.sentinel_address(WATCHED).port()).established;
    let descriptors = descriptors.saturating_sub(kept_open);
    [node.resident_kib(), descriptors as u64, bytes(node.directory()) >> 10]
}

/// Causes one fault and ends it. Returns its name.
fn cause_fault(set: &mut ReplicaSet, minute: u64) -> &'static str {
    // Longer than the node timeout.
    const SILENCE: Duration = Duration::from_secs(6);
    let (master, other) = (set.wait_until_settled(), fastrand::usize(WATCHED + 1..3));
    let victim = if master == WATCHED { other } else { master };
    match minute % 6 {
        0 | 3 => {
            set.hand_over_to(victim);
            set.kill9(victim);
            set.restart(victim);
            "a killed master"
        }
        1 => {
            set.hand_over_to(if master == WATCHED { other } else { WATCHED });
            "a handover"
        }
        2 => {
            set.pause(master);
            std::thread::sleep(SILENCE);
            set.resume(master);
            "a frozen master"
        }
        4 => {
            set.hand_over_to(WATCHED);
            set.pause(other);
            std::thread::sleep(SILENCE);
            set.kill9(other);
            set.restart(other);
            "a replica without power"
        }
        _ => {
            set.stop(victim);
            set.restart(victim);
            "a restart"
        }
    }
}

#[test]
#[ignore = "takes an hour: .ci/stress soak"]
fn timed_nothing_is_lost_and_nothing_grows_with_a_fault_every_minute() {
    let minutes = setting("HOLDFAST_TEST_MINUTES").unwrap_or(60).max(3);
    let batches = (setting("HOLDFAST_TEST_MIB").unwrap_or(2048) << 20) / BATCH_BYTES;
    let mut trial = Trial::at_least_once("soak", &["--io-threads", "8", "--maxmemory", "4gb"]);
    let (mut data, port) = (Data { versions: vec![0; batches as usize], sent: 0 }, trial.balancer.port());
    let mut client = trial.set.service_client(WATCHED);
    for batch in 0..data.versions.len() {
        assert!(data.write(&mut client, batch).unwrap(), "{}", trial.set.logs());
    }
    let (has_ended, consumers) = (Arc::new(AtomicBool::new(false)), Consumers::start(port));
    let watched = Arc::downgrade(&has_ended);
    let changing = std::thread::spawn(move || data.change(port, &watched));

    // The first third is for the log and the slot snapshots to reach their size.
    let mut peaks = [[0; RESOURCES.len()]; 3];
    for minute in 0..minutes {
        let (began, fault) = (Instant::now(), cause_fault(&mut trial.set, minute));
        trial.set.wait_until_settled();
        consumers.judge();
        trial.assert_no_job_lost(fault);
        let peak = &mut peaks[(3 * minute / minutes) as usize];
        loop {
            let now = usage(&trial.set);
            peak.iter_mut().zip(now).for_each(|(peak, now)| *peak = now.max(*peak));
            if began.elapsed() >= Duration::from_secs(60) {
                break println!("minute {minute}: {now:?}");
            }
            std::thread::sleep(Duration::from_secs(1));
        }
    }
    has_ended.store(true, Relaxed);
    changing.join().unwrap().assert_kept(&mut trial.set.service_client(WATCHED));
    for (index, (name, slack)) in RESOURCES.into_iter().enumerate() {
        let [_, middle, last] = peaks.map(|peak| peak[index]);
        println!("{name}: at most {middle} in the second third, and {last} in the last");
        assert!(last <= middle + middle / 10 + slack, "{name} grow");
    }
}
