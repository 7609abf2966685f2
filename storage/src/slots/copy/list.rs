//! Copies a list, from the head.

use std::collections::{BTreeMap, VecDeque};

use crate::mutation::{ListEnd, Mutation};
use crate::mutations_of;
use crate::types::List;
use crate::types::list::Bookmark;
use crate::types::value_format::PartWriter;

/// The elements left to copy are `[next, end)` of the list as it is now, followed by `tail`.
pub(super) struct ListWalk {
    next: usize,
    end: usize,
    /// An element's index plus `shift` stays constant when elements before it are added or removed.
    shift: i64,
    /// The old values of overwritten elements, keyed by index plus `shift`.
    replaced: BTreeMap<i64, Box<[u8]>>,
    tail: VecDeque<Box<[u8]>>,
    /// Where the last step began, unless the list has changed since.
    bookmark: Option<Bookmark>,
}

impl ListWalk {
    /// A copy of a list of this length.
    pub(super) fn new(length: usize) -> Self {
        Self {
            next: 0,
            end: length,
            shift: 0,
            replaced: BTreeMap::new(),
            tail: VecDeque::new(),
            bookmark: None,
        }
    }

    pub(super) fn step(&mut self, list: Option<&List>, budget: usize, part: &mut PartWriter) -> bool {
        if let Some(list) = list {
            let mut elements = list.range_after(&mut self.bookmark, self.next, self.end - self.next);
            while part.len() < budget
                && let Some(element) = elements.next()
            {
                self.copy_next(element, part);
            }
        } else {
            self.next = self.end;
        }
        while self.next >= self.end && part.len() < budget {
            let Some(element) = self.tail.pop_front() else { return true };
            part.item(&[&element]);
        }
        false
    }

    fn copy_up_to(&mut self, list: &List, until: usize, part: &mut PartWriter) {
        list.range(self.next, until - self.next).for_each(|element| self.copy_next(element, part));
    }

    /// Copies the element at `next`, which is `element` now.
    fn copy_next(&mut self, element: &[u8], part: &mut PartWriter) {
        let replaced = self.replaced.remove(&(self.next as i64 + self.shift));
        part.item(&[replaced.as_deref().unwrap_or(element)]);
        self.next += 1;
    }

    /// Saves the elements in the range `from..end` to `tail`, and lowers `end` to `from`.
    fn save_from(&mut self, list: &List, from: usize) {
        let mut saved: Vec<Box<[u8]>> = Vec::new();
        for (index, element) in list.range(from, self.end - from).enumerate() {
            let replaced = self.replaced.remove(&((from + index) as i64 + self.shift));
            saved.push(replaced.unwrap_or_else(|| element.into()));
        }
        saved.into_iter().rev().for_each(|element| self.tail.push_front(element));
        self.end = from;
    }

    pub(super) fn save_before(&mut self, list: &List, mutation: &Mutation<'_>, part: &mut PartWriter) {
        self.bookmark = None;
        match mutation {
            Mutation::ListPush { end: ListEnd::Left, values, .. } => self.moved_up(values.len()),
            Mutation::ListPop { end: ListEnd::Left, count, .. } => self.cut_head(list, *count as usize, part),
            Mutation::ListPop { end: ListEnd::Right, count, .. } => {
                self.cut_tail(list, list.len().saturating_sub(*count as usize));
            }
            Mutation::ListTrim { start, length, .. } => {
                self.cut_tail(list, (*start + *length) as usize);
                self.cut_head(list, *start as usize, part);
            }
            Mutation::ListSet { index, .. } => self.set(list, *index as usize),
            Mutation::ListInsert { index, .. } => self.inserted(list, *index as usize, part),
            Mutation::ListRemove { indexes, .. } => self.removed(list, indexes, part),
            // These mutations append after the end of the copy.
            Mutation::ListPush { end: ListEnd::Right, .. } | Mutation::RestoreMore { .. } => {}
            mutations_of!(Replacing, Expiry, TwoKeys, Databases, String, Hash, Set, SortedSet, Stream) => {}
        }
    }

    fn moved_up(&mut self, count: usize) {
        self.next += count;
        self.end += count;
        self.shift -= count as i64;
    }

    fn moved_down(&mut self, count: usize) {
        self.next -= count;
        self.end -= count;
        self.shift += count as i64;
    }

    fn cut_head(&mut self, list: &List, count: usize, part: &mut PartWriter) {
        let until = count.min(self.end);
        if until > self.next {
            self.copy_up_to(list, until, part);
        }
        if count > self.next {
            // No elements of the list are left to copy.
            (self.next, self.end) = (0, 0);
        } else {
            self.moved_down(count);
        }
    }

    fn cut_tail(&mut self, list: &List, length: usize) {
        if length < self.end && self.next < self.end {
            self.save_from(list, length.max(self.next));
        }
        self.end = self.end.min(length);
        self.next = self.next.min(self.end);
    }

    fn set(&mut self, list: &List, index: usize) {
        if (self.next..self.end).contains(&index)
            && let Some(element) = list.get(index)
        {
            self.replaced.entry(index as i64 + self.shift).or_insert_with(|| element.into());
        }
    }

    fn inserted(&mut self, list: &List, index: usize, part: &mut PartWriter) {
        // An insertion inside the range that is left to copy: the shorter side is copied at once. That costs
        // no more than the command's own walk to `index`.
        if self.next < index && index < self.end {
            if index - self.next <= self.end - index {
                self.copy_up_to(list, index, part);
            } else {
                self.save_from(list, index);
            }
        }
        if index <= self.next {
            self.moved_up(1);
        }
    }

    fn removed(&mut self, list: &List, indexes: &[u64], part: &mut PartWriter) {
        let is_ahead = |index: &&u64| (self.next..self.end).contains(&(**index as usize));
        let mut ahead = indexes.iter().filter(is_ahead);
        if let Some(&first) = ahead.next() {
            let (first, behind) = (first as usize, *ahead.next_back().unwrap_or(&first) as usize + 1);
            if behind - self.next <= self.end - first {
                self.copy_up_to(list, behind, part);
            } else {
                self.save_from(list, first);
            }
        }
        self.moved_down(indexes.iter().filter(|index| (**index as usize) < self.next).count());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::ValueRef;
    use crate::types::list::NODES_PASSED;

    #[test]
    fn a_copy_in_many_steps_passes_each_node_of_the_list_once() {
        let (mut list, nodes) = (List::default(), 1000);
        (0..nodes * 128).for_each(|_| list.push(ListEnd::Right, b"element"));
        let (mut walk, mut part) = (ListWalk::new(list.len()), PartWriter::like(ValueRef::List(&list)));
        let (before, mut steps) = (NODES_PASSED.get(), 1);
        while !walk.step(Some(&list), part.len() + 2000, &mut part) {
            steps += 1;
        }
        let passed = NODES_PASSED.get() - before;
        assert!(steps > 400 && passed <= nodes + steps, "{passed} nodes in {steps} steps");
    }
}
