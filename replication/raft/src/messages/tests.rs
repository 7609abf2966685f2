//! Tests of the metadata group's formats.

use std::collections::{BTreeMap, BTreeSet};

use holdfast_cluster::in_sync::WriteAck;
use holdfast_cluster::registry::change::{Expected, NodeAddress, NodeRecord};
use holdfast_cluster::registry::durations::Durations;
use holdfast_cluster::registry::relatives::{Ancestor, PairRole, Successor};
use holdfast_cluster::registry::stored_users::UsersChange;
use holdfast_ids::{FormatLevel, Incarnation, NEEDS_NEWER, ShardId, SlotId, Zone};
use holdfast_net::wire::body::{decode, encode};
use holdfast_test_support::samples;
use openraft::{CommittedLeaderId, EntryPayload, LogId, Membership, SnapshotMeta, StoredMembership, Vote};

use super::*;

fn id(n: u8) -> NodeId {
    NodeId([n; 20])
}

pub(super) fn record(n: u8) -> NodeRecord {
    NodeRecord {
        id: id(n),
        address: NodeAddress {
            ip: "10.0.0.1".into(),
            hostname: String::new(),
            port: 7000,
            bus_port: 17000,
            replica_set: None,
        },
        zone: Zone("z".into()),
        shard: ShardId([n; 20]),
        incarnation: Incarnation(1),
        no_failover: false,
    }
}

pub(super) fn placement() -> holdfast_cluster::Placement {
    holdfast_cluster::Placement { zone: holdfast_cluster::AvailabilityZone("eu".into()), is_preferred: true }
}

fn slots(first: u16, last: u16) -> SlotRange {
    SlotRange { first: SlotId::new(first).unwrap(), last: SlotId::new(last).unwrap() }
}

/// One of each change.
fn one_of_each() -> Vec<Change> {
    let expected = Expected { epoch: Epoch(3), master: id(1), pending: Some(Epoch(4)), generation: 5 };
    let slots = vec![slots(0, 16383)];
    let shard = ShardId([1; 20]);
    let set = BTreeSet::from([id(1), id(2), id(3)]);
    vec![
        Change::Found { cluster: ClusterId([9; 20]), node: record(1) },
        Change::AddNode { node: record(2), epoch: Epoch(2), claims: slots.clone() },
        Change::ForgetNode { node: id(1), by: id(2) },
        Change::ResetNode { node: id(1) },
        Change::UpdateNode {
            node: id(1),
            address: record(1).address,
            zone: Zone::default(),
            incarnation: Incarnation(7),
            no_failover: true,
            follows: vec![Incarnation(6), Incarnation(5)],
        },
        Change::AssignSlots { node: id(1), slots: slots.clone() },
        Change::UnassignSlots { slots: slots.clone() },
        Change::FlushSlots { node: id(1) },
        Change::Replicate { node: id(1), master: id(2), node_is_empty: true },
        Change::BeginElection { shard, expected, candidate: Some(id(2)) },
        Change::Promote { shard, expected, master: id(2) },
        Change::BeginHandover { shard, expected, to: id(2) },
        Change::AbortHandover { shard, expected },
        Change::SetInSync { shard, expected, from: BTreeSet::new(), to: set.clone() },
        Change::SetVoters { from: set.clone(), to: set },
        Change::ConfirmVoters { voters_version: 7 },
        Change::RetireFormerVoters { voters_version: 7 },
        Change::SetConfigEpoch { node: id(1), epoch: Epoch(5) },
        Change::BumpEpoch { node: id(1) },
        Change::SetUncleanFailover { shard, expected, allowed: true },
        Change::SetWriteAck { shard, expected, write_ack: WriteAck::Local },
        Change::AcceptLoss { shard, expected, node: id(2) },
        Change::PromoteUnclean { shard, expected, master: id(2) },
        Change::RaiseFormatLevel { level: FormatLevel::FIRST },
        Change::ReportDurations {
            node: id(1),
            durations: Durations { node_timeout_ms: 15_000, lease_ms: 900 },
        },
        Change::ReportPlacement { node: id(1), placement: Some(placement()) },
        Change::MoveSlots { slots, from: shard, source: expected, to: ShardId([2; 20]), target: expected },
        Change::SetLearners { from: None, to: Some(BTreeSet::from([id(1), id(3)])) },
        Change::LeaveCluster { node: id(1), shard, expected },
        Change::SkipEpochs { shard, above: Epoch(5) },
        Change::NoteLoss { after: Epoch(5) },
        Change::AdmitNode { node: record(2) },
        Change::RemoveReplaced { node: id(1) },
        Change::SetDrained { shard, is_drained: true },
        Change::SetSettings { settings: BTreeMap::from([("timeout".into(), Some("60".into()))]) },
        Change::ReportLogins { node: id(1), logins: [("default".into(), ["#ab".into()].into())].into() },
        Change::InheritPasswords(Default::default()),
        Change::SetSuccessor {
            from: None,
            to: Some(Successor {
                cluster: ClusterId([3; 20]),
                survivors: [id(2)].into(),
                address: "a:1".into(),
                is_overruled: false,
            }),
        },
        Change::SetPairRole {
            role: PairRole { term: 5, is_closed: true, peer: ClusterId([3; 20]), peer_name: "a:1".into() },
        },
        Change::Stamped { leader: 77, clock_ms: 5, change: Box::new(Change::BumpEpoch { node: id(1) }) },
        Change::SetUsers(UsersChange {
            based_on: 3,
            users: BTreeMap::from([("app".into(), Some("on ~app:* +get".into())), ("gone".into(), None)]),
        }),
    ]
}

#[test]
fn changes_have_the_bytes_of_the_samples() {
    let encoded = |change: &Change| encode(&LoggedChange(change.clone())).unwrap();
    samples::check_growth(&Vec::from_iter(one_of_each().into_iter().map(LoggedChange)), decode);
    samples::check("metadata-changes", &samples::of_each(&one_of_each(), encoded));
}

#[test]
fn an_introduction_has_the_bytes_of_the_sample() {
    let lost = vec![("b".into(), 17000)];
    let introduction = holdfast_net::wire::registry::Introduction {
        cluster: ClusterId([3; 20]),
        address: "a:7000".into(),
        version: 9,
        lineage: Lineage(vec![(1, 77)]),
        ancestors: vec![Ancestor { cluster: ClusterId([4; 20]), survivors: [id(1)].into(), lost }],
        is_alone: true,
        is_superseded: false,
    };
    samples::check("introduction", &[samples::of_growing("Introduction", &introduction, decode)]);
}

#[test]
fn registries_have_the_bytes_of_the_samples() {
    let bytes = encode(&PackedRegistry(full_registry())).unwrap();
    let with_zones = Registry { placements: [(id(1), placement())].into(), ..full_registry() };
    samples::check_growth(&PackedRegistry(with_drained_shards(with_zones.clone())), decode);
    let bytes_with_zones = encode(&PackedRegistry(with_zones)).unwrap();
    samples::check("metadata-registry-zones", &[("Registry".to_owned(), bytes_with_zones)]);
    samples::check("metadata-registry", &[("Registry".to_owned(), bytes)]);
    let shorter = decode::<PackedRegistry>(&samples::read("metadata-registry-shorter")["Registry"]).unwrap();
    let mut expected = Registry { replacements: BTreeMap::new(), ..full_registry() };
    (expected.users.passwords, expected.users.passwords_version) = Default::default();
    assert_eq!(shorter.0, expected);
}

/// Sets the field that is written only if it is set. A later version that adds fields always writes it.
pub(super) fn with_drained_shards(mut registry: Registry) -> Registry {
    registry.shards.values_mut().for_each(|shard_config| shard_config.is_drained = true);
    registry
}

#[test]
fn a_drained_shard_is_still_drained_in_a_snapshot_of_the_registry() {
    let registry = with_drained_shards(full_registry());
    let bytes = encode(&PackedRegistry(registry.clone())).unwrap();
    assert_eq!(decode::<PackedRegistry>(&bytes).unwrap().0, registry);
    samples::check("metadata-registry-drained", &[("Registry".to_owned(), bytes)]);
}

#[test]
fn requests_and_answers_have_the_bytes_of_the_samples() {
    let log_id = |index| LogId::new(CommittedLeaderId::new(3, 7), index);
    let vote = Vote::new(3, 7);
    let members = BTreeMap::from([(7, RaftMember::new(id(7))), (8, RaftMember::new(id(8)))]);
    let membership = Membership::new(vec![BTreeSet::from([7])], members);
    let change = LoggedChange(Change::BumpEpoch { node: id(1) });
    let payloads = [
        EntryPayload::Blank,
        EntryPayload::Normal(change.clone()),
        EntryPayload::Membership(membership.clone()),
    ];
    let entries = payloads.into_iter().zip(5..);
    let entries = entries.map(|(payload, index)| openraft::Entry { log_id: log_id(index), payload });
    let questions = [
        Question::Append(AppendEntriesRequest {
            vote,
            prev_log_id: Some(log_id(4)),
            entries: entries.collect(),
            leader_commit: Some(log_id(3)),
        }),
        Question::Vote(VoteRequest { vote, last_log_id: Some(log_id(4)) }),
        Question::Snapshot(InstallSnapshotRequest {
            vote,
            meta: SnapshotMeta {
                last_log_id: Some(log_id(4)),
                last_membership: StoredMembership::new(Some(log_id(1)), membership),
                snapshot_id: "3-7-4".to_owned(),
            },
            offset: 300,
            data: vec![1, 200, 3],
            done: true,
        }),
        Question::Propose(change),
        Question::MayStand(Some(log_id(4))),
        Question::MayTakeOver(Some(log_id(4))),
        Question::WasForgotten { node: id(2), version: 9 },
    ];
    let side = Side { version: 9, lineage: Lineage(vec![(1, 77), (5, 78)]), has_leader: true };
    let (cluster, forked) = (ClusterId([9; 20]), Answer::Forked(side.clone()));
    let request = |question: &Question| Request { cluster, question: question.clone(), side: side.clone() };
    let mut written = samples::of_each(&questions, |question| encode(&request(question)).unwrap());
    let outcomes = [
        LoggedOutcome::Done,
        LoggedOutcome::Unchanged,
        LoggedOutcome::Joined { epoch: 3, dropped: vec![slots(3, 4)] },
        LoggedOutcome::Epoch(3),
        LoggedOutcome::Refused("ERR no".to_owned()),
    ];
    let mut answers = vec![
        Answer::Append(AppendEntriesResponse::Success),
        Answer::Append(AppendEntriesResponse::PartialSuccess(Some(log_id(4)))),
        Answer::Append(AppendEntriesResponse::Conflict),
        Answer::Append(AppendEntriesResponse::HigherVote(vote)),
        Answer::Vote(VoteResponse { vote, vote_granted: true, last_log_id: Some(log_id(4)) }),
        Answer::Snapshot(InstallSnapshotResponse { vote }),
        Answer::MayStand(true),
        Answer::NotLeader,
        Answer::OtherCluster,
        Answer::Failed("why".to_owned()),
        Answer::WasForgotten(true),
        forked,
    ];
    answers.extend(outcomes.map(|outcome| Answer::Proposed { outcome, index: 4 }));
    for (name, bytes) in samples::of_each(&answers, |answer| encode(answer).unwrap()) {
        assert_eq!(encode(&decode::<Answer>(&bytes).unwrap()).unwrap(), bytes, "{name}");
        written.push((format!("answer: {name}"), bytes));
    }
    for (name, bytes) in &written[..questions.len()] {
        assert_eq!(encode(&decode::<Request>(bytes).unwrap()).unwrap(), *bytes, "{name}");
    }
    samples::check_growth(&Vec::from_iter(questions.iter().map(request)), decode);
    samples::check_growth(&answers, decode);
    samples::check("metadata-requests", &written);
}

#[test]
fn every_change_is_decoded_as_it_was_encoded() {
    for change in one_of_each() {
        let bytes = encode(&LoggedChange(change.clone())).unwrap();
        assert_eq!(decode::<LoggedChange>(&bytes).unwrap().0, change);
        assert!(decode::<LoggedChange>(&bytes[..bytes.len() - 1]).is_err());
    }
}

/// A registry all of whose fields have values.
fn full_registry() -> Registry {
    let mut registry = Registry::default();
    registry.apply(&Change::Found { cluster: ClusterId([9; 20]), node: record(1) });
    for n in 2..5 {
        registry.apply(&Change::AddNode { node: record(n), epoch: Epoch(0), claims: vec![] });
    }
    registry.apply(&Change::AssignSlots { node: id(1), slots: vec![slots(0, 5), slots(7, 9)] });
    registry.apply(&Change::Replicate { node: id(2), master: id(1), node_is_empty: true });
    registry.apply(&Change::ForgetNode { node: id(4), by: id(1) });
    let (&shard, shard_config) = registry.shards.iter().next().unwrap();
    let expected = shard_config.expected();
    registry.apply(&Change::BeginElection { shard, expected, candidate: Some(id(2)) });
    assert!(registry.shards[&shard].pending.is_some() && !registry.forgotten.is_empty());
    let nodes: Vec<NodeId> = registry.nodes.keys().copied().collect();
    for node in nodes {
        registry.apply(&Change::ReportDurations {
            node,
            durations: Durations { node_timeout_ms: 15_000, lease_ms: 900 },
        });
    }
    assert!(registry.durations.in_force.is_some() && registry.durations.former_lease_ms.is_some());
    let users = registry.users.change_to(&BTreeMap::from([("app".into(), "on ~app:* +get".into())]));
    assert_eq!(registry.apply(&Change::SetUsers(users)), Outcome::Done);
    let to = Some(BTreeSet::from([id(3)]));
    let (clock_ms, change) = (1_800_000_000_000, Box::new(Change::SetLearners { from: None, to }));
    assert_eq!(registry.apply(&Change::Stamped { leader: 77, clock_ms, change }), Outcome::Done);
    registry.replacements.insert(id(2), id(3));
    registry
}

#[test]
fn a_registry_with_all_fields_set_survives_a_snapshot() {
    let registry = full_registry();
    let bytes = encode(&PackedRegistry(registry.clone())).unwrap();
    assert_eq!(decode::<PackedRegistry>(&bytes).unwrap().0, registry);
}

#[test]
fn a_newer_format_level_than_this_program_knows_is_refused() {
    let newer = BTreeMap::from([("BeginRules", [FormatLevel::PLAYED.0])]);
    let error = decode::<LoggedChange>(&encode(&newer).unwrap()).unwrap_err().to_string();
    assert!(error.contains(NEEDS_NEWER), "{error}");
    let registry = Registry { format_level: FormatLevel::PLAYED, ..Registry::default() };
    let error = decode::<PackedRegistry>(&encode(&PackedRegistry(registry)).unwrap()).unwrap_err();
    assert!(error.to_string().contains(NEEDS_NEWER), "{error}");
}
