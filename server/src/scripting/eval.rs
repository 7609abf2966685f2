//! Scripts: EVAL, EVALSHA and their read-only forms, and SCRIPT, which manages the known scripts.

use std::sync::Arc;

use holdfast_commands::context::{CommandResult, DataContext};
use holdfast_lua::function_libraries::ScriptFlags;
use holdfast_lua::scripts::{KillTarget, Sha};
use holdfast_protocol::command_table::errors::CommandError;
use holdfast_protocol::help;

use super::limited_run::run_limited;
use super::{kill, stored, vm};
use crate::client::session::Session;
use crate::node::Node;

/// SCRIPT LOAD, EXISTS, SHOW, FLUSH, KILL, DEBUG, HELP
pub fn manage(node: &Node, session: &Session, context: &mut DataContext<'_, '_>) -> CommandResult {
    let DataContext { arguments, data, reply, .. } = context;
    let text = |text: &'static str| CommandError::Text(text.into());
    match (arguments[1].to_ascii_lowercase().as_slice(), &arguments[2..]) {
        (b"load", [text]) => {
            let sha = compile(node, text)?;
            stored::load(node, session, data, sha, text)?;
            reply.bulk(sha.to_string().as_bytes());
        }
        (b"exists", names @ [_, ..]) => {
            reply.array(names.len());
            for name in names {
                let is_known = Sha::parse(name).is_some_and(|sha| node.lua.scripts.get(&sha).is_some());
                reply.integer(i64::from(is_known));
            }
        }
        (b"show", [name]) => {
            let known = Sha::parse(name).and_then(|sha| node.lua.scripts.get(&sha));
            reply.bulk(&known.ok_or(text("NOSCRIPT No matching script."))?);
        }
        (b"flush", how) => {
            let is_mode =
                |word: &&[u8]| [&b"async"[..], b"sync"].iter().any(|mode| word.eq_ignore_ascii_case(mode));
            if how.len() > 1 || !how.iter().all(is_mode) {
                return Err(text("ERR SCRIPT FLUSH only support SYNC|ASYNC option"));
            }
            stored::flush(node, session, data)?;
            reply.ok();
        }
        (b"kill", []) => {
            kill::run(node, &session.info, KillTarget::Scripts)?;
            reply.ok();
        }
        (b"debug", [mode]) if mode.eq_ignore_ascii_case(b"no") => reply.ok(),
        (b"debug", [_]) => return Err(text("ERR holdfast has no debugger for scripts")),
        (b"help", []) => help::reply(reply, arguments),
        _ => return Err(CommandError::unknown_subcommand(arguments)),
    }
    Ok(())
}

/// `EVAL script numkeys [key …] [argument …]`, EVALSHA, EVAL_RO, EVALSHA_RO.
///
/// # Errors
/// The script's error, with the line that raised it. As in Redis, the changes that the script made before its
/// own error remain.
pub fn run(
    node: &Arc<Node>,
    session: &mut Session,
    context: &mut DataContext<'_, '_>,
    by_sha: bool,
    read_only: bool,
) -> CommandResult {
    let operands = operands(context.arguments)?;
    let name = context.arguments[1];
    let loaded;
    let (sha, text) = if by_sha {
        let cached = |sha| Some((sha, node.lua.scripts.get(&sha)?));
        let known = match Sha::parse(name) {
            Some(sha) if let Some(known) = cached(sha) => Some(known),
            Some(sha) if session.info.via_service_port => {
                stored::load_one_evaluated(node, context.data, sha)?;
                cached(sha)
            }
            _ => None,
        };
        let known =
            known.ok_or(CommandError::Text("NOSCRIPT No matching script. Please use EVAL.".into()))?;
        loaded = known.1;
        (known.0, &*loaded)
    } else {
        (vm::with(node, |vm| Ok(vm.name_of(&node.lua.scripts, name)))?, name)
    };
    let (flags, _) = ScriptFlags::from_script(text)?;
    let must_store = !by_sha && stored::must_store_evaluated(node, session, context.data, sha)?;
    let result = run_limited(node, session, context, flags, read_only, None, |calls| {
        vm::with(node, |vm| vm.run(&sha, text, operands, calls))
    });
    // The script is stored only now, because a script that follows a write could not be killed.
    let is_rolled_back = matches!(result, Err(CommandError::RunAgain(_) | CommandError::Aborted(_)));
    if must_store && !is_rolled_back && node.lua.scripts.get(&sha).is_some() {
        stored::store_evaluated(node, context.data, sha, text);
    }
    result
}

/// Compiles a script, and returns its SHA1.
///
/// # Errors
/// When its flags are not valid or its text does not compile.
fn compile(node: &Node, text: &[u8]) -> CommandResult<Sha> {
    let sha = Sha::of(text);
    ScriptFlags::from_script(text)?;
    vm::with(node, |vm| vm.compile(&sha, text).map(drop))?;
    Ok(sha)
}

type Operands<'a> = (&'a [&'a [u8]], &'a [&'a [u8]]);

fn operands<'a>(arguments: &'a [&'a [u8]]) -> CommandResult<Operands<'a>> {
    let text = |text: &'static str| CommandError::Text(text.into());
    let count = holdfast_protocol::command_table::arguments::integer(arguments[2])?;
    let count = usize::try_from(count).map_err(|_| text("ERR Number of keys can't be negative"))?;
    arguments[3..]
        .split_at_checked(count)
        .ok_or(text("ERR Number of keys can't be greater than number of args"))
}
