//! The background scrub, which slowly reads everything that otherwise only a restart would read: sealed
//! segments and slot snapshots. The scrub reports damage and repairs it, from memory or with bytes from
//! another member of the shard.

use std::collections::{BTreeSet, VecDeque};

use holdfast_ids::{Lsn, SlotId};

use super::check_segment::check_slice;
use super::check_slot_snapshots::{check_file, check_snapshot};
use super::damage::SegmentDamage;
use super::open_log::repair_segment;
use super::sources::ByteSource;
use crate::checkpoint::manifest::Manifest;
use crate::checkpoint::slot_snapshot_files::{ChunkPlace, SlotSnapshotFileError};
use crate::log::Log;
use crate::log::segment::SealedSegment;
use crate::node_state::{SlotSnapshotOf, SlotSnapshotRow};
use crate::platform::clock;

/// Stats of the scrub for INFO.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct ScrubStats {
    /// Whether a scrub pass is in progress.
    pub running: bool,
    /// Bytes that the current or newest pass has verified.
    pub pass_bytes: u64,
    /// Bytes that the current pass has yet to verify.
    pub bytes_left: u64,
    /// Number of complete passes.
    pub passes: u64,
    /// When the newest complete pass ended, wall clock, ms; 0 for never.
    pub last_pass_at_ms: u64,
    /// How long the newest complete pass took, in ms.
    pub last_pass_took_ms: u64,
    /// Number of damaged places found since the start.
    pub found: u64,
    /// Number of damaged places that were repaired.
    pub repaired: u64,
    /// Number of damaged places that are known and not repaired.
    pub unrepaired: u64,
    /// Description of the newest damage.
    pub last_damage: String,
}

/// A part of the files that is yet to be verified.
#[derive(Debug)]
enum FilePart {
    Segment { segment: SealedSegment, next: Lsn, damage: Vec<SegmentDamage> },
    SlotSnapshotFile { number: u64 },
    SlotSnapshot { of: SlotSnapshotOf, row: SlotSnapshotRow, next: ChunkPlace },
}

impl FilePart {
    fn bytes(&self) -> u64 {
        match self {
            Self::Segment { segment, next, .. } => segment.end_lsn.since(*next),
            Self::SlotSnapshotFile { .. } => 0,
            Self::SlotSnapshot { row, next, .. } => row.offset + row.length - next.offset,
        }
    }
}

/// Verifies a store's files, pass after pass.
#[derive(Debug, Default)]
pub struct Scrub {
    left: VecDeque<FilePart>,
    began_at_ms: u64,
    /// Numbers of the slot snapshot files that have damage.
    damaged_files: BTreeSet<u64>,
    snapshot_faults: u64,
    unrepaired: u64,
    stats: ScrubStats,
}

/// The result of a step.
#[derive(Debug, Default)]
pub struct Step {
    /// Number of bytes verified; the caller waits accordingly before the next step.
    pub bytes: u64,
    /// All slots with snapshots in damaged files. The caller has to make new snapshots of them.
    pub slots_to_resnapshot: Vec<SlotId>,
    /// The pass is complete.
    pub pass_done: bool,
}

impl Scrub {
    /// Stats for INFO.
    pub fn stats(&self) -> &ScrubStats {
        &self.stats
    }

    /// Verifies about `max_bytes` bytes. Begins a new pass when the last one is complete.
    pub fn step(
        &mut self,
        log: &Log,
        manifest: &Manifest,
        max_bytes: u64,
        from: &mut dyn ByteSource,
    ) -> Step {
        if !self.stats.running {
            self.begin_pass(log, manifest);
        }
        let mut step = Step::default();
        while step.bytes < max_bytes
            && let Some(place) = self.left.pop_front()
        {
            step.bytes += match place {
                FilePart::Segment { segment, next, damage } => {
                    self.check_segment(log, segment, next, damage, max_bytes - step.bytes, from)
                }
                FilePart::SlotSnapshotFile { number } => {
                    self.note_snapshot(number, check_file(manifest, number));
                    0
                }
                FilePart::SlotSnapshot { of, row, next } => {
                    self.check_snapshot(manifest, of, row, next, max_bytes - step.bytes)
                }
            };
        }
        self.stats.pass_bytes += step.bytes;
        self.stats.bytes_left = self.left.iter().map(FilePart::bytes).sum();
        if self.left.is_empty() {
            step.pass_done = true;
            let damaged = |row: &SlotSnapshotRow| self.damaged_files.contains(&row.file);
            let rows = manifest.rows().rows.into_iter().filter(|(_, row)| damaged(row));
            step.slots_to_resnapshot = rows.map(|(SlotSnapshotOf::Slot(slot), _)| slot).collect();
            self.end_pass();
            if step.slots_to_resnapshot.is_empty() && self.snapshot_faults > 0 {
                // A checkpoint has replaced the damaged slot snapshots meanwhile.
                self.note_resnapshotted(Ok(()));
            }
        }
        step
    }

    /// Reports whether new snapshots of [`Step::slots_to_resnapshot`] were made.
    pub fn note_resnapshotted(&mut self, result: Result<(), String>) {
        let faults = std::mem::take(&mut self.snapshot_faults);
        match result {
            Ok(()) => {
                self.stats.repaired += faults;
                self.stats.unrepaired -= faults.min(self.stats.unrepaired);
                tracing::warn!(
                    places = faults,
                    "damaged slot snapshots were replaced by new ones made from the data in memory"
                );
            }
            Err(reason) => tracing::error!(
                reason,
                places = faults,
                "damaged slot snapshots could not be replaced; the scrub will retry. DO NOT stop this node until the slot snapshots are \
                 replaced or a replica is in sync: the node's next start would find the damage"
            ),
        }
    }

    /// Counts damage in the log that was found and repaired at the start.
    pub fn note_repaired_at_start(&mut self, damage: &[SegmentDamage]) {
        let places = damage.len() as u64;
        self.stats.found += places;
        self.stats.repaired += places;
        if let Some(newest) = damage.last() {
            self.stats.last_damage = newest.to_string();
        }
    }

    /// Counts damage that was fully resolved at startup, by replacing a slot snapshot or by discarding a part
    /// of the log that snapshots cover.
    pub fn count_repaired_at_start(&mut self, damage: String) {
        self.stats.found += 1;
        self.stats.repaired += 1;
        self.stats.last_damage = damage;
    }

    /// Counts damaged slot snapshots that were found at the start and are not replaced yet.
    pub fn note_damaged_snapshots(&mut self, what: String) {
        self.stats.found += 1;
        self.stats.unrepaired += 1;
        self.stats.last_damage = what;
    }

    /// Counts the damaged slot snapshots as repaired, because their data were copied from another member of
    /// the shard.
    pub fn note_snapshots_copied(&mut self) {
        self.stats.repaired += 1;
        self.stats.unrepaired = self.stats.unrepaired.saturating_sub(1);
        tracing::warn!("damaged or outdated slot snapshots were replaced by another member's data");
    }

    /// Verifies a whole segment at once and repairs it, because a reader found damage in it, or suspects it.
    ///
    /// # Errors
    /// When damage remains, with the reason.
    pub fn verify_segment_now(
        &mut self,
        log: &Log,
        segment: &SealedSegment,
        from: &mut dyn ByteSource,
    ) -> Result<(), String> {
        let mut next = segment.first_lsn;
        let mut damage = Vec::new();
        while next < segment.end_lsn {
            let slice = check_slice(log, segment, next, u64::MAX).map_err(|error| error.to_string())?;
            next = slice.next;
            damage.extend(slice.damage);
        }
        if damage.is_empty() {
            return Ok(());
        }
        self.note_segment(&damage);
        self.repair_segment(log, segment, &damage, from)
    }

    fn begin_pass(&mut self, log: &Log, manifest: &Manifest) {
        let segments = log.sealed_segments().into_iter();
        self.left = segments
            .map(|segment| FilePart::Segment { next: segment.first_lsn, segment, damage: Vec::new() })
            .collect();
        let mut rows: Vec<_> = manifest.rows().rows.into_iter().collect();
        rows.sort_unstable_by_key(|(_, row)| (row.file, row.offset));
        let mut file = None;
        for (of, row) in rows {
            if file.replace(row.file) != Some(row.file) {
                self.left.push_back(FilePart::SlotSnapshotFile { number: row.file });
            }
            self.left.push_back(FilePart::SlotSnapshot { of, row, next: ChunkPlace::first_of(&row) });
        }
        self.began_at_ms = clock::monotonic_ms();
        self.damaged_files.clear();
        self.snapshot_faults = 0;
        self.unrepaired = 0;
        self.stats.running = true;
        self.stats.pass_bytes = 0;
    }

    fn end_pass(&mut self) {
        let stats = &mut self.stats;
        stats.running = false;
        stats.passes += 1;
        stats.last_pass_at_ms = clock::wall_clock_ms();
        stats.last_pass_took_ms = clock::monotonic_ms().saturating_sub(self.began_at_ms);
        stats.unrepaired = self.unrepaired + self.snapshot_faults;
    }

    fn check_segment(
        &mut self,
        log: &Log,
        segment: SealedSegment,
        next: Lsn,
        mut damage: Vec<SegmentDamage>,
        max_bytes: u64,
        from: &mut dyn ByteSource,
    ) -> u64 {
        let slice = match check_slice(log, &segment, next, max_bytes) {
            Ok(slice) => slice,
            Err(error) => {
                let what = format!("{}: {error}", segment.path.display());
                tracing::error!(what, "the scrub cannot read a segment of the log");
                self.stats.found += 1;
                self.unrepaired += 1;
                self.stats.last_damage = what;
                return segment.end_lsn.since(next);
            }
        };
        self.note_segment(&slice.damage);
        damage.extend(slice.damage);
        if slice.next < segment.end_lsn {
            self.left.push_front(FilePart::Segment { segment, next: slice.next, damage });
        } else if !damage.is_empty() && self.repair_segment(log, &segment, &damage, from).is_err() {
            self.unrepaired += damage.len() as u64;
        }
        slice.bytes
    }

    fn note_segment(&mut self, damage: &[SegmentDamage]) {
        for found in damage {
            tracing::warn!(damage = %found, "damage in the log; the data in memory are not affected");
            self.stats.found += 1;
            self.stats.last_damage = found.to_string();
        }
    }

    fn repair_segment(
        &mut self,
        log: &Log,
        segment: &SealedSegment,
        damage: &[SegmentDamage],
        from: &mut dyn ByteSource,
    ) -> Result<(), String> {
        let places = damage.len() as u64;
        match repair_segment(log, segment, damage, from) {
            Ok(kept) => {
                self.stats.repaired += places;
                tracing::warn!(
                    file = %segment.path.display(), damaged_file = %kept.display(), places,
                    "a damaged segment was repaired and verified; the damaged file is kept"
                );
                Ok(())
            }
            Err(error) => {
                tracing::error!(
                    file = %segment.path.display(), %error, places,
                    "a damaged segment could not be repaired; the scrub will retry. Until a checkpoint covers the segment, a restart and \
                     any replica that is behind still need it. Run BGSAVE to take a checkpoint"
                );
                Err(error.to_string())
            }
        }
    }

    fn check_snapshot(
        &mut self,
        manifest: &Manifest,
        of: SlotSnapshotOf,
        row: SlotSnapshotRow,
        from: ChunkPlace,
        max_bytes: u64,
    ) -> u64 {
        match check_snapshot(manifest, of, &row, from, max_bytes) {
            Ok(Some(next)) => {
                self.left.push_front(FilePart::SlotSnapshot { of, row, next });
                next.offset - from.offset
            }
            ended => {
                self.note_snapshot(row.file, ended.map(drop));
                row.offset + row.length - from.offset
            }
        }
    }

    fn note_snapshot(&mut self, file: u64, checked: Result<(), SlotSnapshotFileError>) {
        let Err(error) = checked else { return };
        tracing::warn!(damage = %error, "the scrub found damage in a slot snapshot; the data in memory are not affected");
        self.stats.found += 1;
        self.snapshot_faults += 1;
        self.stats.last_damage = error.to_string();
        self.damaged_files.insert(file);
    }
}
