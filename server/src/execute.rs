//! Runs one request: checks whether it may run, locks the slots of its keys, calls its handler, appends its
//! record to the log, and notes the LSN that its reply waits for. The modules are in layer order, lowest
//! first.
//!
//! This code runs for every request. So what only few requests need is behind one cheap question, in a
//! function of its own that is marked `cold` or `inline(never)`. Then it costs the others hardly anything.

/// What the connection's task does after a request.
mod outcome;
/// The time, as a connection's turn sees it.
mod turn_clock;
/// Counts calls.
mod tally;
/// The slots of a request's keys, and whether this node may serve them.
mod routed;
/// What a worker lends to one request after the other.
mod scratch;
/// What a node may serve as master and as replica.
mod role;
/// Notifies others of a request that has run.
mod notify;
/// The checks before any lock.
mod admission;
/// One command outside of a transaction.
mod command;
/// MULTI, EXEC, WATCH.
mod transaction;

use std::sync::Arc;
use std::sync::atomic::Ordering;

use holdfast_ids::Lsn;

use self::admission::{Admitted, admit};
use self::notify::{note_slow_request, show_to_monitors};
pub use self::outcome::{Delay, LaterReply, Outcome};
pub use self::scratch::RunScratch;
use crate::command_table::errors::{CommandError, CommandResult};
use crate::command_table::{CommandId, CommandSpec, Flag, RowNumber};
use crate::dispatch::{Handler, handler};
use crate::node::Node;
use crate::reply_gate::Output;
use crate::resp::{Arguments, Protocol, ReplyWriter};
use crate::session::{MonitorLines, ReplyMode, Session};
use crate::tracking::Caching;

/// Runs one request and appends its reply to `output`.
pub fn run_request(
    node: &Arc<Node>,
    session: &mut Session,
    arguments: Arguments<'_>,
    output: &mut Output,
    scratch: &mut RunScratch,
) -> Outcome {
    let start = output.bytes.len();
    let started_ns = scratch.clock.now_ns;
    if session.reply_mode == ReplyMode::SkipNext {
        session.reply_mode = ReplyMode::Skip;
    }
    (scratch.is_called, scratch.shown_lsn) = (false, Lsn::ZERO);
    let mut row = None;
    let outcome = scratch.last_name.resolve(arguments).and_then(|(id, spec)| {
        row = Some((id, spec));
        scratch.tally.switch_to(id, spec, node, session, scratch.clock.wall_ms());
        match admit(node, session, id, spec, arguments, scratch)? {
            Admitted::Run => run(node, session, id, spec, arguments, output, scratch),
            Admitted::Queue => {
                session.info.last_command_at_ms.store(scratch.clock.wall_ms(), Ordering::Relaxed);
                transaction::queue(session, id, arguments, scratch.config.load())?;
                ReplyWriter::new(&mut output.bytes, session.protocol).simple("QUEUED");
                output.gate_in_order();
                Ok(Outcome::Done)
            }
            Admitted::RetryAfter(released) => Ok(Outcome::RetryAfter(released)),
        }
    });
    let is_refused = outcome.is_err();
    let mut outcome = outcome.unwrap_or_else(|error| {
        // A command with wrong arguments is counted under its name.
        let row = row.or_else(|| CommandId::lookup(arguments[0]).map(|id| (id, id.spec_for(arguments))));
        let row = row.map(|(id, spec)| RowNumber::of(id, spec));
        refuse(node, session, row, (scratch.is_called, scratch.shown_lsn), &error, output, start);
        if error.closes_connection() { Outcome::Close } else { Outcome::Done }
    });
    if matches!(outcome, Outcome::RetryAfter(_)) {
        session.published.clear();
        session.monitor_lines.begin_again();
        return outcome;
    }
    // It was the position of this request.
    session.queue_position = None;
    if let (Some((id, spec)), true) = (row, scratch.is_called) {
        let is_blocked = matches!(outcome, Outcome::Blocked(_));
        count_call(node, session, (id, spec, is_blocked), arguments, scratch, started_ns);
    }
    session.monitor_lines = MonitorLines::default();
    if session.reply_mode != ReplyMode::On {
        match &mut outcome {
            Outcome::Later(later) => later.is_wanted = false,
            Outcome::Blocked(waiting) => waiting.is_wanted = false,
            // SUBSCRIBE and its relatives are confirmed even to a client that wants no replies, because it
            // gets the messages, too.
            _ if !is_refused && row.is_some_and(|(id, _)| changes_subscriptions(id.spec())) => {}
            _ => output.truncate(start),
        }
        if session.reply_mode == ReplyMode::Skip {
            session.reply_mode = ReplyMode::On;
        }
    }
    outcome
}

fn changes_subscriptions(spec: &CommandSpec) -> bool {
    spec.has(Flag::Pubsub) && spec.has(Flag::AllowSubscribed)
}

/// Counts a command that has run, and shows it in SLOWLOG, LATENCY and MONITOR. SLOWLOG shows a client that
/// is blocked now when it is served.
fn count_call(
    node: &Node,
    session: &mut Session,
    (id, spec, is_blocked): (CommandId, &'static CommandSpec, bool),
    arguments: Arguments<'_>,
    scratch: &mut RunScratch,
    started_ns: u64,
) {
    let RunScratch { clock, tally, .. } = scratch;
    if clock.now_ns == started_ns {
        clock.read();
    }
    let nanoseconds = clock.now_ns - started_ns;
    tally.switch_to(id, spec, node, session, clock.wall_ms());
    tally.count(nanoseconds, node);
    if !is_blocked {
        note_slow_request(node, session, (id, spec), arguments, nanoseconds);
    }
    show_to_monitors(node, session, spec, arguments);
    if session.caching != Caching::Unset && session.transaction.is_none() {
        session.end_caching();
    }
}

fn run(
    node: &Arc<Node>,
    session: &mut Session,
    id: CommandId,
    spec: &'static CommandSpec,
    arguments: Arguments<'_>,
    output: &mut Output,
    scratch: &mut RunScratch,
) -> CommandResult<Outcome> {
    match handler(id) {
        Handler::Transaction => {
            scratch.is_called = true;
            transaction::run_command(node, session, id, arguments, output, scratch)
        }
        Handler::Blocking(_) => {
            command::run_blocking_command(node, session, id, spec, arguments, output, scratch)
        }
        _ if id == CommandId::Ping
            && session.protocol == Protocol::Resp2
            && session.subscriptions.count() > 0 =>
        {
            let mut reply = ReplyWriter::new(&mut output.bytes, session.protocol);
            reply.array(2);
            reply.bulk(b"pong");
            reply.bulk(arguments.get(1).copied().unwrap_or_default());
            output.gate_in_order();
            Ok(Outcome::Done)
        }
        _ => command::run_command(node, session, id, spec, arguments, output, scratch),
    }
}

/// Answers with an error. `was_called`: the command's handler refused, not a check before it. An error tells
/// something about the slots, too, so it waits for `shown_lsn` like any other reply.
#[inline(never)]
fn refuse(
    node: &Arc<Node>,
    session: &mut Session,
    row: Option<RowNumber>,
    (was_called, shown_lsn): (bool, Lsn),
    error: &CommandError,
    output: &mut Output,
    start: usize,
) {
    output.truncate(start);
    session.info.note_activity();
    let mut reply = ReplyWriter::new(&mut output.bytes, session.protocol);
    if row == Some(RowNumber::of(CommandId::Exec, CommandId::Exec.spec())) && !was_called {
        // An EXEC that cannot run ends the transaction all the same.
        let text = error.to_string();
        let why = text.strip_prefix("ERR ").unwrap_or(&text);
        let text = format!("EXECABORT Transaction discarded because of: {why}");
        reply.error(&CommandError::Text(text.into()));
        session.transaction = None;
        session.unwatch_all(node.store.slots());
    } else {
        reply.error(error);
    }
    output.gate(shown_lsn);
    session.count_error(&node.stats, error);
    if matches!(error, CommandError::Moved { .. }) {
        node.stats.redirections.add(1);
    }
    if let Some(row) = row {
        let stats = node.stats.command(row);
        if was_called { &stats.failed } else { &stats.rejected }.add(1);
    }
    if let Some(transaction) = &mut session.transaction
        && error.fails_transaction()
    {
        transaction.failed = true;
    }
}

#[cfg(test)]
mod tests;
