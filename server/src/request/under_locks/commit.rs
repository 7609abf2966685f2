//! Step 4 of a request: appends its changes to the log, queues its messages, and unlocks its slots.

use holdfast_ids::Lsn;
use holdfast_protocol::command_table::errors::{CommandError, CommandResult};
use holdfast_storage::log::ReplyPoint;
use holdfast_storage::slots::LockedSlots;

use super::execute::{Executed, ReplyPlace};
use super::run::{Request, Run};
use crate::admin::context::Next;
use crate::blocking::BlockedRequest;
use crate::call::dispatch::Handler;
use crate::client::key_events::Recorder;
use crate::client::session::Session;
use crate::node::Node;
use crate::request::outcome::Stop;
use crate::request::reply_gate::Output;
use crate::request::resumable;
use crate::request::scratch::Turn;

/// A request whose changes are in the log, and whose slots are unlocked.
pub(super) enum Committed {
    /// The request has a reply, now or later.
    Answered(Answered),
    /// A blocking command found no data, so its client was queued to wait for data.
    Blocked(Box<BlockedRequest>),
}

/// The reply of a committed request, and what that reply has to wait for.
pub(super) struct Answered {
    /// The handler's result.
    pub next: CommandResult<Next>,
    pub reply: ReplyPlace,
    /// The log position of the newest record of the request's slots.
    pub point: ReplyPoint,
    /// For a plain read: the LSN of the newest record of its keys. The reply need not wait for changes of
    /// other keys in the same slots.
    pub keys_lsn: Option<Lsn>,
    /// The reply also waits for this node's own disk.
    pub waits_for_disk: bool,
    /// The request ran while this node was master.
    pub as_master: bool,
}

impl Run<'_> {
    /// Commits what the request has changed, and releases the locks of `data`.
    ///
    /// # Errors
    /// When the log has failed, or the client cannot be blocked.
    #[inline(always)]
    pub(super) fn commit(
        &mut self,
        mut data: LockedSlots<'_>,
        executed: Executed,
    ) -> Result<Committed, Stop> {
        let Executed { next, served, reply } = executed;
        let blocked = self.queue_if_blocked(&mut data, &next)?;
        let reply_period = data.reply_period();
        let as_master = data.may_change();
        debug_assert!(as_master || !data.has_changes(), "a request changes only slots that are open to it");
        let waits_for_disk = matches!(self.request.call.handler, Handler::Durable(_)) && data.has_changes();
        let keys_lsn = if data.has_changes() {
            self.stamp_records(&mut data);
            if self.output.journal.is_some() {
                let request = (&**self.node, &*self.session, &self.request.call);
                resumable::log_note(
                    request,
                    self.output,
                    (reply.start, reply.output_bytes_max),
                    &next,
                    &mut data,
                );
            }
            None
        } else {
            self.lsn_of_read_keys(&mut data)
        };
        let committed = data.commit_and_hold();
        if let Ok(lsn) = committed {
            // Messages are queued under the locks, so that their order is that of the commands.
            publish(self.node, self.session, self.output, self.events, ReplyPoint { lsn, reply_period });
        }
        drop(data);

        served.finish(self.node, &committed);
        if let Some(blocked) = blocked {
            // The client stays queued even if the log has failed: another worker may already be serving it.
            blocked.raise_shown_lsn(committed.unwrap_or_default());
            return Ok(Committed::Blocked(blocked));
        }
        let lsn = committed.map_err(|error| CommandError::misconf(&error))?;
        self.turn.shown_lsn = lsn;
        self.turn.reply_period = reply_period;
        let point = ReplyPoint { lsn, reply_period };
        Ok(Committed::Answered(Answered { next, reply, point, keys_lsn, waits_for_disk, as_master }))
    }

    /// Queues a client whose blocking command has found no data. This must not happen before the commit,
    /// because until then the request may still have to run again.
    #[inline(always)]
    fn queue_if_blocked(
        &mut self,
        data: &mut LockedSlots<'_>,
        next: &CommandResult<Next>,
    ) -> CommandResult<Option<Box<BlockedRequest>>> {
        let call = &self.request.call;
        let (Ok(Next::Blocked), Handler::Blocking(command)) = (next, call.handler) else { return Ok(None) };
        let roles = self.turn.roles.take();
        let note = resumable::prepare_note(self.session, call, self.output);
        let request = (*command, call.args, call.key_indexes());
        BlockedRequest::begin(self.node, self.session, request, data, roles, note).map(Some)
    }

    /// Sets the time and the writer of the request's records.
    #[inline(always)]
    fn stamp_records(&mut self, data: &mut LockedSlots<'_>) {
        let may_have_been_long =
            matches!(self.request.call.handler, Handler::Script(_) | Handler::Transaction)
                || data.uncommitted_record_bytes() > self.node.store.log().record_size();
        if may_have_been_long {
            date_at_end(data, self.turn);
        }
        self.node.writer_numbers.sign(data, &self.session.info, &mut self.session.writer);
    }

    /// See [`Answered::keys_lsn`].
    #[inline(always)]
    fn lsn_of_read_keys(&self, data: &mut LockedSlots<'_>) -> Option<Lsn> {
        let Request { call, needs, .. } = self.request;
        if !needs.writes && matches!(call.handler, Handler::Data(_)) && data.database().is_selectable() {
            Some(data.lsn_of_keys(call.keys(), || self.node.ack_level()))
        } else {
            None
        }
    }
}

/// Gives the records of a long command, script or transaction the time at which it ended. If they had its
/// start time, a restore to a time in between would conclude that the log's clock had stepped back.
#[inline(never)]
fn date_at_end(data: &mut LockedSlots<'_>, turn: &mut Turn) {
    const LONG_MS: u64 = 1000;
    turn.clock.read();
    if turn.clock.wall_ms() > data.now_ms() + LONG_MS {
        data.set_now_ms(turn.clock.wall_ms());
    }
}

/// Queues the messages that the request has published, and its keyspace events. They are sent once everything
/// that the client's replies have shown so far is safe in the log.
#[inline(always)]
fn publish(
    node: &Node,
    session: &mut Session,
    output: &mut Output,
    events: Option<&Recorder>,
    point: ReplyPoint,
) {
    if let Some(events) = events {
        session.published = events.take_with(std::mem::take(&mut session.published));
    }
    session.shown_lsn = session.shown_lsn.max(point.lsn);
    if !session.published.is_empty() {
        hand_over_messages(node, session, output, point);
    }
}

#[inline(never)]
fn hand_over_messages(
    node: &Node,
    session: &mut Session,
    output: &mut Output,
    ReplyPoint { lsn, reply_period }: ReplyPoint,
) {
    // Clamp the LSN: after a change of roles the log may end earlier than what the client has seen.
    session.shown_lsn = session.shown_lsn.min(node.store.log().end().lsn.max(lsn));
    output.awaits_own_message |= session
        .published
        .iter()
        .any(|own| session.subscriptions.hears(&own.published.channel, own.published.is_sharded));
    if node.publish(ReplyPoint { lsn: session.shown_lsn, reply_period }, &mut session.published) {
        output.messages_lsn = Some(session.shown_lsn);
    }
}
