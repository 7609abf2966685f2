//! Writes keys into a running cluster or lone node with RESTORE, and large ones in pieces. Both methods
//! reject a key that already exists, so no client's write is replaced, and a restore can be run again.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{BufWriter, Write as _};
use std::path::Path;

use anyhow::{Context as _, Result, bail, ensure};
use holdfast_commands::locks::is_lock;
use holdfast_commands::partitioned_set::Directory;
use holdfast_ids::{ClusterId, DatabaseId, ShardId, frozen_texts};
use holdfast_lua::library_format;
use holdfast_search::definitions::Definitions;
use holdfast_server::partitioned::place::score_to_bytes;
use holdfast_storage::platform::clock::{set_cluster_offset_ms, uptime_us, wall_clock_ms};
use holdfast_storage::rdb::{Dialect, Payload};
use holdfast_storage::slots::pieces::Piece;
use holdfast_storage::types::ValueRef;
use redis::{Cmd, ServerError, Value};

use super::reading::{Extras, Key, Source};
use crate::archives::Position;
use crate::client::connections::{Target, command, text_of};
use crate::client::errors::Failure;
use crate::client::indexes;
use crate::client::libraries::load_libraries;
use crate::client::login::Login;
use crate::client::nodes::NodeClient;
use crate::client::partitioned::{AT_ONCE, Listed, copy_part, is_occupied, restore_key};
use crate::client::pieces;
use crate::client::servers::{Servers, connect_for_writes};
use crate::print::{counted, grouped, print_line, quoted};

/// A batch has at most this many keys, and about this many bytes.
const BATCH: (usize, usize) = (1000, 4 << 20);
/// Number of key names shown.
const EXAMPLES: usize = 3;
/// Number of keys that a dry run shows as examples.
const DRY_EXAMPLES: u64 = 20;

/// The operator's options.
#[derive(Clone, Copy)]
pub(super) struct Terms {
    pub replaces: bool,
    pub is_dry: bool,
    pub raises_tokens: bool,
}

/// A key that is queued for the target.
struct Entry {
    name: Vec<u8>,
    payload: Vec<u8>,
    /// ms since 1970; 0: it does not expire.
    expiry_ms: u64,
    is_written_since: bool,
    /// It may replace an existing key.
    replaces: bool,
}

impl Entry {
    fn restore(&self, payload: &[u8]) -> Cmd {
        let mut restore = command("RESTORE", &self.name);
        restore.arg(self.expiry_ms).arg(payload).arg("ABSTTL").arg(self.replaces.then_some("REPLACE"));
        restore
    }
}

/// A partitioned sorted set. Its parts are in other slots, so it waits until all keys are read.
struct Set {
    database: i64,
    name: Vec<u8>,
    directory: Directory,
    expiry_ms: Option<u64>,
    is_written_since: bool,
}

struct Sender<'s> {
    target: Target<'s>,
    terms: Terms,
    /// Keys that are not sent yet, and their bytes, by database.
    batches: BTreeMap<i64, (Vec<Entry>, usize)>,
    sets: Vec<Set>,
    /// They make the search indexes, once the keys are there.
    definitions: Vec<indexes::Command>,
    missing: u64,
    existing: u64,
    expired: u64,
    /// Number of missing keys that were written again after the accident, and then deleted or expired.
    ended_again: u64,
    locks: u64,
    /// The keys that exist, and that stay in spite of `--replace`, because their old values are partial.
    unmerged: Vec<String>,
    /// Some of the keys that exist.
    examples: Vec<String>,
    /// Receives the names of all existing keys.
    kept: Option<BufWriter<File>>,
    /// Number of keys that the target refused, and the first such key with the reason.
    refused: (u64, String),
}

fn position_at(address: &str, login: &Login) -> Option<Position> {
    Position::ask(&mut connect_for_writes(address, login).ok()?, "POSITION").ok()
}

/// Makes this program use the time of the server at `address`, because the clock of the operator's machine
/// may be wrong. If the server cannot be reached, nothing changes: a later step reports that, if it needs the
/// server.
pub(super) fn use_time_of(address: &str, login: &Login) {
    let Ok(mut client) = connect_for_writes(address, login) else { return };
    match client.call::<(i64, i64)>(&["TIME"]) {
        Ok((seconds, microseconds)) => {
            let time_ms = seconds.saturating_mul(1000).saturating_add(microseconds / 1000);
            set_cluster_offset_ms(Some(time_ms.saturating_sub_unsigned(uptime_us() / 1000)));
        }
        Err(error) => print_line(format!(
            "WARNING: using this machine's clock, because the command TIME has failed: {error}"
        )),
    }
}

/// The cluster of this node, if the node reports it.
pub(super) fn cluster_at(address: &str, login: &Login) -> Option<ClusterId> {
    position_at(address, login)?.text("cluster").parse().ok()
}

/// Whether this node's cluster was recovered from `cluster`.
pub(super) fn descends_from(address: &str, login: &Login, cluster: ClusterId) -> bool {
    position_at(address, login).is_some_and(|it| it.text("ancestors").contains(&cluster.to_string()))
}

/// Whether this node says that it has no archive.
pub(super) fn has_no_archive(address: &str, login: &Login) -> bool {
    position_at(address, login).is_some_and(|position| position.text("url").is_empty())
}

/// Says that locks were left out, if any were.
pub(super) fn print_locks(count: u64) {
    if count > 0 {
        print_line(format!(
            "Left out: {} of HF.LOCK. Their tokens may have been superseded, so their holders must take them again",
            counted(count, "lock")
        ));
    }
}

/// Checks, before anything is written, that these masters have all databases that the keys need.
fn check_databases(source: &dyn Source, masters: &[(String, u16)], login: &Login) -> Result<()> {
    let mut numbers: Vec<u8> = (0..=u8::MAX).filter(|number| DatabaseId(*number).is_selectable()).collect();
    let all = numbers.len();
    // Skip a master that does not answer: the restore waits for it later.
    for mut master in masters.iter().filter_map(|(host, port)| NodeClient::connect(host, *port, login).ok()) {
        numbers.truncate(numbers.partition_point(|number| {
            !master.call::<()>(&["SELECT", &number.to_string()]).is_err_and(|error| {
                [frozen_texts::OUT_OF_RANGE, frozen_texts::NOT_IN_CLUSTER_MODE]
                    .iter()
                    .any(|it| Failure::of(&error).is_err_with(it))
            })
        }));
    }
    let lacking =
        if numbers.len() < all { source.databases_from(numbers.len() as u8)? } else { BTreeSet::new() };
    let Some(last) = lacking.last() else { return Ok(()) };
    bail!(
        "nothing was restored: there are keys in database {}, and the target has only {}. Set `databases`, or in a cluster `cluster-databases`, to {} on its nodes; or choose keys with `restore --database`",
        Vec::from_iter(lacking.iter().map(u8::to_string)).join(", "),
        counted(numbers.len() as u64, "database"),
        last + 1
    )
}

pub(super) fn restore(
    reading: &dyn Source,
    servers: &Servers,
    terms: Terms,
    list: Option<&Path>,
) -> Result<()> {
    let create = |path: &Path| File::create(path).with_context(|| format!("cannot write {}", path.display()));
    let kept = list.map(create).transpose()?.map(BufWriter::new);
    check_databases(reading, &servers.masters()?.1, &servers.login)?;
    let mut sender = Sender {
        target: Target::new(servers),
        terms,
        batches: BTreeMap::new(),
        sets: Vec::new(),
        definitions: Vec::new(),
        missing: 0,
        existing: 0,
        expired: 0,
        ended_again: 0,
        locks: 0,
        unmerged: Vec::new(),
        examples: Vec::new(),
        kept,
        refused: (0, String::new()),
    };
    let evicted_before = sender.evicted();
    let done = reading.for_each_key(&mut |key| sender.take(&key)).and_then(|extras| {
        Vec::from_iter(sender.batches.keys().copied())
            .into_iter()
            .try_for_each(|database| sender.send(database))?;
        sender.send_sets(reading)?;
        sender.send_extras(&extras).map(|()| extras.libraries.len() as u64)
    });
    let libraries = match done {
        Err(error) if sender.missing > 0 && !terms.is_dry => {
            bail!(
                "{error:#}. {} had come back before this error, and stay in the target. Correct the error, then run the same command again to restore the rest",
                counted(sender.missing, "key")
            )
        }
        done => done?,
    };
    sender.kept.iter_mut().try_for_each(BufWriter::flush).context("cannot write the file of --list-kept")?;
    sender.report()?;
    match &sender.definitions[..] {
        [] => {}
        all if terms.is_dry => {
            all.iter().for_each(|it| print_line(format!("unless it exists: {}", it.join(" "))))
        }
        all => print_line(indexes::create(servers, all)?),
    }
    let has_any = sender.definitions.len() as u64
        + sender.missing
        + sender.existing
        + sender.expired
        + sender.ended_again
        + sender.locks
        + libraries
        > 0;
    ensure!(
        has_any || reading.is_all() || !sender.unmerged.is_empty(),
        "no such key existed then. --only takes an exact key name, and --pattern takes a pattern with *; `holdfast wal history KEY` shows when a key existed"
    );
    let since =
        |(process, count): (String, u64)| count.saturating_sub(*evicted_before.get(&process).unwrap_or(&0));
    match sender.evicted().into_iter().map(since).sum() {
        evicted @ 1.. if !terms.is_dry => bail!(
            "the target has evicted {} meanwhile (maxmemory-policy), so not all keys are there. Raise maxmemory, and run this again",
            counted(evicted, "key")
        ),
        _ => Ok(()),
    }
}

impl Sender<'_> {
    fn take(&mut self, key: &Key<'_>) -> Result<()> {
        let database = i64::from(key.database.0);
        let name = key.name.to_vec();
        let now_ms = wall_clock_ms();
        if key.database == DatabaseId::INDEXES {
            self.definitions = Definitions::of_value(Some(key.value)).commands();
        }
        if !key.database.is_selectable() {
            return Ok(());
        }
        let is_alive = key.expiry_ms.is_none_or(|expiry_ms| expiry_ms > now_ms);
        if is_alive && is_lock(key.value, key.expiry_ms) {
            self.locks += 1;
            return Ok(());
        }
        let is_written_since = key.is_written_since && !self.terms.replaces;
        if let Some(directory) = Directory::from_value(Some(key.value)).filter(|_| is_alive) {
            self.sets.push(Set { database, name, directory, expiry_ms: key.expiry_ms, is_written_since });
            return Ok(());
        }
        let Some(payload) = is_alive.then(|| Payload::of(key.value, now_ms, Dialect::Redis)).flatten() else {
            self.expired += 1;
            return Ok(());
        };
        let expiry_ms = key.expiry_ms.unwrap_or(0);
        let replaces = self.terms.replaces && !key.is_partial;
        let entry = Entry { name, payload: Vec::new(), expiry_ms, is_written_since, replaces };
        if pieces::is_large(key.value, payload.length, self.target.limits) {
            return self.send_in_pieces(database, &entry, key.value);
        }
        let (entries, bytes) = self.batches.entry(database).or_default();
        *bytes += payload.length;
        entries.push(Entry { payload: payload.to_vec(), ..entry });
        if entries.len() >= BATCH.0 || *bytes >= BATCH.1 { self.send(database) } else { Ok(()) }
    }

    fn note_existing(&mut self, name: &[u8]) -> Result<()> {
        self.existing += 1;
        if self.terms.is_dry && self.terms.replaces && self.existing <= DRY_EXAMPLES {
            print_line(format!("would be overwritten: {}", quoted(&name[..name.len().min(100)])));
        }
        if self.examples.len() < EXAMPLES {
            self.examples.push(quoted(&name[..name.len().min(100)]));
        }
        self.kept
            .iter_mut()
            .try_for_each(|kept| writeln!(kept, "{}", quoted(name)))
            .context("cannot write the file of --list-kept")
    }

    fn note_missing(&mut self, name: &[u8]) {
        self.missing += 1;
        if self.terms.is_dry && self.missing <= DRY_EXAMPLES {
            print_line(format!("missing: {}", quoted(&name[..name.len().min(100)])));
        }
    }

    fn note_refused(&mut self, name: &[u8], why: &str) {
        self.refused.0 += 1;
        if self.refused.1.is_empty() {
            self.refused.1 = format!("{}: {why}", quoted(&name[..name.len().min(100)]));
        }
    }

    /// Whether the key is to be sent. If not, it is counted.
    fn is_due(&mut self, entry: &Entry, is_there: bool) -> Result<bool> {
        if is_there && !self.terms.replaces {
            self.note_existing(&entry.name)?;
        } else if is_there && !entry.replaces {
            self.unmerged.push(quoted(&entry.name[..entry.name.len().min(100)]));
        } else if entry.is_written_since {
            self.ended_again += 1;
        } else if self.terms.is_dry {
            self.note_sent(&entry.name, is_there, None)?;
        } else {
            return Ok(true);
        }
        Ok(false)
    }

    fn note_sent(&mut self, name: &[u8], was_there: bool, refusal: Option<ServerError>) -> Result<()> {
        match refusal {
            Some(answer) if answer.code() == "ERR" => self.note_refused(name, &text_of(&answer)),
            // BUSYKEY counts as restored: the key was missing a moment ago, so the batch likely wrote it.
            Some(answer) if answer.code() != "BUSYKEY" => bail!("the target answers {}", text_of(&answer)),
            _ if was_there => self.note_existing(name)?,
            _ => self.note_missing(name),
        }
        Ok(())
    }

    fn exists(&mut self, database: i64, name: &[u8]) -> Result<bool> {
        Ok(self.target.database(database).demand(&[command("EXISTS", name)])? != [Value::Int(0)])
    }

    fn send_in_pieces(&mut self, database: i64, entry: &Entry, value: ValueRef<'_>) -> Result<()> {
        let is_there = self.exists(database, &entry.name)?;
        if !self.is_due(entry, is_there)? {
            return Ok(());
        }
        let target = self.target.database(database);
        let end = Piece::End { expiry_ms: entry.expiry_ms, replaces: entry.replaces };
        let mut refusal = pieces::restore(target, &entry.name, value, end)?;
        // Redis, and a user who may only RESTORE, get the value whole.
        if refusal.as_ref().is_some_and(|answer| matches!(answer.code(), "ERR" | "NOPERM"))
            && let Some(payload) = Payload::of(value, wall_clock_ms(), Dialect::Redis)
            && payload.length <= target.limits.longest
        {
            refusal = target.run(&[entry.restore(&payload.to_vec())])?.err();
        }
        match refusal {
            // A client has made the key while the pieces were sent.
            Some(answer) if answer.code() == "BUSYKEY" => self.note_existing(&entry.name),
            refusal => self.note_sent(&entry.name, is_there, refusal),
        }
    }

    fn send(&mut self, database: i64) -> Result<()> {
        let (entries, _) = self.batches.remove(&database).unwrap_or_default();
        let exists: Vec<Cmd> = entries.iter().map(|entry| command("EXISTS", &entry.name)).collect();
        let mut due = Vec::new();
        let mut commands = Vec::new();
        for (entry, there) in entries.into_iter().zip(self.target.database(database).demand(&exists)?) {
            let is_there = there != Value::Int(0);
            if self.is_due(&entry, is_there)? {
                commands.push(entry.restore(&entry.payload));
                due.push((entry.name, is_there));
            }
        }
        let is_done = self.target.database(database).run(&commands)?.is_ok();
        for ((name, is_there), restore) in due.into_iter().zip(commands) {
            // If a command of the batch failed, only running each one alone shows which.
            let refusal = if is_done { None } else { self.target.database(database).run(&[restore])?.err() };
            self.note_sent(&name, is_there, refusal)?;
        }
        Ok(())
    }

    /// Gives each partitioned sorted set its key, and then the parts that the target lacks.
    fn send_sets(&mut self, reading: &dyn Source) -> Result<()> {
        let mut sets = std::mem::take(&mut self.sets);
        let mut parts = BTreeMap::new();
        // Aliases go last, because an alias needs its set.
        sets.sort_by_key(|set| set.directory.is_alias);
        let mut named = Vec::new();
        for set in &sets {
            let is_there = self.exists(set.database, &set.name)?;
            if set.is_written_since && !is_there {
                self.ended_again += 1;
                continue;
            }
            let member = set.directory.to_member();
            let refusal = if self.terms.is_dry {
                None
            } else {
                restore_key(self.target.database(set.database), &set.name, &member, self.terms.replaces)?
            };
            match &refusal {
                Some(why) if !is_occupied(why) && (!is_there || self.terms.replaces) => {
                    self.note_refused(&set.name, why)
                }
                _ if is_there => self.note_existing(&set.name)?,
                _ => self.note_missing(&set.name),
            }
            if refusal.is_some() || self.terms.is_dry {
                continue;
            }
            named.push(set);
            // Set the expiry now: a later run would treat the key as pre-existing, and leave it alone.
            let expiry = match set.expiry_ms {
                _ if is_there && !self.terms.replaces => continue,
                Some(expiry_ms) => command("PEXPIREAT", &set.name).arg(expiry_ms).clone(),
                None => command("PERSIST", &set.name),
            };
            self.target.database(set.database).demand(&[expiry])?;
        }
        if named.is_empty() {
            return Ok(());
        }
        let open = Listed::in_target(&self.target)?.parts;
        for set in named.iter().filter(|set| !set.directory.is_alias) {
            let all = (0..set.directory.parts).map(|part| (set.directory.part_key(part), (*set, part)));
            parts.extend(all.filter(|(key, _)| self.terms.replaces || !open.contains_key(key)));
        }
        let wanted: Vec<_> = parts.values().map(|(set, part)| (set.directory, *part)).collect();
        let target = &mut self.target;
        let replaces = self.terms.replaces;
        let mut opened = BTreeSet::new();
        reading.read_parts(&wanted, &mut |key| {
            if key.database == DatabaseId::PARTS {
                opened.insert(key.name.to_vec());
            }
            let (DatabaseId::PARTS, ValueRef::SortedSet(members)) = (key.database, key.value) else {
                return Ok(());
            };
            let Some((set, part)) = parts.remove(key.name) else { return Ok(()) };
            let mut read = |from: u64| {
                let page = members.iter_from(from as usize).take(AT_ONCE);
                Ok(page
                    .flat_map(|(member, score)| [score_to_bytes(score).to_vec(), member.to_vec()])
                    .collect())
            };
            copy_part(&mut read, target.database(set.database), &set.name, part, replaces).map(drop)
        })?;
        // No members were read for the remaining parts. A part whose `open_key` was found is empty. Any other
        // part is in an excluded shard.
        let mut lacking = BTreeSet::new();
        for (set, part) in parts.into_values() {
            if opened.contains(&set.directory.open_key(part)) {
                copy_part(&mut |_| Ok(Vec::new()), target.database(set.database), &set.name, part, replaces)?;
            } else {
                lacking.insert(&set.name);
            }
        }
        for name in lacking {
            self.note_refused(
                name,
                "the archive lacks parts of the set at this point in time; those parts stay as they are in the target",
            );
        }
        Ok(())
    }

    /// How many keys each member's process has evicted. A failover may make any member a master.
    fn evicted(&self) -> BTreeMap<String, u64> {
        let of = |address: &String| {
            let mut info = self.target.servers.connect(address).ok()?.fields(&["INFO"]).ok()?;
            Some((info.remove("run_id")?, info.remove("evicted_keys")?.parse().ok()?))
        };
        self.target.servers.addresses().iter().filter_map(of).collect()
    }

    fn send_extras(&mut self, extras: &Extras) -> Result<()> {
        let code = |(name, (_, stored)): (&Vec<u8>, &(_, Vec<u8>))| {
            Some((String::from_utf8_lossy(name).into_owned(), library_format::decode(stored)?.1))
        };
        let libraries = extras
            .libraries
            .iter()
            .map(code)
            .collect::<Option<BTreeMap<_, _>>>()
            .context("a newer holdfast has stored a library of functions")?;
        if !libraries.is_empty() {
            let names = Vec::from_iter(libraries.keys().map(String::as_str)).join(" ");
            let come = if self.terms.is_dry { "would come" } else { "come" };
            let how = if self.terms.replaces {
                "and overwrite those of the same names"
            } else {
                "where they are missing"
            };
            print_line(format!("These libraries of functions {come} back {how}: {names}"));
        }
        if self.terms.is_dry || libraries.is_empty() && !self.terms.raises_tokens {
            return Ok(());
        }
        self.target.with_masters(|masters| self.send_extras_to(masters, extras, &libraries))
    }

    fn send_extras_to(
        &self,
        masters: Vec<NodeClient>,
        extras: &Extras,
        libraries: &BTreeMap<String, Vec<u8>>,
    ) -> Result<()> {
        let mut all = Vec::new();
        for mut master in masters {
            let position =
                (!extras.shards.is_empty()).then(|| Position::ask(&mut master, "POSITION")).transpose()?;
            all.push((master, position.and_then(|position| position.text("shard").parse::<ShardId>().ok())));
        }
        let present: BTreeSet<ShardId> = all.iter().filter_map(|(_, shard)| *shard).collect();
        for (mut master, shard) in all {
            // A library of a shard that is gone is loaded on all masters.
            let is_meant = |shards: &BTreeSet<ShardId>| {
                !shards.is_subset(&present) || shard.is_some_and(|shard| shards.contains(&shard))
            };
            let mut own = libraries.clone();
            own.retain(|name, _| extras.shards.get(name.as_bytes()).is_none_or(is_meant));
            load_libraries(&mut master, &own, self.terms.replaces).context("functions were not restored")?;
            if self.terms.raises_tokens {
                master.call::<()>(&["HF.ARCHIVE", "TOKENS", &extras.token.to_string()])?;
            }
        }
        Ok(())
    }

    fn report(&self) -> Result<()> {
        let (come, exist) = match (self.terms.is_dry, self.terms.replaces) {
            (true, false) => ("are missing now and would come back", "exist and stay"),
            (true, true) => ("are missing now and would come back", "exist and would be replaced"),
            (false, false) => ("were missing and have come back", "exist and stay"),
            (false, true) => ("were missing and have come back", "existed and were replaced"),
        };
        let all =
            self.missing + self.existing + self.expired + self.ended_again + self.locks + self.refused.0;
        let [all, missing, existing, expired] = [all, self.missing, self.existing, self.expired].map(grouped);
        print_line(format!(
            "{all} keys match: {missing} {come}, {existing} {exist}, {expired} have expired since"
        ));
        print_locks(self.locks);
        if self.ended_again > 0 {
            print_line(format!(
                "Left out: {} that clients wrote again since, and that are gone again; --replace restores the old values",
                counted(self.ended_again, "key")
            ));
        }
        if self.existing > 0 && !self.terms.replaces {
            print_line(format!(
                "Keys that exist are not merged with their old values; --replace restores the old values, and --list-kept FILE lists all these keys. Such as: {}",
                self.examples.join(" ")
            ));
        }
        if !self.unmerged.is_empty() {
            let text = format!(
                "not replaced: {}, such as {}. The quarantine has only their newest changes, which holdfast wal dump shows",
                counted(self.unmerged.len() as u64, "key"),
                self.unmerged[..self.unmerged.len().min(EXAMPLES)].join(" ")
            );
            ensure!(self.terms.is_dry, text);
            print_line(text);
        }
        match &self.refused {
            (0, _) => Ok(()),
            (count, first) => bail!("the target rejects {}, such as {first}", counted(*count, "key")),
        }
    }
}
