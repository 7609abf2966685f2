//! PING and ECHO.

use holdfast_protocol::command_table::errors::CommandError;

use super::context::{CommandResult, DataContext};

/// `PING [message]`
pub fn ping(context: &mut DataContext<'_, '_>) -> CommandResult {
    match context.arguments {
        [_] => context.reply.simple("PONG"),
        [_, message] => context.reply.bulk(message),
        _ => return Err(CommandError::wrong_arity(context.arguments)),
    }
    Ok(())
}

/// ECHO message
pub fn echo(context: &mut DataContext<'_, '_>) -> CommandResult {
    context.reply.bulk(context.arguments[1]);
    Ok(())
}
