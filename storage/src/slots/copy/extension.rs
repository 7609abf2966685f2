//! Copies a value of an extension type, item by item. The items come from a clone, which shares the
//! original's memory until the original changes.

use crate::mutation::Mutation;
use crate::types::Extension;
use crate::types::value_format::PartWriter;

/// The progress of the copy of a value of an extension type.
pub(super) struct ExtensionWalk {
    clone: Extension,
    next_item: usize,
    /// An upper bound for the bytes that the clone no longer shares with the original.
    unshared_bytes: usize,
}

impl ExtensionWalk {
    pub(super) fn of(value: &Extension) -> Self {
        Self { clone: value.clone(), next_item: 0, unshared_bytes: 0 }
    }

    /// The memory that is retained only for this copy, in bytes.
    pub(super) fn kept_bytes(&self) -> usize {
        self.unshared_bytes.min(self.clone.memory_bytes())
    }

    /// Copies about `budget` further bytes. Returns whether the value is complete.
    pub(super) fn step(&mut self, budget: usize, part: &mut PartWriter) -> bool {
        for item in self.clone.items_from(self.next_item) {
            part.item(&[&item]);
            self.next_item += 1;
            if part.len() >= budget {
                break;
            }
        }
        self.next_item == self.clone.item_count()
    }

    /// Counts the memory that the mutation is about to separate from the clone.
    pub(super) fn count_change(&mut self, original: &Extension, mutation: &Mutation<'_>) {
        if let Mutation::Extension { operation, .. } = mutation {
            self.unshared_bytes = self.unshared_bytes.saturating_add(original.copied_bytes_max(operation));
        }
    }
}
