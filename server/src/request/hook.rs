//! The interface through which requests and workers use partitioned sorted sets. One line in
//! `lifecycle/worker_loop.rs` connects the module `partitioned`. Without that line, commands reject such
//! sets.

use std::sync::Arc;

use holdfast_commands::context::{CommandResult, DataContext};
use holdfast_net::links::connect::BusConnection;
use holdfast_protocol::command_table::CommandId;
use holdfast_storage::slots::LockedSlots;

use crate::admin::context::Next;
use crate::call::Call;
use crate::client::session::Session;
use crate::node::Node;

/// One worker's handle to the partitioned sorted sets.
pub trait PartitionedSets {
    /// Runs a command whose own handler has returned [`Partitioned`], outside of a transaction. Its slots are
    /// still locked.
    ///
    /// # Errors
    /// [`Partitioned`] when the command does not support such sets.
    ///
    /// [`Partitioned`]: holdfast_protocol::command_table::CommandError::Partitioned
    fn run(
        &self,
        node: &Arc<Node>,
        session: &Session,
        id: CommandId,
        context: &mut DataContext<'_, '_>,
    ) -> CommandResult<Next>;

    /// Checks another node's request for the parts database. Returns the maximum size of its reply, in bytes.
    ///
    /// # Errors
    /// When a part is not open, or not on this node yet.
    fn check_parts(&self, data: &LockedSlots<'_>, call: &Call<'_>) -> CommandResult<usize>;

    /// Begins to serve another node's requests for parts.
    fn serve_node(&self, connection: BusConnection);
}
