//! COMMAND, answered from the command table.

use crate::command_table::arguments::is;
use crate::command_table::command_replies;
use crate::commands::context::{CommandResult, DataContext};
use crate::commands::help;

/// COMMAND [subcommand …]
pub fn command(context: &mut DataContext<'_, '_>) -> CommandResult {
    if matches!(context.arguments, [_, word] if is(word, "HELP")) {
        help::reply(&mut context.reply, context.arguments);
        return Ok(());
    }
    command_replies::command(context.arguments, &mut context.reply)
}
