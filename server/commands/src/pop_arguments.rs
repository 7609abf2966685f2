//! The arguments of LMPOP and ZMPOP: `numkeys key [key …] <end> [COUNT count]`.

use std::ops::Range;

use holdfast_protocol::command_table::arguments::{OptionReader, at_least};
use holdfast_protocol::command_table::errors::CommandError;
use holdfast_protocol::resp::Arguments;

use crate::context::CommandResult;

/// The parsed arguments of LMPOP or ZMPOP.
pub struct MultiPop<End> {
    /// Indexes of the keys among the arguments.
    pub keys: Range<usize>,
    /// The end from which elements are popped.
    pub end: End,
    /// Maximum number of elements to pop; at least 1.
    pub count: u64,
}

impl<End> MultiPop<End> {
    /// Parses the arguments. `end_of` parses the word for the end.
    ///
    /// # Errors
    /// Redis's error texts, checked in Redis's order.
    pub fn parse(
        arguments: Arguments<'_>,
        end_of: impl Fn(&[u8]) -> CommandResult<End>,
    ) -> CommandResult<Self> {
        let number = at_least(arguments[1], 1, "ERR numkeys should be greater than 0")?;
        let end_index = usize::try_from(number).unwrap_or(usize::MAX).saturating_add(2);
        if end_index >= arguments.len() {
            return Err(CommandError::Syntax);
        }
        let end = end_of(arguments[end_index])?;
        let mut count = None;
        let mut options = OptionReader::after(arguments, end_index + 1);
        while options.next_word().is_some() {
            if count.is_some() || !options.is("COUNT") {
                return Err(options.refuse());
            }
            count = Some(at_least(options.value()?, 1, "ERR count should be greater than 0")?);
        }
        Ok(Self { keys: 2..end_index, end, count: count.unwrap_or(1) })
    }
}
