//! The reasons why a node cannot take part in the metadata group.

use super::log_store::LogStoreError;

/// Why this node cannot take part in the metadata group.
#[derive(Debug, thiserror::Error)]
pub enum GroupError {
    /// The group's log could not be opened.
    #[error(transparent)]
    Log(#[from] LogStoreError),
    /// The group's log could not be written.
    #[error("the metadata group's log: {0}")]
    Write(#[from] std::io::Error),
    /// Raft did not start, or failed.
    #[error("the metadata group: {0}")]
    Raft(String),
}

impl GroupError {
    /// An error of Raft.
    pub(super) fn raft(error: impl std::fmt::Display) -> Self {
        Self::Raft(error.to_string())
    }
}
