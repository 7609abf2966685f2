//! A model of the metadata group's votes, checked exhaustively: six nodes are killed, stopped, started again
//! and replaced in every order, at every moment while votes move. The model calls the rules of
//! holdfast-cluster themselves. As long as at most two nodes are killed before the votes have moved on, and
//! half of the nodes live, the group must be able to decide, and every election must come to an end. When a
//! protection is switched off, that must fail. With availability zones, any number of nodes may be killed as
//! long as all dead nodes are in one zone.
//!
//! There are two sets of voters. The registry's voters decide whether a node has failed and grant leases.
//! Raft's voters commit changes, and follow the registry's voters by joint consensus.
//!
//! `cargo test -p holdfast-cluster --test voters_model -- --nocapture` prints the number of states.

use std::cell::RefCell;
use std::collections::{BTreeSet, HashMap, HashSet};
use std::time::Instant;

use holdfast_cluster::election::lease::VoterChange;
use holdfast_cluster::gossip::failure_detector::Detector;
use holdfast_cluster::gossip::node_table::NodeTable;
use holdfast_cluster::registry::voters::desired_voters;
use holdfast_cluster::{
    AvailabilityZone, Change, Header, NodeAddress, NodeRecord, Outcome, Placement, Registry,
};
use holdfast_ids::{ClusterId, Epoch, Incarnation, NodeId, ShardId, Zone};

/// Nodes, as bits. Node `n + SIX` is the new, empty node that replaces node `n`.
type Nodes = u16;
const SIX: u32 = 6;
/// The registry's version after the last change of voters.
const VERSION: u64 = 100;

fn id(n: u32) -> NodeId {
    NodeId([n as u8 + 1; 20])
}

fn each(nodes: Nodes) -> impl Iterator<Item = u32> {
    (0..Nodes::BITS).filter(move |n| nodes & 1 << n != 0)
}

fn ids(nodes: Nodes) -> BTreeSet<NodeId> {
    each(nodes).map(id).collect()
}

fn bits(ids: &BTreeSet<NodeId>) -> Nodes {
    ids.iter().fold(0, |bits, id| bits | 1 << (id.0[0] - 1))
}

/// Whether more than half of `of` are in `nodes`.
fn most(of: Nodes, nodes: Nodes) -> bool {
    (of & nodes).count_ones() * 2 > of.count_ones()
}

/// The protections that keep the group available. Each can be switched off.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Protection {
    /// There are more voters than zones.
    SpareVoters,
    /// A vote moves when its node has died.
    VotesMove,
    /// Raft's voters follow the registry's only when enough members know of the change.
    ConfirmedFirst,
    /// The former voters are retired only after Raft's voters have followed the registry's.
    FollowedFirst,
    /// Votes are spread better only while all voters are healthy.
    SpreadWhenWell,
    /// The registry knows the availability zones.
    KnownZones,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Default, Debug)]
struct State {
    members: Nodes,
    alive: Nodes,
    /// Dead nodes of which a majority knows that they are dead.
    noticed: Nodes,
    /// A node that is about to stop. It passes its vote on first.
    stopping: Nodes,
    voters: Nodes,
    former: Nodes,
    confirmed: bool,
    /// The nodes that know the newest voters, until these are confirmed.
    knowing: Nodes,
    /// Raft's voters; while they change, the old and the new ones.
    group: Nodes,
    next_group: Nodes,
    /// Nodes that were killed since the votes have last moved on.
    killed: u8,
    /// Nodes that returned or were added since the votes last moved on.
    come: Nodes,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Step {
    Kill(u32),
    Stop(u32),
    Exit(u32),
    Return(u32),
    Replace(u32),
    /// A majority finds out that this node is dead.
    Notice(u32),
    /// The metadata leader proposes other voters.
    Vote,
    /// All living nodes learn of the newest voters.
    Learn,
    /// The metadata leader confirms the voters, or retires the former ones.
    Finish,
    /// Raft begins, or ends, its own change of voters.
    Follow,
}

/// What a decision of the metadata leader depends on.
type Seen = (Nodes, Nodes, Nodes, [bool; 2]);

struct Model {
    zones: u32,
    /// The nodes of each availability zone. Empty if the nodes have no such zones.
    availability_zones: &'static [Nodes],
    stops: bool,
    replaces: bool,
    without: Option<Protection>,
    registries: RefCell<HashMap<Nodes, Registry>>,
    desired: RefCell<HashMap<([Nodes; 3], bool), Nodes>>,
    finished: RefCell<HashMap<Seen, Option<Change>>>,
}

impl Model {
    fn new(zones: u32) -> Self {
        Self {
            zones,
            availability_zones: &[],
            stops: false,
            replaces: false,
            without: None,
            registries: RefCell::default(),
            desired: RefCell::default(),
            finished: RefCell::default(),
        }
    }

    fn zone(&self, n: u32) -> u32 {
        n % SIX % self.zones
    }

    fn registry(&self, members: Nodes) -> Registry {
        let make = || {
            let mut registry = Registry::default();
            for n in each(members) {
                let node = NodeRecord {
                    id: id(n),
                    address: NodeAddress::default(),
                    zone: Zone(self.zone(n).to_string()),
                    shard: ShardId(id(n).0),
                    incarnation: Incarnation(1),
                    no_failover: false,
                };
                let change = if registry.is_founded() {
                    Change::AddNode { node, epoch: Epoch::ZERO, claims: Vec::new() }
                } else {
                    Change::Found { cluster: ClusterId([1; 20]), node }
                };
                assert!(!matches!(registry.apply(&change), Outcome::Refused(_)));
                let zone = self.availability_zones.iter().position(|zone| zone & 1 << n != 0);
                let placement = zone
                    .filter(|_| self.without != Some(Protection::KnownZones))
                    .map(|zone| Placement { zone: AvailabilityZone(zone.to_string()), is_preferred: false });
                registry.apply(&Change::ReportPlacement { node: id(n), placement });
            }
            registry
        };
        self.registries.borrow_mut().entry(members).or_insert_with(make).clone()
    }

    /// The voters that the rules want when `silent` is known to be unable to vote.
    fn desired(&self, state: &State, silent: Nodes) -> Nodes {
        let State { members, voters, alive, stopping, .. } = *state;
        let is_well = voters & !alive == 0 && voters & stopping == 0;
        // While all voters are healthy, the leader gives votes only to nodes that it has heard lately, so
        // never to dead ones.
        let silent = if is_well { silent | members & !alive } else { silent };
        let may_spread = is_well || self.without == Some(Protection::SpreadWhenWell);
        let decide = || {
            let mut registry = self.registry(members);
            registry.voters = ids(voters);
            let silent = ids(silent);
            let mut to = desired_voters(&registry, |node| !silent.contains(&node), may_spread);
            if self.without == Some(Protection::SpareVoters) {
                let mut zones = BTreeSet::new();
                to.retain(|node| zones.insert(self.zone(u32::from(node.0[0]) - 1)));
            }
            let change = Change::SetVoters { from: registry.voters.clone(), to: to.clone() };
            assert!(!matches!(registry.apply(&change), Outcome::Refused(_)), "{change:?}");
            bits(&to)
        };
        *self.desired.borrow_mut().entry(([members, voters, silent], may_spread)).or_insert_with(decide)
    }

    /// The leader's next step in a change of voters, when it has heard that the nodes in `told` know of the
    /// change.
    fn finish(&self, state: &State, told: Nodes) -> Option<Change> {
        let has_followed = (state.next_group == 0 && state.group == state.voters)
            || self.without == Some(Protection::FollowedFirst);
        let decide = || {
            let mut registry = self.registry(state.members);
            registry.former_voters = ids(state.former);
            (registry.voters_version, registry.voters_confirmed) = (VERSION, state.confirmed);
            let me = id(each(told).next()?);
            let mut table = NodeTable::default();
            table.follow(&registry, me, 1);
            for sender in ids(told) {
                table.record_message(&Header { sender, registry_version: VERSION, ..Header::default() }, 1);
            }
            let voting = if has_followed { registry.voters.clone() } else { BTreeSet::new() };
            let mut change = VoterChange::default();
            let mut at = |now_ms| {
                change.next_step(
                    &Detector { me, registry: &registry, now_ms, timeout_ms: 15_000 },
                    &table,
                    &voting,
                )
            };
            at(10_000).or_else(|| at(60_000))
        };
        let key = (state.members, state.former, told, [state.confirmed, has_followed]);
        self.finished.borrow_mut().entry(key).or_insert_with(decide).clone()
    }

    fn start(&self) -> State {
        let all = (1 << SIX) - 1;
        let founded = State { members: all, alive: all, voters: 1, ..State::default() };
        let voters = self.desired(&founded, 0);
        State { voters, group: voters, ..founded }
    }

    /// Raft can commit a change.
    fn can_commit(&self, state: &State) -> bool {
        most(state.group, state.alive) && (state.next_group == 0 || most(state.next_group, state.alive))
    }

    /// The votes have moved on: no other node could take one over.
    fn has_moved_on(&self, state: &State) -> bool {
        let silent = state.members & !state.alive | state.stopping;
        state.next_group == 0
            && state.group == state.voters
            && (self.without == Some(Protection::VotesMove) || self.desired(state, silent) == state.voters)
    }

    fn next(&self, state: &State, step: Step) -> Option<State> {
        let mut next = *state;
        let bit = |n: u32| 1 << n;
        match step {
            Step::Kill(n) if !self.availability_zones.is_empty() => {
                next.alive &= !bit(n);
                let dead = state.members & !next.alive;
                self.availability_zones.iter().find(|zone| dead & !**zone == 0)?;
            }
            // In a model that replaces nodes, only the first three are killed.
            Step::Kill(n) if state.alive & bit(n) != 0 && state.killed < 2 && !(self.replaces && n >= 3) => {
                next.alive &= !bit(n);
                next.stopping &= !bit(n);
                next.killed += 1;
            }
            Step::Stop(n) if self.stops && state.alive & bit(n) != 0 && state.stopping == 0 => {
                next.stopping = bit(n)
            }
            Step::Exit(n) if state.stopping == bit(n) => {
                // It waits until another node has its vote, if one can take it.
                if (state.voters | state.group | state.next_group) & bit(n) != 0 {
                    if !self.has_moved_on(state) || state.killed >= 2 {
                        return None;
                    }
                    next.killed += 1;
                }
                next.alive &= !bit(n);
                next.noticed |= bit(n);
                next.stopping = 0;
            }
            Step::Return(n) if !self.replaces && state.members & !state.alive & bit(n) != 0 => {
                next.alive |= bit(n);
                next.noticed &= !bit(n);
                next.come |= bit(n);
            }
            Step::Replace(n) if self.replaces && n < SIX && state.noticed & !state.alive & bit(n) != 0 => {
                let new = bit(n + SIX);
                if !self.can_commit(state) || state.members & new != 0 {
                    return None;
                }
                next.members |= new;
                // The old one is forgotten, unless its vote is still needed.
                if (state.voters | state.former | state.group | state.next_group) & bit(n) == 0 {
                    next.members &= !bit(n);
                    next.noticed &= !bit(n);
                }
                next.alive |= new;
                next.come |= new;
            }
            Step::Notice(n) if state.members & !state.alive & !state.noticed & bit(n) != 0 => {
                next.noticed |= bit(n)
            }
            Step::Vote if state.former == 0 && self.can_commit(state) => {
                if self.without == Some(Protection::VotesMove) {
                    return None;
                }
                next.voters = self.desired(state, state.noticed | state.stopping);
                (next.former, next.confirmed, next.knowing) = (state.voters, false, 0);
                if next.voters == state.voters {
                    return None;
                }
            }
            Step::Learn if state.former != 0 && !state.confirmed && self.can_commit(state) => {
                next.knowing |= state.alive;
            }
            Step::Finish if state.former != 0 && self.can_commit(state) => {
                // Ignore what dead nodes have reported: a new leader would not have heard it.
                let told = if state.confirmed { state.alive } else { state.knowing & state.alive };
                match self.finish(state, told)? {
                    Change::ConfirmVoters { .. } => (next.confirmed, next.knowing) = (true, 0),
                    Change::RetireFormerVoters { .. } => {
                        assert!(state.confirmed);
                        (next.former, next.confirmed) = (0, false);
                    }
                    other => panic!("{other:?}"),
                }
            }
            Step::Follow if self.can_commit(state) => {
                let mut registry = Registry { former_voters: ids(state.former), ..Registry::default() };
                registry.voters_confirmed = state.confirmed;
                let may = registry.group_may_follow() || self.without == Some(Protection::ConfirmedFirst);
                if state.next_group != 0 {
                    (next.group, next.next_group) = (state.next_group, 0);
                } else if state.group != state.voters && may {
                    next.next_group = state.voters;
                }
            }
            _ => return None,
        }
        if self.has_moved_on(&next) {
            (next.killed, next.come) = (0, 0);
        }
        // At least half of the nodes must be alive, not counting those that have just returned or are
        // stopping.
        let is_enough = (next.alive & !next.come & !next.stopping).count_ones() * 2 >= SIX;
        (next != *state && is_enough).then_some(next)
    }

    /// The group decides, and no election waits for former voters.
    fn works(&self, state: &State) -> bool {
        self.can_commit(state) && most(state.voters, state.alive) && state.former == 0
    }

    /// Searches all states, nearest first. Returns the steps to a state that never works again.
    fn search(&self) -> Option<Vec<Step>> {
        let began = Instant::now();
        let all = || 0..if self.replaces { 2 * SIX } else { SIX };
        let own = || {
            [Step::Vote, Step::Learn, Step::Finish, Step::Follow].into_iter().chain(all().map(Step::Notice))
        };
        let acts = || {
            let of = |n| [Step::Kill(n), Step::Stop(n), Step::Exit(n), Step::Return(n), Step::Replace(n)];
            all().flat_map(of)
        };
        let mut seen = HashSet::from([self.start()]);
        let mut queue = vec![(self.start(), 0, Step::Learn)];
        let mut at = 0;
        while let Some(&(state, ..)) = queue.get(at) {
            let mut rests = true;
            for step in own().chain(acts()) {
                let Some(next) = self.next(&state, step) else { continue };
                rests &= !own().any(|own| own == step);
                if seen.insert(next) {
                    queue.push((next, at, step));
                }
            }
            if rests && !self.works(&state) {
                let mut path = Vec::new();
                while at > 0 {
                    path.push(queue[at].2);
                    at = queue[at].1;
                }
                path.reverse();
                println!("{} zones, without {:?}: {path:?} leads to {state:x?}", self.zones, self.without);
                return Some(path);
            }
            at += 1;
        }
        let took_s = began.elapsed().as_secs_f32();
        println!("{} zones: all {} states, {took_s:.1} s", self.zones, seen.len());
        None
    }
}

#[test]
fn six_nodes_decide_while_half_of_them_live_and_at_most_two_die_before_votes_have_moved_on() {
    for zones in 1..=SIX {
        assert_eq!(Model::new(zones).search(), None);
    }
}

#[test]
fn nodes_that_stop_pass_their_votes_on_first() {
    assert_eq!(Model { stops: true, ..Model::new(3) }.search(), None);
}

#[test]
fn nodes_are_replaced_by_empty_ones_one_after_another() {
    assert_eq!(Model { replaces: true, ..Model::new(3) }.search(), None);
}

#[test]
fn without_any_protection_a_cluster_stops_for_good() {
    use Protection::{ConfirmedFirst, FollowedFirst, SpareVoters, SpreadWhenWell, VotesMove};
    for without in [SpareVoters, VotesMove, ConfirmedFirst, FollowedFirst, SpreadWhenWell] {
        let zones = if without == SpreadWhenWell { 4 } else { 3 };
        let model = Model { without: Some(without), ..Model::new(zones) };
        assert!(model.search().is_some(), "{without:?} is not needed");
    }
}

#[test]
fn six_machines_decide_whichever_of_three_availability_zones_dies_and_whenever() {
    let model = || Model { availability_zones: &[0b000_111, 0b011_000, 0b100_000], ..Model::new(SIX) };
    assert_eq!(model().search(), None);
    assert!(Model { without: Some(Protection::KnownZones), ..model() }.search().is_some());
}
