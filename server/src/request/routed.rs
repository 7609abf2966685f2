//! The slots of a request's keys, and whether this node may serve them.

use std::sync::Arc;

use arc_swap::{ArcSwap, Cache};
use holdfast_cluster::gossip::view::Routes;
use holdfast_ids::{DatabaseId, SlotId};
use holdfast_protocol::command_table::errors::{CommandError, CommandResult};
use holdfast_protocol::command_table::{CommandId, Flag};
use holdfast_storage::log::KEY_BYTES_MAX;

use super::outcome::Stop;
use crate::admin::cluster::scan::FIRST_CURSOR;
use crate::call::Call;
use crate::client::session::Session;
use crate::cluster::route::{self, OnOwnPort, Request};
use crate::node::Node;
use crate::platform::sabotage::{self, Switch};
use crate::scripting;

/// The cluster's routes as a request sees them. The routes are loaded when the request's checks begin, and
/// again while its slots are locked ([`Routed::check_unmoved`]). Loading them once per turn would not be
/// enough, because the checks also read the node's current role and moving slots. With stale routes, a client
/// could be sent back to the master that has just sent it here, or get READONLY instead of MOVED.
pub(super) struct KnownRoutes {
    newest: Cache<Arc<ArcSwap<Routes>>, Arc<Routes>>,
    known: Arc<Routes>,
}

impl KnownRoutes {
    pub fn new(mut newest: Cache<Arc<ArcSwap<Routes>>, Arc<Routes>>) -> Self {
        let known = newest.load().clone();
        Self { newest, known }
    }

    /// The routes that were loaded last.
    pub fn known(&self) -> &Routes {
        &self.known
    }

    /// Loads the newest routes.
    pub fn refresh(&mut self) -> &Arc<Routes> {
        let newest = self.newest.load();
        if !Arc::ptr_eq(newest, &self.known) {
            self.known = newest.clone();
        }
        &self.known
    }
}

/// Finds the command's slots, in ascending order and without duplicates, and checks whether this node may
/// serve them.
#[inline(always)]
pub(super) fn check_route(
    node: &Node,
    session: &Session,
    call: &Call<'_>,
    ids: &mut Vec<SlotId>,
    routes: Option<&KnownRoutes>,
) -> Result<Routed, Stop> {
    let spec = call.spec;
    ids.clear();
    let mut longest_key = 0;
    let mut add = |key: &[u8]| {
        longest_key = longest_key.max(key.len());
        ids.push(SlotId::from_key(key));
    };
    match call.args {
        [_, key, ..] if spec.has(Flag::OneKey) => add(key),
        _ => call.keys().for_each(add),
    }
    if longest_key > KEY_BYTES_MAX && spec.has(Flag::Write) {
        return Err(CommandError::too_long("a key", KEY_BYTES_MAX).into());
    }
    if ids.len() > 1 {
        ids.sort_unstable();
        ids.dedup();
    }
    let Some(routes) = routes else { return without_route(node, ids) };
    if ids.is_empty() {
        // On `service-port` even a command without keys must run on the master.
        let is_routed = session.info.via_service_port;
        return Ok(if is_routed { Routed(Arc::as_ptr(&routes.known)) } else { Routed::ANYWHERE });
    }
    // Another node may ask for several parts of a partitioned sorted set at once. All other requests have one
    // slot.
    if ids.len() > 1 && node.is_sharded() && session.database() != DatabaseId::PARTS {
        return Err(CommandError::CrossSlot.into());
    }
    let routes = &routes.known;
    for &slot in &*ids {
        if !routes.serves(slot) {
            if spec.name == "sunsubscribe" {
                // A subscription stays on this node when the channel's slot moves, so it can only be ended on
                // this node.
                ids.clear();
                return Ok(Routed::ANYWHERE);
            }
            if node.replicas_answer(session) {
                return match route::on_own_port(routes) {
                    _ if session.info.via_service_port && !sabotage::is_on(Switch::ServiceReadsOnReplica) => {
                        Err(Stop::TryAgain)
                    }
                    OnOwnPort::AsReplica => without_route(node, ids),
                    OnOwnPort::Waits => Err(Stop::TryAgain),
                    OnOwnPort::Refuses(why) => Err(CommandError::Text(why.into()).into()),
                };
            }
            if call.id == CommandId::Clusterscan && call.args[1] == FIRST_CURSOR.as_bytes() {
                ids.clear();
                return Ok(Routed::ANYWHERE);
            }
            let mut request = Request::new(spec, session.readonly);
            // A script without flags is not known to write. On a replica, the script's first write is
            // rejected.
            request.readonly_command &= !scripting::says_that_it_writes(node, call);
            match route::may_serve(routes, slot, request, &node.config.snapshot()) {
                Err(CommandError::RunAgain(_)) => return Err(Stop::TryAgain),
                checked => checked?,
            }
        }
    }
    if session.readonly && !node.store.is_complete() && node.is_replica() {
        // This replica is still copying the slots from its master.
        return Err(CommandError::Loading.into());
    }
    Ok(Routed(Arc::as_ptr(routes)))
}

/// The check for a node that serves any slot: fails only on a replica that is still copying its data.
#[inline]
fn without_route(node: &Node, ids: &[SlotId]) -> Result<Routed, Stop> {
    let is_copied = !ids.is_empty() && !node.store.is_complete() && node.is_replica();
    if is_copied { Err(CommandError::Loading.into()) } else { Ok(Routed::ANYWHERE) }
}

/// The routes that were current when a request was admitted.
#[must_use = "the slot may move before it is locked: ask `check_unmoved` then"]
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Routed(*const Routes);

impl Routed {
    /// The value for a request without keys, or on a node without a cluster.
    pub const ANYWHERE: Self = Self(std::ptr::null());

    /// Turns a READONLY error in `checked` into a retry, if the request was routed to this node. In that case
    /// the error means that this node has become a replica since the request was routed, and the retry
    /// redirects the client to the new master. Cluster clients do not expect READONLY.
    #[inline]
    pub fn confirm(self, checked: CommandResult) -> Result<(), Stop> {
        match checked {
            Err(CommandError::ReadOnly) if self != Self::ANYWHERE => Err(Stop::TryAgain),
            checked => Ok(checked?),
        }
    }

    /// Returns `TryAgain` if the routes have changed since admission. Call this while the slots are locked,
    /// and before anything else refreshes `routes`: a slot that was locked just after it had moved to another
    /// shard no longer belongs to this node.
    #[inline]
    pub fn check_unmoved(self, routes: &mut Option<KnownRoutes>) -> Result<(), Stop> {
        // `routes` has kept the old routes alive until now, so the new ones cannot have the same address.
        let has_moved = self != Self::ANYWHERE
            && routes.as_mut().is_some_and(|routes| Arc::as_ptr(routes.refresh()) != self.0);
        if has_moved { Err(Stop::TryAgain) } else { Ok(()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_write_is_routed_again_when_the_node_has_become_a_replica_meanwhile() {
        let (routed, refused) = (Routed(std::ptr::dangling()), || Err(CommandError::ReadOnly));
        assert!(matches!((routed.confirm(Ok(())), routed.confirm(refused())), (Ok(()), Err(Stop::TryAgain))));
        assert!(matches!(routed.confirm(Err(CommandError::Oom)), Err(Stop::Refused(CommandError::Oom))));
        assert!(
            matches!(Routed::ANYWHERE.confirm(refused()), Err(Stop::Refused(_))),
            "FLUSHALL names no key"
        );
    }
}
