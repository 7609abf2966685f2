//! A cluster keeps its identity and its role through `holdfast cluster recover` and through lost shards.

use std::path::Path;

use holdfast_harness::cluster::Suite;
use holdfast_harness::process::Node;
use holdfast_harness::replica_set::ReplicaSet;
use holdfast_test_support::files::copy;
use holdfast_test_support::wait::wait_until;

use super::claims::status_says;
use super::remedies::{answers, sees};
use crate::standby::support::{Service, cluster_of, lone_node};
use crate::tool::{assert_has, tool};

const SUITE: Suite = crate::suite("recovery").with_medium_timers();

fn recover(directory: &Path, node: &Node) {
    tool(&format!("cluster recover {} --keep {} --yes", directory.display(), node.address())).unwrap();
}

/// What these members answer to a write.
fn write(set: &ReplicaSet, members: [usize; 2]) -> String {
    members.map(|member| set.nodes[member].say("SET key value")).join(" ")
}

#[test]
fn lost_members_that_return_are_superseded_until_an_operator_lifts_that() {
    let mut set = ReplicaSet::formed(SUITE, "return", &[]);
    set.wait_until_settled();
    set.client(0).run_all(&["SET kept 1"]);
    set.kill9_all();
    recover(set.nodes[2].directory(), &set.nodes[2]);
    [2, 0, 1].into_iter().for_each(|member| set.restart(member));
    status_says(&set.nodes[2], "are back, with their data, and reject writes");
    let metadata = format!("wal dump {}/metadata", set.directory_of(0).display());
    wait_until("the registry to have it", || tool(&metadata).unwrap().contains("SetSuccessor"));
    set.kill9_all();
    [0, 1].into_iter().for_each(|member| set.restart(member));
    sees("READONLY this cluster is fenced", || write(&set, [0, 1]));
    answers(&set.nodes[0], "EXISTS kept key", "1");
    assert_has(
        &tool(&format!("standby promote --yes --to {}", set.nodes[0].address())).unwrap_err(),
        &["was recovered at"],
    );
    tool(&format!("cluster unfence --yes --node {}", set.nodes[1].address())).unwrap();
    set.restart(2);
    status_says(&set.nodes[0], "TWO CLUSTERS MAY TAKE WRITES");
    wait_until("writes", || write(&set, [0, 1]).contains("OK"));
}

#[test]
fn a_recovered_copy_raises_an_alarm_on_both_sides_and_stops_no_writes() {
    let (mut set, copied) = (ReplicaSet::formed(SUITE, "drill", &[]), tempfile::tempdir().unwrap());
    set.wait_until_settled();
    set.stop(2);
    copy(&set.directory_of(2), copied.path());
    recover(copied.path(), &set.nodes[2]);
    let drill = Node::started(SUITE.binary, copied.path(), &["--replica-set", "main"]);
    status_says(&set.nodes[0], "a cluster that was recovered from this cluster");
    status_says(&drill, "this cluster was recovered from a cluster");
    assert_has(&write(&set, [0, 1]), &["OK"]);
    set.restart(2);
    drop(drill);
    status_says(&set.nodes[0], "OK ");
}

#[test]
fn a_recovered_source_is_superseded_and_its_unsent_jobs_join_the_live_queue() {
    let mut set = ReplicaSet::formed(SUITE, "source", &["--at-least-once-keys", "jobs*"]);
    let ((mut standby, to), from) = (lone_node("of-recovered", &[]), set.nodes[0].address().to_string());
    set.wait_until_settled();
    let service = Service::follow(&from, &to, &[]);
    service.wait_until_caught_up(&to);
    let lines = ["RPUSH jobs a b", "RPUSH jobs:idle a", "CONFIG SET timeout 700", "SCRIPT LOAD return(7)"];
    let script = format!("EVALSHA {} 0", set.service_client(0).run_all(&lines).text());
    answers(&standby, &script, "7");
    answers(&standby, "CONFIG GET timeout", "timeout 700");
    service.wait_until_caught_up(&to);
    drop(service);
    set.client(0).run_all(&["RPUSH jobs c c d", "RPOP jobs", "LINSERT jobs:idle AFTER a b"]);
    set.client(0).run_all(&["RPUSH staged x y", "RENAME staged jobs:renamed"]);
    answers(&set.nodes[0], "HF.INFLIGHT jobs", "");
    set.client(0).run_all(&["SET last 1"]);
    set.kill9_all();
    tool(&format!("standby promote --yes --to {to}")).unwrap();
    standby.kill();
    standby.start();
    assert_eq!([&*script, "CONFIG GET timeout"].map(|line| standby.say(line)), ["7", "timeout 700"]);
    standby.client().run_all(&["LPOP jobs 2", "LPOP jobs:idle", "RPUSH jobs new", "RPUSH jobs:renamed new"]);

    recover(set.nodes[0].directory(), &set.nodes[0]);
    set.restart(0);
    let service = Service::follow(&from, &to, &[]);
    service.wait_for("To bring its keys back");
    assert_has(&set.nodes[0].say("SET key value"), &["READONLY"]);
    for _ in 0..2 {
        tool(&format!("restore --quarantine {}/quarantine --into {to}", set.directory_of(0).display()))
            .unwrap();
        assert_eq!(
            ["jobs:renamed", "jobs", "jobs:idle"].map(|it| standby.say(&format!("LRANGE {it} 0 -1"))),
            ["new x y", "new c c", "b"]
        );
    }
    tool(&format!("standby copy-again --from {to} --to {from}")).unwrap();
    service.wait_until_caught_up(&from);
}

#[test]
fn the_new_master_of_a_standby_takes_no_writes_although_no_service_runs() {
    let (mut standby, (_source, from)) =
        (cluster_of(SUITE, "new-master", 1, 0), lone_node("of-new-master", &[]));
    let to = standby.addresses().remove(0);
    Service::follow(&from, &to, &[]).wait_until_caught_up(&to);
    standby.add_node(SUITE, &[]);
    standby.nodes[1].wait_until_serves();
    let (old, new) = (&standby.nodes[0], &standby.nodes[1]);
    answers(new, &format!("CLUSTER MEET 127.0.0.1 {}", old.port), "OK");
    wait_until("the role to be registered", || new.say("FLUSHALL").contains("READONLY"));
    answers(old, "CLUSTER DELSLOTSRANGE 0 16383", "OK");
    answers(new, "CLUSTER ADDSLOTSRANGE 0 16383", "OK");
    wait_until("its own note", || {
        assert_ne!(new.say("SET key value"), "OK");
        new.say("INFO replication").contains("standby_role:fenced")
    });
    tool(&format!("standby promote --yes --partial --to {to}")).unwrap();
    answers(new, "SET key value", "OK");
}
