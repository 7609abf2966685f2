//! A model of the gossip connections, and of the processor time that they need. Hundreds of thousands of real
//! handshakes would take too long, and virtual time would not show their cost. The model follows
//! `replication/net/src/links/outgoing.rs`, and takes its limits and pauses from `pacing.rs`.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use holdfast_cluster::gossip::random::Random;
use holdfast_cluster::{Input, Message};
use holdfast_ids::NodeId;
use holdfast_net::links::pacing::{TURN_MS_MAX, TURNS, pause_ms};
use holdfast_net::wire::hello::HELLO_TIME_MS;

/// The nodes of a machine share this many processors.
const CORES: i64 = 2;
/// Processor time for one message, one tick or one refused connection.
const INPUT_US: i64 = 30;
/// The five steps of a handshake alternate between dialer and listener. Each step takes this many quarters
/// of the processor time that one side needs for the whole handshake.
const STEP_QUARTERS: [i64; 5] = [1, 3, 3, 1, 0];
/// After this step, the listener knows which node has dialed.
const PROVING_STEP: usize = 3;
/// A packet of a handshake takes this long.
const WAY_MS: u64 = 2;
/// At most this many messages wait for a connection.
const QUEUE_LENGTH: usize = 64;

/// What a handshake costs, and whether the nodes limit that cost.
#[derive(Clone, Copy, Debug)]
pub struct Handshakes {
    /// The processor time that each of the two nodes needs.
    pub cost_us: i64,
    /// Without pacing, all handshakes begin at once, pauses stay short, and all work is done in the order of
    /// its arrival.
    pub are_paced: bool,
}

/// One attempt of the node `from` to connect to the node `to`.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Attempt {
    from: usize,
    to: usize,
    number: u32,
}

#[derive(Clone, Copy, PartialEq, Eq, Default)]
enum Phase {
    /// The next message dials.
    #[default]
    Unused,
    Paused,
    /// The node opens the TCP connection, or waits for a turn.
    Connecting,
    Handshake,
    Up,
}

#[derive(Default)]
struct Link {
    phase: Phase,
    /// Timers and work of earlier attempts are ignored.
    attempt: u32,
    failures: u32,
    has_turn: bool,
    queued: Vec<Message>,
}

enum Timer {
    EndOfPause,
    /// The peer's kernel has answered.
    Connected,
    Step(usize),
    EndOfTurn,
    TooLate,
}

enum Work {
    Input(Input),
    Step(Attempt, usize),
}

/// The thread of a node that serves the bus.
#[derive(Default)]
struct Thread {
    runs: bool,
    work: VecDeque<Work>,
    /// With pacing, the steps of handshakes wait here until `work` is empty.
    background: VecDeque<Work>,
    has_tick: bool,
    /// Negative while the thread is still busy with earlier work.
    credit_us: i64,
    turns_taken: usize,
    awaiting_turn: VecDeque<Attempt>,
    failing: BTreeSet<usize>,
    essential: BTreeSet<NodeId>,
}

/// What has happened in one millisecond.
#[derive(Default)]
pub struct Progress {
    /// The inputs that nodes have had time for.
    pub inputs: Vec<(usize, Input)>,
    /// Messages whose connections have come up, each with its sender and receiver.
    pub sent: Vec<(usize, usize, Message)>,
}

/// The gossip connections of all nodes.
pub struct Links {
    handshakes: Handshakes,
    ids: Vec<NodeId>,
    /// The nodes of each machine.
    machines: Vec<Vec<usize>>,
    threads: Vec<Thread>,
    /// The connection from the node of each row to the node of each column.
    links: Vec<Link>,
    timers: BTreeMap<u64, Vec<(Attempt, Timer)>>,
    now_ms: u64,
    rng: Random,
    /// Number of handshakes that have begun.
    pub begun: u64,
    /// Number of connections that were refused.
    pub refused: u64,
}

impl Links {
    /// All nodes run, and all connections are up.
    pub fn new(handshakes: Handshakes, ids: Vec<NodeId>, machines: Vec<Vec<usize>>, seed: u64) -> Self {
        let threads = ids.iter().map(|_| Thread { runs: true, ..Thread::default() }).collect();
        let links = (0..ids.len().pow(2)).map(|_| Link { phase: Phase::Up, ..Link::default() }).collect();
        let (timers, rng) = (BTreeMap::new(), Random::new(seed));
        Self { handshakes, ids, machines, threads, links, timers, now_ms: 0, rng, begun: 0, refused: 0 }
    }

    /// Whether all connections are up.
    pub fn are_up(&self) -> bool {
        let count = self.ids.len();
        self.links.iter().enumerate().all(|(at, link)| link.phase == Phase::Up || at / count == at % count)
    }

    /// Names the peers whose connections `node` never delays.
    pub fn set_essential(&mut self, node: usize, peers: BTreeSet<NodeId>) {
        self.threads[node].essential = peers;
    }

    /// Ends the process of `node`. The other nodes dial it again at once.
    pub fn kill(&mut self, node: usize) {
        for other in (0..self.ids.len()).filter(|other| *other != node) {
            self.close(node, other);
            if self.link(other, node).phase != Phase::Unused {
                self.close(other, node);
                self.dial(other, node);
            }
        }
        self.threads[node] = Thread::default();
    }

    /// Starts the process of `node`, without connections.
    pub fn start(&mut self, node: usize) {
        self.threads[node] = Thread { runs: true, ..Thread::default() };
    }

    /// Gives `node` an input to process when it has time.
    pub fn queue(&mut self, node: usize, input: Input) {
        let thread = &mut self.threads[node];
        let is_second_tick = input == Input::Tick && std::mem::replace(&mut thread.has_tick, true);
        if thread.runs && !is_second_tick {
            thread.work.push_back(Work::Input(input));
        }
    }

    /// Returns the message if its connection is up. Otherwise the message waits for the connection.
    pub fn send(&mut self, from: usize, to: usize, message: Message) -> Option<Message> {
        match self.link(from, to).phase {
            Phase::Up => return Some(message),
            Phase::Unused => self.dial(from, to),
            Phase::Paused | Phase::Connecting | Phase::Handshake => {}
        }
        let queued = &mut self.link(from, to).queued;
        queued.extend((queued.len() < QUEUE_LENGTH).then_some(message));
        None
    }

    /// Closes a connection, or ends the attempt to open it.
    pub fn close(&mut self, from: usize, to: usize) {
        self.end_turn(from, to);
        let link = self.link(from, to);
        link.attempt += 1;
        link.queued.clear();
        if std::mem::take(&mut link.phase) == Phase::Up {
            self.queue(from, Input::Link { node: self.ids[to], connected: false });
        }
    }

    /// Lets a millisecond pass.
    pub fn pass_millisecond(&mut self) -> Progress {
        self.now_ms += 1;
        for (attempt, timer) in self.timers.remove(&self.now_ms).unwrap_or_default() {
            if self.is_current(attempt) {
                self.on_timer(attempt, &timer);
            }
        }
        let mut progress = Progress::default();
        for machine in 0..self.machines.len() {
            let is_busy = |node: &usize| {
                let thread = &self.threads[*node];
                thread.credit_us < 0 || !thread.work.is_empty() || !thread.background.is_empty()
            };
            let busy = Vec::from_iter(self.machines[machine].iter().copied().filter(is_busy));
            for &node in &busy {
                self.run(node, (CORES * 1000 / busy.len() as i64).min(1000), &mut progress);
            }
        }
        progress
    }

    fn run(&mut self, node: usize, share_us: i64, progress: &mut Progress) {
        self.threads[node].credit_us += share_us;
        while let thread = &mut self.threads[node]
            && thread.credit_us > 0
        {
            match thread.work.pop_front().or_else(|| thread.background.pop_front()) {
                Some(Work::Input(input)) => {
                    thread.credit_us -= INPUT_US;
                    thread.has_tick &= input != Input::Tick;
                    progress.inputs.push((node, input));
                }
                Some(Work::Step(attempt, step)) => {
                    thread.credit_us -= self.handshakes.cost_us * STEP_QUARTERS[step] / 4;
                    if self.is_current(attempt) {
                        self.after_step(attempt, step, progress);
                    }
                }
                None => thread.credit_us = 0,
            }
        }
    }

    fn after_step(&mut self, attempt: Attempt, step: usize, progress: &mut Progress) {
        let Attempt { from, to, .. } = attempt;
        if step == PROVING_STEP && self.handshakes.are_paced && self.link(to, from).phase == Phase::Paused {
            self.close(to, from);
            self.dial(to, from);
        }
        if step + 1 < STEP_QUARTERS.len() {
            return self.after(WAY_MS, attempt, Timer::Step(step + 1));
        }
        self.end_turn(from, to);
        self.threads[from].failing.remove(&to);
        let link = self.link(from, to);
        (link.phase, link.failures) = (Phase::Up, 0);
        progress.sent.extend(link.queued.drain(..).map(|message| (from, to, message)));
        self.queue(from, Input::Link { node: self.ids[to], connected: true });
    }

    fn on_timer(&mut self, attempt: Attempt, timer: &Timer) {
        let Attempt { from, to, .. } = attempt;
        match *timer {
            Timer::EndOfPause => {
                self.close(from, to);
                self.dial(from, to);
            }
            Timer::Connected if !self.threads[to].runs => {
                self.refused += 1;
                self.queue(from, Input::ConnectionRefused(self.ids[to]));
                self.pause(from, to);
            }
            Timer::Connected if self.is_exempt(from, to) => self.begin_handshake(attempt),
            Timer::Connected => {
                self.threads[from].awaiting_turn.push_back(attempt);
                self.give_turns(from);
            }
            Timer::Step(step) => {
                let thread = &mut self.threads[[from, to][step % 2]];
                let queue = if self.handshakes.are_paced { &mut thread.background } else { &mut thread.work };
                queue.push_back(Work::Step(attempt, step));
            }
            Timer::EndOfTurn => self.end_turn(from, to),
            Timer::TooLate if self.link(from, to).phase == Phase::Handshake => self.pause(from, to),
            Timer::TooLate => {}
        }
    }

    fn is_exempt(&self, from: usize, to: usize) -> bool {
        !self.handshakes.are_paced || self.threads[from].essential.contains(&self.ids[to])
    }

    fn dial(&mut self, from: usize, to: usize) {
        let attempt = self.enter(from, to, Phase::Connecting);
        self.after(2 * WAY_MS, attempt, Timer::Connected);
    }

    fn pause(&mut self, from: usize, to: usize) {
        self.close(from, to);
        self.threads[from].failing.insert(to);
        let failing = if self.is_exempt(from, to) { 0 } else { self.threads[from].failing.len() };
        self.link(from, to).failures += 1;
        let pause_ms = pause_ms(self.link(from, to).failures, failing, self.rng.next_u64());
        let attempt = self.enter(from, to, Phase::Paused);
        self.after(pause_ms, attempt, Timer::EndOfPause);
    }

    fn give_turns(&mut self, node: usize) {
        while self.threads[node].turns_taken < TURNS
            && let Some(attempt) = self.threads[node].awaiting_turn.pop_front()
        {
            if self.is_current(attempt) {
                self.threads[node].turns_taken += 1;
                self.link(node, attempt.to).has_turn = true;
                self.after(TURN_MS_MAX, attempt, Timer::EndOfTurn);
                self.begin_handshake(attempt);
            }
        }
    }

    fn end_turn(&mut self, from: usize, to: usize) {
        if std::mem::take(&mut self.link(from, to).has_turn) {
            self.threads[from].turns_taken -= 1;
            self.give_turns(from);
        }
    }

    fn begin_handshake(&mut self, attempt: Attempt) {
        self.begun += 1;
        self.enter(attempt.from, attempt.to, Phase::Handshake);
        self.after(1, attempt, Timer::Step(0));
        self.after(HELLO_TIME_MS, attempt, Timer::TooLate);
    }

    fn enter(&mut self, from: usize, to: usize, phase: Phase) -> Attempt {
        let link = self.link(from, to);
        link.phase = phase;
        Attempt { from, to, number: link.attempt }
    }

    fn is_current(&mut self, attempt: Attempt) -> bool {
        self.link(attempt.from, attempt.to).attempt == attempt.number
    }

    fn after(&mut self, ms: u64, attempt: Attempt, timer: Timer) {
        self.timers.entry(self.now_ms + ms).or_default().push((attempt, timer));
    }

    fn link(&mut self, from: usize, to: usize) -> &mut Link {
        &mut self.links[from * self.ids.len() + to]
    }
}
