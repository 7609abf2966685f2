//! The user that a client is logged in as, and how ACL changes affect that login.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, LazyLock};

use holdfast_protocol::command_table::CommandId;

use super::Session;
use crate::acl::{Subject, User, UserTable, Users};
use crate::client::pubsub::SubscriptionKind;
use crate::client::writer_numbers::Grant;

/// The credential that a client has logged in with.
#[derive(Clone)]
pub enum Proof {
    /// The password with this hash; empty for none.
    Password(Arc<str>),
    /// A certificate with the user's name.
    Certificate,
}

impl Proof {
    /// Whether this credential is currently valid for `user`.
    pub fn fits(&self, user: &User) -> bool {
        match self {
            Self::Password(hash) => user.accepts(hash),
            Self::Certificate => user.is_on(),
        }
    }
}

/// A client's user.
#[derive(Clone)]
pub struct Login {
    /// The user, with its permissions as of `version`. It is `default` until the client logs in.
    pub user: Arc<User>,
    /// The version of the table that `user` is from.
    pub version: u64,
    /// Whether the client has shown a password, or needs none.
    pub is_authenticated: bool,
    /// Whether this node is cut off from its cluster, and so may have missed ACL changes.
    pub is_in_doubt: bool,
    /// The credential of a login that was accepted while this node's users may have been stale. It must match
    /// the newer users, too.
    on_trial: Option<Proof>,
    /// True if none of the fields above requires a check before a command.
    needs_no_check: bool,
    /// Whether the connection must be closed, because its user was deleted or has lost the permission for
    /// messages that the client receives.
    has_ended: bool,
}

impl Login {
    /// The login for requests that nodes make, not clients. It has all permissions.
    pub fn for_node() -> Self {
        static USER: LazyLock<Arc<User>> = LazyLock::new(|| Arc::new(User::from_password("")));
        Self::of(USER.clone(), 0, true)
    }

    /// The login of a client that has just connected. `is_sure` says whether this node's users are known to
    /// be up to date.
    pub fn for_new_client(users: &Users, is_sure: bool) -> Self {
        let table = users.table();
        let is_open = table.default_user().is_open();
        Self {
            on_trial: (is_open && !is_sure).then(|| Proof::Password(Arc::default())),
            ..Self::of(table.default_user().clone(), table.version, is_open)
        }
    }

    fn of(user: Arc<User>, version: u64, is_authenticated: bool) -> Self {
        let needs_no_check = is_authenticated && user.has_all_permissions();
        Self {
            user,
            version,
            is_authenticated,
            is_in_doubt: false,
            on_trial: None,
            needs_no_check,
            has_ended: false,
        }
    }

    /// Whether the client may run any command.
    #[inline]
    pub fn needs_no_check(&self) -> bool {
        self.needs_no_check
    }

    /// Whether the login is provisional, and must be checked again when newer stored users arrive.
    #[inline]
    pub fn is_on_trial(&self) -> bool {
        self.on_trial.is_some()
    }

    /// Makes a provisional login final. Called when its credential has been checked against the up-to-date
    /// users.
    pub fn end_trial(&mut self) {
        self.on_trial = None;
    }

    /// Records whether this node may have missed changes of the users.
    #[inline]
    pub fn set_in_doubt(&mut self, is_in_doubt: bool) {
        if self.is_in_doubt != is_in_doubt {
            self.is_in_doubt = is_in_doubt;
            self.needs_no_check = !is_in_doubt && self.is_authenticated && self.user.has_all_permissions();
        }
    }
}

impl Session {
    /// Logs the client in as `user` from `table`. `on_trial` holds its credential for a later check if this
    /// node's users may be stale.
    pub fn log_in(&mut self, table: &UserTable, user: &Arc<User>, on_trial: Option<Proof>) {
        self.audited_streams.clear();
        self.set_login(Login { on_trial, ..Login::of(user.clone(), table.version, true) });
    }

    pub(super) fn set_login(&mut self, mut login: Login) {
        login.set_in_doubt(self.login.is_in_doubt);
        self.info.is_logged_in.store(login.is_authenticated, Relaxed);
        self.info.user.set(login.user.name.clone());
        self.login = login;
        self.writer = Grant::default();
    }

    /// Updates the login to the user's newest permissions. Returns `false` if the connection must be closed,
    /// in which case it gets no more messages.
    #[inline]
    pub fn follow_users(&mut self, users: &Users) -> bool {
        if self.login.version != users.version() {
            self.take_table(&users.table());
        }
        !self.login.has_ended
    }

    #[cold]
    fn take_table(&mut self, table: &UserTable) {
        let user = table.same_as_in(self.login.version, &self.login.user.name);
        let on_trial = self.login.on_trial.clone();
        let user = user.filter(|user| {
            table.stored_since <= self.login.version || on_trial.as_ref().is_none_or(|proof| proof.fits(user))
        });
        match user.filter(|user| {
            !self.login.has_ended && (Arc::ptr_eq(user, &self.login.user) || self.may_continue_as(user))
        }) {
            Some(user) => {
                // The password may have been removed since the client has connected.
                let is_authenticated = self.login.is_authenticated || user.is_open();
                self.set_login(Login {
                    on_trial,
                    ..Login::of(user.clone(), table.version, is_authenticated)
                });
            }
            None => self.login.has_ended = true,
        }
    }

    fn may_continue_as(&self, user: &User) -> bool {
        let id = CommandId::Monitor;
        let monitor = Subject { id, spec: id.spec(), args: &[&b"monitor"[..]], database: self.database };
        let may_hear = |kind| {
            self.subscriptions
                .of(kind)
                .iter()
                .all(|name| user.may_hear(name, kind == SubscriptionKind::Pattern))
        };
        SubscriptionKind::ALL.into_iter().all(may_hear)
            && (!self.info.is_monitor.load(Relaxed) || user.check(&monitor).is_ok())
    }
}
