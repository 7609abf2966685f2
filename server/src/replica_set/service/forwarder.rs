//! What forwarding needs from the process in which it runs: from a member's worker, or from a proxy.

use std::cell::RefCell;
use std::rc::Rc;

use holdfast_ids::NodeId;
use holdfast_net::links::connect::BusConnection;
use holdfast_net::wire::frame::FrameKind;
use tokio::sync::watch;

use crate::client::clients::ClientInfo;
use crate::client::delivery::Deliveries;
use crate::client::forwarding::messages::Carried;
use crate::client::forwarding::resumption::{Resumable, Unresumed};
use crate::client::stream::FromClient;
use crate::cluster::member_stats;
use crate::net::connection;
use crate::net::worker::Worker;
use crate::node::service_state::{ServiceRoute, WorkerBeats};
use crate::request::reply_gate::Outlet;
use crate::request::resumable::count_unresumed;

/// The thread that holds clients' sockets and one end of their links.
pub trait Forwarder: 'static {
    /// Where the master is.
    fn route(&self) -> &watch::Sender<ServiceRoute>;

    /// The number of the newest long script that a master has announced.
    fn long_script(&self) -> &watch::Sender<u64>;

    /// The tickets of the clients' popped elements.
    fn deliveries(&self) -> &Deliveries;

    /// The read buffer that the thread's clients share.
    fn read_buffer(&self) -> &RefCell<Vec<u8>>;

    /// `cluster-node-timeout`
    fn node_timeout_ms(&self) -> u64;

    /// `client-query-buffer-limit`
    fn query_buffer_bytes_max(&self) -> usize;

    /// Whether the masters can resume a session after an election.
    fn resumes_sessions(&self) -> bool;

    /// Opens a link to `member`.
    ///
    /// # Errors
    /// Why that has failed.
    fn dial(&self, member: NodeId) -> impl Future<Output = Result<BusConnection, String>>;

    /// Whether `peer` is alive and has a worker that is too busy to serve its links.
    fn is_busy(&self, peer: NodeId) -> impl Future<Output = bool>;

    /// Counts and logs that an interrupted session is closed.
    fn count_unresumed(&self, client: &ClientInfo, why: Unresumed);

    /// Counts a connection that is closed because it has found no master.
    fn count_abandoned(&self) {}

    /// On a master: how long a pop's reply may wait for the answer to a probe, ms.
    fn probe_ms_max(&self) -> Option<u64> {
        None
    }

    /// Whether this process is `member`, and so can run sessions itself when that member is the master.
    fn is(&self, _member: NodeId) -> bool {
        false
    }

    /// Runs a session in this process, as [`connection::run_session`] does.
    fn run_here(
        self: &Rc<Self>,
        _input: FromClient,
        _outlet: Rc<Outlet>,
        _carried: Carried,
        _resumable: Option<Resumable>,
    ) -> impl Future<Output = Option<(FromClient, Carried)>> {
        std::future::ready(None)
    }
}

impl Forwarder for Worker {
    fn route(&self) -> &watch::Sender<ServiceRoute> {
        &self.node.service.service_route
    }

    fn long_script(&self) -> &watch::Sender<u64> {
        &self.node.service.long_script
    }

    fn deliveries(&self) -> &Deliveries {
        &self.node.deliveries
    }

    fn read_buffer(&self) -> &RefCell<Vec<u8>> {
        &self.input
    }

    fn node_timeout_ms(&self) -> u64 {
        self.node.config.snapshot().cluster_node_timeout
    }

    fn query_buffer_bytes_max(&self) -> usize {
        self.node.config.snapshot().client_query_buffer_limit
    }

    fn resumes_sessions(&self) -> bool {
        self.node.resumes_sessions()
    }

    async fn dial(&self, member: NodeId) -> Result<BusConnection, String> {
        let set = self.node.replica_set().ok_or("this node is not in a replica set")?;
        set.dial_server(member, FrameKind::Clients).await
    }

    /// The member's bus answers, not a worker, so no command can delay the answer.
    async fn is_busy(&self, peer: NodeId) -> bool {
        let Some(set) = self.node.replica_set() else { return false };
        let Ok(mut connection) = set.dial_server(peer, FrameKind::NodeStats).await else { return false };
        member_stats::ask(&mut connection)
            .await
            .is_some_and(|stats| stats.contains_key(WorkerBeats::BUSY_FIELD))
    }

    fn count_unresumed(&self, client: &ClientInfo, why: Unresumed) {
        count_unresumed(&self.node, client, why);
    }

    fn probe_ms_max(&self) -> Option<u64> {
        (!self.node.is_replica()).then(|| self.node.config.snapshot().replica_lag_max)
    }

    fn is(&self, member: NodeId) -> bool {
        member == self.node.store.node_id()
    }

    fn run_here(
        self: &Rc<Self>,
        input: FromClient,
        outlet: Rc<Outlet>,
        carried: Carried,
        resumable: Option<Resumable>,
    ) -> impl Future<Output = Option<(FromClient, Carried)>> {
        self.node.clients.await_login(outlet.info.id);
        connection::run_session(self.clone(), input, outlet, carried, resumable)
    }
}
