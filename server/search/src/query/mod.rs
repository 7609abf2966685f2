//! The query language, in dialects 1 and 2 of the search module.

/// The parts of a query.
mod syntax;
/// Tests one document against a query, without an index.
mod evaluate;
/// Computes how well a document matches.
mod score;
/// Finds the nearest vectors.
mod nearest;
/// Reads the words, numbers and strings of a query.
mod tokens;
/// Reads a query.
mod parse;

pub use evaluate::Limit;
pub(crate) use evaluate::{Evaluator, Statistics, Work};
pub(crate) use nearest::ordered;
pub(crate) use parse::Settings;
pub(crate) use syntax::{Condition, Pattern, Probe, Query, Scorer, Words};
