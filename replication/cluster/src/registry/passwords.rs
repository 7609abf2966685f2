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
/// A marker that is recorded as a retired password when a user without a password is deleted. No ACL rule is
/// equal to this marker.
const DELETED: &str = "deleted";
/// The maximum number of retired passwords that are remembered. Half of the entries are reserved for the
/// earliest passwords, because old configuration files may contain those for years.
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

/// Returns one user's ACL rules with the passwords replaced by `passwords`.
pub fn with_passwords(rules: &str, passwords: &PasswordSet) -> String {
    let mut words = Vec::from_iter(rules.split(' ').filter(|rule| !is_password(rule)));
    // ACL LIST shows the passwords after the first two flags.
    let at = words.len().min(2);
    words.splice(at..at, passwords.iter().map(String::as_str));
    words.join(" ")
}

/// The cluster's record of its passwords.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Passwords {
    /// The valid passwords. For a stored user these are the stored passwords, and for any other user they are
    /// the passwords in the files of most members.
    pub valid: Logins,
    /// The retired passwords, each with its user's name, oldest first.
    pub retired: Vec<(String, String)>,
    /// The passwords that the files of most members contained when they last agreed.
    pub configured: Logins,
    /// The members whose files differ from `configured`, each with the passwords that it reported.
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

    /// The passwords that the files of `node` are assumed to contain.
    pub fn of_member(&self, node: NodeId) -> &Logins {
        self.reports.get(&node).unwrap_or(&self.configured)
    }

    /// The passwords that `user` has on a node whose configuration files give the user the passwords `own`.
    /// If all of these are retired, or if the files require no password, the user has the cluster's valid
    /// passwords instead. So a single configuration file cannot let everybody log in to a node.
    pub fn in_effect(&self, user: &str, own: &PasswordSet) -> PasswordSet {
        match self.unretired(user, own) {
            kept if kept.is_empty() && !own.is_empty() || self.would_open(user, own) => {
                self.valid.get(user).into_iter().flatten().filter(|it| *it != NOPASS).cloned().collect()
            }
            kept => kept,
        }
    }

    /// Whether the passwords `own` would let everybody log in as `user`, although that user needs a password
    /// in the cluster.
    pub fn would_open(&self, user: &str, own: &PasswordSet) -> bool {
        own.contains(NOPASS) && self.valid.get(user).is_some_and(|it| !it.is_empty() && !it.contains(NOPASS))
    }

    /// Whether `own` contains a password that the cluster has never had, and contains no valid password.
    pub fn is_foreign(&self, user: &str, own: &PasswordSet) -> bool {
        !self.unretired(user, own).is_empty() && self.valid.get(user).is_none_or(|it| it.is_disjoint(own))
    }

    /// Whether a node on which `user` has the passwords `own` accepts the logins that work on the other
    /// nodes, and requires a password exactly if they do.
    pub fn agrees_with(&self, user: &str, own: &PasswordSet) -> bool {
        self.valid.get(user).map_or(own.is_empty(), |valid| {
            own == valid || !own.is_disjoint(valid) && own.contains(NOPASS) == valid.contains(NOPASS)
        })
    }

    pub(super) fn unretired(&self, user: &str, own: &PasswordSet) -> PasswordSet {
        own.iter().filter(|password| !self.is_retired(user, password)).cloned().collect()
    }

    pub(super) fn make_valid(&mut self, mut valid: Logins) {
        // A user that needs no password accepts any password, including its old one. So the old password is
        // retired only when the user gets a new one.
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
