//! Applies the received records that the store has deferred, while further records are logged and
//! acknowledged.

use std::sync::atomic::Ordering;

use holdfast_net::platform;
use holdfast_storage::platform::threads;
use holdfast_storage::slots::ReplayError;

use super::FollowTask;
use super::error::FollowError;
use crate::status::replication::LinkState;

/// The pause between two checks while the backlog of records to apply is full.
const BACKLOG_PAUSE_MS: u64 = 2;

impl FollowTask {
    /// If received records are waiting to be applied, applies them on another thread.
    pub(super) fn apply_waiting(&mut self) {
        let store = &self.context.member.store;
        if self.applying.is_none() && store.has_waiting_records() {
            let store = store.clone();
            self.applying = Some(platform::spawn(async move {
                if let delay_ms @ 1.. = threads::apply_delay().as_millis() as u64 {
                    platform::sleep_ms(delay_ms).await;
                }
                // Logged here, because the receiver may have stopped.
                let log = |error: &ReplayError| tracing::warn!(%error, "records from the master could not be applied");
                platform::spawn_blocking(move || store.apply_waiting().inspect_err(log)).await
            }));
        }
    }

    /// Discards the local data, because the master's records do not apply to them. The master then sends
    /// everything again.
    pub(super) async fn on_mismatch(&mut self, error: ReplayError) -> FollowError {
        if error.is_newer() {
            return FollowError::Newer(error.to_string());
        }
        tracing::warn!(%error, "discarding this node's data and copying them from the master: the data do not match the log");
        match self.start_over().await {
            Ok(()) => FollowError::DataMismatch(error.to_string()),
            Err(error) => error,
        }
    }

    /// Stops following this master, whose log needs a newer version of holdfast. A full copy would only
    /// replace the data with data that this version cannot read.
    pub(super) async fn wait_for_upgrade(mut self, what: String) {
        tracing::error!(
            what,
            "a later version has written the master's log: replication has stopped. Upgrade holdfast on \
             this replica: it keeps its data, and follows again after its upgrade"
        );
        self.set_link_state(LinkState::Connecting);
        self.apply_waiting();
        self.context.status.needs_newer.store(true, Ordering::Relaxed);
        self.stopped.wait_for(|stopped| *stopped).await.ok();
        self.context.status.needs_newer.store(false, Ordering::Relaxed);
    }

    /// Waits until the backlog of records to apply has room. The wait happens here, because the store itself
    /// would block until the whole backlog is applied.
    pub(super) async fn wait_for_backlog(&mut self) -> Result<(), FollowError> {
        while self.applying.as_ref().is_some_and(|work| !work.is_finished()) && self.store().is_backlog_full()
        {
            self.pause(BACKLOG_PAUSE_MS).await?;
        }
        Ok(())
    }
}
