//! Counts the memory that a small B-tree takes in addition to its entries.

use std::collections::BTreeMap;

/// The memory of the unused places in the tree's first node, in bytes. The standard library allocates room
/// for eleven entries at once, so a tree with one entry takes far more memory than that entry.
pub(super) fn spare_bytes<K, V>(tree: &BTreeMap<K, V>) -> usize {
    const NODE_ENTRIES: usize = 11;
    if tree.is_empty() { 0 } else { NODE_ENTRIES.saturating_sub(tree.len()) * size_of::<(K, V)>() }
}
