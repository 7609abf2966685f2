//! Client sockets in the simulation.

use std::cell::RefCell;
use std::io;
use std::net::SocketAddr;
use std::os::fd::BorrowedFd;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use rustls::ServerConfig;
use tokio::io::AsyncWrite;
pub use turmoil::net::tcp::OwnedReadHalf;

use super::{Bound, TcpStream};

/// How long to wait before writing again to a connection that took no more, ms.
const RETRY_MS: u64 = 1;

/// A socket on its way from the listener to a worker of the same host.
pub type Released = TcpStream;

/// A client's connection; there is no TLS in a simulated world.
pub type ClientStream = TcpStream;

/// The write half, with the same methods as tokio's.
pub struct OwnedWriteHalf(RefCell<turmoil::net::tcp::OwnedWriteHalf>);

/// The simulation's placeholder for a handle with which other tasks inspect a client's socket.
#[derive(Debug)]
pub struct SocketObserver;

impl SocketObserver {
    /// Always `false`: only reading from a simulated socket shows that the client has closed it.
    pub fn is_closed(&self) -> bool {
        false
    }

    /// Always 0: nothing else runs while a simulated worker is busy.
    pub fn peek(&self, _: &mut [u8]) -> usize {
        0
    }

    /// Always 0: the simulated network has no acknowledgements.
    pub fn unacknowledged_bytes(&self) -> usize {
        0
    }

    /// Always `false`: a simulated close does not show whether the client has read everything.
    pub fn is_intact(&self) -> bool {
        false
    }
}

impl OwnedWriteHalf {
    /// Writes as much as the connection takes now.
    ///
    /// # Errors
    /// `WouldBlock` when the connection takes nothing now. Any other error means that it has failed.
    pub fn try_write(&self, bytes: &[u8]) -> io::Result<usize> {
        let mut half = self.0.borrow_mut();
        match Pin::new(&mut *half).poll_write(&mut Context::from_waker(Waker::noop()), bytes) {
            Poll::Ready(written) => written,
            Poll::Pending => Err(io::ErrorKind::WouldBlock.into()),
        }
    }

    /// Tells the client that no more output follows.
    pub fn shut_down(&self) {
        let mut half = self.0.borrow_mut();
        drop(Pin::new(&mut *half).poll_shutdown(&mut Context::from_waker(Waker::noop())));
    }

    /// `None`: the operating system knows nothing of a simulated socket.
    pub fn socket(&self) -> Option<BorrowedFd<'_>> {
        None
    }

    /// The same socket for other tasks.
    pub fn observer(&self) -> SocketObserver {
        SocketObserver
    }

    /// Waits until it is worthwhile to write again.
    ///
    /// # Errors
    /// Never.
    pub async fn writable(&self) -> io::Result<()> {
        super::sleep_ms(RETRY_MS).await;
        Ok(())
    }
}

/// A port to listen on.
///
/// # Errors
/// When `host` is not an IP address.
pub fn bind(host: &str, port: u16, _backlog: i32) -> io::Result<Bound> {
    let ip: std::net::IpAddr = host.parse().map_err(|_| io::Error::other("not an IP address"))?;
    Ok(Bound(SocketAddr::new(ip, port)))
}

/// Connects to another server, by its IP address.
///
/// # Errors
/// When the server cannot be reached, or when `host` is not an IP address.
pub async fn connect(host: &str, port: u16) -> io::Result<TcpStream> {
    let ip: std::net::IpAddr = host.parse().map_err(|_| io::Error::other("not an IP address"))?;
    TcpStream::connect(SocketAddr::new(ip, port)).await
}

/// Does nothing, because the simulated network has no socket options.
///
/// # Errors
/// Never.
pub fn configure(_stream: &TcpStream, _keepalive_s: u64) -> io::Result<()> {
    Ok(())
}

/// Does nothing, because the simulated network has its own buffer limits.
///
/// # Errors
/// Never.
pub fn limit_buffers(_stream: &TcpStream, _bytes: usize) -> io::Result<()> {
    Ok(())
}

/// Fails, because a simulated world has no Unix sockets.
///
/// # Errors
/// Always.
pub fn stream_of_unix_socket(_stream: tokio::net::UnixStream) -> io::Result<TcpStream> {
    Err(io::ErrorKind::Unsupported.into())
}

/// Writes a few bytes to a new connection, without waiting, and closes it.
///
/// # Errors
/// When the connection has failed.
pub fn write_at_once(stream: TcpStream, bytes: &[u8]) -> io::Result<()> {
    stream.try_write(bytes).map(drop)
}

/// Always `true`: a simulated socket needs no file descriptor.
pub fn leaves_room_for(_stream: &TcpStream, _count: u64) -> bool {
    true
}

/// Always `true`, as [`leaves_room_for`].
pub fn link_leaves_room_for(_link: &holdfast_net::platform::OwnedWriteHalf, _count: u64) -> bool {
    true
}

/// Returns the socket unchanged, because a simulated host has only one runtime.
///
/// # Errors
/// Never.
pub fn release(stream: TcpStream, _tls: Option<Arc<ServerConfig>>) -> io::Result<Released> {
    Ok(stream)
}

/// Returns the socket unchanged, because a simulated host has only one runtime.
///
/// # Errors
/// Never.
pub fn adopt(stream: Released) -> io::Result<TcpStream> {
    Ok(stream)
}

/// The halves that read and write.
pub fn split(stream: TcpStream) -> (OwnedReadHalf, OwnedWriteHalf) {
    let (input, output) = stream.into_split();
    (input, OwnedWriteHalf(RefCell::new(output)))
}

/// There is no TLS in a simulated world, and so no certificate.
///
/// # Errors
/// Never.
pub async fn handshake(_stream: &ClientStream) -> io::Result<Option<Vec<u8>>> {
    Ok(None)
}
