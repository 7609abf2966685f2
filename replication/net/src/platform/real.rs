//! Sockets and tasks of the operating system, through tokio.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use holdfast_storage::log::Log;
use holdfast_storage::platform::locks::RwLock;
use socket2::{SockRef, TcpKeepalive};
use tokio::net::TcpSocket;
use tokio::sync::oneshot;
use tokio::task::{AbortHandle, JoinHandle, JoinSet};

pub use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
pub use tokio::net::{TcpListener, TcpStream};

/// A bound port that no runtime listens on yet.
pub type Bound = std::net::TcpListener;

/// Listens on a bound port, on the current runtime.
///
/// # Errors
/// When the runtime cannot register the socket.
pub fn listen(bound: Bound) -> io::Result<TcpListener> {
    TcpListener::from_std(bound)
}

/// The local address from which this machine connects to other nodes. `None` lets the operating system
/// choose.
static SOURCE_ADDRESS: RwLock<Option<IpAddr>> = RwLock::new(None);

/// From now on, connections to other nodes come from this address, or from one that the system chooses.
pub fn set_source_address(address: Option<IpAddr>) {
    *SOURCE_ADDRESS.write() = address;
}

/// Connects to another node.
///
/// # Errors
/// When the node cannot be reached, or when this machine does not have the source address.
pub async fn connect(address: SocketAddr) -> io::Result<TcpStream> {
    let source = SOURCE_ADDRESS.read().filter(|source| source.is_ipv4() == address.is_ipv4());
    let Some(source) = source else { return TcpStream::connect(address).await };
    socket_at(source)?.connect(address).await
}

fn socket_at(source: IpAddr) -> io::Result<TcpSocket> {
    let socket = if source.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    // This only saves time, and some sandboxes lack the option.
    #[cfg(target_os = "linux")]
    choose_port_when_connecting(&socket).ok();
    socket.bind(SocketAddr::new(source, 0))?;
    Ok(socket)
}

/// Sets `IP_BIND_ADDRESS_NO_PORT`, so that connections to different nodes can share a local port. Otherwise
/// each one needs a port of its own, and the kernel's search for it grows with the number of connections.
#[cfg(target_os = "linux")]
#[expect(
    unsafe_code,
    reason = "socket2 lacks the option; the search took a quarter of the time of 102 nodes"
)]
fn choose_port_when_connecting(socket: &TcpSocket) -> io::Result<()> {
    use std::os::fd::AsRawFd as _;

    let is_on: libc::c_int = 1;
    let (value, length) = ((&raw const is_on).cast(), size_of_val(&is_on) as libc::socklen_t);
    // SAFETY: the socket is open, and `value` points to `length` bytes that outlive the call.
    let result = unsafe {
        libc::setsockopt(socket.as_raw_fd(), libc::IPPROTO_IP, libc::IP_BIND_ADDRESS_NO_PORT, value, length)
    };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

/// Sets a connection's options: small packets are sent at once, and keepalive probes notice a peer that
/// vanished silently after about twice `every`.
///
/// # Errors
/// When the operating system refuses an option.
pub fn prepare(stream: &TcpStream, every: Duration) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let keepalive = TcpKeepalive::new().with_time(every).with_interval(every / 3).with_retries(3);
    SockRef::from(stream).set_tcp_keepalive(&keepalive)
}

/// Makes a connection fail when sent data stay unacknowledged for `limit` (`TCP_USER_TIMEOUT`). Linux only;
/// elsewhere the system's own limit applies.
///
/// # Errors
/// When the operating system refuses the option.
#[cfg_attr(not(target_os = "linux"), allow(unused_variables, reason = "the option exists only on Linux"))]
pub fn limit_unacknowledged(writer: &OwnedWriteHalf, limit: Duration) -> io::Result<()> {
    #[cfg(target_os = "linux")]
    SockRef::from(AsRef::<TcpStream>::as_ref(writer)).set_tcp_user_timeout(Some(limit))?;
    Ok(())
}

/// Starts a task on the current runtime.
pub fn spawn<T: Send + 'static>(task: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
    tokio::spawn(task)
}

/// Starts a task that is aborted when `set` is dropped.
pub fn spawn_in<T: Send + 'static>(
    set: &mut JoinSet<T>,
    task: impl Future<Output = T> + Send + 'static,
) -> AbortHandle {
    set.spawn(task)
}

/// A thread with its own runtime.
#[derive(Clone)]
pub struct OwnThread {
    runtime: tokio::runtime::Handle,
    /// Dropping the last clone of this ends the thread and its tasks.
    _ends: std::sync::Arc<oneshot::Sender<()>>,
}

impl OwnThread {
    /// Starts the thread.
    ///
    /// # Errors
    /// When the operating system cannot start a thread or lacks a resource that a runtime needs.
    pub fn start(name: &str) -> io::Result<Self> {
        let runtime = super::runtime()?;
        let handle = runtime.handle().clone();
        let (ends, ended) = oneshot::channel();
        super::threads::spawn(name, move || runtime.block_on(ended).ok())?;
        Ok(Self { runtime: handle, _ends: ends.into() })
    }

    /// Calls `start`; the tasks that it spawns run on this thread.
    pub fn enter<R>(&self, start: impl FnOnce() -> R) -> R {
        let _guard = self.runtime.enter();
        start()
    }
}

/// Moves a connection that another runtime accepted to the current runtime.
///
/// # Errors
/// When the operating system cannot move the connection. The connection is then closed.
pub fn adopt(reader: OwnedReadHalf, writer: OwnedWriteHalf) -> io::Result<(OwnedReadHalf, OwnedWriteHalf)> {
    let stream = reader.reunite(writer).map_err(io::Error::other)?.into_std()?;
    Ok(TcpStream::from_std(stream)?.into_split())
}

/// Runs work on another thread if it may take long or wait for a disk, so that the tasks of the current
/// thread keep running.
pub fn spawn_blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> JoinHandle<T> {
    tokio::task::spawn_blocking(work)
}

/// Blocks until the future `what` is done. For work inside [`spawn_blocking`] that must wait for tasks of the
/// bus.
///
/// # Errors
/// When the calling thread belongs to no runtime.
pub fn block_on<T>(what: impl Future<Output = T>) -> io::Result<T> {
    let runtime = tokio::runtime::Handle::try_current().map_err(io::Error::other)?;
    Ok(runtime.block_on(what))
}

/// Returns at once: a real disk takes its time in the sync itself.
pub fn wait_for_simulated_disk(_log: &Log) -> impl Future<Output = ()> {
    std::future::ready(())
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    #[test]
    fn a_socket_with_a_source_address_takes_no_port_before_it_connects() {
        let socket = socket_at([127, 0, 0, 1].into()).unwrap();
        assert_eq!(socket.local_addr().unwrap().to_string(), "127.0.0.1:0");
    }
}
