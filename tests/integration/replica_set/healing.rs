//! `cluster-auto-join`: members that lose their disks, and replica sets that grow and shrink.

use std::path::PathBuf;
use std::time::Duration;

use holdfast_harness::background_writers::BackgroundWriters;
use holdfast_harness::client::Reply;
use holdfast_harness::cluster_view;
use holdfast_harness::operations::Operator;
use holdfast_harness::process::Node;
use holdfast_harness::replica_set::ReplicaSet;
use holdfast_harness::router::Router;
use holdfast_harness::supervisor::Supervisor;
use holdfast_test_support::wait::{TIMEOUT, wait_for};

use crate::tool::{assert_has, tool};

/// `count` nodes, of which the first three run and are formed. The first one is the master.
fn formed(name: &str, count: usize, has_witness: bool) -> ReplicaSet {
    let options = ["--cluster-auto-join", "yes", "--cluster-secret", "0123456789abcdef0123456789abcdef"];
    let mut set = ReplicaSet::stopped(crate::suite("healing").with_medium_timers(), name, count, &options);
    let first = set.addresses()[..3].join(" ");
    set.nodes.iter_mut().for_each(|node| node.add_options(&["--cluster-seeds", &first]));
    set.nodes[2].add_options(&["--witness", if has_witness { "yes" } else { "no" }]);
    (0..3).for_each(|member| set.restart(member));
    tool(&format!("cluster create {first}")).unwrap();
    assert!(set.service_client(0).call(&["SET", "before", "kept"]).is_ok());
    set
}

/// Starts a member with an empty directory. Returns where its old one is.
fn start_empty(set: &mut ReplicaSet, member: usize) -> PathBuf {
    set.kill9(member);
    let old = set.directory().join(format!("old-{member}"));
    std::fs::rename(set.directory_of(member), &old).unwrap();
    std::fs::create_dir(set.directory_of(member)).unwrap();
    set.restart(member);
    old
}

fn bring_back(set: &mut ReplicaSet, member: usize, old: PathBuf) {
    set.kill9(member);
    std::fs::remove_dir_all(set.directory_of(member)).unwrap();
    std::fs::rename(old, set.directory_of(member)).unwrap();
    set.restart(member);
}

fn status(set: &ReplicaSet, member: usize) -> Result<String, String> {
    tool(&format!("status --port {}", set.ports()[member]))
}

fn wait_until_well(set: &ReplicaSet, count: usize) {
    for member in set.running() {
        set.wait_until("all members to be well", TIMEOUT, || {
            let known = cluster_view::nodes(set.nodes[member].address()).map_or(0, |nodes| nodes.len());
            status(set, member).err().or((known != count).then(|| format!("{known} members")))
        });
    }
    assert_eq!(set.service_client(set.master()).call(&["GET", "before"]).flat(), "kept");
}

fn wait_until_status_says(set: &ReplicaSet, member: usize, parts: &[&str]) {
    set.wait_until(parts[0], TIMEOUT, || {
        let text = status(set, member).unwrap_or_else(|text| text);
        (!parts.iter().all(|part| text.contains(part))).then_some(text)
    });
}

#[test]
fn a_master_that_loses_its_disk_is_replaced_and_the_old_disk_keeps_its_data() {
    let mut set = formed("lost", 3, false);
    let services = [1, 2].map(|member| set.service_address(member));
    let writers = BackgroundWriters::start_with(|| Router::of(&services, None), 2, "healing");
    writers.wait_for_more(100);
    let first_id = set.id(0);
    let old = start_empty(&mut set, 0);
    wait_until_well(&set, 3);
    let second_id = set.id(0);
    bring_back(&mut set, 0, old);
    set.wait_until("a third id", TIMEOUT, || Some(set.id(0)).filter(|id| *id == first_id));
    wait_until_well(&set, 3);
    assert!(![first_id, second_id].contains(&set.id(0)));
    assert!(set.directory_of(0).join("quarantine/node").exists());
    writers.wait_for_more(100);
    assert_eq!(writers.stop().lost_seen_by(Router::of(&services, None)), Vec::<String>::new());
    set.wait_until_settled();
    set.assert_equal_digests();
}

#[test]
fn a_replica_that_min_replicas_to_write_needs_is_replaced_when_it_loses_its_disk() {
    let mut set = formed("needed", 3, true);
    assert!(set.ask(0, &["CONFIG", "SET", "min-replicas-to-write", "1"]).is_ok());
    start_empty(&mut set, 1);
    set.wait_until("writes to be accepted", TIMEOUT, || {
        let members = cluster_view::nodes(set.nodes[0].address()).map_or(0, |nodes| nodes.len());
        let is_replaced = members == 3 && set.nodes[0].log().contains("takes the place of");
        (!is_replaced || !set.ask(0, &["SET", "after", "value"]).is_ok()).then(String::new)
    });
}

#[test]
fn each_disk_may_be_replaced_as_soon_as_the_node_before_is_ready() {
    let mut set = formed("in-turn", 3, false);
    for member in [2, 1, 0] {
        let systemd = Supervisor::of(&mut set.nodes[member]);
        start_empty(&mut set, member);
        assert!(systemd.is_notified("READY=1", TIMEOUT), "{}", set.logs());
        let known = cluster_view::nodes(set.nodes[member].address()).unwrap();
        assert_eq!(known.len(), 3, "the lost member has no vote any more: {known:?}");
        assert_eq!(set.nodes[member].say("DBSIZE"), "1");
    }
    wait_until_well(&set, 3);
}

#[test]
fn an_empty_node_that_hears_no_member_is_not_ready_and_approves_no_restart() {
    let mut set = formed("unheard", 3, false);
    (0..2).for_each(|member| set.pause(member));
    let systemd = Supervisor::of(&mut set.nodes[2]);
    start_empty(&mut set, 2);
    let checked = tool(&format!("cluster check-restart {}", set.addresses().join(" ")));
    assert_has(&checked.unwrap_err(), &["only empty nodes answer"]);
    assert!(!systemd.is_notified("READY=1", Duration::from_millis(100)));
    (0..2).for_each(|member| set.resume(member));
    assert!(systemd.is_notified("READY=1", TIMEOUT), "{}", set.logs());
}

#[test]
fn a_replica_whose_log_may_have_lost_its_end_is_not_ready_without_its_master() {
    let mut set = formed("doubtful", 3, true);
    wait_until_well(&set, 3);
    (0..2).for_each(|member| set.pause(member));
    (0..2).for_each(|member| set.kill9(member));
    // A copy is trusted as little as a directory after a power cut.
    let (directory, old) = (set.directory_of(1), set.directory().join("before-the-copy"));
    std::fs::rename(&directory, &old).unwrap();
    holdfast_test_support::files::copy(&old, &directory);
    let systemd = Supervisor::of(&mut set.nodes[1]);
    set.restart(1);
    let status = "STATUS=this node is a replica that is not in sync, and whose master does not answer";
    assert!(systemd.is_notified(status, TIMEOUT), "{}", set.logs());
    set.restart(0);
    assert!(systemd.is_notified("READY=1", TIMEOUT), "{}", set.logs());
}

#[test]
fn a_member_that_is_added_by_hand_is_ready_only_as_a_replica() {
    let mut set = formed("by-hand", 4, false);
    set.nodes[3].add_options(&["--cluster-seeds", "127.0.0.99"]);
    let systemd = Supervisor::of(&mut set.nodes[3]);
    set.restart(3);
    assert_eq!(set.nodes[3].say(&format!("CLUSTER MEET 127.0.0.1 {}", set.ports()[0])), "OK");
    let status = "STATUS=this node is empty, and not a replica yet: add this node with holdfast cluster add";
    assert!(systemd.is_notified(status, TIMEOUT), "{}", set.logs());
    tool(&format!("cluster add {} --node {}", set.addresses()[3], set.addresses()[0])).unwrap();
    assert!(systemd.is_notified("READY=1", TIMEOUT), "{}", set.logs());
}

#[test]
fn no_node_takes_the_place_of_the_only_copy_until_a_person_accepts_the_loss() {
    let mut set = formed("only-copy", 3, true);
    let folder = tempfile::tempdir().unwrap();
    let (archive, saved) =
        (format!("file://{}/archive", folder.path().display()), folder.path().join("saved"));
    set.client(0).run_all(&[&format!("CONFIG SET archive {archive}")]);
    set.stop(1);
    assert!(set.service_client(0).call(&["SET", "newest", "write"]).is_ok());
    let verify = format!("restore --verify --node {}", set.addresses()[0]);
    set.wait_until("the write to be archived", TIMEOUT, || tool(&verify).err());
    let units = [0, 1].map(|member| Supervisor::of(&mut set.nodes[member]));
    start_empty(&mut set, 0);
    set.restart(1);
    let as_file = tool(&format!("restore --archive {archive} --rdb {}", saved.display()));
    assert!(as_file.unwrap_err().contains("use --dir"));
    let decision = ["may have the only copy", "holdfast cluster accept-loss"];
    wait_until_status_says(&set, 0, &decision);
    wait_until_status_says(&set, 1, &decision);
    let is_ready = |unit: &Supervisor| unit.is_notified("READY=1", Duration::from_millis(100));
    assert_eq!(units.map(|unit| is_ready(&unit)), [false; 2], "both lack an acknowledged write");
    let accept = format!("cluster accept-loss {} --yes", set.addresses()[1]);
    set.wait_until("the loss to be accepted", TIMEOUT, || tool(&accept).err());
    wait_until_well(&set, 3);
    assert_eq!(set.service_client(1).call(&["GET", "newest"]), Reply::Null);
    set.client(1).run_all(&[&format!("CONFIG SET archive {archive}"), "SET later write"]);
    let listed = || tool(&format!("wal ls {archive}")).unwrap();
    set.wait_until("the loss to be listed", TIMEOUT, || {
        Some(listed()).filter(|text| !text.contains("--lost-writes"))
    });
    let listed = listed();
    let name = listed.split(' ').skip_while(|word| *word != "--lost-writes").nth(1).unwrap();
    let places =
        [("NAME", name), ("before-the-loss", saved.to_str().unwrap()), ("s3://backups/holdfast", &archive)];
    crate::tool::succeeded(
        &Operator::with(crate::BINARY).run("holdfast restore --dir before-the-loss", &places),
    );
    let old = Node::started(crate::BINARY, &saved, &[]);
    assert_eq!(
        ["GET before", "GET newest", "EXISTS later"].map(|line| old.say(line)),
        ["kept", "write", "0"]
    );
}

#[test]
fn a_witness_is_replaced_only_by_a_witness() {
    let mut set = formed("witness", 3, true);
    set.nodes[2].add_options(&["--witness", "no"]);
    start_empty(&mut set, 2);
    wait_until_status_says(&set, 2, &["is a witness"]);
    set.kill9(2);
    set.nodes[2].add_options(&["--witness", "yes"]);
    set.restart(2);
    wait_until_well(&set, 3);
}

#[test]
fn a_node_that_was_started_without_a_password_does_not_join_members_that_have_one() {
    let mut set = formed("open", 4, false);
    let mut admin = set.client(0);
    assert_eq!(admin.say("ACL SETUSER default >password"), "OK");
    set.restart(3);
    wait_until_status_says(&set, 3, &["without a password"]);
    assert_eq!(admin.say("ACL SETUSER default nopass"), "OK");
    wait_until_well(&set, 4);
}

#[test]
fn two_lost_disks_wait_for_a_recovery_and_then_join() {
    let mut set = formed("two-lost", 3, false);
    let addresses = set.addresses();
    let check = |order: [usize; 3]| {
        tool(&format!("cluster check-restart --for-recovery {}", order.map(|at| &*addresses[at]).join(" ")))
    };
    assert_has(&check([2, 1, 0]).unwrap_err(), &["has data, too"]);
    set.pause(1);
    for member in [0, 1] {
        start_empty(&mut set, member);
    }
    wait_until_status_says(&set, 0, &["voters is not available", "holdfast cluster recover"]);
    assert_has(
        &tool(&format!("cluster create {}", addresses[..2].join(" "))).unwrap_err(),
        &["waits to join"],
    );
    assert_has(&check([0, 1, 2]).unwrap_err(), &["is empty"]);
    check([2, 1, 0]).unwrap();
    set.kill9(2);
    tool(&format!("cluster recover {} --keep {} --yes", set.directory_of(2).display(), addresses[2]))
        .unwrap();
    set.restart(2);
    wait_until_well(&set, 3);
}

#[test]
fn a_witness_approves_neither_the_restart_of_frozen_copies_nor_its_own_recovery() {
    let mut set = formed("witness-left", 3, true);
    let addresses = set.addresses();
    (0..2).for_each(|member| set.pause(member));
    wait_for("the refusal", TIMEOUT, || {
        let said = format!("{:?}", tool(&format!("cluster check-restart {}", addresses.join(" "))));
        Some(said).filter(|it| !it.contains("the only copy in its memory"))
    });
    (0..2).for_each(|member| drop(start_empty(&mut set, member)));
    let check = format!("cluster check-restart --for-recovery {} {}", addresses[2], addresses[..2].join(" "));
    assert_has(&tool(&check).unwrap_err(), &["is a witness"]);
}

#[test]
fn a_replica_set_grows_by_itself_and_shrinks_by_one_command() {
    let mut set = formed("scaling", 5, false);
    let addresses = set.addresses();
    let shrink = |members: usize| tool(&format!("cluster shrink {}", addresses[..members].join(" ")));
    assert_has(&shrink(5).unwrap(), &["nothing was changed"]);
    (3..5).for_each(|member| set.restart(member));
    wait_until_well(&set, 5);
    set.hand_over_to(4);
    wait_until_well(&set, 5);
    assert_has(&shrink(2).unwrap_err(), &["no member was removed", "needs three members"]);
    set.stop(1);
    assert_has(&shrink(3).unwrap_err(), &["no member was removed", "does not answer"]);
    set.restart(1);
    wait_until_well(&set, 5);
    assert_has(&shrink(3).unwrap(), &["takes over", "is no longer a member"]);
    assert_has(&set.nodes[0].say("CLUSTER INFO"), &["cluster_votes_moving:0"]);
    for member in 3..5 {
        wait_until_status_says(&set, member, &["was removed from its cluster while it was running"]);
        set.kill9(member);
    }
    wait_until_well(&set, 3);
    // The three must bear a further failure.
    set.kill9(0);
    let mut client = Router::of(&[set.service_address(1)], None);
    wait_for("a write", TIMEOUT, || {
        Some(client.call(&["SET", "after", "new"]))
            .filter(|it| !it.as_ref().is_ok_and(Reply::is_ok))
            .map(|it| format!("{it:?}"))
    });
    for member in [0, 3, 4] {
        set.restart(member);
    }
    wait_until_well(&set, 5);
}
