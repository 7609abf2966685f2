//! What `sentinel-port` answers, and which events it sends. The expected forms are those of Redis 7.0.

use std::net::SocketAddr;

use holdfast_harness::client::{Client, Reply};
use holdfast_harness::process::Node;
use holdfast_harness::replica_set::{NAME, ReplicaSet};
use holdfast_test_support::wait::TIMEOUT;

use super::SUITE;
use crate::tool::tool;

const ADDRESS: [&str; 3] = ["SENTINEL", "GET-MASTER-ADDR-BY-NAME", NAME];

/// A client of a member's Sentinel port. Waits until the member answers there.
pub fn sentinel(set: &ReplicaSet, index: usize) -> Client {
    let mut found = None;
    set.wait_until("an answer on the Sentinel port", TIMEOUT, || {
        let client = Client::connect(set.sentinel_address(index));
        let answered = client.and_then(|mut client| client.try_call(&["PING"]).map(|_| client));
        answered.map(|client| found = Some(client)).err().map(|error| error.to_string())
    });
    found.expect("it was waited for")
}

fn args(address: SocketAddr) -> String {
    format!("{} {}", address.ip(), address.port())
}

/// Waits until the answer to a question has all these texts.
fn await_answer(set: &ReplicaSet, client: &mut Client, question: &[&str], texts: &[&str]) {
    set.wait_until(&format!("{texts:?} in the answer to {question:?}"), TIMEOUT, || {
        let answer = client.call(question).flat();
        (!texts.iter().all(|text| answer.contains(text))).then_some(answer)
    });
}

/// Reads events until all of these have come.
fn await_events(subscriber: &mut Client, events: &[String]) {
    let (mut missing, mut heard) = (events.to_vec(), Vec::new());
    while !missing.is_empty() {
        let event = subscriber.read().unwrap_or_else(|error| panic!("{missing:?}: {error}; heard {heard:?}"));
        missing.retain(|text| *text != event.flat());
        heard.push(event.flat());
    }
}

#[test]
fn every_member_answers_as_a_sentinel_through_a_handover_and_an_election() {
    let mut set = ReplicaSet::formed(SUITE.with_medium_timers(), "sentinel", &[]);
    for index in 0..3 {
        check_answers(&set, index);
    }
    let (mut by_name, mut by_pattern) = (sentinel(&set, 1), sentinel(&set, 2));
    assert_eq!(by_name.call(&["SUBSCRIBE", "+switch-master"]).flat(), "subscribe +switch-master 1");
    assert_eq!(by_name.call(&["PING"]).flat(), "pong ");
    assert!(by_name.call(&ADDRESS).is_error_code("ERR"));
    assert!(by_pattern.call(&["HELLO", "3"]).flat().contains("mode sentinel"));
    assert_eq!(by_pattern.call(&["PSUBSCRIBE", "*"]).flat(), "psubscribe * 1");
    assert!(matches!(by_pattern.call(&["SENTINEL", "MASTER", NAME]), Reply::Map(_)));

    // A replica is asked, and answers when it knows the new master.
    let mut asking = sentinel(&set, 1);
    assert!(asking.call(&["SENTINEL", "FAILOVER", NAME]).is_ok());
    let named = asking.call(&ADDRESS).flat();
    let second = (1..3).find(|index| args(set.service_address(*index)) == named).expect("a new master");
    set.wait_until_promoted(second);
    assert_eq!(set.wait_until_settled(), second);
    assert!(set.nodes[1].log().contains("SENTINEL FAILOVER main"), "the log names the command");
    let switch = format!("+switch-master {NAME} {} {named}", args(set.service_address(0)));
    await_events(&mut by_name, &[format!("message {switch}")]);
    let old = set.service_address(0);
    let as_replica = format!("pmessage * +slave slave {old} {} @ {NAME} {named}", args(old));
    await_events(&mut by_pattern, &[format!("pmessage * {switch}"), as_replica]);

    // No answer names a master that this member knows to be down, unless the election takes long.
    let (mut asking, mut subscriber) = (sentinel(&set, 0), sentinel(&set, 0));
    subscriber.call(&["SUBSCRIBE", "+sdown"]);
    subscriber.call(&["SUBSCRIBE", "+slave"]);
    set.kill9(second);
    await_events(&mut subscriber, &[format!("message +sdown master {NAME} {named}")]);
    let asked = std::time::Instant::now();
    let answer = asking.call(&["SENTINEL", "MASTER", NAME]).flat();
    assert!(answer.contains("flags master") || asked.elapsed().as_secs() >= 2, "it has not waited: {answer}");
    let third = set.master();
    let mut dotnet = set.service_client(third);
    dotnet.say("SUBSCRIBE shop__Booksleeve_MasterChanged");
    await_events(&mut dotnet, &["message shop__Booksleeve_MasterChanged *".to_owned()]);
    let named = args(set.service_address(third));
    await_answer(&set, &mut asking, &ADDRESS, &[&named]);
    let down = ["flags s_down,slave", "master-link-status err"];
    await_answer(&set, &mut asking, &["SENTINEL", "REPLICAS", NAME], &down);
    await_answer(&set, &mut asking, &["SENTINEL", "SENTINELS", NAME], &["flags s_down,sentinel"]);
    assert!(asking.call(&["SENTINEL", "CKQUORUM", NAME]).flat().starts_with("OK 2 usable"));

    let (mut patient, same) = (sentinel(&set, 0), set.service_address(second));
    patient.call(&["SUBSCRIBE", "-sdown"]);
    set.restart(second);
    await_events(&mut patient, &[format!("message -sdown slave {same} {} @ {NAME} {named}", args(same))]);
    set.stop(second);

    // The member comes back with only its own port, and with a host name.
    set.nodes[second].add_options(&["--service-port", "0", "--sentinel-port", "0"]);
    set.nodes[second].add_options(&["--cluster-announce-hostname", "localhost"]);
    set.restart(second);
    let back = set.nodes[second].address();
    await_events(&mut subscriber, &[format!("message +slave slave {back} {} @ {NAME} {named}", args(back))]);
    set.wait_until_settled();
    set.hand_over_to(second);
    await_answer(&set, &mut asking, &ADDRESS, &[&args(back)]);
    assert!(set.ask(0, &["CONFIG", "SET", "cluster-preferred-endpoint-type", "hostname"]).is_ok());
    await_answer(&set, &mut asking, &ADDRESS, &[&format!("localhost {}", back.port())]);
    await_answer(
        &set,
        &mut asking,
        &["SENTINEL", "REPLICAS", NAME],
        &["ip 127.0.0.1", "master-host localhost"],
    );

    set.kill9(1);
    set.kill9(2);
    set.wait_until("a member without a majority to close its connections", TIMEOUT, || {
        (!asking.is_closed()).then(|| "it is open".into())
    });
    let mut late = Client::connect(set.sentinel_address(0)).expect("the port is open");
    assert!(late.try_call(&ADDRESS).is_err());
}

/// The member mostly learns of its successor before it reads the questions. The other order is forced by
/// `a_master_whose_lease_has_ended_unnoticed_does_not_name_itself` in the server's unit tests.
#[test]
fn timed_a_master_that_was_replaced_while_it_stood_still_does_not_name_itself() {
    let set = ReplicaSet::formed(SUITE.with_short_timers(), "paused", &[]);
    let (old, mut clients) = (set.wait_until_settled(), Vec::new());
    let own = args(set.service_address(old));
    for mut client in (0..20).map(|_| sentinel(&set, old)) {
        await_answer(&set, &mut client, &["PING"], &["PONG"]);
        clients.push(client);
    }
    set.nodes[old].signal(libc::SIGSTOP);
    clients.iter_mut().for_each(|client| client.send(&ADDRESS).unwrap());
    let other = (old + 1) % 3;
    set.wait_until("another master", TIMEOUT, || {
        let named = sentinel(&set, other).try_call(&ADDRESS).map_or(own.clone(), |reply| reply.flat());
        (named == own).then_some(named)
    });
    set.nodes[old].signal(libc::SIGCONT);
    for mut client in clients {
        assert!(client.read().ok().is_none_or(|reply| reply.flat() != own));
    }
}

#[test]
fn a_witness_is_a_sentinel_and_no_replica() {
    let set = ReplicaSet::formed_with_witness(SUITE, "sentinel-witness", &[]);
    for index in [0, 2] {
        let texts =
            [&format!("port {} ", set.service_address(0).port()), "num-slaves 1 num-other-sentinels 2"];
        await_answer(&set, &mut sentinel(&set, index), &["SENTINEL", "MASTER", NAME], &texts);
    }
    let mut witness = sentinel(&set, 2);
    set.wait_until("a handover that the witness asks for", TIMEOUT, || {
        Some(witness.call(&["SENTINEL", "FAILOVER", NAME])).filter(|reply| !reply.is_ok()).map(|it| it.flat())
    });
    assert_eq!(witness.call(&ADDRESS).flat(), args(set.service_address(1)));
}

/// The answers of a replica set whose first member is the master.
fn check_answers(set: &ReplicaSet, index: usize) {
    let (mut client, master) = (sentinel(set, index), set.service_address(0));
    let entry = |name: &str, at: SocketAddr, member: usize, flags: &str| {
        format!("name {name} ip {} port {} runid {} flags {flags} ", at.ip(), at.port(), set.id(member))
    };
    let of_master = [&entry(NAME, master, 0, "master"), "num-slaves 2 num-other-sentinels 2 quorum 2"];
    await_answer(set, &mut client, &["SENTINEL", "MASTER", NAME], &of_master);
    assert_eq!(client.call(&["SENTINEL", "MASTERS"]).array(), [client.call(&["SENTINEL", "MASTER", NAME])]);
    assert_eq!(client.call(&ADDRESS).flat(), args(master));
    let link = format!("master-link-status ok master-host {} master-port {}", master.ip(), master.port());
    for (replica, word) in [(1, "REPLICAS"), (2, "slaves")] {
        let at = set.nodes[replica].address();
        let texts = [&entry(&at.to_string(), at, replica, "slave")[..], &link];
        await_answer(set, &mut client, &["SENTINEL", word, "main-replicas"], &texts);
        // StackExchange.Redis needs the same address in both roles, with no cluster behind it.
        let at = set.service_address(replica);
        let text =
            entry(&at.to_string(), at, replica, "slave").replace("flags", "replica-reads disconnected flags");
        await_answer(set, &mut client, &["SENTINEL", word, NAME], &[&text]);
        assert!(set.service_client(replica).call_line("CLUSTER NODES").is_error_code("ERR"));
    }
    assert!(client.say("SENTINEL MASTERS").contains("name main-replicas"));
    let sentinels = client.call(&["SENTINEL", "SENTINELS", NAME]).flat();
    for member in 0..3 {
        let text = entry(&set.id(member), set.sentinel_address(member), member, "sentinel");
        assert_eq!(sentinels.contains(&text), member != index, "{sentinels}");
    }
    assert_eq!(client.call(&["SENTINEL", "MYID"]).text(), set.id(index));
    assert_eq!(client.call(&["ROLE"]).flat(), "sentinel main");
    let info = client.call(&["INFO"]).text();
    let line = format!("master0:name=main,status=ok,address={master},slaves=2,sentinels=3\r\n");
    assert!(info.contains("redis_mode:sentinel\r\n") && info.contains(&line), "{info}");
    assert!(!client.call(&["INFO", "sentinel"]).text().contains("redis_mode"));
    assert_eq!(client.call(&["SENTINEL", "GET-MASTER-ADDR-BY-NAME", "other"]), Reply::Null);
    assert_eq!(client.call(&["SENTINEL", "MASTER", "other"]).flat(), "ERR No such master with that name");
    assert!(client.call(&["CLIENT", "SETNAME", "shop"]).is_ok());
    assert_eq!(client.call(&["CLIENT", "GETNAME"]).text(), "shop");
    for refused in
        ["GET key", "SHUTDOWN", "SENTINEL REMOVE main", "SENTINEL MASTER", "SENTINEL FAILOVER other"]
    {
        assert!(client.call_line(refused).is_error_code("ERR"), "{refused}");
    }
}

#[test]
fn an_import_finds_the_keys_behind_a_sentinel_port() {
    let set = ReplicaSet::formed(SUITE, "sentinel-import", &[]);
    let lone = Node::temporary(SUITE.binary, &[]);
    assert!(set.service_client(0).call(&["SET", "of-set", "1"]).is_ok());
    drop(sentinel(&set, 1));
    let port = set.sentinel_address(1);
    tool(&format!("import --from {port} --to {}", lone.address())).unwrap();
    assert_eq!([lone.say("GET of-set"), lone.say("SET of-lone 2")], ["1", "OK"]);
    tool(&format!("import --from {} --to {port}", lone.address())).unwrap();
    assert_eq!(set.service_client(0).call(&["GET", "of-lone"]).text(), "2");
}
