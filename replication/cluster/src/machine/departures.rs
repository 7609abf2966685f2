//! Removes a node from its cluster, its shard, the in-sync set or the voters. This covers CLUSTER RESET,
//! FORGET and REPLICATE, and an orderly stop. All of them use the same stages, and skip those that they do
//! not need:
//!
//! 1. RESET closes the slots, and checks what they contain.
//! 2. Another member must hold the node's data, and must be responding now.
//! 3. If the metadata group needs the node's vote, now or after the loss of one machine or zone, the vote
//!    moves to another node, and the departure restarts at stage 1.
//! 4. The change is proposed.
//!
//! A node that is being reset releases its lease, because its successor does not wait for the lease to
//! expire. If the reset fails, the slots reopen, but only once no proposal can remove the node any more. This
//! is because the metadata leader may have died before it answered, and the next leader may still commit the
//! change.

use alloc::vec::Vec;
use core::ops::ControlFlow::{self, Break, Continue};

use holdfast_ids::{Incarnation, NodeId};

use super::Cluster;
use super::under_way::{Departure, Goal, Stage};
use crate::gossip::view::Health;
use crate::interface::Outputs;
use crate::interface::actions::{Action, Done, Job, SlotContents, Work};
use crate::interface::requests::{AdminError, Answer, ProposalError, Ticket};
use crate::membership::departure::{
    can_be_made, has_everything, is_replica_in_sync, removal, shard_config_of_copy,
};
use crate::registry::Registry;
use crate::registry::change::{Change, Outcome};
use crate::registry::voters::{is_vote_needed, is_vote_needed_for_spread, voters_without};

/// Pause between two attempts.
const PAUSE_MS: u64 = 50;
/// How long a departure waits for another member of the shard to drop this replica from the in-sync set, or
/// to report that it has the data.
const MEMBER_TIMEOUT_MS: u64 = 1000;

/// How a departure ends.
enum End {
    Answer(Answer),
    /// The requester gets the outcome of this change.
    Propose(Change),
}

type Progress = ControlFlow<End>;

fn done() -> Progress {
    Break(End::Answer(Ok(Outcome::Done)))
}

fn failed(error: AdminError) -> Progress {
    Break(End::Answer(Err(error)))
}

impl Cluster {
    /// Begins to remove a node from its cluster, its shard, the in-sync set or the voters, as `goal`
    /// specifies.
    pub(super) fn depart(&mut self, now_ms: u64, goal: Goal, ticket: Option<Ticket>, out: &mut Outputs) {
        if matches!(goal, Goal::Reset { .. }) && self.is_resetting() {
            return out.answer(ticket, Err(AdminError::ResetUnderWay));
        }
        let stage = Stage::Pause { until_ms: now_ms };
        let job = None;
        let removal = None;
        let is_undecided = false;
        self.departures.push(Departure { goal, ticket, since_ms: now_ms, stage, job, removal, is_undecided });
    }

    /// Whether CLUSTER RESET is under way.
    pub(super) fn is_resetting(&self) -> bool {
        self.departures.iter().any(|departure| matches!(departure.goal, Goal::Reset { .. }))
    }

    /// Notes that this node has left its cluster, and moves a pending reset to `Stage::StartingAgain`.
    /// Returns whether it is a hard reset, which takes a new node id.
    pub(super) fn note_reset_has_left(&mut self) -> bool {
        for departure in &mut self.departures {
            if let Goal::Reset { hard } = departure.goal {
                departure.stage = Stage::StartingAgain;
                departure.job = None;
                return hard;
            }
        }
        false
    }

    /// Ends all departures after an attempt to found a new cluster. A CLUSTER RESET is answered with
    /// `of_reset`, and all other departures fail.
    pub(super) fn end_departures(&mut self, of_reset: &Answer, out: &mut Outputs) {
        for Departure { stage, ticket, .. } in self.departures.drain(..) {
            match stage {
                Stage::StartingAgain => out.answer(ticket, of_reset.clone()),
                _ => out.answer(ticket, Err(AdminError::StartedAgain)),
            }
        }
    }

    /// Advances each departure (a node leaving its cluster, shard, in-sync set or the voters) as far as
    /// possible. `finished` is work that the driver has completed.
    pub(super) fn step_departures(
        &mut self,
        now_ms: u64,
        mut finished: Option<(Job, Done)>,
        out: &mut Outputs,
    ) {
        for mut departure in core::mem::take(&mut self.departures) {
            let progress = match finished.take_if(|(job, _)| departure.job == Some(*job)) {
                Some((_, done)) => {
                    departure.job = None;
                    self.on_work_done(now_ms, &mut departure, done, out)
                }
                None if departure.job.is_some() => Continue(()),
                None => self.look_again(now_ms, &mut departure, out),
            };
            match progress {
                Break(End::Answer(answer)) => out.answer(departure.ticket, answer),
                Break(End::Propose(change)) => self.propose_for(departure.ticket, change, out),
                Continue(()) => {
                    if let Stage::Pause { until_ms } = departure.stage {
                        out.wake_at_ms = out.wake_at_ms.min(until_ms);
                    }
                    self.departures.push(departure);
                }
            }
        }
        if self.departures.iter().any(|departure| matches!(departure.stage, Stage::StartingAgain)) {
            self.start_again(out);
        }
    }

    /// Advances a departure whose stage waits for a timer or for the registry.
    fn look_again(&mut self, now_ms: u64, departure: &mut Departure, out: &mut Outputs) -> Progress {
        match departure.stage {
            Stage::Pause { until_ms } if now_ms >= until_ms => self.attempt(now_ms, departure, out),
            Stage::MovingVote => self.move_vote(now_ms, departure, out),
            Stage::LeavingInSyncSet => self.leave_in_sync_set(now_ms, departure, out),
            Stage::PassingVote => {
                let votes = self.registry.voters.contains(&self.me) || self.voting.contains(&self.me);
                let is_late = now_ms >= departure.since_ms + self.settings.node_timeout_ms;
                if votes && !is_late { Continue(()) } else { done() }
            }
            _ => Continue(()),
        }
    }

    /// Advances a departure whose stage waited for a job of the driver.
    fn on_work_done(
        &mut self,
        now_ms: u64,
        departure: &mut Departure,
        done: Done,
        out: &mut Outputs,
    ) -> Progress {
        match (departure.stage.clone(), done) {
            (Stage::ClosingSlots { is_master }, Done::SlotsClosed(contents)) => {
                self.check_contents(is_master, contents).map_or_else(failed, Continue)?;
                if self.registry.nodes.keys().all(|node| *node == self.me) {
                    departure.stage = Stage::StartingAgain;
                    return Continue(());
                }
                self.check_copy(now_ms, departure, out)
            }
            (Stage::Probing { asked, others }, Done::Probed(start)) => self.on_probed(
                now_ms,
                departure,
                self.is_recorded(asked, start).then_some(asked),
                others,
                out,
            ),
            // A refusal means that the voters have changed meanwhile.
            (Stage::MovingVote, Done::Decided(Ok(_) | Err(ProposalError::Refused(_)))) => {
                departure.pause(now_ms)
            }
            (Stage::MovingVote | Stage::Removing, Done::Decided(Err(error))) => {
                departure.is_undecided |=
                    matches!((&departure.stage, &error), (Stage::Removing, ProposalError::OutcomeUnknown(_)));
                self.abandon(departure, AdminError::NotMade(error), out)
            }
            (Stage::Removing, Done::Decided(Ok(_)))
            | (Stage::AskingWhetherForgotten(_), Done::Forgotten(true)) => {
                departure.stage = Stage::StartingAgain;
                Continue(())
            }
            (Stage::AskingWhetherForgotten(error), Done::Forgotten(false)) => {
                // A refusal means that the shard config has changed. This node will see the new one soon.
                let is_outdated = matches!(error, AdminError::NotMade(ProposalError::Refused(_)))
                    && !self.has_timed_out(now_ms, departure);
                if departure.is_undecided || is_outdated { departure.pause(now_ms) } else { failed(error) }
            }
            (_, Done::Failed(why)) => failed(AdminError::Failed(why)),
            (stage, done) => unreachable!("{done:?} does not answer the work of {stage:?}"),
        }
    }

    /// Starts or restarts the departure at its first stage.
    fn attempt(&mut self, now_ms: u64, departure: &mut Departure, out: &mut Outputs) -> Progress {
        let registry = self.registry.clone();
        match departure.goal {
            Goal::Reset { .. } if self.has_no_group() => {
                departure.stage = Stage::StartingAgain;
                Continue(())
            }
            Goal::Reset { .. } => {
                departure.is_undecided &=
                    departure.removal.as_ref().is_some_and(|change| can_be_made(change, &registry));
                if departure.is_undecided {
                    return self.propose_departure(departure, out);
                }
                // The removal is valid only for the current shard config. So after any change of the shard,
                // all checks are repeated: a restarted member may have lost the end of its log, or this node
                // may have become master.
                departure.removal = Some(removal(&registry, self.me));
                departure.stage = Stage::ClosingSlots { is_master: registry.is_master(self.me) };
                departure.job = Some(self.close_slots(out));
                Continue(())
            }
            Goal::Forget { node } => {
                let change = Change::ForgetNode { node, by: self.me };
                match Registry::clone(&registry).apply(&change) {
                    // A node that stays a member keeps its vote.
                    Outcome::Refused(_) => Break(End::Propose(change)),
                    _ => self.check_copy(now_ms, departure, out),
                }
            }
            Goal::Replicate { master, .. } => {
                let own = registry.shard_of(self.me);
                let other = registry.shard_of(master).filter(|_| registry.is_master(master));
                match own.filter(|(own, _)| other.is_some_and(|(other, _)| other != *own)) {
                    Some(_) if is_replica_in_sync(&registry, self.me) => {
                        self.leave_in_sync_set(now_ms, departure, out)
                    }
                    // Even a replica that is out of sync may hold the last remaining copy of its shard's
                    // data.
                    Some((shard, shard_config)) if registry.slots.owns_any(shard) => {
                        self.probe(now_ms, departure, [shard_config.master].into(), out)
                    }
                    _ => self.propose_departure(departure, out),
                }
            }
            Goal::LeaveInSyncSet => self.leave_in_sync_set(now_ms, departure, out),
            Goal::PassVoteOn => {
                self.is_stopping = true;
                self.on_can_vote(now_ms, false, out);
                departure.stage = Stage::PassingVote;
                let is_kept = self.desired_voters(now_ms).contains(&self.me);
                if is_kept { done() } else { self.look_again(now_ms, departure, out) }
            }
        }
    }

    /// Checks that a reset throws away nothing that only this node has. A replica's keys are also on its
    /// master.
    fn check_contents(&self, is_master: bool, contents: SlotContents) -> Result<(), AdminError> {
        // If the slot snapshots are damaged, their keys are not in memory but still exist on disk, so the
        // node does not count as empty.
        let is_damaged = self.positions.is_some_and(|log| log.damaged);
        if contents.are_moving {
            Err(AdminError::ResetWhileSlotsMove)
        } else if is_master && (contents.hold_keys || is_damaged) {
            Err(AdminError::ResetWithKeys)
        } else {
            Ok(())
        }
    }

    /// Continues the departure if another living member has the data of the leaving node, or if the data is
    /// not needed.
    fn check_copy(&mut self, now_ms: u64, departure: &mut Departure, out: &mut Outputs) -> Progress {
        let registry = self.registry.clone();
        let leaving = departure.leaving(self.me);
        let shard_config = shard_config_of_copy(&registry, leaving).filter(|_| self.settings.keeps_last_copy);
        let Some(shard_config) = shard_config else { return self.move_vote(now_ms, departure, out) };
        let others = shard_config.in_sync.iter().copied().filter(|other| *other != leaving);
        let complete: Vec<NodeId> =
            others.clone().filter(|other| self.has_copy_of(now_ms, leaving, *other)).collect();
        if complete.is_empty() && now_ms < departure.since_ms + MEMBER_TIMEOUT_MS {
            // Ping the other members, because their last reports may be from before a handover.
            for other in others {
                if other != self.me {
                    self.send_ping(now_ms, other, out);
                }
            }
            return departure.pause(now_ms);
        }
        self.probe(now_ms, departure, complete, out)
    }

    /// Whether `other` is in sync with `leaving` and has reported that it has all data.
    fn has_copy_of(&self, now_ms: u64, leaving: NodeId, other: NodeId) -> bool {
        self.registry.shard_of(leaving).is_some_and(|(_, shard_config)| {
            shard_config.in_sync.contains(&other)
                && has_everything(self.positions_of(now_ms, other), shard_config)
        })
    }

    /// Continues when one of these nodes answers on a new connection. Recent gossip does not prove that a
    /// node runs now.
    fn probe(
        &mut self,
        now_ms: u64,
        departure: &mut Departure,
        mut nodes: Vec<NodeId>,
        out: &mut Outputs,
    ) -> Progress {
        if nodes.contains(&self.me) {
            return self.on_probed(now_ms, departure, Some(self.me), Vec::new(), out);
        }
        let Some(asked) = nodes.pop() else {
            let error = match departure.goal {
                Goal::Replicate { .. } => AdminError::MasterDoesNotAnswer,
                _ => AdminError::LastCopy(departure.leaving(self.me)),
            };
            return self.abandon(departure, error, out);
        };
        departure.stage = Stage::Probing { asked, others: nodes };
        departure.job = Some(self.start_work(Work::Probe(asked), out));
        Continue(())
    }

    /// Whether `start` is the process start (incarnation) that the registry has recorded for `node`.
    fn is_recorded(&self, node: NodeId, start: Option<Incarnation>) -> bool {
        self.registry.nodes.get(&node).is_some_and(|record| Some(record.incarnation) == start)
    }

    fn on_probed(
        &mut self,
        now_ms: u64,
        departure: &mut Departure,
        answered: Option<NodeId>,
        others: Vec<NodeId>,
        out: &mut Outputs,
    ) -> Progress {
        match (answered, departure.goal) {
            (None, _) => self.probe(now_ms, departure, others, out),
            (Some(_), Goal::Replicate { .. }) => self.propose_departure(departure, out),
            (Some(other), _) if self.has_copy_of(now_ms, departure.leaving(self.me), other) => {
                self.move_vote(now_ms, departure, out)
            }
            // The shard has changed meanwhile.
            (Some(_), _) => departure.pause(now_ms),
        }
    }

    /// Continues the departure if the metadata group does not need the leaving node's vote, or if no other
    /// node is alive. Otherwise this function first moves the vote to another node, because the remaining
    /// nodes could never elect a leader again. For example, a cluster of two nodes has only one voter.
    fn move_vote(&mut self, now_ms: u64, departure: &mut Departure, out: &mut Outputs) -> Progress {
        let registry = self.registry.clone();
        let leaving = departure.leaving(self.me);
        let lives = |node: NodeId| node != leaving && self.table.health(node) == Health::Fine;
        let answers = |node: NodeId| {
            lives(node) && (node == self.me || self.table.get(node).is_some_and(|peer| peer.connected))
        };
        // Raft's own set of voters is updated a moment after the registry, so check both.
        let is_needed = [&registry.voters, &*self.voting]
            .into_iter()
            .any(|voters| is_vote_needed(&registry, voters, leaving, answers));
        // If a voter left during a change of voters, that change might never end.
        let is_changing = registry.voters.contains(&leaving) && !registry.former_voters.is_empty();
        // A better spread is worth waiting for, but it is no reason to refuse the departure.
        let weakens_spread = !self.has_timed_out(now_ms, departure)
            && [&registry.voters, &registry.former_voters, &*self.voting]
                .into_iter()
                .any(|voters| is_vote_needed_for_spread(&registry, voters, leaving, answers));
        if !(is_needed || is_changing || weakens_spread) || !registry.nodes.keys().copied().any(lives) {
            return match departure.stage {
                // Moving the vote took a while, so repeat the earlier checks.
                Stage::MovingVote => departure.pause(now_ms),
                _ => self.propose_departure(departure, out),
            };
        }
        if self.has_timed_out(now_ms, departure) {
            let silent = registry.other_voters(leaving).filter(|voter| !answers(*voter)).collect();
            return self.abandon(departure, AdminError::VoteNeeded { of: leaving, silent }, out);
        }
        departure.stage = Stage::MovingVote;
        if let Some(to) = voters_without(&registry, leaving, answers) {
            let change = Change::SetVoters { from: registry.voters.clone(), to };
            departure.job = Some(self.start_work(Work::Propose(change), out));
        }
        Continue(())
    }

    /// Allows two node timeouts, so that a node that fails meanwhile is noticed and no longer waited for.
    fn has_timed_out(&self, now_ms: u64, departure: &Departure) -> bool {
        now_ms >= departure.since_ms + 2 * self.settings.node_timeout_ms
    }

    /// Continues the departure when this replica has left the in-sync set. While the master does not answer,
    /// the replica must not join another shard. The master may come back without the records that it had not
    /// synced, and then needs the replica's copy of them.
    fn leave_in_sync_set(&mut self, now_ms: u64, departure: &mut Departure, out: &mut Outputs) -> Progress {
        if !is_replica_in_sync(&self.registry, self.me) {
            return self.propose_departure(departure, out);
        }
        if now_ms >= departure.since_ms + MEMBER_TIMEOUT_MS {
            return failed(AdminError::StillInSync);
        }
        departure.stage = Stage::LeavingInSyncSet;
        // The request is repeated, because the log stream may be down for a moment.
        out.actions.push(Action::AskToLeaveInSyncSet);
        Continue(())
    }

    /// The last stage of a departure: proposes the change that removes the node from its cluster or its
    /// shard. The other goals need no such change, so they are complete at this point.
    fn propose_departure(&mut self, departure: &mut Departure, out: &mut Outputs) -> Progress {
        let change = match (departure.goal, &departure.removal) {
            (Goal::Reset { .. }, Some(removal)) => {
                departure.stage = Stage::Removing;
                departure.job = Some(self.start_work(Work::Propose(removal.clone()), out));
                return Continue(());
            }
            (Goal::Forget { node }, _) => Change::ForgetNode { node, by: self.me },
            (Goal::Replicate { master, node_is_empty }, _) => {
                Change::Replicate { node: self.me, master, node_is_empty }
            }
            (Goal::Reset { .. } | Goal::LeaveInSyncSet | Goal::PassVoteOn, _) => return done(),
        };
        Break(End::Propose(change))
    }

    /// Ends the departure with `error`. A reset first asks other members whether the cluster has already
    /// forgotten this node, which would explain the error.
    fn abandon(&mut self, departure: &mut Departure, error: AdminError, out: &mut Outputs) -> Progress {
        let Goal::Reset { .. } = departure.goal else { return failed(error) };
        departure.stage = Stage::AskingWhetherForgotten(error);
        departure.job = Some(self.start_work(Work::AskWhetherForgotten, out));
        Continue(())
    }
}

impl Departure {
    /// The node that leaves.
    fn leaving(&self, me: NodeId) -> NodeId {
        if let Goal::Forget { node } = self.goal { node } else { me }
    }

    fn pause(&mut self, now_ms: u64) -> Progress {
        self.stage = Stage::Pause { until_ms: now_ms + PAUSE_MS };
        Continue(())
    }
}
