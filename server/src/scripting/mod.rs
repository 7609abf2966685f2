//! Lua scripts: EVAL, EVALSHA and their read-only forms. A script runs on its client's worker, under the
//! locks of its keys' slots. Its changes are one group of the log: after a crash either all of them exist or
//! none does. A script that runs for too long is ended, because it keeps its slots locked and its worker's
//! other clients wait. Whenever one of holdfast's limits ends a script, its changes are rolled back. Modules
//! in layer order, lowest first.

/// The extra run time that a script is allowed in proportion to the data that it accesses.
mod earned_time;
/// Cuts a large reply into pieces.
mod reply_pieces;
/// SCRIPT KILL and FUNCTION KILL.
pub mod kill;
/// `redis.call`: the commands that a script runs.
mod redis_call;
/// The hot path of scripts, on Lua's C interface.
mod lua_calls;
/// `math.random`, with a generator for each script.
mod random;
/// A worker's Lua state. A script cannot leave anything in it for the next one.
mod vm;
/// Runs a script or a function within its limits.
mod limited_run;
/// Keeps the scripts of SCRIPT LOAD in the log.
pub mod stored;
/// EVAL and SCRIPT.
mod eval;
/// FCALL and FUNCTION.
pub mod functions;

use std::sync::Arc;

use holdfast_commands::context::{CommandResult, DataContext};
use holdfast_lua::function_libraries::ScriptFlags;
use holdfast_lua::scripts::{ScriptCommand, Sha};
use holdfast_protocol::command_table::{CommandError, Flag};
use holdfast_protocol::resp::Arguments;

use crate::call::Call;
use crate::call::dispatch::Handler;
use crate::client::session::Session;
use crate::node::Node;

/// Runs a script or a function, or a subcommand of SCRIPT or FUNCTION.
///
/// # Errors
/// The script's error, or Redis's error texts.
pub fn command(
    node: &Arc<Node>,
    session: &mut Session,
    context: &mut DataContext<'_, '_>,
    command: ScriptCommand,
) -> CommandResult {
    let result = match command {
        ScriptCommand::Run { by_sha, read_only } => eval::run(node, session, context, by_sha, read_only),
        ScriptCommand::Manage => eval::manage(node, session, context),
        ScriptCommand::Call { read_only } => functions::call(node, session, context, read_only),
        ScriptCommand::Functions => functions::manage(node, session, context),
    };
    if !matches!(result, Err(CommandError::RunAgain(_) | CommandError::Aborted(_))) {
        stored::record_publication(node, session, context.data)?;
    }
    result
}

/// Whether the script or function that a request runs may change something, as far as its flags tell. The
/// caller must not hold a slot.
pub fn may_write(node: &Node, command: ScriptCommand, request: Arguments<'_>) -> bool {
    command.may_write() && !flags_of(node, command, request).is_some_and(|flags| flags.no_writes)
}

/// Whether a request runs a script or a function whose flags say that it may write. The caller must not hold
/// a slot.
pub fn says_that_it_writes(node: &Node, call: &Call<'_>) -> bool {
    let Handler::Script(command) = call.handler else { return false };
    flags_of(node, *command, call.args).is_some_and(|flags| !flags.no_writes)
}

/// Whether a request is FUNCTION LOAD, DELETE, FLUSH or RESTORE.
pub fn changes_libraries(call: &Call<'_>) -> bool {
    matches!(call.handler, Handler::Script(ScriptCommand::Functions)) && call.spec.has(Flag::Write)
}

/// Whether a request is SCRIPT LOAD or SCRIPT FLUSH.
pub fn changes_scripts(call: &Call<'_>) -> bool {
    matches!(call.spec.name, "script|load" | "script|flush")
}

/// The flags of the script or function that a request runs. Returns `None` if the script has no flags, or is
/// not known.
fn flags_of(node: &Node, command: ScriptCommand, request: Arguments<'_>) -> Option<ScriptFlags> {
    let name = request.get(1).copied().unwrap_or_default();
    let of_text = |text: &[u8]| ScriptFlags::from_script(text).ok().and_then(|(flags, _)| flags);
    match command {
        ScriptCommand::Run { by_sha: false, .. } => of_text(name),
        ScriptCommand::Run { by_sha: true, .. } => {
            stored::refresh(node);
            Sha::parse(name).and_then(|sha| node.lua.scripts.get(&sha)).and_then(|text| of_text(&text))
        }
        ScriptCommand::Call { .. } => {
            functions::refresh(node);
            let loaded = node.lua.libraries.now();
            let function = std::str::from_utf8(name).ok().and_then(|name| loaded.function(name));
            function.map(|(function, _)| function.flags)
        }
        ScriptCommand::Manage | ScriptCommand::Functions => None,
    }
}

/// Tests of the changes that `server/lua` makes to Lua itself. Scripts cannot call `load`, so these use a
/// state without a sandbox.
#[cfg(test)]
mod tests {
    #[test]
    fn lua_has_no_loader_of_bytecode() {
        let script = "return loadstring(string.dump(function() end)) == nil";
        assert!(mlua::Lua::new().load(script).eval::<bool>().unwrap());
    }

    #[test]
    fn a_long_text_is_found_in_a_longer_one_without_comparing_each_place() {
        let script = "return string.find(('a'):rep(2e7), ('a'):rep(1e7) .. 'b', 1, true) == nil";
        assert!(mlua::Lua::new().load(script).eval::<bool>().unwrap());
    }

    #[test]
    fn the_name_of_a_chunk_survives_a_collection_while_the_chunk_is_parsed() {
        let script = r#"
            local others = {}
            local chunk = load(function()
                collectgarbage()
                for number = 1, 100 do others[number] = string.format("%07d", number) end
            end)
            return chunk, others"#;
        let lua = mlua::Lua::new();
        let (chunk, _others): (mlua::Function, mlua::Table) = lua.load(script).eval().unwrap();
        assert_eq!(chunk.info().source.as_deref(), Some("=(load)"));
    }
}
