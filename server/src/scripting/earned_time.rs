//! The extra run time that a script earns by touching data. With this extra time, a script that works through
//! a backlog can complete, while an endless loop is still stopped.
//!
//! Data are measured in *units*: one for a key, one for each element, and one for each KiB. A key can earn at
//! most the units that it contains when the script first names it, so a key that the script has created earns
//! nothing. A small key earns its time immediately. A large key earns time for the elements that a command
//! removes, and for the elements that a command reads or changes, unless the script has made the same call
//! before.
//!
//! Every inaccuracy is bounded by the size of the data, because no key earns more time than its units allow.

use std::collections::{HashMap, HashSet};

use foldhash::fast::RandomState;
use holdfast_lua::scripts::{LONG_MS, RunningScript};
use holdfast_protocol::command_table::{CommandId, Flag};
use holdfast_storage::slots::{LockedSlots, Slots};
use holdfast_storage::types::ValueRef;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::call::Call;
use crate::platform;

/// The time that one unit earns, in µs. A job queue's script needs about a tenth of this time for each job
/// that it removes.
const UNIT_US: u64 = 100;
const UNIT_BYTES: usize = 1024;
/// Earned time is not tracked for short scripts. Tracking begins after this many arguments, after a reply of
/// `FREE_REPLY_BYTES`, or when the script runs long. Keys that the script has created by then count as if
/// they had existed before.
const FREE_ARGUMENTS: usize = 4096;
const FREE_REPLY_BYTES: usize = 64 << 10;
/// A key of up to this many units counts as small. After `LARGE_KEYS_MAX` large keys, every further key
/// counts as small, too.
const SMALL_UNITS: u64 = 32;
const LARGE_KEYS_MAX: usize = 50_000;
/// A command that takes longer than this is assumed to have iterated over elements that its reply may not
/// show, as LREM does.
const WALK_US: u64 = 200;
/// [`Seen`] keeps this many hashes exactly, and then changes to a bitmap of `BITMAP_BYTES` bytes.
const EXACT_MAX: usize = 14_000;
const BITMAP_BYTES: usize = 4 << 20;

/// A set of hashes with bounded memory. When the set is large, it mistakes a few new hashes for known ones.
#[derive(Default)]
struct Seen {
    exact: HashSet<u64, RandomState>,
    bitmap: Vec<u8>,
}

impl Seen {
    /// Returns whether the hash is new.
    fn insert(&mut self, hash: u64) -> bool {
        if self.bitmap.is_empty() {
            if self.exact.len() < EXACT_MAX {
                return self.exact.insert(hash);
            }
            self.bitmap = vec![0; BITMAP_BYTES];
            std::mem::take(&mut self.exact).into_iter().for_each(|known| _ = self.insert(known));
        }
        let byte = &mut self.bitmap[(hash >> 3) as usize % BITMAP_BYTES];
        let bit = 1 << (hash % 8);
        std::mem::replace(byte, *byte | bit) & bit == 0
    }
}

/// The sizes of a large key, in units, from which its earned time is computed.
struct LargeKey {
    unpaid: u64,
    /// The key's smallest size so far. Removing elements that the script has added does not lower this size.
    smallest: u64,
}

/// The keys and calls for which a script has already earned time.
#[derive(Default)]
struct Ledger {
    seen: Seen,
    large: HashMap<u64, LargeKey, RandomState>,
    /// The size in units that each key of the running command had before the command ran, and the time at
    /// which the command began.
    sizes: Vec<u64>,
    began_us: u64,
    /// The units that KEYS, SCAN and RANDOMKEY have earned.
    surveyed: u64,
    earned: u64,
}

/// Keeps the earned time of one script up to date.
pub struct EarnedTime {
    /// The script's maximum run time. Earning more than this is of no use to the script.
    ms_max: u64,
    arguments: usize,
    ledger: Option<Box<Ledger>>,
}

impl EarnedTime {
    /// Creates the tracker for a script that may run for at most `ms_max`.
    pub fn new(ms_max: u64) -> Self {
        Self { ms_max, arguments: 0, ledger: None }
    }

    /// Call this before each command, when its slots are locked.
    pub fn before(&mut self, call: &Call<'_>, data: &LockedSlots<'_>, running: &RunningScript) {
        self.arguments += call.args.len();
        let is_recorded = self.ledger.is_some() || self.arguments > FREE_ARGUMENTS || running.is_long();
        if is_recorded && running.earned_ms() < self.ms_max {
            let ledger = self.ledger.get_or_insert_default();
            ledger.sizes.clear();
            ledger.sizes.extend(call.keys().map(|key| units_of_key(data, key)));
            ledger.began_us = platform::monotonic_us();
        }
    }

    /// Call this after the command, with its encoded reply.
    pub fn after(
        &mut self,
        call: &Call<'_>,
        data: &LockedSlots<'_>,
        reply: &[u8],
        slots: &Slots,
        running: &RunningScript,
    ) {
        if running.earned_ms() >= self.ms_max {
            return;
        }
        let ledger = match &mut self.ledger {
            Some(ledger) => {
                ledger.pay(call, data, reply, slots);
                ledger
            }
            None => {
                let took_us = 1000 * running.ran_ms().saturating_sub(LONG_MS);
                if took_us == 0 && reply.len() <= FREE_REPLY_BYTES {
                    return;
                }
                // The sizes of the keys before this command are unknown. No element takes less than two
                // bytes, so the slots' memory bounds the units.
                let earned = (units_of_reply(reply) + units_of_walk(took_us)).min(slots.data_bytes() / 2);
                let ledger = self.ledger.insert(Box::new(Ledger { earned, ..Ledger::default() }));
                ledger.seen.insert(hash_of_call(call, data, reply));
                ledger
            }
        };
        running.set_earned_ms(ledger.earned * UNIT_US / 1000);
    }
}

impl Ledger {
    fn pay(&mut self, call: &Call<'_>, data: &LockedSlots<'_>, reply: &[u8], slots: &Slots) {
        let Self { seen, large, sizes, began_us, surveyed, earned } = self;
        let writes = call.spec.has(Flag::Write);
        let mut known = None;
        let mut touched = |seen: &mut Seen| {
            *known.get_or_insert_with(|| {
                let walked = units_of_walk(platform::monotonic_us().saturating_sub(*began_us));
                let is_miss = !writes && matches!(reply, b"$-1\r\n" | b"_\r\n" | b"*0\r\n" | b":0\r\n");
                match seen.insert(hash_of_call(call, data, reply)) {
                    true if is_miss => walked,
                    true => walked + units_of_reply(reply).max(call.args.len() as u64 / 3),
                    false => 0,
                }
            })
        };
        if call.surveys_keys() {
            let paid = touched(seen).min(slots.key_count().saturating_sub(*surveyed));
            *surveyed += paid;
            *earned += paid;
        }
        for (key, &before) in call.keys().zip(&*sizes) {
            let after = if writes { units_of_key(data, key) } else { before };
            if before == 0 && after == 0 {
                continue;
            }
            let hash = xxh3_64_with_seed(key, data.database().0.into());
            if seen.insert(hash) {
                if before <= SMALL_UNITS || after == 0 || large.len() >= LARGE_KEYS_MAX {
                    *earned += before;
                    continue;
                }
                large.insert(hash, LargeKey { unpaid: before, smallest: before });
            }
            let Some(account) = large.get_mut(&hash) else { continue };
            let units = match account.smallest.saturating_sub(after) {
                0 if after != before => 0,
                removed => removed.max(touched(seen)),
            };
            let paid = units.min(account.unpaid);
            *account = LargeKey { unpaid: account.unpaid - paid, smallest: account.smallest.min(after) };
            *earned += paid;
        }
    }
}

fn units_of_key(data: &LockedSlots<'_>, key: &[u8]) -> u64 {
    let keys = data.keyspace(key);
    let Some(found) = keys.find(key, data.now_ms()) else { return 0 };
    let elements = match found.warm_value() {
        // A cold value counts only with its size, because the command may not need to read it.
        None => 0,
        Some(ValueRef::String(text)) => return (1 + text.len() / UNIT_BYTES) as u64,
        Some(ValueRef::Json(_) | ValueRef::Extension(_)) => 0,
        Some(ValueRef::Hash(hash)) => hash.len(),
        Some(ValueRef::List(list)) => list.len(),
        Some(ValueRef::Set(set)) => set.len(),
        Some(ValueRef::SortedSet(set)) => set.len(),
        Some(ValueRef::Stream(stream)) => stream.len(),
    };
    (1 + elements + keys.data_size(key, data.now_ms()).unwrap_or(0) / UNIT_BYTES) as u64
}

/// Estimates the units in a reply. An element takes two lines of RESP.
fn units_of_reply(reply: &[u8]) -> u64 {
    (memchr::memchr_iter(b'\n', reply).count().div_ceil(2) + reply.len() / UNIT_BYTES) as u64
}

/// A slow command earns ten times its own duration, because the script may then iterate over the result, for
/// example that of ZUNIONSTORE.
fn units_of_walk(took_us: u64) -> u64 {
    if took_us > WALK_US { 10 * took_us / UNIT_US } else { 0 }
}

/// A hash that is the same for calls that touch the same elements, regardless of the values that the calls
/// write or find.
fn hash_of_call(call: &Call<'_>, data: &LockedSlots<'_>, reply: &[u8]) -> u64 {
    use CommandId as Id;
    let args = call.args;
    let (named, last): (&[&[u8]], &[u8]) = match call.id {
        Id::Zadd | Id::Zincrby | Id::Geoadd => (&args[..2], args[args.len() - 1]),
        Id::Set | Id::Setex | Id::Psetex | Id::Append | Id::Expire | Id::Pexpire | Id::Xadd => {
            (&args[..2], &[])
        }
        Id::Hset | Id::Hmset | Id::Hincrby | Id::Hincrbyfloat | Id::Lset | Id::Setrange => (&args[..3], &[]),
        // Only the reply shows which elements these commands have touched.
        Id::Rpoplpush
        | Id::Lmove
        | Id::Xreadgroup
        | Id::Xautoclaim
        | Id::Srandmember
        | Id::Hrandfield
        | Id::Zrandmember => (args, reply),
        _ => (args, &[]),
    };
    named.iter().chain([&last]).fold(data.database().0.into(), |hash, word| xxh3_64_with_seed(word, hash))
}

#[cfg(test)]
mod tests {
    use holdfast_ids::SlotId;
    use holdfast_protocol::command_table::resolve;

    use super::*;
    use crate::node::Node;
    use crate::node::testing::TestNode;

    #[test]
    fn only_distinct_data_that_existed_earn_time() {
        let test = TestNode::standalone();
        let (mut client, store, mut scratch) = (test.client(), &test.node.store, Node::scratch());
        for number in 0..300 {
            for command in ["RPUSH {t}list #", "HSET {t}hash # 1", "SET {t}# 1"] {
                client.call(&command.replace('#', &number.to_string()));
            }
        }
        for (commands, rounds, expected) in [
            ("GET {t}#", 100, 100..=100),
            ("INCR {t}1", 100, 1..=1),
            ("GET {t}missing#", 100, 0..=0),
            ("SET {t}new# 1;GET {t}new#;DEL {t}new#", 100, 0..=0),
            ("RPUSH {t}new #;LINDEX {t}new #", 100, 0..=0),
            ("HGET {t}hash #", 100, 100..=100),
            ("HSET {t}hash 1 #;HLEN {t}hash", 100, 1..=4),
            ("RPUSH {t}list #;RPOP {t}list", 100, 0..=2),
            ("LRANGE {t}list 0 #", 1000, 300..=320),
            ("LPOP {t}list", 100, 100..=110),
        ] {
            // No command takes time.
            let mut ledger = Ledger { began_us: u64::MAX, ..Ledger::default() };
            for round in 0..rounds {
                for command in commands.replace('#', &round.to_string()).split(';') {
                    let args = Vec::from_iter(command.split(' ').map(str::as_bytes));
                    let ((id, spec), slot) = (resolve(&args).unwrap(), [SlotId::from_key(b"t")]);
                    ledger.sizes = vec![units_of_key(&store.lock(&slot, 1, &mut scratch), args[1])];
                    client.call(command);
                    let data = store.lock(&slot, 1, &mut scratch);
                    ledger.pay(&Call::new(id, spec, &args), &data, b"+OK\r\n", store.slots());
                }
            }
            assert!(expected.contains(&ledger.earned), "{commands}: {}", ledger.earned);
        }
    }

    #[test]
    fn no_hash_is_new_twice_and_few_are_taken_for_known() {
        let (mut seen, count) = (Seen::default(), 4 * EXACT_MAX);
        let mut new =
            || (0..count).filter(|number| seen.insert(xxh3_64_with_seed(b"", *number as u64))).count();
        assert!(new() > count / 100 * 99);
        assert_eq!((new(), seen.exact.len()), (0, 0));
    }
}
