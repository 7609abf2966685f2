//! Notices that this node's machine cannot open or accept *new* connections, although its old ones work. The
//! usual causes are a full connection-tracking table, a new firewall rule, and a lack of file descriptors.
//! A connection that loses large packets in either direction counts as failed, too.
//!
//! Such a node answers pings, so the voters never mark it as failed. But every proposal needs a new
//! connection to the metadata leader, and a restarted replica needs one to its master. So the node would
//! block the cluster's decisions as the leader, and its shard's writes as a master.
//!
//! So every node tests new connections every few seconds. In a *connection test*, this node and a voter
//! connect to each other, and exchange 10 KB. One failed test shows nothing, because the other machine may be
//! at fault. The node reports a fault when two other machines cannot connect with it, and no machine can.
//!
//! The voters then test their own connections at once. If one of them reports the same fault, the cause is
//! common to several machines, such as a firewall rule that was rolled out everywhere. No node could take a
//! role over then, so all nodes keep theirs. Otherwise the node takes the blame: it stops leading, wins no
//! election, and hands its shard over. If a master cannot even propose that, it stops sending gossip, so that
//! the voters replace it like a dead master.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use holdfast_ids::{FormatLevel, NodeId};

use super::{Cluster, detector};
use crate::election::echoes::{Echo, EchoOutcome};
use crate::gossip::node_table::Peer;
use crate::gossip::view::Health;
use crate::in_sync::WriteAck;
use crate::interface::Outputs;
use crate::interface::actions::{Done, Work};
use crate::interface::events::Event;
use crate::registry::shard_config::{Pending, ShardConfig};

/// The pause between two connection tests while they pass.
const PAUSE_MS_MIN: u64 = 5000;
/// In a large cluster the pause is this long for each node, so that the voters answer at most ten tests a
/// second. Each test also gets half of this time for each node, because handshakes are paced.
const PAUSE_MS_PER_NODE: u64 = 100;
/// A connection test may take the node timeout, but at least this long.
const TEST_MS_MIN: u64 = 4000;
/// The pause after a failed connection test.
const PAUSE_AFTER_FAILURE_MS: u64 = 500;
/// The time for a report of failed tests to reach the voters, and for their reports to come back.
const REPORTS_MS: u64 = 1500;
/// A master stays silent for this many node timeouts, which is enough for the voters to replace it.
const SILENT_TIMEOUTS: u64 = 3;
/// If the master was not replaced, it serves reads for this many node timeouts before it tries again.
const TIMEOUTS_BETWEEN_SILENCES: u64 = 15;

impl Cluster {
    /// Tests new connections if that is due, and acts on the results so far.
    pub(super) fn test_new_connections(&mut self, now_ms: u64, out: &mut Outputs) {
        if !self.settings.needs_evidence || self.registry.format_level < FormatLevel::ECHOES {
            return;
        }
        // A partner that has just stopped has failed its test for that reason.
        self.new_connections.failed.retain(|partner, _| self.table.health(*partner) == Health::Fine);
        if !self.new_connections.do_fail && self.machines_that_cannot_connect(now_ms) >= 2 {
            self.report_failed_connections(now_ms, out);
        }
        self.compare_with_other_machines(now_ms, out);
        self.fall_silent_if_stuck(now_ms, out);
        if self.new_connections.job.is_none()
            && now_ms >= self.new_connections.next_test_ms
            && self.ran_ms(now_ms) >= self.test_pause_ms()
            && let Some(partner) = self.next_test_partner()
        {
            let test = Echo::connection_test(partner, self.test_ms_max(), self.usual_round_trip_ms(partner));
            self.new_connections.partner = Some(partner);
            self.new_connections.test_began_ms = now_ms;
            self.new_connections.job = Some(self.start_work(Work::Echo(test), out));
        }
    }

    fn report_failed_connections(&mut self, now_ms: u64, out: &mut Outputs) {
        let tests = &mut self.new_connections;
        tests.do_fail = true;
        // A voter with the same fault needs two tests, each of which fails as slowly as this node's.
        tests.reports_due_ms = now_ms + 2 * tests.failed_test_ms + PAUSE_AFTER_FAILURE_MS + REPORTS_MS;
        for voter in self.registry.clone().other_voters(self.me) {
            self.send_ping(now_ms, voter, out);
        }
    }

    /// Decides whether this node's machine is the only one whose new connections fail.
    fn compare_with_other_machines(&mut self, now_ms: u64, out: &mut Outputs) {
        let do_fail_elsewhere = self.healthy_voters_elsewhere().into_iter().any(|voter| {
            self.positions_if_healthy(now_ms, voter).is_some_and(|at| at.link.lacks_new_connections)
        });
        let tests = &mut self.new_connections;
        if do_fail_elsewhere && !tests.do_fail_elsewhere && self.table.i_vote() {
            tests.next_test_ms = now_ms;
        }
        tests.do_fail_elsewhere = do_fail_elsewhere;
        let was_to_blame = tests.is_to_blame;
        tests.is_to_blame = tests.do_fail && !do_fail_elsewhere && now_ms >= tests.reports_due_ms;
        if tests.is_to_blame && !was_to_blame {
            out.events.push(Event::NewConnectionsFail);
            if self.own_shard_as_master().is_some() {
                // One test that passes by luck must not bring the shard back.
                self.diagnosis.echoes.distrust(now_ms);
            }
        }
    }

    /// As a master without new connections, this node could never get a replica into its in-sync set. So it
    /// wins an election only if it was named as the candidate, as `CLUSTER FAILOVER FORCE` does.
    pub(super) fn must_not_win_without_new_connections(&self) -> bool {
        let is_candidate = |(_, own): (_, &ShardConfig)| matches!(own.pending, Some(Pending::Election { candidate, .. }) if candidate == Some(self.me));
        self.new_connections.do_fail
            && !self.new_connections.do_fail_elsewhere
            && !self.registry.shard_of(self.me).is_some_and(is_candidate)
    }

    pub(super) fn on_connection_test_done(&mut self, now_ms: u64, done: &Done, out: &mut Outputs) {
        let has_passed = *done == Done::Echoed(EchoOutcome::Answered);
        let recent_ms = self.node_timeout_ms() / 2;
        let pause_ms = if has_passed { self.test_pause_ms() } else { PAUSE_AFTER_FAILURE_MS };
        let is_link_full =
            self.diagnosis.link_load.is_heavy(now_ms) || self.is_behind_full_link(now_ms, self.me);
        let tests = &mut self.new_connections;
        tests.next_test_ms = now_ms + pause_ms;
        if has_passed {
            tests.failed.clear();
            tests.do_fail = false;
            if core::mem::take(&mut tests.is_to_blame) {
                out.events.push(Event::NewConnectionsWork);
            }
            return;
        }
        tests.failed_test_ms = now_ms - tests.test_began_ms;
        // The failure counts only if the old connections have worked meanwhile. Load is no fault either, and
        // would follow the shard to its next master.
        if let Some(partner) = tests.partner
            && self.table.get(partner).is_some_and(|peer| peer.answered_within(now_ms, recent_ms))
            && !is_link_full
        {
            tests.failed.entry(partner).and_modify(|series| series.end = now_ms).or_insert(now_ms..now_ms);
        }
    }

    fn test_pause_ms(&self) -> u64 {
        PAUSE_MS_MIN.max(PAUSE_MS_PER_NODE * self.registry.nodes.len() as u64)
    }

    fn test_ms_max(&self) -> u64 {
        self.node_timeout_ms().max(TEST_MS_MIN) + PAUSE_MS_PER_NODE / 2 * self.registry.nodes.len() as u64
    }

    /// The next healthy voter after the last partner, preferably on another machine than that partner.
    fn next_test_partner(&self) -> Option<NodeId> {
        let last = self.new_connections.partner;
        let mut voters = Vec::from_iter(self.healthy_voters_elsewhere());
        let first = voters.partition_point(|voter| Some(*voter) <= last);
        voters.rotate_left(first);
        let last_zone = last.and_then(|last| self.zone_of(last));
        voters.iter().find(|voter| self.zone_of(**voter) != last_zone).or(voters.first()).copied()
    }

    /// The number of other machines that cannot connect with this node, although they are running. The result
    /// is 0 unless a connection test has failed since the last one that passed.
    fn machines_that_cannot_connect(&self, now_ms: u64) -> usize {
        let valid_ms = 4 * self.test_ms_max();
        let failed = self.new_connections.failed.iter().filter(|(partner, series)| {
            // The partner may have stopped just before its test, and not be suspected yet.
            let has_answered_since = |peer: &Peer| peer.answered_ms > Some(series.start);
            now_ms <= series.end + valid_ms && self.table.get(**partner).is_some_and(has_answered_since)
        });
        let mut nodes = Vec::from_iter(failed.map(|(partner, _)| *partner));
        if nodes.is_empty() {
            return 0;
        }
        nodes.extend(self.table.ids().iter().filter(|node| self.is_missed_only_here(now_ms, **node)));
        let mut zones = BTreeSet::from_iter(nodes.into_iter().map(|node| self.zone_of(node)));
        zones.remove(&self.zone_of(self.me));
        zones.len()
    }

    /// Whether this node suspects a member that is running, and that most voters do not suspect. That happens
    /// when the member has restarted, and cannot connect with this node any more.
    fn is_missed_only_here(&self, now_ms: u64, node: NodeId) -> bool {
        let detector = detector(&self.registry, self, now_ms);
        self.table.get(node).is_some_and(|peer| {
            let suspicions = usize::from(self.table.i_vote()) + detector.count_reports(peer);
            peer.suspected_ms.is_some_and(|since_ms| peer.sign_of_life_ms > since_ms + detector.timeout_ms)
                && now_ms <= peer.sign_of_life_ms + detector.timeout_ms
                && suspicions < self.registry.majority()
        })
    }

    fn own_shard_as_master(&self) -> Option<&ShardConfig> {
        self.registry.shard_of(self.me).map(|(_, own)| own).filter(|_| self.registry.serves_slots(self.me))
    }

    /// Whether this master cannot write its log, or has waited for a replica or for a lease for longer than
    /// `last-replica-wait`.
    fn is_stuck(&self, now_ms: u64) -> bool {
        let wait_ms = self.settings.last_replica_wait_ms.max(self.settings.replica_lag_max_ms);
        self.cannot_write()
            || now_ms > self.diagnosis.leased_ms + wait_ms
            || self.diagnosis.delays.replicas.iter().any(|delay| delay.stalled_ms > wait_ms)
    }

    /// Lets a master stop its gossip if it can commit nothing, and a replica could take over. To the other
    /// nodes that is like a loss of messages, so it is always safe.
    fn fall_silent_if_stuck(&mut self, now_ms: u64, out: &mut Outputs) {
        let timeout_ms = self.node_timeout_ms();
        let is_too_soon = self
            .new_connections
            .silent_until_ms
            .is_some_and(|until_ms| now_ms < until_ms + TIMEOUTS_BETWEEN_SILENCES * timeout_ms);
        if !self.new_connections.is_to_blame || is_too_soon || !self.is_stuck(now_ms) {
            return;
        }
        let Some(own) = self.own_shard_as_master().filter(|own| own.write_ack == WriteAck::InSync) else {
            return;
        };
        let may_take_over = |replica: &NodeId| {
            own.in_sync.contains(replica)
                && self.registry.nodes.get(replica).is_some_and(|record| !record.no_failover)
                && (self.table.health(*replica) == Health::Fine || self.is_missed_only_here(now_ms, *replica))
        };
        if own.replicas.iter().any(may_take_over) {
            self.new_connections.silent_until_ms = Some(now_ms + SILENT_TIMEOUTS * timeout_ms);
            out.events.push(Event::FallsSilent);
        }
    }

    /// Whether this node sends no gossip now, so that the voters replace it.
    pub(super) fn is_silent(&self, now_ms: u64) -> bool {
        self.new_connections.silent_until_ms.is_some_and(|until_ms| now_ms < until_ms)
    }
}
