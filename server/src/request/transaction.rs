//! MULTI, EXEC, DISCARD, WATCH, UNWATCH. EXEC runs the queued commands under the locks of all their slots,
//! and appends their records as one group.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use holdfast_commands::context::{DataContext, whole};
use holdfast_commands::hashes::{delete_some_expired_fields, has_expired_fields};
use holdfast_ids::Lsn;
use holdfast_protocol::command_table::errors::{CommandError, CommandResult};
use holdfast_protocol::command_table::{CommandId, Flag};
use holdfast_protocol::resp::{Arguments, ReplyWriter};
use holdfast_storage::log::ReplyPoint;
use holdfast_storage::slots::LockedSlots;
use smallvec::SmallVec;

use super::command::run_call;
use super::needs::{Needs, written_bytes};
use super::outcome::{Outcome, Stop};
use super::reply_gate::Output;
use super::routed::check_route;
use super::scratch::{RunScratch, Turn};
use super::tally::{note_cost, show_to_monitors};
use super::under_locks::{Request, run_under_locks};
use crate::admin::cluster;
use crate::admin::context::Next;
use crate::call::group_limit::GroupLimit;
use crate::call::{Call, Within};
use crate::client::session::{QueuedCommand, Session, Transaction, Watching};
use crate::client::tracking::Caching;
use crate::config::Config;
use crate::node::Node;
use crate::node::permission::{self, Place};

/// Runs MULTI, EXEC, DISCARD, WATCH or UNWATCH.
#[inline(never)]
pub(super) fn run(
    node: &Arc<Node>,
    session: &mut Session,
    call: Call<'_>,
    output: &mut Output,
    scratch: &mut RunScratch,
) -> Result<Outcome, Stop> {
    scratch.turn.is_called = true;
    session.may_have_changed = true;
    match call.id {
        CommandId::Exec => return exec(node, session, call, output, scratch),
        CommandId::Watch => return watch(node, session, call, output, scratch),
        CommandId::Multi => multi(session, output)?,
        CommandId::Discard => discard(node, session, output)?,
        CommandId::Unwatch => unwatch(node, session, output),
        id => unreachable!("{id:?} is no command of transactions"),
    }
    Ok(Outcome::Done)
}

fn multi(session: &mut Session, output: &mut Output) -> CommandResult {
    if session.transaction.is_some() {
        return Err(CommandError::NestedMulti);
    }
    session.transaction = Some(Transaction::default());
    session.share_transaction_size();
    ok(session, output);
    Ok(())
}

/// Queues a command for EXEC. The size of the queue is limited like that of unread input, because its
/// commands have not run yet either.
#[inline(never)]
pub(super) fn queue(
    session: &mut Session,
    id: CommandId,
    arguments: Arguments<'_>,
    config: &Config,
) -> CommandResult {
    let transaction = session.transaction.get_or_insert_default();
    if transaction.failed {
        return Ok(());
    }
    let bytes = transaction.queued_bytes + QueuedCommand::memory_bytes(arguments);
    if bytes > config.client_query_buffer_limit {
        *transaction = Transaction { failed: true, ..Transaction::default() };
        session.share_transaction_size();
        return Err(CommandError::TransactionTooLarge { limit: config.client_query_buffer_limit });
    }
    transaction.queued_bytes = bytes;
    transaction
        .queue
        .push(QueuedCommand { id, arguments: arguments.iter().map(|&word| word.into()).collect() });
    session.share_transaction_size();
    Ok(())
}

fn discard(node: &Node, session: &mut Session, output: &mut Output) -> CommandResult {
    if session.transaction.take().is_none() {
        return Err(CommandError::DiscardWithoutMulti);
    }
    session.unwatch_all(node.store.slots());
    ok(session, output);
    Ok(())
}

fn unwatch(node: &Node, session: &mut Session, output: &mut Output) {
    session.unwatch_all(node.store.slots());
    ok(session, output);
}

fn ok(session: &Session, output: &mut Output) {
    ReplyWriter::new(&mut output.bytes, session.protocol).simple("OK");
    output.gate_in_order();
}

/// `WATCH key [key …]`
fn watch(
    node: &Arc<Node>,
    session: &mut Session,
    call: Call<'_>,
    output: &mut Output,
    scratch: &mut RunScratch,
) -> Result<Outcome, Stop> {
    if session.transaction.is_some() {
        return Err(CommandError::WatchInsideMulti.into());
    }
    let limit = scratch.config.load().client_query_buffer_limit;
    if session.watching.bytes + call.keys().map(Watching::memory_bytes).sum::<usize>() > limit {
        let text = format!("ERR the watched keys take more than client-query-buffer-limit ({limit} bytes)");
        return Err(CommandError::Text(text.into()).into());
    }
    let routed = check_route(node, session, &call, &mut scratch.ids, scratch.routes.as_ref())?;
    let request = Request { call, queued: &[], needs: Needs::for_watch(routed) };
    run_under_locks(node, session, request, output, scratch, |session, Request { call, .. }, context, _| {
        let data = &mut *context.data;
        let watching = &mut session.watching;
        // Refusals are ignored here: WATCH only reads, and an expired key or field that is still stored
        // can only make EXEC fail.
        let _ = call.expire_keys(node, data);
        for key in call.keys() {
            if data.may_change() && node.may_expire() {
                let _ = delete_some_expired_fields(data, key);
            }
            if watching.keys.insert((data.database(), key.into())) {
                watching.bytes += Watching::memory_bytes(key);
                data.watch(key, &watching.flag);
            }
        }
        session.share_transaction_size();
        // Refuse partitioned sorted sets: their members change without touching the watched key.
        call.keys()
            .try_for_each(|key| whole(data.find(key).and_then(|found| found.warm_value())).map(drop))?;
        context.reply.ok();
        Ok(Next::Reply)
    })
}

fn exec(
    node: &Arc<Node>,
    session: &mut Session,
    call: Call<'_>,
    output: &mut Output,
    scratch: &mut RunScratch,
) -> Result<Outcome, Stop> {
    let Some(transaction) = session.transaction.take() else {
        return Err(CommandError::ExecWithoutMulti.into());
    };
    session.share_transaction_size();
    let result = if transaction.failed {
        Err(CommandError::ExecAbort.into())
    } else {
        exec_queue(node, session, call, &transaction.queue, output, scratch)
    };
    if matches!(result, Err(Stop::TryAgain | Stop::GiveWay | Stop::Wait(_) | Stop::Read(_))) {
        // Nothing has changed. The whole transaction is retried.
        session.transaction = Some(transaction);
        session.share_transaction_size();
        return result;
    }
    session.unwatch_all(node.store.slots());
    use CommandError::{Aborted, MasterDown, Misconf, NoReplicas, Oom, ReadOnly};
    result.map_err(|stop| match stop {
        Stop::Refused(error @ (Aborted(_) | Oom | Misconf(_) | ReadOnly | NoReplicas | MasterDown)) => {
            CommandError::Text(format!("EXECABORT Transaction discarded because of: {error}").into()).into()
        }
        stop => stop,
    })
}

fn exec_queue(
    node: &Arc<Node>,
    session: &mut Session,
    call: Call<'_>,
    queue: &[QueuedCommand],
    output: &mut Output,
    scratch: &mut RunScratch,
) -> Result<Outcome, Stop> {
    let args: Vec<SmallVec<&[u8], 8>> =
        queue.iter().map(|command| command.arguments.iter().map(|word| &**word).collect()).collect();
    let to_call =
        |(command, args): (&QueuedCommand, _)| Call::new(command.id, command.id.spec_for(args), args);
    let queued: SmallVec<Call<'_>, 8> =
        queue.iter().zip(args.iter().map(|args| &args[..])).map(to_call).collect();
    let is_allowed = |call: &Call<'_>| session.login.user.check(&call.subject(session.database())).is_ok();
    if cluster::exec::is_cluster_only(node, queue)
        && !session.info.via_service_port
        && session.watching.keys.is_empty()
        && queued.iter().all(is_allowed)
    {
        let reply = cluster::exec::run(node, session, queue, &scratch.rng);
        let point = ReplyPoint { lsn: Lsn::ZERO, reply_period: node.store.log().positions().reply_period() };
        return Ok(Outcome::later(reply, call.row(), point, false));
    }
    let request = Request { call, queued: &queued, needs: Needs::for_all(node, session, &queued, scratch)? };
    run_under_locks(node, session, request, output, scratch, |session, request, context, turn| {
        // Checked while the slots are locked, so that no watched key can change between this check and the
        // commands.
        if has_watched_key_changed(session, context.data) {
            context.reply.null_array();
            return Ok(Next::Reply);
        }
        context.data.select(session.database());
        if request.needs.locks_more && request.queued.iter().any(crate::scripting::changes_libraries) {
            session.group.libraries = Some(node.lua.libraries.now());
        }
        let next = run_each(node, session, request.queued, context, turn);
        session.group.libraries = None;
        next
    })
}

/// Whether a watched key has changed or expired. The key's slot must be locked.
fn has_watched_key_changed(session: &Session, data: &mut LockedSlots<'_>) -> bool {
    let mut has_changed = session.watching.flag.load(Ordering::Acquire);
    let now_ms = data.now_ms();
    for (database, key) in &session.watching.keys {
        data.select(*database);
        has_changed |= data.keyspace(key).is_expired(key, now_ms) || has_expired_fields(data, key);
    }
    has_changed
}

/// Runs the queued commands, and writes their replies. A command's error becomes its reply, and the others
/// still run. A blocking command does not wait ([`Call::reply_at_once`]).
///
/// # Errors
/// [`CommandError::RunAgain`] when the transaction has to be run again, and [`CommandError::Aborted`] when
/// it has hit a limit. The caller rolls it back in both cases.
fn run_each<'c>(
    node: &Arc<Node>,
    session: &mut Session,
    calls: &[Call<'c>],
    context: &mut DataContext<'c, '_>,
    turn: &mut Turn,
) -> CommandResult<Next> {
    let config = node.config.snapshot();
    let limit = GroupLimit::new(written_bytes(calls));
    // Limit the time on a replica: while the transaction holds the slots, the replica can neither apply its
    // master's changes nor become master.
    let timeout_ns = if node.is_replica() { config.replica_lag_max * 1_000_000 / 4 } else { u64::MAX };
    let began_ns = turn.clock.now_ns;
    let mut after_all = Next::Reply;
    let selected = session.database();
    session.group.frozen_time_us = None;
    context.reply.array(calls.len());
    for call in calls {
        let started_ns = turn.clock.now_ns;
        let start = context.reply.position();
        let looked_up = context.data.lookups();
        turn.tally.switch_to(call, node, session, context.data.now_ms());
        let may_run = match started_ns.saturating_sub(began_ns) > timeout_ns {
            true => Err(CommandError::OwnLimit(
                "ERR the transaction ran for longer than a replica may delay its master's changes (a quarter of replica-lag-max)".into(),
            )),
            false if session.login.needs_no_check() => Ok(()),
            false => permission::check(node, session, &call.subject(session.database()), Place::Exec),
        };
        let may_run = may_run.and_then(|()| limit.check(node, context.data, call.spec, &config));
        let next = may_run.and_then(|()| run_call(node, session, call, context, Within::Group, turn));
        limit.count(context.data, call, &config);
        match next.and_then(|next| call.reply_at_once(&next, &mut context.reply).map(|()| next)) {
            Ok(Next::Close) => after_all = Next::Close,
            Ok(_) => {}
            Err(again @ CommandError::RunAgain(_)) => return Err(again),
            Err(error) if error.aborts_group() => {
                session.select(selected);
                return Err(CommandError::Aborted(error.to_string().into()));
            }
            Err(error) => {
                context.reply.truncate_to(start);
                context.reply.error(&error);
                session.count_error(&node.stats, &error);
                node.stats.command(call.row()).failed.add(1);
            }
        }
        if call.spec.has(Flag::Readonly) {
            turn.tally.lookups += context.data.lookups() - looked_up;
        }
        if session.tracking.caching == Caching::NextRequest {
            // CLIENT CACHING applies to the rest of the transaction.
            session.end_caching();
        }
        show_to_monitors(node, session, call);
        let nanoseconds = turn.clock.read() - started_ns;
        turn.tally.count(nanoseconds, node);
        note_cost(node, session, call, nanoseconds, context.reply.position().saturating_sub(start));
    }
    Ok(after_all)
}
