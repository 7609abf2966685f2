//! CLIENT: lists and controls connections, and stores what clients report about themselves.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use holdfast_commands::context::CommandResult;
use holdfast_protocol::command_table::CommandId;
use holdfast_protocol::command_table::arguments::integer;
use holdfast_protocol::command_table::errors::CommandError;
use holdfast_protocol::help;
use holdfast_protocol::resp::ReplyWriter;

use super::client_filter::ClientFilter;
use super::connection::check_name;
use super::context::{Next, NodeContext, encoded};
use super::tracking;
use crate::client::client_line::{CallingClient, describe};
use crate::client::clients::ClientInfo;
use crate::client::pause::PauseMode;
use crate::client::session::ReplyMode;
use crate::platform;

/// CLIENT subcommand …
pub fn client(context: &mut NodeContext<'_, '_, '_>) -> CommandResult<Next> {
    let arguments = context.call.arguments;
    let subcommand = arguments[1].to_ascii_lowercase();
    match (subcommand.as_slice(), &arguments[2..]) {
        (b"id", []) => context.call.reply.integer(context.session.info.id as i64),
        (b"info", []) => {
            let line = describe(&context.session.info, context.call.data.now_ms(), &calling_client(context));
            context.call.reply.verbatim(b"txt", format!("{line}\n").as_bytes());
        }
        (b"list", filters) => list(context, filters)?,
        (b"getname", []) => {
            let name = context.session.info.name.get();
            if name.is_empty() { context.call.reply.null() } else { context.call.reply.bulk(&name) }
        }
        (b"setname", [name]) => {
            check_name(name)?;
            context.session.set_name(name);
            context.call.reply.ok();
        }
        (b"setinfo", [attribute, value]) => set_info(context, attribute, value)?,
        (b"capa", capabilities) => {
            // Unknown capabilities are ignored, so that a newer client can announce all of its own.
            if capabilities.iter().any(|word| word.eq_ignore_ascii_case(b"redirect")) {
                context.session.info.options.follows_redirects.store(true, Relaxed);
            }
            context.call.reply.ok();
        }
        (b"reply", [mode]) => return reply_mode(context, mode),
        (b"kill", filters) if !filters.is_empty() => return kill(context, filters),
        (b"pause", [timeout, mode @ ..]) => pause(context, timeout, mode)?,
        (b"unpause", []) => {
            context.node.pause.unpause_clients();
            context.call.reply.ok();
        }
        (b"no-evict", [switch]) => {
            context.session.info.options.no_evict.store(on_or_off(switch)?, Relaxed);
            context.call.reply.ok();
        }
        (b"no-touch", [switch]) => {
            context.session.set_no_touch(on_or_off(switch)?);
            context.call.reply.ok();
        }
        (b"unblock", [id, how @ ..]) => unblock(context, id, how)?,
        (b"getredir", []) => tracking::redirection(context),
        (b"tracking", [_, ..]) => tracking::tracking(context)?,
        (b"trackinginfo", []) => tracking::tracking_info(context),
        (b"caching", [wanted]) => tracking::caching(context, wanted)?,
        (b"help", []) => help::reply(&mut context.call.reply, arguments),
        _ => return Err(CommandError::unknown_subcommand(arguments)),
    }
    Ok(Next::Reply)
}

/// CLIENT UNBLOCK: ends the wait of a blocked client as if its time were up, or with an error.
fn unblock(context: &mut NodeContext<'_, '_, '_>, id: &[u8], how: &[&[u8]]) -> CommandResult {
    let id = integer(id)?;
    let with_error = match how {
        [] => false,
        [word] if word.eq_ignore_ascii_case(b"timeout") => false,
        [word] if word.eq_ignore_ascii_case(b"error") => true,
        [_] => {
            return Err(CommandError::Text("ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR".into()));
        }
        _ => return Err(CommandError::Syntax),
    };
    let client = u64::try_from(id).ok().and_then(|id| context.node.clients.get(id));
    let has_ended_replica_wait =
        client.as_ref().is_some_and(|client| client.wait.for_replicas.end(with_error));
    let blocked = client.and_then(|client| client.wait.blocked.lock().clone());
    let error = b"-UNBLOCKED client unblocked via CLIENT UNBLOCK\r\n";
    let is_ended =
        blocked.is_some_and(
            |blocked| if with_error { blocked.end_with(error.to_vec()) } else { blocked.time_out() },
        );
    context.call.reply.integer(i64::from(is_ended || has_ended_replica_wait));
    Ok(())
}

fn on_or_off(word: &[u8]) -> CommandResult<bool> {
    match word.to_ascii_lowercase().as_slice() {
        b"on" => Ok(true),
        b"off" => Ok(false),
        _ => Err(CommandError::Syntax),
    }
}

/// The client that has sent this CLIENT command.
fn calling_client(context: &NodeContext<'_, '_, '_>) -> CallingClient {
    let arguments = context.call.arguments;
    let digits = |number: usize| number.checked_ilog10().map_or(1, |log| log as usize + 1);
    let bytes = |word: &&[u8]| digits(word.len()) + word.len() + 5;
    CallingClient {
        id: context.session.info.id,
        command: CommandId::Client.spec_for(arguments).name,
        request_bytes: digits(arguments.len()) + 3 + arguments.iter().map(bytes).sum::<usize>(),
    }
}

fn list(context: &mut NodeContext<'_, '_, '_>, filters: &[&[u8]]) -> CommandResult {
    let chosen = ClientFilter::parse(filters, context.node)?.choose(context, false);
    let now_ms = context.call.data.now_ms();
    let caller = calling_client(context);
    let text: String = chosen.iter().map(|client| describe(client, now_ms, &caller) + "\n").collect();
    context.call.reply.verbatim(b"txt", text.as_bytes());
    Ok(())
}

fn set_info(context: &mut NodeContext<'_, '_, '_>, attribute: &[u8], value: &[u8]) -> CommandResult {
    let shown = String::from_utf8_lossy(attribute).to_ascii_lowercase();
    if check_name(value).is_err() {
        let text = format!("ERR {shown} cannot contain spaces, newlines or special characters.");
        return Err(CommandError::Text(text.into()));
    }
    match shown.as_str() {
        "lib-name" => context.session.info.library.name.set(value),
        "lib-ver" => context.session.info.library.version.set(value),
        _ => {
            let text = format!("ERR Unrecognized option '{}'", String::from_utf8_lossy(attribute));
            return Err(CommandError::Text(text.into()));
        }
    }
    context.call.reply.ok();
    Ok(())
}

fn reply_mode(context: &mut NodeContext<'_, '_, '_>, mode: &[u8]) -> CommandResult<Next> {
    context.session.reply_mode = match mode.to_ascii_lowercase().as_slice() {
        b"on" => {
            context.call.reply.ok();
            ReplyMode::On
        }
        b"off" => ReplyMode::Off,
        b"skip" if context.session.reply_mode == ReplyMode::Off => ReplyMode::Off,
        b"skip" => ReplyMode::SkipNext,
        _ => return Err(CommandError::Syntax),
    };
    Ok(Next::Reply)
}

/// CLIENT KILL in both forms. If the caller is among those killed, its connection is closed after the reply.
fn kill(context: &mut NodeContext<'_, '_, '_>, filters: &[&[u8]]) -> CommandResult<Next> {
    if let [address] = filters {
        let address = String::from_utf8_lossy(address);
        let found =
            context.node.clients.all().into_iter().find(|client| client.address.to_string() == address);
        let Some(found) = found else { return Err(CommandError::Text("ERR No such client".into())) };
        return Ok(disconnect(context, vec![found], |reply| reply.ok()));
    }
    let mut chosen = ClientFilter::parse(filters, context.node)?.choose(context, true);
    chosen.retain(|client| !client.killed.load(Relaxed));
    let count = chosen.len() as i64;
    Ok(disconnect(context, chosen, |reply| reply.integer(count)))
}

/// Disconnects the clients, and replies once they are gone, so that they no longer appear in any list or
/// count.
fn disconnect(
    context: &mut NodeContext<'_, '_, '_>,
    mut clients: Vec<Arc<ClientInfo>>,
    write: impl FnOnce(&mut ReplyWriter<'_>),
) -> Next {
    /// Maximum time to wait for the clients to go, ms. A killed client that takes longer runs no further
    /// request anyway.
    const GONE_MS_MAX: u64 = 1000;
    let has_caller = clients.extract_if(.., |client| client.id == context.session.info.id).count() > 0;
    clients.iter().for_each(|client| client.kill());
    if has_caller || context.in_transaction {
        write(&mut context.call.reply);
        return if has_caller { Next::Close } else { Next::Reply };
    }
    let node = context.node.clone();
    let reply = encoded(context.session.protocol, write);
    Next::reply_later(async move {
        let until_ms = platform::monotonic_ms() + GONE_MS_MAX;
        for client in clients {
            let is_over = || node.clients.get(client.id).is_none() || platform::monotonic_ms() >= until_ms;
            platform::wait_until(1, is_over).await;
        }
        reply
    })
}

fn pause(context: &mut NodeContext<'_, '_, '_>, timeout: &[u8], mode: &[&[u8]]) -> CommandResult {
    let mode = match mode {
        [] => PauseMode::All,
        [word] if word.eq_ignore_ascii_case(b"all") => PauseMode::All,
        [word] if word.eq_ignore_ascii_case(b"write") => PauseMode::Writes,
        _ => return Err(CommandError::Text("ERR CLIENT PAUSE mode must be WRITE or ALL".into())),
    };
    let timeout_ms = match integer(timeout) {
        Ok(ms) if ms < 0 => return Err(CommandError::Text("ERR timeout is negative".into())),
        Ok(ms) => ms as u64,
        Err(_) => return Err(CommandError::Text("ERR timeout is not an integer or out of range".into())),
    };
    let until_ms = context.call.data.now_ms().saturating_add(timeout_ms);
    if i64::try_from(until_ms).is_err() {
        return Err(CommandError::Text("ERR timeout is out of range".into()));
    }
    context.node.pause.pause_clients(mode, until_ms);
    context.call.reply.ok();
    Ok(())
}

#[cfg(test)]
mod tests {
    use crate::node::testing::TestNode;
    use crate::request::Outcome;

    #[test]
    fn a_pause_of_all_commands_can_be_ended() {
        let test = TestNode::standalone();
        let (mut one, mut other) = (test.client(), test.client());
        assert_eq!(one.call("CLIENT PAUSE 9223372036854775807"), "ERR timeout is out of range");
        assert_eq!(one.call("CLIENT PAUSE 600000"), "OK");
        assert!(matches!(other.request("PING"), Outcome::RetryAfter(_)));
        assert!(matches!(other.request("CLIENT UNPAUSE"), Outcome::Done));
        assert_eq!(other.call("PING"), "PONG");
    }

    #[test]
    fn client_info_shows_where_invalidations_are_sent() {
        let test = TestNode::standalone();
        let (_first, mut client) = (test.client(), test.client());
        for (options, expected) in
            [("ON REDIRECT 1", " redir=1 "), ("OFF", " redir=-1 "), ("ON", " redir=0 ")]
        {
            assert_eq!(client.call(&format!("CLIENT TRACKING {options}")), "OK");
            assert!(client.call("CLIENT INFO").contains(expected), "{options}");
        }
    }

    #[test]
    fn with_no_touch_only_touch_resets_the_idle_time_of_a_key() {
        let test = TestNode::standalone();
        let mut client = test.client();
        assert_eq!(client.call("SET key 1"), "OK");
        for (switch, read, stays_idle) in [
            ("ON", "GET key", true),
            ("ON", "MGET key missing key", true),
            ("ON", "EVAL return(redis.call('STRLEN',KEYS[1])) 1 key", true),
            ("ON", "TOUCH key", false),
            ("OFF", "GET key", false),
        ] {
            let restore = "return(redis.call('RESTORE',KEYS[1],0,redis.call('DUMP',KEYS[1]),'REPLACE','IDLETIME',90000))";
            assert_eq!(client.call(&format!("EVAL {restore} 1 key")), "OK");
            assert_eq!(client.call(&format!("CLIENT NO-TOUCH {switch}")), "OK");
            assert!(!client.call(read).starts_with("ERR"), "{read}");
            let idle_seconds: u64 = client.call("OBJECT IDLETIME key").parse().unwrap();
            assert_eq!(idle_seconds >= 90_000, stays_idle, "{switch} {read}");
        }
    }
}
