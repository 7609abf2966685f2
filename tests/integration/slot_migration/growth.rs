//! A cluster of three shards grows to four and shrinks again, while clients read and write. A fourth shard
//! joins and gets a quarter of the slots. Then slots move again and again, and a node is killed at a step of
//! each migration. At last the shard is drained and leaves.
//!
//! In a long run each of five nodes is killed at each of five steps. Otherwise each is killed at two.

use std::net::SocketAddr;

use holdfast_harness::cluster::{ClusterUnderTest, redis_cli, slot_of, text_of};
use holdfast_harness::mixed_keys::{assert_all_there, connect, write};
use holdfast_harness::recorded_clients::RecordedClients;
use holdfast_test_support::long_run::{is_long_run, setting};
use holdfast_test_support::wait::TIMEOUT;

use super::migrations::{
    MIGRATIONS_MAX, STEPS, begin_migration, holdfast_cluster, move_slots, only_server, slot_count,
    two_masters, wait_for_end, wait_for_step,
};
use super::{OPTIONS, SUITE};

/// Nodes of the first three shards.
const OLD_NODES: usize = 6;
/// Slots that move in each round. The first master gives its last slots to the new shard, and these are among
/// them.
const MOVING: (u16, u16) = (4200, 5199);
const USUAL_SEED: u64 = 1;

/// The node that is killed during a migration.
#[derive(Clone, Copy, Debug)]
enum Victim {
    Source,
    Target,
    ReplicaOfSource,
    ReplicaOfTarget,
    MetadataLeader,
}

const VICTIMS: [Victim; 5] = [
    Victim::Source,
    Victim::Target,
    Victim::ReplicaOfSource,
    Victim::ReplicaOfTarget,
    Victim::MetadataLeader,
];

impl Victim {
    fn find(self, cluster: &ClusterUnderTest, (from, to): (usize, usize)) -> usize {
        match self {
            Self::Source => from,
            Self::Target => to,
            Self::ReplicaOfSource => cluster.replica_of(0, from),
            Self::ReplicaOfTarget => cluster.replica_of(0, to),
            Self::MetadataLeader => cluster.metadata_leader(0).expect("a whole cluster has a leader"),
        }
    }
}

/// All pairs of a step and a victim. Each consecutive group of five has each step and each victim once.
fn steps_and_victims(seed: u64) -> Vec<(&'static str, Victim)> {
    let mut victims = VICTIMS;
    fastrand::Rng::with_seed(seed).shuffle(&mut victims);
    let (steps, count) = (STEPS.len(), STEPS.len() * VICTIMS.len());
    (0..count).map(|n| (STEPS[n % steps], victims[(n + n / steps) % VICTIMS.len()])).collect()
}

/// The rounds of this run.
fn rounds() -> Vec<(&'static str, Victim)> {
    let asked_for = setting("HOLDFAST_TEST_ROUNDS");
    let seed = setting("HOLDFAST_TEST_SEED").unwrap_or_else(|| match asked_for {
        Some(_) => fastrand::u64(..),
        None => USUAL_SEED,
    });
    println!("HOLDFAST_TEST_SEED={seed}");
    let steps = if is_long_run() { STEPS.len() } else { 2 };
    let count = asked_for.map_or(steps * VICTIMS.len(), |count| count as usize);
    steps_and_victims(seed).into_iter().cycle().take(count).collect()
}

/// Waits until every shard has a master that runs.
fn wait_for_masters(cluster: &ClusterUnderTest, count: usize) {
    cluster.wait_until("another node to lead", TIMEOUT, || {
        let masters = cluster.running().into_iter().filter(|&index| cluster.is_master(index)).count();
        (masters < count).then(|| format!("{masters} masters"))
    });
}

/// Kills a node when a migration of the slots has reached a step. Returns when the node is back, the cluster
/// is whole and the migration is over.
fn kill_during_migration(
    cluster: &mut ClusterUnderTest,
    clients: &RecordedClients,
    step: &str,
    victim: Victim,
) {
    let shards = cluster.shards(0).len();
    // Otherwise a killed master whose replica has just come back is not replaced.
    cluster.wait_replicas_caught_up();
    for _ in 0..MIGRATIONS_MAX {
        let (from, to) = two_masters(cluster, MOVING.0);
        let killed = victim.find(cluster, (from, to));
        let mut source = cluster.client(from);
        clients.wait_for_more(100);
        begin_migration(cluster, from, to, MOVING.0, MOVING.1);
        if !wait_for_step(&mut source, step) {
            wait_for_end(cluster, from);
            continue;
        }
        clients.hurry();
        cluster.kill9(killed);
        wait_for_masters(cluster, shards);
        cluster.restart(killed);
        cluster.wait_until_whole();
        if killed != from {
            wait_for_end(cluster, from);
        }
        return;
    }
    panic!("{step} was never seen\n{}", cluster.logs());
}

/// Hash tags for the clients' keys. Every other one is in a slot that moves in each round.
fn tags() -> Vec<String> {
    let names = |is_moving: bool| {
        let names = (0..).map(|number| format!("grown:{number}"));
        names.filter(move |name| (MOVING.0..=MOVING.1).contains(&slot_of(name)) == is_moving)
    };
    names(true).zip(names(false)).take(2).flat_map(|(moving, staying)| [moving, staying]).collect()
}

/// Waits until clients have used the cluster as it is now, and prints how long they had to wait since this
/// was last called.
fn print_longest_wait(clients: &RecordedClients, what: &str) {
    clients.wait_for_more(200);
    println!("{what}: the longest time without an answer was {:?}", clients.observed.take_longest_wait());
}

/// Starts a new shard, a master with a replica, and gives it a quarter of the slots. Returns its nodes.
fn add_shard(cluster: &mut ClusterUnderTest) -> [usize; 2] {
    let library = "#!lua name=moved\nredis.register_function('here', function() return 'known' end)";
    for (master, _) in cluster.shards(0) {
        assert_eq!(cluster.ask(master, &["FUNCTION", "LOAD", library]).text(), "moved");
    }
    let [new, replica] = [OLD_NODES, OLD_NODES + 1];
    for (node, options) in [(new, &[][..]), (replica, &["--replica"])] {
        cluster.add_node(SUITE, OPTIONS);
        cluster.nodes[node].wait_until_serves();
        let address = cluster.nodes[node].address().to_string();
        holdfast_cluster(cluster, &[&["add", &address], options].concat());
    }
    let text = holdfast_cluster(cluster, &["rebalance"]);
    assert!(text.contains("→ 4096") && slot_count(cluster, new) == 4096, "{text}");
    let key = cluster.key_served_by(new, "any");
    assert_eq!(cluster.ask(new, &["FCALL", "here", "1", &key]).text(), "known");
    cluster.wait_until_whole();
    [new, replica]
}

/// Gives the slots of a shard to the others, and removes its nodes, the last ones, from the cluster.
fn remove_shard(cluster: &mut ClusterUnderTest, clients: &RecordedClients, nodes: [usize; 2]) {
    let errors = clients.observed.errors();
    let master = if cluster.is_master(nodes[0]) { nodes[0] } else { nodes[1] };
    let replica = nodes[0] + nodes[1] - master;
    holdfast_cluster(cluster, &["drain", &cluster.nodes[master].address().to_string()]);
    assert_eq!(slot_count(cluster, master), 0);
    print_longest_wait(clients, "the shard was drained");
    assert_eq!(clients.observed.errors(), errors, "no client notices that slots move");
    cluster.wait_caught_up(master, replica);
    assert_eq!(cluster.ask(master, &["DBSIZE"]).integer(), 0);
    assert_eq!(cluster.digest(master), cluster.digest(replica), "{}", cluster.logs());
    for node in [replica, master] {
        let output = redis_cli(&["--cluster", "del-node", &cluster.addresses()[0], &cluster.id(node)]);
        assert!(output.status.success(), "{}\n{}", text_of(&output), cluster.logs());
    }
    cluster.nodes.truncate(OLD_NODES);
    cluster.wait_until_whole();
}

#[test]
fn a_shard_joins_nodes_are_killed_at_any_step_of_a_migration_and_the_shard_leaves() {
    let mut cluster = ClusterUnderTest::formed(SUITE, "growing", OPTIONS);
    write(&mut connect(&cluster.addresses()), "growing", 0..3000);
    let addresses: Vec<SocketAddr> = cluster.nodes.iter().map(|node| node.address()).collect();
    let tags = tags();
    let clients = RecordedClients::start_on_tags(&addresses, (8, 8), &tags, 1);
    print_longest_wait(&clients, "before");
    let new = add_shard(&mut cluster);
    print_longest_wait(&clients, "a shard has joined");
    assert_eq!(clients.observed.errors(), Default::default(), "no client notices that slots move");
    let moving = format!("{{{}}}", tags[0]);
    assert_eq!(only_server(&cluster, &moving), new[0]);
    for (step, victim) in rounds() {
        kill_during_migration(&mut cluster, &clients, step, victim);
        // Node 0 may learn of the migration's end after its source.
        cluster.wait_until("node 0 to name the server", TIMEOUT, || {
            let (named, server) = (two_masters(&cluster, MOVING.0).0, only_server(&cluster, &moving));
            (named != server).then(|| format!("it names {named}, and {server} serves"))
        });
        let (from, to) = two_masters(&cluster, MOVING.0);
        move_slots(&cluster, from, to, MOVING.0, MOVING.1);
        assert_eq!(only_server(&cluster, &moving), to);
        print_longest_wait(&clients, &format!("{victim:?} was killed at {step}"));
    }
    remove_shard(&mut cluster, &clients, new);
    // A node that was killed cannot answer. Until another one leads, a client that asks for its slots may get
    // this error, and has to ask again. The same happens to clients that still know a node that has left the
    // cluster.
    let errors = clients.observed.errors();
    println!("errors: {errors:#?}");
    assert!(errors.keys().all(|text| text.starts_with("CLUSTERDOWN ")), "{errors:#?}\n{}", cluster.logs());
    let (verdict, findings) = clients.judge();
    println!("{verdict}{findings}");
    let is_right = verdict.is_linearizable() && findings.is_clean();
    assert!(is_right && verdict.answered > 1000, "{verdict}{findings}\n{}", cluster.logs());
    assert_all_there(&mut connect(&cluster.addresses()), "growing", 0..3000);
    cluster.assert_equal_digests();
    cluster.assert_no_errors_logged();
}
