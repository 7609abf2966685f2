//! A planned failover is invisible: connections move to the new master with all their state.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use holdfast_harness::client::{Client, Reply};
use holdfast_harness::cluster_view::info_number;
use holdfast_harness::replica_set::ReplicaSet;
use holdfast_test_support::wait::{TIMEOUT, wait_until};

use super::SUITE;
use super::one_redis::{assert_closed, dialogue, say, send, wait_for_blocked};

/// The clients of one member, each in another state.
struct Clients {
    id: String,
    in_transaction: Client,
    watching: Client,
    subscriber: Client,
    blocked: Client,
    reading_stream: Client,
    waiting: (String, Client),
    stranger: Client,
    overtaken: Client,
    cache: Client,
    target: Client,
    broadcast: Client,
    monitor: Client,
}

impl Clients {
    fn of(set: &ReplicaSet, member: usize) -> Self {
        let after = |commands: &[&str]| {
            let mut client = set.service_client(member);
            for command in ["AUTH app secret"].iter().chain(commands) {
                let reply = say(&mut client, command);
                assert!(!reply.starts_with("ERR") && !reply.starts_with("NO"), "{command}: {reply}");
            }
            client
        };
        let waiting_in = |command: &str| {
            let mut client = after(&[]);
            send(&mut client, command);
            client
        };
        let mut in_transaction = after(&["HELLO 3", "SELECT 5", "CLIENT SETNAME mine"]);
        let id = say(&mut in_transaction, "CLIENT ID");
        dialogue(&mut in_transaction, &[("MULTI", "OK"), (&format!("INCR n{member}"), "QUEUED")]);
        // Half of a request.
        in_transaction.send_raw(b"*2\r\n$4\r\nECHO\r\n$4\r\nha").unwrap();
        let mut waiting = after(&[]);
        let waiting_id = say(&mut waiting, "CLIENT ID");
        send(&mut waiting, "WAIT 3 0");
        let mut target = after(&["HELLO 3"]);
        let redirect = format!("CLIENT TRACKING ON REDIRECT {}", say(&mut target, "CLIENT ID"));
        Self {
            id,
            in_transaction,
            watching: after(&["WATCH untouched"]),
            subscriber: after(&["SUBSCRIBE news", "PSUBSCRIBE n*"]),
            blocked: waiting_in("BLMOVE jobs taken LEFT RIGHT 0"),
            reading_stream: waiting_in("XREAD BLOCK 0 STREAMS events $"),
            waiting: (waiting_id, waiting),
            stranger: set.service_client(member),
            overtaken: after(&["WATCH overtaken"]),
            cache: after(&[&redirect, "EXISTS cached"]),
            target,
            broadcast: after(&["HELLO 3", "CLIENT TRACKING ON BCAST PREFIX over"]),
            monitor: after(&["MONITOR"]),
        }
    }

    fn check(mut self, script: &str) {
        self.in_transaction.send_raw(b"lf\r\n").unwrap();
        assert_eq!(self.in_transaction.read().unwrap().flat(), "QUEUED");
        dialogue(&mut self.in_transaction, &[("EXEC", "1 half"), (&format!("EVALSHA {script} 0"), "42")]);
        let line = say(&mut self.in_transaction, "CLIENT INFO");
        for field in [&format!("id={} ", self.id), "name=mine ", "db=5 ", "user=app ", "resp=3"] {
            assert!(line.contains(field), "{field} in {line}");
        }
        dialogue(&mut self.watching, &[("MULTI", "OK"), ("PING", "QUEUED"), ("EXEC", "PONG")]);
        dialogue(&mut self.overtaken, &[("MULTI", "OK"), ("PING", "QUEUED"), ("EXEC", "Null")]);
        assert_eq!(self.subscriber.read().unwrap().flat(), "message news after");
        assert_eq!(self.subscriber.read().unwrap().flat(), "pmessage n* news after");
        assert_eq!(self.blocked.read().unwrap().flat(), "job");
        assert_eq!(self.reading_stream.read().unwrap().flat(), "events 2-0 f v");
        while say(&mut self.watching, &format!("CLIENT UNBLOCK {}", self.waiting.0)) != "1" {
            assert!(!self.waiting.1.is_closed());
        }
        assert_eq!(self.waiting.1.read().unwrap(), Reply::Integer(2));
        dialogue(&mut self.stranger, &[("PING", "NOAUTH")]);
        assert_eq!(
            self.target.read().unwrap().flat(),
            "invalidate Null",
            "the keys that were read do not move"
        );
        assert!(say(&mut self.cache, "CLIENT TRACKINGINFO").starts_with("flags on redirect"));
        while self.broadcast.read().unwrap().flat() != "invalidate overtaken" {}
        while !self.monitor.read().unwrap().flat().contains(r#""SET" "overtaken""#) {}
    }
}

#[test]
fn sessions_move_with_all_that_they_have() {
    let set = ReplicaSet::formed(SUITE, "sessions", &[]);
    let mut admin = set.service_client(2);
    let script = say(&mut admin, "SCRIPT LOAD return~~42");
    dialogue(&mut admin, &[("ACL SETUSER app on >secret ~* &* +@all", "OK"), ("XADD events 1-0 f v", "1-0")]);
    let mut operators = [0, 1, 2].map(|member| set.client(member));
    // A connection that its node accepts only after the next line would need the password.
    operators.iter_mut().for_each(|operator| dialogue(operator, &[("PING", "PONG")]));
    dialogue(&mut admin, &[("ACL SETUSER default >root", "OK")]);
    let all = [0, 1, 2].map(|member| Clients::of(&set, member));
    set.wait_until("the clients to wait", TIMEOUT, || {
        let list = say(&mut admin, "CLIENT LIST");
        (list.matches("flags=b").count() < 9).then_some(list)
    });
    // These handovers turn direct sessions into forwarded ones and back, and move forwarded ones to another
    // link.
    for successor in [1, 2, 0] {
        set.wait_until("the handover", TIMEOUT, || {
            Some(say(&mut operators[successor], "CLUSTER FAILOVER")).filter(|reply| reply != "OK")
        });
        assert_eq!(say(&mut admin, "WAIT 2 0"), "2");
    }
    dialogue(
        &mut admin,
        &[("PUBLISH news after", "6"), ("RPUSH jobs job job job", "3"), ("XADD events 2-0 f v", "2-0")],
    );
    dialogue(&mut admin, &[("SET overtaken 1", "OK")]);
    all.into_iter().for_each(|clients| clients.check(&script));
    set.assert_no_errors_logged();
}

#[test]
fn busy_clients_get_no_error_miss_no_message_and_run_nothing_twice() {
    let set = ReplicaSet::formed(SUITE, "busy", &["--min-replicas-to-write", "1"]);
    let (is_over, mut subscribers) =
        (AtomicBool::new(false), [0, 1, 2].map(|member| set.service_client(member)));
    subscribers.iter_mut().for_each(|client| dialogue(client, &[("SUBSCRIBE c0 c1 c2", "subscribe")]));
    let write = |member: usize| {
        let (mut client, mut count) = (set.service_client(member), 0);
        while !is_over.load(Ordering::Relaxed) {
            for next in count + 1..=count + 4 {
                send(&mut client, &format!("INCR n{member}"));
                send(&mut client, &format!("PUBLISH c{member} {next}"));
            }
            for _ in 0..4 {
                count += 1;
                assert_eq!(
                    [(); 2].map(|()| client.read().unwrap()),
                    [Reply::Integer(count), Reply::Integer(3)]
                );
            }
            // The pace of the load.
            std::thread::sleep(Duration::from_millis(1));
        }
        send(&mut client, &format!("PUBLISH c{member} end"));
        client.read().unwrap();
    };
    let listen = |mut client: Client| {
        let (mut heard, mut ends) = ([0; 3], 0);
        while ends < 3 {
            let args: Vec<String> = client.read().unwrap().array().iter().map(Reply::flat).collect();
            let channel: usize = args[1][1..].parse().unwrap();
            match (&*args[0], &*args[2]) {
                ("subscribe", _) => {}
                (_, "end") => ends += 1,
                (_, number) => {
                    heard[channel] += 1;
                    assert_eq!(number, heard[channel].to_string());
                }
            }
        }
    };
    std::thread::scope(|scope| {
        let _writers = [0, 1, 2].map(|member| scope.spawn(move || write(member)));
        let _listeners = subscribers.map(|client| scope.spawn(move || listen(client)));
        for round in 1..=9 {
            set.hand_over_to(round % 3);
            set.wait_until_settled();
        }
        is_over.store(true, Ordering::Relaxed);
    });
    set.assert_no_errors_logged();
}

/// More bytes than the sockets and the forwarding link can buffer for a client that does not read.
const STALLING_BYTES: usize = 6 << 20;

/// Asks for a reply that keeps the session with its master until the client reads.
fn stall(set: &ReplicaSet, client: &mut Client) {
    send(client, &format!("EVAL return~~string.rep('x',{STALLING_BYTES}) 0"));
    set.wait_until("the reply to be under way", TIMEOUT, || {
        let list = set.ask(set.master(), &["CLIENT", "LIST"]).flat();
        (!list.contains("cmd=eval")).then_some(list)
    });
}

#[test]
fn a_client_that_sends_its_whole_pipeline_before_it_reads_moves() {
    let set = ReplicaSet::formed(SUITE, "pipeline", &[]);
    let mut client = set.service_client(2);
    stall(&set, &mut client);
    set.hand_over_to(1);
    let key = "k".repeat(60_000);
    (0..200).for_each(|_| client.send(&["EXISTS", &key]).expect("the member goes on reading"));
    assert_eq!(client.read().unwrap().text().len(), STALLING_BYTES);
    (0..200).for_each(|_| assert_eq!(client.read().unwrap(), Reply::Integer(0)));
}

#[test]
fn a_successor_takes_no_client_for_idle_and_expires_no_key_behind_a_subscribers_back() {
    let set = ReplicaSet::formed(SUITE, "successor", &["--notify-keyspace-events", "Ex"]);
    let (mut busy, mut slow) = (set.service_client(1), set.service_client(0));
    let id = say(&mut busy, "CLIENT ID");
    dialogue(&mut slow, &[("HELLO 3", ""), ("SUBSCRIBE __keyevent@0__:expired", "subscribe")]);
    stall(&set, &mut slow);
    // The connection grows older than the idle time that is allowed below.
    std::thread::sleep(Duration::from_secs(2));
    let began = Instant::now();
    dialogue(&mut busy, &[("DEBUG SET-ACTIVE-EXPIRE 0", "OK"), ("SET k v PX 1", "OK")]);
    set.hand_over_to(1);
    set.wait_until("the key to expire", TIMEOUT, || {
        let count = info_number(set.nodes[1].address(), "expired_keys").ok();
        (count != Some(1)).then(|| format!("{count:?}"))
    });
    // The subscriber either gets the event, or is disconnected and so knows that it may have missed one.
    let mut heard = || {
        slow.read()?;
        slow.try_call(&["PING"])
    };
    assert!(heard().map_or(true, |reply| reply.flat().starts_with("message")), "an event was missed");

    let mut line = String::new();
    set.wait_until("the session to arrive", TIMEOUT, || {
        line = set.ask(1, &["CLIENT", "LIST", "ID", &id]).flat();
        (!line.contains("flags=N")).then(|| line.clone())
    });
    let idle_s: u64 = line.split(' ').find_map(|field| field.strip_prefix("idle=")?.parse().ok()).unwrap();
    assert!(idle_s <= began.elapsed().as_secs() + 1, "`timeout` would count from the connect: {line}");
}

#[test]
fn a_message_that_waits_for_a_slow_replica_reaches_the_subscribers_of_the_successor() {
    let set = ReplicaSet::formed(SUITE, "held-message", &[]);
    for round in 0..6 {
        let (master, successor, slow) = (round % 3, (round + 1) % 3, (round + 2) % 3);
        let (mut subscriber, mut publisher) = (set.service_client(successor), set.service_client(master));
        dialogue(&mut subscriber, &[("SUBSCRIBE news", "subscribe")]);
        dialogue(&mut publisher, &[("PING", "PONG")]);
        let end = || info_number(set.nodes[master].address(), "master_repl_offset").expect("it answers");
        let before = end();
        set.pause(slow);
        publisher.send_raw(format!("SET key {round}\r\nPUBLISH news first\r\n").as_bytes()).unwrap();
        set.wait_until("the write to be in the log", TIMEOUT, || (end() == before).then(String::new));
        std::thread::scope(|scope| {
            scope.spawn(|| {
                // The length of the fault.
                std::thread::sleep(Duration::from_millis(300));
                set.resume(slow);
            });
            set.ask(master, &["FAILOVER", "TO", "127.0.0.1", &set.nodes[successor].port.to_string()]);
        });
        let is_acknowledged = publisher.read().and_then(|_| publisher.read()).is_ok();
        say(&mut set.service_client(successor), "PUBLISH news second");
        // On a busy machine the subscriber's session may move too late, and is then disconnected.
        if let (true, Ok(message)) = (is_acknowledged, subscriber.read()) {
            assert_eq!(message.flat(), "message news first", "round {round}");
        }
        set.wait_until_settled();
        if set.master() != successor {
            set.hand_over_to(successor);
        }
    }
}

#[test]
fn a_subscriber_gets_nothing_that_another_member_passes_on() {
    let set = ReplicaSet::formed(SUITE, "passed-on", &[]);
    let [mut moving, mut staying] = [set.service_client(0), set.client(0)];
    [&mut moving, &mut staying].into_iter().for_each(|it| dialogue(it, &[("SUBSCRIBE news", "subscribe")]));
    // Simulate a late message from a former master, where the subscriber would have received it already.
    set.ask(1, &["PUBLISH", "news", "passed-on"]);
    assert_eq!(staying.read().unwrap().flat(), "message news passed-on");
    set.ask(0, &["PUBLISH", "news", "own"]);
    assert_eq!(moving.read().unwrap().flat(), "message news own");
}

#[test]
fn the_client_that_sends_shutdown_does_not_delay_the_stop() {
    let mut set = ReplicaSet::formed(SUITE, "shutdown", &[]);
    let mut client = set.service_client(0);
    send(&mut client, "SHUTDOWN");
    assert!(set.nodes[0].wait().success());
    assert!(!set.nodes[0].log().contains("before they have read their replies"), "{}", set.nodes[0].log());
}

#[test]
fn a_session_whose_user_is_off_does_not_move() {
    let set = ReplicaSet::formed(SUITE, "user-off", &[]);
    let [mut admin, mut client] = [1, 1].map(|member| set.service_client(member));
    dialogue(&mut admin, &[("ACL SETUSER app on >secret ~* +@all", "OK")]);
    dialogue(&mut client, &[("AUTH app secret", "OK")]);
    dialogue(&mut admin, &[("ACL SETUSER app off", "OK")]);
    dialogue(&mut client, &[("PING", "PONG")]);
    set.hand_over_to(1);
    assert_closed(&mut client);
}

#[test]
fn a_successor_does_not_wait_for_a_subscriber_that_has_disconnected() {
    let set = ReplicaSet::formed(SUITE, "gone", &[]);
    let waits =
        |member: usize| set.nodes[member].log().matches("begins to serve before all subscribers").count();
    // On a busy machine the successor may time out for other reasons.
    let has_not_waited = (0..6).any(|round| {
        let (master, successor) = (round % 3, (round + 1) % 3);
        let (mut slow, waits_before) = (set.service_client(master), waits(successor));
        dialogue(&mut slow, &[("HELLO 3", ""), ("SUBSCRIBE news", "subscribe")]);
        stall(&set, &mut slow);
        set.hand_over_to(successor);
        drop(slow);
        dialogue(&mut set.service_client(successor), &[("PING", "PONG")]);
        set.wait_until_settled();
        waits(successor) == waits_before
    });
    assert!(has_not_waited);
}

#[test]
fn a_member_that_stops_answers_every_request_that_has_run() {
    let mut set = ReplicaSet::formed(SUITE, "stops", &[]);
    // Member 0 is the master in the first round, and forwards in the second.
    for member in [0, 0] {
        let (mut stays, mut blocked) = (set.service_client(1), set.service_client(member));
        dialogue(&mut stays, &[("FLUSHALL", "OK")]);
        send(&mut blocked, "BRPOP jobs 0");
        wait_for_blocked(&set, set.master(), 1);
        let clients: Vec<Client> = (0..8).map(|_| set.service_client(member)).collect();
        let count = |mut client: Client| {
            std::iter::repeat_with(|| client.try_call(&["INCR", "n"]))
                .map_while(Result::ok)
                .inspect(|reply| assert!(matches!(reply, Reply::Integer(_)), "{reply}"))
                .count()
        };
        let answered: usize = std::thread::scope(|scope| {
            let counting: Vec<_> =
                clients.into_iter().map(|client| scope.spawn(move || count(client))).collect();
            while say(&mut stays, "GET n").parse().unwrap_or(0) < 100 {}
            set.stop(member);
            counting.into_iter().map(|thread| thread.join().unwrap()).sum()
        });
        assert_closed(&mut blocked);
        dialogue(
            &mut stays,
            &[("GET n", &answered.to_string()), ("LPUSH jobs one", "1"), ("LLEN jobs", "1")],
        );
        set.restart(member);
        set.wait_until_settled();
    }
    set.assert_no_errors_logged();
}

#[test]
fn a_member_that_stops_hands_out_no_job_after_it_has_closed_a_connection() {
    let mut set = ReplicaSet::formed(SUITE, "no-job", &[]);
    let [mut subscriber, mut blocked, mut busy] = [1; 3].map(|member| set.service_client(member));
    let mut sender = set.service_client(0);
    dialogue(&mut subscriber, &[("SUBSCRIBE control", "subscribe")]);
    dialogue(&mut sender, &[("RPUSH backlog job", "1")]);
    let has_closed = &AtomicBool::new(false);
    // Neither worker pauses for long: the one gets a job every 5 ms, the other at once.
    let works_on = |client: &mut Client, command: &[&str]| loop {
        let is_late = has_closed.load(Ordering::SeqCst);
        match client.try_call(command) {
            Ok(_) if !is_late => {}
            reply => return reply.is_ok(),
        }
    };
    std::thread::scope(|scope| {
        let blocked = scope.spawn(|| works_on(&mut blocked, &["BRPOP", "jobs", "0"]));
        let busy = scope.spawn(|| works_on(&mut busy, &["BRPOPLPUSH", "backlog", "backlog", "0"]));
        scope.spawn(|| {
            assert_closed(&mut subscriber);
            has_closed.store(true, Ordering::SeqCst);
        });
        set.nodes[1].signal(libc::SIGTERM);
        while !blocked.is_finished() {
            say(&mut sender, "LPUSH jobs job");
            std::thread::sleep(Duration::from_millis(5));
        }
        assert!(!blocked.join().unwrap() && !busy.join().unwrap());
    });
    assert!(set.nodes[1].wait().success());
}

#[test]
fn a_worker_gets_no_job_by_another_member_just_after_a_member_that_stops_has_closed_a_connection() {
    let mut set = ReplicaSet::formed(SUITE, "spread", &[]);
    // On a busy machine this test may notice the close later than a worker must.
    let were_held = (0..4).any(|_| {
        let master = set.wait_until_settled();
        let [stopping, other] = [1, 2].map(|step| (master + step) % 3);
        let [mut subscriber, mut blocked, mut late] =
            [stopping, other, master].map(|it| set.service_client(it));
        let mut sender = set.service_client(master);
        dialogue(&mut subscriber, &[("SUBSCRIBE control", "subscribe")]);
        send(&mut blocked, "BRPOP jobs 0");
        wait_for_blocked(&set, master, 1);
        set.nodes[stopping].signal(libc::SIGTERM);
        assert_closed(&mut subscriber);
        say(&mut sender, "LPUSH jobs one two");
        send(&mut late, "BRPOP jobs 0");
        let are_held = (0..20).all(|_| say(&mut sender, "LLEN jobs") == "2");
        for worker in [&mut blocked, &mut late] {
            assert!(worker.read().unwrap().flat().contains("jobs"), "the hold ends");
        }
        assert!(set.nodes[stopping].wait().success());
        set.restart(stopping);
        are_held
    });
    assert!(were_held);
}

#[test]
fn a_successor_does_not_wait_for_a_subscriber_that_a_stopping_member_has_closed() {
    let mut set = ReplicaSet::formed(SUITE, "closed-before", &[]);
    // On a busy machine the successor may time out for other reasons.
    let has_not_waited = (0..3).any(|master| {
        let successor = (master + 1) % 3;
        let mut subscriber = set.service_client(successor);
        dialogue(&mut subscriber, &[("SUBSCRIBE news", "subscribe")]);
        set.stop(successor);
        set.restart(successor);
        set.wait_until_settled();
        set.hand_over_to(successor);
        dialogue(&mut set.service_client(successor), &[("PING", "PONG")]);
        set.wait_until_settled();
        !set.nodes[successor].log().contains("begins to serve before all subscribers")
    });
    assert!(has_not_waited);
}

#[test]
fn a_master_that_stops_closes_no_connection_until_its_successor_runs_commands() {
    // The successor holds requests for a second, because it waits for more replicas than there are.
    let mut set = ReplicaSet::formed(SUITE, "slow-successor", &["--min-replicas-to-write", "3"]);
    let mut client = set.service_client(0);
    dialogue(&mut client, &[("PING", "PONG")]);
    set.nodes[0].signal(libc::SIGTERM);
    set.wait_until("the successor to begin", TIMEOUT, || {
        let reply = client.try_call(&["GET", "k"]);
        let has_begun =
            set.nodes.iter().any(|node| node.log().contains("begins to serve before all subscribers"));
        assert!(reply.is_ok(), "a request that waited for the successor has not run\n{}", set.logs());
        (!has_begun).then(String::new)
    });
    assert!(set.nodes[0].wait().success());
}

#[test]
fn a_member_that_stops_closes_no_connection_while_a_job_waits_for_the_log() {
    let mut set = ReplicaSet::formed(SUITE, "slow-job", &[]);
    let [mut idle, mut worker] = [1; 2].map(|member| set.service_client(member));
    let mut sender = set.service_client(0);
    dialogue(&mut idle, &[("PING", "PONG")]);
    dialogue(&mut sender, &[("PING", "PONG")]);
    send(&mut worker, "BRPOP jobs 0");
    wait_for_blocked(&set, 0, 1);
    set.nodes[2].signal(libc::SIGSTOP);
    send(&mut sender, "LPUSH jobs job");
    wait_for_blocked(&set, 0, 0);
    set.nodes[1].signal(libc::SIGTERM);
    // Longer than a member needs to close an idle connection.
    std::thread::sleep(Duration::from_millis(800));
    let was_closed = idle.is_closed();
    set.nodes[2].signal(libc::SIGCONT);
    assert!(!was_closed, "Celery would drop its other connections, and the job with them");
    assert!(worker.read().unwrap().flat().contains("job"));
    assert!(set.nodes[1].wait().success());
}

/// Works like a worker of RQ: tasks of many commands with a pause between them, after which it checks its
/// connection. Returns whether the connection has ended within a task.
fn is_closed_within_a_task(mut client: Client, phase: u32, working: &AtomicUsize) -> bool {
    const TASK: Duration = Duration::from_millis(250);
    const PAUSE: Duration = Duration::from_millis(90);
    std::thread::sleep((TASK + PAUSE) * phase / 12);
    working.fetch_add(1, Ordering::Relaxed);
    while !client.is_closed() {
        let began = Instant::now();
        while began.elapsed() < TASK {
            std::thread::sleep(Duration::from_millis(2));
            if client.try_call(&["PING"]).is_err() {
                return true;
            }
        }
        std::thread::sleep(PAUSE);
    }
    false
}

#[test]
fn a_member_that_stops_closes_busy_clients_in_their_longest_pauses() {
    let mut set = ReplicaSet::formed(SUITE, "pauses", &[]);
    // A busy machine makes pauses within tasks, too. Closing at random moments would hit nine of twelve
    // clients within a task.
    let were_spared = (0..8).any(|_| {
        let (working, member) = (&AtomicUsize::new(0), (set.wait_until_settled() + 1) % 3);
        let clients: Vec<Client> = (0..12).map(|_| set.service_client(member)).collect();
        let hit = std::thread::scope(|scope| {
            let work = |(client, phase)| scope.spawn(move || is_closed_within_a_task(client, phase, working));
            let threads: Vec<_> = clients.into_iter().zip(0..).map(work).collect();
            set.wait_until("all to work", TIMEOUT, || {
                (working.load(Ordering::Relaxed) < 12).then(String::new)
            });
            set.stop(member);
            threads.into_iter().filter_map(|thread| thread.join().unwrap().then_some(())).count()
        });
        set.restart(member);
        hit <= 2
    });
    assert!(were_spared);
}

#[test]
fn a_password_that_is_set_on_the_service_port_guards_every_member() {
    let set = ReplicaSet::formed(SUITE, "password", &[]);
    let mut admin = set.service_client(2);
    dialogue(&mut admin, &[("CONFIG SET requirepass secret", "OK")]);
    for node in &set.nodes {
        dialogue(&mut Client::connect(node.address()).unwrap(), &[("GET k", "NOAUTH")]);
    }
    set.wait_until("the handover", TIMEOUT, || Some(say(&mut admin, "FAILOVER")).filter(|it| it != "OK"));
    dialogue(&mut admin, &[("SET k v", "OK")]);
    dialogue(&mut set.service_client(0), &[("GET k", "NOAUTH"), ("AUTH secret", "OK")]);
}

#[test]
fn the_old_master_no_longer_counts_itself_as_the_one_that_archives() {
    let folder = tempfile::tempdir().unwrap();
    let set = ReplicaSet::formed(
        SUITE,
        "archiving",
        &["--archive", &format!("file://{}", folder.path().display())],
    );
    let old = set.wait_until_settled();
    let archives =
        |member: usize| !set.nodes[member].say("INFO everything").contains("archive_restorable_from_ms:0");
    wait_until("the master to archive", || archives(old));
    for (from, to) in [(old, (old + 1) % 3), ((old + 1) % 3, old)] {
        set.hand_over_to(to);
        wait_until("only the new master to archive", || archives(to) && !archives(from));
    }
}

#[test]
fn the_first_handover_needs_no_full_copy_although_the_logs_have_released_their_beginning() {
    let set =
        ReplicaSet::formed(SUITE, "released", &["--wal-segment-size", "1mb", "--wal-retain-size", "2mb"]);
    set.wait_until("the first segments to be released", TIMEOUT, || {
        set.ask(0, &["SET", "k", &"v".repeat(500_000)]);
        set.nodes.iter().for_each(|node| drop(node.say("BGSAVE")));
        (0..3).any(|member| set.client(member).info::<u64>("log_first_lsn") == 0).then(String::new)
    });
    set.wait_until_settled();
    set.hand_over_to(1);
    assert_eq!(set.client(set.wait_until_settled()).info::<u64>("sync_full"), 0);
}

#[test]
fn shutdown_safe_spares_a_master_and_shutdown_failover_hands_over_even_with_now() {
    let mut set = ReplicaSet::formed(SUITE, "shutdown-options", &[]);
    let master = set.wait_until_settled();
    assert!(set.nodes[master].say("SHUTDOWN SAFE").contains("This node is a master"));
    set.nodes[master].client().send(&["SHUTDOWN", "NOW", "FAILOVER"]).unwrap();
    assert!(set.nodes[master].wait().success());
    assert!(set.nodes[master].log().contains("has handed over its role"));
}
