//! Moves slots from a source master to a target master of another shard, while clients use them: the slots
//! are copied, then closed for a moment, then one change of the registry gives them to the target's shard.
//! Modules in layer order, lowest first.
//!
//! | step | done by | if a master fails during it |
//! |---|---|---|
//! | images, then the log's records of the slots | source → target, which logs them | the migration ends; the target drops what it received |
//! | the slots are closed, the last records are sent | source | as before |
//! | all of it is committed at the target | target | as before |
//! | [`MoveSlots`](holdfast_cluster::Change::MoveSlots), valid while both shard configs are unchanged | metadata group | it is done, or void |
//! | the target serves the slots, the source drops them | both | their successors do it, because notes in the slots tell them |

/// Shared by source and target: the registry, proposals and their outcome.
pub mod context;
/// At the source: copies the slots, closes them, proposes the change of owner.
pub mod source;
/// At the source: queues migrations of single slots, and runs them together.
pub mod queue;
/// At the target: writes the received slots to its shard's log.
pub mod target;
/// On any node: asks the source master to move slots.
pub mod ask_owner;

pub use ask_owner::{OwnerLine, ask_owner};
pub use context::MigrationContext;
pub use queue::QueueKeeper;
pub use source::MigrationRunner;
