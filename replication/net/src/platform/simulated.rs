//! Sockets and tasks of a simulation. All tasks are local, because all nodes share one thread. A paused node
//! is a set of local tasks that is not polled.

use std::future::Future;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::pin;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use holdfast_storage::log::Log;
use holdfast_storage::platform::simulation::jobs;
use tokio::task::{AbortHandle, JoinHandle, JoinSet};

pub use turmoil::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
pub use turmoil::net::{TcpListener, TcpStream};

/// The address of a port to listen on.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Bound(pub SocketAddr);

impl Bound {
    /// The address.
    ///
    /// # Errors
    /// Never; a real socket may fail.
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.0)
    }
}

/// Listens on an address of the running host.
///
/// # Errors
/// When the address is in use.
pub fn listen(bound: Bound) -> io::Result<TcpListener> {
    // `bind` never waits; turmoil made it `async` to have tokio's signature.
    match pin!(TcpListener::bind(bound.0)).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(bound) => bound,
        Poll::Pending => Err(io::ErrorKind::WouldBlock.into()),
    }
}

/// Does nothing: a simulated machine has one address.
pub fn set_source_address(_address: Option<IpAddr>) {}

/// Connects to another node.
///
/// # Errors
/// When the node cannot be reached.
pub async fn connect(address: SocketAddr) -> io::Result<TcpStream> {
    TcpStream::connect(address).await
}

/// Disables Nagle's algorithm. The simulated network has no keepalive.
///
/// # Errors
/// Never.
pub fn prepare(stream: &TcpStream, _every: Duration) -> io::Result<()> {
    stream.set_nodelay(true)
}

/// Does nothing: the simulated network never retransmits.
///
/// # Errors
/// Never.
pub fn limit_unacknowledged(_writer: &OwnedWriteHalf, _limit: Duration) -> io::Result<()> {
    Ok(())
}

/// Starts a task of the running node.
pub fn spawn<T: Send + 'static>(task: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
    tokio::task::spawn_local(task)
}

/// Starts a task of the running node that is aborted when `set` is dropped.
pub fn spawn_in<T: Send + 'static>(
    set: &mut JoinSet<T>,
    task: impl Future<Output = T> + Send + 'static,
) -> AbortHandle {
    set.spawn_local(task)
}

/// Stands for a thread with its own runtime. In a simulation all nodes share one thread.
#[derive(Clone)]
pub struct OwnThread;

impl OwnThread {
    /// Does nothing.
    ///
    /// # Errors
    /// Never.
    pub fn start(_name: &str) -> io::Result<Self> {
        Ok(Self)
    }

    /// Calls `start`; the tasks that it spawns run on the shared thread.
    pub fn enter<R>(&self, start: impl FnOnce() -> R) -> R {
        start()
    }
}

/// Returns the connection unchanged: all connections belong to one runtime.
///
/// # Errors
/// Never.
pub fn adopt(reader: OwnedReadHalf, writer: OwnedWriteHalf) -> io::Result<(OwnedReadHalf, OwnedWriteHalf)> {
    Ok((reader, writer))
}

pub use self::{OwnedReadHalf as SharedReadHalf, OwnedWriteHalf as SharedWriteHalf, adopt as share};

/// A placeholder for the sockets that other threads may watch, and for their watcher. A simulation has no
/// other threads.
#[derive(Clone, Default)]
pub struct SharedSockets {}

impl SharedSockets {
    /// Does nothing.
    pub fn offer(&self, _half: &SharedReadHalf) -> Self {
        Self {}
    }

    /// Does nothing.
    pub fn watcher(&self) -> Self {
        Self {}
    }

    /// Does nothing.
    pub fn expect_input(&mut self) {}

    /// Does nothing.
    pub fn take_input(&mut self, _cx: &mut Context<'_>) {}
}

/// Runs the work a little later, as a task of the node. Other tasks run only where the work yields.
pub fn spawn_blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> JoinHandle<T> {
    tokio::task::spawn_local(async move {
        tokio::task::yield_now().await;
        jobs::run(work).await
    })
}

/// Waits for as long as the simulated disk takes to sync this log. The sync itself takes no simulated time.
pub async fn wait_for_simulated_disk(log: &Log) {
    let delay = log.sync_delay();
    if !delay.is_zero() {
        tokio::time::sleep(delay).await;
    }
}

/// Waits until `what` is done. For work inside [`spawn_blocking`] that must wait for tasks of the bus.
///
/// # Errors
/// When called from outside such blocking work, because all tasks share one thread.
pub fn block_on<T>(what: impl Future<Output = T>) -> io::Result<T> {
    let unsupported = || io::Error::new(io::ErrorKind::Unsupported, "a simulated task cannot wait");
    jobs::wait_for(what).ok_or_else(unsupported)
}
