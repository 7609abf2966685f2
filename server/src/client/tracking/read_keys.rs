//! The keys that clients have read and may have cached, each with the ids of these clients.

use std::collections::HashMap;

use smallvec::SmallVec;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::platform;

/// Ids of clients, ascending.
pub type Readers = SmallVec<u64, 2>;

/// The keys are spread over this many maps. With a single map, picking a key to evict would get slower with
/// every eviction: iteration starts at the first bucket, and earlier evictions have emptied the front.
const GROUP_COUNT: usize = 1024;

/// The table of keys.
#[derive(Default)]
pub struct ReadKeys {
    /// Empty until the first key comes.
    groups: Vec<HashMap<Box<[u8]>, Readers>>,
    /// Random, so that no client can choose keys that all belong to one group.
    seed: u64,
    /// The group from which [`Self::take_any`] has taken the last key.
    last_taken_from: usize,
    key_count: usize,
    reader_count: usize,
    weight: usize,
}

/// How much a key counts towards `tracking-table-max-keys`: 1, plus 1 for each KB of its name. Clients may
/// read any number of long names, even if no such keys exist.
fn weight_of(key: &[u8]) -> usize {
    1 + key.len() / 1024
}

impl ReadKeys {
    /// How many keys there are.
    pub fn key_count(&self) -> usize {
        self.key_count
    }

    /// The readers of all keys together.
    pub fn reader_count(&self) -> usize {
        self.reader_count
    }

    /// The weight of all keys together.
    pub fn weight(&self) -> usize {
        self.weight
    }

    fn group_of(&self, key: &[u8]) -> usize {
        xxh3_64_with_seed(key, self.seed) as usize % GROUP_COUNT
    }

    /// Notes that the client has read the key. `is_tracker` says whether an earlier reader still wants to be
    /// notified.
    pub fn add(&mut self, key: &[u8], client: u64, is_tracker: impl Fn(u64) -> bool) {
        if self.groups.is_empty() {
            self.groups.resize_with(GROUP_COUNT, HashMap::new);
            self.seed = platform::rng().u64(..);
        }
        let group = self.group_of(key);
        let readers = self.groups[group].entry(key.into()).or_insert_with(|| {
            self.key_count += 1;
            self.weight += weight_of(key);
            Readers::new()
        });
        if readers.binary_search(&client).is_ok() {
            return;
        }
        if readers.len() == readers.capacity() {
            // Remove readers that no longer track. Otherwise a key that never changes would collect the ids
            // of all clients that ever connected.
            let before = readers.len();
            readers.retain(|reader| is_tracker(*reader));
            self.reader_count -= before - readers.len();
            readers.reserve(readers.len().max(1));
        }
        let place = readers.partition_point(|reader| *reader < client);
        readers.insert(place, client);
        self.reader_count += 1;
    }

    /// Takes a key out of the table. Returns its readers.
    pub fn take(&mut self, key: &[u8]) -> Option<Readers> {
        let group = self.group_of(key);
        let readers = self.groups.get_mut(group)?.remove(key)?;
        if self.groups[group].is_empty() {
            // Replace the empty map, which frees its memory.
            self.groups[group] = HashMap::new();
        }
        self.key_count -= 1;
        self.reader_count -= readers.len();
        self.weight -= weight_of(key);
        Some(readers)
    }

    /// Removes an arbitrary key from the table, and returns it with the clients that have read it.
    pub fn take_any(&mut self) -> Option<(Box<[u8]>, Readers)> {
        let after = self.last_taken_from + 1;
        let mut groups = (0..self.groups.len()).map(|step| (after + step) % GROUP_COUNT);
        let group = groups.find(|group| !self.groups[*group].is_empty())?;
        self.last_taken_from = group;
        let key = self.groups[group].keys().next()?.clone();
        let readers = self.take(&key)?;
        Some((key, readers))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_of_one_slot_are_spread_over_the_groups() {
        let mut keys = ReadKeys::default();
        for number in 0..100_000 {
            keys.add(format!("{{tag}}{number}").as_bytes(), 1, |_| true);
        }
        let largest = keys.groups.iter().map(HashMap::len).max();
        assert!(largest < Some(250), "about 100 are expected in each group, and one has {largest:?}");
        for left in (0..100_000).rev() {
            assert_eq!(keys.take_any().map(|(_, readers)| readers.len()), Some(1));
            assert_eq!((keys.key_count(), keys.reader_count(), keys.weight()), (left, left, left));
        }
        assert_eq!(keys.take_any(), None);
    }

    #[test]
    fn clients_that_have_left_are_forgotten() {
        let mut keys = ReadKeys::default();
        for client in 1..=10_000 {
            keys.add(b"never changed", client, |reader| reader == 1 || reader + 10 > client);
        }
        assert!(keys.reader_count() < 100, "{} of 11 readers", keys.reader_count());
        let readers = keys.take(b"never changed").expect("it was read");
        assert!(readers.contains(&1) && readers.contains(&10_000) && readers.is_sorted());
        assert_eq!((keys.key_count(), keys.reader_count(), keys.weight()), (0, 0, 0));
    }

    #[test]
    fn a_long_name_counts_as_several_keys() {
        let mut keys = ReadKeys::default();
        keys.add(&[b'x'; 10 << 10], 1, |_| true);
        keys.add(b"short", 1, |_| true);
        assert_eq!((keys.key_count(), keys.weight()), (2, 12));
    }
}
