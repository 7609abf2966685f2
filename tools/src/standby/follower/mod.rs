//! Turns the source's records and images into batches for one master of the standby. It does no I/O. Each
//! batch also stores what the follower knows after it, so a new follower continues exactly there.
//!
//! A slot takes records from one shard, its *origin*. When it migrates, the log of the receiving shard gets
//! all of its data. They are staged, and replace the slot once that shard is seen to own it. So no shard's
//! log has to wait for another's. Any other slot that has a new owner gets an image; so does the first copy.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use holdfast_ids::SLOT_COUNT;
use holdfast_lua::function_libraries::library_name;
use holdfast_lua::library_format::encode_dump;
use holdfast_storage::log::RECORD_HEADER_SIZE;
use holdfast_storage::migration::changes_keys;
use holdfast_storage::slots::writers::WriterNumber;
use holdfast_storage::standby::format::{
    Chunk, Head, Id, Origin, Position, Progress, ShardProgress, SlotList, SlotState, State, Step, encode,
    take_item,
};
use holdfast_storage::standby::steps::MigrationEvent;

/// A batch of images ends at this length.
const BATCH_BYTES: usize = 256 << 10;
/// A longer batch is staged in pieces of this length, because a request has a limit.
const PIECE_BYTES: usize = 8 << 20;

/// Steps that load a slot's image, or a part of it.
pub struct ImagePart {
    pub slot: u16,
    /// The image begins here.
    pub is_first: bool,
    pub steps: Vec<u8>,
    /// Set in the last part.
    pub origin: Option<Origin>,
}

/// What was read from a shard.
pub enum News {
    /// Whole groups of records from this position on.
    Records(Position, Head, Vec<Chunk>),
    /// Log is lost; the records continue at this position.
    Gap(Position),
    Images(Vec<ImagePart>),
    /// The texts of its function libraries.
    Libraries(Vec<Vec<u8>>),
}

/// News of a shard, and when the request for them was sent.
pub struct Delivery {
    pub shard: Id,
    pub asked: Instant,
    pub news: News,
}

/// A request to the standby's master.
#[derive(Debug)]
pub enum Batch {
    Steps(Vec<u8>),
    /// A dump of all libraries.
    Functions(Vec<u8>),
}

/// The slots for which a shard's log and the standby do not fit together.
#[derive(Clone, Debug)]
pub struct Lacking {
    /// When the records were asked for after which this was found.
    pub as_of: Instant,
    /// There are such slots, so the standby may lack acknowledged writes.
    pub has_any: bool,
    /// Those that only an image can mend.
    pub wanted: Vec<u16>,
}

#[derive(Clone, Default)]
struct Slot {
    state: SlotState,
    /// When it got its origin, if that was during this follower's life.
    changed: Option<Instant>,
}

/// The state of one master of the standby, after all batches so far.
pub struct Follower {
    /// By slot number; `None` for the slots of other masters.
    slots: Vec<Option<Slot>>,
    pub progress: Progress,
    /// By shard. An entry without lacking slots is valid until an origin or that shard's slots change.
    pub lacking: BTreeMap<Id, Lacking>,
    /// A time of each shard's clock, and an instant at which that clock was not yet further.
    clocks: BTreeMap<Id, (u64, Instant)>,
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
        let mut progress = Progress { uncopied: 0, ..state.progress };
        progress.shards.values_mut().for_each(|shard| shard.slots = 0);
        for id in state.slots.slots() {
            let state = state.slot_states.remove(&id.number()).unwrap_or_default();
            match state.origin {
                Some(origin) => progress.shards.entry(origin.shard).or_default().slots += 1,
                None => progress.uncopied += 1,
            }
            slots[id.index()] = Some(Slot { state, changed: None });
        }
        let unheard_ms = state.now_ms.saturating_sub(progress.heard_ms);
        let clock = |it: &ShardProgress| {
            (it.moment_ms.saturating_add(it.age_ms).saturating_add(unheard_ms), Instant::now())
        };
        let clocks = progress.shards.iter().map(|(id, it)| (*id, clock(it))).collect();
        let (lacking, delay, owned, libraries, steps, batches) = Default::default();
        Self {
            slots,
            progress,
            lacking,
            clocks,
            delay,
            owned,
            libraries,
            are_libraries_due: false,
            steps,
            batches,
        }
    }

    /// The batches that were made since the last call.
    pub fn take_batches(&mut self) -> Vec<Batch> {
        std::mem::take(&mut self.batches)
    }

    /// Ends a batch with the progress.
    pub fn end_batch(&mut self) {
        for (shard, own) in &mut self.progress.shards {
            let now_ms =
                self.clocks.get(shard).map(|(ms, at)| ms + (at.elapsed() + self.delay).as_millis() as u64);
            own.age_ms = now_ms.unwrap_or_default().saturating_sub(own.moment_ms);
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

    /// Forgets the shards that the source no longer has, once no slot comes from them.
    pub fn keep_only(&mut self, shards: &[Id]) {
        let known = self.progress.shards.iter().filter(|(id, it)| it.slots == 0 && !shards.contains(id));
        for gone in Vec::from_iter(known.map(|(id, _)| *id)) {
            (0..SLOT_COUNT).for_each(|slot| self.discard(slot, gone));
            self.progress.shards.remove(&gone);
            self.lacking.remove(&gone);
            self.clocks.remove(&gone);
            self.are_libraries_due |= self.owned.remove(&gone).is_some();
        }
    }

    /// Makes the batches for a delivery. News without changes make none, but may advance the progress.
    ///
    /// # Errors
    /// When records cannot be read, or some are missing before them. The follower must not be used then.
    pub fn take(&mut self, Delivery { shard, asked, news }: &Delivery) -> Result<()> {
        match news {
            News::Records(from, head, chunks) => {
                return self.take_records(*shard, *asked, *from, head, chunks);
            }
            News::Gap(position) => {
                for slot in 0..SLOT_COUNT {
                    self.discard(slot, *shard);
                    self.end_origin(slot, *shard);
                }
                self.progress.shards.entry(*shard).or_default().position = *position;
            }
            News::Images(parts) => parts.iter().for_each(|part| self.take_image(*shard, *asked, part)),
            News::Libraries(all) => {
                self.libraries.insert(*shard, all.clone());
                self.are_libraries_due = true;
                return Ok(());
            }
        }
        self.end_batch();
        Ok(())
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
        self.send_libraries();
        self.clocks.insert(shard, (head.now_ms, asked + Duration::from_millis(head.waited_ms)));
        self.progress.tokens = self.progress.tokens.max(head.tokens);
        let new = || ShardProgress { position: from, ..ShardProgress::default() };
        let (had, mut lsn) = (self.progress.shards.entry(shard).or_insert_with(new).position, from.lsn);
        ensure!(from.lsn <= had.lsn, "records of shard {shard} are missing before LSN {}", from.lsn);
        for chunk in chunks {
            let mut rest = &chunk.records[..];
            while !rest.is_empty() {
                let (flags, slot, body) = take_item(&mut rest)?;
                if lsn >= had.lsn {
                    self.take_record(shard, lsn, WriterNumber::of_flags(flags), slot, body)?;
                }
                lsn += (RECORD_HEADER_SIZE + body.len()) as u64;
            }
            ensure!(
                lsn == chunk.to.lsn,
                "the records of shard {shard} end at LSN {lsn}, not {}",
                chunk.to.lsn
            );
            if lsn > had.lsn {
                self.advance(shard, asked, head, chunk.to, chunk.last_ms);
                self.end_batch();
            }
        }
        if lsn <= had.lsn {
            self.advance(shard, asked, head, had, 0);
        }
        if !self.steps.is_empty() {
            self.end_batch();
        }
        Ok(())
    }

    /// In a cluster each master has its own libraries. Every master of the standby gets all of them.
    fn send_libraries(&mut self) {
        let serving = || self.owned.iter().filter(|(_, slots)| slots.count() > 0);
        if !self.are_libraries_due
            || serving().map(|(_, slots)| slots.count()).sum::<usize>() < SLOT_COUNT.into()
        {
            return;
        }
        let all = serving().flat_map(|(shard, _)| self.libraries.get(shard)).flatten();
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
        if origin.is_some_and(|origin| lsn < origin.image_lsn) {
            return Ok(());
        }
        let is_arriving = state.arriving.contains_key(&shard);
        if !writer.is_migration() {
            // Only the owner's clients change keys.
            let is_followed = match is_arriving {
                true => changes_keys(body) && self.arrive(slot, shard),
                false => origin.is_some_and(|origin| !origin.has_ended),
            };
            if is_followed {
                Step::Apply.push(&mut self.steps, slot, &[body]);
            }
            return Ok(());
        }
        let (event, has_data) = (MigrationEvent::of(body)?, changes_keys(body));
        if has_data || event == MigrationEvent::Begins || writer == WriterNumber::MOVED_AWAY {
            self.end_origin(slot, shard);
        }
        match event {
            MigrationEvent::Begins => {
                self.discard(slot, shard);
                self.edit(slot, |state| _ = state.arriving.insert(shard, None));
            }
            _ if !is_arriving => {}
            MigrationEvent::NearlyWhole(token) => {
                self.edit(slot, |state| _ = state.arriving.insert(shard, Some(token)))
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

    /// Drops the data of a migration to this shard, if there are any.
    fn discard(&mut self, slot: u16, shard: Id) {
        if self.state(slot).is_some_and(|state| state.arriving.contains_key(&shard)) {
            Step::Discard.push(&mut self.steps, slot, &[&shard.0]);
            self.edit(slot, |state| _ = state.arriving.remove(&shard));
        }
    }

    /// The slot takes no more records from this shard. Its keys stay.
    fn end_origin(&mut self, slot: u16, shard: Id) {
        if let Some(origin) =
            self.state(slot).and_then(|it| it.origin).filter(|it| it.shard == shard && !it.has_ended)
        {
            self.edit(slot, |state| state.origin = Some(Origin { has_ended: true, ..origin }));
        }
    }

    /// Replaces the slot by what is staged from this shard, which owns it here in its log. Returns `false` if
    /// that is not whole, or the slot has the data of a later owner.
    fn arrive(&mut self, slot: u16, shard: Id) -> bool {
        let token = self.state(slot).and_then(|state| {
            let token = (*state.arriving.get(&shard)?)?;
            state.origin.is_none_or(|origin| origin.token <= token).then_some(token)
        });
        match token {
            Some(token) => {
                Step::Flush.push(&mut self.steps, slot, &[]);
                Step::Unstage.push(&mut self.steps, slot, &[&shard.0]);
                self.set_origin(slot, Origin { shard, image_lsn: 0, token, has_ended: false });
            }
            None => self.discard(slot, shard),
        }
        token.is_some()
    }

    fn set_origin(&mut self, slot: u16, origin: Origin) {
        let shards = &mut self.progress.shards;
        let Some(own) = &mut self.slots[usize::from(slot)] else { return };
        own.changed = Some(Instant::now());
        let moment_ms = match own.state.origin.and_then(|before| shards.get_mut(&before.shard)) {
            Some(before) => {
                before.slots -= 1;
                before.moment_ms
            }
            None => {
                self.progress.uncopied -= 1;
                0
            }
        };
        let now = shards.entry(origin.shard).or_default();
        // A shard that had no slots has no moment of its own yet.
        now.moment_ms = if now.slots == 0 { moment_ms } else { now.moment_ms };
        now.slots += 1;
        self.edit(slot, |state| {
            state.origin = Some(origin);
            state.arriving.remove(&origin.shard);
        });
    }

    fn take_image(&mut self, shard: Id, asked: Instant, part: &ImagePart) {
        let (slot, is_whole) = (part.slot, part.is_first && part.origin.is_some());
        let Some(Some(own)) = self.slots.get(usize::from(slot)) else { return };
        // An origin that the slot has got since the request may be a later owner.
        let origin = part.origin.filter(|_| own.changed.is_none_or(|changed| changed < asked));
        if part.is_first {
            self.discard(slot, shard);
            Step::Discard.push(&mut self.steps, slot, &[&shard.0]);
        }
        if !is_whole {
            Step::Stage.push(&mut self.steps, slot, &[&shard.0, &part.steps]);
        }
        if let Some(origin) = origin {
            Step::Flush.push(&mut self.steps, slot, &[]);
            match is_whole {
                true => self.steps.extend_from_slice(&part.steps),
                false => Step::Unstage.push(&mut self.steps, slot, &[&shard.0]),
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

    /// Notes that the shard's log is applied up to `position`, where its records have the time `last_ms`.
    fn advance(&mut self, shard: Id, asked: Instant, head: &Head, position: Position, last_ms: u64) {
        let is_at_head = position.lsn >= head.end_lsn;
        if self.lacking.get(&shard).is_none_or(|lacking| lacking.has_any) {
            let lacking = self.compare(shard, asked, &head.slots, position, is_at_head);
            self.lacking.insert(shard, lacking);
        }
        let own = self.progress.shards.entry(shard).or_default();
        (own.position, own.behind_bytes) = (position, head.end_lsn.saturating_sub(position.lsn));
        if !self.lacking[&shard].has_any {
            (own.complete, own.is_mixed) = (position, false);
            own.moment_ms = own.moment_ms.max(if is_at_head { head.now_ms } else { last_ms });
        }
    }

    /// Compares the slots that come from the shard with those that it owns.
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
        for slot in 0..SLOT_COUNT {
            let is_owned = owned.next_if(|id| id.number() == slot).is_some();
            let Some(state) = self.state(slot) else { continue };
            if is_owned && is_at_head && state.arriving.contains_key(&shard) {
                self.arrive(slot, shard);
            }
            match self.state(slot).and_then(|state| state.origin) {
                // Until the log has reached the image, the slot is ahead of the other slots of a transaction.
                Some(origin) if origin.shard == shard && !origin.has_ended => {
                    lacking.has_any |= !is_owned || origin.image_lsn > at.lsn;
                }
                Some(origin) if !is_owned => lacking.has_any |= origin.shard == shard,
                None if !is_owned => {}
                origin => {
                    lacking.has_any = true;
                    // Further on, the log may have the slot's migration.
                    lacking.wanted.extend((is_at_head || origin.is_none()).then_some(slot));
                }
            }
        }
        lacking
    }
}

#[cfg(test)]
mod tests;
