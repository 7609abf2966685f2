//! How each command is run, and by which function.

use holdfast_commands::blocking::BlockingCommand;
use holdfast_commands::context::DataHandler;
use holdfast_commands::{
    bits, command, echo, geo, hashes, hyperloglog, json, keys, lists, locks, sets, sort, sorted_sets,
    streams, strings,
};
use holdfast_lua::scripts::ScriptCommand;
use holdfast_protocol::command_table::{CommandId, Flag};
use holdfast_protocol::resp::Arguments;
use holdfast_search::SearchHandler;

use crate::admin::context::NodeHandler;
use crate::admin::{
    acl, archive, checkpoints, client, cluster, command_log, config, connection, debug, failover, hot_keys,
    info, latency, memory, pubsub, replication, search, time, wait,
};
use Handler::{
    AllSlots, Blocking, Data, Durable, Fenced, Import, KeyOrNode, Migrate, Node, NodeSlotBySlot, Patterns,
    Pieces, Plain, Script, Search, SlotBySlot, Transaction,
};

/// Whether the command may affect other nodes although it is not flagged as a write. One example is PFCOUNT,
/// which caches the count in the value.
pub fn is_unflagged_write(id: CommandId) -> bool {
    id.spec().has(Flag::MayReplicate)
}

/// How a command is run.
#[derive(Clone, Copy)]
pub enum Handler {
    /// Runs under the locks of the slots of its keys.
    Data(DataHandler),
    /// Runs like `Data`, but the reply waits until the change is on disk, regardless of `appendfsync`.
    Durable(DataHandler),
    /// Runs like `Data`, but the command may access more keys through patterns (SORT … GET), and locks their
    /// slots when it reaches them.
    Patterns(DataHandler),
    /// A container command. Subcommands with a key use the first handler, as for `Data`. The others use the
    /// second, as for `Node`.
    KeyOrNode(DataHandler, NodeHandler),
    /// HF.FENCED: runs the command that is nested in its arguments, but only if the given fencing token
    /// belongs to the current holder of the lock. The slots of the keys are locked meanwhile.
    Fenced,
    /// HF.RESTORE: runs like `Data`, but has its own memory limit.
    Pieces,
    /// Runs like `Data`, but blocks the client if there is no element to return.
    Blocking(&'static BlockingCommand),
    /// Locks out all other commands, and locks the slots that have keys. In a sharded cluster the command
    /// locks all slots at its start, so that it waits for slots that are migrating.
    AllSlots(DataHandler),
    /// Runs without a lock, and may visit slots one at a time. A transaction or script with such a command
    /// keeps all other commands out.
    SlotBySlot(DataHandler),
    /// Runs like `SlotBySlot`, but also has access to the node and the client. In a transaction, the command
    /// runs with all slots locked.
    NodeSlotBySlot(NodeHandler),
    /// Runs like `SlotBySlot`, but also has access to the node's search indexes. A command that writes may
    /// lock any slot.
    Search(SearchHandler),
    /// Uses no slot.
    Plain(DataHandler),
    /// Runs like `Plain`, but also has access to the node and the client.
    Node(NodeHandler),
    /// Run by `scripting`, under the locks of the slots of its keys. The script may lock more slots while it
    /// runs.
    Script(ScriptCommand),
    /// Run by `migrate/mod.rs`: reads its keys under the locks of their slots, and deletes them when another
    /// server has answered.
    Migrate,
    /// Run by `follow/import.rs` or `follow/standby/`, which lock the slots themselves.
    Import,
    /// Run by `request` itself: the commands of transactions.
    Transaction,
}

impl Handler {
    /// Whether the command works on the keys that it declares, under the locks of their slots.
    pub fn uses_declared_keys(self) -> bool {
        matches!(
            self,
            Self::Data(_)
                | Self::Durable(_)
                | Self::Patterns(_)
                | Self::KeyOrNode(..)
                | Self::Fenced
                | Self::Pieces
                | Self::Blocking(_)
                | Self::Migrate
        )
    }

    /// Whether the command may lock more slots than those of its keys. While it runs, no other command may
    /// hold one slot and wait for another.
    pub fn may_lock_more_slots(self, arguments: Arguments<'_>) -> bool {
        match self {
            Self::Script(command) => command.runs(),
            Self::Patterns(_) => sort::may_read_other_keys(arguments),
            Self::AllSlots(_) => true,
            Self::Search(_) => CommandId::lookup(arguments[0]).is_some_and(|id| id.spec().has(Flag::Write)),
            _ => false,
        }
    }

    /// Whether the command may read any slot, including slots that it has not locked in advance.
    pub fn visits_slots(self) -> bool {
        matches!(self, Self::SlotBySlot(_) | Self::Search(_))
    }

    /// Whether the command runs a script that may write.
    pub fn runs_writing_script(self) -> bool {
        matches!(self, Self::Script(command) if command.may_write())
    }

    /// Whether a transaction with this command locks all slots.
    pub fn locks_all_in_transaction(self, is_sharded: bool) -> bool {
        matches!(self, Self::NodeSlotBySlot(_)) || is_sharded && matches!(self, Self::AllSlots(_))
    }
}

macro_rules! as_written {
    ($handler:expr) => {
        $handler
    };
}

/// The handlers, in the order of [`CommandId`]. Each is its command's `function` in the command table.
static HANDLERS: [Handler; CommandId::COUNT] = holdfast_protocol::handlers!(as_written);

/// The handler of a command.
#[inline]
pub fn handler(id: CommandId) -> &'static Handler {
    &HANDLERS[id as usize]
}
