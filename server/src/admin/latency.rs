//! LATENCY: reports slow events, and the latency of commands.

use holdfast_commands::context::CommandResult;
use holdfast_protocol::command_table::RowNumber;
use holdfast_protocol::command_table::errors::CommandError;
use holdfast_protocol::help;
use holdfast_protocol::resp::ReplyWriter;

use super::context::{Next, NodeContext};
use crate::stats::counters::Stats;

/// LATENCY LATEST, HISTORY, HISTOGRAM, RESET, DOCTOR, HELP
pub fn latency(context: &mut NodeContext<'_, '_, '_>) -> CommandResult<Next> {
    let arguments = context.call.arguments;
    let reply = &mut context.call.reply;
    match (arguments[1].to_ascii_lowercase().as_slice(), &arguments[2..]) {
        (b"latest", []) => {
            let events = context.node.diagnostics.latency.latest();
            reply.array(events.len());
            for event in events {
                reply.array(4);
                reply.bulk(event.name.as_bytes());
                reply.integer(event.at_seconds as i64);
                reply.integer(event.last_ms as i64);
                reply.integer(event.max_ms as i64);
            }
        }
        (b"history", [name]) => {
            let samples = context.node.diagnostics.latency.history(&String::from_utf8_lossy(name));
            reply.array(samples.len());
            for (at_seconds, ms) in samples {
                reply.array(2);
                reply.integer(at_seconds as i64);
                reply.integer(ms as i64);
            }
        }
        (b"histogram", names) => histogram(&context.node.stats, reply, names),
        (b"reset", names) => {
            let names: Vec<String> =
                names.iter().map(|name| String::from_utf8_lossy(name).into_owned()).collect();
            reply.integer(context.node.diagnostics.latency.reset(&names) as i64);
        }
        (b"doctor", []) => {
            reply.verbatim(b"txt", context.node.diagnostics.latency.doctor().as_bytes());
        }
        (b"help", []) => help::reply(reply, arguments),
        _ => return Err(CommandError::unknown_subcommand(arguments)),
    }
    Ok(Next::Reply)
}

/// Writes how long the named commands took, with a histogram for each subcommand. If `names` is empty, it
/// writes all commands that have been called.
fn histogram(stats: &Stats, reply: &mut ReplyWriter<'_>, names: &[&[u8]]) {
    let is_named = |row: &RowNumber, name: &&[u8]| {
        let known = row.spec().name.as_bytes();
        let container = known.split(|&byte| byte == b'|').next().unwrap_or_default();
        known.eq_ignore_ascii_case(name) || container.eq_ignore_ascii_case(name)
    };
    let wanted: Vec<RowNumber> = match names {
        [] => RowNumber::all().collect(),
        names => {
            names.iter().flat_map(|name| RowNumber::all().filter(move |row| is_named(row, name))).collect()
        }
    };
    let histograms = wanted.iter().map(|row| (row.spec().name, stats.command(*row).histogram()));
    let histograms: Vec<_> = histograms.filter(|(_, levels)| !levels.is_empty()).collect();
    reply.map(histograms.len());
    for (name, levels) in histograms {
        reply.bulk(name.as_bytes());
        reply.map(2);
        reply.bulk(b"calls");
        reply.integer(levels.last().map_or(0, |(_, calls)| *calls as i64));
        reply.bulk(b"histogram_usec");
        reply.map(levels.len());
        for (took, calls) in levels {
            reply.integer(took.microseconds() as i64);
            reply.integer(calls as i64);
        }
    }
}
