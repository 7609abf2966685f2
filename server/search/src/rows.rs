//! The rows that FT.AGGREGATE and FT.HYBRID produce, and how they are written to a reply.

use std::cmp::Ordering;

use holdfast_protocol::command_table::arguments::OptionReader;
use holdfast_protocol::resp::ReplyWriter;

use crate::cell::{ALLOCATION_BYTES, Cell, Digits, write_results};

/// A page of a cursor ends early when it has reached this size, because FT.CURSOR runs on the client's
/// worker.
const PAGE_BYTES: usize = 8 << 20;

#[derive(Default)]
pub(crate) struct Row {
    /// The row's cells, indexed by column number.
    pub cells: Vec<Cell>,
    /// The names and values that `LOAD *` has found in a hash.
    pub others: Vec<[Cell; 2]>,
}

pub(crate) struct Column {
    /// `None` for a column that only an expression reads, and that the reply leaves out.
    pub name: Option<Vec<u8>>,
    pub digits: Digits,
}

/// The result of an aggregation.
pub(crate) struct Rows {
    pub columns: Vec<Column>,
    pub rows: std::vec::IntoIter<Row>,
    /// How many rows there were before any limit was applied.
    pub total: usize,
    /// Whether missing values are written as nulls instead of being left out. This is the case after GROUPBY.
    pub shows_missing: bool,
}

/// A column by which rows are sorted.
#[derive(Clone, Copy)]
pub(crate) struct SortColumn {
    pub column: usize,
    is_descending: bool,
}

impl SortColumn {
    /// Reads the ASC or DESC that may follow the name of a column.
    pub fn read(column: usize, options: &mut OptionReader<'_>) -> Self {
        Self { column, is_descending: !options.takes("ASC") && options.takes("DESC") }
    }

    pub fn order(self, one: &Row, other: &Row) -> Ordering {
        one.cells[self.column].order(&other.cells[self.column], self.is_descending)
    }
}

impl Column {
    pub fn is_named(&self, name: &[u8]) -> bool {
        self.name.as_deref() == Some(name)
    }
}

impl Row {
    /// The memory that the row takes. The row itself counts twice, because growing or sorting a list of rows
    /// needs a second list.
    pub fn memory_bytes(&self) -> usize {
        let cells = self.cells.iter().chain(self.others.as_flattened());
        2 * size_of::<Self>() + ALLOCATION_BYTES + cells.map(Cell::total_bytes).sum::<usize>()
    }
}

impl Rows {
    pub fn memory_bytes(&self) -> usize {
        let names = self.columns.iter().map(|column| column.name.as_ref().map_or(0, Vec::len));
        names.chain(self.rows.as_slice().iter().map(Row::memory_bytes)).sum()
    }

    /// Estimates the size of each row in a reply, in which every row repeats the names of the columns.
    pub fn reply_bytes(&self) -> impl Iterator<Item = usize> {
        let names: usize = self.columns.iter().flat_map(|column| &column.name).map(Vec::len).sum();
        self.rows.as_slice().iter().map(move |row| {
            names + row.cells.iter().chain(row.others.as_flattened()).map(Cell::total_bytes).sum::<usize>()
        })
    }

    /// Writes one page of a cursor, with up to `most` rows, and removes these rows. Returns whether the
    /// cursor continues. As in Redis's search module, a cursor ends only after a page that is not full.
    pub fn write_page(&mut self, reply: &mut ReplyWriter<'_>, most: usize) -> bool {
        let mut bytes = 0;
        let has_room = |more: &usize| {
            let had_room = bytes < PAGE_BYTES;
            bytes += more;
            had_room
        };
        let count = self.reply_bytes().take(most).take_while(has_room).count();
        self.write(reply, count);
        count == most || self.rows.len() > 0
    }

    /// Writes the next `count` rows in the form of FT.AGGREGATE, and removes them.
    pub fn write(&mut self, reply: &mut ReplyWriter<'_>, count: usize) {
        let written = write_results(reply, [self.total, count, count], |reply| {
            for _ in 0..count {
                if reply.is_resp3() {
                    reply.map(2);
                    reply.simple("extra_attributes");
                }
                self.write_next(reply);
                if reply.is_resp3() {
                    reply.simple("values");
                    reply.array(0);
                }
            }
            Ok::<_, std::convert::Infallible>(())
        });
        let Ok(()) = written;
    }

    /// Writes the next row as a map from names to values, and removes it. The row must exist.
    pub fn write_next(&mut self, reply: &mut ReplyWriter<'_>) {
        let row = self.rows.next().expect("the caller has counted the rows");
        let cells = self.columns.iter().zip(&row.cells).filter_map(|(column, cell)| {
            let name = column.name.as_ref().filter(|_| self.shows_missing || !cell.is_missing())?;
            Some((name, column.digits, cell))
        });
        reply.map(cells.clone().count() + row.others.len());
        for (name, digits, cell) in cells {
            reply.bulk(name);
            cell.write_with(reply, digits);
        }
        row.others.as_flattened().iter().for_each(|cell| cell.write(reply));
    }
}
