//! Keeps the registry's entries about this node equal to the node's configuration.

use holdfast_ids::FormatLevel;

use super::Cluster;
use crate::interface::{Outputs, Settings};
use crate::registry::change::Change;
use crate::registry::durations::Durations;

impl Cluster {
    pub(super) fn update_own_record(&mut self, now_ms: u64, out: &mut Outputs) {
        let Some(record) = self.registry.nodes.get(&self.me) else { return };
        let mut address = self.myself.address.clone();
        if address.ip.is_empty() {
            address.ip = record.address.ip.clone();
        }
        let mut zone = self.myself.zone.clone();
        if zone.0.is_empty() {
            zone.0 = address.ip.clone();
        }
        let incarnation = self.myself.incarnation;
        let no_failover = self.myself.no_failover;
        if record.address == address
            && record.zone == zone
            && record.incarnation == incarnation
            && record.no_failover == no_failover
        {
            return;
        }
        if record.incarnation != incarnation && self.delays_own_start(now_ms, record.address != address, out)
        {
            return;
        }
        let follows = self.myself.follows.clone();
        let update = Change::UpdateNode { node: self.me, address, zone, incarnation, no_failover, follows };
        self.propose(now_ms, update, out);
    }

    /// Proposes to record this node's configured node timeout and lease time in the registry.
    pub(super) fn report_durations(&mut self, now_ms: u64, out: &mut Outputs) {
        let Settings { node_timeout_ms, lease_ms, .. } = self.settings;
        let durations = Durations { node_timeout_ms, lease_ms };
        let is_reported = self.registry.durations.reported.get(&self.me) == Some(&durations);
        if !is_reported && self.registry.nodes.contains_key(&self.me) {
            self.propose(now_ms, Change::ReportDurations { node: self.me, durations }, out);
        }
    }

    /// Proposes to record this node's availability zone in the registry, once the format level allows that.
    pub(super) fn report_placement(&mut self, now_ms: u64, out: &mut Outputs) {
        let is_reported = self.registry.placements.get(&self.me) == self.myself.placement.as_ref();
        if !is_reported
            && self.registry.format_level >= FormatLevel::AVAILABILITY_ZONES
            && self.registry.nodes.contains_key(&self.me)
            && self.start_is_recorded()
        {
            let placement = self.myself.placement.clone();
            self.propose(now_ms, Change::ReportPlacement { node: self.me, placement }, out);
        }
    }
}
