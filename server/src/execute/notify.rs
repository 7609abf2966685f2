//! Notifies others of a request that has run: clients with caches, subscribers, SLOWLOG and LATENCY, a
//! simulation.

use std::sync::atomic::Ordering::Relaxed;

use holdfast_ids::Lsn;
use holdfast_storage::log::AppendError;
use holdfast_storage::slots::Scratch;

use super::turn_clock::TurnClock;
use crate::command_table::errors::{CommandError, CommandResult};
use crate::command_table::{CommandId, CommandSpec, Flag, keys};
use crate::key_events::Recorder;
use crate::node::Node;
use crate::platform::probe;
use crate::reply_gate::Output;
use crate::resp::Arguments;
use crate::serve_blocked::Served;
use crate::session::Session;

/// Called when the slots are unlocked. Answers the blocked clients that the request has served, and hands
/// over the messages that it has published. Returns the LSN that its reply waits for.
///
/// # Errors
/// MISCONF when the log could not take the request's records.
#[inline]
pub(super) fn after_commit(
    node: &Node,
    session: &mut Session,
    output: &mut Output,
    (committed, served): (Result<Lsn, AppendError>, Served),
    events: Option<&Recorder>,
    (slots, clock): (&mut Scratch, &TurnClock),
) -> CommandResult<Lsn> {
    served.finish(node, &committed, slots, clock.wall_ms());
    let lsn = committed.map_err(|error| CommandError::misconf(&error))?;
    if let Some(events) = events {
        session.published.extend(events.take());
    }
    session.shown_lsn = session.shown_lsn.max(lsn);
    if !session.published.is_empty() {
        publish(node, session, output, lsn);
    }
    Ok(lsn)
}

/// Hands over the messages that the client has published. They are sent when everything that its replies have
/// shown until now is safe.
#[inline(never)]
fn publish(node: &Node, session: &mut Session, output: &mut Output, lsn: Lsn) {
    // After REPLICAOF this may be another log, which ends earlier.
    session.shown_lsn = session.shown_lsn.min(node.store.log().end().lsn.max(lsn));
    let shown_lsn = session.shown_lsn;
    session.info.unheard_messages.fetch_add(session.published.len(), Relaxed);
    output.published.extend(session.published.drain(..).map(|published| (shown_lsn, published)));
}

/// Notes what clients with a cache must know of a command that has run: the keys that this client has read,
/// so that it is notified when one of them changes, and that all keys are gone.
#[inline]
pub(super) fn note_for_caches(
    node: &Node,
    session: &Session,
    id: CommandId,
    spec: &'static CommandSpec,
    arguments: Arguments<'_>,
) {
    if session.tracking_mode.is_some() && spec.has(Flag::Readonly) {
        note_read(node, session, spec, arguments);
    }
    if matches!(id, CommandId::Flushall | CommandId::Flushdb) {
        node.tracking.on_flush();
    }
}

#[inline(never)]
fn note_read(node: &Node, session: &Session, spec: &'static CommandSpec, arguments: Arguments<'_>) {
    if session.may_cache_reads() {
        let keys = keys::key_indexes_with_spec(spec, arguments).map(|index| arguments[index]);
        node.tracking.note_read(session.info.id, keys);
    }
}

/// Shows the command to clients that run MONITOR.
#[inline]
pub(super) fn show_to_monitors(node: &Node, session: &Session, spec: &CommandSpec, arguments: Arguments<'_>) {
    if node.monitors.has_any() && !spec.has(Flag::SkipMonitor) && !spec.has(Flag::Admin) {
        node.show_to_monitors(arguments, session, false);
    }
}

/// Enters a slow request for SLOWLOG and LATENCY.
#[inline]
pub(super) fn note_slow_request(
    node: &Node,
    session: &Session,
    (id, spec): (CommandId, &CommandSpec),
    arguments: Arguments<'_>,
    nanoseconds: u64,
) {
    const MILLISECOND: u64 = 1_000_000;
    node.slowlog.add_if_slow(nanoseconds, id, arguments, &session.info);
    if nanoseconds >= MILLISECOND {
        let event = if spec.has(Flag::Fast) { "fast-command" } else { "command" };
        node.latency.add_if_slow(event, nanoseconds / MILLISECOND);
    }
}

/// Tells a simulation what was executed and under which epoch.
pub(super) fn witness_execution(node: &Node, session: &Session, lsn: Lsn, as_master: bool) {
    probe::command_executed(|| probe::ExecutedCommand {
        client: session.info.id,
        shard: node.store.shard_id(),
        epoch: node.store.log().epoch(),
        lsn,
        as_master,
    });
}
