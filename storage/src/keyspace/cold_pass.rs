//! Moves the values of a keyspace between memory and cold files, in short steps.

use super::Keyspace;
use crate::types::ValueRef;
use crate::types::entry::HeaderValue;
use crate::types::key_hash::hash_of;
use crate::types::stream::StreamId;
use crate::types::table::{KeyInElement, Keyed};

/// The number of keys that one step looks at.
const KEYS_PER_STEP: usize = 256;

/// The position of a pass through the keys.
#[derive(Default)]
pub(crate) struct KeysPass {
    /// The cursor of the scan that finds the next lists and streams.
    cursor: u64,
    /// The lists and streams that the scan has found. The last one is being worked on.
    large: Vec<Box<[u8]>>,
    /// Where the work on that value continues, unless it has not begun.
    next_node: Option<NextNode>,
}

/// A position in a list or stream.
#[derive(Clone, Copy)]
enum NextNode {
    OfList(i64),
    OfStream(StreamId),
}

impl Keyspace {
    /// Runs one step of a pass. Returns `true` when the pass is complete. The step changes no contents.
    pub(crate) fn tend_cold(&mut self, KeysPass { cursor, large, next_node }: &mut KeysPass) -> bool {
        match large.last() {
            None => {
                *cursor = self.keys.scan(&KeyInElement, *cursor, KEYS_PER_STEP, |entry| {
                    if has_middle(entry.value()) {
                        large.push(entry.key().into());
                    }
                });
            }
            Some(key) => {
                *next_node = self.tend_nodes(key, *next_node);
                large.pop_if(|_| next_node.is_none());
            }
        }
        large.is_empty() && *cursor == 0
    }

    fn tend_nodes(&mut self, key: &[u8], from: Option<NextNode>) -> Option<NextNode> {
        let entry = self.keys.find_mut(hash_of(key), |entry| entry.key() == key)?;
        let (memory_before, cold_before) = (entry.memory_bytes(), entry.cold_bytes());
        // The key may have got a value of another type since the last step.
        let next = match (entry.header_value_mut()?, from) {
            (HeaderValue::List(list), Some(NextNode::OfList(from))) => list.tend(from).map(NextNode::OfList),
            (HeaderValue::List(list), _) => list.tend(i64::MIN).map(NextNode::OfList),
            (HeaderValue::Stream(stream), Some(NextNode::OfStream(from))) => stream.tend(from).map(NextNode::OfStream),
            (HeaderValue::Stream(stream), _) => stream.tend(StreamId::MIN).map(NextNode::OfStream),
            _ => None,
        };
        self.memory = self.memory + entry.memory_bytes() - memory_before;
        let cold_after = entry.cold_bytes();
        self.count_cold(cold_before, cold_after);
        next
    }
}

/// Whether the value has nodes that are cold, or may become so.
fn has_middle(value: ValueRef<'_>) -> bool {
    match value {
        ValueRef::List(list) => list.has_middle(),
        ValueRef::Stream(stream) => stream.node_count() > 2 || stream.cold_bytes() > 0,
        _ => false,
    }
}
