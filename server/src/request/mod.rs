//! The path of every request: a single command, EXEC, or a script, which is the work of EVAL.
//!
//! | step | where |
//! |---|---|
//! | admit: password and permissions, subscriptions, MULTI, pauses | `admission.rs` |
//! | check: route, memory, disk, whether this node may write | `needs.rs` |
//! | lock, validate, execute, commit, gate | `under_locks/`, one file for each step |
//! | count, refuse, or roll back and retry | [`run_request`], `retry.rs` |
//!
//! "Call" is [`Call::run`]: once (`command.rs`), for each queued command (`transaction.rs`), or for each
//! `redis.call` (`scripting/redis_call.rs`). The modules are in layer order, lowest first.
//!
//! This code runs for every request. So each rare case is behind one cheap check, in a function of its own
//! that is marked `cold` or `inline(never)`.
//!
//! [`run_request`]: crate::request::run_request
//! [`Call::run`]: crate::call::Call::run

/// What the connection's task does after a request, and why a request stops early.
mod outcome;
/// The time limit for retries.
mod retry;
/// The interface to partitioned sorted sets.
mod hook;
/// Counts calls for the node's statistics.
mod tally;
/// The slots of a request's keys, and whether this node may serve them.
mod routed;
/// A worker's state that is reused for each request.
mod scratch;
/// Deletes expired keys and fields.
pub(crate) mod expired;
/// Eviction of keys above `maxmemory`.
pub(crate) mod eviction;
/// Whether a request may run, and what it needs.
mod needs;
/// Sends replies in order, and holds each back until the log has reached its LSN.
pub mod reply_gate;
/// Keeps track of a session that survives elections.
pub(crate) mod resumable;
/// The checks that run before any lock is taken.
mod admission;
/// The steps from locking the slots to passing the reply to the reply gate.
mod under_locks;
/// Tests that no command's cost grows faster than its row declares.
#[cfg(all(test, not(feature = "simulation")))]
mod growth;
/// Runs one command.
mod command;
/// MULTI, EXEC, WATCH.
mod transaction;

use std::sync::Arc;
use std::sync::atomic::Ordering;

use holdfast_ids::Lsn;
use holdfast_storage::log::ReplyPoint;

use self::admission::{Admitted, admit};
pub use self::hook::PartitionedSets;
use self::outcome::Stop;
pub use self::outcome::{Delay, LaterReply, Outcome};
pub use self::scratch::RunScratch;
use holdfast_protocol::command_table::errors::CommandError;
use holdfast_protocol::command_table::{CommandId, CommandSpec, Flag, RowNumber};
use holdfast_protocol::resp::{Arguments, Protocol, ReplyWriter};

use self::scratch::Turn;
use crate::call::Call;
use crate::call::dispatch::Handler;
use crate::client::session::{DiskWait, MonitorLines, ReplyMode, Session};
use crate::client::tracking::Caching;
use crate::node::Node;
use reply_gate::Output;

/// Runs one request and appends its reply to `output`.
pub fn run_request(
    node: &Arc<Node>,
    session: &mut Session,
    args: Arguments<'_>,
    output: &mut Output,
    scratch: &mut RunScratch,
) -> Outcome {
    let start = output.bytes.len();
    let mut started_ns = scratch.turn.clock.now_ns;
    let selected = session.database();
    let protocol = session.protocol;
    if session.reply_mode == ReplyMode::SkipNext {
        session.reply_mode = ReplyMode::Skip;
    }
    scratch.turn.is_called = false;
    scratch.turn.shown_lsn = Lsn::ZERO;
    let mut found = None;
    let result =
        scratch.last_name.resolve(args).map_err(Stop::from).and_then(|(id, spec)| {
            run(node, session, found.insert(Call::new(id, spec, args)), output, scratch)
        });
    let is_refused = result.is_err();
    let mut outcome = match result {
        Ok(outcome) => outcome,
        Err(Stop::Refused(CommandError::ReadOnly)) if session.info.via_service_port => {
            output.truncate(start);
            return Outcome::Close;
        }
        Err(Stop::Close) => {
            output.truncate(start);
            return Outcome::Close;
        }
        Err(Stop::Refused(error)) => {
            output.truncate(start);
            refuse(node, session, args, &error, output, &scratch.turn)
        }
        // Undo the attempt, so that the retry starts clean.
        Err(stop) => {
            output.truncate(start);
            session.select(selected);
            session.published.clear();
            session.retry.monitor_lines.begin_again();
            node.search.indexes.drop_cursors_of(session.info.id, started_ns);
            match retry::delay(node, stop, session, scratch.config.load()) {
                Ok(delay) => return Outcome::RetryAfter(delay),
                // On `service-port`, close the connection instead of replying: a client library would pass an
                // error on to the application, but it reconnects after a close.
                Err(_) if session.info.via_service_port => return Outcome::Close,
                Err(error) => {
                    scratch.turn.is_called = false;
                    refuse(node, session, args, &error, output, &scratch.turn)
                }
            }
        }
    };
    // The request is done, so forget its earlier attempts.
    session.retry.queue_position = None;
    session.retry.disk_wait = DiskWait::NotYet;
    if session.retry.deadline_ms.is_some() {
        started_ns = started_ns.saturating_sub(retry::forget(node, session));
    }
    if let (Some(call), true) = (&found, scratch.turn.is_called) {
        count_call(
            node,
            session,
            call,
            &outcome,
            &mut scratch.turn,
            started_ns,
            output.bytes.len().saturating_sub(start),
        );
    }
    session.retry.monitor_lines = MonitorLines::default();
    if session.has_intervened
        && let Some(call) = &found
    {
        reply_after_other_turns(node, session, call, &mut outcome, output, start, &scratch.turn);
    }
    if session.reply_mode != ReplyMode::On {
        match &mut outcome {
            Outcome::Later(later) => later.is_wanted = false,
            Outcome::Blocked(waiting) => waiting.is_wanted = false,
            // SUBSCRIBE and related commands are confirmed even to a client that has turned replies off,
            // because that client still gets the messages. In a transaction they are only queued.
            _ if !is_refused
                && session.transaction.is_none()
                && found.is_some_and(|call| changes_subscriptions(call.id.spec())) => {}
            _ => output.truncate(start),
        }
        if session.reply_mode == ReplyMode::Skip {
            session.reply_mode = ReplyMode::On;
        }
    }
    if session.due_mail.bytes > 0 {
        let is_exec = found.is_some_and(|call| call.id == CommandId::Exec);
        put_mail_before_reply(node, session, protocol, is_exec, output, start);
    }
    outcome
}

/// Holds the reply to an administrator's command back until the command [is in effect on every
/// thread](crate::node::turns). The reply begins at `start`.
#[cold]
fn reply_after_other_turns(
    node: &Arc<Node>,
    session: &mut Session,
    call: &Call<'_>,
    outcome: &mut Outcome,
    output: &mut Output,
    start: usize,
    turn: &Turn,
) {
    session.has_intervened = false;
    let is_last = matches!(outcome, Outcome::Close);
    // One of the running turns belongs to this request.
    let is_held = (is_last || matches!(outcome, Outcome::Done)) && node.turns.outdate().len() > 1;
    if is_held {
        let reply = output.bytes.split_off(start.min(output.bytes.len()));
        output.truncate(start);
        *outcome = Outcome::later(
            std::future::ready(reply),
            call.row(),
            ReplyPoint { lsn: turn.shown_lsn, reply_period: turn.reply_period },
            false,
        );
    }
    if let Outcome::Later(later) = outcome {
        later.is_held = is_held;
        later.is_last = is_last;
        let reply = std::mem::replace(&mut later.reply, Box::pin(std::future::pending()));
        let node = node.clone();
        later.reply = Box::pin(async move {
            let answer = reply.await;
            node.turns.outlast().await;
            answer
        });
    }
}

/// Carries out [`Session::send_mail_first`]. The reply begins at `start`, and the client used `protocol`
/// before the request.
#[cold]
fn put_mail_before_reply(
    node: &Node,
    session: &mut Session,
    protocol: Protocol,
    is_exec: bool,
    output: &mut Output,
    start: usize,
) {
    let mut messages = Vec::new();
    // An invalidation must not overtake the reply in which the transaction has read that key.
    let may_have_read = is_exec && session.tracking.mode.is_some();
    let bytes = std::mem::take(&mut session.due_mail.bytes);
    let earlier = std::mem::take(&mut session.due_mail.earlier_bytes);
    let point = session.info.mail.take_except(
        |offset, mail| may_have_read && offset >= earlier && mail.is_of_tracking(),
        bytes,
        protocol,
        &mut messages,
    );
    // In RESP2 a subscriber cannot send MULTI. So this client has subscribed within the transaction, and
    // messages that have arrived in the meantime count as published before the subscription.
    if is_exec && protocol == Protocol::Resp2 && !session.info.is_monitor.load(Ordering::Relaxed) {
        return;
    }
    // Take the reply out of the buffer first. Otherwise the first bytes of the messages would be sent as soon
    // as the reply's LSN is safe.
    let reply = output.bytes.split_off(start);
    output.truncate(start);
    output.bytes.extend(messages.into_iter().chain(reply));
    output.gate_mail(point, node.store.log(), node.ack_level());
}

#[inline(always)]
fn run(
    node: &Arc<Node>,
    session: &mut Session,
    call: &Call<'_>,
    output: &mut Output,
    scratch: &mut RunScratch,
) -> Result<Outcome, Stop> {
    let now_ms = scratch.turn.clock.wall_ms();
    scratch.turn.tally.switch_to(call, node, session, now_ms);
    if let Admitted::Queue = admit(node, session, call, scratch)? {
        session.info.last_command_at_ms.store(now_ms, Ordering::Relaxed);
        transaction::queue(session, call.id, call.args, scratch.config.load())?;
        ReplyWriter::new(&mut output.bytes, session.protocol).simple("QUEUED");
        output.gate_in_order();
        return Ok(Outcome::Done);
    }
    match call.handler {
        Handler::Transaction => transaction::run(node, session, *call, output, scratch),
        Handler::Blocking(_) => command::run_blocking(node, session, *call, output, scratch),
        _ if call.id == CommandId::Ping
            && session.protocol == Protocol::Resp2
            && session.subscriptions.count() > 0 =>
        {
            let mut reply = ReplyWriter::new(&mut output.bytes, session.protocol);
            reply.array(2);
            reply.bulk(b"pong");
            reply.bulk(call.args.get(1).copied().unwrap_or_default());
            output.gate_in_order();
            Ok(Outcome::Done)
        }
        _ => command::run_alone(node, session, *call, output, scratch),
    }
}

fn changes_subscriptions(spec: &CommandSpec) -> bool {
    spec.has(Flag::Pubsub) && spec.has(Flag::AllowSubscribed)
}

/// Counts a command that has run, and shows it in SLOWLOG, LATENCY and MONITOR. A blocked command enters
/// SLOWLOG only when it is served.
fn count_call(
    node: &Node,
    session: &mut Session,
    call: &Call<'_>,
    outcome: &Outcome,
    turn: &mut Turn,
    started_ns: u64,
    reply_bytes: usize,
) {
    let Turn { clock, tally, .. } = turn;
    if clock.now_ns == started_ns {
        clock.read();
    }
    let nanoseconds = clock.now_ns - started_ns;
    tally.switch_to(call, node, session, clock.wall_ms());
    tally.count(nanoseconds, node);
    if !matches!(outcome, Outcome::Blocked(_)) {
        tally::note_cost(node, session, call, nanoseconds, reply_bytes);
    }
    tally::show_to_monitors(node, session, call);
    if session.tracking.caching != Caching::Unset && session.transaction.is_none() {
        session.end_caching();
    }
}

/// Replies with an error. An error also reveals the state of the slots, so it waits for the log like any
/// other reply.
#[inline(never)]
fn refuse(
    node: &Arc<Node>,
    session: &mut Session,
    args: Arguments<'_>,
    error: &CommandError,
    output: &mut Output,
    turn: &Turn,
) -> Outcome {
    // A command with wrong arguments is counted under its name.
    let row = CommandId::lookup(args[0]).map(|id| RowNumber::of(id, id.spec_for(args)));
    if row.is_none() {
        // The error repeats the arguments, and the command may be a misspelled AUTH. The journal looks at the
        // session only after a request that may have changed it.
        (session.has_secret_reply, session.may_have_changed) = (true, true);
    }
    let Turn { is_called: was_called, shown_lsn, .. } = *turn;
    session.info.note_activity();
    let mut reply = ReplyWriter::new(&mut output.bytes, session.protocol);
    if row == Some(RowNumber::of(CommandId::Exec, CommandId::Exec.spec())) && !was_called {
        // An EXEC that cannot run still ends the transaction.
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
    if error.closes_connection() { Outcome::Close } else { Outcome::Done }
}

#[cfg(test)]
mod tests;
