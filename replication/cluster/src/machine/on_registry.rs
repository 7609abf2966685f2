//! How the core processes each new registry: which nodes joined and left, and which role this node now has in
//! its shard.

use alloc::collections::BTreeMap;
use alloc::sync::Arc;

use holdfast_ids::NodeId;

use super::{Cluster, detector};
use crate::election::lease::Lease;
use crate::election::may_begin::may_begin_epoch;
use crate::gossip::node_table::NodeTable;
use crate::interface::Outputs;
use crate::interface::actions::{Action, Role};
use crate::interface::events::Event;
use crate::registry::Registry;
use crate::registry::change::{Change, Refusal};
use crate::registry::shard_config::Pending;

impl Cluster {
    pub(super) fn on_registry(&mut self, now_ms: u64, registry: Arc<Registry>, out: &mut Outputs) {
        let same_cluster = registry.cluster == self.registry.cluster;
        // Accept a registry with the same version but different contents, because it replaces a copy that was
        // found to be wrong.
        let is_known = registry.version == self.registry.version
            && (Arc::ptr_eq(&registry, &self.registry) || registry == self.registry);
        // After a fork (two diverged histories), the metadata group's registry replaces this node's registry,
        // even if the group's registry has a lower version.
        let is_old =
            registry.version < self.registry.version && !registry.has_forked_from(&self.registry) || is_known;
        if same_cluster && is_old && self.registry.is_founded() {
            return;
        }
        let before = core::mem::replace(&mut self.registry, registry);
        if !same_cluster {
            self.table = NodeTable::default();
            self.lease = Lease::default();
            self.proposed.clear();
            self.welcoming.clear();
            self.membership.question = None;
            self.had_lease = false;
            self.starting_since_ms = Some(now_ms);
            let failed = self.joining.on_new_cluster(self.registry.cluster);
            let refusal = Some(Refusal::NotJoined);
            out.events.extend(failed.map(|target| Event::MeetFailed { target, refusal }));
        }
        let registry = self.registry.clone();
        if same_cluster && before.voters != registry.voters {
            self.lease.carry(&detector(&before, self, now_ms), &self.table);
        }
        self.table.follow(&registry, self.me, now_ms);
        self.follow_users(now_ms, &before, out);
        let met = self.joining.follow(&before, &registry, self.me);
        out.events.extend(met.into_iter().map(|target| Event::Met { target }));
        self.routes_are_stale = true;
        self.was_member = self.was_member && same_cluster || self.is_in_shard_of_its_data();
        report_differences(&before, &registry, out);
        if before.replacements != registry.replacements {
            self.auto_join.obstacles.retain(|node, _| !registry.replacements.contains_key(node));
        }
        let may_be_removed = self.was_member || self.is_resetting();
        if may_be_removed && before.nodes.contains_key(&self.me) && !registry.nodes.contains_key(&self.me) {
            out.events.push(Event::Removed);
            self.start_again(out);
        }
        self.report_unclean_promotions(&before, out);
        let (come, waiting) = core::mem::take(&mut self.welcoming)
            .into_iter()
            .partition(|(node, _)| registry.nodes.contains_key(node));
        self.welcoming = waiting;
        for (_, (target, token)) in BTreeMap::into_iter(come) {
            self.welcome(now_ms, target, token, out);
        }
        let detector = detector(&registry, self, now_ms);
        let chosen = registry.shards.iter().filter(|(shard, shard_config)| {
            before
                .shards
                .get(shard)
                .is_some_and(|old| old.pending.is_some() && old.epoch < shard_config.epoch)
        });
        for (_, shard_config) in chosen {
            if detector.clear_failed(&mut self.table, shard_config.master) {
                out.events.push(Event::Recovered(shard_config.master));
            }
        }
        let recovered = detector.mark_recovered(&mut self.table);
        out.events.extend(recovered.into_iter().map(Event::Recovered));
        self.report_role(now_ms, out);
        self.report_withheld_leases(now_ms, out);
        self.ask_for_lease(now_ms, &before, out);
        if before.voters_version != registry.voters_version && registry.former_voters.contains(&self.me) {
            // Tell the metadata leader at once that this node knows the new voters, because the leader waits
            // until most of the former voters know them.
            let leader = self.leader.filter(|leader| *leader != self.me && !registry.voters.contains(leader));
            for node in registry.other_voters(self.me).chain(leader) {
                self.send_ping(now_ms, node, out);
            }
        }
        self.do_leader_duties(now_ms, out);
        self.step_departures(now_ms, None, out);
        self.refresh_view(now_ms, out);
    }

    /// Whether the registry lists this node in the shard whose data the node holds. A node that was reset and
    /// joins its old cluster again reads the metadata group's log from the beginning. That log contains the
    /// node's earlier removal, which the node must not mistake for a new one.
    pub(super) fn is_in_shard_of_its_data(&self) -> bool {
        let shard = self.registry.nodes.get(&self.me).map(|record| record.shard);
        shard.is_some() && shard == self.positions.map(|positions| positions.shard)
    }

    /// Reports which writes may be lost, for each shard whose new master was not in the in-sync set.
    fn report_unclean_promotions(&self, before: &Registry, out: &mut Outputs) {
        let written = |node: NodeId| {
            let reported = self.table.get(node).and_then(|peer| peer.header.as_ref()?.positions);
            let positions = if node == self.me { self.positions } else { reported };
            positions.map(|at| at.written)
        };
        for (&shard, shard_config) in &self.registry.shards {
            let Some(old) = before.shards.get(&shard) else { continue };
            if old.unclean_epoch < shard_config.unclean_epoch {
                let in_sync = old.in_sync.iter().map(|&node| (node, written(node))).collect();
                let epoch = shard_config.unclean_epoch;
                let master = shard_config.master;
                let kept = written(master);
                out.events.push(Event::UncleanPromotion { shard, epoch, master, kept, in_sync });
            }
        }
    }

    /// Pings the voters at once if they may now grant this master a new lease, so that the master need not
    /// wait for its next regular ping. That is the case when its shard config has changed, or when it begins
    /// to serve slots.
    fn ask_for_lease(&mut self, now_ms: u64, before: &Registry, out: &mut Outputs) {
        let registry = self.registry.clone();
        let mine = registry.shard_of(self.me).filter(|(_, shard_config)| shard_config.master == self.me);
        let Some((shard, shard_config)) = mine else { return };
        let begins_to_serve = registry.serves_slots(self.me) && !before.serves_slots(self.me);
        if begins_to_serve
            || before.shards.get(&shard).is_none_or(|old| old.expected() != shard_config.expected())
        {
            for voter in registry.other_voters(self.me) {
                self.send_ping(now_ms, voter, out);
            }
        }
    }

    /// Tells the driver which role this node has in its shard, and whether an election requires it to reject
    /// the records of older epochs.
    pub(super) fn report_role(&mut self, now_ms: u64, out: &mut Outputs) {
        let registry = self.registry.clone();
        let Some((shard, shard_config)) = registry.shard_of(self.me) else { return };
        let role = if shard_config.master == self.me {
            Role::Master
        } else {
            Role::Replica { master: shard_config.master }
        };
        let now = (shard, shard_config.epoch, role);
        // A node takes its role only once the registry has recorded its current process start. A master then
        // serves at the epoch that it was given when the start was recorded. A replica waits too. Before its
        // restart it may have reported log positions for an election, and only a registry that contains the
        // new start is sure to show every such election.
        //
        // A node does not become master during an election, because the election relies on the node's report
        // of where its log ends, and that it serves nothing. The node may also have reported that the end of
        // its log is missing.
        //
        // A master deletes expired keys, so it has to know the cluster's time first.
        let is_electing = matches!(shard_config.pending, Some(Pending::Election { .. }));
        let may_begin = self.start_is_recorded()
            && (role != Role::Master || !self.time.is_in_doubt(&registry))
            && self.has_unused_epoch(now_ms, out)
            && (role != Role::Master
                || !is_electing && self.has_newest_log(now_ms, out) && self.is_salvage_noted(now_ms, out));
        if may_begin && self.reported_role != Some(now) {
            self.reported_role = Some(now);
            let as_master = self.positions.filter(|_| role == Role::Master);
            match as_master.and_then(|log| may_begin_epoch(shard, shard_config, &log).err()) {
                Some(doubt) => {
                    self.needs_election = Some((shard, shard_config.epoch));
                    out.events.push(Event::ElectionFirst { shard, doubt });
                }
                None => out.actions.push(Action::Role { shard, epoch: shard_config.epoch, role }),
            }
        }
        if self.needs_election == Some((shard, shard_config.epoch))
            && role == Role::Master
            && shard_config.pending.is_none()
        {
            let expected = shard_config.expected();
            self.propose(now_ms, Change::BeginElection { shard, expected, candidate: None }, out);
        }
        if let Some(Pending::Election { epoch, .. }) = shard_config.pending
            && self.reported_fence != Some((shard, epoch))
        {
            self.reported_fence = Some((shard, epoch));
            out.actions.push(Action::Fence { shard, epoch });
        }
    }
}

/// Reports the differences between two registries as events.
fn report_differences(before: &Registry, after: &Registry, out: &mut Outputs) {
    let joined = after.nodes.keys().filter(|id| !before.nodes.contains_key(id));
    out.events.extend(joined.copied().map(Event::NodeJoined));
    let replacing = after.replacements.iter().filter(|(_, new)| !before.nodes.contains_key(new));
    out.events.extend(replacing.map(|(&old, &new)| Event::Replacing { old, new }));
    let left = before.nodes.keys().filter(|id| !after.nodes.contains_key(id));
    out.events.extend(left.copied().map(Event::NodeLeft));
    if let Some(durations) =
        after.durations.in_force.filter(|_| before.durations.in_force != after.durations.in_force)
    {
        out.events.push(Event::Durations(durations));
    }
    if before.voters != after.voters {
        out.events.push(Event::Voters(after.voters.clone()));
    }
    for (&shard, shard_config) in &after.shards {
        let Some(old) = before.shards.get(&shard) else { continue };
        if old.master != shard_config.master {
            let epoch = shard_config.epoch;
            let master = shard_config.master;
            let was = old.master;
            out.events.push(Event::MasterChanged { shard, epoch, master, was });
        }
        if let Some(Pending::Election { epoch, .. }) = shard_config.pending
            && old.pending != shard_config.pending
        {
            out.events.push(Event::ElectionBegan { shard, epoch });
        }
    }
}
