//! Makes Raft's membership follow the registry. The nodes that are in the metadata group
//! ([`holdfast_cluster::Registry::is_in_group`]) are at least learners, the registry's voters are Raft's
//! voters, and all other nodes are removed. The former voters keep voting until the registry has confirmed
//! the new ones. The leader changes the membership one step at a time, and retries after each change and
//! periodically.

use std::collections::{BTreeMap, BTreeSet};

use holdfast_net::platform;
use openraft::storage::RaftLogStorage;
use openraft::{ChangeMembers, EntryPayload, Raft, StorageError, Vote};

use super::log_store::LogStore;
use super::member_progress::MemberProgress;
use super::publisher::{Decided, GroupState, Publisher};
use super::raft_state::Metrics;
use super::settings::Settings;
use crate::messages::{RaftMember, TypeConfig, raft_id};

/// A voter that is at most this many entries behind the leader counts as up to date.
const BEHIND_MAX: u64 = 500;
/// A member that is removed gets this long to learn of its removal.
const LEAVING_MS: u64 = 10_000;

/// The next change of Raft's membership.
#[derive(PartialEq, Eq, Debug)]
enum Step {
    Add(u64, RaftMember),
    Voters(BTreeSet<u64>),
    Remove(BTreeSet<u64>),
}

/// The Raft members that must leave the metadata group. Each has the time at which this was noticed, and the
/// index of the last entry that was applied at that time. These members should first learn that they were
/// forgotten, or that they must fetch the registry from other members from now on. So each member is removed
/// only when it knows that this entry is committed, or after [`LEAVING_MS`].
type LeavingMembers = BTreeMap<u64, (u64, u64)>;

/// The next step that brings Raft's membership closer to the registry, if one is needed.
fn next_step(
    metrics: &Metrics,
    Decided { state: GroupState { registry, .. }, entry }: &Decided,
    progress: &MemberProgress,
    leaving: &mut LeavingMembers,
    now_ms: u64,
) -> Option<Step> {
    if metrics.current_leader != Some(metrics.id) || !registry.is_founded() {
        leaving.clear();
        return None;
    }
    let membership = metrics.membership_config.membership();
    let in_group = registry.nodes.keys().filter(|node| registry.is_in_group(**node));
    let wanted: BTreeMap<u64, RaftMember> =
        in_group.map(|&node| (raft_id(node), RaftMember::new(node))).collect();
    if let Some((&id, member)) = wanted.iter().find(|(id, _)| membership.get_node(id).is_none()) {
        return Some(Step::Add(id, member.clone()));
    }
    let voters: BTreeSet<u64> = registry.voters.iter().map(|&node| raft_id(node)).collect();
    let lost = progress.lost();
    let lost: BTreeSet<u64> = membership.nodes().map(|(&id, _)| id).filter(|id| lost.contains(id)).collect();
    if !lost.is_empty() {
        // Members that have lost their logs leave the group, and rejoin it empty. If they stayed voters, they
        // might elect a leader that lacks the entries that they have lost.
        let others: BTreeSet<u64> = voters.difference(&lost).copied().collect();
        let vote = membership.get_joint_config()[..] != [others.clone()];
        return if vote {
            (!others.is_empty()).then_some(Step::Voters(others))
        } else {
            Some(Step::Remove(lost))
        };
    }
    let newest = metrics.last_log_index.unwrap_or(0);
    let has = |id: u64| {
        let matched = metrics.replication.as_ref()?.get(&id)?.as_ref()?;
        Some(matched.index)
    };
    if membership.get_joint_config()[..] != [voters.clone()] {
        if !registry.group_may_follow() {
            return None;
        }
        // Change the voters only if most of the new voters are up to date, because otherwise nothing could be
        // committed.
        let up_to_date =
            |id: u64| id == metrics.id || has(id).is_some_and(|index| index + BEHIND_MAX >= newest);
        let ready = voters.iter().filter(|&&id| up_to_date(id)).count();
        let can = !voters.is_empty() && ready * 2 > voters.len();
        return can.then_some(Step::Voters(voters));
    }
    leaving.retain(|id, _| !wanted.contains_key(id) && membership.get_node(id).is_some());
    // Raft's own report may still lack the entry that removed the members from the group.
    let applied = metrics.last_applied.max(*entry).map_or(0, |applied| applied.index);
    for (&id, _) in membership.nodes().filter(|(id, _)| !wanted.contains_key(id)) {
        leaving.entry(id).or_insert((now_ms, applied));
    }
    let known = progress.known_committed();
    let can_go = |id: u64, since_ms: u64, upto: u64| {
        id == metrics.id
            || known.get(&id).is_some_and(|&index| index >= upto)
            || now_ms - since_ms > LEAVING_MS
    };
    let gone: BTreeSet<u64> =
        leaving.iter().filter(|&(&id, &(since, upto))| can_go(id, since, upto)).map(|(&id, _)| id).collect();
    (!gone.is_empty()).then_some(Step::Remove(gone))
}

/// Called before Raft starts. Removes the log entry by which this node, as leader, removed itself from the
/// voters, unless that entry is known to be committed. If the entry stayed and no other member had it, this
/// node would neither stand for election nor vote for a member with a shorter log, although the other members
/// may still need its vote. Removing the entry loses nothing, because from that entry on, this node was not
/// part of any commit quorum.
///
/// # Errors
/// When the log cannot be written.
#[expect(clippy::result_large_err, reason = "the error type is openraft's")]
pub async fn undo_own_removal(store: &mut LogStore, me: u64) -> Result<(), StorageError<u64>> {
    let in_snapshot = store.snapshot().and_then(|snapshot| snapshot.meta.last_log_id);
    let committed = store.read_committed().await?.max(in_snapshot);
    let entries = store.entries();
    let own = entries.iter().rev().take_while(|entry| entry.log_id.leader_id.node_id == me);
    // Only one membership change is in progress at a time, so all changes before the last one are committed.
    let last_change =
        own.filter(|entry| Some(entry.log_id) > committed).find_map(|entry| match &entry.payload {
            EntryPayload::Membership(new) => Some((entry.log_id, new.voter_ids().any(|voter| voter == me))),
            _ => None,
        });
    let (Some((removal, false)), Some(vote)) = (last_change, store.vote()) else { return Ok(()) };
    // This node must not resume as leader: it would write other entries with the same ids.
    store.save_vote(&Vote { committed: false, ..vote }).await?;
    store.truncate(removal).await
}

/// While this node leads, keeps Raft's membership in line with the registry.
pub async fn follow(
    raft: Raft<TypeConfig>,
    publisher: Publisher,
    progress: MemberProgress,
    settings: Settings,
) {
    let metrics = raft.metrics();
    let mut group_state = publisher.watch();
    let mut leaving = LeavingMembers::new();
    loop {
        group_state.borrow_and_update();
        let now = metrics.borrow().clone();
        let step = next_step(&now, &publisher.newest(), &progress, &mut leaving, platform::now_ms());
        if let Some(step) = step {
            tracing::debug!(?step, "updating Raft's membership to match the registry");
            let done = match step {
                Step::Add(id, member) => raft.add_learner(id, member, false).await,
                Step::Voters(voters) => raft.change_membership(voters, true).await,
                Step::Remove(gone) => {
                    let remove = ChangeMembers::RemoveNodes(gone.clone());
                    raft.change_membership(remove, false).await.inspect(|_| progress.forget(&gone))
                }
            };
            match done {
                Ok(_) => continue,
                Err(error) => {
                    tracing::debug!(%error, "Raft's membership could not be updated to match the registry yet")
                }
            }
        }
        // Poll Raft's metrics at this interval instead of watching them, because they change all the time.
        let pause_ms = settings.heartbeat_ms();
        if let Some(Err(_)) = platform::within_ms(pause_ms, group_state.changed()).await {
            return;
        }
    }
}
