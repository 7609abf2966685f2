//! Answers requests that change the ACL users, and renews this node's users lease, which is its time-limited
//! permission to use its copy of the ACL users. The rules are in [`crate::machine::users_lease`].

use alloc::collections::BTreeSet;

use super::users_lease::UsersLease;
use super::{Cluster, detector};
use crate::gossip::failure_detector::Detector;
use crate::gossip::pings::ReportScope;
use crate::interface::Outputs;
use crate::interface::requests::AdminError;
use crate::registry::Registry;
use crate::registry::change::Outcome;

impl Cluster {
    /// Until when this node may treat its ACL users as current.
    pub fn users_known_until_ms(&self) -> u64 {
        self.users_lease.until_ms(&self.registry)
    }

    /// Updates the users lease after the registry has replaced `before`.
    pub(super) fn follow_users(&mut self, now_ms: u64, before: &Registry, out: &mut Outputs) {
        let registry = self.registry.clone();
        let now = detector(&registry, self, now_ms);
        if before.cluster == registry.cluster {
            let timeout_ms = before.durations.node_timeout_ms(self.settings.node_timeout_ms);
            self.users_lease.follow(&Detector { registry: before, timeout_ms, ..now }, &now);
        } else {
            self.users_lease = UsersLease::new(&now);
            self.fail_users_waits(out);
        }
    }

    /// Fails all waiting changes of the users, because this node is in another cluster now.
    pub(super) fn fail_users_waits(&mut self, out: &mut Outputs) {
        out.answers
            .extend(self.users_waits.drain(..).map(|wait| (wait.ticket, Err(AdminError::StartedAgain))));
    }

    /// Renews the users lease, and answers or advances the waiting changes. Runs at the end of each step.
    pub(super) fn step_users(&mut self, now_ms: u64, out: &mut Outputs) {
        let registry = self.registry.clone();
        let detector = detector(&registry, self, now_ms);
        if self.start_is_recorded() {
            self.users_lease.renew(&detector, &self.table);
        }
        let mut due: BTreeSet<_> =
            self.users_lease.due_renewals(&detector, &self.table).into_iter().collect();
        self.users_waits.retain_mut(|wait| {
            if wait.is_over(&self.users_lease, &detector, &self.table) {
                out.answers.push((wait.ticket, Ok(Outcome::Done)));
            } else if wait.has_timed_out(&detector) {
                out.answers.push((wait.ticket, Err(AdminError::UsersNotConfirmed)));
            } else {
                due.extend(wait.due_pings(now_ms, &self.table));
                out.wake_at_ms = out.wake_at_ms.min(wait.ask_at_ms);
                return true;
            }
            false
        });
        for node in due {
            self.send_ping_with(now_ms, node, ReportScope::SuspectsOnly, out);
        }
        out.users_known_until_ms = self.users_known_until_ms();
    }
}
