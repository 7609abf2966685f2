//! The errors that all kinds of connections between two nodes have in common.

use bytes::Bytes;
use tokio::io::AsyncRead;

use super::connect::{BusReader, ConnectError};
use crate::platform;
use crate::wire::body::BodyError;
use crate::wire::frame::FrameError;

/// Why a conversation with another node did not begin, or ended early. An error type of one kind of
/// connection contains this one, and adds its own cases.
#[derive(Debug, thiserror::Error)]
pub enum PeerError {
    /// The peer's address is not known.
    #[error("the other node's address is not known")]
    UnknownAddress,
    /// The peer could not be reached.
    #[error(transparent)]
    Connect(#[from] ConnectError),
    /// The connection failed.
    #[error(transparent)]
    Frame(#[from] FrameError),
    /// The peer sent an invalid message.
    #[error(transparent)]
    Body(#[from] BodyError),
    /// The peer closed the connection.
    #[error("the other node hung up")]
    Ended,
    /// The peer sent nothing for this many milliseconds.
    #[error("the other node has been silent for {0} ms")]
    Silent(u64),
    /// The peer refused the request, for this reason.
    #[error("the other node refuses: {0}")]
    Refused(String),
    /// The peer sent a message that does not belong here.
    #[error("the other node sent an unexpected message: {0}")]
    UnexpectedMessage(&'static str),
}

/// Lets `?` turn a [`PeerError`], and each error that it wraps, into this type's variant `Peer`.
#[macro_export]
macro_rules! from_peer_errors {
    ($error:ty) => {
        $crate::from_peer_errors!(
            $error:
            $crate::links::peer_error::PeerError,
            $crate::links::connect::ConnectError,
            $crate::wire::frame::FrameError,
            $crate::wire::body::BodyError
        );
    };
    ($error:ty: $($source:ty),*) => {$(
        impl From<$source> for $error {
            fn from(source: $source) -> Self {
                Self::Peer(source.into())
            }
        }
    )*};
}

/// Limits how long a peer may be silent, for use in `select!`. The time keeps running when
/// [`SilenceLimit::next_body`] is cancelled and called again.
pub struct SilenceLimit {
    timeout_ms: u64,
    /// Since when this node has been waiting for a message, or `None` while it processes the previous
    /// message.
    since_ms: Option<u64>,
}

impl SilenceLimit {
    /// Creates a limit that lets the peer be silent for `timeout_ms`.
    pub fn new(timeout_ms: u64) -> Self {
        Self { timeout_ms, since_ms: None }
    }

    /// The body of the peer's next message.
    ///
    /// # Errors
    /// As [`next_body`].
    pub async fn next_body(&mut self, reader: &mut BusReader) -> Result<Bytes, PeerError> {
        let now_ms = platform::now_ms();
        let waited_ms = now_ms.saturating_sub(*self.since_ms.get_or_insert(now_ms));
        let body = next_body(reader, self.timeout_ms.saturating_sub(waited_ms)).await;
        self.since_ms = None;
        body.map_err(|error| match error {
            PeerError::Silent(_) => PeerError::Silent(self.timeout_ms),
            error => error,
        })
    }
}

/// The body of the next message on a connection, if it arrives within `timeout_ms`. Cancel-safe: dropping the
/// future loses nothing.
///
/// # Errors
/// When the connection fails or ends, or the time is up.
pub async fn next_body(
    reader: &mut BusReader<impl AsyncRead + Unpin>,
    timeout_ms: u64,
) -> Result<Bytes, PeerError> {
    let body = platform::within_ms(timeout_ms, reader.next()).await;
    body.ok_or(PeerError::Silent(timeout_ms))??.ok_or(PeerError::Ended)
}
