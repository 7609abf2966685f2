//! Compares what the nodes hold in memory and in their logs. This is done between two steps of the
//! simulation, when no node is in the middle of an operation.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use holdfast_ids::{DatabaseId, LogPoint, Lsn, ShardId, SlotId};
use holdfast_storage::log::LogHealth;
use holdfast_storage::log::format::decode_record;
use holdfast_storage::slots::Slots;
use holdfast_storage::store::Store;

use super::findings::Finding;
use super::run::Simulation;
use super::trace::note;

/// Bytes of the log that a replay reads at once.
const CHUNK_BYTES: usize = 1 << 20;

/// When a partitioned sorted set is deleted, all its parts must be gone within this time. The masters look
/// for orphaned parts once a second.
const PARTS_DELETED_AFTER: Duration = Duration::from_secs(5);

/// Whether a node's memory must match its log: its data are complete, nothing is replacing them right now,
/// and the log has not failed.
fn is_comparable(store: &Store) -> bool {
    store.is_at_rest()
        && store.is_complete()
        && matches!(store.log().health(), LogHealth::Good | LogHealth::NoSpace)
}

/// The data that result from applying a log from its first byte to its end, without any slot snapshot.
fn replayed(store: &Store) -> Result<Slots, String> {
    let (slots, end) = (Slots::default(), store.log().positions().written_lsn());
    let (mut at, mut chunk) = (Lsn::ZERO, Vec::new());
    while at < end {
        chunk.clear();
        let next = store.log().read_chunk(at, CHUNK_BYTES, &mut chunk).map_err(|error| error.to_string())?;
        let mut offset = 0;
        while offset < chunk.len() {
            let lsn = at.advance(offset as u64);
            let record = decode_record(&chunk[offset..], lsn).map_err(|fault| format!("{lsn}: {fault}"))?;
            slots.apply_record(&record).map_err(|error| error.to_string())?;
            offset += record.bytes.len();
        }
        at = next;
    }
    Ok(slots)
}

impl Simulation {
    fn comparable_stores(&self) -> Vec<(usize, Arc<Store>)> {
        let up = self.nodes.iter().chain(&self.copies).filter(|node| node.is_up());
        up.filter_map(|node| Some((node.index, node.store()?)))
            .filter(|(_, store)| is_comparable(store))
            .collect()
    }

    /// Checks that members of a shard whose logs end at the same point hold the same data, whatever is going
    /// on. Only the slots that clients use are compared here; all slots are compared at the end of the run.
    ///
    /// # Errors
    /// Which nodes differ, and in which slot.
    pub fn check_equal_positions(&mut self, slots: &[SlotId]) -> Result<(), String> {
        let mut seen: BTreeMap<(ShardId, LogPoint), (usize, Arc<Store>)> = BTreeMap::new();
        for (node, store) in self.comparable_stores() {
            let place = (store.shard_id(), store.log().end());
            let Some((other, known)) = seen.get(&place) else {
                seen.insert(place, (node, store));
                continue;
            };
            if place.1.lsn == Lsn::ZERO {
                continue;
            }
            let differs = |slot: &&SlotId| store.slot_digest(**slot) != known.slot_digest(**slot);
            if let Some(slot) = slots.iter().find(differs) {
                let (shard, at) = place;
                return Err(format!(
                    "{}: n{other} and n{node} of shard {shard} are at {at}, and slot {slot} differs",
                    Finding::EqualPositions
                ));
            }
            // Do not count a position that was compared before, nor comparisons outside a round of faults:
            // they prove little.
            if self.in_fault_round && self.compared.insert(place.0, place.1) != Some(place.1) {
                self.coverage.add("digests-compared", 1);
            }
        }
        Ok(())
    }

    /// Checks that a node's data equal the result of replaying its whole log, whatever checkpoints, copies
    /// and truncations the node went through. Only nodes whose log still has its first byte can be checked.
    ///
    /// # Errors
    /// Which node holds something else.
    pub fn check_full_replays(&mut self) -> Result<(), String> {
        for (node, store) in self.comparable_stores() {
            let log = store.log();
            let is_all_written = log.end().lsn == log.positions().written_lsn();
            if log.first_lsn() > Lsn::ZERO || !is_all_written {
                continue;
            }
            let slots = replayed(&store).map_err(|error| format!("the log of n{node}: {error}"))?;
            let digest = |slot: SlotId| slots.with(slot, |slot| slot.digest());
            if let Some(slot) = SlotId::all().find(|slot| store.slot_digest(*slot) != digest(*slot)) {
                return Err(format!(
                    "n{node} holds something else in slot {slot} than its log from the first byte on"
                ));
            }
            note(format_args!("CHECK n{node} holds what its log gives, up to {}", log.end()));
            self.coverage.add("full-replays", 1);
        }
        Ok(())
    }

    /// Waits until no node has parts of partitioned sorted sets any more. Every such set must have been
    /// deleted. Returns the parts that are left after `PARTS_DELETED_AFTER`, one text for each node.
    pub fn wait_until_parts_are_deleted(&mut self) -> Vec<String> {
        let end = self.elapsed() + PARTS_DELETED_AFTER;
        loop {
            let stores = self.nodes.iter().filter_map(|node| Some((node.index, node.store()?)));
            let left: Vec<String> = stores
                .map(|(node, store)| (node, store.slots().counts_of(DatabaseId::PARTS).0))
                .filter(|(_, keys)| *keys > 0)
                .map(|(node, keys)| format!("n{node} still has {keys} keys of deleted sets"))
                .collect();
            if left.is_empty() || self.elapsed() >= end {
                return left;
            }
            self.step();
        }
    }
}
