//! The checks that run before any lock is taken: password and permissions, subscriptions, MULTI, pauses.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use holdfast_cluster::gossip::view::Routes;
use holdfast_ids::SlotId;
use holdfast_protocol::command_table::errors::CommandError;
use holdfast_protocol::command_table::{CommandId, Flag};
use holdfast_protocol::resp::Protocol;
use smallvec::SmallVec;

use super::needs::check_queued;
use super::outcome::Stop;
use super::resumable::{has_unlogged_effect, refuse_to_repeat};
use super::scratch::RunScratch;
use crate::call::Call;
use crate::call::dispatch::{Handler, is_unflagged_write};
use crate::client::forwarding::replay::Attempts;
use crate::client::forwarding::resumption::Unresumed;
use crate::client::session::{Login, Session};
use crate::cluster::route::{self, Request};
use crate::node::Node;
use crate::node::permission::{self, Place};
use crate::platform;
use crate::platform::sabotage::{self, Switch};
use crate::scripting;

/// Interval, in ms, at which a waiting request checks whether a checkpoint has freed disk space, or whether
/// blocking pops are still suspended because a member is stopping.
const CHECK_PERIOD_MS: u64 = 20;

/// What happens to a request that may run.
pub(super) enum Admitted {
    /// The request runs now.
    Run,
    /// The request is queued until EXEC.
    Queue,
}

/// Decides what happens to a request, or refuses it.
#[inline(always)]
pub(super) fn admit(
    node: &Arc<Node>,
    session: &mut Session,
    call: &Call<'_>,
    scratch: &mut RunScratch,
) -> Result<Admitted, Stop> {
    let spec = call.spec;
    let is_coming = scratch
        .routes
        .as_mut()
        .is_some_and(|routes| waits_for_handover(node, routes.refresh(), session, call));
    if let (true, Some(routes)) = (session.info.via_service_port, &scratch.routes) {
        check_serves(node, routes.known(), session)?;
        if let Some(replay) = &session.replay {
            check_repeatable(node, session, call, replay.attempts())?;
        }
        if session.info.service.is_closing.load(Ordering::Acquire) && !session.info.is_in_transaction() {
            return Err(Stop::Wait(Box::pin(std::future::pending())));
        }
        // Do not let a client change its watched keys during a handover: whether the client watches keys
        // decides whether the new master was told to wait for it.
        if matches!(call.handler, Handler::Transaction) && !node.store.slots().are_open_to_commands() {
            return Err(Stop::TryAgain);
        }
        if matches!(call.handler, Handler::Blocking(_)) && session.transaction.is_none() {
            if session.info.service.gets_no_jobs.load(Ordering::Acquire) {
                return Err(Stop::Wait(Box::pin(std::future::pending())));
            }
            if node.service.holds_jobs() {
                return Err(Stop::Wait(Box::pin(platform::sleep_ms(CHECK_PERIOD_MS))));
            }
        }
        // These commands report the node's role, which on this port is always master.
        if matches!(call.id, CommandId::Info | CommandId::Hello) && node.is_member_out_of_service() {
            return Err(Stop::TryAgain);
        }
    }
    if !session.login.needs_no_check() && !is_allowed_at_once(&session.login, call) {
        check_permissions(node, session, call)?;
    }
    // A subscribed RESP2 client could not distinguish other replies from published messages.
    if session.protocol == Protocol::Resp2
        && session.subscriptions.count() > 0
        && !spec.has(Flag::AllowSubscribed)
    {
        let name = spec.name;
        let text = format!(
            "ERR Can't execute '{name}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in this context"
        );
        return Err(CommandError::Text(text.into()).into());
    }
    if is_coming {
        return Err(Stop::TryAgain);
    }
    if session.transaction.is_some() && !spec.has(Flag::NotQueued) {
        if spec.has(Flag::NoMulti) {
            return Err(CommandError::NotInTransaction.into());
        }
        // A command that could not run is refused when it is queued, as Redis does. EXEC checks it again.
        let RunScratch { ids, routes, config, .. } = scratch;
        return check_queued(node, session, call, ids, routes.as_ref(), config.load())
            .map(|_| Admitted::Queue);
    }
    // CLIENT UNPAUSE always runs. Otherwise no client could end a pause of all commands.
    if node.pause.is_on()
        && spec.name != "client|unpause"
        && let Some(released) =
            node.pause.wait_if_held(may_write(node, session, call), platform::wall_clock_ms())
    {
        return Err(Stop::Wait(released));
    }
    if node.store.must_writes_wait() && !node.is_replica() && may_write(node, session, call) {
        return Err(Stop::Wait(Box::pin(platform::sleep_ms(CHECK_PERIOD_MS))));
    }
    Ok(Admitted::Run)
}

/// Makes a request on `service-port` wait until this node serves as master. Its session may move meanwhile.
#[inline]
fn check_serves(node: &Node, routes: &Routes, session: &Session) -> Result<(), Stop> {
    let arrivals = &node.service.arrivals;
    match route::served_epoch(routes).filter(|_| !session.login.is_in_doubt) {
        // The forwarder may have resumed this session in the newer epoch, with the same input.
        Some(epoch) if session.info.service.is_fenced_in(epoch) => Err(Stop::TryAgain),
        Some(epoch) if arrivals.is_open(epoch) => Ok(()),
        Some(epoch) => {
            let changed = arrivals.changed();
            Err(if arrivals.is_open(epoch) { Stop::TryAgain } else { Stop::Wait(Box::pin(changed)) })
        }
        None if sabotage::is_on(Switch::ServiceReadsOnReplica) && node.is_replica() => Ok(()),
        None => Err(Stop::TryAgain),
    }
}

/// Decides whether a resumed session may run a request, given what earlier masters have done with it.
#[cold]
fn check_repeatable(node: &Node, session: &Session, call: &Call<'_>, attempts: Attempts) -> Result<(), Stop> {
    let is_queued = session.transaction.is_some() && !call.spec.has(Flag::NotQueued);
    let why = match attempts {
        Attempts::Queued if is_queued || matches!(call.id, CommandId::Multi | CommandId::Watch) => {
            return Ok(());
        }
        Attempts::Queued => Unresumed::Refused,
        Attempts::TooMany => Unresumed::TriedTwice,
        Attempts::Some if !is_queued && runs_any(session, call, has_unlogged_effect) => {
            Unresumed::UnloggedRequest
        }
        Attempts::Some | Attempts::None => return Ok(()),
    };
    Err(refuse_to_repeat(node, session, why))
}

#[inline(never)]
fn is_allowed_at_once(login: &Login, call: &Call<'_>) -> bool {
    login.is_authenticated && !login.is_in_doubt && login.user.allows_at_once(call.id, call.spec, call.args)
}

/// Checks permissions. A queued command is checked against the database that earlier queued SELECTs choose.
#[inline(never)]
fn check_permissions(node: &Node, session: &mut Session, call: &Call<'_>) -> Result<(), Stop> {
    let selected = session.transaction.as_ref().and_then(|transaction| transaction.selected);
    let subject = call.subject(selected.unwrap_or(session.database()));
    if session.login.is_in_doubt && permission::waits_for_users(node, session, &subject) {
        return Err(Stop::TryAgain);
    }
    permission::check(node, session, &subject, Place::Request)?;
    if let (CommandId::Select, Some(transaction)) = (call.id, &mut session.transaction) {
        transaction.selected = node.databases.parse_id(call.args[1]).ok().or(selected);
    }
    Ok(())
}

/// Whether the request must wait, because it is for a slot that this node is about to serve. The old master
/// would only redirect the client back here.
#[inline]
fn waits_for_handover(node: &Node, routes: &Routes, session: &Session, call: &Call<'_>) -> bool {
    // While the cluster is down, a request does not wait for a slot that is migrating to this node.
    let is_slot_coming = node.store.slots().any_undecided() && routes.down.is_none();
    (routes.taking_over || is_slot_coming) && needs_coming_slot(node, routes, session, call)
}

#[cold]
fn needs_coming_slot(node: &Node, routes: &Routes, session: &Session, call: &Call<'_>) -> bool {
    let request =
        Request { readonly_command: call.spec.has(Flag::Readonly), readonly_client: session.readonly };
    let slots = node.store.slots();
    call.keys()
        .map(SlotId::from_key)
        .any(|slot| route::waits_for_handover(routes, slot, request) || slots.is_undecided(slot))
}

/// Whether a pause of writes holds the request back. This includes PUBLISH, which reaches other nodes as a
/// write does.
#[cold]
fn may_write(node: &Node, session: &Session, call: &Call<'_>) -> bool {
    let may_write = |call: &Call<'_>| match call.handler {
        Handler::Script(command) if command.runs() => scripting::may_write(node, *command, call.args),
        _ => call.spec.has(Flag::Write) || is_unflagged_write(call.id),
    };
    runs_any(session, call, may_write)
}

/// Whether the request's command, or for EXEC one of the queued commands, matches the predicate.
fn runs_any(session: &Session, call: &Call<'_>, is_such: impl Fn(&Call<'_>) -> bool) -> bool {
    match (&session.transaction, call.id) {
        (Some(transaction), CommandId::Exec) => transaction.queue.iter().any(|command| {
            let args: SmallVec<&[u8], 8> = command.arguments.iter().map(|word| &**word).collect();
            is_such(&Call::new(command.id, command.id.spec_for(&args), &args))
        }),
        _ => is_such(call),
    }
}

#[cfg(test)]
mod tests {
    use crate::node::testing::TestNode;

    #[test]
    fn a_replicas_transactions_have_no_script_that_says_that_it_writes() {
        let test = TestNode::standalone();
        let (mut before, mut after) = (test.client(), test.client());
        let (writes, reads) = ("EVAL #!lua\nreturn 0", "EVAL return 0");
        assert_eq!((before.call("MULTI"), before.call(writes)), ("OK".to_owned(), "QUEUED".to_owned()));
        test.become_replica();
        let refusal = before.call("EXEC");
        assert!(refusal.starts_with("EXECABORT Transaction discarded because of: READONLY"), "{refusal}");
        assert_eq!((after.call("MULTI"), after.call(reads)), ("OK".to_owned(), "QUEUED".to_owned()));
        let refusal = after.call(writes);
        assert!(refusal.starts_with("READONLY"), "{refusal}");
    }
}
