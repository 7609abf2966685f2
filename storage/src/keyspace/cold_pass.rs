//! Moves the values of a keyspace between memory and cold files, in short steps.

use super::Keyspace;
use crate::types::ValueRef;
use crate::types::entry::HeaderValue;
use crate::types::key_hash::hash_of;
use crate::types::table::{KeyInElement, Keyed};

/// The number of keys that one step looks at.
const KEYS_PER_STEP: usize = 256;

/// The position of a pass through the keys.
#[derive(Default)]
pub(crate) struct KeysPass {
    /// The cursor of the scan that finds the next lists.
    cursor: u64,
    /// The lists that the scan has found. The last one is being worked on.
    lists: Vec<Box<[u8]>>,
    /// The number of the next node of that list, unless the work on it has not begun.
    next_node: Option<i64>,
}

impl Keyspace {
    /// Runs one step of a pass. Returns `true` when the pass is complete. The step changes no contents.
    pub(crate) fn tend_cold(&mut self, KeysPass { cursor, lists, next_node }: &mut KeysPass) -> bool {
        match lists.last() {
            None => {
                *cursor = self.keys.scan(&KeyInElement, *cursor, KEYS_PER_STEP, |entry| {
                    if matches!(entry.value(), ValueRef::List(list) if list.has_middle()) {
                        lists.push(entry.key().into());
                    }
                });
            }
            Some(key) => {
                *next_node = self.tend_list(key, next_node.unwrap_or(i64::MIN));
                lists.pop_if(|_| next_node.is_none());
            }
        }
        lists.is_empty() && *cursor == 0
    }

    fn tend_list(&mut self, key: &[u8], from: i64) -> Option<i64> {
        let entry = self.keys.find_mut(hash_of(key), |entry| entry.key() == key)?;
        let Some(HeaderValue::List(list)) = entry.header_value_mut() else { return None };
        let (memory_before, cold_before) = (list.memory_bytes(), list.cold_bytes());
        let next = list.tend(from);
        let cold_after = list.cold_bytes();
        self.memory = self.memory + list.memory_bytes() - memory_before;
        self.count_cold(cold_before, cold_after);
        next
    }
}
