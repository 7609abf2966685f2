//! Rules shared by running scripts and functions: their flags, their time limit, and the client state that
//! they may not change.

use std::sync::Arc;

use holdfast_commands::context::{CommandResult, DataContext};
use holdfast_lua::errors::take_own_limit;
use holdfast_lua::function_libraries::ScriptFlags;
use holdfast_lua::scripts::{CodeKind, TimeLimit};
use holdfast_protocol::command_table::errors::{CommandError, RunAgain};
use holdfast_protocol::resp::Arguments;

use super::redis_call::{Permissions, RedisCalls};
use crate::call::check_script;
use crate::client::session::Session;
use crate::config::Config;
use crate::node::Node;

/// Runs a script or a function: checks its flags, limits its time, and restores what its commands have set
/// for the client.
///
/// # Errors
/// The script's error. [`CommandError::RunAgain`] when the request has to be run again, and
/// [`CommandError::Aborted`] when a limit has ended the script. The caller rolls back in both cases.
pub fn run_limited(
    node: &Arc<Node>,
    session: &mut Session,
    context: &mut DataContext<'_, '_>,
    flags: Option<ScriptFlags>,
    read_only: bool,
    request: Option<Arguments<'_>>,
    work: impl FnOnce(RedisCalls<'_, '_, '_>) -> CommandResult,
) -> CommandResult {
    let config = node.config.snapshot();
    let is_out_of_memory = node.is_out_of_memory(&config);
    if let Some(flags) = flags {
        check_script(flags, node, context.data, &config, read_only, is_out_of_memory)?;
    }
    let read_only = read_only || flags.is_some_and(|flags| flags.no_writes);
    let kind = request.map_or(CodeKind::Script, CodeKind::function);
    let running = node.lua.scripts.begin_with_limits(time_limits(node, &config), kind, Some(session.info.id));
    let selected = session.database();
    let readonly = session.readonly;
    session.group.counted_error = None;
    let may = Permissions {
        change: !read_only,
        use_memory: !is_out_of_memory || flags.is_some_and(|flags| flags.allow_oom),
        // For compatibility, a script without flags may use several slots.
        use_several_slots: flags.is_none_or(|flags| flags.allow_cross_slot_keys),
    };
    // Discard any limit that other Lua work on this thread has hit earlier.
    take_own_limit();
    let result = work(RedisCalls::new(node, session, context, &config, &running, may));
    // A SELECT, a READONLY or a READWRITE in the script ends with the script.
    session.set_readonly(readonly);
    session.select(selected);
    context.data.select(selected);
    let was_long = running.is_long();
    let begins_again = running.begins_again();
    let aborted = running.aborted().map(str::to_owned);
    // The woken requests must find that the script has ended, so that they queue for its slots.
    drop(running);
    if was_long {
        node.lua.waiters.wake();
    }
    if begins_again {
        // The request must run again even if the script has caught the error with `pcall`.
        return Err(RunAgain::ScriptRestarts.into());
    }
    let error = result.as_ref().err().map(CommandError::to_string);
    match (aborted, error) {
        // Prefer the script's error text, which has the line number, unless the script has raised a different
        // error.
        (Some(why), error) => {
            let text = error.filter(|error| error.starts_with(&why)).unwrap_or(why);
            return Err(CommandError::Aborted(text.into()));
        }
        (None, Some(error)) if take_own_limit() => return Err(CommandError::Aborted(error.into())),
        (None, _) => {}
    }
    if result.is_ok() {
        session.group.counted_error = None;
        if node.is_sharded() && context.data.may_hold_any() {
            let says_so = flags.is_some_and(|flags| flags.allow_cross_slot_keys);
            let uses_several = says_so || context.data.ids().nth(1).is_some();
            node.lua.scripts.note_slots(context.arguments[1], uses_several);
        }
    }
    result
}

/// A script's two time limits: before its first write, and after it.
fn time_limits(node: &Node, config: &Config) -> [TimeLimit; 2] {
    let is_replica = node.is_replica();
    let ms_max = if is_replica { 0 } else { config.script_time_max };
    let busy = TimeLimit { ms: config.busy_reply_threshold, ms_max, setting: "busy-reply-threshold" };
    // While a script holds slots on a replica, the master's newer changes wait for it, and so does a failover
    // to this node.
    let timeout_ms = if is_replica { config.replica_lag_max / 4 } else { 0 };
    let reading = match busy.ms {
        ms if timeout_ms > 0 && (ms == 0 || ms > timeout_ms) => TimeLimit {
            ms: timeout_ms,
            ms_max,
            setting: "a replica may delay its master's changes, which is a quarter of replica-lag-max",
        },
        _ => busy,
    };
    // A script that has written gets the higher of the two time limits. Many configurations have a low
    // `busy-reply-threshold`, because in Redis that setting never stops a script.
    let rollback =
        TimeLimit { ms: config.script_rollback_threshold, ms_max, setting: "script-rollback-threshold" };
    [reading, if busy.ms == 0 || busy.ms > rollback.ms { busy } else { rollback }]
}
