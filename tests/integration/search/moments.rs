//! A search shows one moment, with every acknowledged write. Writers move amounts between accounts in
//! transactions, so at each moment the accounts have the same sum.

use std::net::SocketAddr;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};

use holdfast_harness::client::{Client, Reply, encode};
use holdfast_harness::process::Node;
use holdfast_harness::replica_set::ReplicaSet;
use holdfast_storage::platform::sabotage::Switch;
use holdfast_test_support::wait::wait_until;

use super::{SUITE, check, wait_for_search};
use crate::atomicity::WORKERS;

const ACCOUNTS: usize = 40;
const CREATE: &str = "FT.CREATE accounts ON JSON PREFIX 1 account: SCHEMA $.amount AS amount NUMERIC";

fn open_accounts(client: &mut Client) {
    (0..ACCOUNTS).for_each(|number| check(client, &format!(r#"JSON.SET account:{number} $ {{"amount":0}}"#)));
    check(client, CREATE);
}

fn transfer(client: &mut Client) {
    let change = |amount: &str| {
        encode(&["JSON.NUMINCRBY", &format!("account:{}", fastrand::usize(..ACCOUNTS)), "$.amount", amount])
    };
    client.send_raw(&[encode(&["MULTI"]), change("1"), change("-1"), encode(&["EXEC"])].concat()).unwrap();
    (0..4).for_each(|_| drop(client.read().unwrap()));
}

/// The first reply that shows no moment, of this many searches while writers run.
fn broken_moment(
    master: SocketAddr,
    searched: SocketAddr,
    accounts: usize,
    searches: usize,
) -> Option<String> {
    let (is_over, mut reader) = (AtomicBool::new(false), Client::connect(searched).unwrap());
    wait_until("the index", || reader.say("FT.SEARCH accounts * LIMIT 0 0") == accounts.to_string());
    std::thread::scope(|scope| {
        for _ in 0..3 {
            scope.spawn(|| {
                let mut writer = Client::connect(master).unwrap();
                while !is_over.load(Relaxed) {
                    transfer(&mut writer);
                }
            });
        }
        let broken = (0..searches).find_map(|_| {
            // The first reads the keys, and the second only the index.
            let page = reader.say("FT.SEARCH accounts * RETURN 1 amount LIMIT 0 10000");
            let amounts = Vec::from_iter(page.split(' ').skip(1).filter_map(|word| word.parse::<i64>().ok()));
            let sum = reader.say("FT.AGGREGATE accounts * GROUPBY 0 REDUCE SUM 1 @amount AS sum");
            (amounts.len() != accounts || amounts.iter().sum::<i64>() != 0 || sum != "1 sum 0")
                .then(|| format!("{page}\n{sum}"))
        });
        is_over.store(true, Relaxed);
        broken
    })
}

#[test]
fn a_search_shows_one_moment_on_the_master_and_on_a_replica() {
    let set = ReplicaSet::formed(SUITE, "moments", &WORKERS);
    wait_for_search(&set);
    open_accounts(&mut set.client(0));
    for node in &set.nodes[..2] {
        assert_eq!(broken_moment(set.nodes[0].address(), node.address(), ACCOUNTS, 1000), None);
    }
    set.assert_no_errors_logged();
}

#[test]
fn a_search_on_a_thread_of_its_own_shows_one_moment_too() {
    let node = Node::temporary(SUITE.binary, &WORKERS);
    open_accounts(&mut node.client());
    let more = "for i=1,3000 do redis.call('JSON.SET','account:idle'..i,'$','{\"amount\":0}') end";
    assert_eq!(node.client().call(&["EVAL", more, "0"]), Reply::Null);
    assert_eq!(broken_moment(node.address(), node.address(), ACCOUNTS + 3000, 20), None);
}

#[test]
#[cfg_attr(not(debug_assertions), ignore = "a release build has no sabotage")]
fn the_readers_notice_changed_documents_and_an_index_that_is_not_built() {
    let directory = tempfile::tempdir().unwrap();
    let mut node = Node::new(SUITE.binary, directory.path(), &WORKERS);
    node.set_environment("HOLDFAST_SABOTAGE", &(Switch::ChangedDocumentsReturned as u8).to_string());
    node.start();
    open_accounts(&mut node.client());
    assert!(broken_moment(node.address(), node.address(), ACCOUNTS, 200_000).is_some());
    node.terminate();
    node.set_environment("HOLDFAST_SABOTAGE", &(Switch::UnbuiltIndexSearched as u8).to_string());
    node.start();
    let mut client = node.client();
    wait_until("a short count", || {
        check(&mut client, &format!("FT.DROPINDEX accounts\n{CREATE}"));
        client.say("FT.SEARCH accounts * LIMIT 0 0") != ACCOUNTS.to_string()
    });
}

#[test]
fn the_first_search_after_a_failover_has_every_acknowledged_write_and_keeps_what_was_shown() {
    let mut set = ReplicaSet::formed(SUITE.with_medium_timers(), "failovers", &[]);
    wait_for_search(&set);
    check(&mut set.client(0), "FT.CREATE events ON JSON SCHEMA $.number AS number NUMERIC");
    // Documents are written one after the other, so a moment has exactly the first so many.
    let known = AtomicU64::new(0);
    let count = |client: &mut Client| match client.try_call(&["FT.SEARCH", "events", "*", "LIMIT", "0", "0"])
    {
        Ok(Reply::Array(reply)) => Some(reply[0].integer() as u64),
        _ => None,
    };
    for _ in 0..3 {
        let master = set.wait_until_settled();
        let ([mut writer, mut reader], before) = ([0, 1].map(|_| set.client(master)), known.load(Relaxed));
        std::thread::scope(|scope| {
            scope.spawn(|| {
                let write = |number: &u64| {
                    let words =
                        ["JSON.SET", &format!("event:{number}"), "$", &format!(r#"{{"number":{number}}}"#)];
                    writer.try_call(&words).is_ok_and(|reply| reply.is_ok())
                };
                (before + 1..).take_while(write).for_each(|number| _ = known.fetch_max(number, Relaxed));
            });
            scope.spawn(|| {
                std::iter::from_fn(|| count(&mut reader))
                    .for_each(|shown| _ = known.fetch_max(shown, Relaxed))
            });
            wait_until("writes", || known.load(Relaxed) > before + 200);
            set.kill9(master);
        });
        let mut first = None;
        wait_until("a new master's answer", || {
            first = count(&mut set.service_client((master + 1) % 3));
            first.is_some()
        });
        assert!(first >= Some(known.load(Relaxed)), "{first:?} {known:?}");
        set.restart(master);
    }
    let master = set.wait_until_settled();
    let keys = set.nodes[master].say("DBSIZE");
    for member in 0..3 {
        wait_until("equal indexes", || {
            count(&mut set.client(member)).is_some_and(|it| it.to_string() == keys)
        });
    }
}

#[test]
fn both_parts_of_a_hybrid_search_show_the_same_moment() {
    const SEARCH: &str = "FT.HYBRID i SEARCH tea VSIM @v A FILTER cup LOAD 1 @__key LIMIT 0 0";
    let node = Node::temporary(SUITE.binary, &WORKERS);
    let mut reader = node.client();
    check(&mut reader, "FT.CREATE i SCHEMA x TEXT v VECTOR FLAT 6 TYPE INT8 DIM 1 DISTANCE_METRIC L2");
    // At each moment, exactly one of the two searches finds the key.
    check(&mut reader, "HSET key x tea v A => 2");
    let is_over = AtomicBool::new(false);
    let broken = std::thread::scope(|scope| {
        scope.spawn(|| {
            let mut writer = node.client();
            let changes = ["cup", "tea"].map(|word| encode(&["HSET", "key", "x", word])).concat().repeat(50);
            while !is_over.load(Relaxed) {
                writer.send_raw(&changes).unwrap();
                (0..100).for_each(|_| drop(writer.read().unwrap()));
            }
        });
        let broken = (0..2000).map(|_| reader.say(SEARCH)).find(|it| !it.starts_with("total_results 1 "));
        is_over.store(true, Relaxed);
        broken
    });
    assert_eq!(broken, None);
}
