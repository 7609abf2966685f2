//! FORMAT: the users and the configuration, which are not in a cluster's log. Each master writes them when
//! they change, and twice a day (`upload/setup.rs`). A [`Setup`] has the same framing as a restore point.
//!
//! [`Setup`]: crate::setup::Setup

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::contents::{self, Complete};
use crate::error::{Result, damaged};
use crate::names::{self, Object, SetupName, TimelineId};
use crate::objects::{Listed, Objects};

/// A node's users and configuration.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct Setup {
    /// The users as ACL LIST shows them, with the hashes of their passwords. A `default` that is made from
    /// `requirepass` is not among them.
    pub users: String,
    /// The directives that differ from their defaults, without secrets.
    pub config: Vec<String>,
    /// Number of databases.
    pub databases: u16,
    /// The user and the hash of each retired password, so that an old configuration file cannot revive the
    /// password after a restore.
    pub retired: Vec<(String, String)>,
    /// The passwords of `default` in `users` that came from the nodes' files. If a file no longer has one of
    /// these passwords, that password is retired.
    pub configured: BTreeSet<String>,
}

/// One stored copy of the users and the configuration, as found in a listing.
#[derive(Clone, Debug)]
pub struct Entry {
    /// The object.
    pub object: Listed,
    number: u64,
    /// When its master wrote it, ms since 1970.
    pub at_ms: u64,
}

impl Entry {
    pub(crate) fn name(&self) -> SetupName {
        SetupName { number: self.number, at_ms: self.at_ms }
    }

    /// Reads the setup from the storage.
    ///
    /// # Errors
    /// When it is damaged, or the storage does not return it.
    pub fn read(&self, objects: &dyn Objects) -> Result<Setup> {
        contents::read(objects, &self.object.name)
    }
}

fn folder(timeline: TimelineId) -> String {
    format!("{}/setup", timeline.folder())
}

/// Lists a timeline's stored copies of the users and the configuration, from old to new.
///
/// # Errors
/// When the storage does not answer.
pub fn list(objects: &dyn Objects, timeline: TimelineId) -> Result<Vec<Entry>> {
    let entry = |object: Listed| match names::parse(&object.name)? {
        (_, Object::Setup(SetupName { number, at_ms })) => Some(Entry { object, number, at_ms }),
        _ => None,
    };
    Ok(objects.list(&folder(timeline), "")?.into_iter().filter_map(entry).collect())
}

/// The setup that was in effect at `at_ms`, or the timeline's first setup if that came later. With `None`,
/// the newest setup. Also returns when the setup was written, ms since 1970.
///
/// # Errors
/// When the setup is damaged, or the storage does not answer. Also when a setup is missing that may be the
/// right one, because using another could bring back a deleted user.
pub fn at(objects: &dyn Objects, timeline: TimelineId, at_ms: Option<u64>) -> Result<(u64, Setup)> {
    // Read `complete` first, so that the listing has every object that it names.
    let complete = timeline.name(Object::Complete);
    let said = if timeline.is_backup { None } else { objects.get(&complete, None)? };
    let said = said.map(|bytes| contents::decode::<Complete>(&complete, &bytes));
    let said = said.transpose()?.and_then(|complete| complete.setup);
    let mut all = Vec::from_iter(list(objects, timeline)?.iter().map(Entry::name));
    all.extend(said.filter(|said| all.last() < Some(said)));
    let found = match all.iter().rposition(|name| at_ms.is_none_or(|at_ms| name.at_ms <= at_ms)) {
        Some(at) => Some(all[at]).filter(|name| all.get(at + 1).is_none_or(|next| next.follows(name))),
        None => all.first().copied().filter(|first| at_ms >= Some(first.covers_from_ms())),
    };
    let missing = || {
        damaged(
            &folder(timeline),
            "the users and the configuration for the requested point in time are missing from the archive",
        )
    };
    let found = found.ok_or_else(missing)?;
    Ok((found.at_ms, contents::read(objects, &timeline.name(Object::Setup(found)))?))
}

impl SetupName {
    /// The first point in time to which this setup applies. A timeline's first setup also applies to the log
    /// before it.
    pub(crate) fn covers_from_ms(&self) -> u64 {
        if self.number == 0 { 0 } else { self.at_ms }
    }

    /// Whether no setup is missing between `before` and this one. Two masters that overlap in time may use
    /// the same number.
    pub(crate) fn follows(&self, before: &Self) -> bool {
        self.number <= before.number.saturating_add(1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_setup_has_the_bytes_of_the_sample() {
        let (retired, configured) = (vec![("a".into(), "#ab".into())], ["#cd".into()].into());
        let setup = Setup {
            users: "user a on\n".into(),
            config: vec!["hz 5".into()],
            databases: 16,
            retired,
            configured,
        };
        holdfast_test_support::samples::check(
            "archive-setup",
            &[("setup".to_owned(), contents::encode("s", &setup))],
        );
    }
}
