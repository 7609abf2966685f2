//! Client sockets that the operating system provides, used through tokio.

use std::io;
use std::net::SocketAddr;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};
use std::pin::Pin;
use std::rc::Rc;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll};
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, Timespec};
use rustls::ServerConfig;
use socket2::{Domain, Protocol, SockRef, Socket, TcpKeepalive, Type};
use tokio::io::{AsyncRead, ReadBuf};
use tokio::net::tcp;

use super::tls_stream::TlsStream;
use super::{Bound, TcpStream};

/// A socket that is being moved from one tokio runtime to another, with its TLS configuration.
pub struct Released {
    socket: std::net::TcpStream,
    tls: Option<Arc<ServerConfig>>,
}

/// A client's connection.
pub enum ClientStream {
    /// Without TLS.
    Plain(TcpStream),
    /// Under TLS.
    Tls(Rc<TlsStream>),
}

/// The half that reads.
pub enum OwnedReadHalf {
    /// Without TLS.
    Plain(tcp::OwnedReadHalf),
    /// Under TLS.
    Tls(Rc<TlsStream>),
}

/// The half that writes.
pub enum OwnedWriteHalf {
    /// Without TLS.
    Plain(Arc<tcp::OwnedWriteHalf>),
    /// Under TLS.
    Tls(Rc<TlsStream>),
}

/// A handle with which other threads can inspect a client's socket. The handle does not keep the connection
/// open.
#[derive(Debug)]
pub enum SocketObserver {
    /// Without TLS.
    Plain(Weak<tcp::OwnedWriteHalf>),
    /// Under TLS.
    Tls(Weak<TcpStream>),
}

impl AsyncRead for OwnedReadHalf {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Plain(half) => Pin::new(half).poll_read(context, buffer),
            Self::Tls(stream) => stream.poll_read(context, buffer),
        }
    }
}

impl OwnedWriteHalf {
    /// Writes as much as the connection takes now. After `WouldBlock` the next call must begin with the same
    /// bytes.
    ///
    /// # Errors
    /// `WouldBlock` when the connection takes nothing now. Any other error means that it has failed.
    pub fn try_write(&self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            Self::Plain(half) => half.try_write(bytes),
            Self::Tls(stream) => stream.try_write(bytes),
        }
    }

    /// Tells the client that no more output follows. Input from the client can still be read.
    pub fn shut_down(&self) {
        let socket = match self {
            Self::Plain(half) => socket_of(half),
            Self::Tls(stream) => {
                stream.send_end();
                stream.socket()
            }
        };
        // The shutdown fails only if the client has already disconnected.
        SockRef::from(socket).shutdown(std::net::Shutdown::Write).ok();
    }

    /// The socket, if bytes can be written to it as they are; `None` under TLS.
    pub fn socket(&self) -> Option<BorrowedFd<'_>> {
        match self {
            Self::Plain(half) => Some(socket_of(half).as_fd()),
            Self::Tls(_) => None,
        }
    }

    /// Returns a handle with which other threads can inspect this socket.
    pub fn observer(&self) -> SocketObserver {
        match self {
            Self::Plain(half) => SocketObserver::Plain(Arc::downgrade(half)),
            Self::Tls(stream) => SocketObserver::Tls(Arc::downgrade(stream.socket())),
        }
    }

    /// Waits until it is worthwhile to write again.
    ///
    /// # Errors
    /// When the connection has failed.
    pub async fn writable(&self) -> io::Result<()> {
        match self {
            Self::Plain(half) => half.writable().await,
            Self::Tls(stream) => stream.writable().await,
        }
    }
}

fn socket_of(half: &tcp::OwnedWriteHalf) -> &TcpStream {
    half.as_ref()
}

impl SocketObserver {
    /// Whether the client has closed the connection or its sending side, or the connection has ended. What
    /// the client sent before that may still be unread. This is one system call, which never waits.
    pub fn is_closed(&self) -> bool {
        self.ask(is_closed_by_peer).unwrap_or(true)
    }

    /// The number of written bytes that the client's TCP has not acknowledged yet. On a Unix socket, this is
    /// at least the number of bytes that the client has not read.
    pub fn unacknowledged_bytes(&self) -> usize {
        // A Unix socket also reports 0 after the client has closed it with unread bytes. The error that shows
        // this is set first, so it must be checked afterwards.
        let ask = |socket: &TcpStream| {
            let bytes = unacknowledged_bytes(socket);
            (!has_error(socket)).then_some(bytes)
        };
        self.ask(ask).flatten().unwrap_or(usize::MAX)
    }

    /// Whether the connection has not been reset. TCP resets a connection when the client closes it with
    /// unread bytes, or receives bytes after its close.
    pub fn is_intact(&self) -> bool {
        self.ask(|socket| SockRef::from(socket).peer_addr().is_ok() && !has_error(socket)).unwrap_or(false)
    }

    /// Copies the first unread bytes, leaves them in the socket, and returns their number. 0 under TLS.
    pub fn peek(&self, bytes: &mut [u8]) -> usize {
        use rustix::net::{RecvFlags, recv};
        let Self::Plain(_) = self else { return 0 };
        // If the connection has failed, its worker finds it closed.
        self.ask(|socket| recv(socket, bytes, RecvFlags::PEEK).map_or(0, |(count, _)| count)).unwrap_or(0)
    }

    fn ask<R>(&self, question: impl FnOnce(&TcpStream) -> R) -> Option<R> {
        match self {
            Self::Plain(half) => half.upgrade().map(|half| question(socket_of(&half))),
            Self::Tls(socket) => socket.upgrade().map(|socket| question(&socket)),
        }
    }
}

/// Returns 0 on a system that does not report this number.
#[expect(unsafe_code, reason = "neither rustix nor socket2 has SIOCOUTQ")]
fn unacknowledged_bytes(socket: &TcpStream) -> usize {
    let mut bytes: libc::c_int = 0;
    // SAFETY: the descriptor is open while `socket` is borrowed, and this request writes one int to `bytes`.
    let result = unsafe { libc::ioctl(socket.as_raw_fd(), libc::TIOCOUTQ, &raw mut bytes) };
    usize::try_from(bytes).ok().filter(|_| result == 0).unwrap_or(0)
}

/// Whether the connection has an error that no read or write has reported yet.
fn has_error(socket: &TcpStream) -> bool {
    let mut polled = [PollFd::new(socket, PollFlags::empty())];
    rustix::event::poll(&mut polled, Some(&Timespec::default())).is_ok()
        && polled[0].revents().contains(PollFlags::ERR)
}

fn is_closed_by_peer(socket: &TcpStream) -> bool {
    // Besides RDHUP, the system reports errors of the connection.
    let mut polled = [PollFd::new(socket, PollFlags::RDHUP)];
    // If the call fails, the connection is not treated as closed.
    rustix::event::poll(&mut polled, Some(&Timespec::default())).is_ok_and(|count| count > 0)
}

/// Binds a port and listens on it.
///
/// # Errors
/// The operating system's error, or that `host` is not an IP address.
pub fn bind(host: &str, port: u16, backlog: i32) -> io::Result<Bound> {
    let ip: std::net::IpAddr = host.parse().map_err(|_| io::Error::other("not an IP address"))?;
    let address = SocketAddr::new(ip, port);
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, Some(Protocol::TCP))?;
    if address.is_ipv6() {
        socket.set_only_v6(true)?;
    }
    socket.set_reuse_address(true)?;
    socket.bind(&address.into())?;
    socket.listen(backlog)?;
    socket.set_nonblocking(true)?;
    Ok(socket.into())
}

/// Connects to another server, by its name or IP address.
///
/// # Errors
/// When the server cannot be reached, or when its name is unknown.
pub async fn connect(host: &str, port: u16) -> io::Result<TcpStream> {
    let stream = TcpStream::connect((host, port)).await?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

/// Sets the options of a client's socket: replies are sent at once, and a connection is probed after
/// `keepalive_s` seconds of silence, so that a lost client is noticed (0: no probes).
///
/// # Errors
/// The operating system's error.
pub fn configure(stream: &TcpStream, keepalive_s: u64) -> io::Result<()> {
    let socket = SockRef::from(stream);
    socket.set_tcp_nodelay(true)?;
    if keepalive_s == 0 {
        return Ok(());
    }
    let idle = Duration::from_secs(keepalive_s);
    let interval = Duration::from_secs((keepalive_s / 3).max(1));
    socket.set_tcp_keepalive(&TcpKeepalive::new().with_time(idle).with_interval(interval).with_retries(3))
}

/// Limits what the system buffers for this socket, in each direction.
///
/// # Errors
/// The operating system's error.
pub fn limit_buffers(stream: &TcpStream, bytes: usize) -> io::Result<()> {
    let socket = SockRef::from(stream);
    socket.set_send_buffer_size(bytes)?;
    socket.set_recv_buffer_size(bytes)
}

/// Lets a connection of a Unix socket pass for a TCP connection. Both are read and written with the same
/// system calls, so the request path needs no second case. Only the addresses and the TCP options of the
/// result cannot be used.
///
/// # Errors
/// The operating system's error.
pub fn stream_of_unix_socket(stream: tokio::net::UnixStream) -> io::Result<TcpStream> {
    TcpStream::from_std(std::os::fd::OwnedFd::from(stream.into_std()?).into())
}

/// Writes a few bytes to a new connection, without waiting, and closes it.
///
/// # Errors
/// The operating system's error.
pub fn write_at_once(stream: TcpStream, bytes: &[u8]) -> io::Result<()> {
    // tokio writes nothing before it has seen that the socket is ready.
    SockRef::from(&stream).send(bytes).map(drop)
}

/// Whether `count` more files can be opened besides this socket, or half of the process's limit if that is
/// less. The system gives every new file the lowest free descriptor, so the socket's descriptor shows how
/// many files are open.
pub fn leaves_room_for(stream: &TcpStream, count: u64) -> bool {
    let most = rustix::process::getrlimit(rustix::process::Resource::Nofile).current;
    let number = u64::try_from(stream.as_raw_fd()).unwrap_or(0);
    most.is_none_or(|most| number + count.min(most / 2) < most)
}

/// As [`leaves_room_for`], for a connection of the bus.
pub fn link_leaves_room_for(link: &holdfast_net::platform::OwnedWriteHalf, count: u64) -> bool {
    leaves_room_for(link.as_ref(), count)
}

/// Detaches a socket from its runtime. With `tls`, the connection uses TLS from the first byte on.
///
/// # Errors
/// The operating system's error.
pub fn release(stream: TcpStream, tls: Option<Arc<ServerConfig>>) -> io::Result<Released> {
    Ok(Released { socket: stream.into_std()?, tls })
}

/// Registers a socket with the current thread's tokio runtime.
///
/// # Errors
/// The operating system's error.
pub fn adopt(stream: Released) -> io::Result<ClientStream> {
    let socket = TcpStream::from_std(stream.socket)?;
    Ok(match stream.tls {
        Some(config) => ClientStream::Tls(Rc::new(TlsStream::new(socket, config)?)),
        None => ClientStream::Plain(socket),
    })
}

/// Does the TLS handshake, if there is one. Returns the client's checked certificate (DER), if it has shown
/// one.
///
/// # Errors
/// When the connection ends, or the client does not speak TLS as the configuration wants it.
pub async fn handshake(stream: &ClientStream) -> io::Result<Option<Vec<u8>>> {
    match stream {
        ClientStream::Plain(_) => Ok(None),
        ClientStream::Tls(stream) => std::future::poll_fn(|context| stream.poll_handshake(context)).await,
    }
}

/// The halves that read and write.
pub fn split(stream: ClientStream) -> (OwnedReadHalf, OwnedWriteHalf) {
    match stream {
        ClientStream::Plain(stream) => {
            let (input, output) = stream.into_split();
            (OwnedReadHalf::Plain(input), OwnedWriteHalf::Plain(Arc::new(output)))
        }
        ClientStream::Tls(stream) => (OwnedReadHalf::Tls(stream.clone()), OwnedWriteHalf::Tls(stream)),
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use holdfast_test_support::wait::wait_until;
    use rustls::server::ResolvesServerCertUsingSni;

    use super::*;
    use crate::net::tls::provider;
    use crate::node::testing::block_on;

    /// A minimal TLS configuration, for tests that never do the handshake.
    fn tls_config() -> Arc<ServerConfig> {
        let builder = ServerConfig::builder_with_provider(Arc::new(provider()));
        let builder = builder.with_safe_default_protocol_versions().unwrap().with_no_client_auth();
        Arc::new(builder.with_cert_resolver(Arc::new(ResolvesServerCertUsingSni::new())))
    }

    #[test]
    fn the_end_of_a_connection_is_seen_before_its_last_bytes_are_read() {
        block_on(async {
            for tls in [None, Some(tls_config())] {
                let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
                let mut client = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
                let (socket, _) = listener.accept().unwrap();
                socket.set_nonblocking(true).unwrap();
                let (_input, output) = split(adopt(Released { socket, tls }).unwrap());
                let observer = output.observer();
                client.write_all(b"PING\r\n").unwrap();
                assert!(!observer.is_closed());
                drop(client);
                wait_until("the end of the connection", || observer.is_closed());
            }
        });
    }
}
