//! A hundred nodes; and random faults of all kinds.

use super::*;

#[test]
fn a_hundred_nodes_agree_and_fail_over() {
    let mut w = World::with(cluster(50, 1), 1);
    assert!(w.all_ok());
    w.kill(20);
    let took = w.run_until(3 * TIMEOUT_MS, |w| w.master_of(20, 1) == 70).expect("a successor");
    assert!(took <= TIMEOUT_MS + 1700, "{took}");
    let all_know = |w: &World| {
        (1..=100)
            .filter(|n| *n != 20)
            .all(|n| w.view(n).node(node_id(20)).unwrap().liveness.health == Health::Failed)
    };
    assert!(w.run_until(1000, all_know).is_some());
    w.run(1000);
    let (messages, reports) = (w.messages, w.reports);
    w.run(10_000);
    let per_node_second = (w.messages - messages) / 1000;
    // For comparison: Redis pings each of the other nodes every half timeout. That is 99 pings a second here,
    // and as many pongs. A quarter of the messages counted here renew leases.
    assert!(per_node_second <= 130, "{per_node_second} messages per node and second");
    std::println!(
        "100 nodes: failover {took} ms; {per_node_second} messages, {} reports per node and second",
        (w.reports - reports) / 1000
    );
    w.start(20);
    assert!(w.run_until(3 * TIMEOUT_MS, World::all_ok).is_some());
}

/// Random kills, starts, freezes, cuts and failovers. When they stop, the cluster is whole again within a
/// time limit.
#[test]
fn after_random_faults_the_cluster_recovers() {
    for seed in 0..40 {
        let mut w = three_and_three(seed);
        let mut rng = crate::gossip::random::Random::new(seed * 31 + 7);
        let mut any = |below: usize| rng.below(below);
        for _ in 0..40 {
            let (a, b) = (any(6) as u8 + 1, any(6) as u8 + 1);
            match any(9) {
                0 | 1 => w.kill(a),
                2 if w.is_down(a) => w.start(a),
                3 => w.freeze(a, true),
                4 => w.freeze(a, false),
                5 => w.cut_one_way(a, b, a != b),
                6 => w.partition(&[a], &[b], false),
                7 => w.command(a, asked(AdminRequest::Failover(Failover::Graceful))),
                _ => w.command(a, asked(AdminRequest::Failover(Failover::Force))),
            }
            for n in 1..=6 {
                w.write(n);
            }
            w.run(any(1500) as u64);
            w.registry(1).check_invariants();
        }
        let all = [1, 2, 3, 4, 5, 6];
        w.partition(&all, &all, false);
        for n in all {
            w.freeze(n, false);
            if w.is_down(n) {
                w.start(n);
            }
        }
        let whole = |w: &World| {
            let settled = w.registry(1).shards.values().all(|s| s.pending.is_none());
            settled && w.all_ok() && all.iter().all(|n| *w.view(*n).registry == *w.registry(1))
        };
        assert!(w.run_until(8 * TIMEOUT_MS, whole).is_some(), "seed {seed}: {:#?}", w.registry(1).shards);
        w.run(500);
        for shard in [1, 2, 3] {
            let master = w.master_of(shard, 1);
            assert!(w.write(master), "seed {seed}: master {master} of shard {shard} takes writes");
            w.run(200);
            let replicas = &w.registry(1).shards[&shard_id(shard)].replicas;
            assert!(replicas.iter().all(|r| w.log_of(node_number(*r)) == w.log_of(master)), "and all follow");
        }
    }
}
