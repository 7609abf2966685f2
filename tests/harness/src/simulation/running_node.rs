//! The node whose code is running on this thread.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use holdfast_storage::store::Store;

thread_local! {
    static RUNNING: Cell<Option<usize>> = const { Cell::new(None) };
    static STORES: RefCell<BTreeMap<usize, Weak<Store>>> = RefCell::default();
}

/// Notes the data of a node; those of a node that is down are `Weak::new()`.
pub fn set_store(node: usize, store: Weak<Store>) {
    STORES.with_borrow_mut(|stores| stores.insert(node, store));
}

/// A node's data; `None` before they are loaded, and after the node has ended.
pub fn store_of(node: usize) -> Option<Arc<Store>> {
    STORES.with_borrow(|stores| stores.get(&node)?.upgrade())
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
