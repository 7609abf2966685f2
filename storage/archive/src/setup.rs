//! FORMAT: the users and the configuration, which a cluster does not have in its log. Each master writes them
//! when they change, and twice a day.
//!
//! ```text
//! <folder of a stretch>/setup/<number>-<ms>   a [`Setup`], framed as a mark is; the numbers ascend
//! ```

use std::sync::Arc;

use holdfast_storage::platform::clock;
use serde::{Deserialize, Serialize};

use crate::contents;
use crate::error::{ArchiveError, Result, damaged};
use crate::names::StretchId;
use crate::objects::{Listed, Objects};

/// An unchanged setup is written again after this time, so that no rule of a bucket expires the only one.
const RENEWAL_MS: u64 = 12 * 3_600_000;
/// How often a master reads its newest setup back.
const CHECK_PERIOD_MS: u64 = 900_000;

/// What a node has besides its data.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct Setup {
    /// The users as ACL LIST shows them, with the hashes of their passwords. A `default` that is made from
    /// `requirepass` is not among them.
    pub users: String,
    /// The directives that differ from their defaults, without secrets.
    pub config: Vec<String>,
    /// Number of databases.
    pub databases: u16,
}

/// A setup in a listing.
#[derive(Clone, Debug)]
pub struct Entry {
    /// The object.
    pub object: Listed,
    number: u64,
    /// When its master wrote it, ms since 1970.
    pub at_ms: u64,
}

impl Entry {
    /// Reads it.
    ///
    /// # Errors
    /// When it is damaged, or the storage does not give it.
    pub fn read(&self, objects: &dyn Objects) -> Result<Setup> {
        contents::read(objects, &self.object.name)
    }
}

fn folder(stretch: StretchId) -> String {
    format!("{}/setup", stretch.folder())
}

fn numbers(name: &str) -> Option<(u64, u64)> {
    let (number, at_ms) = name.rsplit_once("/setup/")?.1.split_once('-')?;
    number.parse().ok().zip(at_ms.parse().ok())
}

/// Whether this is the name of a setup.
pub fn is_name(name: &str) -> bool {
    numbers(name).is_some()
}

/// The setups of a stretch, from old to new.
///
/// # Errors
/// When the storage does not answer.
pub fn list(objects: &dyn Objects, stretch: StretchId) -> Result<Vec<Entry>> {
    let entry = |object: Listed| numbers(&object.name).map(|(number, at_ms)| Entry { object, number, at_ms });
    Ok(objects.list(&folder(stretch), "")?.into_iter().filter_map(entry).collect())
}

/// The setup of a stretch at this time, or else its first one; with `None` its newest. Also returns when it
/// was written, ms since 1970.
///
/// # Errors
/// When there is none, it is damaged, or the storage does not answer.
pub fn at(objects: &dyn Objects, stretch: StretchId, at_ms: Option<u64>) -> Result<(u64, Setup)> {
    let all = list(objects, stretch)?;
    let found = all.iter().rfind(|entry| at_ms.is_none_or(|at_ms| entry.at_ms <= at_ms)).or(all.first());
    let found =
        found.ok_or_else(|| damaged(&folder(stretch), "the users and the configuration are missing"))?;
    Ok((found.at_ms, found.read(objects)?))
}

/// Keeps a master's setup in the archive.
#[derive(Default)]
pub struct Keeper {
    /// What the archive had at the last check, and when that was, monotonic clock, ms.
    checked: Option<(StretchId, Arc<Setup>, u64)>,
}

impl Keeper {
    /// The next step checks the archive.
    pub fn hurry(&mut self) {
        self.checked = None;
    }

    /// Uploads `setup` if the archive lacks it, at most once in `delay_ms`. Deletes those that no moment of
    /// the last `keep_ms` needs; with `None` all stay.
    ///
    /// # Errors
    /// When the storage fails. The next step tries again.
    pub fn step(
        &mut self,
        objects: &dyn Objects,
        stretch: StretchId,
        setup: &Arc<Setup>,
        delay_ms: u64,
        keep_ms: Option<u64>,
    ) -> Result<()> {
        if let Some((_, known, at_ms)) = self.checked.as_ref().filter(|(id, ..)| *id == stretch) {
            let pause_ms = if Arc::ptr_eq(known, setup) { CHECK_PERIOD_MS } else { delay_ms / 2 };
            if clock::monotonic_ms() < at_ms + pause_ms {
                return Ok(());
            }
        }
        let (all, now_ms) = (list(objects, stretch)?, clock::wall_clock_ms());
        let recent = all.last().filter(|newest| now_ms.abs_diff(newest.at_ms) < RENEWAL_MS);
        let is_there = match recent.map(|newest| newest.read(objects)) {
            None | Some(Err(ArchiveError::Damaged { .. })) => false,
            Some(stored) => stored? == **setup,
        };
        if !is_there {
            let number = all.last().map_or(0, |newest| newest.number.saturating_add(1));
            let name = format!("{}/{number:010}-{now_ms:013}", folder(stretch));
            objects.put(&name, contents::encode(&name, &**setup))?;
        }
        // By the storage's clock, because the master's may be far ahead.
        let written_ms = |entry: &Entry| entry.object.written_ms.unwrap_or(entry.at_ms);
        let newest_ms = all.last().map_or(0, written_ms).min(now_ms);
        let horizon_ms = keep_ms.map_or(0, |keep_ms| newest_ms.saturating_sub(keep_ms));
        for pair in all.windows(2).take_while(|pair| written_ms(&pair[1]) < horizon_ms) {
            objects.delete(&pair[0].object.name)?;
        }
        self.checked = Some((stretch, setup.clone(), clock::monotonic_ms()));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::objects::InMemory;

    fn of_user(name: &str) -> Arc<Setup> {
        Arc::new(Setup { users: format!("user {name} on\n"), config: vec!["hz 5".into()], databases: 16 })
    }

    #[test]
    fn a_setup_has_the_bytes_of_the_sample() {
        crate::samples::check(
            "archive-setup",
            &[("setup".to_owned(), contents::encode("s", &*of_user("a")))],
        );
    }

    #[test]
    fn a_setup_is_written_when_it_has_changed_or_is_old_or_damaged_and_old_ones_are_deleted() {
        let (objects, id) = (InMemory::default(), StretchId::default());
        for number in 0..3 {
            let name = format!("{}/{number:010}-{:013}", folder(id), 1000 * number);
            objects.put(&name, contents::encode(&name, &*of_user(&number.to_string()))).unwrap();
        }
        assert_eq!(at(&objects, id, Some(1999)).unwrap().1, *of_user("1"));
        let step = |user, keep_ms| {
            Keeper::default().step(&objects, id, &of_user(user), 0, keep_ms).unwrap();
            assert_eq!(at(&objects, id, None).unwrap().1, *of_user(user));
            list(&objects, id).unwrap().iter().map(|entry| entry.number).collect::<Vec<_>>()
        };
        assert_eq!(step("2", None), [0, 1, 2, 3]);
        assert_eq!(step("2", Some(RENEWAL_MS)), [2, 3]);
        assert_eq!(step("new", None), [2, 3, 4]);
        objects.put(&list(&objects, id).unwrap()[2].object.name, b"garbled".into()).unwrap();
        assert_eq!(step("new", None), [2, 3, 4, 5]);
    }
}
