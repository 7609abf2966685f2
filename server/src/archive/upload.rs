//! Uploads to the archive, and makes backups, each on a thread of its own. No client waits for these threads.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use holdfast_archive::check::Findings;
use holdfast_archive::objects::{Listed, Objects};
use holdfast_archive::platform::Location;
use holdfast_archive::upload::{Role, Settings, Uploader};
use holdfast_archive::{ArchiveError, Result};
use holdfast_ids::{ClusterId, SLOT_COUNT, SlotId, SlotRange};
use holdfast_storage::platform::threads::{self, JoinHandle};
use tokio::sync::mpsc;
use tokio::sync::mpsc::error::TrySendError;

use super::host::Host;
use super::setup::ArchivedSetup;
use super::state::{BackupObject, Health, Report};
use crate::config::Config;
use crate::platform;

/// Polling interval of the upload and backup threads.
pub const PERIOD_MS: u64 = 50;
/// The pause after an error.
const RETRY_MS: u64 = 1000;
/// How often the node checks its own disk for deleted values that are old enough to be erased.
const ERASE_PERIOD_MS: u64 = 600_000;
/// When the archive is a folder, its periodic checks read back this many times more data than for an S3
/// bucket, because reading from a folder costs no money.
const FOLDER_READING: u64 = 16;
/// A backup ends when its client has fetched no object for this long.
const BACKUP_TIMEOUT_MS: u64 = 120_000;

/// Determines this node's role for the archive, which decides whether the node uploads.
pub fn role(node: &dyn Host) -> Role {
    let store = node.store();
    let shard = node.store().shard_id();
    let is_master = !node.is_replica() && store.slots().are_open_to_commands() && store.is_complete();
    let Some(cluster) = node.cluster() else {
        return Role {
            cluster: ClusterId(shard.0),
            is_master,
            follows: false,
            slots: SlotRange::fold(SlotId::all()),
            shards: [shard].into(),
        };
    };
    let view = cluster.view();
    let owners = view.shards.iter().filter(|shard| !shard.slots.is_empty());
    let slots =
        owners.clone().find(|owner| owner.id == shard).map(|own| own.slots.clone()).unwrap_or_default();
    // An empty node that is joining a cluster, or has left one, must not upload, because it would leave an
    // unused shard folder in the archive.
    let is_in_use = match view.stats.slots_assigned {
        0 => false,
        _ if store.slots().key_count() > 0 => true,
        _ if slots.is_empty() => {
            store.changes_since_checkpoint() > 0 || store.manifest().snapshot_bytes() > 0
        }
        assigned => assigned == usize::from(SLOT_COUNT),
    };
    // A shard without slots holds no lease from the voters. Its master must upload anyway, because the
    // archive needs the last records of the slots that have migrated away.
    let is_master = is_master
        && is_in_use
        && view.registry.cluster != ClusterId::default()
        && (slots.is_empty() || cluster.has_lease());
    Role {
        cluster: view.registry.cluster,
        is_master,
        follows: node.is_replica(),
        slots,
        shards: owners.map(|owner| owner.id).collect(),
    }
}

/// The uploader's settings for this configuration.
pub fn settings(config: &Config) -> Settings {
    Settings {
        delay_ms: config.archive_delay * 1000,
        index_bytes: config.checkpoint_log_size,
        is_backup: false,
        keep_ms: keep_ms(config),
        reading: if let Ok(Location::Folder(_)) = Location::parse(&config.archive) {
            FOLDER_READING
        } else {
            1
        },
    }
}

fn keep_ms(config: &Config) -> Option<u64> {
    (!config.archive.is_empty() && config.archive_keep > 0).then_some(config.archive_keep * 86_400_000)
}

/// Starts erasing data that `archive-keep` no longer allows on the node's own disk, if that is due. `last` is
/// the previous run's thread, with its start time and the retention, in ms, that it used.
fn erase_if_due(node: &dyn Host, config: &Config, last: &mut Option<(JoinHandle<()>, u64, u64)>) {
    let (Some(keep_ms), now_ms) = (keep_ms(config), platform::wall_clock_ms()) else { return };
    let is_due = last.as_ref().is_none_or(|(thread, at_ms, with_ms)| {
        thread.is_finished() && (now_ms.abs_diff(*at_ms) >= ERASE_PERIOD_MS || *with_ms != keep_ms)
    });
    if !is_due {
        return;
    }
    let store = node.store().clone();
    let erase = move || {
        if let Err(error) = store.erase_deleted(keep_ms) {
            tracing::warn!(%error, "could not erase old deleted values from this node's disk; retrying in ten minutes");
        }
    };
    match threads::spawn("erase", erase) {
        Ok(thread) => *last = Some((thread, now_ms, keep_ms)),
        Err(error) => tracing::warn!(%error, "the thread that erases deleted values cannot be started"),
    }
}

/// Runs once a second. Starts the upload thread if an archive is configured, keeps or deletes the log files
/// that the archive needs, and logs changes of the archive's health. This task continues even if the
/// archive's storage hangs.
pub async fn look_after(node: Arc<dyn Host>) {
    let mut said = (Health::Ok, Health::Ok);
    let mut was_on = false;
    let mut erased = None;
    let began_ms = platform::monotonic_ms();
    loop {
        let config = node.config().snapshot().clone();
        if !config.archive.is_empty() && !node.archive().has_thread.swap(true, Relaxed) {
            let uploading = node.clone();
            if let Err(error) = threads::spawn("archive", move || upload(&*uploading)) {
                tracing::error!(%error, "the archive's thread cannot be started");
                node.archive().has_thread.store(false, Relaxed);
            }
        }
        node.archive().keep_log(node.store(), &config);
        let is_on = node.store().kept_for_archive().0.or(node.store().kept_for_standby().0).is_some();
        if std::mem::replace(&mut was_on, is_on) || is_on {
            let store = node.store().clone();
            if let Err(error) = platform::spawn_blocking(move || store.release_archived_log()).await {
                tracing::error!(%error, "could not delete the local log files that are no longer needed for \
                    the archive or a standby");
            }
        }
        // A node that has just started and does not serve yet may not know its cluster's time.
        let is_up = node.cluster().is_none_or(|cluster| cluster.view().cluster_is_up());
        if is_up || platform::monotonic_ms() - began_ms >= ERASE_PERIOD_MS {
            erase_if_due(&*node, &config, &mut erased);
        }
        let report = node.archive().report(&config);
        let health = report.health(node.store(), &config);
        let behind_s = report.behind_ms() / 1000;
        let error = report.trouble(health);
        // Log the state `Unshared` only if it is seen twice in a row, because the masters of a new cluster do
        // not all begin to upload at the same time.
        let is_settled = std::mem::replace(&mut said.1, health) == health || health != Health::Unshared;
        let health = if is_settled { health } else { said.0 };
        match (std::mem::replace(&mut said.0, health), health) {
            (before, Health::Forked) if before != health => {
                tracing::error!(
                    error,
                    "the archive has forked: it has two diverging histories of this shard. To restore, you \
                     must choose a branch"
                );
            }
            (before, Health::Unshared) if before != health => {
                tracing::warn!(
                    error,
                    "the archive is not the same for all nodes, or a master has not begun to upload; check \
                     that all nodes use the same archive location and archive-key-file"
                );
            }
            (before, Health::Behind) if !matches!(before, Health::Behind | Health::Gap) => {
                tracing::warn!(
                    behind_s,
                    error,
                    "the archive is behind; this node keeps the log that is not archived yet, up to archive-backlog"
                );
            }
            (Health::Behind, Health::Gap) if !error.is_empty() => {
                tracing::error!(
                    behind_s,
                    error,
                    "this node has deleted log records that were not archived yet: the points in time that these records covered cannot be restored"
                );
            }
            (before, Health::Ok) if !matches!(before, Health::Ok | Health::Off | Health::Starting) => {
                tracing::info!(
                    restorable_from_ms = report.progress.restorable_from_ms,
                    "the archive has caught up"
                );
            }
            _ => {}
        }
        platform::sleep_ms(1000).await;
    }
}

fn rest(ms: u64) {
    platform::block_thread_us(ms * 1000);
}

/// The upload thread. It picks up changes made with CONFIG SET.
fn upload(node: &dyn Host) {
    threads::lower_priority();
    let mut report = Report::default();
    let mut archive = None::<Archive>;
    let mut key_file = String::new();
    let mut repair = 0;
    loop {
        let config = node.config().snapshot().clone();
        if report.url != config.archive || key_file != config.archive_key_file {
            key_file.clone_from(&config.archive_key_file);
            (report, archive) = (Report { url: config.archive.clone(), repair, ..Report::default() }, None);
        }
        if report.url.is_empty() {
            rest(RETRY_MS);
            continue;
        }
        report.note_role(role(node).is_master, node.is_replica());
        let asked = node.archive().repairs.load(Relaxed);
        if let Some(archive) = archive.as_mut().filter(|_| asked > repair) {
            archive.uploader.repair();
            repair = asked;
            report.repair = asked;
            report.verdict.is_repairing = true;
        }
        // Publish the report before the step, which may hang.
        node.archive().set_report(report.clone());
        report.has_begun = archive.is_some();
        let stepped = match &mut archive {
            Some(archive) => archive.step(node, &config),
            None => Archive::open(&report.url, &key_file).map(|opened| archive.replace(opened).is_none()),
        };
        report.note_step(archive.as_ref().map(|archive| &archive.uploader), stepped.as_ref().err());
        node.archive().set_report(report.clone());
        match stepped {
            Ok(true) => {}
            Ok(false) => rest(PERIOD_MS),
            Err(_) => rest(RETRY_MS),
        }
    }
}

/// An archive that is open.
struct Archive {
    uploader: Uploader,
    setup: ArchivedSetup,
    /// The running check of the archive. It has its own thread, because listing the objects may take longer
    /// than `archive-delay`.
    checking: Option<JoinHandle<Result<Findings>>>,
}

impl Archive {
    fn open(url: &str, key_file: &str) -> Result<Self> {
        let objects = holdfast_archive::platform::open(url, true, key_file)?;
        Ok(Self { uploader: Uploader::new(objects), setup: ArchivedSetup::default(), checking: None })
    }

    fn step(&mut self, node: &dyn Host, config: &Config) -> Result<bool> {
        if node.archive().is_asked.swap(false, Relaxed) {
            self.uploader.hurry();
        }
        if let Some(thread) = self.checking.take_if(|thread| thread.is_finished()) {
            let panicked = |_| Err(ArchiveError::Node("the check of the archive has panicked".into()));
            self.uploader.take(thread.join().unwrap_or_else(panicked));
        }
        self.uploader.setup = Some(self.setup.current(node));
        let has_more = self.uploader.step(node.store(), &|| role(node), settings(config))?;
        if let Some(check) = self.uploader.next_check(node.store(), settings(config)) {
            match threads::spawn("archive-check", move || check.run()) {
                Ok(thread) => self.checking = Some(thread),
                Err(error) => {
                    let why = format!("the check of the archive cannot be started: {error}");
                    self.uploader.take(Err(ArchiveError::Node(why)));
                }
            }
        }
        Ok(has_more)
    }
}

/// Waits briefly for the end of the log to be uploaded to the archive. Called before a master stops.
pub async fn upload_the_rest(node: &dyn Host) {
    const TIMEOUT_MS: u64 = 2000;
    let config = node.config().snapshot().clone();
    let asked_ms = platform::wall_clock_ms();
    node.archive().is_asked.store(true, Relaxed);
    for _ in 0..TIMEOUT_MS / PERIOD_MS {
        let Report { progress, error, .. } = node.archive().report(&config);
        if progress.timeline.is_none()
            || progress.published_ms >= asked_ms
            || !error.is_empty()
            || !role(node).is_master
        {
            return;
        }
        platform::sleep_ms(PERIOD_MS).await;
    }
}

/// A storage backend that keeps nothing: it passes each object to the client that is taking a backup.
struct ToClient(mpsc::Sender<BackupObject>);

impl ToClient {
    fn send(&self, mut object: BackupObject) -> Result<()> {
        for _ in 0..BACKUP_TIMEOUT_MS {
            object = match self.0.try_send(object) {
                Ok(()) => return Ok(()),
                Err(TrySendError::Full(object)) => object,
                Err(TrySendError::Closed(_)) => break,
            };
            rest(1);
        }
        Err(ArchiveError::Storage("the client has stopped reading the backup".into()))
    }
}

impl Objects for ToClient {
    fn put(&self, name: &str, bytes: Vec<u8>) -> Result<()> {
        self.send(Ok((name.to_owned(), bytes)))
    }

    fn get(&self, _: &str, _: Option<Range<u64>>) -> Result<Option<Bytes>> {
        Ok(None)
    }

    fn list(&self, _: &str, _: &str) -> Result<Vec<Listed>> {
        Ok(Vec::new())
    }

    fn folders(&self) -> Result<Vec<String>> {
        Ok(Vec::new())
    }

    fn delete(&self, _: &str) -> Result<()> {
        Ok(())
    }
}

/// Begins a backup: the snapshots of all slots, their index, and the log until the receiver is dropped.
///
/// # Errors
/// When another backup is being made, or no thread can be started.
pub fn begin_backup(node: Arc<dyn Host>) -> Result<mpsc::Receiver<BackupObject>, String> {
    match &mut *node.archive().backup.lock() {
        Some(_) => return Err("Another backup of this node is in progress".into()),
        free => *free = Some(node.store().log().first_lsn()),
    }
    node.archive().keep_log(node.store(), &node.config().snapshot());
    let (sender, receiver) = mpsc::channel(1);
    let sending = node.clone();
    let work = move || {
        let client = Arc::new(ToClient(sender));
        if let Err(error) = back_up(&*sending, &client) {
            tracing::info!(%error, "a backup has ended early, so it is incomplete");
            // Ignore a failure to send the error: it only means that the client has disconnected.
            client.send(Err(error)).ok();
        }
        *sending.archive().backup.lock() = None;
    };
    threads::spawn("backup", work).map(|_| receiver).map_err(|error| {
        *node.archive().backup.lock() = None;
        format!("No thread can be started: {error}")
    })
}

fn back_up(node: &dyn Host, client: &Arc<ToClient>) -> Result<()> {
    threads::lower_priority();
    let mut uploader = Uploader::new(client.clone());
    let mut first = None;
    let settings =
        Settings { delay_ms: 1000, index_bytes: u64::MAX, is_backup: true, keep_ms: None, reading: 0 };
    let mut taken_ms = platform::monotonic_ms();
    let mut setup = ArchivedSetup::default();
    while !client.0.is_closed() {
        uploader.setup = Some(setup.current(node));
        let uploaded = uploader.progress.uploaded_objects;
        let has_more = uploader.step(node.store(), &|| role(node), settings)?;
        let timeline = uploader.progress.timeline;
        let archived = uploader.progress.archived;
        if timeline.is_none() || *first.get_or_insert(timeline) != timeline {
            return Err(ArchiveError::Node(
                "this node is no longer a master with slots, or has already deleted log records that the backup needs".into(),
            ));
        }
        *node.archive().backup.lock() = archived;
        if uploader.progress.uploaded_objects > uploaded {
            taken_ms = platform::monotonic_ms();
        } else if platform::monotonic_ms() - taken_ms > BACKUP_TIMEOUT_MS {
            // Send an empty object as a keepalive, so that a client that hangs is detected even if the shard
            // has no new writes.
            client.put("", Vec::new())?;
            taken_ms = platform::monotonic_ms();
        }
        if !has_more {
            rest(PERIOD_MS);
        }
    }
    Ok(())
}
