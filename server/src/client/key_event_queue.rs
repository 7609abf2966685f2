//! Messages that no client's request caused: a key has expired, or was evicted. They wait here for a worker,
//! which sends them when the log is committed up to the change that they report.

use std::sync::{Arc, OnceLock};

use holdfast_replication::Published;
use holdfast_storage::log::ReplyPoint;
use holdfast_storage::platform::locks::Mutex;
use tokio::sync::Notify;

/// The queue's capacity; further messages are dropped. Keyspace notifications may be lost in Redis, too.
const QUEUED_MAX: usize = 1 << 17;

/// A message to publish.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Publication {
    /// The message.
    pub published: Published,
    /// Only this node's clients get it.
    pub only_here: bool,
}

impl Publication {
    /// Memory that it takes, bytes.
    pub fn memory_bytes(&self) -> usize {
        size_of::<Self>() + self.published.channel.len() + self.published.message.len()
    }
}

/// A message, and the log position of the change that it reports.
pub type QueuedPublication = (ReplyPoint, Publication);

/// The waiting messages of one node.
#[derive(Default)]
pub struct KeyEventQueue {
    queued: Mutex<Vec<QueuedPublication>>,
    worker: OnceLock<Arc<Notify>>,
}

impl KeyEventQueue {
    /// Makes the worker that `wake` wakes responsible for the messages; `false`: another worker has already
    /// claimed them.
    pub fn claim(&self, wake: &Arc<Notify>) -> bool {
        self.worker.set(wake.clone()).is_ok()
    }

    /// Adds messages, which may be sent when the log is committed up to `point`.
    pub fn push(&self, point: ReplyPoint, publications: Vec<Publication>) {
        if publications.is_empty() {
            return;
        }
        let mut queued = self.queued.lock();
        let room = QUEUED_MAX.saturating_sub(queued.len());
        if room < publications.len() {
            tracing::warn!("messages about keys are lost: more than {QUEUED_MAX} wait for the log");
        }
        queued.extend(publications.into_iter().take(room).map(|publication| (point, publication)));
        drop(queued);
        if let Some(worker) = self.worker.get() {
            worker.notify_one();
        }
    }

    /// Takes all waiting messages.
    pub fn take(&self) -> Vec<QueuedPublication> {
        std::mem::take(&mut *self.queued.lock())
    }
}
