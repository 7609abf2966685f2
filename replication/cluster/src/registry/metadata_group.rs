//! Registry changes that concern the metadata group: its voters and learners, and the durations that leases
//! depend on.

use alloc::collections::BTreeSet;

use holdfast_ids::NodeId;

use super::Registry;
use super::change::{Outcome, Refusal};
use super::durations::Durations;

impl Registry {
    pub(super) fn set_voters(
        &mut self,
        from: &BTreeSet<NodeId>,
        to: &BTreeSet<NodeId>,
    ) -> Result<Outcome, Refusal> {
        if self.voters != *from || !self.former_voters.is_empty() {
            return Err(Refusal::VotersChanged);
        }
        if to.len().is_multiple_of(2) || to.iter().any(|id| !self.nodes.contains_key(id)) {
            return Err(Refusal::BadVoters);
        }
        if from == to {
            return Ok(Outcome::Unchanged);
        }
        self.replace_voters(to.clone());
        Ok(Outcome::Done)
    }

    pub(super) fn set_learners(
        &mut self,
        from: &Option<BTreeSet<NodeId>>,
        to: &Option<BTreeSet<NodeId>>,
    ) -> Result<Outcome, Refusal> {
        let are_members = to.iter().flatten().all(|id| self.nodes.contains_key(id));
        if self.learners != *from || !are_members {
            return Err(Refusal::LearnersChanged);
        }
        if from == to {
            return Ok(Outcome::Unchanged);
        }
        self.learners = to.clone();
        Ok(Outcome::Done)
    }

    pub(super) fn replace_voters(&mut self, voters: BTreeSet<NodeId>) {
        let former = core::mem::replace(&mut self.voters, voters);
        if self.former_voters.is_empty() {
            self.former_voters = former;
        }
        // The version that the registry gets when this change has been applied.
        self.voters_version = self.version + 1;
        self.voters_confirmed = false;
    }

    pub(super) fn confirm_voters(&mut self, voters_version: u64) -> Result<Outcome, Refusal> {
        if self.voters_version != voters_version {
            return Err(Refusal::VotersChanged);
        }
        if self.group_may_follow() {
            return Ok(Outcome::Unchanged);
        }
        self.voters_confirmed = true;
        Ok(Outcome::Done)
    }

    pub(super) fn retire_former_voters(&mut self, voters_version: u64) -> Result<Outcome, Refusal> {
        if self.voters_version != voters_version {
            return Err(Refusal::VotersChanged);
        }
        if self.former_voters.is_empty() {
            return Ok(Outcome::Unchanged);
        }
        self.former_voters.clear();
        self.durations.former_lease_ms = None;
        self.update_durations();
        Ok(Outcome::Done)
    }

    pub(super) fn report_durations(
        &mut self,
        node: NodeId,
        durations: Durations,
    ) -> Result<Outcome, Refusal> {
        self.record(node)?;
        if self.durations.reported.insert(node, durations) == Some(durations) {
            return Ok(Outcome::Unchanged);
        }
        self.update_durations();
        Ok(Outcome::Done)
    }

    /// Puts the reported node timeout and lease time in force. A new lease length is treated as a change of
    /// voters: the current voters are kept in `former_voters` until all leases of the old length have run
    /// out.
    pub(super) fn update_durations(&mut self) {
        if self.durations.update_in_force(&self.nodes, self.former_voters.is_empty()) {
            self.replace_voters(self.voters.clone());
        }
    }
}
