//! CLIENT: lists and controls connections, and stores what clients tell about themselves.

use std::fmt::Write as _;
use std::sync::atomic::Ordering::Relaxed;

use crate::clients::ClientInfo;
use crate::command_table::CommandId;
use crate::command_table::arguments::integer;
use crate::command_table::errors::CommandError;
use crate::commands::client_filter::ClientFilter;
use crate::commands::connection::check_name;
use crate::commands::context::{CommandResult, Next, NodeContext};
use crate::commands::help;
use crate::commands::tracking;
use crate::pause::PauseMode;
use crate::pubsub::SubscriptionKind;
use crate::session::ReplyMode;

/// CLIENT subcommand …
pub fn client(context: &mut NodeContext<'_, '_, '_>) -> CommandResult<Next> {
    let arguments = context.call.arguments;
    let subcommand = arguments[1].to_ascii_lowercase();
    match (subcommand.as_slice(), &arguments[2..]) {
        (b"id", []) => context.call.reply.integer(context.session.info.id as i64),
        (b"info", []) => {
            let line =
                describe(&context.session.info, context.call.data.now_ms(), &CallingClient::new(context));
            context.call.reply.verbatim(b"txt", format!("{line}\n").as_bytes());
        }
        (b"list", filters) => list(context, filters)?,
        (b"getname", []) => {
            let name = context.session.info.name.lock().clone();
            if name.is_empty() { context.call.reply.null() } else { context.call.reply.bulk(&name) }
        }
        (b"setname", [name]) => {
            check_name(name)?;
            *context.session.info.name.lock() = name.to_vec();
            context.call.reply.ok();
        }
        (b"setinfo", [attribute, value]) => set_info(context, attribute, value)?,
        (b"capa", capabilities) => {
            // Unknown ones are ignored, so that a newer client can name all that it has.
            if capabilities.iter().any(|word| word.eq_ignore_ascii_case(b"redirect")) {
                context.session.info.follows_redirects.store(true, Relaxed);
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
            context.session.info.no_evict.store(on_or_off(switch)?, Relaxed);
            context.call.reply.ok();
        }
        (b"no-touch", [switch]) => {
            context.session.no_touch = on_or_off(switch)?;
            context.session.info.no_touch.store(context.session.no_touch, Relaxed);
            context.call.reply.ok();
        }
        (b"unblock", [id, how @ ..]) => unblock(context, id, how)?,
        (b"getredir", []) => tracking::redirection(context),
        (b"tracking", [_, ..]) => tracking::tracking(context)?,
        (b"trackinginfo", []) => tracking::tracking_info(context),
        (b"caching", [wanted]) => tracking::caching(context, wanted)?,
        (b"help", []) => help::reply(
            &mut context.call.reply,
            "CLIENT",
            &[
                "CACHING (YES|NO)",
                "CAPA <option> [options ...]",
                "    REDIRECT: a replica without a cluster sends this client to its master.",
                "GETNAME",
                "GETREDIR",
                "ID",
                "INFO",
                "KILL <ip:port>",
                "KILL <option> <value> [<option> <value> [...]]",
                "LIST [<option> <value> [...]]",
                "    Options of KILL and LIST: SKIPME (YES|NO), MAXAGE <seconds>, IDLE <seconds>, and these,",
                "    also with NOT- before them: ID <id> [...], TYPE, USER, ADDR, LADDR, IP, NAME, FLAGS,",
                "    LIB-NAME, LIB-VER, DB, CAPA.",
                "NO-EVICT (ON|OFF)",
                "NO-TOUCH (ON|OFF)",
                "PAUSE <timeout> [WRITE|ALL]",
                "REPLY (ON|OFF|SKIP)",
                "SETINFO <LIB-NAME|LIB-VER> <value>",
                "SETNAME <name>",
                "TRACKING (ON|OFF) [REDIRECT <id>] [BCAST] [PREFIX <prefix> [...]] [OPTIN] [OPTOUT] [NOLOOP]",
                "TRACKINGINFO",
                "UNBLOCK <clientid> [TIMEOUT|ERROR]",
                "UNPAUSE",
            ],
        ),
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
    let has_ended_replica_wait = client.as_ref().is_some_and(|client| client.replica_wait.end(with_error));
    let blocked = client.and_then(|client| client.blocked.lock().clone());
    let error = b"-UNBLOCKED client unblocked via CLIENT UNBLOCK\r\n";
    let is_ended = blocked.is_some_and(|blocked| match with_error {
        true => blocked.end_with(error.to_vec()),
        false => blocked.time_out(),
    });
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

/// The client that sent this CLIENT command. Its statistics do not include the current request yet.
struct CallingClient {
    id: u64,
    command: &'static str,
    request_bytes: usize,
}

impl CallingClient {
    fn new(context: &NodeContext<'_, '_, '_>) -> Self {
        let arguments = context.call.arguments;
        let digits = |number: usize| number.checked_ilog10().map_or(1, |log| log as usize + 1);
        let bytes = |word: &&[u8]| digits(word.len()) + word.len() + 5;
        Self {
            id: context.session.info.id,
            command: CommandId::Client.spec_for(arguments).name,
            request_bytes: digits(arguments.len()) + 3 + arguments.iter().map(bytes).sum::<usize>(),
        }
    }
}

/// Formats one client as a line of CLIENT LIST. The fields are in Redis's order; the newer `watch` and
/// `capa` come last.
fn describe(client: &ClientInfo, now_ms: u64, caller: &CallingClient) -> String {
    let (mut command, mut request_bytes) = (client.last_command(), client.query_buffer_bytes.load(Relaxed));
    if client.id == caller.id {
        (command, request_bytes) = (caller.command, caller.request_bytes);
    }
    let mut line = String::new();
    let seconds_since = |then_ms: u64| now_ms.saturating_sub(then_ms) / 1000;
    let queued = client.queued.load(Relaxed);
    let flags = client.flags();
    let (library, version) = client.library.lock().clone();
    let output = client.output_buffer_bytes.load(Relaxed);
    write!(
        line,
        "id={} addr={} laddr={} fd=-1 name={} age={} idle={} flags={flags} db={} sub={} psub={} ssub={} multi={} qbuf={} \
         qbuf-free=0 argv-mem=0 multi-mem={} rbs=0 rbp=0 obl=0 oll=0 omem={output} tot-mem={} events=r cmd={} user=default \
         redir=-1 resp={} lib-name={} lib-ver={} watch={} capa={}",
        client.id,
        client.address,
        client.local_address,
        String::from_utf8_lossy(&client.name.lock()),
        seconds_since(client.connected_at_ms),
        seconds_since(client.last_command_at_ms.load(Relaxed)),
        client.database.load(Relaxed),
        client.subscription_counts[SubscriptionKind::Channel as usize].load(Relaxed),
        client.subscription_counts[SubscriptionKind::Pattern as usize].load(Relaxed),
        client.subscription_counts[SubscriptionKind::ShardChannel as usize].load(Relaxed),
        queued as i64 - 1,
        request_bytes,
        client.queued_bytes.load(Relaxed),
        client.memory_bytes(),
        command,
        if client.resp3.load(Relaxed) { 3 } else { 2 },
        String::from_utf8_lossy(&library),
        String::from_utf8_lossy(&version),
        client.watched.load(Relaxed),
        client.capabilities(),
    )
    .expect("writing to a String cannot fail");
    line
}

fn list(context: &mut NodeContext<'_, '_, '_>, filters: &[&[u8]]) -> CommandResult {
    let chosen = ClientFilter::parse(filters, context.node.databases.count)?.choose(context, false);
    let now_ms = context.call.data.now_ms();
    let caller = CallingClient::new(context);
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
    let mut library = context.session.info.library.lock();
    match shown.as_str() {
        "lib-name" => library.0 = value.to_vec(),
        "lib-ver" => library.1 = value.to_vec(),
        _ => {
            let text = format!("ERR Unrecognized option '{}'", String::from_utf8_lossy(attribute));
            return Err(CommandError::Text(text.into()));
        }
    }
    drop(library);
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
    let own_id = context.session.info.id;
    if let [address] = filters {
        let address = String::from_utf8_lossy(address);
        let found =
            context.node.clients.all().into_iter().find(|client| client.address.to_string() == address);
        let Some(found) = found else { return Err(CommandError::Text("ERR No such client".into())) };
        context.call.reply.ok();
        if found.id == own_id {
            return Ok(Next::Close);
        }
        found.kill();
        return Ok(Next::Reply);
    }
    let chosen = ClientFilter::parse(filters, context.node.databases.count)?.choose(context, true);
    chosen.iter().filter(|client| client.id != own_id).for_each(|client| client.kill());
    context.call.reply.integer(chosen.len() as i64);
    Ok(if chosen.iter().any(|client| client.id == own_id) { Next::Close } else { Next::Reply })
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
    use crate::request::Outcome;
    use crate::test_node::TestNode;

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
}
