//! What a step of the uploader works with, and how it uploads log.

use std::collections::BTreeSet;

use holdfast_ids::{ClusterId, Lsn, ShardId, SlotRange};
use holdfast_storage::log::{view_checked_record, whole_records};
use holdfast_storage::platform::clock;
use holdfast_storage::platform::sabotage::{self, Switch};
use holdfast_storage::store::Store;

use crate::contents::{Complete, Index, encode_log};
use crate::error::{ArchiveError, Result};
use crate::names::{IndexName, LogName, Object, StretchId};
use crate::objects::Objects;

/// An object is uploaded when it has about this many bytes.
pub(super) const OBJECT_BYTES: usize = 8 << 20;
/// A smaller piece of log counts as this many bytes towards the next index: a request takes its time.
pub(super) const PIECE_WEIGHT_MIN: u64 = 1 << 20;

/// What the node is, as far as the archive is concerned.
#[derive(Clone, Default, Debug)]
pub struct Role {
    /// Its cluster; without one, the id of its shard.
    pub cluster: ClusterId,
    /// It is its shard's master now.
    pub leads: bool,
    /// The slots of its shard.
    pub slots: Vec<SlotRange>,
    /// All shards that have slots.
    pub shards: BTreeSet<ShardId>,
}

/// What the operator has set.
#[derive(Clone, Copy, Debug)]
pub struct Settings {
    /// For so long an acknowledged write may be missing in the archive, ms.
    pub delay_ms: u64,
    /// An index is due after this many bytes of log, or as many as all images have.
    pub index_bytes: u64,
    /// This is a backup: it gets one index, and no log from before that.
    pub is_backup: bool,
}

/// How far the archive is.
#[derive(Clone, Copy, Default, Debug)]
pub struct Progress {
    /// It has the log up to here; `None` as long as that is not known.
    pub archived: Option<Lsn>,
    /// The stretch that this node continues as master.
    pub stretch: Option<StretchId>,
    /// It has all that was acknowledged before this time, ms since 1970.
    pub complete_ms: u64,
    /// Readers of the archive have been told so up to this time.
    pub published_ms: u64,
    /// The first moment that this stretch can restore; `None` until it has an index.
    pub restorable_from_ms: Option<u64>,
    /// Bytes of log that were uploaded, before compression.
    pub log_bytes: u64,
    /// Bytes of all objects that were uploaded.
    pub uploaded_bytes: u64,
    /// Their number.
    pub uploaded_objects: u64,
}

/// What a master knows of its stretch.
pub(super) struct Leading {
    pub(super) id: StretchId,
    /// The log's era in which this holds.
    pub(super) era: u64,
    pub(super) archived: Lsn,
    pub(super) index: Option<(IndexName, Index)>,
    /// The weight of the log since that index.
    pub(super) weight: u64,
    /// What is being uploaded: the log that was written at this time.
    pub(super) round: Option<(Lsn, u64)>,
    /// When the next round begins, monotonic clock, ms.
    pub(super) next_round_ms: u64,
    /// What was written last.
    pub(super) complete: Complete,
    /// The shards that had slots at the last step.
    pub(super) shards: BTreeSet<ShardId>,
    /// The piece of log that this node has uploaded last.
    pub(super) newest: Option<LogName>,
    /// The storage lacks what it was given.
    pub(super) is_lost: bool,
}

/// What one step works with.
pub(super) struct Step<'s> {
    pub(super) store: &'s Store,
    pub(super) objects: &'s dyn Objects,
    pub(super) progress: &'s mut Progress,
    pub(super) settings: Settings,
}

pub(super) fn node_error(error: impl ToString) -> ArchiveError {
    ArchiveError::Node(format!("this node's data cannot be read for the archive: {}", error.to_string()))
}

impl Step<'_> {
    pub(super) fn put(&mut self, name: &str, bytes: Vec<u8>) -> Result<()> {
        let length = bytes.len() as u64;
        self.objects.put(name, bytes)?;
        self.progress.uploaded_bytes += length;
        self.progress.uploaded_objects += 1;
        Ok(())
    }

    fn committed(&self) -> Lsn {
        let positions = self.store.log().positions();
        if sabotage::is_on(Switch::UncommittedArchived) {
            positions.written_lsn()
        } else {
            positions.committed_lsn()
        }
    }

    /// Whether the log is still the one that the stretch has, and has the rest. If not, the next step looks
    /// for another place to continue.
    pub(super) fn can_continue(&self, leading: &Leading) -> bool {
        !leading.is_lost
            && self.store.log().positions().era() == leading.era
            && self.store.log().first_lsn() <= leading.archived
    }

    /// Checks that the storage still has this object. Someone may have emptied the bucket, or another file
    /// system may be mounted there.
    pub(super) fn check_kept(&self, leading: &mut Leading, object: Option<Object>) -> Result<()> {
        // The objects of a backup have gone to its client.
        if let Some(name) = object.filter(|_| !self.settings.is_backup).map(|object| leading.id.name(object))
            && self.objects.get(&name, Some(0..1))?.is_none()
        {
            tracing::error!(
                name,
                "an object that was uploaded is gone: the archive was emptied, or is another one now"
            );
            leading.is_lost = true;
        }
        Ok(())
    }

    /// Uploads a piece of log if one is due. Returns whether it has.
    pub(super) fn upload_log(&mut self, leading: &mut Leading) -> Result<bool> {
        let log = self.store.log();
        if leading.round.is_none() && clock::monotonic_ms() >= leading.next_round_ms {
            // The last tenth of the delay is for the upload.
            leading.next_round_ms = clock::monotonic_ms() + self.settings.delay_ms / 10 * 9;
            let at_ms = clock::wall_clock_ms();
            // Not the committed LSN: that of a new master is below what its predecessor has acknowledged.
            let end = log.positions().written_lsn();
            leading.round = Some((end, at_ms));
            if end > log.positions().durable_lsn() {
                log.request_sync();
            }
        }
        let safe = self.committed().min(log.positions().durable_lsn());
        let is_late = clock::monotonic_ms() >= leading.next_round_ms;
        let is_wanted = leading
            .round
            .is_some_and(|(end, _)| leading.archived < end.min(safe) && (end <= safe || is_late));
        let is_due = is_wanted || safe.0.saturating_sub(leading.archived.0) >= OBJECT_BYTES as u64;
        if is_due {
            self.check_kept(leading, leading.newest.map(Object::Log))?;
            self.upload_piece(leading, safe)?;
        }
        if let Some((_, at_ms)) = leading.round.take_if(|(end, _)| leading.archived >= *end) {
            self.progress.complete_ms = at_ms;
        }
        Ok(is_due)
    }

    fn upload_piece(&mut self, leading: &mut Leading, safe: Lsn) -> Result<()> {
        let (log, first, mut records) = (self.store.log(), leading.archived, Vec::new());
        let mut history = log.epoch_history();
        let limit = history
            .iter()
            .map(|(_, start)| *start)
            .find(|start| *start > first)
            .map_or(safe, |start| start.min(safe));
        let mut read = log.read_chunk(first, OBJECT_BYTES.min(limit.since(first) as usize), &mut records);
        while let Ok(end) = read
            && end < limit
            && !whole_records(&records).1
        {
            read = log.read_records(end, 1, &mut records);
        }
        let end = match read {
            _ if !self.can_continue(leading) => return Ok(()),
            read => read.map_err(node_error)?,
        };
        let mut name =
            LogName { epoch: view_checked_record(&records, first).header.epoch, first, end, newest_ms: 0 };
        let mut at = first;
        while at < end {
            let record = view_checked_record(&records[at.since(first) as usize..], at);
            (name.newest_ms, at) = (name.newest_ms.max(record.header.wall_clock_ms), record.end());
        }
        history.retain(|(_, start)| *start < first);
        self.put(
            &leading.id.name(Object::Log(name)),
            encode_log(leading.id.shard, &name, history, &records),
        )?;
        (leading.archived, leading.newest) = (end, Some(name));
        leading.weight += end.since(first).max(PIECE_WEIGHT_MIN);
        self.progress.archived = Some(end);
        self.progress.log_bytes += end.since(first);
        self.progress.complete_ms =
            self.progress.complete_ms.max(name.newest_ms.min(clock::wall_clock_ms()).saturating_sub(1));
        Ok(())
    }
}
