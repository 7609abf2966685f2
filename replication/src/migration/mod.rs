//! Moves slots from a source master to the master of another shard (the target) while clients use them. The
//! slots are copied and then briefly closed, and then one registry change assigns them to the target's shard.
//! Modules in layer order, lowest first.
//!
//! | step | done by | if a master fails during the step |
//! |---|---|---|
//! | The slot snapshots are sent, then the slots' log records. | source → target, which logs them | The migration ends, and the target discards what it received. |
//! | The slots are closed, and the last records are sent. | source | The same as above. |
//! | Everything received is committed at the target. | target | The same as above. |
//! | [`MoveSlots`](holdfast_cluster::Change::MoveSlots) is applied. It is valid while both shard configs are unchanged. | metadata group | The change either takes effect or is void. |
//! | The target serves the slots, and the source deletes them. | both | The next master completes the step, because notes in the slots tell it to. |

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
