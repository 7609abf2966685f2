//! A hash, which maps fields to values. A small hash is one packed run (strings stored back to back) of
//! alternating fields and values. It becomes a table when it grows large or a field gets an expiry.

/// The fields of a large hash.
mod fields;
/// A view of a hash without its expired fields.
mod live;

use super::heap_block::{HeapBlock, Kind, SmallOrLarge};
use super::key_hash::{hash_of, hashes_of};
use super::limits::{HASH_MAX_LISTPACK_ENTRIES, HASH_MAX_LISTPACK_VALUE};
use super::packed::{Items, Uncounted};
use super::relocation::{Progress, Relocation};
use super::table::KeyInElement;

use fields::{Field, Fields};
pub use live::LiveHash;

/// A hash.
pub struct Hash(SmallOrLarge<(), Fields>);

impl Default for Hash {
    fn default() -> Self {
        Self(SmallOrLarge::small(Uncounted::empty()))
    }
}

/// The index of the field's name in the small hash's packed list of fields and values, or `Err` with the
/// number of fields when the field is missing.
fn find(packed: &Uncounted, field: &[u8]) -> Result<usize, usize> {
    let mut items = packed.items();
    let mut fields = 0;
    while let (Some(name), Some(_)) = (items.next(), items.next()) {
        if name == field {
            return Ok(fields * 2);
        }
        fields += 1;
    }
    Err(fields)
}

/// Packs these fields and values into the small encoding. Returns `None` when one of them is too long for
/// that encoding, or two fields may have the same name.
fn pack_if_distinct<'p>(pairs: impl Iterator<Item = (&'p [u8], &'p [u8])> + Clone) -> Option<Uncounted> {
    let items = pairs.clone().flat_map(|(field, value)| [field, value]);
    let fits = items.clone().all(|item| item.len() <= HASH_MAX_LISTPACK_VALUE.get())
        && Uncounted::empty().has_room_for(items.clone().map(|item| item.len() + 5).sum());
    let mut hashes: Vec<u64> = pairs.map(|(field, _)| hash_of(field)).collect();
    hashes.sort_unstable();
    (fits && hashes.is_sorted_by(|a, b| a < b)).then(|| Uncounted::of(items))
}

fn pair(field: &Field) -> (&[u8], &[u8]) {
    let parts = field.parts();
    (parts.name, parts.value)
}

/// Iterator over fields with their values.
pub struct Pairs<'h>(Walking<'h>);

enum Walking<'h> {
    Packed(Items<'h>),
    Table(Box<dyn Iterator<Item = &'h Field> + 'h>),
}

impl<'h> Iterator for Pairs<'h> {
    type Item = (&'h [u8], &'h [u8]);

    fn next(&mut self) -> Option<Self::Item> {
        match &mut self.0 {
            Walking::Packed(items) => items.next().zip(items.next()),
            Walking::Table(fields) => fields.next().map(pair),
        }
    }
}

impl Hash {
    /// Moves the hash to newly allocated memory.
    pub(crate) fn relocate(&mut self, relocation: &mut Relocation) -> Progress {
        match self.0.view_mut() {
            Kind::Small(packed) => relocation.block(packed),
            Kind::Large(large) => {
                large.header_mut().relocate(relocation)?;
                relocation.block(large);
            }
        }
        Ok(())
    }

    /// Number of fields.
    pub fn len(&self) -> usize {
        match self.0.view() {
            Kind::Small(packed) => packed.count() / 2,
            Kind::Large(fields) => fields.header().table.len(),
        }
    }

    /// Whether the hash has no field.
    pub fn is_empty(&self) -> bool {
        match self.0.view() {
            Kind::Small(packed) => packed.bytes().is_empty(),
            Kind::Large(fields) => fields.header().table.is_empty(),
        }
    }

    /// The encoding that OBJECT ENCODING reports.
    pub fn encoding(&self) -> &'static str {
        match self.0.view() {
            Kind::Small(_) => "listpack",
            Kind::Large(_) => "hashtable",
        }
    }

    /// A field's value; `None` when the field does not exist. Expired fields exist until they are deleted;
    /// [`Self::at`] leaves them out.
    pub fn get(&self, field: &[u8]) -> Option<&[u8]> {
        match self.0.view() {
            Kind::Small(packed) => {
                let mut items = packed.items();
                while let (Some(name), Some(value)) = (items.next(), items.next()) {
                    if name == field {
                        return Some(value);
                    }
                }
                None
            }
            Kind::Large(fields) => {
                fields.header().table.get(&KeyInElement, field).map(|field| field.parts().value)
            }
        }
    }

    /// Prefetches the memory that lookups of these fields will read.
    pub(crate) fn prefetch<'f>(&self, fields: impl Iterator<Item = &'f [u8]>) {
        if let Kind::Large(large) = self.0.view() {
            large.header().table.prefetch(&KeyInElement, &hashes_of(fields));
        }
    }

    /// Whether the field exists.
    pub fn contains(&self, field: &[u8]) -> bool {
        self.get(field).is_some()
    }

    /// All fields with their values.
    pub fn iter(&self) -> Pairs<'_> {
        Pairs(match self.0.view() {
            Kind::Small(packed) => Walking::Packed(packed.items()),
            Kind::Large(fields) => Walking::Table(Box::new(fields.header().table.iter())),
        })
    }

    /// Calls `show` with about `count` fields from `cursor` on; see
    /// [`Table::scan`](super::table::Table::scan).
    pub fn scan<'h>(&'h self, cursor: u64, count: usize, mut show: impl FnMut(&'h [u8], &'h [u8])) -> u64 {
        match self.0.view() {
            Kind::Small(_) => {
                self.iter().for_each(|(field, value)| show(field, value));
                0
            }
            Kind::Large(fields) => fields.header().table.scan(&KeyInElement, cursor, count, |field| {
                let (name, value) = pair(field);
                show(name, value);
            }),
        }
    }

    /// A random field with its value; each is equally likely.
    ///
    /// # Panics
    /// When the hash is empty. A hash that is stored under a key never is.
    pub fn random(&self, rng: &mut fastrand::Rng) -> (&[u8], &[u8]) {
        match self.0.view() {
            Kind::Small(packed) => {
                let mut items = packed.items().skip(rng.usize(..packed.count() / 2) * 2);
                items.next().zip(items.next()).expect("a hash has a field")
            }
            Kind::Large(fields) => fields.header().table.random(rng).map(pair).expect("a hash has a field"),
        }
    }

    /// When a field expires, in ms since 1970, even if that time has passed; `None` when it does not expire.
    pub fn expiry_ms(&self, field: &[u8]) -> Option<u64> {
        match self.0.view() {
            Kind::Large(fields) if fields.header().volatile_len() > 0 => {
                fields.header().table.get(&KeyInElement, field)?.parts().expires_at_ms
            }
            _ => None,
        }
    }

    /// The earliest expiry of a field, in ms since 1970; `None` when no field expires.
    pub fn next_expiry_ms(&self) -> Option<u64> {
        match self.0.view() {
            Kind::Small(_) => None,
            Kind::Large(fields) => fields.header().next_expiry_ms(),
        }
    }

    /// When the hash's last field expires, in ms since 1970; `None` if some field never expires.
    pub fn end_ms(&self) -> Option<u64> {
        match self.0.view() {
            Kind::Large(fields) if self.volatile_len() == self.len() => fields.header().last_expiry_ms(),
            _ => None,
        }
    }

    /// Number of fields that expire.
    pub fn volatile_len(&self) -> usize {
        match self.0.view() {
            Kind::Small(_) => 0,
            Kind::Large(fields) => fields.header().volatile_len(),
        }
    }

    /// Number of fields whose expiry has passed.
    fn expired_len(&self, now_ms: u64) -> usize {
        match self.0.view() {
            Kind::Small(_) => 0,
            Kind::Large(fields) => fields.header().expired_len(now_ms),
        }
    }

    /// The fields whose expiry has passed, earliest first.
    pub fn expired_fields(&self, now_ms: u64) -> impl Iterator<Item = &[u8]> {
        let fields = match self.0.view() {
            Kind::Small(_) => None,
            Kind::Large(fields) => Some(fields.header()),
        };
        fields.into_iter().flat_map(move |fields| fields.expired_fields(now_ms))
    }

    /// Sets or removes a field's expiry; `false` when the field does not exist or has this expiry already.
    pub(crate) fn set_expiry(&mut self, field: &[u8], expires_at_ms: Option<u64>) -> bool {
        if let Kind::Small(packed) = self.0.view() {
            if expires_at_ms.is_none() || find(packed, field).is_err() {
                return false;
            }
            self.make_large();
        }
        let Kind::Large(fields) = self.0.view_mut() else { unreachable!("made large just now") };
        fields.header_mut().set_expiry(field, expires_at_ms)
    }

    /// Sets a field's value and removes its expiry; `true` when the field is new.
    pub(crate) fn set(&mut self, field: &[u8], value: &[u8]) -> bool {
        if let Kind::Small(packed) = self.0.view_mut() {
            let longest = HASH_MAX_LISTPACK_VALUE.get();
            let known = find(packed, field);
            let fits = field.len() <= longest
                && value.len() <= longest
                && packed.has_room_for(field.len() + value.len());
            match known {
                Ok(at) if fits => {
                    packed.set(at + 1, value);
                    return false;
                }
                Err(fields) if fits && fields < HASH_MAX_LISTPACK_ENTRIES.get() => {
                    packed.push_pair(field, value);
                    return true;
                }
                _ => self.make_large(),
            }
        }
        let Kind::Large(fields) = self.0.view_mut() else { unreachable!("made large just now") };
        fields.header_mut().set(field, value)
    }

    /// Adds `pairs` as [`Self::set`] would, and returns how many fields are new. Adding many fields to an
    /// empty hash takes linear time, whereas each call of `set` on a small hash would scan the whole hash.
    pub(crate) fn set_all<'p>(
        &mut self,
        pairs: impl ExactSizeIterator<Item = (&'p [u8], &'p [u8])> + Clone,
    ) -> usize {
        const MANY: usize = 16;
        let count = pairs.len();
        if count > MANY && self.is_empty() {
            if count > HASH_MAX_LISTPACK_ENTRIES.get() {
                self.make_large();
            } else if let Some(packed) = pack_if_distinct(pairs.clone()) {
                self.0 = SmallOrLarge::small(packed);
                return count;
            }
        }
        pairs.filter(|(field, value)| self.set(field, value)).count()
    }

    /// A hash with the same fields, values and expiry times.
    pub(crate) fn copy(&self) -> Self {
        let mut copy = Self::default();
        let mut pairs = self.iter();
        // Take one field more than the small encoding can hold, to find out whether the hash needs a table.
        let first = Vec::from_iter(pairs.by_ref().take(HASH_MAX_LISTPACK_ENTRIES.get().saturating_add(1)));
        copy.set_all(first.iter().copied());
        pairs.for_each(|(field, value)| _ = copy.set(field, value));
        if self.volatile_len() > 0 {
            self.iter().for_each(|(field, _)| _ = copy.set_expiry(field, self.expiry_ms(field)));
        }
        copy
    }

    fn make_large(&mut self) {
        let mut fields = Fields::default();
        for (name, value) in self.iter() {
            fields.set(name, value);
        }
        self.0 = SmallOrLarge::large(HeapBlock::new(fields, (), &[]));
    }

    /// Removes the field; `false` when it did not exist.
    pub(crate) fn remove(&mut self, field: &[u8]) -> bool {
        match self.0.view_mut() {
            Kind::Small(packed) => {
                let found = packed.position(field, 0, 2);
                found.map(|at| packed.remove(at, 2)).is_some()
            }
            Kind::Large(fields) => fields.header_mut().remove(field),
        }
    }

    /// Memory of the hash in bytes, without `Self`.
    pub fn memory_bytes(&self) -> usize {
        match self.0.view() {
            Kind::Small(packed) => packed.memory_bytes(),
            Kind::Large(fields) => fields.memory_bytes() + fields.header().memory_bytes(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::collections::BTreeMap;

    fn name(number: u16) -> Vec<u8> {
        // Some names are too long for a small hash.
        if number % 97 == 96 {
            vec![number as u8; 70 + number as usize]
        } else {
            format!("f{number}").into_bytes()
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(if cfg!(miri) { 3 } else { 64 }))]
        #[test]
        fn a_hash_behaves_like_a_map(
            range in prop::sample::select(vec![6u16, 12, 20, 90, 600]),
            steps in prop::collection::vec((any::<u16>(), 0..12u8, 0..90usize), 0..if cfg!(miri) { 60 } else { 1_200 })
        ) {
            let (mut hash, mut model) = (Hash::default(), BTreeMap::new());
            let mut expiries = BTreeMap::new();
            for (number, action, length) in steps {
                let field = name(number % range);
                if action < 3 {
                    expiries.remove(&field);
                    prop_assert_eq!(hash.remove(&field), model.remove(&field).is_some());
                } else if action < 10 {
                    expiries.remove(&field);
                    let value = vec![action; length];
                    prop_assert_eq!(hash.set(&field, &value), model.insert(field.clone(), value).is_none());
                } else {
                    let at_ms = (length % 3 > 0).then_some(length as u64);
                    let known = model.contains_key(&field);
                    let before = expiries.get(&field).copied();
                    prop_assert_eq!(hash.set_expiry(&field, at_ms), known && before != at_ms);
                    expiries.remove(&field);
                    expiries.extend(at_ms.filter(|_| known).map(|at_ms| (field.clone(), at_ms)));
                }
                prop_assert_eq!(hash.expiry_ms(&field), expiries.get(&field).copied());
                prop_assert_eq!(hash.next_expiry_ms(), expiries.values().min().copied());
                prop_assert_eq!(hash.get(&field), model.get(&field).map(Vec::as_slice));
                prop_assert_eq!(hash.len(), model.len());
            }
            let (now_ms, live) = (45, hash.at(45));
            let is_live = |(field, _): &(&Vec<u8>, _)| expiries.get(*field).is_none_or(|at_ms| *at_ms > now_ms);
            let live_model: BTreeMap<_, _> = model.iter().filter(is_live).collect();
            prop_assert_eq!(live.map_or(0, LiveHash::len), live_model.len());
            prop_assert_eq!(hash.expired_fields(now_ms).count(), model.len() - live_model.len());
            for (field, value) in live.iter().flat_map(|live| live.iter()) {
                prop_assert_eq!(live_model.get(&field.to_vec()).map(|value| value.as_slice()), Some(value));
            }
            let all: BTreeMap<_, _> = hash.iter().map(|(field, value)| (field.to_vec(), value.to_vec())).collect();
            prop_assert_eq!(&all, &model);
            prop_assert_eq!(hash.iter().count(), model.len());
            let (mut cursor, mut scanned) = (0, BTreeMap::new());
            loop {
                cursor = hash.scan(cursor, 7, |field, value| { scanned.insert(field.to_vec(), value.to_vec()); });
                if cursor == 0 { break }
            }
            prop_assert_eq!(&scanned, &model);
            if let Kind::Large(fields) = hash.0.view() {
                let exact: usize = fields.header().table.iter().map(Field::memory_bytes).sum();
                prop_assert_eq!(fields.header().bytes, exact);
            }
            if !model.is_empty() {
                let mut rng = fastrand::Rng::with_seed(1);
                let (field, value) = hash.random(&mut rng);
                prop_assert_eq!(model.get(field).map(Vec::as_slice), Some(value));
            }
        }
    }

    #[test]
    fn ten_fields_and_values_of_ten_bytes_take_224() {
        let mut hash = Hash::default();
        for number in 0..10 {
            hash.set(format!("f{number:09}").as_bytes(), &[b'v'; 10]);
        }
        // 224 bytes is a size class of the allocator; the next one is 256.
        assert_eq!((hash.len(), hash.memory_bytes()), (10, 224));
    }

    #[test]
    fn many_fields_at_once_give_the_same_hash_as_one_after_the_other() {
        for (count, names, longest) in
            [(100, 100, 64), (100, 99, 64), (100, 100, 65), (512, 512, 1), (513, 513, 1)]
        {
            let pair = |number: usize| (format!("{}", number % names), "v".repeat(number % (longest + 1)));
            let pairs: Vec<_> = (0..count).map(pair).collect();
            let pairs = pairs.iter().map(|(field, value)| (field.as_bytes(), value.as_bytes()));
            let (mut at_once, mut single) = (Hash::default(), Hash::default());
            assert_eq!(
                at_once.set_all(pairs.clone()),
                pairs.filter(|(field, value)| single.set(field, value)).count()
            );
            assert_eq!((at_once.encoding(), at_once.len()), (single.encoding(), single.len()));
            assert!(single.iter().all(|(field, value)| at_once.get(field) == Some(value)));
        }
    }

    #[test]
    fn the_encoding_follows_number_and_length() {
        let mut hash = Hash::default();
        for number in 0..512 {
            hash.set(format!("{number}").as_bytes(), b"v");
        }
        assert_eq!(hash.encoding(), "listpack");
        hash.set(b"one more", b"v");
        assert_eq!((hash.encoding(), hash.len()), ("hashtable", 513));
        let mut hash = Hash::default();
        hash.set(b"f", &[b'v'; 64]);
        assert_eq!(hash.encoding(), "listpack");
        hash.set(b"f", &[b'v'; 65]);
        assert_eq!((hash.encoding(), hash.get(b"f")), ("hashtable", Some(&[b'v'; 65][..])));
    }
}
