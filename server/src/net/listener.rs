//! The ports for clients: accepts connections and hands them to the workers in round-robin order.

use std::io;
use std::net::SocketAddr;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use tokio::task::JoinSet;

use super::tls::Tls;
use super::worker::{Accepted, ConnectedClient};
use super::workers::Workers;
use crate::config::Config;
use crate::config::file_limit::OWN_FILES;
use crate::node::Node;
use crate::node::service_state::{ServiceRoute, ServiceTarget};
use crate::platform::{self, Bound, TcpStream};

/// Whether one address of `bind` is optional, and its host.
pub(super) fn host_of(address: &str) -> (bool, &str) {
    let host = match address.strip_prefix('-').unwrap_or(address) {
        "*" => "0.0.0.0",
        "::*" => "::",
        host => host,
    };
    (address.starts_with('-'), host)
}

/// Binds a port on every address of `bind`. `option` is the name of the directive that the port comes from.
///
/// # Errors
/// When an address cannot be bound. An address that begins with `-` is optional, as in Redis: if the machine
/// does not have it, it is skipped with a log line.
pub fn bind(addresses: &[String], port: u16, backlog: i32, option: &str) -> Result<Vec<Bound>, String> {
    let addresses_from = if option == "metrics-port" { "metrics-bind" } else { "bind" };
    let mut listeners = Vec::new();
    for address in addresses {
        let (optional, host) = host_of(address);
        match platform::bind(host, port, backlog) {
            Ok(listener) => listeners.push(listener),
            Err(error) if optional => {
                tracing::info!(host, port, %error, "an optional bind address is not available")
            }
            Err(error) => {
                return Err(format!(
                    "cannot listen on {host}:{port} (options {addresses_from}, {option}): {error}"
                ));
            }
        }
    }
    if listeners.is_empty() {
        return Err(format!("no address to listen on for port {port}: check the option {addresses_from}"));
    }
    Ok(listeners)
}

/// Returns a function that distributes connections from the bus to the workers in round-robin order.
pub fn accept_nodes(workers: Arc<Workers>) -> impl Fn(Accepted) + Send + Sync {
    let next = AtomicUsize::new(0);
    move |accepted| {
        // If the node is stopping, the connection is closed.
        workers.offer(&next, accepted);
    }
}

/// Accepts connections until the task is dropped, and gives each to the next worker. With `tls` clients must
/// speak TLS.
pub async fn accept(
    node: Arc<Node>,
    listener: Bound,
    tls: Option<Tls>,
    workers: Arc<Workers>,
) -> io::Result<()> {
    accept_as(&node, listener, tls.as_ref(), &workers, false).await
}

/// As [`accept`], on all these listeners. Errors are logged.
pub async fn accept_on_all(
    node: &Arc<Node>,
    listeners: Vec<Bound>,
    tls: Option<Tls>,
    workers: &Arc<Workers>,
) {
    let mut accepting = JoinSet::new();
    for listener in listeners {
        let address = listener.local_addr().map(|address| address.to_string()).unwrap_or_default();
        tracing::info!(address, tls = tls.is_some(), "ready to accept connections");
        let accept = accept(node.clone(), listener, tls.clone(), workers.clone());
        platform::spawn_in(&mut accepting, async move {
            if let Err(error) = accept.await {
                tracing::error!(%error, address, "no more connections are accepted on this address");
            }
        });
    }
    accepting.join_all().await;
}

/// Binds `service-port`.
///
/// # Errors
/// As [`bind`].
fn bind_service_port(config: &Config) -> Result<Vec<Bound>, String> {
    let backlog = i32::try_from(config.tcp_backlog).unwrap_or(i32::MAX);
    bind(&config.bind, config.service_port, backlog, "service-port")
}

/// Listens on `service-port` only while there is a master to forward to, so that a load balancer's TCP check
/// finds the usable members.
pub async fn accept_on_service_port(node: Arc<Node>, tls: Option<Tls>, workers: Arc<Workers>) {
    let mut service_route = node.service.service_route.subscribe();
    let is_closed = |service_route: &ServiceRoute| matches!(service_route.target, ServiceTarget::Closed(_));
    let cannot_listen = &node.service.cannot_listen;
    while service_route.wait_for(|service_route| !is_closed(service_route)).await.map(drop).is_ok() {
        let config = node.config.snapshot().clone();
        let error = match bind_service_port(&config) {
            Ok(all) => {
                tracing::info!(port = config.service_port, tls = tls.is_some(), "service-port is open");
                let mut accepting = JoinSet::new();
                for bound in all {
                    let node = node.clone();
                    let tls = tls.clone();
                    let workers = workers.clone();
                    platform::spawn_in(&mut accepting, async move {
                        if let Err(error) = accept_as(&node, bound, tls.as_ref(), &workers, true).await {
                            tracing::error!(%error, "no more connections are accepted on service-port");
                        }
                    });
                }
                cannot_listen.store(false, Ordering::Relaxed);
                service_route.wait_for(is_closed).await.map(drop).ok();
                accepting.shutdown().await;
                continue;
            }
            Err(error) => error,
        };
        if !cannot_listen.swap(true, Ordering::Relaxed) {
            tracing::error!(error, "service-port cannot be opened; retrying every second");
        }
        platform::sleep_ms(1000).await;
    }
}

async fn accept_as(
    node: &Arc<Node>,
    listener: Bound,
    tls: Option<&Tls>,
    workers: &Arc<Workers>,
    is_service_port: bool,
) -> io::Result<()> {
    let listener = platform::listen(listener)?;
    let local = listener.local_addr()?;
    let admission = Admission { node, tls, workers, is_service_port, turn: AtomicUsize::new(0) };
    loop {
        let (stream, address) = next_connection(|| listener.accept()).await;
        let local = stream.local_addr().unwrap_or(local);
        if let Err(error) = platform::configure(&stream, node.config.snapshot().tcp_keepalive) {
            tracing::debug!(%error, "a client's socket options could not be set");
        }
        if admission.admit(stream, address, local).is_break() {
            return Ok(());
        }
    }
}

/// Admits the connections of one listener, and gives them to the workers.
pub(super) struct Admission<'a> {
    pub node: &'a Arc<Node>,
    /// The clients must speak TLS with these settings.
    pub tls: Option<&'a Tls>,
    pub workers: &'a Workers,
    /// The clients are served as on `service-port`.
    pub is_service_port: bool,
    /// Selects the next worker.
    pub turn: AtomicUsize,
}

impl Admission<'_> {
    /// Gives a new connection to a worker, or turns it away. Breaks if the workers have ended.
    pub fn admit(&self, stream: TcpStream, address: SocketAddr, local: SocketAddr) -> ControlFlow<()> {
        let Self { node, tls, workers, is_service_port, turn } = self;
        match ConnectedClient::admit(node, Some(address.ip()), platform::leaves_room_for(&stream, OWN_FILES))
        {
            Ok(()) => {
                let now_ms = platform::wall_clock_ms();
                let info = if *is_service_port {
                    node.clients.connect_to_service(None, address, local, now_ms)
                } else {
                    node.clients.connect(address, local, now_ms)
                };
                let client = ConnectedClient::new(node, info);
                let released = platform::release(stream, tls.map(Tls::current));
                match released.map(|stream| workers.offer(turn, Accepted::Client { stream, client })) {
                    Ok(true) => {}
                    Ok(false) => return ControlFlow::Break(()),
                    // Other connections are not affected.
                    Err(error) => {
                        tracing::warn!(%error, "an accepted connection could not be given to a worker thread")
                    }
                }
            }
            // Send no error text: the client could read it only after a TLS handshake.
            Err(_) if tls.is_some() => {}
            // The client may have disconnected already. Nothing depends on this message.
            Err(text) => {
                if let Err(error) = platform::write_at_once(stream, text.as_bytes()) {
                    tracing::debug!(%error, "could not send the error reply to a rejected client");
                }
            }
        }
        ControlFlow::Continue(())
    }
}

/// Calls `accept` until it returns a connection.
pub async fn next_connection<T, F: Future<Output = io::Result<T>>>(accept: impl Fn() -> F) -> T {
    loop {
        match accept().await {
            Ok(accepted) => return accepted,
            Err(error) => {
                // Probably there are no file descriptors left: connected clients continue, and new ones wait.
                tracing::warn!(%error, "a connection could not be accepted");
                platform::sleep_ms(100).await;
            }
        }
    }
}
