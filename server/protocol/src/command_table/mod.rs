//! The command table, and what all commands share: error texts, reading arguments, finding keys. The commands
//! themselves are in `commands/`. The modules are in layer order, lowest first.

/// What a row consists of.
pub mod spec;
/// The rows, by the names of the commands.
pub(crate) mod table;
/// Numbers the rows.
mod row_number;
/// Redis's error texts.
pub mod errors;
/// Finds the command that a request calls.
mod resolve;
/// Reads numbers and options, with Redis's error texts.
pub mod arguments;
/// Finds the key that SORT and GEORADIUS store into.
mod store_key;
/// Finds the arguments that are keys.
pub mod keys;
/// Writes COMMAND's replies: INFO, DOCS, LIST.
pub mod command_replies;

pub use errors::CommandError;
pub use resolve::{LastName, resolve};
pub use row_number::RowNumber;
pub use spec::{ArgumentSpec, Category, CommandSpec, Flag};
pub use table::CommandId;
