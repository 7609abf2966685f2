//! Requests of the server and of other nodes' moves of slots.

use holdfast_cluster::change::{Change, Outcome};
use holdfast_cluster::interface::{Failover, Input};
use holdfast_cluster::join::Target;
use holdfast_ids::{NodeId, SlotRange};
use tokio::sync::oneshot;

use super::{Driver, TaskResult};
use crate::bus::leave_requests::AfterLeaving;
use crate::platform;
use crate::requests::{Answer, FailoverMode, Request, RequestFailure};
use crate::status::moves::MoveName;
use crate::transfer;

impl Driver {
    /// Carries out a request, or begins to.
    pub(super) async fn on_request(&mut self, request: Request, answer: Answer) {
        let out = match request {
            // A replica that joins another shard takes a copy of the data away.
            Request::Propose(change @ Change::Replicate { node, master, .. })
                if node == self.me.identity().node && self.leads_another_shard(master) =>
            {
                return match self.must_ask_master_to_leave() {
                    true => self.leave_in_sync_set_first(AfterLeaving::Propose(change), answer),
                    false => self.leave_shard(change, answer),
                };
            }
            Request::Propose(change @ Change::ForgetNode { node, .. }) => {
                return self.forget(node, change, answer);
            }
            Request::Propose(change) => return self.propose_for_client(change, answer),
            Request::PassVoteOn => return self.pass_vote_on(answer).await,
            Request::Reset { hard } => return self.reset(hard, answer),
            Request::LeaveInSyncSet if self.must_ask_master_to_leave() => {
                return self.leave_in_sync_set_first(AfterLeaving::Nothing, answer);
            }
            Request::LeaveInSyncSet => match self.removal_from_in_sync_set() {
                Some(change) => return self.propose_for_client(change, answer),
                None => None,
            },
            Request::Meet { bus } => {
                let target = Target { ip: bus.ip().to_string(), bus_port: bus.port() };
                // Answered when the outcome of the meeting is known, which may be in this step.
                self.pending_meets.push((target.clone(), answer));
                if let Some(Err(refusal)) = self.step(Input::Meet(target.clone())).await {
                    self.answer_meet(&target, Err(RequestFailure::Refused(refusal.to_string())));
                }
                return;
            }
            Request::Failover(mode) => {
                let kind = match mode {
                    FailoverMode::Handover => Failover::Graceful,
                    FailoverMode::Force => Failover::Force,
                    FailoverMode::Takeover => Failover::Takeover,
                    FailoverMode::AcceptLoss { only_asks } => Failover::AcceptLoss { only_asks },
                    FailoverMode::MasterStops => Failover::MasterStops,
                };
                self.step(Input::Failover(kind)).await
            }
            Request::MoveSlots { name, slots, to, is_waited_for } => {
                return self.move_slots((name, slots, to), is_waited_for, answer);
            }
            Request::CancelMoves => {
                // In this order: a move that begins meanwhile is either refused, or notices the new number.
                self.move_context.status.moves.cancel_waiting_arrivals();
                self.move_context.cancellations.send_modify(|count| *count += 1);
                None
            }
            Request::Settings(settings) => {
                self.config.settings = settings;
                let out = self.step(Input::Settings(settings)).await;
                // After a change to `write-ack in-sync` nothing is acknowledged before the register says so.
                self.keep_in_sync_set();
                out
            }
            Request::Announce(announced) => {
                self.announce(announced).await;
                None
            }
            // PingDriver needs no more than an answer. `run` handles Stop.
            Request::PingDriver | Request::Stop => None,
        };
        let result = match out {
            Some(Err(refusal)) => Err(RequestFailure::Refused(refusal.to_string())),
            Some(Ok(())) | None => Ok(Outcome::Done),
        };
        answer.send(result).ok();
    }

    /// CLUSTER REPLICATE on a node that is not in sync with another master.
    fn leave_shard(&self, change: Change, answer: Answer) {
        let (group, result_sender) = (self.group.clone(), self.result_sender.clone());
        let copy = self.leaving_copy(self.me.identity().node);
        platform::spawn(async move {
            let result = match copy.check_master().await {
                Ok(()) => group.propose(change).await.map_err(RequestFailure::from),
                Err(failure) => Err(failure),
            };
            result_sender.send(TaskResult::Proposed(answer, result)).ok();
        });
    }

    /// Moves slots to another master. If this node is their master, it is the source; else their master is
    /// asked.
    pub(super) fn move_slots(
        &self,
        (name, slots, to): (MoveName, Vec<SlotRange>, NodeId),
        is_waited_for: bool,
        answer: Answer,
    ) {
        let registry = self.group_state.borrow().registry.clone();
        let me = self.me.identity().node;
        let owner = slots.first().and_then(|range| registry.slots.owner(range.first));
        let is_mine = registry
            .shard_of(me)
            .is_some_and(|(shard, register)| Some(shard) == owner && register.master == me);
        let (moved, has_moved) = oneshot::channel();
        if is_mine {
            let order = transfer::MoveOrder::new(&self.move_context, name, slots, to, Some(moved));
            // If the task that gives slots away has ended, this fails, and `has_moved` ends with an error.
            self.moves.send((order, *self.move_context.cancellations.borrow())).ok();
        } else {
            let owner_answer = transfer::ask_owner(self.move_context.clone(), name, slots, to);
            self.stream_thread.enter(|| platform::spawn(async move { moved.send(owner_answer.await).ok() }));
        }
        platform::spawn(async move {
            let stopping = || RequestFailure::OutcomeUnknown("ERR the node is stopping".into());
            let result = match is_waited_for {
                true => has_moved.await.unwrap_or_else(|_| Err(stopping())),
                false => Ok(()),
            };
            answer.send(result.map(|()| Outcome::Done)).ok();
        });
    }

    /// Answers every MEET that waits with this error.
    pub(super) fn answer_all_meets(&mut self, why: &str) {
        for (_, answer) in self.pending_meets.drain(..) {
            answer.send(Err(RequestFailure::Refused(why.to_owned()))).ok();
        }
    }

    /// Answers the MEETs with this node: their outcome is known.
    pub(super) fn answer_meet(&mut self, target: &Target, outcome: Result<Outcome, RequestFailure>) {
        for (_, answer) in self.pending_meets.extract_if(.., |(met, _)| met == target) {
            answer.send(outcome.clone()).ok();
        }
    }
}
