//! Copies a hash or a set in scan order, and a sorted set in ascending order. This module also uses the word
//! "members" for a hash's fields.
//!
//! A member that is about to change is moved to a collection of the same type, which the copy owns. So the
//! saved member takes as much memory as its removal frees, in blocks of the same size.

use crate::mutation::Mutation;
use crate::mutations_of;
use crate::types::key_hash::scan_position_of_key;
use crate::types::value_format::{self, PartWriter};
use crate::types::{Hash, Set, SortedSet, ValueRef};

/// Maximum number of members that one step visits, even if it has to skip all of them.
const VISITS_MAX: usize = 4096;

/// How many of `length` elements, which take `bytes` together, one scan may visit within `budget` bytes.
pub(super) fn scan_count(budget: usize, bytes: usize, length: usize) -> usize {
    (budget / (bytes / length.max(1)).max(1)).clamp(1, 256)
}

/// Converts the `cursor` that a scan has returned to the position before which the scan has visited every
/// member.
pub(super) fn end_of_scan(cursor: u64) -> u64 {
    if cursor == 0 { u64::MAX } else { cursor }
}

/// The old state of members that were changed or removed before the copy reached them.
pub(super) enum Saved {
    Hash(Hash),
    Set(Set),
    Sorted(SortedSet),
}

/// How far a walk through a collection has come.
#[derive(Default)]
struct Cursor {
    /// In a hash or a set: the members before this scan position were visited.
    position: u64,
    /// In a sorted set: the last member that was visited.
    last: Option<(f64, Box<[u8]>)>,
    is_done: bool,
}

pub(super) struct MembersWalk {
    cursor: Cursor,
    /// Number of members that have not been copied yet. Without this count, the copy could keep following
    /// newly added members forever.
    left: usize,
    /// Members that were saved before a change. Except in a hash, the iteration over the collection continues
    /// only when all of these have been emitted.
    saved: Saved,
    /// Members to skip, because they are new or were copied before the iteration reached them.
    to_skip: Set,
}

fn contains(value: ValueRef<'_>, member: &[u8]) -> bool {
    match value {
        ValueRef::Hash(hash) => hash.contains(member),
        ValueRef::Set(set) => set.contains(member),
        ValueRef::SortedSet(set) => set.score(member).is_some(),
        ValueRef::String(_)
        | ValueRef::List(_)
        | ValueRef::Stream(_)
        | ValueRef::Json(_)
        | ValueRef::Extension(_) => false,
    }
}

impl Saved {
    fn as_ref(&self) -> ValueRef<'_> {
        match self {
            Self::Hash(hash) => ValueRef::Hash(hash),
            Self::Set(set) => ValueRef::Set(set),
            Self::Sorted(set) => ValueRef::SortedSet(set),
        }
    }

    /// Adds a member of `value`; `false` when `value` lacks it.
    fn add(&mut self, value: ValueRef<'_>, member: &[u8]) -> bool {
        match (self, value) {
            (Self::Hash(saved), ValueRef::Hash(hash)) => hash.get(member).is_some_and(|contents| {
                saved.set(member, contents);
                saved.set_expiry(member, hash.expiry_ms(member));
                true
            }),
            (Self::Set(saved), ValueRef::Set(set)) => set.contains(member) && saved.add(member),
            (Self::Sorted(saved), ValueRef::SortedSet(set)) => {
                set.score(member).map(|score| saved.add(member, score)).is_some()
            }
            _ => false,
        }
    }

    fn remove(&mut self, member: &[u8]) {
        match self {
            Self::Hash(hash) => hash.remove(member),
            Self::Set(set) => set.remove(member),
            Self::Sorted(set) => set.remove(member),
        };
    }
}

impl Cursor {
    /// Advances the cursor, adding the `wanted` members to `part`, until `part` has about `budget` bytes.
    fn advance(
        &mut self,
        value: ValueRef<'_>,
        budget: usize,
        part: &mut PartWriter,
        wanted: &mut dyn FnMut(&[u8]) -> bool,
    ) {
        let mut visits = 0;
        while !self.is_done && part.len() < budget && visits < VISITS_MAX {
            let from = self.position;
            // A small collection is not stored as a hash table, so its scan also returns the members before
            // `from`.
            let mut wanted = |member: &[u8]| {
                visits += 1;
                (from == 0 || scan_position_of_key(member) >= from) && wanted(member)
            };
            self.position = match value {
                ValueRef::Hash(hash) => {
                    hash.scan(from, scan_count(budget, hash.memory_bytes(), hash.len()), |field, value| {
                        if wanted(field) {
                            part.field(hash, field, value);
                        }
                    })
                }
                ValueRef::Set(set) => {
                    set.scan(from, scan_count(budget, set.memory_bytes(), set.len()), |member| {
                        if wanted(member) {
                            part.item(&[member]);
                        }
                    })
                }
                ValueRef::SortedSet(set) => {
                    let first =
                        self.last.as_ref().map_or(0, |(score, member)| set.count_up_to(member, *score));
                    for (index, (member, score)) in set.iter_from(first).enumerate() {
                        if wanted(member) {
                            part.scored(member, score);
                        }
                        if (part.len() >= budget || index >= VISITS_MAX) && first + index + 1 < set.len() {
                            self.last = Some((score, member.into()));
                            return;
                        }
                    }
                    0
                }
                ValueRef::String(_)
                | ValueRef::List(_)
                | ValueRef::Stream(_)
                | ValueRef::Json(_)
                | ValueRef::Extension(_) => 0,
            };
            self.is_done = self.position == 0;
        }
    }

    /// Whether `value` is a sorted set and the cursor has already passed the member's current score.
    fn has_passed_score(&self, value: ValueRef<'_>, member: &[u8]) -> bool {
        let (ValueRef::SortedSet(set), Some((last_score, last))) = (value, &self.last) else { return false };
        set.score(member).is_some_and(|score| (score, member) <= (*last_score, &**last))
    }
}

impl MembersWalk {
    /// Begins a copy of a collection with `length` members. `saved` must be empty and of the same type as the
    /// collection.
    pub(super) fn new(saved: Saved, length: usize) -> Self {
        Self { cursor: Cursor::default(), left: length, saved, to_skip: Set::table() }
    }

    pub(super) fn step(&mut self, value: Option<ValueRef<'_>>, budget: usize, part: &mut PartWriter) -> bool {
        if let Some(ValueRef::Hash(hash)) = value
            && let Some(is_done) = self.scan_with_saved(hash, budget, part)
        {
            return is_done;
        }
        let mut in_saved = Cursor::default();
        let mut copied = Vec::new();
        in_saved.advance(self.saved.as_ref(), budget, part, &mut |member| {
            copied.push(member.to_vec());
            true
        });
        self.left -= copied.len();
        for member in copied {
            self.saved.remove(&member);
            if value.is_some_and(|value| contains(value, &member)) {
                self.to_skip.add(&member);
            }
        }
        if !in_saved.is_done {
            return false;
        }
        let Some(value) = value else { return true };
        self.cursor.advance(value, budget, part, &mut |member| {
            let is_wanted = !self.to_skip.contains(member);
            self.left -= usize::from(is_wanted);
            is_wanted
        });
        self.cursor.is_done || self.left == 0
    }

    /// Runs one step that scans a hash and its saved fields together; returns `None` if no field is saved.
    /// Copying a saved field ahead of the scan would need additional memory for an entry in `to_skip`.
    fn scan_with_saved(&mut self, hash: &Hash, budget: usize, part: &mut PartWriter) -> Option<bool> {
        let Self { cursor, left, saved: Saved::Hash(saved), to_skip } = self else { return None };
        if saved.is_empty() {
            return None;
        }
        let count = |hash: &Hash| scan_count(budget, hash.memory_bytes(), hash.len());
        let from = cursor.position;
        let mut names = Vec::new();
        let end = end_of_scan(saved.scan(from, count(&*saved), |field, _| names.push(field.to_vec())));
        let after = hash.scan(from, count(hash), |field, value| {
            if (from..end).contains(&scan_position_of_key(field))
                && !to_skip.contains(field)
                && !saved.contains(field)
            {
                part.field(hash, field, value);
                *left -= 1;
            }
        });
        let end = end.min(end_of_scan(after));
        for field in names.into_iter().filter(|field| scan_position_of_key(field) < end) {
            part.field(saved, &field, saved.get(&field).expect("the scan has shown it"));
            saved.remove(&field);
            *left -= 1;
        }
        cursor.position = end;
        Some(end == u64::MAX || *left == 0)
    }

    pub(super) fn save_before(&mut self, value: ValueRef<'_>, mutation: &Mutation<'_>) {
        // A mutation of another type will fail, and remove nothing.
        let is_removal = matches!(
            (value, mutation),
            (ValueRef::Hash(_), Mutation::HashDelete { .. } | Mutation::FieldsExpired { .. })
                | (ValueRef::Set(_), Mutation::SetRemove { .. })
                | (
                    ValueRef::SortedSet(_),
                    Mutation::SortedSetRemove { .. } | Mutation::SortedSetRemoveRange { .. }
                )
        );
        let mut save = |member: &[u8]| self.save(value, member, is_removal);
        match mutation {
            Mutation::HashSet { pairs, .. } => pairs.iter().for_each(|(field, _)| save(field)),
            Mutation::SortedSetAdd { entries, .. } => entries.iter().for_each(|(_, member)| save(member)),
            Mutation::HashDelete { fields: members, .. }
            | Mutation::FieldsExpireAt { fields: members, .. }
            | Mutation::FieldsExpired { fields: members, .. }
            | Mutation::SetAdd { members, .. }
            | Mutation::SetRemove { members, .. }
            | Mutation::SortedSetRemove { members, .. } => {
                // Use two passes, because the mutation may name a member twice.
                members.iter().for_each(|member| save(member));
                for member in members.iter().filter(|_| is_removal) {
                    self.to_skip.remove(member);
                }
            }
            Mutation::SortedSetRemoveRange { start, count, .. } => {
                if let ValueRef::SortedSet(set) = value
                    && start.saturating_add(*count) <= set.len() as u64
                {
                    for (member, _) in set.iter_from(*start as usize).take(*count as usize) {
                        self.save(value, member, true);
                        self.to_skip.remove(member);
                    }
                }
            }
            // The mutation adds to a large value that is being restored in several parts, and the copy began
            // between two of these parts.
            Mutation::RestoreMore { value: more, .. } => value_format::each_name(more, save),
            mutations_of!(Replacing, Expiry, TwoKeys, Databases, String, List, Stream, Json, Extension) => {}
        }
    }

    /// Saves this member if the copy has not reached it yet.
    fn save(&mut self, value: ValueRef<'_>, member: &[u8], is_removal: bool) {
        if scan_position_of_key(member) < self.cursor.position
            || self.to_skip.contains(member)
            || contains(self.saved.as_ref(), member)
        {
            return;
        }
        // A member that was copied must be skipped, too: a new score may move it ahead of the cursor.
        let is_saved = !self.cursor.has_passed_score(value, member) && self.saved.add(value, member);
        if !is_saved && !is_removal {
            self.to_skip.add(member);
        }
    }

    pub(super) fn kept_bytes(&self) -> usize {
        let of_saved = match &self.saved {
            Saved::Hash(hash) => hash.memory_bytes(),
            Saved::Set(set) => set.memory_bytes(),
            Saved::Sorted(set) => set.memory_bytes(),
        };
        of_saved + self.to_skip.memory_bytes()
    }
}
