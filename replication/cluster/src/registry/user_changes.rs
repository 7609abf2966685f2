//! Registry changes that concern the users, and the passwords in the members' files.

use alloc::borrow::ToOwned;

use holdfast_ids::NodeId;

use super::Registry;
use super::change::{Outcome, Refusal};
use super::passwords::{DEFAULT, Logins, NOPASS, Passwords, logins_of, passwords_in, with_passwords};
use super::stored_users::{StoredUsers, UsersChange};

impl Registry {
    pub(super) fn set_users(&mut self, change: &UsersChange) -> Result<Outcome, Refusal> {
        if !self.users.apply(change) {
            return Err(Refusal::UsersChanged);
        }
        self.users.adopt_stored();
        Ok(Outcome::Done)
    }

    pub(super) fn report_logins(&mut self, node: NodeId, logins: &Logins) -> Result<Outcome, Refusal> {
        self.record(node)?;
        if self.users.passwords.of_member(node) == logins {
            return Ok(Outcome::Unchanged);
        }
        let passwords = self.users.change_passwords();
        passwords.reports.insert(node, logins.clone());
        passwords.reports.retain(|node, own| self.nodes.contains_key(node) && *own != passwords.configured);
        let agreeing = passwords.reports.values().filter(|own| *own == logins).count();
        // The configuration files of most members may come from a template without a password. So passwords
        // that would let everybody log in take effect only if all members report them, not just a majority.
        let opens = logins.iter().any(|(user, own)| passwords.would_open(user, own));
        if agreeing * 2 <= self.nodes.len() || opens && agreeing < self.nodes.len() {
            return Ok(Outcome::Done);
        }
        let inherited = passwords.retired.clone();
        self.users.adopt_files(logins);
        if self.slots.assigned() == 0 && self.users.version == 0 {
            // The node is still being set up, so its earlier passwords are not retired.
            self.users.change_passwords().retired = inherited;
        }
        Ok(Outcome::Done)
    }

    pub(super) fn inherit_passwords(&mut self, passwords: &Passwords) -> Outcome {
        self.users.change_passwords().clone_from(passwords);
        Outcome::Done
    }
}

impl StoredUsers {
    /// Makes the passwords of the stored users the valid ones.
    pub fn adopt_stored(&mut self) {
        let mut valid =
            Logins::from_iter(self.passwords.valid.get(DEFAULT).map(|it| (DEFAULT.into(), it.clone())));
        valid.extend(logins_of(&self.rules));
        self.change_passwords().make_valid(valid);
    }

    /// Makes these passwords from the members' files the valid ones, unless they are retired or stored users
    /// override them. This may change the stored user `default`.
    pub fn adopt_files(&mut self, logins: &Logins) {
        let has_stored = self.version > 0;
        let stored_default = self.rules.get(DEFAULT).cloned();
        let passwords = self.change_passwords();
        let before = core::mem::replace(&mut passwords.configured, logins.clone());
        passwords.reports.retain(|_, own| own != logins);
        let mut valid = passwords.valid.clone();
        valid.retain(|user, _| has_stored || logins.contains_key(user));
        for (user, own) in logins.iter().filter(|(user, own)| before.get(*user) != Some(own)) {
            let mut wanted = passwords.unretired(user, own);
            let counts = match &stored_default {
                _ if user != DEFAULT => !has_stored,
                None => true,
                // The configuration files may contain a password only to protect nodes that have not joined
                // yet. So the files override the stored user only if they contain one of that user's
                // passwords.
                Some(rules) => {
                    let stored = passwords_in(rules);
                    let was_in_files = |it: &&alloc::string::String| {
                        before.get(DEFAULT).is_some_and(|all| all.contains(*it))
                    };
                    wanted.extend(stored.iter().filter(|it| !was_in_files(it)).cloned());
                    !stored.is_disjoint(own) && !own.contains(NOPASS)
                }
            };
            if counts && wanted.is_empty() == own.is_empty() {
                valid.insert(user.clone(), wanted);
            }
        }
        let of_default = valid.get(DEFAULT).filter(|it| Some(*it) != passwords.valid.get(DEFAULT)).cloned();
        passwords.make_valid(valid);
        if let Some((rules, wanted)) = stored_default.zip(of_default) {
            let users = [(DEFAULT.to_owned(), Some(with_passwords(&rules, &wanted)))].into();
            self.apply(&UsersChange { based_on: self.version, users });
        }
    }
}

#[cfg(test)]
mod tests {
    use alloc::format;

    use super::*;
    use crate::registry::change::Change;
    use crate::registry::passwords::{PasswordSet, RETIRED_MAX};
    use crate::testing::{apply_ok, cluster, node_id};

    fn report(registry: &mut Registry, members: &[u8], passwords: &str) {
        for member in members {
            let logins = [(DEFAULT.to_owned(), passwords_in(passwords))].into();
            registry.apply(&Change::ReportLogins { node: node_id(*member), logins });
        }
    }

    fn store(registry: &mut Registry, passwords: &str) {
        let rules = [(DEFAULT.to_owned(), format!("on sanitize-payload {passwords} ~* +@all"))].into();
        apply_ok(registry, Change::SetUsers(registry.users.change_to(&rules)));
    }

    #[test]
    fn no_order_of_reports_revives_a_password_or_lets_one_member_change_it() {
        const FILES: [&str; 4] = ["#a", "#a #b", "#b", "#c"];
        for (is_stored, mut order) in (0..12_usize.pow(4)).flat_map(|it| [(false, it), (true, it)]) {
            let mut registry = cluster(1, 2);
            report(&mut registry, &[1, 2, 3], "#a");
            if is_stored {
                store(&mut registry, "#a");
            }
            let (mut files, mut gone) = (["#a"; 3], PasswordSet::new());
            for _ in 0..4 {
                let (member, file) = (order % 3, FILES[order / 3 % 4]);
                (files[member], order) = (file, order / 12);
                let before = registry.users.passwords.valid[DEFAULT].clone();
                report(&mut registry, &[member as u8 + 1], file);
                let passwords = &registry.users.passwords;
                let valid = &passwords.valid[DEFAULT];
                gone.extend(before.difference(valid).cloned());
                assert!(*valid == before || files.iter().filter(|it| **it == file).count() > 1);
                assert!(!is_stored || passwords_in(&registry.users.rules[DEFAULT]) == *valid);
                for own in
                    files.map(|it| passwords.in_effect(DEFAULT, &passwords_in(it))).iter().chain([valid])
                {
                    assert!(!own.is_empty() && own.is_disjoint(&gone), "{files:?}: {passwords:?}");
                }
            }
        }
    }

    #[test]
    fn files_change_a_stored_password_only_if_they_name_it() {
        let mut registry = cluster(1, 2);
        report(&mut registry, &[1, 2, 3], "#first");
        store(&mut registry, "#leaked");
        for (files, stored) in [("#other", "#leaked"), ("#new #leaked", "#leaked #new"), ("#new", "#new")] {
            report(&mut registry, &[1, 2], files);
            assert_eq!(registry.users.rules[DEFAULT], format!("on sanitize-payload {stored} ~* +@all"));
        }
        let is_foreign = |own| registry.users.passwords.is_foreign(DEFAULT, &passwords_in(own));
        assert_eq!(["#other", "#first", "#new #next"].map(is_foreign), [true, false, false]);
        store(&mut registry, "#first");
        assert!(!registry.users.passwords.is_retired(DEFAULT, "#first"), "an operator has asked for it");
    }

    #[test]
    fn a_password_is_retired_also_after_a_time_without_one() {
        let mut registry = cluster(1, 2);
        ["#old", NOPASS, "#old", NOPASS].iter().for_each(|files| report(&mut registry, &[1, 2, 3], files));
        assert!(!registry.users.passwords.agrees_with(DEFAULT, &passwords_in("#old")));
        report(&mut registry, &[1, 2], "#new");
        assert_eq!(registry.users.passwords.retired, [(DEFAULT.to_owned(), "#old".to_owned())]);
    }

    #[test]
    fn only_the_files_of_all_members_remove_the_password() {
        let mut registry = cluster(1, 2);
        report(&mut registry, &[1, 2, 3], "#a");
        for member in 1..=3 {
            assert_eq!(registry.users.passwords.valid[DEFAULT], passwords_in("#a"));
            report(&mut registry, &[member], NOPASS);
        }
        assert!(registry.users.passwords.valid[DEFAULT].contains(NOPASS));
    }

    #[test]
    fn the_first_passwords_stay_retired_after_any_number_of_changes() {
        let mut registry = cluster(1, 2);
        (0..2 * RETIRED_MAX).for_each(|number| store(&mut registry, &format!("#{number}")));
        let passwords = &registry.users.passwords;
        assert!(passwords.is_retired(DEFAULT, "#0") && passwords.retired.len() == RETIRED_MAX);
    }
}
