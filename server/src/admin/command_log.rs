//! SLOWLOG, and Valkey's COMMANDLOG. `SLOWLOG` is `COMMANDLOG` for the type `slow`.

use holdfast_commands::context::CommandResult;
use holdfast_protocol::command_table::arguments::integer;
use holdfast_protocol::command_table::errors::CommandError;
use holdfast_protocol::help;
use holdfast_protocol::resp::ReplyWriter;

use super::context::{Next, NodeContext};
use crate::client::command_log::{CommandLog, CommandLogs};

/// SLOWLOG GET|LEN|RESET|HELP
pub fn slowlog(context: &mut NodeContext<'_, '_, '_>) -> CommandResult<Next> {
    let arguments = context.call.arguments;
    let log = &context.node.diagnostics.command_logs.slow;
    let reply = &mut context.call.reply;
    match (arguments[1].to_ascii_lowercase().as_slice(), &arguments[2..]) {
        (b"get", []) => write_newest(reply, log, 10),
        (b"get", [count]) => write_newest(reply, log, count_of(count)?),
        (b"len", []) => reply.count(log.len()),
        (b"reset", []) => {
            log.reset();
            reply.ok();
        }
        (b"help", []) => help::reply(reply, arguments),
        _ => return Err(CommandError::unknown_subcommand(arguments)),
    }
    Ok(Next::Reply)
}

/// COMMANDLOG GET count type, COMMANDLOG LEN|RESET type, COMMANDLOG HELP
pub fn commandlog(context: &mut NodeContext<'_, '_, '_>) -> CommandResult<Next> {
    let arguments = context.call.arguments;
    let logs = &context.node.diagnostics.command_logs;
    let reply = &mut context.call.reply;
    match (arguments[1].to_ascii_lowercase().as_slice(), &arguments[2..]) {
        (b"get", [count, kind]) => {
            let count = count_of(count)?;
            write_newest(reply, log_named(logs, kind)?, count);
        }
        (b"len", [kind]) => reply.count(log_named(logs, kind)?.len()),
        (b"reset", [kind]) => {
            log_named(logs, kind)?.reset();
            reply.ok();
        }
        (b"help", []) => help::reply(reply, arguments),
        _ => return Err(CommandError::unknown_subcommand(arguments)),
    }
    Ok(Next::Reply)
}

fn log_named<'l>(logs: &'l CommandLogs, name: &[u8]) -> CommandResult<&'l CommandLog> {
    match name.to_ascii_lowercase().as_slice() {
        b"slow" => Ok(&logs.slow),
        b"large-request" => Ok(&logs.large_request),
        b"large-reply" => Ok(&logs.large_reply),
        _ => Err(CommandError::Text(
            "ERR type should be one of the following: slow, large-request, large-reply".into(),
        )),
    }
}

fn count_of(word: &[u8]) -> CommandResult<usize> {
    match integer(word) {
        Ok(-1) => Ok(usize::MAX),
        Ok(count) if count >= 0 => Ok(count as usize),
        _ => Err(CommandError::Text("ERR count should be greater than or equal to -1".into())),
    }
}

fn write_newest(reply: &mut ReplyWriter<'_>, log: &CommandLog, count: usize) {
    let entries = log.newest(count);
    reply.array(entries.len());
    for entry in entries {
        reply.array(6);
        reply.integer(entry.id as i64);
        reply.integer(entry.at_seconds as i64);
        reply.integer(entry.amount as i64);
        reply.array(entry.arguments.len());
        entry.arguments.iter().for_each(|argument| reply.bulk(argument));
        reply.bulk(entry.client_address.as_bytes());
        reply.bulk(&entry.client_name);
    }
}

#[cfg(test)]
mod tests {
    use crate::client::command_log::CommandLog;
    use crate::node::testing::TestNode;
    use crate::request::Outcome;

    /// The name and the amount of each command, oldest first.
    fn logged(log: &CommandLog) -> Vec<String> {
        let all = log.newest(usize::MAX).into_iter().rev();
        all.map(|entry| format!("{} {}", entry.arguments[0].escape_ascii(), entry.amount)).collect()
    }

    #[test]
    fn requests_and_replies_are_logged_from_their_thresholds_on() {
        let limits = ["--commandlog-request-larger-than", "31", "--commandlog-reply-larger-than", "11"];
        let test = TestNode::open(&[&["--port", "0"][..], &limits].concat());
        let (mut client, mut waits, logs) =
            (test.client(), test.client(), &test.node.diagnostics.command_logs);
        for command in
            ["SET k 1234", "GET k", "SET k 12345", "GET k", "MULTI", "APPEND k 678", "GET k", "EXEC"]
        {
            client.call(command);
        }
        let Outcome::Blocked(_blocked) = waits.request("BLPOP l 0") else { panic!("the list is empty") };
        client.call("RPUSH l x");
        assert_eq!(logged(&logs.large_request), ["SET 31", "APPEND 32"]);
        assert_eq!(logged(&logs.large_reply), ["GET 11", "GET 14", "BLPOP 18"]);
    }

    #[test]
    fn each_type_has_its_own_log_and_slowlog_is_the_type_slow() {
        let test = TestNode::standalone();
        let mut client = test.client();
        client.call("CONFIG SET commandlog-execution-slower-than 0 commandlog-slow-execution-max-len 2");
        client.call("CONFIG SET commandlog-reply-larger-than 0 commandlog-large-reply-max-len 3");
        client.call("CONFIG SET commandlog-request-larger-than -1");
        client.call("ECHO newest");
        let newest = client.call("COMMANDLOG GET 1 large-reply");
        assert!(
            newest.starts_with("[[2 ") && newest.ends_with(" 12 [ECHO newest] 127.0.0.1:1 ]]"),
            "{newest}"
        );
        for (command, expected) in [
            ("CONFIG GET slowlog-max-len", "[slowlog-max-len 2]"),
            ("SLOWLOG LEN", "2"),
            ("COMMANDLOG LEN Slow", "2"),
            ("COMMANDLOG LEN large-reply", "3"),
            ("COMMANDLOG LEN large-request", "0"),
            ("COMMANDLOG RESET slow", "OK"),
            ("SLOWLOG LEN", "1"),
            ("COMMANDLOG LEN large-reply", "3"),
            ("COMMANDLOG GET -2 other", "ERR count should be greater than or equal to -1"),
            ("COMMANDLOG LEN 1", "ERR type should be one of the following: slow, large-request, large-reply"),
        ] {
            assert_eq!(client.call(command), expected, "{command}");
        }
    }
}
