//! FORMAT: a value that arrives in pieces (HF.RESTORE). It grows under its own name in
//! [`DatabaseId::UNFINISHED`], where no client sees it, and the last piece moves it to its database. Each
//! piece is logged like any write, so after a failover the sender can continue with the new master. A
//! separate string key stores the transfer's progress. Both keys expire when no more pieces arrive.
//!
//! ```text
//! progress = transfer u64 | number of the next piece u64 | the tail of the next part      little endian
//! ```
//!
//! [`DatabaseId::UNFINISHED`]: holdfast_ids::DatabaseId::UNFINISHED

use holdfast_ids::{DatabaseId, SlotId};

use super::{LockedSlots, Refusal};
use crate::apply::Applied;
use crate::log::ELEMENT_BYTES_MAX;
use crate::mutation::{Expiry, Mutation};
use crate::slots::entries::deletion;
use crate::types::{StringRef, ValueRef, value_format};

/// Maximum size of one piece of a value that is transferred in pieces. A request that carries one piece is
/// below the lowest size limits that a node can set for clients.
pub const PIECE_BYTES: usize = 256 << 10;
/// An unfinished value expires this long after its newest piece. A slower sender has to begin again.
const KEPT_MS: u64 = 120_000;
const HEAD_BYTES: usize = 2 * size_of::<u64>();

/// One step of a transfer.
#[derive(Clone, Copy, Debug)]
pub enum Piece<'p> {
    /// Begins a transfer, and ends any other transfer with the same name.
    Begin,
    /// Bytes of a string, from this offset on.
    Text(usize, &'p [u8]),
    /// Bytes of a tail, from this offset on. When an encoded part of a collection is too long for one
    /// request, its excess bytes (the tail) are sent separately.
    Tail(usize, &'p [u8]),
    /// A part of a collection, in the value format, without its tail.
    Part(&'p [u8]),
    /// Ends the transfer, and stores the value under the key.
    End {
        /// When the key expires, in ms since 1970; 0: never.
        expiry_ms: u64,
        /// Whether an existing key may be replaced.
        replaces: bool,
    },
    /// Removes what is left of the transfer, regardless of this piece's number.
    Drop,
}

/// Why a piece of a transferred value was rejected.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PieceFault {
    /// Earlier pieces are missing, so the sender has to begin again.
    Stale,
    /// The received pieces do not form a valid value.
    Invalid,
    /// The piece needs more memory than is left.
    NoRoom,
    /// The key exists.
    Exists,
    /// A change was refused.
    Refused(Refusal),
}

impl From<Refusal> for PieceFault {
    fn from(why: Refusal) -> Self {
        Self::Refused(why)
    }
}

/// The transfer that a piece belongs to.
#[derive(Clone, Copy)]
pub struct Transfer<'t> {
    /// The key that gets the value.
    pub key: &'t [u8],
    /// A key in the same slot under which the transfer's progress is stored. It must not be the `key` of any
    /// transfer.
    pub progress_key: &'t [u8],
    /// A random number that the sender has chosen to identify the transfer.
    pub id: u64,
}

/// Calls `each` with the pieces of a value, from [`Piece::Begin`] on and without [`Piece::End`].
///
/// # Errors
/// The first error of `each`.
pub fn for_each_piece<E>(
    value: ValueRef<'_>,
    mut each: impl FnMut(Piece<'_>) -> Result<(), E>,
) -> Result<(), E> {
    /// Send the last bytes first, so that the receiver allocates the full length at once.
    fn backwards(bytes: &[u8]) -> impl Iterator<Item = (usize, &[u8])> {
        bytes.chunks(PIECE_BYTES).enumerate().rev().map(|(index, bytes)| (index * PIECE_BYTES, bytes))
    }
    each(Piece::Begin)?;
    if let ValueRef::String(StringRef::Bytes(text @ [_, ..])) = value {
        return backwards(text).try_for_each(|(offset, bytes)| each(Piece::Text(offset, bytes)));
    }
    let mut done = Ok(());
    value_format::encode_in_parts(value, PIECE_BYTES * 3 / 4, &mut |part| {
        if done.is_ok() {
            let (front, tail) = part.split_at(part.len().min(PIECE_BYTES));
            done = backwards(tail)
                .try_for_each(|(offset, bytes)| each(Piece::Tail(offset, bytes)))
                .and_then(|()| each(Piece::Part(front)));
        }
    });
    done
}

impl LockedSlots<'_> {
    /// Adds the piece with this number, counted from 0, to the unfinished value for a key of the selected
    /// database. A piece that was already received is ignored. The unfinished values may grow by at most
    /// `room` bytes.
    ///
    /// # Errors
    /// See [`PieceFault`]. Nothing that clients see was changed then.
    pub fn take_piece(
        &mut self,
        transfer: Transfer<'_>,
        number: u64,
        piece: Piece<'_>,
        room: u64,
    ) -> Result<(), PieceFault> {
        let home = std::mem::replace(&mut self.database, DatabaseId::UNFINISHED);
        let taken = self.take_piece_for(home, transfer, number, piece, room);
        self.database = home;
        taken
    }

    fn take_piece_for(
        &mut self,
        home: DatabaseId,
        transfer: Transfer<'_>,
        number: u64,
        piece: Piece<'_>,
        room: u64,
    ) -> Result<(), PieceFault> {
        let Transfer { key, progress_key, id } = transfer;
        let progress = match self.keyspace(key).peek(progress_key, self.now_ms) {
            Some(ValueRef::String(StringRef::Bytes(bytes))) => bytes.strip_prefix(&id.to_le_bytes()),
            _ => None,
        };
        let progress = progress.and_then(<[u8]>::split_first_chunk);
        // The key's name and the progress key take memory, too.
        let lacks_room = key.len() as u64 >= room && !self.keyspace(key).contains(key, 0);
        match (piece, progress.map(|(next, tail)| (u64::from_le_bytes(*next), tail))) {
            (Piece::Drop, progress) => {
                if progress.is_some() {
                    self.drop_transfer(transfer)?;
                }
                return Ok(());
            }
            (_, Some((next, _))) if number < next => return Ok(()),
            (Piece::Begin | Piece::Text(..) | Piece::Part(_), _) if lacks_room => {
                return Err(PieceFault::NoRoom);
            }
            (Piece::Begin, None) if number == 0 => self.drop_transfer(transfer)?,
            (_, Some((next, _))) if number > next => return Err(PieceFault::Stale),
            (Piece::Begin, _) | (_, None) => return Err(PieceFault::Stale),
            (Piece::Text(offset, bytes), _) => self.write_at(key, offset, bytes, room)?,
            (Piece::Tail(offset, bytes), _) => {
                self.write_at(progress_key, offset.saturating_add(HEAD_BYTES), bytes, room)?
            }
            (Piece::Part(front), _) if front.len() > PIECE_BYTES => return Err(PieceFault::Invalid),
            (Piece::Part(front), _) if front.len() as u64 > room => return Err(PieceFault::NoRoom),
            // A separately sent tail is meant for one long item. Reject a part with very many short items,
            // which would take several times their encoded size in memory.
            (Piece::Part(front), Some((_, [_, ..])))
                if value_format::item_count(front).is_none_or(|count| count > PIECE_BYTES as u64 / 4) =>
            {
                return Err(PieceFault::Invalid);
            }
            (Piece::Part(front), Some((_, tail))) => {
                let part = [front, tail].concat();
                self.admits(part.len())?;
                self.mutate(&deletion(progress_key))?;
                // Waits until the tail is freed, if its memory is needed.
                self.has_memory_for(2 * part.len());
                self.add_part(key, &part)?;
            }
            (Piece::End { expiry_ms, replaces }, _) => self.finish_value(home, key, expiry_ms, replaces)?,
        }
        let head = [id, number + 1].map(u64::to_le_bytes).concat();
        self.mutate(&Mutation::SpliceString { key: progress_key.into(), offset: 0, bytes: head.into() })?;
        // The progress key expires before the unfinished value. So if the progress key exists but the value
        // is missing, the value was a hash whose fields have all expired.
        for (key, kept_ms) in [(progress_key, KEPT_MS), (key, KEPT_MS + 1000)] {
            self.mutate(&Mutation::ExpireAt { key: key.into(), at_ms: self.now_ms + kept_ms })?;
        }
        Ok(())
    }

    fn drop_transfer(&mut self, transfer: Transfer<'_>) -> Result<(), Refusal> {
        for key in [transfer.progress_key, transfer.key] {
            self.mutate(&deletion(key))?;
        }
        Ok(())
    }

    fn write_at(&mut self, key: &[u8], offset: usize, bytes: &[u8], room: u64) -> Result<(), PieceFault> {
        let end = offset.saturating_add(bytes.len());
        let length = match self.keyspace(key).peek(key, 0) {
            _ if end > ELEMENT_BYTES_MAX + PIECE_BYTES => return Err(PieceFault::Invalid),
            Some(ValueRef::String(text)) => text.len(),
            Some(_) => return Err(PieceFault::Invalid),
            None => 0,
        };
        if end.saturating_sub(length) as u64 > room {
            return Err(PieceFault::NoRoom);
        }
        if length == 0 {
            // This mutation tells a reader of a quarantined log that the log contains the whole string.
            self.mutate(&Mutation::SetString {
                key: key.into(),
                value: b""[..].into(),
                expiry: Expiry::Clear,
            })?;
        }
        self.mutate(&Mutation::SpliceString { key: key.into(), offset: offset as u64, bytes: bytes.into() })?;
        Ok(())
    }

    fn add_part(&mut self, key: &[u8], part: &[u8]) -> Result<(), PieceFault> {
        let mutation = if self.keyspace(key).contains(key, 0) {
            Mutation::RestoreMore { key: key.into(), value: part.into() }
        } else {
            Mutation::Restore { key: key.into(), value: part.into(), expiry: Expiry::Clear }
        };
        // Reject the score -0: it marks the key of a partitioned sorted set, and a client must not be able to
        // forge that mark.
        if !value_format::has_negative_zero(part)
            && self.try_mutate_in(SlotId::from_key(key), &mutation)?.is_ok()
        {
            return Ok(());
        }
        // An invalid part may have destroyed the value. The log and the slot's copies must not keep it.
        let position = self.position_of_key(key);
        self.held[position].slot.end_copies();
        self.mutate_by(position, &deletion(key), |keys| {
            keys.remove(key);
            Ok(Applied::ONE)
        })?;
        Err(PieceFault::Invalid)
    }

    fn finish_value(
        &mut self,
        home: DatabaseId,
        key: &[u8],
        expiry_ms: u64,
        replaces: bool,
    ) -> Result<(), PieceFault> {
        let exists = self.held[self.position_of_key(key)].slot.keyspace(home).contains(key, self.now_ms);
        if exists && !replaces {
            return Err(PieceFault::Exists);
        }
        let Some(bytes) = self.keyspace(key).memory_usage(key, 0) else { return Ok(()) };
        if !self.has_memory_for(bytes) {
            // A copy of the slot that is in progress would retain the old value, or a duplicate of the new
            // one. So restart that copy instead.
            let position = self.position_of_key(key);
            self.held[position].slot.end_copies();
        }
        self.mutate(&match expiry_ms {
            0 => Mutation::Persist { key: key.into() },
            at_ms => Mutation::ExpireAt { key: key.into(), at_ms },
        })?;
        // For keyspace events, and for pops that could still be undone, this change counts as a RESTORE.
        let restore = Mutation::Restore { key: key.into(), value: b""[..].into(), expiry: Expiry::Clear };
        let position = self.position_of_key(key);
        self.listener
            .inspect(|listener| listener.will_change(self.held[position].slot.keyspace(home), &restore));
        if self.mutate(&Mutation::Move { key: key.into(), to_database: home })?.changed > 0 {
            self.listener
                .inspect(|listener| listener.has_changed(self.held[position].slot.keyspace(home), &restore));
            self.listener.inspect(|listener| listener.changed(home, &restore, !exists, true));
            self.in_database(home, |data| data.make_pops_final(key))?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::slots::Scratch;
    use crate::store::Store;
    use crate::store::testing::{open, set};
    use crate::types::list::ListEnd;
    use crate::types::{List, Set, SortedSet, Value, digest};

    const TRANSFER: Transfer<'_> = Transfer { key: b"k", progress_key: b"{k}progress", id: 7 };
    const END: Piece<'_> = Piece::End { expiry_ms: 0, replaces: true };

    fn locked<T>(store: &Store, now_ms: u64, work: impl FnOnce(&mut LockedSlots<'_>) -> T) -> T {
        let mut scratch = Scratch::default();
        let mut data = store.lock(&[SlotId::from_key(b"k")], now_ms, &mut scratch);
        let done = work(&mut data);
        store.log().write_up_to(data.commit().unwrap()).unwrap();
        done
    }

    fn take(store: &Store, number: u64, piece: Piece<'_>) -> Result<(), PieceFault> {
        locked(store, 1, |data| data.take_piece(TRANSFER, number, piece, 1 << 20))
    }

    fn seen(store: &Store) -> Option<(u64, Option<u64>)> {
        locked(store, 1, |data| Some((digest::of_value(data.peek(b"k")?), data.expiry_ms(b"k"))))
    }

    #[test]
    fn without_room_no_transfer_begins_and_no_name_is_stored() {
        let temp = tempfile::tempdir().unwrap();
        let store = open(temp.path());
        for (number, piece) in [(0, Piece::Begin), (1, Piece::Text(0, b""))] {
            let taken = locked(&store, 1, |data| data.take_piece(TRANSFER, number, piece, 0));
            assert_eq!(taken, Err(PieceFault::NoRoom));
            take(&store, number, piece).unwrap();
        }
    }

    #[test]
    fn the_progress_has_the_bytes_of_the_sample() {
        let temp = tempfile::tempdir().unwrap();
        let store = open(temp.path());
        take(&store, 0, Piece::Begin).and_then(|()| take(&store, 1, Piece::Tail(1, b"t"))).unwrap();
        locked(&store, 1, |data| {
            data.select(DatabaseId::UNFINISHED);
            let Some(ValueRef::String(StringRef::Bytes(bytes))) = data.peek(TRANSFER.progress_key) else {
                panic!()
            };
            assert_eq!(bytes, b"\x07\0\0\0\0\0\0\0\x02\0\0\0\0\0\0\0\0t");
        });
    }

    #[test]
    fn a_value_appears_at_once_although_pieces_come_twice_and_the_node_restarts() {
        let (long, mut list) =
            (Vec::from_iter((0..700_000).map(|number| (number % 251) as u8)), List::default());
        long.chunks(5000).chain([&long[..], b"last"]).for_each(|element| list.push(ListEnd::Right, element));
        let temp = tempfile::tempdir().unwrap();
        let mut store = open(temp.path());
        set(&store, "k", "old");
        for value in [Value::List(list), Value::string(&long), Value::string(b"")] {
            let (old, bytes, mut number) = (seen(&store), store.slots().memory_bytes(), 0);
            for_each_piece(value.as_ref(), |piece| {
                number += 1;
                (0..2).try_for_each(|_| take(&store, number - 1, piece))
            })
            .unwrap();
            assert!(store.slots().memory_bytes() < bytes + 1000);
            drop(store);
            store = open(temp.path());
            assert!(store.slots().unfinished_bytes() > value_format::encoded_len(value.as_ref()) / 2);
            assert_eq!(
                take(&store, number, Piece::End { expiry_ms: 0, replaces: false }),
                Err(PieceFault::Exists)
            );
            assert_eq!(seen(&store), old);
            [END, END, Piece::Drop].into_iter().for_each(|piece| take(&store, number, piece).unwrap());
            assert_eq!(seen(&store), Some((digest::of_value(value.as_ref()), None)));
            assert_eq!((store.slots().key_count(), store.slots().unfinished_bytes()), (1, 0));
        }
    }

    #[test]
    fn a_transfer_ends_by_a_gap_by_time_by_another_one_and_by_an_invalid_part() {
        let temp = tempfile::tempdir().unwrap();
        let store = open(temp.path());
        let (mut members, mut scored, mut part, mut forged) =
            (Set::default(), SortedSet::default(), Vec::new(), Vec::new());
        members.add(b"m");
        scored.add(b"m", -0.0);
        value_format::encode(ValueRef::Set(&members), &mut part);
        value_format::encode(ValueRef::SortedSet(&scored), &mut forged);
        take(&store, 0, Piece::Begin).unwrap();
        assert_eq!(take(&store, 1, Piece::Text(2 << 20, b"x")), Err(PieceFault::NoRoom));
        assert_eq!(take(&store, 1, Piece::Part(&forged)), Err(PieceFault::Invalid));
        take(&store, 0, Piece::Begin).unwrap();
        take(&store, 1, Piece::Part(&part)).unwrap();
        assert_eq!(store.slots().counts_of(DatabaseId::UNFINISHED), (2, 2), "both keys expire");
        for (id, number, now_ms) in [(7, 3, 1), (8, 2, 1), (7, 2, 1 + KEPT_MS)] {
            let taken =
                locked(&store, now_ms, |data| data.take_piece(Transfer { id, ..TRANSFER }, number, END, 0));
            assert_eq!(taken, Err(PieceFault::Stale));
        }
        assert_eq!(take(&store, 2, Piece::Part(&part)), Err(PieceFault::Invalid));
        assert_eq!(take(&store, 2, END), Err(PieceFault::Stale));
        drop(store);
        assert_eq!(open(temp.path()).slots().key_count(), 0);
    }
}
