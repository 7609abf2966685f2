//! The input and output of a client's session. They are either a socket, or a channel from the replica set
//! member that holds the socket.

use std::future::poll_fn;
use std::io;
use std::os::fd::BorrowedFd;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, ReadBuf};

use super::forwarding::channel::Channel;
use crate::platform::{OwnedReadHalf, OwnedWriteHalf};

/// The client's input.
pub enum FromClient {
    /// The client is connected to this node.
    Socket(OwnedReadHalf),
    /// The client is connected to another member, which forwards the client's input on this channel.
    Forwarded(Rc<Channel>),
}

impl AsyncRead for FromClient {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Socket(half) => Pin::new(half).poll_read(context, buffer),
            Self::Forwarded(channel) => {
                ready!(channel.poll_received(context));
                let taken = channel.take(|bytes| {
                    let count = bytes.len().min(buffer.remaining());
                    buffer.put_slice(&bytes[..count]);
                    Ok(count)
                });
                Poll::Ready(taken.map(drop))
            }
        }
    }
}

/// The output to the client.
pub enum ToClient {
    /// The client is connected to this node.
    Socket(OwnedWriteHalf),
    /// The client is connected to another member, which passes the output on to the client.
    Forwarded(Rc<Channel>),
}

impl ToClient {
    /// Writes as much as the connection takes now. After `WouldBlock` the next call must begin with the same
    /// bytes.
    ///
    /// # Errors
    /// `WouldBlock` when the connection takes nothing now. Any other error means that it has failed.
    #[inline]
    pub fn try_write(&self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            Self::Socket(half) => half.try_write(bytes),
            Self::Forwarded(channel) => channel.try_write(bytes),
        }
    }

    /// Returns the socket if bytes can be written to it directly, without TLS or forwarding.
    pub fn socket(&self) -> Option<BorrowedFd<'_>> {
        match self {
            Self::Socket(half) => half.socket(),
            Self::Forwarded(_) => None,
        }
    }

    /// Waits until it is worthwhile to write again.
    ///
    /// # Errors
    /// When the connection has failed.
    pub async fn writable(&self) -> io::Result<()> {
        match self {
            Self::Socket(half) => half.writable().await,
            Self::Forwarded(channel) => poll_fn(|context| channel.poll_credit(context).map(|_| Ok(()))).await,
        }
    }
}
