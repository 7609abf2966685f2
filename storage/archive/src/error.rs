//! The reasons why the archive cannot be used.

use holdfast_ids::NEEDS_NEWER;

/// Why the archive cannot be used.
#[derive(Clone, Debug, thiserror::Error)]
pub enum ArchiveError {
    /// A request to the storage failed.
    #[error("{0}")]
    Storage(String),
    /// An object is missing, or is not as it was written.
    #[error("the archive is damaged: {object}: {what}")]
    Damaged {
        /// The name of the object, or of the folder in which the object should be.
        object: String,
        /// What is wrong.
        what: String,
    },
    /// A newer holdfast wrote the named object. That is not damage, so no repair touches it.
    #[error("a later version has written {0}: {NEEDS_NEWER}")]
    Newer(String),
    /// The key for an object is missing or wrong. The object may be valid.
    #[error("{0}")]
    Key(String),
    /// The node's own data cannot be read.
    #[error("{0}")]
    Node(String),
}

/// The result of work on an archive.
pub type Result<T, E = ArchiveError> = std::result::Result<T, E>;

/// Turns damage into `None`. Other errors are passed on, because they say nothing about the object.
pub(crate) fn if_valid<T>(read: Result<T>) -> Result<Option<T>> {
    match read {
        Err(ArchiveError::Damaged { .. }) => Ok(None),
        read => read.map(Some),
    }
}

pub(crate) fn damaged(object: &str, what: impl ToString) -> ArchiveError {
    ArchiveError::Damaged { object: object.to_owned(), what: what.to_string() }
}

/// The error for an object whose CRC is right, but whose contents this version cannot use.
pub(crate) fn newer_or_damaged(is_newer: bool, object: &str, what: impl ToString) -> ArchiveError {
    if is_newer { ArchiveError::Newer(object.to_owned()) } else { damaged(object, what) }
}
