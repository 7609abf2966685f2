//! A cluster on one machine without `cluster-secret`: a client that the ACL keeps out gets nothing from the
//! bus, and the members go on.

use std::path::Path;

use holdfast_harness::cluster::{ClusterUnderTest, Suite};
use holdfast_harness::process::Node;
use holdfast_harness::timers::MEDIUM_TIMERS;
use holdfast_test_support::wait::TIMEOUT;

const SUITE: Suite = crate::suite("bus_without_secret");
const USUAL: [&str; 2] = ["--wal-segment-size", "8mb"];
const ADMIN: &str = "admin on >admin-password ~* &* +@all";

fn as_admin(node: &Node, command: &str) -> String {
    let mut client = node.client();
    // AUTH fails while there is no such user. Then `default` has all permissions.
    let reply = client
        .try_call(&["AUTH", "admin", "admin-password"])
        .and_then(|_| client.try_call(&Vec::from_iter(command.split(' '))));
    // A node that catches up closes the connections that its old users have let in.
    reply.map_or_else(|error| error.to_string(), |reply| reply.flat())
}

/// Repeats a command until its reply contains `wanted`.
fn wait_for_reply(cluster: &ClusterUnderTest, node: usize, command: &str, wanted: &str) {
    cluster.wait_until(command, TIMEOUT, || {
        Some(as_admin(&cluster.nodes[node], command)).filter(|reply| !reply.contains(wanted))
    });
}

/// A stranger's node, which has this password, tries to meet `node`. Both must say what to do. The
/// stranger tries for a node timeout.
fn assert_refuses(node: &Node, password: &str, directory: &Path) {
    let options =
        [&USUAL[..], &MEDIUM_TIMERS, &["--cluster-enabled", "yes", "--requirepass", password]].concat();
    let stranger = Node::started(SUITE.binary, directory, &options);
    let mut client = stranger.client();
    client.call(&["AUTH", password]);
    let reply = client.say(&format!("CLUSTER MEET 127.0.0.1 {}", node.port));
    assert!(reply.contains("hung up") && reply.contains("Set the same cluster-secret"), "{reply}");
    let refusal = format!("node {}. Set the same cluster-secret", client.say("CLUSTER MYID"));
    assert!(node.log().contains(&refusal), "{}", node.log());
}

#[test]
fn a_password_opens_the_bus_only_while_it_gives_a_client_all_permissions() {
    let cases = [
        ("off", "", "off"),
        ("restricted", "known", "resetkeys ~app:*"),
        ("revoked", "known", "resetpass >another"),
        ("by the configuration", "", ""),
    ];
    let try_case = |(name, password, rules): (&str, &str, &str)| {
        let users: &[&str] = if rules.is_empty() { &["--user", "default off"] } else { &[] };
        let options = [&USUAL[..], &["--requirepass", password, "--user", ADMIN], users].concat();
        let cluster = ClusterUnderTest::lone_nodes(SUITE, name, 1, &options);
        if !rules.is_empty() {
            wait_for_reply(&cluster, 0, &format!("ACL SETUSER default {rules}"), "OK");
        }
        assert_refuses(&cluster.nodes[0], password, &cluster.directory().join("stranger"));
    };
    std::thread::scope(|scope| {
        for case in cases {
            scope.spawn(move || try_case(case));
        }
    });
}

#[test]
fn after_default_is_switched_off_the_members_go_on_and_strangers_stay_out() {
    let mut cluster = ClusterUnderTest::lone_nodes(SUITE.with_medium_timers(), "members", 3, &USUAL);
    wait_for_reply(&cluster, 0, "CLUSTER ADDSLOTSRANGE 0 16383", "OK");
    for node in [1, 2] {
        wait_for_reply(&cluster, node, &format!("CLUSTER MEET 127.0.0.1 {}", cluster.nodes[0].port), "OK");
        wait_for_reply(&cluster, node, &format!("CLUSTER REPLICATE {}", cluster.id(0)), "OK");
    }
    cluster.wait_until("three voters", TIMEOUT, || {
        let info = as_admin(&cluster.nodes[0], "CLUSTER INFO");
        let voters = info.lines().find(|line| line.starts_with("cluster_metadata_voters"));
        (voters.map(|line| line.split(',').count()) != Some(3)).then_some(info)
    });
    cluster.kill9(2);
    wait_for_reply(&cluster, 0, &format!("ACL SETUSER {ADMIN}"), "OK");
    wait_for_reply(&cluster, 0, "ACL SETUSER default off", "OK");
    assert_refuses(&cluster.nodes[1], "", &cluster.directory().join("stranger"));

    // The node that has missed the change runs alone, so it still has the old users.
    cluster.kill9_all();
    cluster.restart(2);
    assert_refuses(&cluster.nodes[2], "", &cluster.directory().join("second stranger"));

    cluster.restart(0);
    cluster.restart(1);
    let write = |cluster: &ClusterUnderTest, nodes: &[usize], key: &str| {
        let mut master = None;
        cluster.wait_until("a master", TIMEOUT, || {
            let writes = |node: &usize| as_admin(&cluster.nodes[*node], &format!("SET {key} v")) == "OK";
            master = nodes.iter().copied().find(writes);
            master.is_none().then(String::new)
        });
        master.expect("it was waited for")
    };
    let master = write(&cluster, &[0, 1, 2], "first");
    for replica in (0..3).filter(|node| *node != master) {
        wait_for_reply(&cluster, replica, "INFO replication", "in_sync:1");
    }
    cluster.kill9(master);
    let others = cluster.running();
    write(&cluster, &others, "second");
    for node in others {
        wait_for_reply(&cluster, node, "INFO keyspace", "keys=2");
        assert!(cluster.client(node).say("PING").starts_with("NOAUTH"));
    }
}

#[test]
fn a_member_of_a_cluster_that_was_founded_with_a_secret_does_not_start_without_it() {
    let options = [&USUAL[..], &["--cluster-secret", "a secret"]].concat();
    let mut cluster = ClusterUnderTest::lone_nodes(SUITE, "secret removed", 2, &options);
    wait_for_reply(&cluster, 1, &format!("CLUSTER MEET 127.0.0.1 {}", cluster.nodes[0].port), "OK");
    for node in [0, 1] {
        wait_for_reply(&cluster, node, "CLUSTER INFO", "cluster_known_nodes:2");
    }
    let node = &mut cluster.nodes[0];
    node.terminate();
    node.add_options(&["--cluster-secret", ""]);
    node.spawn();
    assert!(
        !node.wait().success() && node.log().contains("was founded with a cluster-secret"),
        "{}",
        node.log()
    );
}
