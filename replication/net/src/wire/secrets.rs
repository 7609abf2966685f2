//! The secrets that a node proves and accepts in a hello (the handshake of a connection).
//!
//! If `cluster-secret` is set, these are the configured secret and the secret that it replaces. A cluster on
//! one machine may run without `cluster-secret`. Two other secrets are then used instead:
//!
//! * The member key (`member_key.rs`). It does not depend on the users, so members can still connect after
//!   any change of the users, even a member that was down during the change.
//! * For nodes that want to join: the password that gives a client all permissions. Such a node is then told
//!   the member key. A node that may have missed a change of the users accepts no password.
//!
//! Proxies have secrets of their own, which open only the connections of proxies.

use std::collections::BTreeSet;
use std::fmt::{self, Debug};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use holdfast_ids::{ClusterId, NodeId};
use holdfast_storage::platform::locks::Mutex;
use serde::{Deserialize, Serialize};

use crate::platform;
use crate::wire::member_key::MemberKey;

/// Prefix that keeps a password's secret distinct from a `cluster-secret` and from the hash in ACL LIST.
const OF_PASSWORD: &[u8] = b"holdfast bus: password\0";

/// Returns the password that lets a node join at this moment, if there is one. It may be empty.
pub type JoinPassword = Arc<dyn Fn() -> Option<String> + Send + Sync>;

/// The configured secrets. The default value has none, so a node with it can connect to no other node.
#[derive(Clone, Default)]
pub struct Secrets {
    /// `cluster-secret`.
    pub current: Option<Vec<u8>>,
    /// The secret that `current` replaces. Nodes that know only this one can still connect, both ways.
    pub previous: Option<Vec<u8>>,
    /// Set if the member key and the join password are accepted: there is no `cluster-secret`, or it is just
    /// being introduced.
    pub join_password: Option<JoinPassword>,
    /// The secrets that the node accepts from proxies: `proxy-secret`, and the one that it replaces.
    pub of_proxies: Vec<Vec<u8>>,
}

impl<T: Into<Vec<u8>>> From<T> for Secrets {
    fn from(current: T) -> Self {
        Self { current: Some(current.into()), ..Self::default() }
    }
}

impl Debug for Secrets {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secrets")
    }
}

/// The cluster that a node belongs to, as the node states it in its handshake.
#[derive(Clone, Copy, Default, Debug, Serialize, Deserialize)]
pub struct Membership {
    /// The cluster.
    #[serde(with = "super::pack")]
    pub cluster: ClusterId,
    /// The cluster's member key. A cluster that was founded with `cluster-secret` has none.
    pub key: Option<MemberKey>,
}

/// A node's secrets, shared by all tasks that dial or listen.
#[derive(Clone, Debug)]
pub struct SharedSecrets(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    configured: Secrets,
    membership: Mutex<Membership>,
    /// Until this time, this node's ACL users are known to be current, so the join password is accepted.
    users_known_until_ms: AtomicU64,
    /// Nodes that have shown that they know `cluster-secret`.
    informed: Mutex<BTreeSet<NodeId>>,
}

impl SharedSecrets {
    /// Wraps the `configured` secrets for sharing between tasks.
    pub fn new(configured: Secrets) -> Self {
        let (membership, users_known_until_ms, informed) = Default::default();
        Self(Arc::new(Shared { configured, membership, users_known_until_ms, informed }))
    }

    /// Whether there is a `cluster-secret`.
    pub fn has_cluster_secret(&self) -> bool {
        self.0.configured.current.is_some()
    }

    /// Whether the member key and the join password are accepted as secrets.
    pub fn uses_member_key(&self) -> bool {
        self.0.configured.join_password.is_some()
    }

    /// All secrets that are valid at this moment, in order of preference.
    pub fn all(&self) -> Vec<Vec<u8>> {
        let Secrets { current, previous, join_password, of_proxies: _ } = &self.0.configured;
        let mut all: Vec<Vec<u8>> = current.iter().chain(previous).cloned().collect();
        if let Some(join_password) = join_password {
            let key = self.membership().key;
            all.extend(key.map(|key| key.0.to_vec()));
            // Without a member key, always accept the password: members need it to connect and learn the
            // current users.
            if key.is_none() || platform::now_ms() < self.0.users_known_until_ms.load(Ordering::Acquire) {
                all.extend(join_password().map(|password| [OF_PASSWORD, password.as_bytes()].concat()));
            }
        }
        all
    }

    /// The secrets that the node accepts from proxies, in order of preference.
    pub fn of_proxies(&self) -> &[Vec<u8>] {
        &self.0.configured.of_proxies
    }

    /// The cluster that this node is in.
    pub fn membership(&self) -> Membership {
        *self.0.membership.lock()
    }

    /// Sets the cluster that this node is in, and its key.
    pub fn set_membership(&self, membership: Membership) {
        *self.0.membership.lock() = membership;
    }

    /// Sets the time until which this node's ACL users are known to be current.
    pub fn rely_on_users_until(&self, until_ms: u64) {
        self.0.users_known_until_ms.store(until_ms, Ordering::Release);
    }

    /// Notes which secret `peer` has proved in a hello.
    pub fn note_hello(&self, peer: NodeId, secret: &[u8]) {
        let mut informed = self.0.informed.lock();
        if self.0.configured.current.as_deref() == Some(secret) {
            informed.insert(peer);
        } else {
            informed.remove(&peer);
        }
    }

    /// How many of `members` have not yet shown that they know the current `cluster-secret`, and so may know
    /// only a secret that is being replaced.
    pub fn count_uninformed(&self, members: impl Iterator<Item = NodeId>) -> usize {
        let is_replacing = self.0.configured.previous.is_some() || self.uses_member_key();
        let informed = self.0.informed.lock();
        if self.has_cluster_secret() && is_replacing {
            members.filter(|member| !informed.contains(member)).count()
        } else {
            0
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_password_counts_only_while_the_users_are_known_and_the_key_always() {
        let join_password: JoinPassword = Arc::new(|| Some("p".to_owned()));
        let secrets =
            SharedSecrets::new(Secrets { join_password: Some(join_password), ..Secrets::default() });
        let (key, password) = (vec![7; 32], [OF_PASSWORD, b"p"].concat());
        secrets.set_membership(Membership { key: Some(MemberKey([7; 32].into())), ..Membership::default() });
        assert_eq!(secrets.all(), std::slice::from_ref(&key));
        secrets.rely_on_users_until(u64::MAX);
        assert_eq!(secrets.all(), [key.clone(), password]);
        secrets.rely_on_users_until(platform::now_ms());
        assert_eq!(secrets.all(), [key]);
    }

    #[test]
    fn members_count_as_uninformed_until_they_prove_the_new_secret() {
        let members = [NodeId([1; 20]), NodeId([2; 20])];
        let secrets = SharedSecrets::new(Secrets { previous: Some(b"old".to_vec()), .."new".into() });
        secrets.note_hello(members[0], b"new");
        secrets.note_hello(members[1], b"old");
        assert_eq!(secrets.count_uninformed(members.into_iter()), 1);
        secrets.note_hello(members[1], b"new");
        assert_eq!(secrets.count_uninformed(members.into_iter()), 0);
    }
}
