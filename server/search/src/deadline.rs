//! The time by which a command with the option TIMEOUT must have ended.

use holdfast_protocol::command_table::errors::{CommandError, CommandResult};
use holdfast_storage::platform::clock::monotonic_us;

use crate::options::refused_in_known_words;

/// A time on the monotonic clock. A search that passes it fails, and never returns a partial result.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Deadline {
    at_us: u64,
}

impl Deadline {
    /// The deadline that is `ms` milliseconds from now.
    pub fn after_ms(ms: u64) -> Self {
        Self { at_us: monotonic_us().saturating_add(ms.saturating_mul(1000)) }
    }

    /// The number of milliseconds until the deadline, rounded up.
    pub fn left_ms(self) -> u64 {
        self.at_us.saturating_sub(monotonic_us()).div_ceil(1000)
    }

    pub(crate) fn has_passed(self) -> bool {
        self.left_ms() == 0
    }

    pub(crate) fn check(self) -> CommandResult {
        if self.has_passed() { Err(timed_out()) } else { Ok(()) }
    }
}

pub(crate) fn timed_out() -> CommandError {
    refused_in_known_words("Timeout limit was reached")
}
