//! The cluster's time is the median of the voters' clocks, so one wrong clock among three has no effect.
//!
//! Every pong carries its sender's clock. This node stores each clock as an *offset*: how far that clock is
//! ahead of this machine's uptime. An offset stays valid when this machine's own clock jumps, and while the
//! other node is unreachable. So there are still three clocks to choose from after a failover.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use holdfast_ids::{ClusterId, NodeId};

use super::message::PongClocks;
use crate::registry::Registry;

/// A clock counts as wrong ("off") if it differs from another clock by at least this much.
pub const OFF_MS: u64 = 1000;
/// With fewer clocks than this, a median cannot outvote a wrong one.
const CLOCKS_MIN: usize = 3;
/// If the first two clocks disagree, a node that has just started waits for a third clock. The wait is as
/// long as the difference between the two clocks, but within these limits. The node waits because machines
/// start minutes apart after a power cut, and a clock that is far ahead would expire many keys. A small
/// difference is not worth a long outage.
const THIRD_CLOCK_WAIT_MS_MIN: u64 = 5000;
const THIRD_CLOCK_WAIT_MS_MAX: u64 = 300_000;
/// Larger readings are reduced to this one, so that no calculation overflows.
const READING_MS_MAX: u64 = 1 << 47;

/// The clocks of this node's machine.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct OwnClocks {
    /// Milliseconds since 1970 by the machine's clock, which may be wrong and may jump.
    pub machine_ms: u64,
    /// Milliseconds on a clock that never jumps, and keeps running while the machine is suspended.
    pub uptime_ms: u64,
}

impl OwnClocks {
    /// The offset of a clock that shows `reading_ms` now.
    fn offset_of(self, reading_ms: u64) -> i64 {
        reading_ms.min(READING_MS_MAX).cast_signed() - self.uptime_ms.cast_signed()
    }

    fn offset_ms(self) -> i64 {
        self.offset_of(self.machine_ms)
    }
}

/// The clock readings that a member has reported in [`PongClocks`], as offsets from this machine's uptime.
#[derive(Clone, Copy, Default, Debug)]
struct Offsets {
    machine_ms: Option<i64>,
    median_ms: Option<i64>,
}

/// Whether a node knows the cluster's time well enough to serve. Once the node knows the time, it stays in
/// that state until the process ends.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
enum Startup {
    #[default]
    AwaitsMajority,
    /// The node waits for a third clock, because the first clocks have disagreed since this uptime.
    AwaitsThirdClock {
        since_ms: u64,
    },
    Done,
}

/// What this node knows about the clocks of its cluster.
#[derive(Clone, Default, Debug)]
pub struct ClusterTime {
    own: Option<OwnClocks>,
    cluster: ClusterId,
    registry_version: u64,
    /// The members that have answered a ping. Any of them may become a voter.
    members: BTreeMap<NodeId, Offsets>,
    /// The median of the voters' clocks, while at least three of them are known. If the voters are on two
    /// machines, it is the time that this node uses. Other nodes learn this value from pongs.
    median_ms: Option<i64>,
    offset_ms: Option<i64>,
    startup: Startup,
}

impl ClusterTime {
    /// Takes new readings of this machine's clocks.
    pub fn set_own_clocks(&mut self, own: OwnClocks) {
        self.own = Some(own);
    }

    /// The offset of the cluster's time from this machine's uptime. `None` means that the machine's own clock
    /// is used.
    pub fn offset_ms(&self) -> Option<i64> {
        self.offset_ms
    }

    /// How far the machine's clock is ahead of the cluster's time. Returns `None` unless the two differ by at
    /// least [`OFF_MS`].
    pub fn own_error_ms(&self) -> Option<i64> {
        Some(self.own?.offset_ms() - self.offset_ms?).filter(|error_ms| error_ms.unsigned_abs() >= OFF_MS)
    }

    /// Whether this node must not serve yet, because it has not compared its clock with those of the voters.
    pub fn is_in_doubt(&self, registry: &Registry) -> bool {
        let is_done = self.startup == Startup::Done && self.cluster == registry.cluster;
        !is_done && self.own.is_some() && registry.voters.len() >= CLOCKS_MIN
    }

    /// Whether this node is [in doubt](Self::is_in_doubt) because the clocks that it knows disagree.
    pub fn awaits_third_clock(&self) -> bool {
        matches!(self.startup, Startup::AwaitsThirdClock { .. })
    }

    /// The clock readings to send in the pong that answers the ping with this token.
    pub fn for_pong(&self, ping_token: u64) -> Option<PongClocks> {
        let OwnClocks { machine_ms, uptime_ms } = self.own?;
        let median_ms = self.median_ms.map(|offset_ms| uptime_ms.saturating_add_signed(offset_ms));
        Some(PongClocks { ping_token, machine_ms, median_ms })
    }

    /// Notes the clock readings in a member's pong. The member read its clocks at an unknown time during the
    /// round trip, so the pong only gives a range for each offset. A stored offset is changed only as far as
    /// needed to lie within that range. Therefore a delayed pong does no harm.
    pub fn on_pong(&mut self, registry: &Registry, sender: NodeId, clocks: PongClocks, round_trip_ms: u64) {
        let Some(own) = self.own else { return };
        self.follow(registry);
        let corrected = |known_ms: Option<i64>, reading_ms: u64| {
            let lowest_ms = own.offset_of(reading_ms);
            let assumed_ms = known_ms.or(self.offset_ms).unwrap_or(own.offset_ms());
            assumed_ms.clamp(lowest_ms, lowest_ms.saturating_add_unsigned(round_trip_ms))
        };
        let known = self.members.get(&sender).copied().unwrap_or_default();
        let machine_ms = Some(corrected(known.machine_ms, clocks.machine_ms));
        let median_ms = clocks.median_ms.map(|median_ms| corrected(known.median_ms, median_ms));
        self.members.insert(sender, Offsets { machine_ms, median_ms });
    }

    /// Notes the pong of a member that runs version 1.0. Its clock stays unknown.
    pub fn on_pong_without_clocks(&mut self, registry: &Registry, sender: NodeId) {
        self.follow(registry);
        self.members.insert(sender, Offsets::default());
    }

    /// Computes the cluster's time from the clocks that are known now.
    pub fn update(&mut self, registry: &Registry, me: NodeId) {
        let Some(own) = self.own else { return };
        self.follow(registry);
        let is_near_own = |offset_ms: &i64| offset_ms.abs_diff(own.offset_ms()) < OFF_MS;
        if registry.voters.len() < CLOCKS_MIN {
            // If this node's own clock is wrong, the node keeps using the cluster's time that it computed
            // earlier, when the cluster had more members.
            (self.median_ms, self.offset_ms) = (None, self.offset_ms.filter(|kept_ms| !is_near_own(kept_ms)));
            if registry.nodes.contains_key(&me) {
                self.startup = Startup::Done;
            }
            return;
        }
        let own_offsets = Offsets { machine_ms: Some(own.offset_ms()), median_ms: None };
        let of_voter = |voter: &NodeId| {
            if *voter == me { Some(own_offsets) } else { self.members.get(voter).copied() }
        };
        let answers = || registry.voters.iter().filter_map(of_voter);
        let clocks = || answers().filter_map(|offsets| offsets.machine_ms);
        let all_agree = clocks().all(|offset_ms| is_near_own(&offset_ms));
        let difference_ms = clocks().map(|offset_ms| offset_ms.abs_diff(own.offset_ms())).max().unwrap_or(0);
        let wait_ms = difference_ms.clamp(THIRD_CLOCK_WAIT_MS_MIN, THIRD_CLOCK_WAIT_MS_MAX);
        let has_majority = answers().count() >= registry.majority();

        let median_ms = median_of_voters(registry, |voter| of_voter(voter)?.machine_ms);
        // A voter that has run for longer may still know the clock of a voter that is away now.
        let reported_ms = || median(answers().filter_map(|offsets| offsets.median_ms).collect());
        let confirmed_ms = (all_agree && clocks().count() >= registry.majority()).then_some(own.offset_ms());
        let zone_of = |voter: &NodeId| registry.nodes.get(voter).map(|record| &record.zone);
        let offset_ms;
        if BTreeSet::from_iter(registry.voters.iter().filter_map(zone_of)).len() == 2 {
            // Two machines have only two clocks, for example while the third machine is being replaced. The
            // machine with more voters must not outvote the other one. So the time follows the clocks only
            // while both agree, and otherwise stays as it was.
            let known = registry
                .voters
                .iter()
                .filter(|voter| of_voter(voter).is_some_and(|it| it.machine_ms.is_some()));
            let are_both_known = BTreeSet::from_iter(known.filter_map(zone_of)).len() == 2;
            let agreed_ms = (are_both_known && all_agree).then_some(own.offset_ms());
            // Voters of one machine must not confirm each other's clock: the result would be kept for good.
            offset_ms =
                agreed_ms.or(self.offset_ms).or_else(reported_ms).or(median_ms.filter(|_| are_both_known));
            self.median_ms = offset_ms;
        } else {
            offset_ms = median_ms.or_else(reported_ms).or(confirmed_ms).or(self.offset_ms);
            self.median_ms = median_ms;
        }
        self.offset_ms = offset_ms;

        self.startup = match self.startup {
            _ if offset_ms.is_some() || has_majority && all_agree => Startup::Done,
            Startup::AwaitsMajority if has_majority => Startup::AwaitsThirdClock { since_ms: own.uptime_ms },
            Startup::AwaitsThirdClock { since_ms } if own.uptime_ms >= since_ms + wait_ms => Startup::Done,
            unchanged => unchanged,
        };
    }

    /// Forgets the clocks of members that have left. Forgets all clocks if this node has moved to another
    /// cluster.
    fn follow(&mut self, registry: &Registry) {
        if self.cluster != registry.cluster {
            *self = Self { own: self.own, cluster: registry.cluster, ..Self::default() };
        }
        if core::mem::replace(&mut self.registry_version, registry.version) != registry.version {
            self.members.retain(|member, _| registry.nodes.contains_key(member));
        }
    }
}

/// The median of the voters' clocks; `None` when fewer than three are known. The nodes of a machine share a
/// clock, so each machine counts once. Each voter counts once if the voters are on fewer than three machines.
fn median_of_voters(registry: &Registry, offset_of: impl Fn(&NodeId) -> Option<i64>) -> Option<i64> {
    let mut by_machine: BTreeMap<&str, Vec<i64>> = BTreeMap::new();
    for record in registry.voters.iter().filter_map(|voter| registry.nodes.get(voter)) {
        by_machine.entry(&record.zone.0).or_default().extend(offset_of(&record.id));
    }
    let offsets: Vec<i64> = if by_machine.len() >= CLOCKS_MIN {
        by_machine.into_values().filter_map(median).collect()
    } else {
        by_machine.into_values().flatten().collect()
    };
    if offsets.len() >= CLOCKS_MIN { median(offsets) } else { None }
}

/// Returns the median. Of two middle values it takes the earlier one, because it is better for a key to
/// expire late than early.
fn median(mut offsets: Vec<i64>) -> Option<i64> {
    offsets.sort_unstable();
    offsets.get(offsets.len().checked_sub(1)? / 2).copied()
}

#[cfg(test)]
mod tests;
