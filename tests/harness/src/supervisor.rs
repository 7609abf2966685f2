//! Plays systemd's part: receives what a node reports through `NOTIFY_SOCKET`.

use std::os::unix::net::UnixDatagram;
use std::time::{Duration, Instant};

use crate::process::Node;

/// Receives what a supervised node reports.
pub struct Supervisor {
    socket: UnixDatagram,
    _directory: tempfile::TempDir,
}

impl Supervisor {
    /// Supervises `node` from its next start on.
    pub fn of(node: &mut Node) -> Self {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let path = directory.path().join("notify");
        node.set_environment("NOTIFY_SOCKET", &path.to_string_lossy());
        Self { socket: UnixDatagram::bind(path).expect("a socket can be bound"), _directory: directory }
    }

    /// Whether the node reports `what` within `timeout`.
    pub fn is_notified(&self, what: &str, timeout: Duration) -> bool {
        let deadline = Instant::now() + timeout;
        let mut buffer = [0; 4096];
        loop {
            let left = deadline.saturating_duration_since(Instant::now());
            if left.is_zero() {
                return false;
            }
            self.socket.set_read_timeout(Some(left)).expect("a timeout can be set");
            if let Ok(length) = self.socket.recv(&mut buffer)
                && String::from_utf8_lossy(&buffer[..length]).lines().any(|line| line == what)
            {
                return true;
            }
        }
    }

    /// Discards what the node has reported so far.
    pub fn discard_notifications(&self) {
        while self.is_notified("never sent", Duration::from_millis(1)) {}
    }
}
