//! Node identity. Every *start* (process run) of a node has a number ([`Incarnation`]), and lists the earlier
//! starts of its data directory. This exposes two kinds of impostor: a process started on a copy of a running
//! node's directory, and one started on a directory restored from an older copy. All members check each
//! connection with [`KnownStart::judge`]. A start that is rejected takes no part in the cluster.
//!
//! [`Incarnation`]: holdfast_ids::Incarnation
//! [`KnownStart::judge`]: crate::membership::starts::KnownStart::judge

use alloc::string::String;

use holdfast_ids::Incarnation;

use super::join::Target;
use crate::registry::change::NodeRecord;
use crate::registry::start_claim::StartClaim;

/// Messages of an ended process may still arrive for this long.
const LATE_MESSAGES_MS: u64 = 500;
/// A node whose host refuses connections counts as ended once it has also been silent for this long. A
/// firewall may refuse connections to a running node.
const ENDED_AFTER_MS: u64 = 2000;

/// A member's verdict on a process that claims to be a certain node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Verdict {
    /// The process is that node.
    Welcome,
    /// Another process of the node was heard recently, and it is not yet known whether that process has
    /// ended.
    Unclear,
    /// Another process of the node is running, so the connecting process runs on a copy of the node's
    /// directory.
    Copy {
        /// The address of the node's process that is already running.
        at: String,
    },
    /// The directory is older than the node's last recorded start.
    Outdated {
        /// The last recorded start.
        recorded: Incarnation,
    },
}

/// What a member knows about the current start (process run) of another node.
#[derive(Clone, Debug)]
pub struct KnownStart {
    /// The node's record in the registry.
    record: NodeRecord,
    /// The start (process run) that this member accepts as being the node.
    present: Incarnation,
    /// The address at which the accepted start was seen. With NAT, this differs from the address in the
    /// registry.
    seen_at: Option<Target>,
    /// The accepted start runs at a different address than the one in the registry.
    has_moved: bool,
    /// When the accepted start was last heard from, or when this member began to listen.
    heard_ms: u64,
    refused_ms: Option<u64>,
    /// Another start that claims the same node id, and since when.
    asking: Option<(Incarnation, u64)>,
}

impl KnownStart {
    /// Creates the entry for a node from its record in the registry, before the node has been heard from.
    pub fn new(record: &NodeRecord, now_ms: u64) -> Self {
        let (record, present) = (record.clone(), record.incarnation);
        Self {
            record,
            present,
            seen_at: None,
            has_moved: false,
            heard_ms: now_ms,
            refused_ms: None,
            asking: None,
        }
    }

    /// Updates this entry from the node's record in the registry. If the record contains a new process start,
    /// that start becomes the accepted one.
    pub fn follow(&mut self, record: &NodeRecord, now_ms: u64) {
        let has_changed = self.record.incarnation != record.incarnation;
        if self.record != *record {
            self.record = record.clone();
        }
        if has_changed && self.present != record.incarnation {
            *self = Self::new(record, now_ms);
        }
        self.has_moved &= self.present != record.incarnation;
    }

    /// Whether `start` is the start that this member accepts as the node.
    pub fn is_present(&self, start: Incarnation) -> bool {
        self.present == start
    }

    /// Notes a message from the accepted process of the node. Other members' reports about the node are
    /// ignored, because they may refer to a different process with the same id.
    pub fn note_heard(&mut self, at_ms: u64) {
        self.heard_ms = self.heard_ms.max(at_ms);
    }

    /// Notes that the host at the recorded address refuses connections.
    pub fn note_refused(&mut self, now_ms: u64) {
        self.refused_ms = Some(now_ms);
    }

    /// Whether this member should probe the accepted process now, because another process claims to be the
    /// same node. Gossip alone might not contact the node for a long time, as long as other members report
    /// that it is alive.
    pub fn is_in_doubt(&self, now_ms: u64, timeout_ms: u64) -> bool {
        self.asking.is_some_and(|(_, since_ms)| now_ms.saturating_sub(since_ms) <= 2 * timeout_ms)
            && now_ms.saturating_sub(self.heard_ms) > timeout_ms / 4
    }

    /// Decides whether the process at address `place` is the node. A new process at the address of the
    /// accepted process (`present`) is a restart, because only one process can bind the port. A process at
    /// another address has to wait until `present` is known to have ended. If `present` is heard meanwhile,
    /// the new process runs on a copy of the node's directory.
    pub fn judge(&mut self, claim: &StartClaim, place: &Target, now_ms: u64, timeout_ms: u64) -> Verdict {
        let address = &self.record.address;
        let is_recorded = !self.has_moved && place.bus_port == address.bus_port && place.ip == address.ip;
        if claim.incarnation == self.present {
            if !is_recorded {
                self.seen_at = Some(place.clone());
            }
            return Verdict::Welcome;
        }
        let is_elsewhere = !is_recorded && self.seen_at.as_ref() != Some(place);
        if is_elsewhere {
            let since_ms = match self.asking {
                Some((asking, since_ms)) if asking == claim.incarnation => since_ms,
                _ => now_ms,
            };
            self.asking = Some((claim.incarnation, since_ms));
            if self.heard_ms > since_ms + LATE_MESSAGES_MS {
                return Verdict::Copy { at: address.shown() };
            }
            let has_ended = self.refused_ms.is_some_and(|at| at > self.heard_ms)
                && now_ms.saturating_sub(self.heard_ms) > ENDED_AFTER_MS;
            // Measure silence from the time of the claim: before that, this member might not have pinged
            // `present`.
            if !has_ended && now_ms.saturating_sub(self.heard_ms.max(since_ms)) <= timeout_ms {
                return Verdict::Unclear;
            }
        }
        if !claim.continues(self.present) {
            return Verdict::Outdated { recorded: self.present };
        }
        self.present = claim.incarnation;
        self.has_moved |= is_elsewhere;
        if !is_recorded {
            self.seen_at = Some(place.clone());
        }
        self.heard_ms = now_ms;
        self.refused_ms = None;
        self.asking = None;
        Verdict::Welcome
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{cluster, node_id};

    const TIMEOUT_MS: u64 = 5000;

    fn start(incarnation: u64, follows: &[u64]) -> StartClaim {
        let follows = follows.iter().copied().map(Incarnation).collect();
        StartClaim { incarnation: Incarnation(incarnation), follows }
    }

    /// Node 1 as a member knows it: its start 50 is recorded. Also returns its address and a second,
    /// different address.
    fn known() -> (KnownStart, Target, Target) {
        let mut record = cluster(3, 1).nodes[&node_id(1)].clone();
        record.incarnation = Incarnation(50);
        let place = Target { ip: record.address.ip.clone(), bus_port: record.address.bus_port };
        let elsewhere = Target { bus_port: place.bus_port + 1, ..place.clone() };
        (KnownStart::new(&record, 1000), place, elsewhere)
    }

    #[test]
    fn a_start_at_the_same_place_is_the_node_at_once_if_its_directory_is_not_older() {
        let (mut known, place, _) = known();
        known.note_heard(1999);
        let mut judge = |claim: StartClaim| known.judge(&claim, &place, 2000, TIMEOUT_MS);
        assert_eq!(judge(start(60, &[50])), Verdict::Welcome);
        assert_eq!(judge(start(70, &[65, 60])), Verdict::Welcome, "the start between them was not heard");
        let outdated = Verdict::Outdated { recorded: Incarnation(70) };
        assert_eq!(judge(start(90, &[60])), outdated, "a copy from before the last start");
        assert_eq!(judge(start(55, &[50])), outdated);
        assert_eq!(judge(start(99, &[80])), Verdict::Welcome, "this member is behind: start 80 was recorded");
    }

    #[test]
    fn a_copy_that_runs_beside_its_node_is_never_the_node() {
        let (mut known, place, elsewhere) = known();
        known.note_heard(1990);
        let copy = start(60, &[50]);
        assert_eq!(known.judge(&copy, &elsewhere, 2000, TIMEOUT_MS), Verdict::Unclear);
        known.note_refused(2100);
        known.note_heard(2300);
        assert_eq!(
            known.judge(&copy, &elsewhere, 2400, TIMEOUT_MS),
            Verdict::Unclear,
            "messages may be late"
        );
        known.note_heard(2600);
        assert!(matches!(known.judge(&copy, &elsewhere, 2700, TIMEOUT_MS), Verdict::Copy { .. }));
        assert!(known.is_present(Incarnation(50)));
        assert_eq!(known.judge(&start(61, &[50]), &place, 2700, TIMEOUT_MS), Verdict::Welcome);
    }

    #[test]
    fn a_start_elsewhere_is_the_node_once_the_present_one_is_silent_or_has_ended() {
        for (refused, from_ms) in [(false, 2200 + TIMEOUT_MS), (true, 2000 + ENDED_AFTER_MS)] {
            let (mut known, place, elsewhere) = known();
            known.note_heard(2000);
            if refused {
                known.note_refused(2100);
            }
            let moved = start(60, &[50]);
            assert_eq!(known.judge(&moved, &elsewhere, 2200, TIMEOUT_MS), Verdict::Unclear);
            assert_eq!(known.judge(&moved, &elsewhere, from_ms, TIMEOUT_MS), Verdict::Unclear);
            assert_eq!(known.judge(&moved, &elsewhere, from_ms + 1, TIMEOUT_MS), Verdict::Welcome);
            let mut judge_former = |now_ms| known.judge(&start(50, &[]), &place, now_ms, TIMEOUT_MS);
            assert_eq!(judge_former(from_ms + 2), Verdict::Unclear, "another one took its place");
            let outdated = Verdict::Outdated { recorded: Incarnation(60) };
            assert_eq!(judge_former(from_ms + 3 + TIMEOUT_MS), outdated);
        }
    }

    #[test]
    fn a_node_of_which_this_member_hears_little_is_asked_before_a_copy_can_take_its_place() {
        let (mut known, _, elsewhere) = known();
        let copy = start(60, &[50]);
        let first_ms = 1000 + 3 * TIMEOUT_MS;
        assert!(!known.is_in_doubt(first_ms, TIMEOUT_MS), "nobody wants its place");
        assert_eq!(known.judge(&copy, &elsewhere, first_ms, TIMEOUT_MS), Verdict::Unclear);
        assert!(known.is_in_doubt(first_ms, TIMEOUT_MS));
        known.note_heard(first_ms + LATE_MESSAGES_MS + 1);
        assert!(!known.is_in_doubt(first_ms + LATE_MESSAGES_MS + 2, TIMEOUT_MS));
        let verdict = known.judge(&copy, &elsewhere, first_ms + TIMEOUT_MS, TIMEOUT_MS);
        assert!(matches!(verdict, Verdict::Copy { .. }));
    }

    #[test]
    fn the_start_that_the_metadata_group_records_is_the_node() {
        let (mut known, place, _) = known();
        assert_eq!(known.judge(&start(60, &[50]), &place, 2000, TIMEOUT_MS), Verdict::Welcome);
        let mut record = known.record.clone();
        record.no_failover = true;
        known.follow(&record, 2100);
        assert!(known.is_present(Incarnation(60)), "it is not recorded yet");
        record.incarnation = Incarnation(70);
        known.follow(&record, 2200);
        assert!(known.is_present(Incarnation(70)));
        assert!(!known.is_present(Incarnation(60)));
    }
}
