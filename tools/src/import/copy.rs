//! Copies the keys of one database. A key is transferred as the payload of DUMP and RESTORE, or in pieces if
//! it is large. So the target gets exactly the source's value, or nothing. A key is copied in chunks only in
//! two cases: the source returns no payload, as for a partitioned sorted set in a cluster; or the target
//! rejects the payload and the pieces, because it is another kind or version of server.

use std::collections::{BTreeMap, HashSet};

use anyhow::{Context as _, Result};
use holdfast_storage::platform::clock::wall_clock_ms;
use holdfast_storage::slots::pieces::Piece;
use redis::{Cmd, Value, cmd};

use super::chunked_copy::{self, Unfit};
use crate::client::connections::{Connection, Source, command, refused, text_of};
use crate::client::partitioned;
use crate::client::pieces::{self, large_value};
use crate::client::retry::through_failovers;

/// Number of key names requested at once.
const AT_ONCE: usize = 500;
/// Maximum total memory, in bytes, of the values that are copied in one batch.
const BATCH_BYTES: u64 = 8 << 20;

/// How many keys were copied, and how many were not.
#[derive(Default, Debug)]
pub(super) struct Counts {
    pub(super) copied: u64,
    /// Keys that stayed as they are, because the target has them already.
    pub(super) kept: u64,
    /// Keys that could not be copied, by type.
    pub(super) refused: BTreeMap<String, Refused>,
}

/// Keys of one type that could not be copied.
#[derive(Debug)]
pub(super) struct Refused {
    pub(super) count: u64,
    /// The name of the first such key, and why it was not copied.
    pub(super) name: String,
    pub(super) reason: String,
}

/// The key names that SCAN returned most recently. They are kept to skip duplicates: a server that shrinks
/// its hash table during a scan returns the keys of the newest pages again.
#[derive(Default)]
struct RecentNames {
    newer: HashSet<Vec<u8>>,
    older: HashSet<Vec<u8>>,
}

impl RecentNames {
    const NAMES: usize = 20 * AT_ONCE;

    /// Records a key name. Returns `false` if the name was already recorded.
    fn is_new(&mut self, name: &[u8]) -> bool {
        if self.newer.len() >= Self::NAMES {
            self.older = std::mem::take(&mut self.newer);
        }
        !self.older.contains(name) && self.newer.insert(name.to_vec())
    }
}

/// A key with its value, as the source gave it.
#[derive(Default)]
struct Dumped {
    name: Vec<u8>,
    payload: Vec<u8>,
    /// Milliseconds; 0 when the key does not expire.
    ttl_ms: u64,
}

pub(super) struct Copier<'c, 's> {
    source: &'c mut Source,
    target: &'c mut Connection<'s>,
    replace: bool,
    counts: &'c mut Counts,
    recent: RecentNames,
}

impl<'c, 's> Copier<'c, 's> {
    pub(super) fn new(
        source: &'c mut Source,
        target: &'c mut Connection<'s>,
        replace: bool,
        counts: &'c mut Counts,
    ) -> Self {
        Self { source, target, replace, counts, recent: RecentNames::default() }
    }

    /// Copies all keys of the selected database that match the pattern.
    pub(super) fn copy_all(&mut self, pattern: &str) -> Result<()> {
        let mut cursor = 0u64;
        loop {
            let mut scan = cmd("SCAN");
            scan.arg(cursor).arg("MATCH").arg(pattern).arg("COUNT").arg(AT_ONCE);
            let ((next, mut names),): ((u64, Vec<Vec<u8>>),) = self.source.ask(&[scan])?;
            names.retain(|name| self.recent.is_new(name));
            self.copy(names)?;
            if next == 0 {
                return Ok(());
            }
            cursor = next;
        }
    }

    fn copy(&mut self, mut names: Vec<Vec<u8>>) -> Result<()> {
        if !self.replace {
            let exists: Vec<Cmd> = names.iter().map(|name| command("EXISTS", name)).collect();
            let mut there = self.target.demand(&exists)?.into_iter();
            let before = names.len();
            names.retain(|_| there.next() == Some(Value::Int(0)));
            self.counts.kept += (before - names.len()) as u64;
        }
        let mut sizes = self.sizes(&names).into_iter();
        let mut batch = Vec::new();
        let mut bytes = 0;
        for name in names {
            let size = sizes.next().unwrap_or(BATCH_BYTES);
            if bytes + size > BATCH_BYTES && !batch.is_empty() {
                self.copy_batch(std::mem::take(&mut batch))?;
                bytes = 0;
            }
            batch.push(name);
            bytes += size;
        }
        self.copy_batch(batch)
    }

    /// Memory of each value; empty when the source is older than Redis 4 and cannot report it.
    fn sizes(&mut self, names: &[Vec<u8>]) -> Vec<u64> {
        let usage = |name: &Vec<u8>| cmd("MEMORY").arg("USAGE").arg(name).clone();
        if names.is_empty() {
            return Vec::new();
        }
        let sizes = self.source.ask::<Vec<Option<u64>>>(&names.iter().map(usage).collect::<Vec<_>>());
        sizes.unwrap_or_default().into_iter().map(Option::unwrap_or_default).collect()
    }

    fn copy_batch(&mut self, names: Vec<Vec<u8>>) -> Result<()> {
        if names.is_empty() {
            return Ok(());
        }
        let questions: Vec<Cmd> =
            names.iter().flat_map(|name| [command("PTTL", name), command("DUMP", name)]).collect();
        let asked_ms = wall_clock_ms();
        let mut answers = self.source.ask_each(&questions)?.into_iter();
        let mut dumped = Vec::new();
        let mut without_payload = Vec::new();
        for name in names {
            let mut next = || answers.next().context("the source sent fewer replies than expected");
            let ttl_ms: i64 =
                redis::from_redis_value(next()??).context("the source's reply to PTTL is not a number")?;
            // Use at least 1 for an expiring key, because 0 means no expiry.
            let ttl_ms = u64::try_from(ttl_ms).map_or(0, |ttl_ms| ttl_ms.max(1));
            let payload: Option<Vec<u8>> = match next()? {
                Ok(payload) => redis::from_redis_value(payload)
                    .context("the source's reply to DUMP contains no payload")?,
                Err(error) => {
                    without_payload.push((name, ttl_ms, error.to_string()));
                    continue;
                }
            };
            // The key has expired, or was deleted, since SCAN named it.
            dumped.extend(payload.map(|payload| Dumped { name, payload, ttl_ms }));
        }
        let mut large = Vec::new();
        dumped.retain_mut(|one| {
            let Some(value) = large_value(&one.payload, self.target.limits) else { return true };
            large.push((std::mem::take(one), value));
            false
        });
        let (dumped, long): (Vec<_>, Vec<_>) =
            dumped.into_iter().partition(|one| one.payload.len() <= self.target.limits.batch);
        let restore: Vec<Cmd> = dumped.iter().map(|dumped| self.restore(dumped)).collect();
        match self.target.run(&restore)? {
            Ok(_) => self.counts.copied += dumped.len() as u64,
            Err(_) => dumped.iter().try_for_each(|dumped| self.copy_alone(dumped))?,
        }
        long.iter().try_for_each(|dumped| self.copy_alone(dumped))?;
        for (dumped, value) in large {
            let expiry_ms = if dumped.ttl_ms == 0 { 0 } else { asked_ms + dumped.ttl_ms };
            let end = Piece::End { expiry_ms, replaces: self.replace };
            match pieces::restore(self.target, &dumped.name, value.as_ref(), end)? {
                None => self.counts.copied += 1,
                Some(answer) if answer.code() == "BUSYKEY" => self.counts.kept += 1,
                // The target is not holdfast, or the user may not send pieces.
                Some(answer) if matches!(answer.code(), "ERR" | "NOPERM") => self.copy_alone(&dumped)?,
                Some(answer) => return Err(refused(answer)),
            }
        }
        for (name, ttl_ms, reason) in without_payload {
            let is_copied = self.copy_in_chunks(&name, ttl_ms, reason)?;
            self.counts.copied += u64::from(is_copied);
        }
        Ok(())
    }

    fn restore(&self, dumped: &Dumped) -> Cmd {
        let mut restore = command("RESTORE", &dumped.name);
        restore.arg(dumped.ttl_ms).arg(&dumped.payload);
        if self.replace {
            restore.arg("REPLACE");
        }
        restore
    }

    /// Copies one key by itself. This is for a large key, and for the keys of a batch that the target has
    /// partly refused.
    fn copy_alone(&mut self, dumped: &Dumped) -> Result<()> {
        let Dumped { name, payload, ttl_ms } = dumped;
        let is_copied = if payload.len() > self.target.limits.longest {
            self.copy_in_chunks(
                name,
                *ttl_ms,
                "the value is too large to be copied with one command".to_owned(),
            )?
        } else {
            match self.target.run(&[self.restore(dumped)])? {
                Ok(_) => true,
                // The target did not have the key a moment ago, so it must have been restored by the batch
                // that partly failed.
                Err(answer) if answer.code() == "BUSYKEY" => true,
                // The target rejects this payload, or all payloads.
                Err(answer) if matches!(answer.code(), "ERR" | "NOPERM") => {
                    self.copy_in_chunks(name, *ttl_ms, text_of(&answer))?
                }
                // The target accepts no writes at the moment. Do not fall back to a chunked copy, which would
                // only remove the key's old value.
                Err(answer) => return Err(refused(answer)),
            }
        };
        self.counts.copied += u64::from(is_copied);
        Ok(())
    }

    /// Copies a key whose payload is unavailable or unusable; `reason` says why. Returns whether it was
    /// copied.
    fn copy_in_chunks(&mut self, name: &[u8], ttl_ms: u64, mut reason: String) -> Result<bool> {
        let (kind,): (String,) = self.source.ask(&[command("TYPE", name)])?;
        let directory = if self.source.is_alone && kind == "zset" {
            partitioned::directory_of(self.source, name)?
        } else {
            None
        };
        if let Some(directory) = directory {
            // The members of this partitioned sorted set are copied after all keys have been copied.
            match partitioned::restore_key(self.target, name, &directory, self.replace)? {
                None if ttl_ms == 0 => return Ok(true),
                None => {
                    let expire = command("PEXPIRE", name).arg(ttl_ms).clone();
                    return self.target.demand(&[expire]).map(|_| true);
                }
                Some(refusal) => reason = refusal,
            }
        } else if chunked_copy::is_known(&kind) {
            let copied =
                through_failovers(|| chunked_copy::copy(self.source, self.target, name, &kind, self.replace));
            let error = match copied {
                Ok(is_copied) => return Ok(is_copied),
                Err(error) => error,
            };
            reason = match (self.source.refusal(), error.downcast_ref::<Unfit>()) {
                // The source refuses to read this key. The other keys can still be copied.
                (Some(refusal), _) => text_of(refusal),
                (None, Some(unfit)) => unfit.to_string(),
                (None, None) => return Err(error),
            };
        }
        let first = || Refused { count: 0, name: String::from_utf8_lossy(name).into_owned(), reason };
        self.counts.refused.entry(kind).or_insert_with(first).count += 1;
        Ok(false)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_that_a_scan_returns_twice_is_noticed_within_bounded_memory() {
        let mut recent = RecentNames::default();
        let name = |number: usize| number.to_string().into_bytes();
        for number in 0..10 * RecentNames::NAMES {
            assert!(recent.is_new(&name(number)));
            assert!(!recent.is_new(&name(number.saturating_sub(RecentNames::NAMES - 1))));
        }
        assert!(recent.newer.len() + recent.older.len() <= 2 * RecentNames::NAMES);
    }
}
