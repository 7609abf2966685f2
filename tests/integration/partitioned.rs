//! Partitioned sorted sets on a real cluster, with ordinary clients: the replies are those of an ordinary
//! sorted set, nothing acknowledged is lost when masters die, and a part that does not answer is never taken
//! for an empty one.

use std::io::{Read, Write};
use std::net::{Ipv4Addr, Shutdown, TcpStream};
use std::process::Command;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use fastrand::Rng;
use holdfast_harness::client::{Client, Reply};
use holdfast_harness::cluster::{ClusterUnderTest, Suite, slot_of};
use holdfast_harness::cluster_pool::ClusterPool;
use holdfast_harness::foreign_clients::python;
use holdfast_test_support::needs::cannot_run;
use holdfast_test_support::wait::{TIMEOUT, wait_for_more};

const SUITE: Suite = crate::suite("partitioned");
const OPTIONS: &[&str] = &["--cluster-require-full-coverage", "no"];
static CLUSTERS: ClusterPool = ClusterPool::new(SUITE, OPTIONS);

/// A partitioned set with a name on each master. The first name is that of the set, the others are aliases.
struct Leaderboard {
    names: Vec<String>,
}

impl Leaderboard {
    fn create(cluster: &ClusterUnderTest, name: &str) -> Self {
        let masters = cluster.shards(cluster.running()[0]).into_iter().map(|(master, _)| master);
        let leaderboard = Self { names: masters.map(|master| cluster.key_served_by(master, name)).collect() };
        for (name, mut client) in leaderboard.names.iter().zip(leaderboard.clients(cluster)) {
            let args = if *name == leaderboard.names[0] {
                vec!["HF.ZPARTITION", name]
            } else {
                vec!["HF.ZPARTITION", name, "ALIAS", &leaderboard.names[0]]
            };
            let reply = client.call(&args);
            assert!(reply.is_ok(), "{args:?}: {reply}\n{}", cluster.logs());
        }
        leaderboard
    }

    /// The master that serves the name with this number.
    fn master(&self, cluster: &ClusterUnderTest, at: usize) -> usize {
        cluster.master_of_slot(cluster.running()[0], slot_of(&self.names[at]))
    }

    /// For each name, a connection to its master.
    fn clients(&self, cluster: &ClusterUnderTest) -> Vec<Client> {
        (0..self.names.len()).map(|at| cluster.client(self.master(cluster, at))).collect()
    }

    /// Runs a command with one of the names, which `z` stands for.
    fn run(&self, clients: &mut [Client], at: usize, command: &str) -> Reply {
        let name = &self.names[at];
        let args: Vec<&str> =
            command.split(' ').map(|word| if word == "z" { name.as_str() } else { word }).collect();
        clients[at].call(&args)
    }
}

fn random_command(rng: &mut Rng) -> String {
    let member = |rng: &mut Rng| format!("m{}", rng.u16(..400));
    let rank = |rng: &mut Rng| rng.i32(-420..420);
    let score = |rng: &mut Rng| rng.i32(0..50);
    let r = rng;
    match r.u8(..14) {
        0..3 => {
            let pairs: Vec<String> = (0..20).map(|_| format!("{} {}", score(r), member(r))).collect();
            format!("ZADD z CH {}", pairs.join(" "))
        }
        3 => format!("ZINCRBY z {} {}", score(r), member(r)),
        4 => format!("ZREM z {} {}", member(r), member(r)),
        5 => format!("ZMSCORE z {} {} {}", member(r), member(r), member(r)),
        6 => format!("ZCOUNT z {} ({}", score(r), score(r)),
        7 => format!("ZRANK z {}", member(r)),
        8 => format!("ZREVRANK z {} WITHSCORE", member(r)),
        9 => format!("ZRANGE z {} {} WITHSCORES", rank(r), rank(r)),
        10 => format!("ZRANGE z {} {} BYSCORE REV LIMIT {} 7", 50, score(r), score(r)),
        11 => format!("ZPOPMAX z {}", r.u8(..4)),
        12 => format!("ZREMRANGEBYRANK z {} {}", r.i32(0..400), r.i32(-400..-300)),
        _ => "ZCARD z".to_owned(),
    }
}

/// Moves slots, and waits until they are there.
fn move_slots(cluster: &ClusterUnderTest, from: usize, to: usize, (first, last): (u16, u16)) {
    let (range, id) = ([first.to_string(), last.to_string()], cluster.id(to));
    let args = ["CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", &range[0], &range[1], "NODE", &id];
    assert!(cluster.ask(from, &args).is_ok());
    cluster.wait_until("the slots to move", TIMEOUT, || {
        let all = cluster.running().into_iter();
        let behind = all.filter(|node| cluster.master_of_slot(*node, last) != to).count();
        (behind > 0).then(|| format!("{behind} nodes do not know it"))
    });
}

#[test]
fn replies_are_those_of_an_ordinary_sorted_set_through_migrations_and_restarts() {
    let mut cluster = CLUSTERS.lend();
    let leaderboard = Leaderboard::create(&cluster, "board");
    let plain = "plain";
    let mut rng = Rng::with_seed(5);
    let mut compare = |cluster: &ClusterUnderTest, count: usize| {
        let mut clients = leaderboard.clients(cluster);
        let home = cluster.master_of_slot(cluster.running()[0], slot_of(plain));
        let mut ordinary = cluster.client(home);
        for _ in 0..count {
            let command = random_command(&mut rng);
            let at = rng.usize(..clients.len());
            let args: Vec<&str> =
                command.split(' ').map(|word| if word == "z" { plain } else { word }).collect();
            let expected = ordinary.call(&args);
            assert_eq!(
                leaderboard.run(&mut clients, at, &command),
                expected,
                "{command}\n{}",
                cluster.logs()
            );
        }
    };
    compare(&cluster, 1000);
    // Some parts move to another master and back, and perhaps names.
    let from = cluster.master_of_slot(cluster.running()[0], 16_000);
    let masters = cluster.shards(from).into_iter().map(|(master, _)| master);
    let to = masters.into_iter().find(|master| *master != from).expect("there are three masters");
    move_slots(&cluster, from, to, (14_000, 16_383));
    compare(&cluster, 200);
    move_slots(&cluster, to, from, (14_000, 16_383));
    compare(&cluster, 200);
    cluster.wait_replicas_caught_up();
    cluster.kill9_all();
    cluster.restart_all();
    cluster.wait_until_whole();
    compare(&cluster, 200);
    cluster.assert_equal_digests();
}

#[test]
fn unsupported_commands_are_refused_and_a_deleted_set_does_not_come_back() {
    let cluster = CLUSTERS.lend();
    let leaderboard = Leaderboard::create(&cluster, "refused");
    let (mut clients, name) = (leaderboard.clients(&cluster), &leaderboard.names[0]);
    let sum = |clients: &mut [Client]| leaderboard.run(clients, 1, "ZCARD z");
    assert_eq!(leaderboard.run(&mut clients, 0, "ZADD z 1 a 2 b 3 c"), Reply::Integer(3));
    let client = &mut clients[0];
    let is_refused =
        |reply: &Reply| matches!(reply, Reply::Error(text) if text.contains("partitioned sorted set"));
    assert!(is_refused(&client.call(&["WATCH", name])));
    assert!(is_refused(&client.call(&["EVAL", "return redis.call('ZCARD', KEYS[1])", "1", name])));
    assert!(client.call(&["MULTI"]).is_ok());
    client.call(&["ZADD", name, "1", "d"]);
    client.call(&["EXISTS", name]);
    let replies = client.call(&["EXEC"]).array();
    assert!(is_refused(&replies[0]) && replies[1] == Reply::Integer(1), "{replies:?}");
    assert!(is_refused(&client.call(&["BZPOPMIN", name, "1"])));
    assert!(client.call(&["HF.PART", "ENDED", name]).is_error_code("ERR"));
    assert!(client.call(&["HF.ZPARTITION", name]).is_error_code("BUSYKEY"));
    assert_eq!(sum(&mut clients), Reply::Integer(3));

    assert_eq!(leaderboard.run(&mut clients, 0, "DEL z"), Reply::Integer(1));
    cluster.wait_until("the parts to be deleted", TIMEOUT, || match sum(&mut clients) {
        Reply::Error(text) if text.contains("was deleted") => None,
        other => Some(other.to_string()),
    });
    // A late writer with the old directory cannot bring a part back.
    assert!(leaderboard.run(&mut clients, 1, "ZADD z 1 a").is_error_code("ERR"));
    assert!(leaderboard.run(&mut clients, 0, "HF.ZPARTITION z").is_ok());
    assert_eq!(leaderboard.run(&mut clients, 0, "ZCARD z"), Reply::Integer(0));
    assert!(sum(&mut clients).is_error_code("ERR"), "the alias is one of the old set");
}

#[test]
fn clients_that_pop_at_the_same_time_get_each_member_once() {
    const MEMBERS: usize = 400;
    let cluster = CLUSTERS.lend();
    let leaderboard = Leaderboard::create(&cluster, "popped");
    let mut clients = leaderboard.clients(&cluster);
    let pairs: Vec<String> = (0..MEMBERS).map(|number| format!("{number} m{number}")).collect();
    assert_eq!(
        leaderboard.run(&mut clients, 0, &format!("ZADD z {}", pairs.join(" "))).integer(),
        MEMBERS as i64
    );
    let (port, name) = (cluster.nodes[leaderboard.master(&cluster, 0)].port, &leaderboard.names[0]);
    let pop = || {
        let mut client = Client::connect(port).expect("a master");
        let pop = || client.call(&["ZPOPMIN", name]).array().first().map(Reply::text);
        std::iter::from_fn(pop).collect::<Vec<_>>()
    };
    let mut popped: Vec<String> = std::thread::scope(|scope| {
        let clients: Vec<_> = (0..100).map(|_| scope.spawn(pop)).collect();
        clients.into_iter().flat_map(|client| client.join().expect("each reply has members")).collect()
    });
    popped.sort_unstable();
    popped.dedup();
    assert_eq!(popped.len(), MEMBERS, "{}", cluster.logs());
}

#[test]
fn a_client_that_has_closed_its_side_gets_all_replies() {
    let cluster = CLUSTERS.lend();
    let leaderboard = Leaderboard::create(&cluster, "closed");
    let port = cluster.nodes[leaderboard.master(&cluster, 0)].port;
    let mut stream = TcpStream::connect((Ipv4Addr::LOCALHOST, port)).expect("a master");
    let name = &leaderboard.names[0];
    let commands: String = (0..100).map(|number| format!("ZADD {name} {number} m{number}\r\n")).collect();
    stream.write_all(commands.as_bytes()).expect("the node reads");
    stream.shutdown(Shutdown::Write).expect("a connection");
    let mut replies = String::new();
    stream.read_to_string(&mut replies).expect("the node answers");
    assert_eq!(replies, ":1\r\n".repeat(100), "{}", cluster.logs());
}

#[test]
fn the_example_program_in_the_document_works() {
    let page = holdfast_harness::book::pages(&["applications/leaderboards"]);
    let program = page.split_once("```python\n").and_then(|(_, after)| after.split_once("```"));
    let python = python(env!("CARGO_TARGET_TMPDIR")).unwrap_or_else(cannot_run);
    let cluster = CLUSTERS.lend();
    let output = Command::new(python)
        .args(["-c", program.expect("a program").0])
        .env("PORT", cluster.nodes[0].port.to_string())
        .output()
        .expect("it starts");
    let errors = String::from_utf8_lossy(&output.stderr);
    let expected = "[('player:857', 999.0), ('player:714', 998.0), ('player:571', 997.0)]\n";
    assert_eq!(String::from_utf8_lossy(&output.stdout), expected, "{errors}\n{}", cluster.logs());
}

#[test]
fn a_master_that_is_killed_takes_no_acknowledged_member_with_it() {
    const WRITERS: usize = 6;
    let mut cluster = CLUSTERS.lend();
    let leaderboard = Leaderboard::create(&cluster, "killed");
    let victim = leaderboard.master(&cluster, 2);
    let heir = cluster.replica_of(victim, victim);
    cluster.wait_replicas_caught_up();
    let (stop, rounds, began) = (AtomicBool::new(false), AtomicU64::new(0), Instant::now());
    let ports = [0, 1].map(|at| cluster.nodes[leaderboard.master(&cluster, at)].port);
    let write = |writer: usize| {
        let (port, name) = (ports[writer % 2], &leaderboard.names[writer % 2]);
        let mut client = Client::connect(port).expect("a master that stays");
        let (mut added, mut counted, mut unknown, mut longest) =
            (Vec::new(), [0; 50], [0; 50], Duration::ZERO);
        for number in 0.. {
            if stop.load(Ordering::Relaxed) {
                break;
            }
            let (member, sent) = (format!("{writer}:{number}"), Instant::now());
            match client.call(&["ZADD", name, &number.to_string(), &member]) {
                Reply::Integer(1) => added.push((member, number)),
                Reply::Error(text) => assert!(text.contains("outcome is unknown"), "{text}"),
                other => panic!("{other}"),
            }
            longest = longest.max(sent.elapsed());
            rounds.fetch_add(1, Ordering::Relaxed);
            let counter = number as usize % 50;
            match client.call(&["ZINCRBY", name, "1", &format!("counter {writer} {counter}")]) {
                Reply::Bulk(_) => counted[counter] += 1,
                Reply::Error(text) if text.contains("outcome is unknown") => unknown[counter] += 1,
                other => panic!("{other}"),
            }
        }
        (added, counted, unknown, longest)
    };
    let written: Vec<_> = std::thread::scope(|scope| {
        let write = &write;
        let writers: Vec<_> = (0..WRITERS).map(|writer| scope.spawn(move || write(writer))).collect();
        wait_for_more(&rounds, 500);
        cluster.kill9(victim);
        cluster.wait_until_promoted(heir);
        wait_for_more(&rounds, 500);
        stop.store(true, Ordering::Relaxed);
        writers.into_iter().map(|writer| writer.join().expect("a writer does not panic")).collect()
    });
    println!("written for {:?}", began.elapsed());
    let (mut client, name) = (cluster.client(leaderboard.master(&cluster, 0)), &leaderboard.names[0]);
    let (mut total, mut lost) = (0, Vec::new());
    for (writer, (added, counted, unknown, longest)) in written.into_iter().enumerate() {
        println!("{} added, longest wait {longest:?}, {} unknown", added.len(), unknown.iter().sum::<i64>());
        total += added.len();
        for members in added.chunks(200) {
            let names = members.iter().map(|(member, _)| member.as_str());
            let args: Vec<&str> = ["ZMSCORE", name].into_iter().chain(names).collect();
            let scores = client.call(&args).array();
            let is_there = |((_, number), score): &(&(String, i32), Reply)| {
                *score == Reply::Bulk(number.to_string().into())
            };
            lost.extend(
                members.iter().zip(scores).filter(|pair| !is_there(pair)).map(|(member, _)| member.0.clone()),
            );
        }
        for (counter, (counted, unknown)) in counted.into_iter().zip(unknown).enumerate() {
            let score = client.call(&["ZSCORE", name, &format!("counter {writer} {counter}")]);
            let score: i64 = if score == Reply::Null { 0 } else { score.text().parse().expect("an integer") };
            assert!(
                (counted..=counted + unknown).contains(&score),
                "{counted} to {unknown} more, not {score}"
            );
        }
    }
    assert!(total > 500 && lost.is_empty(), "{total} added, lost: {lost:?}\n{}", cluster.logs());
    assert!(client.call(&["ZCARD", name]).integer() >= total as i64);
    cluster.restart(victim);
    cluster.wait_until_whole();
}

#[test]
fn a_part_that_does_not_answer_gives_an_error_and_no_partial_result() {
    const MEMBERS: usize = 24;
    let cluster = CLUSTERS.lend_with_medium_timers();
    let leaderboard = Leaderboard::create(&cluster, "silent");
    let mut clients = leaderboard.clients(&cluster);
    let pairs: Vec<String> = (0..MEMBERS).map(|number| format!("{number} m{number}")).collect();
    assert_eq!(
        leaderboard.run(&mut clients, 0, &format!("ZADD z {}", pairs.join(" "))).integer(),
        MEMBERS as i64
    );
    let (coordinator, silent) = (leaderboard.master(&cluster, 0), leaderboard.master(&cluster, 2));
    let port = cluster.nodes[coordinator].port;
    let replica = cluster.replica_of(silent, silent);
    let name = &leaderboard.names[0];
    let commands: Vec<String> = (0..MEMBERS)
        .map(|number| format!("ZSCORE {name} m{number}"))
        .chain([format!("ZCARD {name}"), format!("ZRANGE {name} 0 2"), format!("ZPOPMIN {name}")])
        .collect();
    cluster.pause(silent);
    cluster.pause(replica);
    let ask = |command: &String| {
        let args: Vec<&str> = command.split(' ').collect();
        Client::connect(port).expect("a master that is not paused").call(&args)
    };
    let replies: Vec<Reply> = std::thread::scope(|scope| {
        let ask = &ask;
        let asked: Vec<_> = commands.iter().map(|command| scope.spawn(move || ask(command))).collect();
        asked.into_iter().map(|reply| reply.join().expect("the node answers")).collect()
    });
    cluster.resume(silent);
    cluster.resume(replica);
    let errors = replies.iter().filter(|reply| reply.is_error_code("CLUSTERDOWN")).count();
    for (number, (reply, command)) in replies.iter().zip(&commands).enumerate() {
        let is_right = *reply == Reply::Bulk(number.to_string().into()) && number < MEMBERS;
        assert!(is_right || reply.is_error_code("CLUSTERDOWN"), "{command}: {reply}");
    }
    assert!((4..MEMBERS).contains(&errors), "{errors} errors: {replies:?}");
    cluster.wait_until_whole();
    let mut clients = leaderboard.clients(&cluster);
    assert_eq!(leaderboard.run(&mut clients, 1, "ZCARD z"), Reply::Integer(MEMBERS as i64));
}
