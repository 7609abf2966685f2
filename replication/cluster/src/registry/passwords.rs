//! Records which passwords are valid in a cluster, and which are retired. Without this record, a member with
//! an outdated file would accept a password that the other members no longer accept.
//!
//! Each member reports the passwords in its files. These passwords become the valid ones when most members
//! report the same passwords. A password that stops being valid is *retired*. Only a change of the stored
//! users can make a retired password valid again.

use alloc::borrow::ToOwned;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec::Vec;

use holdfast_ids::NodeId;

pub(super) const DEFAULT: &str = "default";
/// The rule of a user who needs no password.
pub const NOPASS: &str = "nopass";
/// Retired in place of a password when a user without one is deleted. No rule is equal to it.
const DELETED: &str = "deleted";
/// Retired passwords that are remembered. Half of them are the first ones, which old files may have for
/// years.
pub(super) const RETIRED_MAX: usize = 512;

/// One user's passwords as ACL rules: `#` and a hash for each, or `nopass`.
pub type PasswordSet = BTreeSet<String>;
/// The passwords of each user.
pub type Logins = BTreeMap<String, PasswordSet>;

/// The passwords among one user's rules.
pub fn passwords_in(rules: &str) -> PasswordSet {
    rules.split(' ').filter(|rule| is_password(rule)).map(str::to_owned).collect()
}

fn is_password(rule: &str) -> bool {
    rule == NOPASS || rule.starts_with('#')
}

/// The passwords of these users.
pub fn logins_of(users: &BTreeMap<String, String>) -> Logins {
    users.iter().map(|(name, rules)| (name.clone(), passwords_in(rules))).collect()
}

/// One user's rules, with other passwords.
pub fn with_passwords(rules: &str, passwords: &PasswordSet) -> String {
    let mut words = Vec::from_iter(rules.split(' ').filter(|rule| !is_password(rule)));
    // ACL LIST shows them after the two flags.
    let at = words.len().min(2);
    words.splice(at..at, passwords.iter().map(String::as_str));
    words.join(" ")
}

/// The cluster's record of its passwords.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Passwords {
    /// Those of the stored users, and for other users those of most members' files.
    pub valid: Logins,
    /// Users and the passwords that they had, oldest first.
    pub retired: Vec<(String, String)>,
    /// What most members' files had when they last agreed.
    pub configured: Logins,
    /// The members whose files differ from that.
    pub reports: BTreeMap<NodeId, Logins>,
}

impl Default for Passwords {
    fn default() -> Self {
        let open = Logins::from([(DEFAULT.to_owned(), [NOPASS.to_owned()].into())]);
        Self { valid: open.clone(), retired: Vec::new(), configured: open, reports: BTreeMap::new() }
    }
}

impl Passwords {
    /// Whether `user` had this password, and has it no longer.
    pub fn is_retired(&self, user: &str, password: &str) -> bool {
        self.retired.iter().any(|retired| retired.0 == user && retired.1 == password)
    }

    /// What the files of `node` are taken to have.
    pub fn of_member(&self, node: NodeId) -> &Logins {
        self.reports.get(&node).unwrap_or(&self.configured)
    }

    /// The passwords that `user` has on a node whose files give it `own`. If all of these are retired, or it
    /// needs none there, it has the valid ones. So no single file opens a node.
    pub fn in_effect(&self, user: &str, own: &PasswordSet) -> PasswordSet {
        match self.unretired(user, own) {
            kept if kept.is_empty() && !own.is_empty() || self.would_open(user, own) => {
                self.valid.get(user).into_iter().flatten().filter(|it| *it != NOPASS).cloned().collect()
            }
            kept => kept,
        }
    }

    /// Whether `own` lets everybody in as a user who needs a password.
    pub fn would_open(&self, user: &str, own: &PasswordSet) -> bool {
        own.contains(NOPASS) && self.valid.get(user).is_some_and(|it| !it.is_empty() && !it.contains(NOPASS))
    }

    /// Whether `own` has a password that the cluster never had, and no valid one.
    pub fn is_foreign(&self, user: &str, own: &PasswordSet) -> bool {
        !self.unretired(user, own).is_empty() && self.valid.get(user).is_none_or(|it| it.is_disjoint(own))
    }

    /// Whether a node on which `user` has `own` accepts the logins that work on the others, and is as open.
    pub fn agrees_with(&self, user: &str, own: &PasswordSet) -> bool {
        self.valid.get(user).map_or(own.is_empty(), |valid| {
            own == valid || !own.is_disjoint(valid) && own.contains(NOPASS) == valid.contains(NOPASS)
        })
    }

    pub(super) fn unretired(&self, user: &str, own: &PasswordSet) -> PasswordSet {
        own.iter().filter(|password| !self.is_retired(user, password)).cloned().collect()
    }

    pub(super) fn make_valid(&mut self, mut valid: Logins) {
        // A user without a password accepts its old one, too. That is retired when the user gets another.
        for (user, own) in valid.iter_mut().filter(|(_, own)| own.contains(NOPASS)) {
            own.extend(self.valid.get(user).into_iter().flatten().cloned());
        }
        let has = |user: &str, password: &str| valid.get(user).is_some_and(|all| all.contains(password));
        let is_back = |user: &str, password: &str| password == DELETED && valid.contains_key(user);
        self.retired.retain(|(user, password)| !has(user, password) && !is_back(user, password));
        for (user, before) in &self.valid {
            let gone = before.iter().filter(|it| *it != NOPASS && !has(user, it));
            self.retired.extend(gone.map(|password| (user.clone(), password.clone())));
            if !valid.contains_key(user) && before.iter().all(|it| it == NOPASS) {
                self.retired.push((user.clone(), DELETED.to_owned()));
            }
        }
        if let Some(excess) = self.retired.len().checked_sub(RETIRED_MAX) {
            self.retired.drain(RETIRED_MAX / 2..RETIRED_MAX / 2 + excess);
        }
        self.valid = valid;
    }
}
