//! The lines of `holdfast wal diff` for failovers and slot moves.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;

use anyhow::Result;
use holdfast_ids::{Epoch, ShardId, SlotId, SlotRange};
use holdfast_server::platform::time::utc;

use super::removals::ROWS_MAX;
use super::story::{Before, Entry, Fate, NewEpoch, SlotMove, Step};
use crate::print::counted;

/// Slots that move between the same shards within this many ms of each other are shown in one line.
const PAUSE_MS_MAX: u64 = 60_000;
/// Number of ranges of slots that one line names.
const RANGES_SHOWN: usize = 5;

enum What {
    Epoch(NewEpoch),
    Move(SlotMove, BTreeSet<SlotId>),
}

struct Row {
    /// For a slot move, the time at which its last slot moved.
    at_ms: u64,
    /// The shard, the epoch, and the mark of a discarded record.
    start: String,
    what: What,
}

/// The failovers and the ends of slot moves in the logs that were read.
#[derive(Default)]
pub(super) struct ChangesOfShards {
    rows: Vec<Row>,
    /// The index of the newest row of each kind of slot move.
    newest: BTreeMap<(ShardId, Epoch, Fate, SlotMove), usize>,
    /// Number of events that were not recorded, because of `ROWS_MAX`.
    uncounted: usize,
}

impl ChangesOfShards {
    pub fn add(&mut self, entry: &Entry<'_>) {
        let header = &entry.record.header;
        if let Some(epoch) = entry.new_epoch.filter(|epoch| epoch.before != Before::Nothing) {
            self.push(entry, What::Epoch(epoch));
        }
        let ends =
            entry.moves.iter().filter(|it| !matches!(it.step, Step::BeginsToLeave | Step::BeginsToArrive));
        for &slot_move in ends {
            let kind = (entry.timeline.shard, header.epoch, entry.fate, slot_move);
            match self.newest.get(&kind).and_then(|at| self.rows.get_mut(*at)) {
                Some(Row { at_ms, what: What::Move(_, slots), .. })
                    if header.wall_clock_ms.abs_diff(*at_ms) <= PAUSE_MS_MAX
                        && !slots.contains(&header.slot) =>
                {
                    slots.insert(header.slot);
                    *at_ms = header.wall_clock_ms;
                }
                _ => {
                    self.newest.insert(kind, self.rows.len());
                    self.push(entry, What::Move(slot_move, [header.slot].into()));
                }
            }
        }
    }

    fn push(&mut self, entry: &Entry<'_>, what: What) {
        if self.rows.len() < ROWS_MAX {
            let start = format!("{}  {}", entry.place(), entry.fate.mark());
            self.rows.push(Row { at_ms: entry.record.header.wall_clock_ms, start, what });
        } else {
            self.uncounted += 1;
        }
    }

    /// Prints the newest `limit` failovers and the newest `limit` slot moves, in the order of their times.
    pub fn print(&mut self, limit: usize, out: &mut dyn Write) -> Result<()> {
        self.rows.sort_by_key(|row| row.at_ms);
        let (mut epochs, mut moves) = (0, 0);
        let mut shown = Vec::from_iter(self.rows.iter().rev().filter(|row| {
            let count = if matches!(row.what, What::Epoch(_)) { &mut epochs } else { &mut moves };
            *count += 1;
            *count <= limit
        }));
        shown.reverse();
        let hidden = self.rows.len() - shown.len() + self.uncounted;
        if hidden > 0 {
            writeln!(out, "{hidden} more failovers and slot moves are not shown; use --limit or --until")?;
        }
        for Row { at_ms, start, what } in shown {
            let text = match what {
                What::Epoch(epoch) if epoch.discarded > 0 => {
                    format!("{epoch}; this has discarded {}", counted(epoch.discarded, "record"))
                }
                What::Epoch(epoch) => epoch.to_string(),
                What::Move(slot_move, slots) => slot_move.text(&slots_text(slots)),
            };
            writeln!(out, "{}  {start}{text}", utc(*at_ms))?;
        }
        if !self.rows.is_empty() {
            writeln!(out)?;
        }
        Ok(())
    }
}

/// For example `12 slots (0-9, 20-21)`.
fn slots_text(slots: &BTreeSet<SlotId>) -> String {
    let ranges = SlotRange::fold(slots.iter().copied());
    let shown = Vec::from_iter(ranges.iter().take(RANGES_SHOWN).map(SlotRange::to_string));
    let more = if ranges.len() > RANGES_SHOWN { ", …" } else { "" };
    format!("{} ({}{more})", counted(slots.len() as u64, "slot"), shown.join(", "))
}
