//! Moves a document to newly allocated memory, in short steps (defragmentation).

use std::mem::{replace, take};
use std::sync::Arc;

use crate::document::{Json, Node};

/// Decides which blocks of a document are moved, and when the work pauses.
pub trait Mover {
    /// Says that the work has paused.
    type Paused;

    /// Whether a block of this size is to be moved.
    fn admits(&mut self, bytes: usize) -> bool;

    /// Calls `visit` with each item. After a pause, the same call continues with the remaining items.
    fn each<T>(
        &mut self,
        items: &mut [T],
        visit: impl FnMut(&mut Self, &mut T) -> Result<(), Self::Paused>,
    ) -> Result<(), Self::Paused>;
}

impl Json {
    /// Moves the document to newly allocated memory, except for the parts that it shares with a clone.
    ///
    /// # Errors
    /// When `mover` pauses. The document is then unchanged, and partly moved.
    pub fn relocate<M: Mover>(&mut self, mover: &mut M) -> Result<(), M::Paused> {
        let Some(node) = Arc::get_mut(&mut self.0) else { return Ok(()) };
        match node {
            Node::Block(text) if mover.admits(text.len()) => *text = text.clone(),
            Node::Block(_) => {}
            Node::Wide(wide) => {
                mover.each(&mut wide.parts, |mover, part| {
                    part.json.relocate(mover)?;
                    if let Some(name) = part.name.as_mut().filter(|name| mover.admits(name.len())) {
                        *name = name.clone();
                    }
                    Ok(())
                })?;
                if mover.admits(wide.names.allocation_size()) {
                    wide.names = wide.names.clone();
                }
                relocate_vec(&mut wide.parts, mover);
                relocate_vec(&mut wide.positions, mover);
                relocate_vec(&mut wide.free_numbers, mover);
                if mover.admits(size_of_val(&**wide)) {
                    let moved = Box::new(take(&mut **wide));
                    *wide = moved;
                }
            }
        }
        if mover.admits(size_of::<Node>()) {
            self.0 = Arc::new(replace(node, Node::Block(String::new())));
        }
        Ok(())
    }
}

fn relocate_vec<T>(items: &mut Vec<T>, mover: &mut impl Mover) {
    if mover.admits(items.capacity() * size_of::<T>()) {
        let mut moved = Vec::with_capacity(items.capacity());
        moved.append(items);
        *items = moved;
    }
}
