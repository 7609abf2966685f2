//! Checks the protocol by which a forwarded session is to survive an election, with a crash at every step.
//! docs/design/decisions/0035-sessions-survive-elections.md describes the protocol.
//!
//! The promise is that each request runs once and gets its own reply, or else the connection is closed.

mod state;
mod steps;

use std::collections::{BTreeSet, HashSet};

use state::Request::{BlockingPop, Fatal, HugeRead, LongRead, Publish, Read, Select, Write};
use state::{Closure, Record, Request, Rule, Session, World, in_effect, value_after};
use steps::{Model, Violation};

/// Checks each reply that the client has received against the committed log.
fn check_replies(model: Model, world: &World) -> Result<(), Violation> {
    let committed = &world.log[..world.committed];
    for (number, &value) in world.forwarder.delivered.iter().enumerate() {
        let is_write = matches!(model.pipeline[number], Write | BlockingPop);
        let own_writes =
            model.pipeline[..=number].iter().filter(|it| matches!(it, Write | BlockingPop)).count();
        // The reply must show the client's writes up to this request, and none of its later ones.
        let explains = |records: &[Record]| {
            let records = &in_effect(records);
            value_after(records) == value
                && records.iter().filter(|record| matches!(record, Record::Own { .. })).count() == own_writes
                && (!is_write
                    || matches!(records.last(), Some(Record::Own { request, .. }) if *request == number))
        };
        if !(0..=committed.len()).any(|length| explains(&committed[..length])) {
            return Err("the committed log does not explain a reply");
        }
        if is_write && !in_effect(&world.log).iter().any(|record| record.is_write_of(number)) {
            return Err("the client has the reply of an undone pop");
        }
    }
    Ok(())
}

/// Whether the client has all replies that it can expect. A pop stays blocked if an election has discarded
/// the other client's write, which was not acknowledged.
fn is_served(model: Model, world: &World) -> bool {
    model.pipeline.get(world.forwarder.delivered.len()).is_none_or(|request| {
        *request == BlockingPop && matches!(world.session, Some(Session { has_reported_block: true, .. }))
    })
}

/// Visits every reachable world. Returns the reasons for which the connection can be closed.
fn explore(model: Model) -> Result<BTreeSet<Closure>, Violation> {
    let first = World { session: Some(Session::default()), indexed: Some(0), ..World::default() };
    let mut seen = HashSet::from([first.clone()]);
    let mut unvisited = vec![first];
    let mut closures = BTreeSet::new();
    while let Some(world) = unvisited.pop() {
        check_replies(model, &world)?;
        if let Some(closure) = world.closure {
            closures.insert(closure);
            continue;
        }
        let progress = model.progress(&world)?;
        if progress.is_empty() && !is_served(model, &world) {
            return Err("the client waits forever");
        }
        let next = progress.into_iter().chain(model.crashes(&world)).chain(model.suspensions(&world));
        unvisited.extend(next.filter(|next| seen.insert(next.clone())));
    }
    Ok(closures)
}

fn closures(pipeline: &'static [Request], crashes_max: u8) -> Vec<Closure> {
    let found = explore(Model { pipeline, crashes_max, suspensions_max: 0, left_out: None });
    Vec::from_iter(found.unwrap_or_else(|violation| panic!("{pipeline:?}: {violation}")))
}

const STATE_RETURNS: &[Request] = &[Select(1), Write, Select(0), Write, Read];

#[test]
fn one_election_closes_no_ordinary_session() {
    for pipeline in [&[Read, Write, Read, Write][..], STATE_RETURNS, &[Write, BlockingPop, Read]] {
        assert_eq!(closures(pipeline, 1), [], "{pipeline:?}");
    }
}

#[test]
fn two_elections_close_only_a_session_whose_request_both_masters_may_have_tried() {
    for pipeline in [&[Read, Write, Write][..], &[Select(1), Write, Select(0), Write], &[BlockingPop, Write]]
    {
        assert_eq!(closures(pipeline, 2), [Closure::TriedTwice], "{pipeline:?}");
    }
}

#[test]
fn a_session_is_closed_where_nothing_can_be_proved() {
    use Closure::{PartialReply, ShortNote, TriedTwice, UnloggedRequest};
    assert_eq!(closures(&[LongRead, Write], 2), [PartialReply, TriedTwice]);
    assert_eq!(closures(&[HugeRead, Write, Write], 1), [PartialReply, ShortNote]);
    assert_eq!(closures(&[BlockingPop, Publish, Write], 2), [UnloggedRequest, TriedTwice]);
    assert_eq!(closures(&[Write, Fatal], 1), [TriedTwice]);
    assert_eq!(closures(&[BlockingPop, Fatal], 0), [TriedTwice]);
}

#[test]
fn a_master_that_continues_in_its_epoch_closes_no_ordinary_session() {
    for (pipeline, crashes_max, suspensions_max) in [
        (&[Read, Write, Write][..], 0, 2),
        (&[Write, BlockingPop, Read], 0, 2),
        (&[BlockingPop, Write], 1, 1),
    ] {
        let model = Model { pipeline, crashes_max, suspensions_max, left_out: None };
        assert_eq!(explore(model), Ok(BTreeSet::new()), "{pipeline:?}");
    }
}

#[test]
fn the_rules_for_a_master_that_continues_in_its_epoch_are_needed() {
    for (rule, violation) in [
        (Rule::SuspensionsRenewIndex, "a write runs twice"),
        (Rule::UndonePopsCancelNotes, "the client has the reply of an undone pop"),
    ] {
        let model =
            Model { pipeline: &[BlockingPop], crashes_max: 0, suspensions_max: 1, left_out: Some(rule) };
        assert_eq!(explore(model).err(), Some(violation), "without {rule:?}");
    }
}

#[test]
fn every_rule_is_needed() {
    let cases: [(Rule, &[Request], u8, Violation); 11] = [
        (Rule::WritesHaveNotes, &[Write], 1, "a write runs twice"),
        (Rule::NotesHaveReads, &[Read, Write], 1, "a reply is missing or repeated"),
        (Rule::NotesHaveTouchedState, STATE_RETURNS, 1, "a request runs in the wrong state"),
        (Rule::ShortNotes, &[HugeRead, Write], 1, "a write runs twice"),
        (Rule::RecoveredRepliesWait, &[Write], 1, "the committed log does not explain a reply"),
        (Rule::PositionsFollowResumption, &[Write], 1, "a write runs twice"),
        (Rule::PositionsWaitForReplies, &[Write], 1, "a write runs twice"),
        (Rule::PartialRepliesClose, &[LongRead], 1, "the halves of a reply differ"),
        (Rule::UnloggedRequestsClose, &[Publish], 1, "a message is published twice"),
        (Rule::OneReplay, &[Fatal], 0, "a request ends three masters"),
        (Rule::BlockedRequestsAreHarmless, &[BlockingPop], 3, "a blocked client is closed"),
    ];
    for (rule, pipeline, crashes_max, violation) in cases {
        let model = Model { pipeline, crashes_max, suspensions_max: 0, left_out: None };
        assert_eq!(explore(model).err(), None, "with {rule:?}");
        assert_eq!(
            explore(Model { left_out: Some(rule), ..model }).err(),
            Some(violation),
            "without {rule:?}"
        );
    }
}
