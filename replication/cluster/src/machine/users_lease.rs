//! The users lease, which is a node's time-limited permission to use its copy of the ACL users. A command
//! that changes the ACL users is answered only when no node applies the old ACL rules any more.
//!
//! A voter's pong confirms the pinging node's users if they are at least as new as the voter's own. With
//! confirmations from a majority of the voters, a node may use its users for one node timeout, measured from
//! when it sent the pings. After that time, the node serves no data.
//!
//! So the node that made a change waits until, for every other node, one of these conditions is true:
//! * The other node has reported the new version.
//! * A majority of the voters holds the new version, and has not confirmed an older version to the other node
//!   for 9/8 of the node timeout. Voters report how long a suspected node has been silent, so a node that has
//!   been gone for a long time causes no delay.
//!
//! This lease lasts one node timeout, which is much longer than a master's lease, because every node already
//! pings the voters often enough for that duration. The drawback is that a change is slow just after a node
//! has fallen silent.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use holdfast_ids::NodeId;

use crate::gossip::failure_detector::Detector;
use crate::gossip::message::{Header, NodeReport};
use crate::gossip::node_table::NodeTable;
use crate::interface::requests::Ticket;
use crate::registry::Registry;
use crate::registry::durations::expired_after_ms;

/// The longest interval between pings while a node lacks the voters' confirmation of its ACL users, or waits
/// for other nodes to apply a change of the users.
const ASK_AGAIN_MS: u64 = 200;
/// The first pause between pings while waiting for other nodes. It doubles each time.
const FIRST_PAUSE_MS: u64 = 4;

/// Tracks until when this node may treat its ACL users as current and, on a voter, which other nodes get a
/// confirmation.
#[derive(Clone, Debug, Default)]
pub struct UsersLease {
    until_ms: u64,
    /// Another node has shown that the cluster has ACL users, which this node's registry may lack.
    has_heard_of_users: bool,
    /// This voter confirms another node's ACL users only if that node's registry has at least this version.
    needed_version: u64,
    /// Until this time other nodes may hold a users lease from the former voters, or one based on a former
    /// node timeout.
    former_until_ms: u64,
    /// Until this time a node that was removed from the cluster, and does not know it, may still hold a users
    /// lease.
    removed_until_ms: u64,
}

impl UsersLease {
    /// Creates the state after a start, or after joining another cluster. The node does not know which
    /// confirmations it has given before.
    pub fn new(detector: &Detector<'_>) -> Self {
        let former_until_ms = detector.now_ms + expired_after_ms(detector.timeout_ms);
        Self { needed_version: detector.registry.version, former_until_ms, ..Self::default() }
    }

    /// Applies a newer registry of the same cluster.
    pub fn follow(&mut self, before: &Detector<'_>, now: &Detector<'_>) {
        let voters = |registry: &Registry| (registry.voters_version, registry.group_may_follow());
        let has_other_terms =
            voters(before.registry) != voters(now.registry) || before.timeout_ms != now.timeout_ms;
        if has_other_terms {
            let longest_ms = before.timeout_ms.max(now.timeout_ms);
            self.former_until_ms = self.former_until_ms.max(now.now_ms + expired_after_ms(longest_ms));
        }
        if before.registry.nodes.keys().any(|node| !now.registry.nodes.contains_key(node)) {
            // The voters may learn of the removal a little later than this node.
            self.removed_until_ms = now.now_ms + expired_after_ms(before.timeout_ms) + ASK_AGAIN_MS;
        }
        if has_other_terms || before.registry.users.version != now.registry.users.version {
            self.needed_version = now.registry.version;
        }
    }

    /// Whether this node, as a voter, confirms that the ACL users of the sender of `asking` are up to date.
    pub fn may_confirm(&self, asking: &Header) -> bool {
        asking.registry_version >= self.needed_version
    }

    /// Notes from a member's header whether the cluster has users.
    pub fn on_header(&mut self, header: &Header) {
        self.has_heard_of_users |= header.users_version > 0;
    }

    /// Extends the users lease from the voters' latest confirmations. Call this only once the registry has
    /// recorded this node's current process start. Before that, the node's registry may be older than one
    /// that it reported before the restart.
    pub fn renew(&mut self, detector: &Detector<'_>, table: &NodeTable) {
        let of_voter = |voter: NodeId| {
            if voter == detector.me { Some(detector.now_ms) } else { table.get(voter)?.users_confirmed_ms }
        };
        let since_ms = sorted_of_voters(detector.registry, of_voter)
            .into_iter()
            .nth_back(detector.registry.majority() - 1);
        self.until_ms = self.until_ms.max(since_ms.map_or(0, |since_ms| since_ms + detector.timeout_ms));
    }

    /// Until when this node may treat its ACL users as current. Returns `u64::MAX` while the cluster is not
    /// known to have stored users.
    pub fn until_ms(&self, registry: &Registry) -> u64 {
        if self.has_heard_of_users || registry.users.version > 0 { self.until_ms } else { u64::MAX }
    }

    /// The voters to ask now, because the usual pings have not renewed the lease.
    pub fn due_renewals(&self, detector: &Detector<'_>, table: &NodeTable) -> Vec<NodeId> {
        let is_due = |voter: &NodeId| {
            table
                .get(*voter)
                .is_some_and(|peer| detector.now_ms.saturating_sub(peer.last_ping_ms) >= ASK_AGAIN_MS)
        };
        if self.until_ms(detector.registry) < detector.now_ms + detector.timeout_ms / 2 {
            detector.registry.other_voters(detector.me).filter(is_due).collect()
        } else {
            Vec::new()
        }
    }
}

/// Calls `of_voter` for each voter, and returns the results that are not `None`, in ascending order.
fn sorted_of_voters(registry: &Registry, of_voter: impl Fn(NodeId) -> Option<u64>) -> Vec<u64> {
    let mut times: Vec<u64> = registry.voters.iter().copied().filter_map(of_voter).collect();
    times.sort_unstable();
    times
}

/// Waits until no node uses a version of the ACL users that is older than `version`.
#[derive(Clone, Debug)]
pub struct UsersWait {
    /// The waiting request.
    pub ticket: Ticket,
    version: u64,
    began_ms: u64,
    /// When each node was first seen with the awaited version of the ACL users.
    shown_ms: BTreeMap<NodeId, u64>,
    /// For each pair of (reporter, suspected node): when the reporter, which had the awaited version, last
    /// heard from the suspected node.
    heard_ms: BTreeMap<(NodeId, NodeId), u64>,
    /// When to ping again the nodes that have not reported `version` yet.
    pub ask_at_ms: u64,
}

impl UsersWait {
    /// Begins to wait.
    pub fn new(ticket: Ticket, version: u64, now_ms: u64) -> Self {
        let (shown_ms, heard_ms) = Default::default();
        Self { ticket, version, began_ms: now_ms, shown_ms, heard_ms, ask_at_ms: now_ms }
    }

    /// Records the users version and the suspicions in a member's ping or pong.
    pub fn on_gossip(&mut self, header: &Header, reports: &[NodeReport], now_ms: u64) {
        if header.users_version < self.version {
            return;
        }
        self.shown_ms.entry(header.sender).or_insert(now_ms);
        // Skip reports that say "never heard": the sender may have heard that node before the sender's own
        // restart.
        for report in reports.iter().filter(|report| report.suspected && report.idle_ms != u64::MAX) {
            self.heard_ms
                .entry((header.sender, report.node))
                .or_insert(now_ms.saturating_sub(report.idle_ms));
        }
    }

    /// The nodes to ping now.
    pub fn due_pings(&mut self, now_ms: u64, table: &NodeTable) -> Vec<NodeId> {
        if now_ms < self.ask_at_ms {
            return Vec::new();
        }
        self.ask_at_ms = now_ms + (now_ms - self.began_ms).clamp(FIRST_PAUSE_MS, ASK_AGAIN_MS);
        table.ids().iter().copied().filter(|node| !self.shown_ms.contains_key(node)).collect()
    }

    /// Whether no node uses an older version of the users any more.
    pub fn is_over(&mut self, lease: &UsersLease, detector: &Detector<'_>, table: &NodeTable) -> bool {
        let Detector { me, registry, now_ms, timeout_ms } = *detector;
        if registry.users.version < self.version || now_ms < lease.removed_until_ms {
            return false;
        }
        self.shown_ms.entry(me).or_insert(now_ms);
        let has_lapsed = |node: NodeId| {
            let last_confirmed_ms = |voter: NodeId| {
                let heard_ms = if voter == me {
                    table.get(node).and_then(|peer| peer.heard_ms)
                } else {
                    self.heard_ms.get(&(voter, node)).copied()
                };
                Some(heard_ms.unwrap_or(u64::MAX).min(*self.shown_ms.get(&voter)?))
            };
            let since_ms =
                sorted_of_voters(registry, last_confirmed_ms).get(registry.majority() - 1).copied();
            registry.group_may_follow()
                && now_ms > lease.former_until_ms
                && since_ms.is_some_and(|since_ms| now_ms > since_ms + expired_after_ms(timeout_ms))
        };
        registry.nodes.keys().all(|node| self.shown_ms.contains_key(node) || has_lapsed(*node))
    }

    /// Whether the wait has taken so long that this node is most likely cut off itself.
    pub fn has_timed_out(&self, detector: &Detector<'_>) -> bool {
        detector.now_ms - self.began_ms > 3 * expired_after_ms(detector.timeout_ms)
    }
}
