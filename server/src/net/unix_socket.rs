//! The Unix socket for clients (`unixsocket`).

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;

use super::listener::{Admission, next_connection};
use super::workers::Workers;
use crate::client::clients::UNIX_ADDRESS;
use crate::config::Config;
use crate::node::Node;
use crate::platform::unix_listener::{self, UnixListener};

/// Creates the socket, if the configuration has one. A relative path begins at the data directory, as in
/// Redis.
///
/// # Errors
/// A message for the operator, if the socket cannot be created.
pub fn bind(config: &Config) -> Result<Option<UnixListener>, String> {
    const OWNER_ONLY: u32 = 0o700;
    if config.unixsocket.is_empty() {
        return Ok(None);
    }
    let path = Path::new(&config.dir).join(&config.unixsocket);
    let mode = if config.unixsocketperm.0 == 0 { OWNER_ONLY } else { config.unixsocketperm.0 };
    let backlog = i32::try_from(config.tcp_backlog).unwrap_or(i32::MAX);
    let listener = unix_listener::bind(&path, mode, backlog);
    listener
        .map(Some)
        .map_err(|error| format!("cannot listen on {} (option unixsocket): {error}", path.display()))
}

/// Accepts connections until the task is dropped, and gives each to the next worker.
///
/// # Errors
/// The operating system's error, if it cannot watch the socket.
pub async fn accept(node: &Arc<Node>, listener: &UnixListener, workers: &Workers) -> io::Result<()> {
    let acceptor = listener.acceptor()?;
    let config = node.config.snapshot().clone();
    tracing::info!(path = config.unixsocket, "ready to accept connections");
    let is_service_port = config.is_replica_set();
    let admission = Admission { node, tls: None, workers, is_service_port, turn: AtomicUsize::new(0) };
    loop {
        let stream = next_connection(|| acceptor.accept()).await;
        if admission.admit(stream, UNIX_ADDRESS, UNIX_ADDRESS).is_break() {
            return Ok(());
        }
    }
}
