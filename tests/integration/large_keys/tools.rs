//! Each tool and each way to copy a node, on the large value.

use holdfast_harness::cluster::{ClusterUnderTest, redis_cli, slot_of};

use super::bench::{BUFFER_BYTES, Bench, DIGEST, DROPPED};
use crate::slot_migration::migrations::{move_slots, two_masters};
use crate::tool::{succeeded, tool};

/// Runs `work`, which must leave the value as it was.
fn step(bench: &mut Bench, what: &str, work: &dyn Fn(&mut Bench)) {
    let digest = bench.digest(&format!("before {what}"));
    work(bench);
    let is_same = bench.digest(what) == digest;
    bench.demand(is_same, format!("{what}: the value has changed"));
    let peaks = bench.check_peaks(what, 0);
    println!("{what}: peaks of {:?} MiB", Vec::from_iter(peaks.iter().map(|peak| peak >> 20)));
}

fn run(line: &str) -> String {
    tool(line).unwrap_or_else(|screen| panic!("{line}: {screen}"))
}

pub fn check_restore(bench: &mut Bench) {
    bench.fill();
    step(bench, "backup and restore", &|bench| {
        let (node, backup) = (&bench.set.addresses()[0], bench.set.directory().join("backup"));
        run(&format!("backup file://{} --node {node}", backup.display()));
        run(&format!("restore --archive file://{} --replace --into {node}", backup.display()));
        bench.become_master_again_after_disk_stall();
    });
}

pub fn check_tools(bench: &mut Bench) {
    check_restore(bench);
    let (node, folder) = (bench.set.addresses().swap_remove(0), bench.set.directory().display().to_string());
    step(bench, "rollback", &|bench| {
        let script =
            "redis.pcall('RENAME', 'big', 'new') for i = 1, 1e9 do redis.call('SET', i, ('x'):rep(1e5)) end";
        let reply = bench.client.call(&["EVAL", script, "0"]).flat();
        bench.demand(reply.contains("rolled back"), reply);
    });
    step(bench, "undo", &|bench| {
        bench.client.run_all(&["CLIENT SETNAME careless", "FLUSHALL"]);
        let diff = run(&format!("wal diff --limit 0 --node {node}"));
        let mut below = diff.lines().skip_while(|line| !line.contains("careless"));
        run(below.find_map(|line| line.split_once("to undo it: holdfast ")).expect(&diff).1);
    });
    step(bench, "export and import", &|bench| {
        succeeded(&redis_cli(&[
            "-p",
            &bench.set.ports()[0].to_string(),
            "--rdb",
            &format!("{folder}/dump.rdb"),
        ]));
        bench.client.run_all(&["FLUSHALL"]);
        run(&format!("import --from {folder}/dump.rdb --to {node}"));
    });
    step(bench, "restart and full copy", &|bench| {
        bench.client.run_all(&["SAVE"]);
        ["RENAME big b", "RENAME b big"].iter().for_each(|line| drop(bench.client.say(line)));
        for replica in 1..3 {
            bench.set.kill9(replica);
            if replica == 2 {
                std::fs::remove_dir_all(bench.set.directory_of(replica)).unwrap();
                std::fs::create_dir(bench.set.directory_of(replica)).unwrap();
            }
            bench.set.restart(replica);
            bench.set.wait_caught_up(0, replica);
            bench.idle[replica - 1] = bench.set.service_client(replica);
            let node = &bench.set.nodes[replica];
            let (peak, value) = (node.take_peak_kib() << 10, bench.client.info::<u64>("used_memory_dataset"));
            node.say("MEMORY PURGE");
            // A start replays the RENAME, and has the value under both names for a moment.
            let extra =
                peak.saturating_sub((node.resident_kib() << 10) + value + (bench.element_mib() << 20));
            bench.demand(extra <= BUFFER_BYTES, format!("start: {extra} bytes beside the data"));
            bench.demand_margin("start", &[peak]);
        }
    });
    step(bench, "rehearsal", &|_| drop(run(&format!("restore --verify --node {node}"))));
}

/// Moves the slot of the value that [`check_tools`] has exported to another shard, during checkpoints.
pub fn check_migration(bench: &mut Bench) {
    let ([maxmemory, maxdata], slot) =
        (["maxmemory", "maxdata"].map(|name| bench.client.info::<String>(name)), slot_of("big"));
    let options = ["--maxmemory", &maxmemory, "--maxdata", &maxdata];
    let cluster =
        ClusterUnderTest::formed(crate::suite("large-keys"), &format!("moved-{maxmemory}"), &options);
    let file = bench.set.directory().join("dump.rdb");
    tool(&format!("import --from {} --to {}", file.display(), cluster.addresses()[0])).unwrap();
    let (one, other) = two_masters(&cluster, slot);
    cluster.nodes.iter().for_each(|node| drop(node.say("BGSAVE")));
    move_slots(&cluster, one, other, slot, slot);
    cluster.assert_equal_digests();
    let is_same = cluster.nodes[other].say(DIGEST) == bench.digest("slot migration");
    bench.demand(is_same, "slot migration: the value has changed".into());
    let keeps_replicas = cluster.nodes.iter().all(|node| !node.log().contains(DROPPED));
    bench.demand(keeps_replicas, "slot migration: a replica was dropped".into());
    let peaks = Vec::from_iter(cluster.nodes.iter().map(|node| node.take_peak_kib() << 10));
    println!("slot migration: peaks of {:?} MiB", bench.demand_margin("slot migration", &peaks));
}
