//! Forming a replica set, its witness, and replacing its members.

use holdfast_harness::cluster::ClusterUnderTest;
use holdfast_harness::ports::{free_port, free_ports};
use holdfast_harness::process::Node;
use holdfast_harness::replica_set::{NAME, ReplicaSet};
use holdfast_harness::timers::LONG_TIMERS;
use holdfast_harness::{cluster_view, web};
use holdfast_test_support::wait::TIMEOUT;

use super::SUITE;
use crate::tool::{assert_has, tool};

/// Starts the node with the extra `options`, which it must refuse, and returns what it logs. Then adds the
/// options `back` to undo them.
fn refusal_at_start(node: &mut Node, options: &[&str], back: &[&str]) -> String {
    let before = node.log().len();
    node.add_options(options);
    node.spawn();
    assert!(!node.wait().success());
    node.add_options(back);
    node.log()[before..].to_owned()
}

/// What `holdfast status` prints once nothing needs attention.
fn status_when_well(set: &ClusterUnderTest, index: usize) -> String {
    let mut text = String::new();
    set.wait_until("status to find nothing", TIMEOUT, || {
        tool(&format!("status --port {}", set.nodes[index].port)).map(|shown| text = shown).err()
    });
    text
}

/// Writes to two slots of a database at once, as soon as the member serves.
fn write(set: &ClusterUnderTest, index: usize, round: usize) {
    set.wait_until("a write", TIMEOUT, || {
        let mut client = set.client(index);
        let args = ["MSET", &format!("a{round}"), "1", &format!("b{round}"), "1"];
        let reply = client.try_call(&["SELECT", "5"]).and_then(|_| client.try_call(&args));
        (!reply.as_ref().is_ok_and(|reply| reply.is_ok())).then(|| format!("{reply:?}"))
    });
}

fn key_count(set: &ClusterUnderTest, index: usize) -> i64 {
    let mut client = set.client(index);
    assert!(client.call(&["SELECT", "5"]).is_ok());
    client.call(&["DBSIZE"]).integer()
}

#[test]
fn directives_that_make_no_sense_are_refused_at_the_start() {
    let directory = tempfile::tempdir().unwrap();
    for (options, why) in [
        (&["--service-port", "+1"][..], "service-port is for members of a replica set"),
        (&["--sentinel-port", "+1", "--cluster-enabled", "yes"], "sentinel-port is for members"),
        (&["--witness", "yes"], "witness is for members"),
        (&["--replica-set", "two words"], "letters, digits"),
        (
            &["--replica-set", "a", "--service-port", "+1", "--sentinel-port", "+1"],
            "and sentinel-port are both",
        ),
        (&["--replica-set", "a", "--sentinel-port", "+10000"], "and cluster-port are both"),
        (&["--replica-set", "a", "--sentinel-port", "+1"], "sentinel-port needs a service-port"),
    ] {
        let mut node = Node::new(SUITE.binary, directory.path(), &LONG_TIMERS);
        assert_has(&refusal_at_start(&mut node, options, &[]), &[why]);
    }
    let mut lone = Node::started(SUITE.binary, directory.path(), &LONG_TIMERS);
    assert!(lone.client().call(&["SET", "k", "v"]).is_ok());
    lone.kill();
    let (as_witness, back) =
        (["--replica-set", "a", "--witness", "yes"], ["--replica-set", "", "--witness", "no"]);
    assert_has(&refusal_at_start(&mut lone, &as_witness, &back), &["its directory has keys"]);
    lone.start();
    assert!(lone.client().call(&["APPEND", "k", "v"]).integer() == 2, "it is a lone node as before");
}

#[test]
fn create_forms_a_replica_set_around_the_member_with_data_and_members_are_replaced() {
    let mut set = ReplicaSet::stopped(SUITE, "create", 6, &[]);
    set.nodes[3].add_options(&["--witness", "yes"]);
    set.nodes[4].add_options(&["--witness", "yes"]);
    set.nodes[5].add_options(&["--replica-set", "other"]);
    set.restart_all();
    let all = set.addresses();
    let create = |nodes: &[usize]| {
        tool(&format!("cluster create {}", Vec::from_iter(nodes.iter().map(|&at| &*all[at])).join(" ")))
    };
    assert_has(&create(&[0, 1]).unwrap_err(), &["three members or more", "one voter"]);
    assert_has(&create(&[0, 3, 4]).unwrap_err(), &["two members with data"]);
    assert_has(&create(&[0, 1, 5]).unwrap_err(), &["`replica-set main`", "`replica-set other`"]);

    assert!(set.ask(1, &["CLUSTER", "ADDSLOTSRANGE", "0", "16383"]).is_ok());
    write(&set, 1, 0);
    let text = create(&[3, 0, 1]).unwrap();
    assert_has(&text, &[&format!("master   {}", all[1]), &format!("witness  {}", all[3]), "and a witness"]);
    assert_has(&text, &[&set.service_address(0).to_string(), &set.sentinel_address(3).to_string()]);
    assert_eq!((key_count(&set, 1), key_count(&set, 0)), (2, 2));
    assert_has(&create(&[0, 1, 3]).unwrap(), &["nothing was changed"]);
    assert_has(&create(&[2, 1, 3]).unwrap_err(), &["holdfast cluster add"]);

    let at = format!("--port {}", set.nodes[0].port);
    let cluster = |verb: &str, node: usize| tool(&format!("cluster {verb} {} {at}", all[node]));
    assert_has(&cluster("add", 5).unwrap_err(), &["`replica-set main`", "`replica-set other`"]);
    assert_has(&cluster("drain", 1).unwrap_err(), &["nothing to move"]);
    assert_has(&cluster("remove", 1).unwrap_err(), &["let a replica take over"]);
    let (replica, witness) = (set.id(0), set.id(3));
    for (node, line, why) in [
        (1, format!("MIGRATESLOTS SLOTSRANGE 0 9 NODE {witness}"), "has all slots"),
        (1, format!("SETSLOT 0 NODE {witness}"), "has all slots"),
        (1, "DELSLOTS 0".into(), "has all slots"),
        (3, format!("REPLICATE {}", set.id(1)), "only votes"),
        (3, format!("REPLICATE {replica}"), "only votes"),
        (3, "ADDSLOTSRANGE 0 16383".into(), "only votes"),
        (0, format!("REPLICATE {witness}"), "only votes"),
    ] {
        let words: Vec<&str> = ["CLUSTER"].into_iter().chain(line.split(' ')).collect();
        assert_has(&set.ask(node, &words).to_string(), &[why]);
    }

    // The witness's machine is lost, and the replica is replaced while it runs.
    set.kill9(3);
    assert_has(&cluster("add", 4).unwrap(), &["is a witness"]);
    cluster("remove", 3).unwrap();
    assert_has(&cluster("add", 2).unwrap(), &[&format!("is a replica of {}", all[1])]);
    set.wait_caught_up(1, 2);
    cluster("remove", 0).unwrap();
    let text = status_when_well(&set, 4);
    assert_has(&text, &["replica set main serves", "copies   2, on", &set.service_address(2).to_string()]);
    assert!(!text.contains(&all[0]) && !text.contains(&all[3]) && !text.contains("slots"), "{text}");
    assert_eq!(key_count(&set, 2), 2);

    // Only a master that is alone may take another name.
    let at = format!("--port {}", set.nodes[1].port);
    for node in [2, 4] {
        assert_has(&tool(&format!("cluster remove {} {at}", all[node])).unwrap(), &["no failover"]);
    }
    set.stop(1);
    set.nodes[1].add_options(&["--replica-set", "other"]);
    set.restart(1);
    write(&set, 1, 1);
    assert_has(&set.nodes[1].log(), &["from `replica-set main` to `replica-set other`"]);
    assert_eq!(key_count(&set, 1), 4);
}

#[test]
fn two_copies_and_a_witness_lose_nothing_whichever_is_killed() {
    let mut set = ReplicaSet::stopped(SUITE.with_medium_timers(), "witness", 3, &[]);
    let metrics_port = free_port();
    set.nodes[2].add_options(&["--witness", "yes", "--metrics-port", &metrics_port.to_string()]);
    set.restart_all();
    set.form();
    assert_has(&status_when_well(&set, 2), &["witness", "voters   3"]);
    let page = |path: &str| web::get(metrics_port, path).1;
    assert_has(&page("/metrics"), &["holdfast_witness 1", "holdfast_ready 1", "holdfast_fewest_copies 2"]);
    assert_has(&page("/state.json"), &["replica set main serves", "The replica set has 2 copies"]);
    for line in ["SET k v", "FLUSHALL", "FUNCTION FLUSH", "SWAPDB 0 1"] {
        let reply = set.ask(2, &Vec::from_iter(line.split(' ')));
        assert!(reply.to_string().contains("holds no data"), "{line}: {reply}");
    }
    write(&set, 0, 0);

    set.kill9(0);
    write(&set, 1, 1);
    set.restart(0);
    set.wait_caught_up(1, 0);
    set.kill9(2);
    write(&set, 1, 2);
    set.restart(2);
    status_when_well(&set, 1);

    // The master acknowledges alone, and dies. Its replica and the witness are a majority, but lack that
    // write.
    set.kill9(0);
    write(&set, 1, 3);
    set.kill9(1);
    assert_has(
        &refusal_at_start(&mut set.nodes[0], &["--witness", "yes"], &["--witness", "no"]),
        &["`witness yes`, but"],
    );
    let renamed = refusal_at_start(&mut set.nodes[0], &["--replica-set", "other"], &["--replica-set", NAME]);
    assert_has(&renamed, &["a node with `replica-set main`", "started with `replica-set other`"]);
    set.restart(0);
    set.wait_until("the two to agree that the master has failed", TIMEOUT, || {
        let reason = cluster_view::cluster_info(set.nodes[0].address(), "cluster_down_reason").ok().flatten();
        let text = tool(&format!("status --port {}", set.nodes[2].port)).unwrap_err();
        let waits = reason.is_some() && text.contains("FAILED") && text.contains("master gone: OUT OF SYNC");
        (!waits).then_some(text)
    });
    assert_has(&set.ask(0, &["CLUSTER", "FAILOVER", "FORCE"]).to_string(), &["out of sync"]);
    set.wait_until("FAILOVER to name the election", TIMEOUT, || {
        Some(set.ask(0, &["FAILOVER"]).flat()).filter(|reply| !reply.contains("an election is under way"))
    });
    let (all, at) = (set.addresses(), format!("--port {}", set.nodes[2].port));
    for (command, why) in [
        (format!("remove {} {at}", all[1]), "a master that has failed"),
        (format!("add {} {at}", all[0]), "nothing to copy from"),
        (format!("accept-loss {}", all[2]), "is a witness"),
    ] {
        assert_has(&tool(&format!("cluster {command}")).unwrap_err(), &[why]);
    }
    set.restart(1);
    write(&set, 1, 4);
    assert_eq!(set.wait_until_settled(), 1);
    assert_eq!((key_count(&set, 1), key_count(&set, 0)), (10, 10));
    assert_eq!(cluster_view::info_number(set.nodes[2].address(), "log_written_lsn").ok(), Some(0));

    // Two machines are lost for good.
    set.kill9_all();
    let recover = |node: usize| {
        let (directory, address) = (set.directory_of(node), set.nodes[node].address());
        tool(&format!("cluster recover {} --keep {address} --yes", directory.display()))
    };
    assert_has(&recover(2).unwrap_err(), &["only witnesses are left"]);
    assert_has(&recover(0).unwrap(), &["replica set main", "witness"]);
    set.restart(0);
    write(&set, 0, 5);
    assert_eq!(key_count(&set, 0), 12);
    assert_has(&tool(&format!("status --port {}", set.nodes[0].port)).unwrap_err(), &["only 1 member"]);
    set.stop(0);
    let as_cluster =
        ["--replica-set", "", "--service-port", "0", "--sentinel-port", "0", "--cluster-enabled", "yes"];
    assert_has(&refusal_at_start(&mut set.nodes[0], &as_cluster, &[]), &["started with no `replica-set`"]);
}

#[test]
fn tools_say_what_members_lack_and_one_that_stops_waits_for_a_slow_master() {
    let options = ["--shutdown-timeout", "60"];
    let mut set = ReplicaSet::stopped(SUITE, "lacking", 3, &options);
    let metrics_port = free_port();
    set.nodes[0].add_options(&["--databases", "32"]);
    set.nodes[2].add_options(&["--metrics-port", &metrics_port.to_string(), "--write-ack", "local"]);
    set.restart_all();
    let all = set.addresses();
    let on_sentinel_port = tool(&format!("cluster create {}", set.sentinel_address(0)));
    assert_has(&on_sentinel_port.unwrap_err(), &["answers as a Sentinel"]);
    let at = format!("--port {}", set.nodes[0].port);
    let status = || tool(&format!("status {at}")).unwrap_or_else(|text| text);
    // `status` shows nothing of a member that takes more than a second to answer.
    let until_status_says = |parts: &[&str]| {
        set.wait_until(&format!("{parts:?} in status"), TIMEOUT, || {
            Some(status()).filter(|text| !parts.iter().all(|part| text.contains(part)))
        });
    };
    until_status_says(&[&set.service_address(0).to_string()]);
    for command in
        [format!("cluster add {} {at}", all[1]), format!("import --follow --from {} --to {}", all[1], all[0])]
    {
        assert_has(&tool(&command).unwrap_err(), &["run holdfast cluster create"]);
    }
    // Occupy the service port while it is closed, as an old Redis might.
    let other_program = std::net::TcpListener::bind(set.service_address(2)).expect("the port is closed");
    set.form();
    until_status_says(&["PROBLEM", &format!("{}: it has databases 16, others have 32", all[1])]);
    until_status_says(&[&format!("{}: it has write-ack local, others have in-sync", all[2])]);
    let until_readyz_says = |text: &str| {
        set.wait_until(text, TIMEOUT, || {
            Some(web::get(metrics_port, "/readyz").1).filter(|it| it.trim() != text)
        });
    };
    until_readyz_says("service-port cannot be opened");
    until_status_says(&[&format!("{}: it cannot open its service-port", all[2])]);
    drop(other_program);
    until_readyz_says("ok");

    // A stopping replica must wait until it is out of the in-sync set. Otherwise writes would wait for it.
    let before = set.nodes[1].log().len();
    set.pause(0);
    set.nodes[1].signal(libc::SIGTERM);
    set.wait_until("its last checkpoint", TIMEOUT, || {
        let log = set.nodes[1].log();
        let is_done = log[before..]
            .split_once("stopping")
            .is_some_and(|(_, rest)| rest.lines().skip(1).any(|line| line.contains("checkpoint")));
        (!is_done).then_some(log)
    });
    // During this time the replica must not give up on its master.
    std::thread::sleep(std::time::Duration::from_secs(2));
    set.resume(0);
    assert!(set.nodes[1].wait().success());
    assert!(!set.nodes[1].log().contains("still in the in-sync set"), "{}", set.nodes[1].log());
}

#[test]
fn create_succeeds_again_only_when_all_members_are_well() {
    let set = ReplicaSet::formed(SUITE, "again", &[]);
    let limit = |count| assert!(set.ask(0, &["CONFIG", "SET", "min-replicas-to-write", count]).is_ok());
    limit("3");
    std::thread::scope(|scope| {
        let create = scope.spawn(|| tool(&format!("cluster create {}", set.addresses().join(" "))));
        // During this time `cluster create` must not finish.
        std::thread::sleep(std::time::Duration::from_secs(1));
        assert!(!create.is_finished());
        limit("0");
        assert_has(&create.join().unwrap().unwrap(), &["nothing was changed"]);
    });
}

#[test]
fn up_starts_a_replica_set_that_comes_back_with_its_data() {
    let mut local = holdfast_harness::local_cluster::LocalCluster::new(SUITE.binary);
    local.first_port = free_ports(10);
    let (dir, port) = (&local.dir, local.first_port);
    let up = |option: &str| tool(&format!("up{option} --detach --dir {dir} --port {port}"));
    let ask = |port: u16, args: &[&str]| holdfast_harness::client::Client::connect(port).unwrap().call(args);
    assert_has(&up(" --replica-set a,b").unwrap_err(), &["letters, digits"]);
    for (option, why) in [("--witness yes", "for every node"), ("--replica-set main", "put it before --")] {
        assert_has(&tool(&format!("up --detach --dir {dir} --port {port} -- {option}")).unwrap_err(), &[why]);
    }
    let url = format!("redis://127.0.0.1:{}/0", port + 9);
    assert_has(
        &up(" --replica-set").unwrap(),
        &[&url, &format!("127.0.0.1:{}; the master's name is main", port + 8)],
    );
    assert!(ask(port, &["MSET", "a", "1", "b", "2"]).is_ok());
    assert_eq!(ask(port + 9, &["GET", "a"]).flat(), "1");
    assert_has(&up("").unwrap_err(), &["run already"]);
    // A further `up` starts a proxy that has ended, although all nodes run.
    let proxy = std::fs::read_to_string(format!("{dir}/proxy.pid")).unwrap();
    assert!(std::process::Command::new("kill").args(["-KILL", &proxy]).status().unwrap().success());
    holdfast_test_support::wait::wait_until("up to start the proxy", || up("").is_ok());
    assert_eq!(ask(port + 9, &["GET", "b"]).flat(), "2");
    assert_has(&tool(&format!("down --dir {dir}")).unwrap(), &["3 nodes and the proxy stopped"]);
    assert!(std::net::TcpStream::connect(("127.0.0.1", port + 9)).is_err(), "the proxy still listens");
    assert_has(&up(" --masters 3").unwrap_err(), &["holds the replica set main"]);
    tool(&format!("up --detach --dir {dir}")).unwrap();
    assert_eq!(ask(port + 5, &["MGET", "a", "b"]).flat(), "1 2");
    assert_has(&ask(port + 8, &["SENTINEL", "MASTERS"]).flat(), &["main"]);
}
