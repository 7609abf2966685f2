//! Step 1 of a request: locks its slots.

use holdfast_ids::SlotId;
use holdfast_storage::slots::{LockedSlots, Scratch};

use super::run::Run;
use crate::node::Node;
use crate::request::needs::Needs;
use crate::request::outcome::Stop;

impl<'r> Run<'r> {
    /// Locks the slots `ids`, and fixes the time at which the request runs.
    ///
    /// # Errors
    /// [`Stop::TryAgain`] if a long script holds one of the slots. Waiting for that script would hold up the
    /// worker's other clients. A new script also stops while the requests that have waited for one go first.
    #[inline(always)]
    pub(super) fn lock(&mut self, ids: &[SlotId], scratch: &'r mut Scratch) -> Result<LockedSlots<'r>, Stop> {
        let node = self.node;
        let needs = &self.request.needs;
        if node.lua.scripts.has_long_running() && !are_unlocked(node, ids, *needs) {
            return Err(Stop::TryAgain);
        }
        if needs.locks_more && !self.session.retry.has_waited_for_script && node.lua.waiters.have_priority() {
            return Err(Stop::TryAgain);
        }
        // A script that has just begun may turn out to be long while this request waits for it.
        let is_script_long = || node.lua.scripts.has_long_running();
        let now_ms = self.turn.clock.wall_ms();
        let locked = node.store.slots().lock_unless(
            ids,
            needs.locks_more,
            now_ms,
            node.store.log(),
            scratch,
            &is_script_long,
        );
        let Some(mut data) = locked else { return Err(Stop::TryAgain) };
        data.settle_time();
        Ok(data)
    }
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
