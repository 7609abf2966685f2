//! Step 2 of a request: checks, under the locks, that nothing has changed since the request was admitted.

use holdfast_storage::slots::LockedSlots;
use holdfast_storage::types::cold;

use super::cold_reads::check_values_in_memory;
use super::run::Run;
use crate::client::session::Session;
use crate::node::Node;
use crate::node::turns::TurnState;
use crate::platform::sabotage::{self, Switch};
use crate::request::needs::{Needs, Reads};
use crate::request::outcome::Stop;
use crate::request::routed::KnownRoutes;

impl Run<'_> {
    /// Checks that no administrator has intervened, that the slots are still this node's, that the node's
    /// role is settled, and that the request need not wait for the disk.
    ///
    /// # Errors
    /// A [`Stop`] that makes the request start over.
    #[inline(always)]
    pub(super) fn validate(
        &self,
        data: &LockedSlots<'_>,
        turn_state: &TurnState,
        routes: &mut Option<KnownRoutes>,
    ) -> Result<(), Stop> {
        if turn_state.is_outdated() {
            return Err(Stop::Wait(Box::pin(std::future::ready(()))));
        }
        self.request.needs.routed.check_unmoved(routes)?;
        check_role(self.node, self.session, data, self.request.needs)?;
        if cold::store().is_on() {
            check_values_in_memory(self.node, self.session, self.request, data)?;
        }
        Ok(())
    }
}

/// Makes the request wait while this node changes its role. Until the change is complete, a new master does
/// not even serve reads, because it may lack the end of the log, and the missing records have no LSN on this
/// node that a reply could wait for. In a sharded cluster a replica serves only reads of clients that sent
/// READONLY; any other client was routed here while this node was still the master. On `service-port` a
/// replica serves nothing.
#[inline]
fn check_role(node: &Node, session: &Session, data: &LockedSlots<'_>, needs: Needs) -> Result<(), Stop> {
    if data.may_change() {
        return Ok(());
    }
    let is_served = match needs.reads {
        _ if session.info.via_service_port && !sabotage::is_on(Switch::ServiceReadsOnReplica) => false,
        Reads::OnlyWatches | Reads::Nothing => true,
        Reads::Shard | Reads::AnySlot => node.is_replica(),
        Reads::Keys => node.is_replica() && (session.readonly || node.replicas_answer(session)),
    };
    // If the node is open to commands, only a moving slot can be the reason to wait.
    let ignores_migrations =
        sabotage::is_on(Switch::ReadsDuringHandOver) && node.store.slots().are_open_to_commands();
    let waits = needs.writes || node.cluster.is_some() && !is_served && !ignores_migrations;
    if waits { Err(Stop::TryAgain) } else { Ok(()) }
}
