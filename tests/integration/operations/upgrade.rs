//! An upgrade to a later version, which the program under test plays (`FormatLevel::play_later`). That
//! version logs INCR of a key `later:…` with a new opcode, has a new field in its gossip, and a new change of
//! the registry.

use std::process::Command;

use holdfast_harness::cluster::{ClusterUnderTest, Suite, text_of};
use holdfast_harness::process::Node;
use holdfast_harness::replica_set::ReplicaSet;
use holdfast_ids::NEEDS_NEWER;
use holdfast_storage::platform::sabotage::Switch;
use holdfast_test_support::wait::{TIMEOUT, wait_for, wait_until};

use super::claims::status_says;
use super::remedies::{answers, does_not_start};
use crate::standby::support::{Service, Writers, assert_has_all, lists, lone_node};
use crate::tool::{assert_has, tool};

const SUITE: Suite = crate::suite("upgrade").with_medium_timers();
const LATER: &str = "HOLDFAST_LATER_VERSION";
const FINISH: &str = "holdfast upgrade finish";

fn restart_as(node: &mut Node, is_later: bool) {
    if node.is_running() {
        node.terminate();
    }
    node.set_environment(LATER, &is_later.to_string());
    node.start();
}

fn later_tool(line: &str) -> Command {
    let mut command = Command::new(SUITE.binary);
    command.env(LATER, "true").args(line.split(' '));
    command
}

#[track_caller]
fn shows(part: &str, text: impl Fn() -> String) {
    wait_for(part, TIMEOUT, || Some(text()).filter(|text| !text.contains(part)));
}

/// Tries to finish the upgrade until the tool says `part`.
#[track_caller]
fn finish_says(node: &Node, part: &str) {
    wait_for(part, TIMEOUT, || match tool(&format!("upgrade finish --yes --node {}", node.address())) {
        Err(text) => Some(text).filter(|text| !text.contains(part)),
        Ok(text) => {
            assert_has(&text, &[part]);
            None
        }
    });
}

fn the_old_program_refuses(node: &mut Node) {
    node.terminate();
    node.set_environment(LATER, "false");
    does_not_start(node, NEEDS_NEWER);
}

#[test]
fn an_upgrade_can_be_taken_back_until_it_is_finished_and_loses_nothing() {
    let archive = tempfile::tempdir().unwrap();
    let url = format!("file://{}", archive.path().display());
    let mut set = ReplicaSet::formed(SUITE, "rolling", &["--archive", &url]);
    let ((mut standby, to), from) = (lone_node("upgraded", &[]), set.nodes[0].address().to_string());
    set.wait_until_settled();
    let service = Service::follow(&from, &to, &[]);
    let ports = [0, 1, 2].map(|member| vec![set.service_address(member).port()]);
    let writers = Writers::start(&ports);
    let restart = |set: &mut ReplicaSet, members: &[usize], is_later| {
        for &member in members {
            restart_as(&mut set.nodes[member], is_later);
            set.wait_until_settled();
            writers.wait_for_more();
        }
    };
    service.wait_until_caught_up(&to);

    // Halfway, with failovers in both directions.
    restart(&mut set, &[1], true);
    set.hand_over_to(1);
    for line in ["INCR later:n", "EVAL return(redis.call('INCR','later:n')) 0", "DEBUG LATER-CHANGE"] {
        shows(FINISH, || set.nodes[1].say(line));
    }
    shows("not finished, so each node can still be downgraded", || super::remedies::status(&set.nodes[0]));
    finish_says(&set.nodes[0], "runs an older holdfast");
    assert_has(&set.nodes[1].say("HF.FINISHUPGRADE"), &["runs an older holdfast"]);
    set.client(1).run_all(&["SAVE"]);
    set.kill9(1);
    wait_until("an old master", || set.is_master(0) || set.is_master(2));
    restart(&mut set, &[1, 0, 2], true);

    // All members run the later version, and still each can go back.
    finish_says(&set.nodes[0], "the standby");
    restart(&mut set, &[0, 1, 2], false);
    restart(&mut set, &[0, 1, 2], true);
    [true, false, true].into_iter().for_each(|is_later| restart_as(&mut standby, is_later));
    finish_says(&standby, "The upgrade is finished");
    service.wait_until_caught_up(&to);
    finish_says(&set.nodes[0], "and its service");
    shows("has older formats", || tool(&format!("standby switch --to {to}")).unwrap_err());
    drop(service);
    let service = Service::start(later_tool(&format!("standby follow --from {from} --to {to}")));
    finish_says(&set.nodes[0], "The upgrade is finished");
    let master = set.wait_until_settled();
    assert_eq!(set.client(master).run_all(&["DEBUG LATER-CHANGE", "INCR later:n"]).flat(), "1");

    the_old_program_refuses(&mut set.nodes[master]);
    restart(&mut set, &[master], true);
    let acknowledged = writers.stop();
    service.wait_until_caught_up(&to);
    tool(&format!("restore-point end --node {from}")).unwrap();
    let mut restored = Node::temporary(SUITE.binary, &[]);
    let restore = format!("restore --archive {url} --into {}", restored.address());
    restart_as(&mut restored, true);
    let output = later_tool(&restore).output().unwrap();
    assert!(output.status.success(), "{}", text_of(&output));
    for node in [&set.nodes[set.master()], &standby, &restored] {
        assert_has_all(&lists(&[node.port]), &acknowledged, u64::MAX);
        answers(node, "GET later:n", "1");
    }
    the_old_program_refuses(&mut standby);
}

#[test]
fn a_master_that_the_standby_has_never_read_does_not_finish_the_upgrade() {
    let mut cluster = ClusterUnderTest::stopped_nodes(SUITE, "grown", 2, &[]);
    cluster.restart_all();
    answers(&cluster.nodes[0], "CLUSTER ADDSLOTSRANGE 0 16383", "OK");
    answers(&cluster.nodes[0], "SET key 1", "OK");
    let ((_standby, to), from) = (lone_node("of-grown", &[]), cluster.nodes[0].address().to_string());
    Service::follow(&from, &to, &[]).wait_until_caught_up(&to);
    cluster.nodes.iter_mut().for_each(|node| restart_as(node, true));
    answers(&cluster.nodes[0], "GET key", "1");
    tool(&format!("cluster add {} --node {from}", cluster.nodes[1].address())).unwrap();
    finish_says(&cluster.nodes[1], "is not ready");
    // Now only a master without slots knows the standby.
    tool(&format!("cluster drain {from} --node {from}")).unwrap();
    let refusal = tool(&format!("upgrade finish --yes --node {}", cluster.nodes[1].address())).unwrap_err();
    let forget = refusal.split_once("HF.STANDBY FORGET ").and_then(|(_, rest)| rest.split('.').next());
    answers(&cluster.nodes[0], &format!("HF.STANDBY FORGET {}", forget.expect(&refusal)), "1");
    finish_says(&cluster.nodes[1], "The upgrade is finished");
}

/// This also shows that the first test depends on the check of the format level.
#[test]
fn without_the_level_check_every_old_reader_stops_keeps_its_data_and_asks_for_the_newer_program() {
    let archive = tempfile::tempdir().unwrap();
    let url = format!("file://{}", archive.path().display());
    let mut set = ReplicaSet::formed(SUITE, "unchecked", &["--archive", &url]);
    let ((mut standby, to), from) = (lone_node("unchecked", &[]), set.nodes[0].address().to_string());
    for member in [1, 0] {
        set.wait_until_settled();
        set.nodes[member]
            .set_environment("HOLDFAST_SABOTAGE", &(Switch::UpgradeNotAwaited as u8).to_string());
        restart_as(&mut set.nodes[member], true);
    }
    if set.wait_until_settled() != 0 {
        set.hand_over_to(0);
    }
    answers(&set.nodes[0], "SET kept 1", "OK");
    let service = Service::follow(&from, &to, &[]);
    service.wait_until_caught_up(&to);
    tool(&format!("restore-point before --node {from}")).unwrap();
    shows("keys=1,", || set.nodes[2].say("INFO keyspace"));
    assert_eq!(set.nodes[0].say("INCR later:n"), "1");

    for _ in 0..2 {
        status_says(&set.nodes[0], "it needs a newer holdfast");
        assert_has(&set.nodes[2].say("INFO keyspace"), &["keys=1,"]);
        restart_as(&mut set.nodes[2], false);
    }
    assert!(!service.wait_for(NEEDS_NEWER).contains("copy-again"));
    restart_as(&mut standby, true);
    service.wait_for(FINISH);
    assert_eq!(standby.say("EXISTS kept later:n"), "1");
    finish_says(&standby, "The upgrade is finished");
    answers(&standby, "GET later:n", "1");
    restart_as(&mut set.nodes[2], true);
    shows("keys=2,", || set.nodes[2].say("INFO keyspace"));

    tool(&format!("restore-point after --node {from}")).unwrap();
    set.kill9_all();
    let root = set.directory_of(0).display().to_string();
    for line in [
        format!("restore --archive {url} --verify"),
        format!("wal verify {url}"),
        format!("wal verify {root}"),
        format!("wal dump {root}"),
        format!("salvage {root}"),
    ] {
        assert_has(&tool(&line).expect_err(&line), &[NEEDS_NEWER]);
    }
    set.nodes[0].set_environment(LATER, "false");
    does_not_start(&mut set.nodes[0], NEEDS_NEWER);
}

#[test]
fn new_data_have_the_newest_formats_and_an_empty_member_takes_those_of_its_cluster() {
    let directory = tempfile::tempdir().unwrap();
    let mut lone = Node::new(SUITE.binary, directory.path(), &[]);
    restart_as(&mut lone, true);
    answers(&lone, "INCR later:n", "1");
    lone.add_options(&[&["--replica-set", "main"], SUITE.timers.options()].concat());
    restart_as(&mut lone, true);
    answers(&lone, "DEBUG LATER-CHANGE", "OK");

    for is_later in [true, false] {
        let mut set = ReplicaSet::stopped(SUITE, &format!("new-{is_later}"), 4, &[]);
        (0..4).for_each(|member| restart_as(&mut set.nodes[member], is_later == (member < 3)));
        let addresses = set.addresses();
        assert!(!super::remedies::status(&set.nodes[0]).contains(FINISH), "an empty node has no upgrade");
        tool(&format!("cluster create {}", addresses[..3].join(" "))).unwrap();
        if is_later {
            answers(&set.nodes[0], "INCR later:n", "1");
            set.nodes[0].say(&format!("CLUSTER MEET {}", addresses[3].replace(':', " ")));
            shows(NEEDS_NEWER, || set.nodes[3].log());
            assert_has(&set.nodes[0].say("CLUSTER INFO"), &["cluster_known_nodes:3"]);
            set.kill9(2);
            std::fs::remove_dir_all(set.directory_of(2)).unwrap();
            std::fs::create_dir(set.directory_of(2)).unwrap();
            restart_as(&mut set.nodes[2], false);
            status_says(&set.nodes[0], "an older version cannot join");
        } else {
            tool(&format!("cluster add {} --node {}", addresses[3], addresses[0])).unwrap();
            set.wait_until_settled();
            restart_as(&mut set.nodes[3], false);
        }
    }
}
