//! Decides what a restore does with each key. Nothing here writes to the target or prints.

use holdfast_commands::locks::is_lock;
use holdfast_commands::partitioned_set::Directory;

use crate::restore::reading::Key;

/// The operator's options.
#[derive(Clone, Copy, Default)]
pub struct RestoreOptions {
    pub replaces: bool,
    pub is_dry: bool,
    pub raises_tokens: bool,
}

/// What has happened to a key, or what would happen to it in a dry run.
pub(super) enum Outcome {
    /// The key was missing, and is restored.
    Missing,
    /// The key exists. It is replaced only with `--replace`.
    Existing,
    /// The key exists, and is kept in spite of `--replace`, because only a part of its old value is known.
    Unmerged,
    Expired,
    /// The key was written again after the accident, and was then deleted or has expired.
    EndedAgain,
    Lock,
    /// The target has rejected the key for this reason.
    Refused(String),
}

impl Outcome {
    pub fn of_restored(was_there: bool) -> Self {
        if was_there { Self::Existing } else { Self::Missing }
    }
}

/// A key to restore, without its value.
pub(super) struct Entry {
    pub database: i64,
    pub name: Vec<u8>,
    /// Milliseconds since 1970.
    pub expiry_ms: Option<u64>,
    pub is_written_since: bool,
    /// Whether the key may replace an existing key.
    pub replaces: bool,
}

impl Entry {
    /// Returns the key's outcome if the key must be skipped, or `None` if it is to be sent. `is_there` says
    /// whether the key exists in the target.
    pub fn outcome_if_skipped(&self, is_there: bool, options: RestoreOptions) -> Option<Outcome> {
        if is_there && !options.replaces {
            Some(Outcome::Existing)
        } else if is_there && !self.replaces {
            Some(Outcome::Unmerged)
        } else if self.is_written_since {
            Some(Outcome::EndedAgain)
        } else {
            options.is_dry.then(|| Outcome::of_restored(is_there))
        }
    }
}

/// How a key is restored.
pub(super) enum Plan {
    LeaveOut(Outcome),
    Value(Entry),
    /// A partitioned sorted set. Its parts are in other slots, so it is restored only after all keys have
    /// been read.
    Set(Entry, Directory),
}

impl Plan {
    pub fn of(key: &Key<'_>, options: RestoreOptions, now_ms: u64) -> Self {
        if key.expiry_ms.is_some_and(|expiry_ms| expiry_ms <= now_ms) {
            return Self::LeaveOut(Outcome::Expired);
        }
        if is_lock(key.value, key.expiry_ms) {
            return Self::LeaveOut(Outcome::Lock);
        }
        let entry = Entry {
            database: key.database.0.into(),
            name: key.name.to_vec(),
            expiry_ms: key.expiry_ms,
            is_written_since: key.is_written_since && !options.replaces,
            replaces: options.replaces && !key.is_partial,
        };
        match Directory::from_value(Some(key.value)) {
            Some(directory) => Self::Set(entry, directory),
            None => Self::Value(entry),
        }
    }
}
