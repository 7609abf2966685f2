//! Which keys are wanted, and reading them from the archive, in rounds of slots.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::sync::Arc;

use anyhow::{Result, bail};
use holdfast_archive::objects::Objects;
use holdfast_archive::plan::Cut;
use holdfast_archive::restore::{bytes_to_read, restore, rounds};
use holdfast_ids::{DatabaseId, SlotId};
use holdfast_server::glob;
use holdfast_server::users::lines::STORED_KEY;
use holdfast_storage::types::ValueRef;

use crate::archives::key_of;
use crate::progress::new_bar;

/// The old cluster may have given tokens in epochs that the archive does not have: so many are allowed for.
const TOKEN_MARGIN: i64 = 1000 << 32;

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
            Self::Keys(keys) => keys.iter().map(|key| SlotId::of_key(key)).collect(),
            Self::All | Self::Pattern(_) => SlotId::all().collect(),
        }
    }
}

/// A key as it was.
pub(super) struct Key<'k> {
    pub slot: SlotId,
    pub database: DatabaseId,
    pub name: &'k [u8],
    pub value: ValueRef<'k>,
    pub expiry_ms: Option<u64>,
}

/// What a moment has besides keys.
#[derive(Default)]
pub(super) struct Extras {
    /// The stored form of each library of functions, and its slot. None unless all keys are wanted.
    pub libraries: BTreeMap<Vec<u8>, (SlotId, Vec<u8>)>,
    /// Greater than every fencing token that the old cluster has given.
    pub token: i64,
}

/// A moment that is being read.
pub(super) struct Reading {
    pub objects: Arc<dyn Objects>,
    pub cuts: Vec<Cut>,
    pub wanted: Wanted,
    /// Only keys of these databases are wanted; empty: of all.
    pub databases: Vec<u8>,
    pub memory_bytes: u64,
}

impl Reading {
    /// Whether all keys are wanted.
    pub(super) fn is_all(&self) -> bool {
        matches!(self.wanted, Wanted::All) && self.databases.is_empty()
    }

    /// Calls `each` with the wanted keys that had not expired at the moment, slot by slot. The parts of
    /// partitioned sorted sets are among them only if all keys are wanted.
    pub(super) fn for_each_key(&self, each: &mut dyn FnMut(Key<'_>) -> Result<()>) -> Result<Extras> {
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

    /// Calls `each` with all keys of these slots.
    pub(super) fn read(
        &self,
        slots: &BTreeSet<SlotId>,
        each: &mut dyn FnMut(Key<'_>) -> Result<()>,
    ) -> Result<Extras> {
        let rounds = rounds(&self.cuts, &Vec::from_iter(slots.iter().copied()), self.memory_bytes);
        // Half of the bar is for reading, and half for handing the keys on.
        let bar = new_bar(rounds.iter().map(|slots| 2 * bytes_to_read(&self.cuts, slots)).sum());
        bar.set_style(indicatif::ProgressStyle::with_template("{bar:40} {percent} %, {eta} to go")?);
        let mut extras = Extras::default();
        for slots in rounds {
            let restored = restore(&self.objects, &self.cuts, &slots, &mut |bytes| bar.inc(bytes))?;
            if let Some(slot) = restored.on_their_way.first() {
                bail!(
                    "slot {slot} was just coming from a shard that the archive does not have then: choose a moment a few seconds later"
                );
            }
            extras.libraries.extend(restored.system);
            extras.token = extras.token.max(restored.next_token.saturating_add(TOKEN_MARGIN));
            let share = bytes_to_read(&self.cuts, &slots) / restored.slots.len().max(1) as u64;
            for (slot, data) in restored.slots {
                let mut done = Ok(());
                for (database, keys) in data.databases() {
                    keys.for_each(|name, value, expiry_ms| {
                        if done.is_ok() {
                            done = each(Key { slot, database, name, value, expiry_ms });
                        }
                    });
                }
                done?;
                bar.inc(share);
            }
        }
        bar.finish_and_clear();
        Ok(extras)
    }
}
