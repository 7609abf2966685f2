//! Copies a list, starting at its head. The copy shares the list's nodes, so a node that the list drops stays
//! alive for the copy.

use std::collections::VecDeque;
use std::ops::Range;

use crate::mutation::Mutation;
use crate::mutations_of;
use crate::types::List;
use crate::types::list::{NODE_LEN_MAX, Node, NodeReader};
use crate::types::value_format::PartWriter;

/// Number of additional nodes at each end of the list that one step begins to share with the copy.
const NODES_PER_STEP: usize = if cfg!(test) { 2 } else { 256 };

/// The progress of a list's copy. The nodes left to copy are, in order, those in `head`, those in `middle`,
/// and those in `tail` in reverse.
pub(super) struct ListWalk {
    head: VecDeque<Node>,
    /// The numbers of the list's nodes that the copy does not share with the list yet. None of them is at an
    /// end of the list.
    middle: Range<i64>,
    tail: Vec<Node>,
    reader: NodeReader,
    /// Approximate number of bytes that are left to copy, and of bytes that the list has dropped or changed
    /// since the copy began.
    left_bytes: usize,
    changed_bytes: usize,
}

impl ListWalk {
    pub(super) fn of(list: &List) -> Self {
        let middle = list.node_numbers();
        let left_bytes = list.memory_bytes();
        let mut walk = Self {
            head: VecDeque::new(),
            middle,
            tail: Vec::new(),
            reader: NodeReader::default(),
            left_bytes,
            changed_bytes: 0,
        };
        walk.share(list, 1);
        walk
    }

    /// Makes the copy share `count` more nodes with the list, at each end of the list.
    fn share(&mut self, list: &List, count: usize) {
        self.head.extend(self.middle.by_ref().take(count).map(|number| list.share_node(number)));
        self.tail.extend(self.middle.by_ref().rev().take(count).map(|number| list.share_node(number)));
    }

    pub(super) fn step(&mut self, list: Option<&List>, budget: usize, part: &mut PartWriter) -> bool {
        list.inspect(|list| self.share(list, NODES_PER_STEP));
        let is_shared = self.middle.is_empty() || list.is_none();
        while part.len() < budget {
            let next = self.head.pop_front().or_else(|| self.tail.pop_if(|_| is_shared));
            let Some(node) = next else { return is_shared };
            self.reader.items(&node).for_each(|element| part.item(&[element]));
            self.left_bytes = self.left_bytes.saturating_sub(node.memory_bytes());
        }
        false
    }

    pub(super) fn save_before(&mut self, list: &List, mutation: &Mutation<'_>) {
        let (elements, is_at_ends) = match mutation {
            Mutation::ListPop { count, .. } => (*count as usize, true),
            Mutation::ListTrim { length, .. } => (list.len().saturating_sub(*length as usize), true),
            Mutation::ListSet { index, .. } | Mutation::ListInsert { index, .. } => {
                return self.save_node(list, *index);
            }
            Mutation::ListRemove { indexes, .. } if indexes.len() == 1 => {
                return self.save_node(list, indexes[0]);
            }
            Mutation::ListRemove { indexes, .. } => (indexes.len() * NODE_LEN_MAX, false),
            Mutation::ListRemoveEqual { .. } => (list.len(), false),
            // These mutations change only a node at an end.
            Mutation::ListPush { .. } | Mutation::RestoreMore { .. } => return,
            mutations_of!(
                Replacing, Expiry, TwoKeys, Databases, String, Hash, Set, SortedSet, Stream, Json, Extension
            ) => {
                return;
            }
        };
        // In the worst case each element is in a node of its own, so share one node for each element. A pop
        // also warms the next cold nodes. The copy must share them before that, or it would keep their
        // memory.
        let nodes = if list.cold_bytes() > 0 { elements.saturating_add(NODES_PER_STEP) } else { elements };
        self.share(list, if is_at_ends { nodes } else { usize::MAX });
        self.changed_bytes += elements.min(list.len()) * list.memory_bytes().div_ceil(list.len().max(1));
    }

    /// Called before the node that contains the element at `index` changes. The node's memory is counted only
    /// once, however often it changes.
    fn save_node(&mut self, list: &List, index: u64) {
        self.share(list, usize::MAX);
        self.changed_bytes += list.shared_bytes_at(index as usize);
    }

    pub(super) fn kept_bytes(&self) -> usize {
        self.changed_bytes.min(self.left_bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mutation::ListEnd;

    #[test]
    fn pushes_and_pops_do_not_reach_the_nodes_that_are_not_shared_yet() {
        let (mut list, mut rng) = (List::default(), fastrand::Rng::with_seed(3));
        (0..200).for_each(|number| list.push(ListEnd::Left, &[number; 3000]));
        let mut walk = ListWalk::of(&list);
        while !walk.middle.is_empty() {
            let end = if rng.bool() { ListEnd::Left } else { ListEnd::Right };
            walk.save_before(&list, &Mutation::ListPop { key: b"k"[..].into(), end, count: 2 });
            list.pop(end, 2);
            list.push(end, &[0; 2000][..rng.usize(1..2000)]);
        }
        let kept = walk.head.iter().chain(walk.tail.iter().rev()).flat_map(Node::warm_items);
        assert!(kept.map(|element| element[0]).eq((0..200).rev()));
    }

    #[test]
    fn a_node_that_changes_often_counts_once() {
        let mut list = List::default();
        (0..200).for_each(|number| list.push(ListEnd::Left, &[number; 3000]));
        let mut walk = ListWalk::of(&list);
        for _ in 0..100 {
            walk.save_before(
                &list,
                &Mutation::ListSet { key: b"k"[..].into(), index: 7, value: b"x"[..].into() },
            );
            list.set(7, b"x");
        }
        assert!((3000..6000).contains(&walk.kept_bytes()));
    }

    #[test]
    fn a_copy_takes_over_the_elements_that_are_cut_off() {
        let mut list = List::default();
        (0..9000).for_each(|_| list.push(ListEnd::Right, b"element"));
        let places: Vec<_> = list.iter().map(|element| element.as_ptr()).collect();
        let mut walk = ListWalk::of(&list);
        assert_eq!(walk.head.len() + walk.tail.len(), 2, "the beginning walks the list");
        for end in [ListEnd::Left, ListEnd::Right] {
            walk.save_before(&list, &Mutation::ListPop { key: b"k"[..].into(), end, count: 4400 });
            list.pop(end, 4400);
        }
        let kept = walk.head.iter().chain(walk.tail.iter().rev()).flat_map(Node::warm_items);
        assert!(kept.map(<[u8]>::as_ptr).eq(places));
    }
}
