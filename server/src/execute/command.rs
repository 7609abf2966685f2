//! One command outside of a transaction, from its route to its reply.

use std::sync::Arc;

use holdfast_ids::{DatabaseId, Lsn, SlotId};
use holdfast_storage::log::LogHealth;
use holdfast_storage::slots::{LockedSlots, Scratch};
use tokio::sync::watch::Receiver;

use super::notify::{after_commit, note_for_caches, witness_execution};
use super::outcome::{LaterReply, Outcome};
use super::role::{Reads, check_may_list_keys, must_wait_for_role, read_without_lease};
use super::routed::check_route;
use super::scratch::RunScratch;
use crate::command_table::errors::{CommandError, CommandResult};
use crate::command_table::{CommandId, CommandSpec, Flag, RowNumber, keys};
use crate::commands::blocking::BlockingCommand;
use crate::commands::context::{DataContext, Next};
use crate::commands::sorted_sets::part::{REPLY_BYTES_MAX, check_open};
use crate::commands::wait;
use crate::config::Config;
use crate::dispatch::{Handler, handler};
use crate::invoke::{self, check_writable, expire_declared};
use crate::node::Node;
use crate::platform::sabotage::{self, Switch};
use crate::reply_gate::Output;
use crate::resp::{Arguments, ReplyWriter};
use crate::scripts::ScriptCommand;
use crate::serve_blocked::{self, BlockedRequest};
use crate::session::Session;
use crate::{audit, eviction, migrate, partitioned, scripting};

/// Runs a command that blocks its client when there is nothing to take.
#[inline(never)]
pub(super) fn run_blocking_command(
    node: &Arc<Node>,
    session: &mut Session,
    id: CommandId,
    spec: &'static CommandSpec,
    arguments: Arguments<'_>,
    output: &mut Output,
    scratch: &mut RunScratch,
) -> CommandResult<Outcome> {
    // A blocked client whose request is run again goes on with the arguments that were settled at first
    // (XREAD … $).
    let settled = session.queue_position.as_ref().and_then(|position| position.arguments.clone());
    let settled: Option<Vec<&[u8]>> =
        settled.as_ref().map(|words| words.iter().map(|word| &**word).collect());
    let arguments = settled.as_deref().unwrap_or(arguments);
    // Created before the route is checked, so that a blocked client is notified of every change of roles
    // after that check.
    scratch.roles = node.peers().map(holdfast_replication::Handle::role_changes);
    let outcome = run_command(node, session, id, spec, arguments, output, scratch);
    scratch.roles = None;
    outcome
}

/// Runs a command: finds and locks the slots of its keys, calls its handler, appends its record to the log,
/// and marks its reply with the LSN that it waits for.
pub(super) fn run_command(
    node: &Arc<Node>,
    session: &mut Session,
    id: CommandId,
    spec: &'static CommandSpec,
    arguments: Arguments<'_>,
    output: &mut Output,
    scratch: &mut RunScratch,
) -> CommandResult<Outcome> {
    let RunScratch {
        slots,
        rng,
        ids,
        config,
        routes,
        events,
        clock,
        tally,
        is_called,
        shown_lsn,
        roles,
        entrance,
        ..
    } = scratch;
    let (handler, config) = (handler(id), config.load());

    let routed = check_route(node, session, spec, arguments, ids, routes.as_ref())?;
    if config.maxmemory > 0 {
        make_room(node, (id, spec), arguments, config, slots, rng)?;
    }
    if !routed.confirm(check_writable(node, spec, config))? {
        return Ok(Outcome::retry_soon());
    }
    if spec.has(Flag::Write) || handler.runs_writing_script() {
        check_disk_space(node, bytes_of(arguments))?;
    }
    match handler {
        Handler::Script(ScriptCommand::Call { .. } | ScriptCommand::Functions) => {
            scripting::functions::prepare(node, handler, arguments);
        }
        Handler::AllSlots(_) => {
            ids.clear();
            ids.extend(SlotId::all());
        }
        _ => {}
    }

    let may_lock_more_slots = may_lock_more_slots(node, handler, arguments);
    if is_locked_by_script(node, ids, may_lock_more_slots, matches!(handler, Handler::SlotBySlot(_))) {
        return Ok(Outcome::retry_soon());
    }
    let events = events.for_next_request(config);
    let mut data = match may_lock_more_slots {
        true => node.store.lock_for_script(ids, clock.wall_ms(), slots),
        false => node.store.lock(ids, clock.wall_ms(), slots),
    };
    if routed.has_moved(routes) {
        return Ok(Outcome::retry_soon());
    }
    let uses_declared_keys = handler.uses_declared_keys();
    let reads = match handler {
        _ if uses_declared_keys && !ids.is_empty() => Reads::Keys,
        Handler::Script(command) if command.runs() && !ids.is_empty() => Reads::Keys,
        Handler::SlotBySlot(_) => Reads::AnySlot,
        _ => Reads::Nothing,
    };
    check_may_list_keys(node, reads)?;
    let writes = spec.has(Flag::Write) || handler.runs_writing_script() && !node.is_replica();
    if must_wait_for_role(node, session, &data, writes, reads) {
        return Ok(Outcome::retry_soon());
    }

    let start = output.bytes.len();
    data.select(session.database());
    let bytes_max = if session.database() == DatabaseId::PARTS {
        check_parts(&data, spec, arguments)?;
        // The limit for clients would leave another node with half a reply. `part_server.rs` refuses one that
        // is longer than this.
        start + REPLY_BYTES_MAX + 1
    } else {
        if let Some(events) = events {
            data.set_listener(events);
        }
        output.bytes_max(config.client_output_buffer_limit.normal.hard_bytes)
    };
    let reply = ReplyWriter::new(&mut output.bytes, session.protocol).with_output_limit(bytes_max);
    node.tracking.begin_request(session.info.id);
    let mut context = DataContext { arguments, data: &mut data, reply, rng, databases: node.databases };
    if uses_declared_keys {
        expire_declared(context.data, spec, arguments, node);
    } else {
        if handler.runs_writing_script() {
            // MONITOR shows the script before the commands that it calls.
            node.show_to_monitors(arguments, session, false);
        }
        audit::log_command(spec, arguments, &session.info);
    }
    *is_called = true;
    let mut result = call_handler(node, session, handler, &mut context, false);
    if matches!(result, Err(CommandError::SlotClosed)) {
        // A script that names no keys got to its slot only now.
        drop(data);
        output.truncate(start);
        return Ok(Outcome::retry_soon());
    }
    if matches!(result, Err(CommandError::Partitioned)) {
        result = partitioned::command(node, session, id, &mut context, entrance);
    }
    let bytes_max = context.reply.bytes_max();
    note_for_caches(node, session, id, spec, arguments);
    let served = serve_blocked::serve(&mut data);
    if spec.has(Flag::Readonly) {
        tally.lookups += data.lookups();
    }
    // A script may have read keys that it did not declare.
    let has_read = reads != Reads::Nothing || data.ids().next().is_some();
    if has_read && read_without_lease(node, &data, clock.read()) {
        drop(data);
        output.truncate(start);
        return Ok(Outcome::retry_soon());
    }

    // From here on the request is neither refused nor tried again. So now its client can be queued, if there
    // was nothing to take.
    let blocked = match handler {
        Handler::Blocking(command) if matches!(result, Ok(Next::Blocked)) => {
            let call = (id, *command, spec, arguments);
            Some(queue_client(node, session, call, &mut data, roles.take())?)
        }
        _ => None,
    };
    let (as_master, truncations) = (data.may_change(), data.truncations());
    let waits_for_disk = matches!(handler, Handler::Durable(_)) && data.has_changes();
    let committed = data.commit();
    let lsn = after_commit(node, session, output, (committed, served), events, (slots, clock));
    if let Some(blocked) = blocked {
        // The client stays queued even if the log has failed: another worker may be taking an element for it
        // already.
        if let Ok(lsn) = lsn {
            blocked.raise_shown_lsn(lsn);
        }
        return Ok(Outcome::Blocked(Box::new(blocked)));
    }
    let lsn = lsn?;
    *shown_lsn = lsn;
    match result? {
        Next::Reply => {}
        next => return Ok(outcome_of(next, (id, spec), (lsn, truncations), output)),
    }
    let is_ungated = sabotage::is_on(Switch::ReadsNotGated) && !spec.has(Flag::Write)
        || sabotage::is_on(Switch::TokensUnsafe) && matches!(handler, Handler::Durable(_));
    let lsn = if is_ungated { Lsn::ZERO } else { lsn };
    if reads == Reads::Keys {
        witness_execution(node, session, lsn, as_master);
    }
    if waits_for_disk && !is_ungated {
        let reply = output.bytes[start..].to_vec();
        output.truncate(start);
        let reply = wait::when_durable(node.clone(), (lsn, truncations), session.protocol, reply);
        return Ok(Outcome::later(reply, RowNumber::of(id, spec), (lsn, truncations), true));
    }
    output.break_if_incomplete(bytes_max);
    output.gate(lsn);
    Ok(Outcome::Done)
}

/// Checks whether the log's disk has space for a request with this many bytes. Without it a large request
/// would be executed, but its record could not be written, and everyone who reads what it changed would wait.
///
/// # Errors
/// MISCONF
#[inline]
pub(super) fn check_disk_space(node: &Node, bytes: usize) -> CommandResult {
    match node.store.log().has_space_for(bytes as u64) {
        true => Ok(()),
        false => Err(CommandError::misconf(&LogHealth::NoSpace)),
    }
}

/// Makes room for what the command brings, if the data exceed `maxmemory`.
///
/// # Errors
/// OOM
#[inline(never)]
fn make_room(
    node: &Node,
    (id, spec): (CommandId, &'static CommandSpec),
    arguments: Arguments<'_>,
    config: &Config,
    slots: &mut Scratch,
    rng: &mut fastrand::Rng,
) -> CommandResult {
    if spec.has(Flag::DenyOom)
        && node.is_over_memory(config)
        && !eviction::make_room(node, config, bytes_of(arguments), slots, rng)
    {
        return Err(CommandError::Oom);
    }
    if (handler(id).runs_writing_script() || id == CommandId::HfFenced) && node.is_over_memory(config) {
        // The result does not matter here: the commands that the script calls check the memory themselves.
        eviction::make_room(node, config, bytes_of(arguments), slots, rng);
    }
    Ok(())
}

/// What the connection's task does after a command whose handler has returned `next`, apart from sending a
/// reply that is written already.
#[inline(never)]
fn outcome_of(
    next: Next,
    (id, spec): (CommandId, &'static CommandSpec),
    (lsn, truncations): (Lsn, u64),
    output: &mut Output,
) -> Outcome {
    let row = RowNumber::of(id, spec);
    match next {
        Next::Blocked => unreachable!("only a blocking command finds nothing to take"),
        Next::Reply => Outcome::Done,
        Next::ReplyLater(reply) => Outcome::later(reply, row, (Lsn::ZERO, truncations), false),
        Next::ReplyAfterWait(reply) => Outcome::later(reply, row, (Lsn::ZERO, truncations), true),
        Next::AnswerLater(reply) => {
            // A client may send all its commands, close its side, and then read the replies. But MIGRATE
            // waits for as long as its client says, and a client that has disconnected while it waits for its
            // turn to pop must not remove a member.
            let ends_with_client = matches!(id, CommandId::Migrate | CommandId::Zpopmin | CommandId::Zpopmax);
            Outcome::Later(LaterReply { reply, row, ends_with_client, is_wanted: true })
        }
        Next::Close => {
            output.gate(lsn);
            Outcome::Close
        }
    }
}

/// Queues the client under the keys of a blocking command, at its old position if it was blocked before. Once
/// their slots are unlocked, another worker may take an element for it. If the result is dropped then, the
/// element is lost.
#[inline(never)]
fn queue_client(
    node: &Arc<Node>,
    session: &mut Session,
    (id, command, spec, arguments): (
        CommandId,
        &'static BlockingCommand,
        &'static CommandSpec,
        Arguments<'_>,
    ),
    data: &mut LockedSlots<'_>,
    roles: Option<Receiver<()>>,
) -> CommandResult<BlockedRequest> {
    let position = match session.queue_position.take() {
        Some(position) => position,
        None => serve_blocked::new_queue_position(node, (command.timeout_ms)(arguments)?.unwrap_or(0)),
    };
    let keys = keys::key_indexes_with_spec(spec, arguments);
    let line = (position, session.protocol, roles);
    Ok(BlockedRequest::begin(node, &session.info, (id, command, arguments), keys, data, line))
}

/// Runs a command's handler while the slots are locked.
#[inline]
pub(super) fn call_handler(
    node: &Arc<Node>,
    session: &mut Session,
    handler: &Handler,
    context: &mut DataContext<'_, '_>,
    in_transaction: bool,
) -> CommandResult<Next> {
    match handler {
        Handler::Script(_) | Handler::Migrate | Handler::Partition => {
            call_own_handler(node, session, handler, context, in_transaction)
        }
        _ => invoke::call_handler(node, session, handler, context, in_transaction),
    }
}

/// Runs a script, MIGRATE, or a command about partitioned sorted sets.
#[inline(never)]
fn call_own_handler(
    node: &Arc<Node>,
    session: &mut Session,
    handler: &Handler,
    context: &mut DataContext<'_, '_>,
    in_transaction: bool,
) -> CommandResult<Next> {
    match handler {
        Handler::Script(command) => {
            scripting::command(node, session, context, *command).map(|()| Next::Reply)
        }
        Handler::Migrate if !in_transaction => migrate::command(node, session, context),
        // `run_command` goes on with it, as with every command that is for several masters.
        Handler::Partition if !in_transaction => Err(CommandError::Partitioned),
        _ => invoke::call_handler(node, session, handler, context, in_transaction),
    }
}

/// Checks a request of another node, which asks for parts of a partitioned sorted set.
#[cold]
fn check_parts(
    data: &LockedSlots<'_>,
    spec: &'static CommandSpec,
    arguments: Arguments<'_>,
) -> CommandResult {
    if data.has_arriving() {
        // A command for this slot alone would have waited.
        return Err(CommandError::TryAgain);
    }
    let keys = keys::key_indexes_with_spec(spec, arguments).map(|key| arguments[key]);
    // An older node sends a DEL that removes the key that says that a part is open together with the part,
    // and may send it twice.
    let checked = if spec.has(Flag::Readonly) { usize::MAX } else { 1 };
    keys.take(checked).try_for_each(|key| check_open(data, key))
}

/// Whether the command may lock more slots than those of its keys, and in any order.
#[inline]
pub(super) fn may_lock_more_slots(node: &Node, handler: &Handler, arguments: Arguments<'_>) -> bool {
    handler.may_lock_more_slots(arguments)
        && (node.cluster.is_none()
            || matches!(handler, Handler::Script(_)) && node.scripts.may_use_several_slots(arguments))
}

/// Whether a long-running script holds a lock that the request needs. The request is tried again then, and
/// meanwhile the worker's other clients are served.
#[inline]
pub(super) fn is_locked_by_script(
    node: &Node,
    ids: &[SlotId],
    may_lock_more: bool,
    visits_slots: bool,
) -> bool {
    node.scripts.has_long_running() && !are_unlocked(node, ids, may_lock_more, visits_slots)
}

#[cold]
fn are_unlocked(node: &Node, ids: &[SlotId], may_lock_more: bool, visits_slots: bool) -> bool {
    let slots = node.store.slots();
    match visits_slots {
        true => slots.are_unlocked(&SlotId::all().collect::<Vec<_>>(), may_lock_more),
        false => slots.are_unlocked(ids, may_lock_more),
    }
}

/// Bytes of a request's arguments.
pub(super) fn bytes_of(arguments: Arguments<'_>) -> usize {
    arguments.iter().map(|word| word.len()).sum()
}
