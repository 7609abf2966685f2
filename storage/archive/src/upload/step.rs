//! The state of one uploader step, and the upload of log.

use std::collections::BTreeSet;
use std::sync::Arc;

use holdfast_ids::{ClusterId, Lsn, ShardId, SlotRange};
use holdfast_storage::log::{Cursor, MORE_FOLLOWS, view_checked_record};
use holdfast_storage::platform::clock;
use holdfast_storage::platform::sabotage::{self, Switch};
use holdfast_storage::store::Store;

use crate::contents::{self, Complete, Index, encode_log};
use crate::error::{ArchiveError, Result, if_valid};
use crate::names::{IndexName, LogName, Object, TimelineId};
use crate::objects::Objects;
use crate::setup::Setup;
use crate::timeline::{CLOCKS_DIFFER_MS_MAX, DISORDER_MS_MAX};

/// An object is uploaded when it has about this many bytes.
pub(super) const OBJECT_BYTES: usize = 8 << 20;
/// When deciding whether an index is due, each chunk of log counts as at least this many bytes, because every
/// chunk costs a restore one request.
pub(super) const CHUNK_WEIGHT_MIN: u64 = 1 << 20;

/// The node's role, as far as the archive needs it.
#[derive(Clone, Default, Debug)]
pub struct Role {
    /// The node's cluster id; for a lone node, its shard id.
    pub cluster: ClusterId,
    /// The node is its shard's master now.
    pub is_master: bool,
    /// The node is a replica. A master whose lease from the voters has run out counts as neither master nor
    /// replica.
    pub follows: bool,
    /// The slots of its shard.
    pub slots: Vec<SlotRange>,
    /// All shards that have slots.
    pub shards: BTreeSet<ShardId>,
}

/// The operator's settings.
#[derive(Clone, Copy, Debug)]
pub struct Settings {
    /// How long an acknowledged write may be missing from the archive, ms.
    pub delay_ms: u64,
    /// An index is due once the log since the last index is at least this large, and at least as large as all
    /// slot snapshots together.
    pub index_bytes: u64,
    /// This upload is a backup, which gets one index, and no log from before that index.
    pub is_backup: bool,
    /// Every point in time up to this age is kept, ms. `None` means that nothing is deleted.
    pub keep_ms: Option<u64>,
    /// Scales how much the checks re-read. With the value 1, the checks read one object and 1 MB every 3 ×
    /// `delay_ms`, plus a quarter of the uploaded bytes.
    pub reading: u64,
}

/// The progress of the upload.
#[derive(Clone, Copy, Default, Debug)]
pub struct Progress {
    /// The archive has the log up to this LSN. `None` while that is unknown.
    pub archived: Option<Lsn>,
    /// The timeline that this node continues as master.
    pub timeline: Option<TimelineId>,
    /// The archive has all writes acknowledged before this time, ms since 1970.
    pub complete_ms: u64,
    /// The value of `complete_ms` that readers of the archive can see.
    pub published_ms: u64,
    /// The first point in time that this timeline can restore; `None` until it has an index.
    pub restorable_from_ms: Option<u64>,
    /// Bytes of log that were uploaded, before compression.
    pub log_bytes: u64,
    /// Bytes of all objects that were uploaded.
    pub uploaded_bytes: u64,
    /// Number of uploaded objects.
    pub uploaded_objects: u64,
}

/// A master's state of its timeline.
pub(super) struct MasterState {
    pub(super) id: TimelineId,
    /// This state is valid only while the log has this history version, which changes when the log is
    /// truncated or replaced, or when the node stops being master without a planned handover.
    pub(super) history_version: u64,
    pub(super) archived: Lsn,
    /// If a large group of records begins at `archived` and is uploaded in several chunks, the LSN up to
    /// which it has been uploaded.
    pub(super) open_end: Option<Lsn>,
    pub(super) index: Option<(IndexName, Index)>,
    /// The index's objects contain slot snapshots that the index does not use.
    pub(super) has_outdated_snapshots: bool,
    /// Bytes of log since `index`, with each chunk counted as at least `CHUNK_WEIGHT_MIN`.
    pub(super) weight: u64,
    /// The running upload round: its target LSN, which was the log's end when the round began, and the
    /// wall-clock time at which the round began.
    pub(super) round: Option<(Lsn, u64)>,
    /// When the next round begins, monotonic clock, ms.
    pub(super) next_round_ms: u64,
    /// The last `complete` object that was written, including the changes made to it in memory since.
    pub(super) complete: Complete,
    /// `complete` has unwritten changes.
    pub(super) has_news: bool,
    /// Contents of the setup that `complete` names, if this master has written or read it.
    pub(super) setup: Option<Arc<Setup>>,
    /// The earliest time at which a changed setup (users and configuration) may be written, monotonic clock,
    /// ms. With 0 the stored setup is checked at once.
    pub(super) next_setup_ms: u64,
    /// The timeline's `complete` object was missing, so the timeline may have had copies of the users and the
    /// configuration that this master does not know.
    pub(super) was_undescribed: bool,
    /// The index can no longer restore the newest point in time. Its rows with missing slot snapshots were
    /// removed.
    pub(super) needs_index: bool,
    /// A reason to suspect that objects are missing. The next check confirms or clears it.
    pub(super) doubt: Option<String>,
    /// The shards that had slots at the last step.
    pub(super) shards: BTreeSet<ShardId>,
    /// Why the master can no longer write to this timeline.
    pub(super) ended: Option<Ended>,
}

/// Why a master has to find a timeline again.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Ended {
    /// The timeline's `complete` object is missing or damaged.
    Gone,
    /// Another writer has claimed the timeline.
    Claimed,
    /// A newer master's log hides this master's log in the timeline.
    Overwritten,
}

/// The context of one step.
pub(super) struct Step<'s> {
    pub(super) store: &'s Store,
    pub(super) objects: &'s dyn Objects,
    pub(super) progress: &'s mut Progress,
    pub(super) settings: Settings,
}

/// The shards in `before` plus those that own slots now. A shard without slots comes with the time when it
/// was first seen without any.
pub(super) fn known_shards(before: &Complete, role: &Role) -> Vec<(contents::ShardBytes, Option<u64>)> {
    let gone = before.shards.iter().filter(|(shard, _)| !role.shards.contains(&ShardId(*shard)));
    let gone = gone.map(|&(shard, since_ms)| (shard, since_ms.or_else(|| Some(clock::wall_clock_ms()))));
    let all: BTreeSet<_> = gone.chain(role.shards.iter().map(|shard| (shard.0, None))).collect();
    all.into_iter().collect()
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

    /// Whether the log still continues the timeline, and still has the records that are not uploaded yet. If
    /// not, the next step looks for another place to continue.
    pub(super) fn can_continue(&self, master: &MasterState) -> bool {
        master.ended.is_none()
            && self.store.log().positions().history_version() == master.history_version
            && self.store.log().first_lsn() <= master.archived
    }

    /// Checks that the timeline is still this writer's, and sets `master.ended` if not. This also detects an
    /// emptied bucket, or another file system mounted at the path.
    pub(super) fn check_claim(&mut self, master: &mut MasterState) -> Result<()> {
        // A backup needs no such check, because its objects are sent to the client and not to a shared
        // storage.
        if self.settings.is_backup || master.ended.is_some() {
            return Ok(());
        }
        let name = master.id.name(Object::Complete);
        let own = &master.complete;
        let Some(stored) = if_valid(contents::read::<Complete>(self.objects, &name))? else {
            tracing::error!(
                name,
                "an object that was uploaded is gone or garbled: the archive was emptied, or was replaced by another archive"
            );
            master.ended = Some(Ended::Gone);
            return Ok(());
        };
        if stored.claim > own.claim {
            master.ended = Some(Ended::Claimed);
        } else if (stored.claim, stored.epoch, stored.lsn, stored.at_ms)
            < (own.claim, own.epoch, own.lsn, own.at_ms)
        {
            // The stored `complete` object is older than this master's own. Either the previous master's
            // upload arrived late, or the storage has gone back to an earlier state.
            self.put(&name, contents::encode(&name, own))?;
            master.doubt = Some(format!(
                "the archive's object {name} was older than the version that this master had written"
            ));
        }
        Ok(())
    }

    /// Uploads a chunk of log if one is due. Returns whether one was due.
    pub(super) fn upload_log(&mut self, master: &mut MasterState) -> Result<bool> {
        let log = self.store.log();
        if master.round.is_none() && clock::monotonic_ms() >= master.next_round_ms {
            // The last tenth of the allowed delay is reserved for the upload itself.
            master.next_round_ms = clock::monotonic_ms() + self.settings.delay_ms / 10 * 9;
            let at_ms = clock::wall_clock_ms();
            // Use the written LSN, not the committed LSN. On a new master the committed LSN can be below the
            // last acknowledged write.
            let end = log.positions().written_lsn();
            master.round = Some((end, at_ms));
            if end > log.positions().durable_lsn() {
                log.request_sync();
            }
        }
        let safe = self.committed().min(log.positions().durable_lsn());
        let is_late = clock::monotonic_ms() >= master.next_round_ms;
        let is_wanted =
            master.round.is_some_and(|(end, _)| master.archived < end.min(safe) && (end <= safe || is_late));
        let is_due = is_wanted || safe.0.saturating_sub(master.archived.0) >= OBJECT_BYTES as u64;
        if is_due {
            self.check_claim(master)?;
            if let Some(name) = self.upload_chunk(master, master.open_end.unwrap_or(master.archived), safe)? {
                let bytes = name.end.since(name.first);
                master.open_end = name.is_open.then_some(name.end);
                if !name.is_open {
                    master.archived = name.end;
                    self.progress.archived = Some(name.end);
                }
                master.weight += bytes.max(CHUNK_WEIGHT_MIN);
                self.progress.log_bytes += bytes;
                let known_ms = name.newest_ms.min(clock::wall_clock_ms()).saturating_sub(1);
                self.progress.complete_ms = self.progress.complete_ms.max(known_ms);
            }
        }
        if let Some((_, at_ms)) = master.round.take_if(|(end, _)| master.archived >= *end) {
            // Do not lower `complete_ms`: a delayed round may have uploaded records beyond its target LSN.
            let known_ms = Some(self.progress.complete_ms).filter(|ms| *ms <= clock::wall_clock_ms());
            self.progress.complete_ms = at_ms.max(known_ms.unwrap_or_default());
            // The archive may have begun while the clock was ahead.
            if self.progress.restorable_from_ms > Some(at_ms + CLOCKS_DIFFER_MS_MAX) {
                self.progress.restorable_from_ms = Some(at_ms);
            }
        }
        Ok(is_due)
    }

    /// Uploads the log from `first` on, at most up to `safe`. Returns `None` if this node cannot continue the
    /// timeline.
    pub(super) fn upload_chunk(
        &mut self,
        master: &MasterState,
        first: Lsn,
        safe: Lsn,
    ) -> Result<Option<LogName>> {
        let log = self.store.log();
        let mut cursor = Cursor::new(first);
        let mut history = log.epoch_history();
        let limit = history
            .iter()
            .map(|(_, start)| *start)
            .find(|start| *start > first)
            .map_or(safe, |start| start.min(safe));
        let records = match cursor.read(log, limit, OBJECT_BYTES) {
            _ if !self.can_continue(master) => return Ok(None),
            read => read.map_err(node_error)?,
        };
        let epoch = view_checked_record(records.bytes, first).header.epoch;
        let mut name = LogName { epoch, first, end: first, newest_ms: 0, is_open: false };
        for record in records.iter() {
            if !name.is_open && record.header.wall_clock_ms.saturating_add(DISORDER_MS_MAX) < name.newest_ms {
                break;
            }
            (name.newest_ms, name.end) = (name.newest_ms.max(record.header.wall_clock_ms), record.end());
            name.is_open = record.header.flags & MORE_FOLLOWS != 0;
        }
        history.retain(|(_, start)| *start < first);
        let bytes =
            encode_log(master.id.shard, &name, history, &records.bytes[..name.end.since(first) as usize]);
        self.put(&master.id.name(Object::Log(name)), bytes).map(|()| Some(name))
    }
}
