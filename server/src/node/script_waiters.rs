//! Keeps a client that sends one long script after another from starving the other clients of its slots.
//!
//! A request that finds its slot locked by a long script does not queue for the lock, because that would
//! block its worker thread. It is retried later instead, and by then the next script would hold the slot. So
//! the end of a long script wakes the waiting requests, and a new script lets them go first.

use std::sync::atomic::{AtomicU64, Ordering};

use holdfast_storage::platform::locks::Mutex;
use tokio::sync::watch;

use crate::platform;

/// New scripts give way to the woken requests for at most this long. The limit matters if the worker thread
/// of such a request is busy with something else.
const PRIORITY_MS: u64 = 100;

/// The requests that wait for the end of a long script.
#[derive(Default)]
pub struct ScriptWaiters {
    channels: Mutex<Channels>,
    /// The end of the woken requests' priority (monotonic clock, ms), or 0 if no request has priority.
    priority_until_ms: AtomicU64,
}

/// Each request holds a receiver of one of these channels until its next attempt begins.
#[derive(Default)]
struct Channels {
    waiting: watch::Sender<()>,
    woken: watch::Sender<()>,
}

impl ScriptWaiters {
    /// Returns a future that completes when the next long script ends, or after `ms_max`.
    pub fn wait(&self, ms_max: u64) -> impl Future<Output = ()> + Send + use<> {
        let mut ended = self.channels.lock().waiting.subscribe();
        async move {
            platform::within_ms(ms_max, ended.changed()).await;
        }
    }

    /// Wakes the waiting requests. Call it when a long script has ended.
    pub fn wake(&self) {
        let mut channels = self.channels.lock();
        if channels.waiting.send(()).is_ok() {
            channels.woken = std::mem::take(&mut channels.waiting);
            self.priority_until_ms.store(platform::monotonic_ms() + PRIORITY_MS, Ordering::Relaxed);
        }
    }

    /// Whether a woken request has yet to begin its next attempt, so that a new script must give way.
    #[inline]
    pub fn have_priority(&self) -> bool {
        self.priority_until_ms.load(Ordering::Relaxed) > 0 && self.are_still_due()
    }

    #[cold]
    fn are_still_due(&self) -> bool {
        let channels = self.channels.lock();
        let are_due = channels.woken.receiver_count() > 0
            && platform::monotonic_ms() < self.priority_until_ms.load(Ordering::Relaxed);
        if !are_due {
            self.priority_until_ms.store(0, Ordering::Relaxed);
        }
        are_due
    }
}
