//! Uploads to the archive, and makes backups, each on a thread of its own. No client waits for these threads.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use holdfast_archive::objects::{Listed, Objects};
use holdfast_archive::prune::{Pruned, prune};
use holdfast_archive::upload::{Role, Settings, Uploader};
use holdfast_archive::{ArchiveError, Result};
use holdfast_ids::{ClusterId, SLOT_COUNT, SlotId, SlotRange};
use holdfast_storage::platform::threads::{self, JoinHandle};
use tokio::sync::mpsc::{self, error::TrySendError};

use crate::archive_state::{BackupObject, Health, Report};
use crate::config::Config;
use crate::node::Node;
use crate::platform;

/// How often a thread looks whether something is due.
pub const PERIOD_MS: u64 = 50;
/// The pause after an error.
const RETRY_MS: u64 = 1000;
/// How often old objects are deleted.
const PRUNE_PERIOD_MS: u64 = 3_600_000;
/// A backup ends when its client has taken nothing for this long.
const BACKUP_PATIENCE_MS: u64 = 120_000;

/// What this node is, as far as an archive is concerned.
pub fn role(node: &Node) -> Role {
    let (store, shard) = (&node.store, node.store.shard_id());
    let leads = !node.is_replica() && store.slots().are_open_to_commands() && store.is_complete();
    let Some(cluster) = &node.cluster else {
        return Role {
            cluster: ClusterId(shard.0),
            leads,
            slots: SlotRange::fold(SlotId::all()),
            shards: [shard].into(),
        };
    };
    let view = cluster.view();
    let owners = view.shards.iter().filter(|shard| !shard.slots.is_empty());
    let slots =
        owners.clone().find(|owner| owner.id == shard).map(|own| own.slots.clone()).unwrap_or_default();
    // An empty node that is being put into its cluster, or was removed from it, would leave a folder behind.
    let is_in_use = match view.figures.slots_assigned {
        0 => false,
        _ if store.slots().key_count() > 0 => true,
        _ if slots.is_empty() => store.changes_since_checkpoint() > 0 || store.manifest().image_bytes() > 0,
        assigned => assigned == usize::from(SLOT_COUNT),
    };
    // A shard without slots has no lease, and its last records may be those of slots that have left.
    let leads = leads
        && is_in_use
        && view.registry.cluster != ClusterId::default()
        && (slots.is_empty() || cluster.has_lease());
    Role { cluster: view.registry.cluster, leads, slots, shards: owners.map(|owner| owner.id).collect() }
}

/// How the archive is kept.
pub fn settings(config: &Config) -> Settings {
    Settings {
        delay_ms: config.archive_delay * 1000,
        index_bytes: config.checkpoint_log_size,
        is_backup: false,
    }
}

/// Once a second: starts the thread when an archive is configured, keeps and releases its log, and says when
/// its state changes. A storage that hangs holds up none of this.
pub async fn look_after(node: Arc<Node>) {
    let (mut said, mut was_on) = (Health::Ok, false);
    loop {
        let config = node.config.snapshot().clone();
        if !config.archive.is_empty() && !node.archive.has_thread.swap(true, Relaxed) {
            let uploading = node.clone();
            if let Err(error) = threads::spawn("archive", move || upload(&uploading)) {
                tracing::error!(%error, "the archive's thread cannot be started");
                node.archive.has_thread.store(false, Relaxed);
            }
        }
        node.archive.keep_log(&node.store, &config);
        let is_on = node.store.kept_for_archive().0.is_some();
        if std::mem::replace(&mut was_on, is_on) || is_on {
            let store = node.store.clone();
            if let Err(error) = platform::spawn_blocking(move || store.release_archived_log()).await {
                tracing::error!(%error, "log that the archive has could not be released");
            }
        }
        let report = node.archive.report(&config);
        let (health, behind_s, error) =
            (report.health(&node.store, &config), report.behind_ms() / 1000, &report.error);
        match (std::mem::replace(&mut said, health), health) {
            (Health::Ok | Health::Off, Health::Behind) => {
                tracing::warn!(
                    behind_s,
                    error,
                    "the archive is behind; this node keeps the log for it, up to archive-backlog"
                );
            }
            (Health::Behind, Health::Gap) if !error.is_empty() => {
                tracing::error!(
                    behind_s,
                    error,
                    "log that the archive lacks was released: these moments cannot be restored"
                );
            }
            (Health::Behind | Health::Gap, Health::Ok) => {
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

/// The archive's thread. It follows CONFIG SET.
fn upload(node: &Node) {
    threads::lower_priority();
    let (mut report, mut archive) = (Report::default(), None::<Archive>);
    let mut key_file = String::new();
    loop {
        let config = node.config.snapshot().clone();
        if report.url != config.archive || key_file != config.archive_key_file {
            key_file.clone_from(&config.archive_key_file);
            (report, archive) = (Report { url: config.archive.clone(), ..Report::default() }, None);
        }
        if report.url.is_empty() {
            rest(RETRY_MS);
            continue;
        }
        let is_due = role(node).leads || report.progress.stretch.is_some();
        report.due_since_ms = is_due.then(|| report.due_since_ms.unwrap_or_else(platform::wall_clock_ms));
        // Now, because the step may hang.
        node.archive.set_report(report.clone());
        let stepped = match &mut archive {
            Some(archive) => archive.step(node, &config),
            None => Archive::open(&report.url, &key_file).map(|opened| archive.replace(opened).is_none()),
        };
        report.progress = archive.as_ref().map(|archive| archive.uploader.progress).unwrap_or_default();
        report.error = stepped.as_ref().err().map(ToString::to_string).unwrap_or_default();
        node.archive.set_report(report.clone());
        match stepped {
            Ok(true) => {}
            Ok(false) => rest(PERIOD_MS),
            Err(_) => rest(RETRY_MS),
        }
    }
}

/// An archive that is open.
struct Archive {
    objects: Arc<dyn Objects>,
    uploader: Uploader,
    /// The deletion of old objects has a thread of its own: its listing may take longer than `archive-delay`.
    pruning: Option<JoinHandle<Result<Pruned>>>,
    /// When it began last, monotonic clock, ms, and with which `archive-keep`.
    pruned: Option<(u64, u64)>,
}

impl Archive {
    fn open(url: &str, key_file: &str) -> Result<Self> {
        let objects = holdfast_archive::platform::open(url, true, key_file)?;
        Ok(Self { uploader: Uploader::new(objects.clone()), objects, pruning: None, pruned: None })
    }

    fn step(&mut self, node: &Node, config: &Config) -> Result<bool> {
        if node.archive.is_asked.swap(false, Relaxed) {
            self.uploader.hurry();
        }
        let has_more = self.uploader.step(&node.store, &|| role(node), settings(config))?;
        self.prune(config.archive_keep);
        Ok(has_more)
    }

    fn prune(&mut self, keep_days: u64) {
        let progress = &mut self.uploader.progress;
        match self.pruning.take_if(|thread| thread.is_finished()).and_then(|thread| thread.join().ok()) {
            Some(Ok(Pruned { is_damaged: true, .. })) => return self.uploader.begin_again(),
            Some(Ok(Pruned { deleted, restorable_from_ms, .. })) => {
                progress.restorable_from_ms =
                    progress.restorable_from_ms.map(|known| known.max(restorable_from_ms.unwrap_or(known)));
                if deleted > 0 {
                    tracing::info!(
                        deleted,
                        restorable_from_ms,
                        "objects older than archive-keep were deleted from the archive"
                    );
                }
            }
            Some(Err(error)) => {
                tracing::warn!(%error, "old objects could not be deleted from the archive; this is tried again in an hour")
            }
            None => {}
        }
        let now_ms = platform::monotonic_ms();
        let is_due =
            self.pruned.is_none_or(|(at_ms, days)| now_ms - at_ms >= PRUNE_PERIOD_MS || days != keep_days);
        let is_ready =
            self.pruning.is_none() && progress.restorable_from_ms.is_some() && progress.published_ms > 0;
        let Some(own) = progress.stretch.filter(|_| is_due && is_ready) else { return };
        let (objects, keep_ms) = (self.objects.clone(), (keep_days > 0).then_some(keep_days * 86_400_000));
        self.pruned = Some((now_ms, keep_days));
        let started = threads::spawn("archive-prune", move || {
            prune(&*objects, own, platform::wall_clock_ms(), keep_ms)
        });
        self.pruning = started
            .inspect_err(|error| tracing::warn!(%error, "old objects are not deleted from the archive now"))
            .ok();
    }
}

/// Before a master stops: gives the archive a moment to get the end of the log.
pub async fn upload_the_rest(node: &Node) {
    const PATIENCE_MS: u64 = 2000;
    let (config, asked_ms) = (node.config.snapshot().clone(), platform::wall_clock_ms());
    node.archive.is_asked.store(true, Relaxed);
    for _ in 0..PATIENCE_MS / PERIOD_MS {
        let Report { progress, error, .. } = node.archive.report(&config);
        if progress.stretch.is_none()
            || progress.published_ms >= asked_ms
            || !error.is_empty()
            || !role(node).leads
        {
            return;
        }
        platform::sleep_ms(PERIOD_MS).await;
    }
}

/// An empty storage that hands each object to the client that makes a backup.
struct ToClient(mpsc::Sender<BackupObject>);

impl ToClient {
    fn send(&self, mut object: BackupObject) -> Result<()> {
        for _ in 0..BACKUP_PATIENCE_MS {
            object = match self.0.try_send(object) {
                Ok(()) => return Ok(()),
                Err(TrySendError::Full(object)) => object,
                Err(TrySendError::Closed(_)) => break,
            };
            rest(1);
        }
        Err(ArchiveError::Storage("its client takes nothing".into()))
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

/// Begins a backup: the images of all slots, their index, and the log until the receiver is dropped.
///
/// # Errors
/// When another backup is being made, or no thread can be started.
pub fn begin_backup(node: &Arc<Node>) -> Result<mpsc::Receiver<BackupObject>, String> {
    match &mut *node.archive.backup.lock() {
        Some(_) => return Err("Another backup is being made of this node".into()),
        free => *free = Some(node.store.log().first_lsn()),
    }
    node.archive.keep_log(&node.store, &node.config.snapshot());
    let ((sender, receiver), sending) = (mpsc::channel(1), node.clone());
    let work = move || {
        let client = Arc::new(ToClient(sender));
        if let Err(error) = back_up(&sending, &client) {
            tracing::info!(%error, "a backup has ended early");
            // A client that has left needs no answer.
            client.send(Err(error)).ok();
        }
        *sending.archive.backup.lock() = None;
    };
    threads::spawn("backup", work).map(|_| receiver).map_err(|error| {
        *node.archive.backup.lock() = None;
        format!("No thread can be started: {error}")
    })
}

fn back_up(node: &Node, client: &Arc<ToClient>) -> Result<()> {
    threads::lower_priority();
    let (mut uploader, mut first) = (Uploader::new(client.clone()), None);
    let (settings, mut taken_ms) =
        (Settings { delay_ms: 1000, index_bytes: u64::MAX, is_backup: true }, platform::monotonic_ms());
    while !client.0.is_closed() {
        let uploaded = uploader.progress.uploaded_objects;
        let has_more = uploader.step(&node.store, &|| role(node), settings)?;
        let (stretch, archived) = (uploader.progress.stretch, uploader.progress.archived);
        if stretch.is_none() || *first.get_or_insert(stretch) != stretch {
            return Err(ArchiveError::Node(
                "this node is no master with slots now, or has released log that the backup lacks".into(),
            ));
        }
        *node.archive.backup.lock() = archived;
        if uploader.progress.uploaded_objects > uploaded {
            taken_ms = platform::monotonic_ms();
        } else if platform::monotonic_ms() - taken_ms > BACKUP_PATIENCE_MS {
            // A quiet shard notices in this way that its client hangs.
            client.put("", Vec::new())?;
            taken_ms = platform::monotonic_ms();
        }
        if !has_more {
            rest(PERIOD_MS);
        }
    }
    Ok(())
}
