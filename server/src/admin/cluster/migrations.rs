//! CLUSTER subcommands that migrate slots: MIGRATESLOTS and related ones as in Valkey 9, SETSLOT as
//! `redis-cli --cluster` uses it. Each slot moves as a whole, with all of its keys, while clients are served.

use std::sync::Arc;

use holdfast_cluster::gossip::view::{Owner, View};
use holdfast_cluster::registry::change::{Change, Refusal};
use holdfast_cluster::slots::migration_queue::{QueueError, SlotRequest};
use holdfast_commands::context::CommandResult;
use holdfast_ids::{NodeId, SlotRange};
use holdfast_protocol::command_table::arguments::{is, slot_number};
use holdfast_protocol::command_table::errors::CommandError;
use holdfast_protocol::resp::ReplyWriter;
use holdfast_replication::{Handle, Migration, MigrationName, MigrationStage, new_migration_name};

use super::change::{Answer, answered, propose, ranges};
use super::show::{known_node, nodes};
use crate::admin::context::{Next, NodeContext, encoded};
use crate::cluster::migration_states::{MigrationState, StateChange};
use crate::node::Node;
use crate::platform;

/// Finds the master whose id a client has sent.
fn known_master(view: &View, word: &[u8]) -> CommandResult<NodeId> {
    let node = known_node(view, word)?;
    if view.node(node).is_some_and(|node| node.replica_of.is_none()) {
        Ok(node)
    } else {
        Err(CommandError::text("ERR Target node is not a master"))
    }
}

/// Finds the master that a client has named as the target of a migration.
fn known_target(view: &View, word: &[u8]) -> CommandResult<NodeId> {
    let node = known_master(view, word)?;
    if view.registry.is_drained(node) {
        return Err(CommandError::text(Refusal::TargetDrained.to_string()));
    }
    Ok(node)
}

/// `CLUSTER MIGRATESLOTS SLOTSRANGE start end [start end …] NODE node-id [SLOTSRANGE … NODE …]`: starts the
/// migrations and replies without waiting for them.
pub fn migrate_slots(
    context: &mut NodeContext<'_, '_, '_>,
    handle: Handle,
    rest: &[&[u8]],
) -> CommandResult<Next> {
    let view = handle.view();
    let mut migrations: Vec<(Vec<SlotRange>, NodeId)> = Vec::new();
    let mut args = rest;
    while let Some((first, after)) = args.split_first() {
        let end = after.iter().position(|word| word.eq_ignore_ascii_case(b"node"));
        // valkey-cli 9.1 sends this argument with a trailing NUL byte.
        let first = first.strip_suffix(b"\0").unwrap_or(first);
        let (true, Some(end)) = (first.eq_ignore_ascii_case(b"slotsrange"), end) else {
            return Err(CommandError::Syntax);
        };
        let (slots, named) = after.split_at(end);
        let (Some(node), false) = (named.get(1), slots.is_empty()) else { return Err(CommandError::Syntax) };
        let slots = ranges(context, slots)?;
        let to = known_target(&view, node)?;
        if to == view.routes.me {
            return Err(CommandError::text(
                "ERR CLUSTER MIGRATESLOTS moves slots from this node to another one: name another master after NODE",
            ));
        }
        for slot in slots.iter().flat_map(|range| range.slots()) {
            if !matches!(view.owner(slot), Owner::Me(_)) {
                return Err(CommandError::text(format!(
                    "ERR Slots are not served by this node: slot {slot}"
                )));
            }
            if migrations
                .iter()
                .flat_map(|(slots, _)| slots)
                .any(|range| range.first <= slot && slot <= range.last)
            {
                return Err(CommandError::text(format!("ERR Slot {slot} specified multiple times")));
            }
        }
        migrations.push((slots, to));
        args = &named[2..];
    }
    let answer: Answer = Box::pin(async move {
        for (slots, to) in migrations {
            handle.move_slots(new_migration_name(), slots, to).await?;
        }
        Ok(())
    });
    Ok(answered(context, answer))
}

/// A migration's name as clients see it, in hexadecimal digits.
fn shown(name: MigrationName) -> String {
    name.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// CLUSTER MIGRATION IMPORT|STATUS|CANCEL, as in Redis 8.4: sent to the target, the master that is to own the
/// slots. Redis repeats a failed import until it is cancelled; holdfast does not repeat it.
pub fn migration(
    context: &mut NodeContext<'_, '_, '_>,
    handle: Handle,
    rest: &[&[u8]],
) -> CommandResult<Next> {
    let view = handle.view();
    let is_over = |one: &Migration| one.stage.is_over();
    match (rest[0].to_ascii_lowercase().as_slice(), &rest[1..]) {
        (b"import", args @ [_, ..]) => {
            let slots = ranges(context, args)?;
            if view.myself().is_none_or(|me| me.replica_of.is_some()) {
                return Err(CommandError::text("ERR slot migration not allowed on replica."));
            }
            let mut owners = slots.iter().flat_map(|range| range.slots()).map(|slot| view.owner(slot));
            let first = owners.next();
            match first {
                Some(Owner::Other(_)) if owners.all(|owner| Some(owner) == first) => {}
                Some(Owner::Me(_)) => {
                    return Err(CommandError::text("ERR this node is already the owner of the slot range"));
                }
                _ => {
                    return Err(CommandError::text(
                        "ERR slots belong to different source nodes, or to none: all requested slots must \
                         be served by the same node",
                    ));
                }
            }
            let name = new_migration_name();
            let me = view.routes.me;
            let protocol = context.session.protocol;
            Ok(Next::reply_later(async move {
                let begun = handle.move_slots(name, slots, me).await;
                encoded(protocol, |reply| match begun {
                    Ok(()) => reply.bulk(shown(name).as_bytes()),
                    Err(text) => reply.error(&CommandError::Text(text.into())),
                })
            }))
        }
        (b"status", args) => {
            let migrations = handle.migrations();
            let wanted =
                if args.is_empty() { migrations.iter().collect() } else { named(args, migrations.iter())? };
            let reply = &mut context.call.reply;
            reply.array(wanted.len());
            wanted.into_iter().rev().for_each(|one| show_task(one, reply));
            Ok(Next::Reply)
        }
        (b"cancel", args) => {
            let migrations = handle.migrations();
            let under_way: Vec<&Migration> = migrations.iter().filter(|one| !is_over(one)).collect();
            let meant = named(args, under_way.iter().copied())?.len();
            if meant > 0 && meant < under_way.len() {
                return Err(CommandError::text(
                    "ERR other migrations are under way, and they can only be cancelled together: use CANCEL ALL",
                ));
            }
            let protocol = context.session.protocol;
            Ok(Next::reply_later(async move {
                let ended = if meant > 0 { handle.cancel_migrations().await } else { Ok(Vec::new()) };
                let is_cancelled = |one: &&Migration| one.stage == MigrationStage::Cancelled;
                encoded(protocol, |reply| match ended {
                    Ok(ended) => reply.integer(ended.iter().filter(is_cancelled).count() as i64),
                    Err(text) => reply.error(&CommandError::Text(text.into())),
                })
            }))
        }
        _ => Err(CommandError::unknown_subcommand(context.call.arguments)),
    }
}

/// The migrations that `ALL` or `ID id` names.
fn named<'m>(
    args: &[&[u8]],
    migrations: impl Iterator<Item = &'m Migration>,
) -> CommandResult<Vec<&'m Migration>> {
    match args {
        [all] if is(all, "ALL") => Ok(migrations.collect()),
        [word, id] if is(word, "ID") => {
            Ok(migrations.filter(|one| shown(one.name).as_bytes() == *id).collect())
        }
        _ => Err(CommandError::Syntax),
    }
}

fn show_task(one: &Migration, reply: &mut ReplyWriter<'_>) {
    let slots: Vec<String> = one.slots.iter().map(ToString::to_string).collect();
    let state = match one.stage {
        MigrationStage::Success => "completed",
        stage => stage.name(),
    };
    let began = one.created_at_ms;
    let ended = if one.stage.is_over() { one.updated_at_ms } else { 0 };
    let fields = [
        ("id", shown(one.name)),
        ("slots", slots.join(" ")),
        ("source", one.from.to_string()),
        ("dest", one.to.to_string()),
        ("operation", if one.is_source { "migrate" } else { "import" }.to_owned()),
        ("state", state.to_owned()),
        ("last_error", one.last_error.clone()),
        ("retries", "0".to_owned()),
        ("create_time", began.to_string()),
        ("start_time", began.to_string()),
        ("end_time", ended.to_string()),
    ];
    reply.map(fields.len());
    for (field, text) in fields {
        reply.bulk(field.as_bytes());
        reply.bulk(text.as_bytes());
    }
}

/// CLUSTER GETSLOTMIGRATIONS
pub fn get_slot_migrations(handle: &Handle, reply: &mut ReplyWriter<'_>) {
    let migrations = handle.migrations();
    reply.array(migrations.len());
    migrations.iter().rev().for_each(|one| show(one, reply));
}

fn show(one: &Migration, reply: &mut ReplyWriter<'_>) {
    // valkey-cli finds its migration by this text, in which a single slot is a range, too.
    let slots: Vec<String> =
        one.slots.iter().map(|range| format!("{}-{}", range.first, range.last)).collect();
    let texts = [
        ("name", shown(one.name)),
        ("operation", if one.is_source { "EXPORT" } else { "IMPORT" }.to_owned()),
        ("slot_ranges", slots.join(" ")),
        ("target_node", one.to.to_string()),
        ("source_node", one.from.to_string()),
    ];
    reply.map(11);
    for (field, text) in texts {
        reply.bulk(field.as_bytes());
        reply.bulk(text.as_bytes());
    }
    let times = [
        ("create_time", one.created_at_ms),
        ("last_update_time", one.updated_at_ms),
        ("last_ack_time", one.updated_at_ms),
    ];
    for (field, at_ms) in times {
        reply.bulk(field.as_bytes());
        reply.integer((at_ms / 1000) as i64);
    }
    reply.bulk(b"state");
    reply.bulk(one.stage.name().as_bytes());
    reply.bulk(b"message");
    reply.bulk(one.last_error.as_bytes());
    reply.bulk(b"cow_size");
    reply.integer(0);
}

/// CLUSTER CANCELSLOTMIGRATIONS: cancels all migrations from and to this node, and replies when they have
/// ended. Once the slots belong to the other master, it is too late to cancel.
pub fn cancel_slot_migrations(context: &mut NodeContext<'_, '_, '_>, handle: Handle) -> CommandResult<Next> {
    if handle.migrations().iter().all(|one| one.stage.is_over())
        && handle.with_queue(|queue| queue.all().is_empty())
    {
        return Err(CommandError::text("ERR No migrations ongoing"));
    }
    let answer: Answer = Box::pin(async move {
        let mut ended = handle.cancel_migrations().await?;
        ended.retain(|one| one.stage == MigrationStage::Success);
        let moved = ended.iter().flat_map(|one| &one.slots).map(ToString::to_string);
        let moved: Vec<String> = moved.collect();
        if moved.is_empty() {
            Ok(())
        } else {
            Err(format!("ERR it was too late to cancel: slots {} have moved", moved.join(" ")))
        }
    });
    Ok(answered(context, answer))
}

/// CLUSTER SETSLOT slot IMPORTING|MIGRATING|NODE node-id, CLUSTER SETSLOT slot STABLE
pub fn set_slot(
    context: &mut NodeContext<'_, '_, '_>,
    handle: Handle,
    rest: &[&[u8]],
) -> CommandResult<Next> {
    let view = handle.view();
    if view.myself().is_some_and(|me| me.replica_of.is_some()) {
        return Err(CommandError::text("ERR You can use SETSLOT only with masters."));
    }
    let slot = slot_number(rest[0])?;
    let is_mine = matches!(view.owner(slot), Owner::Me(_));
    let migration_states = &context.node.migration.states;
    let migration_state = match (rest[1].to_ascii_lowercase().as_slice(), &rest[2..]) {
        (b"migrating", [_]) if !is_mine => {
            return Err(CommandError::text(format!("ERR I'm not the owner of hash slot {slot}")));
        }
        (b"migrating", [node]) => MigrationState::Migrating(known_target(&view, node)?),
        (b"importing", [_]) if is_mine => {
            return Err(CommandError::text(format!("ERR I'm already the owner of hash slot {slot}")));
        }
        (b"importing", [node]) => MigrationState::Importing(known_master(&view, node)?),
        (b"stable", []) => {
            migration_states.take(slot);
            if handle.with_queue(|queue| queue.all().contains_key(&slot)) {
                let withdrawn = async move { handle.withdraw_queued(|queued| *queued == slot).await };
                return Ok(answered(context, Box::pin(withdrawn)));
            }
            context.call.reply.ok();
            return Ok(Next::Reply);
        }
        (b"node", [node]) => {
            let to = known_master(&view, node)?;
            let position = match migration_states.take(slot) {
                Some(StateChange { migration_state: MigrationState::Migrating(target), position })
                    if target == to =>
                {
                    position
                }
                Some(StateChange { migration_state: MigrationState::Importing(_), position })
                    if to == view.routes.me =>
                {
                    position
                }
                _ => 0,
            };
            let answer = assign_or_move(context.node, handle, SlotRequest { slot, to, position });
            return Ok(answered(context, answer));
        }
        _ => {
            return Err(CommandError::text(
                "ERR Invalid CLUSTER SETSLOT action or number of arguments. Try CLUSTER HELP",
            ));
        }
    };
    let marked = StateChange::after(context.session.last_state_change, migration_state);
    context.session.last_state_change = Some(marked);
    migration_states.migration_state(slot, marked);
    context.call.reply.ok();
    Ok(Next::Reply)
}

/// Makes a master the owner of the slot with all of its keys, whichever node owns it now. The future resolves
/// when the migration is complete, or when the slot's master has committed the migration to its queue
/// ([`holdfast_cluster::slots::migration_queue`]).
pub fn assign_or_move(node: &Arc<Node>, handle: Handle, request: SlotRequest) -> Answer {
    let view = handle.view();
    let SlotRequest { slot, to, .. } = request;
    let route = match view.owner(slot) {
        Owner::Unassigned => {
            return propose(handle, Change::AssignSlots { node: to, slots: SlotRange::fold([slot]) });
        }
        Owner::Me(route) | Owner::MyMaster(route) | Owner::Other(route) => route,
    };
    if route.master == to {
        let leaves = handle.with_queue(|queue| queue.all().contains_key(&slot)) && to == view.routes.me;
        let result = if leaves { Err(QueueError::Elsewhere(slot).to_string()) } else { Ok(()) };
        return Box::pin(std::future::ready(result));
    }
    let node = node.clone();
    let from = route.shard;
    Box::pin(async move {
        handle.queue_slot(request).await?;
        node.migration.states.expect_migration(slot, from, platform::monotonic_ms());
        Ok(())
    })
}

/// CLUSTER NODES. Before it replies, it waits briefly until the migrations that this node has already
/// answered with OK are complete. So a tool that is started right after a reshard sees the same slot owners
/// on all masters.
pub fn nodes_after_migrations(context: &mut NodeContext<'_, '_, '_>, handle: Handle) -> Next {
    const LOOK_AGAIN_MS: u64 = 2;
    let mut expected =
        context.node.migration.states.expected_migrations(&handle.view(), platform::monotonic_ms());
    if expected.is_empty() || context.in_transaction {
        let text = nodes_text(context.node, &handle, context.call.data.now_ms());
        context.call.reply.verbatim(b"txt", text.as_bytes());
        return Next::Reply;
    }
    let node = context.node.clone();
    let protocol = context.session.protocol;
    Next::reply_later(async move {
        while !expected.is_empty() {
            platform::sleep_ms(LOOK_AGAIN_MS).await;
            let view = handle.view();
            let now_ms = platform::monotonic_ms();
            expected.retain(|one| one.is_awaited(&view, now_ms));
        }
        let text = nodes_text(&node, &handle, platform::wall_clock_ms());
        encoded(protocol, |reply| reply.verbatim(b"txt", text.as_bytes()))
    })
}

/// A queued slot is shown as migrating, so that `redis-cli --cluster check` reports a migration that fails.
fn nodes_text(node: &Node, handle: &Handle, now_ms: u64) -> String {
    let view = handle.view();
    node.migration.states.remove_outdated(&view, platform::monotonic_ms());
    let mut migration_states = node.migration.states.all();
    handle.with_queue(|queue| {
        for (&slot, queued) in queue.all() {
            if let (Owner::Me(_), Some(target)) = (view.owner(slot), view.registry.shards.get(&queued.to)) {
                migration_states.insert(slot, MigrationState::Migrating(target.master));
            }
        }
    });
    let migration_states: Vec<String> =
        migration_states.into_iter().map(|(slot, migration_state)| migration_state.as_shown(slot)).collect();
    nodes(&view, now_ms, &migration_states)
}
