//! The result rows of aggregations, which clients read in batches. The rows are only in this node's memory,
//! so a cursor does not survive a failover.

use std::collections::BTreeMap;
use std::sync::Arc;

use holdfast_protocol::command_table::errors::{CommandError, CommandResult};
use holdfast_protocol::resp::ReplyWriter;

use crate::cell::{Cell, write_results};
use crate::schema::Schema;

const CURSORS_MAX: usize = 4096;
/// The memory limit in bytes for the rows of all cursors of a node together. The same limit applies to the
/// rows of one aggregation.
pub(crate) const ROW_BYTES_MAX: usize = 1 << 30;
pub(crate) const IDLE_MS_MAX: usize = 300_000;

#[derive(Default)]
pub(crate) struct Row {
    /// The row's cells, indexed by column number.
    pub cells: Vec<Cell>,
    /// The names and values that `LOAD *` has found in a hash.
    pub others: Vec<[Cell; 2]>,
}

/// The result of an aggregation.
pub(crate) struct Rows {
    pub columns: Vec<Vec<u8>>,
    pub rows: std::vec::IntoIter<Row>,
    /// How many rows there were before any limit was applied.
    pub total: usize,
    /// Whether missing values are written as nulls instead of being left out. This is the case after GROUPBY.
    pub shows_missing: bool,
}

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
}

impl Row {
    pub fn memory_bytes(&self) -> usize {
        let cells = self.cells.iter().chain(self.others.as_flattened());
        size_of::<Self>() + cells.map(|cell| size_of::<Cell>() + cell.bytes()).sum::<usize>()
    }
}

impl Rows {
    /// Writes up to `most` rows to the reply, and removes them. Returns `true` if the page is full. As in
    /// Redis's search module, a cursor ends only after a page that is not full.
    pub fn write(&mut self, reply: &mut ReplyWriter<'_>, most: usize) -> bool {
        let count = most.min(self.rows.len());
        let written = write_results(reply, [self.total, count, count], |reply| {
            for row in self.rows.by_ref().take(count) {
                let is_shown = |(_, cell): &(_, &Cell)| self.shows_missing || !cell.is_missing();
                let cells = self.columns.iter().zip(&row.cells).filter(is_shown);
                if reply.is_resp3() {
                    reply.map(2);
                    reply.simple("extra_attributes");
                }
                reply.map(cells.clone().count() + row.others.len());
                for (name, cell) in cells {
                    reply.bulk(name);
                    cell.write(reply);
                }
                row.others.as_flattened().iter().for_each(|cell| cell.write(reply));
                if reply.is_resp3() {
                    reply.simple("values");
                    reply.array(0);
                }
            }
            Ok::<_, std::convert::Infallible>(())
        });
        let Ok(()) = written;
        count == most
    }
}

impl Cursors {
    /// Keeps a new cursor, if there is room.
    pub fn open(&mut self, number: i64, cursor: Cursor, now_ms: u64) -> CommandResult {
        if self.open.len() >= CURSORS_MAX
            || self.bytes + cursor.bytes > ROW_BYTES_MAX
            || self.open.contains_key(&number)
        {
            return Err(CommandError::err(format_args!(
                "a node keeps at most {CURSORS_MAX} cursors, with {ROW_BYTES_MAX} bytes in total. Free a cursor with FT.CURSOR DEL"
            )));
        }
        self.put(number, cursor, now_ms);
        Ok(())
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
