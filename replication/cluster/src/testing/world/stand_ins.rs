//! Simulated metadata group and log streams.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::vec::Vec;

use holdfast_ids::{ClusterId, Lsn, NodeId, ShardId};

use super::{Delivery, Group, LEADERLESS_MS, Node, STREAM_MS, World};
use crate::*;

impl World {
    pub(super) fn can_commit(&self, leader: NodeId, group: ClusterId) -> bool {
        self.reaches_most(leader, group, &self.groups[&group].voting)
    }

    fn reaches_most(&self, leader: NodeId, group: ClusterId, voters: &BTreeSet<NodeId>) -> bool {
        let reached =
            |v: &&NodeId| self.is_up(**v) && self.connected(leader, **v) && self.nodes[*v].group == group;
        voters.iter().filter(reached).count() * 2 > voters.len()
    }

    /// Whether a node reaches the leader, by itself or through a voter. Voters pass on proposals and
    /// decisions.
    pub(super) fn reaches_leader(&self, id: NodeId, leader: NodeId) -> bool {
        let is_between = |voter: &NodeId| {
            self.is_up(*voter) && self.connected(id, *voter) && self.connected(*voter, leader)
        };
        self.connected(id, leader) || self.groups[&self.nodes[&leader].group].voting.iter().any(is_between)
    }

    /// Raft's voters follow the registry's as soon as that is allowed. The leader needs majorities of both.
    fn follow_voters(&mut self, group: ClusterId) {
        let Group { registry, voting, leader, .. } = &self.groups[&group];
        let may =
            |leader| self.can_commit(leader, group) && self.reaches_most(leader, group, &registry.voters);
        if registry.voters != *voting && registry.group_may_follow() && leader.is_some_and(may) {
            let voters = registry.voters.clone();
            self.groups.get_mut(&group).unwrap().voting = voters;
        }
    }

    pub(super) fn elect_leaders(&mut self) {
        let groups: Vec<ClusterId> = self.groups.keys().copied().collect();
        for group in groups {
            self.follow_voters(group);
            let leads = |id: NodeId| {
                self.groups[&group].voting.contains(&id)
                    && self.is_up(id)
                    && self.nodes[&id].group == group
                    && self.can_commit(id, group)
                    && !(self.nodes[&id].has_no_new_connections && self.nodes[&id].refuses_lead)
            };
            let leader = self.groups[&group].leader;
            if leader.is_some_and(leads) {
                continue;
            }
            let next = self.groups[&group].voting.iter().copied().find(|id| leads(*id));
            let state = self.groups.get_mut(&group).unwrap();
            if state.leader.take().is_some() {
                state.leaderless_since_ms = self.now_ms;
                self.report_leader(group, None);
            } else if next.is_some() && self.now_ms >= state.leaderless_since_ms + LEADERLESS_MS {
                state.leader = next;
                self.report_leader(group, next);
            }
        }
    }

    fn report_leader(&mut self, group: ClusterId, leader: Option<NodeId>) {
        let members: Vec<NodeId> = self.nodes.values().filter(|n| n.group == group).map(|n| n.id).collect();
        for id in members {
            if leader.is_none_or(|leader| self.connected(id, leader)) {
                self.feed(id, Input::Leader(leader));
            }
        }
    }

    /// Raft's catching up: a node that missed a registry or a new leader learns of it with the next tick.
    pub(super) fn catch_up(&mut self, id: NodeId) {
        let node = &self.nodes[&id];
        let group = &self.groups[&node.group];
        let Some(leader) = group.leader else { return };
        if self.is_up(id) && self.reaches_leader(id, leader) {
            let news =
                (node.applied.version < group.registry.version).then(|| Arc::new(group.registry.clone()));
            let voting = Arc::new(group.voting.clone());
            self.feed(id, Input::Voting(voting));
            self.feed(id, Input::Leader(Some(leader)));
            if let Some(registry) = news {
                self.feed(id, Input::Registry(registry));
            }
        }
    }

    pub(super) fn commit(&mut self, group: ClusterId, change: Change) -> Outcome {
        let state = self.groups.get_mut(&group).unwrap();
        let outcome = state.registry.apply(&change);
        if matches!(outcome, Outcome::Refused(_)) {
            return outcome;
        }
        let registry = Arc::new(state.registry.clone());
        let leader = state.leader;
        let members: Vec<NodeId> = self.nodes.values().filter(|n| n.group == group).map(|n| n.id).collect();
        for to in members {
            if leader.is_none_or(|leader| self.connected(leader, to)) {
                self.deliver(Delivery::Registry { to, registry: registry.clone() });
            }
        }
        outcome
    }

    /// Stands in for the masters' drivers: records each master's `write-ack` setting in its shard config.
    fn record_write_ack(&mut self) {
        let differs = |node: &Node| {
            let Some((shard, epoch, Role::Master)) = node.role else { return None };
            let shard_config = self.groups[&node.group].registry.shards.get(&shard)?;
            let is_mine = shard_config.master == node.id
                && shard_config.epoch == epoch
                && shard_config.pending.is_none();
            let (expected, write_ack) = (shard_config.expected(), node.settings.write_ack);
            let change = Change::SetWriteAck { shard, expected, write_ack };
            let leader = self.groups[&node.group].leader?;
            let can =
                self.is_up(node.id) && self.connected(node.id, leader) && self.can_commit(leader, node.group);
            (can && is_mine && shard_config.write_ack != write_ack).then_some((node.group, change))
        };
        let changes: Vec<(ClusterId, Change)> = self.nodes.values().filter_map(differs).collect();
        for (group, change) in changes {
            self.commit(group, change);
        }
    }

    /// Stands in for the log streams: a replica that follows a running master gets its log.
    pub(super) fn stream(&mut self) {
        self.record_write_ack();
        let ids: Vec<NodeId> = self.nodes.keys().copied().collect();
        for id in ids {
            let node = &self.nodes[&id];
            let Some((shard, epoch, Role::Replica { master })) = node.role else { continue };
            let up = self.is_up(id) && self.is_up(master) && self.connected(id, master) && !node.stalled;
            let from = self.nodes.get(&master).filter(|m| m.role == Some((shard, epoch, Role::Master)));
            let (true, Some(from)) = (up, from) else { continue };
            if node.fence > epoch {
                continue; // Frames of an older epoch are refused.
            }
            let log = from.log;
            let now_ms = self.now_ms;
            let node = self.nodes.get_mut(&id).unwrap();
            let moved = node.log != log || !node.positions.whole;
            node.log = log;
            node.positions.whole = true;
            node.stream_up_ms = now_ms;
            if moved {
                self.report_positions(id);
            }
        }
    }

    pub(super) fn report_positions(&mut self, id: NodeId) {
        let now_ms = self.now_ms;
        let Some(node) = self.nodes.get_mut(&id) else { return };
        // A node that has started again counts as a member of the shard whose log it has, until it is told
        // its role.
        let shard = node.role.map_or(node.positions.shard, |(shard, ..)| shard);
        if shard == ShardId::default() || node.has_no_log {
            return;
        }
        let stream_down_ms = match node.role {
            Some((_, _, Role::Master)) => 0,
            Some((_, _, Role::Replica { .. })) | None => {
                (now_ms - node.stream_up_ms).saturating_sub(STREAM_MS)
            }
        };
        node.positions = LogReport {
            shard,
            fence: node.fence,
            written: node.log,
            durable_lsn: Lsn(node.log.lsn.0.saturating_sub(node.unsynced_bytes)),
            applied_lsn: node.log.lsn,
            whole: node.positions.whole,
            outdated: false,
            damaged: false,
            synced: false,
            stalls: false,
            link: LinkReport {
                is_full: node.fills_link,
                restores_indexes: node.restores_indexes,
                ..LinkReport::default()
            },
            disk_fails: false,
            trusted: node.positions.trusted,
            stream_down_ms,
            can_write: !node.disk_is_full,
        };
        let positions = node.positions;
        self.feed(id, Input::Log(positions));
    }
}
