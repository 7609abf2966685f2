//! The source is lost: the drill of docs/operations/standby.md, with its commands as they are printed there.

use holdfast_harness::book::pages;
use holdfast_harness::cluster::text_of;
use holdfast_harness::operations::Operator;
use holdfast_harness::router::Router;
use holdfast_test_support::wait::{TIMEOUT, wait_for};

use super::support::*;
use crate::BINARY;
use crate::tool::{assert_has, holdfast_answering, succeeded, tool};

const PAGES: [&str; 3] =
    ["operations/standby", "operations/runbook/region-lost", "operations/standby-switch"];

#[test]
fn the_region_is_lost_the_application_runs_in_the_other_and_goes_back() {
    let (mut east, west) = (cluster("drill-east", 3, 0), cluster("drill-west", 2, 0));
    let (from, to) = (east.addresses().remove(0), west.addresses().remove(0));
    let (operator, both) =
        (Operator::with(BINARY).reading(pages(&PAGES)), [("10.1.0.1:7000", &*from), ("10.2.0.1:7000", &*to)]);
    for port in [east.nodes[0].port, west.nodes[0].port] {
        succeeded(&operator.run("holdfast cli", &[("10.1.0.1:7000", &format!("127.0.0.1:{port}"))]));
    }
    let operator =
        operator.with_variables(&[("HOLDFAST_PASSWORD", "secret"), ("HOLDFAST_FROM_PASSWORD", "secret")]);
    let follow =
        || ["east", "west"].map(|_| Service::start(operator.shell("holdfast standby follow", &both)));
    let services = follow();
    let service = &services[0];
    let (mut near, mut far) = (Router::new(&east.ports()), Router::new(&west.ports()));
    let writers = Writers::start(&[east.ports()]);
    writers.wait_for_more();
    assert!(!call(&mut near, "HF.LOCK held me PX 3600000").is_error_code("ERR"));
    let held = call(&mut near, "HGET held token").text();
    service.wait_until_caught_up(&to);
    assert_has(
        &succeeded(&operator.run("holdfast standby promote --dry-run", &both[1..])),
        &["can be promoted"],
    );
    assert_has(&succeeded(&operator.run("holdfast standby status", &both[1..])), &["OK", " behind", "5461"]);

    // The link is cut, and the source goes on for a while.
    let reported_ms = status(&to)["moment_ms"].as_u64().unwrap();
    drop(services);
    writers.wait_for_more();
    east.kill9_all();
    east.restart_all();
    let token = call(&mut near, "HF.LOCK unseen me PX 3600000").integer();
    east.kill9_all();
    let acknowledged = writers.stop();
    assert_has(
        &text_of(&holdfast_answering(&["standby", "promote", "--to", &to], "no\n")),
        &["nothing was changed"],
    );
    assert!(call(&mut far, "SET k v").is_error_code("READONLY"));
    let said = succeeded(&operator.run("holdfast standby promote --to", &both[1..]));
    assert_has(
        &said,
        &["has every write before", "only you can keep clients away", "promoted:", "Nothing blocks writes"],
    );
    let prefixes = lists(&west.ports());
    assert_has_all(&prefixes, &acknowledged, reported_ms);
    let new_token = call(&mut far, "HF.LOCK unseen you PX 1").integer();
    assert!(new_token > token && new_token < (1 << 53) / 100, "{token}, {new_token}");
    assert!(call(&mut far, "SET west 1").is_ok());
    assert_eq!(
        call(&mut far, &format!("HF.EXTEND held {held} PX 1000")).integer(),
        0,
        "it may be superseded"
    );
    assert!(call(&mut far, "HF.LOCK held me PX 1").integer() > token);
    let west_status = || tool(&format!("status --port {}", west.nodes[0].port)).unwrap_or_else(|text| text);
    assert_has(&west_status(), &["TWO CLUSTERS MAY TAKE WRITES"]);

    // The region returns. The service finds it even without the node that was named.
    east.restart_all();
    for (prefix, all) in prefixes.iter().zip(lists(&east.ports())) {
        assert!(all.starts_with(prefix) && all.len() > prefix.len());
    }
    let mut waiting = east.client(0);
    waiting.send(&["BLPOP", &east.key_served_by(0, "jobs"), "0"]).unwrap();
    east.wait_until("the client to block", TIMEOUT, || {
        (east.client(0).info::<u64>("blocked_clients") == 0).then(String::new)
    });
    let services = follow();
    services[0].wait_for("is superseded. To make it the standby");
    wait_for("the alarm to end", TIMEOUT, || Some(west_status()).filter(|it| it.contains("TWO CLUSTERS")));
    assert!(waiting.read().is_err(), "a blocked client is sent away");
    wait_for("the unsent writes", TIMEOUT, || {
        let status = tool(&format!("status --port {}", east.nodes[0].port)).unwrap_err();
        let is_known =
            (0..3).all(|node| east.nodes[node].say("INFO replication").contains("standby_unsent_writes"));
        (!is_known || !status.contains("quarantine/unsent")).then_some(status)
    });
    drop(services);
    east.kill9_all();
    east.restart_all();
    assert_has(&call(&mut near, "SET k v").flat(), &["READONLY this node is fenced"]);

    let by_habit = text_of(&holdfast_answering(&["standby", "promote", "--to", &from], "yes\n"));
    assert_has(&by_habit, &["HAS TAKEN OVER", "nothing was changed"]);

    let services = follow();
    let service = &services[0];
    succeeded(&operator.run("holdfast standby copy-again", &both));
    service.wait_until_caught_up(&from);
    let folder = east.directory_of(east.master_of_slot(0, holdfast_harness::cluster::slot_of("unseen")));
    let diff =
        operator.run("holdfast wal diff", &[("/var/lib/holdfast/7000", &folder.display().to_string())]);
    assert_has(&succeeded(&diff), &["\"unseen\""]);
    let back =
        operator.run("holdfast standby switch", &[("10.1.0.1:7000", &format!("{from} --max-pause 20s"))]);
    assert_has(&succeeded(&back), &["switched:", "without writes"]);
    assert_eq!((lists(&east.ports()), call(&mut near, "INCR west").integer()), (prefixes, 2));
    assert!(call(&mut near, "HF.LOCK unseen me PX 1").integer() > new_token);
    service.wait_until_caught_up(&to);
    assert_eq!(call(&mut far, "GET west").text(), "2");

    east.nodes[0].say("ACL SETUSER admin on >secret ~* +@all");
    let writer = east.directory_of(east.master_of_slot(0, holdfast_harness::cluster::slot_of("writer:0")));
    let writer = writer.display().to_string();
    let places = [("/var/lib/holdfast/7000", &*writer), ("10.2.0.1:7000", &*from)];
    assert_has(&succeeded(&operator.run("holdfast restore --quarantine", &places)), &["exist and stay"]);
    drop(services);
    succeeded(&operator.run("holdfast standby end", &both[1..]));
    assert!(call(&mut far, "SET k v").is_ok() && call(&mut near, "SET k v").is_ok());
}

#[test]
fn an_incomplete_copy_is_opened_only_when_that_is_asked_for_and_a_living_source_is_superseded() {
    let ((source, from), (standby, to)) =
        (lone_node("partial-source", &[]), lone_node("partial-standby", &[]));
    source.client().run_all(&["SET k v", "ACL SETUSER blind on nopass ~* +@all -hf.standby|copy"]);
    let service = Service::follow(&from, &to, &["--from-user", "blind"]);
    service.wait_for("NOPERM");
    assert_has(
        &tool(&format!("standby status --to {to}")).unwrap_err(),
        &["PROBLEM", "16384 slots are missing"],
    );
    assert_has(&tool(&format!("standby promote --yes --to {to}")).unwrap_err(), &["--partial"]);
    tool(&format!("standby promote --yes --partial --to {to}")).unwrap();
    assert_eq!(standby.say("SET k w"), "OK");
    service.wait_for("is superseded");
    assert_has(&source.say("SET k v"), &["READONLY"]);
    // The standby's position is past this write, but it never got the slot.
    assert_has(&unsent_writes(&service), &["\"k\""]);
}

#[test]
fn a_standby_that_is_copied_again_in_part_says_so_and_the_source_keeps_what_it_lacks() {
    let (source, from) =
        lone_node("mixed-source", &["--wal-segment-size", "1mb", "--standby-backlog", "1mb"]);
    let (standby, to) = lone_node("mixed-standby", &[]);
    source.client().run_all(&["MSET b 1 a 1", "ACL SETUSER fired on nopass +get"]);
    let service = Service::follow(&from, &to, &[]);
    service.wait_until_caught_up(&to);
    wait_for("the user", TIMEOUT, || Some(standby.say("ACL USERS")).filter(|it| !it.contains("fired")));
    drop(service);
    source.say("MSET b 2 a 2");
    (0..40).for_each(|_| drop(source.client().call(&["SET", "filler", &"x".repeat(100_000)])));
    source.client().run_all(&["DEL filler", "SAVE"]);
    // The first request for snapshots covers the slot of b, and not that of a.
    let link = Link::default();
    let sprung = link.stop(b"*3\r\n$10\r\nHF.STANDBY\r\n$4\r\nCOPY", 2, false);
    let service = Service::follow(&link.to(source.address()), &to, &[]);
    sprung.recv_timeout(TIMEOUT).unwrap();
    wait_for("the slot snapshot", TIMEOUT, || Some(standby.say("MGET b a")).filter(|it| it != "2 1"));
    drop(service);
    assert_has(
        &tool(&format!("standby promote --yes --to {to}")).unwrap_err(),
        &["COPIED AGAIN", "--partial"],
    );
    tool(&format!("standby promote --yes --partial --to {to}")).unwrap();
    standby.say("ACL DELUSER fired");
    let service = Service::follow(&to, &from, &["--copy-again"]);
    assert_has(&bring_back(&service.wait_for("restore --quarantine"), &to), &["2 keys match"]);
    wait_for("the user to go", TIMEOUT, || Some(source.say("ACL USERS")).filter(|it| it != "default"));
    service.wait_until_caught_up(&from);

    // A service that has been running all along only blocks the old source's writes.
    tool(&format!("standby switch --max-pause 20s --to {from}")).unwrap();
    service.wait_until_caught_up(&to);
    tool(&format!("standby promote --yes --to {to}")).unwrap();
    service.wait_for(&format!("{from} is superseded. To make it the standby"));
}

#[test]
fn shards_that_come_and_go_after_a_promotion_hide_neither_the_winner_nor_unsent_writes() {
    let (mut old, mut new) =
        (cluster("drained-old", 2, 0), cluster_of(SUITE.with_medium_timers(), "drained-new", 1, 0));
    let (from, to) = (old.addresses().remove(0), new.addresses().remove(0));
    // Without a key, the promoted node would join the cluster of the node that is added.
    assert!(old.ask(0, &["SET", &old.key_served_by(0, "sent"), "v"]).is_ok());
    Service::follow(&from, &to, &[]).wait_until_caught_up(&to);
    tool(&format!("standby promote --yes --to {to}")).unwrap();
    let key = old.key_served_by(1, "unsent");
    assert!(old.ask(1, &["SET", &key, "v"]).is_ok());
    new.add_node(SUITE.with_medium_timers(), &SMALL);
    new.nodes[1].wait_until_serves();
    let [added, drained] = [&new, &old].map(|cluster| cluster.addresses().remove(1));
    for (line, cluster) in
        [(format!("add {added}"), &new), (format!("drain {to}"), &new), (format!("drain {drained}"), &old)]
    {
        tool(&format!("cluster {line} --port {}", cluster.nodes[0].port)).unwrap();
    }
    let remove = format!("cluster remove {to} --port {}", new.nodes[1].port);
    assert_has(&tool(&remove).unwrap_err(), &["must be blocked"]);
    assert_has(&tool(&format!("standby status --to {to}")).unwrap_err(), &["BOTH MAY TAKE WRITES"]);
    let service = Service::follow(&from, &to, &[]);
    service.wait_for(&format!("{drained} has writes"));
    service.wait_for(&format!("{from} has writes"));
    assert_has(&unsent_writes(&service), &[&key]);
    drop(service);
    // The added master knows of the promotion by now.
    tool(&remove).unwrap();
    new.kill9(0);
    Service::follow(&added, &from, &["--copy-again"]).wait_until_caught_up(&from);
    assert!(!old.nodes[1].say("INFO replication").contains("fenced"));
    old.kill9_all();
}

/// The output of the `wal diff` commands that a service has printed.
fn unsent_writes(service: &Service) -> String {
    let screen = service.wait_for("holdfast wal diff");
    let commands = screen.lines().filter_map(|line| line.split_once("On its machine: holdfast "));
    commands.map(|(_, command)| tool(command).unwrap()).collect()
}
