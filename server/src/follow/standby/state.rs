//! A master's state, and the checks that all subcommands of HF.STANDBY share.

use holdfast_cluster::gossip::view::Owner;
use holdfast_ids::{DatabaseId, SlotId, SlotRange};
use holdfast_protocol::command_table::errors::{CommandError, CommandResult, RunAgain};
use holdfast_protocol::resp::ReplyWriter;
use holdfast_storage::MigrationNote;
use holdfast_storage::log::LogHealth;
use holdfast_storage::slots::{LockedSlots, Slot};
use holdfast_storage::standby::format::{self, Id, SlotList, State, Survey};
use holdfast_storage::standby::source::position_at;
use holdfast_storage::standby::steps::Notes;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::follow::target::check_space;
use crate::node::Node;
use crate::platform;
use crate::psync::safe_lsn;

/// If the attached standby service (`holdfast standby follow`) has sent nothing for this long, another one
/// may attach in its place.
const SILENCE_MS: u64 = 5000;

pub fn decoded<T: DeserializeOwned>(bytes: &[u8]) -> CommandResult<T> {
    format::decode(bytes).map_err(CommandError::err)
}

pub fn reply_with(reply: &mut ReplyWriter<'_>, value: &impl Serialize) {
    reply.bulk(&format::encode(value));
}

/// Returns this node's slots, provided that no other node can be the master of its shard. For a shard without
/// slots, no lease is required, because such a shard has none.
///
/// # Errors
/// TRYAGAIN if this node is not certain to be the master.
pub fn slots_as_master(node: &Node) -> CommandResult<SlotList> {
    check_not_replaced(node)?;
    let store = &node.store;
    let shard = node.store.shard_id();
    let is_master = !node.is_replica() && store.slots().are_open_to_commands() && store.is_complete();
    let slots = match &node.cluster {
        None => Some(SlotList::of(&SlotRange::fold(SlotId::all()))),
        Some(cluster) => {
            let view = cluster.view();
            let own = view.shards.iter().find(|one| one.id == shard && !node.config.snapshot().witness);
            own.filter(|own| own.slots.is_empty() || cluster.has_lease()).map(|own| SlotList::of(&own.slots))
        }
    };
    slots.filter(|_| is_master).ok_or(CommandError::text("TRYAGAIN This node is not the master of its shard"))
}

/// A cluster that was replaced by a recovered cluster lacks writes and accepts no new ones, so it can be
/// neither a source nor a standby.
fn check_not_replaced(node: &Node) -> CommandResult {
    let refusal = |at| {
        Err(CommandError::text(format!(
            "TRYAGAIN This cluster is fenced, because it was recovered at {at}, and the recovered \
             cluster has replaced it"
        )))
    };
    node.relatives.superseded_by().map_or(Ok(()), refusal)
}

/// Whether requests for the slot are routed to this node.
pub fn owns(node: &Node, slot: SlotId) -> bool {
    node.cluster.as_ref().is_none_or(|cluster| matches!(cluster.view().owner(slot), Owner::Me(_)))
}

/// Whether a standby service (`holdfast standby follow`) is attached, and so may be sending batches.
pub fn is_attached(node: &Node) -> bool {
    let attached = *node.standby.attached.lock();
    attached.is_some_and(|attached| {
        attached.reply_period == node.store.log().positions().reply_period()
            && platform::monotonic_ms() < attached.heard_ms + SILENCE_MS
            && node.clients.get(attached.client).is_some_and(|client| !client.has_left())
    })
}

/// HF.STANDBY STATE [FULL]. The reply waits until the standby's stored state (its notes) is committed.
/// `request` must not have any slot locked.
pub fn look(node: &Node, request: &mut LockedSlots<'_>, is_full: bool) -> CommandResult<State> {
    check_not_replaced(node)?;
    let Ok(slots) = slots_as_master(node) else { return Ok(identity(node)) };
    let wanted: Vec<SlotId> = if is_full { SlotId::all().collect() } else { vec![SlotId::default()] };
    if node.lua.scripts.has_long_running() && !node.store.slots().are_unlocked(&wanted, false) {
        return Err(RunAgain::SlotBusy.into());
    }
    // Fail early if the log cannot commit. The reply would otherwise wait for as long as the disk is full, or
    // replicas are missing.
    let log = node.store.log();
    let health = node.store.log().health();
    let reached = log.positions().reached(node.ack_level());
    if health != LogHealth::Good && reached < log.end().lsn {
        return Err(CommandError::misconf(&health));
    }
    if log.positions().lacks_replicas()
        && reached < node.store.slots().with(SlotId::default(), |slot| slot.newest_lsn())
    {
        return Err(CommandError::text(
            "NOREPLICAS This master waits for its replicas: start them, or lower min-replicas-to-write",
        ));
    }
    request.select(DatabaseId::SYSTEM);
    let (notes, notes_bytes) =
        request.visit(SlotId::default(), |keys| (Notes::read(keys), keys.memory_bytes()));
    let state = state(node, slots.clone(), notes.map_err(CommandError::err)?);
    let survey =
        is_full.then(|| survey(node, &slots, |id, look| node.store.slots().with(id, |slot| look(slot))));
    Ok(State { survey, memory_bytes: state.memory_bytes.saturating_sub(notes_bytes as u64), ..state })
}

/// Inspects all slots. `with` gives access to a slot, either by locking the slot or because it is already
/// locked.
pub fn survey(node: &Node, own: &SlotList, with: impl Fn(SlotId, &mut dyn FnMut(&Slot))) -> Survey {
    let mut survey = Survey::default();
    let mut own = own.slots().peekable();
    // Fencing tokens include the time at which a master took over. So include the current time here, because
    // a successor of this master would issue tokens that are at least this high.
    let base = node.store.log().token_base().at(crate::platform::wall_clock_ms());
    for id in SlotId::all() {
        let is_own = own.next_if_eq(&id).is_some();
        with(id, &mut |slot| {
            survey.is_moving |= MigrationNote::of(slot.keyspace(DatabaseId::SYSTEM)).is_some();
            survey.tokens = survey.tokens.max(slot.next_token(base));
            let of_clients =
                slot.databases().filter(|(database, _)| is_own && *database != DatabaseId::SYSTEM);
            survey.keys += of_clients.map(|(_, keys)| keys.len() as u64).sum::<u64>();
        });
    }
    survey
}

fn identity(node: &Node) -> State {
    let Some(cluster) = &node.cluster else {
        let own = Id(node.store.shard_id().0);
        return State { cluster: own, shards: vec![own], ..State::default() };
    };
    let view = cluster.view();
    let cluster = Id(view.registry.cluster.0);
    let shards = view.shards.iter().map(|shard| Id(shard.id.0));
    let ancestors = node.ancestors().iter().map(|ancestor| Id(ancestor.0)).collect();
    State {
        cluster,
        registry_version: view.registry.version,
        shards: shards.collect(),
        ancestors,
        ..State::default()
    }
}

/// Builds the reply to HF.STANDBY STATE for a master with these slots and this stored standby state
/// (`notes`).
pub fn state(node: &Node, slots: SlotList, notes: Notes) -> State {
    let Notes { role, opened, progress, .. } = node.checked_by_log(notes);
    let log = node.store.log();
    let history = node.store.log().epoch_history();
    let has_keys = |number: &u8| node.store.slots().counts_of(DatabaseId(*number)).0 > 0;
    State {
        is_master: true,
        has_indexes: node.has_index_definitions(),
        cannot_search: node.is_sharded()
            || !node.config.snapshot().search_indexes
            || node.search.indexes.has_too_large(),
        builds_indexes: node.builds_indexes(),
        has_previous_password: !node.config.snapshot().requirepass_previous.is_empty(),
        format_level: node.store.slots().format_level().0,
        node: Id(node.store.node_id().0),
        shard: Id(node.store.shard_id().0),
        slots,
        databases: node.databases.count,
        highest_database: (0..holdfast_ids::DATABASE_COUNT_MAX as u8).rfind(has_keys).unwrap_or(0),
        first: position_at(&history, log.first_lsn()),
        safe: position_at(&history, safe_lsn(node).max(log.first_lsn())),
        end: position_at(&history, log.end().lsn),
        now_ms: platform::wall_clock_ms(),
        role,
        opened,
        progress,
        is_attached: is_attached(node),
        is_closed: node.store.slots().is_import_target(),
        memory_bytes: node.all_data_bytes(),
        maxmemory: node.config.snapshot().data_bytes_max(),
        users_version: node.users.version() + node.standby.setup_changes(),
        cannot_write: check_space(node, 0)
            .and_then(|()| node.may_append(&node.config.snapshot()))
            .err()
            .map(|error| error.to_string())
            .unwrap_or_default(),
        ..identity(node)
    }
}

#[cfg(all(test, not(feature = "simulation")))]
mod tests {
    use super::{Notes, SlotList, state};
    use crate::node::testing::TestNode;

    #[test]
    fn a_node_whose_index_does_not_fit_reports_that_it_cannot_search() {
        let test = TestNode::standalone();
        let cannot_search = || state(&test.node, SlotList::default(), Notes::default()).cannot_search;
        test.client().call("HSET key kind tea");
        test.client().call("FT.CREATE index SCHEMA kind TAG");
        assert!(!cannot_search());
        let (indexes, mut scratch) = (&test.node.search.indexes, Default::default());
        indexes.set_room(1);
        indexes.build(&mut test.node.store.lock(&[], 0, &mut scratch), None, usize::MAX);
        assert!(cannot_search());
    }
}
