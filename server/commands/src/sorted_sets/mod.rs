//! Sorted set commands.

pub mod add;
pub mod combine;
mod bounds;
/// Writes members with their scores.
pub mod pairs;
pub mod pop;
pub mod random;
pub mod range;
pub mod read;
pub mod remove;
pub mod scan;

pub use add::{AddOptions, add_members};

use holdfast_protocol::command_table::CommandError;

use crate::context::{CommandResult, DataContext};

/// The handler of the commands that exist only for partitioned sorted sets. It does not run them itself: like
/// any command that finds a partitioned set at its key, they are passed on to `PartitionedSets`.
pub fn partitioned(_: &mut DataContext<'_, '_>) -> CommandResult {
    Err(CommandError::Partitioned)
}

#[cfg(test)]
mod tests;
