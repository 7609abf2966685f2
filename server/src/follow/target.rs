//! A *target* is a master that rejects clients' writes, and receives another server's data from a tool. The
//! rules in this file apply both to an import and to a standby. Each batch is one group of records, which
//! also contains the position up to which the source was read.

use holdfast_ids::{DatabaseId, SlotId};
use holdfast_protocol::command_table::errors::{CommandError, CommandResult, RunAgain};
use holdfast_storage::is_note;
use holdfast_storage::log::LogHealth;
use holdfast_storage::slots::{LockedSlots, Scratch};

use crate::acl::lines::STORED_KEY;
use crate::blocking;
use crate::node::Node;

/// Returns the slot and the name of every function library. The caller must have locked all slots.
pub fn libraries(data: &mut LockedSlots<'_>) -> Vec<(SlotId, Vec<u8>)> {
    let mut found = Vec::new();
    data.select(DatabaseId::SYSTEM);
    for slot in SlotId::all() {
        data.visit(slot, |keys| keys.for_each_key(|stored| found.push((slot, stored.key().to_vec()))));
    }
    found.retain(|(_, name)| !is_note(name) && name != STORED_KEY);
    found
}

/// Checks that no slot is migrating, because a migration cannot proceed while the node is closed to writes.
/// The caller holds all slots.
pub fn check_not_moving(data: &LockedSlots<'_>) -> CommandResult {
    if data.has_moving() { Err(CommandError::text("TRYAGAIN Slots are moving")) } else { Ok(()) }
}

/// Checks that a master which accepts writes may become the target of an import or a standby. The caller must
/// have locked all slots.
pub fn check_may_begin(node: &Node, data: &mut LockedSlots<'_>) -> CommandResult {
    if node.store.slots().key_count() > 0 || !libraries(data).is_empty() {
        return Err(CommandError::text(
            "ERR This node is not empty: it has keys, functions or search indexes",
        ));
    }
    check_not_moving(data)
}

/// Checks that the log can take a batch of this many bytes now.
pub fn check_space(node: &Node, bytes: usize) -> CommandResult {
    match node.store.log().health() {
        LogHealth::Good if node.store.log().has_space_for(bytes as u64) && !node.store.must_writes_wait() => {
            Ok(())
        }
        LogHealth::Good => Err(CommandError::misconf(&LogHealth::NoSpace)),
        health => Err(CommandError::misconf(&health)),
    }
}

/// Runs `work` under the locks of `slots`, which must begin with slot 0, and commits. The reply to `request`
/// waits for that commit.
pub fn under_locks<T>(
    node: &Node,
    request: &LockedSlots<'_>,
    slots: &[SlotId],
    work: impl FnOnce(&mut LockedSlots<'_>) -> CommandResult<T>,
) -> CommandResult<T> {
    node.may_append(&node.config.snapshot())?;
    if node.lua.scripts.has_long_running() && !node.store.slots().are_unlocked(slots, false) {
        return Err(RunAgain::SlotBusy.into());
    }
    let mut scratch = Scratch::for_import();
    let mut data = node.store.lock(slots, request.now_ms(), &mut scratch);
    if !data.may_change() {
        return Err(RunAgain::OwnerUnsettled.into());
    }
    let done = work(&mut data);
    let committed = blocking::commit_and_serve(node, data, None);
    request.note_shown_lsn(committed.map_err(|error| CommandError::misconf(&error))?);
    done
}
