//! What a run needs from holdfast and from etcd.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::Result;

use super::combinations::{Combination, Load};
use super::machines::Machines;

/// A light write is larger than one packet.
pub const LIGHT_BYTES: usize = 2000;
/// A bulk write overwrites this many values, and then adds its number.
pub const BULK_VALUES: usize = 64;
pub const BULK_VALUE_BYTES: usize = 8192;
pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// How long a client waits for a reply before it retries at another node.
pub fn reply_timeout(load: Load) -> Duration {
    match load {
        Load::Light => Duration::from_secs(2),
        Load::Bulk => Duration::from_secs(10),
    }
}

/// Servers on three machines. They are killed when this is dropped.
pub trait Store: Sized + Sync {
    const NAME: &str;

    /// Starts the servers, and waits until they can survive the loss of a machine.
    fn start(machines: &Machines, combination: Combination) -> Result<Self>;

    /// The machine of the master, or of the leader.
    fn leading_machine(&self) -> Result<usize>;

    fn processes_on(&self, machine: usize) -> Vec<u32>;

    /// Sets how far the machine's wall clock is ahead.
    fn set_clock(&self, machine: usize, ahead_s: i64) -> Result<()>;

    /// One set for each shard.
    fn sets(&self, load: Load, sick_machine: usize) -> Vec<Box<dyn NumberSet>>;
}

/// A set of numbers in a store, with the client that writes it.
pub trait NumberSet: Send {
    /// Makes one attempt to add the number.
    fn add(&mut self, number: u64) -> Result<()>;

    /// Reads the set from the node that has acknowledged the last write.
    fn read(&mut self) -> Result<BTreeSet<u64>>;
}
