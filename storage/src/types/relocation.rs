//! Moves the blocks of a data structure to newly allocated memory, in short steps (defragmentation).
//!
//! A structure describes its blocks with nested loops, for which it uses the methods of [`Relocation`]. When
//! a step has done enough work, the innermost loop returns [`Paused`], and each loop notes its position on
//! the way out. The next step makes the same calls, and each loop continues at its position. So there are
//! three rules:
//!
//! * Two loops that follow each other must be parts of [`Relocation::in_turn`].
//! * Blocks outside a loop are moved after the loop, so that they are moved only once.
//! * The memory that is counted for a structure must not change, so vectors keep their capacity.
//!
//! A structure may change between two steps. A loop may then miss an element or visit it twice, which is
//! harmless. Each loop fixes its end when it begins, so it also ends if the structure keeps growing.

use std::any::Any;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::mem::take;
use std::sync::Arc;

use super::heap_block::{HeapBlock, Word};

/// The size of the largest block that is moved. A larger block has its own memory pages, so moving it would
/// not reduce fragmentation.
const BLOCK_BYTES_MAX: usize = 128 << 10;
/// A step pauses once it has done this much work, which takes about 0.1 ms. The unit of work is the copying
/// of one byte.
const STEP_WORK: usize = 128 << 10;
/// The work of allocating and freeing one block, which is seldom in a CPU cache.
const BLOCK_WORK: usize = 256;
/// The work of one iteration of a loop, even if it moves nothing.
const VISIT_WORK: usize = 64;
/// The work of removing an entry from a B-tree and inserting it again.
const TREE_ENTRY_WORK: usize = 512;

/// The step has ended, but the work is not complete. The next step continues where this one has stopped.
#[derive(Debug)]
pub struct Paused;

/// `Ok` means that the whole structure has been moved.
pub type Progress = Result<(), Paused>;

/// Whether a loop of [`Relocation::walk`] continues.
pub(crate) enum Walked {
    Partly,
    Wholly,
}

/// What has been moved.
#[derive(Clone, Copy, Default, Debug)]
pub struct Moved {
    /// Keys whose values have been moved completely.
    pub keys: u64,
    /// Blocks of memory.
    pub blocks: u64,
}

/// The position of a move through a data structure.
#[derive(Default)]
pub struct Relocation {
    /// The positions of the paused loops, innermost first.
    positions: Vec<Box<dyn Any + Send>>,
    /// The work of the current step.
    work: usize,
    moved: Moved,
}

/// The first and the last key of the entries that a loop over a B-tree has yet to visit. It is `None` until
/// the loop begins.
type Remaining<K> = Option<(K, K)>;

impl Relocation {
    /// Runs one step of `relocate`, which must visit the same structure as in the previous step, unless that
    /// step has completed.
    pub fn step(&mut self, relocate: impl FnOnce(&mut Self) -> Progress) -> Progress {
        self.work = 0;
        relocate(self).inspect(|()| self.positions.clear())
    }

    /// Returns what has been moved since the last call.
    pub fn take_moved(&mut self) -> Moved {
        take(&mut self.moved)
    }

    pub(crate) fn count_key(&mut self) {
        self.moved.keys += 1;
    }

    /// Whether a block of this size is worth moving. If it is, the move is counted as work of this step.
    pub fn admits(&mut self, bytes: usize) -> bool {
        let is_admitted = (1..=BLOCK_BYTES_MAX).contains(&bytes);
        if is_admitted {
            self.work += BLOCK_WORK + bytes;
            self.moved.blocks += 1;
        }
        is_admitted
    }

    /// The loop from which all others are made. `visit` does a small piece of work and then advances the
    /// position. If `visit` pauses, it is called again with the same position in the next step.
    pub(crate) fn walk<P: Default + Send + 'static>(
        &mut self,
        mut visit: impl FnMut(&mut Self, &mut P) -> Result<Walked, Paused>,
    ) -> Progress {
        // The position has another type if, for example, a key now holds a list instead of a hash.
        let noted = self.positions.pop().and_then(|position| position.downcast::<P>().ok());
        let mut position: P = noted.map_or_default(|position| *position);
        while let Ok(walked) = visit(self, &mut position) {
            // Positions are left over if the element in which the last step paused no longer exists.
            self.positions.clear();
            self.work += VISIT_WORK;
            match walked {
                Walked::Wholly => return Ok(()),
                Walked::Partly if self.work >= STEP_WORK => break,
                Walked::Partly => {}
            }
        }
        self.positions.push(Box::new(position));
        Err(Paused)
    }

    /// Calls `visit` with each index below `length`, highest first.
    pub fn indexes(
        &mut self,
        length: usize,
        mut visit: impl FnMut(&mut Self, usize) -> Progress,
    ) -> Progress {
        self.walk(|this, left: &mut Option<usize>| {
            let left = left.insert(left.unwrap_or(length).min(length));
            if let Some(index) = left.checked_sub(1) {
                visit(this, index)?;
                *left = index;
            }
            Ok(if *left == 0 { Walked::Wholly } else { Walked::Partly })
        })
    }

    /// Calls `visit` with each item. `visit` may contain a loop.
    pub fn each_nested<T>(
        &mut self,
        items: &mut [T],
        mut visit: impl FnMut(&mut Self, &mut T) -> Progress,
    ) -> Progress {
        self.indexes(items.len(), |this, index| visit(this, &mut items[index]))
    }

    /// Calls `visit` with each item.
    pub fn each<T>(&mut self, items: &mut [T], mut visit: impl FnMut(&mut Self, &mut T)) -> Progress {
        self.each_nested(items, |this, item| {
            visit(this, item);
            Ok(())
        })
    }

    /// Runs the parts one after the other. Each part may contain a loop.
    pub fn in_turn<S>(&mut self, structure: &mut S, parts: &[fn(&mut Self, &mut S) -> Progress]) -> Progress {
        self.indexes(parts.len(), |this, index| parts[parts.len() - 1 - index](this, structure))
    }

    /// Moves a block, but not what its header owns.
    pub(crate) fn block<H, W: Word, const TAG: usize>(&mut self, block: &mut HeapBlock<H, W, TAG>) {
        if self.admits(block.memory_bytes()) {
            block.relocate();
        }
    }

    /// Moves a vector, but not what its items own.
    pub fn vec<T>(&mut self, items: &mut Vec<T>) {
        if self.admits(items.capacity() * size_of::<T>()) {
            let mut moved = Vec::with_capacity(items.capacity());
            moved.append(items);
            *items = moved;
        }
    }

    /// Moves a queue, but not what its items own.
    pub(crate) fn queue<T>(&mut self, items: &mut VecDeque<T>) {
        if self.admits(items.capacity() * size_of::<T>()) {
            let mut moved = VecDeque::with_capacity(items.capacity());
            moved.append(items);
            *items = moved;
        }
    }

    /// Moves a boxed slice, but not what its items own.
    pub fn slice<T>(&mut self, items: &mut Box<[T]>) {
        let mut moved = Vec::from(take(items));
        self.vec(&mut moved);
        *items = moved.into();
    }

    /// Moves a box, but not what its value owns.
    pub fn boxed<T: Default>(&mut self, boxed: &mut Box<T>) {
        if self.admits(size_of::<T>()) {
            let moved = Box::new(take(&mut **boxed));
            *boxed = moved;
        }
    }

    /// Moves a value that owns about `bytes` of memory, by cloning it.
    pub fn cloned<T: Clone>(&mut self, value: &mut T, bytes: usize) {
        if self.admits(bytes) {
            *value = value.clone();
        }
    }

    /// Moves what the value in an `Arc` owns with `contents`, and then the value itself. A value that is
    /// shared stays where it is, because moving it would keep it in memory twice.
    pub fn unshared<T: Default>(
        &mut self,
        arc: &mut Arc<T>,
        contents: impl FnOnce(&mut Self, &mut T) -> Progress,
    ) -> Progress {
        let Some(value) = Arc::get_mut(arc) else { return Ok(()) };
        contents(self, value)?;
        if self.admits(size_of::<T>()) {
            *arc = Arc::new(take(value));
        }
        Ok(())
    }

    /// Replaces the bytes by a copy. If they are shared, the caller must give the copy to the other owners.
    pub fn shared_bytes(&mut self, bytes: &mut Arc<[u8]>) {
        if self.admits(bytes.len()) {
            *bytes = Arc::from(&**bytes);
        }
    }

    /// Calls `visit` with each value of a map. `visit` may contain a loop.
    pub fn values<K: Ord + Clone + Send + 'static, V>(
        &mut self,
        map: &mut BTreeMap<K, V>,
        mut visit: impl FnMut(&mut Self, &mut V) -> Progress,
    ) -> Progress {
        self.walk(|this, remaining: &mut Remaining<K>| {
            let Some((first, last)) = begin(remaining, map.keys()) else { return Ok(Walked::Wholly) };
            let mut entries = map.range_mut(&*first..=&*last);
            entries.next().map_or(Ok(()), |(_, value)| visit(this, value))?;
            Ok(advance(first, entries.next().map(|(key, _)| key)))
        })
    }

    /// Moves the nodes of a map, and calls `visit` with each entry. `visit` must not change the key's order.
    ///
    /// The standard library gives no access to the nodes. So a run of neighbouring entries is removed, which
    /// frees their nodes, and is inserted again. The few nodes that span several runs may stay.
    pub fn entries<K: Ord + Clone + Send + 'static, V>(
        &mut self,
        map: &mut BTreeMap<K, V>,
        mut visit: impl FnMut(&mut Self, &mut K, &mut V),
    ) -> Progress {
        self.walk(|this, remaining: &mut Remaining<K>| {
            let Some((first, last)) = begin(remaining, map.keys()) else {
                // A map that has become empty still has a node.
                *map = BTreeMap::new();
                return Ok(Walked::Wholly);
            };
            let entries = map.extract_if(&*first..=&*last, |_, _| true);
            let run = this.take_run(entries, |this, (key, value)| visit(this, key, value));
            let walked = advance(first, map.range(&*first..=&*last).next().map(|(key, _)| key));
            if map.is_empty() {
                *map = BTreeMap::from_iter(run)
            } else {
                map.extend(run)
            }
            Ok(walked)
        })
    }

    /// As [`Self::entries`], for a set whose members own no memory.
    pub fn members<K: Ord + Copy + Send + 'static>(&mut self, set: &mut BTreeSet<K>) -> Progress {
        self.walk(|this, remaining: &mut Remaining<K>| {
            let Some((first, last)) = begin(remaining, set.iter()) else {
                *set = BTreeSet::new();
                return Ok(Walked::Wholly);
            };
            let run = this.take_run(set.extract_if(*first..=*last, |_| true), |_, _| {});
            let walked = advance(first, set.range(*first..=*last).next());
            if set.is_empty() {
                *set = BTreeSet::from_iter(run)
            } else {
                set.extend(run)
            }
            Ok(walked)
        })
    }

    /// Takes and visits as many entries as make the work of one step. They are returned in a random order,
    /// because inserting them in ascending order would leave the nodes of a B-tree half empty.
    fn take_run<T>(
        &mut self,
        entries: impl Iterator<Item = T>,
        mut visit: impl FnMut(&mut Self, &mut T),
    ) -> Vec<T> {
        let (mut run, work_max) = (Vec::new(), self.work + STEP_WORK);
        for mut entry in entries {
            visit(self, &mut entry);
            run.push(entry);
            self.work += TREE_ENTRY_WORK;
            if self.work >= work_max {
                break;
            }
        }
        fastrand::Rng::with_seed(self.work as u64).shuffle(&mut run);
        run
    }
}

/// Returns the remaining keys of a loop, which are all `keys` when the loop begins.
fn begin<'r, 'k, K: Clone + 'k>(
    remaining: &'r mut Remaining<K>,
    mut keys: impl DoubleEndedIterator<Item = &'k K>,
) -> Option<&'r mut (K, K)> {
    if remaining.is_none() {
        let first = keys.next()?;
        *remaining = Some((first.clone(), keys.next_back().unwrap_or(first).clone()));
    }
    remaining.as_mut()
}

/// Makes `next` the first remaining key of a loop.
fn advance<K: Clone>(first: &mut K, next: Option<&K>) -> Walked {
    let Some(next) = next else { return Walked::Wholly };
    first.clone_from(next);
    Walked::Partly
}

impl holdfast_json::Mover for Relocation {
    type Paused = Paused;

    fn admits(&mut self, bytes: usize) -> bool {
        self.admits(bytes)
    }

    fn each<T>(&mut self, items: &mut [T], visit: impl FnMut(&mut Self, &mut T) -> Progress) -> Progress {
        self.each_nested(items, visit)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each visit of this function fills a step.
    fn fill_step(relocation: &mut Relocation) {
        assert!(relocation.admits(BLOCK_BYTES_MAX));
    }

    #[test]
    fn nested_loops_continue_where_they_have_paused() {
        let (mut relocation, mut rows) = (Relocation::default(), vec![vec![0; 3], vec![], vec![0; 2]]);
        let visit = |relocation: &mut Relocation, visits: &mut u8| {
            fill_step(relocation);
            *visits += 1;
        };
        let mut steps = 1;
        while relocation.step(|it| it.each_nested(&mut rows, |it, row| it.each(row, visit))).is_err() {
            steps += 1;
        }
        assert_eq!((steps, rows.concat()), (5, vec![1; 5]));
    }

    #[test]
    fn loops_end_although_their_structures_grow_faster_than_they_are_moved() {
        let mut both = (vec![0; 5], BTreeMap::from_iter((0..5).map(|key| (key, ()))));
        let mut relocation = Relocation::default();
        let is_complete = |_| {
            both.0.extend([0; 2]);
            both.1.extend([0, 1].map(|more| (both.1.len() + more, ())));
            let progress = relocation.step(|it| {
                it.in_turn(
                    &mut both,
                    &[
                        |it, (items, _)| it.each(items, |it, _| fill_step(it)),
                        |it, (_, map)| it.entries(map, |it, _, ()| fill_step(it)),
                    ],
                )
            });
            progress.is_ok()
        };
        assert!((0..100).any(is_complete));
    }

    #[test]
    fn the_position_in_a_row_that_has_gone_is_not_applied_to_the_next_row() {
        let (mut relocation, mut rows) = (Relocation::default(), vec![vec![0; 5], vec![0; 2]]);
        let mut step = |rows: &mut [Vec<u8>]| {
            let visit = |relocation: &mut Relocation, visits: &mut u8| {
                fill_step(relocation);
                *visits += 1;
            };
            let of_row = |it: &mut Relocation, row: &mut Vec<u8>| {
                if row.is_empty() { Ok(()) } else { it.each(row, visit) }
            };
            relocation.step(|it| it.each_nested(rows, of_row))
        };
        assert!(step(&mut rows).is_err());
        rows[1].clear();
        while step(&mut rows).is_err() {}
        assert_eq!(rows[0], [1; 5]);
    }
}
