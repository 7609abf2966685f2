//! Accepts the proxy's clients, on TCP and on a Unix socket.

use std::io;
use std::net::SocketAddr;
use std::rc::Rc;

use super::state::Proxy;
use crate::client::clients::UNIX_ADDRESS;
use crate::client::forwarding::messages::Start;
use crate::client::stream::{FromClient, ToClient};
use crate::net::listener::next_connection;
use crate::net::worker::TOO_MANY;
use crate::platform::unix_listener::UnixListener;
use crate::platform::{self, Bound, TcpStream};
use crate::replica_set::service::{self, Links};
use crate::request::reply_gate::Outlet;

/// The file descriptors that clients must leave for the connections to the members and for health checks.
const OWN_FILES: u64 = 128;

/// Accepts clients until the future is dropped.
///
/// # Errors
/// When the operating system cannot watch the socket.
pub async fn accept_on_tcp(links: &Rc<Links<Proxy>>, bound: Option<Bound>) -> io::Result<()> {
    let Some(bound) = bound else { return std::future::pending().await };
    let listener = platform::listen(bound)?;
    let local = listener.local_addr()?;
    tracing::info!(address = %local, "ready to accept connections");
    loop {
        let (stream, address) = next_connection(|| listener.accept()).await;
        if let Err(error) = platform::configure(&stream, links.forwarder.config.tcp_keepalive) {
            tracing::debug!(%error, "a client's socket options could not be set");
        }
        admit(links, stream, address, local);
    }
}

/// As [`accept_on_tcp`]. Dropping the future removes the socket's file.
///
/// # Errors
/// As [`accept_on_tcp`].
pub async fn accept_on_unix_socket(
    links: &Rc<Links<Proxy>>,
    listener: Option<UnixListener>,
) -> io::Result<()> {
    let Some(listener) = listener else { return std::future::pending().await };
    let acceptor = listener.acceptor()?;
    tracing::info!(path = links.forwarder.config.unixsocket, "ready to accept connections");
    loop {
        admit(links, next_connection(|| acceptor.accept()).await, UNIX_ADDRESS, UNIX_ADDRESS);
    }
}

fn admit(links: &Rc<Links<Proxy>>, stream: TcpStream, address: SocketAddr, local: SocketAddr) {
    let proxy = links.forwarder.clone();
    if proxy.clients.count() as u64 >= proxy.config.maxclients
        || !platform::leaves_room_for(&stream, OWN_FILES)
    {
        proxy.counters.rejected_connections.add(1);
        if let Err(error) = platform::write_at_once(stream, TOO_MANY.as_bytes()) {
            tracing::debug!(%error, "could not send the error reply to a rejected client");
        }
        return;
    }
    let (input, output) = match platform::release(stream, None).and_then(platform::adopt) {
        Ok(stream) => platform::split(stream),
        Err(error) => return tracing::warn!(%error, "an accepted connection could not be registered"),
    };
    proxy.counters.connections.add(1);
    let info = proxy.clients.connect_to_service(None, address, local, platform::wall_clock_ms());
    info.socket.get_or_init(|| output.observer());
    let links = links.clone();
    tokio::task::spawn_local(async move {
        let id = info.id;
        let outlet = Outlet::new(ToClient::Socket(output), info);
        service::follow_masters(&links, FromClient::Socket(input), outlet, Start::New(None)).await;
        proxy.clients.disconnect(id);
    });
}
