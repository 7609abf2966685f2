//! How the core processes admin requests: the work that it starts for them, and the answers.

use alloc::string::String;

use super::Cluster;
use super::under_way::Goal;
use super::users_lease::UsersWait;
use crate::interface::Outputs;
use crate::interface::actions::{Action, Done, Job, Work};
use crate::interface::events::Event;
use crate::interface::requests::{AdminError, AdminRequest, Answer, Ticket};
use crate::registry::change::{Change, Outcome, Refusal};

impl Cluster {
    pub(super) fn on_request(
        &mut self,
        now_ms: u64,
        ticket: Ticket,
        request: AdminRequest,
        out: &mut Outputs,
    ) {
        let goal = match request {
            AdminRequest::Change(Change::ForgetNode { node, by }) if by == self.me => Goal::Forget { node },
            AdminRequest::Change(Change::Replicate { node, master, node_is_empty }) if node == self.me => {
                Goal::Replicate { master, node_is_empty }
            }
            AdminRequest::Reset { hard } => Goal::Reset { hard },
            AdminRequest::LeaveInSyncSet => Goal::LeaveInSyncSet,
            AdminRequest::AnnounceStop => {
                self.has_announced_stop = true;
                return out.answer(Some(ticket), Ok(Outcome::Done));
            }
            AdminRequest::PassVoteOn => Goal::PassVoteOn,
            AdminRequest::AwaitUsers { version } => {
                return self.users_waits.push(UsersWait::new(ticket, version, now_ms));
            }
            AdminRequest::Change(change) => return self.propose_for(Some(ticket), change, out),
            AdminRequest::Meet(_) if self.joining.has_failed() => {
                return out.answer(Some(ticket), Err(Refusal::Joining.into()));
            }
            AdminRequest::Meet(target) => {
                self.meeting_for.push((target.clone(), ticket));
                self.joining.meet(target, self.rng.next_u64());
                return self.send_meets(now_ms, out);
            }
            AdminRequest::Failover(kind) => {
                let begun = self.on_failover(now_ms, kind, out);
                return out.answer(Some(ticket), begun.map(|()| Outcome::Done).map_err(AdminError::from));
            }
        };
        self.depart(now_ms, goal, Some(ticket), out);
        self.step_departures(now_ms, None, out);
    }

    /// Starts work whose result comes back as [`crate::Input::Done`].
    pub(super) fn start_work(&mut self, work: Work, out: &mut Outputs) -> Job {
        self.last_job = Job(self.last_job.0.wrapping_add(1));
        out.actions.push(Action::Do(self.last_job, work));
        self.last_job
    }

    /// Proposes a change, and answers `ticket` with its outcome.
    pub(super) fn propose_for(&mut self, ticket: Option<Ticket>, change: Change, out: &mut Outputs) {
        let job = self.start_work(Work::Propose(change), out);
        self.proposed_for.extend(ticket.map(|ticket| (job, ticket)));
    }

    /// Passes a job's result to the component that started the job. That component may no longer be waiting
    /// for the result.
    pub(super) fn on_done(&mut self, now_ms: u64, job: Job, done: Done, out: &mut Outputs) {
        let is_this = |waited: &mut Job| *waited == job;
        if let (Some(ticket), Done::Decided(decided)) = (self.proposed_for.remove(&job), &done) {
            out.answer(Some(ticket), decided.clone().map_err(AdminError::NotMade));
        } else if self.in_sync_set.proposal.take_if(is_this).is_some() {
            // The outcome needs no handling here, because the registry shows it.
        } else if self.diagnosis.echo_job.take_if(is_this).is_some() {
            self.on_echo_done(now_ms, &done);
            // A replica that is shutting down may be waiting to be dropped from the in-sync set, which
            // depends on the result of this echo (a test of the link).
            self.keep_in_sync_set(now_ms, out);
        } else if self.diagnosis.replica_echo_job.take_if(is_this).is_some() {
            self.on_replica_echo_done(now_ms, &done);
        } else if self.new_connections.job.take_if(is_this).is_some() {
            self.on_connection_test_done(now_ms, &done, out);
        } else if self.membership.question.take_if(is_this).is_some() {
            self.on_forgotten(done == Done::Forgotten(true), out);
        } else if self.closed_slots.is_closing_to_join(job) {
            self.on_closed_to_join(now_ms, &done, out);
        } else {
            self.step_departures(now_ms, Some((job, done)), out);
        }
    }

    /// Answers the MEETs whose outcome is among the events of this step.
    pub(super) fn answer_meets(&mut self, out: &mut Outputs) {
        for event in &out.events {
            let (target, answer): (_, Answer) = match event {
                Event::Met { target } => (target, Ok(Outcome::Done)),
                Event::MeetFailed { target, refusal } => {
                    let no_answer = || AdminError::NoAnswer(target.clone());
                    (target, Err(refusal.clone().map_or_else(no_answer, AdminError::Refused)))
                }
                _ => continue,
            };
            let asked = self.meeting_for.extract_if(.., |(met, _)| met == target);
            out.answers.extend(asked.map(|(_, ticket)| (ticket, answer.clone())));
        }
    }

    /// Answers all MEETs with this error.
    pub(super) fn fail_meets(&mut self, error: &AdminError, out: &mut Outputs) {
        out.answers.extend(self.meeting_for.drain(..).map(|(_, ticket)| (ticket, Err(error.clone()))));
    }

    pub(super) fn on_join_failed(&mut self, now_ms: u64, why: &str, out: &mut Outputs) {
        self.joining.on_join_failed(now_ms);
        self.fail_meets(
            &AdminError::Failed(String::from("This node cannot leave its own cluster: ") + why),
            out,
        );
    }
}
