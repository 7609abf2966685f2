//! MONITOR: shows every request that this node runs to the clients that have asked for it.

use std::fmt::Write as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use holdfast_protocol::resp::{Arguments, quoting};
use holdfast_storage::platform::locks::Mutex;

use super::clients::ClientInfo;
use super::pubsub::send_to_clients;
use super::session::Session;
use crate::config::secrets;
use crate::platform;

/// The clients that run MONITOR.
#[derive(Default)]
pub struct Monitors {
    count: AtomicUsize,
    clients: Mutex<Vec<Arc<ClientInfo>>>,
}

impl Monitors {
    /// Whether any client runs MONITOR.
    pub fn has_any(&self) -> bool {
        self.count.load(Ordering::Relaxed) > 0
    }

    /// From now on the client sees every request.
    pub fn add(&self, client: &Arc<ClientInfo>) {
        let mut clients = self.clients.lock();
        if !clients.iter().any(|known| known.id == client.id) {
            clients.push(client.clone());
        }
        self.count.store(clients.len(), Ordering::Relaxed);
    }

    /// From now on the client sees no more requests.
    pub fn remove(&self, client: &ClientInfo) {
        if self.has_any() {
            let mut clients = self.clients.lock();
            clients.retain(|known| known.id != client.id);
            self.count.store(clients.len(), Ordering::Relaxed);
        }
    }

    /// Shows a request, without passwords, to all monitoring clients. A client that has more than
    /// `hard_bytes` unread is disconnected (0: no limit).
    pub fn show(&self, request: Arguments<'_>, session: &Session, by_script: bool, hard_bytes: usize) {
        let now_us = platform::wall_clock_us();
        let database = session.database().0;
        let hidden = secrets::password_positions(request);
        let mut line = format!("+{}.{:06} [{database} ", now_us / 1_000_000, now_us % 1_000_000);
        // Writing to a string cannot fail.
        let _ = if by_script { write!(line, "lua]") } else { write!(line, "{}]", session.info.address) };
        for (index, word) in request.iter().enumerate() {
            line.push(' ');
            line.push_str(&quoting::quoted(if hidden.binary_search(&index).is_ok() {
                secrets::REDACTED
            } else {
                word
            }));
        }
        line.push_str("\r\n");
        send_to_clients(self.clients.lock().iter(), line.into_bytes(), hard_bytes);
    }
}
