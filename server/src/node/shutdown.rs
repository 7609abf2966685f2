//! Asks the node to stop.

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
}

impl Shutdown {
    /// Asks the node to stop.
    pub fn request(&self, request: ShutdownRequest) {
        *self.request.lock() = Some(request);
        self.requested.notify_one();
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
