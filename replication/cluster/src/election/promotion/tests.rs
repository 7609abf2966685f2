//! Elections with every relevant combination of who answered, how fresh the logs are, and how long streams
//! were down.

use std::collections::BTreeSet;
use std::vec;
use std::vec::Vec;

use holdfast_ids::{LogPoint, Lsn};

use super::*;
use crate::testing::{node_id, shard_id};

const EPOCH: Epoch = Epoch(8);

fn rules() -> Rules {
    Rules { timeout_ms: 15_000, validity_factor: 10 }
}

/// Shard 1: master 1, replicas 2, 3, 4.
fn shard_config() -> ShardConfig {
    let mut shard_config = ShardConfig::new(node_id(1), Epoch(5));
    shard_config.replicas = [2, 3, 4].map(node_id).into();
    shard_config.write_ack = WriteAck::Local;
    shard_config
}

/// Member `n` answered with a log of epoch 5 that ends at `lsn` and is on its disk.
fn answered(n: u8, lsn: u64) -> MemberState {
    let written = LogPoint { epoch: Epoch(5), lsn: Lsn(lsn) };
    let positions = LogReport {
        shard: shard_id(1),
        fence: EPOCH,
        written,
        durable_lsn: Lsn(lsn),
        applied_lsn: Lsn(lsn),
        whole: true,
        outdated: false,
        damaged: false,
        synced: false,
        stalls: false,
        link: Default::default(),
        disk_fails: false,
        trusted: true,
        stream_down_ms: 0,
        can_write: true,
    };
    MemberState {
        node: node_id(n),
        health: Health::Fine,
        heard: true,
        no_failover: false,
        positions: Some(positions),
    }
}

fn dead(n: u8) -> MemberState {
    MemberState {
        node: node_id(n),
        health: Health::Failed,
        heard: false,
        no_failover: false,
        positions: None,
    }
}

fn silent(n: u8) -> MemberState {
    MemberState { health: Health::Fine, heard: true, ..dead(n) }
}

fn with(member: MemberState, change: impl Fn(&mut LogReport)) -> MemberState {
    let mut positions = member.positions.unwrap();
    change(&mut positions);
    MemberState { positions: Some(positions), ..member }
}

/// An election that has gone on for a minute. Any member may win, and the old master's lease has run out.
fn election(shard_config: &ShardConfig) -> Election<'_> {
    Election {
        shard: shard_id(1),
        shard_config,
        epoch: EPOCH,
        candidate: None,
        watched_ms: 60_000,
        lease_expired: true,
    }
}

fn decide(rules: Rules, watched_ms: u64, candidate: Option<u8>, members: &[MemberState]) -> Decision {
    let shard_config = shard_config();
    let candidate = candidate.map(node_id);
    let election = Election { candidate, watched_ms, ..election(&shard_config) };
    election.decide(&rules, members)
}

fn winner(members: &[MemberState]) -> Option<NodeId> {
    match decide(rules(), 60_000, None, members) {
        Decision::Promote(node) => Some(node),
        _ => None,
    }
}

#[test]
fn the_highest_position_wins_and_the_lowest_id_among_equals() {
    assert_eq!(winner(&[dead(1), answered(2, 10), answered(3, 30), answered(4, 20)]), Some(node_id(3)));
    assert_eq!(winner(&[dead(1), answered(4, 30), answered(3, 30), answered(2, 10)]), Some(node_id(3)));
    let sick = with(answered(2, 30), |p| p.stalls = true);
    assert_eq!(
        [29, 30].map(|lsn| winner(&[dead(1), sick, answered(3, lsn)])),
        [2, 3].map(|n| Some(node_id(n)))
    );
    let newer_history = with(answered(2, 5), |p| p.written.epoch = Epoch(6));
    assert_eq!(winner(&[dead(1), newer_history, answered(3, 30)]), Some(node_id(2)));
}

#[test]
fn among_equally_fresh_replicas_the_one_that_has_applied_more_wins() {
    let late = |n| with(answered(n, 30), |p| p.applied_lsn = Lsn(20));
    assert_eq!(winner(&[dead(1), late(2), answered(3, 30)]), Some(node_id(3)));
    assert_eq!(winner(&[dead(1), late(2), answered(3, 29)]), Some(node_id(2)), "the log comes first");
    let ahead = with(answered(3, 30), |p| p.applied_lsn = Lsn(40));
    assert_eq!(winner(&[dead(1), answered(2, 30), ahead]), Some(node_id(2)), "they can lead equally soon");
}

#[test]
fn an_election_waits_for_all_living_members_up_to_a_limit() {
    let partly = [dead(1), answered(2, 10), silent(3), dead(4)];
    assert_eq!(decide(rules(), 499, None, &partly), Decision::Wait);
    assert_eq!(decide(rules(), 500, None, &partly), Decision::Promote(node_id(2)));
    let suspect = [dead(1), answered(2, 10), MemberState { health: Health::Suspected, ..silent(3) }];
    assert_eq!(decide(rules(), 499, None, &suspect), Decision::Wait, "it may come back and be fresher");
    let quick = Rules { timeout_ms: 400, ..rules() };
    assert_eq!(decide(quick, 200, None, &partly), Decision::Promote(node_id(2)), "half a short timeout");
    let all = [dead(1), answered(2, 10), answered(3, 20), dead(4)];
    assert_eq!(decide(rules(), 0, None, &all), Decision::Promote(node_id(3)), "at once when all are in");
    assert_eq!(decide(rules(), 1_000_000, None, &[dead(1), silent(2), silent(3)]), Decision::Wait);
}

#[test]
fn only_positions_after_the_fence_of_this_shard_and_of_a_complete_copy_count() {
    let others: Vec<MemberState> = vec![dead(1), answered(2, 10)];
    let fresh = answered(3, 99);
    let unfit = [
        with(fresh, |p| p.fence = Epoch(7)),
        with(fresh, |p| p.shard = shard_id(9)),
        with(fresh, |p| p.whole = false),
        MemberState { heard: false, ..fresh },
    ];
    for member in unfit {
        assert_eq!(winner(&[&others[..], &[member]].concat()), Some(node_id(2)), "{member:?}");
    }
    for health in [Health::Fine, Health::Suspected, Health::Failed] {
        let answers = MemberState { health, ..fresh };
        assert_eq!(
            winner(&[&others[..], &[answers]].concat()),
            Some(node_id(3)),
            "a member that has answered is alive"
        );
    }
}

#[test]
fn a_replica_that_is_too_stale_or_has_no_failover_does_not_win() {
    let limit_ms = 10_000 + 10 * 15_000;
    let old = |ms| with(answered(3, 99), |p| p.stream_down_ms = ms);
    assert_eq!(winner(&[dead(1), old(limit_ms)]), Some(node_id(3)));
    assert_eq!(winner(&[dead(1), old(limit_ms + 1)]), None);
    let any_age = Rules { validity_factor: 0, ..rules() };
    assert_eq!(decide(any_age, 60_000, None, &[dead(1), old(u64::MAX)]), Decision::Promote(node_id(3)));
    let barred = MemberState { no_failover: true, ..answered(3, 99) };
    assert_eq!(winner(&[dead(1), barred, answered(2, 1)]), Some(node_id(2)));
    let master_back = MemberState { no_failover: true, ..answered(1, 100) };
    assert_eq!(
        winner(&[master_back, answered(2, 1)]),
        Some(node_id(1)),
        "the limit does not apply to the old master"
    );
}

#[test]
fn under_in_sync_the_freshest_member_of_the_set_wins() {
    let mut shard_config = shard_config();
    shard_config.write_ack = WriteAck::InSync;
    shard_config.in_sync = BTreeSet::from([1, 2, 3].map(node_id));
    let election = election(&shard_config);
    let members = [dead(1), answered(2, 10), answered(3, 20), answered(4, 90)];
    assert_eq!(election.decide(&rules(), &members), Decision::Promote(node_id(3)));
    assert_eq!(election.decide(&rules(), &[dead(1), answered(4, 90)]), Decision::Wait);
    let forced = Election { candidate: Some(node_id(4)), ..election };
    assert_eq!(forced.decide(&rules(), &members), Decision::Reopen, "FORCE does not help");
}

#[test]
fn a_forced_candidate_wins_or_the_election_is_reopened() {
    let others = [answered(1, 100), answered(3, 90)];
    let and = |member: MemberState| [&others[..], &[member]].concat();
    let forced = |watched_ms, member| decide(rules(), watched_ms, Some(2), &and(member));
    assert_eq!(forced(0, answered(2, 1)), Decision::Promote(node_id(2)));
    assert_eq!(forced(4999, silent(2)), Decision::Wait);
    assert_eq!(forced(5000, silent(2)), Decision::Reopen);
    assert_eq!(forced(0, dead(2)), Decision::Reopen);
    assert_eq!(forced(0, MemberState { heard: true, ..dead(2) }), Decision::Wait, "it is back");
    let barred = MemberState { no_failover: true, ..answered(2, 1) };
    assert_eq!(forced(0, barred), Decision::Promote(node_id(2)), "an operator may choose it");
}

#[test]
fn an_untrusted_log_wins_only_when_the_whole_in_sync_set_has_answered() {
    let mut shard_config = shard_config();
    shard_config.write_ack = WriteAck::InSync;
    shard_config.in_sync = [1, 2, 3].map(node_id).into();
    let decide = |members: &[MemberState]| election(&shard_config).decide(&rules(), members);
    let untrusted = |n, lsn| with(answered(n, lsn), |p| p.trusted = false);
    assert_eq!(decide(&[dead(1), answered(2, 20), untrusted(3, 30)]), Decision::Promote(node_id(2)));
    assert_eq!(decide(&[dead(1), untrusted(2, 20), untrusted(3, 30)]), Decision::Wait);
    assert_eq!(
        decide(&[untrusted(1, 10), untrusted(2, 20), untrusted(3, 30)]),
        Decision::Promote(node_id(3))
    );
    // No member outside the set wins, however fresh its log is.
    assert_eq!(decide(&[dead(1), untrusted(2, 20), untrusted(3, 30), answered(4, 90)]), Decision::Wait);
}

#[test]
fn a_replica_with_no_failover_wins_if_it_alone_has_acknowledged_writes() {
    let untrusted = |lsn| with(answered(1, lsn), |p| p.trusted = false);
    let barred = MemberState { no_failover: true, ..answered(2, 20) };
    assert_eq!(decide_unclean(false, None, &[untrusted(10), barred]), Decision::Promote(node_id(2)));
    assert_eq!(decide_unclean(false, None, &[untrusted(20), barred]), Decision::Promote(node_id(1)));
    assert_eq!(decide_unclean(false, None, &[answered(1, 20), barred]), Decision::Promote(node_id(1)));
    assert_eq!(decide_unclean(false, None, &[dead(1), barred]), Decision::Wait, "the master may come back");
}

#[test]
fn a_replica_with_no_failover_wins_when_the_others_have_lost_writes_or_have_failed() {
    let mut shard_config = shard_config();
    shard_config.write_ack = WriteAck::InSync;
    shard_config.in_sync = [1, 2, 3].map(node_id).into();
    let decide = |one: MemberState, other: MemberState| {
        let barred = MemberState { no_failover: true, ..answered(3, 20) };
        election(&shard_config).decide(&rules(), &[one, other, barred])
    };
    let untrusted = |lsn| with(answered(1, lsn), |p| p.trusted = false);
    let without_data = with(answered(1, 0), |p| p.whole = false);
    let full = with(answered(1, 20), |p| p.can_write = false);
    assert_eq!(
        decide(untrusted(10), dead(2)),
        Decision::Promote(node_id(3)),
        "member 2 may be lost for good"
    );
    assert_eq!(decide(without_data, dead(2)), Decision::Promote(node_id(3)));
    assert_eq!(decide(untrusted(20), dead(2)), Decision::Promote(node_id(1)), "it has the same log");
    assert_eq!(decide(untrusted(10), silent(2)), Decision::Wait, "member 2 may have every write");
    assert_eq!(decide(dead(1), dead(2)), Decision::Wait, "they may come back");
    assert_eq!(decide(full, dead(2)), Decision::Wait, "the master has lost nothing");
}

#[test]
fn a_member_that_cannot_write_its_log_is_not_promoted() {
    let full = |n, lsn| with(answered(n, lsn), |p| p.can_write = false);
    assert_eq!(winner(&[full(1, 90), full(3, 50), answered(2, 10)]), Some(node_id(2)));
    assert_eq!(winner(&[full(1, 90), dead(2)]), None, "a master must write its log");
}

/// The decision for shard 1 when `unclean-failover` is `allowed`. Members 1 and 2 are in sync.
fn decide_unclean(allowed: bool, candidate: Option<u8>, members: &[MemberState]) -> Decision {
    let mut shard_config = shard_config();
    shard_config.write_ack = WriteAck::InSync;
    shard_config.in_sync = [1, 2].map(node_id).into();
    shard_config.unclean_failover = allowed;
    let election = Election { candidate: candidate.map(node_id), ..election(&shard_config) };
    election.decide(&rules(), members)
}

#[test]
fn without_in_sync_members_a_promotion_needs_unclean_failover() {
    let left = [dead(1), dead(2), answered(3, 10), answered(4, 20)];
    assert_eq!(decide_unclean(false, None, &left), Decision::Wait);
    assert_eq!(decide_unclean(true, None, &left), Decision::PromoteUnclean(node_id(4)));
    let barred = MemberState { no_failover: true, ..answered(4, 20) };
    let left = [dead(1), dead(2), answered(3, 10), barred];
    assert_eq!(decide_unclean(true, None, &left), Decision::PromoteUnclean(node_id(3)));
    assert_eq!(decide_unclean(true, Some(4), &left), Decision::Reopen, "the same rule holds for FORCE");
}

#[test]
fn an_unclean_failover_waits_while_an_in_sync_member_can_be_reached() {
    let and = |in_sync| [dead(1), in_sync, answered(3, 90), answered(4, 80)];
    assert_eq!(decide_unclean(true, None, &and(answered(2, 10))), Decision::Promote(node_id(2)));
    assert_eq!(decide_unclean(true, None, &and(silent(2))), Decision::Wait, "it is only late");
    let barred = MemberState { no_failover: true, ..answered(2, 10) };
    assert_eq!(decide_unclean(true, None, &and(barred)), Decision::Wait, "member 2 has every write");
    let lost_disk = with(answered(2, 10), |p| p.whole = false);
    assert_eq!(decide_unclean(true, None, &and(lost_disk)), Decision::PromoteUnclean(node_id(3)));
    let lost_tail = with(answered(2, 95), |p| p.trusted = false);
    assert_eq!(decide_unclean(true, None, &and(lost_tail)), Decision::PromoteUnclean(node_id(2)));
    assert_eq!(decide_unclean(false, None, &and(lost_tail)), Decision::Wait);
    let all_untrusted = [with(answered(1, 99), |p| p.trusted = false), lost_tail, answered(3, 98)];
    assert_eq!(decide_unclean(true, None, &all_untrusted), Decision::Promote(node_id(1)), "nothing is lost");
}

#[test]
fn an_operator_may_let_a_member_become_master_that_lacks_writes_when_no_other_one_can_have_them() {
    // Members 1 and 2 are in sync.
    let decide = |candidate: u8, members: &[MemberState]| {
        let mut shard_config = shard_config();
        shard_config.write_ack = WriteAck::InSync;
        shard_config.in_sync = [1, 2].map(node_id).into();
        shard_config.accept_loss(EPOCH, node_id(candidate)).unwrap();
        let candidate = Some(node_id(candidate));
        Election { candidate, watched_ms: 0, ..election(&shard_config) }.decide(&rules(), members)
    };
    assert_eq!(decide(3, &[dead(1), dead(2), answered(3, 10)]), Decision::PromoteUnclean(node_id(3)));
    assert_eq!(decide(3, &[dead(1), answered(2, 20), answered(3, 10)]), Decision::Wait, "it has everything");
    assert_eq!(decide(3, &[dead(1), silent(2), answered(3, 10)]), Decision::Wait, "it may have everything");
    let lost_disk = with(answered(1, 0), |p| p.whole = false);
    assert_eq!(decide(3, &[lost_disk, dead(2), answered(3, 10)]), Decision::PromoteUnclean(node_id(3)));
    let incomplete = with(answered(1, 10), |p| (p.whole, p.trusted) = (false, false));
    assert_eq!(decide(1, &[incomplete, dead(2)]), Decision::PromoteUnclean(node_id(1)), "the last copy");
    assert_eq!(decide(2, &[dead(1), answered(2, 10)]), Decision::Promote(node_id(2)), "it lacks nothing");
}

#[test]
fn among_equals_the_master_stays() {
    assert_eq!(winner(&[answered(1, 30), answered(2, 30)]), Some(node_id(1)));
    let mut shard_config = shard_config();
    shard_config.replicas = [1, 2, 4].map(node_id).into();
    shard_config.master = node_id(3);
    let members = [1, 2, 3].map(|n| answered(n, 30));
    assert_eq!(election(&shard_config).decide(&rules(), &members), Decision::Promote(node_id(3)));
}

#[test]
fn no_member_is_promoted_while_the_old_master_may_serve() {
    let shard_config = shard_config();
    let election = Election { lease_expired: false, ..election(&shard_config) };
    assert_eq!(election.decide(&rules(), &[dead(1), answered(2, 10)]), Decision::Wait);
    assert_eq!(election.decide(&rules(), &[answered(1, 5), answered(2, 10)]), Decision::Promote(node_id(2)));
    assert_eq!(election.decide(&rules(), &[answered(1, 30), answered(2, 10)]), Decision::Promote(node_id(1)));
    let forced = Election { candidate: Some(node_id(2)), ..election };
    assert_eq!(forced.decide(&rules(), &[dead(1), answered(2, 10)]), Decision::Wait);
    let over = Election { lease_expired: true, ..election };
    assert_eq!(over.decide(&rules(), &[dead(1), answered(2, 10)]), Decision::Promote(node_id(2)));
}

#[test]
fn a_winner_that_will_be_alone_in_sync_needs_its_whole_log_on_disk() {
    let decide = |in_sync_members: &[u8], members: &[MemberState]| {
        let mut shard_config = shard_config();
        shard_config.write_ack = WriteAck::InSync;
        shard_config.in_sync = in_sync_members.iter().copied().map(node_id).collect();
        shard_config.unclean_failover = true;
        election(&shard_config).decide(&rules(), members)
    };
    let unsynced = |n, lsn| with(answered(n, lsn), |p| p.durable_lsn = Lsn(0));
    let wins = Decision::Promote(node_id(2));
    assert_eq!(decide(&[1, 2], &[dead(1), unsynced(2, 10)]), Decision::Wait);
    assert_eq!(decide(&[1, 2], &[dead(1), answered(2, 10)]), wins);
    assert_eq!(decide(&[1, 2, 3], &[dead(1), unsynced(2, 10)]), wins, "member 3 has it, too");
    let back = [unsynced(1, 20), unsynced(2, 10)];
    assert_eq!(decide(&[1, 2], &back), Decision::Promote(node_id(1)), "member 2 stays in sync");
    let unclean = |member| decide(&[1, 2], &[dead(1), dead(2), member]);
    assert_eq!(unclean(unsynced(3, 10)), Decision::Wait);
    assert_eq!(unclean(answered(3, 10)), Decision::PromoteUnclean(node_id(3)));
}

#[test]
fn a_master_that_wins_alone_needs_its_log_on_disk_except_under_write_ack_local() {
    let members = [with(answered(1, 20), |p| p.durable_lsn = Lsn(0)), dead(2), dead(3), dead(4)];
    let mut shard_config = shard_config();
    assert_eq!(election(&shard_config).decide(&rules(), &members), Decision::Promote(node_id(1)));
    shard_config.write_ack = WriteAck::InSync;
    assert_eq!(election(&shard_config).decide(&rules(), &members), Decision::Wait);
    shard_config.in_sync.insert(node_id(2));
    assert_eq!(election(&shard_config).decide(&rules(), &members), Decision::Promote(node_id(1)));
}

#[test]
fn a_forced_candidate_whose_log_may_lack_its_end_wins_only_under_write_ack_local() {
    let members = [dead(1), with(answered(2, 10), |p| p.trusted = false)];
    let mut shard_config = shard_config();
    shard_config.in_sync.insert(node_id(2));
    for (write_ack, wins) in [(WriteAck::Local, true), (WriteAck::InSync, false)] {
        shard_config.write_ack = write_ack;
        let forced = Election { candidate: Some(node_id(2)), ..election(&shard_config) };
        assert_eq!(forced.decide(&rules(), &members) == Decision::Promote(node_id(2)), wins);
        let synced = [dead(1), with(members[1], |p| p.synced = true)];
        assert_eq!(forced.decide(&rules(), &synced), Decision::Promote(node_id(2)));
    }
}

#[test]
fn a_member_that_must_not_be_promoted_wins_only_if_no_other_has_its_writes() {
    let mut shard_config = shard_config();
    (shard_config.write_ack, shard_config.in_sync) = (WriteAck::InSync, [1, 2, 3, 4].map(node_id).into());
    for (lsn, winner) in [(10, 3), (11, 2)] {
        let barred = MemberState { no_failover: true, ..answered(2, lsn) };
        let members = [
            dead(1),
            barred,
            with(answered(3, 10), |p| p.trusted = false),
            with(answered(4, 0), |p| p.whole = false),
        ];
        assert_eq!(election(&shard_config).decide(&rules(), &members), Decision::Promote(node_id(winner)));
    }
}
