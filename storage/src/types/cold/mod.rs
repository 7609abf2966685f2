//! Cold data: the values, and parts of values, that are in scratch files instead of in memory (decisions 0037
//! and 0038).
//!
//! Cold files extend the memory, and are never a source of truth. They have no name, are never synced, and
//! disappear with the process. A start rebuilds them from the slot snapshots and the log. So they have no
//! format, and any data may become cold at any time, even data that are not committed.
//!
//! Like the other limits of the data types, the cold store is global to the process. The modules are listed
//! in layer order, lowest first.

/// What INFO shows about cold data.
mod counters;
/// A cold file, and a place in it.
mod place;
/// Remembers the last few large values that were read.
mod recent_reads;
/// Decides whether data become cold, and appends them to the files.
mod store;
/// Writes many short pieces of data at once.
mod batch;
/// What tests of cold data share.
#[cfg(test)]
pub(crate) mod testing;

pub(crate) use batch::Batch;
pub use counters::Counters;
pub(crate) use place::Place;
pub(crate) use store::{
    ColdShare, Sizes, add_debt, add_uncounted, forget_uncounted, take_debt, without_growth,
};
pub use store::{ColdStore, Cooling, store, thread_growth_bytes};
