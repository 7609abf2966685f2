//! Keeps clients that send one long script after another from starving the other clients of their slots.
//!
//! A request that finds its slot locked by a long script does not queue for the lock, because that would
//! block its worker thread. It is retried later instead, and by then the next script would hold the slot. So
//! the end of a long script wakes the waiting requests, and a script gives way to every woken request that
//! has waited for longer than the script itself.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use holdfast_storage::platform::locks::Mutex;
use tokio::sync::watch;

use crate::client::session::ScriptWait;
use crate::platform;

/// Scripts give way to the woken requests for at most this long. The limit matters if the worker thread of
/// such a request is busy with something else.
const PRIORITY_MS: u64 = 100;
/// A script that gives way is retried after this long.
const GIVE_WAY_MS: u64 = 2;

/// The requests that wait for the end of a long script.
#[derive(Default)]
pub struct ScriptWaiters {
    queue: Arc<Mutex<Queue>>,
    ended: watch::Sender<()>,
    next_ticket: AtomicU64,
    /// The end of the woken requests' priority (monotonic clock, ms), or 0 if no request has priority.
    priority_until_ms: AtomicU64,
}

/// The tickets of the requests that are between two attempts.
#[derive(Default)]
struct Queue {
    /// These requests wait for a script that is still running.
    waiting: BTreeSet<u64>,
    /// These requests are about to begin their next attempt.
    woken: BTreeSet<u64>,
}

/// Takes a ticket out of the queue when the request's next attempt begins, or when its client is gone.
struct Place {
    queue: Arc<Mutex<Queue>>,
    ticket: u64,
}

impl Drop for Place {
    fn drop(&mut self) {
        let mut queue = self.queue.lock();
        queue.waiting.remove(&self.ticket);
        queue.woken.remove(&self.ticket);
    }
}

impl ScriptWaiters {
    /// Begins the wait of a request. The request keeps the result until it has run.
    pub fn begin_wait(&self) -> ScriptWait {
        let ticket = self.next_ticket.fetch_add(1, Ordering::Relaxed);
        ScriptWait { ticket, began_ms: platform::monotonic_ms() }
    }

    /// Returns a future that completes when the next long script ends, or after `ms_max`.
    pub fn wait(&self, wait: ScriptWait, ms_max: u64) -> impl Future<Output = ()> + use<> {
        let mut ended = self.ended.subscribe();
        self.queue.lock().waiting.insert(wait.ticket);
        let place = Place { queue: self.queue.clone(), ticket: wait.ticket };
        async move {
            platform::within_ms(ms_max, ended.changed()).await;
            drop(place);
        }
    }

    /// Returns the future that a script awaits when it gives way. Younger scripts give way to it meanwhile.
    pub fn give_way(&self, wait: ScriptWait) -> impl Future<Output = ()> + use<> {
        self.queue.lock().woken.insert(wait.ticket);
        let place = Place { queue: self.queue.clone(), ticket: wait.ticket };
        async move {
            platform::sleep_ms(GIVE_WAY_MS).await;
            drop(place);
        }
    }

    /// Wakes the waiting requests. Call it when a long script, or its rollback, has ended.
    pub fn wake(&self) {
        let mut queue = self.queue.lock();
        let Queue { waiting, woken } = &mut *queue;
        woken.append(waiting);
        if !woken.is_empty() {
            self.priority_until_ms.store(platform::monotonic_ms() + PRIORITY_MS, Ordering::Relaxed);
        }
        drop(queue);
        self.ended.send_replace(());
    }

    /// Whether a script must give way to a woken request. `own` is the script's wait, if it has waited.
    #[inline]
    pub fn have_priority_over(&self, own: Option<ScriptWait>) -> bool {
        self.priority_until_ms.load(Ordering::Relaxed) > 0 && self.is_older_request_woken(own)
    }

    #[cold]
    fn is_older_request_woken(&self, own: Option<ScriptWait>) -> bool {
        let queue = self.queue.lock();
        if platform::monotonic_ms() >= self.priority_until_ms.load(Ordering::Relaxed) {
            self.priority_until_ms.store(0, Ordering::Relaxed);
            return false;
        }
        queue.woken.first().is_some_and(|oldest| own.is_none_or(|own| *oldest < own.ticket))
    }
}
