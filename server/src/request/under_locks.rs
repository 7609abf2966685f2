//! The path of every admitted request, from locking its slots to gating its reply. One command, EXEC and
//! WATCH differ only in their `work`; a script is the work of EVAL.

use std::sync::Arc;

use holdfast_commands::context::DataContext;
use holdfast_ids::{DatabaseId, Lsn, SlotId};
use holdfast_protocol::command_table::errors::{CommandError, CommandResult};
use holdfast_protocol::command_table::{CommandId, Flag};
use holdfast_protocol::resp::ReplyWriter;
use holdfast_storage::log::ReplyPoint;
use holdfast_storage::slots::LockedSlots;

use super::needs::{Needs, Reads};
use super::outcome::{LaterReply, Outcome, Stop};
use super::reply_gate::Output;
use super::scratch::{RunScratch, Turn};
use crate::admin::context::Next;
use crate::admin::wait;
use crate::blocking::{self, BlockedRequest};
use crate::call::Call;
use crate::call::dispatch::Handler;
use crate::client::delivery;
use crate::client::key_events::Recorder;
use crate::client::session::{ReplyMode, Session};
use crate::node::Node;
use crate::platform::probe;
use crate::platform::sabotage::{self, Switch};

/// A request that has passed the checks before any lock.
#[derive(Clone, Copy)]
pub(super) struct Request<'c> {
    /// What the client has sent.
    pub call: Call<'c>,
    /// For EXEC: the queued commands.
    pub queued: &'c [Call<'c>],
    pub needs: Needs,
}

/// Locks the slots, does the work, commits what it has changed, and marks the reply with the LSN that it
/// waits for.
///
/// # Errors
/// [`Stop::TryAgain`] only while nothing is changed, or after a rollback. An error of `work` is returned only
/// after the commit, because it also reveals data.
#[inline(always)]
pub(super) fn run_under_locks(
    node: &Arc<Node>,
    session: &mut Session,
    request: Request<'_>,
    output: &mut Output,
    scratch: &mut RunScratch,
    work: impl for<'c> FnOnce(
        &mut Session,
        &Request<'c>,
        &mut DataContext<'c, '_>,
        &mut Turn,
    ) -> CommandResult<Next>,
) -> Result<Outcome, Stop> {
    let RunScratch { slots, rng, ids, config, routes, events, turn, turn_state, .. } = scratch;
    let (Request { call, needs, .. }, config) = (&request, config.load());

    // Lock the slots. Waiting for a long script would hold up the worker's other clients.
    if node.scripts.has_long_running() && !are_unlocked(node, ids, *needs) {
        return Err(Stop::TryAgain);
    }
    let events = events.for_next_request(config);
    // A script that has just begun may turn out to be long while this request waits for it.
    let (store, is_long) = (&node.store, || node.scripts.has_long_running());
    let locked =
        store.slots().lock_unless(ids, needs.locks_more, turn.clock.wall_ms(), store.log(), slots, &is_long);
    let Some(mut data) = locked else { return Err(Stop::TryAgain) };
    data.settle_time();

    // Revalidate: no administrator has intervened, the slots are this node's, and its role is settled.
    if turn_state.is_outdated() {
        return Err(Stop::Wait(Box::pin(std::future::ready(()))));
    }
    needs.routed.check_unmoved(routes)?;
    check_role(node, session, &data, *needs)?;

    // Call the command.
    let (start, reloads) = (output.bytes.len(), store.slots().reloads());
    data.select(session.database());
    let bytes_max = match &turn.partitioned {
        Some(sets) if session.database() == DatabaseId::PARTS => start + sets.check_parts(&data, call)?,
        _ => {
            if let Some(events) = events {
                data.set_listener(events);
            }
            output.bytes_max(config.client_output_buffer_limit.normal.hard_bytes)
        }
    };
    node.tracking.begin_request(session.info.id);
    let reply = ReplyWriter::new(&mut output.bytes, session.protocol).with_output_limit(bytes_max);
    let mut context =
        DataContext { arguments: call.args, data: &mut data, reply, rng, databases: node.databases };
    turn.is_called = true;
    let is_pop = delivery::is_pop(call.id) && session.reply_mode == ReplyMode::On;
    if is_pop {
        delivery::expect_pop(context.data, call.keys(), config);
    } else if session.gets_pushes() {
        // Not before a pop, because the output keeps the position of its reply.
        session.send_earlier_mail_first(&node.channels);
    }
    let mut next = work(session, &request, &mut context, turn);
    let bytes_max = context.reply.bytes_max();
    if is_pop {
        if let Some(taken) = node.deliveries.take_pop(&mut data, &session.info, config, None) {
            output.carry(start, taken, data.now_ms(), &node.deliveries, &session.info);
        }
    } else if needs.writes && (data.has_changes() || !matches!(next, Ok(Next::Reply) | Err(_))) {
        output.make_pops_final();
    }
    if let Err(error @ (CommandError::RunAgain(_) | CommandError::Aborted(_))) = &mut next {
        roll_back(node, session, &mut data, events, error)?;
    }

    // Serve blocked clients, in the same group of records.
    let served = blocking::serve(&mut data);
    if store.slots().were_reloaded_since(reloads)
        && (has_read(&data, needs.reads) || call.spec.has(Flag::Readonly))
        && !data.has_changes()
    {
        return Err(CommandError::Loading.into());
    }
    check_lease(node, session, &data, needs.reads, turn)?;
    // From here on nothing is tried again. So a client that has found nothing to take can be queued now.
    let blocked = match (&next, call.handler) {
        (Ok(Next::Blocked), Handler::Blocking(command)) => {
            let (keys, roles) = (call.key_indexes(), turn.roles.take());
            Some(BlockedRequest::begin(node, session, command, call.args, keys, &mut data, roles)?)
        }
        _ => None,
    };

    // Commit: append the records to the log, queue the messages, and unlock the slots.
    let (era, as_master) = (data.era(), data.may_change());
    let waits_for_disk = matches!(call.handler, Handler::Durable(_)) && data.has_changes();
    let mut keys_lsn = None;
    if data.has_changes() {
        if matches!(call.handler, Handler::Script(_) | Handler::Transaction)
            || data.uncommitted_record_bytes() > store.log().record_size()
        {
            date_at_end(&mut data, turn);
        }
        node.writer_numbers.sign(&mut data, &session.info, &mut session.writer);
    } else if !needs.writes && matches!(call.handler, Handler::Data(_)) && data.database().is_selectable() {
        keys_lsn = Some(data.lsn_of_keys(call.keys(), || node.ack_level()));
    }
    let committed = data.commit_and_hold();
    if let Ok(lsn) = committed {
        publish(node, session, output, events, ReplyPoint { lsn, era });
    }
    drop(data);

    // Notify the served clients.
    served.finish(node, &committed);
    if let Some(blocked) = blocked {
        // The client stays queued even if the log has failed: another worker may already be serving it.
        blocked.raise_shown_lsn(committed.unwrap_or_default());
        return Ok(Outcome::Blocked(blocked));
    }
    let lsn = committed.map_err(|error| CommandError::misconf(&error))?;
    (turn.shown_lsn, turn.era) = (lsn, era);

    // Gate the reply: it leaves when the log is safe up to its LSN. A plain read waits only for its own keys.
    let outcome = match next? {
        Next::Reply => Outcome::Done,
        Next::Close => Outcome::Close,
        next => return Ok(later(next, call, era)),
    };
    let is_ungated = sabotage::is_on(Switch::ReadsNotGated) && !needs.writes
        || sabotage::is_on(Switch::TokensUnsafe) && matches!(call.handler, Handler::Durable(_));
    let lsn = if is_ungated { Lsn::ZERO } else { keys_lsn.unwrap_or(lsn) };
    if needs.reads == Reads::Keys {
        witness_execution(node, session, lsn, as_master);
    }
    if waits_for_disk && !is_ungated {
        return Ok(when_durable(node, session, call, ReplyPoint { lsn, era }, output, start));
    }
    // A reply that the client does not want is dropped, however long it is.
    if session.reply_mode == ReplyMode::On {
        output.break_if_incomplete(bytes_max);
    }
    output.gate(lsn);
    Ok(outcome)
}

/// Gives the records of a long command, script or transaction the time of its end. With the time of its
/// start, a restore to a moment in between would take the log's clock to have stepped back.
#[inline(never)]
fn date_at_end(data: &mut LockedSlots<'_>, turn: &mut Turn) {
    const LONG_MS: u64 = 1000;
    turn.clock.read();
    if turn.clock.wall_ms() > data.now_ms() + LONG_MS {
        data.set_now_ms(turn.clock.wall_ms());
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
        let _long = node.scripts.begin_long_work();
        // Truncate the text for the log, because a script can choose it.
        let (client, why) = (session.info.id, error.to_string().chars().take(200).collect::<String>());
        if let Err(failure) = node.store.roll_back(data) {
            // Do not end the process: memory may hold the only valid copy of these slots.
            tracing::error!(client, why, %failure, "a transaction or script cannot be rolled back: its first changes stay");
            let text = format!(
                "ERR the changes so far stay, because they cannot be rolled back ({failure}). The request was stopped by: {error}"
            );
            *error = CommandError::Text(text.into());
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

#[cold]
fn are_unlocked(node: &Node, ids: &[SlotId], needs: Needs) -> bool {
    let slots = node.store.slots();
    match needs.visits_slots {
        true => slots.are_unlocked(&SlotId::all().collect::<Vec<_>>(), needs.locks_more),
        false => slots.are_unlocked(ids, needs.locks_more),
    }
}

/// Makes the request wait while this node changes its role. Until the change is complete, a new master does
/// not even serve reads: it may lack the end of the log, and the missing records have no LSN here that a
/// reply could wait for. In a sharded cluster a replica serves only reads of clients that said READONLY: any
/// other client was routed here when this node was still the master. On `service-port` a replica serves
/// nothing.
#[inline]
fn check_role(node: &Node, session: &Session, data: &LockedSlots<'_>, needs: Needs) -> Result<(), Stop> {
    if data.may_change() {
        return Ok(());
    }
    let is_served = match needs.reads {
        _ if session.info.is_of_service_port && !sabotage::is_on(Switch::ServiceReadsOnReplica) => false,
        Reads::OnlyWatches | Reads::Nothing => true,
        Reads::Shard | Reads::AnySlot => node.is_replica(),
        Reads::Keys => node.is_replica() && (session.readonly || node.replicas_answer(session)),
    };
    // If the node is open to commands, only a moving slot can be the reason to wait.
    let ignores_migrations =
        sabotage::is_on(Switch::ReadsDuringHandOver) && node.store.slots().are_open_to_commands();
    let waits = needs.writes || node.cluster.is_some() && !is_served && !ignores_migrations;
    if waits { Err(Stop::TryAgain) } else { Ok(()) }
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
/// acknowledged newer data. The read is refused if the lease does not come back. A write needs no lease,
/// because it is not acknowledged once its epoch is over. A message on `service-port` needs one: its
/// subscribers have gone to the new master.
#[inline(always)]
fn check_lease(
    node: &Node,
    session: &Session,
    data: &LockedSlots<'_>,
    reads: Reads,
    turn: &mut Turn,
) -> Result<(), Stop> {
    let Some(cluster) = &node.cluster else { return Ok(()) };
    let needs_lease =
        has_read(data, reads) || session.info.is_of_service_port && !session.published.is_empty();
    let is_stale = match data.may_change() {
        _ if !needs_lease || data.has_changes() => false,
        true => !cluster.had_lease_at(turn.clock.read()),
        // A replica needs no lease. But `check_role` could not know that a script without keys would read.
        false => reads == Reads::Nothing && !node.is_replica(),
    };
    if is_stale && !sabotage::is_on(Switch::LeaseIgnored) { Err(Stop::TryAgain) } else { Ok(()) }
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
    ReplyPoint { lsn, era }: ReplyPoint,
) {
    // Clamp the LSN: after a change of roles the log may end earlier than what the client has seen.
    session.shown_lsn = session.shown_lsn.min(node.store.log().end().lsn.max(lsn));
    output.awaits_own_message |= session
        .published
        .iter()
        .any(|own| session.subscriptions.hears(&own.published.channel, own.published.is_sharded));
    if node.publish(ReplyPoint { lsn: session.shown_lsn, era }, &mut session.published) {
        output.messages_lsn = Some(session.shown_lsn);
    }
}

/// The outcome of a command whose reply is not written yet.
#[inline(never)]
fn later(next: Next, call: &Call<'_>, era: u64) -> Outcome {
    let point = ReplyPoint { lsn: Lsn::ZERO, era };
    match next {
        Next::Reply | Next::Close | Next::Blocked => unreachable!("the request has dealt with these"),
        Next::ReplyLater(reply) => Outcome::later(reply, call.row(), point, false),
        Next::ReplyAfterWait(reply) => Outcome::later(reply, call.row(), point, true),
        Next::AnswerLater(reply) => {
            // A client may send all its commands, close its side, and then read the replies. So most commands
            // keep running. MIGRATE is cancelled, because its timeout is chosen by the client. A pop is
            // cancelled, so that it removes no member for a client that has disconnected.
            let ends_with_client =
                matches!(call.id, CommandId::Migrate | CommandId::Zpopmin | CommandId::Zpopmax);
            Outcome::Later(LaterReply {
                reply,
                row: call.row(),
                ends_with_client,
                is_wanted: true,
                is_held: false,
                is_last: false,
            })
        }
    }
}

/// Holds back the reply that begins at `start` until this node's disk has the log up to `point`.
#[inline(never)]
fn when_durable(
    node: &Arc<Node>,
    session: &Session,
    call: &Call<'_>,
    point: ReplyPoint,
    output: &mut Output,
    start: usize,
) -> Outcome {
    let reply = output.bytes[start..].to_vec();
    output.truncate(start);
    Outcome::later(wait::when_durable(node.clone(), point, session.protocol, reply), call.row(), point, true)
}

/// Tells a simulation what was executed and under which epoch.
fn witness_execution(node: &Node, session: &Session, lsn: Lsn, as_master: bool) {
    probe::command_executed(|| probe::ExecutedCommand {
        client: session.info.id,
        shard: node.store.shard_id(),
        epoch: node.store.log().epoch().number(),
        lsn,
        as_master,
    });
}

#[cfg(all(test, not(feature = "simulation")))]
mod tests {
    use super::*;
    use crate::cluster::route::served_epoch;
    use crate::node::testing::TestNode;

    #[test]
    fn a_message_waits_for_all_that_its_client_was_shown_and_the_client_for_its_own_message() {
        let node = TestNode::standalone();
        let mut client = node.client();
        ["HELLO 3", "SUBSCRIBE own", "SET k 1"].iter().for_each(|command| drop(client.request(command)));
        let mut other = node.client();
        other.request("SUBSCRIBE other");
        let written = client.output.first_held_lsn().unwrap();
        for (command, is_own) in [("PUBLISH other m", false), ("PUBLISH own m", true)] {
            client.request(command);
            assert_eq!(client.output.messages_lsn, Some(written), "{command}");
            assert_eq!(client.output.awaits_own_message, is_own);
        }
        let point = other.session.info.mail.take(usize::MAX, other.session.protocol, &mut Vec::new());
        assert_eq!(point.unwrap().lsn, written);
    }

    #[test]
    fn a_request_that_has_read_the_clock_before_a_key_was_set_sees_no_longer_ttl() {
        let node = TestNode::standalone();
        let (mut late, mut other) = (node.client(), node.client());
        late.call("PING");
        crate::platform::block_thread_us(3000);
        other.call("SET k 1 PX 600000");
        late.request_in_same_turn("PTTL k");
        let left_ms: u64 = late.reply().to_short_text().parse().unwrap();
        assert!(left_ms <= 600_000, "{left_ms}");
    }

    #[test]
    fn a_lock_is_answered_only_from_the_disk_and_a_reply_above_the_limit_not_at_all() {
        let node = TestNode::open(&["--port", "0", "--client-output-buffer-limit", "normal 100 0 0"]);
        let mut client = node.client();
        assert!(matches!(client.request("HF.LOCK lock me PX 1000"), Outcome::Later(_)));
        client.call("SETRANGE k 200 x");
        client.request("GET k");
        assert!(client.output.is_broken);
    }

    #[test]
    fn a_master_without_a_lease_answers_a_write_but_no_message_of_service_port() {
        let cluster = TestNode::cluster_with(&["--replica-set", "main"]);
        let (mut direct, mut served) = (cluster.client(), cluster.client_of_service_port());
        let epoch = served_epoch(&cluster.node.replication().unwrap().view().routes).unwrap();
        cluster.node.service.arrivals.open(epoch);
        cluster.end_lease();
        assert!(matches!(direct.request("SET k 1"), Outcome::Done), "its reply waits for the replicas");
        assert!(matches!(direct.request("PUBLISH channel m"), Outcome::Done));
        assert!(matches!(served.request("ECHO text"), Outcome::Done));
        assert!(matches!(served.request("PUBLISH channel m"), Outcome::RetryAfter(_)));
        assert!(
            matches!(cluster.client().request("SSUBSCRIBE channel"), Outcome::Done),
            "it cannot be undone"
        );
        cluster.node.store.slots().close_to_commands();
        assert!(matches!(direct.request("ECHO text"), Outcome::Done));
        assert!(
            matches!(served.request("ECHO text"), Outcome::RetryAfter(_)),
            "a replica serves nothing there"
        );
    }

    #[test]
    fn while_its_role_changes_a_master_serves_no_key_even_to_a_readonly_client() {
        let cluster = TestNode::cluster();
        let mut client = cluster.client();
        client.call("READONLY");
        cluster.node.store.slots().close_to_commands();
        assert!(matches!(client.request("GET k"), Outcome::RetryAfter(_)));
    }
}
