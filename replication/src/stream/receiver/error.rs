//! The reasons why a replica's connection to its master fails or ends.

use holdfast_ids::Lsn;
use holdfast_net::links::peer_error::PeerError;
use holdfast_storage::log::AppendError;
use holdfast_storage::store::StoreError;

use crate::stream::copy_in::CopyInError;
use crate::stream::member::Fenced;

/// Why a connection to the master failed or ended.
#[derive(Debug, thiserror::Error)]
pub(super) enum FollowError {
    #[error(transparent)]
    Peer(PeerError),
    #[error(transparent)]
    Fenced(#[from] Fenced),
    #[error("the log cannot be truncated at LSN {0}, because a snapshot is newer: a full copy is needed")]
    CannotTruncate(Lsn),
    #[error("the master's records could not be written: {0}")]
    Append(AppendError),
    #[error("the data do not match the master's records ({0}): a full copy is needed")]
    DataMismatch(String),
    #[error("{0}")]
    Newer(String),
    #[error("this node's role has changed")]
    Interrupted,
    #[error("the connection has become slow, although new connections to the master are fast")]
    Degraded,
    #[error("the copy failed: {0}")]
    Copy(#[from] CopyInError),
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error("a task failed: {0}")]
    Task(#[from] tokio::task::JoinError),
}

holdfast_net::from_peer_errors!(FollowError);

impl FollowError {
    /// Whether the network or the master may have ended the connection, rather than this replica.
    pub fn is_caused_outside(&self) -> bool {
        use PeerError::{Connect, Ended, Frame, Refused, Silent};
        matches!(self, Self::Degraded | Self::Peer(Connect(_) | Ended | Frame(_) | Refused(_) | Silent(_)))
    }
}
