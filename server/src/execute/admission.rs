//! The checks before any lock: password, subscriptions, MULTI, pauses.

use std::sync::Arc;

use holdfast_cluster::view::Routes;
use holdfast_ids::SlotId;
use smallvec::SmallVec;

use super::outcome::{Delay, short_delay};
use super::routed::check_route;
use super::scratch::RunScratch;
use crate::command_table::errors::{CommandError, CommandResult};
use crate::command_table::{CommandId, CommandSpec, Flag, keys};
use crate::config::Config;
use crate::dispatch::{Handler, handler, is_unflagged_write};
use crate::invoke::check_writable;
use crate::node::Node;
use crate::resp::{Arguments, Protocol};
use crate::route::{self, Request};
use crate::session::Session;
use crate::{platform, scripting};

/// How long a request that writes waits before it asks again whether a checkpoint has freed disk space.
const CHECKPOINT_DELAY_MS: u64 = 20;

/// What happens to a request that may run.
pub(super) enum Admitted {
    /// It runs now.
    Run,
    /// It runs with EXEC.
    Queue,
    /// It is tried again when this future ends.
    RetryAfter(Delay),
}

/// Decides what happens to a request, or refuses it.
pub(super) fn admit(
    node: &Arc<Node>,
    session: &mut Session,
    id: CommandId,
    spec: &'static CommandSpec,
    arguments: Arguments<'_>,
    scratch: &mut RunScratch,
) -> CommandResult<Admitted> {
    if !session.authenticated && !node.password_required() {
        // The password was removed after the client had connected.
        session.authenticated = true;
    }
    if !session.authenticated && !spec.has(Flag::NoAuth) {
        return Err(CommandError::NoAuth);
    }
    // A subscribed RESP2 client could not tell other replies from published messages.
    if session.protocol == Protocol::Resp2
        && session.subscriptions.count() > 0
        && !spec.has(Flag::AllowSubscribed)
    {
        let name = spec.name;
        let text = format!(
            "ERR Can't execute '{name}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in this context"
        );
        return Err(CommandError::Text(text.into()));
    }
    if let Some(routes) = &mut scratch.routes
        && waits_for_handover(node, routes.refresh(), session, spec, arguments)
    {
        return Ok(Admitted::RetryAfter(short_delay()));
    }
    if session.transaction.is_some() && !spec.has(Flag::NotQueued) {
        if spec.has(Flag::NoMulti) {
            return Err(CommandError::NotInTransaction);
        }
        // A command that could not run is refused when it is queued, as Redis does. EXEC checks it again.
        let routed = check_route(node, session, spec, arguments, &mut scratch.ids, scratch.routes.as_ref())?;
        return Ok(match routed.confirm(check_queued(node, id, spec, arguments, scratch.config.load()))? {
            true => Admitted::Queue,
            false => Admitted::RetryAfter(short_delay()),
        });
    }
    // CLIENT UNPAUSE runs in any case. Otherwise no client could end a pause of all commands.
    if node.pause.is_on()
        && spec.name != "client|unpause"
        && let Some(released) =
            node.pause.wait_if_held(may_write(node, session, id, spec, arguments), platform::wall_clock_ms())
    {
        return Ok(Admitted::RetryAfter(released));
    }
    if node.store.must_writes_wait() && !node.is_replica() && may_write(node, session, id, spec, arguments) {
        return Ok(Admitted::RetryAfter(Box::pin(platform::sleep_ms(CHECKPOINT_DELAY_MS))));
    }
    Ok(Admitted::Run)
}

/// Checks whether a transaction may have this command now. Like a command that writes, a script that says
/// that it writes is refused on a replica.
pub(super) fn check_queued(
    node: &Node,
    id: CommandId,
    spec: &CommandSpec,
    arguments: Arguments<'_>,
    config: &Config,
) -> CommandResult {
    if matches!(handler(id), Handler::Script(_)) && scripting::says_that_it_writes(node, arguments) {
        node.may_write(config)?;
    }
    check_writable(node, spec, config)
}

/// Whether the request must wait, because it is for a slot that this node is about to serve. The old master
/// would only redirect the client back here.
#[inline]
fn waits_for_handover(
    node: &Node,
    routes: &Routes,
    session: &Session,
    spec: &'static CommandSpec,
    arguments: Arguments<'_>,
) -> bool {
    // While the cluster is down, a request does not wait for a slot that is on its way here.
    let is_slot_coming = node.store.slots().any_undecided() && routes.down.is_none();
    (routes.taking_over || is_slot_coming) && needs_coming_slot(node, routes, session, spec, arguments)
}

#[cold]
fn needs_coming_slot(
    node: &Node,
    routes: &Routes,
    session: &Session,
    spec: &'static CommandSpec,
    arguments: Arguments<'_>,
) -> bool {
    let request = Request { readonly_command: spec.has(Flag::Readonly), readonly_client: session.readonly };
    let slots = node.store.slots();
    let waits = |slot: SlotId| route::waits_for_handover(routes, slot, request) || slots.is_undecided(slot);
    keys::key_indexes_with_spec(spec, arguments).any(|index| waits(SlotId::of_key(arguments[index])))
}

/// Whether a pause of writes holds the request back. It holds PUBLISH back, too, because that reaches other
/// nodes as a write does.
fn may_write(
    node: &Node,
    session: &Session,
    id: CommandId,
    spec: &CommandSpec,
    arguments: Arguments<'_>,
) -> bool {
    let may_write = |id: CommandId, spec: &CommandSpec, words: Arguments<'_>| match handler(id) {
        Handler::Script(command) if command.runs() => scripting::may_write(node, *command, words),
        _ => spec.has(Flag::Write) || is_unflagged_write(id),
    };
    match (&session.transaction, id) {
        (Some(transaction), CommandId::Exec) => transaction.queue.iter().any(|command| {
            let words: SmallVec<[&[u8]; 8]> = command.arguments.iter().map(|word| &**word).collect();
            may_write(command.id, command.id.spec_for(&words), &words)
        }),
        _ => may_write(id, spec, arguments),
    }
}

#[cfg(test)]
mod tests {
    use crate::test_node::TestNode;

    #[test]
    fn a_replicas_transactions_have_no_script_that_says_that_it_writes() {
        let test = TestNode::standalone();
        let (mut before, mut after) = (test.client(), test.client());
        let (writes, reads) = ("EVAL #!lua\nreturn 0", "EVAL return 0");
        assert_eq!((before.call("MULTI"), before.call(writes)), ("OK".to_owned(), "QUEUED".to_owned()));
        assert_eq!(test.client().call("REPLICAOF 127.0.0.1 1"), "OK");
        let refusal = before.call("EXEC");
        assert!(refusal.starts_with("EXECABORT Transaction discarded because of: READONLY"), "{refusal}");
        assert_eq!((after.call("MULTI"), after.call(reads)), ("OK".to_owned(), "QUEUED".to_owned()));
        let refusal = after.call(writes);
        assert!(refusal.starts_with("READONLY"), "{refusal}");
    }
}
