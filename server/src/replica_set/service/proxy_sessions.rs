//! Checks what a proxy says about its clients. A master takes none of it on trust (decision 0036).

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use holdfast_ids::Epoch;
use holdfast_lua::scripts::KillTarget;
use holdfast_net::wire::body::{self, BodyError};
use holdfast_storage::standby::source::position_at;

use super::proxy_reports::refusal;
use crate::client::clients::ClientInfo;
use crate::client::delivery::PROXY_HOLDER;
use crate::client::forwarding::messages::{Opening, Start};
use crate::client::forwarding::resumption::Resumable;
use crate::client::forwarding::untrusted::Untrusted;
use crate::cluster::route;
use crate::net::worker::ConnectedClient;
use crate::node::Node;
use crate::{platform, scripting};

/// The addresses of a proxy's link, which stand for those of all its clients.
pub(super) struct ProxyLink {
    pub address: SocketAddr,
    pub local_address: SocketAddr,
}

impl ProxyLink {
    /// Enters a proxy's client in the node's list of clients, and returns how its session begins.
    ///
    /// # Errors
    /// The error line for a client that is turned away. It is empty for a session that has begun on another
    /// master, because its client would take the line for the reply to a request.
    pub fn admit(
        &self,
        node: &Node,
        untrusted: &Untrusted,
        opening: Opening,
    ) -> Result<(Arc<ClientInfo>, Start, Option<Resumable>), String> {
        let Opening { id: id_in_proxy, connected_at_ms, epoch, start, resumable, .. } = opening;
        let is_resumed = resumable.as_ref().is_some_and(|resumable| resumable.resumption.is_some());
        let is_new = matches!(start, Start::New(_)) && !is_resumed;
        let refuse = |line: &str| {
            node.stats.unresumed_sessions.add(is_resumed.into());
            tracing::debug!(proxy = %self.address, why = line.trim_end(), "rejecting a session of a proxy");
            if is_new { line.to_owned() } else { String::new() }
        };
        let view = node.replica_set().ok_or_else(String::new)?.view();
        if let Some(why) = refusal(node, &view) {
            return Err(refuse(&format!("-ERR {why}\r\n")));
        }
        // A proxy follows only what this member has reported. A later epoch would outlast every recall.
        if route::route_of_set(&view.routes).is_none_or(|shard| Epoch(epoch) > shard.epoch) {
            return Err(refuse("-ERR the proxy has named an epoch that has not begun\r\n"));
        }
        let unproved = || refuse("-ERR the proxy has presented a session that this master cannot verify\r\n");
        let (start, id) = untrusted.open_start(start).ok_or_else(unproved)?;
        let position_at = |lsn| position_at(&node.store.log().epoch_history(), lsn);
        let resumable =
            resumable.map(|it| untrusted.open_resumable(it, position_at).ok_or_else(unproved)).transpose()?;
        ConnectedClient::admit(node, None, true).map_err(refuse)?;
        let connected_at_ms = connected_at_ms.min(platform::wall_clock_ms());
        let info = node.clients.connect_to_service(id, self.address, self.local_address, connected_at_ms);
        info.service.proxy.get_or_init(|| (untrusted.proxy, id_in_proxy));
        info.service.session_epoch.set(Some(Epoch(epoch)));
        info.receipts.holder.store(PROXY_HOLDER, Ordering::Relaxed);
        Ok((info, start, resumable))
    }

    /// Handles `Kind::Fate`. A ticket that cannot be opened is ignored, because an honest proxy may hold one
    /// that was sealed with a cluster secret that is no longer used.
    pub fn on_fate(node: &Node, untrusted: &Untrusted, body: &[u8]) -> Result<(), BodyError> {
        let (fate, sealed) = body::decode(body)?;
        if let Some(ticket) = untrusted.open_ticket(&sealed) {
            node.deliveries.post_from_proxy(fate, ticket);
        }
        Ok(())
    }

    /// Handles `Kind::Kill`, which names the client by the id that it has in this proxy.
    pub fn on_kill(node: &Node, untrusted: &Untrusted, body: &[u8]) -> Result<(), BodyError> {
        let (id, is_function) = body::decode(body)?;
        let target = if is_function { KillTarget::Functions } else { KillTarget::Scripts };
        // The search takes long, so it is left out when there is nothing to kill.
        if node.lua.scripts.has_long_running() {
            let is_named =
                |client: &Arc<ClientInfo>| client.service.proxy.get() == Some(&(untrusted.proxy, id));
            node.clients
                .all()
                .into_iter()
                .find(is_named)
                .inspect(|client| scripting::kill::run_ahead(node, client, target));
        }
        Ok(())
    }
}
