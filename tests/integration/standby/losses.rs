//! The source or the standby loses data, or the standby is not fit to take over.

use holdfast_harness::client::Reply;
use holdfast_harness::cluster::{redis_cli, slot_of};
use holdfast_harness::ports::free_port;
use holdfast_harness::replica_set::ReplicaSet;
use holdfast_harness::router::Router;
use holdfast_harness::web;
use holdfast_storage::standby::format::{Read, ReadReply, decode, encode};
use holdfast_test_support::wait::{TIMEOUT, wait_for, wait_until};

use super::support::*;
use crate::tool::{assert_has, holdfast_answering, succeeded, tool};

#[test]
fn the_keys_of_a_lost_shard_come_back_from_the_standby() {
    let mut source = cluster_of(SUITE.with_medium_timers(), "shard-source", 3, 0);
    let ((standby, to), from) = (lone_node("shard-standby", &[]), source.addresses().remove(0));
    let [kept, lost] = [0, 2].map(|master| source.key_served_by(master, "order"));
    assert!(source.ask(2, &["SET", &lost, "paid"]).is_ok());
    let service = Service::follow(&from, &to, &[]);
    service.wait_until_caught_up(&to);
    let (id, slot) = (source.id(2), slot_of(&lost));
    source.kill9(2);
    source.nodes[0].say("CONFIG SET cluster-require-full-coverage no");
    for line in ["DELSLOTSRANGE 10923 16383", "ADDSLOTSRANGE 10923 16383", &format!("FORGET {id}")] {
        wait_for(line, TIMEOUT, || {
            Some(source.nodes[0].say(&format!("CLUSTER {line}"))).filter(|it| it != "OK")
        });
    }
    service.wait_for("has reassigned slots without their keys, which the standby has: 10923-16383");
    let mut near = Router::new(&[source.nodes[0].port]);
    call(&mut near, &format!("SET {kept} later"));
    wait_for("other slots to go on", TIMEOUT, || {
        Some(standby.say(&format!("EXISTS {kept}"))).filter(|it| it != "1")
    });
    assert_eq!(standby.say(&format!("GET {lost}")), "paid", "slot {slot}");

    let screen = tool(&format!("standby copy-again --from {from} --to {to}")).unwrap();
    bring_back(&screen, &from);
    service.wait_until_caught_up(&to);
    assert_eq!(
        [call(&mut near, &format!("GET {lost}")).text(), standby.say(&format!("GET {lost}"))],
        ["paid"; 2]
    );
}

/// Damages the log where it has this text, and lets the node go on without that record.
fn salvage(node: &mut holdfast_harness::process::Node, text: &str) {
    node.kill();
    for entry in std::fs::read_dir(node.directory().join("wal")).unwrap().flatten() {
        let Ok(mut bytes) = std::fs::read(entry.path()) else { continue };
        if let Some(at) = bytes.windows(text.len()).position(|it| it == text.as_bytes()) {
            bytes[at] ^= 1;
            std::fs::write(entry.path(), bytes).unwrap();
        }
    }
    succeeded(&holdfast_answering(
        &["salvage", &node.directory().display().to_string(), "--accept-loss"],
        "",
    ));
    node.start();
}

#[test]
fn a_standby_stops_after_a_salvage_of_either_side() {
    for (side, reason) in [(0, "the source has lost writes"), (1, "the standby")] {
        let mut pair = ["source", "standby"].map(|name| lone_node(&format!("salvage-{side}-{name}"), &[]));
        let (from, to) = (pair[0].1.clone(), pair[1].1.clone());
        let service = Service::follow(&from, &to, &[]);
        for line in ["SET first 1", "SET k precious", "SET last 1"] {
            pair[0].0.say(line);
            service.wait_until_caught_up(&to);
        }
        drop(service);
        salvage(&mut pair[side].0, "precious");
        assert_has(&status(&to).to_string(), &[if side == 1 { "has lost data" } else { "is running" }]);
        let service = Service::follow(&from, &to, &[]);
        service.wait_for(reason);
        service.wait_for("These slots have stopped");
        assert_eq!(pair[1 - side].0.say("GET k"), "precious");
    }
}

#[test]
fn a_standby_that_loses_its_notes_in_a_salvage_takes_no_writes() {
    let ((source, from), (mut standby, to)) =
        (lone_node("notes-source", &[]), lone_node("notes-standby", &[]));
    source.say("SET k v");
    Service::follow(&from, &to, &[]).wait_until_caught_up(&to);
    let saved = standby.directory().join("standby-role");
    wait_for("the role to be saved", TIMEOUT, || (!saved.exists()).then(String::new));
    salvage(&mut standby, ":standby role");
    assert_has(&standby.say("SET k v"), &["READONLY this node is a standby"]);
    assert_has(&tool(&format!("standby end --yes --to {to}")).unwrap_err(), &["--partial"]);
    Service::follow(&from, &to, &[]).wait_for(&format!("{}. These slots have stopped", slot_of("k")));
}

/// What this master tells a standby about its cluster's losses; `None` while it has no lease.
fn loss_epoch(master: &holdfast_harness::process::Node) -> Option<u64> {
    let (standby, from, furthest) = Default::default();
    let read = encode(&Read {
        format_level: 1,
        standby,
        from,
        furthest,
        needed_lsn: 0,
        waits: false,
        digests: None,
    });
    let Reply::Bulk(bytes) = master.client().call(&[&b"HF.STANDBY"[..], b"READ", &read]) else { return None };
    let ReadReply::Records(head, _) = decode(&bytes).unwrap() else { panic!("the log has no beginning") };
    Some(head.loss_epoch)
}

#[test]
fn a_salvage_is_noticed_although_its_shard_is_gone_before_a_service_runs() {
    let mut source = cluster_of(SUITE.with_medium_timers(), "gone-source", 3, 0);
    let ((standby, to), addresses) = (lone_node("gone-standby", &[]), source.addresses());
    let (from, leaving, key) = (&addresses[0], &addresses[2], source.key_served_by(2, "order"));
    for value in ["precious", "later"] {
        source.ask(2, &["APPEND", &key, value]).integer();
    }
    Service::follow(from, &to, &[]).wait_until_caught_up(&to);
    wait_for("a lease", TIMEOUT, || loss_epoch(&source.nodes[0]).is_none().then(String::new));
    let before = loss_epoch(&source.nodes[0]);
    salvage(&mut source.nodes[2], "precious");
    wait_for("the registry to show the loss", TIMEOUT, || {
        (loss_epoch(&source.nodes[0]) <= before).then(String::new)
    });
    for verb in ["drain", "remove"] {
        let line = format!("cluster {verb} {leaving} --port {}", source.nodes[0].port);
        wait_for(verb, TIMEOUT, || tool(&line).err());
    }
    Service::follow(from, &to, &[]).wait_for("These slots have stopped");
    assert_eq!(standby.say(&format!("GET {key}")), "preciouslater");
}

#[test]
fn a_new_master_of_a_standby_is_no_copy_and_takes_no_writes() {
    let mut standby = cluster_of(SUITE.with_medium_timers(), "stray-standby", 3, 0);
    let ((_source, from), to) = (lone_node("stray-source", &[]), standby.addresses().remove(0));
    let key = standby.key_served_by(2, "stray");
    Service::follow(&from, &to, &[]).wait_until_caught_up(&to);
    standby.add_node(SUITE.with_medium_timers(), &SMALL);
    standby.nodes[3].wait_until_serves();
    assert_eq!(standby.nodes[3].say(&format!("CLUSTER MEET 127.0.0.1 {}", standby.nodes[0].port)), "OK");
    let id = standby.id(2);
    standby.kill9(2);
    for line in [
        "CLUSTER DELSLOTSRANGE 10923 16383",
        "CLUSTER ADDSLOTSRANGE 10923 16383",
        &format!("CLUSTER FORGET {id}"),
    ] {
        wait_for(line, TIMEOUT, || Some(standby.nodes[3].say(line)).filter(|it| it != "OK"));
    }
    assert_ne!(standby.nodes[3].say(&format!("SET {key} own")), "OK");
    tool(&format!("standby status --to {to}")).unwrap_err();
    assert_has(
        &tool(&format!("standby promote --yes --to {to}")).unwrap_err(),
        &["NOT COMPLETE", "--partial"],
    );
    let service = Service::follow(&from, &to, &[]);
    tool(&format!("standby copy-again --from {from} --to {to}")).unwrap();
    service.wait_until_caught_up(&to);
}

#[test]
fn a_transaction_that_one_master_lacks_needs_partial() {
    let ((source, from), mut standby) = (lone_node("torn-source", &[]), cluster("torn-standby", 2, 0));
    let to = standby.addresses().remove(0);
    let [one, other] = [0, 1].map(|master| standby.key_served_by(master, "account"));
    let service = Service::follow(&from, &to, &[]);
    service.wait_until_caught_up(&to);
    standby.nodes[1].signal(libc::SIGSTOP);
    source.say(&format!("MSET {one} 1 {other} 1"));
    wait_for("the first half", TIMEOUT, || Some(standby.nodes[0].say("DBSIZE")).filter(|it| it != "1"));
    drop(service);
    standby.kill9(1);
    standby.restart(1);
    assert_has(&tool(&format!("standby promote --yes --to {to}")).unwrap_err(), &["in part", "--partial"]);
    let service = Service::follow(&from, &to, &[]);
    service.wait_until_caught_up(&to);
    drop(service);
    wait_for("the promotion", TIMEOUT, || tool(&format!("standby promote --yes --to {to}")).err());
}

#[test]
fn an_incomplete_standby_makes_no_backup_and_its_archive_fails_the_rehearsal() {
    let url = |name: &str| format!("file://{}", SUITE.empty_directory(name).display());
    let (source, from) = lone_node("unfit-source", &[]);
    let (standby, to) =
        lone_node("unfit-standby", &["--archive", &url("unfit-archive"), "--archive-delay", "1"]);
    source.client().run_all(&["SET k v", "ACL SETUSER blind on nopass ~* +@all -hf.standby|copy"]);
    Service::follow(&from, &to, &["--from-user", "blind"]).wait_for("NOPERM");
    let (backup, verify) =
        (format!("backup {} --node {to}", url("unfit-backup")), format!("restore --verify --node {to}"));
    assert_has(&tool(&backup).unwrap_err(), &["copy is not complete"]);
    assert_has(&standby.say("SYNC"), &["LOADING", "copy is not complete"]);
    wait_for("the archive", TIMEOUT, || {
        Some(format!("{:?}", tool(&verify))).filter(|it| !it.contains("NOT ALL KEYS"))
    });
    Service::follow(&from, &to, &[]).wait_until_caught_up(&to);
    tool(&backup).unwrap();

    let rehearse = || tool(&format!("standby promote --dry-run --to {to}"));
    rehearse().unwrap();
    standby.say("CONFIG SET min-replicas-to-write 1");
    assert_has(&rehearse().unwrap_err(), &["could not take the new role", "NOREPLICAS"]);
}

#[test]
fn a_standby_whose_writes_wait_for_its_minimum_of_replicas_says_so() {
    let (source, from) = lone_node("minimum-source", &[]);
    let mut standby = ReplicaSet::stopped(SUITE, "minimum-standby", 3, &["--min-replicas-to-write", "1"]);
    // The witness keeps the majority while the replica stands still.
    standby.nodes[2].add_options(&["--witness", "yes"]);
    standby.restart_all();
    standby.form();
    let to = standby.addresses()[0].to_string();
    let service = Service::follow(&from, &to, &[]);
    service.wait_until_caught_up(&to);

    standby.pause(1);
    standby.nodes[0].say("CONFIG SET replica-lag-max 500");
    assert_eq!(source.say("SET key 1"), "OK");
    wait_for("status to name the cause", TIMEOUT, || {
        tool(&format!("standby status --to {to}"))
            .err()
            .map_or(Some("OK".into()), |text| (!text.contains("NOREPLICAS")).then_some(text))
    });
    standby.resume(1);
}

#[test]
fn a_source_that_lacks_its_replicas_appends_no_note_for_its_standby() {
    let mut source = ReplicaSet::stopped(SUITE, "lacking-source", 3, &["--min-replicas-to-write", "1"]);
    source.nodes[2].add_options(&["--witness", "yes"]);
    source.restart_all();
    source.form();
    let ((_standby, to), from) = (lone_node("lacking-standby", &[]), source.addresses()[0].to_string());
    source.stop(1);
    let mut client = source.client(0);
    let end: u64 = client.info("log_written_lsn");
    // The first read of a new standby would be noted at once.
    let service = Service::follow(&from, &to, &[]);
    service.wait_until_caught_up(&to);
    assert_eq!(client.info::<u64>("log_written_lsn"), end);
}

#[test]
fn an_incomplete_standby_whose_files_are_deleted_still_gives_its_memory() {
    let ((source, from), (standby, to)) = (lone_node("rescue-source", &[]), lone_node("rescue-standby", &[]));
    source.client().run_all(&["SET k v", "ACL SETUSER blind on nopass ~* +@all -hf.standby|copy"]);
    Service::follow(&from, &to, &["--from-user", "blind"]).wait_for("NOPERM");
    std::fs::remove_dir_all(standby.directory().join("wal")).unwrap();
    let (port, file) =
        (standby.port.to_string(), standby.directory().join("saved.rdb").display().to_string());
    wait_until("the file", || redis_cli(&["-p", &port, "--rdb", &file]).status.success());
}

#[test]
fn the_old_source_becomes_a_standby_within_the_same_maxmemory() {
    let ports = [free_port(), free_port()];
    let [(old, from), (new, to)] = ports.map(|port| {
        lone_node(&format!("room-{port}"), &["--maxmemory", "24mb", "--metrics-port", &port.to_string()])
    });
    // The slot of b is copied before that of a.
    old.say("SETRANGE a 16000000 x");
    Service::follow(&from, &to, &[]).wait_until_caught_up(&to);
    let writable = || ports.map(|port| web::get(port, "/writable").0);
    assert_eq!(writable(), [200, 503]);
    tool(&format!("standby promote --yes --to {to}")).unwrap();
    assert_has(&web::get(ports[1], "/metrics").1, &["holdfast_standby_source_unfenced 1"]);
    new.client().run_all(&["RENAME a b", "SET small 1"]);
    Service::follow(&to, &from, &[]).wait_until_caught_up(&from);
    assert_eq!((old.say("EXISTS a b").as_str(), writable()), ("1", [503, 200]));
}

#[test]
fn each_master_of_a_superseded_shard_quarantines_the_unsent_writes_and_no_other_keys() {
    let (old, new) = (ReplicaSet::formed(SUITE, "unsent-old", &SMALL[..2]), cluster("unsent-new", 1, 0));
    let (to, new) = (new.addresses().remove(0), &new.nodes[0]);
    let (from, mut client) = (old.addresses().join(","), old.client(0));
    client.run_all(&["SET coupon 1", "SET count 1"]);
    Service::follow(&from, &to, &[]).wait_until_caught_up(&to);
    client.run_all(&["INCR count", "HF.ZPARTITION board", "ZADD board 1 a 2 b 3 c"]);
    let library = "#!lua name=late\nredis.register_function('answer', function() return 42 end)";
    assert_eq!(client.call(&["FUNCTION", "LOAD", library]).text(), "late");
    tool(&format!("standby promote --yes --to {to}")).unwrap();
    new.say("DEL coupon");
    let service = Service::follow(&from, &to, &[]);
    service.wait_for("restore --quarantine");
    old.hand_over_to(1);
    let kept = old.nodes[1].directory().join("quarantine/unsent").display().to_string();
    service.wait_for(&kept);
    let restore = ["restore", "--quarantine", &kept, "--into", &to, "--replace"];
    let refused = holdfast_harness::cluster::text_of(&holdfast_answering(&restore, "no\n"));
    assert_has(&refused, &["would be overwritten: \"count\"", "nothing was changed"]);
    succeeded(&holdfast_answering(&restore, "yes\n"));
    assert_eq!(
        ["EXISTS coupon", "GET count", "ZRANGE board 0 -1", "FCALL answer 0"].map(|line| new.say(line)),
        ["0", "2", "a b c", "42"]
    );
}
