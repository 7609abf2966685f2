//! Users with permissions (ACL) on real nodes: they belong to the cluster, outlast restarts and failovers,
//! and mean what they mean in Redis and Valkey.

use std::process::Command;

use holdfast_harness::client::Client;
use holdfast_harness::cluster::{ClusterUnderTest, Suite, text_of};
use holdfast_harness::peers;
use holdfast_harness::process::Node;
use holdfast_test_support::wait::{TIMEOUT, wait_for};

use crate::BINARY;

const SUITE: Suite = crate::suite("users");

fn may_log_in(node: &Node, password: &str) -> bool {
    node.client().call(&["AUTH", "app", password]).is_ok()
}

#[test]
fn a_password_is_changed_on_all_nodes_at_once_and_outlasts_failovers_and_restarts() {
    let mut cluster = ClusterUnderTest::formed(SUITE.with_medium_timers(), "passwords", &[]);
    for round in 0..12 {
        let (old, new) = (round.to_string(), (round + 1).to_string());
        assert_eq!(cluster.client(round % 6).say(&format!("ACL SETUSER app reset on >{new} +@all ~*")), "OK");
        assert!(
            cluster.nodes.iter().all(|node| may_log_in(node, &new) && !may_log_in(node, &old)),
            "{round}"
        );
    }
    // No change is lost among those that several nodes make at the same time.
    std::thread::scope(|scope| {
        for index in 0..6 {
            let mut client = cluster.client(index);
            scope.spawn(move || assert_eq!(client.say(&format!("ACL SETUSER app >of{index}")), "OK"));
        }
    });
    assert!((0..6).all(|index| may_log_in(&cluster.nodes[0], &format!("of{index}"))));

    let (master, replica) = cluster.shards(0)[0];
    let key = cluster.key_served_by(master, "key");
    cluster.wait_caught_up(master, replica);
    cluster.kill9(master);
    cluster.wait_until_promoted(replica);
    assert_eq!(cluster.client(replica).say("ACL SETUSER app resetpass >last -del"), "OK");
    cluster.kill9_all();
    cluster.restart_all();
    cluster.wait_until_whole();
    assert!(cluster.nodes.iter().all(|node| may_log_in(node, "last") && !may_log_in(node, "12")));
    let mut app = cluster.client(cluster.master_of_slot(0, holdfast_harness::cluster::slot_of(&key)));
    assert_eq!(app.say("AUTH app last"), "OK");
    assert!(app.say(&format!("DEL {key}")).starts_with("NOPERM"));

    let port = cluster.nodes[0].port.to_string();
    assert_eq!(cluster.client(0).say("ACL SETUSER guest on nopass +@all -info"), "OK");
    assert_eq!(cluster.client(0).say("ACL SETUSER default off"), "OK");
    let status = |login: &[&str]| {
        text_of(&Command::new(BINARY).args(["status", "--port", &port]).args(login).output().unwrap())
    };
    assert!(status(&[]).contains("NOAUTH"));
    assert!(status(&["--user", "guest"]).contains("NOPERM"));
    let shown = status(&["--user", "app", "--password", "last"]);
    assert!(shown.contains("replica") && !shown.contains("NOT CHECKED"), "{shown}");
}

#[test]
fn timed_a_node_that_stood_still_during_a_change_serves_nothing_by_the_old_rules() {
    let cluster = ClusterUnderTest::formed(SUITE.with_short_timers(), "stood_still", &[]);
    let (master, replica) = cluster.shards(0)[0];
    assert_eq!(cluster.client(master).say("ACL SETUSER app on nopass +@all"), "OK");
    let mut app = cluster.client(replica);
    assert_eq!((app.say("AUTH app any"), app.say("DBSIZE")), ("OK".into(), "0".into()));
    cluster.pause(replica);
    assert_eq!(cluster.client(master).say("ACL SETUSER app -dbsize"), "OK");
    app.send(&["DBSIZE"]).unwrap();
    cluster.resume(replica);
    let reply = app.read().unwrap();
    assert!(reply.is_error_code("CLUSTERDOWN") || reply.is_error_code("NOPERM"), "{reply}");
}

#[test]
fn without_a_cluster_users_are_in_the_log_and_the_files_can_bring_a_lost_login_back() {
    let mut master = Node::temporary(BINARY, &[]);
    assert_eq!(master.client().say("ACL SETUSER app on >secret +flushall +client"), "OK");
    let mut app = master.client();
    assert_eq!(
        ["AUTH app secret", "CLIENT SETNAME web", "FLUSHALL"].map(|command| app.say(command)),
        ["OK"; 3]
    );
    assert_eq!(master.client().say("ACL SETUSER default off"), "OK");
    master.kill();
    let log = master.log();
    assert!(
        log.lines().any(|line| ["FLUSHALL", "user=app", "web", "client=127."]
            .iter()
            .all(|part| line.contains(part))),
        "{log}"
    );
    assert!(!log.contains(">secret"), "{log}");
    master.start();
    assert!(may_log_in(&master, "secret") && master.client().say("PING").starts_with("NOAUTH"));

    master.kill();
    master.add_options(&["--users-from-file", "yes"]);
    master.start();
    assert_eq!(master.client().say("ACL SETUSER app on >new"), "OK");
    assert!(may_log_in(&master, "new") && master.client().say("PING") == "PONG");
}

#[test]
fn a_node_that_was_reset_keeps_its_users_through_a_restart() {
    let mut cluster = ClusterUnderTest::lone_nodes(SUITE, "reset", 1, &[]);
    let mut client = cluster.client(0);
    wait_for("a first user", TIMEOUT, || {
        Some(client.say("ACL SETUSER app on >secret")).filter(|reply| reply != "OK")
    });
    assert_eq!(client.say("CLUSTER RESET HARD"), "OK");
    let is_stored = || cluster.nodes[0].log().contains("stored in its new cluster");
    wait_for("the users in the new cluster", TIMEOUT, || (!is_stored()).then(String::new));
    cluster.kill9(0);
    cluster.restart(0);
    wait_for("the user", TIMEOUT, || (!may_log_in(&cluster.nodes[0], "secret")).then(String::new));
}

#[test]
fn connections_of_a_deleted_user_end_while_they_wait() {
    let node = Node::temporary(BINARY, &["--user", "app", "on", "nopass", "~*", "&*", "+@all"]);
    let mut clients = ["PING", "SUBSCRIBE news", "BLPOP jobs 0", "PING"].map(|command| {
        let mut client = node.client();
        assert_eq!(client.say("AUTH app any"), "OK");
        client.send(&command.split(' ').collect::<Vec<_>>()).unwrap();
        assert!(command.starts_with("BLPOP") || client.read().is_ok());
        client
    });
    assert_eq!(clients[3].say("ACL DELUSER app"), "1", "the client that deletes it gets its answer");
    node.client().say("PUBLISH news late");
    for client in &mut clients {
        let error = client.read().expect_err("nothing more comes");
        assert!(!matches!(error.kind(), std::io::ErrorKind::WouldBlock | std::io::ErrorKind::TimedOut));
    }
}

const RULES: &str = "on off nopass >a >b resetpass reset ~a* ~b? ~[ab]c %R~* %W~c* %R~b* %W~b* allkeys resetkeys &a* &b allchannels \
    resetchannels +@all -@all +@read +@write -@write +@string -@dangerous +@pubsub -@slow +@fast +@keyspace +@list +get -get +set -set +del \
    +config -config +config|get -config|set +client -client|list +select|1 -select +select +object|encoding +eval clearselectors +nothing x";
const DATABASE_RULES: &str = "db=0 db=1,2 db=0,1 alldbs resetdbs";
const COMMANDS: &str = "GET a,GET b1,GET c,SET a 1,SET b1 1,SET c 1,SET c 1 GET,DEL a c,STRLEN c,TYPE d,MSET a 1 bc 2,MGET a b1,RENAME a c,\
    LMOVE b1 c LEFT LEFT,LPUSH c 1,LPOP c,BITFIELD b1 GET u1 0,BITFIELD ac SET u1 0 1,ZUNIONSTORE c 2 a b1,XREAD STREAMS a b1 0 0,\
    EVAL x 1 c,EVAL x 0,SORT a STORE c,OBJECT ENCODING c,CONFIG GET x,CONFIG SET x y,CLIENT LIST,CLIENT ID,SELECT 0,SELECT 1,SWAPDB 0 1,\
    PUBLISH a x,PUBLISH c x,SUBSCRIBE a b,PSUBSCRIBE a*,PSUBSCRIBE ab*,SPUBLISH b x,SSUBSCRIBE c,PING,AUTH x,FLUSHALL,FLUSHDB,KEYS *,WATCH d";

#[test]
fn random_rules_allow_what_they_allow_in_valkey_and_redis() {
    let recent: Vec<_> = peers::newest().into_iter().filter(|peer| peer.is_recent()).collect();
    if recent.is_empty() {
        return eprintln!("neither Valkey 9 nor Redis 8 is installed");
    }
    for peer in recent {
        let directory = tempfile::tempdir().unwrap();
        let mut theirs = Node::from_program(&peer.command(), &directory.path().join("peer"), &[]);
        theirs.start();
        let ours = Node::started(BINARY, &directory.path().join("node"), &[]);
        let mut clients = [ours.client(), theirs.client()];
        let more = DATABASE_RULES.split(' ').filter(|_| peer.family == peers::Family::Valkey);
        let (rules, mut rng) =
            (RULES.split(' ').chain(more).collect::<Vec<_>>(), fastrand::Rng::with_seed(1));
        let (mut allowed, mut refused) = (0, 0);
        for _ in 0..300 {
            let some: Vec<&str> = (0..rng.usize(1..6)).map(|_| rules[rng.usize(..rules.len())]).collect();
            let some = if rng.u8(..4) == 0 { format!("({})", some.join(" ")) } else { some.join(" ") };
            let [ours, theirs] =
                clients.each_mut().map(|client| client.say(&format!("ACL SETUSER app {some}")));
            // The advice that follows is in our own words.
            let [ours, theirs] = [&ours, &theirs].map(|reply| reply.split(" after the * ").next());
            assert_eq!(ours, theirs, "{peer}: {some}");
            let [ours, user] = clients.each_mut().map(|client| client.say("ACL LIST").replace(" alldbs", ""));
            assert_eq!(ours, user, "{peer}: {some}");
            for command in COMMANDS.split(',') {
                let answer = |client: &mut Client| client.say(&format!("ACL DRYRUN app {command}"));
                // Valkey names the command where it means the selected database.
                let [ours, theirs] = clients
                    .each_mut()
                    .map(answer)
                    .map(|text| if text.contains("database") { "database".into() } else { text });
                assert_eq!(ours, theirs, "{peer}: {command} by {user}");
                *(if ours == "OK" { &mut allowed } else { &mut refused }) += 1;
            }
        }
        assert!(allowed > 1000 && refused > 1000, "{allowed}, {refused}");
    }
}
