//! A connection over the simulated network that speaks RESP.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use holdfast_test_support::frame::Frame;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use turmoil::net::TcpStream;

use crate::client::{Reply, encode};

/// A client's connection to one node.
pub struct Connection {
    stream: TcpStream,
    received: Vec<u8>,
    timeout: Duration,
}

impl Connection {
    /// Connects to a node.
    ///
    /// # Errors
    /// When no connection is established in time.
    pub async fn open(address: SocketAddr, timeout: Duration) -> io::Result<Self> {
        let stream = tokio::time::timeout(timeout, TcpStream::connect(address)).await??;
        Ok(Self { stream, received: Vec::new(), timeout })
    }

    /// The client's address, as nodes write it in their logs.
    pub fn local_address(&self) -> Option<SocketAddr> {
        self.stream.local_addr().ok()
    }

    /// Sends a command and waits for its reply.
    ///
    /// # Errors
    /// When the connection fails, or the reply does not come in time. The connection must not be used any
    /// more then.
    pub async fn call(&mut self, args: &[&str]) -> io::Result<Reply> {
        let request = encode(args);
        let timeout = self.timeout;
        tokio::time::timeout(timeout, async {
            self.stream.write_all(&request).await?;
            self.read().await.map(Reply::from)
        })
        .await?
    }

    /// Sends requests, or a part of one.
    ///
    /// # Errors
    /// As [`Self::call`].
    pub async fn send(&mut self, bytes: &[u8]) -> io::Result<()> {
        tokio::time::timeout(self.timeout, self.stream.write_all(bytes)).await?
    }

    /// Waits for the next message, for this long.
    ///
    /// # Errors
    /// When the connection fails, or no message comes in time (`TimedOut`). After `TimedOut` the connection
    /// can still be used.
    pub async fn read_within(&mut self, timeout: Duration) -> io::Result<Reply> {
        self.read_frame_within(timeout).await.map(Reply::from)
    }

    /// As [`Self::read_within`], with the message's exact type.
    ///
    /// # Errors
    /// As [`Self::read_within`].
    pub async fn read_frame_within(&mut self, timeout: Duration) -> io::Result<Frame> {
        tokio::time::timeout(timeout, self.read()).await?
    }

    async fn read(&mut self) -> io::Result<Frame> {
        loop {
            let mut rest = &self.received[..];
            match Frame::read(&mut rest) {
                // The reply is not complete yet.
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {}
                reply => {
                    let length = self.received.len() - rest.len();
                    self.received.drain(..length);
                    return reply;
                }
            }
            if self.stream.read_buf(&mut self.received).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
    }
}
