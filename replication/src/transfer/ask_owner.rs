//! On a node that does not own the slots: asks their master to move them to another one.

use std::sync::Arc;

use holdfast_ids::{NodeId, SlotRange};

use super::context::MoveContext;
use crate::links::connect::{BusConnection, connect};
use crate::links::peer_error::{PeerError, next_body};
use crate::platform;
use crate::requests::RequestFailure;
use crate::status::moves::{MoveName, MoveRequest, MoveStage, SlotMove};
use crate::wire::frame::FrameKind;
use crate::wire::slot_transfer::Message;

/// This node learns of a decision at most about this much later than the other nodes.
const DECISION_DELAY_MS_MAX: u64 = 2000;

/// Moves slots to `to`, whichever master has them. The returned future ends when they have moved and this
/// node knows it. A move to this node is listed before this returns, so that the client that ordered it can
/// look at it and cancel it.
///
/// # Errors
/// The future's, when the slots have not moved.
pub fn ask_owner(
    context: Arc<MoveContext>,
    request: MoveRequest,
) -> impl Future<Output = Result<(), RequestFailure>> {
    let MoveRequest { name, slots, to } = request;
    let registry = context.registry();
    let owner = slots.first().and_then(|range| registry.slots.owner(range.first));
    let master = owner.and_then(|shard| registry.shards.get(&shard)).map(|register| register.master);
    if to == context.me.identity().node
        && let Some(master) = master.filter(|master| *master != to)
    {
        context.status.moves.add(SlotMove::new(name, false, slots.clone(), master, to));
    }
    async move {
        let done = move_slots(&context, name, slots, to).await;
        match &done {
            Ok(()) => context.status.moves.set_stage(name, MoveStage::Success, ""),
            Err(RequestFailure::Cancelled) => context.status.moves.set_stage(name, MoveStage::Cancelled, ""),
            Err(failure) => context.status.moves.set_stage(name, MoveStage::Failed, &failure.to_string()),
        }
        done
    }
}

async fn move_slots(
    context: &MoveContext,
    name: MoveName,
    slots: Vec<SlotRange>,
    to: NodeId,
) -> Result<(), RequestFailure> {
    let refused = |why: &str| RequestFailure::Refused(format!("ERR {why}"));
    let registry = context.registry();
    let owner_of = |range: &SlotRange| registry.slots.owner(range.first);
    let owner = slots.first().and_then(owner_of).ok_or_else(|| refused("the slots have no owner"))?;
    let (target, _) = registry.shard_of(to).ok_or_else(|| refused(&format!("Unknown node {to}")))?;
    if slots.iter().flat_map(|range| range.slots()).any(|slot| registry.slots.owner(slot) != Some(owner)) {
        return Err(refused("the slots belong to several shards: move those of one at a time"));
    }
    if owner != target {
        let master = registry.shards.get(&owner).map(|register| register.master);
        let master = master.ok_or_else(|| refused("the slots' shard does not exist any more"))?;
        match request_move(context, master, name, &slots, to).await {
            Ok(Answer::Moved) => {}
            Ok(Answer::Cancelled) => return Err(RequestFailure::Cancelled),
            Err(PeerError::Refused(reason)) => {
                return Err(refused(reason.strip_prefix("ERR ").unwrap_or(&reason)));
            }
            Err(error) => return Err(refused(&format!("the slots' master cannot be asked: {error}"))),
        }
    }
    let began_ms = platform::now_ms();
    while context.registry().slots.owner(slots[0].first) != Some(target)
        && platform::now_ms().saturating_sub(began_ms) < DECISION_DELAY_MS_MAX
    {
        platform::sleep_ms(1).await;
    }
    Ok(())
}

enum Answer {
    Moved,
    Cancelled,
}

async fn request_move(
    context: &MoveContext,
    master: NodeId,
    name: MoveName,
    slots: &[SlotRange],
    to: NodeId,
) -> Result<Answer, PeerError> {
    let address = context.book.bus_of(master).ok_or(PeerError::UnknownAddress)?;
    let connected = connect(&context.me.identity(), address, FrameKind::SlotTransfer, Some(master)).await;
    let BusConnection { mut reader, mut writer, .. } = connected?.0;
    let question = Message::Ask { name: name.to_vec(), slots: slots.to_vec(), to };
    writer.send(&question.encode()?).await?;
    loop {
        match Message::decode(&next_body(&mut reader, context.node_timeout_ms).await?)? {
            Message::Waiting => {}
            Message::Moved => return Ok(Answer::Moved),
            Message::Cancelled => return Ok(Answer::Cancelled),
            Message::Refused { reason } => return Err(PeerError::Refused(reason)),
            _ => return Err(PeerError::UnexpectedMessage("it is not the answer to the question")),
        }
    }
}
