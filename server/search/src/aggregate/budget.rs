//! Charges an aggregation for the time and the memory that it uses.

use holdfast_protocol::command_table::errors::CommandResult;

use crate::cell::Cell;
use crate::query::Work;
use crate::row_memory::RowMemory;

/// The time and the memory that an aggregation may use.
pub(super) struct Budget<'b> {
    pub work: &'b Work<'b>,
    pub memory: &'b RowMemory<'b>,
}

impl Budget<'_> {
    /// Charges for `bytes` bytes of memory, and for the time that it takes to fill them.
    pub fn allocate(&self, bytes: usize) -> CommandResult {
        self.work.afford(1, bytes / 64)?;
        self.memory.add(bytes)
    }

    /// Charges for finding the place of these cells among `count` sorted items.
    pub fn compare<'c>(&self, cells: impl Iterator<Item = &'c Cell>, count: usize) -> CommandResult {
        let steps: usize = cells.map(|cell| 1 + cell.bytes() / 64).sum();
        self.work.afford(1, 1 + steps * (1 + count.max(1).ilog2() as usize))
    }
}
