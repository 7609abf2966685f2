//! Users and their permissions (ACL). The modules are in layer order, lowest first. `node/permission.rs`
//! checks commands against them, and `node/user_changes.rs` stores changes.

/// One set of permissions, and the rules that change it.
mod selector;
/// A user: passwords and selectors.
mod user;
/// What holdfast's own commands access besides their key arguments.
mod reach;
/// Whether a user may run a command.
mod check;
/// FORMAT: users as lines of text, in files and in the log.
pub mod lines;
/// The users in effect on this node.
mod table;
/// Recent denials (ACL LOG).
pub(crate) mod denials;

pub use check::{Denial, Subject, uses_data};
pub use reach::{Audit, Reach};
pub use selector::Selector;
pub use table::{UserTable, Users};
pub use user::{DEFAULT, User, hash_of};
