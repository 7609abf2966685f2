//! `holdfast import --follow` from real servers, while they are written to and things fail.

use holdfast_harness::cluster::{ClusterUnderTest, redis_cli, text_of};
use holdfast_harness::process::Node;
use holdfast_harness::timers::Timers;
use holdfast_test_support::long_run::is_long_run;
use holdfast_test_support::needs::cannot_run;
use holdfast_test_support::wait::wait_for;

use super::contents::assert_same;
use super::support::{
    Import, LONG_PAUSE, SOURCE_OPTIONS, TIMEOUT, Writer, all_peers, details, directory, import, lone_node,
    masters, newest_peer, play, server, target_cluster, wait_for_answer,
};
use crate::tool::{assert_has, holdfast_answering};

/// A cluster cannot sort by the keys of other slots.
const NOT_FOR_CLUSTERS: &[&str] = &["sort* by * store ", "sort* get * store "];

fn url(node: &Node) -> String {
    format!("redis://{}", node.address())
}

/// Asserts that the list has each number once, including all acknowledged numbers.
fn assert_numbered(masters: &[&Node], acknowledged: u64) {
    let lists = masters.iter().map(|master| master.say("LRANGE list 0 -1"));
    let list = lists.into_iter().find(|list| !list.starts_with("MOVED")).unwrap();
    let numbers: Vec<u64> = list.split(' ').map(|number| number.parse().unwrap()).collect();
    assert!(numbers.iter().copied().eq(1..=numbers.len() as u64) && numbers.len() as u64 >= acknowledged);
}

#[test]
fn random_commands_of_each_server_arrive_in_a_cluster() {
    let cluster = target_cluster("random");
    let seeds = if is_long_run() { 60 } else { 15 };
    for peer in all_peers() {
        let source = server(&peer, "random", &[]);
        (100..105).for_each(|seed| play(&source, &peer, seed, &["flush"]));
        let mut running = Import::start(&url(&source), &cluster.nodes[4], &LONG_PAUSE);
        running.wait_for("ready:");
        for seed in 0..seeds {
            play(&source, &peer, seed, NOT_FOR_CLUSTERS);
            assert_same(
                &format!("{peer}, seed {seed}: {}", running.screen()),
                &[&source],
                &masters(&cluster),
                details(&peer),
            );
        }
        let screen = running.switch(&cluster.nodes[0]);
        assert!(screen.contains("on both sides") && !screen.contains("begins again"), "{screen}");
        assert!(source.say("SET k v").starts_with("NOREPLICAS"));
        for master in masters(&cluster) {
            assert_eq!([master.say("FLUSHALL"), master.say("FUNCTION FLUSH")], ["OK", "OK"]);
        }
    }
    cluster.assert_no_errors_logged();
}

#[test]
fn the_target_of_a_source_that_has_died_is_opened_with_what_it_has() {
    let peer = newest_peer();
    let (target, mut source) = (lone_node("dead"), server(&peer, "dead", &[]));
    let to = target.address().to_string();
    target.say("HF.IMPORT BEGIN killed nowhere:1");
    let promote = |answer| text_of(&holdfast_answering(&["standby", "promote", "--to", &to], answer));
    assert_has(&promote("yes\n"), &["NOT COMPLETE", "--partial"]);
    target.say("HF.IMPORT CANCEL");
    let mut running = Import::start(&url(&source), &target, &[]);
    running.wait_for("ready:");
    source.say("SET last 1");
    wait_for_answer(&target, "GET last", "1");
    source.kill();
    source.start();
    assert_has(&running.end(false), &["the source may have lost its data"]);
    source.kill();
    assert_has(
        &promote("no\n"),
        &["up to replication offset", "The last change arrived at", "nothing was changed"],
    );
    assert!(target.say("SET k v").starts_with("READONLY"));
    assert_has(&promote("yes\n"), &["promoted"]);
    assert_eq!(target.say("INCR last"), "2");
}

#[test]
fn nothing_is_lost_or_doubled_when_the_import_the_link_a_master_and_the_source_fail() {
    let peer = newest_peer();
    let (mut cluster, mut source) = (
        target_cluster("failures"),
        server(&peer, "failures", &["--appendonly", "yes", "--appendfsync", "no"]),
    );
    source.say("DEBUG POPULATE 3000");
    source.say("BGREWRITEAOF");
    let (writer, from) = (Writer::start(&[source.port], false), url(&source));
    let start =
        |cluster: &ClusterUnderTest| Import::start(&from, &cluster.nodes[cluster.running()[0]], &LONG_PAUSE);
    // The import is killed during the copy, and at any later moment.
    for round in 0..8 {
        let running = start(&cluster);
        std::thread::sleep(std::time::Duration::from_millis(30 << (round % 5)));
        drop(running);
    }
    start(&cluster).wait_for("ready:");
    writer.wait_for_more();
    let mut running = start(&cluster);
    running.wait_for("ready:");
    let refusal = cluster.ask(0, &["SET", &cluster.key_served_by(0, "k"), "v"]).flat();
    assert_eq!(refusal, format!("READONLY this node is importing from {}", source.address()));
    for (master, replica) in cluster.shards(0) {
        source.say("CLIENT KILL TYPE replica");
        cluster.wait_caught_up(master, replica);
        cluster.kill9(master);
        cluster.wait_until_promoted(replica);
        writer.wait_for_more();
        cluster.restart(master);
        cluster.wait_until_whole();
    }
    assert!(!running.screen().contains("begins again"), "{}", running.screen());
    source.kill();
    source.start();
    running.wait_for("the copy begins again");
    writer.wait_for_more();
    running.switch(&cluster.nodes[0]);
    assert_numbered(&masters(&cluster), writer.stop());
    assert!(assert_same("all keys", &[&source], &masters(&cluster), details(&peer)) > 5);
    source.kill();
    source.start();
    assert!(source.say("SET k v").starts_with("NOREPLICAS"), "the write block outlasts a restart");
}

#[test]
fn a_cluster_is_followed_through_a_failover_and_a_moving_slot() {
    let peer = newest_peer();
    let mut source = ClusterUnderTest::formed_of(
        &peer,
        directory("from-cluster", "source"),
        Timers::Medium,
        SOURCE_OPTIONS,
        None,
    );
    let (target, writer) = (lone_node("from-cluster"), Writer::start(&source.ports(), true));
    let mut running = Import::start(&url(&source.nodes[5]), &target, &LONG_PAUSE);
    running.wait_for("ready:");
    let (master, replica) = source.shards(0)[1];
    wait_for_answer(&source.nodes[replica], "INFO replication", "master_link_status:up");
    source.kill9(master);
    source.wait_until_promoted(replica);
    source.restart(master);
    source.wait_until_whole();
    writer.wait_for_more();
    // Check that the import still works after the failover.
    let marker = source.key_served_by(replica, "marker");
    wait_for_answer(&source.nodes[replica], &format!("SET {marker} there"), "OK");
    wait_for_answer(&target, &format!("GET {marker}"), "there");
    let other = source.shards(0).into_iter().find(|(master, _)| *master != replica).unwrap().0;
    let (from, to) = (source.id(other), source.id(replica));
    let address = source.nodes[replica].address().to_string();
    let options = ["--cluster-from", &from, "--cluster-to", &to, "--cluster-slots", "2", "--cluster-yes"];
    wait_for("the reshard", TIMEOUT, || {
        let output = redis_cli(&[&["--cluster", "reshard", &address], &options[..]].concat());
        (!output.status.success()).then(|| text_of(&output))
    });
    running.wait_for("slots");
    running.switch(&target);
    writer.stop();
    assert_eq!(assert_same("all keys", &masters(&source), &[&target], details(&peer)), 28);
    assert!(source.nodes.iter().all(|node| node.say("CONFIG GET min-replicas-to-write").ends_with("100000")));
}

#[test]
fn a_switch_that_finds_a_difference_or_takes_too_long_is_undone_and_cancel_opens_both_sides() {
    let peer = newest_peer();
    let (source, target) = (server(&peer, "undone", &[]), lone_node("undone"));
    source.say("DEBUG POPULATE 5000");
    let refusal = |expected: &[&str]| {
        wait_for(expected[0], TIMEOUT, || {
            let output = import(&target, &["--switch"]);
            assert!(!output.status.success());
            Some(text_of(&output)).filter(|text| !expected.iter().any(|part| text.contains(part)))
        });
        assert!(source.say("SET written v") == "OK" && target.say("SET k v").starts_with("READONLY"));
    };
    let mut hasty = Import::start(&url(&source), &target, &["--max-pause", "1ms"]);
    hasty.wait_for("ready:");
    refusal(&["--max-pause"]);
    let mut running = Import::start(&url(&source), &target, &LONG_PAUSE);
    running.wait_for("ready:");
    assert!(hasty.end(false).to_lowercase().contains("another holdfast import has taken over"));
    // DEBUG POPULATE is not passed on to replicas.
    source.say("DEBUG POPULATE 1 unseen");
    refusal(&["keys at the source", "differs"]);
    assert!(import(&target, &["--cancel"]).status.success());
    assert!(running.end(false).contains("cancelled"));
    assert_eq!([target.say("DBSIZE"), target.say("SET k v"), source.say("SET k v")], ["0", "OK", "OK"]);
    assert!(text_of(&import(&target, &["--follow", "--from", &url(&source)])).contains("not empty"));
}

#[test]
fn source_and_target_never_both_take_writes_whenever_the_import_is_stopped() {
    let peer = newest_peer();
    let (source, target) = (server(&peer, "switches", &[]), lone_node("switches"));
    let (from, mut rng) = (url(&source), fastrand::Rng::with_seed(1));
    for round in 0..if is_long_run() { 40 } else { 6 } {
        let writer = Writer::start(&[source.port], false);
        writer.wait_for_more();
        let options = ["--switch", "--max-pause", "2s"];
        let mut running = Import::start(&from, &target, &options);
        // The write block is noted just before the pause.
        let mut asking = target.client();
        wait_for("the switch to begin", TIMEOUT, || {
            let is_noted = |_| {
                let state = asking.call(&["HF.IMPORT", "STATE"]).flat();
                state.contains(" 0 10;")
                    && (state.contains("importing") || asking.call(&["DBSIZE"]).integer() > 0)
            };
            (!(0..2000).any(is_noted)).then(|| running.screen())
        });
        // The fault comes at a random moment of the switch.
        std::thread::sleep(std::time::Duration::from_micros(
            rng.u64(..if round % 2 == 0 { 20_000 } else { 1 }),
        ));
        // An import that gets SIGSTOP is resumed below, after a second import has made the switch.
        running.signal(if round % 3 == 1 { "STOP" } else { "KILL" });
        let is_open = target.say("DEL nothing") == "0";
        assert!(
            !is_open || source.say("CONFIG GET min-replicas-to-write").ends_with("100000"),
            "round {round}"
        );
        if round % 3 == 2 && !is_open && import(&target, &["--cancel"]).status.success() {
            writer.wait_for_more();
        }
        Import::start(&from, &target, &[&["--switch"], &LONG_PAUSE[..]].concat()).end(true);
        running.signal("CONT");
        wait_for("the first run's end", TIMEOUT, || (!running.has_ended()).then(|| running.screen()));
        assert_numbered(&[&target], writer.stop());
        assert!(source.say("SET k v").starts_with("NOREPLICAS"));
        assert_same("all keys", &[&source], &[&target], details(&peer));
        assert_eq!(source.say("CONFIG SET min-replicas-to-write 0"), "OK");
        assert_eq!([source.say("FLUSHALL"), target.say("FLUSHALL")], ["OK", "OK"]);
    }
}

#[test]
fn keys_that_have_expired_by_the_targets_clock_live_as_long_as_at_the_source() {
    let peer = newest_peer();
    let (source, target) = (server(&peer, "late", &[]), lone_node("late"));
    let mut running = Import::start(&url(&source), &target, &LONG_PAUSE);
    running.wait_for("ready:");
    // The target gets the changes two seconds late, as if its clock were so far ahead.
    target.say("CLIENT PAUSE 2000 WRITE");
    let script = "redis.call('SET', 'n', 7, 'PX', 500) redis.call('INCR', 'n') redis.call('PERSIST', 'n') \
        redis.call('XADD', 's', '*', 'f', 1) redis.call('PEXPIRE', 's', 500) redis.call('XADD', 's', '*', 'f', 2) \
        redis.call('PEXPIRE', 's', 900000) redis.call('SET', 'gone', 1, 'PX', 500)";
    source.client().call(&["EVAL", script, "0"]);
    wait_for_answer(&source, "EXISTS gone", "0");
    running.switch(&target);
    assert_eq!(assert_same("all keys", &[&source], &[&target], details(&peer)), 2);
}

#[test]
fn a_run_that_is_killed_in_its_hook_is_finished_by_the_next() {
    let peer = newest_peer();
    let (source, target) = (server(&peer, "hook", &[]), lone_node("hook"));
    source.say("SET k v");
    let start = |hook| {
        Import::start(
            &url(&source),
            &target,
            &[&["--switch", "--keep-source", "--on-switch", hook], &LONG_PAUSE[..]].concat(),
        )
    };
    start("kill -9 $PPID").end(false);
    assert!(target.say("SET k w") == "OK" && source.say("ROLE").starts_with("master"));
    assert!(start("echo pointed").end(true).contains("pointed"));
    wait_for_answer(&source, "GET k", "w");
    assert!(!start("echo pointed").end(true).contains("pointed"));
}

#[test]
fn what_holdfast_cannot_hold_ends_the_import_unless_it_is_left_out() {
    let peer = holdfast_harness::peers::newest_redis().filter(|peer| peer.is_recent());
    let peer = peer.unwrap_or_else(|| cannot_run("Redis 8.8 is not installed"));
    let (source, target) = (server(&peer, "without", &[]), lone_node("without"));
    for command in ["ARSET a 5 x 123 1.5 averyveryverylongstring", "ARINSERT b p q", "SET c 1", "SET d 1"] {
        source.say(command);
    }
    let screen = Import::start(&url(&source), &target, &[]).end(false);
    assert!(screen.contains("2 of type array") && screen.contains("--cancel"), "{screen}");
    let mut running =
        Import::start(&url(&source), &target, &[&["--without", "ar*"], &LONG_PAUSE[..]].concat());
    running.wait_for("ready:");
    for command in [
        "ARSET e 0 x",
        "RENAME e c",
        "RENAME d f",
        "XADD s IDMP p i * f v",
        "XADD s MAXLEN ~ 1 LIMIT 9 * f v",
    ] {
        source.say(command);
    }
    let screen = running.switch(&target);
    assert!(screen.contains("left out: commands ARSET: 1; keys of type array: 2"), "{screen}");
    assert_eq!([target.say("DBSIZE"), target.say("GET f"), target.say("XLEN s")], ["2", "1", "2"]);
}

#[test]
fn a_switch_is_refused_while_a_replica_cannot_be_blocked_and_a_failed_hook_is_reported_to_who_asked() {
    let peer = newest_peer();
    let (source, target) = (server(&peer, "unblocked", &[]), lone_node("unblocked"));
    let replica = server(&peer, "unblocked-replica", &["--replicaof", "127.0.0.1", &source.port.to_string()]);
    wait_for_answer(&replica, "INFO replication", "master_link_status:up");
    let user = "ACL SETUSER mover on >p ~* +@all";
    source.say(user);
    let from = format!("redis://mover:p@{}", source.address());
    let mut running = Import::start(&from, &target, &[&["--on-switch", "exit 3"], &LONG_PAUSE[..]].concat());
    running.wait_for("ready:");
    assert!(running.screen().contains("the switch would be refused"), "{}", running.screen());
    let fails_with = |part: &str| {
        wait_for(part, TIMEOUT, || {
            let output = import(&target, &["--switch"]);
            assert!(!output.status.success());
            Some(text_of(&output)).filter(|text| !text.contains(part))
        });
    };
    fails_with("a replica cannot be write-blocked");
    replica.say(user);
    fails_with("--on-switch has failed");
    assert!(target.say("SET k v") == "OK" && running.end(false).contains("switched:"));
}

#[test]
fn a_transaction_that_was_applied_in_part_is_completed_and_not_repeated() {
    let peer = newest_peer();
    let (source, target) =
        (server(&peer, "in-part", &["--repl-ping-replica-period", "3600"]), lone_node("in-part"));
    let mut running = Import::start(&url(&source), &target, &[]);
    running.wait_for("ready:");
    source.say("SET k v");
    let info = source.say("INFO replication");
    let field = |name| info.lines().find_map(|line| line.strip_prefix(name)).unwrap().trim();
    let at = |step| format!("{} {} {step} 0", field("master_replid:"), field("master_repl_offset:"));
    wait_for_answer(&target, "HF.IMPORT STATE", &at(0));
    drop(running);
    source.client().call(&["EVAL", "redis.call('INCR', 'a') redis.call('INCR', 'b')", "0"]);
    target.say(&format!("HF.IMPORT BEGIN killed {}", source.address()));
    target.client().call(&["HF.IMPORT", "APPLY", "killed", "0", &at(0), &at(1), "2", "INCR", "a"]);
    assert_eq!(target.say("GET a"), "1");
    let screen = Import::start(&url(&source), &target, &LONG_PAUSE).switch(&target);
    assert!(!screen.contains("begins again") && target.say("MGET a b") == "1 1", "{screen}");
}
