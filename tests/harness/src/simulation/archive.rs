//! The archive of a simulated cluster: a storage that fails occasionally, an intruder, and points in time
//! that are recorded during the run and restored afterwards.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

use bytes::Bytes;
use holdfast_archive::catalog::{self, Catalog};
use holdfast_archive::contents::{self, RestorePoint, encode_log, epoch_before};
use holdfast_archive::names::{self, LogName, Object, TimelineId};
use holdfast_archive::objects::{InMemory, Listed, Objects};
use holdfast_archive::{ArchiveError, Result};
use holdfast_ids::{ShardId, SlotId, SlotSequence};
use holdfast_storage::log::format::finish_crcs;
use holdfast_storage::log::{RecordHeader, RecordKind, encode_record};
use holdfast_storage::mutation::{BodyBuilder, Mutation};
use holdfast_storage::platform::clock::wall_clock_ms;
use holdfast_storage::store::Store;

use super::running_node::CurrentNode;
use crate::history::Tick;

/// How far a record's timestamp may lie outside the times that were read from the clocks. The clocks are read
/// only once in a step, and a worker notices a change of its clock up to 5 ms late.
const READING_ERROR_MS: u64 = 10;

/// What is done to the archive behind the masters' backs, once in a run.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Intrusion {
    /// A clone of the cluster begins exactly where the archive ends, claims the timeline, and writes.
    TakeOver,
    /// A clone with an older log writes a timeline of its own.
    Fork,
    /// The shard's slot snapshots and its newest log are deleted.
    Deletion,
}

/// A storage in which some writes return an error. Half of these are lost; the other half are stored anyway.
#[derive(Default)]
pub struct Storage {
    objects: InMemory,
    puts: AtomicU64,
    /// When set, writes no longer fail.
    pub is_valid: AtomicBool,
}

impl Objects for Storage {
    fn put(&self, name: &str, bytes: Vec<u8>) -> Result<()> {
        match self.puts.fetch_add(1, Relaxed) % 29 {
            _ if self.is_valid.load(Relaxed) => return self.objects.put(name, bytes),
            0 => {}
            1 => self.objects.put(name, bytes)?,
            _ => return self.objects.put(name, bytes),
        }
        Err(ArchiveError::Storage("no answer".into()))
    }

    fn get(&self, name: &str, part: Option<Range<u64>>) -> Result<Option<Bytes>> {
        self.objects.get(name, part)
    }

    fn list(&self, folder: &str, after: &str) -> Result<Vec<Listed>> {
        self.objects.list(folder, after)
    }

    fn folders(&self) -> Result<Vec<String>> {
        self.objects.folders()
    }

    fn delete(&self, name: &str) -> Result<()> {
        self.objects.delete(name)
    }
}

/// A moment of the run.
pub struct Noted {
    /// When it was.
    pub at: Tick,
    /// What the earliest and the latest of the nodes' clocks showed, ms.
    pub clocks: (u64, u64),
    /// No clock has shown a later time than this so far, ms.
    pub latest_so_far_ms: u64,
    /// No clock showed an earlier time than this until the next noted moment, ms.
    pub earliest_until_next_ms: u64,
    /// Where the masters' logs ended.
    pub restore_point: RestorePoint,
}

/// The archive of a run.
#[derive(Default)]
pub struct Archive {
    /// Its storage.
    pub storage: Arc<Storage>,
    /// The moments that were noted so far.
    pub noted: Vec<Noted>,
    /// No clock has shown a later time than this so far, ms.
    latest_ms: u64,
    /// The run may lose acknowledged writes (`write-ack local`).
    pub may_lose: bool,
    /// The planned intrusion, with the number of noted moments after which it is due.
    pub planned: Option<(usize, Intrusion)>,
    /// The intrusion that has happened, if any.
    pub intrusion: Option<Intrusion>,
}

impl Archive {
    /// An archive to which nodes upload from their next start on.
    pub fn begin(may_lose: bool) -> Self {
        let archive = Self { may_lose, ..Self::default() };
        holdfast_server::lifecycle::simulation::ARCHIVE.set(Some(archive.storage.clone()));
        holdfast_server::lifecycle::simulation::ARCHIVE_STATES.take();
        holdfast_server::lifecycle::simulation::REPAIRS.take();
        archive
    }

    /// Plans an intrusion for three runs of four.
    pub fn with_intruder(self, mut rng: fastrand::Rng) -> Self {
        let kinds = [Intrusion::TakeOver, Intrusion::Fork, Intrusion::Deletion];
        let (after, kind) = (rng.usize(..400), kinds.get(rng.usize(..4)).copied());
        Self { planned: kind.map(|kind| (after, kind)), ..self }
    }

    /// Carries out the intrusion `kind` on the archive of the shard of `store`. A clone writes one record,
    /// which empties `slot`. `None` if too little is archived yet.
    fn intrude(&self, kind: Intrusion, store: &Store, slot: SlotId) -> Option<()> {
        let (objects, valid) = (&self.storage.objects, "a storage in memory does not fail");
        let cluster = *catalog::clusters(objects).expect(valid).first()?;
        let catalog = Catalog::read(self.storage.clone(), cluster, &[]).expect(valid);
        let timeline = catalog.heads(store.shard_id()).pop()?;
        let (last, mut complete) = (timeline.chunks.last()?.name, timeline.complete.clone()?);
        let (mut id, own) = (timeline.id, objects.list(&timeline.id.folder(), "").expect(valid));
        let own = own.iter().filter_map(|listed| Some((&listed.name, names::parse(&listed.name)?.1)));
        match kind {
            Intrusion::Deletion => {
                let is_hit = |object| matches!(object, Object::Images(..)) || object == Object::Log(last);
                own.filter(|(_, object)| is_hit(*object))
                    .for_each(|(name, _)| objects.delete(name).expect(valid));
                return Some(());
            }
            Intrusion::TakeOver => complete.claim.turn += 1,
            Intrusion::Fork => {
                id =
                    TimelineId { number: catalog.timelines.iter().map(|own| own.id.number + 1).max()?, ..id };
                for (name, object) in own {
                    let (mut bytes, copy) =
                        (objects.read(name, None).expect(valid).to_vec(), id.name(object));
                    if let Object::Index(_) = object {
                        bytes = contents::encode(&copy, &contents::Index::decode(name, &bytes).expect(valid));
                    }
                    objects.put(&copy, bytes).expect(valid);
                }
            }
        }
        let (mut body, mut record) = (BodyBuilder::default(), Vec::new());
        body.push(&Mutation::FlushSlot);
        let header = RecordHeader {
            kind: RecordKind::Mutations,
            flags: 0,
            slot,
            epoch: last.epoch,
            sequence: SlotSequence(store.slots().with(slot, |data| data.sequence().0) + 1),
            wall_clock_ms: timeline.last_ms() + 1,
        };
        encode_record(&mut record, &header, body.finish());
        finish_crcs(&mut record, last.end);
        let end = holdfast_ids::Lsn(last.end.0 + record.len() as u64);
        let chunk = LogName { first: last.end, end, newest_ms: header.wall_clock_ms, ..last };
        (complete.lsn, complete.epoch, complete.claim.writer) = (end.0, last.epoch.0, 666);
        let name = id.name(Object::Complete);
        objects.put(&name, contents::encode(&name, &complete)).expect(valid);
        objects
            .put(&id.name(Object::Log(chunk)), encode_log(id.shard, &chunk, Vec::new(), &record))
            .expect(valid);
        Some(())
    }

    /// Returns what the earliest and the latest of the nodes' clocks show. This must be called after every
    /// step, because a clock that steps back shows its extreme times between two noted moments.
    pub fn read_clocks(&mut self, nodes: usize) -> (u64, u64) {
        let clocks = (0..nodes).map(|node| (CurrentNode::enter(node), wall_clock_ms()).1);
        let (earliest_ms, latest_ms) =
            clocks.fold((u64::MAX, 0), |(min, max), ms| (min.min(ms), max.max(ms)));
        self.latest_ms = self.latest_ms.max(latest_ms + READING_ERROR_MS);
        if let Some(last) = self.noted.last_mut() {
            last.earliest_until_next_ms = last.earliest_until_next_ms.min(earliest_ms - READING_ERROR_MS);
        }
        (earliest_ms, latest_ms)
    }

    /// Notes the present moment. No node is in the middle of a step, so the ends of the logs form a
    /// consistent restore point. An intrusion that is due hits the shard with `slot`.
    pub fn note(&mut self, at: Tick, slot: SlotId, nodes: usize, stores: impl Iterator<Item = Arc<Store>>) {
        let clocks = self.read_clocks(nodes);
        let mut ends: BTreeMap<ShardId, _> = BTreeMap::new();
        for store in stores.filter(|store| store.slots().are_open_to_commands() && store.is_complete()) {
            let mut holds_keys = false;
            store.slots().with_if_unlocked(slot, |data| holds_keys = data.holds_keys());
            if let Some((_, kind)) = self.planned.filter(|(after, _)| self.noted.len() >= *after)
                && holds_keys
                && self.intrude(kind, &store, slot).is_some()
            {
                super::trace::note(format_args!("FAULT in the archive: {kind:?}"));
                (self.planned, self.intrusion) = (None, Some(kind));
            }
            let (end, log) = (store.log().end(), store.log());
            let place = (end.epoch, end.lsn, epoch_before(&log.epoch_history(), end.lsn));
            ends.entry(store.shard_id()).and_modify(|known| *known = place.max(*known)).or_insert(place);
        }
        let shards = ends.into_iter().map(|(shard, (_, lsn, epoch))| (shard.0, lsn.0, epoch.0)).collect();
        self.noted.push(Noted {
            at,
            clocks,
            latest_so_far_ms: self.latest_ms,
            earliest_until_next_ms: clocks.0 - READING_ERROR_MS,
            restore_point: RestorePoint { at_ms: u64::MAX, shards, backup: None },
        });
    }
}
