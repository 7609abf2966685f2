//! CLUSTER RESET, FORGET and REPLICATE, and a node that stops: none takes the last copy or a needed vote
//! away.

use holdfast_ids::NodeId;

use super::*;
use crate::slots::outcome::voiding_change;

/// Three masters, each with its replica in sync.
fn all_in_sync() -> World {
    let mut w = three_and_three(1);
    w.link_all();
    for n in 1..=3 {
        let (shard, from) = (shard_id(n), BTreeSet::from([node_id(n)]));
        let (expected, to) = (w.registry(1).shards[&shard].expected(), [n, n + 3].map(node_id).into());
        w.propose(1, Change::SetInSync { shard, expected, from, to });
    }
    w.run(1500);
    w
}

/// Asks node `n`, and lets time pass until it answers.
fn answer(w: &mut World, n: u8, request: AdminRequest) -> Result<(), AdminError> {
    w.answers.clear();
    w.command(n, asked(request));
    w.run_until(4 * TIMEOUT_MS, |w| !w.answers.is_empty()).expect("an answer");
    w.answers.remove(0)
}

fn forget(node: u8, by: u8) -> AdminRequest {
    AdminRequest::Change(Change::ForgetNode { node: node_id(node), by: node_id(by) })
}

const RESET: AdminRequest = AdminRequest::Reset { hard: false };

fn slots_were_opened(w: &World) -> bool {
    w.has_action(|action| *action == Action::OpenSlots)
}

#[test]
fn a_replica_is_forgotten_or_reset_while_its_master_answers_and_then_is_a_cluster_of_its_own() {
    for (n, request) in [(2, forget(4, 2)), (4, RESET)] {
        let mut w = all_in_sync();
        assert_eq!(answer(&mut w, n, request), Ok(()));
        w.run(1000);
        assert_eq!((w.view(1).nodes.len(), w.view(4).nodes.len()), (5, 1));
    }
}

#[test]
fn the_last_living_copy_does_not_leave_even_before_anybody_suspects_its_master() {
    let replicate =
        AdminRequest::Change(Change::Replicate { node: node_id(4), master: node_id(2), node_is_empty: true });
    let last_copy = AdminError::LastCopy(node_id(4));
    for (n, request, why) in
        [(2, forget(4, 2), &last_copy), (4, RESET, &last_copy), (4, replicate, &AdminError::StillInSync)]
    {
        let mut w = all_in_sync();
        w.kill(1);
        assert_eq!(answer(&mut w, n, request.clone()).as_ref(), Err(why));
        assert_eq!(slots_were_opened(&w), request == RESET);
        assert!(w.run_until(3 * TIMEOUT_MS, |w| w.serving(slot_of_master_1()) == [4]).is_some());
    }
}

#[test]
fn a_replica_out_of_sync_joins_no_other_shard_while_its_master_does_not_answer() {
    let mut w = three_and_three(1);
    let replicate = |n| {
        AdminRequest::Change(Change::Replicate { node: node_id(n), master: node_id(3), node_is_empty: true })
    };
    assert_eq!(answer(&mut w, 5, replicate(5)), Ok(()));
    w.kill(1);
    assert_eq!(answer(&mut w, 4, replicate(4)), Err(AdminError::MasterDoesNotAnswer));
}

#[test]
fn the_old_master_can_be_forgotten_right_after_a_handover() {
    let mut w = all_in_sync();
    w.command(4, asked(AdminRequest::Failover(Failover::Graceful)));
    w.run_until(TIMEOUT_MS, |w| w.view(2).registry.is_master(node_id(4))).expect("a handover");
    assert_eq!(answer(&mut w, 2, forget(1, 2)), Ok(()));
}

#[test]
fn a_reset_succeeds_when_the_node_learns_meanwhile_that_it_was_forgotten() {
    for learns_after_ms in [0, 3, 200, u64::MAX] {
        let mut w = all_in_sync();
        w.without_registries.insert(node_id(6));
        w.loses_proposals_of = Some(node_id(6));
        w.propose(1, Change::ForgetNode { node: node_id(6), by: node_id(1) });
        w.command(6, asked(RESET));
        w.run(learns_after_ms.min(1000));
        w.without_registries.clear();
        w.run(1000);
        assert_eq!((&w.answers[..], w.view(6).nodes.len()), (&[Ok(())][..], 1));
    }
}

#[test]
fn a_master_with_keys_and_a_node_whose_slots_move_are_not_reset() {
    let mut w = all_in_sync();
    w.nodes.get_mut(&node_id(1)).unwrap().contents.hold_keys = true;
    w.nodes.get_mut(&node_id(5)).unwrap().contents.are_moving = true;
    assert_eq!(answer(&mut w, 1, RESET), Err(AdminError::ResetWithKeys));
    assert_eq!(answer(&mut w, 5, RESET), Err(AdminError::ResetWhileSlotsMove));
    assert!(slots_were_opened(&w) && w.registry(1).nodes.len() == 6 && w.write(1));
}

/// Master 1 is being reset, and the outcome of its proposal is not known.
fn reset_with_unknown_outcome() -> (World, Change) {
    let mut w = all_in_sync();
    w.proposals_fail_with = Some(ProposalError::OutcomeUnknown("its leader has died".into()));
    w.command(1, asked(RESET));
    w.run(500);
    let change = crate::membership::departure::removal(w.registry(1), node_id(1));
    assert!(w.has_action(
        |action| matches!(action, Action::Do(_, Work::Propose(proposed)) if *proposed == change)
    ));
    (w, change)
}

#[test]
fn slots_stay_closed_until_no_proposal_can_remove_the_node_any_more() {
    let (mut w, first) = reset_with_unknown_outcome();
    w.proposals_fail_with = Some(ProposalError::NoLeader);
    w.run(3 * TIMEOUT_MS);
    assert!(w.answers.is_empty() && !slots_were_opened(&w), "the next leader may have the change in its log");
    assert!(w.serving(slot_of_master_1()).is_empty(), "its successor would not wait for its lease");
    assert_eq!(answer(&mut w, 1, AdminRequest::Reset { hard: true }), Err(AdminError::ResetUnderWay));
    w.propose(1, voiding_change(w.registry(1), shard_id(1)).unwrap());
    assert!(matches!(w.propose(1, first), Outcome::Refused(_)));
    w.run(500);
    assert_eq!(w.answers, [Err(AdminError::NotMade(ProposalError::NoLeader))]);
    assert!(slots_were_opened(&w) && w.write(1));
}

#[test]
fn a_node_has_left_when_a_later_leader_commits_the_change() {
    let (mut w, change) = reset_with_unknown_outcome();
    assert_eq!(w.propose(2, change), Outcome::Done);
    w.run(500);
    assert_eq!((&w.answers[..], w.view(1).nodes.len()), (&[Ok(())][..], 1));
}

#[test]
fn the_only_voter_leaves_only_when_the_other_node_votes() {
    let mut w = World::with(cluster(2, 0), 1);
    assert_eq!(w.registry(2).voters, BTreeSet::from([node_id(1)]));
    let needed = AdminError::VoteNeeded { of: node_id(1), silent: Vec::new() };
    assert_eq!(answer(&mut w, 1, RESET), Err(needed), "there is no connection to the other one");
    w.link_all();
    assert_eq!(answer(&mut w, 1, RESET), Ok(()));
    w.run(1000);
    assert_eq!(w.leader(2), 2);
}

#[test]
fn any_machine_may_fail_at_every_moment_while_voters_are_forgotten() {
    let mut w = three_machines(1);
    w.link_all();
    w.run(3000);
    let survives = |w: &World, voters: &BTreeSet<NodeId>| {
        let machine = |voter| w.registry(1).nodes.get(voter).map(|node| node.zone.0.as_str());
        let left_without = |lost| voters.iter().filter_map(machine).filter(|own| *own != lost).count();
        voters.is_empty() || ["a", "b", "c"].into_iter().all(|lost| left_without(lost) * 2 > voters.len())
    };
    for leaving in [4, 5, 6] {
        w.answers.clear();
        w.command(1, asked(forget(leaving, 1)));
        let answered = w.run_until(THREE_MACHINES_TIMEOUT_MS, |w| {
            let Registry { voters, former_voters, .. } = w.registry(1);
            assert!(survives(w, voters) && survives(w, former_voters), "{former_voters:?} to {voters:?}");
            !w.answers.is_empty()
        });
        assert!(answered.is_some() && w.answers == [Ok(())], "node {leaving}: {:?}", w.answers);
        w.run(3000);
    }
}

#[test]
fn a_node_is_forgotten_when_the_need_for_its_vote_ends_by_itself() {
    for (master_or_replica, by) in [(cluster(5, 0), 3), (cluster(1, 4), 1)] {
        let mut w = World::with(master_or_replica, 1);
        w.propose(1, Change::UnassignSlots { slots: [slots(3276, 6551)].into() });
        w.run(100);
        // Before `link_all` the other voters do not appear to be alive, so the vote is needed and cannot
        // move.
        w.command(by, asked(forget(2, by)));
        w.run(300);
        assert!(w.answers.is_empty());
        w.link_all();
        w.run(300);
        assert_eq!(w.answers, [Ok(())]);
    }
}

#[test]
fn a_replica_without_data_of_its_shard_has_left_when_a_later_leader_commits_the_change() {
    let mut w = three_and_three(1);
    w.link_all();
    w.kill(6);
    w.nodes.get_mut(&node_id(6)).unwrap().has_no_log = true;
    w.start(6);
    w.run(1000);
    w.proposals_fail_with = Some(ProposalError::OutcomeUnknown("its leader has died".into()));
    w.command(6, asked(RESET));
    w.run(200);
    w.propose(1, crate::membership::departure::removal(w.registry(1), node_id(6)));
    w.run(500);
    assert_eq!(w.answers, [Ok(())]);
}

#[test]
fn a_node_that_stops_is_answered_when_another_one_has_its_vote() {
    let mut w = three_machines(1);
    assert_eq!(answer(&mut w, 2, AdminRequest::PassVoteOn), Ok(()));
    assert!(!w.registry(1).voters.contains(&node_id(2)) && w.has_group_followed(1));
    w.command(2, Input::CanVote(true));
    w.run(3000);
    assert!(!w.registry(1).voters.contains(&node_id(2)), "its Raft still runs, but not for long");
}

#[test]
fn a_master_without_a_steady_lease_drops_no_replica() {
    let mut w = all_in_sync();
    let shard_config = w.registry(1).shards[&shard_id(1)].clone();
    let why_dropped = [(node_id(4), in_sync::OutOfSyncReason::Silent)].into();
    let (from, to, generation) = (shard_config.in_sync, [node_id(1)].into(), shard_config.generation);
    let plan = Input::InSyncPlan(in_sync::keeper::InSyncChange {
        write_ack: None,
        from,
        to,
        generation,
        why_dropped,
    });
    let is_dropped = |w: &mut World| {
        w.command(1, plan.clone());
        w.run(20);
        w.registry(1).shards[&shard_id(1)].in_sync.len() == 1
    };
    w.lost_kind = Some(MessageKind::Pong);
    w.run(1200);
    assert!(!is_dropped(&mut w), "nothing reaches it");
    w.lost_kind = None;
    w.run(700);
    assert!(w.write(1) && !is_dropped(&mut w), "its replica has had no time to catch up");
    w.run(2000);
    assert!(is_dropped(&mut w));
}

#[test]
fn a_master_whose_log_is_not_trusted_after_a_start_lets_an_election_decide() {
    let mut w = all_in_sync();
    w.kill(1);
    w.nodes.get_mut(&node_id(1)).unwrap().positions.trusted = false;
    w.start(1);
    let led = w.run_until(2 * TIMEOUT_MS, |w| {
        !w.serving(slot_of_master_1()).is_empty()
            && w.first(|e| matches!(e, Event::ElectionBegan { .. })).is_some()
    });
    assert!(
        led.is_some() && w.first(|e| matches!(e, Event::ElectionFirst { .. })).is_some(),
        "{:?}",
        w.events
    );
}
