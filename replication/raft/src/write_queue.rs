//! Keeps the leader's queue of changes short. Raft syncs each change separately, and sends nothing until its
//! queue is empty. Nodes retry a proposal every second until they see the change. Without a limit, the queue
//! would therefore grow faster than it drains on a slow disk.

use holdfast_cluster::Change;
use holdfast_storage::platform::locks::Mutex;
use tokio::sync::{Semaphore, SemaphorePermit, watch};

use super::disk_time::DiskTime;
use super::settings::CHANGES_AT_ONCE;

/// The changes that are waiting for this node's Raft, or that Raft is processing.
pub struct WriteQueue {
    /// Each change with the index of its entry, once that is committed.
    under_way: Mutex<Vec<(Change, watch::Receiver<Option<u64>>)>>,
    turns: Semaphore,
}

/// A change's place in the queue. Dropping it frees the place.
pub struct Place(watch::Sender<Option<u64>>);

impl Place {
    /// Notes that the change is committed at `index`.
    pub fn set_committed(&self, index: u64) {
        self.0.send_replace(Some(index));
    }
}

impl Default for WriteQueue {
    fn default() -> Self {
        Self { under_way: Mutex::default(), turns: Semaphore::new(CHANGES_AT_ONCE) }
    }
}

impl WriteQueue {
    /// Adds a change to the queue, and waits until an equal change that was queued earlier has finished.
    /// Returns the index of the earlier change if it was committed in the meantime.
    pub async fn enter(&self, change: &Change) -> (Place, Option<u64>) {
        let (place, committed) = watch::channel(None);
        let earlier = {
            let mut under_way = self.under_way.lock();
            under_way.retain(|(_, committed)| committed.has_changed().is_ok());
            let earlier = under_way.iter().rfind(|(other, _)| other == change).map(|(_, its)| its.clone());
            under_way.push((change.clone(), committed));
            earlier
        };
        let index = match earlier {
            Some(mut earlier) => earlier.wait_for(Option::is_some).await.ok().and_then(|index| *index),
            None => None,
        };
        (Place(place), index)
    }

    /// Whether a change that satisfies `is_such` is under way.
    pub fn has(&self, is_such: impl Fn(&Change) -> bool) -> bool {
        self.under_way
            .lock()
            .iter()
            .any(|(change, committed)| committed.has_changed().is_ok() && is_such(change))
    }

    /// On a slow disk, waits until Raft may get one more change. The caller holds its turn until it drops the
    /// returned permit.
    pub async fn wait_for_turn(&self, disk: &DiskTime) -> Option<SemaphorePermit<'_>> {
        if disk.is_slow() || disk.is_busy() { self.turns.acquire().await.ok() } else { None }
    }
}
