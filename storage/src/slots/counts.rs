//! Counts of keys: what one slot has in one database, and what all slots have together.

use std::sync::atomic::{AtomicI64, Ordering};

use crate::keyspace::Keyspace;

/// Number of keys of one database in all slots.
#[derive(Default)]
pub(super) struct DatabaseCounts {
    pub(super) keys: AtomicI64,
    /// Keys that expire.
    pub(super) volatile: AtomicI64,
    /// Hashes with fields that expire.
    pub(super) with_volatile_fields: AtomicI64,
}

impl DatabaseCounts {
    /// Replaces a slot's previous contribution to the totals, `counted`, by its current counts, `now`.
    pub(super) fn recount(&self, counted: &mut KeyCounts, now: KeyCounts) {
        if *counted == now {
            return;
        }
        let before = std::mem::replace(counted, now);
        let add = |count: &AtomicI64, before: i64, now: i64| {
            if now != before {
                count.fetch_add(now - before, Ordering::Relaxed);
            }
        };
        add(&self.keys, before.keys as i64, now.keys as i64);
        add(&self.volatile, before.volatile.into(), now.volatile.into());
        add(&self.with_volatile_fields, before.with_volatile_fields.into(), now.with_volatile_fields.into());
    }
}

/// Number of keys of one slot in one database. There are 16384 slots, so it is kept small.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct KeyCounts {
    pub(super) keys: usize,
    volatile: u32,
    with_volatile_fields: u32,
}

impl KeyCounts {
    pub(super) fn of(keys: &Keyspace) -> Self {
        Self {
            keys: keys.len(),
            volatile: keys.volatile_len() as u32,
            with_volatile_fields: keys.with_volatile_fields() as u32,
        }
    }
}
