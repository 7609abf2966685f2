//! Popped elements that do not reach their client: undone pops, and `at-least-once-keys`.

use std::net::Shutdown;

use holdfast_harness::client::Client;
use holdfast_harness::cluster_view::info_number;
use holdfast_harness::process::Node;
use holdfast_harness::replica_set::ReplicaSet;
use holdfast_test_support::wait::{TIMEOUT, wait_for};

use super::SUITE;
use super::one_redis::{assert_closed, dialogue, say, send, wait_for_blocked};

/// Only a request or a close confirms a receipt.
const GUARDED: [&str; 4] = ["--at-least-once-keys", "jobs*", "--at-least-once-confirm-time", "0"];

pub(super) fn await_reply(client: &mut Client, command: &str, expected: &str) {
    wait_for(command, TIMEOUT, || Some(say(client, command)).filter(|reply| reply != expected));
}

/// Runs commands on a new connection to the master, without waiting for their replies. Returns its id.
fn run_unanswered(set: &ReplicaSet, commands: &[&str]) -> (String, Client) {
    let (mut client, mut observer) = (set.client(0), set.client(0));
    let id = say(&mut client, "CLIENT ID");
    commands.iter().chain(&["CLIENT SETNAME done"]).for_each(|command| send(&mut client, command));
    wait_for("the commands to run", TIMEOUT, || {
        Some(say(&mut observer, &format!("CLIENT LIST ID {id}"))).filter(|it| !it.contains("name=done"))
    });
    (id, client)
}

#[test]
fn a_pop_whose_reply_is_not_sent_is_undone_unless_its_key_or_its_client_has_gone_on() {
    let members = ReplicaSet::formed(SUITE, "undo", &[]);
    let mut other = members.client(0);
    let (list, set) = ("LRANGE k 0 -1", "ZRANGE z 0 -1 WITHSCORES");
    for (pops, meanwhile, read, expected) in [
        (&["LPOP k", "RPOP k", "LMPOP 1 k LEFT COUNT 9"][..], &[][..], list, "a b c"),
        (&["BRPOP none k 0", "BLMPOP 0 1 k RIGHT COUNT 9"], &[], "PEXPIRETIME k", "99999999999999"),
        (&["RPOP k 3"], &["LPUSH k new"], list, "new a b c"),
        (&["ZPOPMIN z", "BZPOPMAX z 0"], &[], set, "a 1 b 2.5"),
        (&["ZMPOP 1 z MIN COUNT 2"], &["ZADD z 7 a"], set, "b 2.5 a 7"),
        (&["ZPOPMIN z 2"], &["ZADD z 7 a", "ZREM z a"], set, "b 2.5"),
        (&["LPOP k 3"], &["DEL k"], list, ""),
        (&["LPOP k"], &["DEL k", "RPUSH k new"], list, "new"),
        (&["LPOP k"], &["RENAME k other"], list, ""),
        (&["LPOP k 3"], &["EXPIRE k 0"], list, ""),
        (&["LPOP k"], &["MOVE k 2"], list, ""),
        (&["LPOP k 3"], &["RPUSH t x", "RENAME t k"], list, "x"),
        (&["LPOP k 3"], &["RPUSH t x", "RENAMENX t k"], list, "a b c x"),
        (&["LPOP k 3"], &["RPUSH {k}t x", "RENAMENX {k}t k"], list, "a b c x"),
        (&["LPOP k 3"], &["RPUSH t x", "COPY t k", "DEL t"], list, "a b c x"),
        (&["LPOP k 3"], &["SELECT 5", "RPUSH k x", "MOVE k 0"], list, "a b c x"),
        (&["LPOP k 3"], &["FLUSHALL"], list, ""),
        (&["LPOP k 3"], &["SELECT 4", "FLUSHDB"], list, "a b c"),
        (&["LPOP k 3"], &["SET k text", "DEL k"], list, ""),
        (&["LPOP k 3"], &["SADD k member"], "TYPE k", "set"),
        (&["LPOP k 3"], &["SWAPDB 0 1", "SWAPDB 0 1"], list, ""),
        (&["LPOP k", "SET written 1"], &[], list, "b c"),
        (&["MULTI", "LPOP k", "EXEC"], &[], list, "b c"),
        (&["CLIENT REPLY SKIP", "LPOP k"], &[], list, "b c"),
        (&["LPOP k 3"], &["FLUSHDB"], list, ""),
    ] {
        other.run_all(&["DEL k z last", "RPUSH k a b c", "PEXPIREAT k 99999999999999", "ZADD z 1 a 2.5 b"]);
        println!("{pops:?}, then {meanwhile:?}");
        members.pause(1);
        let first = run_unanswered(&members, pops);
        let _meanwhile = run_unanswered(&members, meanwhile);
        // A second client's pop shows when the node has dealt with the first one's.
        let _push = run_unanswered(&members, &["RPUSH last x"]);
        let last = run_unanswered(&members, &["LPOP last"]);
        for (id, mut client) in [first, last] {
            dialogue(&mut other, &[(&format!("CLIENT KILL ID {id}"), "1")]);
            // Until its worker has closed the connection, an acknowledgement may still release the reply.
            while client.read().is_ok() {}
        }
        members.resume(1);
        await_reply(&mut other, "LLEN last", "1");
        assert_eq!(say(&mut other, read), expected);
    }
}

#[test]
fn timed_a_silent_replica_and_a_client_that_gives_up_cost_no_job() {
    let set = ReplicaSet::formed(SUITE.with_medium_timers(), "silent-replica", &[]);
    let mut workers = [1, 1, 0].map(|member| set.service_client(member));
    workers.iter_mut().for_each(|worker| send(worker, "BRPOP jobs 0"));
    wait_for_blocked(&set, 0, 3);
    let mut producer = set.service_client(0);
    set.pause(1);
    send(&mut producer, "LPUSH jobs a b c");
    wait_for_blocked(&set, 0, 0);
    let [_first, _second, impatient] = workers;
    impatient.disconnect();
    assert_eq!(producer.read().unwrap().flat(), "3");
    await_reply(&mut producer, "LLEN jobs", "3");
    assert_eq!(info_number(set.nodes[0].address(), "elements_undone").unwrap(), 3);
    set.resume(1);
}

#[test]
fn the_shipped_patterns_protect_the_lists_of_each_library_and_priority() {
    let node = Node::temporary(SUITE.binary, &GUARDED);
    let mut other = node.client();
    for file in [
        include_str!("../../../configs/holdfast.conf"),
        include_str!("../../../configs/replica-set/holdfast.conf"),
        include_str!("../../../configs/container/holdfast.conf"),
        include_str!("../../../configs/helm/holdfast/values.yaml"),
        include_str!("../../../docs/applications/job-queues.md"),
    ] {
        let patterns = file[file.find("queue:* ").unwrap()..].split(['"', '\n']).next().unwrap();
        assert!(other.call(&["CONFIG", "SET", "at-least-once-keys", patterns]).is_ok());
        let of_celery = ["celery", "celery:3", "celery\x06\x163", "celery\x06\x166", "celery\x06\x169"];
        let of_others = ["queue:default", "rq:queue:default", "resque:queue:mail", "huey.redis.main"];
        for list in of_celery.into_iter().chain(of_others) {
            other.call(&["LPUSH", list, "job"]);
            let mut worker = node.client();
            let id = worker.say("CLIENT ID");
            assert_eq!(worker.call(&["RPOP", list]).flat(), "job");
            assert_eq!(other.call(&["HF.INFLIGHT", list]).flat(), "job", "{list:?} with {patterns}");
            other.call(&["CLIENT", "KILL", "ID", &id]);
            await_reply(&mut other, &format!("LLEN {list}"), "1");
            other.call(&["DEL", list]);
        }
    }
}

#[test]
fn an_element_is_in_flight_until_a_request_a_close_or_the_time_confirms_it() {
    let mut node = Node::temporary(SUITE.binary, &GUARDED);
    let mut other = node.client();
    let pop = |node: &Node, other: &mut Client, command: &str, expected: &str| {
        let mut worker = node.client();
        let id = say(&mut worker, "CLIENT ID");
        assert!(say(&mut worker, command).ends_with(expected));
        assert_eq!(say(other, "HF.INFLIGHT jobs"), expected);
        (format!("CLIENT KILL ID {id}"), worker)
    };
    other.say("RPUSH jobs a b c d e f g");
    let (kill, _worker) = pop(&node, &mut other, "RPOP jobs 2", "g f");
    assert_eq!((other.info::<u64>("elements_in_flight"), say(&mut other, "DBSIZE")), (2, "1".into()));
    other.say(&kill);
    await_reply(&mut other, "LRANGE jobs 0 -1", "a b c d e f g");
    assert_eq!(other.info::<u64>("elements_redelivered"), 2);

    pop(&node, &mut other, "BLPOP jobs 0", "a").1.say("PING");
    await_reply(&mut other, "HF.INFLIGHT jobs", "");
    drop(pop(&node, &mut other, "LPOP jobs", "b"));
    await_reply(&mut other, "HF.INFLIGHT jobs", "");
    let mut piped = std::net::TcpStream::connect(node.address()).unwrap();
    std::io::Write::write_all(&mut piped, b"LPOP jobs\r\n")
        .and_then(|()| piped.shutdown(Shutdown::Write))
        .unwrap();
    assert_eq!(std::io::read_to_string(piped).unwrap(), "$1\r\nc\r\n");
    await_reply(&mut other, "HF.INFLIGHT jobs", "");
    let _worker = pop(&node, &mut other, "LPOP jobs", "d");
    other.say("CONFIG SET at-least-once-confirm-time 1");
    await_reply(&mut other, "HF.INFLIGHT jobs", "");
    other.say("CONFIG SET at-least-once-confirm-time 0");

    let _worker = pop(&node, &mut other, "LPOP jobs 9", "e f g");
    node.kill();
    node.start();
    let mut other = node.client();
    assert_eq!(say(&mut other, "LRANGE jobs 0 -1"), "e f g");
    other.say("PEXPIREAT jobs 99999999999999");
    let (kill, _worker) = pop(&node, &mut other, "LPOP jobs", "e");
    other.run_all(&["PERSIST jobs", "LMOVE jobs done LEFT LEFT", "LMOVE jobs done LEFT LEFT", &kill]);
    await_reply(&mut other, "PTTL jobs", "-1");
    for deletion in
        ["DEL jobs", "LTRIM jobs 1 0", "FLUSHDB", "FLUSHALL", "SWAPDB 0 1", "EXPIRE jobs 0", "SET jobs text"]
    {
        other.run_all(&["DEL jobs", "RPUSH jobs a"]);
        let _worker = pop(&node, &mut other, "LPOP jobs", "a");
        other.say(deletion);
        assert_eq!(other.info::<u64>("elements_in_flight"), 0, "{deletion}");
    }
}

/// A worker that has sent this line. It closes with a reset.
fn resetting(set: &ReplicaSet, member: usize, line: &str) -> std::net::TcpStream {
    let mut worker = std::net::TcpStream::connect(set.service_address(member)).unwrap();
    rustix::net::sockopt::set_socket_linger(&worker, Some(std::time::Duration::ZERO)).unwrap();
    worker.set_read_timeout(Some(TIMEOUT)).unwrap();
    std::io::Write::write_all(&mut worker, format!("{line}\r\n").as_bytes()).unwrap();
    worker
}

#[test]
fn the_third_reset_confirms_a_job_but_no_new_one_and_not_for_workers_that_died_together() {
    let set = ReplicaSet::formed(SUITE, "resets", &GUARDED);
    let mut other = set.service_client(0);
    // A line with `!` is a worker's.
    for (lines, left) in [
        ("RPUSH jobs a a b,!LPOP jobs,!LPOP jobs,!LPOP jobs,!LPOP jobs,!LPOP jobs", "a b"),
        ("LPUSH jobs a,!RPOP jobs 9,LPUSH jobs b,!RPOP jobs 9,LPUSH jobs c,!RPOP jobs 9", "c b"),
        ("RPUSH jobs a,!LPOP jobs,!LPOP jobs,DEL jobs,RPUSH jobs a,!LPOP jobs", "a"),
        (
            "RPUSH jobs a b a,!LPOP jobs 9,LPUSH jobs c,!LPOP jobs 9,LINSERT jobs AFTER b d,!LPOP jobs 9",
            "c d",
        ),
        (
            "RPUSH jobs a a,!LPOP jobs,!LPOP jobs,CONFIG SET at-least-once-keys x,LPOP jobs,CONFIG SET at-least-once-keys jobs,!LPOP jobs",
            "a",
        ),
        ("RPUSH jobs a a,!LPOP jobs,!LPOP jobs,LREM jobs 1 a,!LPOP jobs", "a"),
        ("RPUSH jobs a b a,!LPOP jobs,!LPOP jobs,LPOP jobs 2,!LPOP jobs", "a"),
    ] {
        for (number, line) in lines.split(',').enumerate() {
            match line.strip_prefix('!') {
                Some(pop) => _ = resetting(&set, number % 2, pop).peek(&mut [0]).unwrap(),
                None => _ = other.say(line),
            }
            await_reply(&mut other, "HF.INFLIGHT jobs", "");
        }
        dialogue(&mut other, &[("LRANGE jobs 0 -1", left), ("DEL jobs", "1")]);
    }
    let workers =
        [1, 2, 3, 4].map(|count| (resetting(&set, 0, "BLPOP jobs 0"), wait_for_blocked(&set, 0, count)).0);
    other.say("RPUSH jobs a");
    workers.into_iter().for_each(|worker| _ = worker.peek(&mut [0]).unwrap());
    await_reply(&mut other, "LLEN jobs", "1");
    assert_eq!(other.info::<u64>("elements_confirmed_by_resets"), 5);
}

#[test]
fn status_gives_the_line_for_a_queue_that_no_pattern_covers_and_stays_ok() {
    let set = ReplicaSet::formed(SUITE, "advice", &GUARDED);
    let mut workers = [0, 1, 2].map(|member| set.service_client(member));
    for (worker, line) in
        workers.iter_mut().zip(["BRPOP own celery 0", "BLPOP queue:mail 0", "BZPOPMIN rq:queue:a 0"])
    {
        send(worker, line);
    }
    wait_for_blocked(&set, 0, 3);
    let patterns = "jobs* celery celery:[0-9] celery??[0-9] queue:*";
    let await_status = |text: &str, is_shown| {
        wait_for(text, TIMEOUT, || {
            match crate::tool::tool(&format!("status --node {}", set.addresses()[1])) {
                Ok(screen) if screen.contains(text) == is_shown => None,
                Ok(screen) | Err(screen) => Some(screen),
            }
        });
    };
    await_status(&format!(" at-least-once-keys {patterns}\n"), true);
    assert!(set.ask(0, &["CONFIG", "SET", "at-least-once-keys", patterns]).is_ok());
    await_status("celery", false);
}

#[test]
fn a_client_that_only_reads_has_at_most_1024_pops_in_flight() {
    let node = Node::temporary(SUITE.binary, &GUARDED);
    let mut other = node.client();
    other.say(&format!("RPUSH jobs{}", " job".repeat(1100)));
    // One segment, so that no later request confirms a pop.
    let mut worker = std::net::TcpStream::connect(node.address()).unwrap();
    std::io::Write::write_all(&mut worker, "LPOP jobs\r\n".repeat(1100).as_bytes()).unwrap();
    std::io::Read::read_exact(&mut worker, &mut [0; 1100 * "$3\r\njob\r\n".len()]).unwrap();
    wait_for("the oldest pops to be confirmed", TIMEOUT, || {
        Some(other.info::<u64>("elements_in_flight"))
            .filter(|count| *count != 1024)
            .map(|count| count.to_string())
    });
}

/// The worker stands for Celery, which waits for the silent member on another connection.
#[test]
fn timed_while_a_member_is_silent_neither_time_nor_a_close_confirms_a_job() {
    let options = ["--at-least-once-keys", "jobs", "--slow-replica-wait", "50"];
    let set = ReplicaSet::formed(SUITE.with_medium_timers(), "silent-member", &options);
    let (mut other, mut workers) = (set.service_client(0), [0, 1].map(|member| set.service_client(member)));
    other.say("RPUSH jobs a b");
    for worker in &mut workers {
        worker.say("LPOP jobs");
    }
    set.pause(2);
    // The length of the fault: longer than the confirm time, and shorter than the timeout of a link.
    std::thread::sleep(std::time::Duration::from_millis(2500));
    assert_eq!(say(&mut other, "HF.INFLIGHT jobs"), "a b");
    drop(workers);
    await_reply(&mut other, "LLEN jobs", "2");
    // A member that stays away does not suspend the confirm time for ever.
    let mut worker = set.service_client(1);
    worker.say("LPOP jobs");
    await_reply(&mut other, "HF.INFLIGHT jobs", "");
    assert_eq!(say(&mut other, "LLEN jobs"), "1");
    set.resume(2);
}

#[test]
fn timed_elements_in_flight_stay_so_through_a_handover_and_return_when_a_member_dies() {
    let mut set = ReplicaSet::formed(SUITE.with_medium_timers(), "in-flight", &GUARDED);
    let mut workers = [0, 1, 2].map(|member| set.service_client(member));
    let mut other = set.service_client(1);
    other.say("RPUSH jobs a b c");
    workers.iter_mut().for_each(|worker| drop(worker.say("LPOP jobs")));
    set.hand_over_to(1);
    set.wait_until_settled();
    dialogue(&mut workers[0], &[("PING", "PONG")]);
    await_reply(&mut other, "HF.INFLIGHT jobs", "b c");
    set.stop(0);
    set.restart(0);
    set.wait_until_settled();
    assert_eq!(say(&mut other, "HF.INFLIGHT jobs"), "b c", "their issuer has gone, but their holders run");
    let mut closing = set.service_client(1);
    other.say("RPUSH jobs2 d");
    closing.say("LPOP jobs2");
    let mut forwarded = set.service_client(2);
    let id = say(&mut forwarded, "CLIENT ID");
    set.kill9(2);
    await_reply(&mut other, &format!("CLIENT LIST ID {id}"), "");
    // Just after a member's failure a close confirms nothing.
    drop(closing);
    await_reply(&mut other, "LRANGE jobs 0 -1", "c");
    await_reply(&mut other, "LRANGE jobs2 0 -1", "d");
    set.restart(2);
    set.wait_until_settled();
    set.kill9(1);
    assert_closed(&mut workers[1]);
    await_reply(&mut set.service_client(set.master()), "LRANGE jobs 0 -1", "b c");
}
