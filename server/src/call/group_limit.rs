//! Limits the total memory that one transaction or script may add. Their changes reach the log all at once,
//! so until the last command is done all records stay in memory, and no key can be evicted. A transaction or
//! script that exceeds the limit is rolled back.

use holdfast_ids::SlotId;
use holdfast_protocol::command_table::errors::{CommandError, CommandResult};
use holdfast_protocol::command_table::{CommandSpec, Flag};
use holdfast_storage::slots::LockedSlots;

use crate::call::Call;
use crate::config::Config;
use crate::node::Node;

/// Most bytes of records, on top of the request's own size.
const RECORD_BYTES_MAX: usize = 512 << 20;
/// Even above `maxmemory`, the commands may add `maxmemory / EXCESS_PART` bytes, plus `REQUEST_TIMES` times
/// the request's size. So a transaction that began with enough memory is nearly never rolled back.
const EXCESS_PART: u64 = 16;
const REQUEST_TIMES: usize = 4;

/// The limit of one transaction or script.
#[derive(Clone, Copy)]
pub struct GroupLimit {
    /// Bytes of the request: all queued commands, or the script's arguments.
    pub request_bytes: usize,
}

impl GroupLimit {
    /// Checks whether the next command may run, given the uncommitted changes of the earlier ones.
    ///
    /// # Errors
    /// OOM, and when the records take too much memory.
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
        let record_bytes = data.uncommitted_record_bytes();
        if record_bytes > RECORD_BYTES_MAX + self.request_bytes {
            let text = "ERR the changes of one transaction or script may take 512 MB, because they stay in memory until it is done";
            return Err(CommandError::OwnLimit(text.into()));
        }
        let request_bytes = (REQUEST_TIMES * self.request_bytes) as u64;
        // Records can grow while the data do not: a rename may copy the whole value into a record. So the
        // records have their own limit, the size of `maxmemory`.
        let has_long_records = config.maxmemory > 0 && record_bytes as u64 > config.maxmemory + request_bytes;
        // When they are appended to the log, the records are in memory twice.
        let has_grown_too_much = || {
            data.uncommitted_growth_bytes() as u64 > config.maxmemory / EXCESS_PART + request_bytes
                && node.would_be_over_memory(config, 2 * record_bytes as u64)
        };
        match has_long_records || spec.has(Flag::DenyOom) && has_grown_too_much() {
            true => Err(CommandError::Oom),
            false => Ok(()),
        }
    }

    /// Counts the memory of what a command has changed, so that the next command's check sees it.
    #[inline]
    pub fn count(self, data: &mut LockedSlots<'_>, call: &Call<'_>, config: &Config) {
        if config.maxmemory > 0 && call.spec.has(Flag::Write) {
            data.count_memory(call.keys().map(SlotId::from_key));
        }
    }
}
