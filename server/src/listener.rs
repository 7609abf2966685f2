//! The data port: accepts connections and hands them to the workers in turn.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use holdfast_replication::links::connect::BusConnection;
use tokio::sync::mpsc::UnboundedSender;

use crate::file_limit::OWN_FILES;
use crate::node::Node;
use crate::platform::{self, Bound};
use crate::tls::Tls;
use crate::worker::{Accepted, ConnectedClient};

/// Binds a port on every address of `bind`. `option` is the name of the directive that the port comes from.
///
/// # Errors
/// When an address cannot be bound. An address that begins with `-` is optional, as in Redis: if the machine
/// does not have it, it is skipped with a log line.
pub fn bind(addresses: &[String], port: u16, backlog: i32, option: &str) -> Result<Vec<Bound>, String> {
    let addresses_from = if option == "metrics-port" { "metrics-bind" } else { "bind" };
    let mut listeners = Vec::new();
    for address in addresses {
        let (optional, host) = match address.strip_prefix('-') {
            Some(host) => (true, host),
            None => (false, address.as_str()),
        };
        let host = match host {
            "*" => "0.0.0.0",
            "::*" => "::",
            host => host,
        };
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

/// Enters a new client. `has_room`: the process can open enough files beside this connection.
///
/// # Errors
/// The error line for a client that is turned away.
fn admit_client(
    node: &Arc<Node>,
    address: SocketAddr,
    local: SocketAddr,
    has_room: bool,
) -> Result<ConnectedClient, &'static str> {
    let config = node.config.snapshot();
    if !has_room || node.clients.count() as u64 >= config.maxclients {
        node.stats.rejected_connections.add(1);
        return Err(TOO_MANY);
    }
    if let Some(refusal) = protected_mode_refusal(node, address) {
        node.stats.rejected_connections.add(1);
        return Err(refusal);
    }
    node.stats.connections.add(1);
    Ok(ConnectedClient::enter(node, address, local))
}

/// The error line for a client at this address, if protected mode keeps it out.
pub fn protected_mode_refusal(node: &Node, address: SocketAddr) -> Option<&'static str> {
    let is_protected = node.config.snapshot().protected_mode && node.users.table().default_user().is_open();
    (is_protected && !address.ip().is_loopback()).then_some(PROTECTED)
}

/// The error line for a client for which there is no room.
pub const TOO_MANY: &str = "-ERR max number of clients reached\r\n";

const PROTECTED: &str = "-DENIED Redis is running in protected mode: this holdfast node has no password, so it serves only \
    clients on its own machine. Give it one with requirepass or ACL SETUSER default. If the network keeps strangers out, \
    'protected-mode no' also lets other machines in.\r\n";

/// Gives the connections of other nodes' servers to the workers in turn.
pub fn accept_nodes(workers: Vec<UnboundedSender<Accepted>>) -> impl Fn(BusConnection) + Send + Sync {
    let next = AtomicUsize::new(0);
    move |connection| {
        let worker = &workers[next.fetch_add(1, Ordering::Relaxed) % workers.len()];
        // If the node is stopping, the connection is closed.
        worker.send(Accepted::Node(Box::new(connection))).ok();
    }
}

/// Accepts connections until the task is dropped, and gives each to the next worker. With `tls` clients must
/// speak TLS.
pub async fn accept(
    node: Arc<Node>,
    listener: Bound,
    tls: Option<Tls>,
    workers: Vec<UnboundedSender<Accepted>>,
) -> io::Result<()> {
    let listener = platform::listen(listener)?;
    let local = listener.local_addr()?;
    for worker in workers.iter().cycle() {
        let (stream, address) = loop {
            match listener.accept().await {
                Ok(accepted) => break accepted,
                Err(error) => {
                    // Probably there are no file descriptors left: connected clients go on, new ones wait.
                    tracing::warn!(%error, "a connection could not be accepted");
                    platform::sleep_ms(100).await;
                }
            }
        };
        let has_room = platform::leaves_room_for(&stream, OWN_FILES);
        match admit_client(&node, address, stream.local_addr().unwrap_or(local), has_room) {
            Ok(client) => {
                let keepalive_s = node.config.snapshot().tcp_keepalive;
                if let Err(error) = platform::configure(&stream, keepalive_s) {
                    tracing::debug!(%error, "a client's socket options could not be set");
                }
                let released = platform::release(stream, tls.as_ref().map(Tls::current));
                match released.map(|stream| worker.send(Accepted::Client { stream, client })) {
                    Ok(Ok(())) => {}
                    // The workers have ended.
                    Ok(Err(_)) => return Ok(()),
                    // Other connections are not affected.
                    Err(error) => {
                        tracing::warn!(%error, "an accepted connection could not be given to a worker")
                    }
                }
            }
            // A client must complete the TLS handshake before it could read the reason.
            Err(_) if tls.is_some() => {}
            // The client may have disconnected already. Nothing depends on this message.
            Err(text) => {
                if let Err(error) = stream.try_write(text.as_bytes()) {
                    tracing::debug!(%error, "a client that was turned away could not be told why");
                }
            }
        }
    }
    Ok(())
}
