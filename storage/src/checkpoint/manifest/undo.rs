//! Changes the manifest's rows in memory, and reverts the change if it cannot be written to disk.

use crate::node_state::{SlotSnapshotOf, SlotSnapshotRow, SlotSnapshotRows};

/// Reverts a change of rows that could not be written.
pub(super) struct Undo {
    rows: Vec<(SlotSnapshotOf, Option<SlotSnapshotRow>)>,
    newest_file: u64,
    generation: u64,
}

impl Undo {
    pub fn change(
        rows: &mut SlotSnapshotRows,
        changes: &[(SlotSnapshotOf, SlotSnapshotRow)],
        newest_file: u64,
    ) -> Self {
        let replaced = if rows.rows.is_empty() {
            // Build the tree in one step, because inserting sorted rows one by one would leave its nodes half
            // empty.
            rows.rows = changes.iter().copied().collect();
            changes.iter().map(|&(of, _)| (of, None)).collect()
        } else {
            changes.iter().map(|&(of, row)| (of, rows.rows.insert(of, row))).collect()
        };
        let undo = Self { rows: replaced, newest_file: rows.newest_file, generation: rows.generation };
        rows.newest_file = rows.newest_file.max(newest_file);
        rows.generation += 1;
        undo
    }

    pub fn revert(self, rows: &mut SlotSnapshotRows) {
        // In reverse order, because a row may have been changed twice.
        for (of, row) in self.rows.into_iter().rev() {
            match row {
                Some(row) => rows.rows.insert(of, row),
                None => rows.rows.remove(&of),
            };
        }
        rows.newest_file = self.newest_file;
        rows.generation = self.generation;
    }
}
