//! A model of who owns a slot, checked exhaustively: two shards, one slot that moves between them, and every
//! order of events within limits. The registry is the real one, and so are the rules by which masters learn
//! the outcome of a migration. The two shards must never serve the slot at once, and every acknowledged write
//! must be at the shard that owns it. The slot must never move to a shard that an operator has drained. When
//! any protection is switched off, one of these three properties must fail.
//!
//! This model does not check how a shard keeps its writes through failovers; `in_sync_model` does. Here a
//! shard's next master has what was committed, and nothing else. It leads only when the lease of the old one
//! has run out.
//!
//! `cargo test -p holdfast-cluster --test slot_migration_model -- --nocapture` prints the number of states.
//! To search within other limits: `HOLDFAST_MODEL='writes=2 migrations=2 crashes=2 …' cargo test --release …
//! search_within_given_limits -- --ignored`; see [`search_within_given_limits`].

use std::collections::HashSet;
use std::rc::Rc;
use std::time::Instant;

use holdfast_cluster::slots::outcome::{MigrationOutcome, migration_outcome, voiding_change};
use holdfast_cluster::{Change, Expected, NodeAddress, NodeRecord, Outcome, Registry, ShardConfig};
use holdfast_ids::{ClusterId, Epoch, Incarnation, NodeId, ShardId, SlotId, SlotRange, Zone};

/// What keeps a moving slot safe. When one protection is switched off, a fault must be found.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Protection {
    /// The source closes the slot before it asks for the change of owner.
    ClosedFirst,
    /// The change is void when the source's shard config is not as it was when the slot was closed.
    SourceConfig,
    /// The change is void when the target's shard config is not as it was when the target had everything.
    TargetConfig,
    /// The target reports that it has everything only after it has committed the data.
    CommittedFirst,
    /// The source serves the slot again only when the change can no longer take effect.
    SourceKnowsOutcome,
    /// The target drops what it has received only when the change can no longer take effect.
    TargetKnowsOutcome,
    /// The change is refused when the target is drained.
    TargetNotDrained,
}

impl Protection {
    const ALL: [Self; 7] = [
        Self::ClosedFirst,
        Self::SourceConfig,
        Self::TargetConfig,
        Self::CommittedFirst,
        Self::SourceKnowsOutcome,
        Self::TargetKnowsOutcome,
        Self::TargetNotDrained,
    ];
}

/// How often each of these may happen: writes, proposals to change the owner, crashes of a master, and
/// commands that mark a shard as drained or remove that mark.
#[derive(Clone, Copy, Debug)]
struct Budget {
    writes: u8,
    migrations: u8,
    crashes: u8,
    drains: u8,
}

/// The limits of a search, and the protection that is switched off.
#[derive(Clone, Copy, Debug)]
struct Model {
    budget: Budget,
    without: Option<Protection>,
}

/// A master's part in a migration of the slot.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Part {
    Nothing,
    /// Source: the slot is copied while clients use it.
    Copying,
    /// Source: the slot is closed. Holds the source's shard config at that time.
    Closed(Expected),
    /// Source: it has asked for the change of owner.
    Proposed(Expected),
    /// Target: the slot's keys arrive, and are hidden.
    Receiving,
    /// Target: it has told the source that it has everything. Holds the target's shard config at that time.
    Agreed(Expected),
}

/// A process that leads a shard.
#[derive(Clone, Copy, Debug)]
struct Master {
    /// Whether its shard owns the slot, as far as it knows.
    owns: bool,
    part: Part,
}

/// A change of owner that may be applied at any time, or never.
#[derive(Clone, Copy, Debug)]
struct Proposal {
    from: usize,
    source: Expected,
    target: Expected,
}

/// The state of both shards, 0 and 1. Sets of writes are bits.
#[derive(Clone)]
struct State {
    registry: Rc<Registry>,
    /// `None` while no process leads the shard.
    masters: [Option<Master>; 2],
    /// The slot's writes in the log of each shard's master.
    logs: [u8; 2],
    /// The writes in `logs` that survive a failover.
    committed: [u8; 2],
    acknowledged: u8,
    proposals: Vec<Proposal>,
    /// The slot has moved to a shard while that shard was drained.
    has_refilled: bool,
    left: Budget,
}

/// The events of the model. `Apply` and `Refuse` concern a proposal, all others a shard.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Event {
    /// A client writes to the slot and is answered.
    Write,
    /// The shard's master begins to move the slot to the other shard.
    BeginMigration,
    /// The target gets all that the source has now.
    Copy,
    /// What the target has received is committed there.
    Commit,
    Close,
    /// The target has not answered in time. Nothing was proposed, and the slot is served again.
    Reopen,
    /// The target says that it has everything, and the source asks for the change of owner.
    Propose,
    /// A master abandons a migration while the slot is still being copied.
    GiveUp,
    /// A master drops keys of the slot, which another shard owns.
    DropLeftovers,
    /// A master that takes part in no migration learns who owns the slot.
    ReadRegistry,
    /// A master that does not know the outcome makes earlier proposals void.
    VoidProposals,
    LearnOutcome,
    /// The master dies, or its lease runs out.
    Crash,
    /// The same node leads the shard again.
    Restart,
    BeginElection,
    Promote,
    /// An operator marks the shard as drained, or removes the mark.
    ToggleDrained,
    /// The metadata group applies or refuses a proposal, and the answer gets lost.
    Apply,
    /// The metadata group refuses a proposal, and the source is told so.
    Refuse,
}

const EVENTS: [Event; 19] = [
    Event::Write,
    Event::BeginMigration,
    Event::Copy,
    Event::Commit,
    Event::Close,
    Event::Reopen,
    Event::Propose,
    Event::GiveUp,
    Event::DropLeftovers,
    Event::ReadRegistry,
    Event::VoidProposals,
    Event::LearnOutcome,
    Event::Crash,
    Event::Restart,
    Event::BeginElection,
    Event::Promote,
    Event::ToggleDrained,
    Event::Apply,
    Event::Refuse,
];

/// An event, and the number of its shard or proposal.
type Step = (Event, usize);

fn need(condition: bool) -> Option<()> {
    condition.then_some(())
}

fn node(n: u8) -> NodeId {
    NodeId([n + 1; 20])
}

fn shard(n: usize) -> ShardId {
    ShardId([n as u8 + 1; 20])
}

fn slot() -> SlotRange {
    let slot = SlotId::new(0).expect("there is a slot 0");
    SlotRange { first: slot, last: slot }
}

/// Two shards with a replica each: nodes 0 and 2, nodes 1 and 3. Shard 0 owns the slot.
fn first_registry() -> Registry {
    let record = |n: u8| NodeRecord {
        id: node(n),
        address: NodeAddress::default(),
        zone: Zone::default(),
        shard: shard(n.into()),
        incarnation: Incarnation(1),
        no_failover: false,
    };
    let add = |n: u8| Change::AddNode { node: record(n), epoch: Epoch::ZERO, claims: Vec::new() };
    let replicate =
        |n: u8, of: u8| Change::Replicate { node: node(n), master: node(of), node_is_empty: true };
    let mut registry = Registry::default();
    for change in [
        Change::Found { cluster: ClusterId([1; 20]), node: record(0) },
        add(1),
        add(2),
        add(3),
        replicate(2, 0),
        replicate(3, 1),
        Change::AssignSlots { node: node(0), slots: vec![slot()] },
    ] {
        let outcome = registry.apply(&change);
        assert!(!matches!(outcome, Outcome::Refused(_)), "{change:?}: {outcome:?}");
    }
    registry
}

impl State {
    fn new(left: Budget) -> Self {
        let master = |owns| Some(Master { owns, part: Part::Nothing });
        Self {
            registry: Rc::new(first_registry()),
            masters: [master(true), master(false)],
            logs: [0; 2],
            committed: [0; 2],
            acknowledged: 0,
            proposals: Vec::new(),
            has_refilled: false,
            left,
        }
    }

    fn shard_config(&self, n: usize) -> &ShardConfig {
        &self.registry.shards[&shard(n)]
    }

    fn is_owner(&self, n: usize) -> bool {
        self.registry.slots.owner(slot().first) == Some(shard(n))
    }

    /// Applies a change. Returns whether it was accepted.
    fn apply(&mut self, change: &Change) -> bool {
        !matches!(Rc::make_mut(&mut self.registry).apply(change), Outcome::Refused(_))
    }

    fn take_part(&mut self, n: usize, owns: bool, part: Part) {
        self.masters[n] = Some(Master { owns, part });
    }

    fn become_master(&mut self, n: usize) {
        self.take_part(n, self.is_owner(n), Part::Nothing);
    }

    fn drop_keys(&mut self, n: usize) {
        (self.logs[n], self.committed[n]) = (0, 0);
    }

    /// The state as numbers. Equal states have equal numbers.
    fn key(&self) -> Vec<u64> {
        let numbers = |seen: Expected| {
            let pending = seen.pending.map_or(0, |epoch| epoch.0);
            [seen.epoch.0, u64::from(seen.master.0[0]), pending, seen.generation]
        };
        let left = [self.left.writes, self.left.migrations, self.left.crashes, self.left.drains];
        let mut key = vec![u64::from(self.is_owner(0)), self.registry.current_epoch.0];
        key.extend(left.map(u64::from));
        key.push(u64::from(self.acknowledged));
        let flags = [self.has_refilled, self.shard_config(0).is_drained, self.shard_config(1).is_drained];
        key.extend(flags.map(u64::from));
        for n in 0..2 {
            let (part, seen) = match self.masters[n].map(|master| master.part) {
                None => (0, None),
                Some(Part::Nothing) => (1, None),
                Some(Part::Copying) => (2, None),
                Some(Part::Receiving) => (3, None),
                Some(Part::Closed(seen)) => (4, Some(seen)),
                Some(Part::Proposed(seen)) => (5, Some(seen)),
                Some(Part::Agreed(seen)) => (6, Some(seen)),
            };
            let owns = self.masters[n].is_some_and(|master| master.owns);
            key.extend([part, u64::from(owns), u64::from(self.logs[n]), u64::from(self.committed[n])]);
            key.extend(seen.map_or([0; 4], numbers));
            key.extend(numbers(self.shard_config(n).expected()));
        }
        let of_proposal =
            |proposal: &Proposal| (proposal.from as u64, numbers(proposal.source), numbers(proposal.target));
        let mut proposals: Vec<_> = self.proposals.iter().map(of_proposal).collect();
        proposals.sort_unstable();
        for (from, source, target) in proposals {
            key.push(from);
            key.extend(source);
            key.extend(target);
        }
        key
    }
}

impl Model {
    fn is_off(&self, protection: Protection) -> bool {
        self.without == Some(protection)
    }

    /// Whether the shard's master executes commands on the slot.
    fn serves(&self, state: &State, n: usize) -> bool {
        state.masters[n].is_some_and(|master| {
            master.owns
                && match master.part {
                    Part::Nothing | Part::Copying => true,
                    Part::Closed(_) | Part::Proposed(_) => self.is_off(Protection::ClosedFirst),
                    Part::Receiving | Part::Agreed(_) => false,
                }
        })
    }

    /// What is wrong with a state; `None` when nothing is.
    fn fault(&self, state: &State) -> Option<&'static str> {
        if self.serves(state, 0) && self.serves(state, 1) {
            return Some("both shards serve the slot");
        }
        if state.has_refilled {
            return Some("the slot has moved to a drained shard");
        }
        let owner = usize::from(!state.is_owner(0));
        let has_all = state.acknowledged & !state.committed[owner] == 0;
        (!has_all).then_some("an acknowledged write is not committed at the shard that owns the slot")
    }

    /// The state after a step; `None` when the step is not possible now.
    fn next(&self, state: &State, (event, n): Step) -> Option<State> {
        let mut next = state.clone();
        match event {
            Event::Apply | Event::Refuse => self.decide(&mut next, event, n)?,
            Event::Restart | Event::BeginElection | Event::Promote => {
                Self::change_master(&mut next, event, n)?
            }
            Event::VoidProposals | Event::LearnOutcome => self.end_migration(&mut next, event, n)?,
            Event::ToggleDrained => {
                next.left.drains = next.left.drains.checked_sub(1)?;
                let is_drained = !state.shard_config(n).is_drained;
                need(next.apply(&Change::SetDrained { shard: shard(n), is_drained }))?;
            }
            _ => self.act(&mut next, event, n)?,
        }
        Some(next)
    }

    /// The metadata group decides about a proposal.
    fn decide(&self, s: &mut State, event: Event, place: usize) -> Option<()> {
        let Proposal { from, mut source, mut target } = s.proposals.remove(place);
        let proposed = Part::Proposed(source);
        if self.is_off(Protection::SourceConfig) {
            source = s.shard_config(from).expected();
        }
        if self.is_off(Protection::TargetConfig) {
            target = s.shard_config(1 - from).expected();
        }
        let (slots, to) = (vec![slot()], shard(1 - from));
        let was_drained = s.shard_config(1 - from).is_drained;
        if self.is_off(Protection::TargetNotDrained) {
            Rc::make_mut(&mut s.registry).shards.get_mut(&to)?.is_drained = false;
        }
        let is_done = s.apply(&Change::MoveSlots { slots, from: shard(from), source, to, target });
        s.has_refilled |= is_done && was_drained;
        if event == Event::Refuse {
            need(!is_done)?;
            let master = s.masters[from].filter(|master| master.part == proposed)?;
            s.take_part(from, master.owns, Part::Copying);
        }
        Some(())
    }

    /// The shard gets a master, or an election that will give it one.
    fn change_master(s: &mut State, event: Event, n: usize) -> Option<()> {
        let shard_config = s.shard_config(n);
        let (shard, expected, is_electing) =
            (shard(n), shard_config.expected(), shard_config.pending.is_some());
        if event == Event::BeginElection {
            // An election can end only once the master is gone, so it must have crashed or still be able to.
            need(!is_electing && (s.masters[n].is_none() || s.left.crashes > 0))?;
            return need(s.apply(&Change::BeginElection { shard, expected, candidate: None }));
        }
        need(s.masters[n].is_none())?;
        let change = if event == Event::Promote {
            Change::Promote { shard, expected, master: *shard_config.replicas.first()? }
        } else {
            need(!is_electing)?;
            let NodeRecord { id, address, zone, incarnation, no_failover, .. } =
                s.registry.nodes[&shard_config.master].clone();
            Change::UpdateNode {
                node: id,
                address,
                zone,
                incarnation: incarnation.next(),
                no_failover,
                follows: Vec::new(),
            }
        };
        need(s.apply(&change))?;
        s.become_master(n);
        Some(())
    }

    /// A master that waits for a migration's outcome either voids the proposal or acts on the outcome.
    fn end_migration(&self, s: &mut State, event: Event, n: usize) -> Option<()> {
        let (is_source, seen) = match s.masters[n]?.part {
            Part::Proposed(seen) => (true, seen),
            Part::Agreed(seen) => (false, seen),
            _ => return None,
        };
        let to = if is_source { 1 - n } else { n };
        let outcome = migration_outcome(&s.registry, &[slot()], shard(to), &(shard(n), seen));
        if event == Event::VoidProposals {
            need(outcome == MigrationOutcome::Open)?;
            let change = voiding_change(&s.registry, shard(n))?;
            return need(s.apply(&change));
        }
        let waits_for =
            if is_source { Protection::SourceKnowsOutcome } else { Protection::TargetKnowsOutcome };
        need(outcome != MigrationOutcome::Open || self.is_off(waits_for))?;
        match (outcome, is_source) {
            (MigrationOutcome::Done, _) => s.take_part(n, !is_source, Part::Nothing),
            (_, true) => s.take_part(n, true, Part::Copying),
            (_, false) => {
                s.drop_keys(n);
                s.take_part(n, false, Part::Nothing);
            }
        }
        Some(())
    }

    /// Everything else that a master does.
    fn act(&self, s: &mut State, event: Event, n: usize) -> Option<()> {
        let Master { owns, part } = s.masters[n]?;
        let (other, target) = (1 - n, s.masters[1 - n]);
        let is_electing = s.shard_config(n).pending.is_some();
        match event {
            Event::Write => {
                need(self.serves(s, n) && s.left.writes > 0)?;
                s.left.writes -= 1;
                let write = 1_u8 << s.left.writes;
                s.logs[n] |= write;
                s.committed[n] = s.logs[n];
                s.acknowledged |= write;
            }
            Event::BeginMigration => {
                need(owns && part == Part::Nothing)?;
                need(target.is_some_and(|target| !target.owns && target.part == Part::Nothing))?;
                s.drop_keys(other);
                s.take_part(n, owns, Part::Copying);
                s.take_part(other, false, Part::Receiving);
            }
            Event::Copy => {
                need(matches!(part, Part::Copying | Part::Closed(_)))?;
                // If a target that has agreed receives more data, it knows that the source has reopened the
                // slot, so no proposal is under way.
                let target =
                    target.filter(|target| matches!(target.part, Part::Receiving | Part::Agreed(_)))?;
                need(s.logs[other] != s.logs[n] || target.part != Part::Receiving)?;
                s.logs[other] = s.logs[n];
                s.take_part(other, target.owns, Part::Receiving);
            }
            Event::Commit => {
                need(matches!(part, Part::Receiving | Part::Agreed(_)) && s.committed[n] != s.logs[n])?;
                s.committed[n] = s.logs[n];
            }
            Event::Close => {
                need(part == Part::Copying && !is_electing)?;
                s.take_part(n, owns, Part::Closed(s.shard_config(n).expected()));
            }
            Event::Reopen => {
                need(matches!(part, Part::Closed(_)))?;
                s.take_part(n, owns, Part::Copying);
            }
            Event::Propose => {
                let Part::Closed(source) = part else { return None };
                let target = target.filter(|target| target.part == Part::Receiving)?;
                need(
                    s.left.migrations > 0
                        && s.shard_config(other).pending.is_none()
                        && s.logs[other] == s.logs[n],
                )?;
                need(s.committed[other] == s.logs[other] || self.is_off(Protection::CommittedFirst))?;
                s.left.migrations -= 1;
                let agreed = s.shard_config(other).expected();
                s.proposals.push(Proposal { from: n, source, target: agreed });
                s.take_part(n, owns, Part::Proposed(source));
                s.take_part(other, target.owns, Part::Agreed(agreed));
            }
            Event::GiveUp => {
                need(matches!(part, Part::Copying | Part::Receiving))?;
                if part == Part::Receiving {
                    s.drop_keys(n);
                }
                s.take_part(n, owns, Part::Nothing);
            }
            Event::DropLeftovers => {
                need(part == Part::Nothing && !owns && s.logs[n] != 0)?;
                s.drop_keys(n);
            }
            Event::ReadRegistry => {
                need(part == Part::Nothing && owns != s.is_owner(n))?;
                s.become_master(n);
            }
            Event::Crash => {
                need(s.left.crashes > 0)?;
                s.left.crashes -= 1;
                s.logs[n] = s.committed[n];
                s.masters[n] = None;
            }
            _ => return None,
        }
        Some(())
    }
}

/// The result of a search.
struct Found {
    /// The fault that was found, if any.
    fault: Option<&'static str>,
    /// The slot was served by the shard that did not own it at first.
    has_moved: bool,
}

/// Visits all states, nearest first, until it finds a fault. Prints their number, and the fewest steps that
/// lead to the fault.
fn search_and_print(model: &Model) -> Found {
    let began = Instant::now();
    let start = State::new(model.budget);
    let mut seen = HashSet::from([start.key()]);
    // Each state with the index of its predecessor, and the step between them.
    let mut states: Vec<(State, usize, Option<Step>)> = vec![(start, 0, None)];
    let mut found = Found { fault: None, has_moved: false };
    let mut at = 0;
    while at < states.len() && found.fault.is_none() {
        let state = states[at].0.clone();
        for event in EVENTS {
            let is_about_proposal = matches!(event, Event::Apply | Event::Refuse);
            let count = if is_about_proposal { state.proposals.len() } else { 2 };
            for step in (0..count).map(|n| (event, n)) {
                let Some(next) = model.next(&state, step).filter(|next| seen.insert(next.key())) else {
                    continue;
                };
                found.has_moved |= model.serves(&next, 1);
                if found.fault.is_none() {
                    found.fault = model.fault(&next);
                    states.push((next, at, Some(step)));
                }
            }
        }
        at += 1;
    }
    println!("{} states, {:.1} s: {model:?}", states.len(), began.elapsed().as_secs_f32());
    if let Some(fault) = found.fault {
        let last = states.last().map(|(_, before, step)| (*before, *step));
        let before = |(place, _): &(usize, Option<Step>)| Some((states[*place].1, states[*place].2));
        let mut path: Vec<Step> = std::iter::successors(last, before).map_while(|(_, step)| step).collect();
        path.reverse();
        println!("{fault}: {path:?}");
    }
    found
}

fn limits(writes: u8, migrations: u8, crashes: u8, drains: u8) -> Model {
    Model { budget: Budget { writes, migrations, crashes, drains }, without: None }
}

#[test]
fn one_shard_at_a_time_serves_a_slot_and_has_every_acknowledged_write() {
    for model in [limits(2, 2, 1, 0), limits(1, 1, 2, 0), limits(1, 1, 0, 2), limits(1, 1, 1, 1)] {
        let found = search_and_print(&model);
        assert_eq!(found.fault, None);
        assert!(found.has_moved, "the slot has never moved");
    }
}

#[test]
fn without_any_of_its_protections_a_moving_slot_has_two_masters_lacks_a_write_or_refills_a_shard() {
    for protection in Protection::ALL {
        let found = search_and_print(&Model { without: Some(protection), ..limits(1, 1, 1, 1) });
        assert!(found.fault.is_some(), "without {protection:?} something should go wrong, and nothing does");
    }
}

/// Searches within the limits that `HOLDFAST_MODEL` gives as `name=number`: `writes migrations crashes
/// drains`. `without=` takes the name of a protection to switch off.
#[test]
#[ignore = "a tool: it needs HOLDFAST_MODEL"]
fn search_within_given_limits() {
    let given = std::env::var("HOLDFAST_MODEL").expect("HOLDFAST_MODEL gives the limits");
    let word =
        |name: &str| given.split_whitespace().find_map(|word| word.strip_prefix(name)?.strip_prefix('='));
    let number = |name| word(name).map_or(1_u8, |number| number.parse().expect("a small number"));
    let without = word("without").map(|name| {
        let is_named = |protection: &Protection| format!("{protection:?}") == name;
        Protection::ALL.into_iter().find(is_named).expect("a protection's name")
    });
    let [writes, migrations, crashes, drains] = ["writes", "migrations", "crashes", "drains"].map(number);
    let model = Model { without, ..limits(writes, migrations, crashes, drains) };
    assert_eq!(search_and_print(&model).fault, None);
}
