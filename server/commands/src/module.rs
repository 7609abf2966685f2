//! MODULE. holdfast has no modules, and says so to clients that look for one before they use its commands.

use holdfast_protocol::command_table::errors::CommandError;
use holdfast_protocol::help;

use crate::context::{CommandResult, DataContext};

/// MODULE LIST, HELP
pub fn module(context: &mut DataContext<'_, '_>) -> CommandResult {
    let DataContext { arguments, reply, .. } = context;
    match (arguments[1].to_ascii_lowercase().as_slice(), &arguments[2..]) {
        (b"list", []) => reply.array(0),
        (b"help", []) => help::reply(reply, arguments),
        _ => return Err(CommandError::unknown_subcommand(arguments)),
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use crate::testing::compare_script;

    #[test]
    #[ignore = "needs redis-server: .ci/run runs it"]
    fn there_are_no_modules_as_in_a_new_redis() {
        compare_script(
            "
            MODULE LIST
            MODULE FOO
            MODULE LIST x
            ",
        );
    }
}
