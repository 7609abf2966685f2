//! The users in effect on this node. They come from the node's own files until users have been stored. A
//! cluster stores users in the registry, a lone node in its log. If the users do not include `default`, that
//! user is made from `requirepass`. A password in the files is ignored if the cluster has retired that
//! password.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use arc_swap::ArcSwap;
use holdfast_cluster::Registry;
use holdfast_cluster::registry::passwords::{
    Logins, NOPASS, PasswordSet, Passwords, logins_of, passwords_in, with_passwords,
};
use holdfast_cluster::registry::stored_users::{StoredUsers, UserRules};
use holdfast_ids::{DatabaseId, SlotId};
use holdfast_storage::keyspace::Keyspace;
use holdfast_storage::platform::locks::Mutex;
use holdfast_storage::slots::Slots;
use holdfast_storage::types::ValueRef;

use super::lines::{self, STORED_KEY};
use super::user::{DEFAULT, User, hash_of};
use crate::config::SharedConfig;

struct Entry {
    user: Arc<User>,
    /// The rules that `user` was built from.
    text: String,
    /// The table version in which this user was created.
    since: u64,
    /// This version of holdfast cannot parse `text`, so `user` has no permissions.
    is_unreadable: bool,
}

/// All users at one moment.
#[derive(Default)]
pub struct UserTable {
    /// Starts at 1 and grows with each new table in this process.
    pub version: u64,
    /// The table version in which the newest stored users or retired passwords arrived. 0 means that this
    /// node has received none yet.
    pub stored_since: u64,
    users: BTreeMap<String, Entry>,
    /// The ACL rules of all users. The user `default` is left out if it is derived from `requirepass`.
    pub rules: Arc<UserRules>,
}

impl UserTable {
    /// The user with this name.
    pub fn get(&self, name: &[u8]) -> Option<&Arc<User>> {
        Some(&self.users.get(str::from_utf8(name).ok()?)?.user)
    }

    /// The current state of the user that had this name in `version`. `None` if that user was deleted since,
    /// even if the name is in use again.
    pub fn same_as_in(&self, version: u64, name: &str) -> Option<&Arc<User>> {
        self.users.get(name).filter(|entry| entry.since <= version).map(|entry| &entry.user)
    }

    /// The user `default`.
    pub fn default_user(&self) -> &Arc<User> {
        &self.users[DEFAULT].user
    }

    fn ignores(&self, requirepass: &str) -> bool {
        let user = self.default_user();
        !requirepass.is_empty() && user.is_on() && !user.passwords.contains(&hash_of(requirepass.as_bytes()))
    }

    /// The users whose rules this version cannot read.
    pub fn unreadable(&self) -> Vec<&str> {
        self.users.iter().filter(|(_, entry)| entry.is_unreadable).map(|(name, _)| name.as_str()).collect()
    }

    /// The rules of all users, `default` included.
    pub fn all_rules(&self) -> UserRules {
        self.users.iter().map(|(name, entry)| (name.clone(), entry.text.clone())).collect()
    }
}

struct Sources {
    files: Arc<UserRules>,
    stored: Option<Arc<UserRules>>,
    stored_since: u64,
    /// `stored` comes from a cluster's registry, and not from this node's log.
    is_of_registry: bool,
    /// Ignore the stored users. Set by `users-from-file`, and cleared when the users are changed.
    prefers_files: bool,
    requirepass: String,
    requirepass_previous: String,
    /// The record of valid and retired passwords, once it is known.
    passwords: Option<Arc<Passwords>>,
    /// Whether this is a lone node (one without a cluster), which has to keep the record of valid and retired
    /// passwords in `passwords` up to date itself.
    is_alone: bool,
    /// On a lone node: the new rules that still have to be stored for the user `default`, because the node's
    /// configuration file has changed.
    new_default: Option<String>,
    /// The passwords in this node's files that were valid while this process was a member. The node keeps
    /// accepting them when the other members retire them, so that an operator can update one node after
    /// another with the old password.
    spared: Logins,
    /// The passwords in this node's files, for the users to which the files apply. The passwords of `default`
    /// are always included.
    own: Logins,
}

impl Sources {
    fn stored(&self) -> Option<&Arc<UserRules>> {
        self.stored.as_ref().filter(|_| !self.prefers_files)
    }

    fn has_stored_default(&self) -> bool {
        self.stored().is_some_and(|stored| stored.contains_key(DEFAULT))
    }

    /// Returns the rules `text` of a user from this node's files, with all retired passwords removed. If no
    /// password remains, or if the files would let a user that needs a password log in without one, the user
    /// gets the valid passwords instead. With `users-from-file`, the rules are returned unchanged.
    fn without_retired(&self, name: &str, text: String) -> String {
        let own = passwords_in(&text);
        let passwords = self.passwords.as_ref().filter(|_| !self.prefers_files);
        match passwords.map(|all| all.in_effect(name, &own)) {
            Some(other) if other != own => with_passwords(&text, &other),
            _ => text,
        }
    }

    fn in_effect(&self, name: &str, text: String) -> String {
        if self.spared.get(name) == Some(&passwords_in(&text)) {
            text
        } else {
            self.without_retired(name, text)
        }
    }

    /// Whether the passwords in this node's files (`own`) affect which passwords are valid.
    fn do_files_count(&self, all: &Passwords) -> bool {
        !self.prefers_files && !self.is_requirepass_void(all)
    }

    /// Whether `requirepass` has no effect. A `user default` line may have more passwords than `requirepass`,
    /// and changing `requirepass` does not revoke those.
    fn is_requirepass_void(&self, all: &Passwords) -> bool {
        let own = &self.own[DEFAULT];
        let is_valid = |password| all.valid.get(DEFAULT).is_some_and(|valid| valid.contains(password));
        let mut removed =
            all.configured.get(DEFAULT).into_iter().flat_map(|passwords| passwords.difference(own));
        self.has_stored_default()
            && self.files.get(DEFAULT).is_some_and(|line| passwords_in(line).is_superset(own))
            && (!self.requirepass_previous.is_empty() || removed.any(is_valid))
    }

    /// Whether a `user default` line has both `requirepass` and another of the `working` passwords. An
    /// operator who has changed `requirepass` would wrongly assume that the other password is retired.
    fn has_line_with_more(&self, working: &PasswordSet) -> bool {
        let own = format!("#{}", hash_of(self.requirepass.as_bytes()));
        let line = self.files.get(DEFAULT).map(|line| passwords_in(line)).unwrap_or_default();
        line.contains(&own) && line.intersection(working).any(|password| *password != own)
    }

    /// Updates a lone node's record of valid and retired passwords. It applies the same rules as a cluster
    /// with a single member would.
    fn update_record(&mut self) {
        let mut users =
            StoredUsers { passwords: self.passwords.take().unwrap_or_default(), ..Default::default() };
        if let Some(stored) = &self.stored {
            users.version = 1;
            users.rules = stored.clone();
            users.adopt_stored();
        }
        let mut next = users.clone();
        if self.do_files_count(&users.passwords) {
            next.adopt_files(&self.own);
        }
        self.new_default = next.rules.get(DEFAULT).filter(|_| next.version != users.version).cloned();
        // While new rules for `default` still wait to be written to the log, keep the old record of
        // passwords, so that the record never describes a change that the log lacks.
        self.passwords = Some(if self.new_default.is_some() { users.passwords } else { next.passwords });
    }

    /// Whether the files contain a password that an operator expects to work, but that is ignored.
    fn has_ignored_password(&self, all: &Passwords, is_on: impl Fn(&str) -> bool) -> bool {
        let is_retired =
            |password: &str| all.is_retired(DEFAULT, &format!("#{}", hash_of(password.as_bytes())));
        let changes_back = is_retired(&self.requirepass)
            && !self.requirepass_previous.is_empty()
            && !is_retired(&self.requirepass_previous);
        let is_stored = |name: &str| self.has_stored_default() || name != DEFAULT && self.stored().is_some();
        let is_ignored = |(name, own): (&String, &_)| {
            // If only this member's file has the password, the file may come from an old template. If the
            // files of all members have the password, assume that the operator wants it to work.
            let is_usual = all.reports.is_empty() && all.configured.get(name) == Some(own);
            let lacks = if is_stored(name) {
                all.is_foreign(name, own)
                    || name == DEFAULT
                        && all.valid.get(name).is_some_and(|passwords| passwords.contains(NOPASS))
            } else {
                is_usual && !all.agrees_with(name, own)
            };
            lacks && is_on(name) && !own.contains(NOPASS)
        };
        changes_back || self.own.iter().chain(&logins_of(&self.files)).any(is_ignored)
    }
}

/// The problems with the passwords in a node's files.
#[derive(Default)]
pub struct FilePasswords {
    /// Logins that work on the other members would fail on this node, or the files contain a new password
    /// that has no effect.
    pub differ: bool,
    /// One of the passwords in the files is retired.
    pub are_retired: bool,
}

/// The node's users. Reading takes no lock.
pub struct Users {
    table: ArcSwap<UserTable>,
    version: AtomicU64,
    sources: Mutex<Sources>,
    /// Notified when CONFIG SET changes `requirepass`. On a lone node, every other change of the users
    /// notifies it, too.
    pub password_changed: tokio::sync::Notify,
    /// A lone node holds this lock while it stores its record of passwords.
    pub storing: tokio::sync::Mutex<()>,
}

impl Users {
    /// The users in the node's files.
    ///
    /// # Errors
    /// What is wrong with the files.
    pub fn from_files(config: &SharedConfig) -> Result<Arc<Self>, String> {
        let snapshot = config.snapshot();
        let mut files = lines::read_configured(&snapshot, config.user_lines())?;
        lines::remove_plain_default(&mut files, &snapshot.requirepass);
        let prefers_files = snapshot.users_from_file;
        let requirepass = snapshot.requirepass.clone();
        let sources = Mutex::new(Sources {
            files: Arc::new(files),
            stored: None,
            stored_since: 0,
            is_of_registry: false,
            prefers_files,
            requirepass,
            requirepass_previous: snapshot.requirepass_previous.clone(),
            passwords: None,
            is_alone: false,
            new_default: None,
            spared: Logins::new(),
            own: Logins::new(),
        });
        let users = Self {
            table: ArcSwap::default(),
            version: AtomicU64::new(0),
            sources,
            storing: Default::default(),
            password_changed: Default::default(),
        };
        users.rebuild(&mut users.sources.lock());
        Ok(Arc::new(users))
    }

    /// The newest table.
    pub fn table(&self) -> Arc<UserTable> {
        self.table.load_full()
    }

    /// The newest table's version.
    #[inline]
    pub fn version(&self) -> u64 {
        self.version.load(Ordering::Acquire)
    }

    /// Puts the given stored users into effect on this node.
    pub fn follow(&self, stored: &Arc<UserRules>) {
        self.follow_from(stored, false);
    }

    fn follow_from(&self, stored: &Arc<UserRules>, is_of_registry: bool) {
        let mut sources = self.sources.lock();
        // A member's log may still contain its users from before it joined the cluster. Replacing those with
        // the registry's users does not count as a change.
        let was_of_registry = std::mem::replace(&mut sources.is_of_registry, is_of_registry);
        let is_first = sources.stored.is_none() || is_of_registry && !was_of_registry;
        if sources.stored.as_ref().is_some_and(|known| Arc::ptr_eq(known, stored) || known == stored) {
            return;
        }
        // A change of the stored users ends `users-from-file`: all nodes may have been started with it, and
        // another node may now have stored its users.
        sources.prefers_files &= is_first;
        let differs = |(name, text): &(&String, &String)| stored.get(*name) != Some(text);
        let ignored: Vec<&String> = sources.files.iter().filter(differs).map(|(name, _)| name).collect();
        if sources.prefers_files {
            tracing::warn!(
                "users-from-file is set: this node ignores the stored users. The next ACL change on this node replaces all stored users with this node's users. Remove the directive after that change"
            );
        } else if sources.stored.is_none() && !ignored.is_empty() {
            tracing::warn!(
                users = ?ignored,
                "the users in this node's files differ from the stored users (those saved in the data by ACL commands), and the stored users take precedence. ACL SAVE writes the stored users to aclfile, and ACL LOAD stores the users from aclfile. Without aclfile, CONFIG REWRITE writes the stored users to the configuration file"
            );
        }
        sources.stored = Some(stored.clone());
        sources.stored_since = self.version() + 1;
        self.rebuild(&mut sources);
    }

    /// Applies the users and the retired passwords from the cluster's registry. A node that has left its
    /// cluster keeps the cluster's users, because it would otherwise let everybody in.
    pub fn follow_registry(&self, registry: &Registry) {
        let mut sources = self.sources.lock();
        if registry.is_founded() && sources.passwords.as_ref() != Some(&registry.users.passwords) {
            sources.passwords = Some(registry.users.passwords.clone());
            // Raising this version makes the node check again all logins that it accepted before it had the
            // cluster's current users.
            sources.stored_since = self.version() + 1;
            self.rebuild(&mut sources);
        }
        drop(sources);
        if registry.users.version > 0 {
            self.follow_from(&registry.users.rules, true);
        }
    }

    /// The passwords from this node's files that are to be reported to the cluster. `registry` must not be
    /// older than the start of this process.
    pub fn logins_to_report(&self, registry: &Registry) -> Option<Logins> {
        let sources = &mut *self.sources.lock();
        // A new, empty node is the only member of its own cluster until it joins another one, so a registry
        // with one node does not count.
        if registry.nodes.len() > 1 && !sources.has_stored_default() {
            let valid = &registry.users.passwords.valid;
            let is_valid = |(name, own): &(String, _)| {
                valid.get(name).is_some_and(|passwords| passwords.is_superset(own))
            };
            sources.spared.extend(sources.own.clone().into_iter().filter(is_valid));
        }
        // The users of a former lone node are stored in the registry first. Otherwise storing them would
        // retire a new password in the node's file.
        let brings_users =
            registry.nodes.len() == 1 && registry.users.version == 0 && sources.stored.is_some();
        (sources.do_files_count(&registry.users.passwords) && !brings_users).then(|| sources.own.clone())
    }

    /// Switches to the mode of a lone node. `saved` is the record of passwords that the node has saved.
    pub fn go_alone(&self, saved: Arc<Passwords>) {
        let mut sources = self.sources.lock();
        sources.passwords = Some(saved);
        sources.is_alone = true;
        self.rebuild(&mut sources);
    }

    /// Uses the given record of valid and retired passwords. This node does not update the record itself.
    pub fn follow_record(&self, record: Arc<Passwords>) {
        let mut sources = self.sources.lock();
        sources.passwords = Some(record);
        self.rebuild(&mut sources);
    }

    /// Returns the record of passwords to use when a cluster member's directory is turned into that of a lone
    /// node. If the node's files contain no password, the existing password is not treated as removed.
    pub fn record_to_go_alone(&self) -> Arc<Passwords> {
        let sources = self.sources.lock();
        let mut record = Passwords::clone(&sources.passwords.clone().unwrap_or_default());
        let open = sources.own.clone().into_iter().filter(|(user, own)| record.would_open(user, own));
        let open = Logins::from_iter(open);
        record.configured.extend(open);
        Arc::new(record)
    }

    /// Returns the data that a lone node has to store: its record of valid and retired passwords, and the new
    /// rules for `default` if there are any.
    pub fn to_store(&self) -> Option<(Arc<Passwords>, Option<String>)> {
        let sources = self.sources.lock();
        Some((sources.passwords.clone().filter(|_| sources.is_alone)?, sources.new_default.clone()))
    }

    /// Compares the passwords in this node's files with the cluster's.
    pub fn file_passwords(&self) -> FilePasswords {
        let (sources, table) = (self.sources.lock(), self.table());
        // A line for `default`, as ACL SAVE writes it, overrides `requirepass`.
        let is_overridden = !sources.has_stored_default()
            && table.rules.contains_key(DEFAULT)
            && table.ignores(&sources.requirepass);
        let Some(all) = &sources.passwords else {
            return FilePasswords { differ: is_overridden, are_retired: false };
        };
        let is_retired =
            |name: &String| sources.own[name].iter().any(|password| all.is_retired(name, password));
        let is_on = |name: &str| table.get(name.as_bytes()).is_none_or(|user| user.is_on());
        let differs = |name: &String| {
            table.users.get(name).is_none_or(|own| !all.agrees_with(name, &passwords_in(&own.text)))
        };
        FilePasswords {
            differ: is_overridden
                || is_on(DEFAULT) && sources.has_line_with_more(&passwords_in(&table.users[DEFAULT].text))
                || sources.has_ignored_password(all, is_on)
                || !sources.has_stored_default()
                    && sources.own.iter().any(|(name, own)| all.would_open(name, own))
                || all.valid.keys().chain(table.users.keys()).filter(|name| is_on(name)).any(differs),
            are_retired: sources.own.keys().any(is_retired),
        }
    }

    /// The record of valid and retired passwords, as far as this node knows it.
    pub fn record(&self) -> Arc<Passwords> {
        self.sources.lock().passwords.clone().unwrap_or_default()
    }

    /// Whether the record of passwords shows that any user has been deleted. Deletions from before the record
    /// began are not detected.
    pub fn has_deleted_users(&self) -> bool {
        let all = self.record();
        all.retired.iter().any(|(user, _)| !all.valid.contains_key(user))
    }

    /// A digest of the permissions of the users from the files; empty if stored users apply.
    pub fn digest_of_files(&self) -> String {
        let sources = self.sources.lock();
        let rules = sources.files.iter().map(|(name, text)| (name.clone(), with_passwords(text, &[].into())));
        let digest = || hash_of(lines::text_of(&rules.collect()).as_bytes())[..8].to_owned();
        sources.stored().is_none().then(digest).unwrap_or_default()
    }

    /// A user's rules from this node's files, without retired passwords.
    pub fn without_retired(&self, name: &str, text: String) -> String {
        self.sources.lock().without_retired(name, text)
    }

    /// Whether the cluster has retired this password of `default`.
    pub fn is_retired(&self, password: &[u8]) -> bool {
        let rule = format!("#{}", hash_of(password));
        let sources = self.sources.lock();
        !sources.is_alone && sources.passwords.as_ref().is_some_and(|all| all.is_retired(DEFAULT, &rule))
    }

    /// Formats the users in `rules` as the lines of an ACL file or configuration file.
    ///
    /// # Errors
    /// When this version of holdfast cannot parse one of the users, because the node would not start with
    /// such a file.
    pub fn lines_to_save(&self, mut rules: UserRules) -> Result<String, String> {
        if let Some(name) = self.table().unreadable().first() {
            return Err(format!(
                "This version cannot read the user {name}, which another version of holdfast has stored: \
                 see holdfast status"
            ));
        }
        let sources = self.sources.lock();
        // A saved line for `default` would keep the previous password valid after `requirepass-previous` is
        // removed.
        if !sources.requirepass_previous.is_empty()
            && (sources.has_stored_default() || !sources.files.contains_key(DEFAULT))
        {
            rules.remove(DEFAULT);
        }
        Ok(lines::text_of(&rules))
    }

    /// Records that `aclfile` now contains only the stored users. Called after ACL LOAD or ACL SAVE.
    pub fn note_file_is_stored(&self) {
        let mut sources = self.sources.lock();
        if sources.stored().is_some() {
            Arc::make_mut(&mut sources.files).retain(|name, _| name == DEFAULT);
        }
    }

    /// Whether `users-from-file` makes this node ignore stored users or retired passwords.
    pub fn prefers_files(&self) -> bool {
        self.sources.lock().prefers_files
    }

    /// Switches to the users in the log, if it has any. During a full resync a replica keeps its previous
    /// users. The caller must not hold a slot.
    pub fn follow_log(&self, slots: &Slots) {
        // Apply the users while the slot is locked, so that older users never replace newer ones.
        slots.with(SlotId::default(), |slot| {
            if let Some(stored) = Self::in_log(slot.keyspace(DatabaseId::SYSTEM)) {
                self.follow(&Arc::new(stored));
            }
        });
    }

    /// Reads the stored users from `keys`, the system database of slot 0.
    pub fn in_log(keys: &Keyspace) -> Option<UserRules> {
        let Some(ValueRef::String(text)) = keys.peek(STORED_KEY, 0) else { return None };
        Some(lines::rules_of(text.bytes(&mut itoa::Buffer::new())))
    }

    /// Returns the users to which an ACL change made on this node is applied. These are the `stored` users,
    /// unless none are stored or `users-from-file` is in effect.
    pub fn base_of_change(&self, stored: Option<&UserRules>) -> UserRules {
        let sources = self.sources.lock();
        match stored {
            // Include `default`, because its password on this node may be the only one that the operator
            // knows.
            _ if sources.prefers_files && sources.passwords.is_some() => self.table().all_rules(),
            Some(stored) if !sources.prefers_files => stored.clone(),
            _ => self
                .table()
                .rules
                .iter()
                .map(|(name, text)| (name.clone(), sources.without_retired(name, text.clone())))
                .collect(),
        }
    }

    /// The stored users that this node applied last.
    pub fn stored(&self) -> Option<Arc<UserRules>> {
        self.sources.lock().stored.clone()
    }

    /// Stops preferring the node's files. Called when a change made on this node has been stored and applied.
    pub fn prefer_stored(&self) {
        let mut sources = self.sources.lock();
        if std::mem::take(&mut sources.prefers_files) {
            self.rebuild(&mut sources);
        }
    }

    /// Applies a password that was set with CONFIG SET requirepass to the user `default`.
    pub fn follow_password(&self, requirepass: &str) {
        let mut sources = self.sources.lock();
        requirepass.clone_into(&mut sources.requirepass);
        // An operator has set this password explicitly, so it is accepted even if it was retired earlier. A
        // retired password in a file is not accepted again.
        let asked = passwords_in(&User::from_passwords(requirepass, "").text());
        if let Sources { is_alone: true, passwords: Some(all), .. } = &mut *sources {
            let all = Arc::make_mut(all);
            all.retired.retain(|(user, password)| user != DEFAULT || !asked.contains(password));
            all.configured.remove(DEFAULT);
        } else if asked.contains(NOPASS) {
            sources.spared.insert(DEFAULT.to_owned(), asked);
        }
        self.rebuild(&mut sources);
        self.password_changed.notify_one();
    }

    fn rebuild(&self, sources: &mut Sources) {
        let plain = User::from_passwords(&sources.requirepass, &sources.requirepass_previous).text();
        sources.own = if sources.stored().is_some() { Logins::new() } else { logins_of(&sources.files) };
        sources.own.entry(DEFAULT.to_owned()).or_insert_with(|| passwords_in(&plain));
        if sources.has_stored_default() {
            sources.spared.clear();
        }
        if sources.is_alone {
            sources.update_record();
            self.password_changed.notify_one();
        }
        let of_files =
            sources.files.iter().map(|(name, text)| (name.clone(), sources.in_effect(name, text.clone())));
        let rules = sources.stored().cloned().unwrap_or_else(|| Arc::new(of_files.collect()));
        let before = self.table();
        let mut texts = UserRules::clone(&rules);
        texts.entry(DEFAULT.to_owned()).or_insert_with(|| sources.in_effect(DEFAULT, plain));
        let version = before.version + 1;
        let mut changed = Vec::new();
        let mut entry = |name: &String, text: String| {
            let known = before.users.get(name);
            let since = known.map_or(version, |known| known.since);
            if let Some(known) = known.filter(|known| known.text == text) {
                return Entry { user: known.user.clone(), text, since, is_unreadable: known.is_unreadable };
            }
            changed.push(name.clone());
            let user = User::from_text(name, &text).inspect_err(|why| {
                tracing::error!(
                    user = name,
                    %why,
                    "this user was stored by another version and cannot be read, so the user has no permissions on this node"
                );
            });
            let is_unreadable = user.is_err();
            Entry {
                user: Arc::new(user.unwrap_or_else(|_| User::new(name, false))),
                text,
                since,
                is_unreadable,
            }
        };
        let users: BTreeMap<String, Entry> =
            texts.into_iter().map(|(name, text)| (name.clone(), entry(&name, text))).collect();
        let deleted: Vec<&String> = before.users.keys().filter(|name| !users.contains_key(*name)).collect();
        if before.version > 0 && changed.len() + deleted.len() > 0 {
            tracing::info!(set = ?changed, ?deleted, "applied a change of the ACL users on this node");
        }
        self.table.store(Arc::new(UserTable { version, stored_since: sources.stored_since, users, rules }));
        self.version.store(version, Ordering::Release);
    }
}
