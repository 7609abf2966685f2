//! The databases that SELECT can choose.

use holdfast_ids::DatabaseId;
use holdfast_protocol::command_table::arguments::within;
use holdfast_protocol::command_table::errors::{CommandError, CommandResult};

/// The databases that clients may select.
#[derive(Clone, Copy, Debug)]
pub struct Databases {
    /// Number of databases. They are numbered from 0.
    pub count: u16,
    /// Whether this node is part of a cluster, which shares the databases.
    pub in_cluster: bool,
}

impl Databases {
    /// The database with the number that `text` contains.
    ///
    /// # Errors
    /// When the text is not an integer, or there is no such database.
    pub fn parse_id(self, text: &[u8]) -> CommandResult<DatabaseId> {
        let number = within(text, i32::MIN.into()..=i32::MAX.into())?;
        let number = u16::try_from(number).ok().filter(|number| *number < self.count);
        let id = number.and_then(|number| u8::try_from(number).ok());
        id.map(DatabaseId).ok_or(CommandError::Text("ERR DB index is out of range".into()))
    }
}
