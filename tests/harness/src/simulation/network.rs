//! Faults of the links between simulated hosts. A *cut* drops everything that is sent. A *hold* delays it
//! until the hold is released, as TCP's retransmissions do over a short interruption.

use std::collections::BTreeMap;
use std::time::Duration;

use turmoil::Sim;

use super::sick_links::{SENT_AGAIN_AFTER, SickLinks};

/// How long a message takes at least and at most when nothing is wrong.
pub const LATENCY: (Duration, Duration) = (Duration::from_micros(200), Duration::from_millis(3));

/// A fault of the link between two hosts, in one direction.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LinkFault {
    /// Nothing arrives.
    Cut,
    /// Everything arrives when the hold ends. A hold is always of both directions.
    Held,
}

/// All faults of the network.
#[derive(Default)]
pub struct Network {
    /// The faults of each link, by its two ends (from, to). Several faults may cut the same link.
    faults: BTreeMap<(String, String), Vec<LinkFault>>,
    /// Links that lose half of all packets.
    lossy: Vec<(String, String)>,
    /// Links that are held until a lost packet is sent again, and that time.
    late: Vec<(Duration, String, String)>,
    /// The links of a sick machine. They must get no other fault.
    pub sick_links: Option<SickLinks>,
}

/// Average time in ms until a link that loses half of all packets loses the next one.
const LOST_AFTER_MS: u64 = 150;
/// The longest pause before such a link sends a lost packet again.
const SENT_AGAIN_AFTER_MAX: Duration = Duration::from_millis(1600);

impl Network {
    /// From now on, what `from` sends to `to` is lost.
    pub fn cut(&mut self, sim: &Sim<'_>, from: &str, to: &str) {
        let faults = self.faults.entry((from.into(), to.into())).or_default();
        faults.push(LinkFault::Cut);
        sim.partition_oneway(from, to);
    }

    /// Ends one cut. The link works again when no other cut is left.
    pub fn end_cut(&mut self, sim: &Sim<'_>, from: &str, to: &str) {
        let Some(faults) = self.faults.get_mut(&(from.to_owned(), to.to_owned())) else { return };
        faults.pop();
        if faults.is_empty() {
            self.faults.remove(&(from.to_owned(), to.to_owned()));
            sim.repair_oneway(from, to);
        }
    }

    /// From now on the link loses half of all packets, or none.
    pub fn set_lossy(&mut self, a: &str, b: &str, is_lossy: bool) {
        self.lossy.retain(|(from, to)| (from.as_str(), to.as_str()) != (a, b));
        if is_lossy {
            self.lossy.push((a.into(), b.into()));
        }
    }

    /// Loses packets, and sends them again later. To be called once a millisecond.
    pub fn lose_packets(&mut self, sim: &Sim<'_>, rng: &mut fastrand::Rng) {
        if let Some(links) = &mut self.sick_links {
            links.carry(sim, rng);
        }
        let now = sim.elapsed();
        let sent_again: Vec<_> = self.late.extract_if(.., |(at, ..)| *at <= now).collect();
        sent_again.iter().for_each(|(_, a, b)| self.end_hold(sim, a, b));
        for (a, b) in self.lossy.clone() {
            if rng.u64(..LOST_AFTER_MS) == 0 && self.hold(sim, &a, &b) {
                let mut pause = SENT_AGAIN_AFTER;
                while rng.bool() && pause < SENT_AGAIN_AFTER_MAX {
                    pause *= 2;
                }
                self.late.push((now + pause, a, b));
            }
        }
    }

    /// Holds both directions, unless the link has a fault already. Returns whether they are held.
    pub fn hold(&mut self, sim: &Sim<'_>, a: &str, b: &str) -> bool {
        let is_free = !self.faults.keys().any(|(from, to)| (from == a && to == b) || (from == b && to == a));
        if is_free {
            self.faults.insert((a.into(), b.into()), vec![LinkFault::Held]);
            sim.hold(a, b);
        }
        is_free
    }

    /// Ends a hold: what was held arrives. Cuts that have begun during the hold stay. Otherwise the end of
    /// such a cut would remove the entry of a later hold, and that hold would last forever.
    pub fn end_hold(&mut self, sim: &Sim<'_>, a: &str, b: &str) {
        let link = (a.to_owned(), b.to_owned());
        let Some(faults) = self.faults.get_mut(&link).filter(|faults| faults[0] == LinkFault::Held) else {
            return;
        };
        faults.remove(0);
        if faults.is_empty() {
            self.faults.remove(&link);
        }
        sim.release(a, b);
        sim.repair(a, b);
        for (from, to) in [(a, b), (b, a)] {
            if self.faults.contains_key(&(from.to_owned(), to.to_owned())) {
                sim.partition_oneway(from, to);
            }
        }
    }
}
