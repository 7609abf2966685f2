//! One command: alone, or as a part of a transaction.

use std::sync::Arc;

use holdfast_commands::context::DataContext;
use holdfast_protocol::command_table::errors::{CommandError, CommandResult};
use holdfast_protocol::command_table::{CommandId, Flag};

use super::needs::Needs;
use super::outcome::{Outcome, Stop};
use super::reply_gate::Output;
use super::resumable;
use super::scratch::{RunScratch, Turn};
use super::under_locks::{Request, run_under_locks};
use crate::admin::context::Next;
use crate::admin::migrate;
use crate::call::dispatch::Handler;
use crate::call::{Call, Within};
use crate::client::forwarding::resumption::Unresumed;
use crate::client::session::Session;
use crate::follow::{import, standby};
use crate::node::Node;
use crate::scripting;

/// Runs a command that is not part of a transaction.
pub(super) fn run_alone(
    node: &Arc<Node>,
    session: &mut Session,
    call: Call<'_>,
    output: &mut Output,
    scratch: &mut RunScratch,
) -> Result<Outcome, Stop> {
    let request = Request { call, queued: &[], needs: Needs::for_one(node, session, &call, scratch)? };
    run_under_locks(
        node,
        session,
        request,
        output,
        scratch,
        |session, Request { call, .. }, context, turn| {
            let next = run_call(node, session, call, context, Within::Request, turn);
            if call.spec.has(Flag::Readonly) {
                turn.tally.lookups += context.data.lookups();
            }
            next
        },
    )
}

/// As [`run_alone`], for a command such as BLPOP, which blocks its client when no data are available.
#[inline(never)]
pub(super) fn run_blocking(
    node: &Arc<Node>,
    session: &mut Session,
    call: Call<'_>,
    output: &mut Output,
    scratch: &mut RunScratch,
) -> Result<Outcome, Stop> {
    // When a blocked request runs again, it keeps the arguments that were resolved on its first run (XREAD …
    // $).
    let settled = session.retry.queue_position.as_ref().and_then(|position| position.arguments.clone());
    let settled: Option<Vec<&[u8]>> = settled.as_ref().map(|args| args.iter().map(|word| &**word).collect());
    // They may have come from a forwarder, and only the request itself has passed the permission check. So
    // they must name the same keys, also if the request has a `$` in place of a keyword.
    let settled = settled.filter(|settled| {
        settled.len() == call.args.len()
            && settled.iter().zip(call.args).all(|(new, old)| **new == **old || *old == b"$")
            && Call::new(call.id, call.spec, settled.as_slice()).keys().eq(call.keys())
    });
    let call = Call { args: settled.as_deref().unwrap_or(call.args), ..call };
    // Created before the route is checked, so that a blocked client is notified of every change of roles
    // after that check.
    scratch.turn.roles = node.replication().map(holdfast_replication::Handle::role_changes);
    let outcome = run_alone(node, session, call, output, scratch);
    scratch.turn.roles = None;
    outcome
}

/// Runs a command while its slots are locked. Extends [`Call::run`], which scripts use too, with the commands
/// that a script cannot call.
#[inline(always)]
pub(super) fn run_call<'c>(
    node: &Arc<Node>,
    session: &mut Session,
    call: &Call<'c>,
    context: &mut DataContext<'c, '_>,
    within: Within,
    turn: &Turn,
) -> CommandResult<Next> {
    call.run(node, session, context, within, |session, context| {
        match (call.handler, within, &turn.partitioned) {
            (Handler::Script(command), ..) => {
                if within == Within::Request {
                    session.group.frozen_time_us = None;
                    if command.may_write() {
                        // MONITOR shows the script before the commands that it calls.
                        node.show_to_monitors(call.args, session, false);
                    }
                }
                scripting::command(node, session, context, *command)?;
                call.note_intervention(node, session);
                Ok(Next::Reply)
            }
            (Handler::Migrate, Within::Request, _) => migrate::command(node, session, context),
            (Handler::Import, Within::Request, _) if call.id == CommandId::HfStandby => {
                standby::command(node, session, context)
            }
            (Handler::Import, Within::Request, _) => {
                import::command(node, session, context).map(|()| Next::Reply)
            }
            (Handler::Migrate | Handler::Import, ..) => Err(CommandError::NotInTransaction),
            // Such a write runs in steps, which have no session notes.
            (_, Within::Request, Some(_)) if call.may_write() && resumable::may_have_run(session) => {
                resumable::count_unresumed(node, &session.info, Unresumed::UnloggedRequest);
                Ok(Next::Close)
            }
            (_, Within::Request, Some(sets)) => sets.run(node, session, call.id, context),
            _ => Err(CommandError::Partitioned),
        }
    })
}
