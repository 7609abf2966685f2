//! The status of the replicas and the in-sync set, for clients: what a write waits for, and which replicas
//! are out of the set and why. The status is computed only when a client asks, so that it does not slow down
//! acknowledgements.

use std::collections::BTreeSet;

use holdfast_cluster::gossip::view::Health;
use holdfast_cluster::in_sync::evidence::Blame;
use holdfast_cluster::in_sync::{Condition, OutOfSyncReason, WriteAck, out_of_sync_reason};
use holdfast_ids::NodeId;
use holdfast_net::platform;

use super::{Replica, Replicas, ReplicationRole, Stage, State, acked_lsn};
use crate::status::replication::{LinkState, OwnPart, ReplicaSync, SyncState};

/// A new master expects its healthy replicas to connect within this time.
const CONNECT_MS_MAX: u64 = 3000;

impl State {
    /// Handles a new in-sync set in the registry. Remembers why each missing replica was dropped, for as long
    /// as the replica is missing.
    pub(super) fn note_set_change(
        &mut self,
        dropped: &[NodeId],
        members: &BTreeSet<NodeId>,
        in_sync: &BTreeSet<NodeId>,
    ) {
        if !matches!(self.role, ReplicationRole::Master(_)) {
            return;
        }
        for node in in_sync.difference(&self.keeper.in_sync).filter(|node| members.contains(node)) {
            tracing::info!(replica = %node, "a replica is in the in-sync set: writes wait for it");
        }
        for &node in dropped {
            let why = self.leaving.remove(&node).unwrap_or(OutOfSyncReason::Left);
            tracing::info!(replica = %node, why = why.name(), "a replica is out of the in-sync set: no write waits for it");
            self.absent.insert(node, (why, platform::wall_clock_ms()));
            if why != OutOfSyncReason::Left {
                self.drops.note(node, platform::now_ms());
            }
        }
        self.absent.retain(|node, _| members.contains(node) && !in_sync.contains(node));
    }
}

impl Replicas {
    /// Why a replica in its present state is not in sync.
    pub(super) fn out_of_sync_reason(&self, node: NodeId, replica: &Replica) -> OutOfSyncReason {
        let now_ms = platform::now_ms();
        let is_durable = self.is_durable() || replica.progress.waits_for_sync;
        let target = replica.unacked.map(|(target, _)| target);
        if replica.is_leaving(now_ms) {
            return OutOfSyncReason::Left;
        }
        let reason = out_of_sync_reason(&Condition {
            is_connected: replica.stage != Stage::Away,
            is_copying: matches!(replica.stage, Stage::Copying(_)),
            can_write: self.status.has_good_disk(node),
            owes_ms: replica.unacked.map(|(_, since_ms)| now_ms.saturating_sub(since_ms)),
            owes_sync_only: is_durable && target.is_some_and(|target| replica.progress.written >= target),
            silent_ms: now_ms.saturating_sub(replica.heard_ms),
        });
        // Check the replica's history too, because a replica that is repeatedly slow may happen to be caught
        // up at this moment.
        let is_often_slow = replica.delays.blame == Blame::Chronic || replica.delays.probation.is_some();
        if reason == OutOfSyncReason::CatchingUp && is_often_slow { OutOfSyncReason::Lag } else { reason }
    }

    /// How many replicas are in sync, or will be in a moment: they keep up within `lag_max_ms`, or have yet
    /// to connect to this new master.
    pub fn expected(&self, lag_max_ms: u64) -> usize {
        let (state, view, now_ms) = (self.state.lock(), self.status.view(), platform::now_ms());
        let is_expected = |node: &&NodeId| match state.replicas.get(*node) {
            _ if view.node(**node).is_none_or(|it| it.liveness.health != Health::Fine) => false,
            None => true,
            Some(replica) if replica.connection == 0 => now_ms < replica.known_ms + CONNECT_MS_MAX,
            Some(replica) => {
                let facts = self.facts(&state, **node, replica);
                let late_ms = facts.owes_ms.max(now_ms.saturating_sub(replica.heard_ms));
                facts.may_be_promoted
                    && !facts.is_leaving
                    && facts.streaming_ms.is_some()
                    && late_ms <= lag_max_ms
            }
        };
        state.members.iter().filter(is_expected).count()
    }

    /// What a write waits for now, and each replica's state with respect to the in-sync set.
    pub fn sync_state(&self) -> SyncState {
        let mut state = self.state.lock();
        self.note_unacked(&mut state);
        let waits = state.write_ack == WriteAck::InSync && matches!(state.role, ReplicationRole::Master(_));
        let has_held_writes = self.store.log().positions().committed_lsn() < self.store.log().end().lsn;
        let is_awaited = |node| has_held_writes && state.waits_for(node, self.is_durable());
        let is_needed = |node: &NodeId| waits && (state.keeper.waits_for(*node) || is_awaited(*node));
        let is_alone = |me| waits && !state.members.is_empty() && state.keeper.is_alone(me);
        let own = match state.role {
            ReplicationRole::Master(me) if self.is_durable() || is_alone(me) => Some(OwnPart::Disk),
            ReplicationRole::Master(_) => Some(OwnPart::Log),
            ReplicationRole::Undecided | ReplicationRole::Replica => None,
        };
        let now_ms = platform::now_ms();
        let wall_ms = platform::wall_clock_ms();
        let end = self.store.log().positions().written_lsn();
        let of = |node: &NodeId| {
            let replica = state.replicas.get(node);
            let in_sync = state.keeper.in_sync.contains(node);
            let since_ms =
                |replica: &Replica| wall_ms.saturating_sub(now_ms.saturating_sub(replica.known_ms));
            let now = || replica.map(|replica| (self.out_of_sync_reason(*node, replica), since_ms(replica)));
            let absent = state.absent.get(node).copied().or_else(now);
            ReplicaSync {
                node: *node,
                in_sync,
                waited_for: is_needed(node),
                link: match replica.map(|replica| replica.stage) {
                    Some(Stage::Streaming) => LinkState::Streaming,
                    Some(Stage::Copying(_)) => LinkState::Copying,
                    Some(Stage::Away) | None => LinkState::Connecting,
                },
                owes_bytes: replica
                    .map_or(0, |replica| end.since(acked_lsn(replica, self.is_durable()).min(end))),
                owes_ms: replica
                    .filter(|replica| replica.unacked.is_some())
                    .map_or(0, |replica| now_ms.saturating_sub(replica.delays.wait_began_ms)),
                waited_ms: state.waited_ms.get(node).copied().unwrap_or(0),
                absent: absent.filter(|_| !in_sync),
            }
        };
        SyncState {
            own,
            waited_for_disk_ms: state.waited_for_disk_ms,
            replicas: state.members.iter().map(of).collect(),
        }
    }
}
