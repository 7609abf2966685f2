//! Logs commands that change the node or delete a lot of data at once, with the client that sent them. After
//! an incident the log says who did it.

use crate::clients::ClientInfo;
use crate::command_log;
use crate::command_table::arguments::is;
use crate::command_table::{CommandSpec, Flag};
use crate::resp::{Arguments, quoting};

/// Subcommands of DEBUG that change nothing. The command table has no rows for them.
const DEBUG_VIEWS: [&str; 3] = ["DIGEST", "OBJECT", "HELP"];

/// Logs the command if its row says so. Passwords are left out.
pub fn log_command(spec: &CommandSpec, arguments: Arguments<'_>, client: &ClientInfo) {
    if !is_logged(spec, arguments) {
        return;
    }
    let is_plain =
        |word: &[u8]| !word.is_empty() && word.iter().all(|byte| byte.is_ascii_graphic() && *byte != b'"');
    let shown = |word: &Vec<u8>| {
        if is_plain(word) { String::from_utf8_lossy(word).into_owned() } else { quoting::quoted(word) }
    };
    let words: Vec<String> = command_log::shorten(arguments).iter().map(shown).collect();
    let (user, name) =
        (client.user.lock().clone(), String::from_utf8_lossy(&client.name.lock()).into_owned());
    tracing::info!(client = %client.address, %user, name, command = words.join(" "), "a command that changes this node");
}

fn is_logged(spec: &CommandSpec, arguments: Arguments<'_>) -> bool {
    let is_view = || {
        let word = arguments.get(1).copied().unwrap_or_default();
        spec.name == "debug" && DEBUG_VIEWS.iter().any(|view| is(word, view))
    };
    spec.has(Flag::Audited) && !is_view()
}

#[cfg(test)]
mod tests {
    use crate::command_table::resolve;

    #[test]
    fn commands_that_change_the_node_are_logged() {
        let is_logged = |request: &str| {
            let words: Vec<&[u8]> = request.split(' ').map(str::as_bytes).collect();
            let (_, spec) = resolve(&words).expect("a command");
            super::is_logged(spec, &words)
        };
        for request in ["flushall", "config SET maxmemory 1", "cluster failover", "DEBUG panic"] {
            assert!(is_logged(request), "{request}");
        }
        for request in ["config get *", "cluster SLOTS", "cluster getslotmigrations", "get k", "debug digest"]
        {
            assert!(!is_logged(request), "{request}");
        }
    }
}
