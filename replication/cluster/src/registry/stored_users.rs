//! The cluster's users, as the registry stores them. Their rules are stored as text, in the form that ACL
//! LIST shows.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::sync::Arc;

use super::passwords::Passwords;

/// The rules of each user, by its name.
pub type UserRules = BTreeMap<String, String>;

/// The users that all nodes use.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct StoredUsers {
    /// How often the users were changed. While it is 0, each node uses its own configuration.
    pub version: u64,
    /// Their rules.
    pub rules: Arc<UserRules>,
    /// Which passwords are valid, and which are retired.
    pub passwords: Arc<Passwords>,
    /// Grows with each change of `passwords`.
    pub passwords_version: u64,
}

/// A change of some users.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct UsersChange {
    /// The version of the users that the proposer saw. The change is refused if the version has changed
    /// since.
    pub based_on: u64,
    /// The new rules of each user that changes; `None` deletes it.
    pub users: BTreeMap<String, Option<String>>,
}

impl StoredUsers {
    /// A value that changes whenever the users or their passwords change.
    pub(super) fn versions(&self) -> (u64, u64) {
        (self.version, self.passwords_version)
    }

    pub(super) fn change_passwords(&mut self) -> &mut Passwords {
        self.passwords_version += 1;
        Arc::make_mut(&mut self.passwords)
    }

    /// Whether the user `default` is on and needs no password; `None` if it has no stored rules.
    pub fn is_default_open(&self) -> Option<bool> {
        let rules = self.rules.get("default")?;
        Some(["on", "nopass"].iter().all(|flag| rules.split(' ').any(|rule| rule == *flag)))
    }

    /// The change that turns the stored users into exactly `wanted`.
    pub fn change_to(&self, wanted: &UserRules) -> UsersChange {
        let deleted = self.rules.keys().filter(|name| !wanted.contains_key(*name)).map(|name| (name, None));
        let changed = wanted.iter().filter(|(name, rules)| self.rules.get(*name) != Some(rules));
        let users = deleted.chain(changed.map(|(name, rules)| (name, Some(rules.clone()))));
        UsersChange {
            based_on: self.version,
            users: users.map(|(name, rules)| (name.clone(), rules)).collect(),
        }
    }

    /// Applies a change, unless it is based on another version. Returns whether it was applied.
    pub(crate) fn apply(&mut self, change: &UsersChange) -> bool {
        if change.based_on != self.version {
            return false;
        }
        let all = Arc::make_mut(&mut self.rules);
        for (name, rules) in &change.users {
            match rules {
                Some(rules) => all.insert(name.clone(), rules.clone()),
                None => all.remove(name),
            };
        }
        self.version += 1;
        true
    }
}
