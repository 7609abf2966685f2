//! Wrong clocks of real processes. The simulation has more orders of events (`WrongClock`).

use holdfast_harness::client::Client;
use holdfast_harness::process::Node;
use holdfast_harness::replica_set::ReplicaSet;
use holdfast_test_support::wait::{TIMEOUT, wait_for, wait_until};

use super::SUITE;
use crate::tool::tool;

const DAY_S: i64 = 86_400;

fn seconds_of(client: &mut Client) -> i64 {
    client.call_line("TIME").array()[0].text().parse().unwrap()
}

#[test]
fn one_wrong_clock_is_named_and_changes_nothing_and_all_clocks_together_move_the_time() {
    let mut set = ReplicaSet::stopped(SUITE, "clocks", 3, &[]);
    set.nodes.iter_mut().for_each(|node| node.use_fake_clock());
    set.restart_all();
    set.form();
    let mut client = set.client(0);
    client.run_all(&["SET key 1 EX 3600", "HSET hash field 1", "HEXPIRE hash 3600 FIELDS 1 field"]);
    let token = client.call_line("HF.LOCK lock first PX 3600000").integer();
    let soon_s = seconds_of(&mut client) + 3600;
    let assert_unchanged = |set: &ReplicaSet, member: usize| {
        let mut client = set.service_client(member);
        wait_until("a master", || client.try_call(&["SET", "probe", "1"]).is_ok_and(|reply| reply.is_ok()));
        assert_eq!([client.say("GET key"), client.say("HGET hash field")], ["1", "1"]);
        assert_eq!(client.call_line("HF.LOCK lock first PX 3600000").integer(), token);
        assert!(seconds_of(&mut client) < soon_s);
        let id = client.say("XADD stream * a 1");
        assert!(id.split_once('-').unwrap().0.parse::<i64>().unwrap() < soon_s * 1000, "{id}");
    };

    // The first member's clock jumps when it knows the other clocks.
    wait_until("the clocks to be compared", || {
        set.nodes[0].set_clock(2);
        let ahead_ms = client.info::<i64>("clock_ahead_ms");
        set.nodes[0].set_clock(0);
        ahead_ms > 1000
    });
    set.nodes[0].set_clock(DAY_S);
    assert_unchanged(&set, 0);
    let address = set.nodes[1].address();
    let status = || tool(&format!("status --host {} --port {}", address.ip(), address.port()));
    set.wait_until("status to name the clock", TIMEOUT, || {
        let text = status().unwrap_or_else(|text| text);
        (!text.contains("s ahead of the cluster's time")).then_some(text)
    });
    set.nodes[0].set_clock(0);
    set.wait_until("status to be OK", TIMEOUT, || status().err());

    // The member starts with a wrong clock, and then leads while a member with a right clock is away.
    set.stop(0);
    set.nodes[0].set_clock(DAY_S);
    set.restart(0);
    set.wait_until_settled();
    set.hand_over_to(0);
    set.stop(2);
    assert_unchanged(&set, 0);

    set.nodes[1].set_clock(DAY_S);
    wait_until("the key to expire", || set.client(0).say("EXISTS key") == "0");
}

#[test]
fn status_says_that_two_members_wait_because_their_clocks_disagree() {
    let mut set = ReplicaSet::stopped(SUITE, "two-clocks", 3, &[]);
    set.nodes[0].use_fake_clock();
    set.restart_all();
    set.form();
    (0..3).for_each(|member| set.kill9(member));
    set.nodes[0].set_clock(DAY_S);
    (0..2).for_each(|member| set.restart(member));
    set.wait_until("status to name the clocks", TIMEOUT, || {
        let (Ok(text) | Err(text)) = tool(&format!("status --node {}", set.addresses()[1]));
        (!text.contains("its clock and another voter's disagree")).then_some(text)
    });
}

#[test]
fn keys_with_a_ttl_are_restored_although_the_founders_clock_is_ahead() {
    let archive = format!("file://{}", SUITE.empty_directory("clock-archive").display());
    let mut set =
        ReplicaSet::stopped(SUITE, "clock-founder", 3, &["--archive", &archive, "--archive-delay", "1"]);
    set.nodes[0].use_fake_clock();
    set.nodes[0].set_clock(DAY_S);
    set.restart_all();
    set.form();
    let (mut client, address) = (set.client(0), set.addresses()[0].to_string());
    wait_until("the clocks to be compared", || client.info::<i64>("clock_ahead_ms") > 1000);
    wait_until("the archive to begin in the past", || {
        let from_s = client.info::<i64>("archive_restorable_from_ms") / 1000;
        (1..=seconds_of(&mut client)).contains(&from_s)
    });
    client.run_all(&["SET key 1 EX 3600"]);
    let target = Node::temporary(SUITE.binary, &[]);
    set.wait_until("the key to be restored", TIMEOUT, || {
        let restored = tool(&format!("restore --node {address} --into {}", target.address()));
        (target.say("GET key") != "1").then(|| format!("{restored:?}"))
    });
}

#[test]
fn a_restore_judges_expiry_by_the_time_of_its_target() {
    // To these two nodes, the clock of the operator's machine is a day ahead.
    let archive = format!("file://{}", SUITE.empty_directory("operator-archive").display());
    let [source, target] =
        [("operator-source", archive.as_str()), ("operator-target", "")].map(|(name, archive)| {
            let options = ["--archive", archive, "--archive-delay", "1"];
            let mut node = Node::new(SUITE.binary, &SUITE.empty_directory(name), &options);
            node.use_fake_clock();
            node.set_clock(-DAY_S);
            node.spawn();
            node.wait_until_serves();
            node
        });
    assert_eq!(source.say("SET key 1 EX 3600"), "OK");
    wait_for("the key to be restored", TIMEOUT, || {
        let restored = tool(&format!("restore --archive {archive} --into {}", target.address()));
        (target.say("GET key") != "1").then(|| format!("{restored:?}"))
    });
}

#[test]
fn the_import_and_the_history_of_a_key_use_the_time_of_the_nodes() {
    let archive = format!("file://{}", SUITE.empty_directory("tools-archive").display());
    let node = |name: &str, ahead_s, options: &[&str]| {
        let mut node = Node::new(SUITE.binary, &SUITE.empty_directory(name), options);
        node.use_fake_clock();
        node.set_clock(ahead_s);
        node.start();
        node
    };
    let [source, target] = ["tools-source", "tools-target"].map(|name| node(name, DAY_S, &[]));
    let fill = "for _ = 1, 20 do redis.call('RPUSH', 'large', ('x'):rep(1e6)) end redis.call('EXPIRE', 'large', 3600)";
    source.client().call(&["EVAL", fill, "0"]);
    tool(&format!("import --from {} --to {}", source.address(), target.address())).unwrap();
    assert!((3000..=3600).contains(&target.client().call_line("TTL large").integer()));

    let behind = node("tools-history", -2 * DAY_S, &["--archive", &archive, "--archive-delay", "1"]);
    behind.say("SET key needle");
    wait_until("the write in the history of the last day", || {
        tool(&format!("wal history key --node {}", behind.address()))
            .is_ok_and(|text| text.contains("needle"))
    });
}
