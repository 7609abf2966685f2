//! The fields of a large hash: a table of blocks. Each block holds a field, its value and, if the field
//! expires, its expiry.
//!
//! ```text
//! block = length of the name × 2 + 1 if it expires (LEB128) | expiry u64, if any | name | value
//! ```

use super::super::expiries::move_expiry;
use super::super::heap_block::HeapBlock;
use super::super::key_hash::hash_of;
use super::super::packed::{Length, take_length};
use super::super::rank_tree::RankTree;
use super::super::relocation::{Progress, Relocation};
use super::super::table::{KeyInElement, Keyed, Table};

/// A hash of at most this many fields has no expiry index, which saves memory. Its expiries are found by a
/// linear search.
const UNINDEXED_MAX: usize = 8;

/// A field with its value and expiry, in one block.
pub(super) struct Field(HeapBlock);

/// The contents of a field's block.
#[derive(Clone, Copy)]
pub(super) struct Parts<'f> {
    pub(super) name: &'f [u8],
    pub(super) value: &'f [u8],
    /// Milliseconds since 1970.
    pub(super) expires_at_ms: Option<u64>,
}

impl Field {
    fn new(name: &[u8], value: &[u8], expires_at_ms: Option<u64>) -> Self {
        let header = Length::of(name.len() << 1 | usize::from(expires_at_ms.is_some()));
        let time = expires_at_ms.unwrap_or_default().to_le_bytes();
        let time = if expires_at_ms.is_some() { &time[..] } else { &[] };
        Self(HeapBlock::new((), (), &[header.bytes(), time, name, value]))
    }

    pub(super) fn parts(&self) -> Parts<'_> {
        let bytes = self.0.bytes();
        let (lead, header) = take_length(bytes);
        let mut rest = &bytes[header..];
        let mut expires_at_ms = None;
        if lead & 1 != 0
            && let Some((time, after)) = rest.split_first_chunk()
        {
            rest = after;
            expires_at_ms = Some(u64::from_le_bytes(*time));
        }
        let (name, value) = rest.split_at(lead >> 1);
        Parts { name, value, expires_at_ms }
    }

    /// Sets the value and removes the expiry.
    fn set_value(&mut self, value: &[u8]) {
        let Parts { name, value: before, expires_at_ms } = self.parts();
        if expires_at_ms.is_some() {
            *self = Self::new(name, value, None);
            return;
        }
        let start = self.0.len() - before.len();
        let end = self.0.len();
        self.0.splice(start..end, &[value]);
    }

    fn set_expiry(&mut self, expires_at_ms: Option<u64>) {
        let Parts { name, value, .. } = self.parts();
        *self = Self::new(name, value, expires_at_ms);
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.0.memory_bytes()
    }
}

impl Keyed for Field {
    fn key(&self) -> &[u8] {
        self.parts().name
    }

    fn prefetch(&self) {
        self.0.prefetch();
    }
}

#[derive(Default)]
pub(super) struct Fields {
    pub(super) table: Table<Field>,
    /// Memory of the fields' blocks, bytes.
    pub(super) bytes: usize,
    /// `(expiry, hash of the name)` of every field that expires, soonest first. It is `None` until the hash
    /// has more than [`UNINDEXED_MAX`] fields and one of them expires.
    expiries: Option<Box<RankTree<(u64, u64)>>>,
    /// Number of fields that expire.
    volatile: usize,
}

impl Fields {
    /// Sets a field's value and removes its expiry; `true` when the field is new.
    pub(super) fn set(&mut self, name: &[u8], value: &[u8]) -> bool {
        let hash = hash_of(name);
        if let Some(known) = self.table.find_mut(hash, |known| known.key() == name) {
            let before = known.memory_bytes();
            let expires_at_ms = known.parts().expires_at_ms;
            known.set_value(value);
            self.bytes = self.bytes + known.memory_bytes() - before;
            self.index_expiry(hash, expires_at_ms, None);
            return false;
        }
        let new = Field::new(name, value, None);
        self.bytes += new.memory_bytes();
        self.table.insert(&KeyInElement, hash, new);
        self.index_if_large();
        true
    }

    /// Sets or removes a field's expiry; `false` when the field does not exist or has this expiry already.
    pub(super) fn set_expiry(&mut self, name: &[u8], expires_at_ms: Option<u64>) -> bool {
        let hash = hash_of(name);
        let Some(known) = self.table.find_mut(hash, |known| known.key() == name) else { return false };
        let before = known.parts().expires_at_ms;
        if before == expires_at_ms {
            return false;
        }
        let bytes = known.memory_bytes();
        known.set_expiry(expires_at_ms);
        self.bytes = self.bytes + known.memory_bytes() - bytes;
        self.index_expiry(hash, before, expires_at_ms);
        true
    }

    pub(super) fn remove(&mut self, name: &[u8]) -> bool {
        let hash = hash_of(name);
        let Some(gone) = self.table.remove(&KeyInElement, hash, |known| known.key() == name) else {
            return false;
        };
        self.bytes -= gone.memory_bytes();
        self.index_expiry(hash, gone.parts().expires_at_ms, None);
        true
    }

    fn index_expiry(&mut self, hash: u64, before: Option<u64>, after: Option<u64>) {
        if before == after {
            return;
        }
        self.volatile = self.volatile + usize::from(after.is_some()) - usize::from(before.is_some());
        match &mut self.expiries {
            Some(expiries) => move_expiry(expiries, hash, before, after),
            None => self.index_if_large(),
        }
    }

    fn index_if_large(&mut self) {
        if self.volatile > 0 && self.expiries.is_none() && self.table.len() > UNINDEXED_MAX {
            let mut expiries = RankTree::default();
            for (at_ms, name) in self.unindexed() {
                move_expiry(&mut expiries, hash_of(name), None, Some(at_ms));
            }
            self.expiries = Some(Box::new(expiries));
        }
    }

    /// Expiry and name of the fields that expire, in no order. Empty when there is an index.
    fn unindexed(&self) -> impl Iterator<Item = (u64, &[u8])> {
        let fields = (self.volatile > 0 && self.expiries.is_none()).then(|| self.table.iter());
        let parts = fields.into_iter().flatten().map(Field::parts);
        parts.filter_map(|parts| Some((parts.expires_at_ms?, parts.name))).take(self.volatile)
    }

    /// The earliest expiry of a field, in ms since 1970.
    #[inline]
    pub(super) fn next_expiry_ms(&self) -> Option<u64> {
        match &self.expiries {
            _ if self.volatile == 0 => None,
            Some(expiries) => expiries.first().map(|(at_ms, _)| at_ms),
            None => self.unindexed().map(|(at_ms, _)| at_ms).min(),
        }
    }

    /// The latest expiry of a field, in ms since 1970.
    pub(super) fn last_expiry_ms(&self) -> Option<u64> {
        match &self.expiries {
            Some(expiries) => expiries.get(expiries.len().checked_sub(1)?).map(|(at_ms, _)| at_ms),
            None => self.unindexed().map(|(at_ms, _)| at_ms).max(),
        }
    }

    pub(super) fn volatile_len(&self) -> usize {
        self.volatile
    }

    /// Number of fields whose expiry has passed.
    pub(super) fn expired_len(&self, now_ms: u64) -> usize {
        match &self.expiries {
            _ if self.volatile == 0 => 0,
            Some(expiries) => expiries.rank(|(at_ms, _)| *at_ms <= now_ms),
            None => self.unindexed().filter(|(at_ms, _)| *at_ms <= now_ms).count(),
        }
    }

    /// The fields whose expiry has passed, earliest first.
    pub(super) fn expired_fields(&self, now_ms: u64) -> impl Iterator<Item = &[u8]> {
        let mut few: Vec<_> = self.unindexed().filter(|(at_ms, _)| *at_ms <= now_ms).collect();
        few.sort_unstable();
        let expiries = self.expiries.iter().flat_map(|expiries| expiries.iter_from(0));
        let indexed = expiries.take_while(move |(at_ms, _)| *at_ms <= now_ms).map(|(at_ms, hash)| {
            let is_it =
                |field: &Field| field.parts().expires_at_ms == Some(at_ms) && hash_of(field.key()) == hash;
            self.table.find(hash, is_it).expect("each indexed expiry has a field").key()
        });
        few.into_iter().map(|(_, name)| name).chain(indexed)
    }

    /// Moves the fields, their table and the expiry index to newly allocated memory.
    pub(super) fn relocate(&mut self, relocation: &mut Relocation) -> Progress {
        relocation.in_turn(
            self,
            &[
                |it, fields| fields.table.relocate(it, |it, field| it.block(&mut field.0)),
                |it, fields| fields.expiries.as_mut().map_or(Ok(()), |index| index.relocate_boxed(it)),
            ],
        )
    }

    /// Memory of the table, the fields and the expiry index, bytes, without `Self`.
    pub(super) fn memory_bytes(&self) -> usize {
        let expiries = self.expiries.as_ref().map_or(0, |expiries| expiries.memory_bytes());
        self.table.memory_bytes() + self.bytes + expiries
    }
}
