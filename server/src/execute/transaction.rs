//! MULTI, EXEC, DISCARD, WATCH, UNWATCH. EXEC runs the queued commands under the locks of all their slots,
//! and appends their records as one group.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use holdfast_ids::{Lsn, SlotId};
use holdfast_storage::slots::LockedSlots;
use smallvec::SmallVec;

use super::admission::check_queued;
use super::command::{bytes_of, call_handler, check_disk_space, is_locked_by_script, may_lock_more_slots};
use super::notify::{after_commit, note_for_caches, note_slow_request, show_to_monitors, witness_execution};
use super::outcome::Outcome;
use super::role::{Reads, check_may_list_keys, must_wait_for_role, read_without_lease};
use super::routed::{Routed, check_route};
use super::scratch::RunScratch;
use super::tally::Tally;
use super::turn_clock::TurnClock;
use crate::command_table::errors::{CommandError, CommandResult};
use crate::command_table::{CommandId, Flag, RowNumber};
use crate::commands::cluster;
use crate::commands::context::{DataContext, Next};
use crate::commands::hashes::{delete_some_expired_fields, has_expired_fields};
use crate::config::Config;
use crate::dispatch::{Handler, handler};
use crate::group_limit::GroupLimit;
use crate::invoke::expire_declared;
use crate::node::Node;
use crate::partitioned_set::is_partitioned;
use crate::reply_gate::Output;
use crate::resp::{Arguments, ReplyWriter};
use crate::scripts::ScriptCommand;
use crate::session::{QueuedCommand, Session, Transaction, Watching};
use crate::tracking::Caching;
use crate::{audit, eviction, route, scripting, serve_blocked};

/// Runs MULTI, EXEC, DISCARD, WATCH or UNWATCH.
#[inline(never)]
pub(super) fn run_command(
    node: &Arc<Node>,
    session: &mut Session,
    id: CommandId,
    arguments: Arguments<'_>,
    output: &mut Output,
    scratch: &mut RunScratch,
) -> CommandResult<Outcome> {
    match id {
        CommandId::Exec => return exec(node, session, output, scratch),
        CommandId::Watch => return watch(node, session, arguments, output, scratch),
        CommandId::Multi => multi(session, output)?,
        CommandId::Discard => discard(node, session, output)?,
        CommandId::Unwatch => unwatch(node, session, output),
        _ => unreachable!("{id:?} is no command of transactions"),
    }
    Ok(Outcome::Done)
}

/// MULTI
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

/// DISCARD
fn discard(node: &Node, session: &mut Session, output: &mut Output) -> CommandResult {
    if session.transaction.take().is_none() {
        return Err(CommandError::DiscardWithoutMulti);
    }
    session.unwatch_all(node.store.slots());
    ok(session, output);
    Ok(())
}

/// UNWATCH
fn unwatch(node: &Node, session: &mut Session, output: &mut Output) {
    session.unwatch_all(node.store.slots());
    ok(session, output);
}

fn ok(session: &Session, output: &mut Output) {
    ReplyWriter::new(&mut output.bytes, session.protocol).simple("OK");
    output.gate_in_order();
}

/// WATCH key [key …]
fn watch(
    node: &Arc<Node>,
    session: &mut Session,
    arguments: Arguments<'_>,
    output: &mut Output,
    scratch: &mut RunScratch,
) -> CommandResult<Outcome> {
    if session.transaction.is_some() {
        return Err(CommandError::WatchInsideMulti);
    }
    let RunScratch { slots, ids, config, routes, clock, .. } = scratch;
    let spec = CommandId::Watch.spec();
    let bytes: usize = arguments[1..].iter().map(|key| Watching::memory_bytes(key)).sum();
    let limit = config.load().client_query_buffer_limit;
    if session.watching.bytes + bytes > limit {
        let text = format!("ERR the watched keys take more than client-query-buffer-limit ({limit} bytes)");
        return Err(CommandError::Text(text.into()));
    }
    let routed = check_route(node, session, spec, arguments, ids, routes.as_ref())?;
    let mut data = node.store.lock(ids, clock.wall_ms(), slots);
    if routed.has_moved(routes) {
        return Ok(Outcome::retry_soon());
    }
    data.select(session.database());
    expire_declared(&mut data, spec, arguments, node);
    let watching = &mut session.watching;
    for &key in &arguments[1..] {
        if data.may_change() && node.may_expire() {
            delete_some_expired_fields(&mut data, key);
        }
        if watching.keys.insert((data.database(), key.into())) {
            watching.bytes += Watching::memory_bytes(key);
            data.watch(key, &watching.flag);
        }
    }
    let is_partitioned = arguments[1..].iter().any(|key| is_partitioned(data.peek(key)));
    let lsn = commit(data)?;
    session.share_transaction_size();
    if is_partitioned {
        // Its members change without the key.
        return Err(CommandError::Partitioned);
    }
    ReplyWriter::new(&mut output.bytes, session.protocol).simple("OK");
    output.gate(lsn);
    Ok(Outcome::Done)
}

fn commit(data: LockedSlots<'_>) -> CommandResult<Lsn> {
    data.commit().map_err(|error| CommandError::misconf(&error))
}

/// EXEC
fn exec(
    node: &Arc<Node>,
    session: &mut Session,
    output: &mut Output,
    scratch: &mut RunScratch,
) -> CommandResult<Outcome> {
    let Some(transaction) = session.transaction.take() else { return Err(CommandError::ExecWithoutMulti) };
    session.share_transaction_size();
    let result = if transaction.failed {
        Err(CommandError::ExecAbort)
    } else {
        exec_queue(node, session, &transaction.queue, output, scratch)
    };
    if matches!(result, Ok(Outcome::RetryAfter(_))) {
        // Nothing has run. The whole transaction is tried again.
        session.transaction = Some(transaction);
        session.share_transaction_size();
        return result;
    }
    session.unwatch_all(node.store.slots());
    result.map_err(|error| match error {
        CommandError::Oom
        | CommandError::Misconf(_)
        | CommandError::ReadOnly
        | CommandError::NoReplicas
        | CommandError::MasterDown => {
            CommandError::Text(format!("EXECABORT Transaction discarded because of: {error}").into())
        }
        error => error,
    })
}

/// A queued command's words.
type Words<'q> = SmallVec<[&'q [u8]; 8]>;

/// Slots of the queued commands.
type SlotIds = SmallVec<[SlotId; 4]>;

/// What the queued commands need together.
struct Needs {
    /// The slots to lock, in ascending order.
    ids: SlotIds,
    /// The routes by which the commands were admitted.
    routed: Routed,
    reads: Reads,
    /// One of them visits slots that are not locked for it.
    visits_slots: bool,
    limit: GroupLimit,
}

fn exec_queue(
    node: &Arc<Node>,
    session: &mut Session,
    queue: &[QueuedCommand],
    output: &mut Output,
    scratch: &mut RunScratch,
) -> CommandResult<Outcome> {
    if cluster::exec::is_cluster_only(node, queue) && session.watching.keys.is_empty() {
        let reply = cluster::exec::run(node, session, queue, &scratch.rng);
        let row = RowNumber::of(CommandId::Exec, CommandId::Exec.spec());
        let truncations = node.store.log().positions().truncations();
        return Ok(Outcome::later(reply, row, (Lsn::ZERO, truncations), false));
    }
    let requests: Vec<Words<'_>> =
        queue.iter().map(|command| command.arguments.iter().map(|word| &**word).collect()).collect();
    let Some(needs) = check_queue(node, session, queue, &requests, scratch)? else {
        return Ok(Outcome::retry_soon());
    };
    let Needs { ids, routed, reads, visits_slots, limit } = needs;
    let RunScratch { slots, rng, config, routes, events, clock, tally, .. } = scratch;

    let may_lock_more_slots = queue
        .iter()
        .zip(&requests)
        .any(|(command, words)| may_lock_more_slots(node, handler(command.id), words));
    if is_locked_by_script(node, &ids, may_lock_more_slots, visits_slots) {
        return Ok(Outcome::retry_soon());
    }
    let now_ms = clock.wall_ms();
    let events = events.for_next_request(config.load());
    let mut data = match may_lock_more_slots {
        true => node.store.lock_for_script(&ids, now_ms, slots),
        false => node.store.lock(&ids, now_ms, slots),
    };
    if routed.has_moved(routes) {
        return Ok(Outcome::retry_soon());
    }
    if let Some(events) = events {
        data.set_listener(events);
    }
    let may_write =
        |id: CommandId| id.spec().has(Flag::Write) || handler(id).runs_writing_script() && !node.is_replica();
    let writes = queue.iter().any(|command| may_write(command.id));
    if must_wait_for_role(node, session, &data, writes, reads) {
        return Ok(Outcome::retry_soon());
    }
    // Checked while the slots are locked, so that no watched key can change between this check and the
    // commands.
    if has_watched_key_changed(session, &mut data) {
        // The reply shows another client's change, which may not be acknowledged yet.
        let lsn = commit(data)?;
        ReplyWriter::new(&mut output.bytes, session.protocol).null_array();
        output.gate(lsn);
        return Ok(Outcome::Done);
    }

    node.tracking.begin_request(session.info.id);
    let start = output.bytes.len();
    let bytes_max = output.bytes_max(config.load().client_output_buffer_limit.normal.hard_bytes);
    let mut reply = ReplyWriter::new(&mut output.bytes, session.protocol).with_output_limit(bytes_max);
    reply.array(queue.len());
    let selected = session.database();
    data.select(selected);
    // A replica cannot apply its master's newer changes while the transaction holds the slots, nor become
    // master.
    let patience_ns =
        if node.is_replica() { config.load().replica_lag_max * 1_000_000 / 4 } else { u64::MAX };
    let mut context = DataContext { arguments: &[], data: &mut data, reply, rng, databases: node.databases };
    let limits = (patience_ns, limit, &**config.load());
    let ran = run_queue(node, session, (queue, &requests), &mut context, (clock, tally), limits);
    let Some(closes) = ran else {
        drop(data);
        session.select(selected);
        output.truncate(start);
        return Ok(Outcome::retry_soon());
    };
    let bytes_max = context.reply.bytes_max();
    let served = serve_blocked::serve(&mut data);
    // A script may have read keys that it did not declare.
    let has_read = reads != Reads::Nothing || data.ids().next().is_some();
    if has_read && read_without_lease(node, &data, clock.now_ns) {
        drop(data);
        session.select(selected);
        output.truncate(start);
        return Ok(Outcome::retry_soon());
    }

    let as_master = data.may_change();
    let committed = data.commit();
    let lsn = after_commit(node, session, output, (committed, served), events, (slots, clock))?;
    if reads != Reads::Nothing {
        witness_execution(node, session, lsn, as_master);
    }
    output.break_if_incomplete(bytes_max);
    output.gate(lsn);
    Ok(if closes { Outcome::Close } else { Outcome::Done })
}

/// Checks every queued command as if it ran alone, makes room for all of them, and collects what they need.
/// `None`: the routes have changed meanwhile.
fn check_queue(
    node: &Arc<Node>,
    session: &mut Session,
    queue: &[QueuedCommand],
    requests: &[Words<'_>],
    scratch: &mut RunScratch,
) -> CommandResult<Option<Needs>> {
    let RunScratch { slots, rng, ids, config, routes, .. } = scratch;
    let mut all = SlotIds::new();
    let (mut locks_all, mut visits_slots) = (false, false);
    // Bytes of the arguments of all commands that need memory; `None` without such a command.
    let mut new_bytes = None;
    let mut written_bytes = 0;
    let mut routed = Routed::ANYWHERE;
    for (command, words) in queue.iter().zip(requests) {
        let (spec, handler) = (command.id.spec_for(words), handler(command.id));
        if routed.has_moved(routes) {
            return Ok(None);
        }
        let now = check_route(node, session, spec, words, ids, routes.as_ref())?;
        if !now.confirm(check_queued(node, command.id, spec, words, config.load()))? {
            return Ok(None);
        }
        if now != Routed::ANYWHERE {
            routed = now;
        }
        if let Handler::Script(ScriptCommand::Call { .. }) = handler {
            scripting::functions::prepare(node, handler, words);
        }
        if handler.runs_writing_script() && node.is_over_memory(config.load()) {
            eviction::make_room(node, config.load(), bytes_of(words), slots, rng);
        }
        if spec.has(Flag::Write) || handler.runs_writing_script() {
            written_bytes += bytes_of(words);
        }
        if spec.has(Flag::DenyOom) {
            *new_bytes.get_or_insert(0) += bytes_of(words);
        }
        all.extend(ids.iter().copied());
        locks_all |= handler.locks_all_in_transaction();
        visits_slots |= matches!(handler, Handler::SlotBySlot(_));
    }
    check_disk_space(node, written_bytes)?;
    if node.cluster.is_some() {
        let mut of_commands = all.clone();
        of_commands.sort_unstable();
        route::single_slot(of_commands)?;
    }
    // Done before the slots are locked, because eviction may have to lock any slot.
    if let Some(new_bytes) = new_bytes
        && node.is_over_memory(config.load())
        && !eviction::make_room(node, config.load(), new_bytes, slots, rng)
    {
        return Err(CommandError::Oom);
    }
    let has_keys = !all.is_empty();
    all.extend(session.watching.keys.iter().map(|(_, key)| SlotId::of_key(key)));
    let reads = match () {
        () if has_keys => Reads::Keys,
        () if visits_slots || !all.is_empty() => Reads::AnySlot,
        () => Reads::Nothing,
    };
    check_may_list_keys(node, reads)?;
    if locks_all {
        all.clear();
        all.extend(SlotId::all());
    }
    all.sort_unstable();
    all.dedup();
    let limit = GroupLimit { request_bytes: written_bytes };
    Ok(Some(Needs { ids: all, routed, reads, visits_slots, limit }))
}

/// Whether a watched key was changed, or has expired. Its slot is locked.
fn has_watched_key_changed(session: &Session, data: &mut LockedSlots<'_>) -> bool {
    let mut has_changed = session.watching.flag.load(Ordering::Acquire);
    let now_ms = data.now_ms();
    for (database, key) in &session.watching.keys {
        data.select(*database);
        has_changed |= data.keyspace(key).is_expired(key, now_ms) || has_expired_fields(data, key);
    }
    has_changed
}

/// Runs the queued commands, and writes their replies. Returns whether the connection is to be closed.
/// `None`: nothing was changed, and the transaction has to be run again ([`CommandError::SlotClosed`]).
fn run_queue<'c>(
    node: &Arc<Node>,
    session: &mut Session,
    (queue, requests): (&[QueuedCommand], &'c [Words<'_>]),
    context: &mut DataContext<'c, '_>,
    (clock, tally): (&mut TurnClock, &mut Tally),
    (patience_ns, limit, config): (u64, GroupLimit, &Config),
) -> Option<bool> {
    let mut closes = false;
    let (began_ns, now_ms) = (clock.now_ns, context.data.now_ms());
    for (command, words) in queue.iter().zip(requests) {
        let started_ns = clock.now_ns;
        let start = context.reply.position();
        context.arguments = words;
        let (spec, handler) = (command.id.spec_for(words), handler(command.id));
        if !handler.uses_declared_keys() {
            audit::log_command(spec, words, &session.info);
        }
        tally.switch_to(command.id, spec, node, session, now_ms);
        let looked_up = context.data.lookups();
        if handler.uses_declared_keys() {
            expire_declared(context.data, spec, words, node);
        }
        let called = match started_ns.saturating_sub(began_ns) > patience_ns {
            true => Err(CommandError::Text(
                "ERR the transaction ran for longer than a replica may hold back its master's changes, a quarter of replica-lag-max".into(),
            )),
            false => limit
                .check(node, context.data, spec, config)
                .and_then(|()| call_handler(node, session, handler, context, true)),
        };
        limit.count(context.data, spec, words, config);
        let error = match called {
            Err(CommandError::SlotClosed) => return None,
            Ok(Next::Reply) => None,
            Ok(Next::Blocked) => {
                // Inside a transaction a blocking command does not wait.
                if let Handler::Blocking(command) = handler {
                    command.write_null(&mut context.reply);
                }
                None
            }
            Ok(Next::Close) => {
                closes = true;
                None
            }
            Ok(Next::ReplyLater(_) | Next::ReplyAfterWait(_) | Next::AnswerLater(_)) => {
                Some(CommandError::NotInTransaction)
            }
            Err(error) => Some(error),
        };
        if let Some(error) = error {
            context.reply.truncate_to(start);
            context.reply.error(&error);
            session.count_error(&node.stats, &error);
            node.stats.command(RowNumber::of(command.id, spec)).failed.add(1);
        }
        if spec.has(Flag::Readonly) {
            tally.lookups += context.data.lookups() - looked_up;
        }
        note_for_caches(node, session, command.id, spec, words);
        if session.caching == Caching::NextRequest {
            // CLIENT CACHING applies to the rest of the transaction.
            session.end_caching();
        }
        show_to_monitors(node, session, spec, words);
        let nanoseconds = clock.read() - started_ns;
        tally.count(nanoseconds, node);
        note_slow_request(node, session, (command.id, spec), words, nanoseconds);
    }
    Some(closes)
}
