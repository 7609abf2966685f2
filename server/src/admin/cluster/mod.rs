//! CLUSTER: shows what the metadata group has decided and what gossip reports, in Redis's formats, and
//! proposes changes to the metadata group.

/// Subcommands that change the cluster. Each replies when the metadata group has committed the change.
pub mod change;
/// Transactions that consist of such subcommands.
pub mod exec;
/// Subcommands that migrate slots.
pub mod migrations;
/// CLUSTERSCAN.
pub mod scan;
/// HF.SHARD.
pub mod shard;
/// Subcommands that only read.
pub mod show;
/// CLUSTER SLOT-STATS.
mod slot_stats;
#[cfg(test)]
mod tests;

use holdfast_cluster::Refusal;
use holdfast_commands::context::CommandResult;
use holdfast_protocol::command_table::arguments::{is, slot_number};
use holdfast_protocol::command_table::errors::CommandError;
use holdfast_protocol::help;

use super::context::{Next, NodeContext};

/// CLUSTER subcommand …
pub fn cluster(context: &mut NodeContext<'_, '_, '_>) -> CommandResult<Next> {
    let Some(handle) = context.node.cluster_of(context.session).cloned() else {
        return Err(CommandError::ClusterDisabled);
    };
    let arguments = context.call.arguments;
    let view = handle.view();
    let reply = &mut context.call.reply;
    match (arguments[1].to_ascii_lowercase().as_slice(), &arguments[2..]) {
        (b"info", []) => reply.verbatim(b"txt", show::info(&view, &handle).as_bytes()),
        (b"nodes", []) => return Ok(migrations::nodes_after_migrations(context, handle)),
        (b"slots", []) => {
            show::slots(&view, reply, context.node.config.snapshot().cluster_preferred_endpoint_type);
        }
        (b"shards", []) => {
            let config = context.node.config.snapshot();
            let written_lsn = context.node.store.log().positions().written_lsn();
            show::shards(&view, reply, written_lsn, &config);
        }
        (b"slot-stats", _) => slot_stats::slot_stats(context, &view)?,
        (b"myid", []) => reply.bulk(view.routes.me.to_string().as_bytes()),
        (b"myshardid", []) => reply.bulk(show::my_shard(&view).as_bytes()),
        (b"keyslot", [key]) => reply.integer(i64::from(holdfast_ids::SlotId::from_key(key).number())),
        (b"countkeysinslot", [slot]) => {
            let slot = slot_number(slot)?;
            let count = context.call.data.visit(slot, |keys| keys.len());
            reply.integer(count as i64);
        }
        (b"getkeysinslot", [slot, count]) => show::keys_in_slot(context, &handle, slot, count)?,
        (b"flushslot", [slot, how @ ..]) if how.len() <= 1 => flush_slot(context, slot, how)?,
        (b"replicas" | b"slaves", [node]) => show::replicas(context, &view, node)?,
        (b"links", []) => show::links(&handle, reply),
        (b"count-failure-reports", [node]) => {
            let node = show::known_node(&view, node)?;
            reply.integer(handle.failure_reports(node) as i64);
        }
        (b"saveconfig", []) => reply.ok(),
        (b"help", []) => help::reply(reply, arguments),
        (b"getslotmigrations", []) => migrations::get_slot_migrations(&handle, reply),
        (b"cancelslotmigrations", []) => return migrations::cancel_slot_migrations(context, handle),
        // Refuse a migration right away if this is not a sharded cluster. The registry would refuse it, too,
        // but only after all keys have been copied.
        (b"migration" | b"migrateslots" | b"setslot", _) if !context.node.is_sharded() => {
            return Err(CommandError::Text(Refusal::ReplicaSetKeepsSlots.to_string().into()));
        }
        (b"migration", rest @ [_, ..]) => return migrations::migration(context, handle, rest),
        (b"migrateslots", rest) => return migrations::migrate_slots(context, handle, rest),
        (b"setslot", rest @ [_, _, ..]) => return migrations::set_slot(context, handle, rest),
        (subcommand, rest) => return change::change(context, subcommand, rest),
    }
    Ok(Next::Reply)
}

/// `CLUSTER FLUSHSLOT slot [ASYNC|SYNC]`: deletes the keys that this node has in the slot. The command runs
/// under the locks of all slots.
fn flush_slot(context: &mut NodeContext<'_, '_, '_>, slot: &[u8], how: &[&[u8]]) -> CommandResult {
    let slot = slot_number(slot)?;
    if !how.iter().all(|word| is(word, "ASYNC") || is(word, "SYNC")) {
        return Err(CommandError::Syntax);
    }
    context.call.data.flush_all_databases(slot)?;
    context.call.reply.ok();
    Ok(())
}
