//! The keys of one slot in one database: lookup, expiry, memory. Only `apply` changes them.

/// A borrowed key with its properties.
mod key_ref;
/// Draws random keys.
mod random;
/// Moves a keyspace to newly allocated memory.
mod relocate;
/// Moves whole values to cold files when memory is short.
mod cooling;
/// Brings the cold data of a keyspace into the state that they should have.
mod cold_pass;

pub(crate) use cold_pass::KeysPass;
pub(crate) use cooling::Cooled;
pub use key_ref::KeyRef;
pub use random::Among;

use crate::mutation::Expiry;
use crate::types::cold::ColdShare;
use crate::types::deferred_free::{DEFER_BYTES_MIN, free_later, free_slot_later};
use crate::types::entry::{Entry, HeaderValue};
use crate::types::expiries::move_expiry;
use crate::types::key_hash::hash_of;
use crate::types::rank_tree::RankTree;
use crate::types::table::{KeyInElement, Keyed, Table};
use crate::types::value_format::{self, ValueFault};
use crate::types::{StringRef, Value, ValueRef, digest, last_use};

/// The keys of one slot in one database.
#[derive(Default)]
pub struct Keyspace {
    pub(crate) keys: Table<Entry>,
    /// `None` while nothing expires and nothing is cold. This is boxed to keep this struct small, because a
    /// node has a keyspace for each occupied slot of each database.
    extras: Option<Box<Extras>>,
    /// Bytes of memory of the entries.
    pub(crate) memory: usize,
}

/// An ordered index of pairs `(expiry time, hash of the key)`, earliest time first.
type ExpiryIndex = RankTree<(u64, u64)>;

/// What only some keyspaces need.
#[derive(Default)]
struct Extras {
    /// Every key that expires.
    expiring_keys: ExpiryIndex,
    /// Every hash with fields that expire, sorted by the expiry time of its next field to expire. A stream's
    /// idempotency records (XADD with IDMP) are indexed here like hash fields. `None` until a field gets an
    /// expiry.
    expiring_fields: Option<Box<ExpiryIndex>>,
    /// The bytes of the values that are in cold files.
    cold: ColdShare,
    /// The keyspace's memory after the last [`Keyspace::cool_if_grown`] that did something, in bytes.
    swept_bytes: usize,
}

/// A batch of expired hash fields, or of a stream's expired idempotency records.
#[derive(PartialEq, Eq, Debug)]
pub enum ExpiredFields {
    /// Fields of a hash.
    Hash {
        /// The hash's key.
        key: Box<[u8]>,
        /// The names of the expired fields.
        fields: Vec<Box<[u8]>>,
    },
    /// The oldest idempotency records (XADD with IDMP) of a stream.
    Stream {
        /// The stream's key.
        key: Box<[u8]>,
        /// Number of expired records.
        count: u64,
    },
}

/// Records that the entry has changed, if the eviction policy needs that.
#[inline]
fn note_change(entry: &Entry) {
    if let Some(word) = last_use::after_change() {
        entry.set_last_use(word);
    }
}

fn is_live(entry: &Entry, now_ms: u64) -> bool {
    KeyRef(entry).is_live(now_ms)
}

impl Keyspace {
    fn key_expiries(&self) -> Option<&ExpiryIndex> {
        self.extras.as_ref().map(|extras| &extras.expiring_keys)
    }

    fn field_expiries(&self) -> Option<&ExpiryIndex> {
        self.extras.as_ref()?.expiring_fields.as_deref()
    }

    /// Returns `false` only if no key has an expiry time. This check reads no memory outside the keyspace
    /// struct.
    pub fn may_have_volatile_keys(&self) -> bool {
        self.extras.is_some()
    }

    fn entry(&self, key: &[u8]) -> Option<&Entry> {
        self.keys.get(&KeyInElement, key)
    }

    fn live_entry(&self, key: &[u8], now_ms: u64) -> Option<&Entry> {
        self.entry(key).filter(|entry| is_live(entry, now_ms))
    }

    /// The key's value, or `None` when it is missing or has expired. Counts as a use of the key. A cold value
    /// is read from its file, and stays cached.
    pub fn get(&self, key: &[u8], now_ms: u64) -> Option<ValueRef<'_>> {
        self.touch(key, now_ms).map(|found| found.0.value())
    }

    /// As [`Self::get`], but does not read the value.
    #[inline]
    pub fn touch(&self, key: &[u8], now_ms: u64) -> Option<KeyRef<'_>> {
        let entry = self.live_entry(key, now_ms)?;
        entry.set_last_use(last_use::after_use(entry.last_use()));
        Some(KeyRef(entry))
    }

    /// As [`Self::touch`], but does not count as a use of the key.
    pub fn find(&self, key: &[u8], now_ms: u64) -> Option<KeyRef<'_>> {
        self.live_entry(key, now_ms).map(KeyRef)
    }

    /// As [`Self::peek`], but `None` if the value is cold as a whole; see [`KeyRef::warm_value`].
    pub fn peek_warm(&self, key: &[u8], now_ms: u64) -> Option<ValueRef<'_>> {
        self.live_entry(key, now_ms)?.warm_value()
    }

    /// As [`Self::get`], but does not count as a use of the key.
    pub fn peek(&self, key: &[u8], now_ms: u64) -> Option<ValueRef<'_>> {
        self.live_entry(key, now_ms).map(Entry::value)
    }

    /// Whether the key exists and has not expired. Does not count as a use of the key.
    pub fn contains(&self, key: &[u8], now_ms: u64) -> bool {
        self.live_entry(key, now_ms).is_some()
    }

    /// The key's expiry time in milliseconds since 1970, even when it has passed. `None` when the key is
    /// missing or does not expire.
    pub fn expiry_ms(&self, key: &[u8]) -> Option<u64> {
        if self.extras.is_none() { None } else { self.entry(key)?.expires_at_ms() }
    }

    /// Whether the key exists but its expiry time has passed.
    pub fn is_expired(&self, key: &[u8], now_ms: u64) -> bool {
        self.expiry_ms(key).is_some_and(|at_ms| at_ms <= now_ms)
    }

    /// Number of keys, expired ones included.
    pub fn len(&self) -> usize {
        self.keys.len()
    }

    /// Whether there are no keys, not even expired ones.
    pub fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }

    /// Number of keys that expire.
    pub fn volatile_len(&self) -> usize {
        self.key_expiries().map_or(0, RankTree::len)
    }

    /// Number of hashes with fields that expire, and of streams with idempotency records.
    pub fn with_volatile_fields(&self) -> usize {
        self.field_expiries().map_or(0, RankTree::len)
    }

    /// Seconds since the key was last used (OBJECT IDLETIME); `None` when it is missing or has expired.
    pub fn idle_seconds(&self, key: &[u8], now_ms: u64) -> Option<u64> {
        self.live_entry(key, now_ms).map(|entry| last_use::idle_seconds(entry.last_use()).into())
    }

    /// What is recorded about the key's uses; `None` when it is missing.
    pub fn last_use(&self, key: &[u8]) -> Option<last_use::LastUse> {
        self.entry(key).map(|entry| last_use::LastUse(entry.last_use()))
    }

    /// Forgets the uses of the key since [`Self::last_use`] returned `earlier` (CLIENT NO-TOUCH).
    pub fn restore_last_use(&self, key: &[u8], earlier: last_use::LastUse) {
        if let Some(entry) = self.entry(key) {
            entry.set_last_use(earlier.0);
        }
    }

    /// Sets the key's last use to this many seconds ago (RESTORE with IDLETIME).
    pub fn set_idle_seconds(&self, key: &[u8], seconds: u64) {
        if let Some(entry) = self.entry(key) {
            entry.set_last_use(last_use::with_idle_seconds(entry.last_use(), seconds));
        }
    }

    /// How often the key is used, from 0 to 255 (OBJECT FREQ); `None` when it is missing or has expired.
    pub fn frequency(&self, key: &[u8], now_ms: u64) -> Option<u8> {
        self.live_entry(key, now_ms).map(|entry| last_use::frequency(entry.last_use()))
    }

    /// Sets how often the key is used (RESTORE with FREQ).
    pub fn set_frequency(&self, key: &[u8], frequency: u8) {
        if let Some(entry) = self.entry(key) {
            entry.set_last_use(last_use::with_frequency(entry.last_use(), frequency));
        }
    }

    /// The name of the value's encoding in memory (OBJECT ENCODING); `None` when the key is missing or has
    /// expired.
    pub fn encoding(&self, key: &[u8], now_ms: u64) -> Option<&'static str> {
        self.live_entry(key, now_ms).map(Entry::encoding)
    }

    /// As [`Self::memory_usage`], as if nothing were cold.
    pub fn data_size(&self, key: &[u8], now_ms: u64) -> Option<usize> {
        self.live_entry(key, now_ms).map(|entry| size_of::<Entry>() + entry.data_bytes())
    }

    /// Bytes of memory of the key and its value; `None` when it is missing or has expired.
    pub fn memory_usage(&self, key: &[u8], now_ms: u64) -> Option<usize> {
        self.live_entry(key, now_ms).map(|entry| size_of::<Entry>() + entry.memory_bytes())
    }

    /// Calls `show` with about `count` keys from `cursor` on, including expired ones; see [`Table::scan`].
    pub fn scan(&self, cursor: u64, count: usize, mut show: impl FnMut(KeyRef<'_>)) -> u64 {
        self.keys.scan(&KeyInElement, cursor, count, |entry| show(KeyRef(entry)))
    }

    /// Calls `show` with every key, including expired ones.
    pub fn for_each_key(&self, show: impl FnMut(KeyRef<'_>)) {
        self.keys.iter_prefetching().map(KeyRef).for_each(show);
    }

    /// Calls `show` with every key, its value and its expiry, including expired ones. This reads all cold
    /// values, one at a time.
    pub fn for_each(&self, mut show: impl FnMut(&[u8], ValueRef<'_>, Option<u64>)) {
        self.for_each_key(|found| show(found.key(), found.read().get(), found.expiry_ms()));
    }

    /// Bytes of memory of keys, values and indexes. Takes constant time.
    pub fn memory_bytes(&self) -> usize {
        let of_fields = self.field_expiries().map_or(0, RankTree::memory_bytes);
        self.memory + self.keys.memory_bytes() + self.expiries_bytes() + of_fields
    }

    /// Bytes of the values that are in cold files. They are not in [`Self::memory_bytes`].
    pub fn cold_bytes(&self) -> usize {
        self.extras.as_ref().map_or(0, |extras| extras.cold.bytes())
    }

    /// Records that the cold bytes of a value have changed.
    #[inline]
    fn count_cold(&mut self, before: usize, after: usize) {
        if before != after {
            self.recount_cold(before, after);
        }
    }

    #[cold]
    fn recount_cold(&mut self, before: usize, after: usize) {
        let cold = &mut self.extras.get_or_insert_default().cold;
        cold.set(cold.bytes() + after - before);
        self.free_empty_extras();
    }

    /// The part of [`Self::memory_bytes`] that the table of keys takes.
    pub(crate) fn table_bytes(&self) -> usize {
        self.keys.memory_bytes()
    }

    /// The part of [`Self::memory_bytes`] that the index of keys that expire takes.
    pub(crate) fn expiries_bytes(&self) -> usize {
        self.key_expiries().map_or(0, |expiries| size_of::<Extras>() + expiries.memory_bytes())
    }

    /// The expiry time at position `rank` in ascending order; 0 is the earliest.
    pub(crate) fn expiry_ms_at(&self, rank: usize) -> Option<u64> {
        self.key_expiries()?.get(rank).map(|(at_ms, _)| at_ms)
    }

    /// The earliest expiry time of all keys, in milliseconds since 1970; `None` when no key expires.
    pub fn next_expiry_ms(&self) -> Option<u64> {
        self.key_expiries()?.first().map(|(at_ms, _)| at_ms)
    }

    /// The earliest expiry time of all keys and of all hashes' fields, in milliseconds since 1970.
    #[inline]
    pub(crate) fn next_due_ms(&self) -> Option<u64> {
        let of_fields = self.extras.as_ref()?.expiring_fields.as_ref().and_then(|expiries| expiries.first());
        match (self.next_expiry_ms(), of_fields) {
            (of_keys, None) => of_keys,
            (of_keys, Some((at_ms, _))) => Some(at_ms.min(of_keys.unwrap_or(at_ms))),
        }
    }

    /// Whether the expiry time of a key or of a hash's field has passed.
    pub fn is_due(&self, now_ms: u64) -> bool {
        self.next_due_ms().is_some_and(|at_ms| at_ms <= now_ms)
    }

    /// Finds the key that an entry of the expiry index refers to.
    fn entry_of_expiry(&self, (at_ms, hash): (u64, u64)) -> &Entry {
        let is_it = |entry: &Entry| entry.expires_at_ms() == Some(at_ms) && hash_of(entry.key()) == hash;
        self.keys.find(hash, is_it).expect("every indexed expiry belongs to a key")
    }

    /// Adds expired keys to `out`, earliest expiry first, until it has `limit` keys.
    pub fn collect_expired(&self, now_ms: u64, limit: usize, out: &mut Vec<Box<[u8]>>) {
        let room = limit.saturating_sub(out.len());
        let expiries = self.key_expiries().into_iter().flat_map(|expiries| expiries.iter_from(0));
        let due = expiries.take_while(|(at_ms, _)| *at_ms <= now_ms);
        out.extend(due.take(room).map(|expiry| self.entry_of_expiry(expiry).key().into()));
    }

    /// Adds expired fields and their keys to `out`, until there are `limit` fields, or a megabyte of names.
    pub fn collect_expired_fields(&self, now_ms: u64, limit: usize, out: &mut Vec<ExpiredFields>) {
        const NAME_BYTES_MAX: usize = 1 << 20;
        let mut left = limit;
        let mut bytes = 0;
        let expiries = self.field_expiries().into_iter().flat_map(|expiries| expiries.iter_from(0));
        for (at_ms, hash) in expiries.take_while(|(at_ms, _)| *at_ms <= now_ms) {
            let is_it =
                |entry: &Entry| entry.next_field_expiry_ms() == Some(at_ms) && hash_of(entry.key()) == hash;
            let entry = self.keys.find(hash, is_it).expect("every indexed expiry belongs to a key");
            if left == 0 {
                return;
            }
            if let ValueRef::Stream(stream) = entry.value() {
                let expiries = stream.idempotency().into_iter().flat_map(|known| known.expiries_ms());
                let count = expiries.take(left).take_while(|at_ms| *at_ms <= now_ms).count();
                left -= count;
                out.push(ExpiredFields::Stream { key: entry.key().into(), count: count as u64 });
                continue;
            }
            let ValueRef::Hash(value) = entry.value() else { unreachable!("only hashes have fields") };
            let mut fields: Vec<Box<[u8]>> = Vec::new();
            for field in value.expired_fields(now_ms) {
                if left == 0 || bytes > NAME_BYTES_MAX {
                    break;
                }
                (left, bytes) = (left - 1, bytes + field.len());
                fields.push(field.into());
            }
            if fields.is_empty() {
                return;
            }
            out.push(ExpiredFields::Hash { key: entry.key().into(), fields });
        }
    }

    /// A number that depends only on keys, types, contents and expiries, not on their order or encoding.
    /// Equal keyspaces have equal digests.
    pub fn digest(&self) -> u64 {
        let each = self.keys.iter();
        each.map(|entry| digest::of_key(entry.key(), entry.read().get(), entry.expires_at_ms()))
            .fold(0, u64::wrapping_add)
    }

    /// Changes an entry and updates memory and expiry indexes. Returns `false` when the key is missing.
    fn change_entry(&mut self, hash: u64, key: &[u8], change: impl FnOnce(&mut Entry)) -> bool {
        let Some(entry) = self.keys.find_mut(hash, |entry| entry.key() == key) else { return false };
        let counts =
            |entry: &Entry| (entry.memory_bytes(), entry.expires_at_ms(), entry.next_field_expiry_ms());
        let before = counts(entry);
        let cold_before = if self.extras.is_some() { entry.cold_bytes() } else { 0 };
        change(entry);
        let after = counts(entry);
        // No caller makes a value cold.
        if cold_before > 0 {
            let cold_after = entry.cold_bytes();
            self.count_cold(cold_before, cold_after);
        }
        self.memory = self.memory + after.0 - before.0;
        self.index_expiry(hash, before.1, after.1);
        self.index_field_expiry(hash, before.2, after.2);
        true
    }

    fn index_field_expiry(&mut self, hash: u64, before: Option<u64>, after: Option<u64>) {
        if before != after {
            move_expiry(
                self.extras.get_or_insert_default().expiring_fields.get_or_insert_default(),
                hash,
                before,
                after,
            );
            self.free_empty_extras();
        }
    }

    fn index_expiry(&mut self, hash: u64, before: Option<u64>, after: Option<u64>) {
        if before != after {
            move_expiry(&mut self.extras.get_or_insert_default().expiring_keys, hash, before, after);
            self.free_empty_extras();
        }
    }

    fn free_empty_extras(&mut self) {
        if self.key_expiries().is_none_or(RankTree::is_empty)
            && self.field_expiries().is_none_or(RankTree::is_empty)
            && self.extras.as_ref().is_none_or(|extras| extras.cold.bytes() == 0 && extras.swept_bytes == 0)
        {
            self.extras = None;
        }
    }

    fn insert_entry(&mut self, hash: u64, entry: Entry) {
        self.memory += entry.memory_bytes();
        self.count_cold(0, entry.cold_bytes());
        self.index_expiry(hash, None, entry.expires_at_ms());
        self.index_field_expiry(hash, None, entry.next_field_expiry_ms());
        self.keys.insert(&KeyInElement, hash, entry);
    }

    /// Sets the key to this string, whatever it held before.
    pub(crate) fn put_string(&mut self, key: &[u8], string: StringRef<'_>, expiry: Expiry) {
        let hash = hash_of(key);
        let mut huge = None;
        let known = self.change_entry(hash, key, |entry| {
            let expires_at_ms = expiry_after(expiry, entry.expires_at_ms());
            let bytes = bytes_to_free(entry);
            if bytes >= DEFER_BYTES_MIN {
                let other = Entry::with_string(key, string, expires_at_ms, last_use::of_new_key());
                huge = Some((std::mem::replace(entry, other), bytes));
                return;
            }
            entry.set_string(key, string, expires_at_ms);
            entry.set_last_use(last_use::after_use(entry.last_use()));
            note_change(entry);
        });
        if !known {
            let entry = Entry::with_string(key, string, expiry_after(expiry, None), last_use::of_new_key());
            self.insert_entry(hash, entry);
        }
        if let Some((huge, bytes)) = huge {
            free_later(huge, bytes);
        }
    }

    /// Sets the key to this value, whatever it held before.
    pub(crate) fn put_value(&mut self, key: &[u8], value: Value, expiry: Expiry) {
        let expires_at_ms = expiry_after(expiry, self.expiry_ms(key));
        self.remove(key);
        let entry = Entry::with_value(key, value, expires_at_ms, last_use::of_new_key());
        self.insert_entry(hash_of(key), entry);
    }

    /// Overwrites the string from `offset` on; the key must hold a string or be missing.
    pub(crate) fn splice_string(&mut self, key: &[u8], offset: usize, bytes: &[u8]) {
        let hash = hash_of(key);
        let splice = |entry: &mut Entry| {
            entry.splice_string(key, offset, bytes);
            note_change(entry);
        };
        if !self.change_entry(hash, key, splice) {
            let mut entry = Entry::with_string(key, StringRef::Bytes(b""), None, last_use::of_new_key());
            entry.splice_string(key, offset, bytes);
            self.insert_entry(hash, entry);
        }
    }

    /// Changes the collection at a key. When the key is missing, `create` makes the collection; without
    /// `create` nothing happens and the result is `None`. `change` returns whether the collection is empty
    /// afterwards; the key is then removed. `change` gets `None` for a string that is stored inline with its
    /// key. When `change` fails, it must have changed nothing.
    pub(crate) fn change_value<R, E>(
        &mut self,
        key: &[u8],
        create: Option<fn() -> HeaderValue>,
        change: impl FnOnce(Option<&mut HeaderValue>) -> Result<(R, bool), E>,
    ) -> Result<Option<R>, E> {
        let hash = hash_of(key);
        let Some(entry) = self.keys.find_mut(hash, |entry| entry.key() == key) else {
            let Some(create) = create else { return Ok(None) };
            let mut value = create();
            let (result, is_empty) = change(Some(&mut value))?;
            if !is_empty {
                self.insert_entry(hash, Entry::with_header_value(key, value, None, last_use::of_new_key()));
            }
            return Ok(Some(result));
        };
        let (before, cold_before) = (entry.memory_bytes(), entry.cold_bytes());
        let expiry_before = entry.next_field_expiry_ms();
        // A cold value moves into memory even if the change fails, so the sizes are counted in any case.
        let changed = change(entry.header_value_mut()).inspect(|_| note_change(entry));
        let expiry_after = entry.next_field_expiry_ms();
        self.memory = self.memory + entry.memory_bytes() - before;
        let cold_after = entry.cold_bytes();
        self.count_cold(cold_before, cold_after);
        self.index_field_expiry(hash, expiry_before, expiry_after);
        let (result, is_empty) = changed?;
        if is_empty {
            self.remove(key);
        }
        Ok(Some(result))
    }

    /// Sets or removes (`None`) the key's expiry. Returns `false` when the key is missing or had this expiry
    /// already.
    pub(crate) fn set_expiry(&mut self, key: &[u8], expires_at_ms: Option<u64>) -> bool {
        let mut is_other = false;
        self.change_entry(hash_of(key), key, |entry| {
            is_other = entry.expires_at_ms() != expires_at_ms;
            if is_other {
                entry.set_expiry(expires_at_ms);
                note_change(entry);
            }
        });
        is_other
    }

    /// Loads a key from a slot snapshot, and replaces the key's current value. The new value is encoded as
    /// `value_format` describes. If `is_more` is set, the bytes are a further part of a large value, and are
    /// added to the current value instead.
    pub(crate) fn load(
        &mut self,
        key: &[u8],
        value: &[u8],
        expires_at_ms: Option<u64>,
        is_more: bool,
    ) -> Result<(), ValueFault> {
        let hash = hash_of(key);
        let last_use = last_use::of_new_key();
        if is_more {
            let known = self.take(key).ok_or(ValueFault::Contents(0))?;
            let value = value_format::append_part(known.into_value(), value)?;
            self.insert_entry(hash, Entry::with_value(key, value, expires_at_ms, last_use));
            return Ok(());
        }
        if self.keys.find(hash, |entry| entry.key() == key).is_some() {
            self.remove(key);
        }
        let entry = match value_format::as_string(value) {
            Some(text) => Entry::with_string(key, StringRef::of(text), expires_at_ms, last_use),
            None => Entry::with_value(key, value_format::decode(value)?, expires_at_ms, last_use),
        };
        self.insert_entry(hash, entry);
        Ok(())
    }

    /// Prepares for about `count` keys that will be loaded.
    pub(crate) fn reserve(&mut self, count: usize) {
        self.keys.reserve(&KeyInElement, count);
    }

    /// The key's entry and its bytes of memory, whether it has expired or not.
    pub(crate) fn entry_and_size(&self, key: &[u8]) -> Option<(&Entry, usize)> {
        self.entry(key).map(|entry| (entry, entry.memory_bytes()))
    }

    /// Calls `show` with about `count` entries from `cursor` on; see [`Table::scan`].
    pub(crate) fn scan_entries<'k>(&'k self, cursor: u64, count: usize, show: impl FnMut(&'k Entry)) -> u64 {
        self.keys.scan(&KeyInElement, cursor, count, show)
    }

    /// Takes the key's value out, and stores the result of `substitute` in its place. Returns `None` for a
    /// string that is stored inline with its key.
    pub(crate) fn detach(
        &mut self,
        key: &[u8],
        substitute: fn(&HeaderValue) -> HeaderValue,
    ) -> Option<HeaderValue> {
        let mut detached = None;
        self.change_entry(hash_of(key), key, |entry| {
            detached = entry.header_value_mut().map(|value| {
                let left = substitute(value);
                std::mem::replace(value, left)
            });
        });
        detached
    }

    /// Takes the key out, with its value and expiry.
    pub(crate) fn take(&mut self, key: &[u8]) -> Option<Entry> {
        let hash = hash_of(key);
        let entry = self.keys.remove(&KeyInElement, hash, |entry| entry.key() == key)?;
        self.memory -= entry.memory_bytes();
        self.count_cold(entry.cold_bytes(), 0);
        self.index_expiry(hash, entry.expires_at_ms(), None);
        self.index_field_expiry(hash, entry.next_field_expiry_ms(), None);
        Some(entry)
    }

    /// Removes the key; `false` when it was missing.
    pub(crate) fn remove(&mut self, key: &[u8]) -> bool {
        let Some(entry) = self.take(key) else { return false };
        let bytes = bytes_to_free(&entry);
        free_later(entry, bytes);
        true
    }

    /// Removes all keys.
    pub(crate) fn clear(&mut self) {
        self.count_cold(self.cold_bytes(), 0);
        let before = std::mem::take(self);
        let bytes = before.memory_bytes();
        free_slot_later(before, bytes);
    }

    /// Renames `from` to `to`, with value and expiry; `false` when `from` is missing.
    pub(crate) fn rename(&mut self, from: &[u8], to: &[u8]) -> bool {
        let Some(entry) = self.take(from) else { return false };
        self.put_renamed(entry, to);
        true
    }

    /// Inserts `entry` under the name `key`, replacing any existing value.
    pub(crate) fn put_renamed(&mut self, entry: Entry, key: &[u8]) {
        self.remove(key);
        note_change(&entry);
        self.insert_entry(hash_of(key), entry.renamed(key));
    }
}

/// The entry's size for deciding whether to defer its deallocation. The size is 0 for a string, because a
/// string is one allocation, which is freed quickly however long it is.
fn bytes_to_free(entry: &Entry) -> usize {
    if entry.is_string() { 0 } else { entry.memory_bytes() }
}

/// The key's expiry after a write.
fn expiry_after(expiry: Expiry, before: Option<u64>) -> Option<u64> {
    match expiry {
        Expiry::Clear => None,
        Expiry::Keep => before,
        Expiry::At(at_ms) => Some(expiry_as_logged(at_ms)),
    }
}

/// Limits an expiry time to the range that the log's format can express, and that slot snapshots can
/// distinguish from "never". So a key has the same expiry in the running node and after a replay.
pub(crate) fn expiry_as_logged(at_ms: u64) -> u64 {
    at_ms.clamp(1, i64::MAX as u64)
}

#[cfg(test)]
mod tests;
