//! Simulated driver: carries out the cores' actions.

use std::sync::Arc;

use holdfast_ids::{ClusterId, Incarnation, LogPoint, NodeId, ShardId};

use super::{Delivery, World};
use crate::election::echoes::{EchoOutcome, EchoPurpose};
use crate::testing::{node_number, record};
use crate::*;

impl World {
    pub(super) fn carry_out(&mut self, id: NodeId, action: Action) {
        if !matches!(action, Action::PlanInSyncSet { .. }) {
            self.actions.push(action.clone());
        }
        let node = self.nodes.get_mut(&id).unwrap();
        match action {
            Action::Role { shard, epoch, role } => {
                let stays = node.role.is_none_or(|(old, _, _)| old == shard);
                if !stays {
                    node.log = LogPoint::default();
                }
                node.fence = if stays { node.fence.max(epoch) } else { epoch };
                node.role = Some((shard, epoch, role));
                if role == Role::Master {
                    (node.positions.whole, node.positions.trusted) = (true, true);
                    if node.log.epoch < epoch {
                        node.log = LogPoint { epoch, lsn: node.log.lsn.advance(1) };
                    }
                } else if !stays {
                    node.positions.whole = false;
                }
                self.report_positions(id);
            }
            Action::Fence { epoch, .. } => {
                node.fence = node.fence.max(epoch);
                self.report_positions(id);
            }
            Action::PauseWrites { epoch, .. } => {
                node.paused_writes = true;
                let end = node.log;
                self.feed(id, Input::WritesPaused { epoch, end });
            }
            Action::ResumeWrites { .. } => node.paused_writes = false,
            Action::MoveSlots { slots, to } => {
                let group = node.group;
                let registry = &self.groups[&group].registry;
                let seen = |shard: ShardId| registry.shards[&shard].expected();
                let from = registry.slots.owner(slots[0].first).unwrap();
                let (to, _) = registry.shard_of(to).unwrap();
                let change = Change::MoveSlots { slots, from, source: seen(from), to, target: seen(to) };
                self.commit(group, change);
            }
            Action::Join { cluster, .. } => {
                node.group = cluster;
                node.applied = Arc::new(Registry::default());
            }
            Action::StartAgain { .. } | Action::Found => self.found(id),
            Action::Do(job, work) => {
                let took_ms =
                    if let Work::Echo(echo) = &work { node.fetch_ms * u64::from(echo.fetches) } else { 0 };
                let done = self.do_work(id, work);
                self.deliver_after(took_ms, Delivery::Done { to: id, job, done });
            }
            // Scenarios change the in-sync set themselves, and the logs have no slots.
            Action::PlanInSyncSet(_, verdicts) => node.verdicts = verdicts,
            Action::AskToLeaveInSyncSet | Action::OpenSlots => {}
        }
    }

    fn do_work(&mut self, id: NodeId, work: Work) -> Done {
        let group = self.nodes[&id].group;
        match work {
            Work::Propose(change) => Done::Decided(match self.proposals_fail_with.clone() {
                Some(error) => Err(error),
                None if !self.can_propose(id) => Err(ProposalError::NoLeader),
                None => match self.commit(group, change) {
                    Outcome::Refused(why) => Err(ProposalError::Refused(std::format!("{why}"))),
                    outcome => Ok(outcome),
                },
            }),
            Work::Probe(other) => {
                let answers = self.is_up(other) && self.connected(id, other);
                Done::Probed(answers.then(|| Incarnation(self.nodes[&other].incarnation)))
            }
            Work::Echo(echo) if echo.purpose == EchoPurpose::Connections => {
                let passes = self.is_up(echo.to)
                    && self.connected(id, echo.to)
                    && [id, echo.to]
                        .iter()
                        .map(|end| &self.nodes[end])
                        .all(|end| !end.has_no_new_connections && !end.receives_no_large_packets);
                Done::Echoed(if passes { EchoOutcome::Answered } else { EchoOutcome::Lost })
            }
            Work::Echo(echo)
                if self.nodes[&id].refuses_connections || self.nodes[&echo.to].cannot_connect_back =>
            {
                Done::Echoed(EchoOutcome::Refused)
            }
            Work::Echo(echo) => {
                let is_to_replica = matches!(echo.purpose, EchoPurpose::Replica | EchoPurpose::Reconnect);
                let sender = self.nodes.get_mut(&id).unwrap();
                let fetches_left =
                    sender.fetches_left_to.get_mut(&echo.to).unwrap_or(&mut sender.fetches_left);
                *fetches_left =
                    fetches_left.saturating_sub(if is_to_replica { 0 } else { echo.fetches.into() });
                let passes = *fetches_left > 0
                    && self.is_up(echo.to)
                    && self.connected(id, echo.to)
                    && !self.nodes[&id].has_no_new_connections
                    && !self.nodes[&id].loses_large_packets
                    && !self.nodes[&echo.to].loses_large_packets
                    && (echo.fetches == 1
                        || [id, echo.to].iter().all(|end| !self.nodes[end].loses_long_echoes))
                    && !(is_to_replica && self.nodes[&id].loses_echoes_to_replica);
                if passes && is_to_replica && self.nodes[&echo.to].is_held_up {
                    return Done::Echoed(EchoOutcome::NotReady);
                }
                if passes && echo.purpose == EchoPurpose::Reconnect {
                    self.nodes.get_mut(&echo.to).unwrap().reconnects += 1;
                }
                Done::Echoed(if passes { EchoOutcome::Answered } else { EchoOutcome::Lost })
            }
            Work::CloseSlots => Done::SlotsClosed(self.nodes[&id].contents),
            Work::AskWhetherForgotten => {
                // Like the real driver, a node asks only while its own registry lists it.
                let has_it = |registry: &Registry| registry.nodes.contains_key(&id);
                Done::Forgotten(has_it(&self.nodes[&id].applied) && !has_it(&self.groups[&group].registry))
            }
        }
    }

    fn found(&mut self, id: NodeId) {
        let fresh = [self.rng.next_u64() as u8, 0xff].repeat(10).try_into().unwrap();
        let node = self.nodes.get_mut(&id).unwrap();
        let (cluster, shard, incarnation) = (ClusterId(fresh), ShardId(fresh), Incarnation(node.incarnation));
        let mut registry = Registry::default();
        registry.apply(&Change::Found {
            cluster,
            node: NodeRecord { shard, incarnation, ..record(node_number(id), "a") },
        });
        (node.group, node.applied) = (cluster, Arc::new(registry.clone()));
        let founded = Input::Founded { node: id, registry: node.applied.clone() };
        self.add_group(cluster, registry);
        self.feed(id, founded);
    }
}
