//! The report that the simulation gets for each command.

use holdfast_ids::{Epoch, Lsn, ShardId};

/// A command on a shard's data has been executed; its reply waits for `lsn`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ExecutedCommand {
    /// The client's number, unique on this node.
    pub client: u64,
    /// The shard that holds the data.
    pub shard: ShardId,
    /// The epoch of the node's log.
    pub epoch: Epoch,
    /// The log position that must be reached before the reply is sent.
    pub lsn: Lsn,
    /// The node was the shard's master when it executed the command. `false` for reads on a replica
    /// (READONLY).
    pub as_master: bool,
}
