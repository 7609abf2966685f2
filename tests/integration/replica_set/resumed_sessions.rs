//! A forwarded session survives an election, and each of its requests runs once. Where the new master cannot
//! be sure of that, it closes the connection.

use holdfast_harness::client::Client;
use holdfast_harness::cluster_view::info_number;
use holdfast_harness::replica_set::ReplicaSet;
use holdfast_test_support::wait::{TIMEOUT, wait_for};

use super::SUITE;
use super::one_redis::{assert_closed, dialogue, say, send, wait_for_blocked};
use super::pops::await_reply;

/// Writes stay uncommitted while a replica is paused, and popped elements stay in flight until the client's
/// next request.
const OPTIONS: [&str; 8] = [
    "--slow-replica-wait",
    "60000",
    "--replica-lag-max",
    "60000",
    "--at-least-once-keys",
    "guarded*",
    "--at-least-once-confirm-time",
    "0",
];

/// A replica set whose master is member 0, and whose next master will be member 1. Member 3 is a witness.
fn with_successor(name: &str) -> ReplicaSet {
    let mut set = ReplicaSet::stopped(SUITE, name, 4, &OPTIONS);
    set.nodes[2].add_options(&["--cluster-replica-no-failover", "yes"]);
    set.nodes[3].add_options(&["--witness", "yes"]);
    set.restart_all();
    set.form();
    set
}

/// A client of `member`'s service port, with its id.
struct Forwarded {
    client: Client,
    id: String,
}

impl Forwarded {
    fn at(set: &ReplicaSet, member: usize, lines: &[(&str, &str)]) -> Self {
        let mut client = set.service_client(member);
        let id = say(&mut client, "CLIENT ID");
        dialogue(&mut client, lines);
        Self { client, id }
    }

    /// Sends the commands in one write, and waits until `master` shows `sign` in the client's line.
    fn run_unanswered(&mut self, set: &ReplicaSet, master: usize, commands: &[&str], sign: &str) {
        self.client.send_raw(format!("{}\r\n", commands.join("\r\n")).as_bytes()).unwrap();
        self.wait_for_line(set, master, sign);
    }

    fn wait_for_line(&self, set: &ReplicaSet, master: usize, sign: &str) {
        let mut observer = set.client(master);
        wait_for("the commands to run", TIMEOUT, || {
            Some(say(&mut observer, &format!("CLIENT LIST ID {}", self.id)))
                .filter(|line| !line.contains(sign))
        });
    }

    fn expect(&mut self, replies: &[&str]) {
        for expected in replies {
            let reply =
                self.client.read().unwrap_or_else(|error| panic!("instead of {expected}: {error}")).flat();
            assert!(reply.starts_with(expected), "{reply} instead of {expected}");
        }
    }
}

/// Kills member 0 when member 1 has its whole log. Member 2 must be paused, so that nothing is acknowledged.
fn fail_over(set: &mut ReplicaSet) {
    set.wait_until("member 1 to have the log", TIMEOUT, || {
        let [end, copied] =
            [0, 1].map(|member| info_number(set.nodes[member].address(), "log_written_lsn").unwrap());
        (copied < end).then(|| format!("{copied} of {end}"))
    });
    set.kill9(0);
    set.resume(2);
}

fn requests_run_once(name: &str, forwarder: usize) {
    let mut set = with_successor(name);
    let mut other = Forwarded::at(
        &set,
        forwarder,
        &[("RPUSH guarded a b", "2"), ("ACL SETUSER app on >word ~* +@all", "OK")],
    );
    let failing = "EVAL \"redis.call('incr','script') return redis.call('nothing')\" 0";
    let publishing = "EVAL return(redis.call([[publish]],[[news]],[[text]])) 0";
    let _subscriber = Forwarded::at(&set, 0, &[("SUBSCRIBE news", "subscribe")]);
    let script = other.client.call(&["SCRIPT", "LOAD", "return 0"]).text();
    // Each case has the requests before the election, the unanswered ones with their replies, and later ones.
    type Lines<'a> = &'a [(&'a str, &'a str)];
    let evalsha = format!("EVALSHA {script} 0");
    let cases: [(Lines<'_>, Lines<'_>, Lines<'_>); 10] = [
        // Only the old master has a subscriber. The first call stores the script.
        (&[(publishing, "1")], &[(publishing, "1")], &[]),
        (&[("SET n 5", "OK")], &[("GET n", "5"), ("INCR n", "6"), ("GET n", "6")], &[("INCR n", "7")]),
        (&[], &[("SET lock mine NX", "OK"), (&evalsha, "0")], &[]),
        (
            &[("AUTH app word", "OK"), ("SELECT 2", "OK")],
            &[("SELECT 1", "OK"), ("INCR a", "1"), ("SELECT 2", "OK"), ("INCR a", "1")],
            &[("INCR a", "2"), ("ACL WHOAMI", "app")],
        ),
        (
            &[("MULTI", "OK"), ("INCR t", "QUEUED")],
            &[("INCR t", "QUEUED"), ("EXEC", "1 2")],
            &[("GET t", "2")],
        ),
        (
            &[("WATCH w", "OK")],
            &[("MULTI", "OK"), ("INCR w", "QUEUED"), ("EXEC", "1")],
            &[("MULTI", "OK"), ("INCR w", "QUEUED"), ("EXEC", "2")],
        ),
        (&[], &[(failing, "ERR")], &[("GET script", "1")]),
        (&[], &[("HF.LOCK fence me PX 600000", "")], &[]),
        (&[], &[("LPOP guarded", "a")], &[("LPOP guarded", "b"), ("PING", "PONG")]),
        // The SHA1 is that of `return(7)`.
        (
            &[("EVAL return(7) 0", "7")],
            &[("INCR e", "1")],
            &[("EVALSHA bc70ae583496ef68242126e5f723b4224435af02 0", "7")],
        ),
    ];
    let mut clients = cases.map(|(before, ..)| Forwarded::at(&set, forwarder, before));
    let mut queues =
        Forwarded::at(&set, forwarder, &[("SELECT 3", "OK"), ("MULTI", "OK"), ("INCR q", "QUEUED")]);
    let mut watches = Forwarded::at(&set, forwarder, &[("WATCH watched", "OK")]);
    let [mut served, mut waiting, mut silent] = [(); 3].map(|()| Forwarded::at(&set, forwarder, &[]));
    send(&mut served.client, "BRPOP jobs 0");
    send(&mut waiting.client, "BRPOP later 0");
    wait_for_blocked(&set, 0, 2);

    set.pause(2);
    for (client, (_, unanswered, _)) in clients.iter_mut().zip(cases) {
        let commands = Vec::from_iter(unanswered.iter().map(|(command, _)| *command));
        let last = commands[commands.len() - 1].split(' ').next().unwrap().to_lowercase();
        client.run_unanswered(&set, 0, &commands, &format!("cmd={last} "));
    }
    silent.run_unanswered(&set, 0, &["CLIENT REPLY SKIP", "INCR unseen"], "cmd=incr ");
    other.run_unanswered(&set, 0, &["LPUSH jobs one two", "SET watched 1"], "cmd=set ");
    fail_over(&mut set);

    for (client, (_, unanswered, after)) in clients.iter_mut().zip(cases) {
        client.expect(&Vec::from_iter(unanswered.iter().map(|(_, reply)| *reply)));
        dialogue(&mut client.client, after);
        dialogue(&mut client.client, &[("CLIENT ID", &client.id)]);
    }
    other.expect(&["2", "OK"]);
    served.expect(&["jobs one"]);
    dialogue(&mut silent.client, &[("GET unseen", "1")]);
    dialogue(&mut queues.client, &[("INCR q", "QUEUED"), ("EXEC", "1 2")]);
    assert!(say(&mut queues.client, "CLIENT INFO").contains(" db=3 "));
    dialogue(&mut watches.client, &[("MULTI", "OK"), ("INCR watched", "QUEUED")]);
    watches.client.call(&["EXEC"]);
    dialogue(&mut other.client, &[("GET watched", "1"), ("LLEN jobs", "1"), ("LPUSH later job", "1")]);
    waiting.expect(&["later job"]);
    await_reply(&mut other.client, "HF.INFLIGHT guarded", "");
    dialogue(&mut other.client, &[("LLEN guarded", "0")]);
    assert_eq!(info_number(set.nodes[1].address(), "unresumed_sessions").unwrap(), 0);
}

#[test]
fn unanswered_requests_run_once_when_their_forwarder_becomes_master() {
    requests_run_once("resumed-here", 1);
}

#[test]
fn unanswered_requests_run_once_when_a_third_member_becomes_master() {
    requests_run_once("resumed-there", 3);
}

#[test]
fn an_invalidation_for_a_blocked_client_does_not_shift_its_recovered_reply() {
    let mut set = with_successor("shifted");
    let mut target = Forwarded::at(&set, 3, &[("HELLO 3", "")]);
    send(&mut target.client, "BRPOP jobs 0");
    wait_for_blocked(&set, 0, 1);
    let redirect = format!("CLIENT TRACKING ON REDIRECT {}", target.id);
    let _tracker = Forwarded::at(&set, 3, &[(redirect.as_str(), "OK"), ("GET cached", "")]);
    let mut writer = Forwarded::at(&set, 3, &[("SET cached 1", "OK")]);
    target.expect(&["invalidate cached"]);
    wait_for_blocked(&set, 0, 1);

    set.pause(2);
    // The reply is longer than the invalidation.
    let job = "0123456789".repeat(6);
    writer.run_unanswered(&set, 0, &[format!("LPUSH jobs {job}").as_str()], "cmd=lpush ");
    fail_over(&mut set);
    writer.expect(&["1"]);
    target.expect(&[format!("jobs {job}").as_str()]);
    dialogue(&mut target.client, &[("LLEN jobs", "0")]);
}

#[test]
fn a_connection_is_closed_if_a_request_might_take_effect_twice_or_its_reply_is_unknown() {
    let mut set = with_successor("unresumed");
    let setup = [("SETRANGE long 70000 x", "70001"), ("ACL SETUSER app on >word ~* +@all", "OK")];
    let mut subscriber = Forwarded::at(&set, 3, &setup);
    dialogue(&mut subscriber.client, &[("SUBSCRIBE news", "subscribe")]);
    // Each pipeline begins with a write, so that its later replies are held back.
    let cases: [&[&str]; 5] = [
        &["INCR a", "PUBLISH other message"],
        &["INCR b", "SLOWLOG RESET"],
        &["INCR c", "MULTI", "CLIENT KILL ID 1", "EXEC"],
        &["INCR d", "GETDEL long"],
        &["AUTH app word", "INCR e"],
    ];
    let mut clients = cases.map(|_| Forwarded::at(&set, 3, &[]));
    set.pause(2);
    for (client, commands) in clients.iter_mut().zip(cases) {
        client.run_unanswered(&set, 0, &[commands, &["ECHO last"]].concat(), "cmd=echo ");
    }
    fail_over(&mut set);
    assert_closed(&mut subscriber.client);
    for (Forwarded { mut client, .. }, commands) in clients.into_iter().zip(cases) {
        // The replies that are certain may still arrive.
        let replies = std::iter::from_fn(|| client.read().ok()).take(commands.len()).count();
        assert!(replies < commands.len(), "{commands:?} has run again");
        assert_closed(&mut client);
    }
    dialogue(&mut set.service_client(1), &[("MGET a b c d e", "1 1 1 1 1")]);
    assert_eq!(info_number(set.nodes[1].address(), "unresumed_sessions").unwrap(), 5);
}

#[test]
fn a_request_is_given_to_two_masters_at_most_unless_it_is_blocked() {
    let mut set = ReplicaSet::formed_with_witness(SUITE, "repeated", &OPTIONS[4..]);
    let mut worker =
        Forwarded::at(&set, 2, &[("ACL SETUSER app on >word ~* +@all", "OK"), ("AUTH app word", "OK")]);
    dialogue(&mut worker.client, &[("RPUSH guarded done", "1"), ("LPOP guarded", "done")]);
    // No master answers this request, just as if the request had ended each of them.
    let mut suspect = Forwarded::at(&set, 2, &[]);
    send(&mut suspect.client, "WAIT 9 0");
    send(&mut worker.client, "BRPOP guarded 0");
    for round in 0..3 {
        let master = set.wait_until_settled();
        worker.wait_for_line(&set, master, "cmd=brpop ");
        match round {
            0 | 1 => suspect.wait_for_line(&set, master, "cmd=wait "),
            _ => assert_closed(&mut suspect.client),
        }
        if round == 1 {
            // The forwarder must learn the new passwords although its client is blocked.
            dialogue(&mut set.client(master), &[("ACL SETUSER app >next <word", "OK")]);
        }
        // This reply takes the same link as the master's report that the worker is blocked.
        dialogue(&mut set.service_client(2), &[("INCR rounds", "")]);
        set.kill9(master);
        set.master();
        set.restart(master);
    }
    dialogue(&mut set.service_client(2), &[("LPUSH guarded next", "1")]);
    worker.expect(&["guarded next"]);
}

#[test]
fn a_recovered_write_is_not_acknowledged_by_a_master_with_too_few_replicas() {
    let mut set = with_successor("too-few-replicas");
    set.wait_until_settled();
    (0..3).for_each(|member| {
        dialogue(&mut set.client(member), &[("CONFIG SET min-replicas-to-write 2", "OK")])
    });
    let [mut writer, mut idle] = [(); 2].map(|()| Forwarded::at(&set, 3, &[]));
    set.pause(2);
    writer.run_unanswered(&set, 0, &["INCR n"], "cmd=incr ");
    fail_over(&mut set);
    assert_closed(&mut writer.client);
    assert!(set.nodes[1].log().contains("too few replicas to acknowledge it"));
    dialogue(&mut idle.client, &[("GET n", "1")]);
}

#[test]
fn a_session_is_closed_if_its_master_has_changed_to_write_ack_local() {
    let mut set = with_successor("ack-becomes-local");
    let mut session = Forwarded::at(&set, 1, &[("INCR n", "1")]);
    dialogue(&mut set.client(0), &[("CONFIG SET write-ack local", "OK")]);
    // The second reply follows the mark of the first.
    dialogue(&mut session.client, &[("INCR n", "2"), ("INCR n", "3")]);
    set.kill9(0);
    assert_closed(&mut session.client);
}

#[test]
fn replies_that_may_contain_passwords_stay_out_of_the_log() {
    let set = ReplicaSet::formed_with_witness(SUITE, "secret-replies", &[]);
    let master = set.wait_until_settled();
    let mut client = set.service_client(2);
    // Each pipeline has the index of its last reply that shows the new password.
    let pipelines: [(&[&str], usize); 2] =
        [(&["ACL GENPASS", "INCR a"], 0), (&["MULTI", "ACL GENPASS", "INCR a", "EXEC"], 3)];
    let mut passwords = Vec::new();
    for (commands, index) in pipelines {
        client.send_raw(format!("{}\r\n", commands.join("\r\n")).as_bytes()).unwrap();
        let replies = Vec::from_iter(commands.iter().map(|_| client.read().unwrap().flat()));
        passwords.push(replies[index][..64].to_owned());
    }
    for mistake in [
        "LOGIN app sesame",
        "ACL SETUSER app sesame",
        "HELLO 2 sesame",
        "CONFIG SET requirepass=sesame yes",
        "HF.CONFIG SET requirepass=sesame yes",
    ] {
        client.send_raw(format!("{mistake}\r\nINCR b\r\n").as_bytes()).unwrap();
        assert!([(); 2].map(|()| client.read().unwrap().flat())[0].contains("sesame"));
    }
    passwords.push("sesame".to_owned());
    client.send_raw(b"ECHO harmless-reply\r\nINCR a\r\n").unwrap();
    assert_eq!([(); 2].map(|()| client.read().unwrap().flat()), ["harmless-reply", "3"]);

    let files = std::fs::read_dir(set.nodes[master].directory().join("wal")).unwrap();
    let log = files.filter_map(|file| std::fs::read(file.ok()?.path()).ok());
    // The segments are preallocated, and the few records are at the beginning.
    let starts = log.map(|bytes| String::from_utf8_lossy(&bytes[..bytes.len().min(1 << 20)]).into_owned());
    let text = String::from_iter(starts);
    assert!(text.contains("harmless-reply"));
    assert!(passwords.iter().all(|password| !text.contains(password.as_str())));
}

#[test]
fn the_stored_scripts_of_eval_respect_a_pause_of_writes_and_leave_room_for_keys() {
    let set = ReplicaSet::formed_with_witness(SUITE, "script-memory", &["--maxmemory", "64mb"]);
    let master = set.wait_until_settled();
    let mut client = set.service_client(2);
    let log_end = || info_number(set.nodes[master].address(), "log_written_lsn").unwrap();
    dialogue(&mut client, &[("CLIENT PAUSE 600000 WRITE", "OK")]);
    let (script, before) = (format!("return 1 --{}", "x".repeat(5000)), log_end());
    assert_eq!(client.call(&["EVAL_RO", &script, "0"]).flat(), "1");
    assert!(log_end() < before + 5000);
    dialogue(&mut client, &[("CLIENT UNPAUSE", "OK")]);
    assert_eq!(client.call(&["EVAL_RO", &script, "0"]).flat(), "1");
    assert!(log_end() > before + 5000);

    for number in 0..8 {
        let script = format!("return {number} --{}", "x".repeat(400_000));
        assert_eq!(client.call(&["EVAL_RO", &script, "0"]).flat(), number.to_string());
    }
    let bytes = info_number(set.nodes[master].address(), "used_memory_dataset").unwrap();
    assert!(bytes < 1_500_000, "{bytes}");
}
