//! The progress of this node's archive, and the log that is retained for it. `upload.rs` does the work.

use std::sync::atomic::{AtomicBool, AtomicU64};

use holdfast_archive::ArchiveError;
use holdfast_archive::upload::{Progress, Uploader, Verdict};
use holdfast_ids::Lsn;
use holdfast_storage::platform::files;
use holdfast_storage::platform::locks::Mutex;
use holdfast_storage::store::Store;

use crate::config::Config;
use crate::platform;

/// The archive counts as behind when its lag exceeds `archive-delay` by this much.
const GRACE_MS: u64 = 5000;

/// The name and bytes of a backup's object, or the error that ended the backup.
pub type BackupObject = holdfast_archive::Result<(String, Vec<u8>)>;

/// The latest report of the archive's thread.
#[derive(Clone, Default, Debug)]
pub struct Report {
    /// The archive's URL.
    pub url: String,
    /// The upload's progress.
    pub progress: Progress,
    /// The result of the archive's checks.
    pub verdict: Verdict,
    /// The number of the latest repair request that the archive's thread has started to handle; see
    /// [`ArchiveState::repairs`].
    pub repair: u64,
    /// Whether the archive's thread has run at least one upload step for this archive.
    pub has_begun: bool,
    /// The node is a replica.
    pub is_replica: bool,
    /// The error of the last step or check; empty if there was none.
    pub error: String,
    /// The last step or check failed because an encryption key is missing. Waiting for the storage does not
    /// help then.
    pub lacks_key: bool,
    /// The time since which this node has been responsible for uploading (wall clock, ms). `None` if the node
    /// is not responsible.
    pub due_since_ms: Option<u64>,
}

/// The state of the archive, as INFO shows it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Health {
    /// No archive is configured.
    Off,
    /// The last check found everything that a restore needs, and the archive is within `archive-delay`.
    Ok,
    /// This node has not checked the archive yet.
    Starting,
    /// The storage fails or is slow, but this node still has everything that the archive lacks.
    Behind,
    /// An object needed to restore the latest state is missing until the master repairs it, or an encryption
    /// key is missing.
    Damaged,
    /// The archive contains more than one branch of this shard's log, that is, histories that have diverged.
    Forked,
    /// This node cannot see, or cannot decrypt, the other nodes' uploads.
    Unshared,
    /// The present point in time cannot be restored, until the snapshots of all slots are uploaded.
    Gap,
}

impl Health {
    /// Its name in INFO.
    pub fn name(self) -> &'static str {
        match self {
            Self::Off => "off",
            Self::Ok => "ok",
            Self::Starting => "starting",
            Self::Damaged => "damaged",
            Self::Forked => "forked",
            Self::Unshared => "unshared",
            Self::Behind => "behind",
            Self::Gap => "gap",
        }
    }
}

impl Report {
    /// Records the node's role before a step.
    pub fn note_role(&mut self, is_master: bool, is_replica: bool) {
        let is_due = is_master || self.progress.timeline.is_some();
        self.due_since_ms = is_due.then(|| self.due_since_ms.unwrap_or_else(platform::wall_clock_ms));
        self.is_replica = is_replica;
    }

    /// Records the outcome of an uploader step. `uploader` is `None` while the storage cannot be opened.
    pub fn note_step(&mut self, uploader: Option<&Uploader>, error: Option<&ArchiveError>) {
        self.progress = uploader.map(|uploader| uploader.progress).unwrap_or_default();
        self.verdict = uploader.map(|uploader| uploader.verdict().clone()).unwrap_or_default();
        let error = error.or(self.verdict.error.as_ref());
        self.lacks_key = matches!(error, Some(ArchiveError::Key(_)));
        self.error = error.map(ToString::to_string).unwrap_or_default();
    }

    /// How far the archive lags behind the acknowledged writes, ms; 0 unless this node uploads.
    pub fn behind_ms(&self) -> u64 {
        let since =
            |due_ms: u64| if self.progress.complete_ms > 0 { self.progress.complete_ms } else { due_ms };
        self.due_since_ms.map_or(0, |due_ms| platform::wall_clock_ms().saturating_sub(since(due_ms)))
    }

    /// The archive's health, derived from this report.
    pub fn health(&self, store: &Store, config: &Config) -> Health {
        let Progress { archived, timeline, restorable_from_ms, .. } = self.progress;
        let is_released = archived.is_some_and(|archived| archived < store.log().first_lsn());
        if config.archive.is_empty() {
            Health::Off
        } else if self.due_since_ms.is_some()
            && (is_released || timeline.is_some() && restorable_from_ms.is_none())
        {
            Health::Gap
        } else if self.lacks_key {
            Health::Damaged
        } else if !self.error.is_empty() || self.behind_ms() > config.archive_delay * 1000 + GRACE_MS {
            Health::Behind
        } else if !self.has_begun || self.due_since_ms.is_some() && timeline.is_none() {
            Health::Starting
        } else if !self.verdict.rivals.is_empty() {
            Health::Forked
        } else if self.verdict.damage.is_some() || self.verdict.is_reuploading {
            Health::Damaged
        } else if !self.verdict.absent.is_empty() && (self.is_replica || timeline.is_some())
            || self.verdict.other_key.is_some()
        {
            Health::Unshared
        } else {
            Health::Ok
        }
    }

    /// A one-line description of the problem behind `health`; empty if none is known.
    pub fn trouble(&self, health: Health) -> String {
        let Verdict { rivals, absent, other_key, damage, .. } = &self.verdict;
        match health {
            Health::Forked => {
                let own = self.progress.timeline.unwrap_or_default().number;
                let others = rivals.iter();
                let others: Vec<String> = others.map(u64::to_string).collect();
                format!(
                    "this node writes the timeline {own} of the archive, but a different log was found in {}",
                    others.join(" and ")
                )
            }
            Health::Damaged if !self.lacks_key => damage.clone().unwrap_or_else(|| {
                "another node has written to this node's timeline (its part of the shard's \
                 log in the archive)"
                    .to_owned()
            }),
            Health::Unshared if let Some(why) = other_key => {
                format!("another shard uses a different archive-key-file: {why}")
            }
            Health::Unshared => {
                let shards: Vec<String> =
                    absent.iter().map(|shard| shard.to_string()[..8].to_owned()).collect();
                format!("this node sees no uploads of the shard {} in the archive", shards.join(" and "))
            }
            _ => self.error.clone(),
        }
    }
}

/// What the archive's threads share with the node.
#[derive(Default)]
pub struct ArchiveState {
    report: Mutex<Report>,
    /// While a backup runs: the first LSN that it still needs.
    pub backup: Mutex<Option<Lsn>>,
    /// The thread that uploads has been started.
    pub has_thread: AtomicBool,
    /// Asks the upload thread to upload all committed records at once.
    pub is_asked: AtomicBool,
    /// Number of repairs that were asked for.
    pub repairs: AtomicU64,
}

impl ArchiveState {
    /// The latest report, or an empty one if the configured archive has changed since.
    pub fn report(&self, config: &Config) -> Report {
        let report = self.report.lock();
        if report.url == config.archive { report.clone() } else { Report::default() }
    }

    /// Replaces the report.
    pub fn set_report(&self, report: Report) {
        *self.report.lock() = report;
    }

    /// Tells the store to retain the part of the log that the archive and a backup still need. While it is
    /// unknown which part they need, the whole log is retained.
    pub fn keep_log(&self, store: &Store, config: &Config) {
        let archived = || self.report(config).progress.archived.unwrap_or_default();
        let from = (!config.archive.is_empty()).then(archived).into_iter().chain(*self.backup.lock()).min();
        // Ignore an error from the disk here: the next write will report it.
        let disk_bytes = from.map_or(0, |_| files::disk_bytes(store.log().directory()).unwrap_or(u64::MAX));
        store.set_needed_by_archive(from, config.archive_backlog.bytes(disk_bytes));
    }
}
