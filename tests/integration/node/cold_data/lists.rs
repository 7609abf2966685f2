//! The middle of a large list is on disk.

use std::os::unix::fs::FileExt;

use holdfast_harness::client::{Client, Reply};
use holdfast_harness::process::Node;
use holdfast_harness::replica_set::ReplicaSet;

use super::{MB, SUITE, wait_for_field};
use crate::BINARY;
use crate::tool::{assert_has, tool};

fn job(number: u64) -> String {
    format!("{number:010000}")
}

/// Pushes the jobs with these numbers, which take 10 KB each, 50 at a time. Returns the first error.
fn push(client: &mut Client, numbers: std::ops::Range<u64>) -> Option<String> {
    for first in numbers.step_by(50) {
        let request = ["LPUSH", "jobs"].map(str::to_owned).into_iter().chain((first..first + 50).map(job));
        if let Reply::Error(text) = client.call(&Vec::from_iter(request)) {
            return Some(text);
        }
    }
    None
}

fn pop(client: &mut Client, numbers: std::ops::Range<u64>) {
    numbers.for_each(|number| assert!(client.call(&["RPOP", "jobs"]).text() == job(number), "job {number}"));
}

#[test]
fn maxdata_is_switched_on_limits_the_data_outlasts_a_start_and_is_switched_off() {
    let mut node = Node::temporary(BINARY, &["--maxmemory", "16mb"]);
    let mut client = node.client();
    assert_eq!(push(&mut client, 0..1000), None);
    assert_eq!(client.info::<u64>("cold_files"), 0);
    assert_has(&client.say("CONFIG SET maxdata 1000000gb"), &["needs a disk of at least"]);
    tool(&format!("config set maxdata 60mb --node {}", node.address())).unwrap();
    wait_for_field(&mut client, "used_data_cold", |bytes| bytes > 9 * MB);
    assert_has(&push(&mut client, 1000..9000).unwrap(), &["OOM", "'maxdata'"]);
    let length = client.call(&["LLEN", "jobs"]).integer() as u64;
    assert!(length > 5000 && client.info::<u64>("used_memory") < 8 * MB);
    assert!(client.call(&["MEMORY", "USAGE", "jobs"]).integer() as u64 > 50 * MB);
    assert_has(&client.say("CONFIG SET maxdata 0"), &["stored value"]);
    assert_has(
        &tool(&format!("config set maxdata 0 --node {}", node.address())).unwrap_err(),
        &["do not fit into memory"],
    );
    for too_long in ["LRANGE jobs 0 -1", "DUMP jobs", "SORT_RO jobs ALPHA", "LPOP jobs 5000"] {
        assert_has(&client.say(too_long), &["OOM", "in smaller parts"]);
    }

    // The stored setting is known only after the data are loaded.
    node.kill();
    node.start();
    let mut client = node.client();
    assert_has(&node.log(), &["cold_bytes="]);
    assert!(client.info::<u64>("used_data_cold") > 50 * MB);
    pop(&mut client, 0..length - 500);
    assert!(client.info::<u64>("cold_file_bytes") < 15 * MB);
    tool(&format!("config set maxdata 0 --node {}", node.address())).unwrap();
    wait_for_field(&mut client, "cold_files", |files| files == 0);
    pop(&mut client, length - 500..length);
}

#[test]
fn a_transaction_that_cannot_read_a_list_does_not_delete_it() {
    let node = Node::temporary(BINARY, &["--maxmemory", "8mb", "--maxdata", "60mb"]);
    let mut client = node.client();
    assert_eq!(push(&mut client, 0..4000), None);
    client.run_all(&["MULTI", "LRANGE jobs 0 -1", "DEL jobs"]);
    assert_has(&client.say("EXEC"), &["in smaller parts"]);
    assert_eq!(client.say("LLEN jobs"), "4000");
    // Each of these ranges fits into memory, but together they do not.
    client.run_all(&["MULTI"]);
    client.run_all(&["LRANGE jobs 1000 1499"; 8]);
    assert_has(&client.say("EXEC"), &["in smaller parts"]);
}

#[test]
fn a_script_that_pushes_far_beyond_maxdata_is_rolled_back() {
    let node = Node::temporary(BINARY, &["--maxmemory", "16mb", "--maxdata", "10mb"]);
    let mut client = node.client();
    let script = "for i = 1, 300 do redis.call('RPUSH', KEYS[1], string.rep('x', 100000)) end";
    let reply = client.call(&["EVAL", script, "1", "jobs"]);
    assert!(matches!(reply, Reply::Error(text) if text.contains("'maxdata'")));
    assert_eq!(client.say("EXISTS jobs"), "0");
}

#[test]
fn lpos_refuses_more_matches_than_fit_into_memory() {
    let node = Node::temporary(BINARY, &["--maxmemory", "8mb", "--maxdata", "60mb"]);
    let mut client = node.client();
    let request = Vec::from_iter(["RPUSH", "jobs"].into_iter().chain(["x"; 10_000]));
    (0..220).for_each(|_| _ = client.call(&request).integer());
    assert_has(&client.say("LPOS jobs x COUNT 0"), &["OOM", "in smaller parts"]);
}

#[test]
fn a_restored_directory_uses_cold_files_although_maxdata_is_not_restored() {
    let (node, temp) = (Node::temporary(BINARY, &["--maxdata", "60mb"]), tempfile::tempdir().unwrap());
    let (root, directory) = (temp.path().display(), temp.path().join("restored"));
    assert_eq!(push(&mut node.client(), 0..1000), None);
    tool(&format!("backup file://{root}/backup --node {}", node.address())).unwrap();
    tool(&format!("restore --archive file://{root}/backup --dir {}", directory.display())).unwrap();
    let mut restored = Node::new(BINARY, &directory, &["--maxmemory", "8mb"]);
    restored.start();
    let mut client = restored.client();
    assert!(client.info::<u64>("used_data_cold") > 9 * MB);
    pop(&mut client, 0..1000);
}

#[test]
fn eviction_at_maxdata_removes_no_more_than_it_has_to() {
    let node = Node::temporary(
        BINARY,
        &["--maxdata", "20mb", "--maxmemory-policy", "volatile-ttl", "--maxmemory-samples", "64"],
    );
    let mut client = node.client();
    client.run_all(&["SET {old}small 1 EX 9000"]);
    assert_eq!(push(&mut client, 0..1000), None);
    client.run_all(&["RENAME jobs old", "EXPIRE old 5000"]);
    assert_eq!(push(&mut client, 0..1200), None);
    assert_eq!([client.say("EXISTS old"), client.say("EXISTS {old}small jobs")], ["0", "2"]);
}

#[test]
fn a_damaged_cold_file_stops_only_its_member_and_no_job_is_lost() {
    let mut set = ReplicaSet::formed(SUITE, "damaged", &["--maxdata", "100mb"]);
    let mut client = set.service_client(2);
    assert_eq!(push(&mut client, 0..500), None);
    for entry in std::fs::read_dir(format!("/proc/{}/fd", set.nodes[0].pid())).unwrap().flatten() {
        if std::fs::read_link(entry.path()).is_ok_and(|path| path.to_string_lossy().contains("holdfast-cold"))
        {
            std::fs::File::options()
                .write(true)
                .open(entry.path())
                .unwrap()
                .write_all_at(b"rot", 500_000)
                .unwrap();
        }
    }
    pop(&mut client, 0..500);
    assert!(!set.nodes[0].wait().success());
    assert_has(&set.nodes[0].log(), &["cannot read data that were moved from memory to a cold file"]);
}
