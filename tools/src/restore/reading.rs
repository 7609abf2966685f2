//! Selects keys and reads them from the archive. The slots are read in several rounds if they do not all fit
//! into memory.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::sync::Arc;

use anyhow::{Result, bail};
use clap::Args;
use holdfast_archive::objects::Objects;
use holdfast_archive::plan::Cut;
use holdfast_archive::restore::{bytes_to_read, restore, rounds};
use holdfast_commands::partitioned_set::Directory;
use holdfast_ids::{DatabaseId, ShardId, SlotId};
use holdfast_protocol::glob;
use holdfast_server::acl::lines::STORED_KEY;
use holdfast_server::config::value_kind;
use holdfast_storage::mutation::{ListEnd, Mutation, SmallList};
use holdfast_storage::platform::memory::available_memory_bytes;
use holdfast_storage::slots::Slot;
use holdfast_storage::slots::in_flight::{self, Returning};
use holdfast_storage::types::ValueRef;
use holdfast_storage::types::cold::{self, Cooling};

use crate::archives::key_of;
use crate::progress::new_bar;

/// Margin for fencing tokens that the old cluster may have issued in epochs that the archive lacks.
const TOKEN_MARGIN: i64 = 1000 << 32;

/// The `--memory` option, which limits how many slots are rebuilt in memory at once.
#[derive(Args)]
pub(super) struct Memory {
    /// About how much memory this program may take, such as 4gb; default: half of what is available
    #[arg(long, value_name = "BYTES", value_parser = parse_memory)]
    memory: Option<u64>,
}

impl Memory {
    pub(super) fn bytes(&self) -> u64 {
        self.memory.unwrap_or_else(|| available_memory_bytes() / 2)
    }

    /// Makes data move to cold files at this limit, because a single slot may be larger than the limit.
    pub(super) fn apply_to_cold_files(&self) {
        if let (Some(bytes), Cooling::Above(_)) = (self.memory, cold::store().cooling()) {
            cold::store().set_cooling(Cooling::Above(bytes));
            cold::store().set_memory_limit(bytes / 2);
        }
    }
}

fn parse_memory(text: &str) -> Result<u64, &'static str> {
    value_kind::memory(text)
        .filter(|bytes| *bytes >= 1 << 20)
        .ok_or("give at least 1mb, such as 512mb or 4gb")
}

/// Which keys are wanted.
pub(super) enum Wanted {
    All,
    Pattern(Vec<u8>),
    Keys(BTreeSet<Vec<u8>>),
}

impl Wanted {
    pub(super) fn new(pattern: Option<&str>, keys: &[OsString]) -> Self {
        match pattern {
            None if !keys.is_empty() => Self::Keys(keys.iter().map(|key| key_of(key)).collect()),
            None | Some("*") => Self::All,
            Some(pattern) => Self::Pattern(pattern.into()),
        }
    }

    pub(super) fn has(&self, key: &[u8]) -> bool {
        match self {
            Self::All => true,
            Self::Pattern(pattern) => glob::matches(pattern, key),
            Self::Keys(keys) => keys.contains(key),
        }
    }

    fn slots(&self) -> BTreeSet<SlotId> {
        match self {
            Self::Keys(keys) => keys.iter().map(|key| SlotId::from_key(key)).collect(),
            Self::All | Self::Pattern(_) => SlotId::all().collect(),
        }
    }
}

/// A key as it was at the point in time.
pub(super) struct Key<'k> {
    pub slot: SlotId,
    pub database: DatabaseId,
    pub name: &'k [u8],
    pub value: ValueRef<'k>,
    pub expiry_ms: Option<u64>,
    /// Whether a client has written the key since the accident. If so, and the key is missing now, it is not
    /// restored.
    pub is_written_since: bool,
    /// Whether the value may contain only the newest changes of the key. Such a value never replaces an
    /// existing one.
    pub is_partial: bool,
}

/// A callback for each key.
pub(super) type EachKey<'e> = &'e mut dyn FnMut(Key<'_>) -> Result<()>;

/// Calls `each` with the keys of all databases of a slot, until it fails.
pub(super) fn for_each_key_of(slot: SlotId, data: &Slot, each: EachKey<'_>) -> Result<()> {
    let mut done = Ok(());
    for (database, keys) in data.databases() {
        keys.for_each(|name, value, expiry_ms| {
            if done.is_ok() {
                done = each(Key {
                    slot,
                    database,
                    name,
                    value,
                    expiry_ms,
                    is_written_since: false,
                    is_partial: false,
                });
            }
        });
    }
    done
}

/// Puts the slot's in-flight elements (popped, but not yet confirmed) back into their lists, because no
/// client would ever confirm them in a restored copy.
pub(super) fn return_in_flight(slot: &mut Slot) -> Result<()> {
    for ((database, key), Returning { ends: [head, tail], expiry_ms }) in in_flight::returning(slot) {
        let is_list = slot.keyspace(database).peek(&key, 0).map(|value| matches!(value, ValueRef::List(_)));
        let elements =
            head.iter_rev().map(|it| (ListEnd::Left, it)).chain(tail.iter().map(|it| (ListEnd::Right, it)));
        for (end, element) in elements.filter(|_| is_list != Some(false)) {
            let values = SmallList::one(element);
            slot.replay_mutation(database, &Mutation::ListPush { key: key[..].into(), end, values })?;
        }
        if let Some(at_ms) = expiry_ms.filter(|_| is_list.is_none()) {
            slot.replay_mutation(database, &Mutation::ExpireAt { key: key[..].into(), at_ms })?;
        }
        slot.replay_mutation(DatabaseId::IN_FLIGHT, &Mutation::FlushSlot)?;
    }
    Ok(())
}

/// The data of a point in time, other than keys.
#[derive(Default)]
pub(super) struct Extras {
    /// The slot and the stored form of each function library, by name. Empty unless all keys are wanted.
    pub libraries: BTreeMap<Vec<u8>, (SlotId, Vec<u8>)>,
    /// For each function library that only some shards should get, the ids of those shards.
    pub shards: BTreeMap<Vec<u8>, BTreeSet<ShardId>>,
    /// Greater than every fencing token that the old cluster has given.
    pub token: i64,
}

/// A source of keys to restore.
pub(super) trait Source {
    /// Calls `each` with the wanted keys, slot by slot.
    fn for_each_key(&self, each: EachKey<'_>) -> Result<Extras>;

    /// Calls `each` with the keys that hold these parts of partitioned sorted sets. Call this after
    /// [`Self::for_each_key`] has reported the sets themselves. `each` may also be called with other keys.
    fn read_parts(&self, parts: &[(Directory, usize)], each: EachKey<'_>) -> Result<()>;

    /// The databases numbered `first` or higher that have wanted keys.
    fn databases_from(&self, first: u8) -> Result<BTreeSet<u8>>;

    /// Whether all keys are wanted.
    fn is_all(&self) -> bool;
}

/// Reads the keys of one point in time from the archive.
pub(super) struct Reading {
    pub objects: Arc<dyn Objects>,
    pub cuts: Vec<Cut>,
    pub wanted: Wanted,
    /// Only keys of these databases are wanted. An empty list means all databases.
    pub databases: Vec<u8>,
    /// How many databases the archived cluster's nodes had, if that is known.
    pub database_count: Option<u16>,
    pub memory_bytes: u64,
    /// Set if reading has shown that the point in time belongs to a standby whose first copy was not
    /// complete.
    pub is_partial_copy: Cell<bool>,
}

impl Source for Reading {
    fn is_all(&self) -> bool {
        matches!(self.wanted, Wanted::All) && self.databases.is_empty()
    }

    /// Calls `each` with the wanted keys that had not expired at the point in time, slot by slot. The parts
    /// of partitioned sorted sets are among them only if all keys are wanted.
    fn for_each_key(&self, each: EachKey<'_>) -> Result<Extras> {
        let at_ms =
            self.cuts.iter().filter(|cut| !cut.is_gone).map(|cut| cut.at_ms).min().unwrap_or_default();
        let is_all = self.is_all();
        let mut extras = self.read(&self.wanted.slots(), &mut |key| {
            let is_chosen = self.databases.is_empty() || self.databases.contains(&key.database.0);
            let is_wanted = is_all || key.database.is_selectable() && is_chosen && self.wanted.has(key.name);
            if is_wanted && key.expiry_ms.is_none_or(|expiry_ms| expiry_ms > at_ms) {
                each(key)
            } else {
                Ok(())
            }
        })?;
        extras.libraries.retain(|name, _| is_all && name != STORED_KEY);
        Ok(extras)
    }

    fn read_parts(&self, parts: &[(Directory, usize)], each: EachKey<'_>) -> Result<()> {
        let names: BTreeSet<Vec<u8>> =
            parts.iter().flat_map(|(set, part)| [set.part_key(*part), set.open_key(*part)]).collect();
        let slots = parts.iter().map(|(set, part)| set.slot(*part)).collect();
        self.read(&slots, &mut |key| if names.contains(key.name) { each(key) } else { Ok(()) }).map(drop)
    }

    /// This has to read all data of the point in time, unless the options or the archived configuration show
    /// that there are no such databases.
    fn databases_from(&self, first: u8) -> Result<BTreeSet<u8>> {
        let mut found = BTreeSet::new();
        let is_wanted = self.databases.iter().max().is_none_or(|last| *last >= first);
        if is_wanted && self.database_count.is_none_or(|count| count > first.into()) {
            self.for_each_key(&mut |key| {
                found.extend(
                    Some(key.database.0).filter(|number| key.database.is_selectable() && *number >= first),
                );
                Ok(())
            })?;
        }
        Ok(found)
    }
}

impl Reading {
    /// Calls `each` with all keys of these slots.
    pub(super) fn read(
        &self,
        slots: &BTreeSet<SlotId>,
        each: &mut dyn FnMut(Key<'_>) -> Result<()>,
    ) -> Result<Extras> {
        let rounds = rounds(&self.cuts, &Vec::from_iter(slots.iter().copied()), self.memory_bytes);
        // Count each byte twice: half of the progress bar is for reading, and half for passing the keys to
        // `each`.
        let bar = new_bar(rounds.iter().map(|slots| 2 * bytes_to_read(&self.cuts, slots)).sum());
        bar.set_style(indicatif::ProgressStyle::with_template("{bar:40} {percent} %, {eta} to go")?);
        let mut extras = Extras::default();
        for slots in rounds {
            let restored = restore(&self.objects, &self.cuts, &slots, &mut |bytes| bar.inc(bytes))?;
            if let Some(slot) = restored.on_their_way.first() {
                bail!(
                    "slot {slot} was migrating from a shard that the archive does not contain at that time: choose a point in time a few seconds later"
                );
            }
            self.is_partial_copy.update(|is_partial| is_partial || restored.is_partial_copy);
            extras.libraries.extend(restored.system);
            extras.token = extras.token.max(restored.next_token.saturating_add(TOKEN_MARGIN));
            let share = bytes_to_read(&self.cuts, &slots) / restored.slots.len().max(1) as u64;
            for (slot, mut data) in restored.slots {
                return_in_flight(&mut data)?;
                for_each_key_of(slot, &data, each)?;
                bar.inc(share);
            }
        }
        bar.finish_and_clear();
        Ok(extras)
    }
}
