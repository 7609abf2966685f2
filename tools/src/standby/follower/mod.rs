//! Turns the source's records and slot snapshots into batches for one master of the standby. It does no I/O.
//! Each batch also stores the follower's state after that batch, so a new follower continues from exactly
//! that point.
//!
//! A slot accepts records from one shard, which is called its *origin*. When a slot migrates, all of its data
//! are written to the log of the receiving shard. The follower stages these data, and replaces the slot with
//! them once it sees that the receiving shard owns the slot. So no shard's log has to wait for another
//! shard's log. The first copy of a slot is made from slot snapshots. A later copy is also made from slot
//! snapshots if the required log is gone and [`replacing`] allows it.

/// How far the standby is behind a shard.
mod lag;
/// Decides when a slot's data at the standby may be replaced.
mod replacing;
/// Tracks which slots were found equal at the source and at the standby.
mod comparison;

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Result, ensure};
use holdfast_ids::SLOT_COUNT;
use holdfast_lua::function_libraries::library_name;
use holdfast_lua::library_format::encode_dump;
use holdfast_storage::log::{MORE_FOLLOWS, RECORD_HEADER_SIZE};
use holdfast_storage::migration::changes_keys;
use holdfast_storage::platform::sabotage::{self, Switch};
use holdfast_storage::slots::writers::WriterNumber;
use holdfast_storage::standby::format::{
    Arrival, Chunk, Head, Id, Link, NO_SLOT, Origin, Position, Progress, ShardProgress, SlotDigest, SlotList,
    SlotState, State, Step, encode, take_item,
};
use holdfast_storage::standby::steps::{MigrationEvent, PIECE_BYTES};

use comparison::{Round, Sent};
use lag::{Lag, Moment};
use replacing::{Evidence, Stopped};

use crate::runtime::Instant;

/// A batch of slot snapshots is ended when it reaches this many bytes.
const BATCH_BYTES: usize = 256 << 10;
/// A value for [`Progress::loss_epoch`] that never equals the source's value, so that the source is treated
/// as having lost data. It is needed because a source that was reset to older data, for example from a disk
/// snapshot, may not know about the loss.
const WENT_BACK: u64 = u64::MAX;
/// If a slot changes its owner at the source, the logs normally contain its migration. The change is reported
/// as a problem if no migration has appeared after this time.
const UNEXPLAINED: Duration = Duration::from_secs(3);

/// Steps that load a slot's snapshot, or a part of it.
pub struct SlotSnapshotPart {
    pub slot: u16,
    /// Whether this is the first part of the slot's snapshot.
    pub is_first: bool,
    pub steps: Vec<u8>,
    /// The source shard that the slot follows after the snapshot. It is set only in the last part.
    pub origin: Option<Origin>,
}

/// What was read from a shard.
pub enum News {
    /// Log records from this position on. They never end in the middle of a command or a transaction.
    Records(Position, Head, Vec<Chunk>),
    /// The source has deleted a part of the log that the standby needs; the records continue at this
    /// position.
    Gap(Position),
    /// The shard lacks records that the standby has; its new records continue at this position.
    WentBack(Position),
    /// Slot snapshots, and an upper bound for the log position that they reflect.
    SlotSnapshots(Vec<SlotSnapshotPart>, Position),
    /// The code of the shard's function libraries.
    Libraries(Vec<Vec<u8>>),
}

/// What was read from a shard, and when the request for it was sent.
pub struct Delivery {
    pub shard: Id,
    pub asked: Instant,
    pub news: News,
}

/// A request that the follower sends to the standby's master.
#[derive(Debug)]
pub enum Batch {
    Steps(Vec<u8>),
    /// A dump of all libraries.
    Functions(Vec<u8>),
}

/// The slots for which the standby's data does not match a shard's log.
#[derive(Clone, Debug)]
pub struct Lacking {
    /// The time at which the source was asked for the records on which this result is based.
    pub as_of: Instant,
    /// Whether there are any mismatched slots, in which case the standby may lack acknowledged writes.
    pub has_any: bool,
    /// The mismatched slots that only a slot snapshot can repair.
    pub wanted: Vec<u16>,
}

#[derive(Clone, Default)]
struct Slot {
    state: SlotState,
    /// When the slot got its origin (the source shard that it follows), if that happened since this follower
    /// was created.
    changed: Option<Instant>,
}

/// The state of one master of the standby, after all batches so far.
#[derive(Default)]
pub struct Follower {
    /// By slot number; `None` for the slots of other masters.
    slots: Vec<Option<Slot>>,
    pub progress: Progress,
    /// The mismatched slots, by shard. An entry without such slots stays valid until a slot's origin changes,
    /// or the slots of that shard change.
    pub lacking: BTreeMap<Id, Lacking>,
    lags: BTreeMap<Id, Lag>,
    evidence: Evidence,
    /// The highest [`Head::loss_epoch`] that any shard of the source has reported.
    loss_epoch: u64,
    /// For each shard, its [`Head::loss_epoch`] at the last time that the standby had all of the shard's
    /// slots and its whole log.
    confirmed: BTreeMap<Id, u64>,
    /// For each shard, the slots that it owns at the source but whose data it may not replace at the standby,
    /// and since when there have been such slots.
    unexplained: BTreeMap<Id, (Vec<u16>, Instant)>,
    /// Whether [`Progress::stopped`] may be outdated, and has to be computed again.
    is_stopped_due: bool,
    round: Round,
    /// The slot digests that were sent for comparison, and for which the standby's master has not answered
    /// yet.
    sent: Vec<Sent>,
    /// How long a batch takes to reach the master, at most.
    pub delay: Duration,
    /// The slots of each shard, as it has reported them last.
    owned: BTreeMap<Id, SlotList>,
    libraries: BTreeMap<Id, Vec<Vec<u8>>>,
    are_libraries_due: bool,
    steps: Vec<u8>,
    batches: Vec<Batch>,
}

impl Follower {
    /// A follower for the master that has answered ATTACH with this state.
    pub fn new(mut state: State) -> Self {
        let mut slots = vec![None; SLOT_COUNT.into()];
        let mut progress = Progress { uncopied: 0, attached_at: state.end, ..state.progress };
        progress.shards.values_mut().for_each(|shard| shard.slots = 0);
        for id in state.slots.slots() {
            let state = state.slot_states.remove(&id.number()).unwrap_or_default();
            match state.origin {
                Some(origin) => progress.shards.entry(origin.shard).or_default().slots += 1,
                None => progress.uncopied += 1,
            }
            slots[id.index()] = Some(Slot { state, changed: None });
        }
        let unheard_ms = state.now_ms.abs_diff(progress.heard_ms);
        let mut lags = BTreeMap::<Id, Lag>::new();
        for (shard, own) in &progress.shards {
            let age = Duration::from_millis(own.age_ms.saturating_add(unheard_ms));
            lags.entry(*shard).or_default().reached =
                Some(Moment { wall_ms: own.moment_ms, age, at: Instant::now() });
        }
        let loss_epoch = progress.loss_epoch.filter(|epoch| *epoch != WENT_BACK).unwrap_or(0);
        Self { slots, progress, lags, loss_epoch, is_stopped_due: true, ..Self::default() }
    }

    /// Deletes the keys that are going to be replaced by slot snapshots anyway. This is for a master that
    /// lacks the memory to hold both the old and the new data.
    pub fn make_room(&mut self) {
        for slot in 0..SLOT_COUNT {
            let Some(origin) = self.state(slot).map(|state| state.origin) else { continue };
            if origin.is_some_and(|origin| origin.link != Link::Skipped) {
                continue;
            }
            Step::Flush.push(&mut self.steps, slot, &[]);
            for shard in Vec::from_iter(self.progress.shards.keys().copied()) {
                self.discard(slot, shard);
                Step::Discard.push(&mut self.steps, slot, &[&shard.0]);
            }
            if let Some(origin) = origin {
                self.progress.shards.entry(origin.shard).or_default().slots -= 1;
                self.progress.uncopied += 1;
                self.edit(slot, |state| state.origin = None);
            }
            if self.steps.len() > BATCH_BYTES {
                self.end_batch();
            }
        }
        self.end_batch();
    }

    /// Notes that all batches have been applied, and that the master has found these slots to differ.
    pub fn take_answers(&mut self, differing: &[u16]) {
        let count = self.progress.shards.values().map(|it| it.slots).sum::<u16>() + self.progress.uncopied;
        for sent in std::mem::take(&mut self.sent) {
            if !differing.contains(&sent.slot) {
                if let Some(began_ms) = self.round.note_equal(&sent, count.into()) {
                    self.progress.equal_ms = began_ms;
                    self.progress.is_doubtful = false;
                }
            } else if self.state(sent.slot).is_some_and(|state| state.origin == Some(sent.origin)) {
                self.unlink(sent.slot, sent.origin.shard, Link::Differs);
                self.progress.is_doubtful = true;
                self.round = Round::default();
            }
        }
    }

    /// Updates the lag in the stored progress: for each shard, the time up to which the standby has all
    /// writes, and how long ago that was.
    pub fn measure_lag(&mut self) {
        for (shard, own) in &mut self.progress.shards {
            if let Some(Moment { wall_ms, age, at }) = self.lags.get(shard).and_then(|lag| lag.reached) {
                own.moment_ms = wall_ms;
                own.age_ms = (age + at.elapsed() + self.delay).as_millis() as u64;
            }
        }
    }

    fn describe_stopped(&mut self) {
        let mut stopped = Stopped::default();
        for slot in 0..SLOT_COUNT {
            match self.state(slot).and_then(|state| state.origin).map(|origin| origin.link) {
                Some(Link::Lost) => stopped.lost.push(slot),
                Some(Link::Differs) => stopped.differing.push(slot),
                _ => {}
            }
        }
        // An earlier run of the service may have stored a report about slots that have stopped following the
        // source. Keep that report until every shard that owns slots has answered.
        let was_any = !self.progress.stopped.is_empty();
        let lasting = self.unexplained.values().filter(|(_, since)| was_any || since.elapsed() > UNEXPLAINED);
        stopped.reassigned.extend(lasting.flat_map(|(slots, _)| slots));
        let text = stopped.text();
        let has_heard_all = self.has_heard_all_owners();
        if has_heard_all || !text.is_empty() {
            self.progress.stopped = text;
        }
        self.is_stopped_due = !has_heard_all && was_any;
    }

    fn has_heard_all_owners(&self) -> bool {
        self.owned.values().map(SlotList::count).sum::<usize>() >= SLOT_COUNT.into()
    }

    /// The batches that were made since the last call.
    pub fn take_batches(&mut self) -> Vec<Batch> {
        std::mem::take(&mut self.batches)
    }

    /// Ends the current batch by adding the follower's progress to it.
    pub fn end_batch(&mut self) {
        self.measure_lag();
        if self.is_stopped_due {
            self.describe_stopped();
        }
        let mut steps = std::mem::take(&mut self.steps);
        Step::SetProgress.push(&mut steps, 0, &[&encode(&self.progress)]);
        if steps.len() > PIECE_BYTES {
            let step = |step: Step, piece: &[u8]| {
                let mut steps = Vec::new();
                step.push(&mut steps, 0, &[&Id::default().0, piece]);
                Batch::Steps(steps)
            };
            self.batches.push(step(Step::Discard, &[]));
            self.batches.extend(steps.chunks(PIECE_BYTES).map(|piece| step(Step::Stage, piece)));
            self.batches.push(step(Step::Unstage, &[]));
        } else {
            self.batches.push(Batch::Steps(steps));
        }
    }

    /// Forgets each shard that the source no longer has, once no slot of the standby follows that shard any
    /// more.
    pub fn keep_only(&mut self, shards: &[Id]) {
        self.evidence.gone = self.progress.shards.keys().filter(|id| !shards.contains(id)).copied().collect();
        let known = self.progress.shards.iter().filter(|(id, it)| it.slots == 0 && !shards.contains(id));
        for gone in Vec::from_iter(known.map(|(id, _)| *id)) {
            (0..SLOT_COUNT).for_each(|slot| self.discard(slot, gone));
            self.progress.shards.remove(&gone);
            self.lacking.remove(&gone);
            self.lags.remove(&gone);
            self.is_stopped_due |= self.unexplained.remove(&gone).is_some();
            self.are_libraries_due |= self.owned.remove(&gone).is_some();
        }
    }

    /// Turns what was read from a source shard into batches for the standby's master. A delivery without
    /// changes makes no batch, but may advance the progress.
    ///
    /// # Errors
    /// When records cannot be read, or some are missing before them. The follower must not be used then.
    pub fn take(&mut self, Delivery { shard, asked, news }: &Delivery) -> Result<()> {
        match news {
            News::Records(from, head, chunks) => {
                return self.take_records(*shard, *asked, *from, head, chunks);
            }
            News::Gap(position) => self.skip_to(*shard, *position, Link::Skipped),
            News::WentBack(position) if sabotage::is_on(Switch::SlotsReplacedUnasked) => {
                self.skip_to(*shard, *position, Link::Skipped)
            }
            News::WentBack(position) => {
                self.skip_to(*shard, *position, Link::Lost);
                self.progress.loss_epoch = Some(WENT_BACK);
                self.evidence.has_losses = true;
                self.confirmed.clear();
                self.evidence.read_since.clear();
                self.lacking.clear();
            }
            News::SlotSnapshots(parts, end) => {
                let own = self.progress.shards.entry(*shard).or_default();
                own.snapshotted = own.snapshotted.max(*end);
                parts.iter().for_each(|part| self.take_snapshot(*shard, *asked, part));
            }
            News::Libraries(all) => {
                self.libraries.insert(*shard, all.clone());
                self.are_libraries_due = true;
                return Ok(());
            }
        }
        self.end_batch();
        Ok(())
    }

    fn skip_to(&mut self, shard: Id, position: Position, link: Link) {
        for slot in 0..SLOT_COUNT {
            self.discard(slot, shard);
            self.unlink(slot, shard, link);
        }
        self.lags.entry(shard).or_default().forget_ends();
        let own = self.progress.shards.entry(shard).or_default();
        own.position = position;
        own.snapshotted = position;
    }

    /// Makes the standby's master compare the slot with the source's digest. At this point the slot reflects
    /// exactly the shard's records below the digest's LSN.
    fn send_digest(&mut self, shard: Id, head: &Head, &SlotDigest { slot, digest, .. }: &SlotDigest) {
        let origin = self.state(slot).and_then(|state| state.origin);
        if let Some(origin) = origin.filter(|it| (it.shard, it.link) == (shard, Link::Follows)) {
            Step::Compare.push(&mut self.steps, slot, &[&digest.to_le_bytes()]);
            self.sent.push(Sent { slot, origin, at_ms: head.now_ms });
        }
    }

    fn take_records(
        &mut self,
        shard: Id,
        asked: Instant,
        from: Position,
        head: &Head,
        chunks: &[Chunk],
    ) -> Result<()> {
        if self.owned.get(&shard) != Some(&head.slots) {
            let before = self.owned.insert(shard, head.slots.clone());
            self.are_libraries_due |=
                before.is_none_or(|before| before.count() == 0) || head.slots.count() == 0;
            self.lacking.remove(&shard);
        }
        self.lags.entry(shard).or_default().note(asked, head);
        if head.loss_epoch > self.loss_epoch {
            self.loss_epoch = head.loss_epoch;
            self.evidence.read_since.clear();
        }
        self.evidence.has_losses =
            *self.progress.loss_epoch.get_or_insert(self.loss_epoch) != self.loss_epoch;
        self.send_libraries();
        self.progress.tokens = self.progress.tokens.max(head.tokens);
        let new = || ShardProgress { position: from, ..ShardProgress::default() };
        let had = self.progress.shards.entry(shard).or_insert_with(new).position;
        let mut lsn = from.lsn;
        ensure!(from.lsn <= had.lsn, "records of shard {shard} are missing before LSN {}", from.lsn);
        let mut digests = BTreeMap::from_iter(head.digests.iter().map(|it| (it.slot, it)));
        for chunk in chunks {
            let mut rest = &chunk.records[..];
            let mut has_own = false;
            let mut has_others = false;
            while !rest.is_empty() {
                let (flags, slot, body) = take_item(&mut rest)?;
                if lsn >= had.lsn {
                    if digests.get(&slot).is_some_and(|digest| digest.lsn <= lsn) {
                        digests.remove(&slot).inspect(|digest| self.send_digest(shard, head, digest));
                    }
                    self.take_record(shard, lsn, WriterNumber::of_flags(flags), slot, body)?;
                    has_own |= self.state(slot).is_some();
                    has_others |= slot != NO_SLOT && self.state(slot).is_none();
                }
                lsn += (RECORD_HEADER_SIZE + body.len()) as u64;
                if flags & MORE_FOLLOWS == 0 && std::mem::take(&mut has_own) & std::mem::take(&mut has_others)
                {
                    self.progress.shards.entry(shard).or_default().spread_lsn = lsn;
                }
            }
            ensure!(
                lsn == chunk.to.lsn,
                "the records of shard {shard} end at LSN {lsn}, but should end at LSN {}",
                chunk.to.lsn
            );
            if lsn > had.lsn {
                self.advance(shard, asked, head, chunk.to);
                self.end_batch();
            }
        }
        if lsn <= had.lsn {
            self.advance(shard, asked, head, had);
        }
        for digest in digests.into_values().filter(|digest| digest.lsn <= lsn.max(had.lsn)) {
            self.send_digest(shard, head, digest);
        }
        if !self.steps.is_empty() {
            self.end_batch();
        }
        Ok(())
    }

    /// In a cluster each master has its own libraries. Every master of the standby gets all of them.
    fn send_libraries(&mut self) {
        // If the source has lost data, it may have lost function libraries too.
        let may_lack_some = self.evidence.has_losses || !self.progress.stopped.is_empty();
        if !self.are_libraries_due || !self.has_heard_all_owners() || may_lack_some {
            return;
        }
        let serving = self.owned.iter().filter(|(_, slots)| slots.count() > 0);
        let all = serving.flat_map(|(shard, _)| self.libraries.get(shard)).flatten();
        let by_name = BTreeMap::from_iter(all.map(|code| (library_name(code).ok(), &code[..])));
        self.batches.push(Batch::Functions(encode_dump(by_name.into_values())));
        self.are_libraries_due = false;
    }

    fn take_record(
        &mut self,
        shard: Id,
        lsn: u64,
        writer: WriterNumber,
        slot: u16,
        body: &[u8],
    ) -> Result<()> {
        let Some(Some(Slot { state, .. })) = self.slots.get(usize::from(slot)) else { return Ok(()) };
        let origin = state.origin.filter(|origin| origin.shard == shard);
        if origin.is_some_and(|origin| lsn < origin.snapshot_lsn) {
            return Ok(());
        }
        let is_arriving = state.arriving.contains_key(&shard);
        if !writer.is_migration() {
            // Clients change a slot's keys only at the shard that owns the slot.
            let is_followed = if is_arriving {
                changes_keys(body) && self.arrive(slot, shard)
            } else {
                origin.is_some_and(|origin| origin.link == Link::Follows)
            };
            if is_followed {
                Step::Apply.push(&mut self.steps, slot, &[body]);
            }
            return Ok(());
        }
        let event = MigrationEvent::of(body)?;
        let has_data = changes_keys(body);
        if has_data || matches!(event, MigrationEvent::Begins(_)) || writer == WriterNumber::MOVED_AWAY {
            self.unlink(slot, shard, Link::Left);
        }
        match event {
            MigrationEvent::Begins(from) => {
                self.discard(slot, shard);
                self.edit(slot, |state| _ = state.arriving.insert(shard, Arrival { from, token: None }));
            }
            // The slot had left this shard earlier, and has come back to it without a migration of its data.
            MigrationEvent::Leaving
                if !is_arriving
                    && self.evidence.has_losses
                    && origin.is_some_and(|it| it.link == Link::Left) =>
            {
                self.lose(slot);
            }
            _ if !is_arriving => {}
            MigrationEvent::NearlyWhole(token) => {
                self.edit(slot, |state| {
                    _ = state.arriving.entry(shard).and_modify(|it| it.token = Some(token))
                });
            }
            MigrationEvent::Ends if writer != WriterNumber::MOVED_HERE => self.discard(slot, shard),
            MigrationEvent::Ends | MigrationEvent::Leaving => _ = self.arrive(slot, shard),
            MigrationEvent::Other if has_data => {
                let mut step = Vec::new();
                Step::Apply.push(&mut step, slot, &[body]);
                Step::Stage.push(&mut self.steps, slot, &[&shard.0, &step]);
            }
            MigrationEvent::Other => {}
        }
        Ok(())
    }

    fn state(&self, slot: u16) -> Option<&SlotState> {
        Some(&self.slots.get(usize::from(slot))?.as_ref()?.state)
    }

    fn edit(&mut self, slot: u16, edit: impl FnOnce(&mut SlotState)) {
        if let Some(Slot { state, .. }) = &mut self.slots[usize::from(slot)] {
            edit(state);
            Step::SetSlot.push(&mut self.steps, slot, &[&encode(state)]);
            self.lacking.retain(|_, lacking| lacking.has_any);
        }
    }

    /// Drops any data that was staged for a migration of the slot to this shard.
    fn discard(&mut self, slot: u16, shard: Id) {
        if self.state(slot).is_some_and(|state| state.arriving.contains_key(&shard)) {
            Step::Discard.push(&mut self.steps, slot, &[&shard.0]);
            self.edit(slot, |state| _ = state.arriving.remove(&shard));
        }
    }

    /// Stops applying this shard's records to the slot. The slot keeps its keys.
    fn unlink(&mut self, slot: u16, shard: Id, link: Link) {
        let is_linked = |it: &Origin| it.shard == shard && matches!(it.link, Link::Follows | Link::Skipped);
        if let Some(origin) = self.state(slot).and_then(|it| it.origin).filter(is_linked) {
            self.edit(slot, |state| state.origin = Some(Origin { link, ..origin }));
            self.is_stopped_due |= matches!(link, Link::Lost | Link::Differs);
        }
    }

    /// Replaces the slot with the data that was staged from this shard, which owns the slot at this point of
    /// its log. Returns `false` if the staged data is incomplete, the slot already has the data of a later
    /// owner, or the slot must not be replaced.
    fn arrive(&mut self, slot: u16, shard: Id) -> bool {
        let Some(state) = self.state(slot) else { return false };
        let Some(&Arrival { from, token }) = state.arriving.get(&shard) else { return false };
        let token = token.filter(|token| state.origin.is_none_or(|origin| origin.token <= *token));
        let is_allowed = self.evidence.allows_migration(state, from);
        if let Some(token) = token.filter(|_| is_allowed) {
            Step::Flush.push(&mut self.steps, slot, &[]);
            Step::Unstage.push(&mut self.steps, slot, &[&shard.0]);
            self.set_origin(slot, Origin { shard, snapshot_lsn: 0, token, link: Link::Follows });
            return true;
        }
        self.discard(slot, shard);
        if token.is_some() {
            self.lose(slot);
        }
        false
    }

    /// Permanently stops replicating the slot, whatever its source shard does.
    fn lose(&mut self, slot: u16) {
        if let Some(origin) = self.state(slot).and_then(|it| it.origin).filter(|it| it.link != Link::Differs)
        {
            self.edit(slot, |state| state.origin = Some(Origin { link: Link::Lost, ..origin }));
            self.is_stopped_due = true;
        }
    }

    fn set_origin(&mut self, slot: u16, origin: Origin) {
        let shards = &mut self.progress.shards;
        let Some(own) = &mut self.slots[usize::from(slot)] else { return };
        own.changed = Some(Instant::now());
        let before = own.state.origin.map(|before| before.shard);
        match before.and_then(|before| shards.get_mut(&before)) {
            Some(before) => before.slots -= 1,
            None => self.progress.uncopied -= 1,
        }
        let now = shards.entry(origin.shard).or_default();
        // A shard that had no slots has no lag measurement of its own yet, so it takes over that of the
        // slot's previous shard.
        if now.slots == 0 {
            now.moment_ms = 0;
            let reached = before.and_then(|before| self.lags.get(&before)?.reached);
            self.lags.entry(origin.shard).or_default().reached = reached;
        }
        now.slots += 1;
        self.edit(slot, |state| {
            state.origin = Some(origin);
            state.arriving.remove(&origin.shard);
        });
    }

    fn take_snapshot(&mut self, shard: Id, asked: Instant, part: &SlotSnapshotPart) {
        let slot = part.slot;
        let is_whole = part.is_first && part.origin.is_some();
        let Some(Some(own)) = self.slots.get(usize::from(slot)) else { return };
        // Ignore the snapshot if the slot has got a new origin since the request, because that origin may be
        // a later owner.
        let origin = part.origin.filter(|_| own.changed.is_none_or(|changed| changed < asked));
        let origin = origin.filter(|_| self.evidence.allows_snapshot(&own.state, shard));
        if part.is_first {
            self.discard(slot, shard);
            Step::Discard.push(&mut self.steps, slot, &[&shard.0]);
        }
        if !is_whole {
            Step::Stage.push(&mut self.steps, slot, &[&shard.0, &part.steps]);
        }
        if let Some(origin) = origin {
            Step::Flush.push(&mut self.steps, slot, &[]);
            if is_whole {
                self.steps.extend_from_slice(&part.steps)
            } else {
                Step::Unstage.push(&mut self.steps, slot, &[&shard.0])
            }
            self.set_origin(slot, origin);
            self.progress.shards.entry(shard).or_default().is_mixed = true;
        } else if part.origin.is_some() {
            Step::Discard.push(&mut self.steps, slot, &[&shard.0]);
        }
        if self.steps.len() > BATCH_BYTES {
            self.end_batch();
        }
    }

    /// Notes that the shard's log is applied up to `position`.
    fn advance(&mut self, shard: Id, asked: Instant, head: &Head, position: Position) {
        let is_at_head = position.lsn >= head.end_lsn;
        if self.lacking.get(&shard).is_none_or(|lacking| lacking.has_any) {
            let lacking = self.compare(shard, asked, &head.slots, position, is_at_head);
            self.lacking.insert(shard, lacking);
        }
        let own = self.progress.shards.entry(shard).or_default();
        own.position = position;
        own.behind_bytes = head.end_lsn.saturating_sub(position.lsn);
        let has_all_slots = !self.lacking[&shard].has_any;
        if has_all_slots {
            own.complete = position;
            own.is_mixed = false;
        }
        self.lags.entry(shard).or_default().advance(position.lsn, has_all_slots);
        self.measure_lag();
        if is_at_head && head.loss_epoch == self.loss_epoch {
            self.evidence.read_since.insert(shard);
        }
        if has_all_slots && is_at_head {
            self.confirmed.insert(shard, head.loss_epoch);
            let mut origins = self.progress.shards.iter().filter(|(_, own)| own.slots > 0);
            if origins.all(|(id, _)| self.confirmed.get(id) == Some(&self.loss_epoch)) {
                (self.progress.loss_epoch, self.evidence.has_losses) = (Some(self.loss_epoch), false);
            }
        }
    }

    /// Compares the standby's slots that follow the shard with the slots that the shard owns.
    fn compare(
        &mut self,
        shard: Id,
        as_of: Instant,
        owned: &SlotList,
        at: Position,
        is_at_head: bool,
    ) -> Lacking {
        let mut owned = owned.slots().peekable();
        let mut lacking = Lacking { as_of, has_any: false, wanted: Vec::new() };
        let mut unexplained = Vec::new();
        for slot in 0..SLOT_COUNT {
            let is_owned = owned.next_if(|id| id.number() == slot).is_some();
            let Some(state) = self.state(slot) else { continue };
            if is_owned && is_at_head && state.arriving.contains_key(&shard) {
                self.arrive(slot, shard);
            }
            let Some(state) = self.state(slot) else { continue };
            match state.origin {
                // Until the applied log has reached the slot's snapshot, the slot is ahead of the other
                // slots, so a transaction may be only partly visible.
                Some(origin) if origin.shard == shard && origin.link == Link::Follows => {
                    lacking.has_any |= !is_owned || origin.snapshot_lsn > at.lsn;
                }
                Some(origin) if !is_owned => lacking.has_any |= origin.shard == shard,
                None if !is_owned => {}
                origin => {
                    lacking.has_any = true;
                    match origin.map(|origin| origin.link) {
                        Some(Link::Lost | Link::Differs) => {}
                        // The part of the log that has not been read yet may contain the slot's migration.
                        Some(_) if !is_at_head => {}
                        _ if self.evidence.allows_snapshot(state, shard) => lacking.wanted.push(slot),
                        _ => unexplained.push(slot),
                    }
                }
            }
        }
        if is_at_head || !lacking.has_any {
            let before = self.unexplained.remove(&shard);
            let is_any = before.is_some() || !unexplained.is_empty();
            self.is_stopped_due |= is_any || !self.progress.stopped.is_empty();
            if !unexplained.is_empty() {
                self.unexplained.insert(shard, (unexplained, before.map_or(as_of, |(_, since)| since)));
            }
        }
        lacking
    }
}

#[cfg(test)]
mod tests;
