//! Copies a key in chunks, with the ordinary commands of its type, such as HSET or RPUSH. This is for targets
//! that reject the source's DUMP payload, for example because a newer Redis made it.
//!
//! The chunks are collected under a temporary name in the same slot. The complete key is renamed in one step.
//! So a cancelled import leaves no partial key, and keeps the target's old value. The temporary key expires.
//!
//! The target may remove the temporary key at any time, for example to free memory: some policies evict only
//! keys that expire. The next chunk would then begin a new key without a time to live. So each chunk after
//! the first reads the time to live before renewing it.

use std::hash::{BuildHasher as _, Hasher as _, RandomState};

use anyhow::Result;
use holdfast_ids::SlotId;
use redis::{Cmd, Value, cmd};

use crate::client::connections::{Connection, Source, command, refused, text_of};
use crate::client::errors::Failure;

/// Elements of a collection that are read at once.
const AT_ONCE: usize = 500;
/// The temporary key expires this long after the newest chunk was sent.
const COLLECTED_MS: u64 = 3_600_000;

/// Renames the temporary key (`KEYS[1]`) to its final name (`KEYS[2]`) with RENAME or RENAMENX (`ARGV[1]`),
/// and sets its time to live (`ARGV[2]`; 0: no expiry).
const TAKE_NAME: &str = "
if ARGV[2] == '0' then redis.call('PERSIST', KEYS[1]) else redis.call('PEXPIRE', KEYS[1], ARGV[2]) end
local renamed = redis.call(ARGV[1], KEYS[1], KEYS[2])
if renamed == 0 then redis.call('DEL', KEYS[1]) end
return renamed";

/// An error which means that the target cannot store one particular key. The other keys can still be copied.
#[derive(Debug)]
pub(super) struct Unfit(String);

impl std::fmt::Display for Unfit {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for Unfit {}

/// Whether keys of this type can be copied in chunks.
pub(super) fn is_known(kind: &str) -> bool {
    matches!(kind, "string" | "list" | "hash" | "set" | "zset" | "ReJSON-RL")
}

/// Copies a key. With `replace`, the key overwrites the target's old value. Returns `false` when nothing was
/// copied, either because the source no longer has the key, or because `replace` is not set and the target
/// now has a key of this name.
///
/// # Errors
/// [`Unfit`] when only this key cannot be copied.
pub(super) fn copy(
    source: &mut Source,
    target: &mut Connection<'_>,
    name: &[u8],
    kind: &str,
    replace: bool,
) -> Result<bool> {
    let longest = target.limits.longest;
    let mut chunks =
        ChunkedCopy { target, name: name_beside(name), longest, waiting: Vec::new(), has_begun: false };
    let copied = collect(source, &mut chunks, name, kind).and_then(|()| {
        match time_to_live(source, name)? {
            Some(ttl_ms) => chunks.take_name(name, ttl_ms, replace),
            // The key expired or was deleted during the read, so the copy may be incomplete.
            None => Ok(false),
        }
    });
    if !matches!(copied, Ok(true)) && chunks.has_begun {
        // Ignore an error: if the deletion fails too, the temporary key expires by itself.
        chunks.target.run(&[command("DEL", &chunks.name)]).ok();
    }
    copied
}

/// Milliseconds until the key expires; 0 when it does not. `None` when the source has no such key.
fn time_to_live(source: &mut Source, name: &[u8]) -> Result<Option<u64>> {
    const MISSING: i64 = -2;
    let (ttl_ms,): (i64,) = source.ask(&[command("PTTL", name)])?;
    // Return at least 1 for an expiring key, because 0 means no expiry.
    Ok((ttl_ms != MISSING).then(|| u64::try_from(ttl_ms).map_or(0, |ttl_ms| ttl_ms.max(1))))
}

/// Reads the key from the source, and sends its chunks.
fn collect(source: &mut Source, chunks: &mut ChunkedCopy<'_, '_>, name: &[u8], kind: &str) -> Result<()> {
    let mut at = 0;
    let mut cursor = 0u64;
    loop {
        let (add, part, is_last) = match kind {
            "string" => {
                let (value,): (Option<Vec<u8>>,) = source.ask(&[command("GET", name)])?;
                return value.map_or(Ok(()), |value| chunks.add_string(&value));
            }
            "ReJSON-RL" => {
                let (text,): (Option<Vec<u8>>,) = source.ask(&[command("JSON.GET", name)])?;
                ("JSON.SET", text.map_or(Vec::new(), |text| vec![b"$".to_vec(), text]), true)
            }
            "list" => {
                let (part,): (Vec<Vec<u8>>,) =
                    source.ask(&[command("LRANGE", name).arg(at).arg(at + AT_ONCE - 1).clone()])?;
                at += part.len();
                let is_last = part.len() < AT_ONCE;
                ("RPUSH", part, is_last)
            }
            kind => {
                let (scan, add) = match kind {
                    "hash" => ("HSCAN", "HSET"),
                    "set" => ("SSCAN", "SADD"),
                    _ => ("ZSCAN", "ZADD"),
                };
                let ((next, mut part),): ((u64, Vec<Vec<u8>>),) =
                    source.ask(&[command(scan, name).arg(cursor).arg("COUNT").arg(AT_ONCE).clone()])?;
                if kind == "zset" {
                    // ZADD wants the score first.
                    part.as_chunks_mut::<2>().0.iter_mut().for_each(|pair| pair.swap(0, 1));
                }
                cursor = next;
                (add, part, next == 0)
            }
        };
        if !part.is_empty() {
            chunks.add(add, &part)?;
            if kind == "hash" {
                copy_expiry_of_fields(source, chunks, name, &part)?;
            }
        }
        if is_last {
            return Ok(());
        }
    }
}

/// Copies the expiry times of hash fields. `pairs` are the fields and values that were just added.
fn copy_expiry_of_fields(
    source: &mut Source,
    chunks: &mut ChunkedCopy<'_, '_>,
    name: &[u8],
    pairs: &[Vec<u8>],
) -> Result<()> {
    let fields: Vec<&Vec<u8>> = pairs.iter().step_by(2).collect();
    let question = command("HPEXPIRETIME", name).arg("FIELDS").arg(fields.len()).arg(&fields).clone();
    let times: Vec<i64> = match source.ask(&[question]) {
        Ok((times,)) => times,
        // A server without HPEXPIRETIME has no fields that expire.
        Err(_) if source.refusal().is_some_and(|answer| Failure::from(answer).is_unknown_command()) => {
            Vec::new()
        }
        Err(error) => return Err(error),
    };
    for (field, at_ms) in fields.into_iter().zip(times).filter(|(_, at_ms)| *at_ms > 0) {
        chunks.add_command(
            command("HPEXPIREAT", &chunks.name).arg(at_ms).arg("FIELDS").arg(1).arg(field).clone(),
        )?;
    }
    Ok(())
}

/// A key that is being copied in chunks.
struct ChunkedCopy<'t, 's> {
    target: &'t mut Connection<'s>,
    /// The temporary name under which the chunks are collected.
    name: Vec<u8>,
    /// The longest argument in bytes that the target takes.
    longest: usize,
    /// The newest chunk, held back until the next one comes. A small key has only one chunk, which is sent in
    /// the same batch as the rename.
    waiting: Vec<Cmd>,
    /// Whether at least one chunk has been sent.
    has_begun: bool,
}

impl ChunkedCopy<'_, '_> {
    /// Adds elements with this command.
    fn add(&mut self, add: &str, elements: &[Vec<u8>]) -> Result<()> {
        if let Some(long) = elements.iter().find(|element| element.len() > self.longest) {
            let bytes = long.len();
            let longest = self.longest;
            let why = format!(
                "an element has {bytes} bytes, and the target accepts at most {longest} (proto-max-bulk-len)"
            );
            return Err(Unfit(why).into());
        }
        self.add_command(command(add, &self.name).arg(elements).clone())
    }

    fn add_string(&mut self, value: &[u8]) -> Result<()> {
        let (first, mut rest) = value.split_at(value.len().min(self.longest));
        self.add_command(command("SET", &self.name).arg(first).clone())?;
        while !rest.is_empty() {
            let (next, after) = rest.split_at(rest.len().min(self.longest));
            self.add_command(command("APPEND", &self.name).arg(next).clone())?;
            rest = after;
        }
        Ok(())
    }

    fn add_command(&mut self, add: Cmd) -> Result<()> {
        self.send_waiting()?;
        let expire = command("PEXPIRE", &self.name).arg(COLLECTED_MS).clone();
        self.waiting = if self.has_begun {
            vec![add, command("PTTL", &self.name), expire]
        } else {
            vec![command("DEL", &self.name), add, expire]
        };
        Ok(())
    }

    /// Sends the newest chunk, if there is one.
    fn send_waiting(&mut self) -> Result<()> {
        let is_further = self.has_begun;
        let chunk = std::mem::take(&mut self.waiting);
        if chunk.is_empty() {
            return Ok(());
        }
        let answers = self.send(&chunk)?;
        if is_further && !matches!(answers.get(1), Some(Value::Int(1..))) {
            return Err(Unfit(
                "a large value was being copied in several parts, and the target has removed the first \
                 part of the value before the rest arrived"
                    .to_owned(),
            )
            .into());
        }
        Ok(())
    }

    fn send(&mut self, commands: &[Cmd]) -> Result<Vec<Value>> {
        self.has_begun = true;
        self.target.run_once(commands)?.map_err(|answer| match answer.code() {
            "ERR" | "NOPERM" => Unfit(text_of(&answer)).into(),
            _ => refused(answer),
        })
    }

    /// Renames the temporary key to its final name. Returns `false` when there are no chunks, or when the
    /// target already has a key of this name that must not be replaced.
    fn take_name(&mut self, name: &[u8], ttl_ms: u64, replace: bool) -> Result<bool> {
        if self.waiting.is_empty() {
            return Ok(false);
        }
        if self.has_begun {
            // Send the last chunk separately: if it were refused, a rename in its batch would still run.
            self.send_waiting()?;
        }
        let rename = if replace { "RENAME" } else { "RENAMENX" };
        let mut take_name = cmd("EVAL");
        take_name.arg(TAKE_NAME).arg(2).arg(&self.name).arg(name).arg(rename).arg(ttl_ms);
        // A single chunk can share the rename's batch: if it is refused, there is no key to rename.
        let mut commands = std::mem::take(&mut self.waiting);
        commands.push(take_name);
        let answers = self.send(&commands)?;
        Ok(answers.last() != Some(&Value::Int(0)))
    }
}

/// A temporary name for this key. The name is in the same slot as the key, whatever braces the key has, so
/// that the temporary key can be renamed. It begins with the key's name, because a user's permissions may be
/// restricted to such keys. Concurrent imports get different names.
fn name_beside(name: &[u8]) -> Vec<u8> {
    // The process id is not unique enough: in containers, every import may have the same one.
    let suffix = format!(":import-{:016x}", RandomState::new().build_hasher().finish());
    let beside = |tag: Vec<u8>| [name, suffix.as_bytes(), b"{", tag.as_slice(), b"}"].concat();
    // For nearly every key, the name can serve as the hash tag of the temporary name, or already contains a
    // hash tag. If braces in the name prevent that, search for a number that hashes to the same slot.
    let numbers = (0u32..).map(|number| number.to_string().into_bytes());
    let mut names = std::iter::once(name.to_vec()).chain(numbers).map(beside);
    names
        .find(|beside| SlotId::from_key(beside) == SlotId::from_key(name))
        .expect("each slot has countless names")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_chunks_of_a_key_are_in_its_slot_whatever_braces_its_name_has() {
        for name in ["plain", "user:{17}:all", "{}empty", "a}b", "a{b", "}{", "{{x}}", ""] {
            let beside = name_beside(name.as_bytes());
            assert_eq!(SlotId::from_key(&beside), SlotId::from_key(name.as_bytes()), "{name:?}");
            assert!(beside.len() > name.len() && beside.starts_with(name.as_bytes()), "{name:?}");
            assert_ne!(beside, name_beside(name.as_bytes()), "two imports would mix their chunks");
        }
    }
}
