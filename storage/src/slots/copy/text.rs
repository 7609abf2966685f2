//! Copies a long string, from the front.

use std::collections::BTreeMap;

use crate::mutation::Mutation;
use crate::mutations_of;
use crate::types::value_format::PartWriter;

pub(super) struct TextWalk {
    at: usize,
    end: usize,
    /// Blocks in which bytes were overwritten, with their old contents, by block number.
    overwritten: BTreeMap<usize, Box<[u8]>>,
}

impl TextWalk {
    /// Bytes that are saved together when one of them is overwritten.
    const BLOCK: usize = 4096;

    /// A copy of a string of this length.
    pub(super) fn new(length: usize) -> Self {
        Self { at: 0, end: length, overwritten: BTreeMap::new() }
    }

    pub(super) fn step(&mut self, text: &[u8], budget: usize, part: &mut PartWriter) -> bool {
        let until = self.end.min(self.at.saturating_add(budget.max(1)));
        let mut piece = text[self.at..until].to_vec();
        for (block, old) in self.overwritten.range(self.at / Self::BLOCK..=until / Self::BLOCK) {
            let offset = block * Self::BLOCK;
            let from = offset.max(self.at);
            let to = (offset + old.len()).min(until);
            if from < to {
                piece[from - self.at..to - self.at].copy_from_slice(&old[from - offset..to - offset]);
            }
        }
        part.text(&piece);
        self.at = until;
        self.overwritten = self.overwritten.split_off(&(until / Self::BLOCK));
        self.at == self.end
    }

    pub(super) fn save_before(&mut self, text: &[u8], mutation: &Mutation<'_>) {
        match mutation {
            Mutation::SpliceString { offset, bytes, .. } => self.save(text, *offset as usize, bytes.len()),
            // This mutation appends after the end of the copy.
            Mutation::RestoreMore { .. } => {}
            mutations_of!(
                Replacing, Expiry, TwoKeys, Databases, Hash, List, Set, SortedSet, Stream, Json, Extension
            ) => {}
        }
    }

    pub(super) fn kept_bytes(&self) -> usize {
        self.overwritten.len() * Self::BLOCK
    }

    /// Saves the blocks that are about to be overwritten. Each block is saved once, however often it is
    /// overwritten.
    fn save(&mut self, text: &[u8], offset: usize, length: usize) {
        let from = offset.max(self.at);
        let to = offset.saturating_add(length).min(self.end);
        if from >= to {
            return;
        }
        for block in from / Self::BLOCK..=(to - 1) / Self::BLOCK {
            let start = block * Self::BLOCK;
            let old = || text[start..self.end.min(start + Self::BLOCK)].into();
            self.overwritten.entry(block).or_insert_with(old);
        }
    }
}
