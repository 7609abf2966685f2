//! Puts the lines of `holdfast wal history` in order. A slot move makes that hard: the target receives a
//! value that the source had some time ago, and then repeats the writes that clients have made since. In the
//! order of their times, these lines would make the key seem to go back to earlier values.

use std::collections::{BTreeMap, BTreeSet};

use holdfast_ids::{DatabaseId, ShardId};
use holdfast_storage::mutation::Mutation;

use super::story::{Entry, Fate, Step};

/// The logs of two shards describe the same move if their times differ by no more than this.
const CLOCK_DIFFERENCE_MS: u64 = 5000;

/// The position of a line in the output.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Order {
    at_ms: u64,
    /// Lines of the same time keep the order in which they were made.
    number: u64,
    /// Orders the lines that were put in front of another line.
    inserted: u64,
}

impl Order {
    pub fn new(at_ms: u64, number: u64) -> Self {
        Self { at_ms, number, inserted: u64::MAX }
    }

    /// This line's position if it is moved directly in front of the line at `other`.
    fn before(self, other: Self) -> Self {
        Self { inserted: self.number, ..other }
    }
}

pub(super) type Line = (Order, String);

/// The newest lines of a history.
pub(super) struct Lines {
    limit: usize,
    pub shown: BTreeMap<Order, String>,
    pub count: u64,
}

impl Lines {
    pub fn new(limit: usize) -> Self {
        Self { limit, shown: BTreeMap::new(), count: 0 }
    }

    fn append(&mut self, other: Self, position: impl Fn(Order) -> Order) {
        self.count += other.count - other.shown.len() as u64;
        other.shown.into_iter().for_each(|(order, line)| self.add((position(order), line)));
    }

    pub fn add(&mut self, (order, line): Line) {
        self.count += 1;
        self.shown.insert(order, line);
        if self.shown.len() > self.limit {
            self.shown.pop_first();
        }
    }
}

/// One move of the slot, as the source's log shows it.
struct Departure {
    target: Option<ShardId>,
    began_ms: u64,
    /// When the slot has left, or the move was cancelled.
    ended_ms: Option<u64>,
    /// The slot has left within the time that is shown, so all repeated changes were counted.
    has_left: bool,
    /// The positions of the changes that clients have made to the key meanwhile.
    changes: Vec<Order>,
}

/// One move of the slot, as the target's log shows it.
struct Arrival {
    source: Option<ShardId>,
    began_ms: u64,
    /// The key's copied value, which may have several parts.
    value: Lines,
    /// The databases in which the key's value has been copied. A further `Restore` there is a client's.
    copied: BTreeSet<DatabaseId>,
    /// The clients' changes that the target has repeated.
    repeated: Lines,
}

/// The moves of the key's slot, by the shard whose log shows them.
pub(super) struct Moves {
    limit: usize,
    departures: BTreeMap<ShardId, Vec<Departure>>,
    arrivals: BTreeMap<ShardId, Vec<Arrival>>,
}

impl Moves {
    pub fn new(limit: usize) -> Self {
        Self { limit, departures: BTreeMap::new(), arrivals: BTreeMap::new() }
    }

    /// Notes the steps of moves in a record of the key's slot.
    pub fn follow(&mut self, entry: &Entry<'_>, is_in_time: bool) {
        let own = entry.timeline.shard;
        let at_ms = entry.record.header.wall_clock_ms;
        for slot_move in entry.moves.iter().filter(|_| entry.fate == Fate::Kept) {
            match slot_move.step {
                Step::BeginsToLeave => self.departures.entry(own).or_default().push(Departure {
                    target: slot_move.other,
                    began_ms: at_ms,
                    ended_ms: None,
                    has_left: false,
                    changes: Vec::new(),
                }),
                Step::Left | Step::Stays => {
                    if let Some(departure) = self.open_departure(own) {
                        departure.ended_ms = Some(at_ms);
                        departure.has_left = slot_move.step == Step::Left && is_in_time;
                    }
                }
                Step::BeginsToArrive => self.arrivals.entry(own).or_default().push(Arrival {
                    source: slot_move.other,
                    began_ms: at_ms,
                    value: Lines::new(self.limit),
                    copied: BTreeSet::new(),
                    repeated: Lines::new(self.limit),
                }),
                Step::Arrived | Step::DoesNotArrive => {}
            }
        }
    }

    fn open_departure(&mut self, source: ShardId) -> Option<&mut Departure> {
        self.departures.get_mut(&source)?.last_mut().filter(|departure| departure.ended_ms.is_none())
    }

    /// Takes the line of a change of the key. Returns the line, unless its place is known only at the end.
    pub fn take(
        &mut self,
        entry: &Entry<'_>,
        database: DatabaseId,
        mutation: &Mutation<'_>,
        line: Line,
    ) -> Option<Line> {
        let own = entry.timeline.shard;
        if entry.fate == Fate::Discarded {
            return Some(line);
        }
        if !entry.is_migration() {
            self.open_departure(own).into_iter().for_each(|departure| departure.changes.push(line.0));
            return Some(line);
        }
        let arrival = self.arrivals.get_mut(&own).and_then(|all| all.last_mut());
        let Some(arrival) = arrival.filter(|_| entry.arrives_from.is_some()) else { return Some(line) };
        let is_value = match mutation {
            Mutation::Restore { .. } => arrival.copied.insert(database),
            other => matches!(other, Mutation::RestoreMore { .. }),
        };
        let lines =
            if is_value && arrival.repeated.count == 0 { &mut arrival.value } else { &mut arrival.repeated };
        lines.add(line);
        None
    }

    /// Adds the lines that were kept back to `lines`. If the source's log shows the clients' changes, their
    /// repetitions are left out, and the copied value comes before them. Returns how many are left out.
    pub fn finish(self, lines: &mut Lines) -> u64 {
        let mut left_out = 0;
        for (target, arrivals) in self.arrivals {
            for Arrival { source, began_ms, value, repeated, .. } in arrivals {
                let candidates = source.and_then(|source| self.departures.get(&source)).into_iter().flatten();
                let departure = candidates
                    .filter(|it| it.target == Some(target) && it.was_under_way_at(began_ms))
                    .min_by_key(|it| it.began_ms.abs_diff(began_ms))
                    .filter(|it| it.ended_ms.is_some() || it.changes.len() as u64 >= repeated.count);
                // No client has seen the copy of a move that was cancelled, or that ends after the time
                // shown. It is not known either which of the clients' changes it includes.
                if departure.is_some_and(|it| it.ended_ms.is_some() && !it.has_left) {
                    continue;
                }
                let first_missing = departure.and_then(|it| it.first_change_after_copy(repeated.count));
                lines.append(value, |own| first_missing.map_or(own, |change| own.before(change).min(own)));
                match departure {
                    Some(_) => left_out += repeated.count,
                    None => lines.append(repeated, |own| own),
                }
            }
        }
        left_out
    }
}

impl Departure {
    fn was_under_way_at(&self, at_ms: u64) -> bool {
        self.began_ms <= at_ms + CLOCK_DIFFERENCE_MS
            && self.ended_ms.is_none_or(|ended_ms| at_ms <= ended_ms + CLOCK_DIFFERENCE_MS)
    }

    /// The first change that the copied value lacks, if the target has repeated this many changes. The target
    /// of an unfinished move may not have received all changes, so then any of them may be lacking.
    fn first_change_after_copy(&self, repeated: u64) -> Option<Order> {
        let included = if self.has_left { self.changes.len().saturating_sub(repeated as usize) } else { 0 };
        self.changes.get(included).copied()
    }
}
