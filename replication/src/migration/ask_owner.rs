//! Runs on a node that does not own the slots: asks the slots' master to move them to another master.

use std::sync::Arc;

use holdfast_cluster::registry::change::Outcome;
use holdfast_cluster::slots::migration_queue::SlotRequest;
use holdfast_ids::{NodeId, SlotId, SlotRange};
use holdfast_net::links::connect::{BusConnection, connect};
use holdfast_net::links::peer_error::{PeerError, next_body};
use holdfast_net::platform;
use holdfast_net::wire::frame::FrameKind;
use holdfast_net::wire::slot_migration::Message;
use holdfast_storage::platform::locks::Mutex;

use super::context::MigrationContext;
use crate::requests::RequestFailure;
use crate::status::migrations::{Migration, MigrationName, MigrationRequest, MigrationStage};

/// How long this node waits for its own registry to show a migration that the owner reported as done.
const DECISION_DELAY_MS_MAX: u64 = 2000;

/// Moves slots to `to`, whichever master has them. The returned future completes when the slots have moved
/// and this node knows that. A migration to this node is listed before this function returns, so that the
/// client that requested the migration can inspect and cancel it.
///
/// # Errors
/// The future fails when the slots have not moved.
pub fn ask_owner(
    context: Arc<MigrationContext>,
    request: MigrationRequest,
) -> impl Future<Output = Result<(), RequestFailure>> {
    let MigrationRequest { name, slots, to } = request;
    let registry = context.registry();
    let owner = slots.first().and_then(|range| registry.slots.owner(range.first));
    let master = owner.and_then(|shard| registry.shards.get(&shard)).map(|shard_config| shard_config.master);
    if to == context.me.identity().node
        && let Some(master) = master.filter(|master| *master != to)
    {
        context.status.migrations.add(Migration::new(name, false, slots.clone(), master, to));
    }
    async move {
        let done = move_slots(&context, name, slots, to).await;
        match &done {
            Ok(()) => context.status.migrations.set_stage(name, MigrationStage::Success, ""),
            Err(RequestFailure::Cancelled) => {
                context.status.migrations.set_stage(name, MigrationStage::Cancelled, "")
            }
            Err(failure) => {
                context.status.migrations.set_stage(name, MigrationStage::Failed, &failure.to_string())
            }
        }
        done
    }
}

async fn move_slots(
    context: &MigrationContext,
    name: MigrationName,
    slots: Vec<SlotRange>,
    to: NodeId,
) -> Result<(), RequestFailure> {
    let Some(master) = master_to_ask(context, &slots, to)? else { return Ok(()) };
    let question = Message::Ask { name: name.to_vec(), slots: slots.clone(), to };
    let answer = async { ask(context, &mut dial(context, master).await?, &question).await };
    conclude(context, answer.await, slots[0].first, to).await.map(drop)
}

/// Passes single-slot migration requests to the slots' masters. A tool sends thousands in a row, so the last
/// connection is kept.
#[derive(Default)]
pub struct OwnerLine(Mutex<Option<BusConnection>>);

impl OwnerLine {
    /// As [`QueueKeeper::serve`](crate::migration::queue::QueueKeeper::serve), for a slot of another master.
    ///
    /// # Errors
    /// As for `serve`, and when that master does not answer.
    pub async fn forward(
        &self,
        context: &MigrationContext,
        request: SlotRequest,
    ) -> Result<Outcome, RequestFailure> {
        let SlotRequest { slot, to, position } = request;
        let Some(master) = master_to_ask(context, &SlotRange::fold([slot]), to)? else {
            return Ok(Outcome::Done);
        };
        let question = Message::Enqueue { slot: slot.number(), to, position };
        conclude(context, self.ask(context, master, &question).await, slot, to).await
    }

    async fn ask(
        &self,
        context: &MigrationContext,
        master: NodeId,
        question: &Message<'_>,
    ) -> Result<Answer, PeerError> {
        let kept = self.0.lock().take().filter(|kept| kept.peer == master);
        if let Some(mut kept) = kept {
            match ask(context, &mut kept, question).await {
                // The master closes idle connections, so dial again. Sending a request twice is safe.
                Err(PeerError::Ended | PeerError::Frame(_) | PeerError::Silent(_)) => {}
                answer => return answer.inspect(|_| *self.0.lock() = Some(kept)),
            }
        }
        let mut new = dial(context, master).await?;
        ask(context, &mut new, question).await.inspect(|_| *self.0.lock() = Some(new))
    }
}

fn refused(why: &str) -> RequestFailure {
    RequestFailure::Refused(format!("ERR {why}"))
}

/// The master that has the slots; `None` if they belong to the shard of `to` already.
fn master_to_ask(
    context: &MigrationContext,
    slots: &[SlotRange],
    to: NodeId,
) -> Result<Option<NodeId>, RequestFailure> {
    let registry = context.registry();
    let owner_of = |range: &SlotRange| registry.slots.owner(range.first);
    let owner = slots.first().and_then(owner_of).ok_or_else(|| refused("the slots have no owner"))?;
    let (target, _) = registry.shard_of(to).ok_or_else(|| refused(&format!("Unknown node {to}")))?;
    if slots.iter().flat_map(|range| range.slots()).any(|slot| registry.slots.owner(slot) != Some(owner)) {
        return Err(refused("the slots belong to several shards: move the slots of one shard at a time"));
    }
    let shard_config = registry.shards.get(&owner);
    let shard_config = shard_config.ok_or_else(|| refused("the slots' shard does not exist any more"))?;
    Ok((owner != target).then_some(shard_config.master))
}

enum Answer {
    Moved,
    Queued,
    Cancelled,
}

/// Converts the master's answer. If `slot` has moved, waits briefly until this node's registry shows it.
async fn conclude(
    context: &MigrationContext,
    answer: Result<Answer, PeerError>,
    slot: SlotId,
    to: NodeId,
) -> Result<Outcome, RequestFailure> {
    match answer {
        Ok(Answer::Moved) => {}
        Ok(Answer::Queued) => return Ok(Outcome::Unchanged),
        Ok(Answer::Cancelled) => return Err(RequestFailure::Cancelled),
        Err(PeerError::Refused(reason)) => {
            return Err(refused(reason.strip_prefix("ERR ").unwrap_or(&reason)));
        }
        Err(error) => {
            return Err(refused(&format!(
                "the request could not be sent to the master that owns \
                 the slots, or was not answered: {error}"
            )));
        }
    }
    let is_known = || {
        let registry = context.registry();
        registry.slots.owner(slot) == registry.shard_of(to).map(|(shard, _)| shard)
    };
    let began_ms = platform::now_ms();
    let is_late = || platform::now_ms().saturating_sub(began_ms) >= DECISION_DELAY_MS_MAX;
    platform::wait_until(1, || is_known() || is_late()).await;
    Ok(Outcome::Done)
}

async fn dial(context: &MigrationContext, master: NodeId) -> Result<BusConnection, PeerError> {
    let address = context.book.bus_of(master).ok_or(PeerError::UnknownAddress)?;
    Ok(connect(&context.me.identity(), address, FrameKind::SlotMigration, Some(master)).await?.0)
}

async fn ask(
    context: &MigrationContext,
    connection: &mut BusConnection,
    question: &Message<'_>,
) -> Result<Answer, PeerError> {
    connection.writer.send(&question.encode()?).await?;
    loop {
        match Message::decode(&next_body(&mut connection.reader, context.node_timeout_ms).await?)? {
            Message::Waiting => {}
            Message::Moved => return Ok(Answer::Moved),
            Message::Enqueued => return Ok(Answer::Queued),
            Message::Cancelled => return Ok(Answer::Cancelled),
            Message::Refused { reason } => return Err(PeerError::Refused(reason)),
            _ => return Err(PeerError::UnexpectedMessage("the reply does not match the request")),
        }
    }
}
