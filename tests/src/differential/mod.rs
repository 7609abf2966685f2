//! Sends random commands, transactions and scripts to a node and to its peers. The node must give the answers
//! of one of them, and end with the same data. When it differs, the sequence is reduced to a short one that
//! still shows the difference. Modules in layer order, lowest first.

// The tests of the server's command handlers use these modules, too, to generate commands and to compare
// replies.
#[path = "../../../server/src/commands/testing/command_generator.rs"]
mod command_generator;
#[path = "../../../server/src/commands/testing/reply.rs"]
mod reply;
#[path = "../../../server/src/commands/testing/normalize.rs"]
mod normalize;
#[path = "../../../server/src/commands/testing/templates.rs"]
mod templates;
/// Templates of commands that only the newest peers have.
mod newer_forms;
/// The steps of clients.
pub mod step;
/// Random sequences of steps.
pub mod generator;
/// Whether two replies say the same.
mod same;
/// A connection to any of the servers.
mod connection;
/// A node and its peers, which get the same commands.
pub mod pair;
/// Shortens a sequence that shows a difference.
pub mod shrink;

pub use normalize::without_advice;
