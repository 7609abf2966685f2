//! `holdfast restore --quarantine`: turns quarantined data into keys again. They are read into memory as a
//! whole.
//!
//! | quarantine | its keys |
//! |---|---|
//! | an RDB file, or a folder with one that a standby or its source has written | as the file has them |
//! | a data directory | as its node would have them |
//! | a part of a log | as its writes leave them |

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::path::Path;

use anyhow::{Context as _, Result, bail, ensure};
use holdfast_commands::partitioned_set::Directory;
use holdfast_ids::{DatabaseId, Lsn, SlotId};
use holdfast_storage::log::{RecordView, VisitError, reader};
use holdfast_storage::mutation::Mutation;
use holdfast_storage::rdb::file::{FileReader, Item};
use holdfast_storage::rdb::file_writer::FileWriter;
use holdfast_storage::repair::salvage::{RecordsAfterGap, Salvage};
use holdfast_storage::slots::Slot;
use holdfast_storage::slots::writers::ChangeReader;
use holdfast_storage::standby::source::KEYS_FILE;
use holdfast_storage::types::{ValueRef, value_format};
use holdfast_storage::{mutations_of, rdb};

use super::reading::{EachKey, Extras, Key, Source, Wanted};
use crate::import::connections::{Target, command};
use crate::print::{counted, print_line, quoted};

type Name = (DatabaseId, Vec<u8>);

/// The keys of a quarantine.
pub(super) struct Quarantine {
    slots: BTreeMap<SlotId, Slot>,
    wanted: Wanted,
    /// Only keys of these databases are wanted; empty: of all.
    databases: Vec<u8>,
    /// What could not be read or applied.
    lacking: BTreeSet<String>,
}

impl Quarantine {
    /// Reads the quarantine at `path`. Where a log only changes a key, that is done to the key's value in
    /// `target`, or else to an empty one.
    pub(super) fn read(
        path: &Path,
        wanted: Wanted,
        databases: Vec<u8>,
        target: Option<Target>,
    ) -> Result<Self> {
        let mut this = Self { slots: BTreeMap::new(), wanted, databases, lacking: BTreeSet::new() };
        let has_segments = std::fs::read_dir(path)
            .into_iter()
            .flatten()
            .flatten()
            .any(|entry| entry.path().extension().is_some_and(|extension| extension == "wal"));
        let read = match () {
            () if path.join(KEYS_FILE).exists() => this.read_file(&path.join(KEYS_FILE)),
            () if !path.is_dir() => this.read_file(path),
            () if path.join("images").is_dir() => this.read_directory(path),
            () if has_segments => this.read_log(path, target),
            () => bail!("{} is no quarantine. If it holds several, name one of them", path.display()),
        };
        read.with_context(|| format!("cannot read {}", path.display()))?;
        Ok(this)
    }

    fn load(
        &mut self,
        database: DatabaseId,
        key: &[u8],
        value: ValueRef<'_>,
        expiry_ms: Option<u64>,
    ) -> Result<()> {
        let mut bytes = Vec::new();
        value_format::encode(value, &mut bytes);
        Ok(self
            .slots
            .entry(SlotId::from_key(key))
            .or_default()
            .load_entry(database, key, &bytes, expiry_ms, false)?)
    }

    fn read_file(&mut self, path: &Path) -> Result<()> {
        let mut file = FileReader::new(File::open(path)?)?;
        while let Some(item) = file.next_item()? {
            if let Item::Key(key) = item {
                self.load(
                    DatabaseId(key.database.try_into()?),
                    &key.name,
                    key.value.as_ref(),
                    key.expires_at_ms,
                )?;
            }
        }
        Ok(())
    }

    fn read_directory(&mut self, path: &Path) -> Result<()> {
        let found = Salvage::examine(path, 1, RecordsAfterGap::LeaveOut)?;
        if !found.losses().lose_nothing() {
            self.lacking.insert(format!("it is damaged: holdfast salvage {} says where", path.display()));
        }
        self.slots = SlotId::all().map(|id| (id, found.slots().with(id, Slot::take_keys))).collect();
        Ok(())
    }

    fn read_log(&mut self, path: &Path, mut target: Option<Target>) -> Result<()> {
        // The folder of a log's tail is named by its first LSN. The records before that were never removed.
        let name = path.canonicalize()?.file_name().unwrap_or_default().to_string_lossy().into_owned();
        let from = Lsn(name.split('.').next().and_then(|digits| digits.parse().ok()).unwrap_or(0));
        let (mut changes, mut history, mut damage) = (ChangeReader::default(), History::default(), None);
        let mut apply = |record: &RecordView<'_>| -> Result<(), VisitError> {
            for (database, mutation) in changes.read(record)?.mutations {
                if database == DatabaseId::SYSTEM {
                    continue;
                }
                if let Some(key) = history.note(record.header.slot, database, &mutation)
                    && let Some(target) = target.as_mut().filter(|_| database.is_selectable())
                {
                    self.fetch(target, database, key)?;
                }
                if let Err(error) =
                    self.slots.entry(record.header.slot).or_default().replay_mutation(database, &mutation)
                {
                    let key = mutation.key().unwrap_or_default();
                    if self.is_wanted(database, key) && self.lacking.len() < 10 {
                        self.lacking
                            .insert(format!("a change of {} needs its earlier value ({error})", quoted(key)));
                    }
                }
            }
            Ok(())
        };
        reader::read_past_damage(path, from, &mut apply, &mut |lost| damage = Some(lost.from_lsn))?;
        self.lacking.extend(damage.map(|lsn| format!("the log cannot be read at LSN {lsn}")));
        let partial = history.changed.iter().filter(|(database, key)| self.is_wanted(*database, key)).count();
        if partial > 0 {
            let base = if target.is_some() {
                "their present values, so do not run this twice"
            } else {
                "empty values"
            };
            print_line(format!(
                "The quarantine has only changes of {}, such as added elements. They are applied to {base}",
                counted(partial as u64, "key")
            ));
        }
        Ok(())
    }

    fn fetch(&mut self, target: &mut Target, database: DatabaseId, key: &[u8]) -> Result<()> {
        let answers =
            target.database(database.0.into())?.run(&[command("DUMP", key), command("PEXPIRETIME", key)])?;
        let [redis::Value::BulkString(payload), redis::Value::Int(expiry_ms)] = &answers[..] else {
            return Ok(());
        };
        self.load(database, key, rdb::read(payload)?.as_ref(), u64::try_from(*expiry_ms).ok())
    }

    fn is_wanted(&self, database: DatabaseId, key: &[u8]) -> bool {
        let is_chosen = self.databases.is_empty() || self.databases.contains(&database.0);
        database.is_selectable() && is_chosen && self.wanted.has(key)
    }

    fn visit(&self, is_due: impl Fn(DatabaseId, &[u8]) -> bool, each: EachKey<'_>) -> Result<()> {
        let mut done = Ok(());
        for (&slot, data) in &self.slots {
            for (database, keys) in data.databases() {
                keys.for_each(|name, value, expiry_ms| {
                    if done.is_ok() && is_due(database, name) {
                        done = each(Key { slot, database, name, value, expiry_ms, is_written_since: false });
                    }
                });
            }
        }
        done
    }

    /// Writes the wanted keys to a new RDB file.
    pub(super) fn write_file(&self, path: &Path) -> Result<()> {
        ensure!(!path.exists(), "{} exists. Nothing was changed", path.display());
        let cannot = || format!("cannot write {}", path.display());
        let (mut file, mut keys, mut sets) = (FileWriter::create(path).with_context(cannot)?, 0, 0);
        self.for_each_key(&mut |key| {
            if Directory::from_value(Some(key.value)).is_some() {
                sets += 1;
                return Ok(());
            }
            keys += 1;
            file.parts.key(key.database.0, key.name, key.value, key.expiry_ms);
            file.flush().with_context(cannot)
        })?;
        file.finish().with_context(cannot)?;
        print_line(format!("{} written to {}", counted(keys, "key"), path.display()));
        ensure!(sets == 0, "{} left out: only --into takes them", counted(sets, "partitioned sorted set"));
        Ok(())
    }

    /// Fails if a part of the quarantine has not become keys.
    pub(super) fn check_whole(&self) -> Result<()> {
        let (mut lacking, mut has_parts, mut has_sets) = (self.lacking.clone(), false, false);
        self.visit(|_, _| self.is_all(), &mut |key| {
            has_parts |= key.database == DatabaseId::PARTS;
            has_sets |= Directory::from_value(Some(key.value)).is_some();
            Ok(())
        })?;
        lacking.extend(
            (has_parts && !has_sets).then(|| "it has parts of sorted sets, but not their keys".to_owned()),
        );
        ensure!(
            lacking.is_empty(),
            "not all of the quarantine has come back: {}",
            Vec::from_iter(lacking).join("; ")
        );
        Ok(())
    }
}

impl Source for Quarantine {
    fn for_each_key(&self, each: EachKey<'_>) -> Result<Extras> {
        self.visit(|database, key| self.is_wanted(database, key), each).map(|()| Extras::default())
    }

    fn read_parts(&self, _: &[(Directory, usize)], each: EachKey<'_>) -> Result<()> {
        self.visit(|database, _| database == DatabaseId::PARTS, each)
    }

    fn databases_from(&self, first: u8) -> Result<BTreeSet<u8>> {
        let mut found = BTreeSet::new();
        self.for_each_key(&mut |key| {
            found.insert(key.database.0);
            Ok(())
        })?;
        Ok(found.split_off(&first))
    }

    fn is_all(&self) -> bool {
        matches!(self.wanted, Wanted::All) && self.databases.is_empty()
    }
}

/// The keys that a log has mentioned so far.
#[derive(Default)]
struct History {
    seen: BTreeSet<Name>,
    flushed: BTreeSet<(SlotId, DatabaseId)>,
    /// Those whose first mutation builds on an earlier value, if they had one.
    changed: Vec<Name>,
}

impl History {
    /// Returns the mutation's key if it is new among [`Self::changed`].
    fn note<'m>(
        &mut self,
        slot: SlotId,
        database: DatabaseId,
        mutation: &'m Mutation<'_>,
    ) -> Option<&'m [u8]> {
        match mutation {
            Mutation::FlushSlot => _ = self.flushed.insert((slot, database)),
            Mutation::Rename { to, .. } | Mutation::Copy { to, .. } => {
                _ = self.seen.insert((database, to.to_vec()))
            }
            _ => {}
        }
        let key = mutation.key().filter(|key| self.seen.insert((database, key.to_vec())))?;
        if matches!(mutation, mutations_of!(Replacing)) || self.flushed.contains(&(slot, database)) {
            return None;
        }
        self.changed.push((database, key.to_vec()));
        Some(key)
    }
}
