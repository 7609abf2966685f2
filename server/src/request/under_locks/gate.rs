//! Step 5 of a request: marks its reply with the LSN that must be safe before the reply may be sent.

use std::sync::Arc;

use holdfast_ids::Lsn;
use holdfast_storage::log::ReplyPoint;

use super::commit::{Answered, Committed};
use super::run::{Request, Run};
use crate::admin::context::{Deferred, DeferredReply, Next};
use crate::admin::wait;
use crate::blocking::Answer;
use crate::call::Call;
use crate::call::dispatch::Handler;
use crate::client::session::{ReplyMode, Session};
use crate::node::Node;
use crate::platform::probe;
use crate::platform::sabotage::{self, Switch};
use crate::request::needs::Reads;
use crate::request::outcome::{LaterReply, Outcome, Stop};
use crate::request::reply_gate::Output;

impl Run<'_> {
    /// Marks the reply with the LSN that it must wait for, and returns what the connection does next.
    ///
    /// # Errors
    /// The handler's error. The caller writes the error reply, and makes it wait for the log.
    #[inline(always)]
    pub(super) fn gate(&mut self, committed: Committed) -> Result<Outcome, Stop> {
        let Answered { next, reply, point, keys_lsn, waits_for_disk, as_master } = match committed {
            Committed::Answered(answered) => answered,
            Committed::Blocked(blocked) => return Ok(Outcome::Blocked(blocked)),
        };
        debug_assert!(keys_lsn <= Some(point.lsn), "no key has a newer record than its slot");
        let Request { call, needs, .. } = self.request;
        let outcome = match next? {
            Next::Reply => Outcome::Done,
            Next::Close => Outcome::Close,
            Next::Later(deferred) => return Ok(later(deferred, call, point.reply_period)),
            Next::Blocked => unreachable!("the commit has dealt with a blocked command"),
        };
        let is_ungated = sabotage::is_on(Switch::ReadsNotGated) && !needs.writes
            || sabotage::is_on(Switch::TokensUnsafe) && matches!(call.handler, Handler::Durable(_));
        let lsn = if is_ungated { Lsn::ZERO } else { keys_lsn.unwrap_or(point.lsn) };
        if needs.reads == Reads::Keys {
            witness_execution(self.node, self.session, lsn, as_master);
        }
        if waits_for_disk && !is_ungated {
            let point = ReplyPoint { lsn, reply_period: point.reply_period };
            return Ok(when_durable(self.node, self.session, call, point, self.output, reply.start));
        }
        // A reply that the client does not want is dropped, however long it is.
        if self.session.reply_mode == ReplyMode::On {
            self.output.break_if_incomplete(reply.output_bytes_max);
        }
        self.output.gate(lsn);
        Ok(outcome)
    }
}

/// The outcome of a command whose reply is not written yet.
#[inline(never)]
fn later(deferred: Deferred, call: &Call<'_>, reply_period: u64) -> Outcome {
    let ends_with_client = deferred.ends_with_client;
    let reply = Box::pin(async move {
        let DeferredReply { bytes, point } = deferred.reply.await;
        Answer { bytes, point: point.unwrap_or(ReplyPoint { lsn: Lsn::ZERO, reply_period }) }
    });
    Outcome::Later(LaterReply {
        reply,
        row: call.row(),
        ends_with_client,
        is_wanted: true,
        is_held: false,
        is_last: false,
    })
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
