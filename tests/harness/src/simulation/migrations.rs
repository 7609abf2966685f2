//! Slots that move between the shards of a simulated cluster. Slot ranges are inclusive, as in CLUSTER NODES.

use holdfast_ids::SlotId;
use holdfast_storage::slots::MigrationPhase;

use super::run::Simulation;

fn are_in(ranges: &[(u16, u16)], slot: u16) -> bool {
    ranges.iter().any(|(first, last)| (*first..=*last).contains(&slot))
}

impl Simulation {
    /// Tells the master `from` to start moving `ranges` to the master `to`.
    pub fn begin_migration(&mut self, from: usize, to: usize, ranges: &[(u16, u16)]) {
        let ranges: Vec<String> = ranges.iter().map(|(first, last)| format!("{first} {last}")).collect();
        if let Some(id) = self.send_command(to, "CLUSTER MYID") {
            let ranges = ranges.join(" ");
            self.send_command(from, &format!("CLUSTER MIGRATESLOTS SLOTSRANGE {ranges} NODE {id}"));
        }
    }

    /// The master that has a slot.
    pub fn master_of(&mut self, slot: u16) -> Option<usize> {
        let mut masters = self.shards().into_iter().map(|(master, _)| master);
        masters.find(|master| are_in(&self.ranges_of(*master), slot))
    }

    /// The slots of a master that clients use, each as a range.
    pub fn used_slots(&mut self, master: usize) -> Vec<(u16, u16)> {
        let ranges = self.ranges_of(master);
        let used = self.watched.iter().map(|slot| slot.number());
        used.filter(|slot| are_in(&ranges, *slot)).map(|slot| (slot, slot)).collect()
    }

    /// Whether and how a slot moves, as the node itself knows it; `None` while the node does not run.
    pub fn migration_phase(&self, node: usize, slot: u16) -> Option<MigrationPhase> {
        let (store, slot) = (self.nodes[node].store()?, SlotId::new(slot)?);
        Some(store.slots().with(slot, |slot| slot.migration_phase()))
    }
}
