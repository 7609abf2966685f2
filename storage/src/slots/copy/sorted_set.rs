//! Copies a sorted set, in ascending order.

use std::collections::HashSet;

use crate::mutation::Mutation;
use crate::mutations_of;
use crate::types::SortedSet;
use crate::types::value_format::{self, PartWriter};

#[derive(Default)]
pub(super) struct SortedSetWalk {
    /// The last member that was copied.
    last: Option<(f64, Box<[u8]>)>,
    is_done: bool,
    to_skip: HashSet<Box<[u8]>>,
}

/// Whether the member comes after `last` in the sorted set's order.
fn is_after(member: &[u8], score: f64, last: &(f64, Box<[u8]>)) -> bool {
    score > last.0 || (score == last.0 && *member > *last.1)
}

impl SortedSetWalk {
    pub(super) fn step(&mut self, set: &SortedSet, budget: usize, part: &mut PartWriter) -> bool {
        let from = self.last.as_ref().map_or(0, |last| set.count_up_to(&last.1, last.0));
        let mut newest: Option<(&[u8], f64)> = None;
        for (member, score) in set.iter_from(from) {
            if part.len() >= budget {
                if let Some((member, score)) = newest {
                    self.last = Some((score, member.into()));
                }
                return false;
            }
            if !self.to_skip.contains(member) {
                part.scored(member, score);
            }
            newest = Some((member, score));
        }
        self.is_done = true;
        true
    }

    pub(super) fn save_before(&mut self, set: &SortedSet, mutation: &Mutation<'_>, part: &mut PartWriter) {
        if self.is_done {
            return;
        }
        match mutation {
            Mutation::SortedSetAdd { entries, .. } => {
                entries.iter().for_each(|(_, member)| self.save(set, member, part));
            }
            Mutation::SortedSetRemove { members, .. } => {
                members.iter().for_each(|member| self.save(set, member, part));
            }
            // A large value arrives in parts, and the copy began between two of them.
            Mutation::RestoreMore { value, .. } => {
                value_format::each_name(value, |member| self.save(set, member, part));
            }
            mutations_of!(Replacing, Expiry, TwoKeys, Databases, String, Hash, List, Set, Stream) => {}
        }
    }

    /// Copies this member now if the copy has not reached it yet.
    fn save(&mut self, set: &SortedSet, member: &[u8], part: &mut PartWriter) {
        let score = set.score(member);
        let is_copied =
            score.zip(self.last.as_ref()).is_some_and(|(score, last)| !is_after(member, score, last));
        // A member that was copied already goes into `to_skip`, too: a new score may move it into the range
        // that is still to be copied.
        let is_noted = !self.to_skip.insert(member.into());
        if let Some(score) = score.filter(|_| !is_copied && !is_noted) {
            part.scored(member, score);
        }
    }
}
