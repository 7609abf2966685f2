//! Tests of this node's own network link. In an *echo*, a voter on another machine fetches 64 KB from this
//! node, as a replica would, and confirms that the data has arrived. Pings cannot replace this test, because
//! they are small enough to pass through a link that drops large packets or has hardly any bandwidth left.
//!
//! A master sends echoes while its replicas are slow. If the echoes fail, the fault is on this node's side.
//! If they pass, the master also sends echoes to a slow replica. The fault is on the replica's
//! side only if those echoes fail. An echo uses a new connection, so if both kinds pass, the log's connection
//! is faulty, and the cause may be at either end. For example, a firewall may throttle old connections.

use alloc::collections::{BTreeMap, VecDeque};

use holdfast_ids::NodeId;

use crate::in_sync::pauses::WINDOW_MS;

/// An echo passes if it takes no more than this time, plus [`ROUND_TRIPS`] usual round trips.
const PASS_MS: u64 = 300;
/// An echo uses two new connections. For each one, TCP, TLS and the hello need five round trips. The requests
/// and TCP's slow start need four more.
const ROUND_TRIPS: u64 = 14;
/// A replica's test with a voter needs one connection, and one exchange during TCP's slow start.
const ROUND_TRIPS_TO_VOTER: u64 = 8;
/// An echo that has not passed counts as lost after this much more time.
const LOST_AFTER_MS: u64 = 1200;
/// The least time between the beginnings of two echoes while replicas are slow.
const INTERVAL_MS: u64 = 300;
/// The least time between the beginnings of two echoes (tests of the link) while this node only watches
/// whether its link has recovered.
const WATCH_INTERVAL_MS: u64 = 5000;
/// The result of an echo describes the link for this long. After a longer break a new series begins.
const VALID_MS: u64 = 1000;
/// A link that was faulty is distrusted until its echoes have passed for this long.
const DISTRUST_MS: u64 = 300_000;
/// How long echoes must pass before a link is trusted again after a single outage in which nothing got
/// through. This time is short, because after an outage of the whole network all masters distrust their
/// links, and none of them can hand over meanwhile.
const DISTRUST_AFTER_OUTAGE_MS: u64 = 2 * WATCH_INTERVAL_MS;
/// For this long after a network outage has ended, lost echoes and slow writes are attributed to that outage.
const OUTAGE_EXPLAINS_MS: u64 = 2 * WINDOW_MS;
/// A link is unreliable if this many echoes have failed within [`WINDOW_MS`].
const FAILURES_MIN: usize = 3;
/// A late echo to a third machine is excused by this many failed echoes to the replica. If this node's own
/// link were at fault, both kinds would fail about equally often.
const REPLICA_FAILURES_PER_EXCUSE: usize = 8;
/// A link is broken if this many echoes in a row were lost. They go to different voters, if there are
/// several.
const LOSSES_MIN: u32 = 2;
/// The bytes that one fetch of an echo carries.
pub const FETCH_BYTES: u64 = 64 << 10;
/// Each further fetch of a long echo may take this long, plus a usual round trip. That is a link of 500 KB/s.
const FETCH_MS: u64 = 130;
/// A rate test is *fast* if each fetch takes this long at most, apart from the time to connect. That is
/// 2 MB/s, twice the rate below which a replica counts as slow.
const FAST_FETCH_MS: u64 = 32;
/// The fetches of a *rate test* (1 MiB). That is an echo which shows whether the path to a third machine is
/// clearly faster than the path to a slow replica.
pub const RATE_TEST_FETCHES: u8 = 16;
/// This many rate tests in a row must be fast. A traffic limit with a token bucket lets the first megabytes
/// through at full speed.
const FAST_RATE_TESTS_MIN: u32 = 4;
/// A series of fast rate tests describes the path for this long.
const RATE_VALID_MS: u64 = 5000;
/// This many ordinary echoes must pass between two series of rate tests. A rate test never counts against
/// this node's link, so without them the node would overlook a fault that begins during the tests.
const ECHOES_BETWEEN_RATE_TESTS: u32 = 4;

/// An echo to send.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Echo {
    /// The node that is to answer.
    pub to: NodeId,
    /// The echo is lost if it has no answer after this time.
    pub timeout_ms: u64,
    /// What the other node is asked to do.
    pub purpose: EchoPurpose,
    /// How often the other node fetches [`FETCH_BYTES`] on one connection. An echo with more than one fetch
    /// is *long*.
    pub fetches: u8,
    /// The time in which the echo passes. In an echo to a replica, this is the time for the replica's
    /// fetches. The time that the replica needs to connect to the master does not count, because the master's
    /// machine may be what limits new connections.
    pub pass_ms: u64,
    /// In an echo to a replica: the time in which the replica must accept the request.
    pub accept_ms: u64,
}

impl Echo {
    /// An echo for [`EchoPurpose::Connections`]. It may take `within_ms`, besides the time for its round
    /// trips.
    pub fn connection_test(to: NodeId, within_ms: u64, usual_round_trip_ms: u64) -> Self {
        let timeout_ms = within_ms + ROUND_TRIPS * usual_round_trip_ms;
        Self {
            to,
            timeout_ms,
            purpose: EchoPurpose::Connections,
            fetches: 0,
            pass_ms: timeout_ms,
            accept_ms: 0,
        }
    }

    /// Gives a replica time to test its path to a voter that is up to `round_trip_ms` away. A replica without
    /// a replication stream does that before it accepts an echo.
    #[must_use]
    pub fn with_time_to_reach_voter(self, round_trip_ms: u64) -> Self {
        Self { accept_ms: self.accept_ms + ROUND_TRIPS_TO_VOTER * round_trip_ms, ..self }
    }
}

/// What an echo tests.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum EchoPurpose {
    /// The sender's own link.
    OwnLink,
    /// The sender's own link, in the direction in which a replica receives the log: the sender fetches the
    /// data from the voter.
    OwnInboundLink,
    /// That both nodes can connect to each other, and that a message of several packets passes in both
    /// directions. Nothing is fetched.
    Connections,
    /// The path to the sender's replica, and the replica itself. The replica confirms the echo only if it is
    /// waiting for more of the log, and not for its own disk or process.
    Replica,
    /// Like [`Self::Replica`]. If the replica is ready, it also replaces its connection for the log.
    Reconnect,
}

/// The result of an echo, which is a test of this node's network link.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum EchoOutcome {
    /// The other node has confirmed that the echo's data arrived.
    Answered,
    /// The echo was not answered in time, or its connection broke.
    Lost,
    /// The replica has answered that it waits for its own disk or process.
    NotReady,
    /// The echo says nothing about the link: the voter's process does not run, or the replica could not
    /// connect to the master.
    Refused,
}

/// This node's recent echoes.
#[derive(Clone, Default, Debug)]
pub struct Echoes {
    /// The time until which the running echo can still pass.
    passes_until_ms: Option<u64>,
    /// The time until which the running echo can still count as fast.
    is_fast_until_ms: u64,
    began_ms: u64,
    ended_ms: u64,
    passed_ms: Option<u64>,
    /// The number of fetches in the latest echo.
    fetches: u8,
    /// When the present series of refused echoes began, and when the latest of them ended.
    refused_ms: Option<core::ops::RangeInclusive<u64>>,
    sent: usize,
    passes_in_a_row: u32,
    /// The node that answers the latest echo.
    partner: Option<NodeId>,
    /// The bytes that the latest series of passed echoes has carried to each node.
    series_bytes: BTreeMap<NodeId, u64>,
    /// How many of the latest rate tests were fast, without a slower one or a failure in between.
    fast_rate_tests: u32,
    /// When the latest rate test ended.
    rate_tested_ms: u64,
    /// When the latest rate test ended, if it was not fast.
    slow_rate_test_ms: Option<u64>,
    /// Since when the rate tests show a slow path: the latest one was late, or the latest two were not fast.
    slow_path_ms: Option<u64>,
    /// How many ordinary echoes must still pass before the next rate test.
    echoes_before_rate_test: u32,
    /// The running echo is a rate test.
    is_rate_test: bool,
    /// The last echo was a long one that was answered late, or a rate test that was lost.
    was_long_echo_slow: bool,
    losses_in_a_row: u32,
    /// When echoes were late or lost.
    failures_ms: VecDeque<u64>,
    has_last_failed: bool,
    /// When an echo was last lost, and not merely late.
    lost_ms: Option<u64>,
    /// When the last echo ended, if it was answered. Refused echoes do not count as the last one.
    got_through_ms: Option<u64>,
    /// When an echo last failed because this node's own traffic saturated the link.
    crowded_out_ms: Option<u64>,
    distrusted_until_ms: u64,
    /// When this node last heard no voter at all.
    outage_ms: Option<u64>,
    /// Until this time, failed echoes are attributed to a recent network outage.
    explained_until_ms: u64,
}

impl Echoes {
    /// Whether to send an echo now.
    pub fn is_due(&self, now_ms: u64, are_replicas_slow: bool) -> bool {
        let interval_ms = if are_replicas_slow { INTERVAL_MS } else { WATCH_INTERVAL_MS };
        (are_replicas_slow || self.is_distrusted(now_ms))
            && self.passes_until_ms.is_none()
            && now_ms >= self.began_ms + interval_ms
    }

    /// Whether a master that has no in-sync replica should send an echo now. Such a master sends echoes
    /// rarely, but sends the next one at once after an echo was lost.
    pub fn is_due_while_alone(&self, now_ms: u64) -> bool {
        self.is_due(now_ms, true) && (self.losses_in_a_row > 0 || now_ms >= self.began_ms + WATCH_INTERVAL_MS)
    }

    /// Begins an echo to the next of `voters`. Returns `None` if there is no voter.
    pub fn begin(
        &mut self,
        now_ms: u64,
        voters: &[NodeId],
        purpose: EchoPurpose,
        fetches: u8,
        usual_round_trip_ms: impl Fn(NodeId) -> u64,
    ) -> Option<Echo> {
        let to = voters[self.sent.checked_rem(voters.len())?];
        if !self.is_recent(now_ms) {
            self.passes_in_a_row = 0;
            self.losses_in_a_row = 0;
        }
        let trip_ms = usual_round_trip_ms(to);
        let pass_ms = PASS_MS + ROUND_TRIPS * trip_ms + u64::from(fetches - 1) * (FETCH_MS + trip_ms);
        self.sent += 1;
        self.partner = Some(to);
        self.began_ms = now_ms;
        self.fetches = fetches;
        self.is_rate_test = false;
        // Further fetches get no time for round trips, because they are all requested at once. With such
        // time, a distant voter would make any rate look fast.
        let fast_ms = u64::from(fetches) * FAST_FETCH_MS;
        self.is_fast_until_ms = now_ms + fast_ms + ROUND_TRIPS * trip_ms;
        let timeout_ms = pass_ms + LOST_AFTER_MS;
        // The steps of an echo to a replica are timed by its sender, so any answer counts as in time.
        let is_to_voter = matches!(purpose, EchoPurpose::OwnLink | EchoPurpose::OwnInboundLink);
        self.passes_until_ms = Some(if is_to_voter { now_ms + pass_ms } else { u64::MAX });
        Some(Echo { to, timeout_ms, purpose, fetches, pass_ms, accept_ms: pass_ms })
    }

    /// Marks the echo that has just begun as a rate test. Its failure is no fault of this node's link,
    /// because the link of the third machine may be the slow one.
    pub fn mark_as_rate_test(&mut self) {
        self.is_rate_test = true;
        // A whole series goes to one voter, because each destination may have a token bucket of its own.
        self.sent -= 1;
        if self.fast_rate_tests >= FAST_RATE_TESTS_MIN {
            self.fast_rate_tests = 0;
        }
    }

    /// Whether the rate to the third machine is unknown, and may be tested now.
    ///
    /// After a slow test, the echoes to the replica must first fail several times beside ordinary echoes.
    /// Otherwise every dropout of this node's own link might meet a rate test, and count only against the
    /// replica.
    pub fn may_test_rate(&self, replica_echoes: &Self, now_ms: u64) -> bool {
        let is_accused_again = self.slow_rate_test_ms.is_none_or(|slow_ms| {
            replica_echoes.failures_ms.iter().filter(|failed_ms| **failed_ms > slow_ms).count()
                >= FAILURES_MIN
        });
        is_accused_again
            && self.is_pause_of_rate_tests_over()
            && self.may_be_long()
            && !self.is_rate_high(now_ms)
    }

    /// Whether enough ordinary echoes have passed since the last series of rate tests.
    pub fn is_pause_of_rate_tests_over(&self) -> bool {
        self.echoes_before_rate_test == 0
    }

    /// Whether rate tests after `since_ms` have shown a slow path, and ordinary echoes have passed
    /// afterwards. The path is then taken to work at its lasting rate, and not merely in a burst.
    pub fn have_passed_after_slow_rate_test(&self, since_ms: u64) -> bool {
        self.slow_path_ms.is_some_and(|slow_ms| slow_ms > since_ms) && self.is_pause_of_rate_tests_over()
    }

    /// Whether the next echo may be long. A slow one is followed by a short echo, which shows whether this
    /// node's link is faulty.
    pub fn may_be_long(&self) -> bool {
        !self.was_long_echo_slow
    }

    /// Notes the outcome of the running echo.
    pub fn end(&mut self, now_ms: u64, outcome: EchoOutcome) {
        let Some(passes_until_ms) = self.passes_until_ms.take() else { return };
        let is_answered = outcome == EchoOutcome::Answered;
        // A rate test that is not fast may have waited out a fault that would have failed an ordinary echo.
        let limit_ms = if self.is_rate_test { self.is_fast_until_ms } else { passes_until_ms };
        let has_passed = is_answered && now_ms <= limit_ms;
        if self.passes_in_a_row == 0 {
            self.fast_rate_tests = 0;
        }
        if self.is_rate_test {
            self.fast_rate_tests = if has_passed { self.fast_rate_tests + 1 } else { 0 };
            self.rate_tested_ms = now_ms;
            // A busy moment of the voter is enough to keep a single test from being fast.
            let slow_since_ms = if now_ms > passes_until_ms { Some(now_ms) } else { self.slow_rate_test_ms };
            self.slow_path_ms = slow_since_ms.filter(|_| !has_passed);
            self.slow_rate_test_ms = (!has_passed).then_some(now_ms);
            if !has_passed || self.fast_rate_tests == FAST_RATE_TESTS_MIN {
                self.echoes_before_rate_test = ECHOES_BETWEEN_RATE_TESTS;
                self.sent += 1;
            }
        } else if has_passed {
            // An interrupted series proves nothing, because a token bucket refills during the break.
            if self.fast_rate_tests < FAST_RATE_TESTS_MIN {
                self.fast_rate_tests = 0;
            }
            self.echoes_before_rate_test = self.echoes_before_rate_test.saturating_sub(1);
        }
        self.was_long_echo_slow = !has_passed && (self.is_rate_test || is_answered && self.fetches > 1);
        if self.is_rate_test && !has_passed && outcome != EchoOutcome::Refused {
            self.ended_ms = now_ms;
            self.fetches = 1;
            return;
        }
        // A refused echo has carried no data, and the firewall that refuses it may be this machine's.
        if outcome == EchoOutcome::Refused {
            return;
        }
        self.got_through_ms = is_answered.then_some(now_ms);
        self.ended_ms = now_ms;
        self.losses_in_a_row = if outcome == EchoOutcome::Lost { self.losses_in_a_row + 1 } else { 0 };
        if has_passed {
            if self.passes_in_a_row == 0 {
                self.series_bytes.clear();
            }
            let partner = self.partner.expect("an echo has begun");
            *self.series_bytes.entry(partner).or_default() += u64::from(self.fetches) * FETCH_BYTES;
            self.passes_in_a_row += 1;
            self.passed_ms = Some(now_ms);
            self.has_last_failed = false;
            return;
        }
        self.passes_in_a_row = 0;
        while self.failures_ms.pop_front_if(|failed_ms| *failed_ms + WINDOW_MS < now_ms).is_some() {}
        self.failures_ms.push_back(now_ms);
        if outcome == EchoOutcome::Lost {
            self.lost_ms = Some(now_ms);
        }
        // A single failure may be the other node's fault.
        if self.has_last_failed && self.is_distrusted(now_ms) {
            self.distrust(now_ms);
        }
        self.has_last_failed = true;
    }

    /// Ends the running echo, which has failed for a reason that may lie with its sender. It counts neither
    /// for nor against the other node.
    pub fn end_without_verdict(&mut self) {
        self.passes_until_ms = None;
        self.passes_in_a_row = 0;
    }

    /// Like [`Self::end`], but for use while this node's own traffic saturates its link. A failed echo then
    /// does not show that the link is faulty, and neither do the echoes that failed before the traffic was
    /// noticed.
    pub fn end_under_load(&mut self, now_ms: u64, outcome: EchoOutcome) {
        let distrusted_until_ms = self.distrusted_until_ms;
        self.end(now_ms, outcome);
        if self.recent_failures(now_ms) > 0 {
            self.crowded_out_ms = Some(now_ms);
            self.failures_ms.clear();
            self.losses_in_a_row = 0;
            self.has_last_failed = false;
            self.distrusted_until_ms = distrusted_until_ms;
        }
    }

    /// Whether this node's own traffic has made an echo fail lately.
    pub fn are_crowded_out(&self, now_ms: u64) -> bool {
        self.crowded_out_ms.is_some_and(|ms| ms + WINDOW_MS >= now_ms)
    }

    fn is_recent(&self, now_ms: u64) -> bool {
        self.passes_until_ms.is_some() || now_ms <= self.ended_ms + VALID_MS
    }

    /// How many echoes were late or lost within [`WINDOW_MS`].
    pub fn recent_failures(&self, now_ms: u64) -> usize {
        self.failures_ms.iter().filter(|failed_ms| **failed_ms + WINDOW_MS >= now_ms).count()
    }

    /// Whether the last `count` echoes have passed, and none has failed lately. On a link that flaps, a few
    /// echoes in a row can pass by luck.
    pub fn have_passed(&self, now_ms: u64, count: u32) -> bool {
        self.are_passing(now_ms, count) && self.recent_failures(now_ms) == 0
    }

    /// Like [`Self::have_passed`], but one or two late echoes are excused if the echoes to the replica have
    /// failed far more often. A busy machine answers late now and then, and each late answer would otherwise
    /// keep a sick replica in the in-sync set for another [`WINDOW_MS`].
    pub fn have_passed_unlike(&self, replica_echoes: &Self, now_ms: u64, count: u32) -> bool {
        let failures = self.recent_failures(now_ms);
        let were_only_late = self.lost_ms.is_none_or(|lost_ms| lost_ms + WINDOW_MS < now_ms);
        let are_excused = were_only_late
            && failures < FAILURES_MIN
            && replica_echoes.recent_failures(now_ms) >= REPLICA_FAILURES_PER_EXCUSE * failures;
        self.are_passing(now_ms, count) && (failures == 0 || are_excused)
    }

    fn are_passing(&self, now_ms: u64, count: u32) -> bool {
        self.passes_in_a_row >= count
            && self.is_recent(now_ms)
            && self.passes_until_ms.is_none_or(|until_ms| now_ms <= until_ms)
            && !self.are_crowded_out(now_ms)
    }

    /// Whether the latest rate tests show a lasting rate that is clearly above that of a slow replica.
    pub fn is_rate_high(&self, now_ms: u64) -> bool {
        self.passes_in_a_row > 0
            && self.fast_rate_tests >= FAST_RATE_TESTS_MIN
            && now_ms <= self.rate_tested_ms + RATE_VALID_MS
    }

    /// The node that has fetched the most since the last failure or break, and how many bytes that were. The
    /// bytes of several nodes do not add up, because a traffic limit may allow a burst to each of them.
    pub fn most_fetched(&self) -> Option<(NodeId, u64)> {
        let series = self.series_bytes.iter().filter(|_| self.passes_in_a_row > 0);
        series.map(|(node, bytes)| (*node, *bytes)).max_by_key(|(_, bytes)| *bytes)
    }

    /// The number of fetches of the last echo, if that echo has passed and no other one is running.
    pub fn passed_fetches(&self, now_ms: u64) -> Option<u8> {
        let has_passed = self.passes_in_a_row > 0 && self.passes_until_ms.is_none() && self.is_recent(now_ms);
        has_passed.then_some(self.fetches)
    }

    /// Notes whether the running echo was refused. Call it for every outcome.
    pub fn note_refusal(&mut self, now_ms: u64, outcome: EchoOutcome) {
        let series = self.refused_ms.take().filter(|series| now_ms <= series.end() + 2 * WATCH_INTERVAL_MS);
        let began_ms = series.map_or(now_ms, |series| *series.start());
        self.refused_ms = (outcome == EchoOutcome::Refused).then_some(began_ms..=now_ms);
    }

    /// Whether all recent echoes were refused, for so long that a node whose process had ended would no
    /// longer be heard.
    pub fn are_refused_for_long(&self, now_ms: u64) -> bool {
        self.refused_ms.as_ref().is_some_and(|series| {
            now_ms <= series.end() + WATCH_INTERVAL_MS && *series.end() > series.start() + 2 * VALID_MS
        })
    }

    /// Whether echoes fail often, or whether one has failed and none has passed for a while. A single late
    /// echo among others that pass means nothing.
    pub fn do_fail(&self, now_ms: u64) -> bool {
        let has_just_failed = self.has_last_failed && now_ms <= self.ended_ms + VALID_MS;
        let has_just_passed = self.passed_ms.is_some_and(|passed_ms| now_ms <= passed_ms + VALID_MS);
        self.is_link_unreliable(now_ms) || has_just_failed && !has_just_passed
    }

    /// Whether the last echo that was not refused is recent and was answered. It may have been late.
    pub fn has_one_got_through(&self, now_ms: u64) -> bool {
        self.got_through_ms.is_some_and(|ms| now_ms <= ms + VALID_MS)
    }

    /// Whether several echoes were late or lost lately.
    pub fn is_link_unreliable(&self, now_ms: u64) -> bool {
        self.recent_failures(now_ms) >= FAILURES_MIN
    }

    /// Whether no echo gets through at all.
    pub fn is_link_broken(&self, now_ms: u64) -> bool {
        self.losses_in_a_row >= LOSSES_MIN && self.is_recent(now_ms)
    }

    /// Notes that this node's link has held up its shard's writes.
    pub fn distrust(&mut self, now_ms: u64) {
        let for_ms = if now_ms < self.explained_until_ms { DISTRUST_AFTER_OUTAGE_MS } else { DISTRUST_MS };
        self.distrusted_until_ms = self.distrusted_until_ms.max(now_ms + for_ms);
    }

    /// Records a network outage, in which not even pings get through. A second outage soon after the first
    /// does not excuse failed echoes, because it shows that the link is flapping.
    pub fn note_outage(&mut self, now_ms: u64) {
        let since_ms = self.outage_ms.replace(now_ms).map(|last_ms| now_ms - last_ms);
        let is_first = since_ms.is_none_or(|ms| ms > DISTRUST_MS);
        let first_goes_on = since_ms.is_some_and(|ms| ms <= VALID_MS) && now_ms < self.explained_until_ms;
        self.explained_until_ms = if is_first || first_goes_on { now_ms + OUTAGE_EXPLAINS_MS } else { 0 };
    }

    /// Whether this node has heard no voter at all at some time in the last `within_ms`.
    pub fn was_outage_within(&self, now_ms: u64, within_ms: u64) -> bool {
        self.outage_ms.is_some_and(|outage_ms| now_ms <= outage_ms + within_ms)
    }

    /// Whether this node's link has delayed writes, and has not been healthy for long enough since then.
    pub fn is_distrusted(&self, now_ms: u64) -> bool {
        now_ms < self.distrusted_until_ms
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::node_id;

    /// Sends echoes that take these times, one after the other. `None` is an echo that is lost.
    fn send(echoes: &mut Echoes, now_ms: &mut u64, times_ms: &[Option<u64>]) {
        for took_ms in times_ms {
            *now_ms += INTERVAL_MS;
            assert!(echoes.is_due(*now_ms, true));
            let echo = echoes.begin(*now_ms, &[node_id(3)], EchoPurpose::OwnLink, 1, |_| 1).unwrap();
            *now_ms += took_ms.unwrap_or(echo.timeout_ms);
            echoes.end(*now_ms, if took_ms.is_some() { EchoOutcome::Answered } else { EchoOutcome::Lost });
        }
    }

    #[test]
    fn echoes_prove_the_link_only_while_they_are_recent_and_none_has_failed() {
        let (mut echoes, mut now_ms) = (Echoes::default(), 100_000);
        send(&mut echoes, &mut now_ms, &[Some(5); 3]);
        assert!(echoes.have_passed(now_ms, 3) && !echoes.have_passed(now_ms, 4));
        assert!(!echoes.have_passed(now_ms + VALID_MS + 1, 3));
        send(&mut echoes, &mut now_ms, &[Some(900), Some(5), Some(5), Some(5)]);
        assert!(!echoes.have_passed(now_ms, 3), "the link may flap");
        send(&mut echoes, &mut now_ms, &[Some(5); 70]);
        assert!(echoes.have_passed(now_ms, 3));
        echoes.begin(now_ms, &[node_id(3)], EchoPurpose::OwnLink, 1, |_| 1);
        assert!(!echoes.have_passed(now_ms + 2 * PASS_MS, 3), "the running echo is late already");
    }

    #[test]
    fn a_few_late_echoes_are_excused_only_by_many_more_failures_of_the_replica() {
        let late = Some(400);
        let cases: [(&[Option<u64>], usize, bool); 6] = [
            (&[late], 8, true),
            (&[late], 7, false),
            (&[late, late], 16, true),
            (&[late, late], 15, false),
            (&[late, late, late], 24, false),
            (&[None], 24, false),
        ];
        for (own_failures, replica_failures, is_excused) in cases {
            let mut replica_echoes = Echoes::default();
            send(&mut replica_echoes, &mut 100_000, &alloc::vec![late; replica_failures]);
            let mut echoes = Echoes::default();
            let mut now_ms = 110_000;
            send(&mut echoes, &mut now_ms, own_failures);
            send(&mut echoes, &mut now_ms, &[Some(5); 3]);
            let have_passed = echoes.have_passed_unlike(&replica_echoes, now_ms, 3);
            assert_eq!(have_passed, is_excused, "{own_failures:?}, {replica_failures}");
        }
    }

    #[test]
    fn a_distant_voter_does_not_make_a_slow_path_look_fast() {
        // Connecting takes nine round trips of 80 ms. The rest is the time for 1 MiB at 600 KB/s and at 2
        // MB/s.
        for (transfer_ms, is_fast) in [(1750, false), (525, true)] {
            let mut echoes = Echoes::default();
            let mut now_ms = 100_000;
            test_rate(&mut echoes, &mut now_ms, 80, &[9 * 80 + transfer_ms; 4]);
            assert_eq!(echoes.is_rate_high(now_ms), is_fast);
        }
    }

    /// Runs rate tests that take these times, one after the other.
    fn test_rate(echoes: &mut Echoes, now_ms: &mut u64, round_trip_ms: u64, times_ms: &[u64]) {
        for took_ms in times_ms {
            echoes.begin(*now_ms, &[node_id(3)], EchoPurpose::OwnLink, RATE_TEST_FETCHES, |_| round_trip_ms);
            echoes.mark_as_rate_test();
            *now_ms += took_ms;
            echoes.end(*now_ms, EchoOutcome::Answered);
        }
    }

    #[test]
    fn the_first_burst_of_a_token_bucket_does_not_show_a_high_rate() {
        let mut echoes = Echoes::default();
        let mut now_ms = 100_000;
        for took_ms in [10, 10, 10, 1700, 10, 1700, 10, 10, 10] {
            test_rate(&mut echoes, &mut now_ms, 1, &[took_ms]);
            assert!(!echoes.is_rate_high(now_ms));
        }
        test_rate(&mut echoes, &mut now_ms, 1, &[10]);
        assert!(echoes.is_rate_high(now_ms));
    }

    #[test]
    fn ordinary_echoes_follow_each_series_of_rate_tests() {
        for series in [&[10, 10, 10, 10][..], &[10, 1000]] {
            let mut echoes = Echoes::default();
            let mut now_ms = 100_000;
            test_rate(&mut echoes, &mut now_ms, 1, series);
            let mut replica_echoes = Echoes::default();
            send(&mut replica_echoes, &mut now_ms.clone(), &[None; FAILURES_MIN]);
            let mut ordinary = 0;
            while !echoes.may_test_rate(&replica_echoes, now_ms) {
                send(&mut echoes, &mut now_ms, &[Some(5)]);
                ordinary += 1;
            }
            assert!(ordinary >= ECHOES_BETWEEN_RATE_TESTS && !echoes.is_rate_high(now_ms), "{series:?}");
        }
    }

    #[test]
    fn after_a_slow_rate_test_the_replica_must_fail_again_beside_ordinary_echoes() {
        let [mut echoes, mut replica_echoes] = [Echoes::default(), Echoes::default()];
        let mut now_ms = 100_000;
        send(&mut replica_echoes, &mut now_ms, &[None; FAILURES_MIN]);
        send(&mut echoes, &mut now_ms, &[Some(5)]);
        test_rate(&mut echoes, &mut now_ms, 1, &[1000]);
        assert!(!echoes.have_passed(now_ms, 2), "the test may have waited out a dropout");
        send(&mut echoes, &mut now_ms, &[Some(5); 10]);
        assert!(!echoes.may_test_rate(&replica_echoes, now_ms));
        send(&mut replica_echoes, &mut now_ms, &[None; FAILURES_MIN]);
        assert!(echoes.may_test_rate(&replica_echoes, now_ms));
    }

    #[test]
    fn a_series_of_rate_tests_goes_to_one_voter_without_a_break() {
        let mut echoes = Echoes::default();
        let mut now_ms = 100_000;
        for _ in 0..FAST_RATE_TESTS_MIN {
            send(&mut echoes, &mut now_ms, &[Some(5)]);
            test_rate(&mut echoes, &mut now_ms, 1, &[10; 2]);
            assert!(!echoes.is_rate_high(now_ms));
        }
        send(&mut echoes, &mut now_ms, &[Some(5)]);
        let voters = [3, 4, 5].map(node_id);
        let asked = [(); 5].map(|()| {
            let echo = echoes.begin(now_ms, &voters, EchoPurpose::OwnLink, RATE_TEST_FETCHES, |_| 1);
            echoes.mark_as_rate_test();
            echoes.end(now_ms, EchoOutcome::Answered);
            echo.unwrap().to
        });
        assert!(asked[..4] == [asked[0]; 4] && asked[4] != asked[0], "{asked:?}");
    }

    #[test]
    fn late_rate_tests_do_not_count_against_the_own_link() {
        let mut echoes = Echoes::default();
        let mut now_ms = 100_000;
        for _ in 0..FAILURES_MIN {
            send(&mut echoes, &mut now_ms, &[Some(5)]);
            assert!(echoes.may_be_long());
            test_rate(&mut echoes, &mut now_ms, 1, &[2800]);
            assert!(!echoes.may_be_long());
        }
        assert!(echoes.have_passed(now_ms, 3) && !echoes.is_rate_high(now_ms));
    }

    #[test]
    fn one_late_echo_among_others_that_pass_is_no_failure() {
        let mut echoes = Echoes::default();
        let mut now_ms = 100_000;
        assert!(!echoes.do_fail(now_ms));
        send(&mut echoes, &mut now_ms, &[Some(5), Some(400)]);
        assert!(!echoes.do_fail(now_ms));
        send(&mut echoes, &mut now_ms, &[Some(400)]);
        assert!(echoes.do_fail(now_ms));
        send(&mut echoes, &mut now_ms, &[Some(5)]);
        assert!(!echoes.do_fail(now_ms));
    }

    #[test]
    fn a_slow_link_is_unreliable_and_only_one_that_loses_echoes_is_broken() {
        let (mut echoes, mut now_ms) = (Echoes::default(), 100_000);
        send(&mut echoes, &mut now_ms, &[Some(900), Some(900), None]);
        assert!(echoes.is_link_unreliable(now_ms) && !echoes.is_link_broken(now_ms));
        send(&mut echoes, &mut now_ms, &[None]);
        assert!(echoes.is_link_broken(now_ms));
    }

    #[test]
    fn a_link_is_distrusted_until_its_echoes_have_passed_for_five_minutes() {
        let (mut echoes, mut now_ms) = (Echoes::default(), 100_000);
        assert!(!echoes.is_due(now_ms, false));
        echoes.distrust(now_ms);
        now_ms += DISTRUST_MS / 2;
        assert!(echoes.is_due(now_ms, false));
        send(&mut echoes, &mut now_ms, &[None, None]);
        assert!(
            echoes.is_distrusted(now_ms + DISTRUST_MS - 1) && !echoes.is_distrusted(now_ms + DISTRUST_MS)
        );
    }

    #[test]
    fn one_outage_is_soon_forgotten_but_two_are_not() {
        let mut echoes = Echoes::default();
        let is_distrusted_later = [100_000, 160_000].map(|began_ms| {
            (0..70).for_each(|tick| echoes.note_outage(began_ms + 100 * tick));
            echoes.distrust(began_ms + 7000 + WINDOW_MS);
            echoes.is_distrusted(began_ms + 7000 + WINDOW_MS + DISTRUST_AFTER_OUTAGE_MS)
        });
        assert_eq!(is_distrusted_later, [false, true]);
    }
}
