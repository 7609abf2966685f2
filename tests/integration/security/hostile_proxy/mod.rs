//! A proxy that knows `proxy-secret`, and lies. It must gain nothing that its clients do not have with their
//! own logins.

mod link;

use holdfast_harness::certificates::make_certificates;
use holdfast_harness::cluster::Suite;
use holdfast_harness::ports::free_port;
use holdfast_harness::proxy::{MEMBER_OPTIONS, Proxy, SECRET};
use holdfast_harness::replica_set::ReplicaSet;
use holdfast_net::wire::body;
use holdfast_server::client::forwarding::messages::{
    CREDIT_BYTES, Carried, Handover, Kind, MovedLogin, MovedSession, Start,
};
use holdfast_server::client::forwarding::resumption::{Mark, Positions, Resumable, Resumption};
use holdfast_storage::slots::in_flight::Ticket;
use holdfast_storage::slots::session_notes::SessionId;
use holdfast_test_support::wait::{TIMEOUT, wait_for};

use self::link::{CLAIMED_ID, Link};

const SUITE: Suite = crate::suite("hostile_proxy");

fn master(name: &str, options: &[&str]) -> ReplicaSet {
    ReplicaSet::master_and_spare(SUITE, name, &[&MEMBER_OPTIONS[..], options].concat())
}

fn contains(bytes: &[u8], part: &str) -> bool {
    bytes.windows(part.len()).any(|window| window == part.as_bytes())
}

#[test]
fn a_proxy_can_neither_forge_nor_read_a_login_nor_revive_a_lost_permission() {
    let set = master("logins", &[]);
    let (mut admin, mut link) = (set.client(0), Link::new(&set, 1));
    admin.run_all(&["ACL SETUSER app on >app-password ~* &* +@all", "ACL SETUSER open on nopass ~* +@all"]);
    let login = Some(MovedLogin { user: "open".into(), passwords: None });
    assert!(!link.is_accepted(&Start::Moved(Box::new(MovedSession { login, ..MovedSession::default() }))));
    assert!(!link.is_accepted(&Start::New(Some(vec!["app".into()]))));

    let auth = "AUTH app app-password";
    let plain = link.state_after(&[auth]);
    assert!(link.is_accepted(&plain) && !Link::new(&set, 2).is_accepted(&plain));
    for (command, rule) in [
        ("MONITOR", "-monitor"),
        ("CLIENT TRACKING ON", "-client|tracking"),
        ("CLIENT NO-EVICT ON", "-client|no-evict"),
    ] {
        let state = link.state_after(&[auth, command]);
        // A monitor is refused anyway unless a new master awaits it.
        assert!(command == "MONITOR" || link.is_accepted(&state), "{command}");
        admin.run_all(&[&format!("ACL SETUSER app {rule}")]);
        assert!(!link.is_accepted(&state), "{command}");
    }

    let resumable = Resumable { id: SessionId(1), resumption: None };
    link.open_with(Start::New(None), |opening| opening.resumable = Some(resumable));
    assert_eq!([link.say(auth), link.say("SET key value")], ["+OK\r\n"; 2]);
    let user = admin.say("ACL GETUSER app");
    let hash = user.split(' ').find(|word| word.len() == 64).unwrap();
    assert!(!contains(&link.seen, hash) && !set.logs().contains(hash));

    admin.run_all(&["ACL SETUSER app resetpass >another"]);
    assert!(!link.is_accepted(&plain));
}

#[test]
fn a_proxy_cannot_use_an_old_wait_to_read_a_stream_without_permission() {
    let set = master("waits", &[]);
    let (mut admin, mut link) = (set.client(0), Link::new(&set, 1));
    admin.run_all(&["ACL SETUSER app on >word ~* +@all"]);
    link.open(Start::New(None));
    assert_eq!(link.say("AUTH app word"), "+OK\r\n");
    link.send(Kind::Data, b"XREAD BLOCK 0 STREAMS events $\r\n");
    wait_for("the client to block", TIMEOUT, || {
        (admin.info::<u64>("blocked_clients") == 0).then(String::new)
    });
    link.send(Kind::Recall, &[]);
    let waiting = body::decode::<Carried>(&link.next(Kind::Return).unwrap()).unwrap().start;
    admin.run_all(&["ACL SETUSER app resetkeys ~other", "XADD events 1-0 field confidential"]);
    for (request, refusal) in [("STREAMS events $", "-NOPERM"), ("$ $ $", "-ERR syntax")] {
        link.open(waiting.clone());
        let reply = link.say(&format!("XREAD BLOCK 0 {request}"));
        assert!(reply.starts_with(refusal), "{reply}");
    }
}

#[test]
fn a_proxys_clients_are_not_local_and_have_the_masters_ids_and_limits() {
    let set = master("local", &["--enable-protected-configs", "local", "--login-timeout", "1"]);
    let (mut admin, mut link) = (set.client(0), Link::new(&set, 1));
    link.open(Start::New(None));
    assert!(link.say("DEBUG SLEEP 0").starts_with("-ERR") && admin.say("DEBUG SLEEP 0") == "OK");
    assert!(link.say("CONFIG SET tls-auth-clients no").starts_with("-ERR"));
    assert_eq!(admin.say("CONFIG SET tls-auth-clients no"), "OK");
    let info = link.say("CLIENT INFO");
    assert!(!info.contains(&format!("id={CLAIMED_ID} ")) && !info.contains("127.0.0.1:0 "), "{info}");
    link.open_with(Start::New(None), |opening| opening.epoch = u64::MAX);
    assert!(link.say("PING").contains("epoch"));

    let state = link.state_after(&["PING"]);
    admin.run_all(&["CONFIG SET maxclients 1"]);
    assert!(!link.is_accepted(&state) && !link.is_accepted(&Start::New(None)));
    admin.run_all(&["CONFIG SET maxclients 100", "CONFIG SET protected-mode yes"]);
    link.open(Start::New(None));
    assert!(link.say("PING").starts_with("-DENIED") && !link.is_accepted(&state));

    admin.run_all(&["CONFIG SET requirepass sesame"]);
    let without_login = link.state_after(&[]);
    link.open(without_login);
    assert_eq!(link.next(Kind::Data), None, "login-timeout closes the session");
    link.open(Start::New(None));
    link.send(Kind::Data, &vec![b' '; CREDIT_BYTES + 1]);
    link.assert_closed();
}

#[test]
fn a_proxy_may_not_send_the_messages_of_members_or_long_frames() {
    let set = master("messages", &[]);
    let handover = body::encode(&Handover { epoch: 1, subscribers: 9 }).unwrap();
    for (kind, body) in [
        (Kind::LoadedScript, &b"return 1"[..]),
        (Kind::EvaluatedScript, b"return 1"),
        (Kind::Handover, &handover),
        (Kind::Busy, &[1]),
        (Kind::Alive, &vec![0; 4 << 20]),
    ] {
        let mut link = Link::new(&set, 1);
        link.send(kind, body);
        link.assert_closed();
    }
    assert_eq!(set.client(0).say("SCRIPT EXISTS e0e1f9fabfc9d4800c877a703b823ac0578ff8db"), "0");
}

#[test]
fn a_proxy_cannot_touch_the_jobs_of_other_clients() {
    let set = master("jobs", &["--at-least-once-keys", "jobs", "--at-least-once-confirm-time", "0"]);
    let (mut admin, mut owner, mut hostile) = (set.client(0), Link::new(&set, 1), Link::new(&set, 2));
    admin.run_all(&["RPUSH jobs first second third"]);
    let [others, own] = [&mut owner, &mut hostile].map(|link| {
        link.open(Start::New(None));
        assert!(link.say("LPOP jobs").starts_with('$'));
        body::decode::<Ticket>(&link.next(Kind::Ticket).unwrap()).unwrap()
    });
    assert!(!contains(&others.key, "jobs"));
    for ticket in [others, own] {
        hostile.send(Kind::Fate, &body::encode(&("NotReceived", ticket)).unwrap());
    }
    wait_for("a job to return", TIMEOUT, || Some(admin.say("LLEN jobs")).filter(|length| length == "1"));
    assert_eq!(admin.say("LRANGE jobs 0 -1"), "second third");

    // If this held back all jobs, as the message of a member does, the other client would never get one.
    let mut worker = set.service_client(0);
    worker.send(&["BLPOP", "other", "0"]).unwrap();
    wait_for("the other client's job", TIMEOUT, || {
        hostile.open(Start::New(None));
        hostile.send(Kind::Stopping, &[]);
        hostile.next(Kind::Stopping).unwrap();
        admin.run_all(&["DEL other", "RPUSH other job"]);
        Some(admin.say("LLEN other")).filter(|length| length != "0")
    });
}

#[test]
fn a_proxy_cannot_resume_the_session_of_another_one() {
    let set = master("resumptions", &[]);
    set.client(0).run_all(&["SET key confidential"]);
    let (mut owner, mut hostile) = (Link::new(&set, 1), Link::new(&set, 2));
    let resumable =
        |resumption: Option<_>| Some(Resumable { id: SessionId(7), resumption: resumption.map(Box::new) });
    let [of_owner, of_hostile] = [&mut owner, &mut hostile].map(|link| {
        link.open_with(Start::New(None), |opening| opening.resumable = resumable(None));
        body::decode::<Positions>(&link.next(Kind::Positions).unwrap()).unwrap().common
    });
    assert!(owner.say("GETDEL key").contains("confidential"));
    let given_once = Mark::decode(&owner.next(Kind::Mark).unwrap()).unwrap().input;
    let resume = |link: &mut Link, position| {
        let resumption = Resumption { position: Some(position), given_once, ..Resumption::default() };
        link.open_with(Start::New(None), |opening| opening.resumable = resumable(Some(resumption)));
        link.next(Kind::Resumed).map(|offset| body::decode::<u64>(&offset).unwrap())
    };
    assert_eq!(resume(&mut hostile, of_hostile), Some(0));
    assert_eq!(resume(&mut owner, of_owner), Some(given_once));
    assert!(contains(&owner.next(Kind::Data).unwrap(), "confidential"));
    assert_eq!(resume(&mut hostile, Default::default()), None, "a position that no master has sent");
}

#[test]
fn a_proxy_that_gives_credit_but_does_not_read_takes_little_memory() {
    const GROWTH_MAX_KIB: u64 = 50 << 10;
    let set = master("memory", &["--io-threads", "1"]);
    let (mut admin, mut link) = (set.client(0), Link::new(&set, 1));
    admin.run_all(&["SETRANGE long 1000000 x"]);
    let before = set.nodes[0].resident_kib();
    link.open(Start::New(None));
    assert_eq!(link.say("PING"), "+PONG\r\n");
    link.send(Kind::Data, "GET long\r\n".repeat(1000).as_bytes());
    let credits = link.frame(Kind::Credit, &[]).repeat(100);
    for _ in 0..1000 {
        link.send_frame(&credits);
        // The session gets a turn, in which it can use the credits.
        assert_eq!(admin.say("PING"), "PONG");
    }
    let grown = set.nodes[0].resident_kib().saturating_sub(before);
    assert!(grown < GROWTH_MAX_KIB, "{grown} KiB");
}

#[test]
fn a_proxy_is_no_way_around_required_certificates() {
    let files = tempfile::tempdir().unwrap();
    make_certificates(files.path());
    let [certificate, key, authority] =
        ["node.crt", "node.key", "ca.crt"].map(|name| files.path().join(name).display().to_string());
    let tls = ["--tls-cert-file", &certificate, "--tls-key-file", &key, "--tls-ca-cert-file", &authority];
    let set = master("certificates", &[&tls[..], &["--enable-protected-configs", "local"]].concat());
    let (mut admin, mut link) = (set.client(0), Link::new(&set, 1));
    let state = link.state_after(&["PING"]);
    admin.run_all(&[&format!("CONFIG SET tls-port {}", free_port())]);
    link.open(Start::New(None));
    assert!(link.say("PING").contains("tls-auth-clients") && !link.is_accepted(&state));
    let proxy = Proxy::spawn(SUITE, &set, 0, SECRET, &[]);
    wait_for("the reason", TIMEOUT, || {
        Some(proxy.get("/readyz").1).filter(|why| !why.contains("tls-auth-clients"))
    });

    admin.run_all(&["CONFIG SET tls-auth-clients optional", "CONFIG SET tls-replication yes"]);
    let certified = Proxy::spawn(SUITE, &set, 0, SECRET, &tls);
    certified.wait_for_metric("ready", 1);
    assert_eq!(certified.client().say("PING"), "PONG");
    proxy.wait_for_metric("answering_members", 0);
}
