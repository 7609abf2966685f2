//! A lone node: one without a cluster and without a replica set. It has no bus and no replicas, and begins
//! the epochs of its log by itself. It numbers them as a cluster does, so that it can become a cluster's
//! first member.
//!
//! A member's directory is read-only until an operator sends REPLICAOF NO ONE. From then on its log has
//! records that no other member has. The log's epochs mark it as detached, and no cluster accepts the
//! directory any more.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use holdfast_ids::{CommitLimit, Epoch};
use holdfast_net::platform;
use holdfast_storage::log::AppendError;
use holdfast_storage::store::Store;
use parking_lot::Mutex;

use crate::stream::member::ShardMember;
use crate::stream::role::{ROLE_AGAIN_MS, RoleError, begin_to_lead};

/// A member's directory that was detached from its cluster uses epochs from this one upward. All other
/// directories use lower epochs.
pub(crate) const FIRST_DETACHED_EPOCH: Epoch = Epoch(1 << 32);
/// A node with psync replicas skips a random number of epochs at each start, fewer than this.
const LEAP_MAX: u32 = 1 << 11;

/// The role of a lone node.
pub struct Standalone {
    member: Arc<ShardMember>,
    is_read_only: AtomicBool,
    /// Held while the node begins to lead, so that two clients do not begin two epochs.
    beginning: Mutex<()>,
}

impl Standalone {
    /// Lets the node lead, unless it has the directory of a member. With a full disk it serves reads, and
    /// leads as soon as there is room.
    ///
    /// # Errors
    /// When the data cannot be loaded, or the log has failed.
    pub fn start(store: Arc<Store>) -> Result<Arc<Self>, RoleError> {
        let is_of_a_member =
            store.directory().identity().in_group && store.log().epoch() < FIRST_DETACHED_EPOCH;
        store.slots().close_to_commands();
        let member = ShardMember::new(store, 0, u64::MAX);
        let this = Arc::new(Self { member, is_read_only: AtomicBool::new(false), beginning: Mutex::new(()) });
        if is_of_a_member {
            tracing::warn!(
                "this directory belongs to a node of a cluster, so without the cluster it is only read, and the node can go back. REPLICAOF NO \
                 ONE lets clients write; after that the cluster does not take the directory any more"
            );
            this.only_read();
            return Ok(this);
        }
        let epoch = this.epoch_at_start()?;
        match this.lead(epoch) {
            Err(RoleError::Append(AppendError::NoSpace)) => {
                tracing::error!("the disk is full: this node takes no writes until there is room");
                let node = this.clone();
                platform::threads::spawn("first-epoch", move || node.lead_when_there_is_room(epoch))?;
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
        match self.is_read_only() {
            true => self.lead(detached_epoch(self.member.store.log().epoch(), chance()?)),
            false => Ok(()),
        }
    }

    /// The log keeps its epoch, unless others may have seen records that it now lacks: clients before a power
    /// cut, or a psync replica if this directory is a restored backup.
    fn epoch_at_start(&self) -> io::Result<Epoch> {
        let store = &self.member.store;
        let (last, is_followed) = (store.log().epoch(), store.slots().has_psync_replica_notes());
        Ok(match () {
            () if self.member.is_trusted() && !is_followed => last,
            () if last >= FIRST_DETACHED_EPOCH => detached_epoch(last, chance()?),
            // Skip ahead: if this is a restored backup, the original node may have used the next epoch
            // already, and sent its records to a psync replica.
            () if is_followed => Epoch(last.next().0 + u64::from(chance()? % LEAP_MAX)),
            () => last.next(),
        })
    }

    fn lead(&self, epoch: Epoch) -> Result<(), RoleError> {
        let store = &self.member.store;
        begin_to_lead(&self.member, store.node_id(), store.shard_id(), epoch)?;
        store.log().positions().set_commit_limit(CommitLimit::default());
        store.slots().open_to_commands();
        self.is_read_only.store(false, Ordering::Release);
        Ok(())
    }

    fn lead_when_there_is_room(&self, epoch: Epoch) {
        loop {
            platform::threads::sleep(Duration::from_millis(ROLE_AGAIN_MS));
            match self.lead(epoch) {
                Err(RoleError::Append(AppendError::NoSpace)) => {}
                Ok(()) | Err(RoleError::Append(AppendError::Ended)) => return,
                Err(error) => return tracing::error!(%error, "this node takes no writes: start it again"),
            }
        }
    }
}

fn chance() -> io::Result<u32> {
    let mut bytes = [0; 4];
    platform::random::fill(&mut bytes)?;
    Ok(u32::from_le_bytes(bytes))
}

/// The epoch after `last` of a detached directory. The upper 32 bits are a counter. The lower 32 are random,
/// because two members of one shard may be detached at the same LSN.
fn detached_epoch(last: Epoch, chance: u32) -> Epoch {
    let counted = if last >= FIRST_DETACHED_EPOCH { last.0 >> 32 } else { last.0 };
    Epoch(((counted + 1) << 32) | u64::from(chance))
}

#[cfg(test)]
mod tests {
    use holdfast_storage::store::StoreConfig;

    use super::*;

    fn open(directory: &tempfile::TempDir) -> Arc<Store> {
        Store::open(directory.path(), StoreConfig::default()).unwrap().0
    }

    #[test]
    fn a_lone_node_begins_the_next_epoch_only_if_its_log_may_have_lost_its_end() {
        let directory = tempfile::tempdir().unwrap();
        let store = open(&directory);
        for (is_cut, epoch) in [(false, 0), (true, 1), (false, 1), (true, 2)] {
            if is_cut {
                store.directory().mark_log_incomplete().unwrap();
            }
            assert!(!Standalone::start(store.clone()).unwrap().is_read_only());
            assert_eq!(store.log().epoch(), Epoch(epoch));
        }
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
        assert_eq!(store.log().epoch().0 >> 32, 8);
        store.directory().mark_log_incomplete().unwrap();
        assert!(!Standalone::start(store.clone()).unwrap().is_read_only());
        assert_eq!(store.log().epoch().0 >> 32, 9);
    }
}
