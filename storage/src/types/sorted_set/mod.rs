//! A sorted set: members ordered by score. A small sorted set is one packed run (strings stored back to
//! back), in ascending order. A large one keeps its members in a member store, where each member has a
//! number. A table finds a member's number by its name, and a counted tree orders the numbers by score.

use std::cmp::Ordering;
use std::ops::Range;

use super::heap_block::{HeapBlock, Kind, SmallOrLarge};
use super::key_hash::{hash_of, hashes_of};
use super::limits::{ZSET_MAX_LISTPACK_ENTRIES, ZSET_MAX_LISTPACK_VALUE};
use super::member_store::MemberStore;
use super::packed::{Integer, Items, Packed};
use super::rank_tree::{RankTree, Walk};
use super::relocation::{Progress, Relocation};
use super::table::Table;

#[derive(Default)]
struct Ordered {
    store: MemberStore,
    members: Table<u32>,
    order: RankTree<Ranked>,
}

/// A member in the ordered tree.
#[derive(Clone, Copy, Debug)]
struct Ranked {
    /// The score, rounded to 32 bits. Rounding never reverses the order of two scores, but can make them
    /// equal. So if two rounded scores differ, they decide the order, and the members need not be read, which
    /// would usually miss the CPU cache.
    rounded: f32,
    number: u32,
}

impl Ranked {
    fn of(number: u32, score: f64) -> Self {
        Self { rounded: score as f32, number }
    }

    /// Whether the member sorts before a bound at `score`. If the rounded scores are equal, `below` decides,
    /// given the member and its exact score.
    fn is_before(self, store: &MemberStore, score: f64, below: &impl Fn(&[u8], f64) -> bool) -> bool {
        let rounded = score as f32;
        if self.rounded == rounded {
            let (member, score) = store.get(self.number);
            below(member, score)
        } else {
            self.rounded < rounded
        }
    }
}

/// A sorted set. Its small encoding is one packed block in which scores ([`ScoreBytes`]) and members
/// alternate, sorted by score and then by member.
pub struct SortedSet(SmallOrLarge<(), Ordered, u32>);

/// A bound in a range of scores.
#[derive(Clone, Copy, PartialEq, Debug)]
pub enum ScoreBound {
    /// Before the first member with this score.
    Before(f64),
    /// After the last member with this score.
    After(f64),
}

/// A bound in a range of members that all have the same score.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LexBound<'a> {
    /// Before all members.
    Lowest,
    /// Before this member.
    Before(&'a [u8]),
    /// After this member.
    After(&'a [u8]),
    /// After all members.
    Highest,
}

impl Default for SortedSet {
    fn default() -> Self {
        Self(SmallOrLarge::small(Packed::empty()))
    }
}

fn compare(a: (&[u8], f64), b: (&[u8], f64)) -> Ordering {
    // Scores are never NaN, and 0 equals -0.
    a.1.partial_cmp(&b.1).unwrap_or(Ordering::Equal).then_with(|| a.0.cmp(b.0))
}

/// A score in the small encoding. An integer takes as few bytes as it needs, at most 7; any other score takes
/// 8 bytes.
enum ScoreBytes {
    Integer(Integer),
    Other([u8; 8]),
}

impl ScoreBytes {
    fn of(score: f64) -> Self {
        const EXACT: f64 = (1u64 << 53) as f64;
        let is_integer =
            score.abs() <= EXACT && score == score.trunc() && score.to_bits() != (-0.0f64).to_bits();
        if is_integer { Self::Integer(Integer::of(score as i64)) } else { Self::Other(score.to_le_bytes()) }
    }

    fn bytes(&self) -> &[u8] {
        match self {
            Self::Integer(integer) => integer.bytes(),
            Self::Other(bytes) => bytes,
        }
    }

    fn score(bytes: &[u8]) -> f64 {
        match bytes.try_into() {
            Ok(whole) => f64::from_le_bytes(whole),
            Err(_) => Integer::value(bytes) as f64,
        }
    }
}

/// Iterates over the members and scores of a sorted set in the small encoding.
struct Pairs<'s>(Items<'s>);

impl<'s> Iterator for Pairs<'s> {
    type Item = (&'s [u8], f64);

    fn next(&mut self) -> Option<Self::Item> {
        let score = ScoreBytes::score(self.0.next()?);
        Some((self.0.next()?, score))
    }
}

fn pairs(packed: &Packed) -> Pairs<'_> {
    Pairs(packed.items())
}

/// Iterator over members with their scores, ascending, or descending if `DOWN`.
pub struct Entries<'s, const DOWN: bool>(Walking<'s, DOWN>);

enum Walking<'s, const DOWN: bool> {
    Up(std::iter::Skip<Pairs<'s>>),
    /// Scores and members, not decoded yet.
    Down(Vec<&'s [u8]>),
    Tree(&'s MemberStore, Walk<'s, Ranked, DOWN>),
}

impl<'s, const DOWN: bool> Iterator for Entries<'s, DOWN> {
    type Item = (&'s [u8], f64);

    fn next(&mut self) -> Option<Self::Item> {
        match &mut self.0 {
            Walking::Up(pairs) => pairs.next(),
            Walking::Down(items) => Some((items.pop()?, ScoreBytes::score(items.pop()?))),
            Walking::Tree(store, walk) => walk.next().map(|ranked| store.get(ranked.number)),
        }
    }
}

impl SortedSet {
    /// Moves the sorted set to newly allocated memory.
    pub(crate) fn relocate(&mut self, relocation: &mut Relocation) -> Progress {
        match self.0.view_mut() {
            Kind::Small(packed) => relocation.block(packed),
            Kind::Large(large) => {
                relocation.in_turn(
                    large.header_mut(),
                    &[
                        |it, set| set.store.relocate(it),
                        |it, set| set.members.relocate(it, |_, _| {}),
                        |it, set| set.order.relocate(it),
                    ],
                )?;
                relocation.block(large);
            }
        }
        Ok(())
    }

    /// Number of members.
    pub fn len(&self) -> usize {
        match self.0.view() {
            Kind::Small(packed) => packed.count() / 2,
            Kind::Large(ordered) => ordered.header().order.len(),
        }
    }

    /// Whether the set has no member.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The encoding that OBJECT ENCODING reports.
    pub fn encoding(&self) -> &'static str {
        match self.0.view() {
            Kind::Small(_) => "listpack",
            Kind::Large(_) => "skiplist",
        }
    }

    /// A member's score; `None` when it is not in the set.
    pub fn score(&self, member: &[u8]) -> Option<f64> {
        match self.0.view() {
            Kind::Small(packed) => pairs(packed).find(|(name, _)| *name == member).map(|(_, score)| score),
            Kind::Large(ordered) => ordered.header().find(member).map(|(_, score)| score),
        }
    }

    /// Prefetches the memory that lookups of these members will read.
    pub(crate) fn prefetch<'m>(&self, members: impl Iterator<Item = &'m [u8]>) {
        if let Kind::Large(large) = self.0.view() {
            let Ordered { store, members: table, .. } = large.header();
            table.prefetch(store, &hashes_of(members));
        }
    }

    /// A member's rank; the lowest member has 0.
    pub fn rank(&self, member: &[u8]) -> Option<usize> {
        match self.0.view() {
            Kind::Small(packed) => pairs(packed).position(|(name, _)| name == member),
            Kind::Large(ordered) => {
                let ordered = ordered.header();
                ordered.find(member).map(|(_, score)| ordered.rank(member, score))
            }
        }
    }

    /// The member with this rank, and its score.
    pub fn nth(&self, rank: usize) -> Option<(&[u8], f64)> {
        match self.0.view() {
            Kind::Small(packed) => pairs(packed).nth(rank),
            Kind::Large(ordered) => {
                let ordered = ordered.header();
                ordered.order.get(rank).map(|ranked| ordered.store.get(ranked.number))
            }
        }
    }

    /// The members with their scores from this rank on, ascending.
    pub fn iter_from(&self, rank: usize) -> Entries<'_, false> {
        Entries(match self.0.view() {
            Kind::Small(packed) => Walking::Up(pairs(packed).skip(rank)),
            Kind::Large(ordered) => {
                let ordered = ordered.header();
                Walking::Tree(&ordered.store, ordered.order.iter_from(rank))
            }
        })
    }

    /// The members with their scores from this rank down to the lowest.
    pub fn iter_rev_from(&self, rank: usize) -> Entries<'_, true> {
        Entries(match self.0.view() {
            Kind::Small(packed) => {
                Walking::Down(packed.items().take(rank.saturating_add(1).saturating_mul(2)).collect())
            }
            Kind::Large(ordered) => {
                let ordered = ordered.header();
                Walking::Tree(&ordered.store, ordered.order.iter_rev_from(rank))
            }
        })
    }

    /// Number of members before the bound, which is the rank of the first member after it.
    pub fn count_below_score(&self, bound: ScoreBound) -> usize {
        let (ScoreBound::Before(place) | ScoreBound::After(place)) = bound;
        self.count_below(Some(place), |_, score| match bound {
            ScoreBound::Before(bound) => score < bound,
            ScoreBound::After(bound) => score <= bound,
        })
    }

    /// Number of members before the bound, in a set whose members all have the same score.
    pub fn count_below_lex(&self, bound: LexBound<'_>) -> usize {
        self.count_below(None, |member, _| match bound {
            LexBound::Lowest => false,
            LexBound::Before(bound) => member < bound,
            LexBound::After(bound) => member <= bound,
            LexBound::Highest => true,
        })
    }

    /// Number of members that sort before `member` with `score`. The member need not be in the set.
    pub fn count_before(&self, member: &[u8], score: f64) -> usize {
        self.count_below(Some(score), |known, known_score| {
            compare((known, known_score), (member, score)).is_lt()
        })
    }

    /// Number of members up to `member` at `score`, itself included. The member need not be in the set.
    pub fn count_up_to(&self, member: &[u8], score: f64) -> usize {
        self.count_below(Some(score), |known, known_score| {
            compare((known, known_score), (member, score)).is_le()
        })
    }

    /// Number of members for which `below` is true. `place` is the score at which `below` turns false; `None`
    /// when `below` does not compare scores.
    fn count_below(&self, place: Option<f64>, below: impl Fn(&[u8], f64) -> bool) -> usize {
        match self.0.view() {
            Kind::Small(packed) => pairs(packed).take_while(|&(member, score)| below(member, score)).count(),
            Kind::Large(ordered) => {
                let Ordered { store, order, .. } = ordered.header();
                match place {
                    Some(place) => order.rank(|ranked| ranked.is_before(store, place, &below)),
                    None => order.rank(|ranked| {
                        let (member, score) = store.get(ranked.number);
                        below(member, score)
                    }),
                }
            }
        }
    }

    /// Calls `show` with about `count` members from `cursor` on; see [`Table::scan`].
    pub fn scan<'s>(&'s self, cursor: u64, count: usize, mut show: impl FnMut(&'s [u8], f64)) -> u64 {
        match self.0.view() {
            Kind::Small(packed) => {
                pairs(packed).for_each(|(member, score)| show(member, score));
                0
            }
            Kind::Large(ordered) => {
                let Ordered { store, members, .. } = ordered.header();
                members.scan(store, cursor, count, |&number| {
                    let (member, score) = store.get(number);
                    show(member, score);
                })
            }
        }
    }

    /// A random member with its score; each is equally likely.
    ///
    /// # Panics
    /// When the set is empty. A set that is stored under a key never is.
    pub fn random(&self, rng: &mut fastrand::Rng) -> (&[u8], f64) {
        self.nth(rng.usize(..self.len())).expect("ranks are below the length")
    }

    /// Sets the member's score, which must not be NaN, and adds the member if it is new. Returns what has
    /// changed.
    pub(crate) fn add(&mut self, member: &[u8], score: f64) -> Added {
        if let Kind::Small(packed) = self.0.view_mut() {
            let known = pairs(packed).enumerate().find(|(_, (name, _))| *name == member);
            let known = known.map(|(at, (_, score))| (at, score));
            if known.is_some_and(|(_, known)| known == score) {
                return Added::Same;
            }
            let fits = packed.count() / 2 < ZSET_MAX_LISTPACK_ENTRIES.get()
                && member.len() <= ZSET_MAX_LISTPACK_VALUE.get()
                && packed.has_room_for(member.len());
            if known.is_some() || fits {
                if let Some((at, _)) = known {
                    packed.remove(at * 2, 2);
                }
                let before = |&(name, known): &(&[u8], f64)| compare((name, known), (member, score)).is_lt();
                let at = pairs(packed).take_while(before).count();
                packed.insert_pair(at * 2, ScoreBytes::of(score).bytes(), member);
                return if known.is_some() { Added::Moved } else { Added::New };
            }
            self.make_large();
        }
        let Kind::Large(ordered) = self.0.view_mut() else { unreachable!("made large just now") };
        ordered.header_mut().add(member, score)
    }

    /// Announces that `count` members will be added. An empty set that would outgrow the small encoding
    /// switches to the large one at once, because each addition in the small encoding scans the whole set.
    pub(crate) fn expect(&mut self, count: usize) {
        if count > ZSET_MAX_LISTPACK_ENTRIES.get() && self.is_empty() {
            self.make_large();
        }
    }

    fn make_large(&mut self) {
        let mut ordered = Ordered::default();
        for (member, score) in self.iter_from(0) {
            ordered.add(member, score);
        }
        self.0 = SmallOrLarge::large(HeapBlock::new(ordered, (), &[]));
    }

    /// Removes the member; `false` when it was not in the set.
    pub(crate) fn remove(&mut self, member: &[u8]) -> bool {
        match self.0.view_mut() {
            Kind::Small(packed) => {
                let found = packed.position(member, 1, 2);
                found.map(|at| packed.remove(at - 1, 2)).is_some()
            }
            Kind::Large(ordered) => ordered.header_mut().remove(member),
        }
    }

    /// Removes the members with these ranks, which must exist.
    pub(crate) fn remove_range(&mut self, ranks: Range<usize>) {
        match self.0.view_mut() {
            Kind::Small(packed) => packed.remove(ranks.start * 2, ranks.len() * 2),
            Kind::Large(ordered) => ordered.header_mut().remove_range(ranks),
        }
    }

    /// Memory of the set in bytes, without `Self`.
    pub fn memory_bytes(&self) -> usize {
        match self.0.view() {
            Kind::Small(packed) => packed.memory_bytes(),
            Kind::Large(ordered) => {
                let Ordered { store, members, order } = ordered.header();
                ordered.memory_bytes() + store.memory_bytes() + members.memory_bytes() + order.memory_bytes()
            }
        }
    }
}

/// A predicate that is true for all elements of the ordered tree up to and including member `number`. `place`
/// is that member's name and score.
fn up_to<'a>(store: &'a MemberStore, number: u32, place: (&'a [u8], f64)) -> impl Fn(&Ranked) -> bool + 'a {
    let below = move |known: &[u8], other: f64| compare((known, other), place).is_lt();
    move |ranked| ranked.number == number || ranked.is_before(store, place.1, &below)
}

impl Ordered {
    fn find(&self, member: &[u8]) -> Option<(u32, f64)> {
        let number = *self.members.get(&self.store, member)?;
        Some((number, self.store.get(number).1))
    }

    fn rank(&self, member: &[u8], score: f64) -> usize {
        let below = |known: &[u8], other: f64| compare((known, other), (member, score)).is_lt();
        self.order.rank(|ranked| ranked.is_before(&self.store, score, &below))
    }

    fn add(&mut self, member: &[u8], score: f64) -> Added {
        let hash = hash_of(member);
        let known = self.members.find(hash, |&number| self.store.get(number).0 == member);
        let added = match known.map(|&number| (number, self.store.get(number).1)) {
            Some((_, known)) if known == score => return Added::Same,
            Some((number, known)) => {
                self.remove_from_order(number, member, known);
                self.store.set_score(number, score);
                (Added::Moved, number)
            }
            None => {
                let number = self.store.add(member, score);
                self.members.insert(&self.store, hash, number);
                (Added::New, number)
            }
        };
        let store = &self.store;
        let below = |known: &[u8], other: f64| compare((known, other), (member, score)).is_lt();
        let ranked = Ranked::of(added.1, score);
        self.order.insert(ranked, |known| known.is_before(store, score, &below));
        added.0
    }

    /// Takes a member, which has this number and score, out of the ordered tree.
    fn remove_from_order(&mut self, number: u32, member: &[u8], score: f64) {
        let gone = self.order.remove_last_where(up_to(&self.store, number, (member, score)));
        assert_eq!(gone.number, number, "a member stands where its score says");
    }

    fn remove(&mut self, member: &[u8]) -> bool {
        let Some((number, score)) = self.find(member) else { return false };
        self.remove_from_order(number, member, score);
        self.members.remove(&self.store, hash_of(member), |&known| known == number);
        self.store.remove(number);
        self.shrink_store();
        true
    }

    fn remove_range(&mut self, ranks: Range<usize>) {
        let Self { store, members, order } = self;
        if ranks.len() < order.len() / 2 {
            order.remove_range(ranks, |Ranked { number, .. }| {
                members.remove(store, hash_of(store.get(number).0), |&known| known == number);
                store.remove(number);
            });
            return self.shrink_store();
        }
        // More members are removed than remain, so building a new table of the remaining members is less
        // work.
        *members = Table::default();
        order.remove_range(ranks, |ranked| store.remove(ranked.number));
        store.compact(|renumber| order.change_all(|ranked| renumber(&mut ranked.number)));
        (0..order.len() as u32)
            .for_each(|number| members.insert(store, hash_of(store.get(number).0), number));
    }

    fn shrink_store(&mut self) {
        while let Some((last, to)) = self.store.next_move() {
            let store = &self.store;
            let (member, score) = store.get(last);
            let gone =
                self.order.replace_last_where(up_to(store, last, (member, score)), Ranked::of(to, score));
            assert_eq!(gone.number, last, "a member stands where its score says");
            let hash = hash_of(member);
            if let Some(known) = self.members.find_mut(hash, |&known| known == last) {
                *known = to;
            }
            self.store.move_member(last, to);
        }
    }
}

/// What [`SortedSet::add`] did.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Added {
    /// The member is new.
    New,
    /// The member had another score.
    Moved,
    /// Nothing has changed: the member had this score.
    Same,
}

#[cfg(test)]
mod tests;
