//! Step 3 of a request: calls the handler, and decides whether the result is kept or rolled back. After this
//! step the request is never run again.

use holdfast_commands::context::DataContext;
use holdfast_ids::DatabaseId;
use holdfast_protocol::command_table::Flag;
use holdfast_protocol::command_table::errors::{CommandError, CommandResult};
use holdfast_protocol::resp::ReplyWriter;
use holdfast_storage::slots::LockedSlots;

use super::run::{Request, Run};
use crate::admin::context::Next;
use crate::blocking::{self, Served};
use crate::client::delivery;
use crate::client::forwarding::resumption::Unresumed;
use crate::client::key_events::Recorder;
use crate::client::session::{ReplyMode, Session};
use crate::node::Node;
use crate::platform::sabotage::{self, Switch};
use crate::request::needs::Reads;
use crate::request::outcome::Stop;
use crate::request::resumable;
use crate::request::scratch::Turn;

/// What a handler has produced.
pub(super) struct Executed {
    /// The handler's result.
    pub next: CommandResult<Next>,
    /// The blocked clients that have received elements which the request added.
    pub served: Served,
    pub reply: ReplyPlace,
}

/// Where the request's reply is in the connection's output.
#[derive(Clone, Copy)]
pub(super) struct ReplyPlace {
    /// The offset of the reply's first byte.
    pub start: usize,
    /// The size that the output may reach. A reply that would exceed it is incomplete.
    pub output_bytes_max: usize,
}

impl<'r> Run<'r> {
    /// Does the `work`, and serves the blocked clients that were waiting for its changes.
    ///
    /// # Errors
    /// When the request has to run again, or its reply would show data that it must not show. Nothing is
    /// changed then. An error of `work` is part of [`Executed`] instead.
    #[inline(always)]
    pub(super) fn execute(
        &mut self,
        data: &mut LockedSlots<'r>,
        rng: &mut fastrand::Rng,
        work: impl for<'c> FnOnce(
            &mut Session,
            &Request<'c>,
            &mut DataContext<'c, '_>,
            &mut Turn,
        ) -> CommandResult<Next>,
    ) -> Result<Executed, Stop> {
        let Request { call, needs, .. } = self.request;
        let start = self.output.bytes.len();
        let reloads = self.node.store.slots().reloads();
        let output_bytes_max = self.prepare(data, start)?;
        let is_pop = self.begin_delivery(data);

        let reply = ReplyWriter::new(&mut self.output.bytes, self.session.protocol)
            .with_output_limit(output_bytes_max);
        let mut context =
            DataContext { arguments: call.args, data, reply, rng, databases: self.node.databases };
        let mut next = work(self.session, self.request, &mut context, self.turn);
        let reply = ReplyPlace { start, output_bytes_max: context.reply.bytes_max() };

        self.end_delivery(data, is_pop, start, &next);
        if let Err(error @ (CommandError::RunAgain(_) | CommandError::Aborted(_))) = &mut next {
            roll_back(self.node, self.session, data, self.events, error)?;
        }
        if resumable::may_have_run(self.session) && !data.has_changes() {
            check_no_message(self.node, self.session, self.events)?;
        }
        // The pops of blocked clients belong to the same group of records as the push that serves them.
        let served = blocking::serve(data);
        if self.node.store.slots().were_reloaded_since(reloads)
            && (has_read(data, needs.reads) || call.spec.has(Flag::Readonly))
            && !data.has_changes()
        {
            return Err(CommandError::Loading.into());
        }
        check_lease(self.node, self.session, data, needs.reads, self.turn)?;
        Ok(Executed { next, served, reply })
    }

    /// Selects the client's database, and begins to observe the request for keyspace events and for client
    /// tracking. Returns the size that the output may reach. The reply begins at `start`.
    #[inline(always)]
    fn prepare(&mut self, data: &mut LockedSlots<'r>, start: usize) -> Result<usize, Stop> {
        data.select(self.session.database());
        let output_bytes_max = match &self.turn.partitioned {
            // The request comes from another node, and is for a part of a partitioned sorted set. Clients get
            // no events for the keys of such parts.
            Some(sets) if self.session.database() == DatabaseId::PARTS => {
                start + sets.check_parts(data, &self.request.call)?
            }
            _ => {
                if let Some(events) = self.events {
                    data.set_listener(events);
                }
                self.output.bytes_max(self.config.client_output_buffer_limit.normal.hard_bytes)
            }
        };
        self.node.tracking.begin_request(self.session.info.id);
        self.turn.is_called = true;
        Ok(output_bytes_max)
    }

    /// Prepares the output for the reply. Returns whether the request is a pop, which is undone if its reply
    /// cannot be delivered.
    #[inline(always)]
    fn begin_delivery(&mut self, data: &mut LockedSlots<'_>) -> bool {
        let call = &self.request.call;
        let is_pop = delivery::is_pop(call.id) && self.session.reply_mode == ReplyMode::On;
        if is_pop {
            delivery::expect_pop(data, call.keys(), self.config);
        } else if self.session.gets_pushes() {
            // Push messages cannot go before a pop's reply, because the output keeps the position of that
            // reply.
            self.session.send_earlier_mail_first(&self.node.channels);
        }
        is_pop
    }

    /// Attaches a pop's elements to its reply, which begins at `start`. Any other write makes the client's
    /// earlier pops final, because the write may depend on them.
    #[inline(always)]
    fn end_delivery(
        &mut self,
        data: &mut LockedSlots<'_>,
        is_pop: bool,
        start: usize,
        next: &CommandResult<Next>,
    ) {
        let deliveries = &self.node.deliveries;
        if is_pop {
            let noted_for = self.output.journal.as_ref().map(|journal| journal.running_request());
            if let Some(taken) = deliveries.take_pop(data, &self.session.info, self.config, None, noted_for) {
                self.output.carry(start, taken, data.now_ms(), deliveries, &self.session.info);
            }
        } else if self.request.needs.writes
            && (data.has_changes() || !matches!(next, Ok(Next::Reply) | Err(_)))
        {
            self.output.make_pops_final();
        }
    }
}

/// Rolls back what a request has changed and published before `error` stopped it, and adds that fact to the
/// error's text.
///
/// # Errors
/// [`Stop::TryAgain`] for [`CommandError::RunAgain`].
#[cold]
fn roll_back(
    node: &Node,
    session: &mut Session,
    data: &mut LockedSlots<'_>,
    events: Option<&Recorder>,
    error: &mut CommandError,
) -> Result<(), Stop> {
    let is_run_again = matches!(error, CommandError::RunAgain(_));
    if data.has_changes() {
        let long_work = node.lua.scripts.begin_long_work();
        // Truncate the text for the log, because a script can choose it.
        let why: String = error.to_string().chars().take(200).collect();
        let client = session.info.id;
        let rolled_back = node.store.roll_back(data);
        drop(long_work);
        node.lua.waiters.wake();
        if let Err(failure) = rolled_back {
            // Do not end the process: memory may hold the only valid copy of these slots.
            tracing::error!(client, why, %failure, "a transaction or script cannot be rolled back: the changes that it has already made remain");
            let text = format!(
                "ERR the changes so far stay, because they cannot be rolled back ({failure}). The request was stopped by: {error}"
            );
            *error = CommandError::Text(text.into());
            session.retry.awaited_index = None;
            return Ok(());
        }
        if !is_run_again {
            node.stats.count_rollback(crate::platform::monotonic_ms());
            tracing::warn!(client, why, "a transaction or script was rolled back");
            *error = CommandError::Aborted(format!("{error} (all its changes were rolled back)").into());
        }
    }
    session.published.clear();
    events.inspect(|events| drop(events.take()));
    if is_run_again { Err(Stop::TryAgain) } else { Ok(()) }
}

/// Ends a resumed session whose script has published a message, but could not log a record. The script may
/// have left no note on the earlier master either, so that master may have sent the same message.
#[cold]
fn check_no_message(node: &Node, session: &mut Session, events: Option<&Recorder>) -> Result<(), Stop> {
    if session.published.is_empty() {
        return Ok(());
    }
    session.published.clear();
    events.inspect(|events| drop(events.take()));
    Err(resumable::refuse_to_repeat(node, session, Unresumed::UnloggedRequest))
}

/// Whether a request that has run has read data.
#[inline]
fn has_read(data: &LockedSlots<'_>, reads: Reads) -> bool {
    match reads {
        Reads::OnlyWatches => false,
        Reads::Nothing | Reads::Shard if sabotage::is_on(Switch::KeylessReadsUnleased) => false,
        Reads::Nothing => data.holds_any(),
        Reads::Shard | Reads::AnySlot | Reads::Keys => true,
    }
}

/// Retries a read on a master whose lease ended before the read did, because another master may have
/// acknowledged newer data. The read is refused if the lease is not renewed. A write needs no lease, because
/// it is not acknowledged once its epoch is over. Publishing a message on `service-port` does need a lease,
/// because the subscribers may have moved to the new master.
#[inline(always)]
fn check_lease(
    node: &Node,
    session: &Session,
    data: &LockedSlots<'_>,
    reads: Reads,
    turn: &mut Turn,
) -> Result<(), Stop> {
    let Some(cluster) = &node.cluster else { return Ok(()) };
    let needs_lease = has_read(data, reads) || session.info.via_service_port && !session.published.is_empty();
    let is_stale = if !needs_lease || data.has_changes() {
        false
    } else if data.may_change() {
        !cluster.had_lease_at(turn.clock.read())
    } else {
        // A replica needs no lease. But the validation in step 2 could not know that a script without keys
        // would read.
        reads == Reads::Nothing && !node.is_replica()
    };
    if is_stale && !sabotage::is_on(Switch::LeaseIgnored) { Err(Stop::TryAgain) } else { Ok(()) }
}
