//! Runs commands for partitioned sorted sets: sorted sets whose members are spread over all masters.
//! `partitioned_set.rs` says what is stored where.
//!
//! The node that serves the key's slot finds a directory there (`CommandError::Partitioned`). It releases the
//! slot, asks the masters of the parts, and combines their answers into one reply. Parts on this node are
//! asked in the same way, without a connection. Each master answers when its change is committed, as for any
//! command (`part_server.rs`). A part that does not respond is never treated as empty. The command waits for
//! the part's next master, and fails with an error if no master appears in time.
//!
//! The rest of the server knows only [`PartitionedSets`], and builds without this folder. Modules in layer
//! order, lowest first.
//!
//! [`PartitionedSets`]: crate::request::PartitionedSets

/// Runs data commands without a node.
#[cfg(test)]
#[expect(dead_code, reason = "the tests of the data commands use the rest")]
#[path = "../../commands/src/testing/tester.rs"]
mod tester;
/// FORMAT: places (positions between members), as one node sends them to another.
pub mod place;
/// FORMAT: members with their scores, as one node sends them to another.
pub mod scored;
/// Several parts of a set, read as one.
mod joint_parts;
/// Restores parts from a backup into a cluster.
mod part_restore;
/// HF.PART: the command with which nodes ask about parts.
mod part;
/// The questions to the masters of parts.
mod ask;
/// Merges the sorted answers of masters.
mod merge;
/// Estimates how many members come before a position in the set's order.
mod estimate;
/// Finds members by their rank in the whole set.
mod select;
/// Connections to other masters.
mod links;
/// Sends questions to the masters of their slots.
mod coordinator;
/// The commands on partitioned sets, and their replies.
mod commands;
/// HF.ZPARTITION, and the cleanup of deleted sets.
mod lifetime;
/// HF.ZRESTORE, which restores sets from backups.
mod restore;
/// Answers other nodes' questions about this node's parts.
mod part_server;

use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use holdfast_commands::context::{CommandResult, DataContext};
use holdfast_ids::DatabaseId;
use holdfast_net::links::connect::BusConnection;
use holdfast_protocol::command_table::CommandId;
use holdfast_storage::slots::LockedSlots;

use self::part_server::PartServer;
use crate::admin::context::Next;
use crate::call::Call;
use crate::client::session::Session;
use crate::node::Node;
use crate::request::{PartitionedSets, RunScratch};
use coordinator::Coordinator;

/// Lets a worker serve partitioned sorted sets. One worker of a node also deletes the parts of sets that were
/// deleted. Must be called in a task of the worker.
pub fn hook_into(node: &Arc<Node>, scratch: &mut RunScratch) {
    let coordinator = connect(node, scratch);
    let may_have_sets = node.cluster.is_some() || node.store.slots().counts_of(DatabaseId::PARTS).0 > 0;
    if may_have_sets && !node.deletes_ended_sets.swap(true, Ordering::Relaxed) {
        tokio::task::spawn_local(lifetime::delete_ended_sets(node.clone(), coordinator));
    }
}

fn connect(node: &Arc<Node>, scratch: &mut RunScratch) -> Rc<Coordinator> {
    let coordinator = Rc::<Coordinator>::default();
    let parts = PartServer::new(node.clone());
    coordinator.set_own_parts(parts.clone());
    scratch.set_partitioned(Rc::new(ForClients { coordinator: coordinator.clone(), parts }));
    coordinator
}

/// The implementation that serves a worker's clients.
struct ForClients {
    coordinator: Rc<Coordinator>,
    parts: Rc<PartServer>,
}

impl PartitionedSets for ForClients {
    fn run(
        &self,
        node: &Arc<Node>,
        session: &Session,
        id: CommandId,
        context: &mut DataContext<'_, '_>,
    ) -> CommandResult<Next> {
        match id {
            CommandId::HfZpartition => lifetime::create(node, session, context, &self.coordinator),
            CommandId::HfZrestore => restore::command(node, session, context, &self.coordinator),
            CommandId::HfPart | CommandId::HfZparts => part::run(id, context).map(|()| Next::Reply),
            _ => commands::command(node, session, id, context, &self.coordinator),
        }
    }

    fn check_parts(&self, data: &LockedSlots<'_>, call: &Call<'_>) -> CommandResult<usize> {
        part::check_request(data, call)
    }

    fn serve_node(&self, connection: BusConnection) {
        tokio::task::spawn_local(self.parts.clone().serve(connection));
    }
}

#[cfg(test)]
mod tests;
