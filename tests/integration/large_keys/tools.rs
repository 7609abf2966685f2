//! Each tool and each way to copy a node, on the large value.

use holdfast_harness::cluster::redis_cli;

use super::bench::Bench;
use crate::tool::{succeeded, tool};

pub fn check_tools(bench: &mut Bench) {
    bench.fill();
    let (node, folder) = (bench.set.addresses().swap_remove(0), bench.set.directory().display().to_string());
    let digest = bench.digest("before the tools");
    let step = |bench: &mut Bench, what: &str, work: &dyn Fn(&mut Bench)| {
        work(bench);
        let is_same = bench.digest(what) == digest;
        bench.demand(is_same, format!("{what}: the value has changed"));
        let peaks = bench.check_peaks(what, 0);
        println!("{what}: peaks of {:?} MiB", Vec::from_iter(peaks.iter().map(|peak| peak >> 20)));
    };
    let run = |line: &str| tool(line).unwrap_or_else(|screen| panic!("{line}: {screen}"));
    step(bench, "backup and restore", &|_| {
        run(&format!("backup file://{folder}/backup --node {node}"));
        run(&format!("restore --archive file://{folder}/backup --replace --into {node}"));
    });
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
        }
    });
    step(bench, "rehearsal", &|_| drop(run(&format!("restore --verify --node {node}"))));
}
