//! Which members may take over with `write-ack in-sync`, and what happens when none of them can be reached.

use super::*;

#[test]
fn under_in_sync_only_members_of_the_set_may_win() {
    let mut w = World::with(cluster(1, 4), 3);
    for n in 1..=5 {
        let settings = Settings { write_ack: WriteAck::InSync, ..w.nodes[&node_id(n)].settings };
        w.command(n, Input::Settings(settings));
    }
    let expected = w.registry(1).shards[&shard_id(1)].expected();
    let from = BTreeSet::from([node_id(1)]);
    let to = BTreeSet::from([node_id(1), node_id(5)]);
    w.propose(1, Change::SetInSync { shard: shard_id(1), expected, from, to });
    w.run(100);
    w.truncate_log(5, 50);
    w.nodes.get_mut(&node_id(5)).unwrap().stalled = true;
    w.write(1);
    w.run(100);
    w.kill(1);
    w.run(3 * TIMEOUT_MS);
    assert_eq!(w.master_of(1, 2), 5, "the others are not in the in-sync set");
}

/// A cluster with `write-ack in-sync`. The in-sync set of shard 1 has the master, node 1, and these replicas.
fn with_in_sync(replicas: &[u8]) -> World {
    let mut w = World::with(cluster(3, 2), 7);
    for n in 1..=9 {
        let settings = Settings { write_ack: WriteAck::InSync, ..w.nodes[&node_id(n)].settings };
        w.command(n, Input::Settings(settings));
    }
    let expected = w.registry(1).shards[&shard_id(1)].expected();
    let from = BTreeSet::from([node_id(1)]);
    let to = from.iter().copied().chain(replicas.iter().map(|n| node_id(*n))).collect();
    if !replicas.is_empty() {
        w.propose(1, Change::SetInSync { shard: shard_id(1), expected, from, to });
    }
    w.run(1000);
    w
}

#[test]
fn a_master_that_cannot_write_its_log_is_replaced_at_once_and_not_promoted_before_it_can() {
    let mut w = with_in_sync(&[4]);
    w.fill_disk(1, true);
    let took_ms = w.run_until(TIMEOUT_MS, |w| w.serving(slot_of_master_1()) == [4]);
    assert!(took_ms.is_some_and(|ms| ms <= 500), "{took_ms:?}: it must not wait for a timeout");
    assert!(!w.registry(2).shards[&shard_id(1)].in_sync.contains(&node_id(1)));
    w.kill(4);
    w.kill(7);
    w.run(3 * TIMEOUT_MS);
    assert!(w.serving(slot_of_master_1()).is_empty());
    w.fill_disk(1, false);
    w.start(4);
    w.run(3 * TIMEOUT_MS);
    assert_eq!(w.serving(slot_of_master_1()), [4]);
}

#[test]
fn a_master_that_cannot_write_stays_when_no_in_sync_replica_can_take_over() {
    for replicas in [&[][..], &[4]] {
        let mut w = with_in_sync(replicas);
        w.fill_disk(4, true);
        w.run(TIMEOUT_MS);
        w.fill_disk(1, true);
        w.run(3 * TIMEOUT_MS);
        assert_eq!(w.serving(slot_of_master_1()), [1], "it serves reads");
        assert_eq!(w.registry(2).shards[&shard_id(1)].pending, None);
    }
}

/// Kills master 1 when it is the only member of its in-sync set. Its own `unclean-failover` is `allowed`; all
/// other nodes have the opposite.
fn kill_only_in_sync_member(allowed: bool) -> World {
    let mut w = World::with(cluster(3, 2), 7);
    for n in 1..=9 {
        let unclean_failover = (n == 1) == allowed;
        let settings =
            Settings { write_ack: WriteAck::InSync, unclean_failover, ..w.nodes[&node_id(n)].settings };
        w.command(n, Input::Settings(settings));
    }
    w.run(1000);
    assert_eq!(w.registry(2).shards[&shard_id(1)].unclean_failover, allowed, "as the shard's master says");
    assert_eq!(w.registry(2).shards[&shard_id(2)].unclean_failover, !allowed);
    w.kill(1);
    w.run(3 * TIMEOUT_MS);
    w
}

#[test]
fn without_unclean_failover_a_shard_waits_for_its_in_sync_member() {
    let mut w = kill_only_in_sync_member(false);
    assert_eq!(w.master_of(1, 2), 1, "the others are not in sync");
    assert!(w.serving(slot_of_master_1()).is_empty());
    assert!(w.registry(2).shards[&shard_id(1)].pending.is_some(), "the election is under way");
    w.start(1);
    w.run(3 * TIMEOUT_MS);
    assert_eq!(w.serving(slot_of_master_1()), [1]);
    assert!(w.first(|event| matches!(event, Event::UncleanPromotion { .. })).is_none());
}

#[test]
fn with_unclean_failover_a_replica_that_is_out_of_sync_takes_over() {
    let mut w = kill_only_in_sync_member(true);
    let winner = w.master_of(1, 2);
    assert_ne!(winner, 1);
    assert_eq!(w.serving(slot_of_master_1()), [winner]);
    let shard_config = w.registry(2).shards[&shard_id(1)].clone();
    assert_eq!(shard_config.in_sync, BTreeSet::from([node_id(winner)]));
    assert_eq!(shard_config.unclean_epoch, shard_config.epoch);
    let is_reported = |event: &Event| match event {
        Event::UncleanPromotion { master, in_sync, .. } => {
            *master == node_id(winner) && in_sync.iter().map(|(node, _)| *node).eq([node_id(1)])
        }
        _ => false,
    };
    assert!(w.first(is_reported).is_some());
    w.start(1);
    w.run(3 * TIMEOUT_MS);
    assert_eq!(w.master_of(1, 1), winner, "the old master returns as a replica");
    assert!(!w.registry(2).shards[&shard_id(1)].unclean_failover, "the new master's setting counts");
}

/// Kills master 1 when no other member has its newest writes. Its own `write-ack` is `own`; all other nodes
/// have `others`.
fn kill_master_with_newest_writes(own: WriteAck, others: WriteAck) -> World {
    let mut w = World::with(cluster(3, 2), 7);
    for n in 1..=9 {
        let write_ack = if n == 1 { own } else { others };
        w.command(n, Input::Settings(Settings { write_ack, ..w.nodes[&node_id(n)].settings }));
    }
    w.run(1000);
    w.kill(1);
    w.run(3 * TIMEOUT_MS);
    w
}

#[test]
fn the_write_ack_of_a_shards_own_master_decides_who_may_become_master() {
    let w = kill_master_with_newest_writes(WriteAck::InSync, WriteAck::Local);
    assert_eq!(
        w.master_of(1, 2),
        1,
        "the metadata leader's own write-ack is no reason to lose another shard's writes"
    );
    let w = kill_master_with_newest_writes(WriteAck::Local, WriteAck::InSync);
    assert_ne!(w.master_of(1, 2), 1, "its writes waited for no replica, so any of them may become master");
}

#[test]
fn when_the_only_member_in_sync_is_lost_an_operator_lets_another_one_become_master() {
    let mut w = kill_only_in_sync_member(false);
    let accept_loss = |w: &mut World, n| {
        w.answers.clear();
        w.command(n, asked(AdminRequest::Failover(Failover::AcceptLoss { only_asks: false })));
        w.answers.remove(0)
    };
    assert!(
        matches!(accept_loss(&mut w, 2), Err(AdminError::Refused(Refusal::NothingToAccept))),
        "it is master of another shard"
    );
    let replica = node_number(*w.registry(2).shards[&shard_id(1)].replicas.first().unwrap());
    assert_eq!(accept_loss(&mut w, replica), Ok(()));
    w.run(3 * TIMEOUT_MS);
    assert_eq!(w.master_of(1, 2), replica);
    assert_eq!(w.serving(slot_of_master_1()), [replica]);
    w.start(1);
    w.run(3 * TIMEOUT_MS);
    assert_eq!(w.master_of(1, 2), replica, "the old master follows when it is back after all");
}

#[test]
fn no_loss_is_accepted_while_a_member_in_sync_may_be_alive() {
    let mut w = with_in_sync(&[4]);
    w.kill(1);
    w.run(100);
    w.answers.clear();
    w.command(7, asked(AdminRequest::Failover(Failover::AcceptLoss { only_asks: false })));
    assert!(
        matches!(&w.answers[0], Err(AdminError::Refused(Refusal::LossNotNeeded { members })) if members.len() == 2)
    );
    w.run(3 * TIMEOUT_MS);
    assert_eq!(w.master_of(1, 2), 4);
}
