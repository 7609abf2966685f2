//! Indexes over hashes and JSON documents, with the commands of Redis's search module.
//!
//! A search shows the data at one point in time. The result includes every acknowledged write, and no write
//! that a failover can roll back. The definitions of the indexes are logged like keys, and each node derives
//! the indexes from its own slots. This crate cannot depend on the node, a client or a socket. Modules in
//! layer order, lowest first.

/// Parses the options of a command, and formats the error messages for them.
mod options;
/// The time by which a command with TIMEOUT must have ended.
mod deadline;
/// The languages of texts, and their stemmers.
mod language;
/// Divides a text into words and stems.
mod words;
/// Compressed vectors, with which a search rules out most candidates without reading the full vectors.
mod sketch;
/// Vectors and their distances.
mod vector;
/// What FT.CREATE defines.
mod schema;
/// FORMAT: how definitions are stored.
pub mod definitions;
/// The schemas of all indexes, and which of them cover a key.
mod catalog;
/// Finds the values of a key that an index reads, within a limit for all indexes together.
mod sources;
/// What an index keeps of one key.
mod document;
/// The language of queries.
mod query;
/// Replies that describe something.
mod item;
/// Describes a parsed query.
mod outline;
/// Measures the stages of a search.
mod profiler;
/// One index.
mod index;
/// Values in replies.
mod cell;
/// The rows of aggregations.
mod rows;
/// The results of aggregations that clients read piece by piece.
mod cursors;
/// All indexes of a node, and their stages.
mod indexes;
/// Puts the changes of a command into the indexes.
mod publish;
/// Fills indexes with the keys that already exist.
mod build;
/// Moves the indexes to newly allocated memory.
mod defrag;
/// Limits the memory in which searches collect their results.
mod row_memory;
/// The context of a search command.
mod context;
/// Keeps the best matches of a search for its next attempt.
mod shortlist;
/// Finds the documents that match at one point in time.
mod moment;
/// The values that a command can return, and sort by.
mod property;
/// HIGHLIGHT and SUMMARIZE.
mod excerpts;
/// FT.SEARCH.
mod search;
/// FT.AGGREGATE, FT.HYBRID and FT.CURSOR.
mod aggregate;
/// Estimates the memory of an index before it is built.
mod estimate;
/// FT.CREATE, FT.ALTER, FT.DROPINDEX and aliases.
mod administration;
/// FT.TAGVALS.
mod tag_values;
/// FT.EXPLAIN, FT.EXPLAINCLI and FT.PROFILE.
mod explain;
/// FT.INFO and FT._LIST.
mod info;

pub use administration::{aliasadd, aliasdel, aliasupdate, alter, create, dropindex};
pub use aggregate::{aggregate, check_aggregation, cursor, hybrid};
pub use context::{SearchContext, SearchHandler};
pub use cursors::Origin;
pub use deadline::Deadline;
pub use explain::{explain, explaincli, profile};
pub use indexes::{IndexStatus, Indexes};
pub use info::{info, list};
pub use query::Limit;
pub use search::search;
pub use tag_values::tagvals;

/// Tests that a repeated search does not repeat its work.
#[cfg(test)]
mod retry_tests;
#[cfg(test)]
mod tests;
