//! Makes writes wait when the log grows faster than checkpoints free it. A checkpoint needs disk space for
//! its slot snapshots before it can free log. If writes used up that space, no checkpoint could ever free
//! anything again.

use std::sync::atomic::Ordering;

use super::disk_use::{Decision, DiskUse};
use super::state::Store;
use crate::log::LogHealth;
use crate::platform::{clock, files};

/// Time between two decisions while writes wait.
const PERIOD_MS: u64 = 10;

impl Store {
    /// Whether writes have to wait until a checkpoint has freed disk space. Ask again after a moment.
    #[inline]
    pub fn must_writes_wait(&self) -> bool {
        let written = self.log.positions().written_lsn().0;
        written >= self.disk_decision.holds_up_to.load(Ordering::Relaxed) && self.decide_on_writes(written)
    }

    #[cold]
    fn decide_on_writes(&self, written: u64) -> bool {
        let now_ms = clock::monotonic_ms();
        if now_ms < self.disk_decision.waits_until_ms.load(Ordering::Relaxed) {
            return true;
        }
        let may_decide = self.log.health() == LogHealth::Good && self.is_complete() && self.has_checkpoints();
        let of_disk = self.disk_use();
        let decision = if may_decide { of_disk.decide(self.has_checkpoint_failed()) } else { Decision::Run };
        let waits = decision == Decision::Wait;
        let until_ms = if waits { now_ms + PERIOD_MS } else { 0 };
        let have_waited = self.disk_decision.waits_until_ms.swap(until_ms, Ordering::Relaxed) > 0;
        if waits && !have_waited {
            tracing::info!(
                free_bytes = of_disk.free,
                log_bytes = of_disk.log,
                image_bytes = of_disk.snapshots,
                "the log has grown faster than checkpoints free it: writes wait for a checkpoint to finish, \
                 because the checkpoint needs all remaining disk space"
            );
        }
        match decision {
            Decision::Run => {
                let next = written + of_disk.segment / 8;
                self.disk_decision.holds_up_to.store(next, Ordering::Relaxed);
            }
            Decision::Wait => {}
            Decision::Refuse => self.log.refuse_until_free(of_disk.wanted()),
        }
        waits
    }

    /// Forces a new decision at the next write, because a checkpoint has ended.
    pub(super) fn decide_on_writes_anew(&self) {
        self.disk_decision.holds_up_to.store(0, Ordering::Relaxed);
        self.disk_decision.waits_until_ms.store(0, Ordering::Relaxed);
        if self.disk_use().decide(self.has_checkpoint_failed()) == Decision::Run {
            self.log.refuse_until_free(0);
        }
    }

    /// Whether writes wait for a checkpoint, or are refused because the disk is full. The checkpoint then
    /// runs unthrottled, and reserves no space for the log.
    pub(super) fn is_disk_short(&self) -> bool {
        self.disk_decision.waits_until_ms.load(Ordering::Relaxed) > 0
            || self.log.health() == LogHealth::NoSpace
    }

    fn disk_use(&self) -> DiskUse {
        let progress = self.checkpointer.progress();
        let (slots, done) = progress.slots();
        let all = self.slots.data_bytes();
        let snapshots = if progress.is_running() && slots > 0 {
            (u128::from(all) * u128::from(slots.saturating_sub(done)) / u128::from(slots)) as u64
        } else {
            all
        };
        DiskUse {
            // A disk that cannot report its free space has another problem, which the next write will report.
            free: files::free_bytes(self.log.directory()).unwrap_or(u64::MAX),
            log: self.log.positions().written_lsn().since(self.manifest().covered_lsn()),
            snapshots,
            segment: self.log.segment_size(),
        }
    }
}
