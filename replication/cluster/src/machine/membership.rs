//! A node that is in no cluster founds a cluster of its own. This happens after CLUSTER RESET, and after its
//! cluster has forgotten the node, even if the node was offline at the time.

use alloc::string::String;
use alloc::sync::Arc;

use holdfast_ids::NodeId;

use super::Cluster;
use super::under_way::{ClosedSlots, Membership};
use crate::interface::actions::{Action, Work};
use crate::interface::events::Event;
use crate::interface::requests::{AdminError, ProposalError};
use crate::interface::{GroupPart, Outputs};
use crate::registry::Registry;
use crate::registry::change::Outcome;

/// Whether `is_so` has been true for longer than `ms`. `since_ms` stores the time at which `is_so` became
/// true, and is cleared when this function returns `true`.
fn lasts(is_so: bool, since_ms: &mut Option<u64>, now_ms: u64, ms: u64) -> bool {
    *since_ms = since_ms.or(Some(now_ms)).filter(|_| is_so);
    since_ms.take_if(|since_ms| now_ms - *since_ms > ms).is_some()
}

impl Cluster {
    /// Whether this node is in no metadata group, because its attempt to found one has failed.
    pub(super) fn has_no_group(&self) -> bool {
        self.membership.group == GroupPart::None && !self.joining.is_joining()
    }

    /// Detects that this node is in no cluster. The check waits for the node timeout first, because a node
    /// that is joining briefly sees a registry that does not list it.
    pub(super) fn watch_membership(&mut self, now_ms: u64, out: &mut Outputs) {
        let is_free = !self.is_copy && !self.is_resetting();
        let timeout_ms = self.settings.node_timeout_ms;
        let has_no_group = self.has_no_group();
        // The cluster has forgotten this node, but the node was killed or its CLUSTER RESET failed before it
        // could found a cluster of its own.
        let is_forgotten = self.registry.is_founded() && !self.registry.nodes.contains_key(&self.me);
        let is_outside = is_free && (is_forgotten || has_no_group);
        if lasts(is_outside, &mut self.membership.outside_since_ms, now_ms, timeout_ms) {
            if !has_no_group {
                self.on_forgotten(true, out);
            } else if !core::mem::replace(&mut self.membership.is_founding, true) {
                out.actions.push(Action::Found);
            }
        }
        // If the cluster has forgotten this node during a long absence, no leader sends it the registry any
        // more. The only symptom is that the node hears no leader.
        let is_leaderless = is_free && self.membership.group == GroupPart::Leaderless;
        if lasts(is_leaderless, &mut self.membership.leaderless_since_ms, now_ms, timeout_ms)
            && self.membership.question.is_none()
        {
            self.membership.question = Some(self.start_work(Work::AskWhetherForgotten, out));
        }
    }

    pub(super) fn on_forgotten(&mut self, is_so: bool, out: &mut Outputs) {
        if is_so {
            out.events.push(Event::ForgottenWhileAway);
            self.start_again(out);
        }
    }

    /// Handles that this node has left its cluster: the node quarantines its data and founds a new cluster.
    pub(super) fn start_again(&mut self, out: &mut Outputs) {
        // A node that joins automatically (`cluster-auto-join`) does so as a new member, with a new id.
        let hard = self.note_reset_has_left() || self.settings.auto_join && !self.is_resetting();
        if !core::mem::replace(&mut self.membership.is_founding, true) {
            out.actions.push(Action::StartAgain { hard });
        }
    }

    pub(super) fn on_founded(
        &mut self,
        now_ms: u64,
        node: NodeId,
        registry: Arc<Registry>,
        out: &mut Outputs,
    ) {
        self.membership = Membership::default();
        self.closed_slots = ClosedSlots::default();
        // The keys were quarantined, and a MEET may arrive before the next `Input::HoldsKeys`. Clearing the
        // flag is safe, because a join checks the slots again.
        self.holds_keys = false;
        self.end_departures(&Ok(Outcome::Done), out);
        self.fail_meets(&AdminError::StartedAgain, out);
        if node == self.me {
            return self.on_registry(now_ms, registry, out);
        }
        let unknown = AdminError::NotMade(ProposalError::OutcomeUnknown(
            "this node was reset while the request was in progress".into(),
        ));
        out.answers.extend(self.proposed_for.values().map(|ticket| (*ticket, Err(unknown.clone()))));
        self.fail_users_waits(out);
        let stopped_by = self.auto_join.stopped_by;
        *self = Self::new(node, self.myself.clone(), self.settings, registry, self.rng.next_u64());
        self.auto_join.stopped_by = stopped_by;
        self.started_ms = Some(now_ms);
        self.starting_since_ms = Some(now_ms);
        self.report_role(now_ms, out);
        self.refresh_view(now_ms, out);
    }

    /// Handles a failure to found a cluster. [`Cluster::watch_membership`] tries again.
    pub(super) fn on_not_founded(&mut self, why: String, out: &mut Outputs) {
        // The slots stay closed: the cluster may have removed this node.
        self.membership.is_founding = false;
        self.closed_slots = ClosedSlots::default();
        self.end_departures(&Err(AdminError::Failed(why)), out);
    }
}
