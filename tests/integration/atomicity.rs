//! What is atomic in one Redis is atomic for every reader here. Writers keep invariants that span slots and
//! databases, and readers look at them with each command that reads several keys or a whole database. These
//! are real threads: the simulation has one worker, and so never interrupts a request.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};

use holdfast_harness::client::{Client, Reply, encode};
use holdfast_harness::cluster::Suite;
use holdfast_harness::process::Node;
use holdfast_harness::replica_set::ReplicaSet;
use holdfast_storage::platform::sabotage::Switch;
use holdfast_test_support::long_run::is_long_run;
use holdfast_test_support::wait::wait_until;

const SUITE: Suite = crate::suite("atomicity");
/// The options that let requests of one node run at the same time.
pub const WORKERS: [&str; 2] = ["--io-threads", "4"];
/// How often each reader looks at each invariant, and each writer writes, at least.
const ROUNDS: u64 = 150;
/// The same for function libraries. After each change of one, every node reads all its slots.
const LIBRARY_ROUNDS: u64 = 20;

/// Commands are separated by `; `, and their arguments by spaces. In a script `~` stands for a space.
struct Invariant {
    first: &'static str,
    /// Leads back to the state after `first`. It is repeated all the time.
    cycle: &'static str,
    /// Reads, each with the sum of the numbers in its last reply. Any other text counts as 1.
    reads: &'static [(&'static str, i64)],
}

const COUNT_BY_SCAN: &str = "EVAL local~found,at=0,'0'~repeat~local~page=redis.call('scan',at,'count',1)~\
                             at,found=page[1],found+#page[2]~until~at=='0'~return~found 0";

/// Each is in the database with its index.
const INVARIANTS: [Invariant; 6] = [
    // Money moves between accounts.
    Invariant {
        first: "MSET a 100 b 0 c 0; RPUSH accounts a b c",
        cycle: "MULTI; DECRBY a 7; INCRBY b 7; EXEC; MSET a 0 b 1 c 99; \
                EVAL redis.call('set','a',100)~redis.call('set','b',0)~redis.call('set','c',0) 0",
        reads: &[
            ("MGET a b c", 100),
            ("MULTI; GET c; GET b; GET a; EXEC", 100),
            ("SORT_RO accounts BY nosort GET *", 100),
            ("EVAL return~redis.call('get','a')+redis.call('get','c')+redis.call('get','b') 0", 100),
        ],
    },
    // An element moves between collections.
    Invariant {
        first: "SADD a x; SADD c x y",
        cycle: "SMOVE a b x; SMOVE b a x",
        reads: &[
            ("SUNION a b", 1),
            ("SINTER a b", 0),
            ("SDIFF c a b", 1),
            ("ZUNION 2 a b WITHSCORES", 2),
            ("SINTERCARD 2 a b", 0),
        ],
    },
    // The only key is renamed.
    Invariant {
        first: "SET a x",
        cycle: "RENAME a b; RENAME b c; RENAME c a",
        reads: &[
            ("EXISTS a b c", 1),
            ("KEYS *", 1),
            ("DBSIZE", 1),
            ("RANDOMKEY", 1),
            ("MULTI; KEYS *; DBSIZE; RANDOMKEY; EXEC", 3),
            ("EVAL return~redis.call('keys','*') 0", 1),
            (COUNT_BY_SCAN, 1),
        ],
    },
    // Keys come and go one at a time, and one of them is always there.
    Invariant {
        first: "SET a x",
        cycle: "SET b x; DEL a; SET a x; DEL b",
        reads: &[
            ("RANDOMKEY", 1),
            ("EVAL return~redis.call('dbsize')-#redis.call('keys','*') 0", 0),
            ("EVAL return~redis.call('dbsize')-redis.call('exists','a')-redis.call('exists','b') 0", 0),
        ],
    },
    // A library is there exactly when a key is not. Its entry in the list has nine texts.
    Invariant {
        first: "SET a 9",
        cycle: "MULTI; DEL a; FUNCTION LOAD #!lua~name=l\nredis.register_function('f',function()~end); EXEC; \
                MULTI; SET a 9; FUNCTION DELETE l; EXEC",
        reads: &[("MULTI; FUNCTION LIST; GET a; EXEC", 9)],
    },
    // Keys move between this database and the next.
    Invariant {
        first: "MSET a x b x",
        cycle: "MOVE a 6; SELECT 6; MOVE a 5; SELECT 5",
        reads: &[
            ("MULTI; DBSIZE; SELECT 6; DBSIZE; SELECT 5; EXEC", 4),
            (
                "EVAL local~here=redis.call('dbsize')~redis.call('select',6)~return~here+redis.call('dbsize') 0",
                2,
            ),
            (
                "EVAL local~all=0~for~keys~in~redis.call('info','keyspace'):gmatch('db[56]:keys=(%d+)')~do~all=all+keys~end~return~all 0",
                2,
            ),
        ],
    },
];

/// Sends the commands in one packet, and returns the last reply.
fn pipeline(client: &mut Client, commands: &str) -> Reply {
    let words = |command: &str| Vec::from_iter(command.split(' ').map(|word| word.replace('~', " ")));
    let requests = Vec::from_iter(commands.split("; ").map(|command| encode(&words(command))));
    client.send_raw(&requests.concat()).expect("sent");
    let replies = requests.iter().map(|_| client.read().expect("a reply"));
    replies
        .inspect(|reply| assert!(!matches!(reply, Reply::Error(_)), "{commands}: {reply}"))
        .last()
        .expect("a command")
}

fn sum(reply: &Reply) -> i64 {
    match reply {
        Reply::Array(replies) => replies.iter().map(sum).sum(),
        Reply::Null => 0,
        other => other.flat().parse().unwrap_or(1),
    }
}

fn connect(address: SocketAddr, database: usize) -> Client {
    let mut client = Client::connect(address).expect("a connection");
    pipeline(&mut client, &format!("SELECT {database}"));
    client
}

/// Writes at `master`, and reads at each of `readers`, which get its changes.
///
/// # Panics
/// When a reader has seen a state that breaks an invariant.
pub fn check(master: SocketAddr, readers: &[SocketAddr]) {
    let broken = Vec::from_iter(broken_invariants(master, readers));
    assert!(broken.is_empty(), "{broken:#?}");
}

/// As [`check`], for a standby. It gets function libraries apart from the keys of their transaction, which is
/// a known defect (`docs/operations/standby.md`).
pub fn check_keys(master: SocketAddr, readers: &[SocketAddr]) {
    let mut broken = Vec::from_iter(broken_invariants(master, readers));
    broken.retain(|read| !read.contains("FUNCTION LIST"));
    assert!(broken.is_empty(), "{broken:#?}");
}

/// What the readers have seen, for one invariant after the other.
fn broken_invariants(master: SocketAddr, readers: &[SocketAddr]) -> impl Iterator<Item = String> {
    for (database, invariant) in INVARIANTS.iter().enumerate() {
        pipeline(&mut connect(master, database), invariant.first);
    }
    pipeline(&mut connect(master, 0), "SET ready 1");
    for &reader in readers {
        wait_until("the reader has the keys", || connect(reader, 0).say("GET ready") == "1");
    }
    INVARIANTS.iter().enumerate().flat_map(move |(database, Invariant { cycle, reads, .. })| {
        let least = if cycle.contains("FUNCTION") && !is_long_run() { LIBRARY_ROUNDS } else { ROUNDS };
        let mut broken = BTreeSet::new();
        let (is_over, written) = (&AtomicBool::new(false), &AtomicU64::new(0));
        std::thread::scope(|scope| {
            let writer = scope.spawn(move || {
                let (mut client, cycles) = (connect(master, database), [*cycle; 8].join("; "));
                while !is_over.load(Relaxed) {
                    pipeline(&mut client, &cycles);
                    written.fetch_add(1, Relaxed);
                }
            });
            let read = |address: SocketAddr| {
                let (mut client, mut broken, mut rounds) = (connect(address, database), BTreeSet::new(), 0);
                while (rounds < least || written.load(Relaxed) < least) && !writer.is_finished() {
                    for (commands, wanted) in *reads {
                        let found = sum(&pipeline(&mut client, commands));
                        broken.extend((found != *wanted).then(|| format!("{address}: {commands}: {found}")));
                    }
                    rounds += 1;
                }
                broken
            };
            let results = std::thread::scope(|scope| {
                let readers =
                    Vec::from_iter(readers.iter().map(|&address| scope.spawn(move || read(address))));
                Vec::from_iter(readers.into_iter().map(|reader| reader.join()))
            });
            is_over.store(true, Relaxed);
            broken.extend(results.into_iter().flat_map(|result| result.expect("the reader got its replies")));
        });
        broken
    })
}

/// Whether the readers of `address` notice a broken rule. They need luck, so they look several times.
fn is_noticed(master: SocketAddr, address: SocketAddr) -> bool {
    (0..50).any(|_| {
        pipeline(&mut connect(master, 0), "FLUSHALL; WAIT 2 1000");
        broken_invariants(master, &[address; 2]).next().is_some()
    })
}

#[test]
#[cfg_attr(not(debug_assertions), ignore = "a release build has no sabotage")]
fn the_readers_notice_a_replica_that_applies_groups_in_parts_and_walks_that_others_interrupt() {
    let mut set = ReplicaSet::stopped(SUITE, "sabotage", 3, &WORKERS);
    for (node, switch) in set.nodes.iter_mut().zip([Switch::WalksInterrupted, Switch::GroupsAppliedInParts]) {
        node.set_environment("HOLDFAST_SABOTAGE", &(switch as u8).to_string());
    }
    set.restart_all();
    set.form();
    for node in &set.nodes[..2] {
        assert!(is_noticed(set.nodes[0].address(), node.address()), "{}", node.address());
    }
}

#[test]
fn no_client_of_a_lone_node_sees_a_state_that_never_was() {
    let node = Node::temporary(SUITE.binary, &WORKERS);
    check(node.address(), &[node.address(); 2]);
}

#[test]
fn no_client_of_any_member_of_a_replica_set_sees_a_state_that_never_was() {
    let set = ReplicaSet::formed(SUITE, "members", &WORKERS);
    check(set.service_address(0), &[set.service_address(0), set.nodes[1].address(), set.nodes[2].address()]);
    set.assert_no_errors_logged();
}

#[test]
fn a_script_can_flush_a_slot_of_a_replica_set() {
    let set = ReplicaSet::formed(SUITE, "flushslot", &[]);
    let script = "EVAL redis.call('cluster','flushslot',redis.call('cluster','keyslot','a')) 0";
    assert_eq!(pipeline(&mut set.client(0), &format!("MSET a 1 b 1; {script}; EXISTS a b")).integer(), 1);
}
