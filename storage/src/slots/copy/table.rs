//! Copies a hash or a set, in the order of scans.

use std::collections::HashSet;

use crate::mutation::Mutation;
use crate::mutations_of;
use crate::types::ValueRef;
use crate::types::key_hash::scan_position_of_key;
use crate::types::value_format::{self, PartWriter};

/// The most elements that one scan of a table visits.
pub(super) const SCAN_COUNT: usize = 256;

pub(super) struct TableWalk {
    /// Elements before this scan position have been copied; `None` when all have.
    next: Option<u64>,
    to_skip: HashSet<Box<[u8]>>,
}

impl TableWalk {
    pub(super) fn new() -> Self {
        Self { next: Some(0), to_skip: HashSet::new() }
    }

    pub(super) fn step(&mut self, value: ValueRef<'_>, budget: usize, part: &mut PartWriter) -> bool {
        let to_skip = &self.to_skip;
        while let Some(from) = self.next
            && part.len() < budget
        {
            // A small collection is not a table: a scan shows all of its elements at once, including those
            // before `from`.
            let is_left =
                |element: &[u8]| !to_skip.contains(element) && scan_position_of_key(element) >= from;
            let after = match value {
                ValueRef::Hash(hash) => hash.scan(from, SCAN_COUNT, |field, value| {
                    if is_left(field) {
                        part.field(hash, field, value);
                    }
                }),
                ValueRef::Set(set) => set.scan(from, SCAN_COUNT, |member| {
                    if is_left(member) {
                        part.item(&[member]);
                    }
                }),
                ValueRef::String(_) | ValueRef::List(_) | ValueRef::SortedSet(_) | ValueRef::Stream(_) => 0,
            };
            self.next = (after != 0).then_some(after);
        }
        if self.next.is_none() {
            self.to_skip = HashSet::new();
        }
        self.next.is_none()
    }

    pub(super) fn save_before(
        &mut self,
        value: ValueRef<'_>,
        mutation: &Mutation<'_>,
        part: &mut PartWriter,
    ) {
        let mut save = |element: &[u8]| self.save(value, element, part);
        match mutation {
            Mutation::HashSet { pairs, .. } => pairs.iter().for_each(|(field, _)| save(field)),
            Mutation::HashDelete { fields: elements, .. }
            | Mutation::FieldsExpireAt { fields: elements, .. }
            | Mutation::FieldsExpired { fields: elements, .. }
            | Mutation::SetAdd { members: elements, .. }
            | Mutation::SetRemove { members: elements, .. } => elements.iter().for_each(|it| save(it)),
            // A large value arrives in parts, and the copy began between two of them.
            Mutation::RestoreMore { value: more, .. } => value_format::each_name(more, save),
            mutations_of!(Replacing, Expiry, TwoKeys, Databases, String, List, SortedSet, Stream) => {}
        }
    }

    /// Copies this element now if the copy has not reached it yet.
    fn save(&mut self, value: ValueRef<'_>, element: &[u8], part: &mut PartWriter) {
        let is_copied = self.next.is_none_or(|next| scan_position_of_key(element) < next);
        if is_copied || !self.to_skip.insert(element.into()) {
            return;
        }
        match value {
            ValueRef::Hash(hash) => {
                if let Some(value) = hash.get(element) {
                    part.field(hash, element, value);
                }
            }
            ValueRef::Set(set) if set.contains(element) => part.item(&[element]),
            ValueRef::Set(_) => {}
            ValueRef::String(_) | ValueRef::List(_) | ValueRef::SortedSet(_) | ValueRef::Stream(_) => {}
        }
    }
}
