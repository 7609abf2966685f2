//! Applies the records that the store has left for later, while further ones are logged and acknowledged.

use holdfast_net::platform;
use holdfast_storage::platform::threads;
use holdfast_storage::slots::ReplayError;

use super::{FollowError, FollowTask};

/// Pause between two looks at a full backlog.
const BACKLOG_PAUSE_MS: u64 = 2;

impl FollowTask {
    /// If received records wait, applies them on another thread.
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

    /// Waits until the backlog has room. The store itself would wait until all of it is applied.
    pub(super) async fn wait_for_backlog(&mut self) -> Result<(), FollowError> {
        while self.applying.as_ref().is_some_and(|work| !work.is_finished()) && self.store().is_backlog_full()
        {
            self.pause(BACKLOG_PAUSE_MS).await?;
        }
        Ok(())
    }
}
