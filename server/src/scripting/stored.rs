//! Keeps the scripts of SCRIPT LOAD in the log, so that they survive a restart and a failover. Many libraries
//! load their scripts once, and never handle NOSCRIPT.
//!
//! The scripts that clients of `service-port` send with EVAL are stored, too, but only a limited number of
//! them. Such a client keeps its connection through an election, and so expects that EVALSHA still works.
//!
//! A node that accepts no writes, such as a replica or a standby, changes only its own cache.

use std::collections::BTreeMap;

use holdfast_commands::context::{CommandResult, DataContext};
use holdfast_ids::{DatabaseId, SlotId};
use holdfast_lua::scripts::Sha;
use holdfast_protocol::command_table::errors::{CommandError, RunAgain};
use holdfast_storage::keyspace::Keyspace;
use holdfast_storage::mutation::{DeleteReason, Mutation, SmallList};
use holdfast_storage::slots::LockedSlots;
use holdfast_storage::types::{Hash, StringRef, ValueRef};
use holdfast_storage::{SCRIPTS, SCRIPTS_EVALUATED, SCRIPTS_FLUSHED, SCRIPTS_PUBLISHED};

use crate::client::session::Session;
use crate::node::Node;
use crate::platform;

/// At most this many scripts are stored, with this many bytes of memory. Further ones are only cached.
const COUNT_MAX: usize = 4096;
const BYTES_MAX: usize = 32 << 20;
/// The same limits for the scripts of EVAL. A new script replaces others. The count is that of Redis's cache.
const EVALUATED_COUNT_MAX: usize = 500;
const EVALUATED_BYTES_MAX: usize = 8 << 20;
/// The scripts of EVAL take at most `maxmemory` divided by this number. They count as data and cannot be
/// evicted, and even a user who may only read can add them.
const MAXMEMORY_DIVISOR: u64 = 64;

fn scripts(notes: &Keyspace) -> Option<&Hash> {
    hash_of(notes, SCRIPTS)
}

fn hash_of<'k>(notes: &'k Keyspace, key: &[u8]) -> Option<&'k Hash> {
    match notes.peek(key, 0)? {
        ValueRef::Hash(hash) => Some(hash),
        _ => None,
    }
}

fn last_flush(notes: &Keyspace) -> i64 {
    match notes.peek(SCRIPTS_FLUSHED, 0) {
        Some(ValueRef::String(StringRef::Int(number))) => number,
        _ => 0,
    }
}

/// Brings the cache up to date with the log. The caller must not hold a slot.
pub fn refresh(node: &Node) {
    let slots = node.store.slots();
    let version = slots.system_version();
    if node.lua.scripts.stored_version() == version {
        return;
    }
    slots.with(SlotId::default(), |slot| {
        let notes = slot.keyspace(DatabaseId::SYSTEM);
        node.lua.scripts.follow_flush(last_flush(notes));
        for (name, text) in scripts(notes).into_iter().flat_map(Hash::iter) {
            Sha::parse(name).into_iter().for_each(|sha| node.lua.scripts.keep_loaded(sha, text));
        }
        node.lua.scripts.set_stored_version(version);
    });
}

/// Locks the slot in which the scripts are stored. Returns `false` if this node does not store scripts now.
fn hold(node: &Node, session: &Session, data: &mut LockedSlots<'_>) -> CommandResult<bool> {
    // A master that is cut off could not commit the record, and so could not answer. On `service-port` the
    // request waits for the next master.
    let serves = |cluster: &holdfast_replication::Handle| {
        let view = cluster.view();
        view.registry.serves_slots(view.routes.me) && cluster.has_lease()
    };
    let stores = match node.may_write(&node.config.snapshot()) {
        Err(_) if node.store.slots().refuses_writes() => false,
        // Redis loads scripts whatever `min-replicas-to-write` says. A record could not be committed now, so
        // the script is only cached.
        Err(CommandError::NoReplicas) if node.store.log().positions().lacks_replicas() => false,
        Ok(()) | Err(CommandError::NoReplicas) => {
            session.info.via_service_port || node.cluster.as_ref().is_none_or(serves)
        }
        Err(CommandError::ReadOnly) => session.info.via_service_port,
        // The client's session will continue on the next master, which would not know the script.
        Err(_) if session.info.service.session_id.get().is_some() && node.store.log().is_poisoned() => {
            return Err(RunAgain::OwnerUnsettled.into());
        }
        Err(_) => false,
    };
    if stores && !data.hold(SlotId::default()) {
        return Err(RunAgain::SlotBusy.into());
    }
    if stores && !data.may_change() {
        return Err(RunAgain::OwnerUnsettled.into());
    }
    Ok(stores)
}

fn change(node: &Node, data: &mut LockedSlots<'_>, mutation: &Mutation<'_>) -> CommandResult {
    node.standby.note_setup_change();
    data.in_database(DatabaseId::SYSTEM, |data| data.mutate_in(SlotId::default(), mutation))?;
    Ok(())
}

/// SCRIPT LOAD of a script that compiles.
///
/// # Errors
/// [`CommandError::RunAgain`] if the request has to run again.
pub fn load(
    node: &Node,
    session: &Session,
    data: &mut LockedSlots<'_>,
    sha: Sha,
    text: &[u8],
) -> CommandResult {
    if hold(node, session, data)? {
        let name = sha.to_string();
        let stored = scripts(data.slot(SlotId::default()).keyspace(DatabaseId::SYSTEM));
        let (count, bytes) = stored.map_or((0, 0), |stored| (stored.len(), stored.memory_bytes()));
        if stored.is_some_and(|stored| stored.contains(name.as_bytes())) {
            // The script is already stored. The reply still waits for the record that has stored it.
        } else if count < COUNT_MAX && bytes + text.len() <= BYTES_MAX {
            let pairs = SmallList::one((name.as_bytes().into(), text.into()));
            change(node, data, &Mutation::HashSet { key: SCRIPTS.into(), pairs })?;
        } else if node.lua.scripts.is_first_overflow() {
            tracing::warn!(
                count,
                bytes,
                "no more scripts are stored, because the limit is reached: additional scripts will be lost \
                 in a restart or an election. Run SCRIPT FLUSH to make room"
            );
        }
    }
    node.lua.scripts.keep_loaded(sha, text);
    Ok(())
}

/// Called before EVAL runs the script `sha`. Returns whether [`store_evaluated`] must be called afterwards.
///
/// # Errors
/// As [`load`].
pub fn must_store_evaluated(
    node: &Node,
    session: &mut Session,
    data: &mut LockedSlots<'_>,
    sha: Sha,
) -> CommandResult<bool> {
    if !session.info.via_service_port {
        return Ok(false);
    }
    // The session remembers the scripts that it has found stored, so that EVAL rarely has to lock slot 0.
    let (generation, stored) = &mut session.stored_scripts;
    if std::mem::replace(generation, node.lua.scripts.generation()) != *generation
        || stored.len() > EVALUATED_COUNT_MAX
    {
        stored.clear();
    }
    // EVAL_RO runs during a pause of writes, and must then leave the log unchanged.
    let is_paused = || node.pause.wait_if_held(true, platform::wall_clock_ms()).is_some();
    if stored.contains(&sha) || !node.resumes_sessions() || is_paused() || !hold(node, session, data)? {
        return Ok(false);
    }
    let (name, notes) = (sha.to_string(), data.slot(SlotId::default()).keyspace(DatabaseId::SYSTEM));
    let has_it = |key| hash_of(notes, key).is_some_and(|stored| stored.contains(name.as_bytes()));
    let is_stored = has_it(SCRIPTS) || has_it(SCRIPTS_EVALUATED);
    session.stored_scripts.1.extend(is_stored.then_some(sha));
    Ok(!is_stored)
}

/// Stores a script that EVAL has run. If the log refuses the change, the script is only cached.
pub fn store_evaluated(node: &Node, data: &mut LockedSlots<'_>, sha: Sha, text: &[u8]) {
    let bytes_max = match node.config.snapshot().maxmemory {
        0 => EVALUATED_BYTES_MAX,
        maxmemory => EVALUATED_BYTES_MAX.min((maxmemory / MAXMEMORY_DIVISOR) as usize),
    };
    if text.len() > bytes_max {
        return;
    }
    let mut fields = SmallList::default();
    if let Some(stored) =
        hash_of(data.slot(SlotId::default()).keyspace(DatabaseId::SYSTEM), SCRIPTS_EVALUATED)
    {
        let (mut count, mut bytes) = (stored.len(), stored.memory_bytes() + text.len());
        // Random scripts make room, because the order of their use is not stored.
        let first = platform::rng().usize(..count.max(1));
        for (name, old) in stored.iter().skip(first).chain(stored.iter().take(first)) {
            if count < EVALUATED_COUNT_MAX && bytes <= bytes_max {
                break;
            }
            fields.push(name.to_vec().into());
            (count, bytes) = (count - 1, bytes.saturating_sub(old.len()));
        }
    }
    let name = sha.to_string();
    let removal =
        (!fields.is_empty()).then_some(Mutation::HashDelete { key: SCRIPTS_EVALUATED.into(), fields });
    let pairs = SmallList::one((name.as_bytes().into(), text.into()));
    let mut changes = removal.into_iter().chain([Mutation::HashSet { key: SCRIPTS_EVALUATED.into(), pairs }]);
    let _refused = data.in_database(DatabaseId::SYSTEM, |data| {
        changes.try_for_each(|change| data.mutate_in(SlotId::default(), &change).map(drop))
    });
}

/// Adds the stored scripts of EVAL to the cache. The caller must not hold a slot.
pub fn load_evaluated(node: &Node) {
    refresh(node);
    node.store.slots().with(SlotId::default(), |slot| {
        let stored = hash_of(slot.keyspace(DatabaseId::SYSTEM), SCRIPTS_EVALUATED);
        for (name, text) in stored.into_iter().flat_map(Hash::iter) {
            Sha::parse(name).into_iter().for_each(|sha| node.lua.scripts.keep_evaluated(sha, text));
        }
    });
}

/// Adds the script `sha` to the cache, if it is among the stored scripts of EVAL. The cache can lack such a
/// script after a handover in which the previous master could not send its scripts.
///
/// # Errors
/// As [`load`].
#[cold]
pub fn load_one_evaluated(node: &Node, data: &mut LockedSlots<'_>, sha: Sha) -> CommandResult {
    if !data.hold(SlotId::default()) {
        return Err(RunAgain::SlotBusy.into());
    }
    let stored = hash_of(data.slot(SlotId::default()).keyspace(DatabaseId::SYSTEM), SCRIPTS_EVALUATED);
    if let Some(text) = stored.and_then(|stored| stored.get(sha.to_string().as_bytes())) {
        node.lua.scripts.keep_evaluated(sha, text);
    }
    Ok(())
}

/// Called after a script or a function has run. If it has published a message but has changed nothing, it
/// gets a record all the same, provided that its session can be resumed. Without the session note in that
/// record, the next master would run the script again.
///
/// # Errors
/// As [`load`].
pub fn record_publication(node: &Node, session: &Session, data: &mut LockedSlots<'_>) -> CommandResult {
    let is_resumable = session.info.service.session_id.get().is_some() || session.replay.is_some();
    if is_resumable && !session.published.is_empty() && !data.has_changes() && hold(node, session, data)? {
        let change = Mutation::SetInteger { key: SCRIPTS_PUBLISHED.into(), value: 0 };
        // Redis publishes even when it refuses writes.
        let _refused =
            data.in_database(DatabaseId::SYSTEM, |data| data.mutate_in(SlotId::default(), &change));
    }
    Ok(())
}

fn delete_all(node: &Node, data: &mut LockedSlots<'_>) -> CommandResult {
    let number = platform::rng().i64(1..);
    change(node, data, &Mutation::Delete { key: SCRIPTS.into(), reason: DeleteReason::Command })?;
    if data.slot(SlotId::default()).keyspace(DatabaseId::SYSTEM).contains(SCRIPTS_EVALUATED, 0) {
        change(
            node,
            data,
            &Mutation::Delete { key: SCRIPTS_EVALUATED.into(), reason: DeleteReason::Command },
        )?;
    }
    change(node, data, &Mutation::SetInteger { key: SCRIPTS_FLUSHED.into(), value: number })?;
    node.lua.scripts.follow_flush(number);
    Ok(())
}

/// Replies with the names of the stored scripts, or with their texts. The request holds no slots.
///
/// # Errors
/// As [`load`].
pub fn list(node: &Node, context: &mut DataContext<'_, '_>, wants_texts: bool) -> CommandResult {
    if node.lua.scripts.has_long_running() && !node.store.slots().are_unlocked(&[SlotId::default()], false) {
        return Err(RunAgain::SlotBusy.into());
    }
    let DataContext { data, reply, .. } = context;
    data.select(DatabaseId::SYSTEM);
    data.visit(SlotId::default(), |notes| {
        reply.array(scripts(notes).map_or(0, Hash::len));
        let all = scripts(notes).into_iter().flat_map(Hash::iter);
        all.for_each(|(name, text)| reply.bulk(if wants_texts { text } else { name }));
    });
    Ok(())
}

/// Replaces the stored scripts with `texts`, as far as the limits allow. The caller must hold slot 0.
pub fn replace(node: &Node, data: &mut LockedSlots<'_>, texts: &[&[u8]]) -> CommandResult {
    let mut wanted = BTreeMap::new();
    let mut bytes = 0;
    for text in texts.iter().take(COUNT_MAX) {
        bytes += text.len();
        wanted.extend((bytes <= BYTES_MAX).then(|| (Sha::of(text).to_string().into_bytes(), *text)));
    }
    let stored = scripts(data.slot(SlotId::default()).keyspace(DatabaseId::SYSTEM));
    if stored.into_iter().flat_map(Hash::iter).all(|(name, _)| wanted.contains_key(name)) {
        wanted.retain(|name, _| stored.is_none_or(|stored| !stored.contains(name)));
    } else {
        delete_all(node, data)?;
    }
    for (name, text) in wanted {
        let pairs = SmallList::one((name.into(), text.into()));
        change(node, data, &Mutation::HashSet { key: SCRIPTS.into(), pairs })?;
    }
    Ok(())
}

/// SCRIPT FLUSH
///
/// # Errors
/// As [`load`].
pub fn flush(node: &Node, session: &Session, data: &mut LockedSlots<'_>) -> CommandResult {
    if hold(node, session, data)? {
        delete_all(node, data)?;
    }
    node.lua.scripts.flush();
    Ok(())
}

#[cfg(all(test, not(feature = "simulation")))]
mod tests {
    use super::*;
    use crate::node::testing::TestNode;

    #[test]
    fn scripts_beyond_the_limit_are_only_cached() {
        let node = TestNode::standalone();
        let mut client = node.client();
        let names = Vec::from_iter(
            (0..=COUNT_MAX).map(|number| client.call(&format!("SCRIPT LOAD return({number})"))),
        );
        let count = |slot: &mut holdfast_storage::slots::Slot| {
            scripts(slot.keyspace(DatabaseId::SYSTEM)).map(Hash::len)
        };
        assert_eq!(node.node.store.slots().with(SlotId::default(), count), Some(COUNT_MAX));
        assert_eq!(client.call(&format!("EVALSHA {} 0", names[COUNT_MAX])), COUNT_MAX.to_string());
    }
}
