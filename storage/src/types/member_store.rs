//! Storage for the members of a large sorted set. Each member has a four-byte number, which represents the
//! member in the table of members and in the ordered tree. So the table and the tree need neither pointers
//! nor a second copy of a member.
//!
//! The number is an index into `places`, and free places are reused. When there are clearly more free places
//! than taken ones, members move from the end into free places, so that memory shrinks with the number of
//! members. The sorted set drives each move, because it must update the member's number in its table and
//! tree.

use super::chunked_vec::ChunkedVec;
use super::heap_block::HeapBlock;
use super::prefetch::prefetch;
use super::relocation::{Progress, Relocation};
use super::table::KeySource;

/// Members are moved to compact the store only when the free entries of `places` outnumber the occupied ones
/// by more than this.
const FREE_KEPT: usize = 256;
const NONE: u32 = u32::MAX;

enum Place {
    Taken {
        score: f64,
        member: HeapBlock,
    },
    /// A free place. The free places form a doubly linked list.
    Free {
        before: u32,
        after: u32,
    },
}

/// Members with their scores.
#[derive(Default)]
pub(crate) struct MemberStore {
    places: ChunkedVec<Place>,
    free: usize,
    /// The first free place; meaningless when `free` is 0.
    first_free: u32,
    /// Memory of the members' blocks, bytes.
    bytes: usize,
}

impl KeySource<u32> for MemberStore {
    fn key<'k>(&'k self, number: &'k u32) -> &'k [u8] {
        self.get(*number).0
    }

    /// Prefetches only the member's entry in `places`. Prefetching its block would stall, because the block's
    /// address is in that entry.
    fn prefetch(&self, number: &u32) {
        prefetch(&self.places[*number as usize]);
    }

    fn prefetch_behind(&self, number: &u32) {
        if let Place::Taken { member, .. } = &self.places[*number as usize] {
            member.prefetch();
        }
    }
}

impl MemberStore {
    /// The member with this number, and its score.
    pub(crate) fn get(&self, number: u32) -> (&[u8], f64) {
        match &self.places[number as usize] {
            Place::Taken { score, member } => (member.bytes(), *score),
            Place::Free { .. } => unreachable!("place {number} is free"),
        }
    }

    /// Gives a member another score.
    pub(crate) fn set_score(&mut self, number: u32, new: f64) {
        match &mut self.places[number as usize] {
            Place::Taken { score, .. } => *score = new,
            Place::Free { .. } => unreachable!("place {number} is free"),
        }
    }

    /// Adds a member and returns its number.
    pub(crate) fn add(&mut self, member: &[u8], score: f64) -> u32 {
        let member = HeapBlock::new((), (), &[member]);
        self.bytes += member.memory_bytes();
        let place = Place::Taken { score, member };
        if self.free > 0 {
            let number = self.first_free;
            self.unlink(number);
            self.places[number as usize] = place;
            return number;
        }
        let number = u32::try_from(self.places.len()).ok().filter(|&number| number != NONE);
        self.places.push(place);
        number.expect("fewer than 2^32 members")
    }

    /// Removes a member and frees its number, which must not be in use any more, neither in the table nor in
    /// the tree.
    pub(crate) fn remove(&mut self, number: u32) {
        if let Place::Taken { member, .. } = &self.places[number as usize] {
            self.bytes -= member.memory_bytes();
        }
        let after = if self.free == 0 { NONE } else { self.first_free };
        self.places[number as usize] = Place::Free { before: NONE, after };
        if after != NONE
            && let Place::Free { before, .. } = &mut self.places[after as usize]
        {
            *before = number;
        }
        self.first_free = number;
        self.free += 1;
    }

    /// Takes a place out of the list of free places.
    fn unlink(&mut self, number: u32) {
        let Place::Free { before, after } = self.places[number as usize] else {
            unreachable!("place {number} is taken")
        };
        match before {
            NONE => self.first_free = after,
            _ => {
                if let Place::Free { after: link, .. } = &mut self.places[before as usize] {
                    *link = after;
                }
            }
        }
        if after != NONE
            && let Place::Free { before: link, .. } = &mut self.places[after as usize]
        {
            *link = before;
        }
        self.free -= 1;
    }

    /// Returns the next move that compacts the store, as `(from, to)`: the last member should move to a free
    /// entry of `places`. Returns `None` if no move is needed.
    pub(crate) fn next_move(&mut self) -> Option<(u32, u32)> {
        while self.free > (self.places.len() - self.free) + FREE_KEPT {
            let last = (self.places.len() - 1) as u32;
            match &self.places[last as usize] {
                Place::Taken { .. } => return Some((last, self.first_free)),
                Place::Free { .. } => {
                    self.unlink(last);
                    self.places.pop();
                }
            }
        }
        None
    }

    /// Carries out a move that [`Self::next_move`] returned.
    pub(crate) fn move_member(&mut self, last: u32, to: u32) {
        self.unlink(to);
        debug_assert_eq!(last as usize, self.places.len() - 1);
        if let Some(place) = self.places.pop() {
            self.places[to as usize] = place;
        }
    }

    /// Moves all members to the lowest places. `renumber` must call the function that it is given once for
    /// each member's number, and that function updates the number.
    pub(crate) fn compact(&mut self, renumber: impl FnOnce(&mut dyn FnMut(&mut u32))) {
        let length = self.places.len() - self.free;
        let mut to = 0;
        renumber(&mut |number| {
            if *number as usize >= length {
                while matches!(self.places[to], Place::Taken { .. }) {
                    to += 1;
                }
                let free = Place::Free { before: NONE, after: NONE };
                self.places[to] = std::mem::replace(&mut self.places[*number as usize], free);
                *number = to as u32;
            }
        });
        (0..std::mem::take(&mut self.free)).for_each(|_| drop(self.places.pop()));
    }

    /// Moves the store to newly allocated memory. The members keep their numbers.
    pub(crate) fn relocate(&mut self, relocation: &mut Relocation) -> Progress {
        self.places.relocate(relocation, |relocation, place| {
            if let Place::Taken { member, .. } = place {
                relocation.block(member);
            }
            Ok(())
        })
    }

    /// Memory in bytes, computed without iterating over the members.
    pub(crate) fn memory_bytes(&self) -> usize {
        self.bytes + self.places.memory_bytes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeMap;

    #[test]
    fn numbers_keep_their_members_and_memory_shrinks_with_them() {
        let (mut store, mut model) = (MemberStore::default(), BTreeMap::<u32, (Vec<u8>, f64)>::new());
        let mut rng = fastrand::Rng::with_seed(7);
        let mut moves = 0;
        for step in 0..if cfg!(miri) { 2_000 } else { 40_000u32 } {
            let growing = step % 10_000 < 6_000;
            if model.is_empty() || rng.u8(..10) < if growing { 8 } else { 1 } {
                let member = format!("member {step}").into_bytes();
                let number = store.add(&member, f64::from(step));
                assert!(model.insert(number, (member, f64::from(step))).is_none(), "{number} was free");
            } else {
                let number = *model.keys().nth(rng.usize(..model.len().min(50))).unwrap();
                model.remove(&number);
                store.remove(number);
                while let Some((last, to)) = store.next_move() {
                    let moved = model.remove(&last).expect("a member moves");
                    store.move_member(last, to);
                    assert!(model.insert(to, moved).is_none(), "{to} was free");
                    moves += 1;
                }
            }
            assert_eq!(store.places.len() - store.free, model.len());
            assert!(store.free <= model.len() + FREE_KEPT);
        }
        assert!(cfg!(miri) || moves > 1_000);
        for (number, (member, score)) in &model {
            assert_eq!(store.get(*number), (&member[..], *score));
        }
        let exact: usize = model.values().map(|(member, _)| 4 + member.len()).sum();
        assert_eq!((store.bytes, size_of::<Place>()), (exact, 16));
    }
}
