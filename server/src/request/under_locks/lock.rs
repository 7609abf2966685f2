//! Step 1 of a request: locks its slots.

use std::cell::Cell;

use holdfast_ids::SlotId;
use holdfast_storage::slots::{LockedSlots, Scratch};

use super::run::Run;
use crate::node::Node;
use crate::platform;
use crate::request::needs::Needs;
use crate::request::outcome::Stop;

impl<'r> Run<'r> {
    /// Locks the slots `ids`, and fixes the time at which the request runs.
    ///
    /// # Errors
    /// [`Stop::TryAgain`] if a long script holds one of the slots. Waiting for that script would hold up the
    /// worker's other clients. [`Stop::GiveWay`] if this is a script, and other requests have priority.
    #[inline(always)]
    pub(super) fn lock(&mut self, ids: &[SlotId], scratch: &'r mut Scratch) -> Result<LockedSlots<'r>, Stop> {
        let node = self.node;
        let needs = &self.request.needs;
        if node.lua.scripts.has_long_running() && !are_unlocked(node, ids, *needs) {
            return Err(Stop::TryAgain);
        }
        if needs.runs_script && node.lua.waiters.have_priority_over(self.session.retry.script_wait) {
            return Err(Stop::GiveWay);
        }
        // A script that has just begun may turn out to be long while this request waits for it.
        let has_waited = Cell::new(false);
        let is_script_long = || {
            has_waited.set(true);
            node.lua.scripts.has_long_running()
        };
        let now_ms = self.turn.clock.wall_ms();
        let locked = node.store.slots().lock_unless(
            ids,
            needs.locks_more,
            now_ms,
            node.store.log(),
            scratch,
            &is_script_long,
        );
        if has_waited.get() {
            note_wait(node, self.turn.clock.now_ns);
        }
        let Some(mut data) = locked else { return Err(Stop::TryAgain) };
        data.settle_time();
        Ok(data)
    }
}

/// Notes that a request has waited for a lock since `began_ns` (monotonic clock).
#[cold]
fn note_wait(node: &Node, began_ns: u64) {
    let now_ms = platform::monotonic_ms();
    node.diagnostics.long_waits.note(now_ms, now_ms.saturating_sub(began_ns / 1_000_000));
}

#[cold]
fn are_unlocked(node: &Node, ids: &[SlotId], needs: Needs) -> bool {
    let slots = node.store.slots();
    if needs.visits_slots {
        slots.are_unlocked(&SlotId::all().collect::<Vec<_>>(), needs.locks_more)
    } else {
        slots.are_unlocked(ids, needs.locks_more)
    }
}
