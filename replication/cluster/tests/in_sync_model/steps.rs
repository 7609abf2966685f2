//! The events that can happen to a shard. A member that is dead, paused, cut off or slow takes no steps for a
//! while. A master answers clients as soon as the rules allow it. The rules are those of holdfast-cluster
//! (`rules.rs`); each protection can be switched off.

use holdfast_cluster::election::promotion::Decision;
use holdfast_cluster::in_sync::{SetChange, WriteAck};
use holdfast_cluster::{Obstacle, Refusal};
use holdfast_ids::Epoch;

use crate::protections::Protection;
use crate::rules::{SHARD, change_shard_config, decide, id, may_begin, new_set};
use crate::state::{Budget, Change, Log, MasterState, Node, Pending, ReportedPositions, Set, State, bit};

/// The configuration of a shard, and the limits of the search.
#[derive(Clone, Copy, Debug)]
pub struct Model {
    pub members: u8,
    /// The newest epoch that can begin; the shard begins with epoch 1.
    pub epochs: u8,
    pub budget: Budget,
    /// `appendfsync always`: any number of members may lose power.
    pub is_always_synced: bool,
    /// `unclean-failover yes`.
    pub allows_unclean: bool,
    /// `min-replicas-to-write`.
    pub replicas_min: u8,
    /// CLUSTER FAILOVER FORCE may happen.
    pub forces: bool,
    /// Begin in a state where member 1 died while it was being added, and the proposal got lost.
    pub is_stalled: bool,
    /// The protection that is switched off.
    pub without: Option<Protection>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Step {
    Write(u8),
    /// A member connects to a master (its log is truncated where the two diverge) or receives the next
    /// record. The master learns how far it is.
    Follow {
        node: u8,
        master: u8,
    },
    Fsync(u8),
    /// A master checks its replicas: one of them lags, one has been steady, or both.
    CheckReplicas {
        master: u8,
        late: Option<u8>,
        ready: Option<u8>,
    },
    /// The metadata group applies or refuses a proposal.
    Apply(u8),
    /// A master reads the shard config as it is now.
    ReadShardConfig(u8),
    /// A member begins the epoch for which the shard config names it master.
    BeginEpoch(u8),
    LeaseEnds(u8),
    /// `kill -9` and a new start. The page cache survives.
    Restart(u8),
    PowerCut(u8),
    /// The shard config records a new start.
    RecordStart(u8),
    /// A member throws its data away to copy it anew.
    DropData(u8),
    /// `cluster-auto-join`: an empty node takes a member's place. The worst case is modelled: the member is
    /// removed at once, although its disk was intact.
    Replace(u8),
    BeginElection(Option<u8>),
    /// A member learns of the election, stops if it is master, and reports its positions.
    Report(u8),
    /// The metadata leader decides with what it knows. Ids break ties; `flip` reverses their order.
    Decide {
        flip: bool,
    },
    BeginHandover(u8),
    SuccessorIsReady,
    AbortHandover,
    /// CONFIG SET write-ack: `local` instead of `in-sync`, or the other way round.
    SwitchWriteAck(u8),
    /// CONFIG SET appendfsync: a member marks its log as synced, or takes the mark away.
    SwitchFsync(u8),
}

fn need(condition: bool) -> Option<()> {
    condition.then_some(())
}

impl Model {
    /// The first state.
    pub fn start(&self) -> State {
        let mut state = State::new(self.members, self.budget);
        state.nodes[..usize::from(self.members)]
            .iter_mut()
            .for_each(|node| node.synced = self.is_always_synced);
        if self.is_stalled {
            state.shard_config.in_sync = bit(0);
            let lead = state.nodes[0].lead.as_mut();
            lead.into_iter().for_each(|lead| (lead.in_sync, lead.joining) = (bit(0), bit(1)));
        }
        state
    }

    /// The state that stands for all states that differ only in the members' names. When one member is dead
    /// from the start, names matter.
    pub fn canonical(&self, state: &State) -> State {
        if self.is_stalled { *state } else { state.canonical(self.members) }
    }

    /// All steps that may be possible in some state.
    pub fn steps(&self) -> Vec<Step> {
        use Step::*;
        let all = || 0..self.members;
        let mut steps: Vec<Step> = (0..4).map(Apply).collect();
        if self.is_stalled {
            steps.extend([
                Write(0),
                Fsync(0),
                ReadShardConfig(0),
                CheckReplicas { master: 0, late: None, ready: None },
            ]);
            return steps;
        }
        steps.extend([BeginElection(None), SuccessorIsReady, AbortHandover]);
        steps.extend([Decide { flip: false }, Decide { flip: true }]);
        for n in all() {
            steps.extend([
                Write(n),
                Fsync(n),
                ReadShardConfig(n),
                BeginEpoch(n),
                LeaseEnds(n),
                Restart(n),
                PowerCut(n),
            ]);
            steps.extend([RecordStart(n), DropData(n), Report(n), BeginHandover(n)]);
            steps.extend(self.forces.then_some(BeginElection(Some(n))));
            steps.extend((self.budget.switches > 0).then_some(SwitchWriteAck(n)));
            steps.extend((self.budget.fsync_switches > 0).then_some(SwitchFsync(n)));
            steps.extend((self.budget.replacements > 0).then_some(Replace(n)));
            steps.push(CheckReplicas { master: n, late: None, ready: None });
            for other in all().filter(|other| *other != n) {
                steps.push(Follow { node: n, master: other });
                steps.push(CheckReplicas { master: n, late: Some(other), ready: None });
                steps.push(CheckReplicas { master: n, late: None, ready: Some(other) });
                let third = all().find(|third| ![n, other].contains(third));
                steps.extend(third.map(|_| CheckReplicas { master: n, late: Some(other), ready: third }));
            }
        }
        steps
    }

    /// The state after a step; `None` when the step is not possible now.
    pub fn next(&self, state: &State, step: Step) -> Option<State> {
        let mut next = *state;
        self.do_step(&mut next, step)?;
        if next.left.losses == 0 && !self.is_always_synced {
            // When no power cut can follow, it does not matter when records are synced. All count as synced,
            // so that there are fewer states.
            for node in &mut next.nodes {
                node.disk = node.log.len();
                node.reported
                    .iter_mut()
                    .filter(|reported| !reported.is_old)
                    .for_each(|reported| reported.disk = reported.len);
            }
        }
        (0..self.members).for_each(|n| self.answer_clients(&mut next, n));
        Some(next)
    }

    /// What is wrong with a state; `None` when nothing is.
    pub fn fault(&self, state: &State) -> Option<&'static str> {
        if state.has_diverged {
            return Some("clients were told of writes in two logs that diverge");
        }
        if state.has_missed_minimum {
            return Some("a write was acknowledged that too few replicas could take over with");
        }
        let is_kept = state.nodes.iter().any(|node| node.log.starts_with(&state.acked));
        if !is_kept && state.left.replacements < self.budget.replacements {
            return Some("no member has an acknowledged write any more");
        }
        let lacks = |node: &Node| {
            let serves = node.lead.is_some_and(|lead| lead.has_lease && lead.held == 0);
            serves && !node.log.starts_with(&state.acked)
        };
        state.nodes.iter().any(lacks).then_some("a master that serves lacks an acknowledged write")
    }

    fn is_off(&self, protection: Protection) -> bool {
        self.without == Some(protection)
    }

    fn committed(&self, state: &State, n: u8, lead: &MasterState) -> u8 {
        let mut lead = *lead;
        if self.is_off(Protection::JoinerNotCounted) {
            lead.in_sync |= lead.joining;
        }
        lead.is_local &= !self.is_off(Protection::WriteAckRecorded);
        lead.may_be_local &=
            ![Protection::WriteAckRecorded, Protection::LocalMayBeRecorded].map(Some).contains(&self.without);
        let node = &state.nodes[usize::from(n)];
        let replicas_min = if self.is_off(Protection::MinimumAtCommit) { 0 } else { self.replicas_min };
        lead.committed(n, node, self.waits_for_sync(node), replicas_min)
    }

    fn waits_for_sync(&self, node: &Node) -> bool {
        self.is_always_synced || node.synced && !self.is_off(Protection::MarkedAcksDurable)
    }

    fn answer_clients(&self, state: &mut State, n: u8) {
        let Some(lead) = state.nodes[usize::from(n)].lead else { return };
        let committed = self.committed(state, n, &lead);
        if committed <= lead.answered {
            return;
        }
        if let Some(lead) = &mut state.node(n).lead {
            (lead.answered, lead.acknowledged) = (committed, lead.acknowledged.max(committed));
        }
        // Under `write-ack local` clients are told of writes that a failover may lose.
        if lead.epoch >= state.shard_config.unclean_epoch && !state.nodes[usize::from(n)].is_local {
            self.note_acknowledged(state, n, committed);
        }
    }

    fn note_acknowledged(&self, state: &mut State, n: u8, upto: u8) {
        let writes = state.nodes[usize::from(n)].log.writes_below(upto);
        if writes.starts_with(&state.acked) {
            let has_writes = |other: &u8| {
                *other != n
                    && state.shard_config.in_sync & bit(*other) != 0
                    && state.nodes[usize::from(*other)].log.starts_with(&writes)
            };
            let copies = (0..self.members).filter(has_writes).count();
            state.has_missed_minimum |= writes != state.acked && copies < self.replicas_min.into();
            state.acked = writes;
        } else if !state.acked.starts_with(&writes) {
            state.has_diverged = true;
        }
    }

    /// The shard config has changed, which voids earlier proposals.
    fn void_proposals(&self, state: &mut State) {
        state.nodes.iter_mut().filter_map(|node| node.lead.as_mut()).for_each(|lead| lead.is_current = false);
        if !self.is_off(Protection::Generation) {
            state.proposals = Default::default();
        }
    }

    fn change(
        &self,
        state: &mut State,
        change: impl FnOnce(&mut holdfast_cluster::ShardConfig) -> Result<(), Refusal>,
    ) -> Option<()> {
        if change_shard_config(state, (self.members, self.allows_unclean), change)? {
            self.void_proposals(state);
        }
        if !matches!(state.shard_config.pending, Pending::Election { .. }) {
            state.nodes.iter_mut().for_each(|node| node.reported = None);
        }
        Some(())
    }

    /// The next epoch; `None` beyond the limit of the search.
    fn new_epoch(&self, state: &State) -> Option<Epoch> {
        need(state.shard_config.newest < self.epochs)?;
        Some(Epoch(u64::from(state.shard_config.newest) + 1))
    }

    /// Whether a copy may be lost now. A shard survives the loss of one copy at a time, so it must have
    /// recovered from one loss before the next.
    fn may_lose(&self, state: &State) -> bool {
        let has_all = |n: u8| {
            let node = &state.nodes[usize::from(n)];
            node.trusted && node.whole && node.log.starts_with(&state.acked)
        };
        let shard_config = &state.shard_config;
        let is_alone = shard_config.in_sync == bit(shard_config.master);
        let is_durable = state.nodes[usize::from(shard_config.master)].disk >= state.acked.len();
        let mut in_sync = (0..self.members).filter(|n| shard_config.in_sync & bit(*n) != 0);
        let is_first = state.left.losses == self.budget.losses;
        state.left.losses > 0 && (is_first || (in_sync.all(has_all) && (!is_alone || is_durable)))
    }

    /// Ends all connections of member `n`.
    fn disconnect(state: &mut State, n: u8) {
        for lead in state.nodes.iter_mut().filter_map(|node| node.lead.as_mut()) {
            lead.linked &= !bit(n);
        }
    }

    fn restart(state: &mut State, n: u8) {
        Self::disconnect(state, n);
        let node = state.node(n);
        (node.lead, node.recorded, node.fence, node.known_epoch) = (None, false, node.log.epoch(), 0);
        node.reported.iter_mut().for_each(|reported| reported.is_old = true);
    }

    /// Does `step`; `None` when it is not possible now.
    fn do_step(&self, s: &mut State, step: Step) -> Option<()> {
        match step {
            Step::Write(n) => {
                let lead = s.node(n).lead?;
                need(lead.has_lease && lead.held == 0 && s.left.writes > 0)?;
                let number = self.budget.writes - s.left.writes + 1;
                s.left.writes -= 1;
                s.node(n).log.push(lead.epoch, number);
                Some(())
            }
            Step::Follow { node, master } => self.follow(s, node, master),
            Step::Fsync(n) => {
                let node = s.node(n);
                need(node.disk < node.log.len())?;
                node.disk = node.log.len();
                let (disk, waits_for_sync) = (node.disk, self.waits_for_sync(node));
                for lead in s.nodes.iter_mut().filter_map(|node| node.lead.as_mut()) {
                    if waits_for_sync && lead.linked & bit(n) != 0 {
                        lead.acked[usize::from(n)] = disk;
                    }
                }
                Some(())
            }
            Step::CheckReplicas { master, late, ready } => self.check_replicas(s, master, late, ready),
            Step::Apply(place) => self.apply(s, place),
            Step::ReadShardConfig(n) => self.read_shard_config(s, n),
            Step::BeginEpoch(n) => self.begin_epoch(s, n),
            Step::LeaseEnds(n) => {
                let shard_config = s.shard_config;
                let lead = s.node(n).lead.as_mut().filter(|lead| lead.has_lease)?;
                let is_granted = shard_config.master == n
                    && shard_config.epoch == lead.epoch
                    && !matches!(shard_config.pending, Pending::Election { .. });
                need(!is_granted)?;
                lead.has_lease = false;
                Some(())
            }
            Step::Restart(n) => {
                need(s.left.crashes > 0)?;
                s.left.crashes -= 1;
                Self::restart(s, n);
                Some(())
            }
            Step::PowerCut(n) => {
                let can = if self.is_always_synced { s.left.losses > 0 } else { self.may_lose(s) };
                let node = s.node(n);
                need(can && node.disk < node.log.len())?;
                node.log.truncate(node.disk);
                node.trusted = false;
                s.left.losses -= 1;
                Self::restart(s, n);
                Some(())
            }
            Step::RecordStart(n) => self.record_start(s, n),
            Step::DropData(n) => {
                let is_following =
                    s.nodes.iter().filter_map(|node| node.lead).any(|lead| lead.linked & bit(n) != 0);
                need(is_following && self.may_lose(s))?;
                s.left.losses -= 1;
                Self::disconnect(s, n);
                let node = s.node(n);
                node.log.truncate(0);
                (node.disk, node.whole, node.synced) = (0, false, false);
                node.trusted &= self.is_off(Protection::DistrustEmptied);
                Some(())
            }
            Step::Replace(n) => self.replace(s, n),
            Step::BeginElection(candidate) => {
                let epoch = self.new_epoch(s)?;
                need(!matches!(s.shard_config.pending, Pending::Election { .. }))?;
                self.change(s, |shard_config| shard_config.begin_election(epoch, candidate.map(id)))
            }
            Step::Report(n) => self.report(s, n),
            Step::Decide { flip } => self.decide(s, flip),
            Step::BeginHandover(to) => {
                let epoch = self.new_epoch(s)?;
                need(s.left.handovers > 0)?;
                s.left.handovers -= 1;
                self.change(s, |shard_config| shard_config.begin_handover(SHARD, epoch, id(to)))
            }
            Step::SuccessorIsReady => {
                let Pending::Handover { epoch, to } = s.shard_config.pending else { return None };
                let master = s.nodes[usize::from(s.shard_config.master)];
                let successor = s.nodes[usize::from(to)];
                need(master.lead?.held == epoch && successor.whole && successor.log == master.log)?;
                let is_safe = |node: Node| !node.synced || node.disk == node.log.len();
                need(
                    is_safe(master) && is_safe(successor) || self.is_off(Protection::MarkedSuccessorDurable),
                )?;
                s.propose(Change::Promote { winner: to, is_unclean: false })
            }
            Step::AbortHandover => self.change(s, |shard_config| shard_config.abort_handover(SHARD)),
            Step::SwitchFsync(n) => self.switch_fsync(s, n),
            Step::SwitchWriteAck(n) => {
                need(s.left.switches > 0)?;
                s.left.switches -= 1;
                let shard_config = s.shard_config;
                let node = s.node(n);
                node.is_local = !node.is_local;
                // A write acknowledged under `local` must survive only once it is also committed under
                // `in-sync`.
                node.lead.iter_mut().for_each(|lead| lead.answered = 0);
                let leads = shard_config.master == n
                    && node.lead.is_some_and(|lead| lead.epoch == shard_config.epoch);
                if leads && node.is_local {
                    s.acked = Log::default();
                }
                Some(())
            }
        }
    }

    fn switch_fsync(&self, s: &mut State, n: u8) -> Option<()> {
        s.left.fsync_switches = s.left.fsync_switches.checked_sub(1)?;
        let node = s.node(n);
        node.synced = !node.synced;
        let is_durable = node.disk == node.log.len() || self.is_off(Protection::SyncedBeforeMark);
        need(!node.synced || node.trusted && is_durable)
    }

    fn replace(&self, s: &mut State, n: u8) -> Option<()> {
        need(s.left.replacements > 0)?;
        s.left.replacements -= 1;
        let is_master = s.shard_config.master == n;
        let epoch = if is_master { self.new_epoch(s)? } else { Epoch(u64::MAX) };
        let is_unchecked = self.is_off(if is_master {
            Protection::MasterNotReplaced
        } else {
            Protection::InSyncNotReplaced
        });
        self.change(s, |shard_config| {
            if !shard_config.can_spare(id(n)) && !is_unchecked {
                return Err(Refusal::NoVacancy(Obstacle::OnlyCopy));
            }
            shard_config.remove(id(n), epoch);
            Ok(())
        })?;
        Self::disconnect(s, n);
        s.nodes.iter_mut().filter_map(|node| node.lead.as_mut()).for_each(|it| it.acked[usize::from(n)] = 0);
        let (known_epoch, is_local) = (s.shard_config.epoch, s.node(n).is_local);
        *s.node(n) = Node { recorded: true, known_epoch, is_local, ..Node::default() };
        Some(())
    }

    fn follow(&self, s: &mut State, n: u8, master: u8) -> Option<()> {
        let leader = s.nodes[usize::from(master)];
        let lead = leader.lead?;
        let acknowledged = lead.acknowledged.max(self.committed(s, master, &lead));
        let is_linked = lead.linked & bit(n) != 0;
        let node = s.node(n);
        // A member whose start is not recorded may not know of an election for which its previous start
        // reported positions.
        need(node.recorded && node.lead.is_none() && lead.epoch >= node.fence.max(node.known_epoch))?;
        if is_linked {
            need(node.log.len() < leader.log.len())?;
            node.log.append_next_of(&leader.log);
        } else {
            // A member does not follow a master whose log is behind its own.
            need((node.log.epoch(), node.log.len()) <= (leader.log.epoch(), leader.log.len()))?;
            node.log.truncate(node.log.common(&leader.log));
            (node.disk, node.whole, node.fence) = (node.disk.min(node.log.len()), true, lead.epoch);
        }
        node.trusted |= node.log.len() >= acknowledged;
        let acked = if self.waits_for_sync(node) { node.disk } else { node.log.len() };
        if !is_linked {
            Self::disconnect(s, n);
        }
        let lead = s.node(master).lead.as_mut()?;
        lead.linked |= bit(n);
        lead.acked[usize::from(n)] = acked;
        Some(())
    }

    fn check_replicas(&self, s: &mut State, n: u8, late: Option<u8>, ready: Option<u8>) -> Option<()> {
        let node = s.nodes[usize::from(n)];
        let mut lead = node.lead?;
        need(lead.is_current && s.shard_config.pending == Pending::Nothing && s.left.proposals > 0)?;
        need(ready.is_none_or(|ready| lead.linked & bit(ready) != 0))?;
        if self.is_off(Protection::AddedIsComplete) {
            lead.acknowledged = self.committed(s, n, &lead);
        }
        let before = lead;
        let change = lead.plan(late, ready, node.is_local, self.replicas_min)?;
        if self.is_off(Protection::WaitForProposed) && lead.joining != before.joining {
            lead.joining &= !before.joining;
        }
        let (from, to): (Set, Set) = (lead.in_sync, new_set(&change, lead.in_sync));
        need(change != SetChange::Confirm || !self.is_off(Protection::Confirm))?;
        let may_ask = if self.is_off(Protection::LoneMasterDurable) {
            lead.may_be_alone = false;
            true
        } else {
            lead.may_ask(&change, node.disk)
        };
        if self.is_off(Protection::ShrinkCommitted) {
            lead.in_sync &= to;
        }
        need(may_ask || lead != before)?;
        s.node(n).lead = Some(lead);
        if may_ask {
            s.left.proposals -= 1;
            s.propose(match change {
                SetChange::WriteAck(write_ack) => {
                    Change::SetWriteAck { is_local: write_ack == WriteAck::Local }
                }
                _ => Change::SetInSync { from, to },
            })?;
        }
        Some(())
    }

    fn apply(&self, s: &mut State, place: u8) -> Option<()> {
        let proposal = s.proposals[usize::from(place)].take()?;
        s.proposals.sort_unstable();
        let mut lost = None;
        // A refusal is a valid outcome, too.
        let _outcome = self.change(s, |shard_config| {
            shard_config.check_expected(SHARD, proposal.expected())?;
            match proposal.change {
                Change::SetInSync { from, to } => {
                    let real = |set: Set| (0..self.members).filter(|n| set & bit(*n) != 0).map(id).collect();
                    shard_config.set_in_sync(SHARD, &real(from), real(to))
                }
                Change::SetWriteAck { is_local } => shard_config
                    .set_write_ack(SHARD, if is_local { WriteAck::Local } else { WriteAck::InSync }),
                Change::Promote { winner, is_unclean: false } => {
                    let before = (shard_config.pending, shard_config.in_sync.clone());
                    shard_config.promote(SHARD, id(winner))?;
                    if self.is_off(Protection::HandoverSet)
                        && matches!(before.0, Some(holdfast_cluster::Pending::Handover { .. }))
                    {
                        shard_config.in_sync.extend(before.1);
                    }
                    Ok(())
                }
                Change::Promote { winner, is_unclean: true } => {
                    lost = Some(winner);
                    shard_config.promote_unclean(SHARD, id(winner))
                }
            }
        });
        if let Some(winner) = lost.filter(|winner| s.shard_config.master == *winner) {
            // An unclean promotion may lose the writes that the winner lacks.
            let common = s.acked.common(&s.nodes[usize::from(winner)].log);
            s.acked.truncate(common);
        }
        Some(())
    }

    fn read_shard_config(&self, s: &mut State, n: u8) -> Option<()> {
        let shard_config = s.shard_config;
        let node = s.node(n);
        let mut lead = node.lead?;
        if shard_config.master == n && shard_config.epoch == lead.epoch {
            lead.held = match shard_config.pending {
                Pending::Nothing => 0,
                Pending::Handover { epoch, .. } => epoch,
                Pending::Election { .. } => return None,
            };
            lead.read_shard_config(&shard_config);
            if lead.held != 0 {
                // The old master acknowledges its held writes as soon as the successor is master, because the
                // successor has them all.
                lead.acknowledged = node.log.len();
            }
            lead.has_lease = true;
            need(node.lead != Some(lead))?;
            node.lead = Some(lead);
            return Some(());
        }
        if lead.held == shard_config.epoch {
            // The successor has everything, so the held writes are answered.
            let end = node.log.len();
            self.note_acknowledged(s, n, end);
        }
        let node = s.node(n);
        (node.lead, node.fence) = (None, node.fence.max(shard_config.epoch));
        Some(())
    }

    fn begin_epoch(&self, s: &mut State, n: u8) -> Option<()> {
        let shard_config = s.shard_config;
        let node = s.node(n);
        need(shard_config.master == n && !matches!(shard_config.pending, Pending::Election { .. }))?;
        need(node.recorded && node.lead.is_none() && node.log.epoch() < shard_config.epoch)?;
        need(may_begin(&shard_config, self.members, node) || self.is_off(Protection::AskedFirst))?;
        node.log.push(shard_config.epoch, 0);
        (node.trusted, node.whole, node.fence) = (true, true, shard_config.epoch);
        let mut lead = MasterState { epoch: shard_config.epoch, has_lease: true, ..MasterState::default() };
        lead.begin(node.log.len(), &shard_config);
        node.lead = Some(lead);
        if node.is_local {
            // Under a master with `write-ack local`, no earlier write is guaranteed to survive any more.
            s.acked = Log::default();
        }
        Self::disconnect(s, n);
        Some(())
    }

    fn record_start(&self, s: &mut State, n: u8) -> Option<()> {
        need(!s.node(n).recorded)?;
        let is_electing = matches!(s.shard_config.pending, Pending::Election { .. });
        let begins_epoch = s.shard_config.master == n && !is_electing;
        let epoch =
            if begins_epoch { self.new_epoch(s)? } else { Epoch(u64::from(s.shard_config.newest) + 1) };
        let proposals = s.proposals;
        self.change(s, |shard_config| {
            if !shard_config.begin_epoch_after_restart(id(n), epoch) {
                shard_config.begin_generation();
            }
            Ok(())
        })?;
        let epoch = s.shard_config.epoch;
        let node = s.node(n);
        (node.recorded, node.known_epoch) = (true, epoch);
        if self.is_off(Protection::RestartVoidsPromotion) {
            s.proposals = proposals;
        } else {
            node.reported = node.reported.filter(|reported| !reported.is_old);
        }
        Some(())
    }

    fn report(&self, s: &mut State, n: u8) -> Option<()> {
        let Pending::Election { epoch, .. } = s.shard_config.pending else { return None };
        let node = s.node(n);
        let reported = ReportedPositions {
            epoch: node.log.epoch(),
            len: node.log.len(),
            disk: if self.is_off(Protection::SuccessorDurable) { node.log.len() } else { node.disk },
            trusted: node.trusted,
            synced: node.synced,
            whole: node.whole,
            is_old: false,
        };
        need(node.reported != Some(reported))?;
        node.reported = Some(reported);
        if !self.is_off(Protection::Fence) {
            (node.lead, node.fence) = (None, epoch);
            Self::disconnect(s, n);
        }
        Some(())
    }

    fn decide(&self, s: &mut State, flip: bool) -> Option<()> {
        let old_master = s.nodes[usize::from(s.shard_config.master)];
        let lease_expired =
            !old_master.lead.is_some_and(|lead| lead.has_lease) || self.is_off(Protection::Lease);
        match decide(s, self.members, lease_expired, self.allows_unclean, flip)? {
            Decision::Promote(winner) => {
                s.propose(Change::Promote { winner: winner.0[0], is_unclean: false })
            }
            Decision::PromoteUnclean(winner) => {
                s.propose(Change::Promote { winner: winner.0[0], is_unclean: true })
            }
            Decision::Reopen => {
                let epoch = self.new_epoch(s)?;
                s.nodes.iter_mut().for_each(|node| node.reported = None);
                self.change(s, |shard_config| shard_config.begin_election(epoch, None))
            }
            Decision::Wait => None,
        }
    }
}
