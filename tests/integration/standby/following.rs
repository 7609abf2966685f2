//! What comes along to a standby, and what the source may do meanwhile.

use holdfast_harness::cluster::{ClusterUnderTest, slot_of};
use holdfast_harness::ports::free_port;
use holdfast_harness::replica_set::ReplicaSet;
use holdfast_harness::router::Router;
use holdfast_harness::{mixed_keys, sample_data, web};
use holdfast_storage::standby::format::Step;
use holdfast_test_support::wait::{TIMEOUT, wait_for};

use super::support::*;
use crate::atomicity;
use crate::tool::{assert_has, tool};

const LIBRARY: &str = "#!lua name=shop\nredis.register_function{function_name='one', callback=function() return 1 end, flags={'no-writes'}}";

fn wait_for_users(standby: &ClusterUnderTest, users: &str) {
    wait_for(users, TIMEOUT, || Some(standby.nodes[1].say("ACL USERS")).filter(|found| found != users));
}

#[test]
fn everything_comes_from_three_shards_into_two_while_shards_come_and_go() {
    let (mut source, standby) =
        (cluster_of(SUITE.with_medium_timers(), "all-source", 3, 0), cluster("all-standby", 2, 0));
    let (from, to) = (&source.addresses()[0], &standby.addresses()[0]);
    let (mut near, mut far) = (Router::new(&source.ports()), Router::new(&standby.ports()));
    let ask = |router: &mut Router, line: &str| {
        // The router takes the second word for the key.
        match line.split(' ').next() {
            Some("FCALL") => holdfast_harness::client::Reply::Null,
            _ => call(router, line),
        }
    };
    mixed_keys::write(&mut mixed_keys::connect(&source.addresses()), "copied", 0..2000);
    let members: String = (0..300).map(|number| format!(" {number} m{number}")).collect();
    for line in ["HF.ZPARTITION board", &format!("ZADD board{members}"), "SETRANGE large 20000000 end"] {
        call(&mut near, line);
    }
    source.ask(2, &["FUNCTION", "LOAD", LIBRARY]);
    source.nodes[0].say("ACL SETUSER app on >pw ~* +get");
    standby.nodes[0].say("ACL SETUSER local on >pw +info");
    let service = Service::follow(from, to, &[]);
    service.wait_until_caught_up(to);
    assert!(take_copies(&source.nodes) > 0);
    wait_for_users(&standby, "app default local");
    assert_eq!(standby.nodes[1].say("ACL DELUSER app"), "1");
    wait_for_users(&standby, "app default local");

    let writers = Writers::start(&[source.ports()]);
    sample_data::write_all(|line| ask(&mut near, line));
    let other = source.key_served_by(1, "other");
    source.client(1).run_all(&["SELECT 3", &format!("SET {other} 3")]);
    source.add_node(SUITE.with_medium_timers(), &SMALL);
    source.nodes[3].wait_until_serves();
    let (port, new, old) = (source.nodes[0].port, &source.addresses()[3], &source.addresses()[1]);
    for line in [format!("add {new}"), format!("drain {old}"), format!("remove {old}")] {
        tool(&format!("cluster {line} --port {port}")).unwrap();
        writers.wait_for_more();
        service.wait_until_caught_up(to);
    }
    let acknowledged = writers.stop();
    service.wait_until_caught_up(to);
    assert_eq!(take_copies(&source.nodes), 0, "{}", service.screen());
    // Every type has the same digest on both sides.
    wait_for("the comparison", 4 * TIMEOUT, || {
        Some(status(to)).filter(|it| it["equal_ms"].is_null()).map(|it| it.to_string())
    });
    source.kill9(1);
    let mut near = Router::new(&[port]);

    assert_has_all(&lists(&standby.ports()), &acknowledged, u64::MAX);
    mixed_keys::assert_all_there(&mut mixed_keys::connect(&standby.addresses()), "copied", 0..2000);
    let replies = sample_data::read_all(|line| ask(&mut near, line));
    assert_eq!(sample_data::differences(&replies, |line| ask(&mut far, line)), [""; 0]);
    assert_eq!(
        ["ZRANK board m299", "STRLEN large"].map(|line| call(&mut far, line).integer()),
        [299, 20_000_003]
    );
    let mut client = standby.client(standby.master_of_slot(0, slot_of(&other)));
    assert_eq!(client.run_all(&["SELECT 3", &format!("GET {other}")]).text(), "3");
    (0..2).for_each(|master| assert_eq!(standby.nodes[master].say("FCALL_RO one 0"), "1"));
    for line in ["SET k v", "ZADD board 1 new", "HF.LOCK l me PX 1000"] {
        assert_has(&call(&mut far, line).flat(), &[&format!("READONLY this node is a standby of {from}")]);
    }
    assert_has(&standby.nodes[0].say("FUNCTION FLUSH"), &["READONLY"]);
    let changes = tool(&format!("wal diff {}", standby.directory_of(0).display())).unwrap();
    assert!(!changes.contains("FLUSHALL"), "slots have only moved: {changes}");
    let seen = |port: u16| tool(&format!("status --port {port}")).unwrap_or_else(|text| text);
    assert_has(&seen(standby.nodes[0].port), &[&format!("standby  of {from}, ")]);
    assert_has(&seen(port), &["standby  another cluster follows this one"]);

    // Each master of the source has its own functions, and here they clash.
    source.ask(0, &["FUNCTION", "LOAD", &LIBRARY.replace("shop", "renamed")]);
    wait_for("the trouble", TIMEOUT, || {
        Some(status(to).to_string()).filter(|it| !it.contains("conflict with each other"))
    });
    call(&mut near, "SET meanwhile 1");
    wait_for("the key", TIMEOUT, || Some(call(&mut far, "EXISTS meanwhile").flat()).filter(|it| it != "1"));

    source.nodes[0].say("ACL DELUSER app");
    for master in source.running() {
        source.client(master).run_all(&["FLUSHALL", "FUNCTION FLUSH"]);
    }
    service.wait_until_caught_up(to);
    assert_eq!(["DBSIZE", "FUNCTION LIST"].map(|line| standby.nodes[1].say(line)), ["0", ""]);
    wait_for_users(&standby, "default local");
    standby.assert_no_errors_logged();
}

#[test]
fn the_source_keeps_a_bounded_log_and_a_standby_beyond_it_stays_readable() {
    let port = free_port();
    let options =
        ["--wal-segment-size", "1mb", "--standby-backlog", "8mb", "--metrics-port", &port.to_string()];
    let ((mut source, from), far_port) = (lone_node("bound-source", &options), free_port());
    let (standby, to) = lone_node("bound-standby", &["--metrics-port", &far_port.to_string()]);
    Service::follow(&from, &to, &[]).wait_until_caught_up(&to);
    let metrics = [
        "holdfast_standby_behind_seconds",
        "holdfast_standby_behind_bytes",
        "role=\"standby\"} 1",
        "holdfast_standby_has_trouble",
    ];
    assert_has(&web::get(far_port, "/metrics").1, &metrics);
    let value = "x".repeat(100_000);
    for (megabytes, is_kept) in [(7, true), (12, false)] {
        let before = standby.say("GET round");
        source.kill();
        source.start();
        (0..10 * megabytes).for_each(|_| assert!(source.client().call(&["SET", "key", &value]).is_ok()));
        source.client().run_all(&[&format!("SET round {megabytes}"), "SAVE"]);
        let problem = if is_kept { "of 8.0 MiB standby-backlog" } else { "its standby needs a new copy" };
        wait_for(problem, TIMEOUT, || {
            Some(tool(&format!("status --port {}", source.port)).unwrap_err())
                .filter(|it| !it.contains(problem))
        });
        assert_has(
            &web::get(port, "/metrics").1,
            &["holdfast_standby_backlog_bytes", "holdfast_standby_backlog_max_bytes"],
        );
        assert_has(
            &tool(&format!("standby status --to {to}")).unwrap_err(),
            &["no holdfast standby follow is running"],
        );
        assert_eq!(standby.say("GET round"), before);
        Service::follow(&from, &to, &[]).wait_until_caught_up(&to);
        assert_eq!(standby.say("GET round"), megabytes.to_string());
        assert_eq!(take_copies(std::slice::from_ref(&source)) == 0, is_kept);
    }
    let id: String = source.client().info("standby_slowest");
    assert_eq!(source.say(&format!("HF.STANDBY FORGET {id}")), "1");
    assert!(!source.say("INFO replication").contains("standby"));
}

#[test]
fn a_standby_is_not_overwritten_by_a_source_that_has_lost_writes_or_by_another_one() {
    let ((mut source, from), (standby, to)) = (lone_node("lost-source", &[]), lone_node("lost-standby", &[]));
    let follow = |from: &str, to: &str| tool(&format!("standby follow --from {from} --to {to}")).unwrap_err();
    source.say("SET old 1");
    assert_has(&follow(&from, &from), &["the same cluster"]);
    assert_has(&follow(&to, &from), &["is not empty"]);
    source.terminate();
    let snapshot = SUITE.empty_directory("lost-snapshot").join("data");
    holdfast_test_support::files::copy(source.directory(), &snapshot);
    source.start();
    source.client().run_all(&["SET new 1", "ACL SETUSER new on"]);
    assert_eq!(source.client().call(&["FUNCTION", "LOAD", LIBRARY]).text(), "shop");
    let service = Service::follow(&from, &to, &[]);
    service.wait_until_caught_up(&to);
    let extras = || ["ACL USERS", "FCALL_RO one 0"].map(|line| standby.say(line)).join(" ");
    wait_for("the user and the function", TIMEOUT, || Some(extras()).filter(|it| it != "default new 1"));
    drop(service);
    let (_other, elsewhere) = lone_node("lost-other", &[]);
    assert_has(&follow(&elsewhere, &to), &["has the data of another cluster"]);
    assert_has(&follow(&to, &elsewhere), &["is a standby of"]);

    source.kill();
    std::fs::remove_dir_all(source.directory()).unwrap();
    holdfast_test_support::files::copy(&snapshot, source.directory());
    source.start();
    Service::follow(&from, &to, &[]).wait_for("has lost writes that the standby has");
    assert_eq!(standby.say("EXISTS old new"), "2");
    // The source goes on until it has released the log in which it went back.
    (0..100).for_each(|_| drop(source.client().call(&["SET", "filler", &"x".repeat(100_000)])));
    source.client().run_all(&["DEL filler", "SAVE"]);
    let service = Service::follow(&from, &to, &[]);
    service.wait_for("has lost writes that the standby has");
    assert_has(&tool(&format!("standby switch --to {to}")).unwrap_err(), &["has lost writes"]);
    assert_eq!([standby.say("EXISTS old new"), extras()], ["2", "default new 1"]);
    let screen = tool(&format!("standby copy-again --from {from} --to {to}")).unwrap();
    service.wait_until_caught_up(&to);
    assert_eq!(standby.say("KEYS *"), "old");
    assert_has(&bring_back(&screen, &from), &["1 were missing and have come back, 1 exist and stay"]);
    assert_eq!(source.say("GET new"), "1");
}

#[test]
fn a_standby_keeps_its_password_and_says_when_its_memory_is_full() {
    let (source, from) = lone_node("full-source", &[]);
    let (standby, to) = lone_node("full-standby", &["--maxmemory", "6mb"]);
    let mut admin = standby.client();
    admin.run_all(&["ACL SETUSER service on nopass ~* +@all", "ACL SETUSER default >west"]);
    let service = Service::follow(&from, &to, &["--user", "service"]);
    service.wait_for("keeps its user default");
    assert_has(&standby.say("DBSIZE"), &["NOAUTH"]);
    source.client().run_all(&["SETRANGE a 13000000 x"]);
    wait_for("the key", TIMEOUT, || Some(admin.say("EXISTS a")).filter(|it| it != "1"));
    let status = || tool(&format!("standby status --user service --to {to}")).unwrap_or_else(|text| text);
    wait_for("the warning", TIMEOUT, || {
        Some(status()).filter(|it| !it.contains("do not fit into the maxmemory"))
    });
    source.say("SET b 1");
    wait_for("the reason", TIMEOUT, || Some(status()).filter(|it| !it.contains("OOM")));
    admin.say("CONFIG SET maxmemory 0");
    wait_for("the standby to go on", TIMEOUT, || Some(status()).filter(|it| !it.starts_with("OK")));
    assert_eq!(admin.say("GET b"), "1");
}

#[test]
fn the_user_of_the_manual_can_follow_and_switch_and_is_audited() {
    let ((source, from), (standby, to)) = (lone_node("user-source", &[]), lone_node("user-standby", &[]));
    let rules = holdfast_harness::book::pages(&["operations/standby"])
        .lines()
        .find_map(|line| line.split_once("'>secret'"));
    let user = format!("ACL SETUSER standby on nopass{}", rules.unwrap().1.replace('\'', ""));
    source.client().run_all(&[&user, "SET k hunter2"]);
    standby.client().run_all(&[&user]);
    let library = "#!lua name=shop\nredis.register_function('one', function() return 1 end)";
    assert_eq!(source.client().call(&["FUNCTION", "LOAD", library]).text(), "shop");
    let service = Service::follow(&from, &to, &["--from-user", "standby", "--user", "standby"]);
    service.wait_until_caught_up(&to);
    wait_for("the function", TIMEOUT, || {
        Some(standby.say("FCALL_RO one 0")).filter(|it| it.contains("not found"))
    });
    tool(&format!("standby switch --max-pause 20s --user standby --to {to}")).unwrap();
    assert_eq!(standby.say("GETDEL k"), "hunter2");
    assert!(!service.screen().contains("NOPERM"), "{}", service.screen());
    assert_has(&source.log(), &["HF.STANDBY READ", "HF.STANDBY COPY", "HF.STANDBY CHANGE"]);
    assert_has(&standby.log(), &["HF.STANDBY APPLY", "HF.STANDBY FUNCTIONS", "HF.STANDBY CHANGE"]);
    assert!(!standby.log().contains("hunter2"), "{}", standby.log());
}

#[test]
fn a_batch_is_whole_and_in_order_and_comes_from_one_service() {
    let ((_source, from), (standby, to)) = (lone_node("batch-source", &[]), lone_node("batch-standby", &[]));
    Service::follow(&from, &to, &[]).wait_until_caught_up(&to);
    let (mut first, mut second) = (standby.client(), standby.client());
    wait_for("the service to be gone", TIMEOUT, || {
        Some(first.say("HF.STANDBY ATTACH")).filter(|it| it.starts_with("BUSY"))
    });
    assert_has(&second.say("HF.STANDBY ATTACH"), &["BUSY"]);
    let batch = |bodies: &[&[u8]]| {
        let mut steps = Vec::new();
        bodies.iter().for_each(|body| Step::Apply.push(&mut steps, slot_of("k"), &[body]));
        steps
    };
    // SetInteger k 7, and ListPop k, which contradicts it.
    let (set, pop): (&[u8], &[u8]) = (b"\x91\x93\x02\xc4\x01k\x07", b"\x91\x94\x0e\xc4\x01k\x00\x01");
    for (is_first, number, steps, answer, value) in [
        (false, "0", batch(&[set]), "STALE", "0"),
        (true, "0", batch(&[set, pop]), "DIFFERS", "0"),
        (true, "1", batch(&[set]), "STALE", "0"),
        (true, "0", batch(&[set]), "OK", "1"),
    ] {
        let client = if is_first { &mut first } else { &mut second };
        assert_has(
            &client.call(&[b"HF.STANDBY", &b"APPLY"[..], number.as_bytes(), &steps]).flat(),
            &[answer],
        );
        assert_eq!(standby.say("EXISTS k"), value);
    }
    assert_has(&second.say("HF.IMPORT BEGIN run there"), &["is a standby"]);
}

#[test]
fn no_client_of_a_standby_or_of_its_replicas_sees_a_state_that_never_was() {
    let (source, from) = lone_node("atomic-source", &[]);
    let standby = ReplicaSet::formed(SUITE, "atomic-standby", &atomicity::WORKERS);
    let to = standby.nodes[0].address().to_string();
    let service = Service::follow(&from, &to, &[]);
    service.wait_until_caught_up(&to);
    atomicity::check_keys(source.address(), &[standby.nodes[0].address(), standby.nodes[1].address()]);
}
