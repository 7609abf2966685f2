//! MODULE, FT.CURSOR, and the indexes in INFO.

use std::fmt::Write as _;

use holdfast_commands::context::CommandResult;
use holdfast_protocol::command_table::errors::CommandError;
use holdfast_protocol::help;
use holdfast_protocol::resp::ReplyWriter;
use holdfast_search::IndexStatus;
use holdfast_storage::types::extension_types::Module;

use super::context::{Next, NodeContext};
use crate::health::report::{BEFORE_REMEDY, PROBLEM_PREFIX};
use crate::node::Node;

/// MODULE LIST, HELP
pub fn module(context: &mut NodeContext<'_, '_, '_>) -> CommandResult<Next> {
    let arguments = context.call.arguments;
    let reply = &mut context.call.reply;
    match (arguments[1].to_ascii_lowercase().as_slice(), &arguments[2..]) {
        (b"list", []) => write_modules(context.node, reply),
        (b"help", []) => help::reply(reply, arguments),
        _ => return Err(CommandError::unknown_subcommand(arguments)),
    }
    Ok(Next::Reply)
}

/// The list for MODULE LIST and HELLO.
pub fn write_modules(node: &Node, reply: &mut ReplyWriter<'_>) {
    let modules = node.modules();
    reply.array(modules.len());
    for Module { name, version } in modules {
        reply.map(4);
        ["name", name, "ver"].iter().for_each(|word| reply.bulk(word.as_bytes()));
        reply.integer(version);
        ["path", "", "args"].iter().for_each(|word| reply.bulk(word.as_bytes()));
        reply.array(0);
    }
}

/// FT.CURSOR. Unlike the other FT commands it reads no slot, so it is never retried.
pub fn cursor(context: &mut NodeContext<'_, '_, '_>) -> CommandResult<Next> {
    context.node.search(context.session, context.call, holdfast_search::cursor).map(|()| Next::Reply)
}

/// The progress, in percent, of each index that is being built.
fn unbuilt_percents(statuses: &[IndexStatus]) -> impl Iterator<Item = usize> {
    statuses
        .iter()
        .filter(|status| status.percent_built < 100 && status.problem.is_none())
        .map(|status| status.percent_built)
}

/// The section `# Modules` of INFO.
pub fn info_modules(node: &Node, text: &mut String) {
    for Module { name, version } in node.modules() {
        _ = write!(
            text,
            "module:name={name},ver={version},api=1,filters=0,usedby=[],using=[],options=[]\r\n"
        );
    }
    let statuses = node.search.indexes.statuses();
    _ = write!(
        text,
        "search_number_of_indexes:{}\r\nsearch_used_memory_indexes:{}\r\nsearch_documents:{}\r\nsearch_indexes_building:{}\r\n\
         search_built_percent:{}\r\n",
        statuses.len(),
        node.index_bytes(),
        statuses.iter().map(|status| status.documents).sum::<u64>(),
        unbuilt_percents(&statuses).count(),
        unbuilt_percents(&statuses).min().unwrap_or(100),
    );
}

/// Writes the fields of INFO's `# Safety` section that report indexes which cannot be searched.
pub fn info_problems(node: &Node, text: &mut String) {
    let statuses = node.search.indexes.statuses();
    if let Some(percent) = unbuilt_percents(&statuses).min() {
        _ = write!(text, "index_built_percent:{percent}\r\n");
        if node.is_restoring_indexes() {
            _ = write!(
                text,
                "indexes_restoring:1\r\n{PROBLEM_PREFIX}index_build:this node cannot search yet, because it is \
                 building its indexes after it has loaded its data ({percent} %){BEFORE_REMEDY}wait for the \
                 build before you restart another node\r\n"
            );
        }
    }
    let is_off = node.has_index_definitions() && !node.config.snapshot().search_indexes;
    let off = || {
        (
            "this node answers no search commands, because it is configured with 'search-indexes no'"
                .to_owned(),
            "restart the node without that setting",
        )
    };
    if let Some((what, remedy)) =
        is_off.then(off).or_else(|| statuses.into_iter().find_map(|status| status.problem))
    {
        let what = what.replace(BEFORE_REMEDY, " ").replace(char::is_control, " ");
        _ = write!(text, "{PROBLEM_PREFIX}index:{what}{BEFORE_REMEDY}{remedy}\r\n");
    }
}
