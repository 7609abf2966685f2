//! HF.STANDBY, which `holdfast standby` uses to read from a source and write to its standby. Arguments and
//! answers are the values of `storage/src/standby/format/mod.rs`. The standby service makes all decisions. A
//! master only ensures that each change is atomic, and that only one service at a time sends batches. Modules
//! in layer order.

/// A master's state, and the checks that all subcommands share.
mod state;
/// READ, COPY, KEEP and FORGET, at the source.
mod source;
/// CHANGE at either side; ATTACH, APPLY, FUNCTIONS and SCRIPTS at the standby.
mod target;
/// SETTINGS, at either side.
mod settings;

use std::sync::Arc;

use holdfast_commands::context::DataContext;
use holdfast_protocol::command_table::arguments::{integer, is};
use holdfast_protocol::command_table::errors::{CommandError, CommandResult};
use holdfast_protocol::help;

use self::state::{decoded, reply_with};
pub use self::target::follow_registry;
use crate::admin::context::Next;
use crate::client::session::Session;
use crate::node::Node;
use crate::scripting::stored;

/// Runs a subcommand. `context` holds no slots.
pub fn command(
    node: &Arc<Node>,
    session: &mut Session,
    context: &mut DataContext<'_, '_>,
) -> CommandResult<Next> {
    let arguments = context.arguments;
    match (&arguments[1].to_ascii_lowercase()[..], &arguments[2..]) {
        (b"help", []) => help::reply(&mut context.reply, arguments),
        (b"state", []) => reply_with(&mut context.reply, &state::look(node, context.data, false)?),
        (b"state", [full]) if is(full, "FULL") => {
            reply_with(&mut context.reply, &state::look(node, context.data, true)?);
        }
        (b"read", [read]) => return source::read(node, session, decoded(read)?),
        (b"copy", []) => return source::copy_more(node, session),
        (b"copy", [slots]) => return source::copy(node, session, decoded(slots)?),
        (b"keep", [from]) => return source::keep(node, session, decoded(from)?),
        (b"forget", [standby]) => source::forget(node, context, standby)?,
        (b"change", [from, to, steps]) => {
            return target::change(node, session, context, &decoded(from)?, &decoded(to)?, steps);
        }
        (b"attach", []) => target::attach(node, session, context)?,
        (b"apply", [number, steps]) => return target::apply(node, session, context, integer(number)?, steps),
        (b"functions", [number, dump]) => target::functions(node, session, context, integer(number)?, dump)?,
        (b"settings", []) => settings::list(node, &mut context.reply),
        (b"settings", [word, pairs @ ..]) if is(word, "REPLACE") => {
            return settings::replace(node, session.protocol, pairs);
        }
        (b"scripts", []) => stored::list(node, context, false)?,
        (b"scripts", [word]) if is(word, "TEXTS") => stored::list(node, context, true)?,
        (b"scripts", [word, texts @ ..]) if is(word, "REPLACE") => target::scripts(node, context, texts)?,
        _ => return Err(CommandError::Syntax),
    }
    Ok(Next::Reply)
}
