//! Brings the cold data of a keyspace into the state that they should have, in short steps. On its way, the
//! pass also measures how much of the keyspace's memory cannot become cold.

use super::Keyspace;
use super::cooling::{EntryId, KEYS_PER_STEP, STEP_BYTES};
use crate::types::ValueRef;
use crate::types::cold::{self, Batch, Sizes};
use crate::types::entry::{Entry, HeaderValue};
use crate::types::stream::StreamId;
use crate::types::table::{KeyInElement, Keyed};

/// The position of a pass through the keys.
#[derive(Default)]
pub(crate) struct KeysPass {
    /// The cursor of the scan that finds the next keys.
    cursor: u64,
    /// The large lists and streams that the scan has found. The last one is being worked on.
    large: Vec<Box<[u8]>>,
    /// Where the work on that value continues, unless it has not begun.
    next_node: Option<NextNode>,
    /// Bytes of memory of the scanned keys that would stay if all values were cold.
    pub(crate) fixed_bytes: usize,
}

/// A position in a list or stream.
#[derive(Clone, Copy)]
enum NextNode {
    OfList(i64),
    OfStream(StreamId),
}

impl Keyspace {
    /// Runs one step of a pass. Returns `true` when the pass is complete. The step changes no contents.
    /// `may_cool` says whether whole values of this keyspace may become cold.
    pub(crate) fn tend_cold(&mut self, pass: &mut KeysPass, may_cool: bool) -> bool {
        if let Some(key) = pass.large.last() {
            let id = self.entry(key).filter(|entry| has_middle(entry)).map(EntryId::of);
            pass.next_node = id.and_then(|id| self.resize(id, |entry| tend_nodes(entry, pass.next_node)));
            if pass.next_node.is_none() {
                pass.fixed_bytes += self.entry(key).map_or(0, |entry| fixed_bytes_of(entry, may_cool));
                pass.large.pop();
            }
        } else if !self.tend_next_keys(pass, may_cool) {
            return false;
        }
        let is_complete = pass.large.is_empty() && pass.cursor == 0;
        if is_complete {
            pass.fixed_bytes += self.memory_bytes() - self.memory;
        }
        is_complete
    }

    /// Scans the next keys. Their cold values move out of retired files, or into memory if cooling is off.
    /// Returns `false` if that was too much work for one step, so the same keys must be scanned again.
    fn tend_next_keys(&mut self, pass: &mut KeysPass, may_cool: bool) -> bool {
        let (is_on, may_write) = (cold::store().is_on(), !cold::store().is_paused());
        let (mut due, mut due_bytes, mut fixed_bytes) = (Vec::new(), 0, 0);
        let next = self.keys.scan(&KeyInElement, pass.cursor, KEYS_PER_STEP, |entry| {
            if has_middle(entry) {
                return pass.large.push(entry.key().into());
            }
            fixed_bytes += fixed_bytes_of(entry, may_cool);
            if let Some(cold) = entry.cold_value()
                && due_bytes < STEP_BYTES
                && (!is_on || may_write && cold.place.is_retired())
            {
                due.push(EntryId::of(entry));
                due_bytes += cold.place.len();
            }
        });
        let mut batch = Batch::new();
        for id in due {
            self.resize(id, |entry| {
                if is_on { batch.add(id, |bytes| entry.encode(bytes)) } else { _ = entry.header_value_mut() }
            });
        }
        let mut has_moved = !is_on;
        for (id, place) in batch.write() {
            self.resize(id, |entry| entry.cold_value_mut().expect("the value is still cold").place = place);
            has_moved = true;
        }
        if due_bytes >= STEP_BYTES && has_moved {
            pass.large.clear();
            return false;
        }
        pass.cursor = next;
        pass.fixed_bytes += fixed_bytes;
        true
    }
}

/// The memory that the entry would take if its value were cold, where that is possible.
fn fixed_bytes_of(entry: &Entry, may_cool: bool) -> usize {
    let is_movable = may_cool && entry.cold_type(Sizes::USUAL).is_some();
    if is_movable { entry.memory_bytes_when_cold() } else { entry.memory_bytes() }
}

/// Whether the value has nodes that are cold, or may become so.
fn has_middle(entry: &Entry) -> bool {
    match entry.warm_value() {
        Some(ValueRef::List(list)) => list.has_middle(),
        Some(ValueRef::Stream(stream)) => stream.node_count() > 2 || stream.cold_bytes() > 0,
        _ => false,
    }
}

fn tend_nodes(entry: &mut Entry, from: Option<NextNode>) -> Option<NextNode> {
    // The key may have got a value of another type since the last step.
    match (entry.header_value_mut()?, from) {
        (HeaderValue::List(list), Some(NextNode::OfList(from))) => list.tend(from).map(NextNode::OfList),
        (HeaderValue::List(list), _) => list.tend(i64::MIN).map(NextNode::OfList),
        (HeaderValue::Stream(stream), Some(NextNode::OfStream(from))) => {
            stream.tend(from).map(NextNode::OfStream)
        }
        (HeaderValue::Stream(stream), _) => stream.tend(StreamId::MIN).map(NextNode::OfStream),
        _ => None,
    }
}
