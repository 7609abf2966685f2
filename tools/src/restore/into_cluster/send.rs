//! Sends keys to the target with RESTORE, and large ones in pieces. Both methods reject a key that already
//! exists, so no client's write is replaced, and a restore can be run again.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context as _, Result, bail};
use holdfast_commands::partitioned_set::Directory;
use holdfast_ids::{DatabaseId, ShardId};
use holdfast_lua::library_format;
use holdfast_server::partitioned::place::score_to_bytes;
use holdfast_storage::platform::clock::wall_clock_ms;
use holdfast_storage::rdb::{Dialect, Payload};
use holdfast_storage::slots::pieces::Piece;
use holdfast_storage::types::ValueRef;
use redis::{Cmd, ServerError, Value};

use super::plan::{Entry, Outcome, Plan, RestoreOptions};
use super::report::Report;
use crate::archives::Position;
use crate::client::connections::{Target, command, text_of};
use crate::client::libraries::load_libraries;
use crate::client::nodes::NodeClient;
use crate::client::partitioned::{AT_ONCE, Listed, copy_part, is_occupied, restore_key};
use crate::client::pieces;
use crate::print::print_line;
use crate::restore::reading::{Extras, Key, Source};

const BATCH_KEYS: usize = 1000;
const BATCH_BYTES: usize = 4 << 20;

/// The keys of one database that are not sent yet, each with its RESTORE command.
#[derive(Default)]
struct Batch {
    keys: Vec<(Entry, Cmd)>,
    bytes: usize,
}

pub(super) struct Sender<'s> {
    target: Target<'s>,
    options: RestoreOptions,
    report: &'s mut Report,
    batches: BTreeMap<i64, Batch>,
    sets: Vec<(Entry, Directory)>,
}

fn restore_command(entry: &Entry, payload: &[u8]) -> Cmd {
    let mut restore = command("RESTORE", &entry.name);
    restore
        .arg(entry.expiry_ms.unwrap_or(0))
        .arg(payload)
        .arg("ABSTTL")
        .arg(entry.replaces.then_some("REPLACE"));
    restore
}

/// Converts the target's reply for one key into that key's outcome. Fails if the target has refused the key
/// for a reason that would also apply to other keys.
fn outcome_of(refusal: Option<ServerError>, was_there: bool) -> Result<Outcome> {
    match refusal {
        Some(answer) if answer.code() == "ERR" => Ok(Outcome::Refused(text_of(&answer))),
        // BUSYKEY counts as restored: the key was missing just before, so the batch probably wrote it.
        Some(answer) if answer.code() != "BUSYKEY" => bail!("the target answers {}", text_of(&answer)),
        _ => Ok(Outcome::of_restored(was_there)),
    }
}

impl<'s> Sender<'s> {
    pub fn new(target: Target<'s>, options: RestoreOptions, report: &'s mut Report) -> Self {
        Self { target, options, report, batches: BTreeMap::new(), sets: Vec::new() }
    }

    /// Sends the key, or queues it until its batch is full or [`Self::finish`] is called.
    pub fn add(&mut self, key: &Key<'_>) -> Result<()> {
        let now_ms = wall_clock_ms();
        let entry = match Plan::of(key, self.options, now_ms) {
            Plan::LeaveOut(outcome) => return self.report.add(key.name, outcome),
            Plan::Set(entry, directory) => {
                self.sets.push((entry, directory));
                return Ok(());
            }
            Plan::Value(entry) => entry,
        };
        let Some(payload) = Payload::of(key.value, now_ms, Dialect::Redis) else {
            return self.report.add(key.name, Outcome::Expired);
        };
        if pieces::is_large(key.value, payload.length, self.target.limits) {
            let outcome = self.send_in_pieces(&entry, key.value)?;
            return self.report.add(key.name, outcome);
        }
        let database = entry.database;
        let batch = self.batches.entry(database).or_default();
        batch.bytes += payload.length;
        let restore = restore_command(&entry, &payload.to_vec());
        batch.keys.push((entry, restore));
        if batch.keys.len() >= BATCH_KEYS || batch.bytes >= BATCH_BYTES {
            self.send(database)
        } else {
            Ok(())
        }
    }

    /// Sends the queued keys, then the partitioned sorted sets, and finally the function libraries and the
    /// minimum fencing token.
    pub fn finish(&mut self, reading: &dyn Source, extras: &Extras) -> Result<()> {
        while let Some(&database) = self.batches.keys().next() {
            self.send(database)?;
        }
        self.send_sets(reading)?;
        self.send_extras(extras)
    }

    fn exists(&mut self, entry: &Entry) -> Result<bool> {
        Ok(self.target.database(entry.database).demand(&[command("EXISTS", &entry.name)])? != [Value::Int(0)])
    }

    fn send_in_pieces(&mut self, entry: &Entry, value: ValueRef<'_>) -> Result<Outcome> {
        let is_there = self.exists(entry)?;
        if let Some(outcome) = entry.outcome_if_skipped(is_there, self.options) {
            return Ok(outcome);
        }
        let target = self.target.database(entry.database);
        let end = Piece::End { expiry_ms: entry.expiry_ms.unwrap_or(0), replaces: entry.replaces };
        let mut refusal = pieces::restore(target, &entry.name, value, end)?;
        // If the target refuses the pieces, send the value whole. This happens with Redis, and with a user
        // who may only run RESTORE.
        if refusal.as_ref().is_some_and(|answer| matches!(answer.code(), "ERR" | "NOPERM"))
            && let Some(payload) = Payload::of(value, wall_clock_ms(), Dialect::Redis)
            && payload.length <= target.limits.longest
        {
            refusal = target.run(&[restore_command(entry, &payload.to_vec())])?.err();
        }
        match refusal {
            // A client has created the key while the pieces were being sent.
            Some(answer) if answer.code() == "BUSYKEY" => Ok(Outcome::Existing),
            refusal => outcome_of(refusal, is_there),
        }
    }

    fn send(&mut self, database: i64) -> Result<()> {
        let keys = self.batches.remove(&database).unwrap_or_default().keys;
        let target = self.target.database(database);
        let exists: Vec<Cmd> = keys.iter().map(|(entry, _)| command("EXISTS", &entry.name)).collect();
        let mut due = Vec::new();
        let mut commands = Vec::new();
        for ((entry, restore), there) in keys.into_iter().zip(target.demand(&exists)?) {
            let is_there = there != Value::Int(0);
            if let Some(outcome) = entry.outcome_if_skipped(is_there, self.options) {
                self.report.add(&entry.name, outcome)?;
            } else {
                commands.push(restore);
                due.push((entry.name, is_there));
            }
        }
        let is_done = target.run(&commands)?.is_ok();
        for ((name, is_there), restore) in due.into_iter().zip(commands) {
            // If a command of the batch failed, the only way to find out which one is to run each command
            // alone.
            let refusal = if is_done { None } else { target.run(&[restore])?.err() };
            self.report.add(&name, outcome_of(refusal, is_there)?)?;
        }
        Ok(())
    }

    /// Restores each partitioned sorted set: first its key, and then the parts that the target lacks.
    fn send_sets(&mut self, reading: &dyn Source) -> Result<()> {
        let mut sets = std::mem::take(&mut self.sets);
        let mut parts = BTreeMap::new();
        // Aliases go last, because an alias needs its set.
        sets.sort_by_key(|(_, directory)| directory.is_alias);
        let mut named = Vec::new();
        for (set, directory) in &sets {
            let is_there = self.exists(set)?;
            if set.is_written_since && !is_there {
                self.report.add(&set.name, Outcome::EndedAgain)?;
                continue;
            }
            let member = directory.to_member();
            let refusal = if self.options.is_dry {
                None
            } else {
                restore_key(self.target.database(set.database), &set.name, &member, self.options.replaces)?
            };
            let outcome = match &refusal {
                Some(why) if !is_occupied(why) && (!is_there || self.options.replaces) => {
                    Outcome::Refused(why.clone())
                }
                _ => Outcome::of_restored(is_there),
            };
            self.report.add(&set.name, outcome)?;
            if refusal.is_some() || self.options.is_dry {
                continue;
            }
            named.push((set, *directory));
            // Set the expiry now: a later run would treat the key as pre-existing, and leave it alone.
            let expiry = match set.expiry_ms {
                _ if is_there && !self.options.replaces => continue,
                Some(expiry_ms) => command("PEXPIREAT", &set.name).arg(expiry_ms).clone(),
                None => command("PERSIST", &set.name),
            };
            self.target.database(set.database).demand(&[expiry])?;
        }
        if named.is_empty() {
            return Ok(());
        }
        let open = Listed::in_target(&self.target)?.parts;
        for (set, directory) in named.into_iter().filter(|(_, directory)| !directory.is_alias) {
            let all = (0..directory.parts).map(|part| (directory.part_key(part), (set, directory, part)));
            parts.extend(all.filter(|(key, _)| self.options.replaces || !open.contains_key(key)));
        }
        let wanted: Vec<_> = parts.values().map(|(_, directory, part)| (*directory, *part)).collect();
        let target = &mut self.target;
        let replaces = self.options.replaces;
        let mut opened = BTreeSet::new();
        reading.read_parts(&wanted, &mut |key| {
            if key.database == DatabaseId::PARTS {
                opened.insert(key.name.to_vec());
            }
            let (DatabaseId::PARTS, ValueRef::SortedSet(members)) = (key.database, key.value) else {
                return Ok(());
            };
            let Some((set, _, part)) = parts.remove(key.name) else { return Ok(()) };
            let mut read = |from: u64| {
                let page = members.iter_from(from as usize).take(AT_ONCE);
                Ok(page
                    .flat_map(|(member, score)| [score_to_bytes(score).to_vec(), member.to_vec()])
                    .collect())
            };
            copy_part(&mut read, target.database(set.database), &set.name, part, replaces).map(drop)
        })?;
        // No members were read for the remaining parts. If a part's marker key (`open_key`) was found, the
        // part exists and is empty. Otherwise the part is in a shard that was excluded from the restore.
        let mut lacking = BTreeSet::new();
        for (set, directory, part) in parts.into_values() {
            if opened.contains(&directory.open_key(part)) {
                copy_part(&mut |_| Ok(Vec::new()), target.database(set.database), &set.name, part, replaces)?;
            } else {
                lacking.insert(&set.name);
            }
        }
        let why = "the archive lacks parts of the partitioned sorted set at this point in time; those parts \
             stay as they are in the target";
        lacking.into_iter().try_for_each(|name| self.report.add(name, Outcome::Refused(why.into())))
    }

    fn send_extras(&mut self, extras: &Extras) -> Result<()> {
        let code = |(name, (_, stored)): (&Vec<u8>, &(_, Vec<u8>))| {
            Some((String::from_utf8_lossy(name).into_owned(), library_format::decode(stored)?.1))
        };
        let libraries = extras.libraries.iter().map(code).collect::<Option<BTreeMap<_, _>>>().context(
            "a newer holdfast has stored a library of functions in a format that this version cannot \
                 read",
        )?;
        if !libraries.is_empty() {
            let names = Vec::from_iter(libraries.keys().map(String::as_str)).join(" ");
            let come = if self.options.is_dry { "would come" } else { "come" };
            let how = if self.options.replaces {
                "and overwrite those of the same names"
            } else {
                "where they are missing"
            };
            print_line(format!("These libraries of functions {come} back {how}: {names}"));
        }
        if self.options.is_dry || libraries.is_empty() && !self.options.raises_tokens {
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
            // A library whose shard no longer exists is loaded on all masters.
            let is_meant = |shards: &BTreeSet<ShardId>| {
                !shards.is_subset(&present) || shard.is_some_and(|shard| shards.contains(&shard))
            };
            let mut own = libraries.clone();
            own.retain(|name, _| extras.shards.get(name.as_bytes()).is_none_or(is_meant));
            load_libraries(&mut master, &own, self.options.replaces)
                .context("functions were not restored")?;
            if self.options.raises_tokens {
                master.call::<()>(&["HF.ARCHIVE", "TOKENS", &extras.token.to_string()])?;
            }
        }
        Ok(())
    }
}
