//! Runs commands for partitioned sorted sets: sorted sets whose members are spread over all masters.
//! `partitioned_set.rs` says what is stored where.
//!
//! The node that serves the key's slot finds a directory there (`CommandError::Partitioned`). It releases the
//! slot, asks the masters of the parts, and makes one reply of their answers. Parts on this node are asked in
//! the same way, without a connection. Each master answers when its change is as safe as that of any command
//! (`part_server.rs`). A part that does not answer is never taken for an empty one: the command waits for its
//! next master, and ends with an error if there is none in time. Modules in layer order, lowest first.

/// What is asked of the masters.
mod ask;
/// Merges the sorted answers of masters.
mod merge;
/// Estimates how many members come before a place.
mod estimate;
/// Finds members by their rank in the whole set.
mod select;
/// Connections to other masters.
mod links;
/// Brings questions to the masters of their slots.
mod entrance;
/// What each command asks, and the reply it makes.
mod commands;
/// HF.ZPARTITION, and the end of a set.
mod lifetime;
/// HF.ZRESTORE: sets that come back from backups.
mod restore;

use std::rc::Rc;
use std::sync::Arc;

pub use entrance::{Entrance, OwnParts};
pub use lifetime::delete_ended_sets;
pub use links::{Answers, Lost, patience_ms};

use crate::command_table::CommandId;
use crate::commands::context::{CommandResult, DataContext, Next};
use crate::node::Node;
use crate::session::Session;

/// Runs a command that its own handler has left to this module ([`CommandError::Partitioned`]), outside of a
/// transaction. The answer comes later.
///
/// # Errors
/// [`CommandError::Partitioned`] when the command does not know partitioned sets.
///
/// [`CommandError::Partitioned`]: crate::command_table::CommandError::Partitioned
#[cold]
pub fn command(
    node: &Arc<Node>,
    session: &Session,
    id: CommandId,
    context: &mut DataContext<'_, '_>,
    entrance: &Rc<Entrance>,
) -> CommandResult<Next> {
    match id {
        CommandId::HfZpartition => lifetime::create(node, session, context, entrance),
        CommandId::HfZrestore => restore::command(node, session, context, entrance),
        _ => commands::command(node, session, id, context, entrance),
    }
}

#[cfg(test)]
mod tests;
