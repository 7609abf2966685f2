//! Decides which nodes to ping now, and what to tell them about other nodes. Every second, a node picks a few
//! random nodes and pings the one for which its information is oldest. It also pings every node that it has
//! not heard of for too long. A message reports on a few random members. A voter's message also reports on
//! the suspected members. For the cost in a large cluster, see docs/internals/gossip-scale.md.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use holdfast_ids::NodeId;

use super::failure_detector::Detector;
use super::message::NodeReport;
use super::node_table::{NodeTable, Peer};
use super::random::Random;

/// How often a random node is pinged.
const RANDOM_PING_EVERY_MS: u64 = 1000;
/// How many random nodes are sampled for the random ping; the one with the oldest pong is pinged.
const RANDOM_PING_SAMPLE: usize = 5;
/// How often a voter pings every node in a small cluster, so that it notices a silent node at once.
const VOTER_PING_EVERY_MS_MIN: u64 = 250;
/// A voter's ping interval grows by this much per node of the cluster, so that the voter sends at most 250
/// pings a second.
const VOTER_PING_EVERY_MS_PER_NODE: u64 = 4;
/// An unanswered ping is repeated after this time, or after a quarter of the node timeout if that is shorter.
const REPEAT_PING_MS_MAX: u64 = 1000;
/// A ping to a voter that has never answered since this node started is repeated after this time. The voter's
/// answers are lost until it has dialed this node anew, and this node serves nothing before a majority of the
/// voters has answered.
const FIRST_PING_REPEAT_MS: u64 = 200;
/// With many silent nodes, the interval between repeated pings is this time multiplied by their number, so
/// that there are at most a hundred such pings a second. Pings to voters are not slowed down.
const REPEAT_PING_MS_PER_UNHEALTHY: u64 = 10;
/// Besides the suspected members, a message reports on a tenth of all members, but at least this many.
const REPORTS_MIN: usize = 3;
/// A message reports on at most this many members besides the suspected ones. The limit is harmless, because
/// reports on healthy members only let the receiver skip some pings. The registry says which nodes are
/// members, and suspicions are always reported.
const REPORTS_MAX: usize = 30;
/// A message reports on at most this many suspected nodes.
const SUSPECTS_MAX: usize = 100;

/// How many times a master asks for a new lease in the time that one lease lasts.
const RENEWALS_PER_LEASE: u64 = 4;
/// In a cluster with at least this many nodes, masters renew their leases half as often. This limits the
/// traffic, because every master asks every voter.
const MANY_NODES: usize = 200;

/// For each this many connections with an overdue answer, a node waits half a node timeout longer before it
/// replaces them.
const OVERDUE_LINKS_PER_WAIT: u64 = 8;
/// A connection with an overdue answer is replaced after this many half node timeouts at the latest.
const RECONNECT_WAITS_MAX: u64 = 4;

/// Which members a message reports on.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ReportScope {
    /// The message reports on a few random members. If the sender is a voter, it also reports on the members
    /// that the sender suspects.
    SomeMembers,
    /// The message reports only on the members that the sender suspects, if the sender is a voter. This keeps
    /// the frequent pings that renew a lease short.
    SuspectsOnly,
}

impl ReportScope {
    /// The scope of the pong for a ping that carried `reports`. The pong reports on random members only if
    /// the ping did.
    pub fn for_answer_to(reports: &[NodeReport]) -> Self {
        if reports.iter().all(|report| report.suspected) { Self::SuspectsOnly } else { Self::SomeMembers }
    }
}

/// The voters that this node has to ask for a new lease now. Only a master of slots needs a lease.
pub fn due_renewals(detector: &Detector<'_>, table: &NodeTable) -> Vec<NodeId> {
    if !detector.registry.serves_slots(detector.me) {
        return Vec::new();
    }
    let renewals =
        if detector.registry.nodes.len() < MANY_NODES { RENEWALS_PER_LEASE } else { RENEWALS_PER_LEASE / 2 };
    let every_ms = detector.lease_ms() / renewals;
    let is_due = |voter: &NodeId| {
        table.get(*voter).is_some_and(|peer| detector.now_ms.saturating_sub(peer.last_ping_ms) >= every_ms)
    };
    detector.registry.other_voters(detector.me).filter(is_due).collect()
}

/// When this node last pinged a random member.
#[derive(Clone, Debug, Default)]
pub struct Gossip {
    random_ping_ms: u64,
}

impl Gossip {
    /// The nodes to ping now, each at most once.
    pub fn due_pings(
        &mut self,
        detector: &Detector<'_>,
        table: &NodeTable,
        rng: &mut Random,
    ) -> BTreeSet<NodeId> {
        let mut due: BTreeSet<NodeId> =
            table.iter().filter(|(_, peer)| ping_is_due(detector, table, peer)).map(|(id, _)| id).collect();
        if detector.now_ms.saturating_sub(self.random_ping_ms) >= RANDOM_PING_EVERY_MS {
            self.random_ping_ms = detector.now_ms;
            due.extend(stalest_of_a_few(table, rng));
        }
        due
    }
}

/// The nodes whose connections the driver should replace. A ping to them has been unanswered for half the
/// node timeout, perhaps because the connection is dead without an error. The time before the connection was
/// opened does not count.
///
/// If many answers are overdue at once, the likely cause is overload, and new handshakes would add to it. So
/// the node then waits longer, except for the connections that leases and elections depend on.
pub fn due_reconnects(detector: &Detector<'_>, table: &mut NodeTable) -> Vec<NodeId> {
    let half_ms = detector.timeout_ms / 2;
    let is_overdue = |peer: &Peer, limit_ms: u64| {
        let since_ms = peer.ping_sent_ms.map(|sent_ms| sent_ms.max(peer.reconnect_ms));
        peer.connected && since_ms.is_some_and(|since_ms| detector.now_ms.saturating_sub(since_ms) > limit_ms)
    };
    let overdue = table.iter().filter(|(_, peer)| is_overdue(peer, half_ms)).count() as u64;
    if overdue == 0 {
        return Vec::new();
    }
    let waits =
        if table.i_vote() { 1 } else { (1 + overdue / OVERDUE_LINKS_PER_WAIT).min(RECONNECT_WAITS_MAX) };
    let essential = detector.registry.essential_peers(detector.me);
    let mut due = Vec::new();
    for (id, peer) in table.iter_mut() {
        if is_overdue(peer, if essential.contains(&id) { half_ms } else { waits * half_ms }) {
            peer.reconnect_ms = detector.now_ms;
            due.push(id);
        }
    }
    due
}

fn ping_is_due(detector: &Detector<'_>, table: &NodeTable, peer: &Peer) -> bool {
    let ago = |then_ms: u64| detector.now_ms.saturating_sub(then_ms);
    if peer.ping_sent_ms.is_some() {
        let quarter_ms = (detector.timeout_ms / 4).max(1);
        if peer.votes && peer.answered_ms.is_none() {
            return ago(peer.last_ping_ms) >= FIRST_PING_REPEAT_MS;
        }
        let many_ms = REPEAT_PING_MS_PER_UNHEALTHY * table.count_unhealthy() as u64;
        let every_ms = REPEAT_PING_MS_MAX.max(if peer.votes { 0 } else { many_ms }).min(quarter_ms);
        return ago(peer.last_ping_ms) >= every_ms;
    }
    let Some(answered_ms) = peer.answered_ms else { return true };
    let quarter_ms = detector.timeout_ms / 4;
    let longest_ms = detector.timeout_ms / 2;
    if peer.votes && ago(answered_ms) >= quarter_ms {
        return true; // Only answers show that a majority of voters is there, not reports by others.
    }
    if !table.i_vote() {
        return ago(peer.sign_of_life_ms) >= longest_ms;
    }
    let interval_ms = (VOTER_PING_EVERY_MS_PER_NODE * table.ids().len() as u64)
        .max(VOTER_PING_EVERY_MS_MIN)
        .min(longest_ms);
    // Check `answered_ms` too, because a node that other nodes still hear might be unreachable from this
    // voter.
    ago(peer.sign_of_life_ms) >= interval_ms || ago(answered_ms) >= interval_ms.max(quarter_ms)
}

fn stalest_of_a_few(table: &NodeTable, rng: &mut Random) -> Option<NodeId> {
    let ids = table.ids();
    (0..RANDOM_PING_SAMPLE.min(ids.len()))
        .map(|_| ids[rng.below(ids.len())])
        .filter(|id| table.get(*id).is_some_and(|peer| peer.ping_sent_ms.is_none()))
        .min_by_key(|id| table.get(*id).and_then(|peer| peer.pong_ms))
}

/// The reports on other members for a message to `to`. A node that is itself cut off from most voters reports
/// no suspicion.
pub fn reports_for(
    detector: &Detector<'_>,
    table: &NodeTable,
    to: Option<NodeId>,
    scope: ReportScope,
    rng: &mut Random,
) -> Vec<NodeReport> {
    let ids = table.ids();
    let may_accuse = table.count_unhealthy() > 0 && detector.is_answered(table);
    // A silent node is unlikely to receive the message, so it gets few reports.
    let is_silent = to.and_then(|to| table.get(to)).is_some_and(Peer::is_unhealthy);
    let mut chosen =
        if table.i_vote() && may_accuse && !is_silent { suspects(table, rng) } else { Vec::new() };
    let others = match scope {
        ReportScope::SuspectsOnly => 0,
        ReportScope::SomeMembers if is_silent => REPORTS_MIN,
        ReportScope::SomeMembers => (ids.len() / 10).clamp(REPORTS_MIN, REPORTS_MAX),
    };
    let wanted = chosen.len() + others;
    for _ in 0..3 * others.min(ids.len()) {
        if chosen.len() >= wanted {
            break;
        }
        let index = rng.below(ids.len());
        if !chosen.contains(&index) {
            chosen.push(index);
        }
    }
    chosen.sort_unstable();
    chosen
        .into_iter()
        .filter_map(|index| table.at(index))
        .filter(|(id, _)| Some(*id) != to)
        // There is nothing to report on a node that was never heard, except that it is silent.
        .filter(|(_, peer)| peer.heard_ms.is_some() || peer.is_unhealthy())
        .map(|(node, peer)| NodeReport {
            node,
            idle_ms: peer.heard_ms.map_or(u64::MAX, |heard| detector.now_ms.saturating_sub(heard)),
            suspected: may_accuse && peer.is_unhealthy(),
        })
        .collect()
}

/// The indexes of the members that a voter reports as suspected. Members that are not marked FAIL yet come
/// first, because a majority still has to agree that they have failed. The failed members follow. If there
/// are too many members for one message, each message starts with a random one.
fn suspects(table: &NodeTable, rng: &mut Random) -> Vec<usize> {
    let (mut open, mut settled): (Vec<_>, Vec<_>) =
        table.unhealthy().partition(|(_, peer)| peer.failed_ms.is_none());
    for list in [&mut open, &mut settled] {
        let first = rng.below(list.len());
        list.rotate_left(first);
    }
    open.into_iter().chain(settled).map(|(index, _)| index).take(SUSPECTS_MAX).collect()
}

/// Applies the reports of `reporter` on other nodes. Returns whether a majority may suspect a node now. Only
/// voters' suspicions count.
pub fn on_reports(
    detector: &Detector<'_>,
    table: &mut NodeTable,
    reporter: NodeId,
    reports: &[NodeReport],
) -> bool {
    let votes = detector.registry.voters.contains(&reporter);
    let mut is_news = false;
    for report in reports.iter().filter(|report| report.node != detector.me) {
        let Some(peer) = table.get_mut(report.node) else { continue };
        if votes && report.node != reporter {
            is_news |= detector.on_report(peer, reporter, report.suspected);
        }
        // A report by another node postpones the next ping. It never counts as an answer to one.
        if !report.suspected && report.idle_ms <= detector.timeout_ms {
            peer.sign_of_life_ms = peer.sign_of_life_ms.max(detector.now_ms.saturating_sub(report.idle_ms));
        }
    }
    is_news
}

#[cfg(test)]
mod tests;
