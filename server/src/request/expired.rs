//! Deletes expired keys and fields in small batches, for the background search and for eviction.

use holdfast_ids::SlotId;
use holdfast_storage::keyspace::ExpiredFields;
use holdfast_storage::mutation::{DeleteReason, Mutation};
use holdfast_storage::slots::{LockedSlots, Refusal, Scratch, expiry};

use crate::client::key_events::Recorder;
use crate::node::Node;
use crate::{blocking, platform};

/// Maximum number of keys, and of hash fields, that are deleted before other threads get the slot's lock.
const KEY_BATCH: usize = 32;
const FIELD_BATCH: usize = 256;

/// The state of a slot after [`delete_batch`].
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Batch {
    /// The slot contains more expired data.
    More,
    /// The slot's last expired data were deleted.
    Last,
    /// Nothing can be deleted in the slot: nothing is due, the slot is closed, or the log has failed.
    Nothing,
    /// A long command holds the slot, or a running script may still need the slot's expired keys.
    Busy,
}

/// Locks a slot, unless a long command holds it.
pub(super) fn lock_unless_busy<'a>(
    node: &'a Node,
    id: SlotId,
    scratch: &'a mut Scratch,
) -> Option<LockedSlots<'a>> {
    let slots = node.store.slots();
    if node.lua.scripts.has_long_running() && !slots.are_unlocked(&[id], false) {
        return None;
    }
    let mut data =
        slots.lock_unless(&[id], false, platform::wall_clock_ms(), node.store.log(), scratch, &|| true)?;
    data.settle_time();
    Some(data)
}

/// Deletes some of the expired keys and fields of a slot, in any database.
pub fn delete_batch(node: &Node, id: SlotId, scratch: &mut Scratch, events: Option<&Recorder>) -> Batch {
    let Some(mut data) = lock_unless_busy(node, id, scratch) else { return Batch::Busy };
    let first_due = |data: &LockedSlots<'_>| expiry::due_databases(data.slot(id), data.now_ms()).next();
    if first_due(&data).is_none() || !data.may_change() {
        return Batch::Nothing;
    }
    let now_ms = data.now_ms();
    data.set_now_ms(data.time_of_running_script_ms().map_or(now_ms, |script_ms| script_ms.min(now_ms)));
    let Some(database) = first_due(&data) else { return Batch::Busy };
    if let Some(events) = events {
        data.set_listener(events);
    }
    data.select(database);
    // A refusal is ignored: clients do not see expired keys and fields, and a later batch deletes them.
    let _ = delete_due(node, &mut data, id);
    let batch = match first_due(&data) {
        _ if !data.has_changes() => Batch::Nothing,
        Some(_) => Batch::More,
        None => Batch::Last,
    };
    data.set_now_ms(now_ms);
    // A client that is blocked in XREADGROUP is notified when its stream has expired. After a failure the log
    // keeps the error, and every write is answered with it.
    blocking::commit_and_serve(node, data, events).map_or(Batch::Nothing, |_| batch)
}

/// Deletes one batch of the expired keys and fields that a held slot has in the selected database.
fn delete_due(node: &Node, data: &mut LockedSlots<'_>, id: SlotId) -> Result<(), Refusal> {
    let mut keys = Vec::with_capacity(KEY_BATCH);
    let mut fields = Vec::new();
    data.take_expired(id, KEY_BATCH, &mut keys);
    for key in &keys {
        data.mutate(&Mutation::Delete { key: (&**key).into(), reason: DeleteReason::Expired })?;
    }
    node.stats.expired_keys.add(keys.len() as u64);
    node.stats.actively_expired_keys.add(keys.len() as u64);
    data.take_expired_fields(id, FIELD_BATCH, &mut fields);
    for expired in &fields {
        match expired {
            ExpiredFields::Hash { key, fields } => {
                data.expire_fields(key, fields.iter().map(|field| &**field))?;
            }
            ExpiredFields::Stream { key, count } => {
                data.mutate(&Mutation::IdempotencyExpired { key: (&**key).into(), count: *count })?;
            }
        }
    }
    Ok(())
}

#[cfg(all(test, not(feature = "simulation")))]
mod tests {
    use super::*;
    use crate::node::testing::TestNode;

    #[test]
    fn a_key_that_expires_while_a_script_runs_is_deleted_only_after_the_script() {
        let test = TestNode::standalone();
        let (node, slot, mut scratch) = (&*test.node, SlotId::from_key(b"k"), Scratch::default());
        let mut script = node.store.lock_for_script(&[], platform::wall_clock_ms(), &mut scratch);
        script.settle_time();
        let delete = || delete_batch(node, slot, &mut Scratch::default(), None);
        std::thread::scope(|scope| {
            scope.spawn(|| {
                platform::block_thread_us(2000);
                test.client().call("SET k 1 PX 1");
                platform::block_thread_us(3000);
                assert!(delete() == Batch::Busy);
            });
        });
        drop(script);
        assert!(delete() == Batch::Last);
    }
}
