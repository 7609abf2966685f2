//! A node that is about to discard its data accepts no writes, because they would be acknowledged and then
//! lost. This applies while the node is being reset, and while it asks another cluster to admit it.

use super::Cluster;
use super::under_way::{ClosedSlots, ToJoin};
use crate::interface::Outputs;
use crate::interface::actions::{Action, Done, Job, Work};

impl Cluster {
    pub(super) fn close_slots(&mut self, out: &mut Outputs) -> Job {
        self.closed_slots.is_requested = true;
        self.start_work(Work::CloseSlots, out)
    }

    /// Whether this node may ask to join another cluster. That requires that its slots are closed to commands
    /// and hold no key. If the slots are open, this function starts closing them.
    pub(super) fn may_ask_to_join(&mut self, out: &mut Outputs) -> bool {
        if self.closed_slots.to_join == ToJoin::Open {
            self.closed_slots.to_join = ToJoin::Closing(self.close_slots(out));
        }
        self.closed_slots.to_join == ToJoin::ClosedAndEmpty
    }

    pub(super) fn on_closed_to_join(&mut self, now_ms: u64, done: &Done, out: &mut Outputs) {
        // If the closed slots turn out to hold a key, this node cannot join the other node's cluster. It then
        // asks the other node to join this node's cluster instead.
        self.holds_keys = !matches!(done, Done::SlotsClosed(contents) if !contents.hold_keys);
        self.closed_slots.to_join = if self.holds_keys { ToJoin::Open } else { ToJoin::ClosedAndEmpty };
        self.send_meets(now_ms, out);
    }

    /// Lets clients write again when nothing needs the slots closed any more.
    pub(super) fn reopen_slots(&mut self, out: &mut Outputs) {
        if !self.closed_slots.is_requested {
            return;
        }
        let asks_to_join = self.joining.is_joining() || self.may_join() && self.joining.has_meetings();
        if !asks_to_join && !self.is_resetting() {
            self.closed_slots = ClosedSlots::default();
            out.actions.push(Action::OpenSlots);
        }
    }
}
