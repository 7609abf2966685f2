//! The archive of a simulated cluster: a storage that fails now and then, and moments that are noted during
//! the run, to be restored after it.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

use bytes::Bytes;
use holdfast_archive::contents::{Mark, epoch_before};
use holdfast_archive::objects::{InMemory, Listed, Objects};
use holdfast_archive::{ArchiveError, Result};
use holdfast_ids::ShardId;
use holdfast_storage::platform::clock::wall_clock_ms;
use holdfast_storage::store::Store;

use super::running_node::CurrentNode;
use crate::history::Tick;

/// A storage of which some writes fail: half of them are lost, and of half only the answer is.
#[derive(Default)]
pub struct Storage {
    objects: InMemory,
    puts: AtomicU64,
    /// No write fails any more.
    pub is_sound: AtomicBool,
}

impl Objects for Storage {
    fn put(&self, name: &str, bytes: Vec<u8>) -> Result<()> {
        match self.puts.fetch_add(1, Relaxed) % 29 {
            _ if self.is_sound.load(Relaxed) => return self.objects.put(name, bytes),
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
    /// Where the masters' logs ended.
    pub mark: Mark,
}

/// The archive of a run.
#[derive(Default)]
pub struct Archive {
    /// Its storage.
    pub storage: Arc<Storage>,
    /// The moments.
    pub noted: Vec<Noted>,
    /// The run may lose acknowledged writes (`write-ack local`).
    pub may_lose: bool,
}

impl Archive {
    /// An archive to which nodes upload from their next start on.
    pub fn begin(may_lose: bool) -> Self {
        let archive = Self { may_lose, ..Self::default() };
        holdfast_server::simulation::ARCHIVE.set(Some(archive.storage.clone()));
        archive
    }

    /// Notes the present moment. No node is in the middle of a step, so it is what a mark would be.
    pub fn note(&mut self, at: Tick, nodes: usize, stores: impl Iterator<Item = Arc<Store>>) {
        let clocks: BTreeSet<u64> =
            (0..nodes).map(|node| (CurrentNode::enter(node), wall_clock_ms()).1).collect();
        let mut ends: BTreeMap<ShardId, _> = BTreeMap::new();
        for store in stores.filter(|store| store.slots().are_open_to_commands() && store.is_complete()) {
            let (end, log) = (store.log().end(), store.log());
            let place = (end.epoch, end.lsn, epoch_before(&log.epoch_history(), end.lsn));
            ends.entry(store.shard_id()).and_modify(|known| *known = place.max(*known)).or_insert(place);
        }
        let shards = ends.into_iter().map(|(shard, (_, lsn, epoch))| (shard.0, lsn.0, epoch.0)).collect();
        let clocks =
            (clocks.first().copied().unwrap_or_default(), clocks.last().copied().unwrap_or_default());
        self.noted.push(Noted { at, clocks, mark: Mark { at_ms: u64::MAX, shards } });
    }
}
