//! COMMAND, answered from the command table.

use holdfast_protocol::command_table::arguments::is;
use holdfast_protocol::command_table::command_replies;
use holdfast_protocol::help;

use crate::context::{CommandResult, DataContext};

/// `COMMAND [subcommand …]`
pub fn command(context: &mut DataContext<'_, '_>) -> CommandResult {
    if matches!(context.arguments, [_, word] if is(word, "HELP")) {
        help::reply(&mut context.reply, context.arguments);
        return Ok(());
    }
    command_replies::command(context.arguments, &mut context.reply)
}
