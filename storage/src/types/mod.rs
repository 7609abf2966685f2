//! The data types: what a key can hold, in memory. A small collection is packed into one block of bytes. A
//! large collection is a table or a tree that grows without pausing commands. Clients see the encoding only
//! in OBJECT ENCODING. The modules are listed in layer order, lowest first.

/// Directives that data types and data commands read, such as the sizes of small collections.
pub mod limits;
/// Frees the memory of huge collections on threads of their own.
pub mod deferred_free;
/// The data that are in scratch files instead of in memory.
pub mod cold;
/// When a key was last used, and how often.
pub mod last_use;
/// Prefetch hints for the processor.
pub mod prefetch;
/// A heap block of any length behind a pointer of eight bytes.
pub(crate) mod heap_block;
/// Moves the blocks of a data structure to newly allocated memory, in short steps.
pub mod relocation;
/// A vector in chunks: growth never moves more than one chunk of elements.
mod chunked_vec;
/// Strings stored back to back in one run of bytes.
pub(crate) mod packed;
/// The elements of one segment of a table.
mod segment_table;
/// Hashes of keys, and the order in which scans visit keys.
pub mod key_hash;
/// A hash table that grows without a pause and whose scans survive growth.
pub(crate) mod table;
/// An ordered sequence with ranks.
pub(crate) mod rank_tree;
/// Indexes of expiry times.
pub(crate) mod expiries;
/// Storage for the members of a large sorted set; each has a number.
mod member_store;
/// How a long string grows.
mod long_string;
/// Hashes: field → value.
pub(crate) mod hash;
/// Byte offsets of the last elements of a list, which make RPOP cheap.
mod tail_offsets;
/// Lists.
pub(crate) mod list;
/// Sets.
pub(crate) mod set;
/// Sorted sets: members ordered by score.
pub(crate) mod sorted_set;
/// Streams: entries ordered by ID, and the consumer groups that read them.
pub mod stream;
/// The list of the data types that are known only through a trait.
pub mod extension_types;
/// A value of any type, owned or borrowed.
pub(crate) mod value;
/// FORMAT: one value as bytes.
pub mod value_format;
/// A value that is in a cold file as a whole.
pub(crate) mod cold_value;
/// A key with its value, expiry and last use, in one block.
pub(crate) mod entry;
/// Digests of values, to compare the members of a shard.
pub mod digest;

pub use cold_value::ReadValue;
pub use extension_types::Extension;
pub use hash::{Hash, LiveHash};
pub use holdfast_json::Json;
pub use list::{Element, List};
pub use set::Set;
pub use sorted_set::{LexBound, ScoreBound, SortedSet};
pub use stream::Stream;
pub use value::{StringRef, Type, Value, ValueRef};
