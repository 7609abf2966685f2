//! What the proxy's tasks share, and how its sessions follow a change of master.

use std::cell::{Cell, RefCell};
use std::net::SocketAddr;
use std::rc::Rc;

use holdfast_ids::NodeId;
use holdfast_net::links::connect::{self, BusConnection, ConnectError};
use holdfast_net::wire::frame::FrameKind;
use holdfast_net::wire::hello::{HelloError, Identity};
use tokio::sync::watch;

use super::routes::Routes;
use crate::client::clients::{ClientInfo, Clients};
use crate::client::delivery::Deliveries;
use crate::client::forwarding::resumption::Unresumed;
use crate::client::forwarding::route_report::ReportedSettings;
use crate::config::Config;
use crate::net::tls::Tls;
use crate::node::service_state::{ServiceRoute, ServiceTarget};
use crate::platform;
use crate::replica_set::service::{self, Forwarder, MOVE_MS_MAX};
use crate::stats::counters::Counter;

/// The counters for the metrics. `endpoints.rs` says what each one counts.
#[derive(Default)]
pub struct Counters {
    pub connections: Counter,
    pub rejected_connections: Counter,
    pub master_changes: Counter,
    pub abandoned_connections: Counter,
    pub unresumed_sessions: Counter,
}

/// A running proxy.
pub struct Proxy {
    /// See [`super::start::Options::config`].
    pub config: Config,
    /// The connected clients.
    pub clients: Clients,
    /// The tickets of the clients' popped elements.
    pub deliveries: Deliveries,
    /// What the members have reported. Change it only with [`Self::change_routes`].
    pub routes: RefCell<Routes>,
    /// Where the clients are forwarded.
    pub service_route: watch::Sender<ServiceRoute>,
    /// The settings of the newest master.
    pub settings: Cell<ReportedSettings>,
    /// The counters for the metrics.
    pub counters: Counters,
    /// Whether the proxy has been told to stop.
    pub is_stopping: Cell<bool>,
    identity: Identity,
    long_script: watch::Sender<u64>,
    read_buffer: RefCell<Vec<u8>>,
    /// The newest reason for having no master that was logged.
    logged: RefCell<Option<String>>,
}

impl Proxy {
    /// A proxy with a new id, which knows no master yet.
    ///
    /// # Errors
    /// When the certificates cannot be used, or the operating system provides no random bytes.
    pub fn new(config: Config) -> Result<Self, String> {
        // Anyone with this id can use the proxy's sealed sessions, so it is never shown.
        let mut id = [0; 20];
        platform::fill_with_secret(&mut id).map_err(|error| error.to_string())?;
        let certificates = Tls::of(&config)?.of_bus();
        let route = ServiceRoute { target: ServiceTarget::Waiting, successor: None, silent: Vec::new() };
        Ok(Self {
            identity: Identity { certificates, ..Identity::new(NodeId(id), config.proxy_secret.as_str()) },
            clients: Clients::default(),
            deliveries: Deliveries::default(),
            routes: RefCell::default(),
            service_route: watch::Sender::new(route),
            settings: Cell::new(ReportedSettings::of(&config)),
            counters: Counters::default(),
            is_stopping: Cell::new(false),
            long_script: watch::Sender::new(0),
            read_buffer: RefCell::default(),
            logged: RefCell::default(),
            config,
        })
    }

    /// Why `/readyz` fails.
    pub fn why_not_ready(&self) -> Option<String> {
        if self.is_stopping.get() {
            Some("stopping".to_owned())
        } else {
            self.routes.borrow().why_no_master()
        }
    }

    /// Connects to the bus at `address`. `expected` is the member that must answer, if that is known.
    ///
    /// # Errors
    /// Why that has failed, and what to do.
    pub async fn dial_at(
        &self,
        address: SocketAddr,
        kind: FrameKind,
        expected: Option<NodeId>,
    ) -> Result<BusConnection, String> {
        match connect::connect(&self.identity, address, kind, expected).await {
            Ok((connection, _)) => Ok(connection),
            // The usual texts of these errors give advice for nodes.
            Err(ConnectError::Hello { error: HelloError::HungUp | HelloError::Secret { .. }, .. }) => {
                Err(format!(
                    "{address} has refused the proxy. Check that this is a member's bus port, and that the member has the same proxy-secret"
                ))
            }
            Err(ConnectError::Hello { error: HelloError::Tls(error), .. }) => Err(format!(
                "TLS with {address} has failed: {error}. Check that this is a member's bus port, which is usually its port + 10000. If the members have tls-replication yes, give the proxy a certificate with --tls-cert-file"
            )),
            Err(error) => Err(error.to_string()),
        }
    }

    /// Applies `change`, and then makes the sessions leave a master that has been replaced.
    pub fn change_routes(self: &Rc<Self>, change: impl FnOnce(&mut Routes)) {
        let mut routes = self.routes.borrow_mut();
        let (epoch_before, deposed_before, master_before) =
            (routes.newest_epoch, routes.deposed_epoch, routes.last_master);
        change(&mut routes);
        if let Some(deposed) = routes.deposed_epoch.filter(|_| routes.deposed_epoch != deposed_before) {
            service::interrupt(&self.clients, |of| of <= deposed);
        }
        if routes.newest_epoch > epoch_before {
            let (proxy, epoch) = (self.clone(), routes.newest_epoch);
            service::recall_own(&self.clients, |of| of < epoch);
            tokio::task::spawn_local(async move {
                platform::sleep_ms(MOVE_MS_MAX).await;
                service::interrupt(&proxy.clients, |of| of < epoch);
            });
        }
        if let Some((master, epoch)) = routes.master()
            && let Some(heard) = routes.of(master)
        {
            self.settings.set(heard.report.settings);
            heard.report.long_script.map(|number| self.long_script.send_replace(number));
            self.counters.master_changes.add(master_before.is_some_and(|it| it != (master, epoch)).into());
            if self.logged.take().is_some() || master_before != Some((master, epoch)) {
                tracing::info!(address = %heard.address, epoch = epoch.0, "forwarding clients to the master");
            }
        } else if let why = routes.why_no_master()
            && self.logged.replace(why.clone()) != why
        {
            tracing::info!(why, "clients wait for a master");
        }
        self.publish(&routes);
    }

    fn publish(&self, routes: &Routes) {
        let target = routes
            .master()
            .map_or(ServiceTarget::Waiting, |(master, epoch)| ServiceTarget::To(master, epoch));
        let successor = routes.members.iter().find(|member| member.is_successor).map(|member| member.id);
        let mut route = ServiceRoute { target, successor, silent: routes.silent() };
        self.service_route.send_if_modified(|known| {
            if known.target == ServiceTarget::STOPPING {
                route.target = ServiceTarget::STOPPING;
            }
            std::mem::replace(known, route) != *known
        });
    }
}

impl Forwarder for Proxy {
    fn route(&self) -> &watch::Sender<ServiceRoute> {
        &self.service_route
    }

    fn long_script(&self) -> &watch::Sender<u64> {
        &self.long_script
    }

    fn deliveries(&self) -> &Deliveries {
        &self.deliveries
    }

    fn read_buffer(&self) -> &RefCell<Vec<u8>> {
        &self.read_buffer
    }

    fn node_timeout_ms(&self) -> u64 {
        self.settings.get().node_timeout_ms
    }

    fn query_buffer_bytes_max(&self) -> usize {
        usize::try_from(self.settings.get().query_buffer_bytes_max).unwrap_or(usize::MAX)
    }

    /// Members accept a proxy only at a format level at which they resume sessions.
    fn resumes_sessions(&self) -> bool {
        true
    }

    async fn dial(&self, member: NodeId) -> Result<BusConnection, String> {
        let address = self.routes.borrow().of(member).map(|heard| heard.address);
        self.dial_at(address.ok_or("the member does not answer")?, FrameKind::ProxyClients, Some(member))
            .await
    }

    async fn is_busy(&self, peer: NodeId) -> bool {
        self.routes.borrow().of(peer).is_some_and(|heard| heard.report.is_busy)
    }

    fn count_unresumed(&self, client: &ClientInfo, why: Unresumed) {
        self.counters.unresumed_sessions.add(1);
        tracing::info!(client = %client.address, %why, "closing a connection whose session cannot continue on the new master");
    }

    fn count_abandoned(&self) {
        self.counters.abandoned_connections.add(1);
    }
}
