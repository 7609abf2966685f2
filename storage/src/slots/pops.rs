//! A pop that can be undone, and what has happened to its key since the pop. This state exists only in the
//! master's memory.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};

use holdfast_ids::{DatabaseId, Epoch};

use super::session_notes::NotedRequest;
use crate::mutation::ListEnd;
use crate::platform::locks::Mutex;
use crate::types::key_hash::hash_of;
use crate::types::{Element, List};

/// Number of a sorted set's newest additions that are remembered. An older addition prevents a pop from being
/// undone only while the added member is still in the set.
const ADDITIONS_KEPT: usize = 4096;

/// The elements that one command has popped from one key.
pub struct Pop {
    pub(super) key: Arc<PoppedKey>,
    /// The end of the list from which the elements were popped; `None` for a sorted set.
    pub(super) end: Option<ListEnd>,
    /// [`PoppedKey::next_number`] at the time of the pop.
    pub(super) number: u64,
    /// The log's epoch, its history version, and the database's count of flushes and swaps, all at the time
    /// of the pop. If any of them has changed since, the pop may have been rolled back, and the key may have
    /// changed unnoticed.
    pub(super) made_in: (Epoch, u64, u64),
    /// For each element: the length of its entry as a u32, followed by the entry, which [`read_entry`]
    /// decodes.
    pub(super) bytes: Vec<u8>,
    /// Used instead of `bytes` when many elements were popped from a list. Holds the list's expiry time and
    /// the nodes that were removed from the list.
    pub(super) taken: Option<Box<(u64, List)>>,
    /// The request whose session note has the pop's reply. Undoing the pop cancels that note.
    pub noted_for: Option<NotedRequest>,
}

impl Pop {
    /// The key.
    pub fn key(&self) -> &[u8] {
        &self.key.name
    }

    /// Whether the key holds a list.
    pub fn is_of_list(&self) -> bool {
        self.end.is_some()
    }

    /// The pop's sequence number among the pops of its key. Pops are undone in descending order of this
    /// number.
    pub fn number(&self) -> u64 {
        self.number
    }

    /// Appends an entry to `bytes`.
    pub(super) fn write_entry(bytes: &mut Vec<u8>, head: u64, element: &[u8]) {
        let length = size_of::<u64>() + element.len();
        bytes.reserve(size_of::<u32>() + length);
        bytes.extend_from_slice(&u32::try_from(length).expect("no element is that long").to_le_bytes());
        bytes.extend_from_slice(&head.to_le_bytes());
        bytes.extend_from_slice(element);
    }

    /// The elements in the order of the pop, each with a u64: the bits of a member's score, or the list's
    /// expiry time.
    pub fn entries(&self) -> impl Iterator<Item = (u64, Element<'_>)> {
        let mut rest = &self.bytes[..];
        let written = std::iter::from_fn(move || {
            let (length, after) = rest.split_first_chunk()?;
            let entry;
            (entry, rest) = after.split_at(u32::from_le_bytes(*length) as usize);
            read_entry(entry).map(|(head, element)| (head, element.into()))
        });
        written.chain(self.taken_entries(self.end == Some(ListEnd::Left)))
    }

    /// The elements of a list, the last popped one first.
    pub(super) fn elements_to_return(&self) -> impl Iterator<Item = Element<'_>> {
        let written: Vec<_> = self.entries().take_while(|_| self.taken.is_none()).collect();
        let taken = self.taken_entries(self.end == Some(ListEnd::Right));
        written.into_iter().rev().chain(taken).map(|(_, element)| element)
    }

    fn taken_entries(&self, from_head: bool) -> impl Iterator<Item = (u64, Element<'_>)> {
        self.taken.as_deref().into_iter().flat_map(move |(expiry_ms, list)| {
            let elements: Box<dyn Iterator<Item = Element<'_>>> =
                if from_head { Box::new(list.iter()) } else { Box::new(list.iter_rev()) };
            elements.map(|element| (*expiry_ms, element))
        })
    }
}

/// Reads one of [`Pop::entries`]: the u64, then the element.
pub(super) fn read_entry(entry: &[u8]) -> Option<(u64, &[u8])> {
    entry.split_first_chunk().map(|(head, element)| (u64::from_le_bytes(*head), element))
}

/// The state of a list at one point in time; see [`super::LockedSlots::has_only_popped_since`].
#[derive(Clone)]
pub struct ListMoment {
    pub(super) key: Arc<PoppedKey>,
    /// As [`Pop::made_in`].
    pub(super) made_in: (Epoch, u64, u64),
    pub(super) removals: u64,
}

/// A key with pops that can be undone. It is read and changed only under its slot's lock.
pub(super) struct PoppedKey {
    pub(super) database: DatabaseId,
    pub(super) name: Box<[u8]>,
    /// The key was deleted or replaced, so its pops can no longer be undone.
    pub(super) is_gone: AtomicBool,
    /// The key's expiry time in ms since 1970, which is kept even after its last element was popped; 0 means
    /// no expiry.
    pub(super) expiry_ms: AtomicU64,
    /// Counts the changes that have removed elements from the list in another way than by a [`Pop`] that can
    /// be undone.
    pub(super) removals: AtomicU64,
    numbers: AtomicU64,
    /// The number of each addition to a sorted set, and the hash of its member.
    additions: Mutex<VecDeque<(u64, u64)>>,
}

impl PoppedKey {
    /// Returns the next sequence number. The key's pops and additions share this sequence.
    pub(super) fn next_number(&self) -> u64 {
        let number = self.numbers.load(Relaxed);
        self.numbers.store(number + 1, Relaxed);
        number
    }

    /// Notes that a member was added to the sorted set.
    pub(super) fn note_addition(&self, member: &[u8]) {
        let mut additions = self.additions.lock();
        if additions.len() == ADDITIONS_KEPT {
            additions.pop_front();
        }
        additions.push_back((self.next_number(), hash_of(member)));
    }

    /// The hashes of the members that were added after the pop with this number.
    pub(super) fn added_since(&self, number: u64) -> foldhash::HashSet<u64> {
        let additions = self.additions.lock();
        additions.iter().rev().take_while(|(added, _)| *added > number).map(|(_, hash)| *hash).collect()
    }
}

/// The popped keys of one database in one slot, by their hashes. Dropping a [`Pop`] needs no lock, so entries
/// that no pop refers to are removed later.
#[derive(Default)]
pub(super) struct PoppedKeys {
    keys: foldhash::HashMap<u64, Arc<PoppedKey>>,
    calls_since_pruning: usize,
}

impl PoppedKeys {
    /// The entry of this key; it is made if there is none.
    pub(super) fn enter(&mut self, database: DatabaseId, name: &[u8]) -> Arc<PoppedKey> {
        let hash = hash_of(name);
        if let Some(known) = self.keys.get(&hash).filter(|known| *known.name == *name) {
            return known.clone();
        }
        self.forget(name);
        let (is_gone, expiry_ms, removals, numbers, additions) = Default::default();
        let key = Arc::new(PoppedKey {
            database,
            name: name.into(),
            is_gone,
            expiry_ms,
            removals,
            numbers,
            additions,
        });
        self.keys.insert(hash, key.clone());
        key
    }

    /// The entry of this key, if a pop of it can still be undone.
    pub(super) fn get(&self, name: &[u8]) -> Option<&PoppedKey> {
        self.keys.get(&hash_of(name)).filter(|key| Arc::strong_count(key) > 1).map(|key| &**key)
    }

    /// Removes the key's entry, so that its pops can no longer be undone.
    pub(super) fn forget(&mut self, name: &[u8]) {
        if let Some(key) = self.keys.remove(&hash_of(name)) {
            key.is_gone.store(true, Relaxed);
        }
        self.calls_since_pruning += 1;
        if 2 * self.calls_since_pruning >= self.keys.len() {
            self.keys.retain(|_, key| Arc::strong_count(key) > 1);
            self.keys.shrink_to(2 * self.keys.len() + 1);
            self.calls_since_pruning = 0;
        }
    }

    /// Makes all pops final, so that they can no longer be undone.
    pub(super) fn forget_all(&mut self) {
        std::mem::take(&mut self.keys).values().for_each(|key| key.is_gone.store(true, Relaxed));
    }

    /// Whether there is no entry.
    pub(super) fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }
}
