//! What the request path does for a session that survives elections (decision 0035). It keeps the session's
//! journal up to date, logs a note with each write, and decides whether a request may run a second time.

use holdfast_protocol::command_table::errors::{CommandError, CommandResult};
use holdfast_protocol::command_table::{CommandId, Flag};
use holdfast_protocol::resp::ReplyWriter;
use holdfast_storage::slots::LockedSlots;

use super::outcome::{Outcome, Stop};
use super::reply_gate::Output;
use crate::admin::context::Next;
use crate::call::Call;
use crate::call::dispatch::Handler;
use crate::client::clients::ClientInfo;
use crate::client::forwarding::journal::{Journal, PreparedNote};
use crate::client::forwarding::replay::Attempts;
use crate::client::forwarding::resumption::Unresumed;
use crate::client::session::saved::{login_of, save_for_election};
use crate::client::session::{ReplyMode, Session};
use crate::client::tracking::Caching;
use crate::config::{Config, WriteAck};
use crate::node::Node;
use crate::platform::sabotage::{self, Switch};

/// Whether the connection has to call [`begin_request`] and [`end_attempt`].
#[inline]
pub fn is_followed(session: &Session, output: &Output) -> bool {
    output.journal.is_some() || session.replay.is_some()
}

/// Called before each attempt to run a request of `length` bytes.
#[inline]
pub fn begin_request(session: &mut Session, output: &mut Output, length: usize) {
    output.journal.iter_mut().for_each(|journal| journal.begin_request(length));
    session.replay.iter_mut().for_each(|replay| _ = replay.begin_request(length));
}

/// Called when the parser has skipped `length` bytes of blank requests, such as empty lines. The forwarder
/// has counted these bytes, so the offsets of all later requests must include them.
#[cold]
pub fn skip_blank(session: &mut Session, output: &mut Output, length: usize) {
    output.journal.iter_mut().for_each(|journal| journal.skip_input(length));
    if let Some(replay) = &mut session.replay {
        replay.begin_request(length);
        replay.end_request();
    }
    session.replay.take_if(|replay| replay.is_over());
}

/// Only with [`Switch::NotedReadsRunAgain`]: answers a write from its note, and returns whether it did.
pub fn skip_noted_write(node: &Node, session: &mut Session, output: &mut Output, length: usize) -> bool {
    let Some(replay) = &mut session.replay else { return false };
    let end = replay.begin_request(length);
    let Some((_, reply)) = replay.skipped_writes.pop_front_if(|(noted, _)| *noted == end) else {
        return false;
    };
    output.bytes.extend(reply);
    output.gate_in_order();
    end_request(node, session, output);
    true
}

/// Called after each attempt to run a request. The request's reply, if there is one, begins at `start`.
#[inline]
pub fn end_attempt(
    node: &Node,
    session: &mut Session,
    output: &mut Output,
    start: usize,
    outcome: &mut Outcome,
) {
    if session.replay.as_ref().is_some_and(|replay| replay.attempts() == Attempts::Queued) {
        output.truncate(start);
        let is_open = session.transaction.as_ref().is_some_and(|transaction| !transaction.failed);
        if matches!(outcome, Outcome::Done) && !is_open {
            count_unresumed(node, &session.info, Unresumed::Refused);
            *outcome = Outcome::Close;
        }
    }
    match (&*outcome, &mut output.journal) {
        (Outcome::Done, _) => end_request(node, session, output),
        (Outcome::Blocked(waiting), Some(journal)) => journal.block(waiting.saved_wait()),
        (Outcome::Close, Some(journal)) if output.bytes.len() > start => journal.stop(),
        _ => {}
    }
}

/// Called when the reply to a request is in the output.
#[inline]
pub fn end_request(node: &Node, session: &mut Session, output: &mut Output) {
    if let Some((journal, unsent)) = output.journal_and_unsent() {
        journal.end_request(unsent.end());
        if session.may_have_changed || journal.is_state_transient {
            if std::mem::take(&mut session.has_secret_reply) {
                journal.keep_out_of_notes(unsent.end());
            }
            follow_state(node, session, journal);
        }
    }
    if let Some(replay) = &mut session.replay {
        replay.end_request();
        if replay.is_over() {
            session.replay = None;
        }
    }
}

#[inline(never)]
fn follow_state(node: &Node, session: &mut Session, journal: &mut Journal) {
    match &session.transaction {
        Some(transaction) if !transaction.failed => {
            journal.continue_transaction();
            journal.is_state_transient = true;
        }
        _ => save_state(node, session, journal),
    }
}

/// Gives the journal the session's present state. Call this only between two requests.
pub fn save_state(node: &Node, session: &mut Session, journal: &mut Journal) {
    session.may_have_changed = false;
    journal.users_version = session.login.version;
    journal.is_state_transient = session.transaction.is_some()
        || session.reply_mode != ReplyMode::On
        || session.tracking.caching != Caching::Unset;
    // With `write-ack local`, the next master may lack writes whose replies the client has.
    let keeps_writes = node.config.snapshot().write_ack == WriteAck::InSync;
    journal.set_state(save_for_election(session, &node.tracking).filter(|_| keeps_writes));
}

/// Makes the end of the next request call [`save_state`] if `write-ack` is `local`. The setting may have
/// changed since the state was saved.
#[inline]
pub fn follow_write_ack(session: &mut Session, config: &Config) {
    session.may_have_changed |= config.write_ack != WriteAck::InSync;
}

/// Gives the journal the session's login if the node's users have changed. The next master would refuse a
/// login with outdated passwords.
#[inline]
pub fn follow_login(session: &Session, journal: &mut Journal) {
    if std::mem::replace(&mut journal.users_version, session.login.version) != session.login.version {
        journal.set_login(login_of(session));
    }
}

/// Logs the session note for a request that has changed data. Its reply begins at `start`, and is complete
/// if the output is shorter than `bytes_max`.
#[inline(never)]
pub(super) fn log_note(
    (node, session, call): (&Node, &Session, &Call<'_>),
    output: &mut Output,
    (start, bytes_max): (usize, usize),
    next: &CommandResult<Next>,
    data: &mut LockedSlots<'_>,
) {
    if sabotage::is_on(Switch::SessionNotesLeftOut) {
        return;
    }
    let is_exec = call.id == CommandId::Exec;
    let waits_for_disk = matches!(call.handler, Handler::Durable(_));
    let is_reply_known = match next {
        // The request has not run yet. It has at most deleted expired keys, or created a consumer.
        Ok(Next::Blocked) => return,
        Ok(Next::Reply) => output.bytes.len() < bytes_max,
        Ok(Next::Close | Next::Later(_)) => false,
        Err(error) => !is_exec && !error.closes_connection() && !matches!(error, CommandError::ReadOnly),
    };
    // Messages for the client can still get in front of the reply, which would shift its offsets.
    let may_move = session.due_mail.bytes > 0 || waits_for_disk && session.gets_pushes();
    // An error or an unwanted reply is put right only after the commit. The note needs the final bytes now.
    if next.is_err() || session.reply_mode != ReplyMode::On {
        output.truncate(start);
        if let (Err(error), ReplyMode::On) = (next, session.reply_mode) {
            ReplyWriter::new(&mut output.bytes, session.protocol).error(error);
        }
    }
    let reply_bytes = output.bytes.len() - start;
    let Some((journal, unsent)) = output.journal_and_unsent() else { return };
    let key = if !is_reply_known || may_move || session.has_secret_reply {
        journal.short_note()
    } else if !session.may_have_changed && !journal.is_state_transient {
        journal.note(unsent, reply_bytes, None, waits_for_disk)
    } else if let Some(mut after) = save_for_election(session, &node.tracking) {
        // These parts of the state end with the request.
        after.has_watched_key_changed &= !is_exec;
        if session.reply_mode == ReplyMode::Skip {
            after.reply_mode = 0;
        }
        let tracking = after.observed.iter_mut().flat_map(|observed| &mut observed.tracking);
        tracking.for_each(|tracking| tracking.is_caching_set = false);
        journal.note(unsent, reply_bytes, Some(&after), waits_for_disk)
    } else {
        journal.short_note()
    };
    data.note_session(key);
}

/// Prepares the note for a request that is about to block, if the session has a journal and the request
/// changes data when it is served.
pub(super) fn prepare_note(session: &Session, call: &Call<'_>, output: &mut Output) -> Option<PreparedNote> {
    let (journal, unsent) = output.journal_and_unsent()?;
    let is_predictable = !session.gets_pushes() && !journal.is_state_transient;
    let is_wanted = call.spec.has(Flag::Write) && !sabotage::is_on(Switch::SessionNotesLeftOut);
    is_wanted.then(|| journal.prepare_note(is_predictable.then_some(unsent)))
}

/// Whether a command has an effect that no session note records. The command might take effect twice.
pub(super) fn has_unlogged_effect(call: &Call<'_>) -> bool {
    match call.handler {
        Handler::Migrate | Handler::Import => true,
        Handler::Node(_) | Handler::NodeSlotBySlot(_) => {
            [Flag::Admin, Flag::Write, Flag::MayReplicate].into_iter().any(|flag| call.spec.has(flag))
                || matches!(call.id, CommandId::Publish | CommandId::Spublish)
        }
        _ => matches!(call.spec.name, "script|kill" | "function|kill"),
    }
}

/// Whether an earlier master may have run the session's current request.
#[inline]
pub(super) fn may_have_run(session: &Session) -> bool {
    session.replay.as_ref().is_some_and(|replay| replay.attempts() != Attempts::None)
}

/// Counts and logs that an interrupted session is closed.
#[cold]
pub fn count_unresumed(node: &Node, client: &ClientInfo, why: Unresumed) {
    node.stats.unresumed_sessions.add(1);
    tracing::info!(client = %client.address, %why, "closing a connection whose session cannot continue on the new master");
}

/// Ends a resumed session instead of running its current request.
#[cold]
pub(super) fn refuse_to_repeat(node: &Node, session: &Session, why: Unresumed) -> Stop {
    count_unresumed(node, &session.info, why);
    Stop::Close
}
