//! FORMAT: a mutation that is too long for a record and cannot be [split](super::split), such as one with a
//! huge element. The mutation is encoded as a record body of its own, which is then cut into fragments. Each
//! fragment is the body of one record, and these records follow each other in one group. So only a reader
//! that needs the mutation holds all of it in memory; replication, the archive and the log's writer do not.
//!
//! ```text
//! fragment = 0xc1 | database u8 | offset u32 | length of the joined body u32 | key's length u8 | key | bytes
//! ```
//!
//! Numbers are little endian. MessagePack never uses the byte 0xc1, so that byte marks a fragment. Every
//! fragment repeats the database and the key, for readers that do not join the fragments. A key of more than
//! 255 bytes is left out.

use std::borrow::Cow;

use holdfast_ids::DatabaseId;

use super::Mutation;
use super::body::DecodeError;
use super::msgpack::{Encoder, FIX_ARRAY};

const MARKER: u8 = 0xc1;
/// Number of bytes in a fragment before its key.
const HEAD_BYTES: usize = 11;

/// The body of a record that holds some of a mutation's bytes.
#[derive(Clone, Copy, Debug)]
pub struct Fragment<'b> {
    /// The database that the mutation changes.
    pub database: DatabaseId,
    /// The mutation's key; empty if the key is longer than 255 bytes.
    pub key: &'b [u8],
    pub(super) offset: u32,
    length: u32,
    pub(super) bytes: &'b [u8],
}

impl<'b> Fragment<'b> {
    /// Parses `body` as a fragment. Returns `None` if it is not a fragment.
    #[inline]
    pub fn of(body: &'b [u8]) -> Option<Self> {
        let [MARKER, database, rest @ ..] = body else { return None };
        let (offset, rest) = rest.split_first_chunk()?;
        let (length, rest) = rest.split_first_chunk()?;
        let (key_length, rest) = rest.split_first()?;
        let (key, bytes) = rest.split_at_checked((*key_length).into())?;
        let [offset, length] = [*offset, *length].map(u32::from_le_bytes);
        Some(Self { database: DatabaseId(*database), key, offset, length, bytes })
    }

    pub(crate) fn is_first(&self) -> bool {
        self.offset == 0
    }

    /// The length of the encoded fragment in bytes.
    pub(crate) fn encoded_len(&self) -> usize {
        HEAD_BYTES + self.key.len() + self.bytes.len()
    }

    /// Returns the bytes of `front`, followed by the encoded fragment.
    pub(crate) fn encode(&self, front: &[u8]) -> Vec<u8> {
        let [offset, length] = [self.offset, self.length].map(u32::to_le_bytes);
        [front, &[MARKER, self.database.0], &offset, &length, &[self.key.len() as u8], self.key, self.bytes]
            .concat()
    }
}

/// Encodes a record body that contains only this mutation, and passes its bytes to `each`. Long strings are
/// not copied.
fn stream_body(database: DatabaseId, mutation: &Mutation<'_>, each: &mut dyn FnMut(&[u8])) {
    let mut short = Vec::new();
    let mut out = Encoder(&mut short, Some(&mut *each));
    out.array(2);
    Mutation::Database { database }.encode(&mut out);
    mutation.encode(&mut out);
    each(&short);
}

/// Calls `each` with the fragments of a mutation, which take at most `bytes_max` each.
pub(crate) fn for_each_fragment(
    database: DatabaseId,
    mutation: &Mutation<'_>,
    bytes_max: usize,
    each: &mut dyn FnMut(Fragment<'_>),
) {
    let key = mutation.key().filter(|key| key.len() <= (bytes_max / 2).min(255)).unwrap_or_default();
    let (room, mut length) = (bytes_max.saturating_sub(HEAD_BYTES + key.len()).max(1), 0);
    stream_body(database, mutation, &mut |bytes| length += bytes.len());
    let length = u32::try_from(length).expect("commands limit the length of keys and elements");
    let (mut offset, mut piece) = (0, Vec::with_capacity(room));
    stream_body(database, mutation, &mut |mut rest| {
        while !rest.is_empty() {
            let (taken, after) = rest.split_at(rest.len().min(room - piece.len()));
            piece.extend_from_slice(taken);
            rest = after;
            let end = offset + piece.len() as u32;
            if piece.len() == room || end == length {
                each(Fragment { database, key, offset, length, bytes: &piece });
                offset = end;
                piece.clear();
            }
        }
    });
}

/// Joins the fragments of a mutation that spans several records. The type is kept small, because each slot
/// has one.
#[derive(Default)]
pub struct Joiner(Option<Box<Begun>>);

struct Begun {
    bytes: Vec<u8>,
    length: u32,
}

impl Joiner {
    /// Takes the next record's body, and returns what to [decode](super::decode_body). If `body` is not a
    /// fragment, that is `body` itself. For a mutation's last fragment it is the joined body, and for any
    /// other fragment it is a body without mutations.
    ///
    /// # Errors
    /// When the fragments before this one are missing.
    #[inline]
    pub fn join<'b>(&mut self, body: &'b [u8]) -> Result<Cow<'b, [u8]>, DecodeError> {
        match Fragment::of(body) {
            None => Ok(body.into()),
            Some(fragment) => Ok(self.add(fragment)?.map_or(Cow::Borrowed(&[FIX_ARRAY][..]), Cow::Owned)),
        }
    }

    #[cold]
    fn add(&mut self, fragment: Fragment<'_>) -> Result<Option<Vec<u8>>, DecodeError> {
        let Fragment { offset, length, bytes, .. } = fragment;
        let begun = self.0.take().filter(|_| offset > 0);
        let mut begun = begun.unwrap_or_else(|| Box::new(Begun { bytes: Vec::new(), length }));
        let end = offset as usize + bytes.len();
        if (begun.bytes.len(), begun.length) != (offset as usize, length) || end > length as usize {
            let reason =
                format!("its fragment at byte {offset} of {length} does not continue the previous fragment");
            return Err(DecodeError { is_newer: false, index: 0, reason });
        }
        // Limit the allocation, so that a short fragment that claims a total length of gigabytes cannot
        // allocate that much memory.
        begun.bytes.reserve((length as usize).min(bytes.len() << 10).saturating_sub(begun.bytes.len()));
        begun.bytes.extend_from_slice(bytes);
        if end == length as usize {
            return Ok(Some(begun.bytes));
        }
        self.0 = Some(begun);
        Ok(None)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mutation::decode_body;

    fn bodies(mutation: &Mutation<'_>, bytes_max: usize) -> Vec<Vec<u8>> {
        let mut all = Vec::new();
        for_each_fragment(DatabaseId(3), mutation, bytes_max, &mut |fragment| all.push(fragment.encode(&[])));
        all
    }

    fn element(length: usize) -> Mutation<'static> {
        Mutation::ListSet { key: b"k"[..].into(), index: 1, value: (0..length).map(|at| at as u8).collect() }
    }

    #[test]
    fn fragments_have_the_bytes_of_the_sample() {
        let first = b"\xc1\x03\0\0\0\0\x0e\0\0\0\x01k\x92\x92\x17\x03\x94\x0f\xc4\x01";
        let last = b"\xc1\x03\x08\0\0\0\x0e\0\0\0\x01kk\x01\xc4\x02\0\x01";
        assert_eq!(bodies(&element(2), 20), [&first[..], last]);
    }

    #[test]
    fn only_the_last_fragment_gives_the_mutation_and_only_if_none_is_missing() {
        for bytes_max in 20..200 {
            let (all, mut joiner, mut read) =
                (bodies(&element(700), bytes_max), Joiner::default(), Vec::new());
            assert!(all.iter().all(|body| body.len() <= bytes_max && decode_body(body, drop).is_err()));
            assert!(joiner.join(&all[1]).is_err());
            assert!(joiner.join(&all[0]).is_ok() && joiner.join(&all[2]).is_err());
            // A transfer that was broken off begins anew.
            let joined = Vec::from_iter(all[..2].iter().chain(&all).map(|body| joiner.join(body).unwrap()));
            joined.iter().for_each(|body| _ = decode_body(body, |mutation| read.push(mutation)).unwrap());
            assert_eq!(read, [Mutation::Database { database: DatabaseId(3) }, element(700)]);
        }
    }
}
