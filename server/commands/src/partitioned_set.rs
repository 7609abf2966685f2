//! FORMAT: how a partitioned sorted set is stored. The client's key has a directory in place of members. The
//! members are in parts, which are ordinary sorted sets. Each part is in a slot of its own, in a database
//! that no client can select. So all of it is logged, replicated and moved with its slots like any other
//! data.
//!
//! ```text
//! in the slot and database of the key
//!   key             sorted set with one member at score -0: NUL "partitioned 1 " id " " parts, then " alias" if it is a further name of the set
//! in the slot of the key, in DatabaseId::PARTS
//!   {tag}set:id     parts: the set exists as long as a key of this slot has its directory; after that its parts are deleted
//! in the slot of each part, in DatabaseId::PARTS
//!   {tag}part:id    sorted set: the members of this part; no key while it has none
//!   {tag}open:id    a number: the part may be used. The number differs each time that the part is opened
//!
//! id      32 hexadecimal digits, random. Only a set that comes back from a backup has an id that was used before
//! parts   number of parts, decimal
//! tag     the lowest decimal number that hashes to the slot
//! ```
//!
//! A command for a part of the set is rejected if the part is not open. So it does no harm if a node still
//! has the set's directory in its cache after the set was deleted.
//!
//! Clients cannot store the score -0, because it becomes 0 (`stored` in `commands/src/sorted_sets/range.rs`,
//! and RESTORE). So no member of a client's set can be mistaken for a directory.

use std::fmt;
use std::sync::LazyLock;

use fastrand::Rng;
use holdfast_ids::{SLOT_COUNT, SlotId};
use holdfast_storage::keyspace::Keyspace;
use holdfast_storage::types::{SortedSet, ValueRef};
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// The number of parts of a new partitioned sorted set. 60 parts can be shared evenly among 2, 3, 4, 5, 6,
/// 10, 12, 15, 20, 30 or 60 masters.
pub const PART_COUNT: usize = 60;

/// The score that marks a sorted set's only member as the directory of a partitioned set. Clients cannot
/// store this score.
pub const DIRECTORY_SCORE: f64 = -0.0;
/// The prefix of the sorted set member that encodes the directory of a partitioned set.
const MARKER: &str = "\0partitioned ";
const VERSION: &str = "1";

/// For each slot, the lowest number whose decimal digits hash to it.
static TAGS: LazyLock<Box<[u32]>> = LazyLock::new(|| {
    const NONE: u32 = u32::MAX;
    let mut tags = vec![NONE; usize::from(SLOT_COUNT)].into_boxed_slice();
    let mut left = tags.len();
    for number in 0..NONE {
        let tag = &mut tags[SlotId::from_key(itoa::Buffer::new().format(number).as_bytes()).index()];
        if *tag == NONE {
            *tag = number;
            left -= 1;
        }
        if left == 0 {
            break;
        }
    }
    tags
});

/// A number whose decimal digits hash to the slot.
pub fn tag_of(slot: SlotId) -> u32 {
    TAGS[slot.index()]
}

/// The id of a partitioned sorted set.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct SetId(pub u128);

impl fmt::Display for SetId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

/// Whether `text` is a well-formed set id.
fn is_id(text: &[u8]) -> bool {
    text.len() == 32 && text.iter().all(|digit| matches!(digit, b'0'..=b'9' | b'a'..=b'f'))
}

/// Builds the key `{tag}kind:id`, with a tag that hashes to `slot`.
fn key_in(slot: SlotId, kind: &str, id: &str) -> Vec<u8> {
    let mut tag = itoa::Buffer::new();
    ["{", tag.format(tag_of(slot)), "}", kind, ":", id].concat().into_bytes()
}

impl SetId {
    fn parse(text: &str) -> Option<Self> {
        u128::from_str_radix(text, 16).ok().filter(|_| is_id(text.as_bytes())).map(Self)
    }

    /// The key of the set's `set:` entry, in the slot of the set's name.
    pub fn set_key(self, slot: SlotId) -> Vec<u8> {
        key_in(slot, "set", &self.to_string())
    }

    /// The id in a key that [`Self::set_key`] made.
    pub fn for_set_key(key: &[u8]) -> Option<Self> {
        let (_, id) = std::str::from_utf8(key).ok()?.split_once("}set:")?;
        Self::parse(id)
    }

    /// Whether `value` is this set's directory, and not an alias.
    pub fn is_named_by(self, value: Option<ValueRef<'_>>) -> bool {
        Directory::from_value(value).is_some_and(|directory| directory.id == self && !directory.is_alias)
    }
}

/// Calls `show` for each key in `keys` that holds a set's directory, except aliases. An expired key is
/// included until it is deleted.
pub fn for_each_name(keys: &Keyspace, mut show: impl FnMut(SetId, &[u8])) {
    keys.for_each_key(|found| {
        if let Some(Directory { id, is_alias: false, .. }) = Directory::from_value(found.warm_value()) {
            show(id, found.key());
        }
    });
}

/// The directory of a partitioned sorted set, which says where the set's members are stored.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Directory {
    /// The set.
    pub id: SetId,
    /// Number of its parts.
    pub parts: usize,
    /// Whether the key is only an alias of the set. The set's lifetime does not depend on an alias.
    pub is_alias: bool,
}

impl Directory {
    /// The directory of a new set.
    pub fn new(id: SetId) -> Self {
        Self { id, parts: PART_COUNT, is_alias: false }
    }

    /// Encodes the directory as a sorted set member.
    pub fn to_member(self) -> Vec<u8> {
        let alias = if self.is_alias { " alias" } else { "" };
        format!("{MARKER}{VERSION} {} {}{alias}", self.id, self.parts).into_bytes()
    }

    /// Decodes the bytes that [`Self::to_member`] returned. Returns `None` if they have a different format
    /// version.
    pub fn for_member(member: &[u8]) -> Option<Self> {
        let text = std::str::from_utf8(member).ok()?.strip_prefix(MARKER)?;
        let words: Vec<&str> = text.split(' ').collect();
        let (id, parts, is_alias) = match *words {
            [VERSION, id, parts] => (id, parts, false),
            [VERSION, id, parts, "alias"] => (id, parts, true),
            _ => return None,
        };
        let parts = parts.parse().ok().filter(|parts| (1..=usize::from(SLOT_COUNT)).contains(parts))?;
        Some(Self { id: SetId::parse(id)?, parts, is_alias })
    }

    /// Returns the directory of the partitioned sorted set that this value holds, if this version of holdfast
    /// supports the directory's format.
    pub fn from_value(value: Option<ValueRef<'_>>) -> Option<Self> {
        match value {
            Some(ValueRef::SortedSet(set)) if is_directory(set) => Self::for_member(set.nth(0)?.0),
            _ => None,
        }
    }

    /// The slot of a part. The parts are evenly spaced over all slots, so that masters with equal slot ranges
    /// get equally many parts. An offset keeps the parts away from the borders between such ranges. The
    /// offset depends on the id, so that different sets use different slots.
    pub fn slot(self, part: usize) -> SlotId {
        /// The fixed-point number that represents the distance between the slots of two neighbouring parts.
        const WHOLE: u64 = 1 << 16;
        let offset = WHOLE / 10 + u64::from(self.id.0 as u16) * 8 / 10;
        let slot = (part as u64 * WHOLE + offset) * u64::from(SLOT_COUNT) / (self.parts as u64 * WHOLE);
        SlotId::new(slot as u16).expect("the offset is below one distance")
    }

    /// The part to which `member` belongs. The set's id goes into the hash, so that clients cannot craft
    /// members that all land in one part.
    pub fn part_of(self, member: &[u8]) -> usize {
        let hash = xxh3_64_with_seed(member, self.id.0 as u64);
        ((u128::from(hash) * self.parts as u128) >> u64::BITS) as usize
    }

    /// The key of a part's members.
    pub fn part_key(self, part: usize) -> Vec<u8> {
        key_in(self.slot(part), "part", &self.id.to_string())
    }

    /// The slots of all parts, and the keys of their members.
    pub fn part_keys(self) -> Vec<(SlotId, Vec<u8>)> {
        let id = self.id.to_string();
        let slots = (0..self.parts).map(|part| self.slot(part));
        slots.map(|slot| (slot, key_in(slot, "part", &id))).collect()
    }

    /// The part's `open:` key. The part may be used only while this key exists.
    pub fn open_key(self, part: usize) -> Vec<u8> {
        key_in(self.slot(part), "open", &self.id.to_string())
    }
}

/// Whether this sorted set holds the directory of a partitioned sorted set instead of ordinary members. The
/// directory may have any format version.
pub fn is_directory(set: &SortedSet) -> bool {
    // Every command for a sorted set calls this, so the cheap test comes first: hardly any set has a single
    // member.
    set.len() == 1 && has_marker(set)
}

#[cold]
fn has_marker(set: &SortedSet) -> bool {
    set.nth(0).is_some_and(|(member, score)| {
        score.to_bits() == DIRECTORY_SCORE.to_bits() && member.starts_with(MARKER.as_bytes())
    })
}

/// As [`is_directory`], for a value of any type.
pub fn is_partitioned(value: Option<ValueRef<'_>>) -> bool {
    matches!(value, Some(ValueRef::SortedSet(set)) if is_directory(set))
}

/// Returns a random value for a part's `open:` key. The value is different each time that the part is opened,
/// so that the openings can be told apart.
pub fn new_opening(rng: &mut Rng) -> i64 {
    rng.i64(2..)
}

/// The `open:` key that belongs to a `part:` key. `None` for any other key.
pub fn open_key_of(part_key: &[u8]) -> Option<Vec<u8>> {
    let (front, id) = part_key.split_at(part_key.iter().rposition(|byte| *byte == b':')? + 1);
    let tag = front.strip_suffix(b"}part:").filter(|_| is_id(id))?;
    Some([tag, b"}open:", id].concat())
}

/// The `part:` key that belongs to an `open:` key. `None` for any other key.
pub fn part_key_of(open_key: &[u8]) -> Option<Vec<u8>> {
    let (tag, id) = std::str::from_utf8(open_key).ok()?.split_once("}open:")?;
    SetId::parse(id)?;
    Some(format!("{tag}}}part:{id}").into_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_known_set_has_the_bytes_that_it_had_in_version_1() {
        let set = Directory::new(SetId(0x1f));
        let text = b"\0partitioned 1 0000000000000000000000000000001f 60";
        assert_eq!((set.to_member(), DIRECTORY_SCORE.to_bits()), (text.to_vec(), 1 << 63));
        assert_eq!(Directory::for_member(text), Some(set));
        let alias = Directory { is_alias: true, ..set };
        assert_eq!(alias.to_member(), [&text[..], b" alias"].concat());
        assert_eq!(Directory::for_member(&alias.to_member()), Some(alias));
        for other in ["\0partitioned 2 1f 60", "\0partitioned 1 1f 60", "partitioned 1", ""] {
            assert_eq!(Directory::for_member(other.as_bytes()), None, "{other}");
        }
        assert_eq!((set.slot(0).number(), set.slot(59).number()), (27, 16_138));
        assert_eq!((set.part_of(b"a"), set.part_of(b"b"), set.part_of(b"")), (7, 10, 42));
        assert_eq!(set.part_key(0), b"{4598}part:0000000000000000000000000000001f");
        let keys = (0..60).map(|part| (set.slot(part), set.part_key(part)));
        assert_eq!(set.part_keys(), keys.collect::<Vec<_>>());
        assert_eq!(open_key_of(&set.part_key(0)), Some(set.open_key(0)));
        assert_eq!(open_key_of(&set.open_key(0)), None);
        assert_eq!(open_key_of(b"{game}part:1"), None, "a client's key");
        assert_eq!(part_key_of(&set.open_key(0)), Some(set.part_key(0)));
        assert_eq!(part_key_of(&set.part_key(0)), None);
        assert_eq!(SetId::for_set_key(&set.id.set_key(set.slot(3))), Some(set.id));
        assert_eq!(SetId::for_set_key(&set.part_key(3)), None);
    }

    #[test]
    fn every_slot_has_a_tag_of_its_own() {
        for slot in SlotId::all() {
            assert_eq!(SlotId::from_key(&SetId(1).set_key(slot)), slot);
        }
    }

    #[test]
    fn masters_with_equally_many_slots_have_equally_many_parts() {
        for masters in [1, 2, 3, 4, 5, 6, 10, 12] {
            for id in (0..u128::from(u16::MAX)).step_by(997) {
                let set = Directory::new(SetId(id));
                let mut counts = vec![0; masters];
                for part in 0..set.parts {
                    counts[usize::from(set.slot(part).number()) * masters / usize::from(SLOT_COUNT)] += 1;
                }
                assert!(counts.iter().all(|count| *count == PART_COUNT / masters), "{id}: {counts:?}");
            }
        }
    }

    #[test]
    fn members_are_spread_evenly() {
        let set = Directory::new(SetId(7));
        let mut counts = vec![0; set.parts];
        (0..60_000).for_each(|number| counts[set.part_of(format!("player:{number}").as_bytes())] += 1);
        assert!(counts.iter().all(|count| (850..1150).contains(count)), "{counts:?}");
    }
}
