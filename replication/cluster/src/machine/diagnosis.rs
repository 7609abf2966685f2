//! Determines which machine is at fault when a master's writes are slow.
//!
//! Late acknowledgements alone do not show which machine is at fault, because the master's own link may be
//! the cause. If the master dropped its last replica in that case, the only copy of new writes would be on
//! the faulty machine. So the master needs evidence, such as echoes, which test its own link. The first row
//! that applies decides:
//!
//! | what the master knows | blame |
//! |---|---|
//! | An empty node waits to take the replica's place | [`Blame::DiskLost`] |
//! | The voters have marked the replica FAIL, or the replica reports a failed disk or incomplete data | [`Blame::Proven`] |
//! | The shard has several replicas, and the operator accepts one copy (`last-replica-wait 0`) | [`Blame::Proven`] |
//! | Writes often wait for the replica while the master runs well, and either the replica reports that it stalls, or many echoes have passed while those to the replica fail | [`Blame::Chronic`] |
//! | The replica is the only one, and the last echoes to a third machine have passed while those to the replica fail | [`Blame::Proven`] |
//! | The replica is the only one, and no echo is possible | [`Blame::Proven`] |
//! | anything else | [`Blame::Unproven`] |
//!
//! Echoes count as evidence only against a shard's only replica. If several replicas are late at once, the
//! master is the likely cause, regardless of its echoes. A master drops its last replica only after an echo
//! has succeeded, unless `last-replica-wait` is 0 or the cluster has no voter on a third machine.
//! This holds for every kind of blame, and also when the replica shuts down cleanly. `retreat.rs` describes
//! what a master does when the fault is its own.
//!
//! An echo to the replica competes with the log, and an echo to a third machine does not. If the master's
//! machine limits the traffic to each destination, only the echo to the replica fails. So a failed echo
//! counts only if the replica confirms a fault of its own. To find one, the replica tests its link with the
//! third machine, on a path that the master's machine cannot affect. The third machine must also have fetched
//! several megabytes from the master, at a rate that is clearly higher than a slow replica's. Neither is
//! needed if the replica has received nothing for [`DEAD_PATH_MS`], and the third machine has fetched more
//! than the master has lately logged and sent.
//!
//! If the echoes to the third machine and to the replica all pass, neither machine is to blame. New
//! connections work then, so the master asks the replica to reconnect.

use alloc::vec::Vec;

use holdfast_ids::{FormatLevel, NodeId, ShardId, Zone};

use super::under_way::Diagnosis;
use super::{Cluster, TICK_MS};
use crate::election::echoes::{EchoOutcome, EchoPurpose, FETCH_BYTES, RATE_TEST_FETCHES};
use crate::gossip::message::LinkReport;
use crate::gossip::view::Health;
use crate::in_sync::WriteAck;
use crate::in_sync::evidence::{Blame, CommitDelays, Verdict, Verdicts};
use crate::in_sync::pauses::{FREQUENT_MS, MOSTLY_MS, PAUSE_MS_MAX, WINDOW_MS};
use crate::interface::Outputs;
use crate::interface::actions::{Done, Work};
use crate::interface::events::{Culprit, SlowWrites};
use crate::registry::obstacle::Obstacle;
use crate::registry::shard_config::ShardConfig;

/// The number of echoes (tests of this node's link) that must pass before a replica that makes no progress at
/// all is blamed.
const ECHOES_FOR_STALL: u32 = 3;
/// The number of echoes that must pass before a replica that is repeatedly slow is blamed. More echoes are
/// needed than for a stall, because most echoes still pass on a link that loses some packets.
const ECHOES_FOR_RELAPSES: u32 = 8;
/// This many echoes to the replica must pass before it is asked to reconnect. On a link that loses packets,
/// a new connection would only add to the wait.
const ECHOES_FOR_RECONNECT: u32 = 2;
/// If the log has stalled for this long although the replica fails no echo, then reconnecting has not helped.
/// The next record may be larger than any connection can carry, so the echoes become as large as the backlog.
const LONG_ECHOES_FROM_MS: u64 = 5000;
/// A replica that has received none of the log for this long is blamed even if it confirms no fault, or if
/// the path to a third machine is slow.
const DEAD_PATH_MS: u64 = 10_000;
/// The largest burst of a traffic limit that the master rules out before it takes a path for dead.
const BURST_BYTES_MAX: u64 = 64 << 20;
/// An echo that rules out such a burst carries at most this much, so that a lost one is noticed within 10 s.
const BURST_ECHO_BYTES_MAX: u64 = 4 << 20;
/// A voter that was heard within this time is running.
const RUNNING_HEARD_MS: u64 = 1000;
/// Echoes are sent while writes have waited at least this long for all replicas lately.
const ECHO_FROM_WAITED_MS: u64 = FREQUENT_MS / 4;
/// A master that has heard no voter on a third machine for this long counts as cut off. This is less than the
/// time that two lost echoes take, so the outage is detected before the echoes count as lost.
const OUTAGE_MS: u64 = 2000;
/// On a link that is merely saturated, the log still advances within this time. After a longer stall, failed
/// echoes are no longer attributed to this node's own traffic, because the clients may use a different link
/// than the log does.
const FULL_LINK_STALL_MS_MAX: u64 = 5000;

fn are_replicas_slow(delays: &CommitDelays) -> bool {
    delays.all_stalled_ms() > 0 || delays.all_waited_ms() >= ECHO_FROM_WAITED_MS
}

impl Cluster {
    /// Takes the log stream's report, and tests this node's link if the report gives a reason.
    pub(super) fn on_delays(&mut self, now_ms: u64, delays: CommitDelays, out: &mut Outputs) {
        self.stalls.on_disk_pause(now_ms, delays.disk_pause_ms, self.settings.slow_replica_wait_ms);
        let are_replicas_slow = are_replicas_slow(&delays);
        let round_trips =
            delays.replicas.iter().filter_map(|replica| Some(self.table.get(replica.node)?.round_trip));
        let queue_ms = round_trips.filter_map(|trip| Some(trip.latest_ms() - trip.ms()?)).min().unwrap_or(0);
        self.diagnosis.link_load.observe(now_ms, &delays, are_replicas_slow, queue_ms);
        self.diagnosis.delays = delays;
        if are_replicas_slow && self.hears_no_other_machine(now_ms) {
            self.diagnosis.echoes.note_outage(now_ms);
        }
        if self.is_own_link_at_fault(now_ms) {
            self.diagnosis.echoes.distrust(now_ms);
        }
        self.diagnosis.was_replica_often_slow = self.was_replica_often_slow(now_ms);
        // An echo to a replica only repeats a test that has just passed with a third machine.
        if let Some(fetches) = self.diagnosis.echoes.passed_fetches(now_ms)
            && self.diagnosis.replica_echoes.is_due(now_ms, are_replicas_slow)
        {
            let fetches = fetches.min(self.long_echo_fetches(0));
            // A long echo would only delay the next result of a replica that is failing already.
            let fetches = if self.diagnosis.replica_echoes.do_fail(now_ms) { 1 } else { fetches };
            self.send_replica_echo(now_ms, fetches, out);
        }
        let echoes = &self.diagnosis.echoes;
        if echoes.is_due(now_ms, are_replicas_slow || self.round_trip_limit_ms(now_ms).is_some())
            || echoes.is_due_while_alone(now_ms) && self.is_alone_beside_healthy_replica()
        {
            self.send_echo(now_ms, &self.echo_partners(), out);
        }
    }

    /// Measures for how long this node has been a master without a lease. Call this at every tick.
    pub(super) fn watch_lease(&mut self, now_ms: u64) {
        let is_master = self.registry.serves_slots(self.me);
        if is_master && now_ms >= self.lease_until_ms(now_ms) {
            // A pause of this process is no lapse, so only the time after the first tick counts.
            self.diagnosis.lapse_began_ms.get_or_insert(now_ms);
            return;
        }
        self.diagnosis.leased_ms = now_ms;
        let lapse_ms = self.diagnosis.lapse_began_ms.take().map_or(0, |began_ms| now_ms - began_ms);
        if !is_master {
            self.diagnosis.lease_lapses = Default::default();
        } else if lapse_ms > 2 * TICK_MS {
            self.diagnosis.lease_lapses.note(now_ms, lapse_ms);
        }
    }

    /// The healthy voters for an echo. In a long stall, suspected voters are better than none, because a
    /// fault of this node's own link makes it suspect all of them.
    fn echo_partners(&self) -> Vec<NodeId> {
        let is_stall_long = self.diagnosis.delays.all_stalled_ms() > DEAD_PATH_MS;
        if is_stall_long && self.only_replica().is_some() {
            self.best_echo_voters()
        } else {
            self.healthy_echo_voters()
        }
    }

    /// The healthy voters for an echo. If there are none, the voters that are suspected but not marked FAIL.
    fn best_echo_voters(&self) -> Vec<NodeId> {
        let mut voters = self.healthy_echo_voters();
        if voters.is_empty() {
            voters = self.echo_voters();
            voters.retain(|voter| self.table.health(*voter) != Health::Failed);
        }
        voters
    }

    /// The replica of this node's shard, if this node is the master and has exactly one.
    fn only_replica(&self) -> Option<NodeId> {
        let (_, own) = self.registry.shard_of(self.me)?;
        own.replicas.first().copied().filter(|_| own.master == self.me && own.replicas.len() == 1)
    }

    fn was_replica_often_slow(&self, now_ms: u64) -> bool {
        let Some((replica, (shard, own))) = self.only_replica().zip(self.registry.shard_of(self.me)) else {
            return false;
        };
        if self.diagnosis.delays.replicas.is_empty() {
            return self.diagnosis.was_replica_often_slow;
        }
        self.blame(now_ms, shard, own, replica) == Blame::Chronic
    }

    /// The other member of this node's shard, if the shard has exactly one replica.
    fn only_other_member(&self) -> Option<NodeId> {
        let (_, own) = self.registry.shard_of(self.me)?;
        own.members().find(|member| *member != self.me).filter(|_| own.replicas.len() == 1)
    }

    /// If this node is its shard's only replica, and its master reports that writes wait for it: the longest
    /// round trip to a third machine that counts as usual.
    fn round_trip_limit_ms(&self, now_ms: u64) -> Option<u64> {
        let master = self.only_other_member().filter(|_| self.only_replica().is_none())?;
        self.positions_if_healthy(now_ms, master)?.link.detour_round_trip_ms
    }

    pub(super) fn usual_round_trip_ms(&self, node: NodeId) -> u64 {
        self.table.get(node).and_then(|peer| peer.round_trip.ms()).unwrap_or(0)
    }

    /// The replica's distance from a voter is not known here, but the way through this node is no shorter.
    fn detour_round_trip_ms(&self, replica: NodeId) -> u64 {
        let to_voter_ms = self.echo_voters().into_iter().map(|voter| self.usual_round_trip_ms(voter)).max();
        self.usual_round_trip_ms(replica) + to_voter_ms.unwrap_or(0)
    }

    /// What this node tells the other nodes about its link.
    pub(super) fn link_report(&self, now_ms: u64) -> LinkReport {
        let Diagnosis { delays, echoes, link_load, was_replica_often_slow, .. } = &self.diagnosis;
        let has_echoes = self.registry.format_level >= FormatLevel::ECHOES;
        // A replica on probation keeps testing its link. Otherwise it would return while the link is faulty.
        let is_suspect = are_replicas_slow(delays) || *was_replica_often_slow;
        let awaited = self.only_replica().filter(|_| has_echoes && is_suspect);
        LinkReport {
            is_full: link_load.has_filled_link(now_ms),
            detour_round_trip_ms: awaited.map(|replica| self.detour_round_trip_ms(replica)),
            is_unreliable: echoes.is_link_unreliable(now_ms) || self.new_connections.do_fail,
            has_pauses: self.stalls.are_frequent(now_ms),
            restores_indexes: self.positions.is_some_and(|at| at.link.restores_indexes),
            lacks_new_connections: self.new_connections.do_fail,
        }
    }

    /// Sends an echo to a replica of the in-sync set, preferably to one whose connection has degraded.
    fn send_replica_echo(&mut self, now_ms: u64, fetches: u8, out: &mut Outputs) {
        let delays = self.diagnosis.delays.replicas.iter();
        let Some(delay) = delays.max_by_key(|delay| delay.has_connection_degraded) else { return };
        let replica = delay.node;
        let purpose = if delay.has_connection_degraded && self.do_new_connections_work(now_ms) {
            EchoPurpose::Reconnect
        } else {
            EchoPurpose::Replica
        };
        let usual_ms = self.usual_round_trip_ms(replica);
        let to_voter_ms = self.detour_round_trip_ms(replica);
        if let Some(echo) =
            self.diagnosis.replica_echoes.begin(now_ms, &[replica], purpose, fetches, |_| usual_ms)
        {
            let echo = echo.with_time_to_reach_voter(to_voter_ms);
            self.diagnosis.replica_echo_job = Some(self.start_work(Work::Echo(echo), out));
        }
    }

    pub(super) fn on_replica_echo_done(&mut self, now_ms: u64, done: &Done) {
        let outcome = if let Done::Echoed(outcome) = done { *outcome } else { EchoOutcome::Refused };
        self.diagnosis.replica_echoes.note_refusal(now_ms, outcome);
        match outcome {
            EchoOutcome::Lost if self.may_own_machine_explain_loss(now_ms) => {
                self.diagnosis.replica_echoes.end_without_verdict();
            }
            EchoOutcome::NotReady => self.diagnosis.replica_echoes.end(now_ms, EchoOutcome::Lost),
            _ => self.diagnosis.replica_echoes.end(now_ms, outcome),
        }
    }

    /// Whether this node's machine may have lost an echo to the only replica, for example because the log
    /// uses up a limit on the traffic to that destination.
    fn may_own_machine_explain_loss(&self, now_ms: u64) -> bool {
        self.only_replica().is_some_and(|replica| {
            !self.confirms_fault(now_ms, replica) && !self.is_path_dead(now_ms, replica)
        })
    }

    fn confirms_fault(&self, now_ms: u64, replica: NodeId) -> bool {
        self.positions_if_healthy(now_ms, replica)
            .is_some_and(|it| it.link.has_pauses || it.link.is_unreliable)
    }

    fn is_path_dead(&self, now_ms: u64, replica: NodeId) -> bool {
        let mut delays = self.diagnosis.delays.replicas.iter();
        delays.any(|delay| delay.node == replica && delay.idle_ms > DEAD_PATH_MS)
            && self.untested_burst_bytes(now_ms) == 0
    }

    /// How much a third machine must still fetch before a traffic limit on this machine is ruled out. Once
    /// the log or replies have used up the burst of a very low limit, the path to the replica looks dead. The
    /// same limit would stop the echoes after as many bytes.
    fn untested_burst_bytes(&self, now_ms: u64) -> u64 {
        let Diagnosis { delays, echoes, link_load, .. } = &self.diagnosis;
        if echoes.have_passed_after_slow_rate_test(now_ms.saturating_sub(delays.all_stalled_ms())) {
            return 0;
        }
        let fetched_bytes = echoes.most_fetched().map_or(0, |(_, bytes)| bytes);
        (2 * link_load.recent_bytes()).min(BURST_BYTES_MAX).saturating_sub(fetched_bytes)
    }

    /// The fetches of the next echo, if that echo is to rule out a burst. It counts as a rate test, because
    /// the link of the third machine may be too slow for it. The test of the backlog's size comes first.
    fn burst_test_fetches(&self, now_ms: u64) -> Option<u8> {
        let echoes = &self.diagnosis.echoes;
        let backlog_fetches = self.long_echo_fetches(0);
        let fetches = self.long_echo_fetches(self.untested_burst_bytes(now_ms).min(BURST_ECHO_BYTES_MAX));
        let is_due = self.only_replica().is_some()
            && fetches > backlog_fetches
            && echoes.passed_fetches(now_ms) >= Some(backlog_fetches)
            && echoes.is_pause_of_rate_tests_over();
        is_due.then_some(fetches)
    }

    /// Whether a slow replica is waiting for the log, and receives large messages on new connections.
    fn do_new_connections_work(&self, now_ms: u64) -> bool {
        self.diagnosis.replica_echoes.have_passed(now_ms, ECHOES_FOR_RECONNECT)
    }

    /// Whether this node is a master without a replica in sync, although one of its replicas runs. The
    /// master's link may be what keeps that replica from catching up.
    fn is_alone_beside_healthy_replica(&self) -> bool {
        self.registry.shard_of(self.me).is_some_and(|(_, own)| {
            own.master == self.me
                && own.write_ack == WriteAck::InSync
                && own.in_sync.len() == 1
                && self.healthy_replicas().next().is_some()
        })
    }

    /// Whether this master's own link is healthy enough for the master to drop the last replica of its
    /// in-sync set now. If that is unknown, an echo is sent to test the link. Small writes get through a link
    /// that loses large packets, so the master may not have noticed such a fault. But over such a link, a
    /// dropped replica could never catch up again.
    pub(super) fn is_link_fit_to_go_alone(&mut self, now_ms: u64, out: &mut Outputs) -> bool {
        let is_waived = !self.settings.needs_evidence || self.settings.last_replica_wait_ms == 0;
        if is_waived || self.echo_voters().is_empty() || self.diagnosis.echoes.has_one_got_through(now_ms) {
            return true;
        }
        if self.diagnosis.echoes.is_due(now_ms, true) {
            // A replica that is shutting down cleanly can also confirm that the link works. So an unhealthy
            // third machine does not delay a restart.
            let is_elsewhere = |node: &NodeId| self.zone_of(*node) != self.zone_of(self.me);
            let mut partners = self.healthy_echo_voters();
            partners.extend(self.healthy_replicas().filter(is_elsewhere));
            // A FAIL of the third machine does not waive the test. The mark may be outdated, because this
            // node's own machine keeps a restarted voter from connecting.
            if partners.is_empty() {
                partners.extend(self.healthy_voters_elsewhere());
            }
            // Echoes to suspected voters are probably lost, which would count against this node's link.
            if partners.is_empty() {
                partners = self.best_echo_voters();
            }
            self.send_echo(now_ms, &partners, out);
        }
        false
    }

    /// The voters on other machines than this node's that it does not suspect.
    pub(super) fn healthy_voters_elsewhere(&self) -> impl Iterator<Item = NodeId> {
        self.registry.other_voters(self.me).filter(|voter| {
            self.table.health(*voter) == Health::Fine && self.zone_of(*voter) != self.zone_of(self.me)
        })
    }

    /// The replicas of this node's shard that it does not suspect.
    fn healthy_replicas(&self) -> impl Iterator<Item = NodeId> {
        let replicas = self.registry.shard_of(self.me).into_iter().flat_map(|(_, own)| &own.replicas);
        replicas.copied().filter(|replica| self.table.health(*replica) == Health::Fine)
    }

    fn healthy_echo_voters(&self) -> Vec<NodeId> {
        let mut voters = self.echo_voters();
        voters.retain(|voter| self.table.health(*voter) == Health::Fine);
        voters
    }

    /// Sends an echo to the next of `partners`.
    fn send_echo(&mut self, now_ms: u64, partners: &[NodeId], out: &mut Outputs) {
        // The rate matters only while the ordinary echoes accuse the replica. After one of them has failed,
        // more of them are needed, to show whether this node's own link is faulty.
        let Diagnosis { echoes, replica_echoes, .. } = &self.diagnosis;
        let is_rate_test = replica_echoes.do_fail(now_ms)
            && self.only_replica().is_some()
            && echoes.have_passed_unlike(replica_echoes, now_ms, 1)
            && echoes.may_test_rate(replica_echoes, now_ms);
        let burst_fetches = self.burst_test_fetches(now_ms);
        let test_fetches = burst_fetches.or(is_rate_test.then_some(RATE_TEST_FETCHES));
        let fetches = test_fetches.unwrap_or_else(|| self.fetches_of_next_echo(now_ms));
        // One voter must fetch the whole burst, so continue with the one that has come furthest. With a large
        // backlog, the ordinary echoes are long enough to do that.
        let adds_to_burst = burst_fetches.is_some()
            || test_fetches.is_none()
                && fetches > 1
                && self.only_replica().is_some()
                && self.untested_burst_bytes(now_ms) > 0;
        let furthest = echoes.most_fetched().map(|(voter, _)| voter).filter(|it| partners.contains(it));
        let partners = if adds_to_burst && furthest.is_some() { furthest.as_slice() } else { partners };
        let limit_ms = self.round_trip_limit_ms(now_ms);
        let purpose = if limit_ms.is_some() { EchoPurpose::OwnInboundLink } else { EchoPurpose::OwnLink };
        let table = &self.table;
        let usual_ms = |voter| {
            let measured_ms = table.get(voter).and_then(|peer| peer.round_trip.ms()).unwrap_or(0);
            measured_ms.min(limit_ms.unwrap_or(u64::MAX))
        };
        if let Some(echo) = self.diagnosis.echoes.begin(now_ms, partners, purpose, fetches, usual_ms) {
            if test_fetches.is_some() {
                self.diagnosis.echoes.mark_as_rate_test();
            }
            self.diagnosis.echo_job = Some(self.start_work(Work::Echo(echo), out));
        }
    }

    /// How many fetches the next echo to a third machine needs, unless it is a rate test. One is enough,
    /// unless [`LONG_ECHOES_FROM_MS`] applies.
    fn fetches_of_next_echo(&self, now_ms: u64) -> u8 {
        let Diagnosis { echoes, replica_echoes, .. } = &self.diagnosis;
        if !echoes.may_be_long() || replica_echoes.do_fail(now_ms) {
            return 1;
        }
        self.long_echo_fetches(0)
    }

    /// The fetches that carry more than the backlog and `bytes_min`, or one fetch before
    /// [`LONG_ECHOES_FROM_MS`].
    fn long_echo_fetches(&self, bytes_min: u64) -> u8 {
        let delays = &self.diagnosis.delays;
        if delays.all_stalled_ms() <= LONG_ECHOES_FROM_MS {
            return 1;
        }
        u8::try_from(1 + delays.all_owed_bytes().max(bytes_min).div_ceil(FETCH_BYTES)).unwrap_or(u8::MAX)
    }

    fn hears_no_other_machine(&self, now_ms: u64) -> bool {
        let is_heard =
            |voter: &NodeId| self.table.get(*voter).is_some_and(|peer| peer.heard_within(now_ms, OUTAGE_MS));
        let voters = self.echo_voters();
        if voters.is_empty() { self.is_cut_off(now_ms) } else { !voters.iter().any(is_heard) }
    }

    pub(super) fn on_echo_done(&mut self, now_ms: u64, done: &Done) {
        let mut outcome = if let Done::Echoed(outcome) = done { *outcome } else { EchoOutcome::Refused };
        self.diagnosis.echoes.note_refusal(now_ms, outcome);
        // If the voters are running, then a firewall refuses the connections, and it may be this machine's.
        if self.diagnosis.echoes.are_refused_for_long(now_ms) {
            let is_running = |voter: &NodeId| {
                self.table.get(*voter).is_some_and(|peer| peer.heard_within(now_ms, RUNNING_HEARD_MS))
            };
            if self.echo_voters().iter().any(is_running) {
                outcome = EchoOutcome::Lost;
            }
        }
        let Diagnosis { echoes, link_load, delays, .. } = &mut self.diagnosis;
        if link_load.is_heavy(now_ms) && delays.all_stalled_ms() <= FULL_LINK_STALL_MS_MAX {
            echoes.end_under_load(now_ms, outcome);
        } else {
            echoes.end(now_ms, outcome);
        }
    }

    pub(super) fn zone_of(&self, node: NodeId) -> Option<&Zone> {
        self.registry.nodes.get(&node).map(|record| &record.zone)
    }

    /// The voters whose answer to an echo would show that this node's link works. They are on other machines
    /// than this node. In a shard with one replica, they are also on other machines than the other member.
    fn echo_voters(&self) -> Vec<NodeId> {
        if self.registry.format_level < FormatLevel::ECHOES {
            return Vec::new();
        }
        let other_member = self.only_other_member();
        let is_elsewhere = |voter: &NodeId| {
            [self.me].into_iter().chain(other_member).all(|node| self.zone_of(node) != self.zone_of(*voter))
        };
        self.registry.other_voters(self.me).filter(is_elsewhere).collect()
    }

    /// A healthy voter that is neither on this node's machine nor on that of `master`.
    pub fn voter_on_third_machine(&self, master: NodeId) -> Option<NodeId> {
        self.healthy_echo_voters().into_iter().find(|voter| self.zone_of(*voter) != self.zone_of(master))
    }

    /// The verdict on each replica of this master.
    pub(super) fn verdicts(&self, now_ms: u64, shard: ShardId, shard_config: &ShardConfig) -> Verdicts {
        let round_trip = |replica| self.table.get(replica).map(|peer| peer.round_trip).unwrap_or_default();
        // If the master pauses too, or its echoes fail too, then the cause may be common to both, such as a
        // faulty third machine. The replica is no worse than the master, and is needed as a copy.
        let echoes = &self.diagnosis.echoes;
        let runs_well = 2 * self.stalls.total_ms(now_ms) < FREQUENT_MS && !echoes.is_link_unreliable(now_ms);
        // A master that is alone sends few echoes, so one failure may explain the replica's failed tests. It
        // does not explain the replica's pauses.
        let has_own_fault = |replica| {
            self.positions_if_healthy(now_ms, replica).is_some_and(|it| {
                it.link.has_pauses || it.link.is_unreliable && echoes.recent_failures(now_ms) == 0
            })
        };
        let verdict = |replica| Verdict {
            blame: self.blame(now_ms, shard, shard_config, replica),
            confirms_fault: runs_well && has_own_fault(replica),
            usual_round_trip_ms: round_trip(replica).ms(),
            latest_round_trip_ms: round_trip(replica).latest_ms(),
        };
        shard_config.replicas.iter().map(|replica| (*replica, verdict(*replica))).collect()
    }

    /// Decides whose fault it is if a replica is late, according to the table at the top of this file.
    pub(super) fn blame(
        &self,
        now_ms: u64,
        shard: ShardId,
        shard_config: &ShardConfig,
        replica: NodeId,
    ) -> Blame {
        let has_failed = self.table.health(replica) == Health::Failed;
        // The empty node is told `NotFailed` while the master is expected to drop the replica.
        let is_awaited =
            matches!(self.obstacle_of(now_ms, replica), Some(Obstacle::OnlyCopy | Obstacle::NotFailed));
        if has_failed && is_awaited {
            return Blame::DiskLost;
        }
        let report = self.positions_if_healthy(now_ms, replica);
        let is_no_copy =
            report.is_some_and(|report| report.disk_fails || !report.whole || report.shard != shard);
        if has_failed || is_no_copy || !self.settings.needs_evidence {
            return Blame::Proven;
        }
        let is_only_replica = shard_config.replicas.len() == 1;
        if !is_only_replica && self.settings.last_replica_wait_ms == 0 {
            return Blame::Proven;
        }
        let Diagnosis { echoes, replica_echoes, .. } = &self.diagnosis;
        let delay = self.diagnosis.delays.replicas.iter().find(|delay| delay.node == replica);
        let is_no_traffic_limit = echoes.is_rate_high(now_ms) || self.is_path_dead(now_ms, replica);
        let is_worse_than_third_machine = replica_echoes.do_fail(now_ms)
            && is_no_traffic_limit
            && !self.is_behind_full_link(now_ms, replica);
        let do_echoes_accuse = |count| {
            is_only_replica
                && is_worse_than_third_machine
                && echoes.have_passed_unlike(replica_echoes, now_ms, count)
        };
        let holds_writes_up = self.are_waits_caused_outside(now_ms, delay.map_or(0, |delay| delay.waited_ms));
        let admits_stalls =
            report.is_some_and(|report| report.link.has_pauses) && !echoes.is_link_unreliable(now_ms);
        let is_accused_of_waits = do_echoes_accuse(ECHOES_FOR_RELAPSES);
        if holds_writes_up && (admits_stalls || is_accused_of_waits) {
            return Blame::Chronic;
        }
        let is_accused_of_stall = do_echoes_accuse(ECHOES_FOR_STALL) && !self.stalls.are_frequent(now_ms);
        if is_accused_of_stall || is_only_replica && self.echo_voters().is_empty() {
            return Blame::Proven;
        }
        Blame::Unproven
    }

    /// Whether the traffic of another master on the replica's machine explains the replica's late echoes.
    /// Load is not a fault, so it must not cost the shard its second copy.
    pub(super) fn is_behind_full_link(&self, now_ms: u64, replica: NodeId) -> bool {
        let zone = self.zone_of(replica);
        let mut neighbours = self.registry.nodes.values().filter(|record| Some(&record.zone) == zone);
        self.diagnosis.delays.all_stalled_ms() <= FULL_LINK_STALL_MS_MAX
            && neighbours.any(|record| {
                self.positions_if_healthy(now_ms, record.id).is_some_and(|report| report.link.is_full)
            })
    }

    /// Whether waits that add up to `waited_ms` count as frequent, and are not explained by this node's own
    /// pauses. A shard must not lose its second copy merely because both disks are equally slow.
    fn are_waits_caused_outside(&self, now_ms: u64, waited_ms: u64) -> bool {
        waited_ms > FREQUENT_MS && 2 * self.stalls.total_ms(now_ms) < waited_ms
    }

    /// Whether all replicas are slow or out of sync, and the echoes show that this node's link is the cause.
    pub(super) fn is_own_link_at_fault(&self, now_ms: u64) -> bool {
        let delays = &self.diagnosis.delays;
        let echoes = &self.diagnosis.echoes;
        echoes.is_link_broken(now_ms)
            && (delays.all_stalled_ms() > 0 || self.is_alone_beside_healthy_replica())
            || self.are_waits_caused_outside(now_ms, delays.all_waited_ms())
                && echoes.is_link_unreliable(now_ms)
    }

    /// Whether this node would be a poor master, because it stalls often or its link has been faulty.
    pub(super) fn is_poor_master(&self, now_ms: u64) -> bool {
        self.stalls.are_frequent(now_ms)
            || self.diagnosis.echoes.is_distrusted(now_ms)
            || self.new_connections.do_fail
    }

    /// The part of this node, if any, that is so slow that the node should not be master.
    pub(super) fn own_fault(&self, now_ms: u64) -> Option<Culprit> {
        if self.stalls.are_sickness(now_ms) {
            return Some(if self.stalls.are_of_disk(now_ms) {
                Culprit::OwnDisk
            } else {
                Culprit::OwnProcess
            });
        }
        // Without a replica, failed echoes are the only evidence against this node's link, and echoes may
        // also fail because of the other node.
        let culprit =
            if self.healthy_replicas().next().is_some() { Culprit::OwnLink } else { Culprit::PathToVoters };
        let of_connections = self.new_connections.is_to_blame.then_some(Culprit::NewConnections);
        self.is_own_link_at_fault(now_ms).then_some(culprit).or(of_connections)
    }

    /// The reason why writes are slow, on a master that is unhealthy or whose writes have recently waited
    /// most of the time. An unhealthy replica in the in-sync set also reports a reason, because a master of
    /// version 1.0 reports none.
    pub fn slow_writes(&self, now_ms: u64) -> Option<SlowWrites> {
        let (shard, own) = self.registry.shard_of(self.me)?;
        let is_awaited = own.write_ack == WriteAck::InSync && own.in_sync.contains(&self.me);
        let holds_no_writes_up =
            !self.registry.serves_slots(own.master) || own.master != self.me && !is_awaited;
        // Without new connections, even a witness would hold the next failover up.
        if holds_no_writes_up && !self.new_connections.do_fail {
            return None;
        }
        let Diagnosis { delays, echoes, link_load, .. } = &self.diagnosis;
        let waits = delays.replicas.iter().map(|delay| (delay.waited_ms + delay.stalled_ms, delay.node));
        let (replica_ms, slowest) = waits.max().unwrap_or((0, self.me));
        let with_backlog_ms =
            delays.replicas.iter().map(|delay| delay.waited_with_backlog_ms).max().unwrap_or(0);
        let congested_ms = link_load.congested_ms(now_ms);
        let without_lease_ms = self.diagnosis.lease_lapses.total_ms(now_ms);
        let is_link_full = echoes.are_crowded_out(now_ms) && delays.all_waited_ms() > FREQUENT_MS;
        let culprit = if let Some(culprit) = self.own_fault(now_ms) {
            culprit
        } else if self.new_connections.do_fail {
            Culprit::NewConnections
        } else if congested_ms > MOSTLY_MS || is_link_full && replica_ms > MOSTLY_MS {
            Culprit::FullLink
        } else if replica_ms > MOSTLY_MS && self.do_new_connections_work(now_ms) {
            Culprit::Connection
        } else if replica_ms > MOSTLY_MS && self.blame(now_ms, shard, own, slowest) == Blame::Unproven {
            Culprit::PathToReplica(slowest)
        } else if replica_ms > MOSTLY_MS {
            Culprit::Replica(slowest)
        } else if with_backlog_ms > MOSTLY_MS {
            Culprit::Backlog
        } else if without_lease_ms > 2 * PAUSE_MS_MAX {
            // One or two lapses are what an outage of the whole network, or a start, looks like.
            Culprit::OwnLink
        } else {
            return None;
        };
        let waited_ms = replica_ms
            .max(with_backlog_ms)
            .max(congested_ms)
            .max(without_lease_ms)
            .max(self.stalls.total_ms(now_ms));
        Some(SlowWrites { culprit, percent: (100 * waited_ms / WINDOW_MS).min(100) })
    }
}
