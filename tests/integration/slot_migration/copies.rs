//! holdfast's own commands move no slots to a shard with fewer copies, unless the operator forces them.

use holdfast_harness::cluster::{ClusterUnderTest, slot_of};
use holdfast_test_support::wait::{TIMEOUT, wait_for};

use super::migrations::{begin_migration, move_slots, newest_migration, slot_count};
use super::{OPTIONS, SUITE};
use crate::tool::{assert_has, tool};

/// Starts an empty node on this machine, and returns its address.
fn start_on(cluster: &mut ClusterUnderTest, machine: &str) -> String {
    cluster.add_node(SUITE, &[OPTIONS, &["--cluster-zone", machine]].concat());
    let node = cluster.nodes.last_mut().expect("one was just added");
    node.wait_until_serves();
    node.address().to_string()
}

#[test]
fn slots_keep_their_copies_unless_the_operator_accepts_fewer() {
    let mut cluster = ClusterUnderTest::lone_nodes(SUITE, "copies", 0, &[]);
    let [old, old_replica, new] = &["a", "b", "c"].map(|machine| start_on(&mut cluster, machine));
    let run = |line: &str| tool(&format!("cluster {line} --node {old}"));
    tool(&format!("cluster create {old} {old_replica}")).unwrap();
    let library = "#!lua name=moved\nredis.register_function('here', function() return 'known' end)";
    assert_eq!(cluster.ask(0, &["FUNCTION", "LOAD", library]).text(), "moved");
    let set_minimum = |count| cluster.ask(2, &["CONFIG", "SET", "min-replicas-to-write", count]).is_ok();
    // The new master cannot take the functions when it is added, so it must get them with its slots.
    assert!(set_minimum("1"));
    let assert_refused = |copies: &str| {
        for line in ["rebalance", "rebalance --dry-run", &format!("drain {old}")] {
            assert_has(&run(line).unwrap_err(), &["have 2 copies on 2 machines", copies, "--force"]);
        }
    };
    assert_has(&run(&format!("add {new}")).unwrap(), &["no slots were moved yet", "--replica-of"]);
    assert_refused("only 1 copy on 1 machine");
    assert_eq!(slot_count(&cluster, 2), 0);

    // CLUSTER MIGRATESLOTS does what it is told, and `status` warns.
    assert!(set_minimum("0"));
    move_slots(&cluster, 0, 2, 0, 9);
    wait_for("the warning", TIMEOUT, || {
        let (Ok(text) | Err(text)) = tool(&format!("status --node {old}"));
        (!text.contains("slots 0-9 have no replica")).then_some(text)
    });
    move_slots(&cluster, 2, 0, 0, 9);

    let [beside_new, apart] = ["c", "a"].map(|machine| start_on(&mut cluster, machine));
    run(&format!("add {beside_new} --replica-of {new}")).unwrap();
    assert_refused("on 1 machine");
    assert_has(&run(&format!("add {beside_new} --replica-of {old}")).unwrap_err(), &["another master"]);
    assert_has(&run(&format!("add {apart} --replica")).unwrap(), &[&format!("is a replica of {new}")]);
    assert_has(&run("rebalance").unwrap(), &["8192 slots were moved"]);
    assert_has(&cluster.nodes[2].say("FUNCTION LIST"), &["moved"]);

    // The new shard has three copies now, and the old one has two.
    assert_has(&run(&format!("drain {new}")).unwrap_err(), &["have 3 copies on 2 machines"]);
    assert_has(&run(&format!("drain {new} --force")).unwrap(), &["8192 slots were moved"]);
}

#[test]
fn a_new_node_that_loses_its_disk_while_it_is_added_leaves_no_member_behind() {
    let mut cluster = ClusterUnderTest::lone_nodes(SUITE, "lost-while-added", 0, &[]);
    let [first, first_replica, third_copy] = ["a", "b", "c"].map(|machine| start_on(&mut cluster, machine));
    let run = |line: &str| tool(&format!("cluster {line} --node {first}"));
    tool(&format!("cluster create {first} {first_replica}")).unwrap();
    run(&format!("add {third_copy} --replica")).unwrap();
    cluster.wait_for_three_voters();
    let [new, new_replica] = ["a", "b"].map(|machine| start_on(&mut cluster, machine));
    run(&format!("add {new_replica}")).unwrap();
    let lost = cluster.id(4);
    cluster.kill9(4);
    std::fs::remove_dir_all(cluster.directory_of(4)).unwrap();
    std::fs::create_dir(cluster.directory_of(4)).unwrap();
    cluster.restart(4);
    run(&format!("add {new} --with-replica {new_replica} --force")).unwrap();
    assert!(!cluster.nodes[0].say("CLUSTER NODES").contains(&lost));
}

#[test]
fn a_node_of_another_cluster_is_refused_and_keeps_its_functions() {
    let mut cluster = ClusterUnderTest::lone_nodes(SUITE, "foreign", 0, &[]);
    let nodes = ["a", "b", "a", "b"].map(|machine| start_on(&mut cluster, machine));
    for (master, name) in [(0, "staging"), (2, "production")] {
        tool(&format!("cluster create {} {}", nodes[master], nodes[master + 1])).unwrap();
        let library =
            format!("#!lua name=shop\nredis.register_function('name', function() return '{name}' end)");
        assert_eq!(cluster.ask(master, &["FUNCTION", "LOAD", &library]).text(), "shop");
    }
    tool(&format!("cluster add {} --node {}", nodes[2], nodes[0])).unwrap_err();
    assert_eq!(cluster.ask(2, &["FCALL", "name", "0"]).text(), "production");
    let new = start_on(&mut cluster, "c");
    let refusal = tool(&format!("cluster add {new} --with-replica {} --node {}", nodes[3], nodes[0]));
    assert_has(&refusal.unwrap_err(), &["belongs to another cluster. Nothing was changed"]);
}

#[test]
fn no_slot_moves_from_or_to_a_master_that_lacks_the_replicas_of_min_replicas_to_write() {
    let mut cluster = ClusterUnderTest::formed(SUITE, "minimum", OPTIONS);
    let (lacking, other) = (cluster.master_of_slot(0, 0), cluster.master_of_slot(0, 16383));
    assert!(cluster.ask(lacking, &["CONFIG", "SET", "min-replicas-to-write", "1"]).is_ok());
    let (_, replica) = cluster.shards(lacking).into_iter().find(|(master, _)| *master == lacking).unwrap();
    let [leaving, asked] = [replica, lacking].map(|node| cluster.nodes[node].address());
    assert_has(
        &tool(&format!("cluster remove {leaving} --node {asked}")).unwrap_err(),
        &["would then reject writes"],
    );
    cluster.kill9(replica);
    cluster.wait_until("the master to miss its replica", TIMEOUT, || {
        let info = cluster.ask(lacking, &["INFO", "replication"]).text();
        (!info.contains("min_replicas_missing:1")).then_some(info)
    });
    for (from, to, slot) in [(lacking, other, 0), (other, lacking, 16383)] {
        begin_migration(&cluster, from, to, slot, slot);
        cluster.wait_until("the migration to fail", TIMEOUT, || {
            let (state, why) = newest_migration(&mut cluster.client(from));
            (!why.contains("fewer replicas than min-replicas-to-write")).then(|| format!("{state}: {why}"))
        });
    }
}

#[test]
fn whole_shards_join_and_leave_and_a_drained_shard_gets_no_slots_meanwhile() {
    let mut cluster = ClusterUnderTest::lone_nodes(SUITE, "shards", 0, &[]);
    let nodes = ["a", "b", "a", "b", "a", "b"].map(|machine| start_on(&mut cluster, machine));
    let [first, first_replica, second, second_replica, third, third_replica] = &nodes;
    let run = |line: &str| tool(&format!("cluster {line} --node {first}"));
    tool(&format!("cluster create {first} {first_replica}")).unwrap();
    assert!(cluster.ask(0, &["SET", "key", "kept"]).is_ok());

    assert_has(&run(&format!("add {second} --with-replica {second}")).unwrap_err(), &["named twice"]);
    let taken = run(&format!("add {second} --with-replica {first_replica}")).unwrap_err();
    assert_has(&taken, &["is a replica in another shard"]);
    let add_second = format!("add {second} --with-replica {second_replica}");
    assert_has(&run(&add_second).unwrap(), &["8192 slots were moved"]);
    assert_has(&run(&add_second).unwrap(), &["is a replica already", "no slots have to move"]);
    // The keys of the second shard do not fit into the first one, so the shard is not even marked.
    assert_eq!(
        cluster.nodes[2].say(&format!("SETRANGE {} 9000000 x", cluster.key_served_by(2, "large"))),
        "9000001"
    );
    let limit = cluster.client(0).info::<u64>("used_memory") + 4_000_000;
    assert!(cluster.ask(0, &["CONFIG", "SET", "maxmemory", &limit.to_string()]).is_ok());
    assert_has(&run(&format!("drain {second}")).unwrap_err(), &["no slots were moved", "its maxmemory is"]);
    assert!(!cluster.nodes[0].say("CLUSTER NODES").contains("drained"));
    assert!(cluster.ask(0, &["CONFIG", "SET", "maxmemory", "0"]).is_ok());
    assert_eq!(cluster.nodes[2].say(&format!("DEL {}", cluster.key_served_by(2, "large"))), "1");
    run(&format!("drain {second}")).unwrap();
    // Nothing gives the drained shard slots, until the operator takes it back.
    assert_has(&run("rebalance").unwrap(), &["no slots have to move"]);
    assert_has(&run(&add_second).unwrap_err(), &["is drained", "--undo"]);
    assert_has(&run(&format!("drain {first}")).unwrap_err(), &["no shard is left"]);
    let by_hand = format!("CLUSTER MIGRATESLOTS SLOTSRANGE 0 9 NODE {}", cluster.id(2));
    assert_has(&cluster.nodes[0].say(&by_hand), &["is drained"]);
    assert_has(&tool(&format!("status --node {first}")).unwrap_or_else(|text| text), &[" drained "]);
    run(&format!("drain --undo {second_replica}")).unwrap();
    assert_has(&run("rebalance --dry-run").unwrap(), &["8192 slots would be moved"]);
    run(&format!("drain {second_replica}")).unwrap();
    run(&format!("add {third} --with-replica {third_replica}")).unwrap();
    assert_eq!([0, 2, 4].map(|node| slot_count(&cluster, node)), [8192, 0, 8192]);

    // The command is sent to a node that leaves, and names the shard by its replica.
    let text = tool(&format!("cluster remove --shard {third_replica} --node {third}")).unwrap();
    assert_has(&text, &[&format!("{third} is no longer"), &format!("{third_replica} is no longer")]);
    assert_eq!([0, 2].map(|node| slot_count(&cluster, node)), [16_384, 0]);
    run(&format!("remove --shard {second}")).unwrap();
    assert_eq!(cluster.ask(0, &["CLUSTER", "NODES"]).text().lines().count(), 2);
    // A removed node ends up alone and empty, but with these timers it may take long to learn of its removal.
    let removed = start_on(&mut cluster, "a");
    assert_has(&run(&format!("remove --shard {removed}")).unwrap(), &["nothing to remove"]);
    assert_has(&run("remove --shard 127.0.0.1:1").unwrap_err(), &["is not a member"]);
    assert_eq!(cluster.ask(0, &["GET", "key"]).text(), "kept");
    assert_has(&run(&format!("remove --shard {first}")).unwrap_err(), &["no node of another shard"]);
}

#[test]
fn a_new_master_gets_half_of_the_bytes_although_they_are_all_in_low_slots() {
    let mut cluster = ClusterUnderTest::lone_nodes(SUITE, "bytes", 0, &[]);
    let [old, new] = &["a", "b"].map(|machine| start_on(&mut cluster, machine));
    tool(&format!("cluster create {old} --replicas 0")).unwrap();
    let keys = (0..).map(|number| format!("large:{number}")).filter(|key| slot_of(key) < 4000);
    keys.take(8).for_each(|key| _ = cluster.ask(0, &["SETRANGE", &key, "1000000", "x"]).integer());
    assert_has(&tool(&format!("cluster add {new} --node {old}")).unwrap(), &["MiB → ", "were moved, with "]);
    assert_eq!([0, 1].map(|node| cluster.ask(node, &["DBSIZE"]).integer()), [4, 4]);
    assert_eq!(slot_count(&cluster, 1), 8192);
    assert_has(&tool(&format!("cluster rebalance --node {old}")).unwrap(), &["no slots have to move"]);
}
