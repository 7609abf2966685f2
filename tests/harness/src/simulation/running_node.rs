//! The node whose code is running on this thread.

use std::cell::Cell;

thread_local! {
    static RUNNING: Cell<Option<usize>> = const { Cell::new(None) };
}

/// The node whose code is running on this thread.
pub fn current_node() -> Option<usize> {
    RUNNING.try_with(Cell::get).ok().flatten()
}

/// Until this is dropped, code on this thread counts as code of a node.
pub struct CurrentNode(Option<usize>);

impl CurrentNode {
    /// From now on, code on this thread counts as code of this node.
    pub fn enter(index: usize) -> Self {
        Self(RUNNING.replace(Some(index)))
    }
}

impl Drop for CurrentNode {
    fn drop(&mut self) {
        RUNNING.set(self.0);
    }
}
