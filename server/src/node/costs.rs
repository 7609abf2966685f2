//! Reports the cost of each command to the command log, the slot statistics and HOTKEYS.

use holdfast_ids::SlotId;
use holdfast_protocol::command_table::keys::key_indexes_with_spec;
use holdfast_protocol::command_table::{CommandId, Flag};
use smallvec::SmallVec;

use super::Node;
use crate::client::clients::ClientInfo;
use crate::platform;
use crate::stats::cost::Cost;

impl Node {
    pub(super) fn configure_costs(&self) {
        let config = self.config.snapshot();
        self.diagnostics.command_logs.configure(&config);
        self.diagnostics.slot_costs.switch(config.cluster_slot_stats_enabled && self.cluster.is_some());
    }

    /// Notes a command that has ended. Call this once per command; a command that blocks ends when it is
    /// served.
    #[inline]
    pub fn note_cost(&self, id: CommandId, cost: &Cost<'_>, client: &ClientInfo) {
        self.diagnostics.command_logs.note(id, cost, client);
        if self.diagnostics.slot_costs.is_on() || self.diagnostics.hot_keys.is_on() {
            self.charge_keys(id, cost);
        }
    }

    #[cold]
    fn charge_keys(&self, id: CommandId, cost: &Cost<'_>) {
        if id == CommandId::Clusterscan {
            // This command's cursor is routed like a key but is not a key, and one page has keys of many
            // slots.
            return;
        }
        let spec = id.spec_for(cost.args);
        let keys: SmallVec<&[u8], 8> =
            key_indexes_with_spec(spec, cost.args).map(|index| cost.args[index]).collect();
        let Some(first) = keys.first() else { return };
        if self.diagnostics.slot_costs.is_on() {
            self.diagnostics.slot_costs.count(SlotId::from_key(first), cost);
        }
        // A sharded pub/sub channel has a slot, but it is not a key, so HOTKEYS does not count it.
        if self.diagnostics.hot_keys.is_on() && !spec.has(Flag::Pubsub) {
            self.diagnostics.hot_keys.count(&keys, cost, platform::monotonic_ms());
        }
    }
}
