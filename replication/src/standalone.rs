//! A lone node is a node that is in no cluster and no replica set. It has no bus and no replicas, and it
//! begins the epochs of its log without an election. It numbers the epochs as a cluster does, so that it can
//! later become a cluster's first member.
//!
//! If a lone node is started on the directory of a cluster member, the directory is read-only until an
//! operator sends REPLICAOF NO ONE. From then on, its log contains records that no other member holds. The
//! log's epochs mark the directory as detached, and no cluster accepts it any more.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use holdfast_cluster::Registry;
use holdfast_ids::{CommitLimit, Epoch, Lsn, TokenBase};
use holdfast_net::platform;
use holdfast_raft::offline::OfflineGroup;
use holdfast_storage::data_dir::EarlierStarts;
use holdfast_storage::log::{AppendError, reader};
use holdfast_storage::platform::locks::Mutex;
use holdfast_storage::store::Store;

use crate::stream::member::ShardMember;
use crate::stream::role::{ROLE_AGAIN_MS, RoleError, become_master, random_identity};

/// The role of a lone node.
pub struct Standalone {
    member: Arc<ShardMember>,
    is_read_only: AtomicBool,
    /// Held while the node becomes master, so that two clients do not begin two epochs.
    beginning: Mutex<()>,
}

impl Standalone {
    /// Whether the directory belongs to a cluster, so that a lone node only reads it.
    pub fn is_of_a_member(store: &Store) -> bool {
        store.directory().identity().in_group && !store.log().epoch().is_detached()
    }

    /// The newest registry in a member's directory. Waits for the disk.
    ///
    /// # Errors
    /// When the directory's metadata cannot be read.
    pub fn last_registry(store: &Store) -> Result<Registry, String> {
        let folder = store.directory().metadata();
        let boot = store.directory().boot();
        // Opening the log would create a new one, which would hide the loss of the old log from the next
        // start.
        if reader::open_segments(&folder).map_err(|error| error.to_string())?.segments.is_empty() {
            return Err(format!("{} is empty", folder.display()));
        }
        let group = OfflineGroup::open(&folder, boot);
        group.map(|group| group.known().registry.clone()).map_err(|error| error.to_string())
    }

    /// Makes the node master, unless it has the directory of a member. With a full disk it serves reads, and
    /// accepts writes as soon as there is room.
    ///
    /// # Errors
    /// When the data cannot be loaded, or the log has failed.
    pub fn start(store: Arc<Store>) -> Result<Arc<Self>, RoleError> {
        let is_of_a_member = Self::is_of_a_member(&store);
        store.slots().close_to_commands();
        let member = ShardMember::new(store, 0, u64::MAX);
        let this = Arc::new(Self { member, is_read_only: AtomicBool::new(false), beginning: Mutex::new(()) });
        if is_of_a_member {
            tracing::warn!(
                "serving reads only: this directory belongs to a node of a cluster, and stays read-only outside the cluster so that \
                 the node can rejoin. To allow writes, run REPLICAOF NO ONE; after that command the directory can never rejoin the \
                 cluster"
            );
            this.only_read();
            return Ok(this);
        }
        let epoch = this.epoch_at_start()?;
        match this.take_master_role(epoch) {
            Err(RoleError::Append(AppendError::NoSpace)) => {
                tracing::error!("the disk is full: this node takes no writes until there is room");
                let node = this.clone();
                platform::threads::spawn("first-epoch", move || {
                    node.become_master_when_there_is_room(epoch)
                })?;
            }
            result => result?,
        }
        Ok(this)
    }

    /// Whether the node serves a member's directory read-only. Clients see it as a replica then.
    #[inline]
    pub fn is_read_only(&self) -> bool {
        self.is_read_only.load(Ordering::Acquire)
    }

    /// Refuses writes. No checkpoint is completed either: the shard may have discarded the records at the end
    /// of this log.
    pub fn only_read(&self) {
        self.is_read_only.store(true, Ordering::Release);
        self.member.store.slots().close_to_commands();
        self.member.store.log().positions().set_commit_limit(CommitLimit::Nothing);
    }

    /// REPLICAOF NO ONE: detaches a member's directory from its cluster for good. Waits for the disk.
    ///
    /// # Errors
    /// When the log cannot be written. The directory stays read-only then.
    pub fn detach(&self) -> Result<(), RoleError> {
        let _beginning = self.beginning.lock();
        if self.is_read_only() {
            self.take_master_role(self.member.store.log().epoch().begin(1, random_identity()?).detached())
        } else {
            Ok(())
        }
    }

    /// Chooses the epoch for this run of the node. Each run begins an epoch with its own identity, because
    /// the directory may be one of several copies. The epoch's number is increased only if clients may have
    /// seen records that were lost in a power cut.
    fn epoch_at_start(&self) -> io::Result<Epoch> {
        let end = self.member.store.log().end();
        let is_new = self.member.store.directory().identity().earlier == EarlierStarts::default();
        Ok(match self.member.is_trusted() {
            true if is_new && end.lsn == Lsn::ZERO => end.epoch,
            true => end.epoch.branch(random_identity()?),
            false => end.epoch.begin(1, random_identity()?),
        })
    }

    fn take_master_role(&self, epoch: Epoch) -> Result<(), RoleError> {
        let store = &self.member.store;
        let tokens = TokenBase::of(epoch).at(platform::wall_clock_ms());
        become_master(&self.member, store.node_id(), store.shard_id(), |_| epoch, tokens)?;
        store.log().positions().set_commit_limit(CommitLimit::default());
        store.slots().open_to_commands();
        self.is_read_only.store(false, Ordering::Release);
        Ok(())
    }

    fn become_master_when_there_is_room(&self, epoch: Epoch) {
        loop {
            platform::threads::sleep(Duration::from_millis(ROLE_AGAIN_MS));
            match self.take_master_role(epoch) {
                Err(RoleError::Append(AppendError::NoSpace)) => {}
                Ok(()) | Err(RoleError::Append(AppendError::Ended)) => return,
                Err(error) => {
                    return tracing::error!(%error, "this node takes no writes: it could not become \
                        master after its disk was full. Restart the node");
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use holdfast_storage::store::StoreConfig;

    use super::*;

    fn open(directory: &tempfile::TempDir) -> Arc<Store> {
        Store::open(directory.path(), StoreConfig::default()).unwrap().0
    }

    #[test]
    fn each_start_begins_an_epoch_which_has_a_new_number_if_the_log_may_have_lost_its_end() {
        let directory = tempfile::tempdir().unwrap();
        let store = open(&directory);
        let start = || {
            assert!(!Standalone::start(store.clone()).unwrap().is_read_only());
            store.log().epoch()
        };
        assert_eq!(start(), Epoch::ZERO, "a new directory has no copy");
        store.log().start_epoch(Epoch(1).begin(0, 5), store.node_id(), 1).unwrap();
        let (first, second) = (start(), start());
        assert!(first < second && second.number() == Epoch(1));
        store.directory().mark_log_incomplete().unwrap();
        assert_eq!(start().number(), Epoch(2));
    }

    #[test]
    fn the_second_start_of_an_empty_directory_begins_an_epoch() {
        let directory = tempfile::tempdir().unwrap();
        drop(open(&directory));
        let store = open(&directory);
        Standalone::start(store.clone()).unwrap();
        assert!(store.log().epoch().identity().is_some());
    }

    #[test]
    fn a_members_directory_is_read_until_it_is_detached_and_then_stays_detached() {
        let directory = tempfile::tempdir().unwrap();
        let store = open(&directory);
        store.log().start_epoch(Epoch(7), store.node_id(), 1).unwrap();
        store.directory().set_in_group().unwrap();
        let node = Standalone::start(store.clone()).unwrap();
        assert!(node.is_read_only() && !store.slots().are_open_to_commands());
        node.detach().unwrap();
        node.detach().unwrap();
        assert!(!node.is_read_only() && store.slots().are_open_to_commands());
        assert_eq!(store.log().epoch().number(), Epoch(8));
        store.directory().mark_log_incomplete().unwrap();
        assert!(!Standalone::start(store.clone()).unwrap().is_read_only());
        assert!(store.log().epoch().is_detached() && store.log().epoch().number() == Epoch(9));
    }
}
