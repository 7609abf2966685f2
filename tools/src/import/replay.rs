//! Applies a source's RDB file and its stream of commands to the target.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::hash::BuildHasher as _;
use std::io::Read;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicI64, AtomicU64};

use anyhow::{Context as _, Result, bail, ensure};
use holdfast_protocol::command_table::arguments::is;
use holdfast_protocol::command_table::keys::key_indexes_with_spec;
use holdfast_protocol::command_table::{CommandId, resolve};
use holdfast_protocol::glob;
use holdfast_protocol::resp::{Limits, RequestParser};
use holdfast_storage::number::parse_i64;
use holdfast_storage::platform::clock::wall_clock_ms;
use holdfast_storage::rdb::file::{FileReader, Item, Key, TOKENS_FACT, libraries_of_dump};
use holdfast_storage::types::{Value, ValueRef, extension_types};
use parking_lot::Mutex;

use super::batches::Batches;
use super::spread::{rename_or_copy, spread};
use super::target::StartOver;
use crate::client::indexes::Command;
use crate::client::nodes::NodeClient;
use crate::client::pieces::{is_large, large_value};
use crate::client::servers::Layout;

/// Capacity in bytes that the buffer for incomplete commands always keeps.
const BUFFER_BYTES: usize = 512 << 10;

/// Counters that all import streams share, and the options that say which keys and commands may be left out.
#[derive(Default)]
pub(super) struct Tally {
    /// `--without`.
    pub without: Vec<String>,
    /// Whether the source is a running server, which can be asked for its search indexes, and not a file.
    pub reads_indexes: bool,
    pub keys: AtomicU64,
    pub changes: AtomicU64,
    /// The highest fencing token that a file from holdfast has stated, or 0.
    pub highest_token: AtomicI64,
    /// With several files: the file in which each key appeared, by the key's hash.
    pub named_by: Mutex<HashMap<u64, usize>>,
    /// Counts of the keys, commands and module settings that were left out, by description.
    pub left_out: Mutex<BTreeMap<String, u64>>,
}

impl Tally {
    fn may_leave_out(&self, name: &str) -> bool {
        let matches = |pattern: &String| {
            glob::matches(pattern.to_lowercase().as_bytes(), name.to_lowercase().as_bytes())
        };
        self.without.iter().any(matches)
    }

    fn count_left_out(&self, what: String) {
        *self.left_out.lock().entry(what).or_default() += 1;
    }

    /// Returns the commands that create this server's search indexes, or none if `--without` excludes
    /// indexes.
    pub fn indexes(&self, source: &mut NodeClient) -> Result<Vec<Command>> {
        if !self.may_leave_out("FT.CREATE") {
            return super::indexes::read(source);
        }
        if let Ok(names @ [_, ..]) = source.call::<Vec<String>>(&["FT._LIST"]).as_deref() {
            self.left_out.lock().insert("search indexes".to_owned(), names.len() as u64);
        }
        Ok(Vec::new())
    }

    /// What was left out, as a line; `None` if nothing was.
    pub fn left_out_line(&self) -> Option<String> {
        let all: Vec<String> =
            self.left_out.lock().iter().map(|(what, count)| format!("{what}: {count}")).collect();
        (!all.is_empty()).then(|| format!("left out: {}", all.join("; ")))
    }
}

/// Which keys a stream delivers.
pub(super) enum Share {
    /// The stream delivers all keys of the target.
    All,
    /// The stream delivers the keys of the source's shard with this index.
    Shard(Layout, usize),
    /// The stream is one of several files, and delivers only some of the keys. Holds the file's index.
    Some(usize),
}

/// Replays one import stream.
pub(super) struct Replay {
    pub batches: Batches,
    /// Offsets in the stream, each with the time at which the bytes from that offset on arrived, in ms since
    /// 1970.
    pub arrivals: VecDeque<(u64, u64)>,
    share: Share,
    tally: Arc<Tally>,
    /// Commands that are not complete yet.
    unread: Vec<u8>,
    parser: RequestParser,
    /// The commands since MULTI.
    transaction: Option<Vec<Vec<Vec<u8>>>>,
    /// Number of bytes read so far of the current command or transaction.
    length: u64,
}

impl Replay {
    pub fn new(batches: Batches, share: Share, tally: Arc<Tally>) -> Self {
        Self {
            batches,
            arrivals: VecDeque::new(),
            share,
            tally,
            unread: Vec::new(),
            parser: RequestParser::default(),
            transaction: None,
            length: 0,
        }
    }

    /// The index of the target's master for this key.
    fn master_of(&self, key: &[u8]) -> Result<usize> {
        match &self.share {
            Share::All => {}
            Share::Shard(source, index) => ensure!(
                source.owner(key) == *index,
                StartOver(format!(
                    "slots are moving, or the key \"{}\" is left over at {}, which does not own the key's \
                     slot",
                    key.escape_ascii(),
                    source.masters[*index]
                ))
            ),
            // Refuse a key that is in two files: nothing records which server's value is newer.
            Share::Some(file) => {
                let mut named_by = self.tally.named_by.lock();
                let hash = named_by.hasher().hash_one((self.batches.database, key));
                ensure!(
                    named_by.entry(hash).or_insert(*file) == file,
                    "an earlier source has the key \"{}\", too. If the key has moved between the servers, first run BGREWRITEAOF on each server",
                    key.escape_ascii()
                );
            }
        }
        Ok(self.batches.target.layout.owner(key))
    }

    /// Copies all keys of an RDB file to the target. Returns the database that is selected after the file.
    ///
    /// # Errors
    /// For example when the file has module keys that `--without` does not cover. All of them are counted
    /// before the error is returned.
    pub fn load(&mut self, file: &mut FileReader<impl Read>, is_wanted: impl Fn() -> bool) -> Result<u64> {
        let mut selected = 0;
        let mut refused = BTreeMap::new();
        while let Some(item) = file.next_item()? {
            ensure!(is_wanted(), "the copy was aborted");
            match item {
                Item::Key(key) if refused.is_empty() => self.load_key(&key)?,
                Item::Key(_) => {}
                Item::Library(code) => self.at_all_masters(&[b"FUNCTION", b"LOAD", b"REPLACE", &code])?,
                Item::ForeignKey(kind, _) if self.tally.may_leave_out(&kind) => {
                    self.tally.count_left_out(format!("keys of type {kind}"))
                }
                Item::ForeignKey(kind, name) => refused.entry(kind).or_insert((name, 0u64)).1 += 1,
                Item::ModuleData(module) => {
                    self.tally.count_left_out(format!("settings of the module {module}"))
                }
                Item::SearchIndexes(count) if count == 0 || self.tally.reads_indexes => {}
                Item::SearchIndexes(count) => {
                    ensure!(
                        self.tally.may_leave_out("FT.CREATE"),
                        "the file defines {count} search indexes, which only an import from a running server can copy \
                         (--without 'FT.*' leaves them out; repeat your FT.CREATE afterwards)"
                    );
                    self.tally.left_out.lock().insert("search indexes".to_owned(), count);
                }
                Item::Fact(name, value) if name == b"repl-stream-db" => {
                    selected = parse_i64(&value).unwrap_or(0).max(0) as u64
                }
                Item::Fact(name, value) if name == TOKENS_FACT => {
                    self.tally.highest_token.fetch_max(parse_i64(&value).unwrap_or(0), Relaxed);
                }
                Item::Fact(..) => {}
            }
        }
        let named = |(kind, (name, count)): (&String, &(Vec<u8>, u64))| {
            format!(
                "{count} of type {kind}, such as \"{}\" (--without {kind} leaves them out)",
                name.escape_ascii()
            )
        };
        ensure!(
            refused.is_empty(),
            "holdfast cannot import these keys, because it cannot read their types: {}",
            refused.iter().map(named).collect::<Vec<_>>().join(", ")
        );
        Ok(selected)
    }

    fn load_key(&mut self, Key { database, name, expires_at_ms, value, payload }: &Key) -> Result<()> {
        self.batches.database = *database;
        let master = self.master_of(name)?;
        let at_ms = expires_at_ms.map(|at_ms| at_ms.to_string());
        let lacks_payload = payload.is_empty() && matches!(value.as_ref(), ValueRef::List(_));
        match (value.as_ref(), &at_ms) {
            (value, _) if lacks_payload || is_large(value, payload.len(), self.batches.target.limits) => {
                let transfer = self.batches.send_pieces(master, name, value)?;
                self.batches.add_end(master, transfer, expires_at_ms.unwrap_or(0));
            }
            (ValueRef::String(text), None) => {
                self.batches.add(master, &[b"SET", name, text.bytes(&mut itoa::Buffer::new())]);
            }
            (ValueRef::String(text), Some(at_ms)) => {
                self.batches.add(
                    master,
                    &[b"SET", name, text.bytes(&mut itoa::Buffer::new()), b"PXAT", at_ms.as_bytes()],
                );
            }
            _ => self.batches.add(
                master,
                &[b"RESTORE", name, at_ms.as_deref().unwrap_or("0").as_bytes(), payload, b"ABSTTL"],
            ),
        }
        self.tally.keys.fetch_add(1, Relaxed);
        self.batches.next_item(0)
    }

    /// Adds a step that consists of one command. If the command sets a large value, the value is sent in
    /// pieces.
    fn step(&mut self, master: usize, id: CommandId, args: &[&[u8]]) -> Result<()> {
        let limits = self.batches.target.limits;
        let batches = &mut self.batches;
        let large = match (id, args) {
            _ if !batches.is_due(master) => None,
            (CommandId::Restore | CommandId::RestoreAsking, [_, _, at_ms, payload, ..]) => {
                large_value(payload, limits).zip(parse_i64(at_ms))
            }
            (CommandId::Set, [_, _, text, options @ ..]) if text.len() > limits.batch => match options {
                [] => Some((Value::string(text), 0)),
                [name, at_ms] if is(name, "PXAT") => Some(Value::string(text)).zip(parse_i64(at_ms)),
                _ => None,
            },
            _ => None,
        };
        if let Some((value, at_ms)) = large {
            let transfer = batches.send_pieces(master, args[1], value.as_ref())?;
            batches.add_end(master, transfer, at_ms as u64);
            batches.next_step();
        } else {
            batches.make_room(master, args)?;
            batches.step(master, args);
        }
        Ok(())
    }

    /// Bytes received so far of an incomplete command or transaction.
    pub fn incomplete_bytes(&self) -> u64 {
        self.unread.len() as u64 + self.length
    }

    /// Takes the next bytes of a stream or an append-only file.
    pub fn take(&mut self, bytes: &[u8]) -> Result<()> {
        let mut unread = std::mem::take(&mut self.unread);
        let mut parser = std::mem::take(&mut self.parser);
        unread.extend_from_slice(bytes);
        let mut at = 0;
        let mut counted = 0;
        let limits = Limits { bulk_max: isize::MAX as usize, authenticated: true };
        while let Some(request) = parser
            .next(&unread, &mut at, &limits)
            .ok()
            .context("the source's stream of commands contains bytes that are not a command")?
        {
            at += request.length();
            self.length += (at - std::mem::replace(&mut counted, at)) as u64;
            let args = request.arguments();
            let offset = self.batches.position.as_ref().map_or(0, |position| position.offset);
            while self.arrivals.get(1).is_some_and(|(from, _)| *from <= offset) {
                self.arrivals.pop_front();
            }
            match &mut self.transaction {
                // Skip the timestamp annotations of an append-only file.
                _ if args[0].starts_with(b"#") => {}
                None if is(args[0], "MULTI") => self.transaction = Some(Vec::new()),
                None => self.run(args)?,
                Some(queued) if !is(args[0], "EXEC") => {
                    queued.push(args.iter().map(|word| word.to_vec()).collect())
                }
                Some(_) => {
                    for args in self.transaction.take().unwrap_or_default() {
                        self.run(&args.iter().map(Vec::as_slice).collect::<Vec<_>>())?;
                    }
                }
            }
            if self.transaction.is_none() {
                self.batches.next_item(std::mem::take(&mut self.length))?;
            }
        }
        self.length += (at - counted) as u64;
        unread.drain(..at);
        unread.shrink_to(2 * unread.len() + BUFFER_BYTES);
        self.unread = unread;
        self.parser = parser;
        Ok(())
    }

    fn run(&mut self, args: &[&[u8]]) -> Result<()> {
        use CommandId as C;
        let is_shard = matches!(self.share, Share::Shard(..));
        let is_of_search = args[0].get(..3).is_some_and(|start| is(start, "FT."));
        let (id, spec) = match resolve(args) {
            Ok((C::Cluster, _)) | Err(_)
                if is_shard && ["CLUSTER", "TRIMSLOTS", "SFLUSH"].iter().any(|name| is(args[0], name)) =>
            {
                bail!(StartOver("slots are moving at the source".into()));
            }
            // These commands change no data. PFCOUNT only caches a count that can be computed again.
            Ok((C::Ping | C::Replconf | C::Publish | C::Spublish | C::Script | C::Pfcount, _)) => {
                return Ok(());
            }
            // Skip search commands: a live import reads the index definitions directly from its source at the
            // switch.
            _ if is_of_search && self.tally.reads_indexes => return Ok(()),
            _ if is_of_search => return self.leave_out(args),
            // The source's values of such a type are not imported. A command that changes one of them would
            // create a value that lacks the older contents.
            Ok((_, spec))
                if extension_types::ALL.iter().any(|it| it.info.folder == spec.documentation.group) =>
            {
                return self.leave_out(args);
            }
            Ok(found) => found,
            Err(_) => return self.leave_out(args),
        };
        if id == C::Select {
            self.batches.database = parse_i64(args[1])
                .and_then(|number| number.try_into().ok())
                .context("the source has sent SELECT without a valid database number")?;
            return Ok(());
        }
        self.tally.changes.fetch_add(1, Relaxed);
        match id {
            C::Function => return self.function(args),
            C::Flushall | C::Flushdb | C::Swapdb => match self.share {
                Share::All => return self.at_all_masters(args),
                Share::Shard(..) => {
                    bail!(StartOver(format!(
                        "a shard of the source has run '{}', which cannot be replayed for one shard alone",
                        spec.name
                    )))
                }
                Share::Some(_) => bail!(
                    "the file contains '{}', which would also affect the keys of the other files: run BGREWRITEAOF first",
                    spec.name
                ),
            },
            C::Eval | C::Evalsha => bail!(
                "the source replicates scripts instead of their effects: set lua-replicate-commands yes at the source"
            ),
            _ => {}
        }
        if let Some(changed) = with_absolute_time(id, args, || {
            self.arrivals.front().map_or_else(wall_clock_ms, |(_, at_ms)| *at_ms)
        }) {
            return self.run(&changed.iter().map(Vec::as_slice).collect::<Vec<_>>());
        }
        let mut first = None;
        let mut is_spread = false;
        for key in key_indexes_with_spec(spec, args) {
            let master = self.master_of(args[key])?;
            is_spread |= *first.get_or_insert(master) != master;
        }
        // The key that is renamed or copied may be one that was left out.
        let may_be_missing = !self.tally.without.is_empty()
            && matches!(id, C::Rename | C::Renamenx | C::Copy)
            && args[1] != args[2];
        match first {
            _ if may_be_missing => rename_or_copy(&mut self.batches, id, args, true)?,
            _ if is_spread => {
                spread(&mut self.batches, id, args, &key_indexes_with_spec(spec, args).collect::<Vec<_>>())?
            }
            Some(master) => self.step(master, id, args)?,
            None => bail!(
                "the source has sent '{}', which names no key, so the import cannot tell where to apply it",
                spec.name
            ),
        }
        Ok(())
    }

    fn leave_out(&self, args: &[&[u8]]) -> Result<()> {
        let name = String::from_utf8_lossy(args[0]).to_uppercase();
        let key = args.get(1).copied().unwrap_or_default();
        ensure!(
            self.tally.may_leave_out(&name),
            "the source has run {name} \"{}\", which holdfast cannot import (--without {name} leaves it out)",
            key.escape_ascii()
        );
        self.tally.count_left_out(format!("commands {name}"));
        Ok(())
    }

    /// Each master gets the command in a batch of its own.
    fn at_all_masters(&mut self, args: &[&[u8]]) -> Result<()> {
        for master in 0..self.batches.masters() {
            self.batches.send(master)?;
            self.batches.step(master, args);
            self.batches.send(master)?;
        }
        Ok(())
    }

    /// Replays a FUNCTION command in a way that is safe to repeat.
    fn function(&mut self, args: &[&[u8]]) -> Result<()> {
        let libraries = match args {
            [_, load, .., code] if is(load, "LOAD") => vec![code.to_vec()],
            [_, restore, payload, policy @ ..] if is(restore, "RESTORE") => {
                if policy.iter().any(|word| is(word, "FLUSH")) {
                    self.at_all_masters(&[b"FUNCTION", b"FLUSH"])?;
                }
                libraries_of_dump(payload).context("the payload of FUNCTION RESTORE cannot be read")?
            }
            _ => return self.at_all_masters(args),
        };
        libraries.iter().try_for_each(|code| self.at_all_masters(&[b"FUNCTION", b"LOAD", b"REPLACE", code]))
    }
}

/// Converts a command's relative time to live into an absolute time. Redis before 7 replicates times to live
/// as its clients gave them, so they are counted from the command's arrival, as on a Redis replica. Returns
/// `None` if the command has no relative time.
fn with_absolute_time(id: CommandId, args: &[&[u8]], now_ms: impl Fn() -> u64) -> Option<Vec<Vec<u8>>> {
    use CommandId as C;
    let at = |time: &[u8], unit_ms: i64| {
        Some(parse_i64(time)?.saturating_mul(unit_ms).saturating_add_unsigned(now_ms()).to_string())
    };
    let unit_ms = if matches!(id, C::Expire | C::Setex) { 1000 } else { 1 };
    let owned = |parts: &[&[&[u8]]]| Some(parts.concat().into_iter().map(<[u8]>::to_vec).collect());
    match (id, args) {
        (C::Expire | C::Pexpire, [_, key, time, ..]) => {
            owned(&[&[b"PEXPIREAT", key, at(time, unit_ms)?.as_bytes()]])
        }
        (C::Setex | C::Psetex, [_, key, time, value]) => {
            owned(&[&[b"SET", key, value, b"PXAT", at(time, unit_ms)?.as_bytes()]])
        }
        (C::Set, _) => {
            let index = (3..args.len() - 1).find(|&index| is(args[index], "EX") || is(args[index], "PX"))?;
            let time = at(args[index + 1], if is(args[index], "EX") { 1000 } else { 1 })?;
            owned(&[&args[..index], &[b"PXAT", time.as_bytes()], &args[index + 2..]])
        }
        (C::Restore | C::RestoreAsking, [_, key, time, rest @ ..])
            if *time != b"0" && !rest[1..].iter().any(|word| is(word, "ABSTTL")) =>
        {
            owned(&[&[b"RESTORE", key, at(time, 1)?.as_bytes()], rest, &[b"ABSTTL"]])
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_to_live_become_points_in_time() {
        for (command, expected) in [
            ("EXPIRE k 2", Some("PEXPIREAT k 7000")),
            ("PSETEX k 2 v", Some("SET k v PXAT 5002")),
            ("SET k EX NX EX 1 GET", Some("SET k EX NX PXAT 6000 GET")),
            ("RESTORE k 9 x REPLACE", Some("RESTORE k 5009 x REPLACE ABSTTL")),
            ("RESTORE k 9 x ABSTTL", None),
            ("SET k PX PXAT 9", None),
        ] {
            let words: Vec<&[u8]> = command.split(' ').map(str::as_bytes).collect();
            let changed = with_absolute_time(resolve(&words).unwrap().0, &words, || 5000);
            assert_eq!(
                changed.map(|words| words.join(&b' ')).as_deref(),
                expected.map(str::as_bytes),
                "{command}"
            );
        }
    }
}
