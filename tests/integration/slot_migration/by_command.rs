//! Slots move by CLUSTER MIGRATESLOTS (Valkey 9) and CLUSTER MIGRATION (Redis 8.4).

use holdfast_harness::background_writers::BackgroundWriters;
use holdfast_harness::cluster::slot_of;
use holdfast_harness::mixed_keys::{assert_all_there, connect, write};
use holdfast_test_support::wait::TIMEOUT;

use super::CLUSTERS;
use super::migrations::{begin_migration, find_thousand_slots, move_slots, two_masters, wait_for_end};

#[test]
fn slots_move_under_load_without_errors_or_lost_writes() {
    let cluster = CLUSTERS.lend();
    let mut connection = connect(&cluster.addresses());
    write(&mut connection, "moves", 0..5000);
    let (first, last, from) = find_thousand_slots(&cluster);
    let to = two_masters(&cluster, first).1;
    let writers = BackgroundWriters::start(&cluster.ports(), 4, "moving");
    writers.wait_for_more(1000);
    for _ in 0..3 {
        println!("there in {:?}", move_slots(&cluster, from, to, first, last));
        assert_eq!((cluster.master_of_slot(to, last), cluster.master_of_slot(to, last + 1)), (to, from));
        writers.wait_for_more(500);
        println!("back in {:?}", move_slots(&cluster, to, from, first, last));
        writers.wait_for_more(500);
    }
    let written = writers.stop();
    println!("the longest wait of a writer was {:?}", written.longest_gap);
    assert_eq!((&written.errors, written.failures), (&Default::default(), 0), "{}", cluster.logs());
    assert_eq!(written.lost(&cluster.ports()), Vec::<String>::new(), "{}", cluster.logs());
    assert_all_there(&mut connection, "moves", 0..5000);
    cluster.wait_until_whole();
    cluster.assert_equal_digests();
    cluster.assert_no_errors_logged();
}

#[test]
fn a_stream_knows_its_messages_after_its_slot_has_moved_and_on_the_new_replica() {
    let cluster = CLUSTERS.lend();
    let slot = slot_of("orders");
    let (from, to) = two_masters(&cluster, slot);
    let add = ["XADD", "orders", "IDMP", "shop", "order 1", "*", "f", "v"];
    assert!(cluster.ask(from, &["XGROUP", "CREATE", "orders", "g", "0", "MKSTREAM"]).is_ok());
    assert!(cluster.ask(from, &["XCFGSET", "orders", "IDMP-DURATION", "9000"]).is_ok());
    let id = cluster.ask(from, &add).text();
    move_slots(&cluster, from, to, slot, slot);
    assert_eq!(cluster.ask(to, &add).text(), id);
    assert_eq!(cluster.ask(to, &["XLEN", "orders"]).integer(), 1);
    cluster.wait_until_whole();
    // The digest of a stream includes its messages.
    cluster.assert_equal_digests();
}

#[test]
fn a_master_imports_slots_as_in_redis_8() {
    let cluster = CLUSTERS.lend();
    let (from, to) = two_masters(&cluster, 5000);
    let id = cluster.ask(to, &["CLUSTER", "MIGRATION", "IMPORT", "5000", "5050"]).text();
    cluster.wait_until("the import", TIMEOUT, || {
        let status = cluster.ask(to, &["CLUSTER", "MIGRATION", "STATUS", "ID", &id]).flat();
        (!status.contains("completed")).then_some(status)
    });
    // The source may report the decision before the metadata group does.
    cluster.wait_until("the target to list the slots", TIMEOUT, || {
        (cluster.master_of_slot(to, 5050) != to).then(String::new)
    });
    assert_eq!((cluster.master_of_slot(to, 5050), cluster.master_of_slot(to, 5051)), (to, from));
    assert_eq!(cluster.ask(to, &["CLUSTER", "MIGRATION", "CANCEL", "ALL"]).integer(), 0);
    let refused = cluster.ask(to, &["CLUSTER", "MIGRATION", "IMPORT", "5000", "5001"]).to_string();
    assert!(refused.contains("already the owner"), "{refused}");
}

#[test]
fn a_master_refuses_slots_whose_keys_exceed_its_maxmemory() {
    let cluster = CLUSTERS.lend();
    write(&mut connect(&cluster.addresses()), "heavy", 0..2000);
    let (first, last, from) = find_thousand_slots(&cluster);
    let to = two_masters(&cluster, first).1;
    assert!(cluster.ask(to, &["CONFIG", "SET", "maxmemory", "1"]).is_ok());
    begin_migration(&cluster, from, to, first, last);
    let (state, why) = wait_for_end(&cluster, from);
    let address = cluster.nodes[to].address();
    let by_tool = crate::tool::tool(&format!("cluster rebalance --weight {address}=100 --node {address}"));
    assert!(cluster.ask(to, &["CONFIG", "SET", "maxmemory", "0"]).is_ok());
    assert!(by_tool.unwrap_err().contains("maxmemory"));
    assert!(state == "failed" && why.contains("maxmemory"), "{state}: {why}");
    assert_eq!(cluster.master_of_slot(to, first), from);
    assert_all_there(&mut connect(&cluster.addresses()), "heavy", 0..2000);
}

#[test]
fn a_slot_is_given_up_only_where_it_is_served() {
    let cluster = CLUSTERS.lend();
    let (from, other) = two_masters(&cluster, 300);
    let refused = cluster.ask(other, &["CLUSTER", "DELSLOTS", "300"]).to_string();
    assert!(refused.contains(&cluster.nodes[from].address().to_string()), "{refused}");
    assert_eq!(cluster.master_of_slot(other, 300), from);
}

#[test]
fn elements_in_flight_move_with_their_slot_and_their_clients_still_decide() {
    let cluster = CLUSTERS.lend();
    let (slot, in_flight) = (slot_of("in-flight"), ["HF.INFLIGHT", "in-flight"]);
    let (from, to) = two_masters(&cluster, slot);
    let [mut confirms, mut dies] = [(); 2].map(|()| cluster.client(from));
    confirms.run_all(&[
        "CONFIG SET at-least-once-keys in-flight at-least-once-confirm-time 0",
        "RPUSH in-flight a b",
    ]);
    let id = dies.say("CLIENT ID");
    assert_eq!([confirms.say("LPOP in-flight"), dies.say("LPOP in-flight")], ["a", "b"]);
    move_slots(&cluster, from, to, slot, slot);
    assert_eq!(cluster.ask(to, &in_flight).flat(), "a b");
    confirms.say(&format!("CLIENT KILL ID {id}"));
    cluster.wait_until("both elements to be decided", TIMEOUT, || {
        Some(cluster.ask(to, &in_flight).flat()).filter(|it| !it.is_empty())
    });
    assert_eq!(cluster.ask(to, &["LRANGE", "in-flight", "0", "-1"]).flat(), "b");
}
