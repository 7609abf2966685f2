//! Evicts keys when the data exceed `maxmemory`, as `maxmemory-policy` says, choosing each from a few samples
//! as Redis does. An eviction is logged like any deletion, so that replicas and restarts see the same.

use holdfast_commands::partitioned_set::is_partitioned;
use holdfast_ids::{DATABASE_COUNT_MAX, DatabaseId, SlotId};
use holdfast_storage::mutation::{DeleteReason, Mutation};
use holdfast_storage::slots::{MigrationPhase, Scratch, Slot, SlotCounts, Slots};
use smallvec::SmallVec;

use crate::client::key_events::Recorder;
use crate::config::{Config, MaxmemoryPolicy};
use crate::node::Node;
use crate::{blocking, platform};

/// Keys sampled for each one that is evicted (Redis: `maxmemory-samples`).
const SAMPLES: usize = 5;
/// Most draws for these samples. A draw fails when its slot is locked or migrating, or its key must stay.
const DRAWS_MAX: usize = 32;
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
    let Candidate { slot, database, key, .. } = choose(node.store.slots(), policy, now_ms, rng)?;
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

fn is_volatile_only(policy: MaxmemoryPolicy) -> bool {
    use MaxmemoryPolicy as Policy;
    matches!(policy, Policy::VolatileLru | Policy::VolatileLfu | Policy::VolatileRandom | Policy::VolatileTtl)
}

/// The most urgent of a few keys. Every key that the policy allows is drawn with the same probability,
/// however the keys are spread over databases and slots.
fn choose(slots: &Slots, policy: MaxmemoryPolicy, now_ms: u64, rng: &mut fastrand::Rng) -> Option<Candidate> {
    let counts_of = |database| -> &SlotCounts {
        let counts = slots.counts(database);
        if is_volatile_only(policy) { &counts.volatile } else { &counts.keys }
    };
    let databases = (0..DATABASE_COUNT_MAX as u8).map(DatabaseId);
    let totals = databases.map(|database| (database, counts_of(database).total()));
    let totals: SmallVec<[(DatabaseId, u64); 4]> = totals.filter(|(_, total)| *total > 0).collect();
    let all: u64 = totals.iter().map(|(_, total)| total).sum();
    let draw = |_| {
        let mut rank = rng.u64(..all.max(1));
        let (database, _) = *totals
            .iter()
            .find(|(_, total)| rank.checked_sub(*total).inspect(|left| rank = *left).is_none())?;
        let (id, _) = counts_of(database).locate(rank)?;
        let mut found = None;
        slots.with_if_unlocked(id, |slot| found = sample(id, slot, database, policy, now_ms, rng));
        found
    };
    let drawn = (0..DRAWS_MAX).filter_map(draw).take(SAMPLES).max_by_key(|candidate| candidate.urgency);
    // Before a write is refused for lack of memory, every slot with keys is asked.
    drawn.or_else(|| {
        totals.iter().find_map(|&(database, _)| {
            let counts = counts_of(database);
            counts.occupied().find_map(|id| {
                slots.with(id, |slot| {
                    (0..DRAWS_MAX).find_map(|_| sample(id, slot, database, policy, now_ms, rng))
                })
            })
        })
    })
}

/// A random key of one slot and database; `None` if that key must not be evicted.
fn sample(
    id: SlotId,
    slot: &Slot,
    database: DatabaseId,
    policy: MaxmemoryPolicy,
    now_ms: u64,
    rng: &mut fastrand::Rng,
) -> Option<Candidate> {
    use MaxmemoryPolicy as Policy;
    if slot.migration_phase() != MigrationPhase::None {
        // The slot belongs to another shard, or soon will.
        return None;
    }
    let keyspace = slot.keyspace(database);
    let key = match is_volatile_only(policy) {
        true => keyspace.random_volatile_key(rng, now_ms)?,
        false => keyspace.random_key(rng, now_ms)?,
    };
    // Never evict the directory of a partitioned set: it takes hardly any memory, and the set's members would
    // be lost on all masters.
    if is_partitioned(keyspace.peek(key, now_ms)) {
        return None;
    }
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
    Some(Candidate { slot: id, database, key: key.into(), urgency })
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
        let mut evicted = || {
            choose(test.node.store.slots(), MaxmemoryPolicy::AllkeysRandom, now_ms, &mut rng)
                .map(|found| found.key)
        };
        assert_eq!(evicted(), None);
        assert_eq!(test.client().call("SET {s}tring 1"), "OK");
        assert_eq!(evicted().as_deref(), Some(&b"{s}tring"[..]));
    }

    #[test]
    fn keys_are_chosen_equally_often_whatever_their_slots_and_databases() {
        let test = TestNode::standalone();
        let (mut client, mut rng) = (test.client(), fastrand::Rng::with_seed(1));
        for (database, prefix, count) in [(0, "{tag}", 500), (0, "plain", 300), (3, "other", 200)] {
            client.call(&format!("SELECT {database}"));
            (0..count).for_each(|number| assert_eq!(client.call(&format!("SET {prefix}{number} 1")), "OK"));
        }
        let mut chosen = |policy| choose(test.node.store.slots(), policy, 1, &mut rng).map(|found| found.key);
        let keys: Vec<_> = (0..4000).filter_map(|_| chosen(MaxmemoryPolicy::AllkeysRandom)).collect();
        for (prefix, expected) in [(b"{tag}", 2000), (b"plain", 1200), (b"other", 800)] {
            let count = keys.iter().filter(|key| key.starts_with(prefix)).count();
            assert!(count.abs_diff(expected) < 200, "{count} instead of {expected}");
        }

        assert_eq!(chosen(MaxmemoryPolicy::VolatileRandom), None);
        assert_eq!(["SELECT 0", "EXPIRE {tag}7 1000"].map(|command| client.call(command)), ["OK", "1"]);
        assert!((0..100).all(|_| chosen(MaxmemoryPolicy::VolatileRandom).as_deref() == Some(b"{tag}7")));
    }
}
