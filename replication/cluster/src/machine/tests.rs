//! Single steps of a single core: which outputs follow from which input.

use std::boxed::Box;
use std::string::ToString;
use std::sync::Arc;
use std::vec::Vec;

use holdfast_ids::{ClusterId, Epoch, Incarnation, LogPoint, Lsn, NodeId};

use super::Cluster;
use crate::registry::change::Change;
use crate::testing::{apply_ok, asked, cluster, lone, node_id, record, shard_id};
use crate::*;

const TIMEOUT_MS: u64 = 1000;

/// The core of node `n` with `registry`, after a tick at 1000.
fn core(n: u8, registry: &Registry) -> Cluster {
    let (address, zone) = (record(n, "a").address, record(n, "a").zone);
    let myself = OwnRecord {
        address,
        zone,
        incarnation: Incarnation(1),
        no_failover: false,
        follows: Vec::new(),
        placement: None,
    };
    let settings = Settings { node_timeout_ms: TIMEOUT_MS, ..Settings::default() };
    let mut core = Cluster::new(node_id(n), myself, settings, Arc::new(registry.clone()), 1);
    core.step(1000, Input::Tick);
    core
}

fn message_from(from: u8, incarnation: u64, registry: &Registry, body: Body) -> Input {
    let header = Header {
        cluster: registry.cluster,
        sender: node_id(from),
        incarnation: Incarnation(incarnation),
        registry_version: registry.version,
        ..Header::default()
    };
    Input::Received { message: Box::new(Message { header, body }), from_ip: None }
}

fn sent_to(out: &Outputs, kind: MessageKind) -> Vec<NodeId> {
    let to = |send: &Send| match &send.to {
        Destination::Node(id) if send.message.body.kind() == kind => Some(*id),
        _ => None,
    };
    out.send.iter().filter_map(to).collect()
}

/// CLUSTER MEET. Slots that are closed for it turn out to be empty.
fn meet(core: &mut Cluster, now_ms: u64, target: Target) -> Outputs {
    let out = core.step(now_ms, asked(AdminRequest::Meet(target)));
    match out.actions[..] {
        [Action::Do(job, Work::CloseSlots)] => {
            core.step(now_ms, Input::Done(job, Done::SlotsClosed(SlotContents::default())))
        }
        _ => out,
    }
}

#[test]
fn a_node_asks_to_be_admitted_only_when_its_slots_are_closed_and_empty() {
    for hold_keys in [false, true] {
        let mut c = core(9, &lone(9, "a"));
        let out =
            c.step(1001, asked(AdminRequest::Meet(Target { ip: "127.0.0.1".to_string(), bus_port: 17002 })));
        let ([Action::Do(job, Work::CloseSlots)], []) = (&out.actions[..], &out.send[..]) else {
            panic!("{out:?}")
        };
        let out =
            c.step(1002, Input::Done(*job, Done::SlotsClosed(SlotContents { hold_keys, are_moving: false })));
        assert!(matches!(&out.send[0].message.body, Body::Meet(request) if request.may_join != hold_keys));
        assert_eq!(out.actions.contains(&Action::OpenSlots), hold_keys);
        assert_eq!(
            c.step(60_000, Input::Tick).actions.contains(&Action::OpenSlots),
            !hold_keys,
            "it has given up"
        );
    }
}

#[test]
fn a_start_warns_only_when_the_cluster_does_not_serve_within_the_node_timeout() {
    for (registry, warns) in [(cluster(3, 1), true), (lone(1, "a"), false)] {
        let mut c = core(1, &registry);
        let mut warns_at =
            |now_ms| c.step(now_ms, Input::Tick).events.iter().any(|e| matches!(e, Event::Serving(Some(_))));
        assert!(!(1100..=2000).step_by(100).any(&mut warns_at));
        assert_eq!(warns_at(2100), warns, "a new cluster has no slots yet");
    }
}

fn report(n: u8, suspected: bool) -> NodeReport {
    NodeReport { node: node_id(n), idle_ms: 9000, suspected }
}

#[test]
fn a_ping_is_answered_to_members_of_the_cluster_only() {
    let registry = cluster(3, 1);
    let mut c = core(1, &registry);
    let ping = || Body::Ping(Vec::new());
    assert_eq!(
        sent_to(&c.step(1001, message_from(2, 1, &registry, ping())), MessageKind::Pong),
        [node_id(2)]
    );
    assert!(c.step(1001, message_from(77, 1, &registry, ping())).send.is_empty(), "a stranger");
    let other = Registry { cluster: ClusterId([9; 20]), ..registry.clone() };
    assert!(c.step(1001, message_from(2, 1, &other, ping())).send.is_empty(), "another cluster");
}

#[test]
fn messages_of_an_earlier_start_of_a_node_are_ignored() {
    let mut registry = cluster(3, 1);
    let update = Change::UpdateNode {
        node: node_id(2),
        address: record(2, "a").address,
        zone: record(2, "a").zone,
        incarnation: Incarnation(3),
        no_failover: false,
        follows: Vec::new(),
    };
    apply_ok(&mut registry, update);
    let mut c = core(1, &registry);
    let ping = |incarnation| message_from(2, incarnation, &registry, Body::Ping(Vec::new()));
    assert!(c.step(1001, ping(2)).send.is_empty(), "older than recorded");
    assert_eq!(c.step(1002, ping(5)).send.len(), 1, "a newer one that is not recorded yet");
    assert!(c.step(1003, ping(4)).send.is_empty(), "older than heard");
}

#[test]
fn a_voter_reports_a_suspicion_to_the_other_voters_at_once() {
    let registry = cluster(3, 1);
    let mut c = core(1, &registry);
    for now_ms in [1500, 1900] {
        c.step(now_ms, Input::Tick);
        for n in [2, 3, 4, 5] {
            c.step(now_ms, message_from(n, 1, &registry, Body::Pong(Vec::new())));
        }
    }
    c.step(2000, Input::Tick);
    let out = c.step(2001, Input::Tick);
    assert_eq!(out.events, [Event::Suspected(node_id(6))]);
    let receivers = out.send.iter().filter(|send| {
        matches!(&send.message.body, Body::Ping(reports) if reports.iter().any(|r| r.node == node_id(6) && r.suspected))
    });
    let receivers: Vec<_> = receivers.map(|send| send.to.clone()).collect();
    assert_eq!(receivers, [2, 3, 4, 5].map(|n| Destination::Node(node_id(n))));
}

/// The core of node 1, which suspects node 2 since 2001. Node 1 is a voter, and the metadata leader if
/// `leads`.
fn suspecting_2(registry: &Registry, leads: bool) -> Cluster {
    let mut c = core(1, registry);
    c.step(1001, Input::Leader(leads.then_some(node_id(1))));
    for now_ms in [1500, 1900, 2001] {
        c.step(now_ms, Input::Tick);
        for n in [3, 4, 5, 6] {
            let Input::Received { mut message, from_ip } =
                message_from(n, 1, registry, Body::Pong(Vec::new()))
            else {
                unreachable!()
            };
            message.header.grants = Some(c.token_base.wrapping_add(now_ms));
            c.step(now_ms, Input::Received { message, from_ip });
        }
    }
    c
}

#[test]
fn a_majority_of_reports_is_broadcast_and_acted_on_in_the_same_step() {
    let registry = cluster(3, 1);
    for leads in [false, true] {
        let mut c = suspecting_2(&registry, leads);
        let out = c.step(2002, message_from(3, 1, &registry, Body::Ping([report(2, true)].into())));
        assert_eq!(out.events, []);
        let out = c.step(2003, message_from(4, 1, &registry, Body::Ping([report(2, true)].into())));
        assert!(out.events.contains(&Event::Failed { node: node_id(2), by: None }));
        assert_eq!(sent_to(&out, MessageKind::Fail), [2, 3, 4, 5, 6].map(node_id), "all are told");
        let shard = shard_id(2);
        let expected = registry.shards[&shard].expected();
        let begin = Change::BeginElection { shard, expected, candidate: None };
        assert_eq!(out.propose, if leads { Vec::from([begin]) } else { Vec::new() }, "only the leader acts");
        assert_eq!(out.view.unwrap().routes.down, Some(DownReason::SlotFailed));
    }
}

#[test]
fn an_unexpected_welcome_is_ignored() {
    let mine = lone(9, "a");
    let theirs = cluster(3, 1);
    let mut c = core(9, &mine);
    let welcome = |token| message_from(2, 1, &theirs, Body::Welcome { token, seeds: Vec::new() });
    let joins = |out: Outputs| out.actions.iter().any(|action| matches!(action, Action::Join { .. }));
    assert!(!joins(c.step(1001, welcome(0))));
    let out = meet(&mut c, 1002, Target { ip: "127.0.0.1".to_string(), bus_port: 17002 });
    let Body::Meet(request) = &out.send[0].message.body else { panic!("{out:?}") };
    assert!(request.may_join);
    assert!(!joins(c.step(1003, welcome(request.token ^ 1))), "the token of another meeting");
    c.step(1004, Input::HoldsKeys(true));
    assert!(!joins(c.step(1005, welcome(request.token))), "it holds keys by now");
    c.step(1006, Input::HoldsKeys(false));
    assert!(joins(c.step(1007, welcome(request.token))));
    assert!(!joins(c.step(1008, welcome(request.token))), "it joins only once");
}

#[test]
fn a_node_that_cannot_join_the_cluster_that_admitted_it_tries_again_and_says_so() {
    let (mine, theirs) = (lone(9, "a"), cluster(3, 1));
    let target = |n: u16| Target { ip: "127.0.0.1".to_string(), bus_port: 17000 + n };
    let mut c = core(9, &mine);
    let out = meet(&mut c, 1001, target(2));
    let Body::Meet(request) = &out.send[0].message.body else { panic!("{out:?}") };
    let seeds = Vec::from([record(2, "a")]);
    let welcome = Body::Welcome { token: request.token, seeds: seeds.clone() };
    let join = Action::Join { cluster: theirs.cluster, seeds };
    assert!(c.step(1002, message_from(2, 1, &theirs, welcome)).actions.contains(&join));
    c.step(1003, Input::JoinFailed("no space".to_string()));
    assert_eq!(meet(&mut c, 1004, target(3)).answers, [(Ticket(0), Err(Refusal::Joining.into()))]);
    assert!(!c.step(2002, Input::Tick).actions.contains(&join));
    assert!(c.step(2003, Input::Tick).actions.contains(&join));
    assert!(!c.step(9000, Input::Tick).actions.contains(&join), "it is being tried");
    assert!(c.is_meeting(&target(2)));
}

#[test]
fn a_node_that_is_reset_while_it_joins_a_cluster_can_meet_others_again() {
    let (mine, theirs) = (lone(9, "a"), cluster(3, 1));
    let target = |n: u16| Target { ip: "127.0.0.1".to_string(), bus_port: 17000 + n };
    let mut c = core(9, &mine);
    let out = meet(&mut c, 1001, target(2));
    let Body::Meet(request) = &out.send[0].message.body else { panic!("{out:?}") };
    let welcome = Body::Welcome { token: request.token, seeds: Vec::new() };
    c.step(1002, message_from(2, 1, &theirs, welcome));
    assert!(c.is_joining());
    let own = Registry { cluster: ClusterId([88; 20]), ..mine };
    c.step(1003, Input::Registry(Arc::new(own)));
    assert!(!c.is_joining());
    let out = meet(&mut c, 1004, target(3));
    assert!(out.send.iter().any(|send| matches!(send.message.body, Body::Meet(_))), "{out:?}");
}

#[test]
fn a_joining_node_without_an_address_gets_that_of_its_connection() {
    let registry = cluster(3, 1);
    let mut c = core(1, &registry);
    let mut node = record(9, "");
    node.address.ip.clear();
    let request = JoinRequest {
        node,
        epoch: Epoch(9),
        claims: Vec::new(),
        may_join: true,
        token: 5,
        is_automatic: false,
    };
    let Input::Received { message, .. } = message_from(9, 1, &lone(9, "a"), Body::Meet(request)) else {
        unreachable!()
    };
    let out = c.step(1001, Input::Received { message, from_ip: Some("10.1.2.3".to_string()) });
    let [Change::AddNode { node, .. }] = out.propose.as_slice() else { panic!("{out:?}") };
    assert_eq!((node.address.ip.as_str(), node.zone.0.as_str()), ("10.1.2.3", "10.1.2.3"));
}

#[test]
fn positions_under_a_new_fence_are_reported_to_the_leader_and_the_voters_at_once() {
    let mut registry = cluster(3, 2); // Nine nodes, voters 1 to 5; 4 and 7 replicate 1.
    let mut c = core(7, &registry);
    c.step(1001, Input::Leader(Some(node_id(1))));
    let (shard, expected) = (shard_id(1), registry.shards[&shard_id(1)].expected());
    let Outcome::Epoch(epoch) =
        apply_ok(&mut registry, Change::BeginElection { shard, expected, candidate: None })
    else {
        panic!()
    };
    let out = c.step(1002, Input::Registry(Arc::new(registry.clone())));
    assert!(out.actions.contains(&Action::Fence { shard, epoch }));
    assert!(c.step(1003, Input::Registry(Arc::new(registry))).actions.is_empty(), "told once");
    let at = |fence| LogReport {
        shard,
        fence,
        written: LogPoint { epoch: Epoch(0), lsn: Lsn(7) },
        whole: true,
        trusted: true,
        ..LogReport::default()
    };
    assert!(c.step(1004, Input::Log(at(Epoch(0)))).send.is_empty(), "not fenced yet");
    let out = c.step(1005, Input::Log(at(epoch)));
    assert_eq!(sent_to(&out, MessageKind::Ping), [1, 2, 3, 4, 5].map(node_id));
    assert!(out.send.iter().all(|send| send.message.header.positions == Some(at(epoch))));
    assert!(c.step(1006, Input::Log(at(epoch))).send.is_empty(), "told once");
}

#[test]
fn a_node_keeps_its_record_in_the_registry_up_to_date() {
    let mut registry = cluster(3, 1);
    let durations = Durations { node_timeout_ms: TIMEOUT_MS, lease_ms: Settings::default().lease_ms };
    apply_ok(&mut registry, Change::ReportDurations { node: node_id(1), durations });
    let mut c = core(1, &registry);
    assert!(c.step(2100, Input::Tick).propose.is_empty(), "all as recorded");
    let mut address = record(1, "a").address;
    address.port = 9999;
    let zone = record(1, "a").zone;
    let myself = OwnRecord {
        address: address.clone(),
        zone: zone.clone(),
        incarnation: Incarnation(4),
        no_failover: true,
        follows: Vec::new(),
        placement: None,
    };
    c.step(2101, Input::OwnRecord(myself));
    let update = Change::UpdateNode {
        node: node_id(1),
        address,
        zone,
        incarnation: Incarnation(4),
        no_failover: true,
        follows: Vec::new(),
    };
    assert_eq!(c.step(2200, Input::Tick).propose, core::slice::from_ref(&update));
    assert!(c.step(2300, Input::Tick).propose.is_empty(), "proposed already");
    assert_eq!(c.step(3300, Input::Tick).propose, [update], "the proposal may be lost");
}

#[test]
fn an_older_registry_is_ignored() {
    let old = cluster(3, 1);
    let mut new = old.clone();
    apply_ok(&mut new, Change::ForgetNode { node: node_id(6), by: node_id(1) });
    let mut c = core(1, &old);
    c.step(1001, Input::Registry(Arc::new(new)));
    assert_eq!(c.view().nodes.len(), 5);
    assert!(c.step(1002, Input::Registry(Arc::new(old))).events.is_empty());
    assert_eq!(c.view().nodes.len(), 5);
}

#[test]
fn snapshots_come_when_something_changed_and_once_a_second() {
    let registry = cluster(3, 1);
    let mut c = core(1, &registry);
    assert!(c.step(1100, Input::Tick).view.is_none());
    assert!(c.step(1500, Input::Link { node: node_id(2), connected: true }).view.is_none());
    let view = c.step(2000, Input::Tick).view.expect("times have moved on");
    assert!(view.node(node_id(2)).unwrap().liveness.connected);
}

#[test]
fn a_node_takes_its_role_only_after_its_start_is_recorded() {
    let mut registry = cluster(3, 1);
    let has_role = |out: &Outputs| out.actions.iter().any(|action| matches!(action, Action::Role { .. }));
    for n in [1, 4] {
        let (address, zone, incarnation) = (record(n, "a").address, record(n, "a").zone, Incarnation(2));
        let no_failover = false;
        let myself = OwnRecord {
            address: address.clone(),
            zone: zone.clone(),
            incarnation,
            no_failover,
            follows: Vec::new(),
            placement: None,
        };
        let now = Arc::new(registry.clone());
        let mut c = Cluster::new(node_id(n), myself, Settings::default(), now, 1);
        assert!(
            !has_role(&c.step(1000, Input::Tick)),
            "an election may rely on what the previous start reported"
        );
        apply_ok(
            &mut registry,
            Change::UpdateNode {
                node: node_id(n),
                address,
                zone,
                incarnation,
                no_failover,
                follows: Vec::new(),
            },
        );
        assert!(has_role(&c.step(1001, Input::Registry(Arc::new(registry.clone())))));
    }
}

#[test]
fn a_master_that_starts_again_during_an_election_does_not_serve_before_it_ends() {
    let mut registry = cluster(3, 1);
    let shard = shard_id(1);
    let seen = |registry: &Registry| registry.shards[&shard].expected();
    let expected = seen(&registry);
    apply_ok(&mut registry, Change::BeginElection { shard, expected, candidate: None });
    let (address, zone, incarnation) = (record(1, "a").address, record(1, "a").zone, Incarnation(2));
    let no_failover = false;
    let myself = OwnRecord {
        address: address.clone(),
        zone: zone.clone(),
        incarnation,
        no_failover,
        follows: Vec::new(),
        placement: None,
    };
    let now = Arc::new(registry.clone());
    let mut c = Cluster::new(node_id(1), myself, Settings::default(), now, 1);
    let is_fenced = |out: &Outputs| out.actions.iter().any(|action| matches!(action, Action::Fence { .. }));
    let leads = |out: &Outputs| {
        let epoch_as_master = |action: &Action| match action {
            Action::Role { epoch, role: Role::Master, .. } => Some(*epoch),
            _ => None,
        };
        out.actions.iter().find_map(epoch_as_master)
    };
    let out = c.step(1000, Input::Tick);
    assert!(is_fenced(&out) && leads(&out).is_none());
    let update =
        Change::UpdateNode { node: node_id(1), address, zone, incarnation, no_failover, follows: Vec::new() };
    apply_ok(&mut registry, update);
    let out = c.step(1001, Input::Registry(Arc::new(registry.clone())));
    assert_eq!(leads(&out), None, "its log may lack its end: only the election can tell");
    let expected = seen(&registry);
    apply_ok(&mut registry, Change::Promote { shard, expected, master: node_id(1) });
    let out = c.step(1002, Input::Registry(Arc::new(registry)));
    assert_eq!(leads(&out), expected.pending);
}

#[test]
fn a_replica_that_does_not_know_of_its_promotion_gets_no_lease_when_it_has_been_replaced() {
    let mut registry = cluster(3, 2);
    let (shard, before) = (shard_id(1), registry.clone());
    let grants = |registry: &Registry, asking: &Registry, n: u8| {
        let shard_config = &asking.shards[&shard];
        let header = Header {
            cluster: asking.cluster,
            sender: node_id(n),
            incarnation: Incarnation(1),
            registry_version: asking.version,
            epoch: shard_config.epoch,
            is_master: shard_config.master == node_id(n),
            ..Header::default()
        };
        crate::election::lease::may_grant(registry, &header)
    };
    assert!(grants(&registry, &before, 4), "it may be promoted, and serves at once then");
    for master in [4, 7] {
        let expected = registry.shards[&shard].expected();
        apply_ok(&mut registry, Change::BeginElection { shard, expected, candidate: None });
        let expected = registry.shards[&shard].expected();
        apply_ok(&mut registry, Change::Promote { shard, expected, master: node_id(master) });
    }
    assert!(!grants(&registry, &before, 4), "it would first learn that it was made master");
    assert!(grants(&registry, &registry, 4) && grants(&registry, &registry, 7));
    assert!(grants(&before, &registry, 7), "the voter's registry is older");
}

#[test]
fn a_node_says_where_it_is_when_it_connects_and_tells_others_of_members_that_have_moved() {
    let registry = cluster(3, 1);
    let mut c = core(1, &registry);
    let at = |n: u8, ip: &str| NodeLocation {
        node: node_id(n),
        ip: ip.to_string(),
        bus_port: 17000 + u16::from(n),
    };
    let told = |out: &Outputs| -> Vec<(Destination, Vec<NodeLocation>)> {
        let addresses = |send: &Send| match &send.message.body {
            Body::Addresses(addresses) => Some((send.to.clone(), addresses.clone())),
            _ => None,
        };
        out.send.iter().filter_map(addresses).collect()
    };
    let (to, mine) = (Destination::Node(node_id(2)), at(1, "127.0.0.1"));
    let connected = Input::Link { node: node_id(2), connected: true };
    assert_eq!(told(&c.step(1001, connected)), [(to.clone(), Vec::from([mine.clone()]))]);
    assert!(told(&c.step(1002, Input::Moved(Vec::new()))).is_empty());
    let moved = Vec::from([at(3, "10.0.0.3"), at(2, "10.0.0.2")]);
    let out = c.step(1003, Input::Moved(moved));
    assert_eq!(
        told(&out),
        [(to, Vec::from([mine, at(3, "10.0.0.3")]))],
        "only those that are connected are told"
    );
}

#[test]
fn only_members_say_where_members_are() {
    let registry = cluster(3, 1);
    let mut c = core(1, &registry);
    let at = |n: u8, ip: &str| NodeLocation { node: node_id(n), ip: ip.to_string(), bus_port: 17000 };
    let said = Vec::from([at(2, "two.example"), at(3, "10.0.0.3"), at(4, "four.example")]);
    for (sender, found) in
        [(2, Vec::from([at(2, "10.9.9.9"), at(3, "10.0.0.3"), at(4, "four.example")])), (9, Vec::new())]
    {
        let Input::Received { message, .. } =
            message_from(sender, 1, &registry, Body::Addresses(said.clone()))
        else {
            unreachable!()
        };
        let out = c.step(1001, Input::Received { message, from_ip: Some("10.9.9.9".to_string()) });
        assert_eq!(out.found, found, "node {sender}");
    }
}

#[test]
fn a_copy_of_a_living_member_is_not_admitted_again_and_both_sides_are_told() {
    let (registry, theirs) = (cluster(3, 1), lone(2, "a"));
    let mut c = core(1, &registry);
    let target = Target { ip: "127.0.0.1".to_string(), bus_port: 17002 };
    let request = JoinRequest {
        node: record(2, "a"),
        epoch: Epoch(0),
        claims: Vec::new(),
        may_join: true,
        token: 7,
        is_automatic: false,
    };
    let answer = |out: &Outputs| out.send.iter().map(|send| send.message.body.clone()).next();
    let out = c.step(1001, message_from(2, 1, &theirs, Body::Meet(request.clone())));
    assert!(
        matches!(answer(&out), Some(Body::Welcome { token: 7, .. })),
        "its first welcome may have got lost"
    );
    c.step(1002, message_from(2, 1, &registry, Body::Ping(Vec::new())));
    meet(&mut c, 1003, target.clone());
    let out = c.step(1004, message_from(2, 1, &theirs, Body::Meet(request.clone())));
    assert_eq!(answer(&out), Some(Body::MeetRefused { token: 7, why: crate::MeetRefusal::IdTaken }));
    assert_eq!(out.events, [Event::MeetFailed { target, refusal: Some(Refusal::IdTaken) }]);
    let out = c.step(1005, message_from(2, 1, &registry, Body::Meet(request)));
    assert_eq!(
        answer(&out),
        Some(Body::MeetRefused { token: 7, why: crate::MeetRefusal::IdTaken }),
        "a copy of the founder's"
    );
}

#[test]
fn a_meet_succeeds_when_a_member_says_so_and_not_because_the_registry_has_its_address() {
    let mut registry = cluster(3, 1);
    let mut c = core(1, &registry);
    let target = Target { ip: "127.0.0.1".to_string(), bus_port: 17002 };
    let out = meet(&mut c, 1001, target.clone());
    let Some(Body::Meet(request)) = out.send.iter().map(|send| &send.message.body).next() else {
        panic!("{out:?}")
    };
    let met = Event::Met { target: target.clone() };
    apply_ok(&mut registry, Change::ForgetNode { node: node_id(6), by: node_id(1) });
    let out = c.step(1002, Input::Registry(Arc::new(registry.clone())));
    assert!(!out.events.contains(&met) && c.is_meeting(&target), "another node may be there by now");
    let welcome = Body::Welcome { token: request.token, seeds: Vec::new() };
    assert_eq!(c.step(1003, message_from(2, 1, &registry, welcome)).events, [met]);
}

#[test]
fn a_node_that_was_admitted_and_gets_no_registry_says_so() {
    let (mine, theirs) = (lone(9, "a"), cluster(3, 1));
    for arrives in [false, true] {
        let target = Target { ip: "127.0.0.1".to_string(), bus_port: 17002 };
        let mut c = core(9, &mine);
        let out = meet(&mut c, 1001, target.clone());
        let Body::Meet(request) = &out.send[0].message.body else { panic!("{out:?}") };
        let welcome = Body::Welcome { token: request.token, seeds: Vec::new() };
        c.step(1002, message_from(2, 1, &theirs, welcome));
        if arrives {
            let mut with_me = theirs.clone();
            let add = Change::AddNode { node: record(9, "a"), epoch: Epoch(0), claims: Vec::new() };
            apply_ok(&mut with_me, add);
            let out = c.step(1003, Input::Registry(Arc::new(with_me)));
            assert!(out.events.contains(&Event::Met { target: target.clone() }));
        }
        let failed = Event::MeetFailed { target, refusal: Some(Refusal::NotJoined) };
        assert_eq!(c.step(60_000, Input::Tick).events.contains(&failed), !arrives);
    }
}

/// A further election would undo the operator's acceptance of a loss, and the shard would stay down.
#[test]
fn a_late_message_of_an_elected_master_with_a_shorter_log_begins_no_further_election() {
    let registry = cluster(3, 1);
    let (shard, epoch) = (shard_id(2), registry.shards[&shard_id(2)].epoch);
    let older = Epoch(epoch.0 - 1);
    let mut leader = core(1, &registry);
    leader.step(1000, Input::Leader(Some(node_id(1))));
    let mut begins_election = |incarnation, fence, lsn| {
        let mut input = message_from(2, incarnation, &registry, Body::Pong(Vec::new()));
        let Input::Received { message, .. } = &mut input else { unreachable!() };
        let (written, durable_lsn) = (LogPoint { epoch: older, lsn: Lsn(lsn) }, Lsn(lsn));
        message.header.positions =
            Some(LogReport { shard, fence, written, durable_lsn, whole: true, ..LogReport::default() });
        let proposed = [input, Input::Tick].map(|input| leader.step(1001, input).propose).concat();
        proposed.iter().any(|change| matches!(change, Change::BeginElection { .. }))
    };
    assert!(!begins_election(1, older, 900));
    assert!(!begins_election(2, epoch, 300), "it has won with this log");
    assert!(!begins_election(2, older, 300), "this message was overtaken on another connection");
    assert!(begins_election(3, older, 300), "another process has won nothing");
}

#[test]
fn a_new_connection_gets_half_a_node_timeout_although_a_ping_has_been_unanswered_for_longer() {
    let mut c = core(1, &cluster(3, 1));
    let half_ms = c.node_timeout_ms() / 2;
    let replaces = |c: &mut Cluster, times: core::ops::RangeInclusive<u64>| {
        times.step_by(100).any(|now_ms| !c.step(now_ms, Input::Tick).reconnect.is_empty())
    };
    assert!(!replaces(&mut c, 3000..=20_000));
    c.step(20_000, Input::Link { node: node_id(2), connected: true });
    assert!(!replaces(&mut c, 20_000..=20_000 + half_ms));
    assert!(replaces(&mut c, 20_000 + half_ms..=20_100 + half_ms));
}
