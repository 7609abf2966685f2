//! Connects [`crate::gossip::cluster_time`] with the driver's clocks and with pongs.

use super::Cluster;
use crate::gossip::cluster_time::OwnClocks;
use crate::gossip::message::Header;
use crate::interface::Outputs;
use crate::interface::events::Event;

impl Cluster {
    /// Sets the readings of the machine's clocks for the next [`Self::step`]. A core that never gets such
    /// readings does not take part in computing the cluster's time.
    pub fn set_own_clocks(&mut self, own: OwnClocks) {
        self.time.set_own_clocks(own);
    }

    /// Whether this node does not serve yet, because its clock disagrees with the only other one that it
    /// knows.
    pub fn awaits_third_clock(&self) -> bool {
        self.time.awaits_third_clock()
    }

    pub(super) fn on_clocks_of_pong(&mut self, now_ms: u64, pong: &Header, out: &mut Outputs) {
        match pong.clocks {
            None => self.time.on_pong_without_clocks(&self.registry, pong.sender),
            Some(clocks) => {
                let Some(sent_ms) = self.ping_sent_ms(now_ms, clocks.ping_token) else { return };
                if let Some(peer) = self.table.get_mut(pong.sender) {
                    peer.round_trip.note(now_ms, now_ms - sent_ms);
                }
                self.time.on_pong(&self.registry, pong.sender, clocks, now_ms - sent_ms);
            }
        }
        if self.registry.voters.contains(&pong.sender) {
            self.update_time(out);
        }
    }

    pub(super) fn update_time(&mut self, out: &mut Outputs) {
        let did_await = self.time.awaits_third_clock();
        self.time.update(&self.registry, self.me);
        if self.time.awaits_third_clock() && !did_await {
            out.events.push(Event::AwaitsThirdClock);
        }
        let error_ms = self.time.own_error_ms();
        if core::mem::replace(&mut self.is_clock_off, error_ms.is_some()) != error_ms.is_some() {
            out.events
                .push(error_ms.map_or(Event::ClockIsRightAgain, |ahead_ms| Event::ClockIsOff { ahead_ms }));
        }
    }
}
