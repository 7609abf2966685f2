//! Opens the data of a directory: loads the slot snapshots, then replays the log from where the snapshots
//! end.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use holdfast_ids::{FormatLevel, LogPoint, Lsn};

use super::data_state::{DataState, SharedDataState};
use super::disk_use::NewestDecision;
use super::error::StoreError;
use super::replay;
use super::state::{Received, Store, StoreConfig};
use super::truncate::newest_snapshotted;
use crate::checkpoint::load;
use crate::checkpoint::manifest::Manifest;
use crate::checkpoint::pass::{Checkpointer, PassSettings};
use crate::checkpoint::slot_snapshots::LoadIntoSlots;
use crate::data_dir::{DataDir, quarantine_limit};
use crate::log::{Log, RecordView, Recovery, VisitError};
use crate::platform::clock;
use crate::platform::locks::{LongMutex, Mutex};
use crate::slots::Slots;

/// Name under which the log of an unfinished copy is quarantined.
const INCOMPLETE_WAL: &str = "incomplete-wal";

/// What [`Store::open`] has loaded.
#[derive(Clone, Debug, Default)]
pub struct Restart {
    /// Number of keys loaded from slot snapshots.
    pub snapshot_keys: u64,
    /// Number of log records applied on top of the slot snapshots.
    pub records: u64,
    /// The result of the log's recovery.
    pub recovery: Recovery,
    /// Duration of the start.
    pub took_ms: u64,
}

impl Store {
    /// Opens the data of a directory, or creates it: loads the snapshots, then replays the log from where
    /// they end.
    ///
    /// # Errors
    /// When anything in the directory is damaged or missing, belongs to another shard, or was written by a
    /// newer version. The message names the file, the offset and the slot.
    pub fn open(root: &Path, config: StoreConfig) -> Result<(Arc<Self>, Restart), StoreError> {
        Self::open_with(root, config, false)
    }

    /// Opens the data of a directory whose snapshots are damaged, missing or cut. The log is complete and
    /// shows which LSN this node had reached. The slots are empty, and the data count as incomplete until
    /// they were copied from another member of the shard ([`Store::restart_as_empty_member`] begins that).
    /// This state is not stored: the next start finds the damage again.
    ///
    /// # Errors
    /// As [`Store::open`], except for damaged snapshots.
    pub fn open_damaged(
        root: &Path,
        config: StoreConfig,
        what: &StoreError,
    ) -> Result<(Arc<Self>, Restart), StoreError> {
        let (store, restart) = Self::open_with(root, config, true)?;
        store.with_scrub(|scrub| scrub.note_damaged_snapshots(what.to_string()));
        Ok((store, restart))
    }

    /// Opens a data directory that is older than its node's last start. The data are kept, but are treated as
    /// damaged until a full copy arrives from another member of the shard, as with [`Self::open_damaged`].
    ///
    /// # Errors
    /// As [`Store::open`], except for damaged slot snapshots.
    pub fn open_outdated(root: &Path, config: StoreConfig) -> Result<(Arc<Self>, Restart), StoreError> {
        Self::open_with(root, config, true)
    }

    /// Lets commands use the formats of `level`. Older programs refuse the directory from then on. Waits for
    /// the disk.
    ///
    /// # Errors
    /// When the directory's header cannot be written. The level stays as it was.
    pub fn use_format_level(&self, level: FormatLevel) -> Result<(), StoreError> {
        self.directory.raise_format_level(level)?;
        self.slots.set_format_level(level);
        Ok(())
    }

    fn open_with(
        root: &Path,
        config: StoreConfig,
        damaged: bool,
    ) -> Result<(Arc<Self>, Restart), StoreError> {
        let started_ms = clock::monotonic_ms();
        let directory = Arc::new(DataDir::open_or_create(root, None)?);
        let open_manifest = match (directory.identity().incomplete, damaged) {
            (true, _) => Manifest::open_void,
            (false, true) => Manifest::open_unusable,
            (false, false) => Manifest::open,
        };
        let manifest = Arc::new(open_manifest(directory.clone())?);
        if directory.identity().incomplete {
            tracing::warn!(
                "the copy of a master's data was not finished; the data received so far are quarantined, \
                 and the copy starts again"
            );
            if Log::has_segments(&directory.wal())? {
                directory.quarantine(&directory.wal(), INCOMPLETE_WAL)?;
            }
            if let Err(error) = quarantine_limit::keep_within(
                &directory.quarantine_dir(),
                INCOMPLETE_WAL,
                config.retain_bytes,
            ) {
                tracing::warn!(%error, "logs of earlier copies that were not finished could not be removed");
            }
        }
        let slots = Slots::default();
        let loaded = if damaged {
            load::LoadReport::default()
        } else {
            load::load_all(&manifest, config.load_threads, &LoadIntoSlots(&slots))?
        };
        let identity = directory.identity();
        slots.set_format_level(identity.format_level);
        let covered = manifest.covered_lsn();
        // A node begins its log before it joins a cluster, and before slot snapshots cover anything.
        let has_had_a_log = identity.has_log || identity.in_group || covered > Lsn::ZERO;
        if has_had_a_log && !identity.incomplete && !Log::has_segments(&directory.wal())? {
            return Err(StoreError::LogLost { path: directory.wal() });
        }
        let mut log_config = config.log.clone();
        log_config.boot = directory.boot();
        let wal = directory.wal();
        let shard = identity.shard;
        let (opened, records) = if damaged {
            // The log may be all that is left of a slot whose snapshot is damaged, so no part of the log is
            // discarded.
            let mut ignore = |_: &RecordView<'_>| -> Result<(), VisitError> { Ok(()) };
            (Log::open(&wal, shard, &log_config, covered, covered, &mut ignore), 0)
        } else {
            let newest = manifest.rows().rows.values().map(|row| row.epoch).max();
            let covered = LogPoint { epoch: newest.unwrap_or_default(), lsn: covered };
            let replayed = replay::on_threads(&slots, config.load_threads, |replay| {
                let log = Log::open_covered(&wal, shard, &log_config, covered, replay);
                (log, replay.applied())
            });
            replayed.map_err(StoreError::Thread)?
        };
        let (log, recovery) = opened?;
        directory.set_has_log()?;
        if recovery.quarantine.is_some() {
            // Other members of the shard may have the records that are missing here, and may have
            // acknowledged them.
            directory.mark_log_incomplete()?;
        }
        let snapshotted = newest_snapshotted(&manifest);
        if recovery.end < snapshotted {
            // New records would get LSNs that the slot snapshots cover already, and the next start would skip
            // them.
            return Err(StoreError::LogEndsEarly { path: directory.wal(), end: recovery.end, snapshotted });
        }
        let restart = Restart {
            snapshot_keys: loaded.keys,
            records,
            recovery,
            took_ms: clock::monotonic_ms() - started_ms,
        };
        let received = Received::default();
        let store = Self {
            directory,
            keys_at_start: slots.key_count(),
            changes_at_start: records,
            changes_at_checkpoint: AtomicU64::new(0),
            slots,
            log,
            checkpointer: Checkpointer::new(manifest, PassSettings::default()),
            checkpoint_log_size: AtomicU64::new(config.checkpoint_log_size),
            retain_bytes: AtomicU64::new(config.retain_bytes),
            config,
            needed_by_replicas: Mutex::default(),
            needed_by_psync_replicas: Mutex::default(),
            needed_by_sessions: Mutex::default(),
            needed_by_archive: Mutex::default(),
            needed_by_standby: Mutex::default(),
            maintaining: LongMutex::new(()),
            last_checkpoint_at_ms: AtomicU64::new(clock::wall_clock_ms()),
            failed_checkpoints: AtomicU64::new(0),
            checkpoint_pause: Mutex::default(),
            disk_decision: NewestDecision::default(),
            scrub: LongMutex::default(),
            scrub_stats: Mutex::default(),
            unapplied_from: received.waiting.unapplied_from.clone(),
            receiving: LongMutex::new(received),
            applying: LongMutex::new(()),
            state: SharedDataState::new(match (damaged, identity.incomplete) {
                (true, _) => DataState::Damaged,
                (false, true) => DataState::Copying,
                (false, false) => DataState::Complete,
            }),
        };
        if let Some(damage) = &restart.recovery.discarded {
            store.with_scrub(|scrub| scrub.count_repaired_at_start(damage.clone()));
        }
        // Limits the quarantined data: the recovery after a crash may have added segments.
        store.limit_quarantine();
        Ok((Arc::new(store), restart))
    }
}
