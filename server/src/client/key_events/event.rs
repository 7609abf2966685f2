//! A keyspace event that has been recorded, but not published yet.

use holdfast_ids::DatabaseId;

/// One event of one key.
pub(super) struct Event {
    pub class: char,
    pub name: &'static str,
    pub database: DatabaseId,
    pub key: Box<[u8]>,
    /// The changed fields of a hash, if any message names them.
    pub fields: Vec<Box<[u8]>>,
}
