//! Compares source and target. While the import is live, every key is compared once. At the switch, the
//! comparison covers the key counts, the libraries, a sample, and the keys not yet found equal. A key that is
//! being changed may differ briefly, so it is read again.

use std::collections::{BTreeMap, VecDeque};
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher, Hash};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use holdfast_commands::hyperloglog;
use holdfast_protocol::resp::as_client::write_request;
use holdfast_storage::platform::clock::wall_clock_ms;
use holdfast_storage::rdb;
use holdfast_storage::types::stream::StreamId;
use holdfast_storage::types::{Type, ValueRef, digest};
use redis::Value;

use super::target::Target;
use crate::client::connections::text_of;
use crate::client::libraries::libraries;
use crate::client::nodes::NodeClient;
use crate::client::servers::{Layout, Servers, keyspace};
use crate::print::{counted, grouped};

/// Number of keys read at once.
const AT_ONCE: usize = 250;
/// For values that take more memory than this, only type, length and expiry are compared, because DUMP would
/// block the source's clients.
const LARGE_BYTES: i64 = 1 << 20;
/// As `LARGE_BYTES`, for the sample of keys that is compared when writes switch to the target.
const SAMPLE_LARGE_BYTES: i64 = 16 << 10;
/// Number of keys of each master in the sample that is compared when writes switch to the target.
const SAMPLE_KEYS: usize = 1000;
/// A key that expires within this many ms is treated as missing at both the source and the target, because
/// their clocks may differ.
const CLOCKS_MS: u64 = 5000;
/// The scan over all keys pauses while this many differing keys are waiting to be compared again.
const DOUBTS_MAX: usize = 100_000;
/// A differing key is reported once it has been unchanged on both sides for this long while the stream was
/// running.
const SETTLED: Duration = Duration::from_secs(3);

/// The keys that are in one shard of the source and in one database. They are scanned with one cursor.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Part {
    shard: usize,
    database: u64,
}

/// Fingerprints of a key at the source and at the target; `None` if the key is missing there.
type Prints = (Option<u64>, Option<u64>);

/// Keys that differed at the last comparison, each with the time since which it has differed.
struct Doubts {
    part: Part,
    keys: Vec<(Vec<u8>, Prints, Instant)>,
    asked: Instant,
}

fn hashed(value: impl Hash) -> u64 {
    BuildHasherDefault::<DefaultHasher>::default().hash_one(value)
}

/// Hashes a value for the comparison. The hash covers only what Redis keeps identical between a master and
/// its replicas. So it leaves out how often and when a stream's entries were delivered, and the bytes of a
/// HyperLogLog.
fn print_of(value: ValueRef<'_>, gone_ms: u64) -> Option<u64> {
    Some(match value {
        ValueRef::String(text) => hyperloglog::count_of(text).unwrap_or_else(|| digest::of_value(value)),
        ValueRef::Hash(hash) => {
            let fields =
                hash.at(gone_ms)?.iter().map(|(field, value)| hashed((field, value, hash.expiry_ms(field))));
            fields.fold(0, u64::wrapping_add)
        }
        ValueRef::Stream(stream) => {
            let entries = stream.range(StreamId::MIN, StreamId::MAX).map(|entry| {
                hashed((
                    entry.id,
                    entry.pairs().map(|(name, value)| hashed((name, &*value))).collect::<Vec<_>>(),
                ))
            });
            let groups = stream.groups().map(|(name, group)| {
                let pending = group.pending_from(StreamId::MIN);
                hashed((
                    name,
                    group.last_id(),
                    pending.map(|entry| (entry.id, entry.consumer_name())).collect::<Vec<_>>(),
                ))
            });
            entries.chain(groups).fold(hashed(stream.counters().last_id), u64::wrapping_add)
        }
        ValueRef::List(_)
        | ValueRef::Set(_)
        | ValueRef::SortedSet(_)
        | ValueRef::Json(_)
        | ValueRef::Extension(_) => digest::of_value(value),
    })
}

/// Sends commands for one database at once, and returns their replies.
fn ask(node: &mut NodeClient, database: u64, commands: &[Vec<&[u8]>]) -> Result<Vec<Value>> {
    let mut requests = Vec::new();
    write_request(&mut requests, &["SELECT", &database.to_string()]);
    commands.iter().for_each(|args| write_request(&mut requests, args));
    node.send(&requests)?;
    let mut replies = (0..=commands.len()).map(|_| node.receive()).collect::<Result<Vec<_>>>()?;
    for reply in &replies {
        match reply {
            Value::ServerError(error) if !["WRONGTYPE", "Existing"].contains(&error.code()) => {
                bail!("{}: {}", node.address, text_of(error))
            }
            _ => {}
        }
    }
    replies.remove(0);
    Ok(replies)
}

/// Connections to the masters of the source and of the target.
struct Sides {
    sources: Vec<NodeClient>,
    targets: Vec<NodeClient>,
}

/// The state of the comparison between the source and its copy at the target.
pub(super) struct Comparison {
    source: Arc<Servers>,
    target: Arc<Target>,
    sides: Option<Sides>,
    /// The source masters that returned the SCAN cursors in `left`.
    masters: Vec<String>,
    /// Whether the source is so old that it has no PEXPIRETIME. Its replicas then count each time to live
    /// from the moment at which they received the command.
    is_old: bool,
    /// The source has hash fields that expire. HLEN is then useless, as it counts expired fields too.
    has_expiring_fields: bool,
    /// The combinations of shard and database that are not completely scanned yet, with their SCAN cursors.
    left: VecDeque<(Part, u64)>,
    doubts: VecDeque<Doubts>,
    seen: u64,
    total: u64,
}

impl Comparison {
    pub fn new(source: Arc<Servers>, target: Arc<Target>, is_old: bool) -> Self {
        let (masters, left, doubts) = Default::default();
        Self {
            source,
            target,
            sides: None,
            masters,
            is_old,
            has_expiring_fields: false,
            left,
            doubts,
            seen: 0,
            total: 0,
        }
    }

    /// Whether every key has been compared once.
    pub fn is_through(&self) -> bool {
        !self.masters.is_empty() && self.left.is_empty()
    }

    /// The percentage of the keys that have been compared.
    pub fn percent(&self) -> u64 {
        if self.is_through() { 100 } else { (100 * self.seen / self.total.max(1)).min(99) }
    }

    /// The keys that differ and have been unchanged for `SETTLED`.
    pub fn differing(&self) -> impl Iterator<Item = &[u8]> {
        self.doubts.iter().flat_map(|doubts| {
            doubts
                .keys
                .iter()
                .filter(|(.., since)| doubts.asked >= *since + SETTLED)
                .map(|(key, ..)| &key[..])
        })
    }

    /// Runs `work` with the connections to the source and the target. After an error the connections are
    /// reopened.
    fn with_sides<T>(
        &mut self,
        layout: &Layout,
        work: impl FnOnce(&mut Self, &mut Sides) -> Result<T>,
    ) -> Result<T> {
        let is_current = |sides: &Sides| sides.sources.iter().map(|node| &node.address).eq(&layout.masters);
        let connect = |servers: &Servers, layout: &Layout| -> Result<Vec<_>> {
            layout.masters.iter().map(|address| servers.connect(address)).collect()
        };
        let mut sides = match self.sides.take().filter(is_current) {
            Some(sides) => sides,
            None => Sides {
                sources: connect(&self.source, layout)?,
                targets: connect(&self.target.servers, &self.target.servers.layout()?)?,
            },
        };
        let done = work(self, &mut sides)?;
        self.sides = Some(sides);
        Ok(done)
    }

    /// Lists each combination of source shard and database that has keys, with its number of keys.
    fn parts(&mut self, sides: &mut Sides) -> Result<Vec<(Part, u64)>> {
        let mut parts = Vec::new();
        for (shard, node) in sides.sources.iter_mut().enumerate() {
            for (database, stats) in keyspace(node)? {
                let stat = |name| stats.get(name).copied().unwrap_or(0);
                self.has_expiring_fields |= stat("subexpiry") + stat("keys_with_volatile_items") > 0;
                parts.push((Part { shard, database }, stat("keys")));
            }
        }
        Ok(parts)
    }

    /// Compares a few more keys. Returns `false` if there is nothing to do at the moment.
    pub fn step(&mut self, layout: &Layout) -> Result<bool> {
        self.with_sides(layout, |this, sides| {
            // A cursor is valid only on the server that returned it.
            if !this.is_through() && this.masters != layout.masters {
                let parts = this.parts(sides)?;
                this.seen = 0;
                this.total = parts.iter().map(|(_, keys)| keys).sum();
                this.left = parts.into_iter().map(|(part, _)| (part, 0)).collect();
                this.masters.clone_from(&layout.masters);
            }
            if let Some(doubts) = this.doubts.front().filter(|doubts| doubts.asked.elapsed() >= SETTLED / 6) {
                let names: Vec<&[u8]> = doubts.keys.iter().map(|(key, ..)| &key[..]).collect();
                let prints = this.prints(sides, doubts.part, &names, LARGE_BYTES)?;
                let Doubts { part, keys, .. } = this.doubts.pop_front().expect("seen above");
                let now = |((key, before, since), prints)| {
                    (key, prints, if prints == before { since } else { Instant::now() })
                };
                this.doubt(part, keys.into_iter().zip(prints).map(now));
                return Ok(true);
            }
            let has_room = this.doubts.iter().map(|doubts| doubts.keys.len()).sum::<usize>() < DOUBTS_MAX;
            let Some(&(part, cursor)) = this.left.front().filter(|_| has_room) else { return Ok(false) };
            let cursor = cursor.to_string();
            let count = AT_ONCE.to_string();
            let scan = vec![b"SCAN", cursor.as_bytes(), b"COUNT", count.as_bytes()];
            let page = ask(&mut sides.sources[part.shard], part.database, &[scan])?.remove(0);
            let (next, keys): (u64, Vec<Vec<u8>>) = redis::from_redis_value(page)?;
            let prints =
                this.prints(sides, part, &keys.iter().map(Vec::as_slice).collect::<Vec<_>>(), LARGE_BYTES)?;
            this.seen += keys.len() as u64;
            this.doubt(part, keys.into_iter().zip(prints).map(|(key, prints)| (key, prints, Instant::now())));
            this.left[0].1 = next;
            this.left.pop_front_if(|_| next == 0);
            Ok(true)
        })
    }

    fn doubt(&mut self, part: Part, keys: impl Iterator<Item = (Vec<u8>, Prints, Instant)>) {
        let mut keys: Vec<_> = keys.filter(|(_, (source, target), _)| source != target).collect();
        match self.doubts.back_mut() {
            _ if keys.is_empty() => {}
            Some(last) if last.part == part && last.keys.len() + keys.len() <= AT_ONCE => {
                last.keys.append(&mut keys)
            }
            _ => self.doubts.push_back(Doubts { part, keys, asked: Instant::now() }),
        }
    }

    /// Fingerprints of these keys on both sides. Keys of types that cannot be imported count as equal.
    fn prints(&self, sides: &mut Sides, part: Part, keys: &[&[u8]], large_bytes: i64) -> Result<Vec<Prints>> {
        let source = &mut sides.sources[part.shard];
        let about: Vec<Vec<&[u8]>> =
            keys.iter().flat_map(|key| [vec![b"TYPE", *key], vec![b"MEMORY", b"USAGE", key]]).collect();
        let mut questions: Vec<(usize, [Vec<&[u8]>; 2])> = Vec::new();
        for (index, about) in ask(source, part.database, &about)?.as_chunks::<2>().0.iter().enumerate() {
            let Value::SimpleString(kind) = &about[0] else {
                bail!("the reply to TYPE is not the name of a type")
            };
            let length: &[u8] = match Type::named(kind) {
                None if kind != "none" => continue,
                Some(Type::Extension(_)) => continue,
                None | Some(Type::String) => b"STRLEN",
                Some(Type::List) => b"LLEN",
                Some(Type::Set) => b"SCARD",
                Some(Type::SortedSet) => b"ZCARD",
                Some(Type::Stream) => b"XLEN",
                Some(Type::Hash) if self.has_expiring_fields => b"EXISTS",
                Some(Type::Hash) => b"HLEN",
                Some(Type::Json) => b"JSON.TYPE",
            };
            let contents: &[u8] =
                if matches!(about[1], Value::Int(bytes) if bytes > large_bytes) { length } else { b"DUMP" };
            let expiry: &[u8] = if self.is_old { b"PTTL" } else { b"PEXPIRETIME" };
            questions.push((index, [vec![contents, keys[index]], vec![expiry, keys[index]]]));
        }
        let mut prints = vec![(None, None); keys.len()];
        let now_ms = wall_clock_ms();
        let of = |node: &mut NodeClient, master: Option<usize>| -> Result<Vec<(usize, Option<u64>)>> {
            let here = questions.iter().filter(|(index, _)| {
                master.is_none_or(|master| self.target.layout.owner(keys[*index]) == master)
            });
            let commands: Vec<_> = here.clone().flat_map(|(_, commands)| commands.clone()).collect();
            let replies = if commands.is_empty() { Vec::new() } else { ask(node, part.database, &commands)? };
            Ok(here
                .zip(replies.as_chunks::<2>().0)
                .map(|((index, _), replies)| (*index, self.print(replies, now_ms)))
                .collect())
        };
        of(source, None)?.into_iter().for_each(|(index, print)| prints[index].0 = print);
        for (master, node) in sides.targets.iter_mut().enumerate() {
            of(node, Some(master))?.into_iter().for_each(|(index, print)| prints[index].1 = print);
        }
        Ok(prints)
    }

    /// Computes a key's fingerprint from the replies about its contents and its expiry.
    fn print(&self, replies: &[Value], now_ms: u64) -> Option<u64> {
        let expiry = match replies[1] {
            Value::Int(-1) => None,
            Value::Int(ttl_ms) if self.is_old => (ttl_ms > CLOCKS_MS as i64).then_some(Some(0))?,
            Value::Int(at_ms) => (at_ms > (now_ms + CLOCKS_MS) as i64).then_some(Some(at_ms))?,
            _ => return None,
        };
        let contents = match &replies[0] {
            Value::BulkString(payload) => match rdb::read(payload) {
                Ok(value) => print_of(value.as_ref(), now_ms + CLOCKS_MS)?,
                Err(_) => hashed(payload),
            },
            Value::Nil => return None,
            other => hashed(format!("{other:?}")),
        };
        Some(hashed((contents, expiry)))
    }

    /// Chooses keys at random. Call this before the source's clients are paused, because RANDOMKEY may never
    /// return while keys cannot expire.
    pub fn sample(&mut self, layout: &Layout) -> Result<Vec<(Part, Vec<Vec<u8>>)>> {
        // Reconnect, because an open connection may go to a master that has since been replaced.
        self.sides = None;
        self.with_sides(layout, |this, sides| {
            let parts = this.parts(sides)?;
            let mut sample = Vec::new();
            for &(part, _) in &parts {
                let count =
                    SAMPLE_KEYS.div_ceil(parts.iter().filter(|(other, _)| other.shard == part.shard).count());
                let replies = ask(
                    &mut sides.sources[part.shard],
                    part.database,
                    &vec![vec![&b"RANDOMKEY"[..]]; count],
                )?;
                let mut keys: Vec<_> = replies
                    .into_iter()
                    .filter_map(|key| if let Value::BulkString(key) = key { Some(key) } else { None })
                    .collect();
                keys.sort_unstable();
                keys.dedup();
                sample.push((part, keys));
            }
            Ok(sample)
        })
    }

    /// Compares both sides while the source takes no writes and the target has caught up. Returns a summary
    /// for the operator.
    ///
    /// # Errors
    /// When the sides differ, or `deadline` passes.
    pub fn at_rest(
        &mut self,
        layout: &Layout,
        sample: &[(Part, Vec<Vec<u8>>)],
        counts_keys: bool,
        deadline: Instant,
    ) -> Result<String> {
        self.with_sides(layout, |this, sides| {
            let doubts = this.doubts.iter().map(|doubts| (doubts.part, doubts.keys.iter().map(|(key, ..)| &key[..]).collect(), LARGE_BYTES));
            let sample = sample.iter().map(|(part, keys)| (*part, keys.iter().map(Vec::as_slice).collect::<Vec<_>>(), SAMPLE_LARGE_BYTES));
            let mut compared = 0;
            for (part, keys, large_bytes) in doubts.chain(sample) {
                ensure!(Instant::now() < deadline, "the comparison takes longer than --max-pause");
                let prints = this.prints(sides, part, &keys, large_bytes)?;
                if let Some(index) = prints.iter().position(|(source, target)| source != target) {
                    let key = keys[index].escape_ascii();
let database = part.database;
                    bail!("the key \"{key}\" of database {database} differs between the source and the target. Write the key again at the source, so that the import copies the new value");
                }
                compared += keys.len() as u64;
            }
            let mut of_source = BTreeMap::new();
            sides.sources.iter_mut().try_for_each(|node| libraries(node).map(|found| of_source.extend(found)))?;
            for node in &mut sides.targets {
                ensure!(libraries(node)? == of_source, "{} has different function libraries than the source", node.address);
            }
            let source = counts(&mut sides.sources)?;
let target = counts(&mut sides.targets)?;
            let differs = source.keys().chain(target.keys()).find(|database| counts_keys && source.get(database) != target.get(database));
            if let Some(database) = differs {
                let [source, target] = [&source, &target].map(|side| side.get(database).copied().unwrap_or_default());
                bail!("database {database} has {} keys at the source, of which {} expire, but the target has {} keys, of which {} expire", source.0, source.1, target.0, target.1);
            }
            let keys = grouped(target.values().map(|(keys, _)| keys).sum());
            let side = if counts_keys { "on both sides" } else { "at the target (not compared, because of --without)" };
            Ok(format!("{keys} keys in {} {side}; {} values compared, 0 differ", counted(target.len() as u64, "database"), grouped(compared)))
        })
    }
}

/// For each database, the number of keys on all these masters, and how many of them expire.
fn counts(masters: &mut [NodeClient]) -> Result<BTreeMap<u64, (u64, u64)>> {
    let mut counts: BTreeMap<u64, (u64, u64)> = BTreeMap::new();
    for master in masters {
        for (database, stats) in keyspace(master)? {
            let (keys, expiring) = stats
                .get("keys")
                .zip(stats.get("expires"))
                .context("INFO keyspace does not contain the expected statistics")?;
            let sums = counts.entry(database).or_default();
            *sums = (sums.0 + keys, sums.1 + expiring);
        }
    }
    Ok(counts)
}
