//! A node's log goes back in time: an older copy of its directory was put in its place.

use std::sync::Arc;
use std::vec;

use holdfast_ids::LogPoint;

use super::*;
use crate::testing::apply_ok;

/// Three shards of two with `write-ack in-sync`, all in sync.
fn in_sync_pairs(seed: u64) -> World {
    let mut w = World::with(cluster(3, 1), seed);
    for n in 1..=6 {
        let settings = Settings { write_ack: WriteAck::InSync, ..w.nodes[&node_id(n)].settings };
        w.command(n, Input::Settings(settings));
    }
    for n in 1..=3 {
        let expected = w.registry(1).shards[&shard_id(n)].expected();
        let from = BTreeSet::from([node_id(n)]);
        let to = BTreeSet::from([node_id(n), node_id(n + 3)]);
        w.propose(1, Change::SetInSync { shard: shard_id(n), expected, from, to });
    }
    w.run(500);
    for _ in 0..5 {
        assert!(w.write(2));
    }
    w.run(500);
    assert_eq!(w.log_of(5), w.log_of(2));
    w
}

fn newest(w: &World) -> LogPoint {
    w.acknowledged[&shard_id(2)]
}

#[test]
fn a_master_that_starts_with_less_than_its_replica_does_not_stay_master() {
    for seed in 0..10 {
        let mut w = in_sync_pairs(seed);
        let newest = newest(&w);
        if seed % 2 == 0 {
            w.kill_process(2);
        } else {
            (1..=6).for_each(|n| w.kill_process(n));
        }
        w.truncate_log(2, 300);
        (1..=6).filter(|n| w.is_down(*n)).collect::<Vec<_>>().into_iter().for_each(|n| w.start(n));
        w.run(4 * TIMEOUT_MS);
        assert_eq!(w.master_of(2, 1), 5, "seed {seed}: the newer replica is master");
        assert!(w.log_of(5) >= newest);
    }
}

#[test]
fn a_replica_that_starts_with_less_than_it_had_is_not_promoted_before_it_has_caught_up() {
    let mut w = in_sync_pairs(3);
    let newest = newest(&w);
    w.kill_process(5);
    w.truncate_log(5, 300);
    w.nodes.get_mut(&node_id(5)).unwrap().stalled = true;
    w.start(5);
    w.run(100);
    w.kill_process(2);
    w.run(4 * TIMEOUT_MS);
    assert_eq!(w.master_of(2, 1), 2, "the replica lacks acknowledged writes");
    w.nodes.get_mut(&node_id(5)).unwrap().stalled = false;
    w.start(2);
    w.run(4 * TIMEOUT_MS);
    assert!(w.log_of(2) >= newest && w.serving(slots(6000, 6000)).len() == 1);
}

#[test]
fn an_older_master_does_not_win_because_its_replica_hears_of_the_election_late() {
    let mut w = in_sync_pairs(4);
    (1..=6).for_each(|n| w.kill_process(n));
    w.truncate_log(2, 300);
    (1..=6).for_each(|n| w.start(n));
    w.without_registries.insert(node_id(5));
    w.run(2 * TIMEOUT_MS);
    assert!(!w.write(2), "only the replica has every acknowledged write");
    w.without_registries.clear();
    w.run(4 * TIMEOUT_MS);
    assert_eq!(w.master_of(2, 1), 5);
}

/// Also covers the case where all nodes restart and the master itself then leads the metadata group.
#[test]
fn an_older_directory_of_a_master_without_replicas_serves_only_when_an_operator_accepts_the_loss() {
    for (master, all_start_again) in [(1, true), (2, true), (2, false)] {
        let mut w = World::with(cluster(3, 0), 1);
        let slot = slots(6000 * u16::from(master - 1), 6000 * u16::from(master - 1));
        (0..5).for_each(|_| assert!(w.write(master)));
        w.run(500);
        let stopped: Vec<u8> = (1..=3).filter(|n| all_start_again || *n == master).collect();
        stopped.iter().for_each(|n| w.kill_process(*n));
        w.truncate_log(master, 300);
        stopped.iter().for_each(|n| w.start(*n));
        for _ in 0..4 * TIMEOUT_MS {
            w.run(1);
            assert!(!w.write(master), "master {master} lacks acknowledged writes: {:?}", w.events);
        }
        w.command(master, asked(AdminRequest::Failover(Failover::AcceptLoss { only_asks: false })));
        let leads = w.run_until(TIMEOUT_MS, |w| w.serving(slot) == [master]);
        assert!(leads.is_some(), "{:?} {:?}", w.answers, w.events);
        w.run(2 * TIMEOUT_MS);
        assert!(w.write(master));
    }
}

/// A snapshot of a directory holds the registry of its moment, or an earlier one.
#[test]
fn an_older_directory_is_fenced_before_its_start_is_recorded_whatever_registry_it_holds() {
    let shard = shard_id(2);
    for (is_from_replica, all_start_again) in [(false, false), (false, true), (true, false)] {
        let mut w = World::with(cluster(3, 1), 1);
        let master = if is_from_replica { 5 } else { 2 };
        w.run(500);
        w.kill_process(7 - master);
        let mut stored = w.nodes[&node_id(master)].applied.clone();
        let expected = w.registry(1).shards[&shard].expected();
        let election = Change::BeginElection { shard, expected, candidate: None };
        w.propose(1, election.clone());
        if !is_from_replica {
            apply_ok(Arc::make_mut(&mut stored), election);
        }
        assert!(w.run_until(4 * TIMEOUT_MS, |w| w.serving(slots(6000, 6000)) == [master]).is_some());
        w.run(500);
        (0..5).for_each(|_| assert!(w.write(master)));
        w.run(500);
        let newer = w.registry(1).nodes[&node_id(master)].incarnation;
        let stopped = if all_start_again { vec![1, 2, 3, 4, 6] } else { vec![master] };
        for n in &stopped {
            w.kill_process(*n);
            w.nodes.get_mut(&node_id(*n)).unwrap().applied = stored.clone();
            w.without_registries.insert(node_id(*n));
        }
        w.truncate_log(master, 300);
        stopped.iter().for_each(|n| w.start(*n));
        w.run(500);
        w.without_registries.clear();
        w.run(2 * TIMEOUT_MS);
        assert_ne!(w.registry(1).nodes[&node_id(master)].incarnation, newer);
        let last = w.registry(1).shards[&shard].last_acknowledging_start(node_id(master));
        assert_eq!(last, Some(newer), "from a replica: {is_from_replica}, all start: {all_start_again}");
    }
}

#[test]
fn a_power_cut_that_takes_the_first_record_of_an_epoch_makes_no_directory_an_older_one() {
    let at = |epoch, lsn| LogPoint { epoch: Epoch(epoch), lsn: holdfast_ids::Lsn(lsn) };
    let before =
        LogReport { written: at(5, 980), durable_lsn: at(4, 900).lsn, whole: true, ..LogReport::default() };
    let lacks = |written| LogReport { written, ..before }.lacks(before.synced().unwrap());
    assert_eq!([at(4, 900), at(4, 899), at(6, 10)].map(lacks), [false, true, false]);
}
