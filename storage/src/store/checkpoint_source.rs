//! What a checkpoint pass needs from the store: the changed slots, and the guarantee that a slot snapshot
//! covers no record that a failover could truncate.

use std::cell::{Cell, OnceCell};
use std::time::Duration;

use holdfast_ids::{Lsn, SlotId};

use super::state::{Store, StoreConfig};
use crate::checkpoint::pass::{SlotSource, StoreChunks};
use crate::checkpoint::slot_snapshot_files::SlotSnapshotFileError;
use crate::checkpoint::slot_snapshot_format::SlotSnapshotBuilder;
use crate::checkpoint::slot_snapshots::SlotSnapshots;
use crate::log::LogHealth;
use crate::node_state::SlotSnapshotRow;
use crate::platform::sabotage::{self, Switch};
use crate::platform::{clock, files, threads};
use crate::slots::{MigrationPhase, Slot};

/// Gives a checkpoint pass access to the store.
pub(super) struct Source<'s> {
    store: &'s Store,
    /// How many times the log had been truncated or replaced when the pass began; see
    /// [`Positions::history_version`](crate::log::Positions::history_version).
    history_version: u64,
    /// Whether slot snapshots wait until the in-sync replicas have the log that they cover.
    must_be_committed: bool,
    /// [`Store::log_bytes_per_checkpoint`], computed at the first use.
    log_bytes: OnceCell<u64>,
    has_met_failover: Cell<bool>,
}

/// How long a checkpoint waits until the in-sync replicas have the log. Then it fails, and another one is
/// tried later.
const COMMIT_MS_MAX: u64 = 10_000;
/// The timeout is extended by the time that sending the missing log takes at this rate, because one command
/// may log gigabytes.
const SLOWEST_BYTES_PER_MS: u64 = 10_000;
/// The timeout while the node stops. It is short, because the replicas may be stopping too, and the node's
/// log contains all data anyway.
const COMMIT_MS_MAX_AT_STOP: u64 = 1000;
/// How often a checkpoint checks whether the replicas have the log.
const COMMIT_PERIOD: Duration = Duration::from_millis(5);

impl<'s> Source<'s> {
    pub(super) fn new(store: &'s Store) -> Self {
        Self {
            store,
            history_version: store.log.positions().history_version(),
            must_be_committed: true,
            log_bytes: OnceCell::new(),
            has_met_failover: Cell::new(false),
        }
    }

    /// A source whose slot snapshots do not wait for in-sync replicas.
    pub(super) fn uncommitted(store: &'s Store) -> Self {
        Self { must_be_committed: false, ..Self::new(store) }
    }

    /// Whether the wait for the commit failed because the shard is electing a master, or has a new one.
    pub(super) fn has_met_failover(&self) -> bool {
        self.has_met_failover.get()
    }

    /// Waits until the log up to `lsn` is committed. A slot snapshot must not cover records that a failover
    /// can truncate, because the whole data would then have to be copied from the new master.
    fn wait_until_committed(&self, lsn: Lsn) -> Result<(), String> {
        if sabotage::is_on(Switch::TruncatedBelowSlotSnapshots) {
            return Ok(());
        }
        let positions = self.store.log.positions();
        let began_ms = clock::monotonic_ms();
        let uncommitted_bytes = lsn.0.saturating_sub(positions.committed_lsn().0);
        let timeout_ms = || {
            if self.store.checkpointer.pace().is_at_full_speed() {
                COMMIT_MS_MAX_AT_STOP
            } else {
                COMMIT_MS_MAX + uncommitted_bytes / SLOWEST_BYTES_PER_MS
            }
        };
        // In a simulated world the caller may be unable to wait. Slot snapshots can then cover too much; this
        // is found when the log is truncated.
        while threads::may_sleep() && positions.committed_lsn() < lsn {
            if positions.history_version() != self.history_version {
                break;
            }
            let waited_ms = clock::monotonic_ms() - began_ms;
            if waited_ms > timeout_ms() {
                self.has_met_failover.set(positions.commits_nothing());
                let committed = positions.committed_lsn();
                return Err(format!(
                    "after {waited_ms} ms the in-sync replicas have the log only up to LSN {committed}"
                ));
            }
            threads::sleep(COMMIT_PERIOD);
        }
        if positions.history_version() != self.history_version {
            self.has_met_failover.set(true);
            return Err("another node is the master now, and this log will be truncated to match it".into());
        }
        Ok(())
    }

    /// As [`SlotSource::copy_slot`], for any type of error that `store` returns.
    pub(super) fn copy_slot_to<E>(
        &self,
        id: SlotId,
        snapshot: &mut SlotSnapshotBuilder,
        store: &mut dyn FnMut(&mut SlotSnapshotBuilder) -> Result<(), E>,
    ) -> Result<(), E> {
        let epoch = || self.store.log.epoch();
        let snapshots =
            SlotSnapshots { slots: &self.store.slots, shard: self.store.shard_id(), epoch: &epoch };
        snapshots.copy(id, snapshot, store)
    }
}

impl SlotSource for Source<'_> {
    fn applied_lsn(&self) -> Lsn {
        self.store.applied_lsn()
    }

    fn log_growth(&self, since: Lsn) -> (u64, u64) {
        if self.store.is_disk_short() {
            // Report the limit as exceeded, so that the pass runs unthrottled. Only this pass can free log
            // space, and until it ends it occupies space that writes need.
            return (1, 0);
        }
        let limit = *self.log_bytes.get_or_init(|| self.store.log_bytes_per_checkpoint());
        // Allow half of the log size that triggers a checkpoint, because records written during this pass
        // count towards the next checkpoint.
        let bound = if limit > 0 { limit / 2 } else { StoreConfig::default().checkpoint_log_size };
        (self.store.log.positions().written_lsn().0.saturating_sub(since.0), bound)
    }

    fn dirty_slots(&self) -> Vec<SlotId> {
        let is_left_out = |slot: &Slot| {
            sabotage::is_on(Switch::CoveredPastArrival) && slot.migration_phase() == MigrationPhase::Arriving
        };
        let needs_snapshot = |slot: &Slot| slot.is_dirty() && !is_left_out(slot);
        let mut dirty: Vec<SlotId> =
            SlotId::all().filter(|&id| self.store.slots.with(id, |slot| needs_snapshot(slot))).collect();
        if self.stage_bytes().is_some() {
            // Snapshot the slots with the oldest unsaved changes first, because they prevent the oldest part
            // of the log from being deleted.
            dirty.sort_by_cached_key(|&id| self.store.slots.with(id, |slot| slot.unsnapshotted_from()));
        }
        dirty
    }

    fn stage_bytes(&self) -> Option<u64> {
        (self.store.log.health() == LogHealth::NoSpace).then(|| self.store.log.segment_size())
    }

    fn covered_without(&self, missing: &[SlotId]) -> Lsn {
        let unsnapshotted_from = |&id: &SlotId| self.store.slots.with(id, |slot| slot.unsnapshotted_from());
        missing.iter().filter_map(unsnapshotted_from).min().unwrap_or(Lsn(u64::MAX))
    }

    fn on_covered(&self, covered: Lsn) {
        self.store.release_log(covered);
    }

    fn copy_slot(
        &self,
        id: SlotId,
        snapshot: &mut SlotSnapshotBuilder,
        store: StoreChunks<'_>,
    ) -> Result<(), SlotSnapshotFileError> {
        self.copy_slot_to(id, snapshot, store)
    }

    fn has_disk_space(&self) -> Result<(), String> {
        let log = &self.store.log;
        let kept_bytes = self.store.bytes_kept_for_log();
        match files::free_bytes(log.directory()) {
            // Writes are stalled until this pass ends, so no space needs to be reserved for the log.
            _ if self.store.is_disk_short() => Ok(()),
            Ok(free_bytes) if free_bytes < kept_bytes => Err(format!(
                "{free_bytes} bytes are free, and the log needs {kept_bytes}; free space on the disk"
            )),
            Ok(_) => Ok(()),
            Err(error) => Err(error.to_string()),
        }
    }

    fn wait_until_safe(&self, lsn: Lsn) -> Result<(), String> {
        let log = &self.store.log;
        self.store.check_log().map_err(|error| error.to_string())?;
        if log.positions().durable_lsn() < lsn {
            log.write_up_to(lsn).and_then(|()| log.sync()).map_err(|error| error.to_string())?;
        }
        let durable = log.positions().durable_lsn();
        if durable < lsn {
            return Err(format!(
                "the log is durable only up to {durable}, which is not far enough for this \
                checkpoint"
            ));
        }
        if self.must_be_committed { self.wait_until_committed(lsn) } else { Ok(()) }
    }

    fn on_snapshotted(&self, id: SlotId, row: &SlotSnapshotRow) {
        self.store.slots.with(id, |slot| slot.mark_snapshotted(row.sequence, row.lsn));
    }
}
