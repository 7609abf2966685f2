//! A model of in-sync replication, checked exhaustively: one shard, its shard config in the metadata group,
//! and every order of events within limits. The model calls the rules of holdfast-cluster themselves. No
//! acknowledged write may be lost, and when any protection is switched off, one must be lost.
//! docs/internals/safety-tests.md has the results so far.
//!
//! `cargo test -p holdfast-cluster --test in_sync_model -- --nocapture` prints the number of states. To
//! search within other limits: `HOLDFAST_MODEL='members=3 epochs=4 writes=2 …' cargo test --release …
//! search_within_given_limits -- --ignored`; see [`search_within_given_limits`].

/// The state of one shard.
mod state;
/// Calls the rules under test.
mod rules;
/// The rules that can be switched off.
mod protections;
/// The events that can happen.
mod steps;
/// The search through all states.
mod search;

use std::time::Instant;

use protections::Protection;
use search::{Found, search};
use state::{Budget, State};
use steps::{Model, Step};

/// The limits of a search: the members, the newest epoch, and how often each kind of event may happen.
const fn limits(members: u8, epochs: u8, budget: [u8; 5]) -> Model {
    let [writes, proposals, crashes, losses, handovers] = budget;
    let budget = Budget {
        writes,
        proposals,
        crashes,
        losses,
        handovers,
        switches: 0,
        fsync_switches: 0,
        replacements: 0,
    };
    Model {
        members,
        epochs,
        budget,
        is_always_synced: false,
        allows_unclean: false,
        replicas_min: 0,
        forces: false,
        is_stalled: false,
        without: None,
    }
}

/// Searches and prints the result.
fn search_and_print(model: &Model, states_max: usize) -> Found {
    let began = Instant::now();
    let found = search(model, states_max);
    let all = if found.is_complete { "all " } else { "" };
    println!("{all}{} states, {:.1} s: {model:?}", found.states, began.elapsed().as_secs_f32());
    if let Some((fault, path)) = &found.fault {
        println!("{fault}:");
        print_steps(model, path);
    }
    found
}

/// Prints the steps that lead to a fault, with consistent names of the members. The search treats states that
/// differ only in the members' names as one, so the names in `path` may change from step to step.
fn print_steps(model: &Model, path: &[Step]) {
    let mut named = model.start();
    let mut least = model.canonical(&named);
    for step in path {
        least = model.canonical(&model.next(&least, *step).expect("a step that was taken"));
        let same = |step: &Step| {
            model.next(&named, *step).filter(|next| model.canonical(next) == least).map(|next| (*step, next))
        };
        let (step, next) = model.steps().iter().find_map(same).expect("the same step under another name");
        named = next;
        println!("  {step:?}\n      {}", show(&named, model.members));
    }
}

/// A state as text. `|1` is the record that begins epoch 1, `w1` is write 1. Records in brackets are not on
/// the disk.
fn show(state: &State, members: u8) -> String {
    let node = |n: u8| {
        let node = &state.nodes[usize::from(n)];
        let name =
            |record: &u8| if record >> 4 == 0 { format!("|{record}") } else { format!("w{}", record >> 4) };
        let (disk, cache) = node.log.as_slice().split_at(usize::from(node.disk));
        let join = |part: &[u8]| part.iter().map(name).collect::<String>();
        let lead = node.lead.map_or(String::new(), |lead| format!(" leads {}", lead.epoch));
        format!("{n}: {}({}){lead}{}", join(disk), join(cache), if node.trusted { "" } else { " doubtful" })
    };
    let shard_config = &state.shard_config;
    let nodes: Vec<String> = (0..members).map(node).collect();
    let (master, epoch, in_sync) = (shard_config.master, shard_config.epoch, shard_config.in_sync);
    format!(
        "master {master} of {epoch}, in sync {in_sync:03b}, {:?}; {}",
        shard_config.pending,
        nodes.join(", ")
    )
}

/// Extends `model` so that `write-ack` may change twice at run time.
fn with_switches(mut model: Model) -> Model {
    model.budget.switches = 2;
    model
}

/// Extends `model` so that an empty node may take a member's place.
fn with_replacement(mut model: Model) -> Model {
    model.budget.replacements = 1;
    model
}

fn assert_no_loss(model: Model, states_max: usize) {
    let found = search_and_print(&model, states_max);
    assert!(found.fault.is_none(), "an acknowledged write is lost");
    assert!(found.epochs_with_writes > 0, "no write was acknowledged at all");
}

fn assert_needed(protection: Protection, model: Model) {
    let found = search_and_print(&Model { without: Some(protection), ..model }, 3_000_000);
    assert!(found.fault.is_some(), "without {protection:?} a write should be lost, and none is");
}

#[test]
fn no_acknowledged_write_is_lost_by_a_crash_a_power_cut_and_a_handover() {
    assert_no_loss(limits(2, 3, [1, 2, 1, 1, 1]), usize::MAX);
    assert_no_loss(limits(3, 2, [1, 1, 1, 0, 1]), usize::MAX);
}

#[test]
fn a_forced_failover_loses_no_acknowledged_write_and_an_unclean_one_no_more_than_allowed() {
    assert_no_loss(Model { forces: true, ..limits(3, 2, [1, 1, 0, 1, 0]) }, usize::MAX);
    assert_no_loss(Model { allows_unclean: true, ..limits(2, 3, [1, 1, 0, 1, 0]) }, usize::MAX);
}

#[test]
fn with_appendfsync_always_all_members_may_lose_power() {
    assert_no_loss(Model { is_always_synced: true, ..limits(2, 2, [1, 1, 0, 2, 1]) }, usize::MAX);
}

#[test]
fn a_log_counts_after_a_power_cut_only_if_every_acknowledgement_has_waited_for_its_sync() {
    let mixed = |epochs, handovers, switches| {
        let mut model = limits(2, epochs, [1, 0, 0, 1, handovers]);
        model.budget.fsync_switches = switches;
        model
    };
    assert_no_loss(mixed(2, 0, 3), usize::MAX);
    assert_no_loss(mixed(3, 1, 1), usize::MAX);
    assert_needed(Protection::SyncedBeforeMark, mixed(2, 0, 1));
    assert_needed(Protection::MarkedAcksDurable, mixed(2, 0, 1));
    assert_needed(Protection::MarkedSuccessorDurable, mixed(3, 1, 1));
}

#[test]
fn what_is_acknowledged_after_a_change_to_in_sync_is_not_lost() {
    assert_no_loss(with_switches(limits(2, 2, [1, 2, 0, 0, 0])), usize::MAX);
}

#[test]
fn with_min_replicas_to_write_no_write_is_acknowledged_that_only_the_master_would_have() {
    let with_minimum = |model| Model { replicas_min: 1, ..model };
    assert_no_loss(with_minimum(limits(2, 3, [1, 2, 1, 0, 1])), usize::MAX);
    assert_no_loss(with_minimum(limits(3, 2, [1, 2, 0, 0, 0])), usize::MAX);
    // An election leaves its winner alone in the set.
    assert_needed(Protection::MinimumAtCommit, with_minimum(limits(2, 2, [1, 1, 0, 0, 0])));
}

#[test]
fn a_member_that_is_replaced_by_an_empty_node_never_had_the_only_copy() {
    assert_no_loss(with_replacement(limits(2, 3, [1, 2, 0, 1, 0])), usize::MAX);
    assert_no_loss(with_replacement(limits(3, 2, [1, 1, 0, 0, 1])), usize::MAX);
    assert_needed(Protection::InSyncNotReplaced, with_replacement(limits(2, 2, [1, 0, 0, 1, 0])));
    assert_needed(Protection::MasterNotReplaced, with_replacement(limits(2, 2, [1, 1, 0, 0, 0])));
}

#[test]
fn without_any_of_its_protections_a_shard_loses_an_acknowledged_write() {
    assert_needed(Protection::AskedFirst, limits(2, 2, [1, 0, 0, 1, 0]));
    assert_needed(Protection::AddedIsComplete, limits(3, 3, [1, 2, 0, 0, 0]));
    assert_needed(Protection::DistrustEmptied, limits(2, 2, [1, 0, 0, 1, 0]));
    assert_needed(Protection::HandoverSet, limits(3, 3, [1, 0, 0, 0, 1]));
    assert_needed(Protection::Generation, limits(2, 2, [1, 4, 0, 0, 0]));
    assert_needed(Protection::WaitForProposed, limits(3, 2, [1, 4, 0, 0, 0]));
    assert_needed(Protection::LoneMasterDurable, limits(2, 3, [1, 2, 0, 1, 0]));
    assert_needed(Protection::SuccessorDurable, limits(2, 3, [1, 0, 0, 1, 0]));
    assert_needed(Protection::JoinerNotCounted, limits(2, 3, [1, 2, 0, 1, 0]));
    assert_needed(Protection::RestartVoidsPromotion, limits(2, 4, [1, 0, 0, 1, 0]));
    assert_needed(Protection::Lease, limits(2, 2, [1, 0, 0, 0, 0]));
    assert_needed(Protection::Fence, Model { forces: true, ..limits(2, 2, [1, 0, 0, 0, 0]) });
    assert_needed(Protection::ShrinkCommitted, limits(2, 2, [1, 1, 0, 0, 0]));
    assert_needed(Protection::WriteAckRecorded, with_switches(limits(2, 2, [1, 2, 0, 0, 0])));
    assert_needed(Protection::LocalMayBeRecorded, with_switches(limits(2, 2, [1, 2, 0, 0, 0])));
}

#[test]
fn a_shard_answers_again_when_a_replica_dies_while_it_is_added() {
    let model = Model { is_stalled: true, ..limits(2, 1, [1, 2, 0, 0, 0]) };
    assert_no_loss(model, usize::MAX);
    let without = search_and_print(&Model { without: Some(Protection::Confirm), ..model }, usize::MAX);
    assert_eq!(without.epochs_with_writes, 0, "without it a write must wait for ever");
}

/// Searches within the limits that `HOLDFAST_MODEL` gives as `name=number`:
/// `members epochs writes proposals crashes losses handovers switches fsyncs replacements always unclean
/// forces minimum`. `states=` limits the number of states, and `without=` takes the name of a protection to
/// switch off.
#[test]
#[ignore = "a tool: it needs HOLDFAST_MODEL"]
fn search_within_given_limits() {
    let given = std::env::var("HOLDFAST_MODEL").expect("HOLDFAST_MODEL gives the limits");
    let word =
        |name: &str| given.split_whitespace().find_map(|word| word.strip_prefix(name)?.strip_prefix('='));
    let number = |name, default| word(name).map_or(default, |number| number.parse().expect("a number"));
    let small = |name, default: usize| number(name, default) as u8;
    let budget = [
        small("writes", 1),
        small("proposals", 2),
        small("crashes", 1),
        small("losses", 1),
        small("handovers", 1),
    ];
    let without = word("without").map(|name| {
        let is_named = |protection: &Protection| format!("{protection:?}") == name;
        Protection::ALL.into_iter().find(is_named).expect("a protection's name")
    });
    let mut model = Model {
        is_always_synced: number("always", 0) > 0,
        allows_unclean: number("unclean", 0) > 0,
        forces: number("forces", 0) > 0,
        replicas_min: small("minimum", 0),
        without,
        ..limits(small("members", 3), small("epochs", 3), budget)
    };
    model.budget.switches = small("switches", 0);
    model.budget.fsync_switches = small("fsyncs", 0);
    model.budget.replacements = small("replacements", 0);
    let found = search_and_print(&model, number("states", usize::MAX));
    assert!(found.fault.is_none());
}
