//! Works on the metadata group's log while the node is stopped. It reads the log's state, and begins a new
//! group from that state when a majority of the voters is permanently lost.
//! [`holdfast_cluster::registry::recover`] builds the new registry.
//!
//! Only the directory `metadata/` changes, and only by appending records to its log. The node that begins the
//! new group gets one atomic batch of four records:
//! * Begin, with the new cluster's id, marks this node as the founder.
//! * Snapshot contains the new registry, and makes this node Raft's only member.
//! * Purge reaches up to the snapshot's index, which is one above the last existing entry.
//! * Vote is a vote for this node in the next term.
//!
//! Every other survivor gets two records: Begin (with the new cluster's id, but not as the founder) and
//! Synced (with the nodes that the survivor can ask). Readers ignore everything before a Begin.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;

use holdfast_cluster::Registry;
use holdfast_ids::{BootId, ClusterId, NodeId};
use holdfast_net::platform;
use holdfast_net::wire::body;
use openraft::{CommittedLeaderId, EntryPayload, LogId, Membership, StoredMembership, Vote};

use super::error::GroupError;
use super::log_store::{Group, LogStore, Record, StoredSnapshot};
use crate::messages::{PackedRegistry, RaftMember, raft_id};

/// What a node's log of the metadata group holds.
#[derive(Clone, Debug)]
pub struct KnownMetadata {
    /// The group whose log this is.
    pub group: Option<Group>,
    /// The registry after applying every entry in the log. This includes entries that this node does not know
    /// to be committed, because a committed change must not be left out. If the registry from registry sync
    /// is newer, that registry is used instead.
    pub registry: Registry,
    /// Term and index of the last entry that is in the registry.
    pub last: Option<(u64, u64)>,
    /// Raft's voters; two sets if they were being changed.
    pub voting: Vec<BTreeSet<NodeId>>,
    /// When the newest entry was written, ms since 1970; 0 if the log is empty.
    pub written_ms: u64,
}

impl KnownMetadata {
    /// Whether `nodes` are a majority and can continue without recovery. Raft's voters follow the registry's
    /// a moment later, so majorities of both are needed.
    pub fn has_quorum_with(&self, nodes: &BTreeSet<NodeId>) -> bool {
        let is_majority = |of: &BTreeSet<NodeId>| of.intersection(nodes).count() * 2 > of.len();
        is_majority(&self.registry.voters) && self.voting.iter().all(is_majority)
    }
}

/// The log of a stopped node. The lock of the data directory protects it.
pub struct OfflineGroup {
    store: LogStore,
    known: KnownMetadata,
}

impl OfflineGroup {
    /// Opens the log in `directory`. The caller has to hold the lock of the data directory.
    ///
    /// # Errors
    /// When the log is damaged or cannot be read. The error says where.
    pub fn open(directory: &Path, boot: BootId) -> Result<Self, GroupError> {
        let store = LogStore::open(directory, boot)?;
        let known = read_known(&store)?;
        Ok(Self { store, known })
    }

    /// What the log holds.
    pub fn known(&self) -> &KnownMetadata {
        &self.known
    }

    /// Begins the group of another cluster with `registry`, and with `me` as its only voter, durably.
    ///
    /// # Errors
    /// When the log cannot be written. Then it is either unchanged, or holds the whole new group.
    pub fn begin_group(&mut self, me: NodeId, registry: &Registry) -> Result<(), GroupError> {
        let id = raft_id(me);
        let term_known = self.store.vote().map_or(0, |vote| vote.leader_id().term);
        let (last_term, last_index) = self.known.last.unwrap_or_default();
        let term = term_known.max(last_term) + 1;
        let last = LogId::new(CommittedLeaderId::new(term, id), last_index + 1);
        let nodes = BTreeMap::from([(id, RaftMember::new(me))]);
        let membership = Membership::new(vec![BTreeSet::from([id])], nodes);
        let membership = StoredMembership::new(Some(last), membership);
        let snapshot = StoredSnapshot::new(registry, Some(last), membership).map_err(GroupError::raft)?;
        let group = Group { cluster: registry.cluster, founder: true };
        let begun = self.store.begin_with(group, snapshot, Vote::new(term, id));
        platform::run_alone(begun).map_err(GroupError::raft)?.map_err(GroupError::from)
    }

    /// Leaves the present group for that of `cluster`, without any data. The new group's leader, or another
    /// member, sends everything.
    ///
    /// # Errors
    /// When the log cannot be written.
    pub fn join_group(&mut self, cluster: ClusterId) -> Result<(), GroupError> {
        let nodes: Vec<_> = self.known.registry.nodes.values().cloned().collect();
        let begun = self.store.begin_knowing(Group { cluster, founder: false }, &nodes);
        platform::run_alone(begun).map_err(GroupError::raft)?.map_err(GroupError::from)
    }
}

/// Checks that this version can read a record of the group's log.
///
/// # Errors
/// Why it cannot.
pub fn check_readable(record: &[u8]) -> Result<(), body::BodyError> {
    body::decode::<Record>(record).map(drop)
}

fn read_known(store: &LogStore) -> Result<KnownMetadata, GroupError> {
    let snapshot = store.snapshot();
    let mut registry = match &snapshot {
        Some(snapshot) => body::decode::<PackedRegistry>(&snapshot.registry).map_err(io::Error::other)?.0,
        None => Registry::default(),
    };
    let mut membership = snapshot.as_ref().map(|snapshot| snapshot.meta.last_membership.membership().clone());
    let mut last = snapshot.and_then(|snapshot| snapshot.meta.last_log_id);
    for entry in store.entries() {
        if Some(entry.log_id) <= last {
            continue; // In the snapshot already.
        }
        last = Some(entry.log_id);
        match &entry.payload {
            // A refused change is ignored: the group refused it too.
            EntryPayload::Normal(change) => drop(registry.apply(&change.0)),
            EntryPayload::Membership(newer) => membership = Some(newer.clone()),
            EntryPayload::Blank => {}
        }
    }
    if let Some(synced) = store.synced().filter(|synced| synced.registry.is_founded() && synced.entry > last)
    {
        (registry, last) = (Registry::clone(&synced.registry), synced.entry);
        membership = None;
    }
    let voting = membership.map_or_else(Vec::new, |membership| {
        let nodes =
            |ids: &BTreeSet<u64>| ids.iter().filter_map(|id| Some(membership.get_node(id)?.node())).collect();
        membership.get_joint_config().iter().map(nodes).collect()
    });
    let last = last.map(|last| (last.leader_id.term, last.index));
    Ok(KnownMetadata { group: store.group(), registry, last, voting, written_ms: store.newest_entry_ms() })
}
