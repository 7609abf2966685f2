//! What `holdfast wal` shows after a real failover and a real slot move.

use holdfast_harness::cluster::{ClusterUnderTest, Suite, slot_of};
use holdfast_harness::replica_set::ReplicaSet;
use holdfast_test_support::wait::{TIMEOUT, wait_for, wait_until};

use crate::slot_migration::migrations::move_slots;
use crate::tool::{assert_has, tool};

const SUITE: Suite = crate::suite("investigation");

/// Asserts that the text has these parts in this order.
#[track_caller]
fn assert_in_order(text: &str, parts: &[&str]) {
    parts.iter().fold(text, |rest, part| match rest.split_once(part) {
        Some((_, rest)) => rest,
        None => panic!("{part:?} is missing, or too early:\n{text}"),
    });
}

#[test]
fn a_discarded_write_of_a_replica_set_is_marked_before_and_after_its_master_rejoins() {
    let mut set = ReplicaSet::formed_with_witness(SUITE.with_medium_timers(), "failover", &[]);
    assert_eq!(set.wait_until_settled(), 0);
    let (all, old) = (set.directory().display().to_string(), set.directory_of(0).display().to_string());
    let mut client = set.client(0);
    client.run_all(&["CLIENT SETNAME shop", "SET order paid"]);
    set.kill9(1);
    client.send(&["SET", "order", "dropped"]).unwrap();
    wait_until("the write to be logged", || tool(&format!("wal dump {old}")).unwrap().contains("dropped"));
    set.kill9(0);
    set.restart(1);
    wait_until("the next write", || set.client(1).call_line("SET order shipped").is_ok());

    let failover = format!("node {}", &set.id(1)[..8]);
    let story = [
        "\"paid\"",
        "DISCARDED SetString \"order\" \"dropped\"",
        "by shop",
        "failover",
        &failover,
        "shipped",
    ];
    let assert_told = |place: &str| {
        assert_in_order(&tool(&format!("wal history order {place}")).unwrap(), &story);
        assert_in_order(&tool(&format!("wal dump {place}")).unwrap(), &story);
        let diff = tool(&format!("wal diff {place}")).unwrap();
        assert_in_order(&diff, &[&failover, "discarded 1 record", "\"order\"", "DISCARDED SetString"]);
    };
    assert_told(&all);
    set.restart(0);
    set.wait_caught_up(1, 0);
    assert_told(&all);
    assert_told(&old);
    for verb in ["ls", "stat", "verify"] {
        tool(&format!("wal {verb} {all}")).unwrap();
    }
    assert_has(&tool(&format!("wal dump {old}/metadata")).unwrap(), &[&format!("Promote: make {failover}")]);
}

#[test]
fn values_that_arrived_by_a_slot_move_are_readable_in_directories_and_in_the_archive() {
    let root = tempfile::tempdir_in(SUITE.target).unwrap();
    let archive = root.path().display().to_string();
    let cluster = ClusterUnderTest::formed(SUITE, "moved", &["--archive", &format!("file://{archive}")]);
    let slot = slot_of("m");
    let from = cluster.master_of_slot(0, slot);
    let to = cluster.shards(0).into_iter().map(|(master, _)| master).find(|master| *master != from).unwrap();
    let mut client = cluster.client(from);
    let long = "x".repeat(1 << 20);
    assert!(
        client.call(&["JSON.SET", "{m}doc", "$", &format!(r#"["first","{long}{long}","last"]"#)]).is_ok()
    );
    for number in 1..=3 {
        client.call(&["XADD", "{m}log", &format!("{number}-1"), "text", &long]);
    }
    move_slots(&cluster, from, to, slot, slot);
    cluster.client(to).run_all(&["JSON.SET {m}doc $[0] 7"]);

    let (target, node) = (cluster.directory_of(to), format!("--node {}", cluster.nodes[to].address()));
    let all = cluster.directory().display().to_string();
    for place in [&all, &target.display().to_string(), &format!("{archive} {node}")] {
        let history = |options: &str| tool(&format!("wal history {options} {place}")).unwrap();
        wait_for("the end of the move", TIMEOUT, || {
            Some(history("{m}doc")).filter(|it| !it.contains("arrived"))
        });
        let copy = r#"Restore "{m}doc" JSON "[\"first\",\"xxx"#;
        assert_in_order(
            &history("{m}doc"),
            &["began to arrive", copy, "copied from shard", "arrived", "JsonPut"],
        );
        assert!(history("{m}doc --full").contains(r#"x\",\"last\"]"  copied from"#));
        assert_in_order(
            &history("{m}log"),
            &["began to arrive", "1-1 \"text\"", "RestoreMore", "3-1 \"text\""],
        );
        let arrival = format!("1 slot ({slot}) arrived from shard");
        assert_has(&tool(&format!("wal diff {place}")).unwrap(), &[&arrival]);
    }
    assert_has(
        &tool(&format!("wal dump {node} --key {{m}}doc")).unwrap(),
        &["moved to shard", "arrived from shard"],
    );
    assert_has(&tool(&format!("wal ls {archive}")).unwrap(), &["every point in time"]);
}
