//! `holdfast restore --quarantine`: turns quarantined data into keys again. All of the data is read into
//! memory.
//!
//! | quarantine | its keys |
//! |---|---|
//! | an RDB file, or a folder with one that a standby or its source has written | as the file has them |
//! | a data directory | as its node would have them |
//! | a part of a log | as its writes leave them |

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use holdfast_commands::locks::is_lock;
use holdfast_commands::partitioned_set::{DIRECTORY_SCORE, Directory};
use holdfast_ids::{DatabaseId, Lsn, SlotId};
use holdfast_lua::function_libraries::library_name;
use holdfast_lua::library_format;
use holdfast_protocol::glob;
use holdfast_server::acl::lines::STORED_KEY;
use holdfast_storage::is_note;
use holdfast_storage::log::{RecordView, VisitError, reader};
use holdfast_storage::mutation::{DeleteReason, Expiry, ListEnd, Mutation, SmallList};
use holdfast_storage::platform::files;
use holdfast_storage::rdb::file::{FileReader, Item};
use holdfast_storage::rdb::file_writer::FileWriter;
use holdfast_storage::repair::salvage::{RecordsAfterGap, Salvage};
use holdfast_storage::slots::writers::ChangeReader;
use holdfast_storage::slots::{Slot, in_flight};
use holdfast_storage::standby::source::KEYS_FILE;
use holdfast_storage::types::{Element, ValueRef, extension_types, value_format};

use super::into_cluster::print_locks;
use super::queues::Queues;
use super::reading::{EachKey, Extras, Key, Source, Wanted, for_each_key_of, return_in_flight};
use crate::print::{counted, print_line, quoted};

/// Number of keys that a message names.
const EXAMPLES: usize = 3;

/// How much of a key's value a quarantined log contains.
#[derive(Clone, Copy, PartialEq)]
enum Known {
    Whole,
    /// The log contains what was added to the key, or the key's value without its expiry. If the key was new,
    /// that is the whole value.
    Additions,
    /// The log contains only changes that make no sense without the key's earlier value.
    Nothing,
}

impl Known {
    /// How much of a key's value is known, judging by the key's first mutation in the log.
    fn after(first: &Mutation<'_>) -> Self {
        use Mutation::*;
        match first {
            SetString { expiry: Expiry::Keep, .. } | SetInteger { .. } | SpliceString { offset: 0, .. } => {
                Self::Additions
            }
            SetString { .. } | Restore { .. } | Delete { .. } => Self::Whole,
            JsonPut { place, .. } if **place == *holdfast_json::Place::ROOT.as_str().as_bytes() => {
                Self::Whole
            }
            Extension { type_number, operation, .. }
                if extension_types::inspect(*type_number, operation)
                    .is_some_and(|info| info.creates_value) =>
            {
                Self::Whole
            }
            HashSet { .. }
            | ListPush { .. }
            | SetAdd { .. }
            | SortedSetAdd { .. }
            | StreamAdd { .. }
            | StreamSet { .. } => Self::Additions,
            _ => Self::Nothing,
        }
    }
}

/// Whether the mutation addresses elements by position, and so would affect the wrong elements in a
/// collection that lacks its older elements.
fn is_by_position(mutation: &Mutation<'_>) -> bool {
    use Mutation::*;
    matches!(
        mutation,
        ListPop { .. }
            | ListTrim { .. }
            | ListSet { .. }
            | ListInsert { .. }
            | ListRemove { .. }
            | ListRemoveEqual { .. }
            | SortedSetRemoveRange { .. }
    )
}

/// Reads a file from this offset on.
struct InOrder(files::File, u64);

impl std::io::Read for InOrder {
    fn read(&mut self, bytes: &mut [u8]) -> std::io::Result<usize> {
        self.0.read_up_to_at(bytes, self.1).inspect(|length| self.1 += *length as u64)
    }
}

/// The keys that were read from one or more quarantines.
pub(super) struct Quarantine {
    slots: BTreeMap<SlotId, Slot>,
    /// How much is known of each key that comes from a log. All other keys are complete.
    known: BTreeMap<(DatabaseId, Vec<u8>), Known>,
    /// The texts of the functions, by library. Empty unless all keys are wanted.
    libraries: BTreeMap<String, Vec<u8>>,
    wanted: Wanted,
    /// Only keys of these databases are wanted. An empty list means all databases.
    databases: Vec<u8>,
    /// What could not be read.
    damage: Vec<String>,
    /// The lists that are restored job by job, and not as whole keys.
    pub queues: Queues,
}

/// The forms of a quarantine.
enum Form {
    File,
    /// The writes that the other cluster of a standby pair lacks: an RDB file with their keys, and their log.
    Unsent,
    Directory,
    Log,
}

fn form_of(path: &Path) -> Result<Option<Form>> {
    let cannot = || format!("cannot read {}", path.display());
    if !files::is_directory(path).with_context(cannot)? {
        return Ok(Some(Form::File));
    }
    let names = files::list(path).with_context(cannot)?;
    Ok(if names.iter().any(|it| it == KEYS_FILE) {
        Some(Form::Unsent)
    } else if names.iter().any(|it| it == "images") {
        Some(Form::Directory)
    } else {
        names.iter().any(|it| it.ends_with(".wal")).then_some(Form::Log)
    })
}

/// Returns the quarantine at `path`. If `path` is a folder of quarantines, returns all of them, oldest first.
fn quarantines_at(path: &Path) -> Result<Vec<(PathBuf, Form)>> {
    if let Some(form) = form_of(path)? {
        return Ok(vec![(path.to_owned(), form)]);
    }
    let mut found = BTreeMap::new();
    for name in files::list(path)? {
        let inner = path.join(&name);
        // Use only logs that contain discarded writes. Other quarantined logs hold metadata, or are copies
        // from a repair, and replaying their writes would bring deleted keys back.
        let has_lost_writes = |form: &Form| match form {
            Form::File => name.ends_with(".rdb"),
            Form::Log => first_lsn_of(&inner).is_some(),
            Form::Unsent | Form::Directory => true,
        };
        match form_of(&inner)?.filter(has_lost_writes) {
            Some(form) => _ = found.insert((files::modified_ms(&inner)?, inner), form),
            None => print_line(format!(
                "skipping {}: to read it, give its own path with --quarantine",
                inner.display()
            )),
        }
    }
    ensure!(
        !found.is_empty(),
        "{} is not a quarantine (a directory of data that a node has set aside), and contains no \
         quarantine with discarded writes",
        path.display()
    );
    Ok(found.into_iter().map(|((_, path), form)| (path, form)).collect())
}

/// The folder of a quarantined log tail is named after the tail's first LSN. The records before that LSN were
/// never removed from the node's log.
fn first_lsn_of(path: &Path) -> Option<Lsn> {
    let full = path.canonicalize().unwrap_or_else(|_| path.to_owned());
    full.file_name()?.to_str()?.split('.').next()?.parse().ok().map(Lsn)
}

impl Quarantine {
    /// Reads these quarantines. A key of a later one replaces that of an earlier one. Lists that match one of
    /// `patterns` are job queues.
    pub(super) fn read(
        paths: &[PathBuf],
        wanted: Wanted,
        databases: Vec<u8>,
        patterns: Vec<String>,
    ) -> Result<Self> {
        let (slots, known, libraries, damage, queues) = Default::default();
        let mut this = Self { slots, known, libraries, wanted, databases, damage, queues };
        let all = paths.iter().map(|path| quarantines_at(path)).collect::<Result<Vec<_>>>()?;
        for (path, form) in all.iter().flatten() {
            let read = match form {
                Form::File => this.read_file(path),
                Form::Directory => this.read_directory(path),
                Form::Unsent => {
                    this.read_file(&path.join(KEYS_FILE)).and_then(|()| this.read_jobs(path, &patterns))
                }
                Form::Log => this.read_log(path).and_then(|()| this.read_jobs(path, &patterns)),
            };
            read.with_context(|| format!("cannot read {}", path.display()))?;
        }
        let added = this.names_with(Known::Additions);
        if !added.is_empty() {
            print_line(format!(
                "The quarantine has only the newest changes of {}, if these keys existed before. These changes do not replace any existing key",
                listed(&added)
            ));
        }
        Ok(this)
    }

    fn load(
        &mut self,
        database: DatabaseId,
        key: &[u8],
        value: ValueRef<'_>,
        expiry_ms: Option<u64>,
    ) -> Result<()> {
        const PART_BYTES: usize = 1 << 20;
        self.known.remove(&(database, key.to_vec()));
        let slot = self.slots.entry(SlotId::from_key(key)).or_default();
        let (mut loaded, mut is_more) = (Ok(()), false);
        let mut load = |part: &[u8]| {
            if loaded.is_ok() {
                loaded =
                    slot.load_entry(database, key, part, expiry_ms, std::mem::replace(&mut is_more, true));
            }
        };
        value_format::encode_in_parts(value, PART_BYTES, &mut load);
        Ok(loaded?)
    }

    fn load_slot(&mut self, id: SlotId, slot: &Slot) -> Result<()> {
        for_each_key_of(id, slot, &mut |key| match (key.database, key.value) {
            (DatabaseId::SYSTEM, ValueRef::String(stored))
                if !is_note(key.name) && key.name != STORED_KEY =>
            {
                let library = library_format::decode(stored.bytes(&mut itoa::Buffer::new()));
                self.load_library(
                    library
                        .context(
                            "a newer holdfast has stored a library of functions in a \
                     format that this version cannot read",
                        )?
                        .1,
                )
            }
            (DatabaseId::SYSTEM, _) => Ok(()),
            _ => self.load(key.database, key.name, key.value, key.expiry_ms),
        })
    }

    fn load_library(&mut self, code: Vec<u8>) -> Result<()> {
        let name = library_name(&code).ok().context("a library of functions has no name")?;
        if self.is_all() {
            self.libraries.insert(name.to_string(), code);
        }
        Ok(())
    }

    fn read_file(&mut self, path: &Path) -> Result<()> {
        let mut file = FileReader::new(InOrder(files::open_read(path)?, 0))?;
        while let Some(item) = file.next_item()? {
            let key = match item {
                Item::Key(key) => key,
                Item::Library(code) => {
                    self.load_library(code)?;
                    continue;
                }
                _ => continue,
            };
            let database = DatabaseId(key.database.try_into()?);
            let name = &key.name[..];
            self.load(database, name, key.value.as_ref(), key.expires_at_ms)?;
            // A partitioned set's key is marked by the score -0, which reading the RDB file has turned into
            // 0. Restore the mark.
            if let ValueRef::SortedSet(set) = key.value.as_ref()
                && let (1, Some((member, _))) = (set.len(), set.nth(0))
                && Directory::for_member(member).is_some()
            {
                let slot = self.slots.entry(SlotId::from_key(name)).or_default();
                // 0 and -0 compare as equal, so set a different score first, or the change to -0 would be
                // ignored.
                for score in [1.0, DIRECTORY_SCORE] {
                    let entries = SmallList::one((score, member.into()));
                    slot.replay_mutation(database, &Mutation::SortedSetAdd { key: name.into(), entries })?;
                }
            }
        }
        Ok(())
    }

    fn read_directory(&mut self, path: &Path) -> Result<()> {
        let found = Salvage::examine(path, 1, RecordsAfterGap::LeaveOut)?;
        if !found.losses().lose_nothing() {
            self.damage
                .push(format!("the quarantine is damaged: holdfast salvage {} shows where", path.display()));
        }
        // The keys are dropped slot by slot, so that they are not in memory twice.
        let mut load = |id, slot: &mut Slot| {
            return_in_flight(slot).and_then(|()| self.load_slot(id, slot)).map(|()| drop(slot.take_keys()))
        };
        SlotId::all().try_for_each(|id| found.slots().with(id, |slot| load(id, slot)))
    }

    fn read_log(&mut self, path: &Path) -> Result<()> {
        let from = first_lsn_of(path).unwrap_or_default();
        let (mut changes, mut slots) = (ChangeReader::default(), BTreeMap::<SlotId, Slot>::new());
        let mut known = BTreeMap::<SlotId, BTreeMap<(DatabaseId, Vec<u8>), Known>>::new();
        let mut flushed = BTreeSet::new();
        let mut has_beginning = false;
        let mut apply = |record: &RecordView<'_>| -> Result<(), VisitError> {
            has_beginning |= record.lsn == Lsn::ZERO;
            let slot = record.header.slot;
            for (database, mutation) in changes.read(record)?.mutations {
                let has_failed = slots.entry(slot).or_default().replay_mutation(database, &mutation).is_err();
                let known = known.entry(slot).or_default();
                if let Mutation::SwapDatabases { one, other } = mutation {
                    let swapped = |id| {
                        if id == one {
                            other
                        } else if id == other {
                            one
                        } else {
                            id
                        }
                    };
                    let before = std::mem::take(known).into_iter();
                    *known = before.map(|((id, key), own)| ((swapped(id), key), own)).collect();
                    let were_flushed = [one, other].map(|id| flushed.take(&(slot, id)));
                    flushed.extend(were_flushed.into_iter().flatten().map(|(slot, id)| (slot, swapped(id))));
                }
                let Some(key) = mutation.key() else {
                    flushed.extend((mutation == Mutation::FlushSlot).then_some((slot, database)));
                    continue;
                };
                let is_new = has_beginning || flushed.contains(&(slot, database));
                let first = if is_new { Known::Whole } else { Known::after(&mutation) };
                let own = known.entry((database, key.to_vec())).or_insert(first);
                *own = match Known::after(&mutation) {
                    Known::Whole => Known::Whole,
                    _ if has_failed => Known::Nothing,
                    _ if *own == Known::Additions && is_by_position(&mutation) => Known::Nothing,
                    _ => *own,
                };
                if let Some((there, to)) = mutation.destination(database) {
                    let own = *own;
                    known.insert((there, to.to_vec()), own);
                }
            }
            Ok(())
        };
        let mut lost_at = None;
        reader::read_past_damage(path, from, &mut apply, &mut |lost| lost_at = Some(lost.from_lsn))?;
        self.damage.extend(lost_at.map(|lsn| format!("the log cannot be read at LSN {lsn}")));
        slots.into_iter().try_for_each(|(id, slot)| self.load_slot(id, &slot))?;
        for (name, known) in
            known.into_values().flatten().filter(|(_, known)| *known != Known::Whole || lost_at.is_some())
        {
            self.known.insert(name, if known == Known::Whole { Known::Additions } else { known });
        }
        Ok(())
    }

    /// Finds the job queues that the log in `path` has changed, and moves them from the ordinary keys to
    /// `queues`. The keys must have been read first.
    fn read_jobs(&mut self, path: &Path, patterns: &[String]) -> Result<()> {
        if patterns.is_empty() {
            return Ok(());
        }
        let mut changes = ChangeReader::default();
        let mut found = Queues::default();
        // The queues whose whole value was replaced, for example by RENAME.
        let mut replaced = BTreeSet::new();
        let mut note = |record: &RecordView<'_>| -> Result<(), VisitError> {
            for (database, mutation) in changes.read(record)?.mutations {
                let queue = |(database, key): (DatabaseId, &[u8])| {
                    let is_queue = patterns.iter().any(|it| glob::matches(it.as_bytes(), key));
                    (is_queue && self.is_wanted(database, key)).then(|| (database, key.to_vec()))
                };
                replaced.extend(mutation.destination(database).and_then(queue));
                let Some(name) = mutation.key().and_then(|key| queue((database, key))) else {
                    continue;
                };
                if let Mutation::Restore { .. } = &mutation {
                    replaced.insert(name);
                } else if let Mutation::ListPush { end, values, .. } = &mutation {
                    found
                        .0
                        .entry(name)
                        .or_default()
                        .unsent
                        .extend(values.iter().map(|job| (*end, job.to_vec())));
                } else if let Mutation::ListInsert { value, .. } | Mutation::ListSet { value, .. } = &mutation
                {
                    found.0.entry(name).or_default().unsent.push((ListEnd::Right, value.to_vec()));
                } else if is_by_position(&mutation)
                    && !matches!(mutation, Mutation::SortedSetRemoveRange { .. })
                {
                    found.0.entry(name).or_default();
                }
            }
            Ok(())
        };
        let mut is_damaged = false;
        reader::read_past_damage(path, first_lsn_of(path).unwrap_or_default(), &mut note, &mut |_| {
            is_damaged = true
        })?;
        self.damage
            .extend(is_damaged.then(|| "some queue jobs may be in the damaged part of its log".to_owned()));
        for (database, key) in replaced {
            let Some(slot) = self.slots.get(&SlotId::from_key(&key)) else { continue };
            let mut jobs: Vec<Element<'_>> =
                Vec::from_iter(in_flight::elements(slot, database, &key).into_iter().map(Into::into));
            if let Some(ValueRef::List(list)) = slot.keyspace(database).peek(&key, 0) {
                jobs.extend(list.iter());
            }
            if !jobs.is_empty() {
                let unsent = jobs.into_iter().map(|job| (ListEnd::Right, job.into_owned())).collect();
                found.0.entry((database, key)).or_default().unsent = unsent;
            }
        }
        for ((database, key), mut queue) in found.0 {
            let is_whole = self.known(database, &key) == Known::Whole;
            let slot = self.slots.entry(SlotId::from_key(&key)).or_default();
            let list = match slot.keyspace(database).peek(&key, 0) {
                Some(ValueRef::List(list)) => Some(list),
                Some(_) => continue,
                None => None,
            };
            // Drop popped jobs only if the whole list is known. Otherwise it is not known which jobs the pops
            // have taken, and running a job twice is better than losing it.
            if is_whole {
                let in_flight = in_flight::elements(slot, database, &key).into_iter().map(Into::into);
                queue.keep_only(list.into_iter().flat_map(|list| list.iter()).chain(in_flight));
            }
            if list.is_some() {
                slot.replay_mutation(
                    database,
                    &Mutation::Delete { key: key[..].into(), reason: DeleteReason::Command },
                )?;
            }
            self.known.remove(&(database, key.clone()));
            let all = self.queues.0.entry((database, key)).or_default();
            all.unsent.append(&mut queue.unsent);
            all.older.extend(queue.older);
            all.more_older = all.more_older.max(queue.more_older);
        }
        Ok(())
    }

    fn known(&self, database: DatabaseId, key: &[u8]) -> Known {
        self.known.get(&(database, key.to_vec())).copied().unwrap_or(Known::Whole)
    }

    fn names_with(&self, known: Known) -> Vec<&[u8]> {
        let is_due = |((database, key), own): &(&(DatabaseId, Vec<u8>), &Known)| {
            **own == known && self.is_wanted(*database, key)
        };
        self.known.iter().filter(is_due).map(|((_, key), _)| &key[..]).collect()
    }

    /// Whether the value is a partitioned sorted set, and some of its parts are missing from these
    /// quarantines.
    fn lacks_parts(&self, value: ValueRef<'_>) -> bool {
        let has = |set: Directory, part| {
            let slot = self.slots.get(&set.slot(part));
            slot.is_some_and(|slot| slot.keyspace(DatabaseId::PARTS).contains(&set.open_key(part), 0))
        };
        Directory::from_value(Some(value))
            .is_some_and(|set| !set.is_alias && !(0..set.parts).all(|part| has(set, part)))
    }

    fn is_wanted(&self, database: DatabaseId, key: &[u8]) -> bool {
        let is_chosen = self.databases.is_empty() || self.databases.contains(&database.0);
        database.is_selectable() && is_chosen && self.wanted.has(key)
    }

    fn visit(&self, is_due: impl Fn(DatabaseId, &[u8]) -> bool, each: EachKey<'_>) -> Result<()> {
        self.slots.iter().try_for_each(|(&slot, data)| {
            for_each_key_of(slot, data, &mut |key| {
                let is_partial = self.known(key.database, key.name) != Known::Whole;
                if is_due(key.database, key.name) { each(Key { is_partial, ..key }) } else { Ok(()) }
            })
        })
    }

    /// Writes the wanted keys to a new RDB file.
    pub(super) fn write_file(&self, path: &Path) -> Result<()> {
        ensure!(!path.exists(), "{} exists. Nothing was changed", path.display());
        let cannot = || format!("cannot write {}", path.display());
        let mut file = FileWriter::create(path).with_context(cannot)?;
        let mut keys = 0;
        let mut sets = 0;
        let mut locks = 0;
        self.libraries.values().try_for_each(|code| file.parts.library(code)).with_context(cannot)?;
        self.for_each_key(&mut |key| {
            if Directory::from_value(Some(key.value)).is_some() {
                sets += 1;
                return Ok(());
            }
            if is_lock(key.value, key.expiry_ms) {
                locks += 1;
                return Ok(());
            }
            keys += 1;
            file.parts.key(key.database.0, key.name, key.value, key.expiry_ms).with_context(cannot)
        })?;
        file.finish().with_context(cannot)?;
        print_line(format!("{} written to {}", counted(keys, "key"), path.display()));
        print_locks(locks);
        ensure!(
            sets == 0,
            "{} left out: only --into can restore such sets",
            counted(sets, "partitioned sorted set")
        );
        Ok(())
    }

    /// Fails if a part of the quarantined data could not be turned into keys.
    pub(super) fn check_whole(&self) -> Result<()> {
        let mut lacking = self.damage.clone();
        let mut sets = Vec::new();
        let mut has_parts = false;
        let mut has_sets = false;
        self.visit(|_, _| true, &mut |key| {
            has_parts |= key.database == DatabaseId::PARTS && self.is_all();
            has_sets |= Directory::from_value(Some(key.value)).is_some();
            sets.extend(
                (self.is_wanted(key.database, key.name) && self.lacks_parts(key.value))
                    .then(|| key.name.to_vec()),
            );
            Ok(())
        })?;
        if !sets.is_empty() || has_parts && !has_sets {
            let names =
                Vec::from_iter(sets.iter().take(EXAMPLES).map(|name| format!(" {}", quoted(name)))).concat();
            lacking.push(format!(
                "a partitioned sorted set can be restored only with its key and all parts, so name the quarantines of all masters together:{names}"
            ));
        }
        let changed = self.names_with(Known::Nothing);
        if !changed.is_empty() {
            lacking.push(format!(
                "the quarantine contains changes of {}, but not the values; holdfast wal dump shows the changes",
                listed(&changed)
            ));
        }
        ensure!(lacking.is_empty(), "not all of the quarantine has been restored: {}", lacking.join("; "));
        Ok(())
    }
}

fn listed(keys: &[&[u8]]) -> String {
    let names = Vec::from_iter(keys.iter().take(EXAMPLES).map(|key| quoted(&key[..key.len().min(100)])));
    format!("{}, such as {}", counted(keys.len() as u64, "key"), names.join(" "))
}

impl Source for Quarantine {
    fn for_each_key(&self, each: EachKey<'_>) -> Result<Extras> {
        let is_due = |database, key: &[u8]| {
            self.is_wanted(database, key) && self.known(database, key) != Known::Nothing
        };
        self.visit(is_due, &mut |key| if self.lacks_parts(key.value) { Ok(()) } else { each(key) })?;
        let stored = |(name, code): (&String, &Vec<u8>)| {
            (name.clone().into_bytes(), (SlotId::default(), library_format::encode(&[], code)))
        };
        Ok(Extras { libraries: self.libraries.iter().map(stored).collect(), ..Extras::default() })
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

#[cfg(test)]
mod tests {
    use holdfast_storage::mutation::ListEnd;
    use holdfast_storage::slots::Scratch;
    use holdfast_storage::store::{Store, StoreConfig};

    use super::*;

    #[test]
    fn a_tail_gives_whole_keys_additions_and_nothing_that_needs_an_earlier_value() {
        let (directory, mut config) = (tempfile::tempdir().unwrap(), StoreConfig::default());
        config.log.segment_size = 1 << 20;
        let store = Store::open(directory.path(), config).unwrap().0;
        let write = |mutation: Mutation<'_>| {
            let mut scratch = Scratch::default();
            let mut data = store.lock(&[SlotId::from_key(mutation.key().unwrap())], 1, &mut scratch);
            data.mutate(&mutation).unwrap();
            data.commit().unwrap()
        };
        let push = |key: &'static [u8]| Mutation::ListPush {
            key: key.into(),
            end: ListEnd::Right,
            values: SmallList::one(key.into()),
        };
        let cut = [&b"context"[..], b"popped", b"popped"].map(|key| write(push(key)))[2];
        write(Mutation::ListPop { key: b"popped".as_slice().into(), end: ListEnd::Left, count: 1 });
        write(push(b"pushed"));
        (0..2).for_each(|_| _ = write(push(b"queue")));
        write(Mutation::ListPop { key: b"queue".as_slice().into(), end: ListEnd::Left, count: 1 });
        write(Mutation::SetString {
            key: b"set".as_slice().into(),
            value: b"v".as_slice().into(),
            expiry: Expiry::Clear,
        });
        // A part of a value stays a part in another database.
        write(Mutation::Move { key: b"pushed".as_slice().into(), to_database: DatabaseId(1) });
        let mut scratch = Scratch::default();
        let mut data = store.lock_for_script(&[], 1, &mut scratch);
        data.swap(DatabaseId(1), DatabaseId(2)).unwrap();
        data.commit().unwrap();
        let quarantine =
            Quarantine::read(&[store.truncate_at(cut).unwrap()], Wanted::All, Vec::new(), Vec::new())
                .unwrap();
        let mut keys = BTreeSet::new();
        quarantine
            .for_each_key(&mut |key| {
                keys.insert((key.name.to_vec(), key.is_partial));
                Ok(())
            })
            .unwrap();
        assert_eq!(keys, [(b"pushed".to_vec(), true), (b"set".to_vec(), false)].into());
        assert!(quarantine.check_whole().unwrap_err().to_string().contains("\"popped\" \"queue\""));
    }
}
