//! Maintains a mark in the data directory which says that every acknowledgement has waited for a disk sync.
//! With this mark, the member's log can decide an election after a power cut. Acknowledgements follow the
//! mark, and the mark follows `appendfsync`. So no sequence of CONFIG SET, restarts and power cuts can leave
//! a mark that is false.

use std::error::Error;
use std::sync::Arc;

use holdfast_cluster::gossip::view::View;
use holdfast_net::platform;
use holdfast_storage::log::FsyncPolicy;
use holdfast_storage::store::Store;
use tokio::task::JoinHandle;

use super::replicas::Replicas;

/// Pause after the mark could not be changed.
const AGAIN_MS: u64 = 10_000;

/// Sets and clears the data directory's mark, which says that every write was synced before it was
/// acknowledged.
pub struct SyncMark {
    store: Arc<Store>,
    replicas: Arc<Replicas>,
    changing: Option<JoinHandle<()>>,
}

impl SyncMark {
    /// Creates the state. The mark stays as the previous process left it.
    pub fn new(store: Arc<Store>, replicas: Arc<Replicas>) -> Self {
        Self { store, replicas, changing: None }
    }

    /// Starts to set or clear the data directory's mark if the mark does not match `appendfsync`. Does not
    /// wait for the disk.
    pub fn follow_policy(&mut self, view: &View) {
        let directory = self.store.directory();
        // If the master has a different `appendfsync`, a mark on this replica would make the master's writes
        // wait for this replica's disk.
        let master_agrees = || {
            view.myself().and_then(|me| me.replica_of).is_none_or(|master| {
                let reported = view.node(master).and_then(|master| master.liveness.positions);
                reported.map_or(directory.identity().synced, |at| at.synced)
            })
        };
        let is_wanted = self.store.log().fsync_policy() == FsyncPolicy::Always && master_agrees();
        let is_due = if is_wanted { !directory.identity().synced } else { directory.acks_wait_for_sync() };
        // After a power cut, keep the mark for now, because the election needs it, even if the node was
        // restarted with a different `appendfsync`.
        if !is_due
            || !directory.is_log_complete()
            || self.changing.as_ref().is_some_and(|task| !task.is_finished())
        {
            return;
        }
        let store = self.store.clone();
        let replicas = self.replicas.clone();
        self.changing = Some(platform::spawn(async move {
            platform::wait_for_simulated_disk(store.log()).await;
            let changed = platform::spawn_blocking(move || change(&store, &replicas, is_wanted)).await;
            if let Err(error) = changed.unwrap_or_else(|error| Err(error.into())) {
                tracing::warn!(%error, "the appendfsync setting cannot be saved in the data directory: until a retry succeeds, writes wait for this disk, \
                 and an election after a power cut may wait for all members");
                platform::sleep_ms(AGAIN_MS).await;
            }
        }));
    }
}

fn change(store: &Store, replicas: &Replicas, is_wanted: bool) -> Result<(), Box<dyn Error + Send + Sync>> {
    if is_wanted {
        return store.directory().mark_synced(|| {
            replicas.refresh();
            Ok(store.log().sync().map(drop)?)
        });
    }
    store.directory().mark_unsynced()?;
    replicas.refresh();
    // The master may be waiting for the sync that the last acknowledgement announced.
    store.log().request_sync();
    Ok(())
}
