//! HF.SHARD: what `holdfast cluster drain` and `rebalance` need besides the subcommands of CLUSTER.

use holdfast_cluster::registry::change::Change;
use holdfast_commands::context::CommandResult;
use holdfast_ids::SlotId;
use holdfast_protocol::command_table::errors::CommandError;
use holdfast_protocol::help;
use holdfast_storage::slots::Slot;

use super::change::{answered, propose};
use super::show::known_node;
use crate::admin::context::{Next, NodeContext, encoded};
use crate::platform;

/// `HF.SHARD DRAIN node-id | UNDRAIN node-id | SIZES | HELP`
pub fn shard(context: &mut NodeContext<'_, '_, '_>) -> CommandResult<Next> {
    let arguments = context.call.arguments;
    let (node, is_drained) = match (arguments[1].to_ascii_lowercase().as_slice(), &arguments[2..]) {
        (b"drain", [node]) => (node, true),
        (b"undrain", [node]) => (node, false),
        (b"sizes", []) => return Ok(sizes(context)),
        (b"help", []) => {
            help::reply(&mut context.call.reply, arguments);
            return Ok(Next::Reply);
        }
        _ => return Err(CommandError::unknown_subcommand(arguments)),
    };
    let handle = context.node.cluster_of(context.session).cloned().ok_or(CommandError::ClusterDisabled)?;
    let view = handle.view();
    let node = known_node(&view, node)?;
    let (shard, _) = view.registry.shard_of(node).ok_or(CommandError::TryAgain)?;
    Ok(answered(context, propose(handle, Change::SetDrained { shard, is_drained })))
}

/// Replies with the memory of each of the 16,384 slots on this node. A slot without keys counts as 0,
/// although it may hold internal notes, because moving such a slot frees no memory that matters.
fn sizes(context: &NodeContext<'_, '_, '_>) -> Next {
    let store = context.node.store.clone();
    let protocol = context.session.protocol;
    let measure = move || {
        let size = |slot: &Slot| if slot.holds_keys() { slot.data_bytes() } else { 0 };
        Vec::from_iter(SlotId::all().map(|id| store.slots().with(id, |slot| size(slot))))
    };
    Next::reply_later(async move {
        // A long script may hold the lock of a slot, and the worker's other clients must not wait for it.
        let sizes = platform::spawn_blocking(measure).await;
        encoded(protocol, |reply| match sizes {
            Ok(sizes) => {
                reply.array(sizes.len());
                sizes.into_iter().for_each(|bytes| reply.count(bytes));
            }
            Err(error) => reply.error(&CommandError::text(format!("ERR {error}"))),
        })
    })
}
