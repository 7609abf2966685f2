//! Evicts keys according to `maxmemory-policy` when the data exceed `maxmemory`. As in Redis, each key is
//! chosen from a new sample and from the best keys of earlier samples. An eviction is logged like any
//! deletion, so that replicas and a restarted node see the same keys. No key is evicted, and no write is
//! rejected, while expired keys or fields still use memory. But eviction does not wait for expired data in
//! the slots of a long script, because that would stop all writes for minutes.

use std::ops::Range;
use std::time::Duration;

use holdfast_commands::partitioned_set::is_partitioned;
use holdfast_ids::{DatabaseId, SLOT_COUNT, SlotId};
use holdfast_storage::keyspace::{Among, KeyRef};
use holdfast_storage::mutation::{DeleteReason, Mutation};
use holdfast_storage::slots::{MigrationPhase, Scratch, Slot, SlotCounts, Slots};
use smallvec::SmallVec;

use super::expired::{self, Batch};
use crate::client::key_events::Recorder;
use crate::config::{Config, MaxmemoryPolicy};
use crate::node::Node;
use crate::node::eviction_pool::{Candidate, Worth};
use crate::{blocking, platform};

/// A higher `maxmemory-samples` counts as this number, which is also the limit of Redis.
const SAMPLES_MAX: usize = 64;
/// At most this many keys of a sample are drawn from one slot at a time.
const KEYS_PER_SLOT_MAX: usize = 5;
/// Sampling ends after this many failed draws. A draw fails if its slot is locked or migrating, or if its key
/// must not be evicted.
const FAILED_DRAWS_MAX: usize = 32;
/// Eviction before one command stops after this many keys, provided that it has freed as many bytes as the
/// command adds. So the command neither waits until all of the excess is evicted, nor makes the data grow.
const KEYS_PER_COMMAND: usize = 64;
/// Maximum number of keys evicted before one command, however many bytes it adds.
const KEYS_PER_COMMAND_MAX: usize = 1 << 16;
/// How many batches of expired keys one attempt deletes. An attempt deletes more than necessary, because
/// finding the slots with expired keys takes as long as deleting a batch.
const EXPIRED_BATCHES: Range<usize> = 8..128;
/// How long the search for a key waits for a locked slot.
const SLOT_TIMEOUT: Duration = Duration::from_millis(2);

type Sample = SmallVec<Candidate, 5>;

/// Whether a command that adds data may run.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Room {
    /// The command may run.
    Enough,
    /// The command must wait, because more keys have expired than one attempt deletes, or because a long
    /// command holds the keys that are to be deleted next.
    Later,
    /// Nothing more can be deleted.
    Full,
}

/// Deletes expired keys and then evicts others, while the data are over the limit. The command adds
/// `new_bytes`.
pub fn make_room(
    node: &Node,
    config: &Config,
    new_bytes: usize,
    scratch: &mut Scratch,
    rng: &mut fastrand::Rng,
) -> Room {
    let began_ms = platform::monotonic_ms();
    let room = match delete_expired(node, config, new_bytes, scratch) {
        Room::Full => evict(node, config, new_bytes, scratch, rng),
        room => room,
    };
    if room != Room::Later {
        node.set_has_nothing_to_evict(room == Room::Full);
    }
    node.diagnostics.latency.add_if_slow("eviction-cycle", platform::monotonic_ms().saturating_sub(began_ms));
    room
}

/// The first half of [`make_room`], which runs under every eviction policy.
pub(super) fn delete_expired(node: &Node, config: &Config, new_bytes: usize, scratch: &mut Scratch) -> Room {
    let slots = node.store.slots();
    let now_ms = platform::wall_clock_ms();
    if !node.may_expire() || node.pause.wait_if_held(true, now_ms).is_some() {
        return Room::Full;
    }
    let events = Recorder::new(config);
    let bytes_before = slots.data_bytes();
    let mut batches = 0;
    let mut room = Room::Full;
    let evicts = config.maxmemory_policy != MaxmemoryPolicy::Noeviction;
    'slots: for id in slots.due_slots(now_ms) {
        let mut batch = Batch::More;
        while batch == Batch::More {
            batch = expired::delete_batch(node, id, scratch, events.as_ref());
            batches += usize::from(matches!(batch, Batch::More | Batch::Last));
            let waits = batch == Batch::Busy && !(evicts && node.lua.scripts.has_long_running());
            if waits || batches >= EXPIRED_BATCHES.end {
                room = Room::Later;
            }
            // If no long script is running, stop at the first locked slot, because each locked slot costs a
            // wait.
            if batches >= EXPIRED_BATCHES.end
                || batch == Batch::Busy && !node.lua.scripts.has_long_running()
                || batches >= EXPIRED_BATCHES.start && !node.is_over_memory(config)
            {
                break 'slots;
            }
        }
    }
    let has_paid =
        batches >= EXPIRED_BATCHES.end && evicts && slots.data_bytes() + (new_bytes as u64) < bytes_before;
    if has_paid || !node.is_over_memory(config) { Room::Enough } else { room }
}

fn evict(
    node: &Node,
    config: &Config,
    new_bytes: usize,
    scratch: &mut Scratch,
    rng: &mut fastrand::Rng,
) -> Room {
    let policy = config.maxmemory_policy;
    // A write can add far more memory than the size of its request: to search indexes, or to the data, as
    // SETBIT and BF.RESERVE do. That amount is known only afterwards, so the next eviction frees it.
    let data_bytes = new_bytes.max(node.take_data_growth_bytes() as usize);
    let owed_bytes = data_bytes.saturating_add(node.take_index_growth_bytes() as usize);
    let mut freed = 0;
    for evicted in 0..KEYS_PER_COMMAND_MAX {
        let is_enough = evicted >= KEYS_PER_COMMAND && freed >= owed_bytes;
        // If the slots accept no commands, they belong to another master, or soon will. So evict nothing: the
        // command will wait, or will be refused for that reason.
        if is_enough || !node.is_over_memory(config) || !node.store.slots().are_open_to_commands() {
            break;
        }
        // A pause may begin while a command evicts thousands of keys.
        if node.pause.wait_if_held(true, platform::wall_clock_ms()).is_some() {
            break;
        }
        // An import target evicts nothing, because the source decides which keys exist.
        if policy == MaxmemoryPolicy::Noeviction || node.store.slots().refuses_writes() {
            return Room::Full;
        }
        match evict_one(node, config, scratch, rng, Recorder::new(config).as_ref()) {
            Ok(bytes) => {
                node.note_evicted_bytes(bytes as u64);
                freed += bytes;
            }
            Err(room) if node.is_over_memory(config) => return room,
            Err(_) => break,
        }
    }
    Room::Enough
}

/// Evicts one key and returns its size in bytes. Returns 0 if the chosen key had to be spared.
fn evict_one(
    node: &Node,
    config: &Config,
    scratch: &mut Scratch,
    rng: &mut fastrand::Rng,
    events: Option<&Recorder>,
) -> Result<usize, Room> {
    let policy = config.maxmemory_policy;
    let now_ms = platform::wall_clock_ms();
    let Candidate { slot, database, key, worth } = choose(node, config, now_ms, rng)?;
    let mut data = expired::lock_unless_busy(node, slot, scratch).ok_or(Room::Later)?;
    data.select(database);
    if let Some(events) = events {
        data.set_listener(events);
    }
    // Since the key was sampled, a client may have used it, or another worker may have evicted it. The caller
    // checks the memory again in any case.
    let keyspace = data.keyspace(&key);
    let worth_now = keyspace.find(&key, now_ms).and_then(|usage| worth_of(usage, policy));
    let is_evicted = worth_now.is_some_and(|worth_now| worth_now <= worth)
        && data.may_change()
        && data.migration_phase(slot) == MigrationPhase::None;
    let bytes = if is_evicted { keyspace.data_size(&key, now_ms) } else { None };
    if bytes.is_some() {
        // A refusal is ignored: no client waits for this deletion, and the caller checks the memory again.
        let _ = data.mutate(&Mutation::Delete { key: key[..].into(), reason: DeleteReason::Evicted });
        node.stats.evicted_keys.add(1);
    }
    blocking::commit_and_serve(node, data, events).map_err(|_| Room::Full)?;
    Ok(bytes.unwrap_or(0))
}

/// Chooses the key with the lowest worth from a new sample and from the node's pool.
fn choose(node: &Node, config: &Config, now_ms: u64, rng: &mut fastrand::Rng) -> Result<Candidate, Room> {
    let policy = config.maxmemory_policy;
    let is_random = matches!(policy, MaxmemoryPolicy::AllkeysRandom | MaxmemoryPolicy::VolatileRandom);
    let count = if is_random { 1 } else { config.maxmemory_samples.min(SAMPLES_MAX) };
    let sample = sample(node.store.slots(), policy, count, now_ms, rng)?;
    Ok(node.eviction_pool.lock().take_best(policy, sample).expect("a sample is never empty"))
}

/// Draws at least one key, and usually `count` keys. Every key that the policy allows is drawn with the same
/// probability, no matter how the keys are spread over databases and slots.
fn sample(
    slots: &Slots,
    policy: MaxmemoryPolicy,
    count: usize,
    now_ms: u64,
    rng: &mut fastrand::Rng,
) -> Result<Sample, Room> {
    let counts_of = |database| -> &SlotCounts {
        let counts = slots.counts(database);
        if policy.is_volatile() { &counts.volatile } else { &counts.keys }
    };
    let totals = slots.used_databases().map(|database| (database, counts_of(database).total()));
    let totals: SmallVec<(DatabaseId, u64), 4> = totals.filter(|(_, total)| *total > 0).collect();
    let all: u64 = totals.iter().map(|(_, total)| total).sum();
    // Several keys of one slot cost far fewer cache misses than keys of different slots. But a slot must have
    // several times as many keys as are drawn from it, or the sample would repeat keys.
    let per_slot = ((all / (3 * u64::from(SLOT_COUNT))) as usize).clamp(1, KEYS_PER_SLOT_MAX);
    let mut drawn = Sample::new();
    for _ in 0..count + FAILED_DRAWS_MAX {
        let wanted = per_slot.min(count - drawn.len());
        if wanted == 0 {
            break;
        }
        let mut rank = rng.u64(..all.max(1));
        let contains_rank = |total: u64| rank.checked_sub(total).inspect(|left| rank = *left).is_none();
        if let Some(position) = totals.iter().map(|(_, total)| *total).position(contains_rank)
            && let (database, _) = totals[position]
            && let Some((id, _)) = counts_of(database).locate(rank)
        {
            let draw = Draw { id, database, policy, now_ms };
            slots.with_if_unlocked(id, |slot| draw.add_keys(slot, wanted, rng, &mut drawn));
        }
    }
    if !drawn.is_empty() {
        return Ok(drawn);
    }
    // Search every slot that contains keys before a write is rejected for lack of memory.
    let mut room = Room::Full;
    for &(database, _) in &totals {
        for id in counts_of(database).occupied() {
            // Wait for at most one slot, because the worker has other clients to serve.
            let timeout = if room == Room::Full { SLOT_TIMEOUT } else { Duration::ZERO };
            let draw = Draw { id, database, policy, now_ms };
            let add_keys = |slot: &Slot| draw.add_keys(slot, FAILED_DRAWS_MAX, rng, &mut drawn);
            if slots.with_timeout(id, timeout, add_keys).is_none() {
                room = Room::Later;
            }
            if !drawn.is_empty() {
                drawn.truncate(count);
                return Ok(drawn);
            }
        }
    }
    Err(room)
}

/// Where and how random keys are drawn.
struct Draw {
    id: SlotId,
    database: DatabaseId,
    policy: MaxmemoryPolicy,
    now_ms: u64,
}

impl Draw {
    /// Draws `count` keys from the slot, and adds those that may be evicted to `drawn`.
    fn add_keys(self, slot: &Slot, count: usize, rng: &mut fastrand::Rng, drawn: &mut Sample) {
        let Self { id, database, policy, now_ms } = self;
        if slot.migration_phase() != MigrationPhase::None {
            // The slot belongs to another shard, or soon will.
            return;
        }
        let among = if policy.is_volatile() { Among::Volatile } else { Among::All };
        slot.keyspace(database).sample(among, count, rng, now_ms, |usage| {
            if let Some(worth) = worth_of(usage, policy) {
                drawn.push(Candidate { slot: id, database, worth, key: usage.key().into() });
            }
        });
    }
}

/// How much a key is worth keeping; `None` if the policy must not evict the key.
fn worth_of(usage: KeyRef<'_>, policy: MaxmemoryPolicy) -> Option<Worth> {
    use MaxmemoryPolicy as Policy;
    // Never evict the key of a partitioned sorted set, which holds only the directory of its parts. The key
    // takes hardly any memory, and the set's members would be lost on all masters.
    if is_partitioned(usage.warm_value()) || policy.is_volatile() && usage.expiry_ms().is_none() {
        return None;
    }
    Some(match policy {
        Policy::Noeviction => return None,
        Policy::VolatileRandom | Policy::AllkeysRandom => Worth::default(),
        Policy::VolatileTtl => Worth { frequency: 0, time: usage.expiry_ms()?.cast_signed() },
        Policy::VolatileLru | Policy::AllkeysLru | Policy::VolatileLrm | Policy::AllkeysLrm => {
            Worth { frequency: 0, time: usage.used_at_seconds() }
        }
        Policy::VolatileLfu | Policy::AllkeysLfu => {
            Worth { frequency: usage.frequency(), time: usage.used_at_seconds() }
        }
    })
}

#[cfg(test)]
mod tests {
    use holdfast_commands::partitioned_set::{DIRECTORY_SCORE, Directory, SetId};
    use holdfast_storage::mutation::SmallList;

    use super::*;
    use crate::node::testing::TestNode;

    fn config_with(maxmemory_policy: MaxmemoryPolicy) -> Config {
        Config { maxmemory_policy, ..Config::default() }
    }

    /// Evicts one key, and returns whether that took more than one attempt.
    fn evict_next(test: &TestNode, config: &Config, rng: &mut fastrand::Rng) -> bool {
        let mut evict = || evict_one(&test.node, config, &mut Scratch::default(), rng, None).unwrap();
        (0..).find(|_| evict() > 0) != Some(0)
    }

    #[test]
    fn sessions_stay_while_a_cache_passes_through_a_third_of_the_memory() {
        const SESSIONS: usize = 700;
        for (maxmemory_samples, lost_range) in [(5, 0..10), (1, 200..SESSIONS)] {
            let test = TestNode::standalone();
            let mut client = test.client();
            let mut rng = fastrand::Rng::with_seed(1);
            let config = Config { maxmemory_samples, ..config_with(MaxmemoryPolicy::VolatileTtl) };
            let sessions = Vec::from_iter((0..SESSIONS).map(|number| format!("session{number}")));
            sessions.iter().for_each(|key| drop(client.call(&format!("SET {key} 1 EX 86400"))));
            for number in 0..1500 {
                client.call(&format!("SET cached{number} 1 EX 600"));
                if number >= 300 {
                    evict_next(&test, &config, &mut rng);
                }
            }
            let kept: usize = client.call(&format!("EXISTS {}", sessions.join(" "))).parse().unwrap();
            assert!(lost_range.contains(&(SESSIONS - kept)), "{kept} with {maxmemory_samples} samples");
        }
    }

    #[test]
    fn sessions_that_share_a_hash_tag_stay_although_samples_come_from_single_slots() {
        const SESSIONS: usize = 175_000;
        let test = TestNode::standalone();
        let mut client = test.client();
        let mut rng = fastrand::Rng::with_seed(1);
        let config = config_with(MaxmemoryPolicy::VolatileTtl);
        for (prefix, count, seconds) in [("{sessions}", SESSIONS, 86_400), ("cached", 80_000, 6000)] {
            for first in (0..count).step_by(1000) {
                let pairs = String::from_iter((first..first + 1000).map(|key| format!(" {prefix}{key} 1")));
                assert_eq!(client.call(&format!("MSETEX 1000{pairs} EX {seconds}")), "1");
            }
        }
        (0..5000).for_each(|_| _ = evict_next(&test, &config, &mut rng));
        let id = SlotId::from_key(b"sessions");
        let count_keys = |slot: &Slot| slot.keyspace(DatabaseId::ZERO).len();
        let kept = test.node.store.slots().with_timeout(id, Duration::from_secs(60), count_keys).unwrap();
        assert!(kept + 30 > SESSIONS, "{kept} are left");
    }

    #[test]
    fn a_candidate_is_spared_if_it_has_gained_worth_or_lost_its_expiry_since_it_was_sampled() {
        for rescue in ["EXPIRE second 9000", "PERSIST second"] {
            let test = TestNode::standalone();
            let mut client = test.client();
            let mut rng = fastrand::Rng::with_seed(1);
            let config = Config { maxmemory_samples: 12, ..config_with(MaxmemoryPolicy::VolatileTtl) };
            for command in ["SET first 1 EX 1000", "SET second 1 EX 2000", "SET third 1 EX 3000"] {
                client.call(command);
            }
            evict_next(&test, &config, &mut rng);
            client.call(rescue);
            assert!(evict_next(&test, &config, &mut rng), "the pool still has the old candidates");
            assert_eq!(
                ["first", "second", "third"].map(|key| client.call(&format!("EXISTS {key}"))),
                ["0", "1", "0"]
            );
        }
    }

    #[test]
    fn eviction_frees_the_memory_that_earlier_writes_have_added_to_indexes() {
        let test = TestNode::standalone();
        let mut client = test.client();
        client.call("FT.CREATE index PREFIX 1 document SCHEMA tags TAG");
        while test.node.tend_indexes(&mut Default::default(), 1000) {}
        (0..1500).for_each(|key| drop(client.call(&format!("SET {key} {} EX 600", "x".repeat(1000)))));
        let maxmemory = test.node.all_memory_bytes();
        let config = Config { maxmemory, ..config_with(MaxmemoryPolicy::VolatileTtl) };
        let tags = Vec::from_iter((0..5000).map(|tag| tag.to_string())).join(",");
        client.call(&format!("HSET document tags {tags}"));
        assert!(test.node.all_memory_bytes() > maxmemory + 500_000);
        let mut rng = fastrand::Rng::with_seed(1);
        assert_eq!(make_room(&test.node, &config, 0, &mut Scratch::default(), &mut rng), Room::Enough);
        assert!(test.node.all_memory_bytes() < maxmemory + 200_000);
    }

    #[test]
    fn eviction_frees_the_memory_that_short_commands_have_added() {
        let test = TestNode::standalone();
        let mut client = test.client();
        (0..3000).for_each(|key| drop(client.call(&format!("SET {key} {} EX 600", "x".repeat(1000)))));
        let maxmemory = test.node.all_memory_bytes();
        let config = Config { maxmemory, ..config_with(MaxmemoryPolicy::VolatileTtl) };
        let mut rng = fastrand::Rng::with_seed(1);
        let mut evict = || make_room(&test.node, &config, 0, &mut Scratch::default(), &mut rng);
        // Background eviction makes this call while the node is below its limit.
        test.node.take_data_growth_bytes();
        for number in 0..3 {
            assert_eq!(client.call(&format!("SETBIT bitmap{number} 4000000 1")), "0");
            assert_eq!(evict(), Room::Enough);
            assert!(test.node.all_memory_bytes() < maxmemory + 200_000, "after bitmap {number}");
        }
    }

    #[test]
    fn one_write_does_not_evict_for_the_indexes_that_fitted_before_maxmemory_was_lowered() {
        let test = TestNode::standalone();
        let mut client = test.client();
        client.call("FT.CREATE index SCHEMA kind TAG");
        (0..1000).for_each(|key| drop(client.call(&format!("HSET {key} kind tea{key}"))));
        while test.node.tend_indexes(&mut Default::default(), 1000) {}
        let config = Config { maxmemory: 1, ..config_with(MaxmemoryPolicy::AllkeysRandom) };
        let mut rng = fastrand::Rng::with_seed(1);
        assert_eq!(make_room(&test.node, &config, 0, &mut Scratch::default(), &mut rng), Room::Enough);
        assert!(client.call("DBSIZE").parse::<usize>().unwrap() >= 1000 - KEYS_PER_COMMAND);
    }

    #[test]
    fn a_script_may_write_above_maxmemory_unless_nothing_can_be_evicted() {
        let test = TestNode::standalone();
        let mut client = test.client();
        (0..20_000).for_each(|key| drop(client.call(&format!("SET {key} 1"))));
        let script = "EVAL return(redis.call('INCR',KEYS[1])) 1 counter";
        assert_eq!(client.call("CONFIG SET maxmemory 1 maxmemory-policy volatile-lru"), "OK");
        assert!(client.call(script).contains("OOM"));
        assert_eq!(client.call("CONFIG SET maxmemory-policy allkeys-lru"), "OK");
        assert_eq!(client.call(script), "1");
    }

    #[test]
    fn an_eviction_that_was_admitted_before_a_pause_of_writes_stops() {
        let test = TestNode::standalone();
        let mut client = test.client();
        assert_eq!(client.call("SET key 1"), "OK");
        assert_eq!(client.call("CLIENT PAUSE 600000 WRITE"), "OK");
        let config = Config { maxmemory: 1, ..config_with(MaxmemoryPolicy::AllkeysLru) };
        make_room(&test.node, &config, 0, &mut Scratch::default(), &mut fastrand::Rng::with_seed(1));
        assert_eq!(test.node.store.slots().key_count(), 1);
    }

    #[test]
    fn a_partitioned_sorted_set_is_not_evicted() {
        let test = TestNode::standalone();
        let (member, now_ms) = (Directory::new(SetId(1)).to_member(), platform::wall_clock_ms());
        let mut scratch = Scratch::default();
        let mut data = test.node.store.lock(&[SlotId::from_key(b"{s}et")], now_ms, &mut scratch);
        let entries = SmallList::one((DIRECTORY_SCORE, member[..].into()));
        data.mutate(&Mutation::SortedSetAdd { key: b"{s}et"[..].into(), entries }).unwrap();
        data.commit().expect("the log takes it");
        let mut rng = fastrand::Rng::with_seed(1);
        let mut evicted = || {
            choose(&test.node, &config_with(MaxmemoryPolicy::AllkeysRandom), now_ms, &mut rng)
                .ok()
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
        let mut chosen =
            |policy| choose(&test.node, &config_with(policy), 1, &mut rng).ok().map(|found| found.key);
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
