//! Limits the memory and the log that one transaction or script may add. Their changes reach the log all at
//! once, so no key can be evicted until the last command is done. A transaction or script that exceeds a
//! limit is rolled back.

use holdfast_ids::SlotId;
use holdfast_protocol::command_table::errors::{CommandError, CommandResult};
use holdfast_protocol::command_table::{CommandSpec, Flag};
use holdfast_storage::slots::LockedSlots;
use holdfast_storage::types::cold;

use crate::call::Call;
use crate::config::Config;
use crate::node::Node;

/// Maximum bytes of records, in addition to the request's own size and to [`DATA_TIMES`] times the size of
/// the node's data.
const RECORD_BYTES_MAX: usize = 512 << 20;
/// A transaction or script may log up to this many times the size of the node's data. That is enough to move
/// or remove all data one element at a time, although a short element takes much more space in the log than
/// in memory.
const DATA_TIMES: u64 = 16;
/// If `maxmemory` is not set, memory growth is measured only after the log records of the transaction or
/// script have reached this many bytes.
const COUNTED_FROM_BYTES: usize = 1 << 20;
/// Even above `maxmemory`, the commands may add `maxmemory / EXCESS_PART` bytes, plus `REQUEST_TIMES` times
/// the request's size. So a transaction that began with enough memory is nearly never rolled back.
/// The same applies to `maxdata`.
const EXCESS_PART: u64 = 16;
const REQUEST_TIMES: usize = 4;

/// The limit of one transaction or script.
#[derive(Clone, Copy)]
pub struct GroupLimit {
    /// Bytes of the request: all queued commands, or the script's arguments.
    pub request_bytes: usize,
    /// [`cold::thread_growth_bytes`] when the transaction or script began.
    cold_growth_before: i64,
}

impl GroupLimit {
    /// The limit of a transaction or script that begins now, on this thread.
    pub fn new(request_bytes: usize) -> Self {
        Self { request_bytes, cold_growth_before: cold::thread_growth_bytes() }
    }

    /// Checks whether the next command may run, given the uncommitted changes of the earlier ones.
    ///
    /// # Errors
    /// OOM when the changes take too much memory, and another error when their records are too long.
    #[inline]
    pub fn check(
        self,
        node: &Node,
        data: &LockedSlots<'_>,
        spec: &CommandSpec,
        config: &Config,
    ) -> CommandResult {
        if spec.has(Flag::Write) && data.has_changes() {
            self.check_added(node, data, spec, config)
        } else {
            Ok(())
        }
    }

    fn check_added(
        self,
        node: &Node,
        data: &LockedSlots<'_>,
        spec: &CommandSpec,
        config: &Config,
    ) -> CommandResult {
        let grown_bytes = data.uncommitted_growth_bytes();
        let cold_growth = cold::thread_growth_bytes() - self.cold_growth_before;
        let grown_data_bytes = (grown_bytes as u64).saturating_add_signed(cold_growth);
        if let Some(excess) =
            data.uncommitted_record_bytes().checked_sub(RECORD_BYTES_MAX + self.request_bytes)
        {
            let only_adds =
                config.maxmemory == 0 && grown_bytes > RECORD_BYTES_MAX / 2 && spec.has(Flag::DenyOom);
            let committed_bytes = data.committed_data_bytes().saturating_add_signed(-cold_growth);
            if only_adds || excess as u64 > DATA_TIMES * committed_bytes {
                let text = "ERR the changes of one transaction or script may take at most 512 MB, unless they move or remove existing data";
                return Err(CommandError::OwnLimit(text.into()));
            }
        }
        let allowed = |limit: u64| limit / EXCESS_PART + (REQUEST_TIMES * self.request_bytes) as u64;
        let has_added_much = grown_bytes as u64 > allowed(config.maxmemory)
            || grown_data_bytes > allowed(config.data_bytes_max());
        if spec.has(Flag::DenyOom) && has_added_much && node.is_over_memory(config) {
            Err(node.oom_error(config))
        } else {
            Ok(())
        }
    }

    /// Counts the memory of what a command has changed, so that the next command's check sees it.
    #[inline]
    pub fn count(self, data: &mut LockedSlots<'_>, call: &Call<'_>, config: &Config) {
        if call.spec.has(Flag::Write)
            && (config.limits_data() || data.uncommitted_record_bytes() > COUNTED_FROM_BYTES)
        {
            data.count_memory(call.keys().map(SlotId::from_key));
        }
    }
}
