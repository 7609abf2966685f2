//! ACL. There is one user, `default`, whose password is `requirepass`. What Redis has for more users is not
//! here.

use crate::command_table::errors::CommandError;
use crate::commands::context::{CommandResult, DataContext};
use crate::commands::help;

const USER: &[u8] = b"default";

/// ACL WHOAMI, USERS, HELP
pub fn acl(context: &mut DataContext<'_, '_>) -> CommandResult {
    let DataContext { arguments, reply, .. } = context;
    match (arguments[1].to_ascii_lowercase().as_slice(), &arguments[2..]) {
        (b"whoami", []) => reply.bulk(USER),
        (b"users", []) => {
            reply.array(1);
            reply.bulk(USER);
        }
        (b"help", []) => {
            let lines = [
                "USERS",
                "    List all the registered usernames.",
                "WHOAMI",
                "    Return the current connection username.",
            ];
            help::reply(reply, "ACL", &lines);
        }
        _ => return Err(CommandError::unknown_subcommand(arguments)),
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use crate::commands::testing::compare_script;

    #[test]
    fn a_client_is_the_default_user_as_in_a_new_redis() {
        compare_script(
            "
            ACL WHOAMI
            ACL USERS
            ACL FOO
            ACL WHOAMI x
            ",
        );
    }
}
