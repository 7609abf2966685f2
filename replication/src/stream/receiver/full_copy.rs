//! Receives a full copy of the master's data, and backs off when copies fail.

use holdfast_ids::{Epoch, Lsn};
use holdfast_net::links::peer_error::PeerError;
use holdfast_net::platform;
use holdfast_storage::store::Store;

use super::error::FollowError;
use super::{FollowTarget, FollowTask, PAUSE_MAX_MS};
use crate::status::replication::LinkState;
use crate::stream::copy_in::{CopyIn, CopyInError};

/// The longest pause before a failed full copy is retried.
pub(super) const COPY_PAUSE_MAX_MS: u64 = 60_000;

/// The backoff after `failed_copies` full copies in a row have failed. A disk that is too small for the data
/// stays too small until an operator acts, and each failed copy costs the master and the network as much as a
/// successful one.
pub(super) fn pause_before_copy_ms(failed_copies: u32) -> u64 {
    match failed_copies {
        0 => 0,
        failed => (PAUSE_MAX_MS << failed.min(10)).min(COPY_PAUSE_MAX_MS),
    }
}

impl FollowTask {
    pub(super) fn backoff_of_copies_ms(&self) -> u64 {
        pause_before_copy_ms(self.failed_copies)
    }

    pub(super) async fn begin_copy(
        &mut self,
        start_lsn: Lsn,
        history: Vec<(u64, u64)>,
        resume_slot: u16,
    ) -> Result<(), FollowError> {
        self.set_link_state(LinkState::Copying);
        if self.copy.as_ref().is_some_and(|copy| copy.is_continued_by(start_lsn, resume_slot)) {
            tracing::info!(master = %self.target.master, resume_slot, "resuming the copy of the master's data");
            return Ok(());
        }
        if resume_slot > 0 {
            self.copy = None;
            return Err(PeerError::UnexpectedMessage(
                "the master tried to resume a full copy that this node has not begun",
            )
            .into());
        }
        tracing::info!(master = %self.target.master, start_lsn = start_lsn.0, "starting a full copy of the master's data");
        let FollowTarget { shard, epoch, .. } = self.target;
        let history = history.into_iter().map(|(epoch, lsn)| (Epoch(epoch), Lsn(lsn))).collect();
        let begin = move |store: &Store| CopyIn::begin(store, shard, epoch, start_lsn, history);
        self.copy = Some(self.replace_data(begin).await??);
        Ok(())
    }

    pub(super) async fn with_copy(
        &mut self,
        work: impl FnOnce(&mut CopyIn, &Store) -> Result<(), CopyInError> + Send + 'static,
    ) -> Result<(), FollowError> {
        let Some(mut copy) = self.copy.take() else {
            return Err(PeerError::UnexpectedMessage(
                "a slot snapshot arrived, but no full copy is in progress",
            )
            .into());
        };
        let (member, epoch) = (self.context.member.clone(), self.target.epoch);
        let work = move || {
            let result = member.run_for_master(epoch, |store| work(&mut copy, store));
            (copy, result)
        };
        let (copy, result) = platform::spawn_blocking(work).await?;
        match result? {
            Ok(()) => {
                self.copy = Some(copy);
                Ok(())
            }
            // The copy is abandoned, because its data may be incomplete. A new copy begins from the start.
            Err(error) => {
                self.failed_copies += 1;
                let pause_ms = self.backoff_of_copies_ms();
                let (received_bytes, missing_bytes) = copy.received_and_missing_bytes();
                tracing::warn!(%error, received_bytes, missing_bytes, pause_ms, "a copy of the master's data has failed, and will be retried after a pause. If the disk is full, free at least as many bytes as missing_bytes shows");
                Err(error.into())
            }
        }
    }

    pub(super) async fn complete_copy(&mut self) -> Result<(), FollowError> {
        let written = self.context.member.written().lsn;
        if !self.copy.as_ref().is_some_and(|copy| copy.is_complete_at(written)) {
            return Ok(());
        }
        let Some(copy) = self.copy.take() else { return Ok(()) };
        let store = self.store();
        platform::spawn_blocking(move || copy.complete(&store)).await??;
        self.failed_copies = 0;
        tracing::info!(master = %self.target.master, lsn = written.0, "the copy is complete");
        self.context.member.changed.notify_one();
        self.on_streaming().await
    }
}
