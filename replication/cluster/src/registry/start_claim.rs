//! Which start of a node (its *incarnation*) a process claims to be, and whether that start follows the
//! recorded one on the same data directory. Rules that also depend on where the node was last heard from are
//! in `membership/starts.rs`.

use alloc::vec::Vec;

use holdfast_ids::Incarnation;

/// What a process claims about itself: the number of its own start, and the earlier starts on its data
/// directory.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct StartClaim {
    /// The number of this start.
    pub incarnation: Incarnation,
    /// The earlier starts of the same data directory, newest first, back to the last one known to be in the
    /// registry.
    pub follows: Vec<Incarnation>,
}

impl StartClaim {
    /// Whether this is the recorded start or a later one of the same directory.
    pub fn continues(&self, recorded: Incarnation) -> bool {
        let oldest = self.follows.last().copied().unwrap_or(self.incarnation);
        // If `recorded` is older than all of `follows`, the caller's registry is merely behind.
        recorded == self.incarnation || self.follows.contains(&recorded) || recorded < oldest
    }
}
