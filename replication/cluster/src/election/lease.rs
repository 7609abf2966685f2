//! Decides whether this node may serve clients now. A master serves only while it holds a lease. After a
//! start, or after it was in a minority, a node serves only once its registry is as new as the voters'
//! registries. `cluster-require-full-coverage` is checked last. A node that has only just stopped serving
//! delays requests instead of rejecting them.
//!
//! A master holds a lease while a majority of the voters has answered its recent pings. A ping is recent if
//! the master sent it less than one lease time (`durations.rs`) ago, by the master's own clock. A voter that
//! knows of an election grants the old master no more leases, and tells the metadata leader when it granted
//! the last one. No member is promoted until a majority of the voters has granted no lease for 9/8 of the
//! lease time by *their* clocks, or until the old master itself reports that it has stopped. Any two
//! majorities share a voter, so two masters never serve at once, as long as the clocks' rates differ by less
//! than an eighth. The clocks may show different times. While the set of voters changes, a promotion needs a
//! majority of both the old and the new set, until no master holds a lease from the former voters.
//!
//! For the same reason, it does not matter why an election began. If the voters wrongly declare a master
//! dead, its clients have to wait briefly, but there is never a second master.
//!
//! A change of voters does not interrupt any master. Leases that the former voters granted stay valid until
//! they expire, and meanwhile the master asks the new voters for a lease. This is why a promotion also needs
//! a majority of the former voters until all such leases have expired.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use holdfast_ids::{Epoch, NodeId, SLOT_COUNT, ShardId};

use crate::gossip::failure_detector::Detector;
use crate::gossip::message::Header;
use crate::gossip::node_table::NodeTable;
use crate::gossip::view::DownReason;
use crate::registry::Registry;
use crate::registry::change::Change;
use crate::registry::shard_config::Pending;

/// The time until which this node holds a lease from a majority of the voters, and so may serve as master. 0
/// means that it has no lease.
fn until_ms(detector: &Detector<'_>, table: &NodeTable) -> u64 {
    let registry = detector.registry;
    if !registry.nodes.contains_key(&detector.me) || registry.voters.is_empty() {
        return 0;
    }
    // If this node is a voter, it grants itself a lease as long as it knows of no election in its shard. Once
    // it knows of an election, it stops serving.
    let grant_of = |voter: &NodeId| {
        if *voter == detector.me {
            Some(detector.now_ms)
        } else {
            table.get(*voter).and_then(|peer| peer.lease_since_ms)
        }
    };
    let mut grants: Vec<u64> = registry.voters.iter().filter_map(grant_of).collect();
    grants.sort_unstable_by(|one, other| other.cmp(one));
    let decisive = grants.get(registry.majority() - 1);
    decisive.map_or(0, |sent_ms| sent_ms + detector.lease_ms())
}

/// Whether a voter with `registry` grants a lease to the sender of the header `asking`. The voter grants no
/// lease to a master that is being replaced, or that was replaced and does not know it yet. The voter also
/// grants no lease to a replica that knows less about its shard than the voter does. Such a replica might
/// first learn that it was made master, and only later that it has been replaced since.
pub fn may_grant(registry: &Registry, asking: &Header) -> bool {
    let Some((_, shard_config)) = registry.shard_of(asking.sender) else { return false };
    let is_master = shard_config.master == asking.sender;
    if asking.registry_version < registry.voters_version {
        // The sender does not know the newest voters, so it might count former voters towards its majority.
        return false;
    }
    if is_master && matches!(shard_config.pending, Some(Pending::Election { .. })) {
        return false;
    }
    asking.epoch > shard_config.epoch || (asking.epoch == shard_config.epoch && asking.is_master == is_master)
}

/// What the metadata leader knows about the voters that withhold the lease of a master that is being
/// replaced.
#[derive(Clone, Debug, Default)]
pub struct WithheldLeases {
    /// By shard: the election's epoch, and when each voter last granted a lease, by the leader's clock.
    by_shard: BTreeMap<ShardId, (Epoch, BTreeMap<NodeId, u64>)>,
}

impl WithheldLeases {
    /// Notes that `voter` grants the shard's old master no more leases and granted the last one `idle_ms`
    /// ago.
    pub fn note(&mut self, shard: ShardId, epoch: Epoch, voter: NodeId, idle_ms: u64, now_ms: u64) {
        let (of, voters) = self.by_shard.entry(shard).or_default();
        if *of < epoch {
            *of = epoch;
            *voters = BTreeMap::new();
        }
        if *of == epoch {
            voters.insert(voter, now_ms.saturating_sub(idle_ms));
        }
    }

    /// The time from which no master of an epoch below `epoch` can hold the shard's lease. Returns `None`
    /// while too few voters have reported that they no longer grant that lease.
    pub fn expires_at_ms(&self, detector: &Detector<'_>, shard: ShardId, epoch: Epoch) -> Option<u64> {
        let (_, withholding) = self.by_shard.get(&shard).filter(|(of, _)| *of == epoch)?;
        let expires_at_ms = |voters: &BTreeSet<NodeId>| {
            let mut granted: Vec<u64> = voters.iter().filter_map(|id| withholding.get(id).copied()).collect();
            granted.sort_unstable();
            // The result is based on the time since which a majority of the voters has granted no lease.
            granted.get(voters.len() / 2).map(|granted_ms| granted_ms + detector.lease_expired_after_ms() + 1)
        };
        let Registry { voters, former_voters, .. } = detector.registry;
        let now_voting_ms = expires_at_ms(voters)?;
        if former_voters.is_empty() {
            Some(now_voting_ms)
        } else {
            expires_at_ms(former_voters).map(|ms| ms.max(now_voting_ms))
        }
    }

    /// Forgets elections that have ended.
    pub fn keep_only(&mut self, registry: &Registry) {
        self.by_shard.retain(|shard, (epoch, _)| {
            let pending = registry.shards.get(shard).and_then(|shard_config| shard_config.pending);
            pending.is_some_and(|pending| pending.epoch() == *epoch)
        });
    }
}

/// Completes a change of voters in two steps.
///
/// 1. A majority of the former voters, or all members, must know the new voters. From then on, a master that
///    does not know the new voters gets no lease from the former voters. The registry records this step
///    (`ConfirmVoters`), so that it stays known even if those members fail.
/// 2. Every lease that the former voters granted must expire (`RetireFormerVoters`), because a master keeps
///    using such a lease after it learns of the change.
#[derive(Clone, Debug, Default)]
pub struct VoterChange {
    /// The confirmed `voters_version`, and since when this node has known of the confirmation.
    confirmed: Option<(u64, u64)>,
}

impl VoterChange {
    /// The change to propose now, if any. The metadata leader calls this repeatedly. `voting` is Raft's own
    /// set of voters. The former voters are retired only when `voting` equals the registry's voters, so that
    /// there are never more than two sets of voters.
    pub fn next_step(
        &mut self,
        detector: &Detector<'_>,
        table: &NodeTable,
        voting: &BTreeSet<NodeId>,
    ) -> Option<Change> {
        let Registry { former_voters, voters_version, .. } = detector.registry;
        let voters_version = *voters_version;
        if !detector.registry.group_may_follow() {
            let knows = |node: &NodeId| {
                let known_version = || Some(table.get(*node)?.header.as_ref()?.registry_version);
                *node == detector.me || known_version() >= Some(voters_version)
            };
            let most_know = former_voters.iter().filter(|node| knows(node)).count() > former_voters.len() / 2;
            let is_known = most_know || detector.registry.nodes.keys().all(knows);
            return is_known.then_some(Change::ConfirmVoters { voters_version });
        }
        if former_voters.is_empty() {
            return None;
        }
        let known = self.confirmed.filter(|(of, _)| *of == voters_version);
        let since_ms = known.map_or(detector.now_ms, |(_, since_ms)| since_ms);
        self.confirmed = Some((voters_version, since_ms));
        let is_over = detector.now_ms.saturating_sub(since_ms) > detector.lease_expired_after_ms();
        (is_over && *voting == detector.registry.voters)
            .then_some(Change::RetireFormerVoters { voters_version })
    }
}

/// State that decides whether this node may serve. `caught_up` is set when its registry has caught up with
/// the voters', and cleared when the node is in a minority.
#[derive(Clone, Debug, Default)]
pub struct Lease {
    caught_up: bool,
    /// Until when leases from former voters let this node serve.
    carried_until_ms: u64,
    /// Since when this node has been the master of slots, which needs a lease.
    needed_since_ms: Option<u64>,
    /// When this node was last found to be serving. This is `None` after a start, and once the node rejects
    /// requests.
    served_ms: Option<u64>,
}

impl Lease {
    /// Until when this node may serve as master.
    pub fn until_ms(&self, detector: &Detector<'_>, table: &NodeTable) -> u64 {
        until_ms(detector, table).max(self.carried_until_ms)
    }

    /// Keeps the lease that the former voters have granted when the voters change. `detector` must contain
    /// the registry from before the change. Call this before asking any new voter for a lease.
    pub fn carry(&mut self, detector: &Detector<'_>, table: &NodeTable) {
        self.carried_until_ms = self.until_ms(detector, table);
    }

    /// Whether this node's registry has caught up with the voters' registries since the node started or was
    /// last in a minority.
    pub fn is_caught_up(&self) -> bool {
        self.caught_up
    }

    /// Restarts the timer for the time without a lease. Called while this node cannot get a lease yet.
    pub fn wait_anew(&mut self) {
        self.needed_since_ms = None;
    }

    /// Why this node may serve nothing now; `None` when it may serve.
    pub fn down_reason(
        &mut self,
        detector: &Detector<'_>,
        table: &NodeTable,
        full_coverage: bool,
    ) -> Option<DownReason> {
        let registry = detector.registry;
        if !registry.nodes.contains_key(&detector.me) {
            self.caught_up = false;
            return Some(DownReason::NotJoined);
        }
        if !detector.has_majority(table) && detector.now_ms >= self.carried_until_ms {
            self.caught_up = false;
            return Some(DownReason::Minority);
        }
        let newest = detector
            .voters_answering(table)
            .filter_map(|peer| Some(peer.header.as_ref()?.registry_version))
            .max();
        self.caught_up |= newest.is_none_or(|version| registry.version >= version);
        if !self.caught_up {
            return Some(DownReason::CatchingUp);
        }
        if self.has_lapsed_for_long(detector, table) {
            return Some(DownReason::NoLease);
        }
        if !full_coverage {
            return None;
        }
        if registry.slots.assigned() < usize::from(SLOT_COUNT) {
            return Some(DownReason::SlotUnassigned);
        }
        let is_lost =
            |node| table.get(node).is_some_and(|peer| peer.is_lost(detector.now_ms, detector.timeout_ms));
        let failed = registry.slots.ranges().iter().any(|(_, shard)| {
            registry.shards.get(shard).is_none_or(|shard_config| is_lost(shard_config.master))
        });
        failed.then_some(DownReason::SlotFailed)
    }

    /// Whether this node delays requests instead of rejecting them for the reason `down`. It serves no
    /// request in either case. If this node or the voters stall for less than the node timeout, no node has
    /// failed, and the next pongs end the delay. Call this after each [`Self::down_reason`].
    pub fn holds_requests(
        &mut self,
        detector: &Detector<'_>,
        table: &NodeTable,
        down: Option<DownReason>,
    ) -> bool {
        let Detector { me, registry, now_ms, timeout_ms } = *detector;
        let Some(down) = down else {
            if !registry.serves_slots(me) || now_ms < self.until_ms(detector, table) {
                self.served_ms = Some(now_ms);
            }
            return false;
        };
        let is_being_replaced = registry.shard_of(me).is_some_and(|(_, shard_config)| {
            shard_config.master == me && matches!(shard_config.pending, Some(Pending::Election { .. }))
        });
        let may_pass = matches!(down, DownReason::Minority | DownReason::CatchingUp | DownReason::NoLease)
            && !is_being_replaced
            && detector.may_have_majority(table);
        // A quarter of the node timeout is added, so that there is time to exchange pings and pongs after a
        // pause that has lasted almost the whole node timeout.
        let is_recent = |served_ms: &u64| now_ms - served_ms <= timeout_ms + timeout_ms / 4;
        self.served_ms = self.served_ms.filter(|served_ms| may_pass && is_recent(served_ms));
        self.served_ms.is_some()
    }

    /// Whether this node has been the master of slots without a lease for a whole lease period. Until then,
    /// reads are merely delayed, because the lease usually returns if this machine or the voters were only
    /// briefly busy.
    fn has_lapsed_for_long(&mut self, detector: &Detector<'_>, table: &NodeTable) -> bool {
        if !detector.registry.serves_slots(detector.me) {
            self.needed_since_ms = None;
            return false;
        }
        let needed_since_ms = *self.needed_since_ms.get_or_insert(detector.now_ms);
        let lapsed_ms = self.until_ms(detector, table).max(needed_since_ms);
        detector.now_ms.saturating_sub(lapsed_ms) >= detector.lease_ms()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{cluster, node_id, shard_id, slots};

    /// Node 1 is a master and one of the voters 1 to 5.
    fn detector(registry: &Registry, now_ms: u64) -> Detector<'_> {
        Detector { me: node_id(1), registry, now_ms, timeout_ms: 1000 }
    }

    /// Node 1's table, after these nodes have granted a lease at 5000 and shown its own registry's version.
    fn table(registry: &Registry, heard: &[u8]) -> NodeTable {
        let mut table = NodeTable::default();
        table.follow(registry, node_id(1), 0);
        for sender in heard.iter().copied().map(node_id) {
            let header = Header { sender, registry_version: registry.version, ..Header::default() };
            table.record_message(&header, 5000);
            table.get_mut(sender).unwrap().lease_since_ms = Some(5000);
        }
        table
    }

    fn set(nodes: &[u8]) -> BTreeSet<NodeId> {
        nodes.iter().copied().map(node_id).collect()
    }

    #[test]
    fn a_member_has_a_lease_from_a_majority_and_keeps_it_when_the_voters_change() {
        let mut registry = cluster(3, 1);
        let (two, three) = (table(&registry, &[2]), table(&registry, &[2, 3]));
        let (mut lease, now) = (Lease::default(), detector(&registry, 5100));
        let until_ms = 5000 + now.lease_ms();
        assert_eq!([&two, &three].map(|table| lease.until_ms(&now, table)), [0, until_ms]);
        lease.carry(&now, &three);
        assert_eq!(lease.until_ms(&now, &two), until_ms);
        registry.nodes.remove(&node_id(1));
        assert_eq!(Lease::default().until_ms(&detector(&registry, 5100), &three), 0, "it was removed");
    }

    #[test]
    fn a_slot_without_an_owner_stops_the_cluster_only_with_full_coverage() {
        let mut registry = cluster(1, 0);
        registry.slots.set(&[slots(0, 0)], None);
        let (now, table) = (detector(&registry, 5000), table(&registry, &[]));
        let reasons = [false, true].map(|is_full| Lease::default().down_reason(&now, &table, is_full));
        assert_eq!(reasons, [None, Some(DownReason::SlotUnassigned)]);
    }

    #[test]
    fn requests_are_held_only_shortly_after_a_lease_and_not_during_an_election() {
        let mut registry = cluster(3, 1);
        let holds = |registry: &Registry, granted: &[u8], now_ms| {
            let (mut lease, table) = (Lease::default(), table(registry, granted));
            lease.holds_requests(&detector(registry, 5000), &table, None);
            lease.holds_requests(&detector(registry, now_ms), &table, Some(DownReason::NoLease))
        };
        assert!(holds(&registry, &[2, 3], 6250) && !holds(&registry, &[2, 3], 6251));
        assert!(!holds(&registry, &[], 5001), "it has never served");
        let election = Pending::Election { epoch: Epoch(50), candidate: None, accepts_loss: false };
        registry.shards.get_mut(&shard_id(1)).unwrap().pending = Some(election);
        assert!(!holds(&registry, &[2, 3], 5001));
    }

    #[test]
    fn no_lease_is_granted_to_a_node_with_older_voters_or_another_idea_of_its_role() {
        let registry = cluster(3, 1);
        let (epoch, registry_version) = (registry.shards[&shard_id(1)].epoch, registry.voters_version);
        let master =
            || Header { sender: node_id(1), is_master: true, epoch, registry_version, ..Header::default() };
        assert!(may_grant(&registry, &master()));
        assert!(!may_grant(&registry, &Header { registry_version: registry_version - 1, ..master() }));
        assert!(!may_grant(&registry, &Header { sender: node_id(4), ..master() }));
    }

    #[test]
    fn a_lease_has_expired_when_a_majority_has_withheld_it_for_longer_than_any_lease_lasts() {
        let (registry, mut withheld) = (cluster(3, 1), WithheldLeases::default());
        let (now, shard, epoch) = (detector(&registry, 9000), shard_id(1), Epoch(50));
        let mut note = |voter, idle_ms| {
            withheld.note(shard, epoch, node_id(voter), idle_ms, 9000);
            withheld.expires_at_ms(&now, shard, epoch)
        };
        let after = |granted_ms| Some(granted_ms + now.lease_expired_after_ms() + 1);
        assert_eq!(
            [note(2, 100), note(3, 300), note(4, 400), note(5, 200)],
            [None, None, after(8900), after(8800)]
        );
        withheld.keep_only(&registry);
        assert_eq!(withheld.expires_at_ms(&now, shard, epoch), None, "the registry has no such election");
    }

    #[test]
    fn former_voters_retire_when_most_know_their_successors_and_their_leases_have_expired() {
        let mut registry = cluster(3, 1);
        (registry.former_voters, registry.voters_confirmed) = (set(&[1, 2, 3, 6]), false);
        let (voters_version, voters) = (registry.voters_version, registry.voters.clone());
        let mut change = VoterChange::default();
        let mut step = |registry: &Registry, now_ms, heard: &[u8], voting| {
            change.next_step(&detector(registry, now_ms), &table(registry, heard), voting)
        };
        assert_eq!(step(&registry, 0, &[4], &voters), None);
        assert_eq!(step(&registry, 0, &[2, 4], &voters), None, "half of them are no majority");
        assert_eq!(step(&registry, 0, &[2, 3], &voters), Some(Change::ConfirmVoters { voters_version }));
        registry.voters_confirmed = true;
        let last_ms = 100 + detector(&registry, 0).lease_expired_after_ms();
        assert_eq!([100, last_ms].map(|now_ms| step(&registry, now_ms, &[], &voters)), [None, None]);
        assert_eq!(step(&registry, last_ms + 1, &[], &registry.former_voters), None, "Raft has not followed");
        let retire = Change::RetireFormerVoters { voters_version };
        assert_eq!(step(&registry, last_ms + 1, &[], &voters), Some(retire));
    }
}
