//! An import key by key says what it cannot copy before it copies the first key.

use std::process::Command;

use holdfast_harness::cluster::ClusterUnderTest;
use holdfast_harness::process::Node;
use holdfast_harness::timers::Timers;

use super::support::{Import, SOURCE_OPTIONS, directory, lone_node, newest_peer, target_cluster};
use crate::BINARY;
use crate::slot_migration::migrations::{move_slots, two_masters};
use crate::tool::{assert_has, tool};

#[test]
fn all_obstacles_are_reported_before_the_first_key_is_copied() {
    let source = Node::temporary(BINARY, &[]);
    source.client().run_all(&[
        "SET first 1",
        "FT.CREATE shop SCHEMA kind TAG",
        "ACL SETUSER shop on >secret",
        "HF.CONFIG SET timeout 800",
        "SELECT 3",
        "SET other 1",
    ]);
    let target = ClusterUnderTest::lone_nodes(crate::suite("import-obstacles"), "sharded", 1, &[]);
    let to = &target.addresses()[0];
    tool(&format!("cluster create {to} --replicas 0")).unwrap();
    let import = |options: &str| tool(&format!("import --from {} --to {to}{options}", source.address()));
    let setting = format!("holdfast config set timeout '800' --node {to}");
    let all = ["nothing was copied", "database 3", "search indexes", "--with-users: shop", &setting];
    assert_has(&import("").unwrap_err(), &all);
    assert_has(&import(" --pattern oth*").unwrap_err(), &["database 3"]);
    assert_eq!(target.nodes[0].say("DBSIZE"), "0");

    assert_has(&import(" --pattern fir*").unwrap(), &["1 key copied"]);
    source.client().run_all(&["SELECT 3", "FLUSHDB"]);
    tool(&format!("config set timeout 800 --node {to}")).unwrap();
    let text = import(" --with-users --without FT.*").unwrap();
    assert!(text.contains("1 user copied") && !text.contains("warning"), "{text}");
}

#[test]
fn a_slot_that_leaves_and_comes_back_during_the_copy_fails_the_import() {
    let source = target_cluster("slot-returns");
    let target = lone_node("slot-returns");
    let (owner, other) = two_masters(&source, 0);
    let key = source.key_served_by(owner, "key");
    source.client(owner).run_all(&[&format!("SET {key} 1"), "ACL SETUSER shop on >secret"]);
    target.say("CLIENT PAUSE 600000 WRITE");
    let from = source.nodes[owner].address().to_string();
    let to = target.address().to_string();
    let mut import = Import::of(Command::new(BINARY).args(["import", "--from", &from, "--to", &to]));
    // The warning about the user is the last output before the copy.
    import.wait_for("--with-users");
    move_slots(&source, owner, other, 0, 0);
    move_slots(&source, other, owner, 0, 0);
    target.say("CLIENT UNPAUSE");
    assert_has(&import.end(false), &["have changed owners during the copy"]);
    assert_has(&tool(&format!("import --from {from} --to {to} --replace")).unwrap(), &["1 key copied"]);
}

#[test]
fn a_half_moved_slot_at_the_source_is_reported_before_the_copy_and_fails_the_import() {
    let source = ClusterUnderTest::formed_of(
        &newest_peer(),
        directory("half-moved", "source"),
        Timers::Medium,
        SOURCE_OPTIONS,
        None,
    );
    let target = lone_node("half-moved");
    let (owner, other) = two_masters(&source, 0);
    assert_eq!(source.nodes[other].say(&format!("CLUSTER SETSLOT 0 IMPORTING {}", source.id(owner))), "OK");
    let import = format!("import --from {} --to {}", source.nodes[owner].address(), target.address());
    assert_has(&tool(&import).unwrap_err(), &["warning: a slot is being moved", "redis-cli --cluster fix"]);
    source.nodes[other].say("CLUSTER SETSLOT 0 STABLE");
    tool(&import).unwrap();
}
