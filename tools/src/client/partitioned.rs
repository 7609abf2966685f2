//! Imports partitioned sorted sets from backups. A set has its key in one shard, and its members in all
//! shards. So an import from one shard's backup copies that shard's keys, and its parts of every set that the
//! target knows. A set is complete once the backups of all shards are imported. No state is kept between
//! imports, because the target knows which parts it has.

use std::collections::BTreeMap;

use anyhow::{Context as _, Result};
use holdfast_commands::partitioned_set::Directory;
use holdfast_ids::frozen_texts;
use holdfast_protocol::glob;
use redis::cmd;

use super::connections::{Connection, Source, Target, command, text_of};

/// The number of members that are copied at once.
pub(crate) const AT_ONCE: usize = 500;

/// The directory (the description of the parts) of the partitioned sorted set at key `name` in a backup.
/// Returns `None` if the key holds something else, or the source is not holdfast.
pub(crate) fn directory_of(source: &mut Source, name: &[u8]) -> Result<Option<Vec<u8>>> {
    let answer = source.ask_each(&[cmd("HF.ZPARTS").arg("FIND").arg(name).clone()])?.pop();
    let directory = answer.and_then(Result::ok).map(redis::from_redis_value::<Option<Vec<u8>>>);
    Ok(directory.and_then(Result::ok).flatten())
}

/// Restores a partitioned sorted set's key from its directory. Returns the target's error if it refuses.
pub(crate) fn restore_key(
    target: &mut Connection<'_>,
    name: &[u8],
    directory: &[u8],
    replace: bool,
) -> Result<Option<String>> {
    let restore = [command("HF.ZRESTORE", name).arg("DIRECTORY").arg(directory).clone()];
    let mut refusal = target.run(&restore)?.err();
    if replace && refusal.as_ref().is_some_and(|answer| is_occupied(&text_of(answer))) {
        // The key holds a different value, because the target would not have refused the request if the key
        // held this set.
        target.demand(&[command("DEL", name)])?;
        refusal = target.run(&restore)?.err();
    }
    Ok(refusal.as_ref().map(text_of))
}

/// Whether [`restore_key`] was refused only because the key has another value.
pub(crate) fn is_occupied(refusal: &str) -> bool {
    refusal.starts_with(frozen_texts::KEY_EXISTS)
}

/// The partitioned sorted sets and parts that some nodes hold.
#[derive(Default, Debug)]
pub(crate) struct Listed {
    /// The database, the key and the directory of each set whose key is on these nodes.
    pub(crate) sets: Vec<(i64, Vec<u8>, Directory)>,
    /// The number of members of each part that can be used, by the part's key.
    pub(crate) parts: BTreeMap<Vec<u8>, u64>,
}

/// A page of the reply to HF.ZPARTS LIST. It consists of the next cursor, a list with the database, key and
/// directory of each set, and a list with the key and member count of each part.
type Page = (u64, Vec<Vec<u8>>, Vec<Vec<u8>>);

impl Listed {
    /// Adds one node's sets and parts. `ask` fetches a page.
    fn add(&mut self, mut ask: impl FnMut(u64) -> Result<Page>) -> Result<()> {
        let number = |text: &[u8]| -> Result<u64> {
            std::str::from_utf8(text)?.parse().context("HF.ZPARTS returned no number")
        };
        let mut cursor = 0;
        loop {
            let (next, sets, parts) = ask(cursor)?;
            for set in sets.as_chunks::<3>().0 {
                let directory = Directory::for_member(&set[2])
                    .context("a partitioned sorted set was written by a newer version of holdfast")?;
                self.sets.push((number(&set[0])? as i64, set[1].clone(), directory));
            }
            for part in parts.as_chunks::<2>().0 {
                self.parts.insert(part[0].clone(), number(&part[1])?);
            }
            if next == 0 {
                return Ok(());
            }
            cursor = next;
        }
    }

    /// The sets and parts in the backup; empty when the source is not holdfast.
    fn in_backup(source: &mut Source) -> Result<Self> {
        let mut listed = Self::default();
        let done = listed.add(|cursor| {
            let list = cmd("HF.ZPARTS").arg("LIST").arg(cursor).clone();
            source.ask::<(Page,)>(&[list]).map(|(page,)| page)
        });
        match done {
            Err(_) if source.refusal().is_some() => Ok(Self::default()),
            done => done.map(|()| listed),
        }
    }

    /// The sets and parts in the target.
    pub(crate) fn in_target(target: &Target<'_>) -> Result<Self> {
        target.with_masters(|masters| {
            let mut listed = Self::default();
            for mut node in masters {
                listed.add(|cursor| node.call(&["HF.ZPARTS", "LIST", &cursor.to_string()]))?;
            }
            Ok(listed)
        })
    }

    /// How many parts of a set are missing, and approximately how many members those parts contain. Members
    /// are spread evenly over the parts.
    fn missing(&self, directory: Directory) -> (usize, u64) {
        let there: Vec<u64> = (0..directory.parts)
            .filter_map(|part| self.parts.get(&directory.part_key(part)).copied())
            .collect();
        let missing = directory.parts - there.len();
        (missing, there.iter().sum::<u64>() * missing as u64 / there.len().max(1) as u64)
    }
}

/// The result of copying a backup's parts.
#[derive(Default, Debug)]
pub(crate) struct Outcome {
    /// A line for each set of which parts were copied or are missing.
    pub(crate) lines: Vec<String>,
    /// Number of members in the backup whose sets have no key in the target.
    pub(crate) without_key: u64,
}

/// Copies the parts that a backup contains and the target lacks. With `replace`, also copies the parts that
/// both contain. `pattern` is matched against the names of the sets in the target.
pub(crate) fn copy_parts(
    source: &mut Source,
    target: &mut Target<'_>,
    pattern: &str,
    replace: bool,
) -> Result<Outcome> {
    let mut outcome = Outcome::default();
    let mut here = Listed::in_backup(source)?;
    if here.parts.is_empty() {
        return Ok(outcome);
    }
    let before = Listed::in_target(target)?;
    let mut done = Vec::new();
    for (database, name, directory) in &before.sets {
        let parts = (0..directory.parts).map(|part| (part, directory.part_key(part)));
        let parts: Vec<(usize, Vec<u8>)> =
            parts.filter(|(_, key)| here.parts.remove(key).is_some()).collect();
        if parts.is_empty() || !glob::matches(pattern.as_bytes(), name) {
            continue;
        }
        let mut members = 0;
        for (part, key) in parts.iter().filter(|(_, key)| replace || !before.parts.contains_key(key)) {
            let mut read = |from: u64| {
                let read = cmd("HF.ZPARTS").arg("READ").arg(key).arg(from).arg(AT_ONCE).clone();
                source.ask::<(Vec<Vec<u8>>,)>(&[read]).map(|(page,)| page)
            };
            members += copy_part(&mut read, target.database(*database), name, *part, replace)?;
        }
        done.push((String::from_utf8_lossy(name), *directory, members));
    }
    outcome.without_key = here.parts.values().sum();
    let after = Listed::in_target(target)?;
    for (name, directory, members) in done {
        match after.missing(directory) {
            (0, _) if members == 0 => {}
            (0, _) => outcome.lines.push(format!("{name}: {members} members copied, the set is complete")),
            (missing, about) => outcome.lines.push(format!(
                "{name}: {members} members copied. {missing} of {} parts are missing, with about {about} \
                 members: import the backups of the other shards, too. Until then the set answers with errors. \
                 If there is no such backup, run HF.ZRESTORE {name} ACCEPTLOSS",
                directory.parts
            )),
        }
    }
    Ok(outcome)
}

/// Copies one part, and returns its number of members. `read` returns scores and members, starting at a given
/// rank.
pub(crate) fn copy_part(
    read: &mut dyn FnMut(u64) -> Result<Vec<Vec<u8>>>,
    target: &mut Connection<'_>,
    name: &[u8],
    part: usize,
    replace: bool,
) -> Result<u64> {
    let batch_bytes = target.limits.batch;
    let mut step = |args: &[&[u8]]| {
        let step = command("HF.ZRESTORE", name).arg("PART").arg(part).arg(args).clone();
        target.demand(&[step]).map(drop)
    };
    let begin: &[&[u8]] = if replace { &[b"BEGIN", b"REPLACE"] } else { &[b"BEGIN"] };
    step(begin)?;
    let mut members = 0u64;
    loop {
        let page = read(members)?;
        if page.is_empty() {
            break;
        }
        members += page.len() as u64 / 2;
        let longest = page.iter().map(Vec::len).fold(1, usize::max);
        for pairs in page.chunks(2 * (batch_bytes / longest).max(1)) {
            step(&Vec::from_iter(std::iter::once(&b"ADD"[..]).chain(pairs.iter().map(Vec::as_slice))))?;
        }
    }
    step(&[b"OPEN", members.to_string().as_bytes()])?;
    Ok(members)
}
