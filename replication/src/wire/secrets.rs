//! FORMAT: the secrets with which nodes prove that they belong together, and the file that keeps those that
//! are being replaced.
//!
//! Without `cluster-secret` the secret is made from the password. A password changes on one node after the
//! other, so a node accepts the secrets of earlier passwords until every member has shown in a hello that it
//! knows the current one. The file tells a node that is restarted with another password which secrets the
//! other members may still have. `cluster-secret` itself is not kept there.
//!
//! ```text
//! metadata/secrets    one secret a line, as a hello uses it, the current one first; without this file there was no password
//! ```

use std::collections::BTreeSet;
use std::fmt::{self, Debug};
use std::io::{self, ErrorKind};
use std::path::Path;
use std::sync::Arc;

use holdfast_ids::NodeId;
use holdfast_storage::data_dir::DataDir;
use holdfast_storage::platform::files;
use parking_lot::Mutex;
use ring::hmac;
use tokio::sync::watch;

const FILE: &str = "secrets";
/// A start of the metadata group's log removes files with such a name.
const NEW_FILE: &str = "secrets.new";
/// At most this many replaced secrets are accepted.
const PREVIOUS_MAX: usize = 6;
const OF_PASSWORD: &[u8] = b"holdfast bus: the secret of a password";

/// The secrets that nodes prove to know.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Secrets {
    /// `cluster-secret`, or without one the secret of the password; empty if there is neither.
    pub current: Vec<u8>,
    /// Secrets that are being replaced. This node lets in nodes that know only one of these, and they let
    /// this node in.
    pub previous: Vec<Vec<u8>>,
    /// There is no `cluster-secret`: the secret changes with the password.
    pub follows_password: bool,
}

impl<T: Into<Vec<u8>>> From<T> for Secrets {
    fn from(current: T) -> Self {
        Self { current: current.into(), ..Self::default() }
    }
}

impl Debug for Secrets {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secrets")
    }
}

impl Secrets {
    /// The secrets of a cluster node that has this password and no `cluster-secret`.
    pub fn of_password(password: &str) -> Self {
        Self { current: secret_of_password(password), previous: Vec::new(), follows_password: true }
    }

    /// All secrets, the current one first.
    pub fn all(&self) -> impl Iterator<Item = &Vec<u8>> {
        std::iter::once(&self.current).chain(&self.previous)
    }

    /// These secrets, and those that the other members may still have from before this node was started.
    ///
    /// # Errors
    /// When the file with the earlier ones cannot be read.
    pub fn with_earlier(mut self, directory: &DataDir) -> io::Result<Self> {
        if self.follows_password && directory.identity().in_group {
            let kept = read_file(&directory.metadata())?;
            let lines = kept.strip_suffix(b"\n").unwrap_or(&kept).split(|byte| *byte == b'\n');
            self.add_previous(lines.map(<[u8]>::to_vec));
        }
        Ok(self)
    }

    fn add_previous(&mut self, secrets: impl IntoIterator<Item = Vec<u8>>) {
        for secret in secrets {
            if !self.all().any(|known| *known == secret) {
                self.previous.push(secret);
            }
        }
        while self.previous.len() > PREVIOUS_MAX {
            // The oldest one stays, for members that have been away all the time.
            self.previous.remove(self.previous.len() - 2);
        }
    }
}

/// The secret of nodes with this password. Empty without a password.
pub fn secret_of_password(password: &str) -> Vec<u8> {
    if password.is_empty() {
        return Vec::new();
    }
    let tag = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, password.as_bytes()), OF_PASSWORD);
    tag.as_ref().iter().flat_map(|byte| format!("{byte:02x}").into_bytes()).collect()
}

fn read_file(metadata: &Path) -> io::Result<Vec<u8>> {
    match files::read(&metadata.join(FILE)) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(b"\n".to_vec()),
        read => read,
    }
}

/// A node's secrets, shared by all tasks that dial or listen.
#[derive(Clone)]
pub struct SharedSecrets(Arc<Shared>);

struct Shared {
    secrets: watch::Sender<Secrets>,
    /// Nodes that have shown that they know the current secret.
    informed: Mutex<BTreeSet<NodeId>>,
    /// Locked while the file is written.
    file: Mutex<()>,
}

impl Debug for SharedSecrets {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SharedSecrets")
    }
}

impl SharedSecrets {
    /// Shares these secrets.
    pub fn new(secrets: Secrets) -> Self {
        let (secrets, _) = watch::channel(secrets);
        Self(Arc::new(Shared { secrets, informed: Mutex::default(), file: Mutex::default() }))
    }

    /// The secrets of now.
    pub fn get(&self) -> Secrets {
        self.0.secrets.borrow().clone()
    }

    /// Reports when the current secret changes.
    pub fn changes(&self) -> watch::Receiver<Secrets> {
        self.0.secrets.subscribe()
    }

    /// New connections prove and accept only these secrets.
    pub fn set(&self, secrets: Secrets) {
        let mut informed = self.0.informed.lock();
        informed.clear();
        self.0.secrets.send_replace(secrets);
    }

    /// The password has changed: the secret is that of `secrets`, and the earlier ones are accepted until
    /// every member has it. Returns whether the secret is another one.
    pub fn follow_password(&self, mut secrets: Secrets) -> bool {
        let earlier = self.get();
        if !secrets.follows_password || secrets.current == earlier.current {
            return false;
        }
        secrets.add_previous(earlier.all().cloned());
        self.set(secrets);
        true
    }

    /// Notes what a hello with `peer` has shown, which began when the current secret was `current`: whether
    /// `peer` knows it.
    pub fn note_hello(&self, current: &[u8], peer: NodeId, knows_current: bool) {
        let mut informed = self.0.informed.lock();
        if self.0.secrets.borrow().current != current {
            return;
        }
        if knows_current {
            informed.insert(peer);
        } else {
            informed.remove(&peer);
        }
    }

    /// How many of these members may know only a secret that is being replaced.
    pub fn count_uninformed(&self, members: impl Iterator<Item = NodeId>) -> usize {
        let informed = self.0.informed.lock();
        match self.0.secrets.borrow().previous.is_empty() {
            true => 0,
            false => members.filter(|member| !informed.contains(member)).count(),
        }
    }

    /// Refuses the secrets of earlier passwords from now on if all `members` know the current one. Returns
    /// whether there were some.
    pub fn forget_earlier(&self, members: impl Iterator<Item = NodeId>) -> bool {
        let informed = self.0.informed.lock();
        let is_over = |secrets: &Secrets| secrets.follows_password && !secrets.previous.is_empty();
        if !is_over(&self.0.secrets.borrow()) || !members.into_iter().all(|member| informed.contains(&member))
        {
            return false;
        }
        // This is no news for those who wait for another secret.
        self.0.secrets.send_if_modified(|secrets| {
            secrets.previous.clear();
            false
        });
        true
    }

    /// Writes the secrets to the metadata group's directory, if they follow the password and the file has
    /// others.
    ///
    /// # Errors
    /// When the file cannot be written.
    pub fn keep(&self, metadata: &Path) -> io::Result<()> {
        let _writing = self.0.file.lock();
        let secrets = self.get();
        let bytes: Vec<u8> = secrets.all().flat_map(|secret| [secret, &b"\n"[..]].concat()).collect();
        if !secrets.follows_password || read_file(metadata)? == bytes {
            return Ok(());
        }
        let new = metadata.join(NEW_FILE);
        if files::exists(&new)? {
            files::remove_file(&new)?;
        }
        let file = files::create_new_private(&new)?;
        file.write_all_at(&bytes, 0)?;
        file.sync_all()?;
        files::rename(&new, &metadata.join(FILE))?;
        files::sync_directory(metadata)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ONE: NodeId = NodeId([1; 20]);
    const TWO: NodeId = NodeId([2; 20]);

    fn previous(secrets: &SharedSecrets) -> Vec<Vec<u8>> {
        secrets.get().previous
    }

    #[test]
    fn a_known_password_has_the_secret_and_the_file_that_it_had_in_version_1() {
        let directory = tempfile::tempdir().unwrap();
        let secrets = SharedSecrets::new(Secrets::of_password(""));
        secrets.keep(directory.path()).unwrap();
        assert!(!directory.path().join(FILE).exists(), "a node without a password keeps nothing");
        assert!(secrets.follow_password(Secrets::of_password("a password")));
        secrets.keep(directory.path()).unwrap();
        let known = "997604e93f8f0dba4a8a8084f0414b4a35cce7a44acaa689eced0e9ab88c7330\n\n";
        assert_eq!(std::fs::read_to_string(directory.path().join(FILE)).unwrap(), known);
    }

    #[test]
    fn an_earlier_secret_is_accepted_until_every_member_knows_the_new_one() {
        let (old, new) = (Secrets::of_password("old"), Secrets::of_password("new"));
        let secrets = SharedSecrets::new(old.clone());
        secrets.note_hello(&old.current, ONE, true);
        assert!(secrets.follow_password(new.clone()));
        assert!(!secrets.follow_password(new.clone()), "the same password is no change");
        let members = || [ONE, TWO].into_iter();
        assert!(!secrets.forget_earlier(members()), "what they knew before says nothing");
        secrets.note_hello(&old.current, ONE, true);
        secrets.note_hello(&new.current, TWO, true);
        assert_eq!(
            secrets.count_uninformed(members()),
            1,
            "the hello with node one began with the old secret"
        );
        assert!(!secrets.forget_earlier(members()));
        assert_eq!(previous(&secrets), [old.current]);
        secrets.note_hello(&new.current, ONE, true);
        assert!(secrets.forget_earlier(members()));
        assert_eq!((previous(&secrets).len(), secrets.count_uninformed(members())), (0, 0));
    }

    #[test]
    fn of_many_changes_the_oldest_secret_and_the_newest_ones_stay() {
        let secrets = SharedSecrets::new(Secrets::of_password(""));
        for number in 0..20 {
            secrets.follow_password(Secrets::of_password(&number.to_string()));
        }
        let previous = previous(&secrets);
        assert_eq!(previous.len(), PREVIOUS_MAX);
        assert_eq!((&previous[0], &previous[PREVIOUS_MAX - 1]), (&secret_of_password("18"), &Vec::new()));
    }
}
