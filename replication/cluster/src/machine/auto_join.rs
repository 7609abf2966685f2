//! `cluster-auto-join`: an empty node asks its seeds for a vacancy (a place in the cluster that it may take),
//! and meets the first seed that offers one. Later, the metadata leader removes the silent member that the
//! new node has replaced. The rules that protect data are in `registry/vacancy.rs`.
//!
//! The enquiry changes nothing, so all seeds are asked at once. Asking first also keeps the node available
//! for `holdfast cluster create`, because a node that is meeting another node does not admit any node itself.

use alloc::string::String;

use holdfast_ids::{NodeId, ShardId};

use super::{Cluster, addresses};
use crate::gossip::message::{Body, Enquiry, NodeLocation};
use crate::gossip::view::{DownReason, Health};
use crate::interface::events::Event;
use crate::interface::{Destination, Outputs};
use crate::membership::departure::has_everything;
use crate::membership::join::Target;
use crate::registry::change::{Change, NodeAddress};
use crate::registry::obstacle::Obstacle;

/// For how long the reason why a node cannot join is shown. The seeds are asked several times within this
/// period.
const SHOWN_MS: u64 = 10_000;
/// A namesake (a member with the same host and port) may still answer for this long after this node's start,
/// because the old process may still be stopping. If the namesake answers later than that, this node is a
/// duplicate and stops trying to join. Otherwise this node would replace the member when the member next
/// restarts.
const OVERLAP_MS: u64 = 60_000;

impl Cluster {
    /// Whether this node is looking for a cluster to join, so that the driver should pass in
    /// [`crate::Input::Seed`].
    pub fn seeks_cluster(&self) -> bool {
        self.is_empty_and_alone() && self.auto_join.stopped_by.is_none()
    }

    fn is_empty_and_alone(&self) -> bool {
        self.settings.auto_join && self.may_join() && self.registry.slots.assigned() == 0
    }

    /// Why an empty node cannot replace the member `node`, or why this node cannot join if `node` is this
    /// node ([`crate::Liveness::obstacle`]).
    pub(super) fn obstacle_of(&self, now_ms: u64, node: NodeId) -> Option<Obstacle> {
        let latest = self.auto_join.obstacles.get(&node).filter(|(_, at_ms)| now_ms - at_ms < SHOWN_MS);
        let latest = latest.map(|(obstacle, _)| *obstacle);
        if node != self.me {
            return latest;
        }
        self.is_empty_and_alone().then(|| self.auto_join.stopped_by.or(latest).unwrap_or(Obstacle::NoAnswer))
    }

    /// Whether this node is empty, and a cluster has told it to wait before it takes a member's place.
    pub(super) fn waits_to_replace_member(&self, now_ms: u64) -> bool {
        use Obstacle::{NameInUse, NoMajority, NoMaster, NotFailed, OnlyCopy};
        let obstacle = self.obstacle_of(now_ms, self.me).filter(|_| self.seeks_cluster());
        matches!(obstacle, Some(NotFailed | NoMaster | OnlyCopy | NoMajority | NameInUse))
    }

    /// Records that this process has been a member of a cluster. If it is not a member now, logs the reason.
    pub(super) fn watch_auto_join(&mut self, now_ms: u64, out: &mut Outputs) {
        let nodes = &self.registry.nodes;
        if nodes.len() > 1 && nodes.contains_key(&self.me) && self.start_is_recorded() {
            // If two members have the same host and port, one of them is removed automatically. The removed
            // node may be needed again later, so such a removal must not stop it from joining again.
            let is_paired =
                self.registry.replacements.iter().any(|(old, new)| [old, new].contains(&&self.me));
            self.auto_join.stopped_by = (!is_paired).then_some(Obstacle::WasRemoved);
        }
        self.auto_join.obstacles.retain(|_, (_, at_ms)| now_ms - *at_ms < SHOWN_MS);
        let is_news = |obstacle: &Obstacle| *obstacle != Obstacle::NoAnswer || self.ran_ms(now_ms) > SHOWN_MS;
        if let Some(obstacle) = self.obstacle_of(now_ms, self.me).filter(is_news)
            && self.auto_join.logged.insert(obstacle)
        {
            out.events.push(Event::NotJoining(obstacle));
        }
    }

    pub(super) fn on_seed(&mut self, now_ms: u64, seed: Target, out: &mut Outputs) {
        if self.seeks_cluster() {
            let address = self.myself.address.clone();
            let ran_ms = self.ran_ms(now_ms);
            let enquiry = Enquiry { address, is_open: self.settings.is_open, ran_ms };
            self.send(now_ms, Destination::Address(seed), Body::Enquiry(enquiry), out);
        }
    }

    pub(super) fn on_enquiry(
        &mut self,
        now_ms: u64,
        sender: NodeId,
        Enquiry { mut address, is_open, ran_ms }: Enquiry,
        from_ip: Option<String>,
        out: &mut Outputs,
    ) {
        // Offer no place in two cases. A cluster without slots is still being created, because slots are
        // assigned last. A cluster that another cluster has replaced (superseded) leaves new nodes to its
        // replacement.
        if self.registry.slots.assigned() == 0 || self.registry.superseded_by().is_some() {
            return;
        }
        let to = Target { ip: addresses::ip_seen(&address.ip, &from_ip), bus_port: address.bus_port };
        if address.ip.is_empty() {
            address.ip = from_ip.unwrap_or_default();
        }
        let is_protected = !self.registry.users.is_default_open().unwrap_or(self.settings.is_open);
        // Messages that arrived before the sender started may have come from the process that the sender
        // replaces.
        let recently_ms = ran_ms.min(self.node_timeout_ms()) / 2;
        let runs = |node: &NodeId| self.table.get(*node).is_none_or(|peer| peer.runs(now_ms, recently_ms));
        let namesakes = self.registry.namesakes(&address);
        let obstacle = if self.registry.nodes.contains_key(&sender) {
            // The sender has not learned that it was admitted, so let it repeat its MEET with this node.
            None
        } else if is_open && is_protected {
            Some(Obstacle::NoPassword)
        } else if namesakes.iter().any(runs) {
            Some(Obstacle::NameInUse)
        } else {
            self.check_vacancy(now_ms, &address).err()
        };
        for node in namesakes {
            match obstacle {
                Some(obstacle) => self.auto_join.obstacles.insert(node, (obstacle, now_ms)),
                None => self.auto_join.obstacles.remove(&node),
            };
        }
        let own = &self.myself.address;
        let seed = NodeLocation { node: self.me, ip: own.ip.clone(), bus_port: own.bus_port };
        self.send(now_ms, Destination::Address(to), Body::Vacancy { seed, obstacle }, out);
    }

    /// Checks that an empty node with this address may join now.
    pub(super) fn check_vacancy(&self, now_ms: u64, address: &NodeAddress) -> Result<(), Obstacle> {
        let vacancy = self.registry.vacancy_for(address);
        if vacancy == Err(Obstacle::OtherName) {
            return Err(Obstacle::OtherName);
        }
        let namesakes = self.registry.namesakes(address);
        if self.view.routes.why_not_serving() == Some(DownReason::Minority) {
            return Err(Obstacle::NoMajority);
        }
        // A routine failover must not be reported as a risk of data loss.
        let is_transient = vacancy == Err(Obstacle::OnlyCopy)
            && namesakes.iter().all(|node| self.has_other_copy(now_ms, *node));
        if is_transient || namesakes.iter().any(|node| self.table.health(*node) != Health::Failed) {
            return Err(Obstacle::NotFailed);
        }
        if self.leader.is_none() || !self.start_is_recorded() {
            return Err(Obstacle::NoMaster);
        }
        match vacancy? {
            Some(shard) if !self.has_master(now_ms, shard) => Err(Obstacle::NoMaster),
            _ => Ok(()),
        }
    }

    /// Whether the shard's master answers, and has all data.
    fn has_master(&self, now_ms: u64, shard: ShardId) -> bool {
        self.registry.shards.get(&shard).is_some_and(|its| self.answers_with_all_data(now_ms, its.master))
    }

    /// Whether another member of `node`'s shard is in sync and answers.
    fn has_other_copy(&self, now_ms: u64, node: NodeId) -> bool {
        self.registry.shard_of(node).is_some_and(|(_, shard_config)| {
            let others = shard_config.members().filter(|other| *other != node);
            others
                .filter(|it| shard_config.counts_as_in_sync(*it))
                .any(|it| self.answers_with_all_data(now_ms, it))
        })
    }

    fn answers_with_all_data(&self, now_ms: u64, node: NodeId) -> bool {
        let report = if node == self.me { self.positions } else { self.positions_if_healthy(now_ms, node) };
        self.registry.shard_of(node).is_some_and(|(shard, shard_config)| {
            has_everything(report.filter(|report| report.shard == shard), shard_config)
        })
    }

    pub(super) fn on_vacancy(
        &mut self,
        now_ms: u64,
        seed: NodeLocation,
        obstacle: Option<Obstacle>,
        out: &mut Outputs,
    ) {
        if !self.seeks_cluster() {
            return;
        }
        let Some(obstacle) = obstacle else {
            self.joining.apply_at(Target { ip: seed.ip, bus_port: seed.bus_port }, self.rng.next_u64());
            return self.send_meets(now_ms, out);
        };
        self.auto_join.obstacles.insert(self.me, (obstacle, now_ms));
        if obstacle == Obstacle::NameInUse && self.ran_ms(now_ms) > OVERLAP_MS + self.node_timeout_ms() {
            self.auto_join.stopped_by = Some(obstacle);
        }
    }

    /// If one of three voters is removed before its vote has moved to another node, two voters remain, and a
    /// majority needs both of them.
    fn have_votes_moved(&self, now_ms: u64) -> bool {
        self.registry.former_voters.is_empty() && self.desired_voters(now_ms) == self.registry.voters
    }

    /// On the metadata leader, removes a lost member once its replacement (the member with the same host and
    /// port) is in sync.
    pub(super) fn remove_replaced(&mut self, now_ms: u64, out: &mut Outputs) {
        if self.registry.replacements.is_empty() || !self.have_votes_moved(now_ms) {
            return;
        }
        let is_due = |&(goes, stays): &(NodeId, NodeId)| {
            let shard = self.registry.nodes[&goes].shard;
            self.table.get(goes).is_some_and(|peer| peer.is_lost(now_ms, self.node_timeout_ms()))
                && self.answers_with_all_data(now_ms, stays)
                && self.can_vote(now_ms, stays)
                && (self.registry.is_master(goes) || self.has_master(now_ms, shard))
        };
        let due = self.registry.superfluous().find(is_due);
        if let Some((node, _)) = due {
            self.propose(now_ms, Change::RemoveReplaced { node }, out);
        }
    }
}
