//! Stores for the tests of this crate.

use std::path::Path;
use std::sync::Arc;

use holdfast_ids::{Lsn, SlotId};

use super::{Store, StoreConfig};
use crate::log::{FsyncPolicy, LogConfig};
use crate::mutation::{Expiry, Mutation};
use crate::slots::Scratch;

/// A store that syncs and makes checkpoints only when it is told to, and keeps no log for replicas.
pub(crate) fn with_segments(segment_size: u64, spare_segments: usize) -> StoreConfig {
    let log = LogConfig { segment_size, spare_segments, fsync: FsyncPolicy::No, ..LogConfig::default() };
    StoreConfig { log, load_threads: 1, checkpoint_log_size: 0, retain_bytes: 0 }
}

/// Such a store with segments of 1 MiB.
pub(crate) fn config() -> StoreConfig {
    with_segments(1 << 20, 1)
}

/// Opens a store with [`config`].
pub(crate) fn open(path: &Path) -> Arc<Store> {
    Store::open(path, config()).unwrap().0
}

/// Sets a string. Returns the end of its record, which need not be written yet.
pub(crate) fn set(store: &Store, key: &str, value: &str) -> Lsn {
    let mut scratch = Scratch::default();
    let mut slots = store.lock(&[SlotId::from_key(key.as_bytes())], 1, &mut scratch);
    let (key, value) = (key.as_bytes().into(), value.as_bytes().into());
    slots.mutate(&Mutation::SetString { key, value, expiry: Expiry::Clear }).unwrap();
    slots.commit().unwrap()
}
