//! Evicts keys when the data exceed `maxmemory`, as `maxmemory-policy` says, choosing each from a few samples
//! as Redis does. An eviction is logged like any deletion, so that replicas and restarts see the same.

use std::sync::atomic::Ordering;

use holdfast_commands::partitioned_set::is_partitioned;
use holdfast_ids::{DatabaseId, SLOT_COUNT, SlotId};
use holdfast_storage::keyspace::Keyspace;
use holdfast_storage::mutation::{DeleteReason, Mutation};
use holdfast_storage::slots::{MigrationPhase, Scratch};

use crate::client::key_events::Recorder;
use crate::config::{Config, MaxmemoryPolicy};
use crate::node::Node;
use crate::{blocking, platform};

/// Keys sampled for each one that is evicted (Redis: `maxmemory-samples`).
const SAMPLES: usize = 5;
/// Number of slots searched, starting at a random one. If the keys are in few slots, that may find none. The
/// search then continues from the slot of the last hit.
const SLOTS_SEARCHED: u16 = 32;
/// Random keys drawn from a slot to find one with an expiry, when only such keys may be evicted.
const KEY_DRAWS: usize = 16;
/// Eviction before one command stops after this many keys, provided that it has freed as many bytes as the
/// command adds. So the command neither waits until all of the excess is evicted, nor makes the data grow.
const KEYS_PER_COMMAND: usize = 64;
/// Maximum number of keys evicted before one command, however many bytes it adds.
const KEYS_PER_COMMAND_MAX: usize = 1 << 16;

/// A key that could be evicted. The candidate with the highest urgency is chosen.
struct Candidate {
    slot: SlotId,
    database: DatabaseId,
    key: Box<[u8]>,
    urgency: u64,
}

/// Evicts keys while the data are over the limit. Returns whether a command that adds `new_bytes` may run.
pub fn make_room(
    node: &Node,
    config: &Config,
    new_bytes: usize,
    scratch: &mut Scratch,
    rng: &mut fastrand::Rng,
) -> bool {
    // An import target evicts nothing, because the source decides which keys exist.
    if config.maxmemory_policy == MaxmemoryPolicy::Noeviction || node.store.slots().is_import_target() {
        return !node.is_over_memory(config) || !node.store.slots().are_open_to_commands();
    }
    let began_ms = platform::monotonic_ms();
    let has_room = evict(node, config, new_bytes, scratch, rng);
    node.latency.add_if_slow("eviction-cycle", platform::monotonic_ms().saturating_sub(began_ms));
    has_room
}

fn evict(
    node: &Node,
    config: &Config,
    new_bytes: usize,
    scratch: &mut Scratch,
    rng: &mut fastrand::Rng,
) -> bool {
    let policy = config.maxmemory_policy;
    let mut freed = 0;
    for evicted in 0..KEYS_PER_COMMAND_MAX {
        let is_enough = evicted >= KEYS_PER_COMMAND && freed >= new_bytes;
        // Closed slots belong to another master, now or soon. The command waits, or is refused for that
        // reason.
        if is_enough || !node.is_over_memory(config) || !node.store.slots().are_open_to_commands() {
            return true;
        }
        let events = Recorder::new(config);
        let Some(bytes) = evict_one(node, policy, scratch, rng, events.as_ref()) else {
            return evicted > 0 && !node.is_over_memory(config);
        };
        freed += bytes;
    }
    true
}

/// Evicts one key and returns how many bytes it had; `None`: no key can be evicted.
fn evict_one(
    node: &Node,
    policy: MaxmemoryPolicy,
    scratch: &mut Scratch,
    rng: &mut fastrand::Rng,
    events: Option<&Recorder>,
) -> Option<usize> {
    let now_ms = platform::wall_clock_ms();
    let sampled = (0..SAMPLES).filter_map(|_| sample(node, policy, now_ms, rng));
    let Candidate { slot, database, key, .. } = sampled.max_by_key(|candidate| candidate.urgency)?;
    let mut data = node.store.lock(&[slot], now_ms, scratch);
    data.select(database);
    if let Some(events) = events {
        data.set_listener(events);
    }
    // Another worker may have evicted the key first. The caller checks the memory again in any case.
    let bytes = data.keyspace(&key).memory_usage(&key, now_ms).filter(|_| data.may_change());
    if bytes.is_some() {
        data.mutate(&Mutation::Delete { key: (&*key).into(), reason: DeleteReason::Evicted });
        node.stats.evicted_keys.add(1);
    }
    blocking::commit_and_serve(node, data, events).ok()?;
    Some(bytes.unwrap_or(0))
}

/// A key from a random slot, or from the slot in which one was found last.
fn sample(node: &Node, policy: MaxmemoryPolicy, now_ms: u64, rng: &mut fastrand::Rng) -> Option<Candidate> {
    use MaxmemoryPolicy as Policy;
    let only_volatile = matches!(
        policy,
        Policy::VolatileLru | Policy::VolatileLfu | Policy::VolatileRandom | Policy::VolatileTtl
    );
    let slots = node.store.slots();
    if slots.key_count() == 0 || (only_volatile && slots.volatile_count() == 0) {
        return None;
    }
    let first = rng.u16(..SLOT_COUNT);
    let known = node.evictable_slot.load(Ordering::Relaxed);
    let mut all =
        (0..SLOTS_SEARCHED).map(|step| first + step).chain((0..SLOT_COUNT).map(|step| known + step));
    let found = all.find_map(|number| {
        let slot = SlotId::new(number % SLOT_COUNT)?;
        slots.with(slot, |held| {
            if held.migration_phase() != MigrationPhase::None {
                // The slot belongs to another shard, or soon will.
                return None;
            }
            let has_some = |(database, keys): &(DatabaseId, &Keyspace)| match only_volatile {
                true => keys.volatile_len() > 0,
                false => !keys.is_empty() && database.is_selectable(),
            };
            let count = held.databases().filter(has_some).count();
            let drawn = if count > 1 { rng.usize(..count) } else { 0 };
            let (database, keyspace) = held.databases().filter(has_some).nth(drawn)?;
            let mut draw = |_| keyspace.random_key(rng, now_ms);
            // Never evict the directory of a partitioned set: it takes hardly any memory, and the set's
            // members would be lost on all masters.
            let fits = |key: &&[u8]| {
                (!only_volatile || keyspace.expiry_ms(key).is_some())
                    && !is_partitioned(keyspace.peek(key, now_ms))
            };
            let key = (0..KEY_DRAWS).filter_map(&mut draw).find(fits)?;
            let idle = keyspace.idle_seconds(key, now_ms).unwrap_or(0);
            let urgency = match policy {
                Policy::VolatileTtl => u64::MAX - keyspace.expiry_ms(key).unwrap_or(u64::MAX),
                Policy::VolatileRandom | Policy::AllkeysRandom => 0,
                // Least frequently used first; ties go to the key that has been idle longest.
                Policy::VolatileLfu | Policy::AllkeysLfu => {
                    let frequency = keyspace.frequency(key, now_ms).unwrap_or(0);
                    (u64::from(u8::MAX - frequency) << u32::BITS) + idle
                }
                _ => idle,
            };
            Some(Candidate { slot, database, key: key.into(), urgency })
        })
    });
    if let Some(candidate) = &found {
        node.evictable_slot.store(candidate.slot.number(), Ordering::Relaxed);
    }
    found
}

#[cfg(test)]
mod tests {
    use holdfast_commands::partitioned_set::{DIRECTORY_SCORE, Directory, SetId};
    use holdfast_storage::mutation::SmallList;

    use super::*;
    use crate::node::testing::TestNode;

    #[test]
    fn a_partitioned_sorted_set_is_not_evicted() {
        let test = TestNode::standalone();
        let (member, now_ms) = (Directory::new(SetId(1)).to_member(), platform::wall_clock_ms());
        let mut scratch = Scratch::default();
        let mut data = test.node.store.lock(&[SlotId::from_key(b"{s}et")], now_ms, &mut scratch);
        let entries = SmallList::one((DIRECTORY_SCORE, member[..].into()));
        data.mutate(&Mutation::SortedSetAdd { key: b"{s}et"[..].into(), entries });
        data.commit().expect("the log takes it");
        let mut rng = fastrand::Rng::with_seed(1);
        let mut evicted =
            || sample(&test.node, MaxmemoryPolicy::AllkeysRandom, now_ms, &mut rng).map(|found| found.key);
        assert_eq!(evicted(), None);
        assert_eq!(test.client().call("SET {s}tring 1"), "OK");
        assert_eq!(evicted().as_deref(), Some(&b"{s}tring"[..]));
    }
}
