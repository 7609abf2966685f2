//! The results of aggregations that clients read in batches. The rows are only in this node's memory, so a
//! cursor does not survive a failover.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use holdfast_protocol::command_table::errors::{CommandError, CommandResult};

use crate::rows::Rows;
use crate::schema::Schema;

const CURSORS_MAX: usize = 4096;
/// The number of cursors that one connection may have opened. Redis allows as many for one index.
const CLIENT_CURSORS_MAX: usize = 128;

/// Identifies a search that a transaction or script has run, by the client and the time.
#[derive(Clone, Copy)]
pub struct Origin {
    /// The client's id.
    pub client: u64,
    /// When the search ran (monotonic clock).
    pub at_ns: u64,
}

pub(crate) struct Cursor {
    pub schema: Arc<Schema>,
    /// The id of the client that opened the cursor. Any client may read it, because of connection pools.
    pub client: u64,
    /// See [`SearchContext::origin`](crate::SearchContext::origin).
    pub origin: Option<Origin>,
    pub rows: Rows,
    /// Rows in one reply.
    pub count: usize,
    pub idle_ms: u64,
    pub bytes: usize,
}

#[derive(Default)]
pub(crate) struct Cursors {
    /// The open cursors by id, each with the time at which it is dropped.
    open: BTreeMap<i64, (u64, Cursor)>,
    pub bytes: usize,
    /// The memory that running searches have reserved. See [`RowMemory`](crate::row_memory::RowMemory).
    pub running_bytes: usize,
}

impl Cursors {
    /// Keeps a new cursor. All cursors together may take `room_bytes`. Returns the cursors that were removed
    /// to make room, so that the caller can free them without holding the lock.
    ///
    /// # Errors
    /// If there is no room. The caller then still owns the cursor, for the same reason.
    pub fn open(
        &mut self,
        number: i64,
        cursor: &mut Option<Cursor>,
        room_bytes: usize,
        now_ms: u64,
    ) -> CommandResult<Vec<Cursor>> {
        let new = cursor.as_ref().expect("the caller passes a cursor");
        let is_own = |(end_ms, other): &&(u64, Cursor)| other.client == new.client && *end_ms > now_ms;
        if self.open.values().filter(is_own).count() >= CLIENT_CURSORS_MAX {
            return Err(CommandError::err(format_args!(
                "a connection may have at most {CLIENT_CURSORS_MAX} cursors. Free a cursor with FT.CURSOR DEL"
            )));
        }
        let displaced = self.displaced_by(new, room_bytes).filter(|_| !self.open.contains_key(&number));
        let displaced = displaced.ok_or_else(|| {
            let text = format!(
                "OOM a node keeps at most {CURSORS_MAX} cursors, with {room_bytes} bytes in total. Load \
                 fewer fields, or free a cursor with FT.CURSOR DEL"
            );
            CommandError::Text(text.into())
        })?;
        let displaced = displaced.into_iter().filter_map(|number| self.take(number)).collect();
        self.put(number, cursor.take().expect("it was there above"), now_ms);
        Ok(displaced)
    }

    /// Chooses the cursors that must be removed to make room for `new`, or returns `None` if `new` is to be
    /// refused. They are the least recently read cursors of the client that has the largest share of what
    /// has run out. So a client that opens too many cursors harms only itself.
    fn displaced_by(&self, new: &Cursor, room_bytes: usize) -> Option<Vec<i64>> {
        let mut excess_bytes = (self.bytes + new.bytes).saturating_sub(room_bytes);
        let lacks_memory = excess_bytes > 0;
        if !lacks_memory && self.open.len() < CURSORS_MAX {
            return Some(Vec::new());
        }
        let share_of = |cursor: &Cursor| if lacks_memory { cursor.bytes } else { 1 };
        let mut shares = BTreeMap::from([(new.client, share_of(new))]);
        for (_, cursor) in self.open.values() {
            *shares.entry(cursor.client).or_default() += share_of(cursor);
        }
        let mut others = Vec::from_iter(self.open.iter().filter(|(_, (_, it))| it.client != new.client));
        others.retain(|(_, (_, cursor))| shares[&cursor.client] >= shares[&new.client]);
        others.sort_by_key(|(_, (end_ms, it))| {
            (Reverse(shares[&it.client]), end_ms.saturating_sub(it.idle_ms))
        });
        let mut displaced = Vec::new();
        for (number, (_, cursor)) in others {
            displaced.push(*number);
            excess_bytes = excess_bytes.saturating_sub(cursor.bytes);
            if excess_bytes == 0 {
                return Some(displaced);
            }
        }
        None
    }

    pub fn put(&mut self, number: i64, cursor: Cursor, now_ms: u64) {
        self.bytes += cursor.bytes;
        self.open.insert(number, (now_ms + cursor.idle_ms, cursor));
    }

    pub fn schema(&self, number: i64, now_ms: u64) -> Option<Arc<Schema>> {
        self.open.get(&number).filter(|(end_ms, _)| *end_ms > now_ms).map(|(_, cursor)| cursor.schema.clone())
    }

    pub fn take(&mut self, number: i64) -> Option<Cursor> {
        self.open.remove(&number).map(|(_, cursor)| cursor).inspect(|cursor| self.bytes -= cursor.bytes)
    }

    /// Removes and returns the cursors for which `goes` returns true, so that the caller can free them
    /// without holding the lock. `goes` also receives the time at which each cursor expires.
    pub fn take_all(&mut self, goes: impl Fn(&Cursor, u64) -> bool) -> Vec<Cursor> {
        let taken = self.open.extract_if(.., |_, (end_ms, cursor)| goes(cursor, *end_ms));
        taken.map(|(_, (_, cursor))| cursor).inspect(|cursor| self.bytes -= cursor.bytes).collect()
    }

    /// Marks all cursors of an index as expired.
    pub fn end_those_of(&mut self, schema: &Arc<Schema>) {
        let cursors = self.open.values_mut().filter(|(_, cursor)| Arc::ptr_eq(&cursor.schema, schema));
        cursors.for_each(|(end_ms, _)| *end_ms = 0);
    }

    pub fn count(&self, now_ms: u64) -> usize {
        self.open.values().filter(|(end_ms, _)| *end_ms > now_ms).count()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Opens the cursor `number`, at the time `number`. Returns the clients that have lost a cursor.
    fn open(cursors: &mut Cursors, number: usize, client: usize, bytes: usize) -> Option<Vec<u64>> {
        let schema = Arc::new(Schema::parse("index", &["SCHEMA", "t", "TAG"].map(str::as_bytes)).unwrap());
        let rows = Rows { columns: Vec::new(), rows: Vec::new().into_iter(), total: 0, shows_missing: false };
        let client = client as u64;
        let cursor = Cursor { schema, client, origin: None, rows, count: 1, idle_ms: 100_000, bytes };
        let displaced = cursors.open(number as i64, &mut Some(cursor), 10_000, number as u64).ok()?;
        Some(displaced.iter().map(|cursor| cursor.client).collect())
    }

    #[test]
    fn clients_with_many_cursors_leave_room_for_the_others() {
        let mut cursors = Cursors::default();
        assert_eq!(open(&mut cursors, 0, 1000, 1), Some(vec![]));
        for number in 1..CURSORS_MAX {
            assert_eq!(open(&mut cursors, number, (number - 1) / CLIENT_CURSORS_MAX, 1), Some(vec![]));
            if number == CLIENT_CURSORS_MAX {
                assert_eq!(open(&mut cursors, 5000, 0, 1), None);
            }
        }
        assert_eq!(open(&mut cursors, 5000, 1001, 1), Some(vec![0]));
        assert!(cursors.take(0).is_some(), "the oldest cursor stays, because its client has no other");
    }

    #[test]
    fn a_client_with_large_cursors_leaves_room_for_the_others() {
        let mut cursors = Cursors::default();
        assert_eq!(open(&mut cursors, 0, 1, 1000), Some(vec![]));
        (1..4).for_each(|number| assert_eq!(open(&mut cursors, number, 2, 3000), Some(vec![])));
        assert_eq!(open(&mut cursors, 4, 2, 1), None);
        assert_eq!(open(&mut cursors, 5, 3, 10_001), None);
        assert_eq!(open(&mut cursors, 6, 3, 4000), Some(vec![2, 2]));
        assert_eq!(cursors.bytes, 8000);
    }
}
