//! A set of unordered members. A small set of integers is a sorted array, in which each integer takes as many
//! bytes as the widest one needs. Any other small set is one packed run (strings stored back to back). A
//! large set is a table of blocks, one for each member.

use std::borrow::Cow;

use super::heap_block::{HeapBlock, Kind, SmallOrLarge};
use super::key_hash::{hash_of, hashes_of};
use super::limits::{SET_MAX_INTSET_ENTRIES, SET_MAX_LISTPACK_ENTRIES, SET_MAX_LISTPACK_VALUE};
use super::packed::Packed;
use super::relocation::{Progress, Relocation};
use super::table::{KeyInElement, Keyed, Table};
use crate::number::parse_i64;

struct Member(HeapBlock);

impl Keyed for Member {
    fn key(&self) -> &[u8] {
        self.0.bytes()
    }

    fn prefetch(&self) {
        self.0.prefetch();
    }
}

#[derive(Default)]
struct Members {
    table: Table<Member>,
    /// Memory of the members' blocks, bytes.
    bytes: usize,
}

/// A set. In the small encoding, the `u32` that is stored with the block holds the number of members or, for
/// a set of integers, the flag [`INTEGERS`] plus the width of one integer in bytes.
pub struct Set(SmallOrLarge<(), Members, u32>);

/// Flag in the `u32` that is stored with a small set. It marks the set as a sorted array of integers.
const INTEGERS: u32 = 1 << 31;
const WIDTH_MIN: usize = 2;

impl Default for Set {
    fn default() -> Self {
        Self(SmallOrLarge::small(HeapBlock::new((), INTEGERS | WIDTH_MIN as u32, &[])))
    }
}

/// A sorted array of integers, little endian, `width` bytes each.
#[derive(Clone, Copy)]
struct Integers<'a> {
    bytes: &'a [u8],
    width: usize,
}

impl<'a> Integers<'a> {
    fn of(run: &'a Packed) -> Option<Self> {
        let is_integers = run.word() & INTEGERS != 0;
        is_integers.then(|| Self { bytes: run.bytes(), width: (run.word() & !INTEGERS) as usize })
    }

    fn len(self) -> usize {
        self.bytes.len() / self.width
    }

    fn get(self, index: usize) -> i64 {
        match self.width {
            2 => i16::from_le_bytes(self.bytes.as_chunks().0[index]).into(),
            4 => i32::from_le_bytes(self.bytes.as_chunks().0[index]).into(),
            _ => i64::from_le_bytes(self.bytes.as_chunks().0[index]),
        }
    }

    fn iter(self) -> impl Iterator<Item = i64> + 'a {
        (0..self.len()).map(move |index| self.get(index))
    }

    /// The index of `wanted`, or `Err` with the index at which it would be inserted.
    fn find(self, wanted: i64) -> Result<usize, usize> {
        let mut low = 0;
        let mut high = self.len();
        while low < high {
            let middle = low.midpoint(high);
            match self.get(middle).cmp(&wanted) {
                std::cmp::Ordering::Less => low = middle + 1,
                std::cmp::Ordering::Greater => high = middle,
                std::cmp::Ordering::Equal => return Ok(middle),
            }
        }
        Err(low)
    }
}

fn width_of(integer: i64) -> usize {
    if i16::try_from(integer).is_ok() {
        2
    } else if i32::try_from(integer).is_ok() {
        4
    } else {
        8
    }
}

fn integer_text<'a>(number: i64) -> Cow<'a, [u8]> {
    Cow::Owned(itoa::Buffer::new().format(number).as_bytes().to_vec())
}

impl Set {
    /// An empty set that is stored as a hash table, so that lookups never scan the members.
    pub(crate) fn table() -> Self {
        Self(SmallOrLarge::large(HeapBlock::new(Members::default(), (), &[])))
    }

    /// Moves the set to newly allocated memory.
    pub(crate) fn relocate(&mut self, relocation: &mut Relocation) -> Progress {
        match self.0.view_mut() {
            Kind::Small(packed) => relocation.block(packed),
            Kind::Large(large) => {
                large.header_mut().table.relocate(relocation, |it, member| it.block(&mut member.0))?;
                relocation.block(large);
            }
        }
        Ok(())
    }

    /// Number of members.
    pub fn len(&self) -> usize {
        match self.0.view() {
            Kind::Small(run) => Integers::of(run).map_or_else(|| run.count(), Integers::len),
            Kind::Large(members) => members.header().table.len(),
        }
    }

    /// Whether the set has no member.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The encoding that OBJECT ENCODING reports.
    pub fn encoding(&self) -> &'static str {
        match self.0.view() {
            Kind::Small(run) if Integers::of(run).is_some() => "intset",
            Kind::Small(_) => "listpack",
            Kind::Large(_) => "hashtable",
        }
    }

    /// Whether the member is in the set.
    pub fn contains(&self, member: &[u8]) -> bool {
        match self.0.view() {
            Kind::Small(run) => match Integers::of(run) {
                Some(integers) => parse_i64(member).is_some_and(|number| integers.find(number).is_ok()),
                None => run.position(member, 0, 1).is_some(),
            },
            Kind::Large(members) => members.header().table.get(&KeyInElement, member).is_some(),
        }
    }

    /// Prefetches the memory that lookups of these members will read.
    pub(crate) fn prefetch<'m>(&self, members: impl Iterator<Item = &'m [u8]>) {
        if let Kind::Large(large) = self.0.view() {
            large.header().table.prefetch(&KeyInElement, &hashes_of(members));
        }
    }

    /// The members.
    pub fn iter(&self) -> Box<dyn Iterator<Item = Cow<'_, [u8]>> + '_> {
        match self.0.view() {
            Kind::Small(run) => match Integers::of(run) {
                Some(integers) => Box::new(integers.iter().map(integer_text)),
                None => Box::new(run.items().map(Cow::Borrowed)),
            },
            Kind::Large(members) => {
                Box::new(members.header().table.iter().map(|member| Cow::Borrowed(member.key())))
            }
        }
    }

    /// Calls `show` with about `count` members from `cursor` on; see [`Table::scan`].
    pub fn scan(&self, cursor: u64, count: usize, mut show: impl FnMut(&[u8])) -> u64 {
        match self.0.view() {
            Kind::Large(members) => {
                members.header().table.scan(&KeyInElement, cursor, count, |member| show(member.key()))
            }
            Kind::Small(_) => {
                self.iter().for_each(|member| show(&member));
                0
            }
        }
    }

    /// A random member; each is equally likely.
    ///
    /// # Panics
    /// When the set is empty. A set that is stored under a key never is.
    pub fn random(&self, rng: &mut fastrand::Rng) -> Cow<'_, [u8]> {
        match self.0.view() {
            Kind::Small(run) => match Integers::of(run) {
                Some(integers) => integer_text(integers.get(rng.usize(..integers.len()))),
                None => Cow::Borrowed(run.item(rng.usize(..run.count())).expect("a set has a member")),
            },
            Kind::Large(members) => {
                Cow::Borrowed(members.header().table.random(rng).expect("a set has a member").key())
            }
        }
    }

    /// Adds the member; `true` when it is new.
    pub(crate) fn add(&mut self, member: &[u8]) -> bool {
        if let Kind::Small(run) = self.0.view_mut() {
            if let Some(integers) = Integers::of(run) {
                match parse_i64(member).map(|number| (number, integers.find(number))) {
                    Some((_, Ok(_))) => return false,
                    Some((number, Err(at))) if integers.len() < SET_MAX_INTSET_ENTRIES.get() => {
                        insert_integer(run, at, number);
                        return true;
                    }
                    _ => self.integers_to_strings(member),
                }
            } else if run.position(member, 0, 1).is_some() {
                return false;
            }
        }
        if let Kind::Small(run) = self.0.view_mut() {
            if run.count() < SET_MAX_LISTPACK_ENTRIES.get()
                && member.len() <= SET_MAX_LISTPACK_VALUE.get()
                && run.has_room_for(member.len())
            {
                run.push(member);
                return true;
            }
            self.make_large();
        }
        let Kind::Large(members) = self.0.view_mut() else { unreachable!("made large just now") };
        members.header_mut().add(member)
    }

    /// Turns the integers into strings. The set keeps a small form if it is still within the limits after
    /// `next` is added.
    fn integers_to_strings(&mut self, next: &[u8]) {
        if self.len() < SET_MAX_LISTPACK_ENTRIES.get() && next.len() <= SET_MAX_LISTPACK_VALUE.get() {
            let members: Vec<_> = self.iter().collect();
            let packed = Packed::of(members.iter().map(|member| &**member));
            self.0 = SmallOrLarge::small(packed);
        } else {
            self.make_large();
        }
    }

    fn make_large(&mut self) {
        let mut members = Members::default();
        for member in self.iter() {
            members.add(&member);
        }
        self.0 = SmallOrLarge::large(HeapBlock::new(members, (), &[]));
    }

    /// Removes the member; `false` when it was not in the set.
    pub(crate) fn remove(&mut self, member: &[u8]) -> bool {
        match self.0.view_mut() {
            Kind::Small(run) => match Integers::of(run) {
                Some(integers) => {
                    let found = parse_i64(member).and_then(|number| integers.find(number).ok());
                    let width = integers.width;
                    found.map(|at| run.splice(at * width..(at + 1) * width, &[])).is_some()
                }
                None => {
                    let found = run.position(member, 0, 1);
                    found.map(|at| run.remove(at, 1)).is_some()
                }
            },
            Kind::Large(members) => members.header_mut().remove(member),
        }
    }

    /// Memory of the set in bytes, without `Self`.
    pub fn memory_bytes(&self) -> usize {
        match self.0.view() {
            Kind::Small(run) => run.memory_bytes(),
            Kind::Large(members) => {
                members.memory_bytes() + members.header().table.memory_bytes() + members.header().bytes
            }
        }
    }
}

/// Inserts an integer before the one at `at`. When it needs more bytes than the others, all become wider.
fn insert_integer(run: &mut Packed, at: usize, integer: i64) {
    let width = (run.word() & !INTEGERS) as usize;
    let wider = width_of(integer);
    if wider > width {
        let integers = Integers { bytes: run.bytes(), width };
        let bytes: Vec<u8> =
            integers.iter().flat_map(|integer| integer.to_le_bytes().into_iter().take(wider)).collect();
        *run = HeapBlock::new((), INTEGERS | wider as u32, &[&bytes]);
    }
    let width = width.max(wider);
    run.splice(at * width..at * width, &[&integer.to_le_bytes()[..width]]);
}

impl Members {
    fn add(&mut self, member: &[u8]) -> bool {
        let hash = hash_of(member);
        if self.table.find(hash, |known| known.key() == member).is_some() {
            return false;
        }
        let new = Member(HeapBlock::new((), (), &[member]));
        self.bytes += new.0.memory_bytes();
        self.table.insert(&KeyInElement, hash, new);
        true
    }

    fn remove(&mut self, member: &[u8]) -> bool {
        let gone = self.table.remove(&KeyInElement, hash_of(member), |known| known.key() == member);
        if let Some(gone) = &gone {
            self.bytes -= gone.0.memory_bytes();
        }
        gone.is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::collections::BTreeSet;

    fn member(kind: u8, number: i64) -> Vec<u8> {
        match kind {
            0 => number.to_string().into_bytes(),
            1 => (number * 1_000_003).to_string().into_bytes(),
            2 => number.wrapping_mul(i64::MAX / 50).to_string().into_bytes(),
            3 => format!("m{number}").into_bytes(),
            _ => vec![b'x'; 60 + (number.unsigned_abs() % 10) as usize],
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(if cfg!(miri) { 3 } else { 64 }))]
        #[test]
        fn a_set_behaves_like_a_set_in_every_form(
            kinds in 1..6u8,
            steps in prop::collection::vec((any::<u8>(), -300..300i64, 0..10u8), 0..if cfg!(miri) { 60 } else { 1_500 })
        ) {
            let (mut set, mut model) = (Set::default(), BTreeSet::new());
            for (kind, number, action) in steps {
                let member = member(kind % kinds, number);
                if action < 3 {
                    prop_assert_eq!(set.remove(&member), model.remove(&member));
                } else {
                    prop_assert_eq!(set.add(&member), model.insert(member.clone()));
                }
                prop_assert_eq!((set.contains(&member), set.len()), (model.contains(&member), model.len()));
            }
            let all: BTreeSet<_> = set.iter().map(Cow::into_owned).collect();
            prop_assert_eq!(&all, &model);
            prop_assert_eq!(set.iter().count(), model.len());
            let (mut cursor, mut scanned) = (0, BTreeSet::new());
            loop {
                cursor = set.scan(cursor, 7, |member| { scanned.insert(member.to_vec()); });
                if cursor == 0 { break }
            }
            prop_assert_eq!(&scanned, &model);
            if let Kind::Large(members) = set.0.view() {
                let exact: usize = members.header().table.iter().map(|member| member.0.memory_bytes()).sum();
                prop_assert_eq!(members.header().bytes, exact);
            }
            if !model.is_empty() {
                prop_assert!(model.contains(&*set.random(&mut fastrand::Rng::with_seed(1))));
            }
        }
    }

    #[test]
    fn the_encoding_follows_the_members_and_the_contents_stay() {
        let mut set = Set::default();
        assert!(set.add(b"1") && set.add(b"-7") && !set.add(b"1"));
        assert_eq!(set.encoding(), "intset");
        assert!(!set.contains(b"01"), "only what prints the same is the same member");
        assert!(set.add(b"01"));
        assert_eq!(set.encoding(), "listpack");
        for number in 0..200 {
            set.add(format!("m{number}").as_bytes());
        }
        assert_eq!((set.encoding(), set.len()), ("hashtable", 203));
        assert!(set.contains(b"1") && set.contains(b"-7") && set.contains(b"01"));
        assert!(set.remove(b"-7") && !set.remove(b"-7"));
    }

    #[test]
    fn integers_are_as_wide_as_the_widest_needs() {
        let mut set = Set::default();
        let bytes_after = |set: &mut Set, number: i64| {
            assert!(set.add(number.to_string().as_bytes()));
            set.memory_bytes() - Packed::empty().memory_bytes()
        };
        assert_eq!(bytes_after(&mut set, -32_768), 2);
        assert_eq!(bytes_after(&mut set, 32_768), 8);
        assert_eq!(bytes_after(&mut set, i64::MIN), 24);
        assert_eq!(bytes_after(&mut set, i64::MAX), 32);
        let mut members: Vec<_> =
            set.iter().map(|member| String::from_utf8(member.into_owned()).unwrap()).collect();
        members.sort();
        assert_eq!(members, ["-32768", "-9223372036854775808", "32768", "9223372036854775807"]);
        assert_eq!(set.encoding(), "intset");
    }
}
