//! Parses the arguments of SORT.

use std::ops::Range;

use holdfast_ids::SlotId;
use holdfast_protocol::command_table::arguments::OptionReader;
use holdfast_protocol::command_table::errors::CommandError;
use holdfast_protocol::glob;

use super::pattern::Pattern;
use crate::context::{CommandResult, DataContext};

/// The parsed arguments of SORT.
pub struct SortQuery<'a> {
    pub by: Option<Pattern<'a>>,
    pub descending: bool,
    /// Whether to sort by bytes and not by numbers.
    pub alpha: bool,
    offset: i64,
    /// A negative number means no limit.
    limit: i64,
    /// The GET patterns. If there are none, the elements themselves are returned.
    pub gets: Vec<Pattern<'a>>,
    /// The key that receives the result.
    pub store: Option<&'a [u8]>,
}

impl<'a> SortQuery<'a> {
    /// Parses the arguments after the key.
    pub fn parse(context: &DataContext<'a, '_>, may_store: bool) -> CommandResult<Self> {
        let by = None;
        let gets = Vec::new();
        let store = None;
        let mut query = Self { by, descending: false, alpha: false, offset: 0, limit: -1, gets, store };
        let mut options = OptionReader::after(context.arguments, 2);
        while options.next_word().is_some() {
            let remaining = options.remaining();
            if options.is("ASC") || options.is("DESC") {
                query.descending = options.is("DESC");
            } else if options.is("ALPHA") {
                query.alpha = true;
            } else if options.is("LIMIT") && remaining > 1 {
                (query.offset, query.limit) = (options.integer()?, options.integer()?);
            } else if options.is("STORE") && remaining > 0 && may_store {
                query.store = Some(options.value()?);
            } else if options.is("BY") && remaining > 0 {
                let text = options.value()?;
                query.by = Some(Pattern::parse(text));
                if query.is_sorted() {
                    check_slot(context, "BY", text)?;
                }
            } else if options.is("GET") && remaining > 0 {
                let text = options.value()?;
                let pattern = Pattern::parse(text);
                if pattern != Pattern::Element {
                    check_slot(context, "GET", text)?;
                }
                query.gets.push(pattern);
            } else {
                return Err(options.refuse());
            }
        }
        Ok(query)
    }

    /// Whether the elements must be sorted. BY with a constant asks for no sorting.
    pub fn is_sorted(&self) -> bool {
        matches!(self.by, None | Some(Pattern::Key { .. }))
    }

    /// Returns the range of positions that LIMIT selects in a sequence of `length` elements.
    pub fn range(&self, length: usize) -> Range<usize> {
        let start = usize::try_from(self.offset).unwrap_or(0).min(length);
        let count = usize::try_from(self.limit).unwrap_or(usize::MAX);
        start..start.saturating_add(count).min(length)
    }
}

/// In a cluster a pattern may only name keys in the slot of the sorted key. Others may be on other nodes.
fn check_slot(context: &DataContext<'_, '_>, option: &str, pattern: &[u8]) -> CommandResult {
    if !context.databases.in_cluster
        || glob::only_slot(pattern) == Some(SlotId::from_key(context.arguments[1]))
    {
        return Ok(());
    }
    let why = "keys formed by the pattern may be in different slots";
    Err(CommandError::Text(format!("ERR {option} option of SORT denied in Cluster mode when {why}.").into()))
}
