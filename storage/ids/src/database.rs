//! Databases: separate keyspaces of one node, chosen by SELECT. A key's slot does not depend on its database.

/// The maximum number of databases that clients can use. Databases with higher numbers are hidden from
/// clients. Some of them have no purpose yet. They are reserved now, because a later version could not take a
/// database away from clients.
pub const DATABASE_COUNT_MAX: usize = 240;

/// The number of a database.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub struct DatabaseId(pub u8);

impl DatabaseId {
    /// The database in which every client starts.
    pub const ZERO: Self = Self(0);
    /// Holds internal data, such as function libraries, which are logged and copied like clients' keys. No
    /// client can select this database.
    pub const SYSTEM: Self = Self(255);
    /// Holds the parts of partitioned sorted sets. They are clients' data and move with their slots, but no
    /// client can select this database.
    pub const PARTS: Self = Self(254);
    /// Holds the elements that were popped from lists of `at-least-once-keys` and whose receipt is not
    /// confirmed yet. They move with their slots like [`Self::PARTS`].
    pub const IN_FLIGHT: Self = Self(253);
    /// Holds the values of which HF.RESTORE has received only some pieces so far. These values move with
    /// their slots, too.
    pub const UNFINISHED: Self = Self(252);
    /// Holds the definitions of search indexes. The definitions count as user data, so they are copied to a
    /// standby cluster and to the archive, and flushing database 0 deletes them.
    pub const INDEXES: Self = Self(251);

    /// Whether clients can select this database.
    pub const fn is_selectable(self) -> bool {
        (self.0 as usize) < DATABASE_COUNT_MAX
    }
}
