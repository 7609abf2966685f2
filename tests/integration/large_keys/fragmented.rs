//! A node whose allocator holds nearly twice its data, under a real memory limit.

use holdfast_harness::client::{Client, Reply};
use holdfast_harness::memory_limit::MemoryLimit;
use holdfast_harness::process::Node;

use super::bench::MIB;

const MAXMEMORY: u64 = 160 * MIB;

/// Adds members of this length to `big` until the data nearly fill `maxmemory`. Every eighth has the score 0.
fn fill(client: &mut Client, length: usize) {
    let script = "local pad = string.rep('x', ARGV[1]) \
        for i = ARGV[2], ARGV[2] + 999 do redis.call('ZADD', 'big', i % 8, i .. pad) end";
    for first in (0..).step_by(1000) {
        if client.info::<u64>("used_memory_dataset") > MAXMEMORY - 10 * MIB {
            return;
        }
        assert_eq!(client.call(&["EVAL", script, "0", &length.to_string(), &first.to_string()]), Reply::Null);
    }
}

#[test]
fn work_that_does_not_fit_beside_half_empty_pages_is_refused_before_the_kernel_kills_the_node() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let options =
        ["--maxmemory", &MAXMEMORY.to_string(), "--checkpoint-log-size", "1gb", "--activedefrag", "no"];
    let mut node = Node::new(crate::BINARY, directory.path(), &options);
    let limit = MemoryLimit::put_on(&mut node, 2 * MAXMEMORY + 128 * MIB);
    node.start();
    let mut client = node.client();
    fill(&mut client, 1000);
    client.run_all(&["ZREMRANGEBYSCORE big 1 7"]);
    fill(&mut client, 2000);
    assert!(node.resident_kib() << 10 > MAXMEMORY / 4 * 7, "the pages were reused");
    let digest = client.say("DEBUG DIGEST-VALUE big");

    for line in [
        "ZUNIONSTORE new 1 big",
        "ZRANGESTORE new big 0 -1",
        "SORT big ALPHA STORE new",
        "COPY big new",
        "SETRANGE new 170000000 x",
    ] {
        assert!(client.call_line(line).is_error_code("OOM"), "{line}");
    }
    let hoarding = "local all = {} for i = 1, 1e9 do all[i] = i .. string.rep('x', 10000) end";
    let reply = client.call(&["EVAL", hoarding, "0"]);
    assert!(matches!(&reply, Reply::Error(error) if error.contains("memory")), "{reply:?}");

    assert_eq!(client.say("EXISTS new"), "0");
    assert_eq!(client.say("DEBUG DIGEST-VALUE big"), digest);
    assert_eq!(client.say("ZRANGESTORE new big -8000 -1"), "8000");
    // A cgroup can be removed only when it is empty.
    drop((node, limit));
}
