//! Parses the LEFT or RIGHT argument of list commands.

use holdfast_protocol::command_table::arguments::is;
use holdfast_protocol::command_table::errors::CommandError;
use holdfast_storage::mutation::ListEnd;

use crate::context::CommandResult;

/// Reads LEFT or RIGHT.
pub fn end_of(word: &[u8]) -> CommandResult<ListEnd> {
    if is(word, "LEFT") {
        Ok(ListEnd::Left)
    } else if is(word, "RIGHT") {
        Ok(ListEnd::Right)
    } else {
        Err(CommandError::Syntax)
    }
}
