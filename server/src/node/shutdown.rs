//! Asks the node to stop.

use std::sync::atomic::{AtomicBool, Ordering};

use holdfast_storage::platform::locks::Mutex;
use tokio::sync::Notify;

/// How the node is to stop.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ShutdownRequest {
    /// Take a checkpoint first, so that the next start is quick.
    pub checkpoint: bool,
    /// A master hands over to a replica before anything else.
    pub hand_over: bool,
}

/// Whether the node was asked to stop, and how.
#[derive(Default)]
pub struct Shutdown {
    request: Mutex<Option<ShutdownRequest>>,
    requested: Notify,
    is_closing: AtomicBool,
}

impl Shutdown {
    /// Asks the node to stop.
    pub fn request(&self, request: ShutdownRequest) {
        *self.request.lock() = Some(request);
        self.requested.notify_one();
    }

    /// Records that the shutdown has finished its handover to a replica, if there was one.
    pub fn note_closing(&self) {
        self.is_closing.store(true, Ordering::Relaxed);
    }

    /// Whether the shutdown has finished its handover; see [`Self::note_closing`].
    pub fn is_closing(&self) -> bool {
        self.is_closing.load(Ordering::Relaxed)
    }

    /// Ends when the node was asked to stop.
    pub async fn requested(&self) -> ShutdownRequest {
        loop {
            if let Some(request) = *self.request.lock() {
                return request;
            }
            self.requested.notified().await;
        }
    }
}
