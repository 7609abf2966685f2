//! Scalable Bloom filters. A filter remembers which elements were added, in a few bits for each. It never
//! forgets an element, but it may claim to contain one that was never added: a *false positive*.
//!
//! A filter consists of *layers*, each of which has room for a fixed number of elements. When the last layer
//! is full, a larger one is added. The commands are in the folder `commands`, which is compiled as a part of
//! the crate `holdfast-commands`. The modules are listed in layer order, lowest first.

/// FORMAT: the hash function, and the bits that an element sets.
mod hash;
/// An array of bits in shared blocks.
mod bits;
/// The size of each layer.
mod sizing;
/// FORMAT: a filter's operations and items.
mod format;
/// The filter, and how operations change it.
mod filter;
/// Decides what adding elements will do, before anything changes.
mod plan;
/// The chunks of BF.SCANDUMP and BF.LOADCHUNK.
pub mod chunks;

pub use filter::{Filter, Layer};
pub use plan::{Answer, Plan, TooLarge};
pub use sizing::{BYTES_MAX, CAPACITY_MAX, ERROR_RATE_MIN, EXPANSION_MAX, Settings, Shape};

#[cfg(test)]
mod tests;
