//! Schedules checks of the archive, and repairs the damage that they find.
//!
//! A *look* lists only the objects that are needed to restore the newest point in time. It takes three
//! listings, and can only raise a suspicion of damage (`doubt`). A *check* (`check.rs`) lists the whole
//! shard, and only a check without findings clears the suspicion. Missing log is uploaded again if the node
//! still holds it. All other damage is repaired by uploading a new index.

use std::sync::Arc;

use holdfast_ids::{Lsn, ShardId};
use holdfast_storage::platform::{clock, random};
use holdfast_storage::store::Store;

use super::slot_snapshots::Pass;
use super::step::{Ended, MasterState, Role, Settings, Step};
use crate::branches::{self, heads};
use crate::check::{Check, Findings, Memory};
use crate::contents::{self, epoch_before};
use crate::error::{ArchiveError, Result, if_valid};
use crate::names::{self, Object};
use crate::objects::{Listed, Objects};
use crate::setup::Setup;
use crate::timeline::{self, ShardListing};

/// Number of names that one listing request returns.
const NAMES_PER_REQUEST: usize = 1000;
/// The pause between two looks (quick checks of the newest objects) is this factor × `archive-delay` × the
/// number of requests in the last look.
const LOOK_DELAYS: u64 = 5;
/// The same factor as `LOOK_DELAYS`, but for full checks. Checks also re-read one object per this many
/// `archive-delay` periods.
const CHECK_DELAYS: u64 = 3;
/// Interval at which a check deletes old objects. It is also the longest pause between checks.
const PRUNE_PERIOD_MS: u64 = 3_600_000;
/// The first pause after a failed check, or while an expected object is absent.
const RETRY_MS: u64 = 500;

/// What is wrong with the archive, as far as this node has seen.
#[derive(Clone, Default, Debug)]
pub struct Verdict {
    /// Numbers of the shard's timelines whose log differs from this node's log.
    pub rivals: Vec<u64>,
    /// Shards that own slots but have no objects that this node can see. A replica reports only its own shard
    /// here, and does so also when that shard's `complete` object has not changed for minutes.
    pub absent: Vec<ShardId>,
    /// Why this node cannot read another shard's uploads. No restore could then read both shards.
    pub other_key: Option<String>,
    /// Describes damage that may prevent restoring the newest point in time. Set until a check confirms the
    /// repair.
    pub damage: Option<String>,
    /// The master is checking or repairing that damage, and needs no help.
    pub is_reuploading: bool,
    /// Points in time up to this time cannot be restored, although `archive-keep` promises them; ms since
    /// 1970.
    pub lost_until_ms: Option<u64>,
    /// Why the last check has failed.
    pub error: Option<ArchiveError>,
    /// When the last check ended, ms since 1970; 0 before the first.
    pub checked_ms: u64,
    /// A requested repair is not finished yet.
    pub is_repairing: bool,
    /// Messages for the operator about what the last repair has done.
    pub repaired: Vec<String>,
}

/// The state of one uploader's looks and checks. Times are on the monotonic clock.
#[derive(Default)]
pub(super) struct Checks {
    pub(super) verdict: Verdict,
    pub(super) next_look_ms: u64,
    /// The pause before the last quick check (look), while an expected object is absent.
    absent_pause_ms: u64,
    next_check_ms: u64,
    /// The pause after the last successful check. `retry_ms` is the pause after the last check, if that check
    /// failed.
    pause_ms: u64,
    retry_ms: u64,
    /// `Some` while a check runs. The value is `true` if the check still concerns the master's current
    /// timeline and index.
    running: Option<bool>,
    findings: Option<Findings>,
    /// The next check belongs to a repair, and reads everything.
    reads_all: bool,
    memory: Memory,
    /// The time and the count of uploaded bytes when the budget for re-reading was last topped up.
    credited: Option<(u64, u64)>,
    /// Wall-clock time of the last pruning, and the `archive-keep` that it used.
    pruned: Option<(u64, Option<u64>)>,
    /// Log that is to be uploaded again.
    holes: Vec<(Lsn, Lsn)>,
}

impl Checks {
    /// Discards the findings about the current timeline. A running repair continues in the next timeline.
    pub(super) fn reset(&mut self) {
        let Verdict { is_repairing, repaired, .. } = std::mem::take(&mut self.verdict);
        *self = Self {
            verdict: Verdict { is_repairing, repaired, ..Verdict::default() },
            running: self.running.map(|_| false),
            reads_all: is_repairing,
            memory: Memory { turn: random::seed() >> 32, ..Memory::default() },
            ..Self::default()
        };
    }

    /// Schedules a quick check (look) at once, and also a full check if the last full check failed.
    pub(super) fn hurry(&mut self) {
        self.next_look_ms = 0;
        if self.verdict.error.is_some() {
            self.next_check_ms = 0;
        }
    }

    pub(super) fn begin_repair(&mut self) {
        self.verdict.is_repairing = true;
        self.verdict.repaired = Vec::new();
        self.reads_all = true;
        self.next_check_ms = 0;
    }

    /// Records which shards are absent. Returns the pause until the next look, in ms: `period_ms`, or, while
    /// `is_awaited` is set, a short pause that grows up to `period_ms`.
    pub(super) fn note_absent(&mut self, absent: Vec<ShardId>, is_awaited: bool, period_ms: u64) -> u64 {
        self.verdict.absent = absent;
        self.absent_pause_ms = if is_awaited {
            (self.absent_pause_ms + self.absent_pause_ms / 4).max(RETRY_MS).min(period_ms)
        } else {
            0
        };
        if is_awaited { self.absent_pause_ms } else { period_ms }
    }

    pub(super) fn look_if_due(
        &mut self,
        step: &Step<'_>,
        master: &mut MasterState,
        role: &Role,
    ) -> Result<()> {
        if step.settings.is_backup || clock::monotonic_ms() < self.next_look_ms {
            return Ok(());
        }
        let id = master.id;
        let objects = step.objects;
        let mut completes = objects.list(&names::complete_folder(id.cluster), "")?;
        completes.retain(|object| object.name != id.name(Object::Complete));
        self.verdict.other_key = other_key(objects, &completes, id.shard, role)?;
        let seen: Vec<ShardId> =
            completes.iter().filter_map(|object| Some(names::parse(&object.name)?.0.shard)).collect();
        let absent: Vec<ShardId> =
            role.shards.iter().copied().filter(|shard| *shard != id.shard && !seen.contains(shard)).collect();
        let mut timelines = ShardListing::from_completes(objects, &completes, id.shard)?.timelines;
        timeline::describe(&mut timelines, [(id, master.complete.clone())].into());
        let tops: Vec<u64> = heads(&timelines).iter().map(|head| head.id.number).collect();
        let is_new = |number: &&u64| **number != id.number && !self.verdict.rivals.contains(number);
        let rivals: Vec<u64> = tops.iter().filter(is_new).copied().collect();
        if !rivals.is_empty() || !tops.contains(&id.number) {
            self.verdict.rivals.extend(rivals);
            self.verdict.is_reuploading = true;
            self.next_check_ms = 0;
            self.running = self.running.map(|_| false);
        }
        let mut listed = Vec::new();
        if let Some((name, index)) = master.index.as_ref().filter(|_| self.verdict.damage.is_none()) {
            let folder = id.folder();
            if let Some(oldest) = index.objects.iter().min() {
                let after = format!("{folder}/images/{:020}", oldest.numbers.0);
                listed = objects.list(&format!("{folder}/images"), &after)?;
            }
            if name.from < master.archived {
                let epoch = epoch_before(&step.store.log().epoch_history(), name.from);
                let after = format!("{folder}/log/{:020}-{:020}", epoch.0, name.from.0);
                listed.extend(objects.list(&format!("{folder}/log"), &after)?);
            }
            let timeline = timeline::of_listing(&listed)
                .pop()
                .unwrap_or_else(|| timeline::Timeline { id, ..Default::default() });
            let read = timeline.read_index(objects, *name);
            if let Err(ArchiveError::Damaged { object, .. }) = &read {
                // Mark the index as corrupt. Otherwise the next check would accept the index just because it
                // is listed.
                master.has_news |= master.complete.garbled.insert(object.clone());
            }
            let whole = read
                .and_then(|_| timeline.check_slot_snapshots(index))
                .and_then(|()| timeline.between(name.from, master.archived));
            match whole {
                Err(error @ ArchiveError::Damaged { .. }) => master.doubt = Some(error.to_string()),
                whole => drop(whole?),
            }
        }
        if let Some(name) = master.complete.setup.filter(|_| master.next_setup_ms > 0)
            && if_valid(contents::read::<Setup>(objects, &id.name(Object::Setup(name))))?.is_none()
        {
            master.next_setup_ms = 0;
        }
        let requests = 3 + (listed.len() / NAMES_PER_REQUEST) as u64;
        let period_ms = step.settings.delay_ms * LOOK_DELAYS * requests;
        let is_awaited = !absent.is_empty();
        self.next_look_ms = clock::monotonic_ms() + self.note_absent(absent, is_awaited, period_ms);
        self.note_doubt(master);
        Ok(())
    }

    /// Schedules a check at once if `master` suspects damage. A running check is discarded, because its
    /// listing may predate the damage.
    pub(super) fn note_doubt(&mut self, master: &mut MasterState) {
        if let Some(doubt) = master.doubt.take() {
            self.verdict.damage.get_or_insert(doubt);
            self.verdict.is_reuploading = true;
            self.next_check_ms = 0;
            self.running = self.running.map(|_| false);
        }
    }

    pub(super) fn next(
        &mut self,
        objects: &Arc<dyn Objects>,
        store: &Store,
        master: &MasterState,
        uploaded_bytes: u64,
        settings: Settings,
    ) -> Option<Check> {
        let now_ms = clock::monotonic_ms();
        let wall_ms = clock::wall_clock_ms();
        let prunes = self.pruned.is_none_or(|(at_ms, keep_ms)| {
            wall_ms.abs_diff(at_ms) >= PRUNE_PERIOD_MS || keep_ms != settings.keep_ms
        });
        // A shorter `archive-keep` must be published to readers before it is used to delete objects.
        let is_busy = self.running.is_some()
            || self.findings.is_some()
            || !self.holes.is_empty()
            || master.needs_index
            || master.has_news
            || master.complete.keep_ms != settings.keep_ms
            || master.ended.is_some();
        let (name, index) = master.index.as_ref().filter(|_| !is_busy && !settings.is_backup)?;
        if now_ms < self.next_check_ms && !prunes {
            return None;
        }
        if prunes {
            self.pruned = Some((wall_ms, settings.keep_ms));
        }
        // A failed check is repeated unchanged; otherwise the next one could pass by reading less.
        if self.verdict.error.is_none() {
            let unit_ms = (settings.delay_ms * CHECK_DELAYS).max(1);
            let (since_ms, since_bytes) = *self.credited.get_or_insert((now_ms, uploaded_bytes));
            let units = (now_ms - since_ms) / unit_ms;
            self.credited = Some((since_ms + units * unit_ms, uploaded_bytes));
            let requests = units.min(PRUNE_PERIOD_MS.div_ceil(unit_ms)) * settings.reading;
            // An unused byte budget does not carry over to the next check.
            let bytes = (requests << 20) + (uploaded_bytes - since_bytes) / 4;
            (self.memory.requests, self.memory.bytes) = (requests, self.memory.bytes.min(0) + bytes as i64);
        }
        self.running = Some(true);
        Some(Check {
            objects: objects.clone(),
            own: master.id,
            complete: master.complete.clone(),
            archived: master.archived,
            history: store.log().epoch_history(),
            index: (*name, index.objects.clone()),
            now_ms: wall_ms,
            prunes,
            is_repair: std::mem::take(&mut self.reads_all),
            memory: self.memory.clone(),
        })
    }

    pub(super) fn take(&mut self, findings: Result<Findings>) {
        let is_current = self.running.take() == Some(true);
        self.verdict.error = findings.as_ref().err().cloned();
        let retried_ms = std::mem::take(&mut self.retry_ms);
        match findings {
            Ok(findings) if is_current => {
                self.findings = Some(findings);
                return;
            }
            Ok(_) => {}
            Err(_) => {
                self.retry_ms = (2 * retried_ms).min(self.pause_ms).max(10 * RETRY_MS);
                self.next_check_ms = clock::monotonic_ms() + self.retry_ms;
            }
        }
        self.reads_all = self.verdict.is_repairing;
    }

    /// Acts on the findings of the last check. The node must have been confirmed as master since that check.
    pub(super) fn act(
        &mut self,
        step: &mut Step<'_>,
        master: &mut MasterState,
        pass: &mut Option<Pass>,
        role: &Role,
    ) {
        let Some(mut found) = self.findings.take() else { return };
        self.memory = std::mem::take(&mut found.memory);
        let before = master.complete.clone();
        let verdict = &mut self.verdict;
        let complete = &mut master.complete;
        if found.pruned.deleted > 0 {
            tracing::info!(
                deleted = found.pruned.deleted,
                restorable_from_ms = found.restorable_from_ms,
                "objects older than archive-keep were deleted from the archive"
            );
            complete.written_off_ms = complete.written_off_ms.max(found.pruned.horizon_ms);
        }
        complete.garbled = std::mem::take(&mut found.garbled);
        complete
            .succeeds
            .retain(|tip| found.others.iter().chain(&found.missed).any(|other| other.number == tip.number));
        // Take the timeline back from the other writer only if this shard owns slots. A master without slots
        // has no lease from the voters, so it may have been replaced without knowing it.
        if found.is_succeeded && !role.slots.is_empty() {
            complete.claim.turn = complete.claim.turn.saturating_add(1);
        }
        if found.is_repair {
            verdict.repaired.extend(complete.garbled.iter().map(|name| format!("{name} is garbled")));
            for number in found.rivals.drain(..) {
                verdict.repaired.push(format!(
                    "the timeline {number} contains a different log; this node's log now takes precedence"
                ));
            }
            found.others.iter().for_each(|tip| branches::note(&mut complete.succeeds, *tip));
        }
        verdict.rivals = std::mem::take(&mut found.rivals);
        if found.has_foreign_log {
            master.ended = Some(Ended::Overwritten);
        }
        let first_lsn = step.store.log().first_lsn();
        self.holes = found.holes.iter().copied().filter(|(from, _)| *from >= first_lsn).collect();
        if found.setup != complete.setup || found.lacks_setup {
            master.next_setup_ms = 0;
        }
        let refills =
            self.holes.first().map(|(from, end)| format!("the log from LSN {from} to {end} is missing"));
        let refills = refills
            .or_else(|| found.lacks_setup.then(|| "the users and the configuration are missing".into()));
        if let Some(damage) = found.damage.as_ref().or(refills.as_ref()) {
            tracing::error!(
                damage,
                "data are missing from the archive or damaged; this master is uploading the missing data \
                 again"
            );
            verdict.repaired.extend(verdict.is_repairing.then(|| format!("{damage}: uploaded afresh")));
        }
        if let Some((_, index)) = master.index.as_mut().filter(|_| found.damage.is_some()) {
            let is_lost = |object: usize| found.lost_snapshots.contains(&index.objects[object]);
            index.rows.retain(|row| !row.parts.iter().any(|part| is_lost(part.object)));
            // A new index is needed. An index that is being built is discarded, because it may refer to the
            // missing slot snapshots.
            master.needs_index = true;
            *pass = None;
        }
        verdict.is_reuploading =
            found.damage.is_some() || refills.is_some() || found.is_succeeded && !role.slots.is_empty();
        let unreadable = found.unreadable.first().map(|name| format!("{name} is garbled"));
        verdict.damage = found.damage.or(refills).or(unreadable);
        if !verdict.is_reuploading {
            step.progress.restorable_from_ms = found.restorable_from_ms.or(step.progress.restorable_from_ms);
            verdict.lost_until_ms = found.lost_until_ms;
            if verdict.is_repairing && !self.reads_all {
                complete.written_off_ms =
                    complete.written_off_ms.max(verdict.lost_until_ms.unwrap_or_default());
            }
        }
        master.has_news |= *complete != before;
        verdict.checked_ms = clock::wall_clock_ms();
        // A repair is finished when a check finds nothing left to change.
        let is_at_rest = !verdict.is_reuploading && !master.has_news && !self.reads_all;
        if verdict.is_repairing
            && verdict.lost_until_ms.is_some()
            && !verdict.is_reuploading
            && !self.reads_all
        {
            verdict.repaired.push(
                "older points in time are lost and cannot be restored; this loss is no \
                longer reported as damage"
                    .to_owned(),
            );
        }
        verdict.is_repairing &= !is_at_rest;
        let requests = 2 + (found.listed / NAMES_PER_REQUEST) as u64;
        self.pause_ms = (step.settings.delay_ms * CHECK_DELAYS * requests).min(PRUNE_PERIOD_MS);
        self.next_check_ms = if verdict.is_reuploading || verdict.is_repairing {
            0
        } else {
            clock::monotonic_ms() + self.pause_ms
        };
    }

    /// Uploads one chunk of missing log again. Returns whether there was one.
    pub(super) fn refill(&mut self, step: &mut Step<'_>, master: &mut MasterState) -> Result<bool> {
        self.holes.retain(|(from, end)| from < end && *from >= step.store.log().first_lsn());
        let Some((from, end)) = self.holes.last_mut() else { return Ok(false) };
        step.check_claim(master)?;
        // Begin a new chunk at the index's `from` LSN, because the quick check lists only the chunks that
        // begin at that LSN or later.
        let border = master.index.as_ref().map(|(name, _)| name.from).filter(|border| *border > *from);
        if let Some(name) = step.upload_chunk(master, *from, border.unwrap_or(*end).min(*end))? {
            *from = name.end;
            master.has_news |= master.complete.garbled.remove(&master.id.name(Object::Log(name)));
        }
        Ok(true)
    }
}

/// Why this master's keys cannot decrypt the next shard's newest object. If each master can read the next
/// shard, all masters have the same keys.
fn other_key(
    objects: &dyn Objects,
    completes: &[Listed],
    own: ShardId,
    role: &Role,
) -> Result<Option<String>> {
    let next = role.shards.iter().find(|shard| **shard > own).or(role.shards.first());
    let is_next = |id: &names::TimelineId| Some(&id.shard) == next && id.shard != own;
    let last =
        completes.iter().rfind(|object| names::parse(&object.name).is_some_and(|(id, _)| is_next(&id)));
    match last.map(|object| if_valid(objects.get(&object.name, None))) {
        Some(Err(ArchiveError::Key(why))) => Ok(Some(why)),
        Some(Err(error)) => Err(error),
        Some(Ok(_)) | None => Ok(None),
    }
}
