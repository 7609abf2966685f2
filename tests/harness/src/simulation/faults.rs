//! The faults of a simulated run, and when they happen: rounds of one or two faults that overlap, chosen at
//! random from the seed.
//!
//! holdfast keeps its promises as long as a round destroys at most one copy of a shard permanently. So a
//! round has at most one of the faults that make unsynced writes disappear (power cuts, syncs that fail) or
//! remove a whole copy (operator errors). Between two rounds the cluster recovers fully.

use std::collections::BTreeSet;
use std::time::Duration;

use holdfast_storage::platform::simulation::disk::Faults;

use super::connection::Connection;
use super::directories::Original;
use super::gray_failures::GrayFailure;
use super::layout::{Layout, NODES};
use super::operator_errors::OperatorError;
use super::operators::{TIMEOUT, args, ask};
use super::run::Simulation;
use super::trace::note;
use super::two_copies::TwoCopies;

/// A fault.
#[derive(Clone, Debug)]
pub enum Fault {
    /// kill -9 of these nodes at the same moment.
    Kill(Vec<usize>),
    /// A machine with two nodes loses its power.
    PowerCut(usize),
    /// SHUTDOWN: a node stops cleanly.
    Stop(usize),
    /// SIGSTOP of a node.
    Pause(usize),
    /// A node is cut off from all nodes and clients.
    Isolate(usize),
    /// A node is cut off from all other nodes, but clients reach it. This is the central case for fencing.
    IsolateFromNodes(usize),
    /// What the first nodes send to the second ones is lost. The other direction works.
    OneWay(Vec<usize>, Vec<usize>),
    /// Messages between two groups of nodes are held back.
    Stall(Vec<usize>, Vec<usize>),
    /// Now and then a message from or to a node is lost.
    Flicker(usize),
    /// The messages of a node take up to this long.
    SlowLinks(usize, Duration),
    /// The syncs of a node take this long.
    SlowSync(usize, Duration),
    /// A node stands still for the first time and runs for the second one, again and again; in ms.
    Stutter(usize, u64, u64),
    /// A node logs its master's records at once, and applies them up to this much later.
    SlowApply(usize, Duration),
    /// The syncs of a node fail. Afterwards the node is restarted.
    SyncError(usize),
    /// The disk of a node is full after some more bytes.
    DiskFull(usize),
    /// A node's wall clock jumps by this many seconds, and later back.
    ClockJump(usize, i64),
    /// CLUSTER FAILOVER, sent to a replica.
    HandOver,
    /// CLUSTER FAILOVER FORCE, sent to a replica.
    TakeOver,
    /// CLUSTER REPLICATE: a replica moves to another shard, and later back.
    MoveReplica,
    /// CLUSTER FORGET: a replica is removed from the cluster. Later it is added again, under a new id and
    /// without data.
    RemoveReplica,
    /// Nodes are killed and started again, over and over, sometimes before they are up.
    Restarts(Vec<usize>),
    /// A node's checkpoints, copies and truncations are slow: each step may take up to this long.
    SlowWork(usize, Duration),
    /// BGSAVE at a node. This is not a fault, but faults may hit it.
    Checkpoint(usize),
    /// CLUSTER MIGRATESLOTS: some slots move to another shard while other faults happen.
    MoveSlots,
    /// A copy of a node's directory is started elsewhere.
    Copy(usize, Original),
    /// Nodes are killed. One of them gets an older copy of its directory before they start again.
    OlderDirectory(usize, Vec<usize>),
    /// A member of a shard dies, and an operator sends the wrong command.
    OperatorError(OperatorError),
    /// A node only half works.
    GrayFailing(usize, GrayFailure),
}

impl Fault {
    /// This variant's name in a report. [`super::coverage::FAULTS`] lists the names of the variants that are
    /// real faults.
    pub fn name(&self) -> &'static str {
        match self {
            Self::Kill(nodes) if nodes.len() == 1 => "kill",
            Self::Kill(nodes) if nodes.len() == NODES => "kill-all",
            Self::Kill(_) => "kill-shard",
            Self::PowerCut(_) => "power-cut",
            Self::Stop(_) => "stop",
            Self::Pause(_) => "pause",
            Self::Isolate(_) => "isolate",
            Self::IsolateFromNodes(_) => "isolate-from-nodes",
            Self::OneWay(..) => "one-way",
            Self::Stall(..) => "stall",
            Self::Flicker(_) => "flicker",
            Self::SlowLinks(..) => "slow-links",
            Self::SlowSync(..) => "slow-sync",
            Self::Stutter(..) => "stutter",
            Self::SlowApply(..) => "slow-apply",
            Self::SyncError(_) => "sync-error",
            Self::DiskFull(_) => "disk-full",
            Self::ClockJump(..) => "clock-jump",
            Self::HandOver => "hand-over",
            Self::TakeOver => "take-over",
            Self::MoveReplica => "move-replica",
            Self::RemoveReplica => "remove-replica",
            Self::Restarts(_) => "restarts",
            Self::SlowWork(..) => "slow-work",
            Self::Checkpoint(_) => "checkpoint",
            Self::MoveSlots => "move-slots",
            Self::Copy(..) => "copy",
            Self::OlderDirectory(..) => "older-directory",
            Self::OperatorError(operator_error) => operator_error.name(),
            Self::GrayFailing(_, how) => how.name(),
        }
    }

    fn changes_membership(&self) -> bool {
        matches!(self, Self::MoveReplica | Self::RemoveReplica | Self::OperatorError(_))
    }

    /// Whether this is ordinary background work (checkpoints, copies, migrations) and not a failure.
    fn is_work(&self) -> bool {
        matches!(self, Self::SlowWork(..) | Self::Checkpoint(_) | Self::MoveSlots)
    }

    /// Whether a person takes a copy of a shard's data away, or puts an older one in its place.
    fn is_act(&self) -> bool {
        matches!(self, Self::Copy(..) | Self::OlderDirectory(..) | Self::OperatorError(_))
    }

    /// The node whose directory has to be copied before the round.
    fn needs_copy_of(&self) -> Option<usize> {
        match self {
            Self::Copy(node, _) | Self::OlderDirectory(node, _) => Some(*node),
            _ => None,
        }
    }

    /// Tells the check of two copies whose fault this is.
    fn blame(&self, layout: Layout, check: &mut TwoCopies) {
        match self {
            Self::OneWay(from, to) | Self::Stall(from, to) => check.note_divided(from, to),
            Self::HandOver | Self::TakeOver | Self::ClockJump(..) => {}
            _ if self.is_work() => {}
            _ => check.note_faulty(&self.hits(layout)),
        }
    }

    /// The nodes that the fault affects; all nodes if that is not known in advance.
    fn hits(&self, layout: Layout) -> Vec<usize> {
        match self {
            Self::Kill(nodes) | Self::Restarts(nodes) | Self::OlderDirectory(_, nodes) => nodes.clone(),
            Self::PowerCut(machine) => layout.on(*machine),
            Self::OperatorError(operator_error) => layout.on(layout.machine(operator_error.down)),
            Self::Stop(node)
            | Self::Pause(node)
            | Self::Isolate(node)
            | Self::IsolateFromNodes(node)
            | Self::Flicker(node)
            | Self::SlowLinks(node, _)
            | Self::SlowSync(node, _)
            | Self::Stutter(node, ..)
            | Self::SlowApply(node, _)
            | Self::SyncError(node)
            | Self::DiskFull(node)
            | Self::ClockJump(node, _)
            | Self::SlowWork(node, _)
            | Self::Checkpoint(node)
            | Self::Copy(node, _)
            | Self::GrayFailing(node, _) => vec![*node],
            Self::OneWay(..)
            | Self::Stall(..)
            | Self::HandOver
            | Self::TakeOver
            | Self::MoveReplica
            | Self::RemoveReplica
            | Self::MoveSlots => (0..layout.nodes()).collect(),
        }
    }
}

/// A fault and its time within its round.
#[derive(Clone, Debug)]
pub struct Planned {
    /// The fault.
    pub fault: Fault,
    /// When it begins.
    pub begin: Duration,
    /// When it is over.
    pub end: Duration,
}

/// Number of kinds from which a fault is drawn. A fault that should be frequent has several kinds.
const KINDS: u64 = 42;
/// The kinds for a replica set: no copies of directories and no changes of membership, but more handovers,
/// and orderly stops, which are kind [`KINDS`].
const KINDS_OF_REPLICA_SET: [u64; 34] = [
    0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15, 16, 17, 18, 19, 22, 23, 24, 24, 24, 24, 27, 33, 34,
    35, 36, KINDS, KINDS, KINDS,
];
/// The error of syncs that fail: EIO.
const SYNC_ERROR: i32 = 5;
/// Average time between two lost messages of a node that flickers, in ms.
const FLICKER_MS: u64 = 200;
/// Average time between the kills and starts of a node that restarts over and over, in ms.
const RESTART_MS: u64 = 150;
/// Number and size of the writes that fill a disk. Together they are longer than the longest segment.
const FILLING_WRITES: usize = 35;
const FILLING_BYTES: usize = 100_000;
/// How soon after a round every node must be back in its place.
const SETTLED_AFTER: Duration = Duration::from_secs(60);

/// Whether the fault takes away a copy of writes that may not be on a disk yet.
fn is_loss(fault: &Fault) -> bool {
    matches!(fault, Fault::PowerCut(_) | Fault::SyncError(_)) || fault.changes_membership() || fault.is_act()
}

/// Whether two faults can overlap without destroying both copies of a shard. If an operator takes one copy of
/// a shard away, no other fault may hit that shard, so that its other copy survives.
fn may_overlap(one: &Fault, other: &Fault, layout: Layout) -> bool {
    let shards = |fault: &Fault| fault.hits(layout).into_iter().map(|node| layout.home(node)).collect();
    let (hit, also_hit): (BTreeSet<usize>, BTreeSet<usize>) = (shards(one), shards(other));
    !(is_loss(one) && is_loss(other)) && (!one.is_act() && !other.is_act() || hit.is_disjoint(&also_hit))
}

/// Plans a round of one or two faults. If `turn` is given, it selects the kind of the first fault, so that
/// consecutive values cycle through all kinds.
pub fn plan(
    rng: &mut fastrand::Rng,
    layout: Layout,
    shards: &[(usize, Vec<usize>)],
    mut turn: Option<u64>,
) -> Vec<Planned> {
    let mut planned: Vec<Planned> = Vec::new();
    for _ in 0..rng.usize(1..=2) {
        let drawn = turn.take().unwrap_or_else(|| rng.u64(..));
        let kind = if layout.is_replica_set() {
            KINDS_OF_REPLICA_SET[drawn as usize % KINDS_OF_REPLICA_SET.len()]
        } else {
            drawn % KINDS
        };
        let fault = pick(rng, kind, layout, shards);
        if planned.iter().any(|other| !may_overlap(&other.fault, &fault, layout)) {
            continue;
        }
        let begin = Duration::from_millis(rng.u64(..1500));
        let lasts = match rng.u32(..3) {
            0 => rng.u64(10..600),
            1 => rng.u64(600..2500),
            _ => rng.u64(2500..7000),
        };
        planned.push(Planned { fault, begin, end: begin + Duration::from_millis(lasts) });
    }
    if let [Planned { fault: Fault::GrayFailing(node, how), begin, end }] = &mut planned[..] {
        // Nothing else goes wrong, so it can be checked that all slots are served again.
        *end = *begin + how.served_after(*node, layout);
    } else if let Some(fault) = pick_sickness(&mut rng.clone().fork(), layout)
        && planned.iter().all(|other| may_overlap(&other.fault, &fault, layout))
    {
        let end = planned.iter().map(|other| other.end).max().unwrap_or_default();
        planned.push(Planned { fault, begin: Duration::ZERO, end });
    }
    // Add work that nodes do on threads of their own, so that faults hit it, too.
    for _ in 0..rng.usize(..3) {
        let node = rng.usize(..layout.nodes());
        let begin = Duration::from_millis(rng.u64(..3000));
        if rng.bool() {
            let rest = Duration::from_millis(rng.u64(5..150));
            let end = begin + Duration::from_millis(rng.u64(500..5000));
            planned.push(Planned { fault: Fault::SlowWork(node, rest), begin, end });
        }
        planned.push(Planned { fault: Fault::Checkpoint(node), begin, end: begin });
        if rng.bool() {
            let begin = Duration::from_millis(rng.u64(..3000));
            planned.push(Planned { fault: Fault::MoveSlots, begin, end: begin });
        }
    }
    planned
}

/// In one round of three, a node is sick while the other faults happen.
fn pick_sickness(rng: &mut fastrand::Rng, layout: Layout) -> Option<Fault> {
    let (node, millis) = (rng.usize(..layout.nodes()), rng.u64(20..1200));
    match rng.u32(..6) {
        0 => Some(Fault::Stutter(node, millis, rng.u64(20..300))),
        1 => Some(Fault::SlowApply(node, Duration::from_millis(millis))),
        _ => None,
    }
}

fn pick(rng: &mut fastrand::Rng, kind: u64, layout: Layout, shards: &[(usize, Vec<usize>)]) -> Fault {
    let (master, replicas) = &shards[rng.usize(..shards.len())];
    let replica = replicas.first().copied().unwrap_or(*master);
    let any = rng.usize(..layout.nodes());
    let mostly_master = if rng.u32(..3) > 0 { *master } else { any };
    let halves = |rng: &mut fastrand::Rng| {
        let first: Vec<usize> = (0..layout.nodes()).filter(|_| rng.bool()).collect();
        let second = (0..layout.nodes()).filter(|node| !first.contains(node)).collect();
        (first, second)
    };
    match kind {
        25 | 26 => Fault::Copy(mostly_master, Original::pick(rng)),
        27 | 28 => {
            let stopped = match rng.u32(..3) {
                0 => vec![mostly_master],
                1 => (0..layout.nodes())
                    .filter(|node| layout.home(*node) == layout.home(mostly_master))
                    .collect(),
                _ => (0..layout.nodes()).collect(),
            };
            Fault::OlderDirectory(mostly_master, stopped)
        }
        29..=32 => Fault::OperatorError(OperatorError::pick(rng, *master, replicas)),
        33..KINDS => Fault::GrayFailing(mostly_master, GrayFailure::pick(rng, mostly_master, layout.nodes())),
        KINDS.. => Fault::Stop(mostly_master),
        0 | 1 => Fault::Kill(vec![mostly_master]),
        2 => Fault::Kill(vec![*master, replica]),
        3 => Fault::Kill((0..layout.nodes()).collect()),
        4 | 5 => Fault::PowerCut(layout.machine(mostly_master)),
        6 => Fault::Pause(mostly_master),
        7 => Fault::Isolate(mostly_master),
        8 | 9 => Fault::IsolateFromNodes(mostly_master),
        10 => {
            let (from, to) = halves(rng);
            Fault::OneWay(from, to)
        }
        11 => Fault::OneWay(
            vec![mostly_master],
            (0..layout.nodes()).filter(|node| *node != mostly_master).collect(),
        ),
        12 => {
            let (from, to) = halves(rng);
            Fault::Stall(from, to)
        }
        13 => Fault::SlowLinks(any, Duration::from_millis(rng.u64(5..400))),
        14 => Fault::SlowSync(any, Duration::from_millis(rng.u64(5..3000))),
        15 => Fault::SyncError(mostly_master),
        16 => Fault::DiskFull(mostly_master),
        17 => Fault::Flicker(mostly_master),
        18 => Fault::ClockJump(any, rng.i64(-100_000..=100_000)),
        19 => Fault::TakeOver,
        20 => Fault::MoveReplica,
        21 => Fault::RemoveReplica,
        22 => Fault::Restarts(vec![mostly_master]),
        23 => Fault::Restarts(vec![*master, replica]),
        24 => Fault::HandOver,
    }
}

impl Simulation {
    /// Carries out a round of faults. Afterwards every node runs again and is in its place.
    ///
    /// # Errors
    /// When a node does not come back to its place in time.
    pub fn run_fault_round(&mut self, round: &[Planned]) -> Result<(), String> {
        self.in_fault_round = true;
        round.iter().filter_map(|planned| planned.fault.needs_copy_of()).for_each(|node| self.back_up(node));
        let start = self.elapsed();
        let mut moments: Vec<(Duration, usize, bool)> = Vec::new();
        for (index, planned) in round.iter().enumerate() {
            moments.push((start + planned.begin, index, true));
            moments.push((start + planned.end, index, false));
        }
        moments.sort();
        let mut lost = Vec::new();
        let is_alone = round.iter().filter(|planned| !planned.fault.is_work()).count() == 1;
        for (moment, index, begins) in moments {
            while self.elapsed() < moment {
                self.step();
                self.flicker(&mut lost);
                self.kill_or_start();
            }
            let fault = &round[index].fault;
            // The time limits of `check_served` assume a fast machine.
            if !begins && is_alone && !self.conditions.are_slow() && matches!(fault, Fault::GrayFailing(..)) {
                self.check_served()?;
                self.coverage.add("served-in-gray-failure", 1);
            }
            note(format_args!("FAULT {} {fault:?}", if begins { "begins:" } else { "ends:" }));
            self.set_fault(fault, begins);
        }
        for (_, from, to) in lost {
            self.set_cut(&from, &to, false);
        }
        self.in_fault_round = false;
        // A node that has ended because of a fault is started again, as a supervisor would do it.
        for node in 0..self.nodes.len() {
            self.restart(node);
        }
        for planned in round {
            if let Fault::Copy(of, original) = planned.fault {
                self.end_copy(of, original)?;
            }
        }
        if round.iter().any(|planned| planned.fault.changes_membership()) {
            self.undo_operator_errors(self.conditions.timeline(SETTLED_AFTER))?;
        }
        Ok(())
    }

    /// Cuts links of nodes that flicker, each for some milliseconds.
    fn flicker(&mut self, lost: &mut Vec<(Duration, String, String)>) {
        let now = self.elapsed();
        for (_, from, to) in lost.extract_if(.., |(until, _, _)| *until <= now) {
            self.set_cut(&from, &to, false);
        }
        for node in self.flickering.clone() {
            let other = self.rng.usize(..self.nodes.len());
            if other == node || self.rng.u64(..FLICKER_MS) > 0 {
                continue;
            }
            let (mut from, mut to) = (self.nodes[node].name.clone(), self.nodes[other].name.clone());
            if self.rng.bool() {
                std::mem::swap(&mut from, &mut to);
            }
            self.set_cut(&from, &to, true);
            lost.push((now + Duration::from_millis(self.rng.u64(1..10)), from, to));
        }
    }

    /// Kills or starts the nodes that restart over and over.
    fn kill_or_start(&mut self) {
        for node in self.restarting.clone() {
            if self.rng.u64(..RESTART_MS) == 0 {
                if self.nodes[node].is_up() { self.kill(node) } else { self.restart(node) }
            }
        }
    }

    /// Begins or ends a fault.
    pub fn set_fault(&mut self, fault: &Fault, is_on: bool) {
        if is_on {
            self.coverage.add(fault.name(), 1);
            fault.blame(self.layout, &mut self.world.two_copies.borrow_mut());
        }
        if fault.changes_membership() || matches!(fault, Fault::Copy(..)) {
            // The layout does not tell the members of a shard until the cluster is whole again.
            self.world.two_copies.take();
        }
        match fault {
            Fault::Kill(nodes) if is_on => {
                nodes
                    .iter()
                    .filter(|node| self.nodes[**node].is_up())
                    .copied()
                    .collect::<Vec<_>>()
                    .into_iter()
                    .for_each(|node| self.kill(node));
            }
            Fault::Kill(nodes) => nodes.iter().for_each(|node| self.restart(*node)),
            Fault::PowerCut(machine) if is_on => self.cut_power(*machine),
            Fault::PowerCut(machine) => {
                self.layout.on(*machine).into_iter().for_each(|node| self.restart(node));
            }
            Fault::Stop(node) if is_on => self.ask_to_stop(*node),
            Fault::Stop(node) => {
                // A supervisor kills a node that takes too long.
                if self.nodes[*node].is_up() {
                    self.kill(*node);
                }
                self.restart(*node);
            }
            Fault::Pause(node) => {
                if self.nodes[*node].is_up() {
                    self.set_paused(*node, is_on);
                }
            }
            Fault::Isolate(node) => self.set_isolated(*node, is_on),
            Fault::IsolateFromNodes(node) => {
                let others: Vec<usize> = (0..self.nodes.len()).filter(|other| other != node).collect();
                self.set_cut_between(&[*node], &others, is_on);
                self.set_cut_between(&others, &[*node], is_on);
            }
            Fault::OneWay(from, to) => self.set_cut_between(from, to, is_on),
            Fault::Stall(from, to) => {
                for (a, b) in self.pairs(from, to) {
                    self.set_held(&a, &b, is_on);
                }
            }
            Fault::SlowLinks(node, longest) => {
                let longest = if is_on { *longest } else { super::network::LATENCY.1 };
                for other in (0..self.nodes.len()).filter(|other| other != node) {
                    self.set_node_latency(*node, other, longest);
                }
            }
            Fault::SlowSync(node, delay) => {
                let faults = Faults { sync_delay: *delay, ..Faults::default() };
                self.set_disk_faults(*node, is_on.then_some(faults));
            }
            Fault::Stutter(node, stands, runs) => {
                self.nodes[*node].stutter.set(is_on.then_some((*stands, *runs)));
            }
            Fault::SlowApply(node, delay) => {
                let delay = if is_on { *delay } else { Duration::ZERO };
                self.world.apply_delays.borrow_mut().insert(*node, delay);
            }
            Fault::SyncError(node) => {
                let faults = Faults { sync_error: Some(SYNC_ERROR), ..Faults::default() };
                self.set_disk_faults(*node, is_on.then_some(faults));
                if !is_on {
                    if self.nodes[*node].is_up() {
                        self.kill(*node);
                    }
                    self.restart(*node);
                }
            }
            Fault::DiskFull(node) => {
                let faults = Faults { space_left: Some(10_000), ..Faults::default() };
                self.set_disk_faults(*node, is_on.then_some(faults));
                if is_on {
                    self.fill(*node);
                }
            }
            Fault::Flicker(node) if is_on => self.flickering.push(*node),
            Fault::Flicker(node) => self.flickering.retain(|other| other != node),
            Fault::ClockJump(node, seconds) => {
                let seconds = if is_on { *seconds } else { -*seconds };
                self.world.jump(*node, seconds * 1_000_000);
            }
            Fault::Restarts(nodes) if is_on => self.restarting.extend(nodes),
            Fault::Restarts(nodes) => {
                self.restarting.retain(|node| !nodes.contains(node));
                nodes.iter().for_each(|node| self.restart(*node));
            }
            Fault::SlowWork(node, rest) => self.set_job_pause(*node, is_on.then_some(*rest)),
            Fault::Checkpoint(node) if is_on => drop(self.send_command(*node, "BGSAVE")),
            Fault::HandOver | Fault::TakeOver | Fault::MoveReplica | Fault::RemoveReplica if is_on => {
                self.change_a_replica(fault);
            }
            Fault::MoveSlots if is_on => self.move_slots(),
            Fault::Copy(of, original) if is_on => self.begin_copy(*of, *original),
            Fault::Copy(of, original) => self.end_absence(*of, *original),
            Fault::OlderDirectory(node, stopped) if is_on => {
                // Without this restart, nearly every copy would be from the node's latest incarnation, and
                // only its log would be older.
                if self.rng.bool() {
                    self.kill(*node);
                    self.restart(*node);
                    self.run_for(Duration::from_secs(2));
                }
                stopped.iter().for_each(|node| self.kill(*node));
            }
            Fault::OlderDirectory(node, stopped) => {
                self.put_back(*node);
                stopped.iter().for_each(|node| self.restart(*node));
            }
            Fault::OperatorError(operator_error) if is_on => self.begin_operator_error(operator_error),
            Fault::OperatorError(operator_error) => self.end_operator_error(operator_error),
            Fault::GrayFailing(node, how) => self.set_gray_failure(*node, how, is_on),
            Fault::MoveSlots
            | Fault::HandOver
            | Fault::TakeOver
            | Fault::MoveReplica
            | Fault::RemoveReplica
            | Fault::Checkpoint(_) => {}
        }
    }

    /// If the node is a master, writes until its log needs a new segment.
    fn fill(&mut self, node: usize) {
        let own = self.lines_of(node).into_iter().find(|line| line.flags.contains("myself"));
        let key = own.and_then(|own| (0..1000).map(|n| format!("f{n}")).find(|key| own.serves(key)));
        let (Some(key), address) = (key, self.nodes[node].address()) else { return };
        self.start_client(0, async move {
            for _ in 0..FILLING_WRITES {
                let args = vec!["SET".to_owned(), key.clone(), "x".repeat(FILLING_BYTES)];
                if ask(address, args).await.is_err() {
                    return;
                }
            }
        });
    }

    /// Sends a command without waiting for the reply: CLUSTER FAILOVER is answered only when it is over.
    pub fn send_without_waiting(&mut self, node: usize, command: &str) {
        note(format_args!("{command} at n{node}"));
        let (address, args) = (self.nodes[node].address(), args(command));
        self.start_client(0, async move { drop(ask(address, args).await) });
    }

    /// Sends SHUTDOWN to the node's present process. Nothing would start a later one again that got it.
    fn ask_to_stop(&mut self, node: usize) {
        note(format_args!("SHUTDOWN at n{node}"));
        let (host, restarts) = (self.nodes[node].clone(), self.nodes[node].restarts.get());
        self.start_client(0, async move {
            if let Ok(mut connection) = Connection::open(host.address(), TIMEOUT).await
                && host.restarts.get() == restarts
            {
                drop(connection.call(&["SHUTDOWN"]).await);
            }
        });
    }

    /// Lets a replica take over, moves it to another shard, or removes it.
    fn change_a_replica(&mut self, fault: &Fault) {
        let shards = self.shards();
        let pairs: Vec<(usize, usize)> = shards
            .iter()
            .flat_map(|(master, replicas)| replicas.iter().map(|replica| (*master, *replica)))
            .collect();
        if pairs.is_empty() {
            return;
        }
        let (master, replica) = pairs[self.rng.usize(..pairs.len())];
        let others: Vec<usize> =
            shards.iter().map(|(other, _)| *other).filter(|other| *other != master).collect();
        match fault {
            Fault::HandOver => self.send_without_waiting(replica, "CLUSTER FAILOVER"),
            Fault::TakeOver => self.send_without_waiting(replica, "CLUSTER FAILOVER FORCE"),
            Fault::MoveReplica if !others.is_empty() => {
                let to = others[self.rng.usize(..others.len())];
                if let Some(id) = self.send_command(to, "CLUSTER MYID") {
                    self.send_command(replica, &format!("CLUSTER REPLICATE {id}"));
                }
            }
            Fault::RemoveReplica => {
                if let Some(id) = self.send_command(replica, "CLUSTER MYID") {
                    self.send_command(master, &format!("CLUSTER FORGET {id}"));
                }
            }
            _ => {}
        }
    }

    /// Starts to move up to half of one slot range of a master to another master.
    fn move_slots(&mut self) {
        let masters: Vec<usize> = self.shards().into_iter().map(|(master, _)| master).collect();
        if masters.len() < 2 {
            return;
        }
        let from = masters[self.rng.usize(..masters.len())];
        let others: Vec<usize> = masters.into_iter().filter(|master| *master != from).collect();
        let to = others[self.rng.usize(..others.len())];
        if let Some(range) = self.half_a_range_of(from) {
            self.begin_migration(from, to, &[range]);
        }
    }

    fn pairs(&self, from: &[usize], to: &[usize]) -> Vec<(String, String)> {
        let name = |node: &usize| self.nodes[*node].name.clone();
        from.iter().flat_map(|a| to.iter().map(move |b| (name(a), name(b)))).collect()
    }

    /// Cuts the links from some nodes to others, or restores them.
    pub fn set_cut_between(&mut self, from: &[usize], to: &[usize], is_cut: bool) {
        for (a, b) in self.pairs(from, to) {
            self.set_cut(&a, &b, is_cut);
        }
    }
}
